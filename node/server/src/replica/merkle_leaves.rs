//! Lets an owner answer a digest read from its Merkle tree, without looking up the record.
//!
//! A leaf hashes the records of all keys under it, so two owners with equal leaves have equal
//! replicas of the key. If the leaves differ, a neighbouring key may be the cause, and the owner
//! reads its record. A skipped lookup cannot detect SSTable corruption; full reads and the scrub
//! do.
//!
//! A change becomes visible shortly before it reaches the tree. A leaf is therefore used only if no
//! change of the key is in progress, and it is taken to describe a record only if it was the same
//! before and after that record was read.

use kvasir_storage::TableKey;

use super::Replica;

impl Replica {
    /// Returns the key's leaf, or `None` if it may not reflect the current record.
    pub fn tree_leaf(&self, key: &TableKey) -> Option<u64> {
        let usable = self.merkle().is_enabled() && self.store().is_observed(key);
        usable.then(|| self.merkle().tree().trusted_leaf(key.hash()))?
    }
}
