//! Passes each change in the store to the Merkle tree, the usage counters and the watchers.
//!
//! The checkpoint is the byte 2, the counters, then the tree.

use std::sync::Arc;

use kvasir_core::usage::Counters;
use kvasir_storage::{Observer, TableKey};

use super::merkle_tree::MerkleIndex;
use super::usage::UsageTracker;
use super::watches::Watches;
use crate::migrate;

const VERSION: u8 = 2;

pub struct Observers(pub Arc<MerkleIndex>, pub Arc<UsageTracker>, pub Arc<Watches>);

impl Observer for Observers {
    fn changed(&self, key: &TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
        self.0.changed(key, old, new);
        self.1.changed(key, old, new);
        self.2.changed(key.hash());
    }

    fn dropped(&self, from: &TableKey, to: Option<&TableKey>) {
        self.0.dropped(from, to);
        self.1.dropped(from, to);
    }

    fn live_bytes(&self) -> Option<u64> {
        self.1.bytes()
    }

    fn checkpoint(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        self.1.save(out);
        self.0.checkpoint(out);
    }

    fn restore(&self, checkpoint: Option<&[u8]>) {
        let (counts, tree) = match checkpoint {
            None => (vec![Counters::default()], None),
            Some([VERSION, rest @ ..]) => {
                let (counts, tree) = postcard::take_from_bytes(rest).unwrap_or_default();
                (counts, Some(tree))
            }
            Some(older) => migrate::checkpoint_without_counters(older),
        };
        self.0.restore(tree);
        self.1.restore(counts);
    }
}
