//! Partitions: the 2^k equal arcs into which the ring is cut.
//!
//! A partition is always named by (k, index), because after a doubling of the partition count the
//! same index means another arc. Doubling splits (k, i) into (k+1, 2i) and (k+1, 2i+1), so a
//! partition of any k is a contiguous range of hashes and of storage keys.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Largest k: 65,536 partitions, enough for more than 3,000 nodes.
pub const MAX_PARTITION_BITS: u8 = 16;

/// One arc of the ring: the hashes whose top `k` bits are `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Partition {
    /// The ring is cut into 2^k arcs; 0 to [`MAX_PARTITION_BITS`].
    pub k: u8,
    pub index: u32,
}

impl Partition {
    pub fn from_hash(hash: u64, k: u8) -> Self {
        assert!(k <= MAX_PARTITION_BITS);
        let index = if k == 0 { 0 } else { (hash >> (64 - u32::from(k))) as u32 };
        Self { k, index }
    }

    /// Returns the first and the last hash of the partition, inclusive.
    pub fn range(&self) -> (u64, u64) {
        if self.k == 0 {
            return (0, u64::MAX);
        }
        let width = 64 - u32::from(self.k);
        let first = u64::from(self.index) << width;
        (first, first | (u64::MAX >> self.k))
    }

    pub fn contains(&self, hash: u64) -> bool {
        Self::from_hash(hash, self.k).index == self.index
    }

    /// The two halves into which a doubling of k splits the arc, lower half first.
    pub fn halves(&self) -> (Self, Self) {
        let (k, index) = (self.k + 1, self.index * 2);
        (Self { k, index }, Self { k, index: index + 1 })
    }

    pub fn is_valid(&self) -> bool {
        self.k <= MAX_PARTITION_BITS && self.index < count(self.k)
    }

    /// All partitions of a ring cut into 2^k arcs, in ring order.
    pub fn all(k: u8) -> impl Iterator<Item = Self> {
        (0..count(k)).map(move |index| Self { k, index })
    }
}

pub fn count(k: u8) -> u32 {
    1 << k.min(MAX_PARTITION_BITS)
}

impl fmt::Display for Partition {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.k, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn partition_at_k_zero_covers_the_whole_ring() {
        let whole = Partition { k: 0, index: 0 };
        assert_eq!(whole.range(), (0, u64::MAX));
        assert_eq!(Partition::from_hash(u64::MAX, 0), whole);
        assert!(!Partition { k: 0, index: 1 }.is_valid());
    }

    #[test]
    fn arcs_cover_the_ring_without_gap_or_overlap() {
        for k in 0..=8 {
            let mut next = Some(0u64);
            for partition in Partition::all(k) {
                let (first, last) = partition.range();
                assert_eq!(Some(first), next, "{partition}");
                next = last.checked_add(1);
            }
            assert_eq!(next, None, "k {k} ends at the last hash");
        }
    }

    proptest! {
        #[test]
        fn hash_is_in_its_partition_and_exactly_one_half(hash: u64, k in 0u8..MAX_PARTITION_BITS) {
            let partition = Partition::from_hash(hash, k);
            prop_assert!(partition.is_valid());
            let (first, last) = partition.range();
            prop_assert!(first <= hash && hash <= last);
            let (low, high) = partition.halves();
            prop_assert_eq!(low.contains(hash), !high.contains(hash));
            prop_assert_eq!(low.range().0, first);
            prop_assert_eq!(high.range().1, last);
            let half = Partition::from_hash(hash, k + 1);
            prop_assert!(half == low || half == high);
        }
    }
}
