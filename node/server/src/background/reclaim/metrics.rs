//! The progress and backlog of reclaim, for metrics, the status and the write throttle.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kvasir_core::id::NodeId;
use kvasir_core::reclaim::BlockReason;
use kvasir_core::ring::Partition;

use super::owners::led_partitions;
use crate::replica::{ClusterView, Replica};

/// The assumed size of a dead record until a scan has seen one: about one tombstone.
const RECORD_BYTES: u64 = 64;

#[derive(Debug, Default)]
pub struct ReclaimMetrics {
    /// Keys that all owners have confirmed as dead (a batch), and that are waiting to be erased.
    pub waiting: AtomicU64,
    /// Batches that were aborted by a new cluster document, a restart or a lost SSTable.
    pub aborted: AtomicU64,
    /// Expired keys whose values this node freed locally.
    pub freed: AtomicU64,
    /// Runs of increments that the folds of this leader have removed.
    pub folded_increments: AtomicU64,
    blockers: Mutex<BTreeMap<NodeId, BlockReason>>,
    /// The number and total size of the dead records that the last scan of each partition left.
    scanned: Mutex<BTreeMap<Partition, (u64, u64)>>,
}

/// The deleted and expired records of the partitions whose reclaim this node leads. Each partition
/// has one leader, so the sum over all nodes counts each record once.
#[derive(Debug, Default)]
pub struct Backlog {
    pub keys: u64,
    /// Estimated from the average record size in the last scan.
    pub bytes: u64,
    /// The dead keys that the last scans saw.
    pub scanned: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ReclaimMetrics {
    /// Returns the members that block an erasure, with the reasons.
    pub fn blocked_by(&self) -> BTreeMap<NodeId, BlockReason> {
        lock(&self.blockers).clone()
    }

    pub(super) fn set_blocked_by(&self, blockers: BTreeMap<NodeId, BlockReason>) {
        *lock(&self.blockers) = blockers;
    }

    pub(super) fn set_scanned(&self, partition: Partition, dead: u64, bytes: u64) {
        lock(&self.scanned).insert(partition, (dead, bytes));
    }

    /// Returns the backlog. It uses the usage counters, so it is current even if the scans lag.
    pub fn backlog(&self, view: &ClusterView, replica: &Replica) -> Backlog {
        let mut backlog = Backlog::default();
        let Some(formed) = &view.formed else { return backlog };
        let (document, now_ms) = (formed.ring.document(), replica.now_ms());
        for partition in led_partitions(view) {
            let (scanned_dead, bytes) =
                lock(&self.scanned).get(&partition).copied().unwrap_or_default();
            let dead = replica
                .usage()
                .with_counters(partition, |counts| counts.dead_records(document, now_ms));
            let keys = dead.flatten().unwrap_or(scanned_dead);
            backlog.keys += keys;
            backlog.bytes += keys * bytes.checked_div(scanned_dead).unwrap_or(RECORD_BYTES);
            backlog.scanned += scanned_dead;
        }
        backlog
    }
}
