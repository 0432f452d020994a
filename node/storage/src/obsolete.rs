//! Frees the space of obsolete tables gradually, instead of all at once when a compaction ends.
//!
//! A compaction's inputs take hundreds of MiB on the device and in the page cache. Freeing them
//! together causes a burst of discards, and a virtual machine that reports free memory to its host
//! may stall its disk meanwhile. Both delay log syncs.
//!
//! The files are therefore unlinked immediately, but truncated a chunk at a time. One chunk is
//! freed for each chunk that a flush or compaction writes, so that the write reuses the freed page
//! cache, and one more every [`INTERVAL_MS`]. If the process exits, the operating system frees the
//! rest. A fixed high rate (45 MiB/s) only replaced a few long stalls with one of about 50 ms every
//! two seconds.

use crate::disk::{Disk, PIECE_BYTES, Unlinked};
use crate::locks::lock;
use crate::stats::Counter;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// The interval at which a chunk is freed even without writes.
pub(crate) const INTERVAL_MS: u64 = 250;
/// The maximum number of bytes waiting to be freed.
const MAX_PENDING_BYTES: u64 = 512 << 20;
/// Pending bytes are also limited to the free space divided by this, so a nearly full volume gets
/// its space back immediately.
const FREE_SPACE_DIVISOR: u64 = 8;

pub(crate) struct ObsoleteTables {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Oldest first. The lock is held across disk calls, so only background lanes may take it.
    pending: Mutex<VecDeque<Box<dyn Unlinked>>>,
    bytes: Counter,
    /// When [`ObsoleteTables::step`] is next due, or `u64::MAX` while a call is scheduled.
    due_ms: AtomicU64,
}

impl ObsoleteTables {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        let (pending, bytes, due_ms) = Default::default();
        Self { disk, dir, pending, bytes, due_ms }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// Unlinks a table. If that fails, the next startup removes the orphaned file.
    pub(crate) fn remove(&self, path: &Path) {
        let file = self.disk.unlink(path).ok().flatten();
        if let Some(file) = file.filter(|file| file.bytes() > PIECE_BYTES) {
            self.bytes.add(file.bytes());
            lock(&self.pending).push_back(file);
            self.free_excess();
        }
    }

    /// Frees one chunk. Returns `false` if nothing is pending.
    pub(crate) fn free_chunk(&self) -> bool {
        let mut pending = lock(&self.pending);
        let Some(file) = pending.front_mut() else { return false };
        let before = file.bytes();
        if file.free_piece() {
            self.bytes.sub(before - file.bytes());
        } else {
            pending.pop_front();
            self.bytes.sub(before);
        }
        true
    }

    pub(crate) fn free_all(&self) {
        while self.free_chunk() {}
    }

    fn free_excess(&self) {
        let free = self.disk.space(&self.dir).map_or(0, |space| space.free);
        while self.bytes() > MAX_PENDING_BYTES.min(free / FREE_SPACE_DIVISOR) && self.free_chunk() {
        }
    }

    /// Returns whether the caller must schedule [`ObsoleteTables::step`]. Does not block.
    pub(crate) fn claim_step(&self, now_ms: u64) -> bool {
        let claim = |due_ms| (due_ms <= now_ms).then_some(u64::MAX);
        self.bytes() > 0 && self.due_ms.try_update(Relaxed, Relaxed, claim).is_ok()
    }

    /// Frees one chunk, and any pending bytes over the limits.
    pub(crate) fn step(&self, now_ms: u64) {
        self.free_chunk();
        self.free_excess();
        self.due_ms.store(now_ms.saturating_add(INTERVAL_MS), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealDisk;

    #[test]
    fn pending_bytes_are_capped_on_large_volumes() {
        let temp_dir = tempfile::tempdir().unwrap();
        let obsolete = ObsoleteTables::new(Arc::new(RealDisk), temp_dir.path().into());
        for name in ["1.table", "2.table"] {
            let path = temp_dir.path().join(name);
            // A sparse file, which takes no space.
            std::fs::File::create(&path).unwrap().set_len(MAX_PENDING_BYTES * 3 / 4).unwrap();
            obsolete.remove(&path);
        }
        assert!((1..=MAX_PENDING_BYTES).contains(&obsolete.bytes()), "{}", obsolete.bytes());
    }
}
