//! Salvages a store that fails to open because of a corrupt commit log or unreadable tables.
//!
//! A separate command runs this once, while the store is offline. Corrupt files are hard-linked
//! into `quarantine/`. Every valid log record is kept, even after the corruption, unless it patches
//! a missing value.
//!
//! Unless the caller accepts the loss, possibly missing data is marked as lost: the range of each
//! unreadable table, and the entire key space up to the last missing sequence number, since the
//! keys of missing records are unknown. Reads there fail until the range is dropped and refilled
//! from other replicas, so this replica never serves a stale value as the newest.
//!
//! The observer's state may include changes that are gone, so it is replaced by an empty one, which
//! signals the observer to rebuild it.
//!
//! The steps are to quarantine the files, mark the loss in the manifest, flush, and only then
//! remove the log segments. A crash at any point leaves a store that either still fails to open or
//! is salvaged, and it is safe to run again.

use super::engine::Engine;
use super::quarantine::{QUARANTINE_DIR, key_after};
use super::recovery;
use crate::change::Change;
use crate::decoded::Edit;
use crate::disk::Disk;
use crate::durability::Durability;
use crate::error::{Damage, IoFailure, SalvageError, WriteError};
use crate::key::TableKey;
use crate::locks::lock;
use crate::maintenance::Manual;
use crate::manifest::{self, TableEntry};
use crate::memtable::FrozenMemtable;
use crate::meta;
use crate::observer::NoObserver;
use crate::options::StoreOptions;
use crate::spans::Spans;
use crate::table::ReadMode;
use crate::version::Version;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

/// A report of a salvage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// All corruption found. Empty if the store was intact.
    pub damages: Vec<Damage>,
    /// The quarantine paths of the corrupt files.
    pub set_aside: Vec<PathBuf>,
    /// Number of log records recovered.
    pub records: u64,
    /// Number of log records that may be missing, according to the sequence numbers.
    pub missing: u64,
    /// Number of key ranges marked as lost afterwards.
    pub lost_ranges: u64,
    /// Number of key ranges that were marked as lost before, and whose loss was accepted.
    pub accepted_ranges: u64,
}

/// The corruption that recovery skipped in salvage mode, for the caller to handle.
#[derive(Debug, Default)]
pub(crate) struct SalvageFindings {
    pub(crate) damages: Vec<Damage>,
    /// Tables that failed to open.
    pub(crate) tables: Vec<TableEntry>,
    /// The last sequence number missing from the log, or 0 if none is.
    pub(crate) missing_to: u64,
    pub(crate) missing: u64,
}

/// Salvages the store in `dir`. With `accept_loss`, marks nothing as lost and clears earlier marks;
/// use it only if no replica can fill the gap.
pub fn salvage(
    dir: &Path,
    disk: Arc<dyn Disk>,
    accept_loss: bool,
) -> Result<Salvaged, SalvageError> {
    let (maintenance, mut findings) = (Manual::new(), SalvageFindings::default());
    let options = StoreOptions { scrub_interval_ms: 0, ..StoreOptions::new(dir) };
    let observer = Arc::new(NoObserver);
    let engine =
        recovery::open(options, disk.clone(), maintenance.clone(), observer, Some(&mut findings))?;
    let set_aside = set_aside(&*disk, dir, &findings.damages)?;
    let accepted_ranges = if accept_loss { engine.lost_ranges().len() as u64 } else { 0 };
    mark_lost(&engine, &findings, accept_loss)?;
    if accept_loss {
        revert_broken_values(&engine, &maintenance)?;
    }
    let lost_ranges = engine.lost_ranges().len() as u64;
    let closed = engine.close();
    while maintenance.run_all() > 0 {}
    closed.wait()?;
    while maintenance.run_all() > 0 {}
    // If a crash undid the removal of a corrupt segment, the store would fail to open again.
    let log_dir = dir.join("log");
    let synced = disk.sync_dir(&log_dir);
    synced.map_err(|error| IoFailure::new(&log_dir, "sync the directory", &error))?;
    Ok(Salvaged {
        damages: findings.damages,
        set_aside,
        records: engine.recovery.replayed_records,
        missing: findings.missing,
        lost_ranges,
        accepted_ranges,
    })
}

/// Durably hard-links each corrupt file into the quarantine directory.
fn set_aside(disk: &dyn Disk, dir: &Path, damages: &[Damage]) -> Result<Vec<PathBuf>, IoFailure> {
    let files: BTreeSet<&PathBuf> = damages.iter().map(|damage| &damage.path).collect();
    let quarantine = dir.join(QUARANTINE_DIR);
    let failed = |path: &Path, operation: &str, error| IoFailure::new(path, operation, &error);
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let created = disk.create_dir(&quarantine);
    created.map_err(|error| failed(&quarantine, "create the directory", error))?;
    let mut names = Vec::new();
    for file in files {
        names.extend(link_into_quarantine(disk, &quarantine, file)?);
    }
    for dir in [&*quarantine, dir] {
        disk.sync_dir(dir).map_err(|error| failed(dir, "sync the directory", error))?;
    }
    Ok(names)
}

