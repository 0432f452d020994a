//! One chunk of a replica that is being copied to another node: the part that the receiver has
//! already, and the end-to-end checksum.
//!
//! Network frames have their own checksums. This one also covers the path between the store and the
//! frame on both sides. It is xxh3-64 over length-prefixed fields, so it detects accidental
//! corruption but not forgery.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::merkle::TreeKey;

/// The sums cost 3 % of the data, and a differing key brings about this many other bytes with it.
const GROUP_BYTES: usize = 512;

/// What the receiver has of a key range. Keys are hashed into groups, and the source sends only the
/// groups that differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Known {
    /// The exclusive end of the range, or `None` for the end of the partition.
    pub until: Option<Bytes>,
    /// The size of the receiver's entries.
    pub bytes: u32,
    sums: Vec<[u8; 16]>,
}

impl Known {
    pub fn new(key: &TreeKey, entries: &[(Bytes, Bytes)], until: Option<Bytes>) -> Self {
        let bytes: usize = entries.iter().map(|(key, set)| key.len() + set.len()).sum();
        let groups = bytes.div_ceil(GROUP_BYTES).min(entries.len() * 4);
        Self { until, bytes: bytes as u32, sums: sums(key, entries, groups) }
    }

    /// Removes entries that the receiver has.
    pub fn retain_missing(&self, key: &TreeKey, entries: &mut Vec<(Bytes, Bytes)>) {
        let own = sums(key, entries, self.sums.len());
        entries.retain(|(key, _)| group(key, own.len()).is_none_or(|at| own[at] != self.sums[at]));
    }
}

fn group(key: &[u8], groups: usize) -> Option<usize> {
    xxh3_64(key).checked_rem(groups as u64).map(|group| group as usize)
}

fn sums(tree_key: &TreeKey, entries: &[(Bytes, Bytes)], groups: usize) -> Vec<[u8; 16]> {
    let mut sums = vec![0_u128; groups];
    for (key, set) in entries {
        let Some(at) = group(key, groups) else { break };
        sums[at] = sums[at].wrapping_add(u128::from_le_bytes(tree_key.digest(key, set).0));
    }
    sums.into_iter().map(u128::to_le_bytes).collect()
}

/// Computes the checksum of the entries, in order, and of the key at which the next chunk begins.
pub fn checksum<'a>(
    entries: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    next: Option<&[u8]>,
) -> u64 {
    let mut hasher = Xxh3::new();
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_be_bytes());
        hasher.update(bytes);
    };
    for (key, set) in entries {
        add(key);
        add(set);
    }
    match next {
        // Keys are never empty, so the two cases hash differently.
        Some(next) => add(next),
        None => add(&[]),
    }
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn checksum_of(entries: &[(Vec<u8>, Vec<u8>)], next: Option<&[u8]>) -> u64 {
        checksum(entries.iter().map(|(key, set)| (&key[..], &set[..])), next)
    }

    #[test]
    fn checksum_covers_field_boundaries() {
        let split = |at: usize| vec![(b"abcd"[..at].to_vec(), b"abcd"[at..].to_vec())];
        let sums: std::collections::BTreeSet<u64> =
            (0..=4).map(|at| checksum_of(&split(at), None)).collect();
        assert_eq!(sums.len(), 5);
        assert_ne!(checksum_of(&split(2), None), checksum_of(&split(2), Some(b"x")));
        assert_ne!(checksum_of(&[], None), checksum_of(&split(2), None));
    }

    proptest! {
        #[test]
        fn source_sends_every_difference_and_little_else(
            size in 0_u16..300,
            changed in prop::collection::btree_set(0_u16..330, 0..5),
        ) {
            let entry = |key: u16, value| (Bytes::from(key.to_string()), Bytes::from(vec![value; 200]));
            let key = TreeKey::new(&[1; 32]);
            let known = Known::new(&key, &Vec::from_iter((0..size).map(|key| entry(key, 0))), None);
            let same = (0..size).filter(|key| !changed.contains(key)).map(|key| entry(key, 0));
            let mut sent = Vec::from_iter(same.chain(changed.iter().map(|key| entry(*key, 1))));
            known.retain_missing(&key, &mut sent);
            prop_assert!(changed.iter().all(|key| sent.contains(&entry(*key, 1))));
            prop_assert!(sent.len() <= changed.len() * 20);
        }

        #[test]
        fn checksum_detects_a_flipped_bit(
            mut entries in prop::collection::vec((
                prop::collection::vec(any::<u8>(), 1..20),
                prop::collection::vec(any::<u8>(), 1..20),
            ), 1..5),
            at in any::<prop::sample::Index>(),
            bit in 0_u8..8,
        ) {
            let before = checksum_of(&entries, None);
            let entry = at.index(entries.len());
            entries[entry].1[0] ^= 1 << bit;
            prop_assert_ne!(checksum_of(&entries, None), before);
        }
    }
}
