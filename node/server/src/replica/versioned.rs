//! Stores the records that a shard's leader sends, without decoding them.

use bytes::Bytes;
use kvasir_core::version::{Record, Versioned};
use kvasir_storage::{Applied, Change, Durability, TableKey, Ticket, WriteError};

use super::local::Replica;

impl Replica {
    /// Merges a [`Versioned`] record, as [`Self::merge`] would. The result says whether the replica
    /// then has that record or a later one. Returns `None` if the record is not versioned.
    pub fn begin_store_versioned(
        &self,
        key: &TableKey,
        record: Bytes,
        data_generation: u64,
        durability: Durability,
    ) -> Option<Ticket<Result<Applied<bool>, WriteError>>> {
        let rank = Versioned::rank(&record)?;
        let is_cleared = rank.0 < self.incarnation_of(key);
        let generation = self.generation().clone();
        Some(self.store().update(key, durability, move |old| {
            let is_newer = match old.map(|old| (Versioned::rank(old), old)) {
                None => Some(true),
                Some((Some(stored), _)) => Some(stored < rank),
                Some((None, other)) => Record::incarnation(other).map(|stored| stored <= rank.0),
            };
            match is_newer.filter(|_| generation.accepts(data_generation)) {
                Some(true) if !is_cleared => (Change::Put(record), true),
                known => (Change::Keep, known.is_some()),
            }
        }))
    }
}
