//! Keys of a backup as batches of puts, several at a time.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::Method;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::lines::Reader;
use crate::client::{Ask, Client, Repeat};
use crate::failure::{Exit, Failure};
use crate::import::line::EXPIRES_MAX_MS;
use crate::import::line::{One, Pair};
use crate::import::send::put;
use crate::now_ms;
use crate::values::path;

/// Puts of a batch, and bytes of their values after which it ends.
const BATCH: (usize, usize) = (500, 1 << 20);
/// Values above this travel alone.
const ALONE_BYTES: usize = 1 << 20;
/// Batches under way at once.
const AT_ONCE: usize = 8;
/// Before what was refused is sent again.
const PAUSE: Duration = Duration::from_millis(250);

/// Refusals of an owner that has not yet learned of the restore's lock or of the bucket's mode.
const OF_LAGGING_OWNER: [&str; 2] = ["too_many_siblings", "bad_value"];
/// For how long those are tried again.
const LAG: Duration = Duration::from_secs(10);

/// What was written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sent {
    pub keys: u64,
    pub value_bytes: u64,
}

/// How keys are written.
pub struct Sender<'a> {
    pub client: &'a Client,
    /// The buckets that are wanted; none: all.
    pub only: &'a [String],
    /// Into which bucket, instead of their own.
    pub renamed: Option<&'a str>,
    /// Whether some of it may have been written before.
    pub repeats: bool,
    /// How long a batch is tried for.
    pub timeout: Duration,
}

/// One put of a batch.
#[derive(Serialize)]
struct Item {
    op: &'static str,
    bucket_b64: String,
    key_b64: String,
    value_b64: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// What became of it.
#[derive(Deserialize)]
struct Told {
    status: u16,
    #[serde(default)]
    code: String,
    #[serde(default)]
    detail: String,
    #[serde(default)]
    hint: Option<String>,
}

impl Sender<'_> {
    /// Writes all keys of a file that are wanted; `tell` hears how many were read.
    ///
    /// # Errors
    /// A key was not taken in time, or never will be.
    pub async fn all(&self, mut lines: Reader, mut tell: impl FnMut(u64)) -> Result<Sent, Failure> {
        let (mut sent, mut under_way) = (Sent::default(), FuturesUnordered::new());
        let (mut batch, mut bytes, mut read) = (Vec::new(), 0, 0);
        while let Some(pair) = lines.next()? {
            read += 1;
            let Some((bucket, pair)) = self.wanted(pair) else { continue };
            let (value_bytes, mut kept) = (pair.value_bytes() as u64, false);
            for value in pair.values {
                if value.expires_ms.is_some_and(|at| at <= now_ms()) {
                    continue;
                }
                // Redis commands can set a later one, as by milliseconds in the place of seconds.
                let expires_ms = value.expires_ms.map(|at| at.min(EXPIRES_MAX_MS));
                let value = One { expires_ms, ..value };
                kept = true;
                if value.bytes.len() > ALONE_BYTES {
                    // Batches are not polled meanwhile, and would run into their deadlines.
                    while under_way.next().await.transpose()?.is_some() {}
                    self.alone(&bucket, &pair.key, value).await?;
                    continue;
                }
                bytes += value.bytes.len();
                batch.push(item(&bucket, &pair.key, &value));
                // The siblings of one key may be more than a batch can hold.
                if batch.len() >= BATCH.0 || bytes >= BATCH.1 {
                    under_way.push(self.batch(std::mem::take(&mut batch)));
                    bytes = 0;
                }
                while under_way.len() >= AT_ONCE {
                    under_way.next().await.transpose()?;
                    tell(read);
                }
            }
            sent.keys += u64::from(kept);
            sent.value_bytes += if kept { value_bytes } else { 0 };
        }
        if !batch.is_empty() {
            under_way.push(self.batch(batch));
        }
        while under_way.next().await.transpose()?.is_some() {}
        Ok(sent)
    }

