//! The tables of a store by level: an immutable set that readers share, and the files behind it.
//!
//! Level 0 holds flushed memtables, newest first, whose ranges overlap; every deeper level is sorted
//! and disjoint, and holds older versions than the levels above it. A table that left the set keeps
//! its file until the last reader lets go of it; then the file is removed on the compaction lane.

mod bucket_run;
mod lookup;

use crate::disk::Disk;
use crate::error::{Damage, IoFailure, OpenError, ReadError};
use crate::maintenance::{Lane, Maintenance};
use crate::manifest::{Named, table_path};
use crate::memtable::Version;
use crate::merge::{Item, Run};
use crate::obsolete::ObsoleteTables;
use crate::options::{READ_AHEAD_BYTES, StoreOptions};
use crate::spans::{Span, Spans};
use crate::table::{
    Cursor, LevelCursor, ReadMode, SharedFilter, Table, TableContext, TableError, TableId,
    TableMeta, TableOptions, head_of,
};
use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Filter bits for each key of a level 0 table beyond those of other tables.
const LEVEL0_MORE_FILTER_BITS: u32 = 8;

/// Whether the disk gives anything is judged by at most so many tables.
const TRIED_TABLES: usize = 8;

/// What is needed to open and to build tables.
pub(crate) struct Tables {
    disk: Arc<dyn Disk>,
    maintenance: Arc<dyn Maintenance>,
    pub(crate) obsolete_tables: Arc<ObsoleteTables>,
    dir: PathBuf,
    context: TableContext,
    writer: TableOptions,
    /// The most flushes that level 0 gathers before it is merged.
    level0_most: usize,
}

/// A table in use.
pub(crate) struct TableFile {
    table: Arc<Table>,
    /// Range drops up to this number have been carried out in it.
    swept: u64,
    /// Holds all its keys, and those of tables flushed before and after it.
    shared: Option<Arc<SharedFilter>>,
    /// Behind `table`, so that the file is closed by the time it is removed.
    name: Name,
}

/// Removes the file of an obsolete table when it is dropped.
struct Name {
    obsolete: AtomicBool,
    path: PathBuf,
    obsolete_tables: Arc<ObsoleteTables>,
    maintenance: Arc<dyn Maintenance>,
}

/// The tables of a store.
#[derive(Default)]
pub(crate) struct Levels {
    levels: Vec<Vec<Arc<TableFile>>>,
    /// The levels under level 0 that have tables: the depth, and for each table the head of its largest key, side by
    /// side. That finds the one table that may hold a key without touching the others.
    sorted: Vec<(usize, Vec<u64>)>,
    /// Level 0 once more, cut where the shared filter changes.
    groups: Vec<Group>,
}

/// Neighbours in level 0 that share a filter, or have none to share.
struct Group {
    shared: Option<Arc<SharedFilter>>,
    files: Vec<Arc<TableFile>>,
}

