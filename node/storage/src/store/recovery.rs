//! Opens a store and recovers from a crash.
//!
//! The steps are to take the lock, sync the directories, load the manifest, remove unlisted files,
//! open the tables, restore the observer, and replay the log records that are not in tables. Each
//! step removes only unreferenced data, so a crash during recovery does not affect the next
//! attempt.
//!
//! If the observer needs old values, records are buffered up to the size of a memtable, and their
//! old values are looked up in key order.
//!
//! A directory with data but no manifest is treated as corrupt, never as an empty store.

use super::engine::{Engine, Metrics, ReadState};
use super::flush::FlushState;
use super::key_locks::KeyLocks;
use super::ranges::{RangeDrop, Ranges};
use super::salvage::SalvageFindings;
use super::scrub::ScrubState;
use super::update::LogOwner;
use crate::disk::{DirLock, Disk};
use crate::error::{Damage, IoFailure, OpenError, ReadError};
use crate::file_numbers;
use crate::health::Health;
use crate::key::TableKey;
use crate::levels::{Levels, TableFactory};
use crate::log::record::{LoggedChange, Record};
use crate::log::{Log, patch, replay, salvage};
use crate::maintenance::Maintenance;
use crate::manifest::{self, Manifest};
use crate::memtable::{FrozenMemtable, Memtable, entry_bytes};
use crate::observer::Observer;
use crate::options::StoreOptions;
use crate::table::{ReadMode, TableId};
use crate::version::Version;
use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, RwLock};

/// A report of the recovery performed at open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Whether a new store was created.
    pub created: bool,
    /// Records applied from the log.
    pub replayed_records: u64,
    /// Bytes of a torn log tail that were dropped. None of them was acknowledged as durable.
    pub torn_bytes: u64,
    /// Number of orphaned files removed.
    pub orphans_removed: u64,
}

pub(crate) fn open(
    options: StoreOptions,
    disk: Arc<dyn Disk>,
    maintenance: Arc<dyn Maintenance>,
    observer: Arc<dyn Observer>,
    mut salvage: Option<&mut SalvageFindings>,
) -> Result<Arc<Engine>, OpenError> {
    options.check()?;
    let (log_dir, tables_dir) = (options.dir.join("log"), options.dir.join("tables"));
    let dir_lock = prepare_dirs(&*disk, &options.dir, &log_dir, &tables_dir)?;
    let (mut manifest, created) = load_or_create(&*disk, &options, &log_dir, &tables_dir)?;
    let orphans_removed = remove_orphans(&*disk, &mut manifest, &tables_dir, options.draw)?;
    let tables = TableFactory::new(disk.clone(), maintenance.clone(), tables_dir.clone(), &options);
    let levels = open_levels(&tables, &manifest, salvage.as_deref_mut())?;
    restore_observer(&*observer, &*disk, &manifest, &tables_dir, &levels)?;
    let ranges = Ranges::new(manifest.drops.clone(), &manifest.lost, Vec::new());
    let mut memory = ReplayState::new(&options, &levels, ranges, &*observer);
    let floor = manifest.floor;
    let replayed = read_log(&*disk, &log_dir, floor, &mut memory, salvage)?;
    let (replayed_records, torn_bytes) = (replayed.records, replayed.torn_bytes);
    let recovery = Recovery { created, replayed_records, torn_bytes, orphans_removed };
    let ReplayState { active, frozen, ranges, damaged, .. } = memory;
    let state = ReadState { active, frozen, levels: Arc::new(levels), ranges: Arc::new(ranges) };
    let health = Arc::new(Health::default());
    let (last, next_id, closed) = (replayed.last, replayed.next_id, replayed.closed);
    let segment_bytes = options.log_segment_bytes;
    let log = Log::new(disk.clone(), log_dir, segment_bytes, health.clone(), last, next_id, closed);
    log.release(floor);
    let engine = Arc::new(Engine {
        scrubbing: Mutex::new(ScrubState::load(&*disk, &options.dir)),
        tables_dir,
        disk,
        maintenance,
        observer,
        health,
        log,
        tables,
        decoded: Default::default(),
        read_memory: Arc::default(),
        key_locks: KeyLocks::new(options.waiting_updates_max),
        stalled: Mutex::new(VecDeque::new()),
        stalled_count: AtomicUsize::new(0),
        throttled: AtomicBool::new(false),
        credit: AtomicI64::new(0),
        gate: RwLock::new(()),
        state: ArcSwap::from_pointee(state),
        state_lock: Mutex::new(()),
        next_file: AtomicU64::new(manifest.next_file),
        manifest: Mutex::new(manifest),
        flushing: Mutex::new(FlushState::starting_at(floor)),
        compacting: AtomicBool::new(false),
        compaction_input: AtomicU64::new(0),
        compaction_check_due: AtomicBool::new(true),
        damaged: Mutex::new(damaged),
        quarantines: Mutex::default(),
        low_space: Default::default(),
        compact_after_ms: AtomicU64::new(0),
        compaction_error: ArcSwapOption::empty(),
        now_ms: AtomicU64::new(0),
        start_ms: AtomicU64::new(u64::MAX),
        synced_ms: AtomicU64::new(0),
        dir_lock: Mutex::new(Some(Arc::from(dir_lock))),
        recovery,
        metrics: Metrics::default(),
        options,
    });
    engine.log.set_owner(Box::new(LogOwner(Arc::downgrade(&engine))));
    Ok(engine)
}

