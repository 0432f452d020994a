//! Tracks the key ranges that were dropped, and those in which data was lost.
//!
//! A range drop is one log record. It hides every change in its range with a lower sequence number,
//! in memory and in tables. It is applied, and the observer notified, while the engine's `gate`
//! lock is held exclusively, so it is totally ordered with all other changes. A flush moves the
//! drop from the log to the manifest. Tables that it covers entirely are removed, and those that it
//! overlaps are rewritten. It is forgotten once no table has entries that it hides.
//!
//! A table may omit entries hidden by a drop only if the manifest that installs the table already
//! includes the drop. Otherwise a crash could lose the drop but keep its effect.

use super::engine::{Engine, FailOnPanic, ReadState};
use crate::durability::Durability;
use crate::error::{ReadError, WriteError};
use crate::key::TableKey;
use crate::locks::exclusive;
use crate::spans::Spans;
use crate::ticket::Ticket;
use crate::version::Version;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Limits both the dropped ranges and the unflushed drops. Compactions and flushes clear them.
const MAX_RANGES: usize = 4_096;
/// A drop triggers a flush after this time, so that its space is reclaimed soon.
pub(super) const FLUSH_DROP_AFTER_MS: u64 = 1_000;

/// A range drop that is not in the manifest yet.
#[derive(Debug, Clone)]
pub(crate) struct RangeDrop {
    pub(crate) sequence: u64,
    pub(crate) from: TableKey,
    pub(crate) to: Option<TableKey>,
    pub(crate) at_ms: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Ranges {
    /// Drops listed in the manifest.
    persisted: Spans,
    /// Drops not yet in the manifest, oldest first.
    recent: Vec<RangeDrop>,
    /// The union of `persisted` and `recent`.
    dropped: Spans,
    /// The manifest's lost ranges, minus those dropped since.
    lost: Spans,
}

impl Ranges {
    pub(crate) fn new(persisted: Spans, lost: &Spans, recent: Vec<RangeDrop>) -> Self {
        let dropped = recent.iter().fold(persisted.clone(), add_drop);
        let lost = lost.without_older_than(&dropped);
        Self { persisted, recent, dropped, lost }
    }

    pub(crate) fn with_drop(&self, drop: RangeDrop) -> Self {
        let dropped = add_drop(self.dropped.clone(), &drop);
        let lost = self.lost.without_older_than(&dropped);
        let recent = self.recent.iter().cloned().chain([drop]).collect();
        Self { persisted: self.persisted.clone(), recent, dropped, lost }
    }

    /// Returns the drops listed in the manifest. New tables may omit the entries that they hide.
    pub(crate) fn persisted(&self) -> &Spans {
        &self.persisted
    }

    pub(crate) fn recent(&self) -> &[RangeDrop] {
        &self.recent
    }

    /// Returns `persisted` plus the recent drops up to sequence number `last`.
    pub(crate) fn persisted_up_to(&self, persisted: &Spans, last: u64) -> Spans {
        self.recent.iter().filter(|drop| drop.sequence <= last).fold(persisted.clone(), add_drop)
    }

    pub(crate) fn lost(&self) -> &Spans {
        &self.lost
    }

    /// Applies the drops to the newest version found for `key`. Fails if a newer version may have
    /// been lost.
    pub(crate) fn resolve(&self, key: &[u8], found: Version) -> Result<Version, ReadError> {
        let found = self.after_drops(key, found);
        if !self.lost.is_empty() && self.lost.sequence_at(key) > found.sequence {
            return Err(ReadError::Lost);
        }
        Ok(found)
    }

    /// Returns `found`, or an erase marker if a later drop covers `key`.
    pub(crate) fn after_drops(&self, key: &[u8], found: Version) -> Version {
        if self.dropped.is_empty() {
            return found;
        }
        match self.dropped.sequence_at(key) {
            dropped if dropped > found.sequence => Version::whole(dropped, None),
            _ => found,
        }
    }
}

fn add_drop(spans: Spans, drop: &RangeDrop) -> Spans {
    spans.raised(drop.from.encoded(), drop.to.as_ref().map(TableKey::encoded), drop.sequence)
}

impl ReadState {
    pub(super) fn has_unfrozen_drop(&self) -> bool {
        self.unfrozen_drop().is_some()
    }

    /// Returns the age of the oldest drop applied since the last memtable freeze.
    pub(super) fn unfrozen_drop_age_ms(&self, now_ms: u64) -> u64 {
        self.unfrozen_drop().map_or(0, |drop| now_ms.saturating_sub(drop.at_ms))
    }

    fn unfrozen_drop(&self) -> Option<&RangeDrop> {
        let last_frozen = self.frozen.last().map_or(0, |frozen| frozen.last);
        self.ranges.recent().iter().find(|drop| drop.sequence > last_frozen)
    }
}

impl Engine {
    pub(crate) fn drop_range(
        self: &Arc<Self>,
        from: &TableKey,
        to: Option<&TableKey>,
        durability: Durability,
    ) -> Ticket<Result<(), WriteError>> {
        match self.apply_drop(from, to, durability) {
            Ok(durable) => durable,
            Err(error) => Ticket::ready(Err(error)),
        }
    }

    fn apply_drop(
        self: &Arc<Self>,
        from: &TableKey,
        to: Option<&TableKey>,
        durability: Durability,
    ) -> Result<Ticket<Result<(), WriteError>>, WriteError> {
        let longest = to.map_or(0, |to| to.as_bytes().len()).max(from.as_bytes().len());
        let limit = usize::from(u16::MAX);
        if longest > limit {
            return Err(WriteError::TooLarge { bytes: longest, limit });
        }
        let appended = {
            let _gate = exclusive(&self.gate);
            // A full disk refuses no drop. If the log cannot store it, the flush that follows does.
            self.health.check_open()?;
            let ranges = self.state.load().ranges.clone();
            if ranges.dropped.len().max(ranges.recent.len()) >= MAX_RANGES {
                return Err(WriteError::Overloaded);
            }
            // A panic below would leave the log, memory and observer inconsistent.
            let _guard = FailOnPanic { health: &self.health, operation: "dropping a range" };
            let appended = self.log.append_drop(from, to, durability);
            let at_ms = self.now_ms.load(Ordering::Relaxed);
            self.observer.dropped(from, to);
            let drop = RangeDrop {
                sequence: appended.sequence,
                from: from.clone(),
                to: to.cloned(),
                at_ms,
            };
            self.change_state(|state| state.ranges = Arc::new(state.ranges.with_drop(drop)));
            // After the drop is visible: a load that finds no entry must not find the value either.
            self.discard(self.decoded.remove_range(from, to));
            appended
        };
        self.schedule_log(appended.schedule);
        Ok(appended.durable)
    }
}
