//! Disk space reserve: values are refused when space is low, so that deletes, compactions and
//! consensus votes continue.
//!
//! On a completely full disk a store cannot even free the space of deleted data, so part of the
//! volume is reserved (`storage.reserve`). Within the reserve this node accepts only tombstones,
//! other owners coordinate its requests, and missed writes are repaired once space is available.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use kvasir_core::version::{Payload, SiblingSet};
use kvasir_storage::Space;

use super::error::LocalError;

/// The largest part of a volume that is kept: one of so many.
const PARTS: u64 = 16;

/// Whether values are taken. Shared by all threads of a node.
#[derive(Debug)]
pub struct Room {
    reserve: u64,
    total: AtomicU64,
    short: AtomicBool,
}

impl Room {
    /// Enough, until it is looked at. `reserve` is what is kept, in bytes.
    pub fn new(reserve: u64) -> Self {
        Self { reserve, total: AtomicU64::new(0), short: AtomicBool::new(false) }
    }

    /// Takes note of the volume. Once there was little, there must be twice as much as is kept: else it would change
    /// with every merge.
    pub fn look(&self, Space { free, total }: Space) {
        let reserve = self.reserve.min(total / PARTS);
        let enough = if self.is_short() { 2 * reserve } else { reserve };
        let short = free <= enough;
        self.total.store(total, Relaxed);
        if self.short.swap(short, Relaxed) != short {
            match short {
                true => tracing::warn!(
                    free,
                    reserve,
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

    /// Whether values are refused.
    pub fn is_short(&self) -> bool {
        self.short.load(Relaxed)
    }

    /// Bytes of the volume, once known.
    pub fn total(&self) -> Option<u64> {
        Some(self.total.load(Relaxed)).filter(|total| *total > 0)
    }

    /// Refuses a value while there is little room.
    ///
    /// # Errors
    /// [`LocalError::NoRoom`].
    pub fn for_payload(&self, payload: &Payload) -> Result<(), LocalError> {
        self.for_more(payload.value().is_some())
    }

    /// The same for whatever adds something.
    ///
    /// # Errors
    /// [`LocalError::NoRoom`].
    pub fn for_more(&self, adds: bool) -> Result<(), LocalError> {
        match adds && self.is_short() {
            true => Err(LocalError::NoRoom),
            false => Ok(()),
        }
    }

    /// The same for what comes from other nodes.
    ///
    /// # Errors
    /// [`LocalError::NoRoom`].
    pub fn for_set(&self, set: &SiblingSet) -> Result<(), LocalError> {
        self.for_more(!set.counts().is_empty())?;
        set.siblings().values().try_for_each(|sibling| self.for_payload(&sibling.payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_refused_while_there_is_little_room() {
        let room = Room::new(100);
        let look = |free, total| {
            room.look(Space { free, total });
            room.is_short()
        };
        assert!(!look(101, 10_000) && look(100, 10_000));
        assert!(look(200, 10_000), "twice as much is needed to go on");
        assert!(!look(201, 10_000));
        // Of a small volume less is kept.
        assert!(!look(11, 160) && look(10, 160) && !look(21, 160));
        let value = Payload::Value { bytes: "v".into(), content_type: None };
        assert!(room.for_payload(&value).is_ok());
        room.look(Space { free: 0, total: 160 });
        assert!(matches!(room.for_payload(&value), Err(LocalError::NoRoom)));
        assert!(room.for_payload(&Payload::Tombstone).is_ok());
        assert_eq!(room.total(), Some(160));
    }

    #[test]
    fn without_a_reserve_only_a_full_disk_is_one() {
        let room = Room::new(0);
        room.look(Space { free: 1, total: 10 });
        assert!(!room.is_short());
        room.look(Space { free: 0, total: 10 });
        assert!(room.is_short());
    }
}
