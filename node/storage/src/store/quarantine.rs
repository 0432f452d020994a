//! What happens to a damaged table: it is set aside, and what it held is known to be missing.
//!
//! Whoever meets damage (a lookup, a merge, the scrub, the replay) reports it with [`Engine::suspect`].
//! A job then reads the whole table. Its sound blocks are written out again in its place; the file
//! keeps a name in `quarantine/`, beside a report of every damaged place and of the key ranges that
//! these may have held; and the manifest names these ranges as lost, in the same edit that takes the
//! table out. From then on a lookup there answers an error unless it finds something newer than all that
//! the table held: never "absent", never an older value. The mark lasts until the range is dropped,
//! which is how a replica is rebuilt.
//!
//! A place that the disk does not give is no damage: it is read again, and a disk that gives nothing for a
//! while costs nothing. Only where the same place of a table stays unreadable for five minutes while the disk
//! gives others does it count as damaged: else merges that need it would fail for ever.
//!
//! Bytes that fail their checksum are never copied. If anything here fails, the table stays in
//! use as it is, out of merges, and a later tick tries again; a failed write ends the store, as any does.

use super::engine::Engine;
use crate::compaction::run::MergeError;
use crate::disk::Disk;
use crate::envelope::{self, Kind};
use crate::error::{IoFailure, OpenError, ReadError};
use crate::key::TableKey;
use crate::levels::{Levels, TableFile};
use crate::locks::lock;
use crate::maintenance::Lane;
use crate::manifest::{self, table_path};
use crate::merge::{Item, Run};
use crate::meta;
use crate::table::{ScrubReport, TableError, TableId};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Where damaged files are kept, in the data directory.
pub(crate) const QUARANTINE: &str = "quarantine";

const REPORT: Kind = Kind { magic: *b"KVQUAR\0\n", version: 1 };

/// A quarantine that did not succeed is tried again after this time.
const RETRY_MS: u64 = 10_000;
/// A place that cannot be read for so long, while the disk gives others, counts as damaged.
const GIVEN_UP_AFTER_MS: u64 = 300_000;

/// Quarantines that did not succeed yet.
#[derive(Default)]
pub(crate) struct Retries {
    /// When they are tried again.
    due_ms: u64,
    /// Tables whose turn on the lane comes: a disk that is slow to fail must not have them pile up.
    queued: BTreeSet<u64>,
    /// Tables that cannot be read to their end: where not, and since when.
    unread: BTreeMap<u64, (IoFailure, u64)>,
}

/// A range of keys of which changes were lost. It lasts until the range is dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostRange {
    /// The first key.
    pub from: TableKey,
    /// The first key behind the range; `None`: to the end.
    pub to: Option<TableKey>,
    /// Changes up to this sequence number may be missing.
    pub up_to: u64,
}

impl Engine {
    /// Whether damage, or a place that cannot be read, lies in a table in use; then the table will be looked at.
    pub(crate) fn suspect(self: &Arc<Self>, error: &ReadError) -> bool {
        let Some(path) = error.path() else { return false };
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(id) = name.and_then(manifest::number_of) else { return false };
        if path != table_path(&self.tables_dir, id)
            || self.state.load().levels.place_of(id).is_none()
        {
            return false;
        }
        if lock(&self.damaged).insert(TableId(id)) {
            self.quarantine_soon(id);
        }
        true
    }

    pub(super) fn retry_quarantines(self: &Arc<Self>, now_ms: u64) {
        {
            let mut retries = lock(&self.quarantines);
            if now_ms < retries.due_ms {
                return;
            }
            retries.due_ms = now_ms + RETRY_MS;
        }
        let ids: Vec<TableId> = lock(&self.damaged).iter().copied().collect();
        ids.iter().for_each(|id| self.quarantine_soon(id.0));
    }

    /// On the compaction lane: no merge has the table as its input then.
    fn quarantine_soon(self: &Arc<Self>, id: u64) {
        if !lock(&self.quarantines).queued.insert(id) {
            return;
        }
        self.submit_vital(Lane::Compact, move |engine| {
            lock(&engine.quarantines).queued.remove(&id);
            if engine.health.check().is_err() {
                return;
            }
            match engine.quarantine(id) {
                Ok(()) => {
                    lock(&engine.quarantines).unread.remove(&id);
                    lock(&engine.damaged).remove(&TableId(id));
                }
                Err(_) => engine.figures.background_errors.add(1),
            }
            engine.merge_check_due.store(true, Ordering::Release);
            engine.work_if_due();
            engine.admit_stalled();
        });
    }

