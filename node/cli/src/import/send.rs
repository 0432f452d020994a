//! Writes the keys of file and Redis imports, spreading the requests over the servers.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir_core::limits::{SIBLINGS_MAX, VALUE_HARD_MAX_BYTES};

use super::Import;
use super::acks::WriteAck;
use super::line::{ImportValue, Pair};
use crate::client::{ApiRequest, Client, Reply, RetryPolicy};
use crate::failure::Failure;
use crate::values::{QueryString, path};

/// Maximum bytes of keys and values in flight.
pub const WINDOW_BYTES: usize = 64 * 1024 * 1024;
/// How often the progress is shown.
pub const TICK: Duration = Duration::from_millis(250);

/// Advice for a key with more siblings than a client may write, which a replica merge can cause.
const SIBLING_LIMIT_HINT: &str = "the key has more siblings than a client may write, and only some were \
    stored: resolve them and export again, or copy the bucket with `kvasir backup create` and \
    `kvasir backup restore`";

pub struct StoredPair {
    pub retries: u32,
    /// Values that were left out because they have expired.
    pub expired: u64,
    pub ack: WriteAck,
}

pub struct Sender {
    pub client: Client,
    bucket: Bytes,
    put_query: String,
    get_query: String,
    overwrite: bool,
}

impl Sender {
    /// `bucket` is the default for records that name no bucket.
    pub fn new(arguments: &Import, bucket: &str) -> Result<Self, Failure> {
        let client = arguments.target.client(arguments.timeout, true)?;
        let timeout = format!("{}ms", client.server_timeout().as_millis());
        let mut put = QueryString::default();
        put.add("timeout", Some(timeout.clone()));
        put.add("w", arguments.w.clone());
        put.add("sloppy", arguments.sloppy.map(|sloppy| sloppy.to_string()));
        put.add("durability", arguments.durability.clone());
        let mut get = QueryString::default();
        get.add("timeout", Some(timeout));
        get.add("sloppy", arguments.sloppy.map(|sloppy| sloppy.to_string()));
        Ok(Self {
            client,
            bucket: bucket.to_owned().into(),
            put_query: put.text().to_owned(),
            get_query: get.text().to_owned(),
            overwrite: arguments.overwrite,
        })
    }

    /// Picks the first server to try for record `number`, round-robin to spread the load.
    fn first_server(&self, number: u64) -> usize {
        number as usize % self.client.server_count().max(1)
    }

    pub async fn store(&self, number: u64, pair: Pair) -> Result<StoredPair, Failure> {
        let bucket = pair.bucket.clone().unwrap_or_else(|| self.bucket.clone());
        let path = path(&bucket, &pair.key);
        let first = self.first_server(number);
        let mut headers = Vec::new();
        let mut retries = 0;
        if self.overwrite {
            let reply = self
                .client
                .send_from(first, &ApiRequest::get(format!("{path}{}", self.get_query)))
                .await?;
            if !matches!(reply.status, 200 | 300 | 404) {
                return Err(Failure::from(&reply));
            }
            retries += reply.retries;
            let token = reply.header("x-kvasir-context").map(str::to_owned);
            headers.extend(token.map(|token| ("x-kvasir-context", token)));
        }
        // Every write carries the same causal context, so the values become siblings.
        let (mut expired, mut acked_by) = (0, String::new());
        let is_beyond_limits =
            pair.values.len() > SIBLINGS_MAX || pair.value_bytes() > VALUE_HARD_MAX_BYTES;
        for value in pair.values {
            if self.client.has_expired(value.expires_ms) {
                expired += 1;
                continue;
            }
            let request = put(&format!("{path}{}", self.put_query), &headers, value);
            let reply = self.client.send_from(first, &request).await?;
            if !matches!(reply.status, 200 | 204) {
                let mut failure = Failure::from(&reply);
                if is_beyond_limits && reply.is_problem("too_many_siblings") {
                    failure.hint = SIBLING_LIMIT_HINT.to_owned();
                }
                return Err(failure);
            }
            retries += reply.retries;
            acked_by = reply.header("x-kvasir-acks").unwrap_or_default().to_owned();
        }
        let ack = WriteAck { bucket, key: pair.key.clone(), acks_header: acked_by };
        Ok(StoredPair { retries, expired, ack })
    }

    /// Replaces a key in a `redis` bucket, where a write needs no causal context. Returns the
    /// reply, even an error, or `None` if the value has expired.
    pub async fn replace(
        &self,
        number: u64,
        key: &[u8],
        value: ImportValue,
        ttl_ms: Option<u64>,
    ) -> Result<Option<Reply>, Failure> {
        if ttl_ms == Some(0) {
            return Ok(None);
        }
        let ttl = ttl_ms.map(|ms| format!("&ttl={ms}ms")).unwrap_or_default();
        let target = format!("{}{}{ttl}", path(&self.bucket, key), self.put_query);
        let request = put(&target, &[], value);
        self.client.send_from(self.first_server(number), &request).await.map(Some)
    }
}

/// Builds the request that stores a value. `target` must already have a query string.
pub fn put(target: &str, headers: &[(&'static str, String)], value: ImportValue) -> ApiRequest {
    let mut target = target.to_owned();
    if let Some(expires_ms) = value.expires_ms {
        target += &format!("&expires_ms={expires_ms}");
    }
    let mut headers = headers.to_vec();
    headers.extend(value.content_type.map(|kind| ("content-type", kind)));
    let (method, retry) = (Method::PUT, RetryPolicy::Always);
    ApiRequest { method, target, headers, body: value.bytes, retry }
}
