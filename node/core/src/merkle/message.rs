//! The messages of an anti-entropy exchange. A *sum* is the XOR of the Merkle leaves in a subtree.
//!
//! Each message is bounded: sums by [`SUMS_MAX`], digests by [`DIGESTS_MAX`], and records by
//! [`PAGE_BYTES`], except that a single larger record is sent alone. A peer's message is validated
//! here before it is used.

use super::digest::KeyDigest;
use super::position::{BITS_MAX, BITS_MIN, Subtree};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub const SUMS_MAX: usize = 8_192;
pub const RANGES_MAX: usize = 256;
pub const DIGESTS_MAX: usize = 8_192;
pub const PAGE_BYTES: usize = 256 << 10;
/// The maximum number of bits between a parent and the subtrees whose sums are sent.
pub const STEP_MAX: u8 = 4;

/// The responder's result for one of the requester's sums.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SumVerdict {
    Equal,
    Differs,
    /// The sums differ, and the responder's subtree appears to be empty.
    Empty,
    /// The responder's subtree is unverified, or the responder does not own it.
    Unknown,
}

impl SumVerdict {
    /// Indexed by wire value.
    pub const ALL: [Self; 4] = [Self::Equal, Self::Differs, Self::Empty, Self::Unknown];
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRecord {
    pub bucket: Bytes,
    pub key: Bytes,
    /// The sibling set in canonical encoding.
    pub set: Bytes,
}

impl KeyRecord {
    /// Returns the record's approximate size in a message.
    pub fn bytes(&self) -> usize {
        self.bucket.len() + self.key.len() + self.set.len() + 16
    }
}

/// A key range, with the digests of all the requester's keys in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeDigests {
    pub node: Subtree,
    /// The first sort key, inclusive. Empty for the start of the subtree.
    pub from: Bytes,
    /// The end sort key, exclusive. Empty for the end of the subtree.
    pub to: Bytes,
    /// Ordered by sort key.
    pub digests: Vec<KeyDigest>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MerkleRequest {
    /// Compares these sums with the responder's.
    Sums {
        /// The depth of the requester's tree.
        bits: u8,
        /// Depth of the parents.
        depth: u8,
        /// The sums belong to the subtrees this many bits below each parent.
        step: u8,
        parents: Vec<u32>,
        /// The sums, little-endian, parent by parent.
        sums: Vec<[u8; 8]>,
    },
    /// Compares key digests in both directions. All ranges must be in the partition that the
    /// enclosing request names.
    Keys {
        /// Only keys of this bucket.
        bucket: Option<Bytes>,
        ranges: Vec<RangeDigests>,
    },
    /// Merges these records. All must be in the partition that the enclosing request names.
    Store { sets: Vec<KeyRecord> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MerkleReply {
    Sums {
        /// The depth of the responder's tree.
        bits: u8,
        /// Two bits for each sum, the first in the lowest bits.
        verdicts: Bytes,
    },
    Keys {
        /// The records that the requester lacks or has in another version.
        sets: Vec<KeyRecord>,
        /// The requester's digests that the responder lacks, as (range index, digest index).
        wanted: Vec<(u32, u32)>,
        /// If the reply was cut short, the range index and sort key at which to resume.
        resume_at: Option<(u32, Bytes)>,
    },
    /// All records were stored and synced.
    Stored {
        /// The indexes of the sent records that changed the responder's data.
        changed: Vec<u32>,
        /// How long to wait before sending more, in milliseconds.
        pause_ms: u64,
    },
}

/// A message violates its bounds and was not processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

fn ensure(condition: bool, message: &'static str) -> Result<(), Malformed> {
    if condition { Ok(()) } else { Err(Malformed(message)) }
}

impl MerkleRequest {
    pub fn check(&self) -> Result<(), Malformed> {
        match self {
            Self::Sums { bits, depth, step, parents, sums } => {
                ensure((BITS_MIN..=BITS_MAX).contains(bits), "invalid Merkle tree depth")?;
                let within_tree = *step <= STEP_MAX && depth.saturating_add(*step) <= *bits;
                ensure(
                    within_tree,
                    "hashes requested below the leaves, or too many for one tree node",
                )?;
                let complete = sums.len() == parents.len() << step;
                ensure(complete && sums.len() <= SUMS_MAX, "invalid number of hashes")?;
                let valid = |index: &u32| Subtree { depth: *depth, index: *index }.is_valid();
                ensure(parents.iter().all(valid), "invalid Merkle tree node")
            }
            Self::Keys { bucket, ranges } => {
                let bucket = bucket.as_ref().is_none_or(|b| (1..=255).contains(&b.len()));
                ensure(bucket, "a bucket name must be 1 to 255 bytes")?;
                ensure(ranges.len() <= RANGES_MAX, "invalid number of key ranges")?;
                let digests: usize = ranges.iter().map(|range| range.digests.len()).sum();
                ensure(digests <= DIGESTS_MAX, "invalid number of digests")?;
                ensure(
                    ranges.iter().all(RangeDigests::is_valid),
                    "a key range is outside its tree node",
                )
            }
            Self::Store { .. } => Ok(()),
        }
    }
}

impl RangeDigests {
    fn is_valid(&self) -> bool {
        let inside = |sort_key: &Bytes| sort_key.is_empty() || self.node.contains(sort_key);
        self.node.is_valid() && inside(&self.from) && inside(&self.to)
    }
}

/// Writes verdicts, two bits each.
pub(super) fn pack(verdicts: impl Iterator<Item = SumVerdict>) -> Bytes {
    let mut out = Vec::new();
    for (at, verdict) in verdicts.enumerate() {
        if at % 4 == 0 {
            out.push(0);
        }
        if let Some(last) = out.last_mut() {
            *last |= (verdict as u8) << (2 * (at % 4));
        }
    }
    out.into()
}

/// Reads verdicts. Fails unless the length matches `count`.
pub(super) fn unpack(bytes: &[u8], count: usize) -> Result<Vec<SumVerdict>, Malformed> {
    ensure(bytes.len() == count.div_ceil(4), "invalid number of comparison results")?;
    let verdict = |at: usize| SumVerdict::ALL[usize::from(bytes[at / 4] >> (2 * (at % 4)) & 3)];
    Ok((0..count).map(verdict).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts_round_trip_and_count_is_checked() {
        let verdicts = [0, 1, 2, 3, 1, 0, 3].map(|at| SumVerdict::ALL[at]);
        let packed = pack(verdicts.into_iter());
        assert_eq!(packed.len(), 2);
        assert_eq!(unpack(&packed, 7), Ok(verdicts.to_vec()));
        assert!(unpack(&packed, 9).is_err() && unpack(&packed, 4).is_err());
        assert_eq!(unpack(&[], 0), Ok(vec![]));
    }

    #[test]
    fn request_check_rejects_out_of_bounds_values() {
        let sums = |bits, depth, step, parents: Vec<u32>, sums| {
            MerkleRequest::Sums { bits, depth, step, parents, sums: vec![[0; 8]; sums] }.check()
        };
        assert_eq!(sums(20, 6, 2, vec![63], 4), Ok(()));
        assert!(sums(27, 6, 2, vec![63], 4).is_err(), "a tree too deep");
        assert!(sums(20, 19, 2, vec![63], 4).is_err(), "below the leaves");
        assert!(sums(20, 255, 2, vec![63], 4).is_err(), "below the leaves");
        assert!(sums(20, 6, 5, vec![63], 32).is_err(), "too wide");
        assert!(sums(20, 6, 2, vec![64], 4).is_err(), "no such node");
        assert!(sums(20, 6, 2, vec![63], 3).is_err(), "a sum is missing");
        assert!(sums(20, 16, 0, vec![1; SUMS_MAX + 1], SUMS_MAX + 1).is_err(), "too many");
        let node = Subtree { depth: 8, index: 1 };
        let keys = |range: RangeDigests, count, bucket: Option<&'static str>| {
            MerkleRequest::Keys { bucket: bucket.map(Bytes::from), ranges: vec![range; count] }
                .check()
        };
        let full_range =
            RangeDigests { node, from: Bytes::new(), to: Bytes::new(), digests: vec![] };
        assert_eq!(keys(full_range.clone(), RANGES_MAX, Some("b")), Ok(()));
        assert!(keys(full_range.clone(), RANGES_MAX + 1, None).is_err());
        assert!(keys(full_range.clone(), 1, Some("")).is_err());
        let digests = vec![KeyDigest([0; 16]); DIGESTS_MAX / 2 + 1];
        assert!(keys(RangeDigests { digests, ..full_range.clone() }, 2, None).is_err());
        let elsewhere = super::super::encode_sort_key(2 << 56, b"b", b"k");
        assert!(keys(RangeDigests { from: elsewhere, ..full_range }, 1, None).is_err());
    }
}
