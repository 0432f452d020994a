//! Frees expired values on this node while reclaim is blocked (`kvasir_core::reclaim::freeing`).
//!
//! Otherwise reclaim erases the whole records minutes later, and freeing the values first would
//! only add writes, and differences between replicas for anti-entropy to find.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::reclaim::BlockReason;
use kvasir_core::usage::{RecordSummary, Visibility};
use kvasir_core::version::Record;
use kvasir_storage::Change;
use tokio::time::{Instant, sleep};

use super::metrics::ReclaimMetrics;
use crate::replica::{ClusterView, Replica, SharedView, put};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A generation is stalled once it has lasted this many times its minimum duration.
const STALL_FACTOR: u32 = 3;

pub(super) struct ExpiredValueFreer<'a> {
    pub replica: &'a Replica,
    pub views: &'a SharedView,
    pub metrics: &'a ReclaimMetrics,
    pub generation: Duration,
    pub pause: Duration,
    pub rate: u64,
}

impl ExpiredValueFreer<'_> {
    pub async fn run(&self) {
        let (mut generation, mut generation_began, mut freed_until_ms) = (0, Instant::now(), 0);
        loop {
            sleep(POLL_INTERVAL).await;
            let view = self.views.load();
            if view.generation != generation {
                (generation, generation_began) = (view.generation, Instant::now());
            }
            let cutoff_ms = self.cutoff_ms();
            if cutoff_ms != freed_until_ms && self.is_blocked(&view, generation_began) {
                self.run_pass().await;
                freed_until_ms = cutoff_ms;
            }
        }
    }

    /// Returns the expiry cutoff, rounded so that all replicas free the same records together.
    fn cutoff_ms(&self) -> u64 {
        let pause_ms = self.pause.max(POLL_INTERVAL).as_millis() as u64;
        self.replica.expiry_cutoff_ms() / pause_ms * pause_ms
    }

    fn is_blocked(&self, view: &ClusterView, generation_began: Instant) -> bool {
        view.formed.as_ref().is_some_and(|formed| {
            generation_began.elapsed() >= self.generation * STALL_FACTOR
                || self.metrics.blocked_by().values().any(|reason| *reason == BlockReason::FallbackReplicas)
                // Each step of a move changes the cluster document, which cancels pending erasures.
                || formed.ring.document().table.iter().any(|entry| entry.is_changing())
        })
    }

    async fn run_pass(&self) {
        let usage = self.replica.usage();
        for partition in usage.partitions() {
            // Read the time per partition, because sweeping all of them can take minutes.
            let (now_ms, cutoff_ms) = (self.replica.now_ms(), self.cutoff_ms());
            if usage.with_counters(partition, |counters| counters.may_hold_expired(now_ms))
                == Some(true)
            {
                match self
                    .replica
                    .sweep((partition, None), self.rate, move |entry| freed(entry.value, cutoff_ms))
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
    if matches!(RecordSummary::from_record(stored).latest, Visibility::Until { expires_ms, .. } if expires_ms <= cutoff_ms)
        && let Ok(mut record) = Record::decode(stored)
        && record.set.free_expired(cutoff_ms)
    {
        return put(&record);
    }
    Change::Keep
}
