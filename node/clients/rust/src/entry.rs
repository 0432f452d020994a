//! What reads and writes return.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, de};

use crate::failover::Reply;
use crate::{BoxError, Error, ErrorKind, Result};

pub(crate) const CONTEXT_HEADER: &str = "x-kvasir-context";

/// One value of a key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Value {
    #[serde(rename = "value_b64", deserialize_with = "from_base64")]
    pub data: Bytes,
    pub content_type: Option<String>,
}

pub(crate) fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
    bytes.map(Bytes::from).map_err(de::Error::custom)
}

/// A value as the HTTP API lists it.
#[derive(Deserialize)]
pub(crate) struct Sibling {
    #[serde(flatten)]
    value: Value,
    expires: Option<String>,
}

/// A key as one read found it: missing, with one value, or with concurrent siblings.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    pub siblings: Vec<Value>,
    /// Pass this to a write that replaces these values.
    pub context: Option<String>,
    pub etag: Option<String>,
    /// If false, only fallback replicas responded, and the values may be outdated.
    pub reached_owner: bool,
    /// When the last of the values expires, if all do.
    pub expires: Option<SystemTime>,
}

impl Entry {
    /// Returns the only value, or `None` if the key is missing. Siblings are an error of kind
    /// [`ErrorKind::Conflict`].
    pub fn value(&self) -> Result<Option<&Bytes>> {
        match &self.siblings[..] {
            [] => Ok(None),
            [value] => Ok(Some(&value.data)),
            siblings => Err(Error::new(
                ErrorKind::Conflict,
                format!("the key has {} concurrent values: pass a merge function", siblings.len()),
            )),
        }
    }

    /// Like [`Self::value`], but resolves siblings with `merge`.
    pub fn merged<V: Into<Bytes>>(
        &self,
        merge: impl FnOnce(&[Value]) -> Result<V, BoxError>,
    ) -> Result<Option<Bytes>> {
        match self.siblings.len() {
            0 | 1 => Ok(self.value()?.cloned()),
            _ => Ok(Some(merge(&self.siblings).map_err(Error::application)?.into())),
        }
    }

    pub(crate) fn from_siblings(siblings: Vec<Sibling>) -> Self {
        let parse = |sibling: &Sibling| humantime::parse_rfc3339(sibling.expires.as_ref()?).ok();
        let expiries: Option<Vec<_>> = siblings.iter().map(parse).collect();
        let expires = expiries.into_iter().flatten().max();
        let siblings = siblings.into_iter().map(|sibling| sibling.value).collect();
        Self { siblings, context: None, etag: None, reached_owner: true, expires }
    }

    /// `is_sloppy` says whether the request asked for a sloppy quorum.
    pub(crate) fn from_reply(reply: &Reply, is_sloppy: bool) -> Result<Self> {
        let header = |name| reply.header(name).map(str::to_owned);
        let missing = Self::from_siblings(Vec::new());
        let entry = match reply.status {
            200 => {
                let value =
                    Value { data: reply.body.clone(), content_type: header("content-type") };
                Self { siblings: vec![value], expires: expiry(reply)?, ..missing }
            }
            300 => Self::from_siblings(
                serde_json::from_slice(&reply.body).map_err(|_| Error::from_reply(reply))?,
            ),
            404 if reply.is_unconfirmed_absence(is_sloppy) => return Err(Error::no_owner()),
            404 if reply.is_problem("not_found") => missing,
            _ => return Err(Error::from_reply(reply)),
        };
        let (context, etag) = (header(CONTEXT_HEADER), header("etag"));
        Ok(Self { context, etag, reached_owner: !reply.lacks_owners(), ..entry })
    }
}

fn expiry(reply: &Reply) -> Result<Option<SystemTime>> {
    let ms = reply.header("x-kvasir-expires-ms").and_then(|ms| ms.parse().ok());
    if ms.is_none() && reply.header("x-kvasir-ttl").is_some() {
        return Err(Error::other("the node sent a TTL without its end: upgrade it to 0.9"));
    }
    Ok(ms.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms))))
}

/// An acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteResult {
    pub context: Option<String>,
    /// Only atomic puts, such as conditional ones, return one.
    pub etag: Option<String>,
    /// Of an atomic put: a number above those of the key's earlier ones.
    pub fence: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(status: u16, headers: &[(&str, &str)], body: &'static str) -> Reply {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        Reply {
            status,
            headers: headers.iter().map(parse).collect(),
            body: body.into(),
            server: String::new(),
            retries: 0,
            may_be_stored: false,
        }
    }

    /// Reads a 404 as nodes before 0.10 send it, whoever responded.
    fn read_missing(agreed: &str, owners: &str, is_sloppy: bool) -> Result<usize, ErrorKind> {
        let headers = [("x-kvasir-replicas", agreed), ("x-kvasir-owners", owners)];
        let entry = Entry::from_reply(&reply(404, &headers, r#"{"code": "not_found"}"#), is_sloppy);
        entry.map(|entry| entry.siblings.len()).map_err(|error| error.kind())
    }

    #[test]
    fn ttl_without_its_end_is_refused() {
        let headers = [("x-kvasir-ttl", "2s"), ("x-kvasir-expires-ms", "1500")];
        let read = |headers| Entry::from_reply(&reply(200, headers, "v"), false);
        assert_eq!(read(&headers).unwrap().expires, Some(UNIX_EPOCH + Duration::from_millis(1500)));
        assert!(read(&headers[..1]).unwrap_err().to_string().contains("upgrade it to 0.9"));
    }

    #[test]
    fn fallback_replicas_do_not_show_that_a_key_is_missing() {
        assert_eq!(read_missing("2/3", "2/3", false), Ok(0));
        assert_eq!(read_missing("1/3", "1/3", false), Ok(0), "the bucket reads one replica");
        assert_eq!(read_missing("2/3", "1/3", false), Err(ErrorKind::NoOwner));
        assert_eq!(read_missing("2/3", "1/3", true), Ok(0));
        assert_eq!(read_missing("2/3", "0/3", true), Err(ErrorKind::NoOwner));
    }
}
