//! Limits how fast the scans read, and slows writes if reclaim falls behind even without that limit.

use std::cell::Cell;
use std::time::Duration;

use kvasir_core::reclaim::Throttle;
use tokio::time::{Instant, sleep, sleep_until};

use super::metrics::ReclaimMetrics;
use crate::replica::reclaim::Findings;
use crate::replica::{Replica, Views, rest_after};

/// How often in a period the throttle checks whether reclaim is working.
const SAMPLES: u32 = 20;

/// Shared by the rounds that this node leads.
pub(super) struct Pace {
    /// Bytes per second.
    rate: u64,
    /// When what was read so far is paid for.
    paid_at: Cell<Instant>,
    /// Rounds that run, and those of them that rest.
    running: Cell<u32>,
    resting: Cell<u32>,
}

impl Pace {
    pub fn new(rate: u64) -> Self {
        let (running, resting) = Default::default();
        Self { rate, paid_at: Cell::new(Instant::now()), running, resting }
    }

    /// Counts the time of a round as work.
    pub async fn work<T>(&self, round: impl Future<Output = T>) -> T {
        counted(&self.running, round).await
    }

    /// Rests after a page of a round.
    pub async fn rest(&self, page: &Findings) {
        let cost = rest_after((page.live_bytes, page.dead_bytes + page.erased_bytes), self.rate);
        if !cost.is_zero() {
            self.paid_at.set(self.paid_at.get().max(Instant::now()) + cost);
            counted(&self.resting, sleep_until(self.paid_at.get())).await;
        }
    }

    /// Adjusts the delay of writes once in each `period`, until the node stops.
    pub async fn throttle(
        &self,
        (replica, views, metrics): (&Replica, &Views, &ReclaimMetrics),
        period: Duration,
    ) {
        let mut throttle = Throttle::default();
        loop {
            let mut busy = 0;
            for _ in 0..SAMPLES {
                sleep(period / SAMPLES).await;
                busy += u64::from(self.running.get() > self.resting.get());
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

async fn counted<T>(count: &Cell<u32>, work: impl Future<Output = T>) -> T {
    count.set(count.get() + 1);
    let done = work.await;
    count.set(count.get() - 1);
    done
}