/// Restores the observer's state from its file. Passes an empty state if the file is corrupt, or
/// unreadable while the tables are readable.
fn restore_observer(
    observer: &dyn Observer,
    disk: &dyn Disk,
    manifest: &Manifest,
    tables_dir: &Path,
    levels: &Levels,
) -> Result<(), OpenError> {
    let read = || {
        let read = manifest.sidecar.map(|id| manifest::read_sidecar(disk, tables_dir, id));
        read.transpose()
    };
    let state = match read().or_else(|_| read()) {
        Err(OpenError::Damaged(_)) => Some(Vec::new()),
        Err(OpenError::Io(_)) if levels.other_tables_readable(None) => Some(Vec::new()),
        read => read?,
    };
    observer.restore(state.as_deref());
    Ok(())
}

fn open_levels(
    tables: &TableFactory,
    manifest: &Manifest,
    salvage: Option<&mut SalvageFindings>,
) -> Result<Levels, OpenError> {
    let Some(findings) = salvage else { return Levels::open(tables, &manifest.levels) };
    let (levels, corrupt) = Levels::open_intact(tables, &manifest.levels)?;
    for (entry, damage) in corrupt {
        findings.tables.push(entry);
        findings.damages.push(damage);
    }
    Ok(levels)
}

fn read_log(
    disk: &dyn Disk,
    log_dir: &Path,
    floor: u64,
    memory: &mut ReplayState<'_>,
    mut salvage: Option<&mut SalvageFindings>,
) -> Result<replay::Replayed, OpenError> {
    memory.floor = floor;
    let apply = &mut |record| memory.apply(record);
    let mut replayed = match salvage.as_deref_mut() {
        None => replay::replay(disk, log_dir, floor, apply)?,
        Some(findings) => {
            let (replayed, missing) = salvage::read(disk, log_dir, floor, apply)?;
            findings.damages.extend(missing.damages);
            (findings.missing_to, findings.missing) = (missing.last, missing.count);
            replayed
        }
    };
    memory.apply_pending()?;
    if let Some(last) = memory.unpatched.iter().max() {
        let detail = format!("record {last} changes a value that cannot be read");
        let findings = salvage.ok_or_else(|| Damage { path: log_dir.into(), offset: 0, detail })?;
        findings.missing_to = findings.missing_to.max(*last);
        findings.missing += memory.unpatched.len() as u64;
    }
    replayed.next_id = file_numbers::first_after(replayed.next_id - 1, memory.options.draw);
    Ok(replayed)
}

