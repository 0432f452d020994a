//! The record of a shard's journal (layout 9): a sequence of batches, each of which is appended as a
//! fragment. The batch at its end describes the journal. In a merge, the higher position wins.
//!
//! ```text
//! record  = batch+
//! batch   = 9 length(4) body trailer                                     big-endian
//! trailer = first(8) epoch(8) counter(8) time(8) previous(24) ballot(24) number(8)
//! ```
//! As a [`SiblingSet`], a journal has one sibling, whose value is the batches from `first` on.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::dot::Actor;
use super::hybrid_clock::Timestamp;
use super::reader::CodecError;
use super::register::Ballot;
use super::set::{Form, POSITION_BYTES, SiblingSet};
use super::sibling::Sibling;
use super::version_vector::Context;
use super::versioned::Version;

pub const JOURNAL_LAYOUT: u8 = 9;
const HEAD_BYTES: usize = 5;
const TRAILER_BYTES: usize = 56 + POSITION_BYTES;

/// Identifies a batch and all before it. The default is that of an empty journal.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    pub ballot: Ballot,
    /// Counts from 1, and goes on under each new ballot.
    pub number: u64,
}

/// The state of a journal that ends with this batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchInfo {
    pub position: Position,
    /// The ballot of the batch before.
    pub previous: Ballot,
    /// The number of the oldest batch that is still needed.
    pub first: u64,
    pub version: Version,
    /// The leader's time in Unix milliseconds.
    pub time_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    info: BatchInfo,
    encoded: Bytes,
}

impl BatchInfo {
    pub fn predecessor(&self) -> Position {
        Position { ballot: self.previous, number: self.position.number - 1 }
    }

    /// Reads the end of a journal's record, or of its last fragment. Other records have none.
    pub fn of(record: &[u8]) -> Option<Self> {
        let mut trailer =
            &record.strip_prefix(&[JOURNAL_LAYOUT])?.last_chunk::<TRAILER_BYTES>()?[..];
        let [first, epoch, counter, time_ms, a, b, c, d, e, f, number] =
            std::array::from_fn(|_| trailer.get_u64());
        let [previous, ballot] = [(a, b, c), (d, e, f)].map(|(version, round, proposer)| Ballot {
            version,
            round,
            proposer,
        });
        let (position, version) = (Position { ballot, number }, Version { epoch, counter });
        (1..=number).contains(&first).then_some(Self {
            position,
            previous,
            first,
            version,
            time_ms,
        })
    }
}

/// Returns the encoded position of a journal's record, or of its last fragment.
pub(super) fn position_bytes(record: &[u8]) -> Option<&[u8]> {
    Some(record.strip_prefix(&[JOURNAL_LAYOUT])?.last_chunk::<POSITION_BYTES>()?)
}

impl Batch {
    /// Builds a batch whose body consists of these parts, and must be below 4 GiB.
    pub fn new(info: BatchInfo, body: &[u8]) -> Self {
        let mut out = Vec::with_capacity(HEAD_BYTES + body.len() + TRAILER_BYTES);
        out.push(JOURNAL_LAYOUT);
        out.put_u32(body.len().try_into().expect("requests are limited"));
        out.extend_from_slice(body);
        let ballot = |one: Ballot| [one.version, one.round, one.proposer];
        let numbers = [info.first, info.version.epoch, info.version.counter, info.time_ms]
            .into_iter()
            .chain(ballot(info.previous))
            .chain(ballot(info.position.ballot))
            .chain([info.position.number]);
        numbers.for_each(|number| out.put_u64(number));
        Self { info, encoded: out.into() }
    }

    /// Splits consecutive batches, which share the memory of `bytes`.
    pub fn split(mut bytes: Bytes) -> Result<Vec<Self>, CodecError> {
        let mut batches = Vec::<Self>::new();
        while !bytes.is_empty() {
            let length = bytes.get(1..HEAD_BYTES).map(|mut length| length.get_u32() as usize);
            let length = length.map(|body| HEAD_BYTES + body + TRAILER_BYTES);
            let length = length.filter(|length| *length <= bytes.len());
            let encoded = bytes.split_to(length.ok_or(CodecError::Truncated("a batch"))?);
            let follows = |info: &BatchInfo| {
                batches.last().is_none_or(|last| last.info.position == info.predecessor())
            };
            let info = BatchInfo::of(&encoded).filter(follows);
            let info = info.ok_or(CodecError::NotCanonical("a journal's batch is out of order"))?;
            batches.push(Self { info, encoded });
        }
        Ok(batches)
    }

    /// Like [`Self::split`] for a whole journal, without the batches that it no longer needs.
    pub fn split_journal(record: Bytes) -> Result<Vec<Self>, CodecError> {
        let mut batches = Self::split(record)?;
        let first = batches.last().map(|last| last.info.first);
        let start = batches.iter().position(|batch| Some(batch.info.position.number) == first);
        batches.drain(..start.ok_or(CodecError::Truncated("a journal"))?);
        Ok(batches)
    }

    pub fn info(&self) -> &BatchInfo {
        &self.info
    }

    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    pub fn body(&self) -> Bytes {
        self.encoded.slice(HEAD_BYTES..self.encoded.len() - TRAILER_BYTES)
    }
}

impl SiblingSet {
    pub(super) fn from_journal(record: Bytes) -> Result<Self, CodecError> {
        let batches = Batch::split_journal(record.clone())?;
        let bytes: usize = batches.iter().map(|batch| batch.encoded.len()).sum();
        let sibling = Sibling::value(Timestamp(0), record.slice(record.len() - bytes..));
        let set = Self::delta(Context::new(), Actor { tag: 0, serial: 0 }.dot(1), sibling);
        Ok(set.in_form(Form::Journal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::Record;

    /// Returns the batches with these numbers, each of which needs the one before.
    fn journal(round: u64, numbers: std::ops::RangeInclusive<u64>) -> Vec<u8> {
        let ballot = Ballot { version: 1, round, proposer: 7 };
        let batch = |number: u64| {
            let (position, first) = (Position { ballot, number }, number.max(2) - 1);
            let info = BatchInfo { position, previous: ballot, first, ..BatchInfo::default() };
            Batch::new(info, b"body").encoded.to_vec()
        };
        numbers.flat_map(batch).collect()
    }

    #[test]
    fn journals_at_one_position_are_equal_whatever_they_still_hold() {
        let (long, short, last) = (journal(1, 1..=5), journal(1, 4..=5), journal(1, 5..=5));
        assert_eq!(Record::decode(&long).unwrap().encode(), short);
        assert_eq!(Record::compared_bytes(&long), Record::compared_bytes(&last));
        assert_ne!(Record::compared_bytes(&long), Record::compared_bytes(&journal(1, 1..=4)));
    }

    #[test]
    fn merge_keeps_the_higher_ballot_and_then_the_later_batch() {
        let ascending = [journal(1, 1..=2), journal(1, 299..=300), journal(2, 1..=2)]
            .map(|bytes| SiblingSet::decode(&bytes).unwrap());
        for (index, high) in ascending.iter().enumerate() {
            for low in ascending[..index].iter().chain([&SiblingSet::new()]) {
                assert_eq!([low.merge(high), high.merge(low)], [high.clone(), high.clone()]);
            }
        }
    }

    #[test]
    fn incomplete_journal_is_an_error() {
        let whole = journal(1, 4..=5);
        let gap = [journal(1, 2..=2), whole.clone()].concat();
        for bytes in [&journal(1, 5..=5)[..], &gap, &whole[..whole.len() - 1], &whole[..3]] {
            assert!(Record::decode(bytes).is_err());
        }
    }
}
