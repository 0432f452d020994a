//! How an import of any source writes a key: the options of the command as requests, spread over the servers.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir_core::limits::{SIBLINGS_REFUSE, VALUE_HARD_MAX_BYTES};

use super::Import;
use super::acks::Acknowledged;
use super::line::{One, Pair};
use crate::client::{Ask, Client, Repeat, Reply};
use crate::failure::Failure;
use crate::now_ms;
use crate::values::{Query, path};

/// Bytes of keys and values under way at once.
pub const WINDOW_BYTES: usize = 64 * 1024 * 1024;
/// How often the progress is shown.
pub const TICK: Duration = Duration::from_millis(250);
/// The place is saved at every so many ticks.
pub const SAVE_EVERY: u32 = 4;

/// The way out for a key whose siblings only a merge could make.
const BEYOND_LIMITS: &str = "the key has more siblings than a client may write, and only some were \
    stored: resolve them and export again, or copy the bucket with `kvasir backup create` and \
    `kvasir backup restore`";

/// A pair that was acknowledged.
pub struct Stored {
    pub retries: u32,
    /// Values that were left out because they have expired.
    pub expired: u64,
    pub said: Acknowledged,
}

/// How records become requests.
pub struct Sender {
    pub client: Client,
    bucket: Bytes,
    put: String,
    get: String,
    overwrite: bool,
}

impl Sender {
    /// `bucket` is for records that name none.
    pub fn new(arguments: &Import, bucket: &str) -> Result<Self, Failure> {
        let client = arguments.target.client(arguments.timeout, true)?;
        let timeout = format!("{}ms", client.attempt().as_millis());
        let mut put = Query::default();
        put.add("timeout", Some(timeout.clone()));
        put.add("w", arguments.w.clone());
        put.add("sloppy", arguments.sloppy.map(|sloppy| sloppy.to_string()));
        put.add("durability", arguments.durability.clone());
        let mut get = Query::default();
        get.add("timeout", Some(timeout));
        Ok(Self {
            client,
            bucket: bucket.to_owned().into(),
            put: put.text().to_owned(),
            get: get.text().to_owned(),
            overwrite: arguments.overwrite,
        })
    }

    /// Records are spread over the servers, so that each coordinates its share.
    fn first(&self, number: u64) -> usize {
        number as usize % self.client.len().max(1)
    }

    /// Stores one pair; says how often it was tried again.
    pub async fn store(&self, number: u64, pair: Pair) -> Result<Stored, Failure> {
        let bucket = pair.bucket.clone().unwrap_or_else(|| self.bucket.clone());
        let path = path(&bucket, &pair.key);
        let first = self.first(number);
        let mut headers = Vec::new();
        let mut retries = 0;
        if self.overwrite {
            let reply =
                self.client.ask_from(first, &Ask::get(format!("{path}{}", self.get))).await?;
            if !matches!(reply.status, 200 | 300 | 404) {
                return Err(reply.failure());
            }
            retries += reply.retries;
            let token = reply.header("x-kvasir-context").map(str::to_owned);
            headers.extend(token.map(|token| ("x-kvasir-context", token)));
        }
        // Each follows what was read, and none the one before it: so they stand beside each other.
        let (mut expired, mut by) = (0, String::new());
        let is_beyond_limits =
            pair.values.len() > SIBLINGS_REFUSE || pair.value_bytes() > VALUE_HARD_MAX_BYTES;
        for value in pair.values {
            let Some(ask) = put(&format!("{path}{}", self.put), &headers, value) else {
                expired += 1;
                continue;
            };
            let reply = self.client.ask_from(first, &ask).await?;
            if !matches!(reply.status, 200 | 204) {
                let mut failure = reply.failure();
                if is_beyond_limits && reply.is_problem("too_many_siblings") {
                    failure.next = BEYOND_LIMITS.to_owned();
                }
                return Err(failure);
            }
            retries += reply.retries;
            by = reply.header("x-kvasir-acks").unwrap_or_default().to_owned();
        }
        let said = Acknowledged { bucket, key: pair.key.clone(), by };
        Ok(Stored { retries, expired, said })
    }

    /// Replaces a key of a Redis database, where a write needs no causal context. The reply may be a refusal; there is
    /// none for a value that has expired.
    pub async fn replace(
        &self,
        number: u64,
        key: &[u8],
        value: One,
        ttl_ms: Option<u64>,
    ) -> Result<Option<Reply>, Failure> {
        let ttl = ttl_ms.map(|ms| format!("&ttl={ms}ms")).unwrap_or_default();
        let target = format!("{}{}{ttl}", path(&self.bucket, key), self.put);
        let Some(ask) = put(&target, &[], value).filter(|_| ttl_ms != Some(0)) else {
            return Ok(None);
        };
        self.client.ask_from(self.first(number), &ask).await.map(Some)
    }
}

/// The request that stores a value; none if it has expired. `target` already has a query.
pub fn put(target: &str, headers: &[(&'static str, String)], value: One) -> Option<Ask> {
    let mut target = target.to_owned();
    if let Some(expires_ms) = value.expires_ms {
        if expires_ms <= now_ms() {
            return None;
        }
        target += &format!("&expires_ms={expires_ms}");
    }
    let mut headers = headers.to_vec();
    headers.extend(value.content_type.map(|kind| ("content-type", kind)));
    let (method, repeat) = (Method::PUT, Repeat::Always);
    Some(Ask { method, target, headers, body: value.bytes, repeat })
}
