//! The [`Observer`] trait keeps state that is derived from the store's data, such as the Merkle
//! tree for anti-entropy, up to date, so that it need not be rebuilt after a crash.
//!
//! The engine calls [`Observer::changed`] under the key's lock, right after a change becomes
//! visible. When it freezes a memtable, it calls [`Observer::checkpoint`] to save the observer's
//! state, and stores that atomically with the flush. On startup the engine restores the saved
//! state, and calls `changed` again for each later change that it replays from the log.
//!
//! During replay, a key's previous value may be unreadable because its table is corrupt. `changed`
//! then receives `None` as the old value, so the derived state may be wrong in the ranges that
//! [`crate::Store::lost_ranges`] reports.

use crate::key::TableKey;

/// Receives the store's changes. Calls for one key never overlap and come in apply order; calls for
/// different keys may be concurrent. Must not call back into the store.
pub trait Observer: Send + Sync + 'static {
    /// `key` changed from `old` to `new`. `None` means absent.
    ///
    /// If a value was [appended to](crate::Edit::Append), only its end may be passed: at least the
    /// last fragment, and never a part of one.
    fn changed(&self, key: &TableKey, old: Option<&[u8]>, new: Option<&[u8]>);

    /// All keys in `[from, to)` were dropped; a `to` of `None` is unbounded. No call of `changed`
    /// overlaps this one, so earlier calls precede the drop and later calls follow it.
    fn dropped(&self, from: &TableKey, to: Option<&TableKey>);

    /// Whether the observer uses the contents of changes. If not, [`crate::Store::put`] and replay
    /// skip looking up each old value in the tables, which is most of the cost of crash recovery.
    /// [`Observer::changed`] may then receive `None` although an old value exists.
    fn looks(&self) -> bool {
        true
    }

    /// Returns the total size of all keys and their current values, if tracked. The engine does not
    /// know the size of replaced values, so it needs this to detect that its tables are mostly
    /// garbage.
    fn live_bytes(&self) -> Option<u64> {
        None
    }

    /// Writes the state after all changes so far to `out`. The buffer is empty and preallocated to
    /// the size of the previous checkpoint, because allocating memory takes longer than filling it.
    /// Writes are blocked during this call, so keep it short.
    fn checkpoint(&self, out: &mut Vec<u8>);

    /// Called once at open, before the replay, with the last stored checkpoint, or `None` if the
    /// store never flushed. A corrupt or discarded checkpoint is passed as empty and does not fail
    /// the open, because derived state can be rebuilt from the data.
    fn restore(&self, checkpoint: Option<&[u8]>);
}

/// An observer that does nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn changed(&self, _key: &TableKey, _old: Option<&[u8]>, _new: Option<&[u8]>) {}

    fn dropped(&self, _from: &TableKey, _to: Option<&TableKey>) {}

    fn looks(&self) -> bool {
        false
    }

    fn checkpoint(&self, _out: &mut Vec<u8>) {}

    fn restore(&self, _checkpoint: Option<&[u8]>) {}
}
