//! Writes the keys of a backup as concurrent batches of puts.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::Method;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::data_file::DataFileReader;
use crate::client::{ApiRequest, Client, RetryPolicy};
use crate::failure::{Exit, Failure};
use crate::import::line::EXPIRES_MAX_MS;
use crate::import::line::{ImportValue, Pair};
use crate::import::send::put;
use crate::values::path;

/// A batch is closed at this many puts, or this many bytes of values.
const BATCH_LIMITS: (usize, usize) = (500, 1 << 20);
/// Larger values are sent in a request of their own.
const MAX_BATCHED_VALUE_BYTES: usize = 1 << 20;
const MAX_IN_FLIGHT: usize = 8;
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Error codes from an owner that has not yet received the restore lock or the bucket's mode.
const LAGGING_OWNER_CODES: [&str; 2] = ["too_many_siblings", "bad_value"];
/// How long errors in `LAGGING_OWNER_CODES` are retried.
const LAG_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SentTotals {
    pub keys: u64,
    pub value_bytes: u64,
}

pub struct RestoreSender<'a> {
    pub client: &'a Client,
    /// The buckets to restore. Empty means all.
    pub only: &'a [String],
    /// The target bucket, if keys are not restored into their original one.
    pub renamed: Option<&'a str>,
    /// Whether an earlier run may already have written some of the keys.
    pub is_retry: bool,
    /// How long a batch is retried.
    pub timeout: Duration,
}

#[derive(Serialize)]
struct BatchPut {
    op: &'static str,
    bucket_b64: String,
    key_b64: String,
    value_b64: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

#[derive(Deserialize)]
struct BatchResult {
    status: u16,
    #[serde(default)]
    code: String,
    #[serde(default)]
    detail: String,
    #[serde(default)]
    hint: Option<String>,
}

impl RestoreSender<'_> {
    /// Writes the selected keys of one file. Calls `on_progress` with the number of keys read.
    pub async fn send_file(
        &self,
        mut lines: DataFileReader,
        mut on_progress: impl FnMut(u64),
    ) -> Result<SentTotals, Failure> {
        let (mut sent, mut in_flight) = (SentTotals::default(), FuturesUnordered::new());
        let (mut batch, mut bytes, mut read) = (Vec::new(), 0, 0);
        while let Some(pair) = lines.next()? {
            read += 1;
            let Some((bucket, pair)) = self.select_bucket(pair) else { continue };
            let (value_bytes, mut kept) = (pair.value_bytes() as u64, false);
            for value in pair.values {
                if self.client.has_expired(value.expires_ms) {
                    continue;
                }
                // Clamp the expiry to the HTTP API's limit, which Redis commands can exceed, for
                // example by passing milliseconds as seconds.
                let expires_ms = value.expires_ms.map(|at| at.min(EXPIRES_MAX_MS));
                let value = ImportValue { expires_ms, ..value };
                kept = true;
                if value.bytes.len() > MAX_BATCHED_VALUE_BYTES {
                    // Finish the batches first, or they would time out unpolled during this
                    // request.
                    while in_flight.next().await.transpose()?.is_some() {}
                    self.send_single(&bucket, &pair.key, value).await?;
                    continue;
                }
                bytes += value.bytes.len();
                batch.push(batch_put(&bucket, &pair.key, &value));
                // Check after each value, because one key's siblings may overflow a batch.
                if batch.len() >= BATCH_LIMITS.0 || bytes >= BATCH_LIMITS.1 {
                    in_flight.push(self.send_batch(std::mem::take(&mut batch)));
                    bytes = 0;
                }
                while in_flight.len() >= MAX_IN_FLIGHT {
                    in_flight.next().await.transpose()?;
                    on_progress(read);
                }
            }
            sent.keys += u64::from(kept);
            sent.value_bytes += if kept { value_bytes } else { 0 };
        }
        if !batch.is_empty() {
            in_flight.push(self.send_batch(batch));
        }
        while in_flight.next().await.transpose()?.is_some() {}
        Ok(sent)
    }

