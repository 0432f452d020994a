//! The store's tables by level, as an immutable set that readers share.
//!
//! Level 0 holds flushed memtables, newest first, with overlapping ranges. Every deeper level is
//! sorted and disjoint, and holds older versions than the levels above it. The file of a table that
//! has left the set is removed on the compaction lane once its last reader is done.

mod bucket_run;
mod cursor_run;
mod lookup;

use crate::disk::Disk;
use crate::error::{Damage, IoFailure, OpenError, ReadError};
use crate::maintenance::{Lane, Maintenance};
use crate::manifest::{TableEntry, table_path};
use crate::merge::Run;
use crate::obsolete::ObsoleteTables;
use crate::options::{READ_AHEAD_BYTES, StoreOptions};
use crate::spans::{Span, Spans};
use crate::table::{
    LevelCursor, ReadMode, SharedFilter, Table, TableContext, TableError, TableId, TableMeta,
    TableOptions, key_prefix,
};
use cursor_run::run;
use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const LEVEL0_EXTRA_FILTER_BITS: u32 = 8;

/// Maximum number of tables read to check whether the disk works.
const MAX_PROBED_TABLES: usize = 8;

/// The shared state for opening and writing tables.
pub(crate) struct TableFactory {
    disk: Arc<dyn Disk>,
    maintenance: Arc<dyn Maintenance>,
    pub(crate) obsolete_tables: Arc<ObsoleteTables>,
    dir: PathBuf,
    context: TableContext,
    writer: TableOptions,
    /// The maximum number of flushes that accumulate in level 0 before it is merged.
    level0_max_tables: usize,
}

pub(crate) struct TableFile {
    table: Arc<Table>,
    /// Range drops up to this sequence number have been applied to the table.
    swept: u64,
    /// A filter shared by consecutive flushes, with which one check rules out all their tables.
    shared_filter: Option<Arc<SharedFilter>>,
    /// Declared after `table`, so that the file is closed before it is removed.
    guard: FileGuard,
}

/// Removes the file of an obsolete table when it is dropped.
struct FileGuard {
    obsolete: AtomicBool,
    path: PathBuf,
    obsolete_tables: Arc<ObsoleteTables>,
    maintenance: Arc<dyn Maintenance>,
}

#[derive(Default)]
pub(crate) struct Levels {
    levels: Vec<Vec<Arc<TableFile>>>,
    /// Each nonempty level below level 0, as its depth and the 8-byte prefix of each table's last
    /// key. The prefixes are contiguous, so a lookup finds its one candidate table without touching
    /// the others.
    sorted: Vec<(usize, Vec<u64>)>,
    /// The tables of level 0, grouped by shared filter.
    groups: Vec<FilterGroup>,
}

/// Adjacent level 0 tables with the same shared filter, or with none.
struct FilterGroup {
    shared_filter: Option<Arc<SharedFilter>>,
    files: Vec<Arc<TableFile>>,
}

