//! The JSON encoding of a Redis collection, used by HTTP reads and writes and by exports.
//!
//! ```json
//! {"type":"hash","value":{"field":"5"}}
//! {"type":"set","value":["member",{"base64":"AP8="}]}
//! {"type":"zset","value":[["first",1.5],["last","inf"]]}
//! {"type":"list","value":["head","tail"]}
//! {"type":"stream","value":{"entries":[["1-0",["field","value"]]]}}
//! ```
//! Bytes that are not UTF-8 are written as base64. A hash with such a field name becomes a list of
//! pairs, since object keys must be strings.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::change::PendingEntry;
use super::json_text::Text;
use super::key::RedisKey;
use super::resolve::RedisType;
use super::stream::WholeStream;

use super::Score;
use crate::version::list_items::{ListItems, pack};
use crate::version::sibling::Payload;

/// The media type of this encoding. A `redis` bucket stores such a value as a collection.
pub const MEDIA_TYPE: &str = "application/vnd.kvasir.parts+json";

/// The value is not an encoded collection. Nothing was stored, and a retry fails again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the value is not a hash, set, sorted set, list or stream in the JSON format that reads \
     return: {0}"
)]
pub struct InvalidCollection(String);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Fields<'a> {
    Named(BTreeMap<Cow<'a, str>, Text<'a>>),
    Pairs(Vec<(Text<'a>, Text<'a>)>),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "value", rename_all = "lowercase")]
