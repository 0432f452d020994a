//! A confirmed batch while it waits for the generations to pass.
//!
//! The wait lasts minutes, so the number of waiting keys limits the rate of reclaim. A parked batch therefore forgets the
//! keys of its records, and keeps 16 bytes for each. When it is due, the leader reads them again, and takes only those that
//! are still exactly what was confirmed: a key that was written and deleted again starts a new wait.

use super::batch::Batch;
use super::message::{Goes, Item};

/// Memory of a batch without its items, roughly.
const BATCH_BYTES: usize = 1_024;

/// A key's ring hash, and the first half of its record's SHA-256 digest.
type Fingerprint = (u64, [u8; 8]);

/// See the module.
#[derive(Debug, Clone)]
pub struct Parked {
    /// It still has the items that prune a causal context, which cannot be derived from the record again.
    batch: Batch,
    /// Sorted.
    records: Box<[Fingerprint]>,
}

fn fingerprint(hash: u64, item: &Item) -> Option<Fingerprint> {
    match &item.goes {
        Goes::Set(digest) => Some((hash, *digest.first_chunk()?)),
        Goes::Rows(_) => None,
    }
}

impl Parked {
    /// Parks a batch that all owners have confirmed. `hash` gives the ring hash of an item's key.
    pub fn new(mut batch: Batch, hash: impl Fn(&Item) -> u64) -> Self {
        let rows: Vec<bool> =
            batch.items().iter().map(|item| matches!(item.goes, Goes::Rows(_))).collect();
        let records = batch.keep(&rows);
        let mut records: Box<[_]> =
            records.iter().filter_map(|item| fingerprint(hash(item), item)).collect();
        records.sort_unstable();
        Self { batch, records }
    }

    /// The confirmations, with the items that were not reduced to fingerprints.
    pub fn batch(&self) -> &Batch {
        &self.batch
    }

    /// The ring hashes of the records to read again, ascending.
    pub fn hashes(&self) -> impl Iterator<Item = u64> {
        self.records.iter().map(|(hash, _)| *hash)
    }

    /// How many keys wait.
    pub fn keys(&self) -> usize {
        self.records.len() + self.batch.items().len()
    }

    /// Its memory, roughly.
    pub fn bytes(&self) -> usize {
        let rows: usize = self.batch.items().iter().map(Item::cost).sum();
        BATCH_BYTES + size_of_val(&*self.records) + rows
    }

    /// The batch again, with those of the `stored` records that were confirmed; each comes with its ring hash.
    pub fn resume(&self, stored: impl IntoIterator<Item = (u64, Item)>) -> Batch {
        let confirmed = stored.into_iter().filter(|(hash, item)| {
            fingerprint(*hash, item).is_some_and(|found| self.records.binary_search(&found).is_ok())
        });
        let mut batch = self.batch.clone();
        batch.add_confirmed(confirmed.map(|(_, item)| item));
        batch
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::id::NodeId;
    use crate::reclaim::Term;
    use crate::version::Actor;

    const OWNER: NodeId = NodeId::from_bytes([1; 16]);
    const TERM: Term = Term { boot: 1, lost: 0 };

    fn item(key: u8, goes: Goes) -> Item {
        Item { bucket: Bytes::from_static(b"b"), key: vec![key; 4_096].into(), goes }
    }

    fn record(key: u8, digest: u8) -> Item {
        item(key, Goes::Set([digest; 16]))
    }

    fn hash(item: &Item) -> u64 {
        u64::from(item.key[0])
    }

    #[test]
    fn only_records_that_are_still_as_confirmed_are_resumed() {
        let rows = item(9, Goes::Rows(vec![Actor { tag: 1, serial: 0 }.dot(1)]));
        let mut batch = Batch::new(
            7,
            vec![record(3, 3), record(1, 1), rows.clone(), record(2, 2), record(4, 4)],
        );
        batch.confirm(OWNER, (4, TERM), &[true, true, true, true, false]);
        let parked = Parked::new(batch, hash);
        assert_eq!((Vec::from_iter(parked.hashes()), parked.keys()), (vec![1, 2, 3], 4));
        // 2 was deleted again, 4 was not confirmed, and 5 has the digest of another key.
        let stored = [record(1, 1), record(2, 8), record(3, 3), record(4, 4), record(5, 3)];
        let resumed = parked.resume(stored.map(|item| (hash(&item), item)));
        assert_eq!(resumed.items(), [rows, record(1, 1), record(3, 3)]);
        assert_eq!((resumed.document(), resumed.term(OWNER)), (7, Some(TERM)));
    }

    #[test]
    fn a_record_takes_16_bytes_however_long_its_key() {
        let batch = Batch::new(7, (0..200).map(|key| record(key, key)).collect());
        assert_eq!(Parked::new(batch, hash).bytes(), BATCH_BYTES + 200 * 16);
    }
}
