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

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use kvasir_core::version::{Payload, Record, SiblingSet};
use kvasir_storage::{Change, Edit, Space, Volume};

use super::cached::{CachedKey, OldRecord};
use super::error::LocalError;

/// The margin is at most the volume's size divided by this.
const MARGIN_DIVISOR: u64 = 16;
/// An estimate of what a record takes on the disk beside its value.
const RECORD_OVERHEAD_BYTES: u64 = 128;

/// Tracks whether there is enough free space to accept values. Shared by all threads of a node.
pub struct DiskReserve {
    reserve: u64,
    volume: Option<Volume>,
    total: AtomicU64,
    low: AtomicBool,
    blocked: AtomicBool,
    /// The free bytes beyond the margin at the last update, and the bytes admitted since.
    room: AtomicU64,
    admitted: AtomicU64,
}

impl DiskReserve {
    /// `reserve` is in bytes. Space counts as sufficient until the first update.
    pub fn new(reserve: u64) -> Self {
        let (total, low, blocked, admitted) = Default::default();
        Self { reserve, volume: None, total, low, blocked, room: u64::MAX.into(), admitted }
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

    /// Records whether the store lacks space, whatever the volume reports.
    pub fn set_blocked(&self, blocked: bool) {
        self.blocked.store(blocked, Relaxed);
    }

    /// Whether the last update may soon be far off.
    pub fn needs_update(&self) -> bool {
        self.admitted.load(Relaxed) > self.room() / 4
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

    /// Counts a record of `bytes` against the room. If it does not fit, it is rejected unless
    /// `adds_data` returns false.
    pub fn admit(&self, bytes: usize, adds_data: impl FnOnce() -> bool) -> Result<(), LocalError> {
        let bytes = bytes as u64 + RECORD_OVERHEAD_BYTES;
        let left = self.room().saturating_sub(self.admitted.fetch_add(bytes, Relaxed));
        // A record is in the log and in a table until its flush ends. A small one may reach into
        // the margin, or the disk would refuse it without ever counting as full.
        let fits = left > 0 && 2 * bytes <= left.saturating_add(self.margin() / 2);
        if fits || !adds_data() {
            return Ok(());
        }
        let _ = self.admitted.try_update(Relaxed, Relaxed, |sum| Some(sum.saturating_sub(bytes)));
        Err(LocalError::LowDiskSpace)
    }

    /// Returns the edit that replaces `old` with `record`, if [`Self::admit`] lets it.
    pub(super) fn admit_record(
        &self,
        (old, record): (OldRecord<'_>, &Record),
        adds_data: impl Fn() -> bool,
    ) -> Result<Edit<CachedKey>, LocalError> {
        // The edit of a cached collection enters its history, so it is too late to reject it then.
        let is_cached = old.cached.is_some();
        if is_cached {
            self.admit(0, &adds_data)?;
        }
        let edit = old.replace_with(record);
        let bytes = match &edit {
            Edit::Plain(Change::Put(bytes)) | Edit::Put(bytes, _) | Edit::Append(bytes, _) => {
                bytes.len()
            }
            Edit::Plain(Change::Keep | Change::Erase) => 0,
        };
        self.admit(bytes, || !is_cached && adds_data()).map(|()| edit)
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
