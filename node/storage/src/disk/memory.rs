//! An in-memory disk that misbehaves in every way a real one may. Unsynced data can be lost, partly
//! kept or torn; unsynced directory changes can be lost or reordered; calls fail, bits flip and
//! space runs out. It is deterministic: the same calls and seed give the same bytes.
//!
//! The durability model:
//!
//! - A file has its current bytes, the length covered by its last sync, and the previous content of
//!   synced ranges that were overwritten since. Only the zeros of [`AppendFile::fill`] are ever
//!   overwritten.
//! - After an injected sync failure the unsynced data stays readable, but never becomes durable.
//! - A directory has its current entries, its durable entries, and the operations between the two.
//!
//! [`MemoryDisk::image`] returns a new disk with the state after a crash at this point. The
//! original keeps working, unless [`MemoryDisk::crash`] was used.

mod crash;
mod faults;
mod tree;

pub use crash::Crash;
#[cfg(test)]
pub(crate) use crash::Rng;
pub use faults::{Fault, Op};

use super::{AppendFile, DirLock, Disk, RandomRead, Space, Unlinked, last_chunk_offset};
use crate::maintenance::Lane;
use faults::Faults;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tree::Tree;

/// A shared handle of one simulated disk. Clones are the same disk.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    tree: Tree,
    faults: Faults,
    locks: BTreeMap<std::path::PathBuf, ()>,
    latency_ms: BTreeMap<Lane, u64>,
    warm_page_cache: bool,
}

impl Inner {
    /// Returns how many bytes can be written to a file at `offset` before the disk is full.
    fn space_from(&self, id: u64, offset: usize) -> usize {
        let overwritable = self.tree.file(id).bytes.len().saturating_sub(offset);
        self.faults.capacity.map_or(usize::MAX, |capacity| {
            overwritable.saturating_add(capacity.saturating_sub(self.tree.used()) as usize)
        })
    }
}

impl MemoryDisk {
    /// An empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the disk as it would be after a crash at this point, without faults or locks. Does
    /// not change this disk.
    pub fn image(&self, crash: Crash, seed: u64) -> MemoryDisk {
        let tree = self.inner().tree.after_crash(crash, seed);
        Self { inner: Arc::new(Mutex::new(Inner { tree, ..Inner::default() })) }
    }

    /// Like [`MemoryDisk::image`], but also makes every later call to this disk fail, so that work
    /// left over from before the crash has no effect.
    pub fn crash(&self, crash: Crash, seed: u64) -> MemoryDisk {
        let image = self.image(crash, seed);
        self.inner().faults.dead = true;
        image
    }

    /// Simulates a power loss: every call after the next `calls` fails.
    pub fn stop_after(&self, calls: u64) {
        let mut inner = self.inner();
        inner.faults.stop_at = Some(inner.faults.total() + calls);
    }

    /// Adds a fault; several may be active.
    pub fn fail(&self, fault: Fault) {
        self.inner().faults.planned.push(fault);
    }

    /// Makes the sector that contains `offset` unreadable. The rest of the file stays readable.
    pub fn spoil(&self, path: &Path, offset: u64) {
        self.inner().faults.add_bad_sector(path, offset);
    }

    /// Clears all injected faults and bad sectors, the capacity limit and read-only mode.
    pub fn heal(&self) {
        self.inner().faults.heal();
    }