impl Tables {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        maintenance: Arc<dyn Maintenance>,
        dir: PathBuf,
        options: &StoreOptions,
    ) -> Self {
        let context = TableContext::new(options.cache_bytes as u64, options.resident_bytes as u64);
        let writer = TableOptions {
            block_bytes: options.block_bytes,
            filter_bits_per_key: options.filter_bits_per_key,
            compression: options.compression,
            ..TableOptions::default()
        };
        let obsolete_tables = Arc::new(ObsoleteTables::new(disk.clone(), dir.clone()));
        let level0_most = options.level0_most();
        Self { disk, maintenance, obsolete_tables, dir, context, writer, level0_most }
    }

    /// How tables of a level are built. Those of level 0 get a longer filter: a lookup may pass many
    /// of them, and they hold a small part of the keys.
    pub(crate) fn writer_options(&self, level: usize) -> TableOptions {
        let more = if level == 0 { LEVEL0_MORE_FILTER_BITS } else { 0 };
        let filter_bits_per_key = self.writer.filter_bits_per_key.saturating_add(more);
        TableOptions { filter_bits_per_key, ..self.writer }
    }

    pub(crate) fn context(&self) -> &TableContext {
        &self.context
    }

    /// Opens a table of which `bytes` must be the length.
    pub(crate) fn open(
        &self,
        id: u64,
        bytes: u64,
        swept: u64,
    ) -> Result<Arc<TableFile>, TableError> {
        self.open_sharing(id, bytes, swept, None)
    }

    fn open_sharing(
        &self,
        id: u64,
        bytes: u64,
        swept: u64,
        shared: Option<Arc<SharedFilter>>,
    ) -> Result<Arc<TableFile>, TableError> {
        let path = table_path(&self.dir, id);
        let damaged = |detail: String| Damage { path: path.clone(), offset: 0, detail };
        let file = self.disk.open_read(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                TableError::from(damaged("listed in the manifest but missing".into()))
            }
            _ => IoFailure::new(&path, "open", &error).into(),
        })?;
        if file.len() != bytes {
            let detail = format!("{} bytes long, though the manifest says {bytes}", file.len());
            return Err(damaged(detail).into());
        }
        let table = Arc::new(Table::open(TableId(id), &path, file, &self.context)?);
        let name = Name::new(path, &self.obsolete_tables, &self.maintenance);
        Ok(Arc::new(TableFile { table, swept, shared, name }))
    }

    /// Opens tables just written, in which range drops up to `swept` were carried out.
    pub(crate) fn open_all(
        &self,
        metas: &[TableMeta],
        swept: u64,
    ) -> Result<Vec<Arc<TableFile>>, TableError> {
        metas.iter().map(|meta| self.open(meta.id.0, meta.bytes, swept)).collect()
    }

    /// As [`open_all`](Self::open_all), for the tables of a flush onto `levels`, with the filter hashes of all their keys.
    /// They share a filter with the flush before them while that has room.
    pub(crate) fn open_flushed(
        &self,
        metas: &[TableMeta],
        swept: u64,
        hashes: &[u64],
        levels: &Levels,
    ) -> Result<Vec<Arc<TableFile>>, TableError> {
        let newest = levels.groups.first().and_then(|group| group.shared.clone());
        let shared = newest.filter(|shared| shared.add(hashes)).or_else(|| {
            let keys = hashes.len().saturating_mul(self.level0_most);
            let fresh = SharedFilter::new(keys, &self.context.resident)?;
            fresh.add(hashes).then(|| Arc::new(fresh))
        });
        let open =
            |meta: &TableMeta| self.open_sharing(meta.id.0, meta.bytes, swept, shared.clone());
        metas.iter().map(open).collect()
    }
}

impl TableFile {
    fn id(&self) -> u64 {
        self.table.id().0
    }

    pub(crate) fn meta(&self) -> &TableMeta {
        self.table.meta()
    }

    pub(crate) fn table(&self) -> &Table {
        &self.table
    }

    pub(crate) fn swept(&self) -> u64 {
        self.swept
    }

    /// The same table as far as the disk gives it; the rest counts as damaged.
    pub(crate) fn with_gaps(&self) -> Arc<TableFile> {
        Arc::new(TableFile {
            table: Arc::new(self.table.with_gaps()),
            swept: self.swept,
            shared: self.shared.clone(),
            name: Name::new(
                self.name.path.clone(),
                &self.name.obsolete_tables,
                &self.name.maintenance,
            ),
        })
    }

    /// Every version from a key on.
    pub(crate) fn run_from(&self, key: &[u8]) -> Result<Run, TableError> {
        Ok(run(self.table.scan(Bound::Included(key), Bound::Unbounded, READ_AHEAD_BYTES)?))
    }

    /// Whether it may hold an entry that a range drop hides.
    fn holds_some_of(&self, drop: &Span) -> bool {
        let meta = self.meta();
        self.swept < drop.sequence
            && meta.min_seq < drop.sequence
            && drop.meets(&meta.first, &meta.last)
    }
}

impl Name {
    fn new(
        path: PathBuf,
        obsolete_tables: &Arc<ObsoleteTables>,
        maintenance: &Arc<dyn Maintenance>,
    ) -> Self {
        let (obsolete_tables, maintenance) = (obsolete_tables.clone(), maintenance.clone());
        Self { obsolete: AtomicBool::new(false), path, obsolete_tables, maintenance }
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        if self.obsolete.load(Ordering::Acquire) {
            let (obsolete_tables, path) =
                (self.obsolete_tables.clone(), std::mem::take(&mut self.path));
            // An orphan if this never runs; the next start removes it.
            let job = Box::new(move || obsolete_tables.remove(&path));
            self.maintenance.submit(Lane::Compact, job);
        }
    }
}

/// A cursor as an iterator.
struct CursorRun<C> {
    cursor: C,
    failed: Option<TableError>,
}

impl<C: Cursor> Iterator for CursorRun<C> {
    type Item = Result<Item, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(error) = self.failed.take() {
            return Some(Err(error.into()));
        }
        if !self.cursor.valid() {
            return None;
        }
        let key = self.cursor.shared_key();
        let version = Version { sequence: self.cursor.seq(), value: self.cursor.value() };
        self.failed = self.cursor.advance().err();
        Some(Ok((key, version)))
    }
}

fn run(cursor: impl Cursor + Send + 'static) -> Run {
    Box::new(CursorRun { cursor, failed: None })
}

