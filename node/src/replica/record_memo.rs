//! Remembers a value derived from each of the large records that were written last.
//!
//! On every change, the Merkle tree and the usage counters subtract the old record and add the new
//! one, and each of those is a pass over the record. A key's old record is the new record of its
//! previous change, so remembering that result halves the passes over a busy hash or set.

use std::sync::{Mutex, PoisonError};

use kvasir_storage::TableKey;

/// For a smaller record, a pass costs little more than the memo does.
const RECORD_MIN_BYTES: usize = 4 << 10;
const SLOTS: usize = 64;

/// A direct-mapped cache by key. It must see every change that stores a record.
#[derive(Debug)]
pub(super) struct RecordMemo<T>(Box<[Mutex<Option<MemoEntry<T>>>]>);

#[derive(Debug)]
struct MemoEntry<T> {
    key: Vec<u8>,
    value: T,
}

impl<T> Default for RecordMemo<T> {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }
}

impl<T: Copy> RecordMemo<T> {
    /// Returns `derive` of the old and the new record. The caller holds the key's lock, and
    /// `derive` must depend only on the key and the record.
    pub fn derive(
        &self,
        key: &TableKey,
        [old, new]: [Option<&[u8]>; 2],
        derive: impl Fn(&[u8]) -> T,
    ) -> [Option<T>; 2] {
        let is_large = |record: Option<&[u8]>| record.is_some_and(|r| r.len() >= RECORD_MIN_BYTES);
        let slot =
            || self.0[key.hash() as usize % SLOTS].lock().unwrap_or_else(PoisonError::into_inner);
        let known = is_large(old).then(|| slot().take_if(|entry| entry.key == key.as_bytes()));
        let before = known.flatten().map(|entry| entry.value).or_else(|| old.map(&derive));
        let after = new.map(derive);
        if is_large(new) {
            *slot() = after.map(|value| MemoEntry { key: key.as_bytes().to_vec(), value });
        }
        [before, after]
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn record_memo_reads_each_version_of_a_large_record_once() {
        let (memo, key, passes) =
            (RecordMemo::default(), TableKey::new(1, b"b", b"k"), Cell::new(0));
        let versions = [1, 2, 3, 4].map(|byte| vec![byte; RECORD_MIN_BYTES]);
        for pair in versions.windows(2) {
            memo.derive(&key, [Some(&pair[0]), Some(&pair[1])], |_| passes.update(|n| n + 1));
        }
        assert_eq!(passes.get(), versions.len());
    }

    #[test]
    fn record_memo_is_exact_across_collisions_erasures_and_range_drops() {
        let (memo, mut random) = (RecordMemo::default(), SmallRng::seed_from_u64(1));
        let mut stored = [const { None::<Vec<u8>> }; 3];
        for _ in 0..2_000 {
            let index = random.random_range(0..stored.len());
            // A range drop bypasses the memo.
            stored[index].take_if(|_| random.random_bool(0.1));
            let length = RECORD_MIN_BYTES - usize::from(random.random_bool(0.2));
            let new = random.random_bool(0.9).then(|| vec![random.random(); length]);
            let records = [stored[index].as_deref(), new.as_deref()];
            let key = TableKey::new(7, b"b", &[index as u8]);
            let expected = records.map(|record| record.map(|bytes| bytes[0]));
            assert_eq!(memo.derive(&key, records, |bytes| bytes[0]), expected);
            stored[index] = new;
        }
    }
}
