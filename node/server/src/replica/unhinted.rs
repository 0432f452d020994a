//! The writes that other owners may have missed although no hint says so: those whose hint was lost,
//! which anti-entropy must bring, and those that are late, which get a hint only once they fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvasir_core::id::NodeId;
use tokio::time::Instant;

#[derive(Debug, Default)]
struct State {
    missed: BTreeSet<NodeId>,
    /// The number of late frames, by the time at which they were sent and their receiver.
    late: BTreeMap<(Instant, NodeId), usize>,
}

#[derive(Debug, Default)]
pub struct UnhintedWrites(Mutex<State>);

impl UnhintedWrites {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record_missed(&self, owner: NodeId) {
        self.state().missed.insert(owner);
    }

    /// Returns the owners that have missed writes since the last [`Self::take_missed`].
    pub fn missed(&self) -> BTreeSet<NodeId> {
        self.state().missed.clone()
    }

    pub fn take_missed(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.state().missed)
    }

    /// Counts a write as missed by `owner`, unless the result is marked as stored.
    pub(super) fn expect_hint(self: &Arc<Self>, owner: NodeId) -> PendingHint {
        PendingHint { writes: self.clone(), owner: Some(owner) }
    }

    /// Counts a frame of writes as late until the result is dropped.
    pub fn track_late(&self, owner: NodeId, sent: Instant) -> LateFrame<'_> {
        *self.state().late.entry((sent, owner)).or_default() += 1;
        LateFrame { writes: self, key: (sent, owner) }
    }

    /// Returns the receiver and the age of the oldest late write.
    pub fn oldest_late(&self) -> Option<(NodeId, Duration)> {
        self.state().late.keys().next().map(|(sent, owner)| (*owner, sent.elapsed()))
    }
}

pub(super) struct PendingHint {
    writes: Arc<UnhintedWrites>,
    owner: Option<NodeId>,
}

impl PendingHint {
    pub fn mark_stored(mut self) {
        self.owner = None;
    }
}

impl Drop for PendingHint {
    fn drop(&mut self) {
        if let Some(owner) = self.owner {
            self.writes.record_missed(owner);
        }
    }
}

pub struct LateFrame<'a> {
    writes: &'a UnhintedWrites,
    key: (Instant, NodeId),
}

impl Drop for LateFrame<'_> {
    fn drop(&mut self) {
        let late = &mut self.writes.state().late;
        if let Some(count @ 2..) = late.remove(&self.key) {
            late.insert(self.key, count - 1);
        }
    }
}