    /// Error: the table is still in use.
    fn quarantine(self: &Arc<Self>, id: u64) -> Result<(), ReadError> {
        let levels = self.state.load().levels.clone();
        let Some((level, mut file)) = levels.place_of(id) else { return Ok(()) };
        let mut verified = file.table().verify(&mut |_| true);
        if let Err(TableError::Io(failure)) = &verified
            && self.is_given_up(id, failure, &levels)
        {
            let unread = ReadError::from(failure.clone());
            file = file.with_gaps();
            verified = file.table().verify(&mut |_| true);
            // A disk that comes back meanwhile gives more the second time: then nothing is given up.
            if file.table().verify(&mut |_| true) != verified {
                return Err(unread);
            }
        }
        let report = verified?;
        if report.is_sound() {
            // Read wrongly, not stored wrongly.
            return Ok(());
        }
        let mut written = Vec::new();
        self.set_aside(id, level, &file, &report)
            .and_then(|()| self.replace_by_sound_part(id, level, &file, &report, &mut written))
            .map_err(|error| self.give_up(&written, error))?;
        self.figures.quarantined.add(1);
        Ok(())
    }

    /// Whether a table that cannot be read to its end counts as damaged from now on.
    fn is_given_up(&self, id: u64, failure: &IoFailure, levels: &Levels) -> bool {
        let now_ms = self.now_ms.load(Ordering::Relaxed);
        let start_ms = self.start_ms.load(Ordering::Relaxed);
        let unread_ms = {
            let mut retries = lock(&self.quarantines);
            let place = retries.unread.entry(id).or_insert_with(|| (failure.clone(), now_ms));
            if place.0 != *failure {
                *place = (failure.clone(), now_ms);
            }
            now_ms.saturating_sub(place.1.max(start_ms))
        };
        if unread_ms < GIVEN_UP_AFTER_MS {
            return false;
        }
        let given = levels.are_given(Some(id));
        if !given {
            // Then it says nothing of this table.
            lock(&self.quarantines).unread.remove(&id);
        }
        given
    }

    /// Gives the file a name in the quarantine, and writes the report; both durable when this returns.
    fn set_aside(
        &self,
        id: u64,
        level: usize,
        file: &TableFile,
        report: &ScrubReport,
    ) -> Result<(), MergeError> {
        let (disk, dir) = (&*self.disk, self.options.dir.join(QUARANTINE));
        let io = |path: &PathBuf, what: &str, error| IoFailure::new(path, what, &error);
        // A name that was not given leaves nothing behind.
        let unnamed = |failure: IoFailure| MergeError::Read(failure.into());
        disk.create_dir(&dir).map_err(|error| unnamed(io(&dir, "create the directory", error)))?;
        let aside = table_path(&dir, id);
        match disk.link(&table_path(&self.tables_dir, id), &aside) {
            // From an attempt that failed later on.
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            done => done.map_err(|error| unnamed(io(&aside, "link", error)))?,
        }
        let sealed = envelope::seal(&REPORT, id, told(level, file, report).as_bytes());
        meta::replace_file(disk, &report_path(&self.options.dir, id), &sealed)
            .and_then(|()| {
                let synced = disk.sync_dir(&self.options.dir);
                synced.map_err(|error| io(&self.options.dir, "sync the directory", error))
            })
            .map_err(|failure| MergeError::Write(failure.into()))
    }

    fn replace_by_sound_part(
        self: &Arc<Self>,
        id: u64,
        level: usize,
        file: &TableFile,
        report: &ScrubReport,
        written: &mut Vec<u64>,
    ) -> Result<(), MergeError> {
        let mut failure = None;
        let breathe = || self.breathe(Lane::Compact);
        let metas = {
            let sound = sound_part(file, report).map_while(|item| match item {
                Ok(item) => Some(item),
                Err(error) => {
                    failure = Some(error);
                    None
                }
            });
            self.output(level, &breathe).write(&mut sound.peekable(), written)
        };
        if let Some(error) = failure {
            // It was read well a moment ago: nothing is given up for that.
            return Err(MergeError::Read(error));
        }
        let outputs = self.open_written(&metas.map_err(MergeError::Write)?, file.swept())?;
        let max_seq = file.meta().max_seq;
        self.install(&[id], outputs, level, |manifest| {
            for (first, last) in &report.lost {
                let (from, to) = (TableKey::first_from(first), TableKey::first_from(&behind(last)));
                let lost = manifest.lost.raised(from.encoded(), Some(to.encoded()), max_seq);
                manifest.lost = lost;
            }
        })
        .map_err(|failure| MergeError::Write(failure.into()))
    }

