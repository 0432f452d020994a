//! Comparing the copies of a key by the leaves of the hash trees, which spares the second owner a lookup.
//!
//! A leaf stands for the sets of all keys under it. So where the leaves of two owners are equal, so are their copies of the
//! key; where they differ, that may be for a neighbour, and the owner that is asked reads its copy after all.
//!
//! An owner that reads nothing notices no damage in its tables: that is left to its own reads and to the scrub.
//!
//! A change is visible a moment before it is in the tree. Therefore a leaf counts only if its key was idle just before: it
//! then has every change that anybody could have seen. And it goes with a record that was read only if it was the same before
//! and after that read.

use kvasir_storage::TableKey;

use super::Replica;

impl Replica {
    /// The leaf of each key; none where it may not stand for what a read of the key would show.
    pub fn tree_leaves<'a>(&self, keys: impl Iterator<Item = &'a TableKey>) -> Vec<Option<u64>> {
        let counts = |key: &TableKey| self.store().is_observed(key) && !self.leaving().names(key);
        let hashes: Vec<_> = keys.map(|key| counts(key).then(|| key.hash())).collect();
        self.trees().tree().leaves(hashes)
    }
}
