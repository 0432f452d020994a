//! Opening a store: from whatever a crash left to a running engine.
//!
//! Order: lock; make visible names durable; load the manifest; remove what it does not name; open
//! its tables; hand the observer its state; replay the log above the floor. Each step only removes
//! what nothing refers to, so a crash anywhere in here changes nothing for the next attempt.
//! An observer that looks is told what each record replaced; records wait for that until there is
//! a memtable of them, and are looked up in the order of their keys. A directory with data but no manifest is
//! damage, never an empty store.

use super::engine::{Engine, Metrics, State};
use super::flush::Flushing;
use super::key_locks::Turns;
use super::ranges::{RangeDrop, Ranges};
use super::salvage::Found;
use super::scrub::Scrubbing;
use super::update::LogOwner;
use crate::disk::{DirLock, Disk};
use crate::error::{Damage, IoFailure, OpenError, ReadError};
use crate::health::Health;
use crate::key::TableKey;
use crate::levels::{Levels, Tables};
use crate::log::record::{Logged, Record};
use crate::log::{Log, patch, replay, salvage};
use crate::maintenance::Maintenance;
use crate::manifest::{self, Manifest};
use crate::memtable::{Frozen, Memtable, Version, entry_bytes};
use crate::numbers;
use crate::observer::Observer;
use crate::options::StoreOptions;
use crate::table::{ReadMode, TableId};
use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, RwLock};

/// What an open found and did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The directory held no store.
    pub created: bool,
    /// Records applied from the log.
    pub replayed_records: u64,
    /// Bytes of a torn log tail that were dropped. None of them was acknowledged as durable.
    pub torn_bytes: u64,
    /// Files of an unfinished run that were removed.
    pub orphans_removed: u64,
}

pub(crate) fn open(
    options: StoreOptions,
    disk: Arc<dyn Disk>,
    maintenance: Arc<dyn Maintenance>,
    observer: Arc<dyn Observer>,
    mut salvage: Option<&mut Found>,
) -> Result<Arc<Engine>, OpenError> {
    options.check()?;
    let (log_dir, tables_dir) = (options.dir.join("log"), options.dir.join("tables"));
    let dir_lock = prepare(&*disk, &options.dir, &log_dir, &tables_dir)?;
    let (mut manifest, created) = load_or_create(&*disk, &options, &log_dir, &tables_dir)?;
    let orphans_removed = remove_orphans(&*disk, &mut manifest, &tables_dir, options.draw)?;
    let tables = Tables::new(disk.clone(), maintenance.clone(), tables_dir.clone(), &options);
    let levels = open_levels(&tables, &manifest, salvage.as_deref_mut())?;
    restore(&*observer, &*disk, &manifest, &tables_dir, &levels)?;
    let ranges = Ranges::new(manifest.drops.clone(), &manifest.lost, Vec::new());
    let mut memory = Memory::new(&options, &levels, ranges, &*observer);
    let floor = manifest.floor;
    let replayed = read_log(&*disk, &log_dir, floor, &mut memory, salvage)?;
    let recovery = Recovery {
        created,
        replayed_records: replayed.records,
        torn_bytes: replayed.torn_bytes,
        orphans_removed,
    };
    let Memory { active, frozen, ranges, damaged, .. } = memory;
    let state = State { active, frozen, levels: Arc::new(levels), ranges: Arc::new(ranges) };
    let health = Arc::new(Health::default());
    let (last, next_id, closed) = (replayed.last, replayed.next_id, replayed.closed);
    let segment_bytes = options.log_segment_bytes;
    let log = Log::new(disk.clone(), log_dir, segment_bytes, health.clone(), last, next_id, closed);
    log.release(floor);
    let engine = Arc::new(Engine {
        scrubbing: Mutex::new(Scrubbing::load(&*disk, &options.dir)),
        tables_dir,
        disk,
        maintenance,
        observer,
        health,
        log,
        tables,
        turns: Turns::new(options.waiting_updates_max),
        stalled: Mutex::new(VecDeque::new()),
        stalled_now: AtomicUsize::new(0),
        slowed: AtomicBool::new(false),
        credit: AtomicI64::new(0),
        gate: RwLock::new(()),
        state: ArcSwap::from_pointee(state),
        swap: Mutex::new(()),
        next_file: AtomicU64::new(manifest.next_file),
        edit: Mutex::new(manifest),
        flushing: Mutex::new(Flushing::starting_at(floor)),
        compacting: AtomicBool::new(false),
        compaction_input: AtomicU64::new(0),
        merge_check_due: AtomicBool::new(true),
        damaged: Mutex::new(damaged),
        quarantines: Mutex::default(),
        compact_after_ms: AtomicU64::new(0),
        merges_fail: ArcSwapOption::empty(),
        now_ms: AtomicU64::new(0),
        start_ms: AtomicU64::new(u64::MAX),
        synced_ms: AtomicU64::new(0),
        dir_lock: Mutex::new(Some(Arc::from(dir_lock))),
        recovery,
        figures: Metrics::default(),
        options,
    });
    engine.log.belongs_to(Box::new(LogOwner(Arc::downgrade(&engine))));
    Ok(engine)
}

