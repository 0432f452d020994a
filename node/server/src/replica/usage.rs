//! This node's counts of keys and bytes ([`kvasir_core::usage`]), maintained by the store's
//! observer and saved with each flush.
//!
//! A partition is recounted from its data after an upgrade, a partition split or the loss of the
//! saved state.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};

use kvasir_core::ring::Partition;
use kvasir_core::ring::accounted_bucket;
use kvasir_core::usage::Counters;
use kvasir_core::usage::RecordSummary;
use kvasir_core::version::Record;
use kvasir_storage::{ReadError, Store, TableKey};

use super::largest::LargestRecords;

/// Records and bytes that a recount reads at a time.
const CHUNK: (usize, usize) = (1_024, 1 << 20);

#[derive(Debug)]
pub struct UsageTracker {
    /// One per partition, so the length is a power of two.
    cells: RwLock<Vec<Mutex<PartitionCounters>>>,
    pub largest: LargestRecords,
}

#[derive(Debug)]
struct PartitionCounters {
    counters: Counters,
    /// Whether a recount is running. Any event that invalidates the recount clears this.
    recounting: bool,
}

impl From<Counters> for PartitionCounters {
    fn from(counters: Counters) -> Self {
        Self { counters, recounting: false }
    }
}

fn lock(cell: &Mutex<PartitionCounters>) -> MutexGuard<'_, PartitionCounters> {
    cell.lock().unwrap_or_else(PoisonError::into_inner)
}

fn bits(cells: &[Mutex<PartitionCounters>]) -> u8 {
    cells.len().ilog2() as u8
}

fn cells(all: impl IntoIterator<Item = Counters>) -> Vec<Mutex<PartitionCounters>> {
    all.into_iter().map(|counters| Mutex::new(counters.into())).collect()
}

/// Returns a partition's first key and its exclusive end, which is `None` for the last partition.
pub fn key_range(partition: Partition) -> (TableKey, Option<TableKey>) {
    let (first, last) = partition.range();
    (TableKey::first_of(first), last.checked_add(1).map(TableKey::first_of))
}

impl Default for UsageTracker {
    fn default() -> Self {
        Self {
            cells: RwLock::new(cells([Counters::partial()])),
            largest: LargestRecords::default(),
        }
    }
}

/// Of the bucket with the empty name, only pages hold users' data.
fn count(
    counters: &mut Counters,
    key: &TableKey,
    (summary, bytes): (RecordSummary, usize),
    sign: i64,
) {
    match (key.bucket(), accounted_bucket(key.bucket(), key.key())) {
        (_, []) => {}
        ([], database) => counters.add_page(database, summary, bytes, sign),
        (bucket, _) => counters.add(bucket, summary, bytes, sign),
    }
}

