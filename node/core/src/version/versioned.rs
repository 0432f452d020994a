//! The record of a key that a shard's leader writes (layout 8). It has one value or a tombstone. In
//! a merge, the later incarnation wins, and then the higher version.
//!
//! ```text
//! set = 8 incarnation epoch counter written flags(1) [deadline] [value]
//! flags 1 the rest is a value (else tombstone), 2 a deadline follows, 4 times the type
//! ```
//! As a [`SiblingSet`], the record has one sibling, whose dot is the version. The name of a
//! collection's type is its content type.

use bytes::Bytes;

use super::dot::{Actor, Dot};
use super::hybrid_clock::Timestamp;
use super::reader::{CodecError, Reader, put_number};
use super::redis_type::RedisType;
use super::set::{Form, SiblingSet};
use super::sibling::{Payload, Sibling};
use super::version_vector::Context;

pub const VERSIONED_LAYOUT: u8 = 8;
const VALUE: u8 = 1;
const DEADLINE: u8 = 2;
const KIND_SHIFT: u8 = 2;

/// Orders the writing requests of all shards that have ever led a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The highest epoch of a cluster document that the shard had seen.
    pub epoch: u64,
    pub counter: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// That of the key's bucket at the write.
    pub incarnation: u64,
    pub version: Version,
    /// The leader's time at the write, in Unix milliseconds.
    pub written_ms: u64,
    /// The value expires after this time. It stays until the leader deletes it.
    pub deadline_ms: Option<u64>,
    /// A page and a tombstone count as strings.
    pub kind: RedisType,
    /// Of a collection, this is its root or its header (`docs/internals/pages.md`).
    pub value: Option<Bytes>,
}

impl Versioned {
    pub(super) fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(VERSIONED_LAYOUT);
        let Version { epoch, counter } = self.version;
        for number in [self.incarnation, epoch, counter, self.written_ms] {
            put_number(out, number);
        }
        let deadline_ms = self.deadline_ms.filter(|_| self.value.is_some());
        let flags = self.value.as_ref().map_or(0, |_| VALUE | (self.kind as u8) << KIND_SHIFT);
        out.push(flags | deadline_ms.map_or(0, |_| DEADLINE));
        deadline_ms.into_iter().for_each(|deadline_ms| put_number(out, deadline_ms));
        out.extend_from_slice(self.value.as_deref().unwrap_or_default());
    }

    /// Reads all but the value, and returns whether one follows.
    pub(crate) fn read_head(reader: &mut Reader<'_>) -> Result<(Self, bool), CodecError> {
        const ITEM: &str = "a versioned record";
        reader.version(ITEM, VERSIONED_LAYOUT)?;
        let incarnation = reader.number(ITEM)?;
        let version = Version { epoch: reader.number(ITEM)?, counter: reader.number(ITEM)? };
        let (written_ms, flags) = (reader.number(ITEM)?, reader.byte(ITEM)?);
        let is_valid = (flags == 0 || flags & VALUE != 0)
            && version.counter > 0
            && Timestamp::from_millis(written_ms).millis() == written_ms;
        let kind = RedisType::ALL.get(usize::from(flags >> KIND_SHIFT)).filter(|_| is_valid);
        let kind = *kind.ok_or(CodecError::NotCanonical("a versioned record is invalid"))?;
        let deadline_ms = (flags & DEADLINE != 0).then(|| reader.number(ITEM)).transpose()?;
        Ok((Self { incarnation, version, written_ms, deadline_ms, kind, value: None }, flags != 0))
    }

    pub(super) fn read(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        let (head, has_value) = Self::read_head(&mut reader)?;
        let value = has_value.then(|| reader.take_rest());
        reader.end().map(|()| Self { value, ..head })
    }
}

impl From<Versioned> for SiblingSet {
    fn from(record: Versioned) -> Self {
        let dot = Actor { tag: record.version.epoch, serial: 0 }.dot(record.version.counter);
        let content_type = (record.kind != RedisType::String).then(|| record.kind.name().into());
        let sibling = Sibling {
            timestamp: Timestamp::from_millis(record.written_ms),
            expires_ms: record.deadline_ms,
            payload: match record.value {
                Some(bytes) => Payload::Value { bytes, content_type },
                None => Payload::Tombstone,
            },
        };
        Self::delta(Context::new(), dot, sibling)
            .in_incarnation(record.incarnation)
            .in_form(Form::Versioned)
    }
}