/// Hands the observer its state; an empty one where that is damaged, or cannot be read while the tables can.
fn restore(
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
        Err(OpenError::Io(_)) if levels.are_given(None) => Some(Vec::new()),
        read => read?,
    };
    observer.restore(state.as_deref());
    Ok(())
}

fn open_levels(
    tables: &Tables,
    manifest: &Manifest,
    salvage: Option<&mut Found>,
) -> Result<Levels, OpenError> {
    let Some(found) = salvage else { return Levels::open(tables, &manifest.levels) };
    let (levels, bad) = Levels::open_sound(tables, &manifest.levels)?;
    for (named, damage) in bad {
        found.tables.push(named);
        found.damages.push(damage);
    }
    Ok(levels)
}

fn read_log(
    disk: &dyn Disk,
    log_dir: &Path,
    floor: u64,
    memory: &mut Memory<'_>,
    mut salvage: Option<&mut Found>,
) -> Result<replay::Replayed, OpenError> {
    let apply = &mut |record| memory.apply(record);
    let mut replayed = match salvage.as_deref_mut() {
        None => replay::replay(disk, log_dir, floor, apply)?,
        Some(found) => {
            let (replayed, missing) = salvage::read(disk, log_dir, floor, apply)?;
            found.damages.extend(missing.damages);
            (found.missing_to, found.missing) = (missing.to, missing.count);
            replayed
        }
    };
    memory.settle()?;
    if let Some(last) = memory.unpatched.iter().max() {
        let detail = format!("record {last} changes a value that cannot be read");
        let found = salvage.ok_or_else(|| Damage { path: log_dir.into(), offset: 0, detail })?;
        found.missing_to = found.missing_to.max(*last);
        found.missing += memory.unpatched.len() as u64;
    }
    replayed.next_id = numbers::first_after(replayed.next_id - 1, memory.options.draw);
    Ok(replayed)
}

/// Makes the directories, takes the lock, and makes durable what can be seen: a killed process may
/// have left names that were never synced, and from now on we rely on them.
fn prepare(
    disk: &dyn Disk,
    dir: &Path,
    log_dir: &Path,
    tables_dir: &Path,
) -> Result<Box<dyn DirLock>, OpenError> {
    let failed = |path: &Path, what| {
        let path = path.to_path_buf();
        move |error: io::Error| IoFailure::new(&path, what, &error)
    };
    for path in [dir, log_dir, tables_dir] {
        disk.create_dir(path).map_err(failed(path, "create the directory"))?;
    }
    let lock_path = dir.join("LOCK");
    let held = disk.lock(&lock_path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => OpenError::Locked(dir.into()),
        _ => IoFailure::new(&lock_path, "lock", &error).into(),
    })?;
    for path in [dir, tables_dir] {
        disk.sync_dir(path).map_err(failed(path, "sync the directory"))?;
    }
    for above in dir.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty()) {
        // Ours only if they were made just now, and then they can be synced; an older one may lie
        // on a file system, or under permissions, that refuse it.
        let _ = disk.sync_dir(above);
    }
    Ok(held)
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
    let has_log = !replay::segments(disk, log_dir)?.is_empty();
    let has_tables = list(disk, tables_dir)?.iter().any(|name| manifest::number_of(name).is_some());
    if has_log || has_tables {
        let detail = "missing, though the directory holds data".to_string();
        return Err(Damage { path: dir.join(manifest::FILE), offset: 0, detail }.into());
    }
    let next_file = numbers::first_after(0, options.draw);
    let manifest = Manifest { next_file, ..Manifest::default() };
    manifest.store(disk, dir)?;
    Ok((manifest, true))
}

fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, IoFailure> {
    disk.list(dir).map_err(|error| IoFailure::new(dir, "list", &error))
}

/// Removes tables and sidecars that the manifest does not name. Their numbers are not used again, nor others that
/// left no name.
fn remove_orphans(
    disk: &dyn Disk,
    manifest: &mut Manifest,
    tables_dir: &Path,
    draw: u64,
) -> Result<u64, OpenError> {
    let named: BTreeSet<u64> = manifest.numbers().collect();
    let mut removed = 0;
    for name in list(disk, tables_dir)? {
        let Some(number) = manifest::number_of(&name) else { continue };
        manifest.next_file = manifest.next_file.max(number + 1);
        if !named.contains(&number) {
            let path = tables_dir.join(&name);
            match disk.remove(&path) {
                // The last readers of a store closed just now may still be letting go of files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                done => done.map_err(|error| IoFailure::new(&path, "remove an orphan", &error))?,
            }
            removed += 1;
        }
    }
    manifest.next_file = numbers::first_after(manifest.next_file - 1, draw);
    Ok(removed)
}

/// Memory as the replay builds it: the same cuts as in a run, so that flushing goes on from there.
struct Memory<'a> {
    options: &'a StoreOptions,
    levels: &'a Levels,
    ranges: Ranges,
    observer: &'a dyn Observer,
    active: Arc<Memtable>,
    frozen: Vec<Arc<Frozen>>,
    /// Changes that are not applied yet, in the order of the log. With what they will add to the active
    /// memtable they are at most one memtable; they keep the segments that they come from in memory.
    waiting: Vec<Record>,
    waiting_bytes: usize,
    /// The sequence numbers of patches whose base is missing.
    unpatched: Vec<u64>,
    /// Tables in which a block that was needed is damaged or cannot be read.
    damaged: BTreeSet<TableId>,
}

impl<'a> Memory<'a> {
    fn new(
        options: &'a StoreOptions,
        levels: &'a Levels,
        ranges: Ranges,
        observer: &'a dyn Observer,
    ) -> Self {
        let active = Memtable::new(options.memtable_bytes);
        let (frozen, damaged) = (Vec::new(), BTreeSet::new());
        let (waiting, waiting_bytes) = (Vec::new(), 0);
        Self {
            options,
            levels,
            ranges,
            observer,
            active,
            frozen,
            waiting,
            waiting_bytes,
            unpatched: Vec::new(),
            damaged,
        }
    }

    fn old(&mut self, key: &TableKey) -> Result<Version, ReadError> {
        let frozen = self.frozen.iter().rev().map(|frozen| &frozen.memtable);
        let mut memory = std::iter::once(&self.active).chain(frozen);
        let found = match memory.find_map(|memtable| memtable.get(key)) {
            Some(version) => version,
            None => match self.stored(key) {
                // The record itself is whole: only the observer misses what was there before.
                Err(error) if self.can_do_without(&error) => Version { sequence: 0, value: None },
                found => found?.ok_or(ReadError::Abandoned)?,
            },
        };
        Ok(self.ranges.after_drops(key.as_bytes(), found))
    }

    /// What the tables hold. The first read that fails is tried once more, since what follows from it is dear.
    fn stored(&self, key: &TableKey) -> Result<Option<Version>, ReadError> {
        match self.levels.get(key, ReadMode::Blocking) {
            Err(ReadError::Io(_)) if self.damaged.is_empty() => {
                self.levels.get(key, ReadMode::Blocking)
            }
            found => found,
        }
    }

