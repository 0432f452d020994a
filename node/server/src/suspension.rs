//! Notices that a worker was suspended: stopped by a signal, frozen with its cgroup, or starved.
//!
//! The kernel keeps accepting requests meanwhile. Their senders give up and write again elsewhere,
//! so running them afterwards would destroy newer data. A request has no time of arrival, so one
//! that may have been waiting ([`InputAge`]) counts as having waited for the whole suspension.

mod input;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::planted::{Bug, is_planted};
pub use input::{AgedReader, InputAge};

const HEARTBEAT: Duration = Duration::from_millis(250);
/// A longer gap between two signs of life is a suspension.
const GAP_MAX: Duration = Duration::from_millis(500);
/// After this many turns of the event loop, every socket that filled during a suspension has been
/// read once. A turn handles up to 1,024 sockets, and accepts up to 128 connections per port.
const CATCH_UP_TURNS: u32 = 32;
/// Usually enough for those turns.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);
const REMEMBERED_MAX: usize = 64;

/// Totals over all workers.
#[derive(Debug, Default)]
pub struct SuspensionStats {
    pub suspensions: AtomicU64,
    pub refusals: AtomicU64,
}

/// The error for a write that its sender may have given up. A retry is safe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the node was suspended for {:.1} s, which is longer than the request may wait", .0.as_secs_f64())]
pub struct Overdue(Duration);

#[derive(Debug, Clone, Copy)]
struct Suspension {
    ended: Instant,
    length: Duration,
}

/// The suspensions of one worker. None is noticed until [`Self::run`] starts.
#[derive(Debug, Default)]
pub struct Suspensions {
    last_alive: Cell<Option<Instant>>,
    /// While the worker catches up: when it was suspended, and the remaining turns.
    catching_up: Cell<Option<(Instant, u32)>>,
    /// Oldest first. Beyond the limit, short old ones are forgotten.
    past: RefCell<Vec<Suspension>>,
    stats: Arc<SuspensionStats>,
}

impl Suspensions {
    pub fn new(stats: Arc<SuspensionStats>) -> Self {
        Self { stats, ..Self::default() }
    }

    /// Gives signs of life forever.
    pub async fn run(&self) {
        self.last_alive.set(Some(Instant::now()));
        loop {
            sleep(self.catching_up.get().map_or(HEARTBEAT, |_| Duration::from_millis(1))).await;
            self.catching_up.update(|state| {
                state.and_then(|(began, turns)| Some((began, turns.checked_sub(1)?)))
            });
            self.observe();
        }
    }

    /// For a task whose own long turns look like suspensions. After two in a row, it lets the worker
    /// catch up, since they would otherwise add up until other clients' writes are refused.
    pub async fn end_series(&self) {
        let deadline = self.observe() + CATCH_UP_MAX;
        let is_series =
            |(since, _)| self.past.borrow().iter().nth_back(1).is_some_and(|one| one.ended > since);
        while self.catching_up.get().is_some_and(is_series) && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Records a suspension that has just ended, since any task may be the first to run after it.
    fn observe(&self) -> Instant {
        let now = Instant::now();
        let Some(last_alive) = self.last_alive.get() else { return now };
        self.last_alive.set(Some(now));
        if now - last_alive > GAP_MAX {
            self.record(last_alive, now);
        }
        now
    }

    #[cold]
    fn record(&self, began: Instant, ended: Instant) {
        tracing::warn!(ms = (ended - began).as_millis(), "a worker was suspended");
        self.stats.suspensions.fetch_add(1, Relaxed);
        // A shorter one that follows must not hide a suspension whose input is still unread. Nor
        // may a series of them prolong the refusals.
        let length = ended - began;
        let unread = self.catching_up.get().and_then(|(since, _)| self.longest_since(since));
        if unread.is_none_or(|unread| unread.length <= length) {
            self.catching_up.set(Some((began, CATCH_UP_TURNS)));
        }
        let mut past = self.past.borrow_mut();
        if past.len() == REMEMBERED_MAX {
            let shortest = (0..past.len() / 2).min_by_key(|index| past[*index].length);
            past.remove(shortest.unwrap_or(0));
        }
        past.push(Suspension { ended, length });
    }

    /// Returns the earliest arrival of input that wakes a waiting reader now.
    fn earliest_arrival(&self) -> Instant {
        let now = self.observe();
        self.catching_up.get().map_or(now, |(began, _)| began)
    }

    /// Suspensions in quick succession add up, and count as ending with the first.
    fn longest_since(&self, since: Instant) -> Option<Suspension> {
        let past = self.past.borrow();
        let recent = &past[past.partition_point(|past| past.ended <= since)..];
        let series =
            recent.chunk_by(|first, next| next.ended - first.ended < next.length + GAP_MAX);
        let sums = series
            .map(|all| Suspension { length: all.iter().map(|one| one.length).sum(), ..all[0] });
        sums.max_by_key(|sum| sum.length)
    }

    /// Fails if a suspension has outlasted the `timeout` of a write that arrived at `since`.
    pub fn check(&self, since: Instant, timeout: Duration) -> Result<(), Overdue> {
        self.observe();
        match self.longest_since(since) {
            Some(Suspension { length, .. }) if length > timeout && !is_planted(Bug::RunLate) => {
                self.stats.refusals.fetch_add(1, Relaxed);
                Err(Overdue(length))
            }
            _ => Ok(()),
        }
    }
}
