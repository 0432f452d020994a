//! Where the time of a request goes.
//!
//! Code that has waited calls [`record`], which charges the enclosing [`tracked`] future. Work that
//! runs in another task returns its [`Waits`] with its result, for the requester to [`inherit`].
//! Concurrent waits of one future count once, so the sum never exceeds its duration.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use kvasir_core::id::NodeId;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug)]
pub enum Cause {
    /// Other requests on this node: for the same key, for memory or for a time slice.
    Queue,
    /// Another node holds the key's lease.
    Lease,
    Disk,
    Peer(NodeId),
    /// Other nodes, of which the slowest is not known.
    Peers,
    /// A shard had no leader, or its leader did not answer.
    Leader,
    /// The leader read a key from its owners.
    Load,
    /// The leader waited for a majority of its journal.
    Commit,
}

impl Cause {
    /// The cause of a wait for the replica on `node`.
    pub fn replica(node: NodeId, me: NodeId) -> Self {
        if node == me { Self::Disk } else { Self::Peer(node) }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    pub queue_us: u32,
    pub lease_us: u32,
    pub disk_us: u32,
    pub peer_us: u32,
    pub leader_us: u32,
    pub load_us: u32,
    pub commit_us: u32,
    /// The longest single wait for a peer.
    pub slowest_peer: Option<(u32, NodeId)>,
    /// The time up to here is accounted for.
    until: Option<Instant>,
}

thread_local! {
    static CURRENT: RefCell<Waits> = const { RefCell::new(Waits::NONE) };
}

impl Waits {
    const NONE: Self = Self {
        queue_us: 0,
        lease_us: 0,
        disk_us: 0,
        peer_us: 0,
        leader_us: 0,
        load_us: 0,
        commit_us: 0,
        slowest_peer: None,
        until: None,
    };

    /// Returns the part of an interval that is not yet accounted for.
    fn claim(&mut self, since: Instant, now: Instant) -> u32 {
        let since = self.until.replace(now).map_or(since, |until| until.max(since));
        micros(now - since)
    }

    #[inline(always)]
    fn add(&mut self, cause: Cause, us: u32) {
        let sum = match cause {
            Cause::Queue => &mut self.queue_us,
            Cause::Lease => &mut self.lease_us,
            Cause::Disk => &mut self.disk_us,
            Cause::Peers => &mut self.peer_us,
            Cause::Leader => &mut self.leader_us,
            Cause::Load => &mut self.load_us,
            Cause::Commit => &mut self.commit_us,
            Cause::Peer(node) => {
                self.slowest_peer = self.slowest_peer.max(Some((us, node)));
                &mut self.peer_us
            }
        };
        *sum = sum.saturating_add(us);
    }
}

fn micros(duration: Duration) -> u32 {
    let seconds = u32::try_from(duration.as_secs()).unwrap_or(u32::MAX);
    seconds.saturating_mul(1_000_000).saturating_add(duration.subsec_micros())
}

/// Gives `work` its own [`Waits`].
pub fn tracked<F: Future>(mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
    let mut own = Waits::NONE;
    poll_fn(move |cx| {
        let outer = CURRENT.replace(own);
        let polled = work.as_mut().poll(cx);
        own = CURRENT.replace(outer);
        polled
    })
}

/// Records a wait that ends now.
pub fn record(cause: Cause, since: Instant) {
    CURRENT.with_borrow_mut(|waits| {
        let us = waits.claim(since, Instant::now());
        waits.add(cause, us);
    });
}

/// Records a wait that ends now, of which some `parts` have other causes than the `rest`.
pub fn record_parts<const N: usize>(parts: [(Cause, Duration); N], rest: Cause, since: Instant) {
    CURRENT.with_borrow_mut(|waits| {
        let mut left = waits.claim(since, Instant::now());
        for (cause, duration) in parts {
            let us = micros(duration).min(left);
            waits.add(cause, us);
            left -= us;
        }
        waits.add(rest, left);
    });
}

/// Awaits `work`, and records the wait.
pub async fn on<T>(cause: Cause, work: impl Future<Output = T>) -> T {
    let since = Instant::now();
    let output = work.await;
    record(cause, since);
    output
}

/// Records a wait for a batch that has just ended. The time until it `began` counts as queueing.
pub fn inherit(batch: &Waits, began: Instant, since: Instant) {
    CURRENT.with_borrow_mut(|waits| {
        let mut left = waits.claim(since, batch.until.unwrap_or(began).max(since));
        let mut charge = |cause, us: u32| {
            waits.add(cause, us.min(left));
            left = left.saturating_sub(us);
        };
        charge(
            batch.slowest_peer.map_or(Cause::Peers, |(_, node)| Cause::Peer(node)),
            batch.peer_us,
        );
        charge(Cause::Disk, batch.disk_us);
        charge(Cause::Queue, batch.queue_us.saturating_add(micros(began - since)));
        // A request can join a batch that already waits for its lease, so that is cut short first.
        charge(Cause::Lease, batch.lease_us);
    });
}

pub fn current() -> Waits {
    CURRENT.with_borrow(|waits| *waits)
}

/// Returns the waits so far, and starts over.
pub fn take() -> Waits {
    CURRENT.take()
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::time::sleep;

    use super::*;

    async fn wait(cause: Cause, ms: u64) {
        on(cause, sleep(Duration::from_millis(ms))).await;
    }

    #[tokio::test(start_paused = true)]
    async fn futures_are_charged_separately_and_overlaps_once() {
        let first = pin!(async {
            tokio::join!(wait(Cause::Disk, 3), wait(Cause::Lease, 10));
            current()
        });
        let second = pin!(async {
            wait(Cause::Queue, 5).await;
            current()
        });
        let (first, second) = tokio::join!(tracked(first), tracked(second));
        assert_eq!((first.disk_us, first.lease_us, first.queue_us), (3_000, 7_000, 0));
        assert_eq!((second.disk_us, second.queue_us), (0, 5_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_inherits_only_what_it_waited_for() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        sleep(ms(4)).await;
        wait(Cause::Lease, 10).await;
        wait(Cause::Disk, 2).await;
        let batch = take();
        for (joined, expected) in [(0, (4_000, 10_000, 2_000)), (13, (0, 1_000, 2_000))] {
            inherit(&batch, start + ms(4), start + ms(joined));
            let own = take();
            assert_eq!((own.queue_us, own.lease_us, own.disk_us), expected);
        }
    }
}
