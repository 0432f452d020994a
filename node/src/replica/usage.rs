//! This node's counts of keys and bytes ([`kvasir_core::usage`]), kept by the store's observer and saved with each flush.
//!
//! A partition is recounted from its data after an upgrade, a split of partitions or the loss of the saved state.

use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};

use kvasir_core::ring::Partition;
use kvasir_core::usage::Counters;
use kvasir_core::version::Summary;
use kvasir_storage::{ReadError, Store, TableKey};

/// Records and bytes that a recount reads at a time.
const CHUNK: (usize, usize) = (1_024, 1 << 20);

/// See the module.
#[derive(Debug)]
pub struct Usage {
    /// By partition; a power of two of them.
    cells: RwLock<Vec<Mutex<Cell>>>,
}

#[derive(Debug)]
struct Cell {
    counters: Counters,
    /// Cleared by whatever invalidates a running recount.
    recounting: bool,
}

impl From<Counters> for Cell {
    fn from(counters: Counters) -> Self {
        Self { counters, recounting: false }
    }
}

fn lock(cell: &Mutex<Cell>) -> MutexGuard<'_, Cell> {
    cell.lock().unwrap_or_else(PoisonError::into_inner)
}

fn bits(cells: &[Mutex<Cell>]) -> u8 {
    cells.len().ilog2() as u8
}

fn cells(all: impl IntoIterator<Item = Counters>) -> Vec<Mutex<Cell>> {
    all.into_iter().map(|counters| Mutex::new(counters.into())).collect()
}

/// The keys of a partition: from the first to before the second, or to the end.
pub fn keys(partition: Partition) -> (TableKey, Option<TableKey>) {
    let (first, last) = partition.range();
    (TableKey::first_of(first), last.checked_add(1).map(TableKey::first_of))
}

impl Default for Usage {
    /// Nothing is counted yet.
    fn default() -> Self {
        Self { cells: RwLock::new(cells([Counters::partial()])) }
    }
}

impl Usage {
    fn all<T>(&self, act: impl FnOnce(&[Mutex<Cell>]) -> T) -> T {
        act(&self.cells.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn cell<T>(&self, partition: Partition, act: impl FnOnce(&mut Cell) -> T) -> Option<T> {
        self.all(|cells| {
            let cell =
                cells.get(partition.index as usize).filter(|_| bits(cells) == partition.k)?;
            Some(act(&mut lock(cell)))
        })
    }

    /// Looks at the counters of a partition; none if the ring has no such partition.
    pub fn of<T>(&self, partition: Partition, look: impl FnOnce(&Counters) -> T) -> Option<T> {
        self.cell(partition, |cell| look(&cell.counters))
    }

    /// The partitions that have records, or may have.
    pub fn partitions(&self) -> Vec<Partition> {
        self.all(|cells| {
            let all = Partition::all(bits(cells)).zip(cells);
            all.filter(|(_, cell)| lock(cell).counters.bytes() != Some(0))
                .map(|(partition, _)| partition)
                .collect()
        })
    }

    /// Counts by the partitions of a ring of 2^`k` from now on.
    pub fn partition_by(&self, k: u8) {
        let mut all = self.cells.write().unwrap_or_else(PoisonError::into_inner);
        let old = bits(&all);
        if old != k {
            let is_empty = |part: Partition| {
                old < k
                    && lock(&all[(part.index >> (k - old)) as usize]).counters.bytes() == Some(0)
            };
            *all = cells(Partition::all(k).map(|part| {
                if is_empty(part) { Counters::default() } else { Counters::partial() }
            }));
        }
    }

    /// Tells a partition the time, and recounts it if it needs that. Writes go on meanwhile.
    ///
    /// # Errors
    /// The store could not be read; the partition stays uncounted.
    pub async fn refresh(
        &self,
        store: &Store,
        partition: Partition,
        now_ms: u64,
    ) -> Result<(), ReadError> {
        self.cell(partition, |cell| cell.counters.advance(now_ms));
        if self.of(partition, Counters::is_complete) != Some(false) {
            return Ok(());
        }
        let mut counters = Counters::partial();
        counters.advance(now_ms);
        let (snapshot, _) = store.snapshot_with(|| {
            self.cell(partition, |cell| *cell = Cell { counters, recounting: true })
        });
        let (mut from, end) = keys(partition);
        loop {
            let chunk = store.scan(&snapshot, &from, end.as_ref(), CHUNK.0, CHUNK.1).await?;
            let next = self.cell(partition, |cell| {
                cell.recounting.then_some(())?;
                for (key, record) in &chunk.entries {
                    cell.counters.add(
                        key.bucket(),
                        Summary::of(record),
                        key.as_bytes().len() + record.len(),
                        1,
                    );
                }
                if chunk.next.is_none() {
                    cell.counters.complete();
                }
                chunk.next
            });
            let Some(next) = next.flatten() else { return Ok(()) };
            from = next;
        }
    }

    pub(super) fn changed(&self, key: &TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
        let [old, new] = [old, new].map(|record| {
            record.map(|record| (Summary::of(record), key.as_bytes().len() + record.len()))
        });
        if old != new {
            self.all(|cells| {
                let mut cell = lock(&cells[Partition::of(key.hash(), bits(cells)).index as usize]);
                for ((summary, bytes), sign) in
                    [new.zip(Some(1)), old.zip(Some(-1))].into_iter().flatten()
                {
                    cell.counters.add(key.bucket(), summary, bytes, sign);
                }
            });
        }
    }

    pub(super) fn dropped(&self, from: &TableKey, to: Option<&TableKey>) {
        self.all(|cells| {
            let skipped = Partition::of(from.hash(), bits(cells)).index as usize;
            for (partition, cell) in Partition::all(bits(cells)).zip(cells).skip(skipped) {
                let (first, end) = keys(partition);
                if to.is_some_and(|to| *to <= first) {
                    break;
                }
                let whole = *from <= first && to.is_none_or(|to| end.is_some_and(|end| end <= *to));
                *lock(cell) = if whole { Counters::default() } else { Counters::partial() }.into();
            }
        });
    }

    /// Of all records; none while some are uncounted.
    pub(super) fn bytes(&self) -> Option<u64> {
        self.all(|cells| cells.iter().map(|cell| lock(cell).counters.bytes()).sum())
    }

    /// Appends what postcard reads as a list of [`Counters`].
    pub(super) fn save(&self, out: &mut Vec<u8>) {
        let saved = self.all(|cells| {
            let out = postcard::to_io(&cells.len(), out)?;
            cells.iter().try_fold(out, |out, cell| postcard::to_io(&lock(cell).counters, out))
        });
        saved.expect("plain data encodes into a vector");
    }

    pub(super) fn restore(&self, saved: Vec<Counters>) {
        if saved.len().is_power_of_two() {
            *self.cells.write().unwrap_or_else(PoisonError::into_inner) = cells(saved);
        }
    }
}