/// Creates the directories, takes the lock, and syncs the directories, because a killed process may
/// have left unsynced entries that the store is about to rely on.
fn prepare_dirs(
    disk: &dyn Disk,
    dir: &Path,
    log_dir: &Path,
    tables_dir: &Path,
) -> Result<Box<dyn DirLock>, OpenError> {
    let failed = |path: &Path, operation| {
        let path = path.to_path_buf();
        move |error: io::Error| IoFailure::new(&path, operation, &error)
    };
    for path in [dir, log_dir, tables_dir] {
        disk.create_dir(path).map_err(failed(path, "create the directory"))?;
    }
    let lock_path = dir.join("LOCK");
    let dir_lock = disk.lock(&lock_path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => OpenError::Locked(dir.into()),
        _ => IoFailure::new(&lock_path, "lock", &error).into(),
    })?;
    for path in [dir, tables_dir] {
        disk.sync_dir(path).map_err(failed(path, "sync the directory"))?;
    }
    for ancestor in dir.ancestors().skip(1).filter(|ancestor| !ancestor.as_os_str().is_empty()) {
        // Ignore errors: only the ancestors just created need a sync, and others may refuse it.
        let _ = disk.sync_dir(ancestor);
    }
    Ok(dir_lock)
}

fn load_or_create(
    disk: &dyn Disk,
    options: &StoreOptions,
    log_dir: &Path,
    tables_dir: &Path,
) -> Result<(Manifest, bool), OpenError> {
    let dir = &*options.dir;
    if let Some(manifest) = Manifest::load(disk, dir)? {
        return Ok((manifest, false));
    }
    let has_log = !replay::list_segments(disk, log_dir)?.is_empty();
    let has_tables =
        list(disk, tables_dir)?.iter().any(|name| manifest::file_number_of(name).is_some());
    if has_log || has_tables {
        let detail = "missing, though the directory holds data".to_string();
        return Err(Damage { path: dir.join(manifest::FILE), offset: 0, detail }.into());
    }
    let next_file = file_numbers::first_after(0, options.draw);
    let manifest = Manifest { next_file, ..Manifest::default() };
    manifest.store(disk, dir)?;
    Ok((manifest, true))
}

fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, IoFailure> {
    disk.list(dir).map_err(|error| IoFailure::new(dir, "list", &error))
}

/// Removes the table and observer files that the manifest does not list. Advances `next_file` past
/// their numbers, and past those of files that a crash left without a name.
fn remove_orphans(
    disk: &dyn Disk,
    manifest: &mut Manifest,
    tables_dir: &Path,
    random: u64,
) -> Result<u64, OpenError> {
    let listed: BTreeSet<u64> = manifest.file_numbers().collect();
    let mut removed = 0;
    for name in list(disk, tables_dir)? {
        let Some(number) = manifest::file_number_of(&name) else { continue };
        manifest.next_file = manifest.next_file.max(number + 1);
        if !listed.contains(&number) {
            let path = tables_dir.join(&name);
            match disk.remove(&path) {
                // The last readers of a store that was just closed may still be removing files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                done => done.map_err(|error| IoFailure::new(&path, "remove an orphan", &error))?,
            }
            removed += 1;
        }
    }
    manifest.next_file = file_numbers::first_after(manifest.next_file - 1, random);
    Ok(removed)
}

/// The memtables that the replay builds. They are frozen at the same size as in normal operation,
/// so that flushing can continue from them.
struct ReplayState<'a> {
    options: &'a StoreOptions,
    levels: &'a Levels,
    ranges: Ranges,
    observer: &'a dyn Observer,
    active: Arc<Memtable>,
    frozen: Vec<Arc<FrozenMemtable>>,
    /// Records not yet applied, in log order. They keep their log segments in memory, so they are
    /// applied once they would fill the active memtable.
    pending: Vec<Record>,
    pending_bytes: usize,
    /// Every record up to this sequence number is in tables.
    floor: u64,
    /// The sequence numbers of patches and fragments whose previous value is missing from the log.
    unpatched: Vec<u64>,
    /// Tables in which a needed block is corrupt or unreadable.
    damaged: BTreeSet<TableId>,
}