impl Levels {
    /// Opens what a manifest names.
    pub(crate) fn open(tables: &Tables, named: &[Vec<Named>]) -> Result<Self, OpenError> {
        let mut levels = Vec::new();
        for level in named {
            let opened = level.iter().map(|named| tables.open(named.id, named.bytes, named.swept));
            levels.push(opened.collect::<Result<Vec<_>, _>>()?);
        }
        Ok(Self::of(levels))
    }

    fn of(levels: Vec<Vec<Arc<TableFile>>>) -> Self {
        let last = |file: &Arc<TableFile>| head_of(&file.meta().last);
        let in_use = levels.iter().enumerate().skip(1).filter(|(_, level)| !level.is_empty());
        let sorted =
            in_use.map(|(depth, level)| (depth, level.iter().map(last).collect())).collect();
        let shared = |file: &TableFile| file.shared.as_ref().map(Arc::as_ptr);
        let level0 = levels.first().map_or(&[][..], Vec::as_slice);
        let groups = level0
            .chunk_by(|a, b| shared(a) == shared(b))
            .map(|files| Group { shared: files[0].shared.clone(), files: files.to_vec() })
            .collect();
        Self { levels, sorted, groups }
    }

    /// Opens what a manifest names and can be opened; the rest, with why not.
    pub(crate) fn open_sound(
        tables: &Tables,
        named: &[Vec<Named>],
    ) -> Result<(Self, Vec<(Named, Damage)>), OpenError> {
        let (mut levels, mut bad) = (Vec::new(), Vec::new());
        for level in named {
            let mut sound = Vec::new();
            for named in level {
                match tables.open(named.id, named.bytes, named.swept) {
                    Ok(file) => sound.push(file),
                    Err(TableError::Damaged(damage)) => bad.push((named.clone(), damage)),
                    Err(other) => return Err(other.into()),
                }
            }
            levels.push(sound);
        }
        Ok((Self::of(levels), bad))
    }

    /// Runs that together hold every version in tables of the keys in `[from, to)`: one for each table
    /// of level 0, one for each deeper level. `to` `None`: to the end.
    pub(crate) fn runs(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        mode: ReadMode,
    ) -> Result<Vec<Run>, ReadError> {
        Ok(self.runs_where((from, to), mode, |_| true)?)
    }

    /// The tables with these numbers, whole.
    pub(crate) fn runs_of(&self, ids: &[u64]) -> Result<Vec<Run>, TableError> {
        self.runs_where((&[], None), ReadMode::Blocking, |file| ids.contains(&file.id()))
    }