/// Hard-links a file into the quarantine directory. Returns `None` if the file does not exist. Adds
/// a numeric suffix if another file has the name, which is possible because segment numbering
/// starts afresh after a clean close.
fn link_into_quarantine(
    disk: &dyn Disk,
    quarantine: &Path,
    file: &Path,
) -> Result<Option<PathBuf>, IoFailure> {
    let name = file.file_name().unwrap_or_default();
    for attempt in 1.. {
        let mut target = quarantine.join(name).into_os_string();
        if attempt > 1 {
            target.push(format!(".{attempt}"));
        }
        let target = PathBuf::from(target);
        match disk.link(file, &target) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            // Reuse a link left by an earlier, interrupted attempt.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                if meta::read_file(disk, &target)? == meta::read_file(disk, file)? {
                    return Ok(Some(target));
                }
            }
            Err(error) => return Err(IoFailure::new(&target, "link", &error)),
            Ok(()) => return Ok(Some(target)),
        }
    }
    Ok(None)
}

/// Removes the unreadable tables from the manifest and records the lost ranges in it.
fn mark_lost(
    engine: &Arc<Engine>,
    findings: &SalvageFindings,
    accept_loss: bool,
) -> Result<(), IoFailure> {
    let last = engine.log.last();
    engine.change_state(|state| {
        // If the sequence numbers after the last frozen memtable are all missing from the log,
        // extend the memtable over them, so that its flush marks them as flushed.
        if state.active.is_empty()
            && !state.has_unfrozen_drop()
            && let Some(frozen) = state.frozen.last_mut()
        {
            let checkpoint = Mutex::new(lock(&frozen.checkpoint).clone());
            *frozen =
                Arc::new(FrozenMemtable { memtable: frozen.memtable.clone(), last, checkpoint });
        }
    });
    let nothing_to_flush = engine.state.load().last_in_memory(last) == 0;
    let empty_sidecar = engine.next_file.fetch_add(1, Ordering::Relaxed);
    manifest::write_sidecar(&*engine.disk, &engine.tables_dir, empty_sidecar, &[])?;
    // The observer's old state file becomes an orphan, which the next startup removes.
    engine.install(&[], Vec::new(), 0, |manifest| {
        manifest.sidecar = Some(empty_sidecar);
        for table in &findings.tables {
            let (from, to) =
                (TableKey::first_from(&table.first), TableKey::first_from(&key_after(&table.last)));
            manifest.lost = manifest.lost.raised(from.encoded(), Some(to.encoded()), table.max_seq);
        }
        let first_key = TableKey::first_of(0);
        manifest.lost = manifest.lost.raised(first_key.encoded(), None, findings.missing_to);
        if accept_loss {
            manifest.lost = Spans::default();
        }
        if nothing_to_flush {
            // No flush will follow, so mark the missing sequence numbers as flushed here.
            manifest.floor = manifest.floor.max(last);
        }
    })?;
    if nothing_to_flush {
        engine.log.release(last);
    }
    Ok(())
}

/// Replaces each value that has lost a fragment with its newest complete version, if there is one.
fn revert_broken_values(engine: &Arc<Engine>, maintenance: &Manual) -> Result<(), WriteError> {
    let (snapshot, state) = engine.snapshot_with(|| engine.state.load_full());
    // Damage that is found only now ends the search. It is quarantined, and takes another salvage.
    let scan = snapshot.versions((&TableKey::first_of(0), None), ReadMode::Blocking);
    let versions = scan.into_iter().flat_map(|(versions, _)| versions.map_while(Result::ok));
    for (key, newest) in versions.filter(|(_, version)| version.is_fragment()) {
        let mut complete = newest.clone();
        while complete.is_fragment() {
            let older = state.get_up_to(
                &key,
                complete.extends().min(complete.sequence - 1),
                ReadMode::Blocking,
            )?;
            let older = state.ranges.after_drops(key.as_bytes(), older.unwrap_or(Version::ABSENT));
            complete = state.with_predecessors(&key, older, ReadMode::Blocking)?;
        }
        let change = complete.value.map_or(Change::Erase, Change::Put);
        engine.apply(&key, newest.into(), Durability::Memory, |_| (Edit::Plain(change), ()))?;
        engine.freeze_if_full();
        maintenance.run_all();
    }
    Ok(())
}
