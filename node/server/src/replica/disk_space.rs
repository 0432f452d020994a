//! Decides when the disk counts as full. Values are then refused, so that deletes, compactions and
//! consensus votes continue.
//!
//! A store cannot free the space of deleted data without writing. So a part of the volume is held
//! in a file ([`Volume`]), and values are refused while a *margin* is still free beside it. Both are
//! limited by `storage.reserve`. A full node accepts only tombstones and forwards its clients'
//! requests to other owners. The writes that it misses are repaired once space is available.
//!
//! Writes can fill a small volume between two measurements, so each one is counted against the room
//! that the last measurement found.
//!
//! A change that adds no data can still be large, because it stores again what stays of its record.
//! Such a *rewrite* may use the margin and the reserve, but only as far as they also have room to
//! flush it. A Paxos vote for a delete keeps the whole value, so it is stored as a fragment of it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use kvasir_core::collection;
use kvasir_core::version::{Payload, Record, SiblingSet};
use kvasir_storage::{Change, Edit, Space, Volume, shared_end_bytes};
use tokio::time::{Instant, sleep};

use super::cached::{CachedKey, OldRecord};
use super::error::LocalError;

/// The margin is at most the volume's size divided by this.
const MARGIN_DIVISOR: u64 = 16;
/// An estimate of what a record takes on the disk beside its value.
const RECORD_OVERHEAD_BYTES: u64 = 128;
/// A rewrite of up to this size is always admitted. The size of the memtables limits their sum.
const SMALL_REWRITE_BYTES: u64 = 4 << 10;
/// A smaller record is rewritten with its vote, which spares its commit a reader thread.
const SPLICE_MIN_BYTES: usize = SMALL_REWRITE_BYTES as usize / 2;
/// A change is flushed at once if it frees more than the room, and the margin, divided by this.
const FREED_DIVISOR: u64 = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the caller does with a rewrite that has no room yet.
#[derive(Clone, Copy)]
pub(super) enum IfNoRoom {
    Waits,
    /// Such a rewrite is admitted regardless of others if the log's part of the reserve holds it.
    Fails,
}

/// Tracks whether there is enough free space to accept values. Shared by all threads of a node.
#[derive(Default)]
pub struct DiskReserve {
    reserve: u64,
    volume: Option<Volume>,
    total: AtomicU64,
    low: AtomicBool,
    blocked: AtomicBool,
    /// The free bytes beyond the margin at the last update, and the bytes admitted since.
    room: AtomicU64,
    admitted: AtomicU64,
    /// At the last update: the bytes that fit into both the log and a table, with the help of the
    /// reserve, and the bytes that had yet to be flushed.
    rewrite_room: AtomicU64,
    unflushed: AtomicU64,
    is_room_awaited: AtomicBool,
}

impl DiskReserve {
    /// `reserve` is in bytes. Space counts as sufficient until the first update.
    pub fn new(reserve: u64) -> Self {
        Self { reserve, room: u64::MAX.into(), rewrite_room: u64::MAX.into(), ..Self::default() }
    }

    /// Also counts the disk as full from the moment at which a write draws on `volume`'s reserve.
    #[must_use]
    pub fn on(self, volume: Volume) -> Self {
        Self { volume: Some(volume), ..self }
    }

    pub fn volume(&self) -> Option<&Volume> {
        self.volume.as_ref()
    }

    fn margin(&self) -> u64 {
        self.reserve.min(self.total.load(Relaxed) / MARGIN_DIVISOR)
    }

    /// Records the volume's free space. Once low, it must exceed twice the margin to recover;
    /// otherwise the state would flap with every compaction.
    pub fn update(&self, Space { free, total }: Space) {
        self.total.store(total, Relaxed);
        let margin = self.margin();
        let low = free <= if self.low.load(Relaxed) { 2 * margin } else { margin };
        self.room.store(free.saturating_sub(margin), Relaxed);
        let in_reserve = self.volume.as_ref().map_or(0, Volume::log_bytes_left);
        self.rewrite_room.store(free / 2 + in_reserve, Relaxed);
        self.admitted.store(0, Relaxed);
        if self.low.swap(low, Relaxed) != low {
            match low {
                true => tracing::warn!(
                    free,
                    margin,
                    "the disk is full: this node accepts only deletes, and other nodes store new \
                     values. Free disk space or add nodes"
                ),
                false => tracing::info!(
                    free,
                    "disk space is available again; missed writes will be repaired from other \
                     replicas"
                ),
            }
        }
    }

    /// Records the size of the memtables. Call it right before [`Self::update`].
    pub fn set_unflushed(&self, bytes: u64) {
        self.unflushed.store(bytes, Relaxed);
    }

    /// Whether a rewrite has waited for room, or a flush would free much, since the last call.
    pub fn take_is_room_awaited(&self) -> bool {
        self.is_room_awaited.swap(false, Relaxed)
    }

    /// Records whether the store lacks space, whatever the volume reports.
    pub fn set_blocked(&self, blocked: bool) {
        self.blocked.store(blocked, Relaxed);
    }

