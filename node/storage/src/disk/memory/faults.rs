//! Fault injection and call counting for the simulated disk.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The smallest unit that can become unreadable.
const SECTOR_BYTES: u64 = 4096;

/// The kinds of disk call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// Open for reading.
    Open,
    /// Create a file.
    Create,
    /// Append to a file.
    Append,
    /// Sync a file.
    Sync,
    /// Truncate a file.
    Truncate,
    /// Reserve space.
    Reserve,
    /// Write zeros ahead.
    Fill,
    /// Positioned read.
    Read,
    /// List a directory.
    List,
    /// Remove a name.
    Remove,
    /// Rename (the path is the target).
    Rename,
    /// Create a hard link (the path is the new name).
    Link,
    /// Sync a directory.
    SyncDir,
    /// Create a directory.
    CreateDir,
    /// Take the lock.
    Lock,
    /// Query free space.
    FreeBytes,
}

impl Op {
    fn is_write(self) -> bool {
        !matches!(self, Op::Open | Op::Read | Op::List | Op::Lock | Op::FreeBytes)
    }
}

/// An injected failure. Calls of `op` whose path contains `path` are counted from 1, and calls
/// `first..=last` fail with `error`.
#[derive(Debug, Clone)]
pub struct Fault {
    /// The kind of call; any if `None`.
    pub op: Option<Op>,
    /// A substring of the path. Empty matches any path.
    pub path: String,
    /// The first matching call that fails, from 1.
    pub first: u64,
    /// The last matching call that fails; `u64::MAX` for a permanent failure.
    pub last: u64,
    pub error: io::ErrorKind,
    matched: u64,
}

impl Fault {
    /// The `nth` matching call fails, once.
    pub fn once(op: Option<Op>, path: &str, nth: u64, error: io::ErrorKind) -> Self {
        Self { op, path: path.to_string(), first: nth, last: nth, error, matched: 0 }
    }

    /// The `nth` matching call and all after it fail.
    pub fn from(op: Option<Op>, path: &str, nth: u64, error: io::ErrorKind) -> Self {
        Self { last: u64::MAX, ..Self::once(op, path, nth, error) }
    }
}

#[derive(Default)]
pub(super) struct Faults {
    pub(super) planned: Vec<Fault>,
    /// Unreadable sectors, as file and sector number.
    bad_sectors: Vec<(PathBuf, u64)>,
    pub(super) capacity: Option<u64>,
    pub(super) read_only: bool,
    pub(super) skip_sync: Option<String>,
    pub(super) stop_at: Option<u64>,
    pub(super) dead: bool,
    counts: BTreeMap<Op, u64>,
    total: u64,
}

impl Faults {
    pub(super) fn calls(&self, op: Op) -> u64 {
        self.counts.get(&op).copied().unwrap_or(0)
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn add_bad_sector(&mut self, path: &Path, offset: u64) {
        self.bad_sectors.push((path.into(), offset / SECTOR_BYTES));
    }

    pub(super) fn hits_bad_sector(&self, path: &Path, offset: u64, length: usize) -> bool {
        let sectors = offset / SECTOR_BYTES..(offset + length as u64).div_ceil(SECTOR_BYTES);
        self.bad_sectors.iter().any(|(bad, sector)| bad == path && sectors.contains(sector))
    }

    pub(super) fn heal(&mut self) {
        self.planned.clear();
        self.bad_sectors.clear();
        self.capacity = None;
        self.read_only = false;
    }

    pub(super) fn skips_sync(&self, path: &Path) -> bool {
        self.skip_sync.as_deref().is_some_and(|suffix| path.to_string_lossy().ends_with(suffix))
    }

    /// Counts a call and decides whether it fails. A call that fails changes nothing.
    pub(super) fn check(&mut self, op: Op, path: &Path) -> io::Result<()> {
        self.total += 1;
        *self.counts.entry(op).or_insert(0) += 1;
        if self.stop_at.is_some_and(|stop| self.total > stop) {
            self.dead = true;
        }
        if self.dead {
            return Err(io::Error::other("the power is gone"));
        }
        if self.read_only && op.is_write() {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        let path = path.to_string_lossy();
        for fault in &mut self.planned {
            if fault.op.is_none_or(|kind| kind == op) && path.contains(&fault.path) {
                fault.matched += 1;
                if (fault.first..=fault.last).contains(&fault.matched) {
                    return Err(fault.error.into());
                }
            }
        }
        Ok(())
    }
}
