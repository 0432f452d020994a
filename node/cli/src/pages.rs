//! Paginated listing of one bucket or of all buckets, for commands that visit every key.
//!
//! Each page is a separate request with failover between servers, so a node failure costs only the
//! page in progress. Only one page is in memory at a time.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use serde::Deserialize;

use super::client::{ApiRequest, Client};
use super::failure::Failure;
use super::owners;
use super::values::{QueryString, path};

#[derive(Debug, Clone)]
pub struct ListQuery {
    /// None for all buckets.
    pub bucket: Option<String>,
    /// None for the whole ring.
    pub part: Option<RingPart>,
    pub prefix: Option<String>,
    /// The read consistency level.
    pub r: Option<String>,
    /// Whether fallback replicas may respond.
    pub sloppy: Option<bool>,
    pub values: bool,
}

/// One of `count` equal parts of the ring. `count` is a power of two, and `index` starts at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RingPart {
    pub index: u32,
    pub count: u32,
}

pub struct PageResponse {
    /// `None` if the part has not changed since the ETag was issued.
    pub page: Option<Page>,
    /// The ETag for the next conditional request. `None` if the node cannot provide one now.
    pub etag: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct Page {
    /// May be empty even if more pages follow.
    pub keys: Vec<ListedKey>,
    /// The cursor of the next page, or `None` at the end.
    pub next: Option<String>,
    /// The fraction of the ring listed so far, from 0 to 1.
    #[serde(default)]
    pub progress: f64,
    /// How long a background reader should wait before the next page, to leave room for clients.
    #[serde(default)]
    pub rest_ms: u64,
    /// The fewest owners that responded in any partition of the page.
    owners: u32,
    /// The most fallback replicas that responded in any partition of the page.
    #[serde(rename = "standins")]
    fallbacks: u32,
}

impl Page {
    /// Whether only fallback replicas responded for some partition, so that its keys are missing.
    pub fn lacks_owners(&self) -> bool {
        self.owners == 0
    }

    /// Whether fallback replicas were counted in place of owners, so that keys may be missing.
    pub fn may_lack_keys(&self) -> bool {
        self.fallbacks > 0 || self.lacks_owners()
    }