    /// Notes the table that is damaged, or of which the disk does not give a place while it gives others; `false`
    /// if it is none.
    fn can_do_without(&mut self, error: &ReadError) -> bool {
        let Some(path) = error.path() else { return false };
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(id) = name.and_then(manifest::number_of) else { return false };
        if matches!(error, ReadError::Io(_)) && !self.damaged.contains(&TableId(id)) {
            let table = self.levels.place_of(id);
            let is_given = table.is_some_and(|(_, file)| file.table().is_given() != Some(false));
            if !is_given || !self.levels.are_given(Some(id)) {
                return false;
            }
        }
        self.damaged.insert(TableId(id));
        true
    }

    fn apply(&mut self, record: Record) -> Result<(), OpenError> {
        let sequence = record.sequence;
        let value_bytes = match &record.change {
            Logged::Put(value) => value.len(),
            Logged::Patch(patch) => patch::value_bytes(patch).unwrap_or(0),
            Logged::Erase => 0,
            Logged::Drop(to) => {
                self.settle()?;
                let (key, to) = (copied(record.key), to.clone().map(copied));
                self.observer.dropped(&key, to.as_ref());
                self.ranges = self.ranges.and(RangeDrop { sequence, from: key, to, at_ms: 0 });
                return Ok(());
            }
        };
        self.waiting_bytes += entry_bytes(&record.key, None) + value_bytes;
        self.waiting.push(record);
        let full = self.active.bytes() + self.waiting_bytes >= self.options.memtable_bytes;
        // Where nothing is looked up there is nothing to be gained by waiting.
        if full || !self.observer.looks() { self.settle() } else { Ok(()) }
    }

    /// Applies what waits. Keys that are neighbours lie in the same block of a table, which in their order
    /// is read once for all of them; changes of one key stay in the order of the log.
    fn settle(&mut self) -> Result<(), OpenError> {
        let mut waiting = std::mem::take(&mut self.waiting);
        self.waiting_bytes = 0;
        let Some(last) = waiting.last().map(|record| record.sequence) else { return Ok(()) };
        waiting.sort_by(|one, other| one.key.cmp(&other.key));
        for record in waiting.drain(..) {
            self.change(record)?;
        }
        // Its memory is used again.
        self.waiting = waiting;
        if self.active.bytes() >= self.options.memtable_bytes {
            let fresh = Memtable::new(self.options.memtable_bytes);
            let memtable = std::mem::replace(&mut self.active, fresh);
            let mut checkpoint = Vec::new();
            self.observer.checkpoint(&mut checkpoint);
            self.frozen.push(Arc::new(Frozen {
                memtable,
                last,
                checkpoint: Mutex::new(checkpoint),
            }));
        }
        Ok(())
    }

    fn change(&mut self, Record { key, sequence, change }: Record) -> Result<(), OpenError> {
        // Copies: the record shares the memory of its whole segment.
        let (key, looks) =
            (copied(key), self.observer.looks() || matches!(change, Logged::Patch(_)));
        let old = looks.then(|| self.old(&key)).transpose().map_err(as_open)?;
        let value = match change {
            Logged::Put(value) => Some(Bytes::copy_from_slice(&value)),
            Logged::Patch(patch) => {
                let base = old.as_ref().and_then(|old| Some((old.sequence, old.value.as_deref()?)));
                let Some(value) = base.and_then(|base| patch::apply(base, &patch)) else {
                    self.unpatched.push(sequence);
                    return Ok(());
                };
                Some(value.into())
            }
            Logged::Erase | Logged::Drop(_) => None,
        };
        self.active.insert(&key, sequence, value.as_ref(), 0);
        let old = old.and_then(|version| version.value);
        self.observer.changed(&key, old.as_deref(), value.as_deref());
        Ok(())
    }
}

/// A key with memory of its own.
fn copied(key: TableKey) -> TableKey {
    TableKey::from_encoded(Bytes::copy_from_slice(key.as_bytes())).unwrap_or(key)
}

fn as_open(error: ReadError) -> OpenError {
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
