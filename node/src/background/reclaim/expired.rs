//! Frees expired values on this node while reclaim is blocked (`kvasir_core::version::freeing`).
//!
//! Otherwise their whole records are erased minutes later, and freeing them first would only add writes, and differences
//! between replicas for anti-entropy to find.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::reclaim::Hold;
use kvasir_core::version::{Record, Summary, Visible};
use kvasir_storage::Change;
use tokio::time::{Instant, sleep};

use super::metrics::ReclaimMetrics;
use crate::replica::{Replica, View, Views};

/// Between two checks whether a pass is due.
const ROUND: Duration = Duration::from_secs(1);
/// A generation that lasts so many times its minimum is stalled.
const STALLED: u32 = 3;

/// See the module.
pub(super) struct Freer<'a> {
    pub replica: &'a Replica,
    pub views: &'a Views,
    pub metrics: &'a ReclaimMetrics,
    pub generation: Duration,
    pub pause: Duration,
    pub rate: u64,
}

impl Freer<'_> {
    /// Runs until the node stops.
    pub async fn run(&self) {
        let (mut generation, mut since, mut freed_until_ms) = (0, Instant::now(), 0);
        loop {
            sleep(ROUND).await;
            let view = self.views.load();
            if view.generation != generation {
                (generation, since) = (view.generation, Instant::now());
            }
            let cutoff_ms = self.cutoff_ms();
            // In a merge, 0.6 may prefer the freed form.
            if cutoff_ms != freed_until_ms && !view.has_outdated() && self.is_blocked(&view, since)
            {
                self.pass().await;
                freed_until_ms = cutoff_ms;
            }
        }
    }

    /// Rounded, so that all replicas free the same records at the same time.
    fn cutoff_ms(&self) -> u64 {
        let pause_ms = self.pause.max(ROUND).as_millis() as u64;
        self.replica.expiry_cutoff_ms() / pause_ms * pause_ms
    }

    fn is_blocked(&self, view: &View, generation_began: Instant) -> bool {
        view.formed.as_ref().is_some_and(|formed| {
            view.is_upgrading
                || generation_began.elapsed() >= self.generation * STALLED
                || self.metrics.held_up_by().values().any(|hold| *hold == Hold::Copies)
                // Each step of a move aborts the waiting batches.
                || formed.ring.document().table.iter().any(|entry| entry.moving().is_some())
        })
    }

    async fn pass(&self) {
        let usage = self.replica.usage();
        for partition in usage.partitions() {
            // A pass can take minutes, in which much more expires.
            let (now_ms, cutoff_ms) = (self.replica.now_ms(), self.cutoff_ms());
            if usage.of(partition, |counters| counters.may_hold_expired(now_ms)) == Some(true) {
                match self
                    .replica
                    .sweep((partition, None), self.rate, move |stored| freed(stored, cutoff_ms))
                    .await
                {
                    Ok(freed) => _ = self.metrics.freed.fetch_add(freed, Relaxed),
                    Err(error) => {
                        tracing::debug!(%error, "cannot free the expired values of a partition")
                    }
                }
            }
        }
    }
}

fn freed(stored: &[u8], cutoff_ms: u64) -> Change {
    if matches!(Summary::of(stored).latest, Visible::Until { expires_ms, .. } if expires_ms <= cutoff_ms)
        && let Ok(mut record) = Record::decode(stored)
        && record.set.free_expired(cutoff_ms)
    {
        return Change::Put(record.encode().into());
    }
    Change::Keep
}
