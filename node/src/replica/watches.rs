//! Change notification for watched keys, by their hash. `coordinator/watch.rs` has the protocol.
//!
//! A node keeps its own waiting requests, and as an owner the nodes that have registered for a key. A registration is good for
//! one notification. All of it is in memory: a watcher registers again when an owner has restarted.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Mutex, MutexGuard, PoisonError};

use kvasir_core::id::NodeId;
use smallvec::SmallVec;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

/// Registrations, with the notifications that they have led to and that are not sent yet.
const ENTRIES_MAX: usize = 1 << 20;
/// Every write looks for registrations while there are any, so they are under several locks.
const SHARDS: usize = 16;
/// Reads that watchers make at a time. They take turns instead of the admission of other requests.
const READS_MAX: usize = 128;

type Registrations = HashMap<u64, SmallVec<[(NodeId, Instant); 1]>>;

pub struct Watches {
    registrations: [Mutex<Registrations>; SHARDS],
    entries: AtomicUsize,
    /// The keys that have changed, by the node to tell.
    due: Mutex<BTreeMap<NodeId, Vec<u64>>>,
    /// Raised when `due` has grown.
    pub has_due: Notify,
    waiters: Mutex<BTreeMap<u64, watch::Sender<()>>>,
    closed: AtomicBool,
    pub reads: Semaphore,
}

impl Default for Watches {
    fn default() -> Self {
        let (registrations, entries, due, has_due, waiters, closed) = Default::default();
        Self {
            registrations,
            entries,
            due,
            has_due,
            waiters,
            closed,
            reads: Semaphore::new(READS_MAX),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A request that waits for a key.
pub struct Waiter<'a> {
    pub woken: watch::Receiver<()>,
    watches: &'a Watches,
    key: u64,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waiters = lock(&self.watches.waiters);
        // Under the lock, so that the last of two that end together sees the other gone.
        self.woken = watch::channel(()).1;
        if waiters.get(&self.key).is_some_and(watch::Sender::is_closed) {
            waiters.remove(&self.key);
        }
    }
}

impl Watches {
    fn shard(&self, key: u64) -> MutexGuard<'_, Registrations> {
        lock(&self.registrations[key as usize % SHARDS])
    }

    /// Has `node` notified of the next change before `until`; false if there is no room.
    pub fn register(&self, key: u64, node: NodeId, until: Instant) -> bool {
        if self.entries.load(Ordering::Relaxed) >= ENTRIES_MAX {
            return false;
        }
        let mut shard = self.shard(key);
        let nodes = shard.entry(key).or_default();
        match nodes.iter_mut().find(|(known, _)| *known == node) {
            Some((_, known)) => *known = until.max(*known),
            None => {
                nodes.push((node, until));
                self.entries.fetch_add(1, Ordering::SeqCst);
            }
        }
        true
    }

    /// A change of the key has become visible.
    pub fn changed(&self, key: u64) {
        // Either this sees a registration, or the read that follows that one sees the change.
        fence(Ordering::SeqCst);
        if self.entries.load(Ordering::Relaxed) == 0 {
            return;
        }
        let Some(nodes) = self.shard(key).remove(&key) else { return };
        let mut due = lock(&self.due);
        nodes.into_iter().for_each(|(node, _)| due.entry(node).or_default().push(key));
        self.has_due.notify_one();
    }

    /// The nodes for which notifications wait.
    pub fn due_nodes(&self) -> Vec<NodeId> {
        lock(&self.due).keys().copied().collect()
    }

    pub fn take_due(&self, node: NodeId) -> Vec<u64> {
        let keys = lock(&self.due).remove(&node).unwrap_or_default();
        self.entries.fetch_sub(keys.len(), Ordering::Relaxed);
        keys
    }

    /// Drops the registrations whose time is over.
    pub fn expire(&self, now: Instant) {
        for shard in &self.registrations {
            let (mut shard, mut dropped) = (lock(shard), 0);
            shard.retain(|_, nodes| {
                let before = nodes.len();
                nodes.retain(|(_, until)| now < *until);
                dropped += before - nodes.len();
                !nodes.is_empty()
            });
            let room = 2 * shard.len();
            shard.shrink_to(room);
            self.entries.fetch_sub(dropped, Ordering::Relaxed);
        }
    }

    pub fn waiter(&self, key: u64) -> Waiter<'_> {
        let woken = lock(&self.waiters).entry(key).or_default().subscribe();
        Waiter { woken, watches: self, key }
    }

    /// An owner says that these keys have changed.
    pub fn wake(&self, keys: &[u64]) {
        let waiters = lock(&self.waiters);
        keys.iter().filter_map(|key| waiters.get(key)).for_each(|waiter| waiter.send_replace(()));
    }

    /// Ends all waits, now and later: the node is stopping.
    pub fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        lock(&self.waiters).values().for_each(|waiter| waiter.send_replace(()));
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_registration_ends_with_one_notification_or_its_time() {
        let (watches, now) = (Watches::default(), Instant::now());
        let ([a, b], second) =
            ([1, 2].map(|n| NodeId::from_bytes([n; 16])), Duration::from_secs(1));
        for (key, node, seconds) in [(7, a, 2), (7, a, 1), (7, b, 1), (8, b, 1)] {
            assert!(watches.register(key, node, now + second * seconds));
        }
        watches.expire(now + second);
        [7, 7, 8].into_iter().for_each(|key| watches.changed(key));
        assert_eq!((watches.due_nodes(), watches.take_due(a)), (vec![a], vec![7]));
        assert_eq!(watches.entries.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn the_last_waiter_of_a_key_leaves_nothing() {
        let watches = Watches::default();
        let [first, second, other] = [7, 7, 8].map(|key| watches.waiter(key));
        drop(first);
        watches.wake(&[7]);
        assert_eq!(
            [&second, &other].map(|waiter| waiter.woken.has_changed().unwrap()),
            [true, false]
        );
        drop((second, other));
        assert!(lock(&watches.waiters).is_empty());
    }
}
