//! The keys of a bucket, or of all, page by page, for the commands that go through all of them.
//!
//! Every page is a request of its own, tried on one server after another, so that a node that dies in
//! between costs nothing but the page it was making. Memory is that of one page.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use serde::Deserialize;

use super::client::{Ask, Client};
use super::failure::Failure;
use super::owners;
use super::values::{Query, path};

/// What is listed, and how.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// None for all buckets.
    pub bucket: Option<String>,
    /// None for the whole ring.
    pub part: Option<Part>,
    /// What keys begin with.
    pub prefix: Option<String>,
    /// Replicas that must answer.
    pub r: Option<String>,
    /// Whether stand-ins may answer.
    pub sloppy: Option<bool>,
    /// Whether values are wanted.
    pub values: bool,
}

/// One of so many equal parts of the ring, a power of two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    /// Its number, from 0.
    pub index: u32,
    pub of: u32,
}

/// What a node says to whoever may have read a part before.
pub struct Got {
    /// None where nothing in the part has changed since.
    pub page: Option<Page>,
    /// By what a node will know whether anything has; none where it cannot say so now.
    pub state: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct Page {
    /// Its keys; there may be none, and more behind it.
    pub keys: Vec<Listed>,
    /// Where the next one begins; none at the end.
    pub next: Option<String>,
    /// How much of the ring is behind it: 0 to 1.
    #[serde(default)]
    pub progress: f64,
    /// How long whoever is in no hurry waits before the next one, in milliseconds: clients are served.
    #[serde(default)]
    pub rest_ms: u64,
    /// The fewest owners that responded in any of its partitions. Nodes before 0.8 do not say.
    #[serde(default)]
    owners: Option<u32>,
    /// The most fallback replicas that responded in the place of owners.
    #[serde(default)]
    standins: u32,
}

impl Page {
    /// Whether only fallback replicas responded for some partition, so that its keys are missing.
    pub fn lacks_owners(&self) -> bool {
        self.owners == Some(0)
    }