    /// Limits the total size of all files. An append beyond the limit writes as much as fits and
    /// fails with `StorageFull`. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.inner().faults.capacity = bytes;
    }

    /// Leaves no byte free, as if another program had taken the rest. Space that is freed later can
    /// be used again.
    pub fn use_up_space(&self) {
        let mut inner = self.inner();
        inner.faults.capacity = Some(inner.tree.used());
    }

    /// Refuses every change with `ReadOnlyFilesystem`.
    pub fn set_read_only(&self, on: bool) {
        self.inner().faults.read_only = on;
    }

    /// Injects a bug: syncs of files and directories whose path ends with `end` do nothing but
    /// report success. An empty `end` matches every path.
    pub fn skip_sync(&self, end: Option<&str>) {
        self.inner().faults.skip_sync = end.map(str::to_string);
    }

    /// Sets how long a job of `lane` takes on this disk, in virtual milliseconds.
    pub fn set_latency_ms(&self, lane: Lane, ms: u64) {
        self.inner().latency_ms.insert(lane, ms);
    }

    /// Returns the latency set by [`MemoryDisk::set_latency_ms`], or 0. The simulation delays each
    /// maintenance job by this amount.
    pub fn latency_ms(&self, lane: Lane) -> u64 {
        self.inner().latency_ms.get(&lane).copied().unwrap_or(0)
    }

    /// Sets whether non-blocking reads succeed, as if everything were in the page cache. Off by
    /// default, so that simulations exercise the reader threads.
    pub fn set_warm_page_cache(&self, on: bool) {
        self.inner().warm_page_cache = on;
    }

    /// Flips one bit of a stored byte. Returns `false` if the file does not exist or is too short.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> bool {
        self.inner().tree.flip_bit(path, offset, bit)
    }

    /// Calls of one kind made so far.
    pub fn calls(&self, op: Op) -> u64 {
        self.inner().faults.calls(op)
    }

    /// Calls of all kinds made so far, those that failed included.
    pub fn total_calls(&self) -> u64 {
        self.inner().faults.total()
    }

    /// Returns a file's current content, including unsynced data.
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        let inner = self.inner();
        let id = inner.tree.id(path).ok()?;
        Some(inner.tree.file(id).bytes.clone())
    }

    /// Durably replaces a file's content, for tests that corrupt files.
    pub fn plant(&self, path: &Path, bytes: &[u8]) {
        self.inner().tree.plant(path, bytes);
    }

    /// Paths of all files, sorted.
    pub fn paths(&self) -> Vec<std::path::PathBuf> {
        self.inner().tree.paths()
    }
}

impl Disk for MemoryDisk {
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn RandomRead>> {
        let mut inner = self.inner();
        inner.faults.check(Op::Open, path)?;
        let id = inner.tree.open(path)?;
        let length = inner.tree.file(id).len();
        Ok(Arc::new(Handle { disk: self.clone(), id, path: path.into(), length, end: 0 }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn AppendFile>> {
        let mut inner = self.inner();
        inner.faults.check(Op::Create, path)?;
        let id = inner.tree.create(path)?;
        Ok(Box::new(Handle { disk: self.clone(), id, path: path.into(), length: 0, end: 0 }))
    }

    fn truncate(&self, path: &Path, length: u64) -> io::Result<()> {
        let mut inner = self.inner();
        inner.faults.check(Op::Truncate, path)?;
        let id = inner.tree.id(path)?;
        let skip = inner.faults.skips_sync(path);
        inner.tree.cut(id, length, !skip);
        Ok(())
    }

    fn allocate(&self, path: &Path, length: u64) -> io::Result<()> {
        let mut inner = self.inner();
        inner.faults.check(Op::Reserve, path)?;
        let id = inner.tree.id(path)?;
        let bytes = length.saturating_sub(inner.tree.file(id).len());
        if (inner.space_from(id, usize::MAX) as u64) < bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        inner.tree.allocate(id, bytes);
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut inner = self.inner();
        inner.faults.check(Op::List, dir)?;
        inner.tree.list(dir)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.faults.check(Op::Remove, path)?;
        inner.tree.remove(path)
    }

    fn unlink(&self, path: &Path) -> io::Result<Option<Box<dyn Unlinked>>> {
        let mut inner = self.inner();
        inner.faults.check(Op::Remove, path)?;
        Ok(inner.tree.unlink(path)?.map(|bytes| Box::new(UnlinkedFile(bytes)) as _))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.faults.check(Op::Rename, to)?;
        inner.tree.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.faults.check(Op::Link, to)?;
        inner.tree.link(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.faults.check(Op::SyncDir, dir)?;
        if !inner.faults.skips_sync(dir) {
            inner.tree.sync_dir(dir)?;
        }
        Ok(())
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let mut inner = self.inner();
        inner.faults.check(Op::CreateDir, dir)?;
        inner.tree.create_dir(dir);
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut inner = self.inner();
        inner.faults.check(Op::Lock, path)?;
        if inner.locks.insert(path.into(), ()).is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(LockGuard { disk: self.clone(), path: path.into() }))
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let mut inner = self.inner();
        inner.faults.check(Op::FreeBytes, dir)?;
        let used = inner.tree.used();
        let total = inner.faults.capacity.unwrap_or(1 << 40);
        Ok(Space { free: total.saturating_sub(used), total })
    }
}

/// Tracks only the length of an unlinked file. Its space counts as free immediately.
struct UnlinkedFile(u64);

impl Unlinked for UnlinkedFile {
    fn bytes(&self) -> u64 {
        self.0
    }

    fn free_piece(&mut self) -> bool {
        last_chunk_offset(self.0).map(|left| self.0 = left).is_some()
    }

    fn free_now(&mut self, bytes: u64) -> bool {
        let left = self.0.saturating_sub(bytes);
        std::mem::replace(&mut self.0, left) > left
    }
}

struct LockGuard {
    disk: MemoryDisk,
    path: std::path::PathBuf,
}

impl DirLock for LockGuard {}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.disk.inner().locks.remove(&self.path);
    }
}

/// An open file, for reading or for appending; keeps the file alive after its name is gone.
struct Handle {
    disk: MemoryDisk,
    id: u64,
    path: std::path::PathBuf,
    length: u64,
    /// The append position.
    end: usize,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.disk.inner().tree.close(self.id);
    }
}

