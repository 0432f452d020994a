//! Compares one chunk of two replicas in a single round trip, while a replica is recreated.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::digest::TreeKey;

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

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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
    }
}
