//! The leases that this node grants as the preferred owner of keys. Each has one holder at a time,
//! and its waiters are served in order of arrival.
//!
//! A waiter keeps its place between its requests. On a slow link it is away most of the time, and
//! would otherwise lose every turn to the clients of this node.
//!
//! A lease only keeps coordinators from colliding (`lease`). No guarantee of an atomic operation
//! depends on it, so it is kept in memory and may be revoked.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use foldhash::HashMap;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::peer::LeaseHolder;

/// After this long, a waiter is told the current holder, so that it can probe whether that is
/// alive.
pub(crate) const WAIT: Duration = Duration::from_millis(40);
/// A lease expires after this long unless renewed, so that a stuck holder blocks no one for long.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(1);
/// At this many leases, expired ones are dropped. If all are in use, further ones are granted
/// without being recorded.
const LEASES_MAX: usize = 1 << 16;

struct Lease {
    holder: LeaseHolder,
    since: Instant,
    /// At most two per member (for its atomic and its non-atomic queue of the key), and those that
    /// gave up within [`HOLD_MAX`].
    waiting: VecDeque<LeaseWaiter>,
}

struct LeaseWaiter {
    requester: LeaseHolder,
    last_request: Instant,
    granted: oneshot::Sender<()>,
}

impl LeaseWaiter {
    fn has_given_up(&self) -> bool {
        self.last_request.elapsed() >= HOLD_MAX
    }
}

impl Lease {
    /// Grants the lease to the first remaining waiter. Returns false if there is none.
    fn grant_to_next(&mut self) -> bool {
        self.waiting.retain(|waiter| !waiter.has_given_up());
        let Some(next) = self.waiting.pop_front() else { return false };
        (self.holder, self.since) = (next.requester, Instant::now());
        // A waiter that is between two requests learns of the grant from the next one.
        let _ = next.granted.send(());
        true
    }

    fn enqueue(&mut self, requester: LeaseHolder, granted: oneshot::Sender<()>) {
        self.waiting.retain(|waiter| !waiter.has_given_up());
        let waiter = LeaseWaiter { requester, last_request: Instant::now(), granted };
        match self.waiting.iter_mut().find(|other| other.requester == requester) {
            Some(earlier) => *earlier = waiter,
            None => self.waiting.push_back(waiter),
        }
    }
}

/// Leases by key hash, shared by the workers of a node.
#[derive(Default)]
pub struct LeaseTable(Mutex<HashMap<u64, Lease>>);

impl LeaseTable {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Lease>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grants the lease if it is free, expired or held by `stale_holder`, and renews it for its
    /// holder. Returns the resulting holder. `expired` counts the leases that were held too long.
    pub fn try_acquire(
        &self,
        key: u64,
        (requester, stale_holder): (LeaseHolder, Option<LeaseHolder>),
        expired: &AtomicU64,
    ) -> LeaseHolder {
        let (mut leases, now) = (self.lock(), Instant::now());
        if let Some(lease) = leases.get_mut(&key) {
            if lease.holder == requester {
                lease.since = now;
            }
            let (is_stale, is_expired) =
                (Some(lease.holder) == stale_holder, now >= lease.since + HOLD_MAX);
            if is_expired && !is_stale {
                expired.fetch_add(1, Relaxed);
            }
            if !(is_stale || is_expired) || lease.grant_to_next() {
                return lease.holder;
            }
        }
        if leases.len() >= LEASES_MAX {
            leases.retain(|_, lease| now < lease.since + HOLD_MAX);
        }
        if leases.len() < LEASES_MAX {
            leases.insert(key, Lease { holder: requester, since: now, waiting: VecDeque::new() });
        }
        requester
    }

    /// Like [`Self::try_acquire`], but waits up to `WAIT` for a release.
    pub async fn acquire(
        &self,
        key: u64,
        (requester, stale_holder): (LeaseHolder, Option<LeaseHolder>),
        expired: &AtomicU64,
    ) -> LeaseHolder {
        if self.try_acquire(key, (requester, stale_holder), expired) == requester {
            return requester;
        }
        let (sender, granted) = oneshot::channel();
        match self.lock().get_mut(&key) {
            Some(lease) if lease.holder != requester => lease.enqueue(requester, sender),
            // It was released meanwhile, so the wait ends at once.
            _ => drop(sender),
        }
        match timeout(WAIT, granted).await {
            Ok(Ok(())) => requester,
            _ => self.try_acquire(key, (requester, None), expired),
        }
    }

    pub fn release(&self, key: u64, holder: LeaseHolder) {
        let mut leases = self.lock();
        if leases
            .get_mut(&key)
            .is_some_and(|lease| lease.holder == holder && !lease.grant_to_next())
        {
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
    async fn lease_is_granted_in_order_and_reports_its_holder() {
        let (table, [a, b, c]) = (LeaseTable::default(), [1, 2, 3].map(holder));
        let expired = &AtomicU64::new(0);
        assert_eq!(
            [a, b].map(|requester| table.try_acquire(7, (requester, None), expired)),
            [a, a]
        );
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
        assert_eq!(table.acquire(7, (a, None), expired).await, c, "c has kept its place");
        sleep(HOLD_MAX).await;
        table.release(7, c);
        table.release(8, b);
        assert!(table.lock().is_empty(), "no waiters remain");
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_revoked_from_a_dead_or_stuck_holder() {
        let (table, [a, b, c]) = (LeaseTable::default(), [1, 2, 3].map(holder));
        let expired = &AtomicU64::new(0);
        table.try_acquire(7, (a, None), expired);
        assert_eq!(table.try_acquire(7, (b, Some(a)), expired), b);
        assert_eq!(
            table.try_acquire(7, (c, Some(a)), expired),
            b,
            "only the named holder is revoked"
        );
        sleep(HOLD_MAX).await;
        assert_eq!(expired.load(Relaxed), 0);
        assert_eq!(table.try_acquire(7, (c, None), expired), c);
        assert_eq!(expired.load(Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_keeps_a_lease_beyond_its_time() {
        let (table, [a, b], expired) = (LeaseTable::default(), [1, 2].map(holder), &0.into());
        for _ in 0..4 {
            assert_eq!(
                [a, b].map(|requester| table.try_acquire(7, (requester, None), expired)),
                [a, a]
            );
            sleep(HOLD_MAX / 2).await;
        }
    }
}