enum Collection<'a> {
    Hash(Fields<'a>),
    Set(Vec<Text<'a>>),
    #[serde(rename = "zset")]
    SortedSet(Vec<(Text<'a>, JsonScore)>),
    List(Vec<Text<'a>>),
    Stream(WholeStream),
}

#[derive(Debug)]
pub enum Decoded {
    /// The entries of a write that replaces the whole key.
    Elements(Vec<PendingEntry>),
    Stream(WholeStream),
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum JsonScore {
    Whole(i64),
    Number(Score),
    /// For the infinities, which JSON lacks.
    Text(String),
}

impl From<Score> for JsonScore {
    fn from(score: Score) -> Self {
        match f64::from(score) {
            number if number.is_infinite() => Self::Text(number.to_string()),
            number if number.fract() == 0.0 && number.abs() < 1e18 => Self::Whole(number as i64),
            _ => Self::Number(score),
        }
    }
}

impl JsonScore {
    fn into_score(self) -> Result<Score, InvalidCollection> {
        let score = match self {
            Self::Whole(number) => Score::try_from(number as f64).ok(),
            Self::Number(score) => Some(score),
            Self::Text(text) => Score::parse(text.as_bytes()),
        };
        score.ok_or_else(|| InvalidCollection("a score is not a number".to_owned()))
    }
}

impl From<base64::DecodeError> for InvalidCollection {
    fn from(error: base64::DecodeError) -> Self {
        Self(error.to_string())
    }
}

pub fn encode_hash(fields: &[(Bytes, Bytes)]) -> Bytes {
    let named = fields.iter().map(|(name, value)| {
        Some((std::str::from_utf8(name).ok()?.into(), Text::from(&value[..])))
    });
    let pairs = fields.iter().map(|(name, value)| (Text::from(&name[..]), Text::from(&value[..])));
    let fields = match named.collect() {
        Some(named) => Fields::Named(named),
        None => Fields::Pairs(pairs.collect()),
    };
    serde_json::to_vec(&Collection::Hash(fields)).unwrap_or_default().into()
}

pub fn encode_set<'a>(members: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let collection = Collection::Set(members.map(|name| Text::from(&name[..])).collect());
    serde_json::to_vec(&collection).unwrap_or_default().into()
}

/// Encodes the members of a sorted set, which may come in any order.
pub fn encode_sorted_set<'a>(members: impl Iterator<Item = (Score, &'a Bytes)>) -> Bytes {
    let mut members = Vec::from_iter(members);
    members.sort_unstable();
    let members = members.into_iter().map(|(score, name)| (Text::from(&name[..]), score.into()));
    serde_json::to_vec(&Collection::SortedSet(members.collect())).unwrap_or_default().into()
}

pub fn encode_list<'a>(items: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let collection = Collection::List(items.map(|item| Text::from(&item[..])).collect());
    serde_json::to_vec(&collection).unwrap_or_default().into()
}

pub fn encode_stream(stream: WholeStream) -> Bytes {
    serde_json::to_vec(&Collection::Stream(stream)).unwrap_or_default().into()
}

impl Payload {
    /// Like [`Self::value`], but returns a score or a list as text, for people who inspect records.
    pub fn readable_value(&self) -> Option<Bytes> {
        match self {
            Self::Scored { score, .. } => Some(f64::from(Score::decode(score)?).to_string().into()),
            Self::List { items, .. } => Some(encode_list(items.to_tree().values())),
            other => other.value().cloned(),
        }
    }
}

/// Renders an existing key as a single value with its media type.
pub(super) fn render(key: &RedisKey) -> Payload {
    let bytes = match key.kind() {
        Some(RedisType::Hash) => encode_hash(
            &key.elements().map(|(name, value)| (name.clone(), value)).collect::<Vec<_>>(),
        ),
        Some(RedisType::Set) => encode_set(key.elements().map(|(name, _)| name)),
        Some(RedisType::SortedSet) => encode_sorted_set(key.scores()),
        Some(RedisType::List) => encode_list(key.items()),
        Some(RedisType::String | RedisType::Stream) | None => {
            let bytes = key.value().unwrap_or_default();
            return Payload::Value { bytes, content_type: None };
        }
    };
    Payload::Value { bytes, content_type: Some(MEDIA_TYPE.to_owned()) }
}

pub fn decode(value: &[u8], expires_ms: Option<u64>) -> Result<Decoded, InvalidCollection> {
    let collection: Collection<'_> =
        serde_json::from_slice(value).map_err(|error| InvalidCollection(error.to_string()))?;
    let field = |name: Text<'_>, value: Text<'_>| {
        Ok(Payload::Field { name: name.into_bytes()?, value: value.into_bytes()? })
    };
    let scored = |(name, score): (Text<'_>, JsonScore)| {
        Ok(Payload::Scored { name: name.into_bytes()?, score: score.into_score()?.encode() })
    };
    let entry = |payload, expires_ms| PendingEntry { payload, expires_ms, timestamp: None };
    let elements: Vec<Payload> = match collection {
        Collection::Stream(stream) => {
            return stream.validated().map(Decoded::Stream).map_err(InvalidCollection);
        }
        Collection::List(items) if items.is_empty() => Ok::<_, InvalidCollection>(Vec::new()),
        Collection::List(items) => {
            let items: Result<Vec<_>, _> = items.into_iter().map(Text::into_bytes).collect();
            let list =
                Payload::List { items: ListItems::Packed(pack(items?.iter())), keeps_ttl: false };
            return Ok(Decoded::Elements(vec![entry(list, expires_ms)]));
        }
        Collection::SortedSet(members) => members.into_iter().map(scored).collect(),
        Collection::Set(names) => {
            names.into_iter().map(|name| Ok(Payload::Member(name.into_bytes()?))).collect()
        }
        Collection::Hash(Fields::Named(fields)) => {
            fields.into_iter().map(|(name, value)| field(Text::Plain(name), value)).collect()
        }
        Collection::Hash(Fields::Pairs(pairs)) => {
            pairs.into_iter().map(|(name, value)| field(name, value)).collect()
        }
    }?;
    let ttl = expires_ms.map(|at| entry(Payload::Ttl, Some(at)));
    let elements = elements.into_iter().map(|payload| entry(payload, None));
    let entries = [entry(Payload::Tombstone, None)].into_iter().chain(ttl).chain(elements);
    Ok(Decoded::Elements(entries.collect()))
}
