//! Duplicate key detection: the later record wins.
//!
//! Duplicates are found during validation, so that earlier records need not be sent. Keys are
//! counted by hash. If that would take too much memory, they are split over several passes.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::line::Pair;

/// Most keys at a time: as many as a map of 4 Mi places holds, in 140 MiB.
const MOST: usize = 7 << 19;

/// How often keys still come that come more than once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Repeats {
    seed: u64,
    left: HashMap<u128, u32>,
}

impl Repeats {
    /// Whether a later record has the same key. Asked once of each, in their order.
    pub fn comes_again(&mut self, pair: &Pair, bucket: &str) -> bool {
        let hash = hash(self.seed, pair, bucket);
        let Some(left) = self.left.get_mut(&hash) else { return false };
        *left -= 1;
        if *left == 0 {
            self.left.remove(&hash);
        }
        self.left.contains_key(&hash)
    }
}

/// The search for them.
#[derive(Debug)]
pub struct Search {
    found: Repeats,
    most: usize,
    counts: HashMap<u128, u32>,
    /// The part that is looked at, and of how many.
    part: u128,
    parts: u128,
}

impl Search {
    /// A new search. Nobody who writes the file can know the seed, and so make two keys look the same.
    pub fn new(seed: u64) -> Self {
        Self::of(seed, MOST)
    }

    fn of(seed: u64, most: usize) -> Self {
        let found = Repeats { seed, left: HashMap::new() };
        Self { found, most, counts: HashMap::new(), part: 0, parts: 1 }
    }

    /// Takes note of a record.
    pub fn note(&mut self, pair: &Pair, bucket: &str) {
        let hash = hash(self.found.seed, pair, bucket);
        if hash % self.parts != self.part {
            return;
        }
        *self.counts.entry(hash).or_default() += 1;
        // Only the first reading can find that there are more than it has room for; twice the parts, and those of
        // this one that stay are a part of the new ones.
        while self.part == 0 && self.counts.len() > self.most {
            self.parts *= 2;
            let parts = self.parts;
            self.counts.retain(|hash, _| hash % parts == 0);
        }
    }

    /// Ends a reading of the file; whether there must be another one.
    pub fn goes_on(&mut self) -> bool {
        self.found.left.extend(self.counts.drain().filter(|(_, count)| *count > 1));
        self.part += 1;
        self.part < self.parts
    }

    /// What was found.
    pub fn end(self) -> Repeats {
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
    use crate::import::line::{One, pair};
    use bytes::Bytes;

    #[test]
    fn the_last_of_each_key_is_known_however_little_room_there_is() {
        let keys: Vec<u32> = (0..200).chain((0..200).step_by(3)).chain([3, 3]).collect();
        let pairs: Vec<Pair> = keys
            .iter()
            .map(|key| pair(key.to_string(), One::plain(Bytes::new())).unwrap())
            .collect();
        for most in [1_000, 50, 7] {
            let (mut search, mut readings) = (Search::of(9, most), 0);
            loop {
                pairs.iter().for_each(|pair| search.note(pair, "b"));
                readings += 1;
                if !search.goes_on() {
                    break;
                }
            }
            assert_eq!(readings == 1, most == 1_000);
            let mut repeats = search.end();
            for (at, one) in pairs.iter().enumerate() {
                let again = keys[at + 1..].contains(&keys[at]);
                assert_eq!(repeats.comes_again(one, "b"), again, "{most}: {at}");
            }
        }
    }

    #[test]
    fn the_same_key_in_another_bucket_is_another() {
        let one = pair("k", One::plain(Bytes::new())).unwrap();
        let other = Pair { bucket: Some("other".into()), ..one.clone() };
        let mut search = Search::new(1);
        [&one, &other].into_iter().for_each(|pair| search.note(pair, "b"));
        assert!(!search.goes_on());
        assert_eq!(search.end().left.len(), 0);
    }
}