    /// Returns the target bucket and the pair, or `None` if the pair's bucket is not selected.
    fn select_bucket(&self, pair: Pair) -> Option<(Bytes, Pair)> {
        let original = pair.bucket.clone()?;
        if !self.only.is_empty() && !self.only.iter().any(|only| only.as_bytes() == original) {
            return None;
        }
        let bucket = self.renamed.map(|name| Bytes::copy_from_slice(name.as_bytes()));
        Some((bucket.unwrap_or(original), pair))
    }

    /// Sends a batch, and retries puts that failed transiently until all are acknowledged.
    async fn send_batch(&self, mut items: Vec<BatchPut>) -> Result<(), Failure> {
        let (deadline, mut is_retry) = (Instant::now() + self.timeout, self.is_retry);
        let lag_deadline = Instant::now() + LAG_TIMEOUT;
        loop {
            let body = serde_json::to_vec(&items).expect("plain data always has a JSON form");
            let retry_header = is_retry.then(|| ("x-kvasir-repeats", "true".to_owned()));
            let json = ("content-type", "application/json".to_owned());
            let request = ApiRequest {
                method: Method::POST,
                target: "/v1/batch?w=quorum".to_owned(),
                headers: std::iter::once(json).chain(retry_header).collect(),
                body: body.into(),
                retry: RetryPolicy::Always,
            };
            let reply = self.client.send(&request).await?;
            if reply.status != 200 {
                return Err(Failure::from(&reply));
            }
            let result: Vec<BatchResult> = serde_json::from_slice(&reply.body).unwrap_or_default();
            if result.len() != items.len() {
                let message = "a node returned an invalid response to a batch";
                return Err(Failure::error(
                    message,
                    "use the version of kvasir that the nodes run",
                ));
            }
            let mut last_failure = None;
            let mut results = result.into_iter();
            items.retain(|_| {
                let result = results.next().filter(|result| result.status != 204);
                let failed = result.is_some();
                last_failure = result.or(last_failure.take());
                failed
            });
            let Some(result) = last_failure else { return Ok(()) };
            let is_transient = matches!(result.status, 429 | 500 | 503 | 504 | 507);
            let is_lagging = LAGGING_OWNER_CODES.contains(&result.code.as_str())
                && Instant::now() < lag_deadline;
            if !(is_transient || is_lagging) || Instant::now() + RETRY_DELAY >= deadline {
                let exit = if is_transient { Exit::Unavailable } else { Exit::Error };
                let hint = result.hint.unwrap_or_else(|| "see `kvasir status`".to_owned());
                let key = items
                    .last()
                    .and_then(|batch_put| BASE64_STANDARD.decode(&batch_put.key_b64).ok());
                let key = String::from_utf8_lossy(key.as_deref().unwrap_or_default());
                let BatchResult { detail, status, .. } = result;
                let message = format!("the key {key:?} could not be restored: {detail} ({status})");
                let hint = hint.trim_end_matches('.');
                let resume =
                    if is_transient { "; the same command resumes the restore" } else { "" };
                return Err(Failure::new(exit, message, format!("{hint}{resume}")));
            }
            is_retry = true;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Writes a value that is too large for a batch.
    async fn send_single(
        &self,
        bucket: &[u8],
        key: &[u8],
        value: ImportValue,
    ) -> Result<(), Failure> {
        let target = path(bucket, key) + "?w=quorum";
        let retry_header = self.is_retry.then(|| ("x-kvasir-repeats", "true".to_owned()));
        let headers: Vec<_> = retry_header.into_iter().collect();
        let request = put(&target, &headers, value);
        let lag_deadline = Instant::now() + LAG_TIMEOUT;
        loop {
            let reply = self.client.send(&request).await?;
            if reply.status == 204 {
                return Ok(());
            }
            let is_lagging = LAGGING_OWNER_CODES.iter().any(|code| reply.is_problem(code));
            if !is_lagging || Instant::now() >= lag_deadline {
                return Err(Failure::from(&reply));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn batch_put(bucket: &[u8], key: &[u8], value: &ImportValue) -> BatchPut {
    BatchPut {
        op: "put",
        bucket_b64: BASE64_STANDARD.encode(bucket),
        key_b64: BASE64_STANDARD.encode(key),
        value_b64: BASE64_STANDARD.encode(&value.bytes),
        content_type: value.content_type.clone(),
        expires_ms: value.expires_ms,
    }
}
