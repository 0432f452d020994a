//! Disk space reserve: values are refused when space is low, so that deletes, compactions and
//! consensus votes continue.
//!
//! On a completely full disk a store cannot even free the space of deleted data, so part of the
//! volume is reserved (`storage.reserve`). Once only the reserve is left, this node accepts only
//! tombstones and forwards its clients' requests to other owners. The writes that it misses are
//! repaired once space is available.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use kvasir_core::version::{Payload, SiblingSet};
use kvasir_storage::Space;

use super::error::LocalError;

/// The reserve is at most the volume's size divided by this.
const RESERVE_DIVISOR: u64 = 16;

/// Tracks whether there is enough free space to accept values. Shared by all threads of a node.
#[derive(Debug)]
pub struct DiskReserve {
    reserve: u64,
    total: AtomicU64,
    low: AtomicBool,
}

impl DiskReserve {
    /// `reserve` is in bytes. Space counts as sufficient until the first update.
    pub fn new(reserve: u64) -> Self {
        Self { reserve, total: AtomicU64::new(0), low: AtomicBool::new(false) }
    }

    /// Records the volume's free space. Once low, it must exceed twice the reserve to recover;
    /// otherwise the state would flap with every compaction.
    pub fn update(&self, Space { free, total }: Space) {
        let reserve = self.reserve.min(total / RESERVE_DIVISOR);
        let threshold = if self.is_low() { 2 * reserve } else { reserve };
        let low = free <= threshold;
        self.total.store(total, Relaxed);
        if self.low.swap(low, Relaxed) != low {
            match low {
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

    pub fn is_low(&self) -> bool {
        self.low.load(Relaxed)
    }

    /// Returns the volume's size in bytes, once known.
    pub fn total(&self) -> Option<u64> {
        Some(self.total.load(Relaxed)).filter(|total| *total > 0)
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
        if !self.is_low() {
            return Ok(());
        }
        self.check_growth(!set.increments().is_empty())?;
        set.siblings().values().try_for_each(|sibling| self.check_payload(&sibling.payload))
    }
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
        assert!(is_low_at(200, 10_000), "writes resume only above twice the reserve");
        assert!(!is_low_at(201, 10_000));
        // A small volume has a smaller reserve.
        assert!(!is_low_at(11, 160) && is_low_at(10, 160) && !is_low_at(21, 160));
        let value = Payload::Value { bytes: "v".into(), content_type: None };
        assert!(reserve.check_payload(&value).is_ok());
        reserve.update(Space { free: 0, total: 160 });
        assert!(matches!(reserve.check_payload(&value), Err(LocalError::LowDiskSpace)));
        assert!(reserve.check_payload(&Payload::Tombstone).is_ok());
        assert_eq!(reserve.total(), Some(160));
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