    /// The pair with the bucket that it goes to; none if it is not wanted.
    fn wanted(&self, pair: Pair) -> Option<(Bytes, Pair)> {
        let own = pair.bucket.clone()?;
        if !self.only.is_empty() && !self.only.iter().any(|only| only.as_bytes() == own) {
            return None;
        }
        let bucket = self.renamed.map(|name| Bytes::copy_from_slice(name.as_bytes()));
        Some((bucket.unwrap_or(own), pair))
    }

    /// Sends puts until each is acknowledged. Those that a node could not do now are sent again.
    async fn batch(&self, mut items: Vec<Item>) -> Result<(), Failure> {
        let (until, mut repeats) = (Instant::now() + self.timeout, self.repeats);
        let caught_up = Instant::now() + LAG;
        loop {
            let body = serde_json::to_vec(&items).expect("plain data always has a JSON form");
            let repeated = repeats.then(|| ("x-kvasir-repeats", "true".to_owned()));
            let json = ("content-type", "application/json".to_owned());
            let ask = Ask {
                method: Method::POST,
                target: "/v1/batch?w=quorum".to_owned(),
                headers: std::iter::once(json).chain(repeated).collect(),
                body: body.into(),
                repeat: Repeat::Always,
            };
            let reply = self.client.ask(&ask).await?;
            if reply.status != 200 {
                return Err(reply.failure());
            }
            let told: Vec<Told> = serde_json::from_slice(&reply.body).unwrap_or_default();
            if told.len() != items.len() {
                let why = "a node returned an invalid response to a batch";
                return Err(Failure::error(why, "use the version of kvasir that the nodes run"));
            }
            let mut last = None;
            let mut results = told.into_iter();
            items.retain(|_| {
                let told = results.next().filter(|told| told.status != 204);
                let failed = told.is_some();
                last = told.or(last.take());
                failed
            });
            let Some(told) = last else { return Ok(()) };
            let passing = matches!(told.status, 429 | 500 | 503 | 504 | 507);
            let lags = OF_LAGGING_OWNER.contains(&told.code.as_str()) && Instant::now() < caught_up;
            if !(passing || lags) || Instant::now() + PAUSE >= until {
                let exit = if passing { Exit::Unavailable } else { Exit::Error };
                let next = told.hint.unwrap_or_else(|| "see `kvasir status`".to_owned());
                let key = items.last().and_then(|item| BASE64_STANDARD.decode(&item.key_b64).ok());
                let key = String::from_utf8_lossy(key.as_deref().unwrap_or_default());
                let Told { detail, status, .. } = told;
                let message = format!("the key {key:?} could not be restored: {detail} ({status})");
                let next = next.trim_end_matches('.');
                let resume = if passing { "; the same command resumes the restore" } else { "" };
                return Err(Failure::new(exit, message, format!("{next}{resume}")));
            }
            repeats = true;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Writes a value that is too large for a batch.
    async fn alone(&self, bucket: &[u8], key: &[u8], value: One) -> Result<(), Failure> {
        let target = path(bucket, key) + "?w=quorum";
        let repeated = self.repeats.then(|| ("x-kvasir-repeats", "true".to_owned()));
        let headers: Vec<_> = repeated.into_iter().collect();
        let Some(ask) = put(&target, &headers, value) else { return Ok(()) };
        let caught_up = Instant::now() + LAG;
        loop {
            let reply = self.client.ask(&ask).await?;
            if reply.status == 204 {
                return Ok(());
            }
            let lags = OF_LAGGING_OWNER.iter().any(|code| reply.is_problem(code));
            if !lags || Instant::now() >= caught_up {
                return Err(reply.failure());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn item(bucket: &[u8], key: &[u8], value: &One) -> Item {
    Item {
        op: "put",
        bucket_b64: BASE64_STANDARD.encode(bucket),
        key_b64: BASE64_STANDARD.encode(key),
        value_b64: BASE64_STANDARD.encode(&value.bytes),
        content_type: value.content_type.clone(),
        expires_ms: value.expires_ms,
    }
}