    /// Whether the last update may soon be far off.
    pub fn needs_update(&self) -> bool {
        self.admitted.load(Relaxed) > self.room() / 4
            || self.is_room_awaited.load(Relaxed)
            || (self.is_drawn_on() && !self.low.load(Relaxed))
    }

    fn is_drawn_on(&self) -> bool {
        self.volume.as_ref().is_some_and(Volume::is_drawn_on)
    }

    /// Whether the disk counts as full.
    pub fn is_low(&self) -> bool {
        self.low.load(Relaxed) || self.blocked.load(Relaxed) || self.is_drawn_on()
    }

    /// Returns the bytes that were free beyond the margin at the last update.
    pub fn room(&self) -> u64 {
        self.room.load(Relaxed)
    }

    /// Returns the room once all that has been admitted is in the log and in a table.
    pub fn room_left(&self) -> u64 {
        self.room().saturating_sub(2 * self.admitted.load(Relaxed) + self.unflushed.load(Relaxed))
    }

    /// Counts a write that cannot be rejected against the room.
    pub fn count(&self, bytes: usize) {
        self.admitted.fetch_add(bytes as u64, Relaxed);
    }

    /// Returns the bytes that new replicas may take. They leave two more margins to the writes of
    /// clients, so that a disk that was full for a moment recovers. What was admitted since the last
    /// update may be in the log and in a table.
    pub fn room_for_replicas(&self) -> u64 {
        self.room().saturating_sub(2 * (self.margin() + self.admitted.load(Relaxed)))
    }

    /// Returns the volume's size in bytes, once known.
    pub fn total(&self) -> Option<u64> {
        Some(self.total.load(Relaxed)).filter(|total| *total > 0)
    }

    /// Returns the size of the largest rewrite that fits beside the `admitted` bytes.
    fn rewrite_limit(&self, admitted: u64, if_no_room: IfNoRoom) -> u64 {
        let taken = self.unflushed.load(Relaxed).saturating_add(admitted);
        let at_least = match if_no_room {
            IfNoRoom::Waits => 0,
            IfNoRoom::Fails => self.volume.as_ref().map_or(0, Volume::reserved_bytes) / 4,
        };
        self.rewrite_room.load(Relaxed).saturating_sub(taken).max(at_least).max(SMALL_REWRITE_BYTES)
    }

    /// Waits until a rewrite of `bytes` would be admitted. Returns false at the deadline.
    pub(super) async fn wait_for_turn(&self, bytes: u64, deadline: Instant) -> bool {
        let limit = || self.rewrite_limit(self.admitted.load(Relaxed), IfNoRoom::Waits);
        self.wait_until(|| bytes <= limit(), deadline).await
    }

    /// Whether a rewrite of `bytes` fits once the memtables are flushed.
    pub fn can_rewrite(&self, bytes: usize) -> bool {
        bytes as u64 + RECORD_OVERHEAD_BYTES
            <= self.rewrite_room.load(Relaxed).max(SMALL_REWRITE_BYTES)
    }

    /// Has the store flushed until `has_room`. Returns false at the deadline.
    pub async fn wait_until(&self, has_room: impl Fn() -> bool, deadline: Instant) -> bool {
        while Instant::now() < deadline {
            self.is_room_awaited.store(true, Relaxed);
            sleep(POLL_INTERVAL).await;
            if has_room() {
                return true;
            }
        }
        false
    }

    /// Counts a record of `bytes` against the room. If it does not fit, it is rejected unless
    /// `adds_data` returns false and it fits as a rewrite.
    pub fn admit(&self, bytes: usize, adds_data: impl FnOnce() -> bool) -> Result<(), LocalError> {
        self.admit_bytes(bytes, IfNoRoom::Fails, adds_data)
    }

    fn admit_bytes(
        &self,
        bytes: usize,
        if_no_room: IfNoRoom,
        adds_data: impl FnOnce() -> bool,
    ) -> Result<(), LocalError> {
        let bytes = bytes as u64 + RECORD_OVERHEAD_BYTES;
        let admitted = self.admitted.fetch_add(bytes, Relaxed);
        let left = self.room().saturating_sub(admitted);
        // A record is in the log and in a table until its flush ends. A small one may reach into
        // the margin, or the disk would refuse it without ever counting as full.
        let fits = left > 0 && 2 * bytes <= left.saturating_add(self.margin() / 2);
        let error = match fits {
            true => return Ok(()),
            false if adds_data() => LocalError::LowDiskSpace,
            false if bytes <= self.rewrite_limit(admitted, if_no_room) => return Ok(()),
            false => LocalError::NoRoomToRewrite { bytes },
        };
        let _ = self.admitted.try_update(Relaxed, Relaxed, |sum| Some(sum.saturating_sub(bytes)));
        Err(error)
    }