impl<'a> ReplayState<'a> {
    fn new(
        options: &'a StoreOptions,
        levels: &'a Levels,
        ranges: Ranges,
        observer: &'a dyn Observer,
    ) -> Self {
        let active = Memtable::new(options.memtable_bytes);
        let (frozen, damaged) = (Vec::new(), BTreeSet::new());
        let (pending, pending_bytes) = (Vec::new(), 0);
        Self {
            options,
            levels,
            ranges,
            observer,
            active,
            frozen,
            pending,
            pending_bytes,
            floor: 0,
            unpatched: Vec::new(),
            damaged,
        }
    }

    fn old_version(&mut self, key: &TableKey) -> Result<Version, ReadError> {
        let frozen = self.frozen.iter().rev().map(|frozen| &frozen.memtable);
        let mut memory = std::iter::once(&self.active).chain(frozen);
        let found = match memory.find_map(|memtable| memtable.get(key)) {
            Some(version) => version,
            None => match self.read_from_tables(|| self.levels.get(key, ReadMode::Blocking)) {
                // The record itself is intact; only the observer misses the old value.
                Err(error) if self.tolerate_table_error(&error) => Version::ABSENT,
                found => found?.ok_or(ReadError::Abandoned)?,
            },
        };
        Ok(self.ranges.after_drops(key.as_bytes(), found))
    }

    /// Joins a fragment with its predecessors. Returns `None` if a table has lost one.
    fn whole_value(
        &mut self,
        key: &TableKey,
        version: Version,
    ) -> Result<Option<Bytes>, ReadError> {
        let mut failure = None;
        let joined = version.joined(|sequence| {
            let frozen = self.frozen.iter().rev().map(|frozen| &frozen.memtable);
            let mut memory = std::iter::once(&self.active).chain(frozen);
            memory.find_map(|memtable| memtable.get_up_to(key, sequence)).or_else(|| {
                let read = || self.levels.get_up_to(key, sequence, ReadMode::Blocking);
                self.read_from_tables(read).map_err(|error| failure = Some(error)).ok()?
            })
        });
        match failure {
            Some(error) if !self.tolerate_table_error(&error) => Err(error),
            _ => Ok((!joined.is_fragment()).then_some(joined.value).flatten()),
        }
    }

    /// Tells the observer of a change. It cannot read a splice, and gets whole values instead.
    fn observe(&mut self, key: &TableKey, old: Version, new: Version) -> Result<(), ReadError> {
        let needs_whole = new.is_splice();
        let mut value_of = |version: Version| match needs_whole || version.is_splice() {
            true => self.whole_value(key, version),
            false => Ok(version.value),
        };
        let (old, new) = (value_of(old)?, value_of(new)?);
        self.observer.changed(key, old.as_deref(), new.as_deref());
        Ok(())
    }

    /// Looks a key up in the tables. Retries the first failed read once, because treating a table
    /// as corrupt is expensive.
    fn read_from_tables(
        &self,
        read: impl Fn() -> Result<Option<Version>, ReadError>,
    ) -> Result<Option<Version>, ReadError> {
        match read() {
            Err(ReadError::Io(_)) if self.damaged.is_empty() => read(),
            found => found,
        }
    }

    /// If `error` shows that one table is corrupt, or partly unreadable while the disk otherwise
    /// works, records that table and returns `true`.
    fn tolerate_table_error(&mut self, error: &ReadError) -> bool {
        let Some(path) = error.path() else { return false };
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(id) = name.and_then(manifest::file_number_of) else { return false };
        if matches!(error, ReadError::Io(_)) && !self.damaged.contains(&TableId(id)) {
            let table = self.levels.find_table(id);
            let is_readable =
                table.is_some_and(|(_, file)| file.table().probe_readable() != Some(false));
            if !is_readable || !self.levels.other_tables_readable(Some(id)) {
                return false;
            }
        }
        self.damaged.insert(TableId(id));
        true
    }

