//! Change notification for watched keys, identified by their hash. `coordinator/watch.rs`
//! implements the protocol.
//!
//! A node tracks its own waiting requests and, as an owner, the nodes that have registered for a
//! key. A registration yields one notification. All state is in memory, so a watcher registers
//! again after an owner restarts.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvasir_core::id::NodeId;
use smallvec::SmallVec;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep_until};

/// Limit on registrations plus unsent notifications.
const ENTRIES_MAX: usize = 1 << 20;
/// The registrations are sharded because every write looks them up while any exist.
const SHARDS: usize = 16;
/// Maximum concurrent reads by watchers, which queue here and bypass normal admission control.
const READS_MAX: usize = 128;
/// At most so many periodic reads begin in this time.
const PERIODIC_READS: (usize, Duration) = (10, Duration::from_millis(10));

type Registrations = HashMap<u64, SmallVec<(NodeId, Instant), 1>>;

pub struct Watches {
    registrations: [Mutex<Registrations>; SHARDS],
    entries: AtomicUsize,
    /// Changed keys, by the node to notify.
    due: Mutex<BTreeMap<NodeId, Vec<u64>>>,
    /// Notified when `due` grows.
    pub has_due: Notify,
    waiters: Mutex<BTreeMap<u64, watch::Sender<()>>>,
    closed: AtomicBool,
    pub reads: Semaphore,
    /// Paces the periodic reads for blocking pops, so that they do not crowd out other `reads`.
    periodic_reads: Semaphore,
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
            periodic_reads: Semaphore::new(PERIODIC_READS.0),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub struct Waiter<'a> {
    pub woken: watch::Receiver<()>,
    watches: &'a Watches,
    key: u64,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waiters = lock(&self.watches.waiters);
        // Drop the receiver under the lock, so that the last of two concurrent drops sees that the
        // other is gone.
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

    /// Registers `node` to be notified of the key's next change before `expires_at`. Returns false
    /// if the table is full.
    pub fn register(&self, key: u64, node: NodeId, expires_at: Instant) -> bool {
        if self.entries.load(Ordering::Relaxed) >= ENTRIES_MAX {
            return false;
        }
        let mut shard = self.shard(key);
        let nodes = shard.entry(key).or_default();
        match nodes.iter_mut().find(|(existing, _)| *existing == node) {
            Some((_, existing)) => *existing = expires_at.max(*existing),
            None => {
                nodes.push((node, expires_at));
                self.entries.fetch_add(1, Ordering::SeqCst);
            }
        }
        true
    }

    /// Queues notifications for a key whose change has become visible.
    pub fn changed(&self, key: u64) {
        // With this fence, either this call sees a concurrent registration, or the read that the
        // watcher makes after registering sees the change.
        fence(Ordering::SeqCst);
        if self.entries.load(Ordering::Relaxed) == 0 {
            return;
        }
        let Some(nodes) = self.shard(key).remove(&key) else { return };
        let mut due = lock(&self.due);
        nodes.into_iter().for_each(|(node, _)| due.entry(node).or_default().push(key));
        self.has_due.notify_one();
    }

    pub fn due_nodes(&self) -> Vec<NodeId> {
        lock(&self.due).keys().copied().collect()
    }

    pub fn take_due(&self, node: NodeId) -> Vec<u64> {
        let keys = lock(&self.due).remove(&node).unwrap_or_default();
        self.entries.fetch_sub(keys.len(), Ordering::Relaxed);
        keys
    }

    pub fn expire(&self, now: Instant) {
        for shard in &self.registrations {
            let (mut shard, mut dropped) = (lock(shard), 0);
            shard.retain(|_, nodes| {
                let before = nodes.len();
                nodes.retain(|(_, expires_at)| now < *expires_at);
                dropped += before - nodes.len();
                !nodes.is_empty()
            });
            let capacity = 2 * shard.len();
            shard.shrink_to(capacity);
            self.entries.fetch_sub(dropped, Ordering::Relaxed);
        }
    }

    pub fn waiter(&self, key: u64) -> Waiter<'_> {
        let woken = lock(&self.waiters).entry(key).or_default().subscribe();
        Waiter { woken, watches: self, key }
    }

    /// Waits until a periodic read is `due`, and may begin.
    pub async fn periodic_turn(&self, due: Instant) {
        sleep_until(due - PERIODIC_READS.1).await;
        let _turn = self.periodic_reads.acquire().await;
        sleep_until(Instant::now() + PERIODIC_READS.1).await;
    }

    /// Wakes the waiters of keys that an owner reported as changed.
    pub fn wake(&self, keys: &[u64]) {
        let waiters = lock(&self.waiters);
        keys.iter().filter_map(|key| waiters.get(key)).for_each(|waiter| waiter.send_replace(()));
    }

    /// Ends all current and future waits, because the node is stopping.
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
    use super::*;

    #[test]
    fn watch_registration_ends_on_notification_or_expiry() {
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
    fn watch_entry_is_removed_with_its_last_waiter() {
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
