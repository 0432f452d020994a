//! Digest reads from Merkle tree leaves, which save the second owner a lookup.
//!
//! A leaf covers the records of all keys under it. If two owners have equal leaves, their replicas
//! of the key are equal. A difference may come from a neighbouring key, so the owner then reads its
//! record.
//!
//! An owner that skips the lookup does not notice SSTable corruption; its own reads and the scrub
//! do.
//!
//! A change is visible shortly before it reaches the tree. A leaf is therefore used only if the key
//! was idle just before, so that it includes every visible change. It is paired with a record only
//! if it was the same before and after the read.

use kvasir_storage::TableKey;

use super::Replica;

impl Replica {
    /// The leaf of a key; none if it may not reflect what a read of the key would return.
    pub fn tree_leaf(&self, key: &TableKey) -> Option<u64> {
        let usable = self.trees().is_on() && self.store().is_observed(key);
        usable.then(|| self.trees().tree().trusted_leaf(key.hash()))?
    }
}