impl RandomRead for Handle {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.faults.check(Op::Read, &self.path)?;
        if inner.faults.hits_bad_sector(&self.path, offset, buf.len()) {
            return Err(io::Error::other("a bad sector"));
        }
        inner.tree.file(self.id).read(offset, buf)
    }

    fn try_read_cached(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let mut inner = self.disk.inner();
        if !inner.warm_page_cache || inner.faults.hits_bad_sector(&self.path, offset, buf.len()) {
            return Ok(false);
        }
        inner.faults.check(Op::Read, &self.path)?;
        inner.tree.file(self.id).read(offset, buf).map(|()| true)
    }

    fn len(&self) -> u64 {
        self.length
    }
}

impl AppendFile for Handle {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.faults.check(Op::Append, &self.path)?;
        let writable = bytes.len().min(inner.space_from(self.id, self.end));
        inner.tree.write(self.id, self.end, &bytes[..writable]);
        if writable < bytes.len() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.end += bytes.len();
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut inner = self.disk.inner();
        if let Err(error) = inner.faults.check(Op::Sync, &self.path) {
            if !inner.faults.dead {
                inner.tree.forget_unsynced(self.id);
            }
            return Err(error);
        }
        if !inner.faults.skips_sync(&self.path) {
            inner.tree.sync(self.id);
        }
        Ok(())
    }

    fn cut(&mut self, length: u64) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.faults.check(Op::Truncate, &self.path)?;
        inner.tree.cut(self.id, length, false);
        self.end = length as usize;
        Ok(())
    }

    fn fill(&mut self, bytes: u64) -> io::Result<()> {
        let mut inner = self.disk.inner();
        inner.faults.check(Op::Fill, &self.path)?;
        if inner.space_from(self.id, self.end) < bytes as usize {
            return Err(io::ErrorKind::StorageFull.into());
        }
        inner.tree.fill(self.id, self.end + bytes as usize);
        Ok(())
    }

    fn reserve(&mut self, _bytes: u64) -> io::Result<()> {
        self.disk.inner().faults.check(Op::Reserve, &self.path)
    }
}

#[cfg(test)]
mod tests;
