//! Finds duplicate keys in an import file, of which only the last record is sent.
//!
//! Keys are counted by hash during validation. If that would take too much memory, the file is read
//! in several passes, each of which counts a share of the hashes.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::line::Pair;

/// The capacity of a hash map with 4 Mi buckets, which takes 140 MiB.
const MAX_KEYS_PER_PASS: usize = 7 << 19;

/// The remaining occurrences of each duplicate key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DuplicateKeys {
    seed: u64,
    remaining: HashMap<u128, u32>,
}

impl DuplicateKeys {
    /// Returns whether a later record has the same key. Call it once per record, in file order.
    pub fn has_later_duplicate(&mut self, pair: &Pair, bucket: &str) -> bool {
        let hash = hash(self.seed, pair, bucket);
        let Some(remaining) = self.remaining.get_mut(&hash) else { return false };
        *remaining -= 1;
        if *remaining == 0 {
            self.remaining.remove(&hash);
        }
        self.remaining.contains_key(&hash)
    }
}

/// Finds duplicate keys in one or more passes over the file.
#[derive(Debug)]
pub struct DuplicateSearch {
    found: DuplicateKeys,
    max_keys: usize,
    counts: HashMap<u128, u32>,
    /// This pass counts the hashes that equal `part` modulo `parts`.
    part: u128,
    parts: u128,
}

impl DuplicateSearch {
    /// `seed` must be unpredictable, so that the file's author cannot craft colliding keys.
    pub fn new(seed: u64) -> Self {
        Self::with_max_keys(seed, MAX_KEYS_PER_PASS)
    }

    fn with_max_keys(seed: u64, max_keys: usize) -> Self {
        let found = DuplicateKeys { seed, remaining: HashMap::new() };
        Self { found, max_keys, counts: HashMap::new(), part: 0, parts: 1 }
    }

    pub fn record(&mut self, pair: &Pair, bucket: &str) {
        let hash = hash(self.found.seed, pair, bucket);
        if hash % self.parts != self.part {
            return;
        }
        *self.counts.entry(hash).or_default() += 1;
        // Only the first pass may split the hashes further. Doubling `parts` keeps a subset of the
        // hashes counted so far, so their counts remain valid.
        while self.part == 0 && self.counts.len() > self.max_keys {
            self.parts *= 2;
            let parts = self.parts;
            self.counts.retain(|hash, _| hash % parts == 0);
        }
    }

    /// Ends a pass over the file. Returns whether another is needed.
    pub fn next_pass(&mut self) -> bool {
        self.found.remaining.extend(self.counts.drain().filter(|(_, count)| *count > 1));
        self.part += 1;
        self.part < self.parts
    }

    pub fn finish(self) -> DuplicateKeys {
        self.found
    }
}

fn hash(seed: u64, pair: &Pair, bucket: &str) -> u128 {
    let bucket = pair.bucket.as_deref().unwrap_or(bucket.as_bytes());
    xxh3_128_with_seed(&[&[bucket.len() as u8], bucket, &pair.key].concat(), seed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::line::{ImportValue, pair};
    use bytes::Bytes;

    #[test]
    fn duplicates_are_found_under_any_memory_limit() {
        let keys: Vec<u32> = (0..200).chain((0..200).step_by(3)).chain([3, 3]).collect();
        let pairs: Vec<Pair> = keys
            .iter()
            .map(|key| pair(key.to_string(), ImportValue::plain(Bytes::new())).unwrap())
            .collect();
        for max_keys in [1_000, 50, 7] {
            let (mut search, mut passes) = (DuplicateSearch::with_max_keys(9, max_keys), 0);
            loop {
                pairs.iter().for_each(|pair| search.record(pair, "b"));
                passes += 1;
                if !search.next_pass() {
                    break;
                }
            }
            assert_eq!(passes == 1, max_keys == 1_000);
            let mut duplicates = search.finish();
            for (at, record) in pairs.iter().enumerate() {
                let has_later = keys[at + 1..].contains(&keys[at]);
                assert_eq!(
                    duplicates.has_later_duplicate(record, "b"),
                    has_later,
                    "{max_keys}: {at}"
                );
            }
        }
    }

    #[test]
    fn duplicates_ignore_same_key_in_another_bucket() {
        let first = pair("k", ImportValue::plain(Bytes::new())).unwrap();
        let other = Pair { bucket: Some("other".into()), ..first.clone() };
        let mut search = DuplicateSearch::new(1);
        [&first, &other].into_iter().for_each(|pair| search.record(pair, "b"));
        assert!(!search.next_pass());
        assert_eq!(search.finish().remaining.len(), 0);
    }
}