    pub(crate) fn lost_ranges(&self) -> Vec<LostRange> {
        let state = self.state.load();
        let range = |span: &crate::spans::Span| LostRange {
            from: TableKey::first_from(&span.from),
            to: span.to.as_deref().map(TableKey::first_from),
            up_to: span.sequence,
        };
        state.ranges.lost().iter().map(range).collect()
    }
}

/// The reports in the quarantine of a data directory, by number of the table. Error of one: it is damaged
/// or cannot be read.
pub(crate) fn reports(
    disk: &dyn Disk,
    dir: &std::path::Path,
) -> Vec<(u64, Result<String, OpenError>)> {
    let names = disk.list(&dir.join(QUARANTINE)).unwrap_or_default();
    let id = |name: &String| u64::from_str_radix(name.strip_suffix(".report")?, 16).ok();
    let read = |id: u64| -> Result<String, OpenError> {
        let path = report_path(dir, id);
        let bytes = meta::read_whole(disk, &path)?.unwrap_or_default();
        let text = envelope::open(&path, &REPORT, id, &bytes)?;
        Ok(String::from_utf8_lossy(text).into_owned())
    };
    names.iter().filter_map(id).map(|id| (id, read(id))).collect()
}

/// The report that stands beside a table in quarantine.
pub(crate) fn report_path(dir: &std::path::Path, id: u64) -> PathBuf {
    dir.join(QUARANTINE).join(format!("{id:016x}.report"))
}

/// The first key behind another.
pub(super) fn behind(key: &[u8]) -> Bytes {
    let mut behind = key.to_vec();
    behind.push(0);
    behind.into()
}

/// Every entry outside the ranges that may be lost. Error: anything but the damage of the report.
fn sound_part<'a>(
    file: &'a TableFile,
    report: &'a ScrubReport,
) -> impl Iterator<Item = Result<Item, ReadError>> + 'a {
    // The cursor looks one block ahead and may find a damaged one: that is the end of a piece.
    let known = |error: &ReadError| match error {
        ReadError::Damaged(met) => report.damages.iter().any(|known| known.offset == met.offset),
        _ => false,
    };
    let starts = report.lost.iter().map(|(_, last)| behind(last));
    let starts = std::iter::once(file.meta().first.clone()).chain(starts);
    let ends = report.lost.iter().map(|(first, _)| Some(first.clone())).chain([None]);
    starts.zip(ends).flat_map(move |(start, end)| {
        let run: Run = match file.run_from(&start) {
            Ok(run) => run,
            Err(error) => Box::new(std::iter::once(Err(error.into()))),
        };
        run.map_while(move |item| match item {
            Ok((key, version)) => {
                end.as_ref().is_none_or(|end| key < *end).then_some(Ok((key, version)))
            }
            Err(error) if known(&error) => None,
            Err(error) => Some(Err(error)),
        })
    })
}

/// The report as text, one fact a line.
fn told(level: usize, file: &TableFile, report: &ScrubReport) -> String {
    use std::fmt::Write;
    let meta = file.meta();
    let key = |key: &Bytes| match TableKey::from_encoded(key.clone()) {
        Ok(key) => format!("{key:?}"),
        Err(_) => format!("{}", key.escape_ascii()),
    };
    let mut text = String::new();
    let _ = writeln!(
        text,
        "table {} of level {level}: {} entries, sequence numbers {} to {}, keys {} to {}",
        meta.id,
        meta.entries,
        meta.min_seq,
        meta.max_seq,
        key(&meta.first),
        key(&meta.last),
    );
    let _ = writeln!(text, "sound entries: {}", report.entries);
    for damage in &report.damages {
        let _ = writeln!(text, "damaged at byte {}: {}", damage.offset, damage.detail);
    }
    for (first, last) in &report.lost {
        let _ = writeln!(text, "may be lost: {} to {}", key(first), key(last));
    }
    text
}
