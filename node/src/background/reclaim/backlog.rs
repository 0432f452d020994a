//! What this node has found to reclaim in each partition, and the batches that wait.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{Hold, Parked};
use kvasir_core::ring::Partition;

/// Memory for waiting batches: about two million keys.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// What reclaim did and waits for, for metrics and status.
#[derive(Debug, Default)]
pub struct ReclaimMetrics {
    /// Dead records of any age that the last pass saw in the partitions that this node led.
    pub seen: AtomicU64,
    /// Those that are old enough, and were not erased since.
    pub backlog: AtomicU64,
    /// Their size.
    pub backlog_bytes: AtomicU64,
    /// Keys in batches that wait.
    pub waiting: AtomicU64,
    /// Batches that were aborted by a new document, a restart or a lost SSTable.
    pub void: AtomicU64,
    /// Expired keys whose values this node freed by itself.
    pub freed: AtomicU64,
    held: Mutex<BTreeMap<NodeId, Hold>>,
}

impl ReclaimMetrics {
    /// The members that block a batch, and why.
    pub fn held_up_by(&self) -> BTreeMap<NodeId, Hold> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_held_up_by(&self, held: BTreeMap<NodeId, Hold>) {
        *self.held.lock().unwrap_or_else(PoisonError::into_inner) = held;
    }
}

/// A number of records, and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub keys: u64,
    pub bytes: u64,
}

impl Amount {
    pub fn add(&mut self, other: Self) {
        *self = Self { keys: self.keys + other.keys, bytes: self.bytes + other.bytes };
    }
}

/// The backlog of a partition is what its batches hold, and what its last scan left out of them.
#[derive(Default)]
pub(super) struct Backlog {
    /// In order of confirmation, which is the order in which they become due. No queue is empty.
    waiting: BTreeMap<Partition, VecDeque<(Rc<Parked>, Amount)>>,
    left_out: BTreeMap<Partition, Amount>,
    memory: usize,
    metrics: Arc<ReclaimMetrics>,
}

impl Backlog {
    pub fn new(metrics: Arc<ReclaimMetrics>) -> Self {
        Self { metrics, ..Self::default() }
    }

    /// Whether another batch may wait.
    pub fn has_room(&self) -> bool {
        self.memory < WAITING_BYTES_MAX
    }

    /// Whether there is room for enough batches to be worth a pass.
    pub fn is_half_empty(&self) -> bool {
        self.memory < WAITING_BYTES_MAX / 2
    }

    /// Those in which a batch waits.
    pub fn partitions(&self) -> Vec<Partition> {
        self.waiting.keys().copied().collect()
    }

    pub fn batches(&self, partition: Partition) -> impl Iterator<Item = &Rc<Parked>> {
        self.waiting.get(&partition).into_iter().flatten().map(|(batch, _)| batch)
    }

    pub fn push(&mut self, partition: Partition, batch: Parked, amount: Amount) {
        self.memory += batch.bytes();
        self.metrics.waiting.fetch_add(batch.keys() as u64, Relaxed);
        self.publish(Amount::default(), amount);
        self.waiting.entry(partition).or_default().push_back((Rc::new(batch), amount));
    }

    /// Removes the oldest batch. Unless it was erased, its records stay in the backlog until the next scan.
    pub fn pop(&mut self, partition: Partition, erased: bool) {
        let Some(queue) = self.waiting.get_mut(&partition) else { return };
        let Some((batch, amount)) = queue.pop_front() else { return };
        if queue.is_empty() {
            self.waiting.remove(&partition);
        }
        self.memory -= batch.bytes();
        self.metrics.waiting.fetch_sub(batch.keys() as u64, Relaxed);
        if erased {
            self.publish(amount, Amount::default());
        } else {
            self.metrics.void.fetch_add(1, Relaxed);
            self.left_out.entry(partition).or_default().add(amount);
        }
    }

    /// A scan of the partition has ended, and has found this much that is in no batch.
    pub fn scanned(&mut self, partition: Partition, left_out: Amount) {
        let before = self.left_out.insert(partition, left_out).unwrap_or_default();
        self.publish(before, left_out);
    }

    /// Forgets the counts of partitions that another node leads now. `led` is sorted.
    pub fn retain(&mut self, led: &[Partition]) {
        let mut gone = Amount::default();
        self.left_out.retain(|partition, amount| {
            let keep = led.binary_search(partition).is_ok();
            gone.add(if keep { Amount::default() } else { *amount });
            keep
        });
        self.publish(gone, Amount::default());
    }

    fn publish(&self, gone: Amount, new: Amount) {
        let ReclaimMetrics { backlog, backlog_bytes, .. } = &*self.metrics;
        backlog.store(backlog.load(Relaxed) + new.keys - gone.keys, Relaxed);
        backlog_bytes.store(backlog_bytes.load(Relaxed) + new.bytes - gone.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvasir_core::reclaim::{Batch, Goes, Item};

    use super::*;

    const PARTITION: Partition = Partition { k: 1, index: 0 };

    fn batch(keys: usize) -> Parked {
        let item = Item { bucket: Bytes::new(), key: Bytes::new(), goes: Goes::Set([0; 16]) };
        Parked::new(Batch::new(1, vec![item; keys]), |_| 0)
    }

    fn amount(keys: u64) -> Amount {
        Amount { keys, bytes: 100 * keys }
    }

    #[test]
    fn records_leave_the_backlog_when_they_are_erased_but_not_when_their_batch_is_aborted() {
        let metrics = Arc::new(ReclaimMetrics::default());
        let mut backlog = Backlog::new(metrics.clone());
        let shown = || {
            [&metrics.waiting, &metrics.backlog, &metrics.backlog_bytes]
                .map(|gauge| gauge.load(Relaxed))
        };
        backlog.push(PARTITION, batch(1), amount(1));
        backlog.push(PARTITION, batch(2), amount(2));
        backlog.scanned(PARTITION, amount(4));
        assert_eq!(shown(), [3, 7, 700]);
        backlog.pop(PARTITION, true);
        assert_eq!(shown(), [2, 6, 600]);
        backlog.pop(PARTITION, false);
        assert_eq!((shown(), backlog.partitions()), ([0, 6, 600], vec![]));
        backlog.scanned(PARTITION, amount(8));
        backlog.retain(&[PARTITION]);
        assert_eq!(shown(), [0, 8, 800]);
        backlog.retain(&[]);
        assert_eq!(shown(), [0, 0, 0]);
    }

    #[test]
    fn nearly_two_million_keys_may_wait_and_no_more() {
        let (mut backlog, full) = (Backlog::default(), batch(1_024));
        while backlog.has_room() {
            backlog.push(PARTITION, full.clone(), amount(1_024));
        }
        assert!((1_900_000..2_100_000).contains(&backlog.metrics.waiting.load(Relaxed)));
        backlog.pop(PARTITION, true);
        assert!(backlog.has_room() && !backlog.is_half_empty());
    }
}
