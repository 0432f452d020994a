//! What reads and writes return.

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

    pub(crate) fn from_reply(reply: &Reply) -> Result<Self> {
        let header = |name| reply.header(name).map(str::to_owned);
        let siblings = match reply.status {
            200 => vec![Value { data: reply.body.clone(), content_type: header("content-type") }],
            300 => serde_json::from_slice(&reply.body).map_err(|_| Error::from_reply(reply))?,
            404 if reply.lacks_owners() => return Err(Error::no_owner()),
            404 if reply.is_problem("not_found") => Vec::new(),
            _ => return Err(Error::from_reply(reply)),
        };
        let (context, etag) = (header(CONTEXT_HEADER), header("etag"));
        Ok(Self { siblings, context, etag, reached_owner: !reply.lacks_owners() })
    }
}

/// An acknowledged write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteResult {
    pub context: Option<String>,
    /// Only atomic puts, such as conditional ones, return one.
    pub etag: Option<String>,
}
