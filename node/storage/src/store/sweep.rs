//! Scans that modify the entries that they visit, as garbage collection does.
//!
//! An update begins with a lookup, which for an old key costs more than the write. A scan already
//! has the value, and only needs to check that the key was not written since its snapshot. Any such
//! write is still in a memtable as long as the snapshot's active memtable has not been flushed.

use super::engine::Engine;
use super::read::{Snapshot, copy_key, lookup_in_memtables};
use super::write_throttle::Admission;
use crate::change::Change;
use crate::decoded::Edit;
use crate::durability::Durability;
use crate::error::{ReadError, WriteError};
use crate::key::TableKey;
use crate::locks::exclusive;
use crate::table::ReadMode;
use crate::ticket::Ticket;
use crate::version::Version;
use bytes::Bytes;
use std::sync::Arc;

/// Visits the entries of [`crate::Store::sweep`]. Must not block or call the store.
pub trait Sweeper: Send + 'static {
    /// Visits one entry. On error, the chunk ends before this entry.
    fn visit(&mut self, entry: &SweepEntry<'_>) -> Result<(), Interrupted>;
}

/// A key with the value that it had in the snapshot.
pub struct SweepEntry<'a> {
    pub key: &'a TableKey,
    pub value: &'a Bytes,
    /// The sequence number of the change that wrote the value.
    pub sequence: u64,
    engine: &'a Arc<Engine>,
    snapshot: &'a Snapshot,
}

/// The sweep cannot modify entries at the moment: the store failed, writes are stalled, or a new
/// snapshot is needed.
#[derive(Debug)]
pub struct Interrupted(Option<WriteError>);

/// The result of one chunk of a sweep.
#[derive(Debug)]
pub struct Swept<S> {
    pub sweeper: S,
    /// Where to continue, or `None` at the end of the range.
    pub next: Option<TableKey>,
}

impl SweepEntry<'_> {
    /// Returns the size of the key and the value.
    pub fn bytes(&self) -> u64 {
        (self.key.as_bytes().len() + self.value.len()) as u64
    }

    /// Applies a change, unless the key was written since the snapshot or is being written. Returns
    /// whether it was applied. The change has periodic durability.
    pub fn replace(&self, change: Change) -> Result<bool, Interrupted> {
        let Self { key, engine, snapshot, sequence, .. } = *self;
        let failed = |error| Interrupted(Some(error));
        engine.health.check().map_err(failed)?;
        // Obey a full stall, but not throttling: throttled writes wait for garbage to be removed.
        if engine.log.buffered_bytes() >= engine.options.log_buffer_bytes
            || matches!(engine.admission(), Admission::Stop)
        {
            return Err(Interrupted(engine.stuck_error()));
        }
        let Some(stripe_guard) = engine.key_locks.try_lock_idle(key) else { return Ok(false) };
        let state = engine.state.load();
        let is_in_memory = |memtable| {
            Arc::ptr_eq(&state.active, memtable)
                || state.frozen.iter().any(|frozen| Arc::ptr_eq(&frozen.memtable, memtable))
        };
        if !snapshot.active().is_some_and(is_in_memory) {
            return Err(Interrupted(None));
        }
        if lookup_in_memtables(&state, key).is_some_and(|newest| newest.sequence != sequence) {
            return Ok(false);
        }
        drop(state);
        let old = Version::whole(sequence, Some(self.value.clone())).into();
        // A range drop may have removed the value.
        let applied = engine.apply(key, old, Durability::Periodic, |old| match old.version.value {
            Some(_) => (Edit::Plain(change), true),
            None => (Edit::Plain(Change::Keep), false),
        });
        drop(stripe_guard);
        engine.freeze_if_full();
        Ok(applied.map_err(failed)?.out)
    }
}

impl Engine {
    pub(crate) fn sync(&self) -> (u64, Ticket<Result<(), WriteError>>) {
        let last = {
            let _gate = exclusive(&self.gate);
            self.log.last()
        };
        (last, self.log.ticket(last, Durability::Group))
    }

    pub(crate) fn sweep_chunk<S: Sweeper>(
        self: &Arc<Self>,
        snapshot: Snapshot,
        (from, to): (TableKey, Option<TableKey>),
        limits: (usize, usize),
        mut sweeper: S,
    ) -> Ticket<Result<Swept<S>, WriteError>> {
        if self.health.is_closed() {
            return Ticket::ready(Err(WriteError::Closed));
        }
        let (ticket, completer) = Ticket::pair();
        let refused = self.submit_read(completer, move |engine, completer| {
            let next = engine.visit_chunk(&snapshot, (&from, to.as_ref()), limits, &mut sweeper);
            let next =
                engine.inspect_read_result(next).map_err(WriteError::Read).and_then(|next| next);
            completer.complete(next.map(|next| Swept { sweeper, next }));
        });
        if let Err(completer) = refused {
            completer.complete(Err(WriteError::Overloaded));
        }
        ticket
    }

    /// Returns the first key that was not visited, or why a change failed.
    fn visit_chunk(
        self: &Arc<Self>,
        snapshot: &Snapshot,
        range: (&TableKey, Option<&TableKey>),
        (max_entries, max_bytes): (usize, usize),
        sweeper: &mut impl Sweeper,
    ) -> Result<Result<Option<TableKey>, WriteError>, ReadError> {
        let (versions, lost) = snapshot.versions(range, ReadMode::Blocking)?;
        let (mut entries, mut bytes, mut first_hash) = (0, 0, None);
        for item in versions {
            let (key, version) = item?;
            let is_full = entries >= max_entries || bytes >= max_bytes;
            if *first_hash.get_or_insert(key.hash()) != key.hash() && is_full {
                return copy_key(&key).map(|key| Ok(Some(key)));
            }
            bytes += key.as_bytes().len() + version.value.as_ref().map_or(0, Bytes::len);
            let sequence = version.sequence;
            let Some(value) = &snapshot.value(&key, version)? else { continue };
            entries += 1;
            let entry = SweepEntry { key: &key, value, sequence, engine: self, snapshot };
            match sweeper.visit(&entry) {
                Ok(()) => {}
                Err(Interrupted(None)) => return copy_key(&key).map(|key| Ok(Some(key))),
                Err(Interrupted(Some(error))) => return Ok(Err(error)),
            }
        }
        Ok(Ok(lost))
    }
}