    fn apply(&mut self, record: Record) -> Result<(), OpenError> {
        let sequence = record.sequence;
        let value_bytes = match &record.change {
            LoggedChange::Put(value) | LoggedChange::Fragment(value) => value.len(),
            LoggedChange::Patch(patch) => patch::value_bytes(patch).unwrap_or(0),
            LoggedChange::Erase => 0,
            LoggedChange::Drop(to) => {
                self.apply_pending()?;
                let (key, to) = (copy_key(record.key), to.clone().map(copy_key));
                self.observer.dropped(&key, to.as_ref());
                self.ranges =
                    self.ranges.with_drop(RangeDrop { sequence, from: key, to, at_ms: 0 });
                return Ok(());
            }
        };
        self.pending_bytes += entry_bytes(&record.key, None) + value_bytes;
        self.pending.push(record);
        let full = self.active.bytes() + self.pending_bytes >= self.options.memtable_bytes;
        // Buffering only helps if old values are looked up.
        if full || !self.observer.looks() { self.apply_pending() } else { Ok(()) }
    }

    /// Applies the pending records in key order, so that each table block is read only once.
    /// Changes to the same key stay in log order.
    fn apply_pending(&mut self) -> Result<(), OpenError> {
        let mut pending = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        let Some(last) = pending.last().map(|record| record.sequence) else { return Ok(()) };
        pending.sort_by(|a, b| a.key.cmp(&b.key));
        for record in pending.drain(..) {
            self.apply_change(record)?;
        }
        // Reuse the allocation.
        self.pending = pending;
        if self.active.bytes() >= self.options.memtable_bytes {
            let fresh = Memtable::new(self.options.memtable_bytes);
            let memtable = std::mem::replace(&mut self.active, fresh);
            let mut checkpoint = Vec::new();
            self.observer.checkpoint(&mut checkpoint);
            self.frozen.push(Arc::new(FrozenMemtable {
                memtable,
                last,
                checkpoint: Mutex::new(checkpoint),
            }));
        }
        Ok(())
    }

    fn apply_change(&mut self, Record { key, sequence, change }: Record) -> Result<(), OpenError> {
        // Copy, because the record would keep its entire segment in memory.
        let (key, mut predecessor) = (copy_key(key), 0);
        let needs_old = self.observer.looks()
            || matches!(change, LoggedChange::Patch(_) | LoggedChange::Fragment(_));
        let old = needs_old.then(|| self.old_version(&key)).transpose().map_err(into_open_error)?;
        let value = match change {
            LoggedChange::Put(value) => Some(Bytes::copy_from_slice(&value)),
            LoggedChange::Patch(patch) => {
                let base = old.as_ref().and_then(|old| Some((old.sequence, old.value.as_deref()?)));
                let Some(value) = base.and_then(|base| patch::apply(base, &patch)) else {
                    self.unpatched.push(sequence);
                    return Ok(());
                };
                Some(value.into())
            }
            LoggedChange::Fragment(encoded) => {
                let fragment = Version::fragment(sequence, &Bytes::copy_from_slice(&encoded));
                predecessor = fragment.predecessor;
                // If a table has lost the predecessor, only reads of this key fail.
                if fragment.extends() > self.floor
                    && old.as_ref().is_none_or(|old| old.sequence != fragment.extends())
                {
                    self.unpatched.push(sequence);
                    return Ok(());
                }
                fragment.value
            }
            LoggedChange::Erase | LoggedChange::Drop(_) => None,
        };
        self.active.insert(&key, (predecessor, sequence), value.as_ref(), 0);
        let new = Version { sequence, value, predecessor };
        self.observe(&key, old.unwrap_or(Version::ABSENT), new).map_err(into_open_error)
    }
}

fn copy_key(key: TableKey) -> TableKey {
    TableKey::from_encoded(Bytes::copy_from_slice(key.as_bytes())).unwrap_or(key)
}

fn into_open_error(error: ReadError) -> OpenError {
    match error {
        ReadError::Io(failure) => OpenError::Io(failure),
        ReadError::Damaged(damage) => OpenError::Damaged(damage),
        other => OpenError::Io(IoFailure {
            path: PathBuf::new(),
            kind: io::ErrorKind::Other,
            detail: other.to_string(),
        }),
    }
}