    /// Returns the edit that replaces `old` with `record`, if [`Self::admit`] lets it.
    pub(super) fn admit_record(
        &self,
        (old, record): (OldRecord<'_>, &Record),
        if_no_room: IfNoRoom,
        adds_data: impl Fn() -> bool,
    ) -> Result<Edit<CachedKey>, LocalError> {
        // The edit of a cached collection enters its history, so it is too late to reject it then.
        // Only a plain value that replaces the collection does not.
        if let Some(cached) = old.cached {
            let is_rewritten = cached.collection.is_due_for_rewrite();
            let bytes = if is_rewritten { record.set.stored_bytes() } else { 0 };
            self.admit_bytes(bytes, if_no_room, &adds_data)?;
        }
        let edit = old.replace_with(record);
        if let Edit::Plain(Change::Put(bytes)) = &edit {
            self.admit_bytes(bytes.len(), if_no_room, adds_data)?;
            // The old value keeps its space until this change is flushed.
            let freed =
                old.bytes.map_or(0, |old| Record::stored_bytes(old).saturating_sub(bytes.len()));
            if freed as u64 > self.room().max(self.margin()) / FREED_DIVISOR {
                self.is_room_awaited.store(true, Relaxed);
            }
        }
        Ok(self.counted(edit))
    }

    /// Like [`Self::admit_record`], for a record that has accepted a delete. The edit does not store
    /// the old value again. Needs feature level 10.
    pub(super) fn admit_delete_vote(
        &self,
        (old, record): (OldRecord<'_>, &Record),
    ) -> Result<Edit<CachedKey>, LocalError> {
        if let Some(edit) = old.append_delete_vote(record) {
            return Ok(self.counted(edit));
        }
        let Some(stored) = old.bytes.filter(|bytes| bytes.len() >= SPLICE_MIN_BYTES) else {
            return self.admit_record((old, record), IfNoRoom::Waits, || false);
        };
        let new = collection::encode(record);
        self.admit_bytes(new.len() - shared_end_bytes(stored, &new), IfNoRoom::Waits, || false)?;
        Ok(Edit::Splice(new))
    }

    /// Counts a fragment against the room.
    fn counted(&self, edit: Edit<CachedKey>) -> Edit<CachedKey> {
        if let Edit::Append(bytes, _) = &edit {
            self.count(bytes.len());
        }
        edit
    }

    /// Rejects a value while space is low.
    pub fn check_payload(&self, payload: &Payload) -> Result<(), LocalError> {
        self.check_growth(payload.has_value())
    }

    /// Rejects an operation that adds data while space is low.
    pub fn check_growth(&self, adds_data: bool) -> Result<(), LocalError> {
        match adds_data && self.is_low() {
            true => Err(LocalError::LowDiskSpace),
            false => Ok(()),
        }
    }

    /// Rejects a record from another node that adds data while space is low.
    pub fn check_set(&self, set: &SiblingSet) -> Result<(), LocalError> {
        self.check_growth(self.is_low() && adds_data(set))
    }
}

/// Whether a record has more than tombstones.
pub(super) fn adds_data(set: &SiblingSet) -> bool {
    !set.increments().is_empty()
        || set.siblings().values().any(|sibling| sibling.payload.has_value())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_reserve_refuses_values_while_space_is_low() {
        let reserve = DiskReserve::new(100);
        let is_low_at = |free, total| {
            reserve.update(Space { free, total });
            reserve.is_low()
        };
        assert!(!is_low_at(101, 10_000) && is_low_at(100, 10_000));
        assert!(is_low_at(200, 10_000), "writes resume only above twice the margin");
        assert!(!is_low_at(201, 10_000));
        // A small volume has a smaller margin.
        assert!(!is_low_at(11, 160) && is_low_at(10, 160) && !is_low_at(21, 160));
        let value = Payload::Value { bytes: "v".into(), content_type: None };
        assert!(reserve.check_payload(&value).is_ok());
        reserve.update(Space { free: 0, total: 160 });
        assert!(matches!(reserve.check_payload(&value), Err(LocalError::LowDiskSpace)));
        assert!(reserve.check_payload(&Payload::Tombstone).is_ok());
        assert_eq!(reserve.total(), Some(160));
    }

    #[test]
    fn writes_between_two_updates_stop_at_the_margin() {
        let reserve = DiskReserve::new(10_000);
        reserve.update(Space { free: 50_000, total: 1 << 20 });
        assert!(reserve.admit(30_000, || true).is_err(), "its flush would not fit");
        assert!(!reserve.needs_update());
        let admitted = (0..100).filter(|_| reserve.admit(872, || true).is_ok()).count();
        assert_eq!(admitted, 40);
        assert!(reserve.needs_update() && reserve.admit(872, || false).is_ok());
    }

    #[test]
    fn disk_reserve_of_zero_refuses_only_when_full() {
        let reserve = DiskReserve::new(0);
        reserve.update(Space { free: 1, total: 10 });
        assert!(!reserve.is_low());
        reserve.update(Space { free: 0, total: 10 });
        assert!(reserve.is_low());
    }
}