    /// Warns, once per listing, that fallback replicas counted towards the consistency level.
    pub fn warn_of_fallbacks(&self, has_warned: &mut bool) {
        if self.fallbacks > 0 && !std::mem::replace(has_warned, true) {
            eprintln!(
                "warning: fallback replicas responded for owners that are down, so keys may be missing or outdated"
            );
        }
    }
}

#[derive(Debug, Clone, Deserialize)]
pub struct ListedKey {
    /// Set when the listing covers several buckets.
    #[serde(default)]
    pub bucket: Option<String>,
    #[serde(default)]
    pub bucket_b64: Option<String>,
    #[serde(default)]
    key: Option<String>,
    #[serde(default)]
    key_b64: Option<String>,
    /// The number of concurrent values.
    pub siblings: u64,
    /// The total size of the values.
    pub bytes: u64,
    /// Empty unless values were requested.
    #[serde(default)]
    pub values: Vec<ListedValue>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct ListedValue {
    #[serde(default)]
    pub content_type: Option<String>,
    pub value_b64: String,
    /// The expiry time, in Unix milliseconds.
    #[serde(default)]
    pub expires_ms: Option<u64>,
}

impl ListQuery {
    /// Rejects a query that every node would reject.
    fn check(&self) -> Result<(), Failure> {
        let bucket = self.bucket.as_ref().map_or(1, String::len);
        if bucket == 0 || bucket > BUCKET_MAX_BYTES {
            return Err(Failure::usage(
                format!("the bucket name has {bucket} bytes; 1 to {BUCKET_MAX_BYTES} are allowed"),
                "specify a bucket, for example `default`",
            ));
        }
        let prefix = self.prefix.as_ref().map_or(0, String::len);
        if prefix > KEY_MAX_BYTES {
            return Err(Failure::usage(
                format!("the prefix has {prefix} bytes; the limit is {KEY_MAX_BYTES}"),
                "use a shorter prefix",
            ));
        }
        Ok(())
    }
}

impl ListedKey {
    pub fn key(&self) -> Result<Vec<u8>, Failure> {
        match (&self.key, &self.key_b64) {
            (Some(text), None) => Ok(text.clone().into_bytes()),
            (None, Some(text)) => decode_base64(text),
            _ => Err(invalid_response("an entry has no key")),
        }
    }
}

impl ListedValue {
    pub fn bytes(&self) -> Result<Vec<u8>, Failure> {
        decode_base64(&self.value_b64)
    }
}

fn decode_base64(text: &str) -> Result<Vec<u8>, Failure> {
    BASE64_STANDARD.decode(text).map_err(|error| invalid_response(&error.to_string()))
}

pub fn invalid_response(reason: &str) -> Failure {
    Failure::error(
        format!("invalid list response: {reason}"),
        "check that `kvasir version` matches the nodes",
    )
}

/// Fetches up to `limit` keys, starting at `cursor`. Fails if too few owners of some partition
/// responded, unless the query is sloppy: then see [`Page::may_lack_keys`].
pub async fn page(
    client: &Client,
    list: &ListQuery,
    cursor: Option<&str>,
    limit: u64,
) -> Result<Page, Failure> {
    let page = conditional_page(client, list, (cursor, limit), None).await?.page;
    page.ok_or_else(|| {
        invalid_response("the node returned `not modified` for an unconditional request")
    })
}

/// Fetches a page, unless its part of the ring still matches `known_etag`.
pub async fn conditional_page(
    client: &Client,
    list: &ListQuery,
    (cursor, limit): (Option<&str>, u64),
    known_etag: Option<&str>,
) -> Result<PageResponse, Failure> {
    list.check()?;
    let mut query = QueryString::default();
    let attempt = client.server_timeout().min(Duration::from_secs(30));
    query.add("timeout", Some(format!("{}ms", attempt.as_millis().max(1))));
    query.add("limit", Some(limit.to_string()));
    query.add("prefix", list.prefix.clone().filter(|prefix| !prefix.is_empty()));
    query.add("cursor", cursor.map(str::to_owned));
    query.add("values", list.values.then(|| "true".to_owned()));
    query.add("part", list.part.map(|RingPart { index, count }| format!("{index}/{count}")));
    query.add("r", list.r.clone());
    query.add("sloppy", list.sloppy.map(|sloppy| sloppy.to_string()));
    let path = match &list.bucket {
        Some(bucket) => path(bucket.as_bytes(), b"").trim_end_matches('/').to_owned(),
        None => "/v1/kv".to_owned(),
    };
    let mut request = ApiRequest::get(format!("{path}{}", query.text()));
    request.headers.extend(known_etag.map(|etag| ("if-none-match", etag.to_owned())));
    let reply = client.send(&request).await?;
    let etag = reply.header("etag").map(str::to_owned);
    let incomplete = || owners::unreachable("some partitions", "their keys cannot be listed");
    match reply.status {
        304 => Ok(PageResponse { page: None, etag }),
        200 => {
            let page: Page = serde_json::from_slice(&reply.body)
                .map_err(|error| invalid_response(&error.to_string()))?;
            // Nodes before 0.10 send such a page without being asked to.
            if page.may_lack_keys() && list.sloppy != Some(true) {
                return Err(incomplete());
            }
            Ok(PageResponse { page: Some(page), etag })
        }
        503 if reply.lacks_owners() => Err(incomplete()),
        _ => Err(Failure::from(&reply)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn list_query_rejects_invalid_bucket_and_prefix() {
        let list = |bucket: usize, prefix: usize| ListQuery {
            bucket: Some("b".repeat(bucket)),
            part: None,
            prefix: Some("p".repeat(prefix)),
            r: None,
            sloppy: None,
            values: false,
        };
        assert_eq!(list(1, 0).check(), Ok(()));
        assert_eq!(list(255, 4_096).check(), Ok(()));
        for (bucket, prefix) in [(0, 0), (256, 0), (1, 4_097)] {
            assert_eq!(list(bucket, prefix).check().unwrap_err().exit, Exit::Usage);
        }
    }

    #[test]
    fn page_that_does_not_count_its_owners_is_refused() {
        let page = serde_json::from_str::<Page>(r#"{"keys":[],"next":null,"standins":0}"#);
        assert!(page.unwrap_err().to_string().contains("missing field `owners`"));
    }

    #[test]
    fn malformed_list_entry_is_reported() {
        let key = |text: &str| serde_json::from_str::<ListedKey>(text).unwrap().key();
        assert_eq!(key(r#"{"key_b64":"AP8=","siblings":1,"bytes":0}"#), Ok(vec![0, 255]));
        for text in [r#"{"siblings":1,"bytes":0}"#, r#"{"key_b64":"%","siblings":1,"bytes":0}"#] {
            assert!(key(text).unwrap_err().message.contains("invalid list response"), "{text}");
        }
    }
}