impl TableFactory {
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
        let level0_max_tables = options.level0_max_tables();
        Self { disk, maintenance, obsolete_tables, dir, context, writer, level0_max_tables }
    }

    /// Returns the options for writing tables of `level`. Level 0 gets larger filters, because a
    /// lookup may check many of its tables and they hold only a small fraction of the keys.
    pub(crate) fn writer_options(&self, level: usize) -> TableOptions {
        let extra = if level == 0 { LEVEL0_EXTRA_FILTER_BITS } else { 0 };
        let filter_bits_per_key = self.writer.filter_bits_per_key.saturating_add(extra);
        TableOptions { filter_bits_per_key, ..self.writer }
    }

    pub(crate) fn context(&self) -> &TableContext {
        &self.context
    }

    /// Opens a table and checks that its file is `bytes` long.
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
        let guard = FileGuard::new(path, &self.obsolete_tables, &self.maintenance);
        Ok(Arc::new(TableFile { table, swept, shared_filter: shared, guard }))
    }

    /// Opens newly written tables, to which range drops up to `swept` have been applied.
    pub(crate) fn open_all(
        &self,
        metas: &[TableMeta],
        swept: u64,
    ) -> Result<Vec<Arc<TableFile>>, TableError> {
        metas.iter().map(|meta| self.open(meta.id.0, meta.bytes, swept)).collect()
    }

    /// Like [`open_all`](Self::open_all), for tables flushed on top of `levels`. `hashes` are the
    /// filter hashes of their keys. They are added to the previous flush's shared filter, or to a
    /// new one if that is full.
    pub(crate) fn open_flushed(
        &self,
        metas: &[TableMeta],
        swept: u64,
        hashes: &[u64],
        levels: &Levels,
    ) -> Result<Vec<Arc<TableFile>>, TableError> {
        let newest = levels.groups.first().and_then(|group| group.shared_filter.clone());
        let shared = newest.filter(|shared| shared.add(hashes)).or_else(|| {
            let keys = hashes.len().saturating_mul(self.level0_max_tables);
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

    /// Returns a view of the table that treats unreadable regions as corrupt.
    pub(crate) fn with_gaps(&self) -> Arc<TableFile> {
        Arc::new(TableFile {
            table: Arc::new(self.table.with_gaps()),
            swept: self.swept,
            shared_filter: self.shared_filter.clone(),
            guard: FileGuard::new(
                self.guard.path.clone(),
                &self.guard.obsolete_tables,
                &self.guard.maintenance,
            ),
        })
    }

    /// Iterates over all versions from `key` on.
    pub(crate) fn run_from(&self, key: &[u8]) -> Result<Run, TableError> {
        Ok(run(
            self.table.scan(Bound::Included(key), Bound::Unbounded, READ_AHEAD_BYTES)?,
            usize::MAX,
        ))
    }

    /// Whether the table may hold an entry that the range drop `drop` hides.
    fn may_hold_dropped(&self, drop: &Span) -> bool {
        let meta = self.meta();
        self.swept < drop.sequence
            && meta.min_seq < drop.sequence
            && drop.overlaps(&meta.first, &meta.last)
    }
}

impl FileGuard {
    fn new(
        path: PathBuf,
        obsolete_tables: &Arc<ObsoleteTables>,
        maintenance: &Arc<dyn Maintenance>,
    ) -> Self {
        let (obsolete_tables, maintenance) = (obsolete_tables.clone(), maintenance.clone());
        Self { obsolete: AtomicBool::new(false), path, obsolete_tables, maintenance }
    }
}

impl Drop for FileGuard {
    fn drop(&mut self) {
        if self.obsolete.load(Ordering::Acquire) {
            let (obsolete_tables, path) =
                (self.obsolete_tables.clone(), std::mem::take(&mut self.path));
            // If the job never runs, the next startup removes the orphaned file.
            let job = Box::new(move || obsolete_tables.remove(&path));
            self.maintenance.submit(Lane::Compact, job);
        }
    }
}

impl Levels {
    pub(crate) fn open(
        tables: &TableFactory,
        named: &[Vec<TableEntry>],
    ) -> Result<Self, OpenError> {
        let mut levels = Vec::new();
        for level in named {
            let opened = level.iter().map(|named| tables.open(named.id, named.bytes, named.swept));
            levels.push(opened.collect::<Result<Vec<_>, _>>()?);
        }
        Ok(Self::new(levels))
    }

    fn new(levels: Vec<Vec<Arc<TableFile>>>) -> Self {
        let last = |file: &Arc<TableFile>| key_prefix(&file.meta().last);
        let in_use = levels.iter().enumerate().skip(1).filter(|(_, level)| !level.is_empty());
        let sorted =
            in_use.map(|(depth, level)| (depth, level.iter().map(last).collect())).collect();
        let shared = |file: &TableFile| file.shared_filter.as_ref().map(Arc::as_ptr);
        let level0 = levels.first().map_or(&[][..], Vec::as_slice);
        let groups = level0
            .chunk_by(|a, b| shared(a) == shared(b))
            .map(|files| FilterGroup {
                shared_filter: files[0].shared_filter.clone(),
                files: files.to_vec(),
            })
            .collect();
        Self { levels, sorted, groups }
    }

    /// Like `open`, but skips corrupt tables and returns them with their errors.
    pub(crate) fn open_intact(
        tables: &TableFactory,
        named: &[Vec<TableEntry>],
    ) -> Result<(Self, Vec<(TableEntry, Damage)>), OpenError> {
        let (mut levels, mut corrupt) = (Vec::new(), Vec::new());
        for level in named {
            let mut intact = Vec::new();
            for named in level {
                match tables.open(named.id, named.bytes, named.swept) {
                    Ok(file) => intact.push(file),
                    Err(TableError::Damaged(damage)) => corrupt.push((named.clone(), damage)),
                    Err(other) => return Err(other.into()),
                }
            }
            levels.push(intact);
        }
        Ok((Self::new(levels), corrupt))
    }

    /// Returns sorted iterators that together yield all versions of the keys in `[from, to)`: one
    /// per level 0 table and one per deeper level. A `to` of `None` is unbounded. They also yield
    /// deferred versions, which a merge removes.
    pub(crate) fn runs(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        mode: ReadMode,
    ) -> Result<Vec<Run>, ReadError> {
        Ok(self.runs_where((from, to), (mode, self.held_max_bytes(|_| true)), |_| true)?)
    }

    /// Like [`Self::runs`], for all keys of these tables.
    pub(crate) fn runs_of(&self, ids: &[u64]) -> Result<Vec<Run>, TableError> {
        let is_input = |file: &TableFile| ids.contains(&file.id());
        self.runs_where((&[], None), (ReadMode::Blocking, self.held_max_bytes(is_input)), is_input)
    }

    /// Returns the runs of the newer tables outside `except` that overlap `file`, from its first key.
    pub(crate) fn runs_above(
        &self,
        file: &TableFile,
        except: &BTreeSet<TableId>,
    ) -> Result<Vec<Run>, TableError> {
        let TableMeta { first, last, .. } = file.meta();
        let above =
            self.all().take_while(|other| other.id() != file.id()).map(|other| other.meta());
        let above = above.filter(|meta| meta.overlaps(first, last) && !except.contains(&meta.id));
        let ids: BTreeSet<TableId> = above.map(|meta| meta.id).collect();
        self.runs_where((first, None), (ReadMode::Blocking, usize::MAX), |other| {
            ids.contains(&other.meta().id)
        })
    }

    fn runs_where(
        &self,
        (from, to): (&[u8], Option<&[u8]>),
        (mode, held_max_bytes): (ReadMode, usize),
        predicate: impl Fn(&TableFile) -> bool,
    ) -> Result<Vec<Run>, TableError> {
        let mut runs = Vec::new();
        for (depth, level) in self.levels.iter().enumerate() {
            let tables = level.iter().filter(|file| predicate(file)).map(|file| file.table.clone());
            let (start, end) =
                (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
            if depth == 0 {
                for table in tables {
                    runs.push(run(
                        table.scan_as(start, end, READ_AHEAD_BYTES, mode)?,
                        held_max_bytes,
                    ));
                }
            } else {
                let level = LevelCursor::new(tables, start, end, READ_AHEAD_BYTES, mode)?;
                runs.push(run(level, held_max_bytes));
            }
        }
        Ok(runs)
    }

    pub(crate) fn files(&self, ids: &[u64]) -> Vec<Arc<TableFile>> {
        self.all().filter(|file| ids.contains(&file.id())).cloned().collect()
    }

    /// Returns the table with this id, and its level.
    pub(crate) fn find_table(&self, id: u64) -> Option<(usize, Arc<TableFile>)> {
        self.levels.iter().enumerate().find_map(|(level, files)| {
            files.iter().find(|file| file.id() == id).map(|file| (level, file.clone()))
        })
    }

    /// Returns the table with the lowest id at or above `id`.
    pub(crate) fn first_from(&self, id: u64) -> Option<Arc<TableFile>> {
        self.all().filter(|file| file.id() >= id).min_by_key(|file| file.id()).cloned()
    }

    /// Whether any table other than `except` can be read, which distinguishes a bad file from a
    /// failed disk. Also true if there are no other tables, or all of them are in memory.
    pub(crate) fn other_tables_readable(&self, except: Option<u64>) -> bool {
        let others = self.all().filter(|file| Some(file.id()) != except);
        let mut readable = others
            .filter_map(|file| file.table.probe_readable())
            .take(MAX_PROBED_TABLES)
            .peekable();
        readable.peek().is_none() || readable.any(|readable| readable)
    }

    pub(crate) fn count_from(&self, id: u64) -> u64 {
        self.all().filter(|file| file.id() >= id).count() as u64
    }

    /// Returns a new set without the `removed` tables, and with `added` in `level`.
    pub(crate) fn with_changes(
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
        Self::new(levels)
    }

    /// Marks the tables missing from `next` as obsolete. Each is removed after its last reader.
    pub(crate) fn retire_all_but(&self, next: &Levels) {
        let kept: BTreeSet<u64> = next.all().map(|file| file.id()).collect();
        for file in self.all().filter(|file| !kept.contains(&file.id())) {
            file.guard.obsolete.store(true, Ordering::Release);
        }
    }

    fn all(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.levels.iter().flatten()
    }

    /// Whether any table may hold an entry that a range drop hides.
    pub(crate) fn may_hold_dropped(&self, drop: &Span) -> bool {
        self.all().any(|file| file.may_hold_dropped(drop))
    }

    /// Returns the ids of the tables that `drops` hide entirely.
    pub(crate) fn hidden_by(&self, drops: &Spans) -> Vec<u64> {
        let hidden = |meta: &TableMeta| drops.covers(&meta.first, &meta.last, meta.max_seq);
        self.all().filter(|file| hidden(file.meta())).map(|file| file.id()).collect()
    }

    /// Returns the level and id of a table outside `except` that may hold entries hidden by
    /// `drops`.
    pub(crate) fn find_partly_dropped(
        &self,
        drops: &Spans,
        except: &BTreeSet<TableId>,
    ) -> Option<(usize, TableId)> {
        self.find_where(except, |file| drops.iter().any(|drop| file.may_hold_dropped(drop)))
    }

    pub(crate) fn find_where(
        &self,
        except: &BTreeSet<TableId>,
        predicate: impl Fn(&TableFile) -> bool,
    ) -> Option<(usize, TableId)> {
        let predicate =
            |file: &&Arc<TableFile>| !except.contains(&file.table.id()) && predicate(file);
        self.levels.iter().enumerate().find_map(|(level, files)| {
            files.iter().find(predicate).map(|file| (level, file.table.id()))
        })
    }

    /// Bytes of all keys and values, superseded ones included.
    pub(crate) fn raw_bytes(&self) -> u64 {
        self.all().map(|file| file.table.raw_bytes()).sum()
    }

    pub(crate) fn manifest_entries(&self) -> Vec<Vec<TableEntry>> {
        let entry = |file: &Arc<TableFile>| {
            let meta = file.meta();
            TableEntry {
                id: file.id(),
                bytes: meta.bytes,
                swept: file.swept,
                max_seq: meta.max_seq,
                first: meta.first.clone(),
                last: meta.last.clone(),
            }
        };
        self.levels.iter().map(|level| level.iter().map(entry).collect()).collect()
    }

    /// Returns the table metadata by level, for picking a compaction.
    pub(crate) fn metas(&self) -> Vec<Vec<TableMeta>> {
        let meta = |file: &Arc<TableFile>| file.meta().clone();
        self.levels.iter().map(|level| level.iter().map(meta).collect()).collect()
    }

    pub(crate) fn counts(&self) -> Vec<u64> {
        self.levels.iter().map(|level| level.len() as u64).collect()
    }

    /// Bytes of each level.
    pub(crate) fn sizes(&self) -> Vec<u64> {
        let size = |level: &Vec<Arc<TableFile>>| level.iter().map(|file| file.meta().bytes).sum();
        self.levels.iter().map(size).collect()
    }

    pub(crate) fn level0_count(&self) -> usize {
        self.levels.first().map_or(0, Vec::len)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.all().map(|file| file.meta().bytes).sum()
    }
}
