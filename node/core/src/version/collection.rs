//! The JSON encoding of a Redis hash or set, used by HTTP reads and writes and by exports.
//!
//! ```json
//! {"type":"hash","value":{"field":"5"}}
//! {"type":"set","value":["member",{"base64":"AP8="}]}
//! ```
//! What is not UTF-8 is written as base64. A hash with such a name is a list of pairs, since an object has no room for it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::dot::Dot;
use super::hybrid_clock::Stamp;
use super::redis_commands::{Key, Leaf};
use super::redis_value::Kind;
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::view::Group;

/// The media type of such a value. Written under it to a key of a `redis` bucket, it is a hash or a set again.
pub const MEDIA_TYPE: &str = "application/vnd.kvasir.parts+json";

/// The value is no hash and no set. Nothing was stored; the same fails again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the value is not a hash or set in the JSON format that reads return: {0}")]
pub struct NotWhole(String);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Text {
    Plain(String),
    Coded { base64: String },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Fields {
    Named(BTreeMap<String, Text>),
    Pairs(Vec<(Text, Text)>),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "value", rename_all = "lowercase")]
enum Whole {
    Hash(Fields),
    Set(Vec<Text>),
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Plain(text.to_owned()),
            Err(_) => Self::Coded { base64: STANDARD.encode(bytes) },
        }
    }
}

impl Text {
    fn bytes(self) -> Result<Bytes, NotWhole> {
        match self {
            Self::Plain(text) => Ok(text.into()),
            Self::Coded { base64 } => STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|error| NotWhole(error.to_string())),
        }
    }
}

/// A hash in this encoding.
pub fn hash(fields: &[(Bytes, Bytes)]) -> Bytes {
    let named = fields.iter().map(|(name, value)| {
        Some((std::str::from_utf8(name).ok()?.to_owned(), Text::from(&value[..])))
    });
    let pair = |(name, value): &(Bytes, Bytes)| (Text::from(&name[..]), Text::from(&value[..]));
    let fields = match named.collect() {
        Some(named) => Fields::Named(named),
        None => Fields::Pairs(fields.iter().map(pair).collect()),
    };
    serde_json::to_vec(&Whole::Hash(fields)).unwrap_or_default().into()
}

/// A set in this encoding.
pub fn set<'a>(members: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let whole = Whole::Set(members.map(|name| Text::from(&name[..])).collect());
    serde_json::to_vec(&whole).unwrap_or_default().into()
}

/// A key that is there, as one value with its media type.
fn value(key: &Key) -> Payload {
    let bytes = match key.kind() {
        Some(Kind::Hash) => {
            hash(&key.parts().map(|(name, value)| (name.clone(), value)).collect::<Vec<_>>())
        }
        Some(Kind::Set) => set(key.parts().map(|(name, _)| name)),
        Some(Kind::Text) | None => {
            let bytes = key.value().unwrap_or_default();
            return Payload::Value { bytes, content_type: None };
        }
    };
    Payload::Value { bytes, content_type: Some(MEDIA_TYPE.to_owned()) }
}

/// What is to be written so that a key is the hash or set in a value, and nothing of what it was.
///
/// # Errors
/// [`NotWhole`].
pub fn read(value: &[u8], ends_ms: Option<u64>) -> Result<Vec<Leaf>, NotWhole> {
    let whole: Whole =
        serde_json::from_slice(value).map_err(|error| NotWhole(error.to_string()))?;
    let field =
        |name: Text, value: Text| Ok(Payload::Field { name: name.bytes()?, value: value.bytes()? });
    let parts: Vec<Payload> = match whole {
        Whole::Set(names) => names
            .into_iter()
            .map(|name| name.bytes().map(Payload::Member))
            .collect::<Result<_, _>>(),
        Whole::Hash(Fields::Named(fields)) => {
            fields.into_iter().map(|(name, value)| field(Text::Plain(name), value)).collect()
        }
        Whole::Hash(Fields::Pairs(pairs)) => {
            pairs.into_iter().map(|(name, value)| field(name, value)).collect()
        }
    }?;
    let leaf = |payload, ends_ms| Leaf { payload, ends_ms, stamp: None };
    let life = ends_ms.map(|at| leaf(Payload::Life, Some(at)));
    let parts = parts.into_iter().map(|payload| leaf(payload, None));
    Ok([leaf(Payload::Tombstone, None)].into_iter().chain(life).chain(parts).collect())
}

impl SiblingSet {
    /// What a read at `now_ms` shows of a set with increments, fields or members. `value` makes the value.
    pub(super) fn whole(
        &self,
        now_ms: u64,
        value: impl FnOnce(&Self) -> Payload,
    ) -> Option<Group<'_>> {
        let sight = self.sight(now_ms);
        sight.kind?;
        let (mut dots, mut newest): (Vec<Dot>, _) = (Vec::new(), Stamp::default());
        let text = sight.text.map(|(dot, _)| dot);
        for (dot, sibling) in self.siblings().iter().filter(|(dot, one)| !sight.is_gone(**dot, one))
        {
            if sibling.payload.part().is_some() || text == Some(*dot) {
                dots.push(*dot);
                newest = newest.max(sibling.stamp);
            }
        }
        for run in self.counts().runs().filter_map(|run| sight.counted(run)) {
            dots.extend([run.first, run.first.actor.dot(run.last)]);
        }
        dots.sort_unstable();
        dots.dedup();
        let (payload, expires_ms) = (value(self), sight.ends_ms);
        let sibling = Sibling { stamp: newest, expires_ms, payload };
        Some(Group { dots, stamp: newest, sibling: Cow::Owned(sibling), expires_ms })
    }

    /// The same, with the value as clients see it.
    pub(super) fn shown_whole(&self, now_ms: u64) -> Option<Group<'_>> {
        self.whole(now_ms, |set| value(&Key::of(set, now_ms)))
    }
}