    /// Says once per listing that fallback replicas were counted towards its consistency level.
    pub fn warn_of_fallbacks(&self, has_warned: &mut bool) {
        if self.standins > 0 && !std::mem::replace(has_warned, true) {
            eprintln!(
                "warning: fallback replicas responded for owners that are down, so keys may be missing or outdated; --sloppy false fails instead"
            );
        }
    }
}

/// One key.
#[derive(Debug, Clone, Deserialize)]
pub struct Listed {
    /// Its bucket, where the list has several.
    #[serde(default)]
    pub bucket: Option<String>,
    #[serde(default)]
    pub bucket_b64: Option<String>,
    #[serde(default)]
    key: Option<String>,
    #[serde(default)]
    key_b64: Option<String>,
    /// Concurrent values.
    pub siblings: u64,
    /// Bytes of all of them.
    pub bytes: u64,
    /// The values, where they were asked for.
    #[serde(default)]
    pub values: Vec<Value>,
}

/// One value of a key.
#[derive(Debug, Clone, Deserialize)]
pub struct Value {
    /// Its media type.
    #[serde(default)]
    pub content_type: Option<String>,
    /// Its bytes.
    pub value_b64: String,
    /// When it ends, in Unix milliseconds.
    #[serde(default)]
    pub expires_ms: Option<u64>,
}

impl Wanted {
    /// What no node would take is not sent.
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

impl Listed {
    /// The bytes of the key.
    ///
    /// # Errors
    /// The answer names none.
    pub fn key(&self) -> Result<Vec<u8>, Failure> {
        match (&self.key, &self.key_b64) {
            (Some(text), None) => Ok(text.clone().into_bytes()),
            (None, Some(text)) => decoded(text),
            _ => Err(unreadable("an entry has no key")),
        }
    }
}

impl Value {
    /// Its bytes.
    ///
    /// # Errors
    /// They are no base64.
    pub fn bytes(&self) -> Result<Vec<u8>, Failure> {
        decoded(&self.value_b64)
    }
}

fn decoded(text: &str) -> Result<Vec<u8>, Failure> {
    BASE64_STANDARD.decode(text).map_err(|error| unreadable(&error.to_string()))
}

/// A node says something that makes no sense.
pub fn unreadable(why: &str) -> Failure {
    Failure::error(
        format!("invalid list response: {why}"),
        "check that `kvasir version` matches the nodes",
    )
}

/// Asks for the page at a cursor, of at most `limit` keys.
///
/// # Errors
/// No server answered with a page, or none reached an owner of each partition.
pub async fn page(
    client: &Client,
    wanted: &Wanted,
    cursor: Option<&str>,
    limit: u64,
) -> Result<Page, Failure> {
    let page = partial_page(client, wanted, cursor, limit).await?;
    match page.lacks_owners() {
        true => Err(owners::unreachable("some partitions", "their keys cannot be listed")),
        false => Ok(page),
    }
}

/// The same for a caller that looks at [`Page::lacks_owners`] itself.
///
/// # Errors
/// No server answered with a page.
pub async fn partial_page(
    client: &Client,
    wanted: &Wanted,
    cursor: Option<&str>,
    limit: u64,
) -> Result<Page, Failure> {
    let page = ask(client, wanted, (cursor, limit), None).await?.page;
    page.ok_or_else(|| unreadable("the node returned `not modified` for an unconditional request"))
}

/// The same, where a part may have been read before: `known` is the state that it was in.
///
/// # Errors
/// No server answered with a page.
pub async fn ask(
    client: &Client,
    wanted: &Wanted,
    (cursor, limit): (Option<&str>, u64),
    known: Option<&str>,
) -> Result<Got, Failure> {
    wanted.check()?;
    let mut query = Query::default();
    let attempt = client.attempt().min(Duration::from_secs(30));
    query.add("timeout", Some(format!("{}ms", attempt.as_millis().max(1))));
    query.add("limit", Some(limit.to_string()));
    query.add("prefix", wanted.prefix.clone().filter(|prefix| !prefix.is_empty()));
    query.add("cursor", cursor.map(str::to_owned));
    query.add("values", wanted.values.then(|| "true".to_owned()));
    query.add("part", wanted.part.map(|Part { index, of }| format!("{index}/{of}")));
    query.add("r", wanted.r.clone());
    query.add("sloppy", wanted.sloppy.map(|sloppy| sloppy.to_string()));
    let path = match &wanted.bucket {
        Some(bucket) => path(bucket.as_bytes(), b"").trim_end_matches('/').to_owned(),
        None => "/v1/kv".to_owned(),
    };
    let mut ask = Ask::get(format!("{path}{}", query.text()));
    ask.headers.extend(known.map(|state| ("if-none-match", state.to_owned())));
    let reply = client.ask(&ask).await?;
    let state = reply.header("etag").map(str::to_owned);
    match reply.status {
        304 => Ok(Got { page: None, state }),
        200 => {
            let page = serde_json::from_slice(&reply.body);
            Ok(Got { page: Some(page.map_err(|error| unreadable(&error.to_string()))?), state })
        }
        _ => Err(reply.failure()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn what_no_node_would_take_is_not_sent() {
        let wanted = |bucket: usize, prefix: usize| Wanted {
            bucket: Some("b".repeat(bucket)),
            part: None,
            prefix: Some("p".repeat(prefix)),
            r: None,
            sloppy: None,
            values: false,
        };
        assert_eq!(wanted(1, 0).check(), Ok(()));
        assert_eq!(wanted(255, 4_096).check(), Ok(()));
        for (bucket, prefix) in [(0, 0), (256, 0), (1, 4_097)] {
            assert_eq!(wanted(bucket, prefix).check().unwrap_err().exit, Exit::Usage);
        }
    }

    #[test]
    fn a_page_that_is_none_is_said() {
        let key = |text: &str| serde_json::from_str::<Listed>(text).unwrap().key();
        assert_eq!(key(r#"{"key_b64":"AP8=","siblings":1,"bytes":0}"#), Ok(vec![0, 255]));
        for text in [r#"{"siblings":1,"bytes":0}"#, r#"{"key_b64":"%","siblings":1,"bytes":0}"#] {
            assert!(key(text).unwrap_err().message.contains("invalid list response"), "{text}");
        }
    }
}
