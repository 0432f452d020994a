//! Positions in the Merkle tree: sort keys for single records, and hash prefixes for subtrees.

use crate::ring::Partition;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The minimum tree depth. With the most partitions that a ring can have, each is one leaf.
pub const BITS_MIN: u8 = 16;
/// The maximum tree depth: 512 MiB of leaves if one node owns everything.
pub const BITS_MAX: u8 = 26;

/// Returns a key's sort key: `hash (big-endian) | length of the bucket (1) | bucket |
/// key`. The hash comes first, so the keys of a subtree are contiguous.
pub fn encode_sort_key(hash: u64, bucket: &[u8], key: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(9 + bucket.len() + key.len());
    bytes.extend_from_slice(&hash.to_be_bytes());
    bytes.push(bucket.len() as u8);
    bytes.extend_from_slice(bucket);
    bytes.extend_from_slice(key);
    bytes.into()
}

/// A subtree: all hashes whose top `depth` bits are `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subtree {
    /// The length of the prefix in bits, at most [`BITS_MAX`].
    pub depth: u8,
    pub index: u32,
}

impl Subtree {
    pub const RING: Self = Self { depth: 0, index: 0 };

    pub fn from_partition(partition: Partition) -> Self {
        Self { depth: partition.k, index: partition.index }
    }

    pub fn is_valid(self) -> bool {
        self.depth <= BITS_MAX && u64::from(self.index) < 1 << self.depth
    }

    /// Returns the first and last hash, inclusive.
    pub fn range(self) -> (u64, u64) {
        if self.depth == 0 {
            return (0, u64::MAX);
        }
        let first = u64::from(self.index) << (64 - u32::from(self.depth));
        (first, first | (u64::MAX >> self.depth))
    }

    /// Returns the subtrees `step` bits below this one, in order.
    pub fn descendants(self, step: u8) -> impl Iterator<Item = Self> {
        let (depth, first) = (self.depth + step, self.index << step);
        (0..1 << step).map(move |offset| Self { depth, index: first + offset })
    }

    /// Returns the subtree at `depth` that contains or equals this one.
    pub fn ancestor(self, depth: u8) -> Self {
        Self { depth, index: self.index >> self.depth.saturating_sub(depth) }
    }

    pub fn contains(self, sort_key: &[u8]) -> bool {
        let (first, last) = self.range();
        sort_key.first_chunk().is_some_and(|head| {
            let hash = u64::from_be_bytes(*head);
            (first..=last).contains(&hash)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtree_matches_partition_and_splits_evenly() {
        let partition = Partition { k: 3, index: 5 };
        let node = Subtree::from_partition(partition);
        assert_eq!(node.range(), partition.range());
        let below: Vec<Subtree> = node.descendants(2).collect();
        assert_eq!(below.len(), 4);
        assert_eq!(below[0].range().0, node.range().0);
        assert_eq!(below[3].range().1, node.range().1);
        assert!(below.windows(2).all(|pair| pair[0].range().1 + 1 == pair[1].range().0));
        assert!(below.iter().all(|child| child.ancestor(3) == node));
        assert!(
            node.contains(&encode_sort_key(node.range().0, b"b", b"k")) && !node.contains(b"short")
        );
        assert!(!node.contains(&encode_sort_key(node.range().1.wrapping_add(1), b"b", b"k")));
        assert_eq!(Subtree { depth: 0, index: 0 }.range(), (0, u64::MAX));
        assert!(!Subtree { depth: 2, index: 4 }.is_valid());
        assert!(!Subtree { depth: BITS_MAX + 1, index: 0 }.is_valid());
    }
}
