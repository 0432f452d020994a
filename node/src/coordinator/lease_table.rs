//! The leases that this node grants as the preferred owner of keys: one holder at a time, the others in order of arrival.
//!
//! A lease only keeps coordinators from colliding (`lease`). No guarantee of an atomic operation rests on it, so it lives in
//! memory and may be broken.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::peer::LeaseHolder;

/// After this long in the queue, a waiter is told who holds the lease, so that it can find out whether that node is alive.
pub(super) const WAIT: Duration = Duration::from_millis(40);
/// A holder that is stuck, as in a minority, keeps the others waiting no longer, unless it renews.
pub(super) const HOLD_MAX: Duration = Duration::from_secs(1);
/// Leases at which those that were never released are dropped. If all are in use, further ones are granted unrecorded.
const LEASES_MAX: usize = 1 << 16;

struct Lease {
    holder: LeaseHolder,
    since: Instant,
    /// At most two for each member: those of its two queues.
    waiting: VecDeque<(LeaseHolder, oneshot::Sender<()>)>,
}

impl Lease {
    /// Gives it to the first who still waits; false if nobody does.
    fn pass_on(&mut self) -> bool {
        while let Some((next, granted)) = self.waiting.pop_front() {
            if granted.send(()).is_ok() {
                (self.holder, self.since) = (next, Instant::now());
                return true;
            }
        }
        false
    }
}

/// By the hash of the key. Shared by the workers of a node.
#[derive(Default)]
pub struct LeaseTable(Mutex<HashMap<u64, Lease>>);

impl LeaseTable {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Lease>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grants the lease if it is free, has expired or is held by `gone`, and renews it for its
    /// holder. Returns who holds it then. `expired` counts the leases that were held too long.
    pub fn try_acquire(
        &self,
        key: u64,
        (asker, gone): (LeaseHolder, Option<LeaseHolder>),
        expired: &AtomicU64,
    ) -> LeaseHolder {
        let (mut leases, now) = (self.lock(), Instant::now());
        if let Some(lease) = leases.get_mut(&key) {
            if lease.holder == asker {
                lease.since = now;
            }
            let (is_gone, is_over) = (Some(lease.holder) == gone, now >= lease.since + HOLD_MAX);
            if is_over && !is_gone {
                expired.fetch_add(1, Relaxed);
            }
            if !(is_gone || is_over) || lease.pass_on() {
                return lease.holder;
            }
        }
        if leases.len() >= LEASES_MAX {
            leases.retain(|_, lease| now < lease.since + HOLD_MAX);
        }
        if leases.len() < LEASES_MAX {
            leases.insert(key, Lease { holder: asker, since: now, waiting: VecDeque::new() });
        }
        asker
    }

    /// The same, but waits up to `WAIT` for a release.
    pub async fn acquire(
        &self,
        key: u64,
        (asker, gone): (LeaseHolder, Option<LeaseHolder>),
        expired: &AtomicU64,
    ) -> LeaseHolder {
        if self.try_acquire(key, (asker, gone), expired) == asker {
            return asker;
        }
        let (sender, granted) = oneshot::channel();
        match self.lock().get_mut(&key) {
            Some(lease) => {
                lease.waiting.retain(|(_, waiter)| !waiter.is_closed());
                lease.waiting.push_back((asker, sender));
            }
            // It was released meanwhile, so the wait ends at once.
            None => drop(sender),
        }
        match timeout(WAIT, granted).await {
            Ok(Ok(())) => asker,
            _ => self.try_acquire(key, (asker, None), expired),
        }
    }

    pub fn release(&self, key: u64, holder: LeaseHolder) {
        let mut leases = self.lock();
        if leases.get_mut(&key).is_some_and(|lease| lease.holder == holder && !lease.pass_on()) {
            leases.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join3;
    use kvasir_core::id::NodeId;
    use tokio::time::sleep;

    use super::*;

    fn holder(ticket: u64) -> LeaseHolder {
        LeaseHolder { node: NodeId::from_bytes([1; 16]), ticket }
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_are_served_in_order_and_told_who_holds_the_lease() {
        let (table, [a, b, c]) = (LeaseTable::default(), [1, 2, 3].map(holder));
        let expired = &AtomicU64::new(0);
        assert_eq!([a, b].map(|asker| table.try_acquire(7, (asker, None), expired)), [a, a]);
        assert_eq!(table.try_acquire(8, (b, None), expired), b, "another key");
        let release = async {
            sleep(WAIT / 2).await;
            table.release(7, c);
            table.release(7, a);
        };
        assert_eq!(
            join3(
                table.acquire(7, (b, None), expired),
                table.acquire(7, (c, None), expired),
                release
            )
            .await,
            (b, b, ())
        );
        table.release(7, b);
        table.release(8, b);
        assert!(table.lock().is_empty(), "nobody waits any more");
    }

    #[tokio::test(start_paused = true)]
    async fn a_holder_that_is_gone_or_stuck_loses_the_lease() {
        let (table, [a, b, c]) = (LeaseTable::default(), [1, 2, 3].map(holder));
        let expired = &AtomicU64::new(0);
        table.try_acquire(7, (a, None), expired);
        assert_eq!(table.try_acquire(7, (b, Some(a)), expired), b);
        assert_eq!(table.try_acquire(7, (c, Some(a)), expired), b, "only the one that was named");
        sleep(HOLD_MAX).await;
        assert_eq!(expired.load(Relaxed), 0);
        assert_eq!(table.try_acquire(7, (c, None), expired), c);
        assert_eq!(expired.load(Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_keeps_a_lease_beyond_its_time() {
        let (table, [a, b], expired) = (LeaseTable::default(), [1, 2].map(holder), &0.into());
        for _ in 0..4 {
            assert_eq!([a, b].map(|asker| table.try_acquire(7, (asker, None), expired)), [a, a]);
            sleep(HOLD_MAX / 2).await;
        }
    }
}
