//! The state of anti-entropy and the Merkle tree scrub, shared with the admin API and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvasir_admin_api::TreeStatus;
use kvasir_core::merkle::{
    ExchangeSchedule, ExchangeSummary, MerkleTree, RepairRound, RepairScope, ScheduleMetrics,
    UrgentPeer,
};
use kvasir_core::ring::Partition;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::neighbours::NeighbourTracker;
use crate::replica::{MerkleIndex, SharedView, UnhintedWrites};

/// The schedule, and the counters since boot.
#[derive(Debug)]
pub struct AntiEntropyState {
    schedule: Mutex<ExchangeSchedule>,
    neighbours: Mutex<NeighbourTracker>,
    trees: Arc<MerkleIndex>,
    started: Instant,
    /// Notified when a repair is requested.
    pub requested: Notify,
    /// Bytes of requests, including frame headers.
    pub sent_bytes: AtomicU64,
    /// Bytes of replies, including frame headers.
    pub received_bytes: AtomicU64,
    /// Keys that changed on either side.
    pub repaired: AtomicU64,
    /// Comparisons that completed.
    pub completed: AtomicU64,
    /// Comparisons that ended early.
    pub failed: AtomicU64,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct RepairMetrics {
    /// Whether the node maintains a Merkle tree.
    pub enabled: bool,
    pub paused: bool,
    /// The requested repair in progress, or else the last one.
    pub round: Option<RepairRound>,
    pub schedule: ScheduleMetrics,
    /// Milliseconds since each partition was compared with all its other owners.
    pub ages: BTreeMap<Partition, u64>,
    /// Peers that are compared first.
    pub priority_peers: Vec<UrgentPeer>,
    /// The most recent comparisons, newest first.
    pub history: Vec<ExchangeSummary>,
    pub sent_bytes: u64,
    pub received_bytes: u64,
    pub repaired: u64,
    pub completed: u64,
    pub failed: u64,
    pub tree: TreeStatus,
}

impl AntiEntropyState {
    pub fn new(interval_ms: u64, trees: Arc<MerkleIndex>) -> Self {
        Self {
            schedule: Mutex::new(ExchangeSchedule::new(interval_ms)),
            neighbours: Mutex::default(),
            trees,
            started: Instant::now(),
            requested: Notify::new(),
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            repaired: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    /// Returns the milliseconds since boot.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Locks the schedule. Do not hold the guard across an await.
    pub fn schedule(&self) -> MutexGuard<'_, ExchangeSchedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells the schedule what has happened in the cluster. Does nothing without a Merkle tree.
    pub fn observe(&self, views: &SharedView, unhinted: &UnhintedWrites) {
        if self.trees.is_enabled() {
            let mut schedule = self.schedule();
            let mut neighbours = self.neighbours.lock().unwrap_or_else(PoisonError::into_inner);
            neighbours.update(&mut schedule, &views.load(), self.now_ms());
            unhinted.take_missed().into_iter().for_each(|node| schedule.record_missed_write(node));
        }
    }

    /// Requests a repair, and resumes a paused schedule. Returns false if too many are queued.
    pub fn request(&self, scope: RepairScope) -> bool {
        let accepted = {
            let mut schedule = self.schedule();
            schedule.resume();
            schedule.request(scope)
        };
        self.requested.notify_one();
        accepted
    }

    pub fn metrics(&self) -> RepairMetrics {
        let (trees, tree) = (&self.trees, self.trees.tree());
        let schedule = self.schedule();
        let load = |count: &AtomicU64| count.load(Relaxed);
        let tree = match trees.is_enabled() {
            false => TreeStatus::default(),
            true => TreeStatus {
                bits: tree.bits(),
                memory_bytes: tree.memory_bytes(),
                memory_max_bytes: MerkleTree::memory_limit(tree.bits()),
                doubtful_chunks: tree.unverified_chunks(0).0 as u64,
                changes: load(&trees.changes),
                rebuilt_chunks: load(&trees.rebuilt),
                checked_chunks: load(&trees.checked),
                wrong_leaves: load(&trees.leaves_repaired),
                spared_lookups: load(&trees.lookups_avoided),
            },
        };
        RepairMetrics {
            enabled: trees.is_enabled(),
            paused: schedule.is_paused(),
            round: schedule.round().cloned(),
            schedule: schedule.metrics(self.now_ms()),
            ages: schedule.ages(self.now_ms()),
            priority_peers: schedule.urgent_peers().collect(),
            history: schedule.history().collect(),
            sent_bytes: load(&self.sent_bytes),
            received_bytes: load(&self.received_bytes),
            repaired: load(&self.repaired),
            completed: load(&self.completed),
            failed: load(&self.failed),
            tree,
        }
    }
}
