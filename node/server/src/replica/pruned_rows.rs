//! Remembers for a few seconds which rows were pruned from causal contexts.
//!
//! Owners prune at slightly different moments. A read in between finds that they differ, and its
//! repair would bring the rows back, so a key that is read all the time would never lose them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvasir_core::version::{Dot, SiblingSet};
use kvasir_storage::TableKey;

/// Minimum number of spent rows, or of foldable runs, for which a record is rewritten.
pub(super) const ROWS_MIN: usize = 8;
/// Rows are remembered until the end of the next such period, which outlasts a repair. If another
/// owner has failed to prune, the replicas differ for that long.
const PERIOD_MS: u64 = 5_000;
/// Further rows of one period are not remembered.
const PERIOD_MAX_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(super) struct PrunedRows(Mutex<BTreeMap<u64, PeriodRows>>);

#[derive(Default)]
struct PeriodRows {
    keys: BTreeMap<TableKey, Arc<[Dot]>>,
    bytes: usize,
}

impl PrunedRows {
    pub fn add(&self, key: TableKey, rows: &[Dot], now_ms: u64) {
        let mut periods = self.recent(now_ms);
        let period = periods.entry(now_ms / PERIOD_MS).or_default();
        if period.bytes < PERIOD_MAX_BYTES {
            period.bytes += key.as_bytes().len() + size_of_val(rows);
            period.keys.insert(key, rows.into());
        }
    }

    /// Merging the result is the same as merging `incoming` and then pruning again.
    pub fn remove_from(&self, key: &TableKey, incoming: SiblingSet, now_ms: u64) -> SiblingSet {
        let found = |period: &PeriodRows| period.keys.get(key).cloned();
        let pruned = Vec::from_iter(self.recent(now_ms).values().filter_map(found));
        pruned.iter().fold(incoming, |set, rows| set.without_rows(rows))
    }

    fn recent(&self, now_ms: u64) -> MutexGuard<'_, BTreeMap<u64, PeriodRows>> {
        let mut periods = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        periods.retain(|period, _| period.abs_diff(now_ms / PERIOD_MS) <= 1);
        periods
    }
}
