//! Limits how fast reclaim scans read, and slows client writes if reclaim falls behind although it
//! scans without pausing. A *round* is one scan of one partition.

use std::cell::Cell;
use std::time::Duration;

use kvasir_core::reclaim::WriteThrottle;
use tokio::time::{Instant, sleep, sleep_until};

use super::metrics::ReclaimMetrics;
use crate::replica::reclaim::PageFindings;
use crate::replica::{Replica, SharedView, sweep_pause};

/// How often per period the throttle samples whether reclaim is busy.
const SAMPLES: u32 = 20;

/// The rate limiter shared by this node's concurrent rounds.
pub(super) struct ScanPacer {
    /// Bytes per second.
    rate: u64,
    /// The earliest time for the next read, given the bytes read so far.
    resume_at: Cell<Instant>,
    /// The rounds in progress. `sleeping` counts those of them that are waiting for the rate limit.
    running: Cell<u32>,
    sleeping: Cell<u32>,
}

impl ScanPacer {
    pub fn new(rate: u64) -> Self {
        let (running, sleeping) = Default::default();
        Self { rate, resume_at: Cell::new(Instant::now()), running, sleeping }
    }

    pub async fn track_round<T>(&self, round: impl Future<Output = T>) -> T {
        counted(&self.running, round).await
    }

    /// Sleeps after a page for as long as the rate limit requires.
    pub async fn sleep_after(&self, page: &PageFindings) {
        let cost = sweep_pause((page.live_bytes, page.dead_bytes + page.erased_bytes), self.rate);
        if !cost.is_zero() {
            self.resume_at.set(self.resume_at.get().max(Instant::now()) + cost);
            counted(&self.sleeping, sleep_until(self.resume_at.get())).await;
        }
    }

    /// Adjusts the delay of writes once in each `period`, until the node stops.
    pub async fn throttle(
        &self,
        (replica, views, metrics): (&Replica, &SharedView, &ReclaimMetrics),
        period: Duration,
    ) {
        let mut throttle = WriteThrottle::default();
        loop {
            let mut busy = 0;
            for _ in 0..SAMPLES {
                sleep(period / SAMPLES).await;
                busy += u64::from(self.running.get() > self.sleeping.get());
            }
            let backlog = metrics.backlog(&views.load(), replica).keys;
            let delay = throttle.adjust(backlog, 100 * busy / u64::from(SAMPLES));
            match (replica.write_delay().is_zero(), delay.is_zero()) {
                (true, false) => {
                    tracing::warn!(backlog, "reclaim is falling behind; slowing writes")
                }
                (false, true) => {
                    tracing::info!(backlog, "reclaim keeps up; writes run at full speed")
                }
                _ => {}
            }
            replica.set_write_delay(delay);
        }
    }
}

async fn counted<T>(count: &Cell<u32>, future: impl Future<Output = T>) -> T {
    count.set(count.get() + 1);
    let output = future.await;
    count.set(count.get() - 1);
    output
}