impl SiblingSet {
    /// Returns the record, if a leader has written it.
    pub fn versioned(&self) -> Option<Versioned> {
        let (Dot { actor, count }, sibling) =
            self.siblings().iter().next().filter(|_| self.form() == Form::Versioned)?;
        Some(Versioned {
            incarnation: self.incarnation(),
            version: Version { epoch: actor.tag, counter: *count },
            written_ms: sibling.timestamp.millis(),
            deadline_ms: sibling.expires_ms,
            kind: self.versioned_kind().unwrap_or(RedisType::String),
            value: sibling.payload.value().cloned(),
        })
    }

    /// Returns the type of a collection that a leader has written.
    pub fn versioned_kind(&self) -> Option<RedisType> {
        let (_, sibling) =
            self.siblings().iter().next().filter(|_| self.form() == Form::Versioned)?;
        let Payload::Value { content_type: Some(name), .. } = &sibling.payload else { return None };
        RedisType::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::reclaim::dead::is_dead;
    use crate::usage::{RecordSummary, Visibility};
    use crate::version::Record;

    fn record(counter: u64, value: Option<&'static str>, deadline_ms: Option<u64>) -> Versioned {
        let (version, value) = (Version { epoch: 3, counter }, value.map(Bytes::from));
        Versioned {
            incarnation: 2,
            version,
            written_ms: 10,
            deadline_ms,
            kind: RedisType::String,
            value,
        }
    }

    #[test]
    fn layout_is_fixed() {
        let encoded = record(300, Some("v"), Some(20)).encode_record();
        assert_eq!(encoded[..], [1, 0, 8, 2, 3, 0xac, 2, 10, 3, 20, b'v']);
    }

    #[test]
    fn type_of_a_collection_is_kept_in_the_record_and_in_its_shape() {
        let list = Versioned { kind: RedisType::List, ..record(1, Some("v"), None) };
        assert_eq!(list.encode_record()[..], [1, 0, 8, 2, 3, 1, 10, 17, b'v']);
        let set = Record::decode(&list.encode_record()).unwrap().set;
        assert_eq!(set.versioned(), Some(list));
        let shape = crate::version::Shape::decode(&set.shape().encode()).unwrap();
        assert_eq!(shape.kind(0), Some(RedisType::List));
    }

    #[test]
    fn record_survives_as_a_sibling_set() {
        for one in [record(1, None, None), record(2, Some(""), None), record(3, Some("v"), Some(9))]
        {
            let encoded = one.encode_record();
            let decoded = Record::decode(&encoded).unwrap();
            assert_eq!(decoded.encode(), encoded);
            assert_eq!(decoded.set.versioned(), Some(one.clone()));
            assert_eq!(Record::incarnation(&encoded), Some(2));
            assert_eq!(Versioned::rank(&encoded), Some((2, one.version)));
            assert_eq!(Versioned::decode_record(&encoded), Ok(one));
        }
    }

    #[test]
    fn merge_keeps_the_later_incarnation_and_then_the_higher_version() {
        let plain = Sibling::value(Timestamp::from_millis(99), "plain");
        let dot = Actor { tag: 9, serial: 9 }.dot(9);
        let newer_epoch = Version { epoch: 4, counter: 1 };
        let ascending = [
            SiblingSet::delta(Context::new(), dot, plain).in_incarnation(2),
            record(1, Some("z"), None).into(),
            record(2, None, None).into(),
            Versioned { version: newer_epoch, ..record(1, Some("a"), None) }.into(),
            Versioned { incarnation: 3, ..record(1, Some("a"), None) }.into(),
        ];
        for (index, high) in ascending.iter().enumerate() {
            for low in &ascending[..index] {
                assert_eq!([low.merge(high), high.merge(low)], [high.clone(), high.clone()]);
                assert_eq!(low.shape().as_set().merge(high.shape().as_set()), high.shape().0);
            }
        }
    }

    #[test]
    fn expired_value_is_neither_freed_nor_dead() {
        let expired = record(1, Some("v"), Some(20));
        let until = Visibility::Until { expires_ms: 20, ttl_ms: 10 };
        assert_eq!(RecordSummary::from_record(&expired.encode_record()).latest, until);
        let mut set = SiblingSet::from(expired);
        assert!(!set.free_expired(99) && !set.date_expired(99) && !is_dead(&set, false, 99));
        let tombstone = SiblingSet::from(record(2, None, None));
        assert_eq!([9, 10].map(|cutoff_ms| is_dead(&tombstone, false, cutoff_ms)), [false, true]);
    }

    proptest! {
        #[test]
        fn only_canonical_bytes_decode(rest in prop::collection::vec(prop_oneof![0_u8..4, 0_u8..24], 0..10)) {
            let bytes = [&[VERSIONED_LAYOUT], &rest[..]].concat();
            if let Ok(set) = SiblingSet::decode(&bytes) {
                prop_assert_eq!(set.encode(), bytes);
            }
        }
    }
}
