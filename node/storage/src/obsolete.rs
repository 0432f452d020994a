//! Gives the room of obsolete tables back as it is needed, not all at once when a merge ends.
//!
//! The inputs of a merge are hundreds of MiB on the device and in the page cache. Freed together they are a burst of discards,
//! and a virtual machine that reports free memory to its host may stall its disk meanwhile: syncs of the log wait behind both.
//! So they lose their names at once, and then a piece for each piece that flushes and merges write, which takes over its memory;
//! besides that a piece every [`INTERVAL_MS`]. What has no name is freed when the process ends, however it ends.
//!
//! Freeing at a fixed high rate (45 MiB/s) was rejected: it only replaced a few long stalls with one of about 50
//! ms every two seconds.

use crate::disk::{Disk, PIECE_BYTES, Unlinked};
use crate::locks::lock;
use crate::stats::Count;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// Between two pieces that are freed although nothing is written.
pub(crate) const INTERVAL_MS: u64 = 250;
/// The most that waits to be freed.
const WAITING_MAX: u64 = 512 << 20;
/// And at most this part of what is free on the volume: one that is nearly full gets its room at once.
const PART_OF_FREE: u64 = 8;

/// The obsolete tables of a store that still take room.
pub(crate) struct ObsoleteTables {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Oldest first. Held over calls of the disk, so only background lanes take it.
    waiting: Mutex<VecDeque<Box<dyn Unlinked>>>,
    bytes: Count,
    /// When [`ObsoleteTables::step`] is due; `u64::MAX` from then until it has run.
    due_ms: AtomicU64,
}

impl ObsoleteTables {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        let (waiting, bytes, due_ms) = Default::default();
        Self { disk, dir, waiting, bytes, due_ms }
    }

    /// Bytes that wait to be freed.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// Takes a table's name. If that fails the file is an orphan, which the next start removes.
    pub(crate) fn remove(&self, path: &Path) {
        let file = self.disk.unlink(path).ok().flatten();
        if let Some(file) = file.filter(|file| file.bytes() > PIECE_BYTES) {
            self.bytes.add(file.bytes());
            lock(&self.waiting).push_back(file);
            self.free_excess();
        }
    }

    /// Frees a piece; `false` if none waits.
    pub(crate) fn free_piece(&self) -> bool {
        let mut waiting = lock(&self.waiting);
        let Some(file) = waiting.front_mut() else { return false };
        let before = file.bytes();
        if file.free_piece() {
            self.bytes.sub(before - file.bytes());
        } else {
            waiting.pop_front();
            self.bytes.sub(before);
        }
        true
    }

    pub(crate) fn free_all(&self) {
        while self.free_piece() {}
    }

    fn free_excess(&self) {
        let free = self.disk.space(&self.dir).map_or(0, |space| space.free);
        while self.bytes() > WAITING_MAX.min(free / PART_OF_FREE) && self.free_piece() {}
    }

    /// Whether the caller is to have [`ObsoleteTables::step`] run. Does not wait.
    pub(crate) fn claim_step(&self, now_ms: u64) -> bool {
        let claim = |due_ms| (due_ms <= now_ms).then_some(u64::MAX);
        self.bytes() > 0 && self.due_ms.fetch_update(Relaxed, Relaxed, claim).is_ok()
    }

    /// Frees a piece, and whatever the volume can no longer spare.
    pub(crate) fn step(&self, now_ms: u64) {
        self.free_piece();
        self.free_excess();
        self.due_ms.store(now_ms.saturating_add(INTERVAL_MS), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealDisk;

    #[test]
    fn no_more_than_the_bound_waits_however_large_the_volume() {
        let home = tempfile::tempdir().unwrap();
        let obsolete = ObsoleteTables::new(Arc::new(RealDisk), home.path().into());
        for name in ["1.table", "2.table"] {
            let path = home.path().join(name);
            // Sparse: it takes no room.
            std::fs::File::create(&path).unwrap().set_len(WAITING_MAX * 3 / 4).unwrap();
            obsolete.remove(&path);
        }
        assert!((1..=WAITING_MAX).contains(&obsolete.bytes()), "{}", obsolete.bytes());
    }
}
