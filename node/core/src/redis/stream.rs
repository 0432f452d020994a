//! The IDs of a stream's entries, and a whole stream as HTTP, backups and imports carry it.
//!
//! In JSON an ID is its text, and bytes are as in [`super::json`]. Between nodes both are binary.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ELEMENT_OVERHEAD_BYTES;
use super::json_text::Text;
use crate::limits::KEY_MAX_BYTES;

/// Bounds the name of a group or consumer, which each of its pending entries repeats.
pub const NAME_MAX_BYTES: usize = KEY_MAX_BYTES;
/// Reading a group takes several descents, so it counts as much as dozens of entries.
const GROUP_BYTES: usize = 1_024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    pub ms: u64,
    pub sequence: u64,
}

impl StreamId {
    pub const ZERO: Self = Self { ms: 0, sequence: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };

    /// Parses `MS-SEQUENCE`, or `MS` alone, which then gets this sequence number.
    pub fn parse(text: &[u8], sequence: u64) -> Option<Self> {
        let number = |text: &str| text.parse().ok().filter(|_| !text.starts_with('+'));
        let text = std::str::from_utf8(text).ok()?;
        Some(match text.split_once('-') {
            Some((ms, sequence)) => Self { ms: number(ms)?, sequence: number(sequence)? },
            None => Self { ms: number(text)?, sequence },
        })
    }

    pub fn next(self) -> Option<Self> {
        u128::from(self).checked_add(1).map(Self::from)
    }

    pub fn previous(self) -> Option<Self> {
        u128::from(self).checked_sub(1).map(Self::from)
    }
}

impl From<StreamId> for u128 {
    fn from(id: StreamId) -> Self {
        Self::from(id.ms) << 64 | Self::from(id.sequence)
    }
}

impl From<u128> for StreamId {
    fn from(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, sequence: number as u64 }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

impl Serialize for StreamId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => (self.ms, self.sequence).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for StreamId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return Deserialize::deserialize(deserializer)
                .map(|(ms, sequence)| Self { ms, sequence });
        }
        let id = Self::parse(String::deserialize(deserializer)?.as_bytes(), 0);
        id.ok_or_else(|| D::Error::custom("an ID is not like 1700000000000-0"))
    }
}

/// A field, a value or a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word(pub Bytes);

impl Serialize for Word {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => Text::from(&self.0[..]).serialize(serializer),
            false => self.0.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Word {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => Text::deserialize(deserializer)?.into_bytes().map_err(D::Error::custom),
            false => Bytes::deserialize(deserializer),
        }
        .map(Self)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WholeStream {
    /// In each entry, a field is followed by its value.
    pub entries: Vec<(StreamId, Vec<Word>)>,
    #[serde(default)]
    pub last_id: StreamId,
    #[serde(default)]
    pub entries_added: u64,
    #[serde(default)]
    pub max_deleted_id: StreamId,
    #[serde(default)]
    pub groups: Vec<WholeGroup>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WholeGroup {
    pub name: Word,
    pub last_id: StreamId,
    pub entries_read: Option<u64>,
    pub consumers: Vec<WholeConsumer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WholeConsumer {
    pub name: Word,
    pub seen_ms: u64,
    pub active_ms: Option<u64>,
    pub pending: Vec<Delivery>,
}

/// An entry that a consumer has not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delivery {
    pub id: StreamId,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}

fn check_names<'a>(names: impl Iterator<Item = &'a Word> + Clone) -> Result<(), String> {
    if names.clone().any(|name| name.0.len() > NAME_MAX_BYTES) {
        return Err(format!("the name of a group or consumer exceeds {NAME_MAX_BYTES} bytes"));
    } else if !are_distinct(names.map(|name| &name.0)) {
        return Err("two groups, or two consumers of a group, have the same name".into());
    }
    Ok(())
}

impl WholeStream {
    /// Checks that commands could have built it. Raises its counters to what its entries imply.
    pub fn validated(mut self) -> Result<Self, String> {
        let mut last_id = StreamId::ZERO;
        for (id, fields) in &self.entries {
            if *id <= std::mem::replace(&mut last_id, *id) {
                return Err(format!("the IDs must ascend from 0-1, and {id} does not"));
            } else if fields.is_empty() || !fields.len().is_multiple_of(2) {
                return Err(format!("the entry {id} needs fields, each followed by its value"));
            }
        }
        check_names(self.groups.iter().map(|group| &group.name))?;
        for WholeGroup { consumers, .. } in &self.groups {
            check_names(consumers.iter().map(|consumer| &consumer.name))?;
            if !are_distinct(consumers.iter().flat_map(|one| &one.pending).map(|one| one.id)) {
                return Err("an entry is pending twice in one group".into());
            }
        }
        self.last_id = self.last_id.max(last_id);
        self.entries_added = self.entries_added.max(self.entries.len() as u64);
        Ok(self)
    }