    fn runs_where(
        &self,
        (from, to): (&[u8], Option<&[u8]>),
        mode: ReadMode,
        wanted: impl Fn(&TableFile) -> bool,
    ) -> Result<Vec<Run>, TableError> {
        let mut runs = Vec::new();
        for (depth, level) in self.levels.iter().enumerate() {
            let tables = level.iter().filter(|file| wanted(file)).map(|file| file.table.clone());
            let (start, end) =
                (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
            if depth == 0 {
                for table in tables {
                    runs.push(run(table.scan_as(start, end, READ_AHEAD_BYTES, mode)?));
                }
            } else {
                let level = LevelCursor::new_as(tables, start, end, READ_AHEAD_BYTES, mode)?;
                runs.push(run(level));
            }
        }
        Ok(runs)
    }

    /// The tables with these numbers.
    pub(crate) fn files(&self, ids: &[u64]) -> Vec<Arc<TableFile>> {
        self.all().filter(|file| ids.contains(&file.id())).cloned().collect()
    }

    /// The table with a number, and its level.
    pub(crate) fn place_of(&self, id: u64) -> Option<(usize, Arc<TableFile>)> {
        self.levels.iter().enumerate().find_map(|(level, files)| {
            files.iter().find(|file| file.id() == id).map(|file| (level, file.clone()))
        })
    }

    /// The table with the lowest number at or above one.
    pub(crate) fn first_from(&self, id: u64) -> Option<Arc<TableFile>> {
        self.all().filter(|file| file.id() >= id).min_by_key(|file| file.id()).cloned()
    }

    /// Whether the disk gives what is not in memory, by the tables but one. Where there is none, or all of them
    /// lie in memory, nothing speaks against it.
    pub(crate) fn are_given(&self, but: Option<u64>) -> bool {
        let others = self.all().filter(|file| Some(file.id()) != but);
        let mut given =
            others.filter_map(|file| file.table.is_given()).take(TRIED_TABLES).peekable();
        given.peek().is_none() || given.any(|given| given)
    }

    /// How many tables have a number at or above one.
    pub(crate) fn count_from(&self, id: u64) -> u64 {
        self.all().filter(|file| file.id() >= id).count() as u64
    }

    /// This set with some tables taken out and others put into a level.
    pub(crate) fn changed(
        &self,
        removed: &[u64],
        added: Vec<Arc<TableFile>>,
        level: usize,
    ) -> Self {
        let mut levels: Vec<Vec<Arc<TableFile>>> = self
            .levels
            .iter()
            .map(|files| {
                files.iter().filter(|file| !removed.contains(&file.id())).cloned().collect()
            })
            .collect();
        if !added.is_empty() && levels.len() <= level {
            levels.resize_with(level + 1, Vec::new);
        }
        if let Some(files) = levels.get_mut(level) {
            files.extend(added);
            if level == 0 {
                files.sort_by_key(|file| std::cmp::Reverse(file.meta().max_seq));
            } else {
                files.sort_by(|a, b| a.meta().first.cmp(&b.meta().first));
            }
        }
        while levels.last().is_some_and(Vec::is_empty) {
            levels.pop();
        }
        Self::of(levels)
    }

    /// Says that the files of tables which `next` has no longer may go with their last reader.
    pub(crate) fn retire_all_but(&self, next: &Levels) {
        let kept: BTreeSet<u64> = next.all().map(|file| file.id()).collect();
        for file in self.all().filter(|file| !kept.contains(&file.id())) {
            file.name.obsolete.store(true, Ordering::Release);
        }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.levels.iter().flatten()
    }

    /// Whether any table may hold an entry that a range drop hides.
    pub(crate) fn hold_some_of(&self, drop: &Span) -> bool {
        self.all().any(|file| file.holds_some_of(drop))
    }

    /// Tables that hold nothing but what the drops hide.
    pub(crate) fn hidden_by(&self, drops: &Spans) -> Vec<u64> {
        let hidden = |meta: &TableMeta| drops.cover(&meta.first, &meta.last, meta.max_seq);
        self.all().filter(|file| hidden(file.meta())).map(|file| file.id()).collect()
    }

    /// The level and number of a table that the drops cut and that is not in `except`.
    pub(crate) fn cut_by(
        &self,
        drops: &Spans,
        except: &BTreeSet<TableId>,
    ) -> Option<(usize, TableId)> {
        self.first_where(except, |file| drops.iter().any(|drop| file.holds_some_of(drop)))
    }

    /// The same for a table that has no bucket filter.
    pub(crate) fn outdated(&self, except: &BTreeSet<TableId>) -> Option<(usize, TableId)> {
        self.first_where(except, |file| !file.table.has_bucket_filter())
    }

    fn first_where(
        &self,
        except: &BTreeSet<TableId>,
        wanted: impl Fn(&TableFile) -> bool,
    ) -> Option<(usize, TableId)> {
        let wanted = |file: &&Arc<TableFile>| !except.contains(&file.table.id()) && wanted(file);
        self.levels.iter().enumerate().find_map(|(level, files)| {
            files.iter().find(wanted).map(|file| (level, file.table.id()))
        })
    }

    /// Bytes of all keys and values, superseded ones included.
    pub(crate) fn raw_bytes(&self) -> u64 {
        self.all().map(|file| file.table.raw_bytes()).sum()
    }

    /// For the manifest.
    pub(crate) fn named(&self) -> Vec<Vec<Named>> {
        let name = |file: &Arc<TableFile>| {
            let meta = file.meta();
            Named {
                id: file.id(),
                bytes: meta.bytes,
                swept: file.swept,
                max_seq: meta.max_seq,
                first: meta.first.clone(),
                last: meta.last.clone(),
            }
        };
        self.levels.iter().map(|level| level.iter().map(name).collect()).collect()
    }

    /// For choosing a compaction.
    pub(crate) fn metas(&self) -> Vec<Vec<TableMeta>> {
        let meta = |file: &Arc<TableFile>| file.meta().clone();
        self.levels.iter().map(|level| level.iter().map(meta).collect()).collect()
    }

    /// Tables in each level.
    pub(crate) fn counts(&self) -> Vec<u64> {
        self.levels.iter().map(|level| level.len() as u64).collect()
    }

    /// Bytes of each level.
    pub(crate) fn sizes(&self) -> Vec<u64> {
        let size = |level: &Vec<Arc<TableFile>>| level.iter().map(|file| file.meta().bytes).sum();
        self.levels.iter().map(size).collect()
    }

    /// Tables in level 0.
    pub(crate) fn level0(&self) -> usize {
        self.levels.first().map_or(0, Vec::len)
    }

    /// Bytes of all tables.
    pub(crate) fn bytes(&self) -> u64 {
        self.all().map(|file| file.meta().bytes).sum()
    }
}
