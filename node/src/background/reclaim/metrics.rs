//! What reclaim has done and what waits, for metrics, the status and the write throttle.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kvasir_core::id::NodeId;
use kvasir_core::reclaim::Hold;
use kvasir_core::ring::Partition;

use super::owners::led;
use crate::replica::{Replica, View};

/// Assumed for the dead records of a partition until a scan has seen any: about a tombstone.
const RECORD_BYTES: u64 = 64;

/// See the module.
#[derive(Debug, Default)]
pub struct ReclaimMetrics {
    /// Keys in batches that wait.
    pub waiting: AtomicU64,
    /// Batches that were aborted by a new document, a restart or a lost SSTable.
    pub void: AtomicU64,
    /// Expired keys whose values this node freed by itself.
    pub freed: AtomicU64,
    held: Mutex<BTreeMap<NodeId, Hold>>,
    /// The dead records that the last scan of each partition left, and their size.
    scanned: Mutex<BTreeMap<Partition, (u64, u64)>>,
}

/// The dead records of the partitions that a node leads. Each partition has one leader, so the sum
/// over all nodes is that of one replica.
#[derive(Debug, Default)]
pub struct Backlog {
    pub keys: u64,
    /// By the average size in the last scan.
    pub bytes: u64,
    /// The keys that the last scans saw.
    pub scanned: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ReclaimMetrics {
    /// The members that block a batch, and why.
    pub fn held_up_by(&self) -> BTreeMap<NodeId, Hold> {
        lock(&self.held).clone()
    }

    pub(super) fn set_held_up_by(&self, held: BTreeMap<NodeId, Hold>) {
        *lock(&self.held) = held;
    }

    pub(super) fn set_scanned(&self, partition: Partition, dead: u64, bytes: u64) {
        lock(&self.scanned).insert(partition, (dead, bytes));
    }

    /// It comes from the counters that every write updates, so it is current however late the
    /// scans are.
    pub fn backlog(&self, view: &View, replica: &Replica) -> Backlog {
        let mut backlog = Backlog::default();
        let Some(formed) = &view.formed else { return backlog };
        let (document, now_ms) = (formed.ring.document(), replica.now_ms());
        for partition in led(view) {
            let (seen, bytes) = lock(&self.scanned).get(&partition).copied().unwrap_or_default();
            let dead =
                replica.usage().of(partition, |counts| counts.dead_records(document, now_ms));
            let keys = dead.flatten().unwrap_or(seen);
            backlog.keys += keys;
            backlog.bytes += keys * bytes.checked_div(seen).unwrap_or(RECORD_BYTES);
            backlog.scanned += seen;
        }
        backlog
    }
}