    /// Returns the fields and values of all entries.
    pub fn words(&self) -> impl Iterator<Item = &Bytes> {
        self.entries.iter().flat_map(|(_, fields)| fields).map(|word| &word.0)
    }

    /// Returns how much it counts towards `redis.collection_max_bytes`. That is about what it takes
    /// in pages, where a pending entry has two places, each with both names.
    pub fn counted_bytes(&self) -> usize {
        const UNIT: usize = ELEMENT_OVERHEAD_BYTES;
        let mut bytes = UNIT * (2 + self.entries.len());
        bytes += self.words().map(|word| UNIT / 2 + word.len()).sum::<usize>();
        for group in &self.groups {
            bytes += GROUP_BYTES + group.name.0.len();
            for consumer in &group.consumers {
                let names = group.name.0.len() + consumer.name.0.len();
                bytes += 2 * UNIT + names + consumer.pending.len() * (3 * UNIT + 2 * names);
            }
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::super::json::{Decoded, decode, encode_stream};

    fn round_trip(value: &str) -> Result<String, String> {
        // The type comes last, which makes the decoder buffer the value.
        match decode(format!(r#"{{"value":{value},"type":"stream"}}"#).as_bytes(), None) {
            Ok(Decoded::Stream(stream)) => {
                Ok(String::from_utf8(encode_stream(stream).into()).unwrap())
            }
            Ok(Decoded::Elements(_)) => unreachable!(),
            Err(error) => Err(error.to_string()),
        }
    }

    fn with_consumers(consumers: &str) -> String {
        format!(
            r#"{{"entries":[["7-1",["f",{{"base64":"/w=="}}]]],"last_id":"9-0","entries_added":4,"max_deleted_id":"9-0","groups":[{{"name":"g","last_id":"7-1","entries_read":null,"consumers":[{consumers}]}}]}}"#
        )
    }

    const CONSUMER: &str = r#"{"name":"c","seen_ms":5,"active_ms":4,"pending":[{"id":"2-0","delivered_ms":3,"deliveries":2}]}"#;

    #[test]
    fn json_of_a_stream_is_fixed_and_its_counters_are_optional() {
        let whole = with_consumers(CONSUMER);
        assert_eq!(round_trip(&whole), Ok(format!(r#"{{"type":"stream","value":{whole}}}"#)));
        let completed = round_trip(r#"{"entries":[["3",["f","v"]]]}"#).unwrap();
        assert!(completed.contains(r#""last_id":"3-0","entries_added":1"#), "{completed}");
    }

    #[test]
    fn streams_that_no_commands_could_build_are_refused() {
        let other = CONSUMER.replace(r#""c""#, r#""d""#);
        for (value, cause) in [
            (r#"{"entries":[["0-0",["f","v"]]]}"#.into(), "must ascend"),
            (r#"{"entries":[["2",["f","v"]],["2-0",["f","v"]]]}"#.into(), "2-0 does not"),
            (r#"{"entries":[["1-1",["f"]]]}"#.into(), "needs fields"),
            (r#"{"entries":[["1-x",["f","v"]]]}"#.into(), "an ID is not like"),
            (r#"{"entries":[],"group":[]}"#.into(), "unknown field"),
            (with_consumers(&format!("{CONSUMER},{CONSUMER}")), "the same name"),
            (with_consumers(&format!("{CONSUMER},{other}")), "pending twice"),
            (with_consumers(&CONSUMER.replace("c\"", &format!("{:4097}\"", ""))), "exceeds 4096"),
        ] {
            let error = round_trip(&value).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