impl UsageTracker {
    fn with_cells<T>(&self, action: impl FnOnce(&[Mutex<PartitionCounters>]) -> T) -> T {
        action(&self.cells.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn with_cell<T>(
        &self,
        partition: Partition,
        action: impl FnOnce(&mut PartitionCounters) -> T,
    ) -> Option<T> {
        self.with_cells(|cells| {
            let cell =
                cells.get(partition.index as usize).filter(|_| bits(cells) == partition.k)?;
            Some(action(&mut lock(cell)))
        })
    }

    /// Calls `read` with a partition's counters. Returns `None` if the ring has no such partition.
    pub fn with_counters<T>(
        &self,
        partition: Partition,
        read: impl FnOnce(&Counters) -> T,
    ) -> Option<T> {
        self.with_cell(partition, |cell| read(&cell.counters))
    }

    /// Returns the partitions that may have records.
    pub fn partitions(&self) -> Vec<Partition> {
        self.with_cells(|cells| {
            let all = Partition::all(bits(cells)).zip(cells);
            all.filter(|(_, cell)| lock(cell).counters.bytes() != Some(0))
                .map(|(partition, _)| partition)
                .collect()
        })
    }

    /// Switches to a ring of 2^`k` partitions. Those that may have records must be recounted.
    pub fn partition_by(&self, k: u8) {
        let mut all = self.cells.write().unwrap_or_else(PoisonError::into_inner);
        let old_k = bits(&all);
        if old_k != k {
            let is_empty = |partition: Partition| {
                old_k < k
                    && lock(&all[(partition.index >> (k - old_k)) as usize]).counters.bytes()
                        == Some(0)
            };
            *all = cells(Partition::all(k).map(|partition| {
                if is_empty(partition) { Counters::default() } else { Counters::partial() }
            }));
        }
    }

    /// Advances a partition's counters to `now_ms`, and recounts it if they are incomplete, without
    /// blocking writes. After a read error the partition stays uncounted.
    pub async fn refresh(
        &self,
        store: &Store,
        partition: Partition,
        now_ms: u64,
    ) -> Result<(), ReadError> {
        self.with_cell(partition, |cell| cell.counters.advance(now_ms));
        if self.with_counters(partition, Counters::is_complete) != Some(false) {
            return Ok(());
        }
        let mut counters = Counters::partial();
        counters.advance(now_ms);
        let (snapshot, _) = store.snapshot_with(|| {
            self.with_cell(partition, |cell| {
                *cell = PartitionCounters { counters, recounting: true }
            })
        });
        let (mut from, end) = key_range(partition);
        loop {
            let chunk = store.scan(&snapshot, &from, end.as_ref(), CHUNK.0, CHUNK.1).await?;
            let next = self.with_cell(partition, |cell| {
                cell.recounting.then_some(())?;
                for (key, record) in &chunk.entries {
                    let bytes = key.as_bytes().len() + record.len();
                    count(&mut cell.counters, key, (RecordSummary::from_record(record), bytes), 1);
                }
                if chunk.next.is_none() {
                    cell.counters.mark_complete();
                }
                chunk.next
            });
            let Some(next) = next.flatten() else { return Ok(()) };
            from = next;
        }
    }

    pub(super) fn changed(&self, key: &TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
        if !key.bucket().is_empty() {
            self.largest.changed(key, old, new);
        } else if accounted_bucket(b"", key.key()).is_empty() {
            return;
        }
        let describe = |record| {
            (
                RecordSummary::from_record(record),
                key.as_bytes().len() + Record::stored_bytes(record),
            )
        };
        let (old, new) = (old.map(describe), new.map(describe));
        if old != new {
            self.with_cells(|cells| {
                let mut cell =
                    lock(&cells[Partition::from_hash(key.hash(), bits(cells)).index as usize]);
                for ((summary, bytes), sign) in
                    [new.zip(Some(1)), old.zip(Some(-1))].into_iter().flatten()
                {
                    count(&mut cell.counters, key, (summary, bytes), sign);
                }
            });
        }
    }

    pub(super) fn dropped(&self, from: &TableKey, to: Option<&TableKey>) {
        self.largest.dropped(from, to);
        self.with_cells(|cells| {
            let skipped = Partition::from_hash(from.hash(), bits(cells)).index as usize;
            for (partition, cell) in Partition::all(bits(cells)).zip(cells).skip(skipped) {
                let (first, end) = key_range(partition);
                if to.is_some_and(|to| *to <= first) {
                    break;
                }
                let is_covered =
                    *from <= first && to.is_none_or(|to| end.is_some_and(|end| end <= *to));
                *lock(cell) =
                    if is_covered { Counters::default() } else { Counters::partial() }.into();
            }
        });
    }

    /// Returns the size of all records, or `None` while some are uncounted.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.with_cells(|cells| cells.iter().map(|cell| lock(cell).counters.bytes()).sum())
    }

    /// Appends the counters, encoded as a postcard list of [`Counters`].
    pub(super) fn save(&self, out: &mut Vec<u8>) {
        let saved = self.with_cells(|cells| {
            postcard::to_extend(&cells.len(), out)?;
            cells.iter().try_for_each(|cell| postcard::to_extend(&lock(cell).counters, out))
        });
        saved.expect("plain data encodes into a vector");
    }

    pub(super) fn restore(&self, saved: Vec<Counters>) {
        if saved.len().is_power_of_two() {
            *self.cells.write().unwrap_or_else(PoisonError::into_inner) = cells(saved);
        }
    }
}
