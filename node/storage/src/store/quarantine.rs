//! Quarantines a corrupt table, and records which key ranges were lost with it.
//!
//! A lookup, compaction, scrub or replay that finds corruption calls
//! [`Engine::report_suspect_table`]. A job then reads the entire table and rewrites its intact
//! blocks as a replacement. The original is hard-linked into `quarantine/`, next to a report of
//! every corrupt region and the key ranges that it may have held. A single manifest edit removes
//! the table and marks those ranges as lost.
//!
//! A lookup in a lost range fails unless it finds a version newer than everything in the table. It
//! never returns "absent" or an older value. The mark lasts until the range is dropped to rebuild
//! the replica.
//!
//! A read error is not corruption. It is retried, so a temporary disk outage loses nothing. A
//! region counts as corrupt only after it has been unreadable for five minutes while other tables
//! can be read. Otherwise the compactions that need it would fail forever.
//!
//! Bytes that fail their checksum are never copied. If quarantining fails, the table stays in use
//! but is excluded from compactions, and a later tick retries. A failed write fails the store, as
//! it does anywhere else.

use super::engine::Engine;
use crate::compaction::run::MergeError;
use crate::disk::Disk;
use crate::envelope::{self, FileKind};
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

pub(crate) const QUARANTINE_DIR: &str = "quarantine";

const REPORT: FileKind = FileKind { magic: *b"KVQUAR\0\n", version: 1 };

/// The interval between quarantine attempts.
const RETRY_MS: u64 = 10_000;
/// A region that is unreadable for this long, while other tables can be read, counts as corrupt.
const UNREADABLE_TIMEOUT_MS: u64 = 300_000;

#[derive(Default)]
pub(crate) struct QuarantineRetries {
    due_ms: u64,
    /// Tables that have a job queued, so that jobs do not pile up on a disk that is slow to fail.
    queued: BTreeSet<u64>,
    /// Tables with an unreadable region: the error, and when it first occurred.
    unreadable: BTreeMap<u64, (IoFailure, u64)>,
}

/// A key range in which changes were lost. It persists until the range is dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostRange {
    /// The first key.
    pub from: TableKey,
    /// The exclusive upper bound, or `None` if unbounded.
    pub to: Option<TableKey>,
    /// Changes up to this sequence number may be missing.
    pub up_to: u64,
}

impl Engine {
    /// If `error` concerns a live table, schedules that table for verification and returns `true`.
    pub(crate) fn report_suspect_table(self: &Arc<Self>, error: &ReadError) -> bool {
        let Some(path) = error.path() else { return false };
        let name = path.file_name().and_then(|name| name.to_str());
        let Some(id) = name.and_then(manifest::file_number_of) else { return false };
        if path != table_path(&self.tables_dir, id)
            || self.state.load().levels.find_table(id).is_none()
        {
            return false;
        }
        if lock(&self.damaged).insert(TableId(id)) {
            self.schedule_quarantine(id);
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
        ids.iter().for_each(|id| self.schedule_quarantine(id.0));
    }

    /// Queues the job on the compaction lane, so that no compaction uses the table meanwhile.
    fn schedule_quarantine(self: &Arc<Self>, id: u64) {
        if !lock(&self.quarantines).queued.insert(id) {
            return;
        }
        self.submit_critical(Lane::Compact, move |engine| {
            lock(&engine.quarantines).queued.remove(&id);
            if engine.health.check().is_err() {
                return;
            }
            match engine.quarantine(id) {
                Ok(()) => {
                    lock(&engine.quarantines).unreadable.remove(&id);
                    lock(&engine.damaged).remove(&TableId(id));
                }
                Err(_) => engine.metrics.background_errors.add(1),
            }
            engine.compaction_check_due.store(true, Ordering::Release);
            engine.work_if_due();
            engine.admit_stalled();
        });
    }

    /// Verifies a table and quarantines it if it is corrupt. On error, the table stays in use.
    fn quarantine(self: &Arc<Self>, id: u64) -> Result<(), ReadError> {
        let levels = self.state.load().levels.clone();
        let Some((level, mut file)) = levels.find_table(id) else { return Ok(()) };
        let mut verified = file.table().verify(&mut |_| true);
        if let Err(TableError::Io(failure)) = &verified
            && self.is_permanently_unreadable(id, failure, &levels)
        {
            let read_error = ReadError::from(failure.clone());
            file = file.with_gaps();
            verified = file.table().verify(&mut |_| true);
            // Verify again. If the result differs, the disk is recovering, so keep the table.
            if file.table().verify(&mut |_| true) != verified {
                return Err(read_error);
            }
        }
        let report = verified?;
        if report.is_sound() {
            // The read error was transient; the stored data is intact.
            return Ok(());
        }
        let mut written = Vec::new();
        self.link_into_quarantine(id, level, &file, &report)
            .and_then(|()| {
                self.replace_with_intact_entries(id, level, &file, &report, &mut written)
            })
            .map_err(|error| self.abort_compaction(&written, error))?;
        self.metrics.quarantined.add(1);
        Ok(())
    }

    fn is_permanently_unreadable(&self, id: u64, failure: &IoFailure, levels: &Levels) -> bool {
        let now_ms = self.now_ms.load(Ordering::Relaxed);
        let start_ms = self.start_ms.load(Ordering::Relaxed);
        let unreadable_ms = {
            let mut retries = lock(&self.quarantines);
            let first_failure =
                retries.unreadable.entry(id).or_insert_with(|| (failure.clone(), now_ms));
            if first_failure.0 != *failure {
                *first_failure = (failure.clone(), now_ms);
            }
            now_ms.saturating_sub(first_failure.1.max(start_ms))
        };
        if unreadable_ms < UNREADABLE_TIMEOUT_MS {
            return false;
        }
        let disk_works = levels.other_tables_readable(Some(id));
        if !disk_works {
            // The entire disk is failing, so the error is no evidence against this table.
            lock(&self.quarantines).unreadable.remove(&id);
        }
        disk_works
    }

    /// Durably hard-links the file into the quarantine directory and writes the report.
    fn link_into_quarantine(
        &self,
        id: u64,
        level: usize,
        file: &TableFile,
        report: &ScrubReport,
    ) -> Result<(), MergeError> {
        let (disk, dir) = (&*self.disk, self.options.dir.join(QUARANTINE_DIR));
        let io = |path: &PathBuf, operation: &str, error| IoFailure::new(path, operation, &error);
        // A failed link leaves nothing behind, so it is retried like a read error.
        let link_failed = |failure: IoFailure| MergeError::Read(failure.into());
        disk.create_dir(&dir)
            .map_err(|error| link_failed(io(&dir, "create the directory", error)))?;
        let quarantined_path = table_path(&dir, id);
        match disk.link(&table_path(&self.tables_dir, id), &quarantined_path) {
            // Left by an earlier attempt that failed at a later step.
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            done => done.map_err(|error| link_failed(io(&quarantined_path, "link", error)))?,
        }
        let sealed = envelope::seal(&REPORT, id, format_report(level, file, report).as_bytes());
        meta::replace_file(disk, &report_path(&self.options.dir, id), &sealed)
            .and_then(|()| {
                let synced = disk.sync_dir(&self.options.dir);
                synced.map_err(|error| io(&self.options.dir, "sync the directory", error))
            })
            .map_err(|failure| MergeError::Write(failure.into()))
    }

    fn replace_with_intact_entries(
        self: &Arc<Self>,
        id: u64,
        level: usize,
        file: &TableFile,
        report: &ScrubReport,
        written: &mut Vec<u64>,
    ) -> Result<(), MergeError> {
        let mut failure = None;
        let throttle = || self.throttle(Lane::Compact);
        let metas = {
            let intact = intact_entries(file, report).map_while(|item| match item {
                Ok(item) => Some(item),
                Err(error) => {
                    failure = Some(error);
                    None
                }
            });
            self.table_output(level, &throttle).write(&mut intact.peekable(), written)
        };
        if let Some(error) = failure {
            // This region was just verified, so retry instead of declaring it lost.
            return Err(MergeError::Read(error));
        }
        let outputs = self.open_written(&metas.map_err(MergeError::Write)?, file.swept())?;
        let max_seq = file.meta().max_seq;
        self.install(&[id], outputs, level, |manifest| {
            for (first, last) in &report.lost {
                let (from, to) =
                    (TableKey::first_from(first), TableKey::first_from(&key_after(last)));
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

/// Returns the quarantine reports of a data directory, or their read errors, by table number.
pub(crate) fn reports(
    disk: &dyn Disk,
    dir: &std::path::Path,
) -> Vec<(u64, Result<String, OpenError>)> {
    let names = disk.list(&dir.join(QUARANTINE_DIR)).unwrap_or_default();
    let id = |name: &String| u64::from_str_radix(name.strip_suffix(".report")?, 16).ok();
    let read = |id: u64| -> Result<String, OpenError> {
        let path = report_path(dir, id);
        let bytes = meta::read_file(disk, &path)?.unwrap_or_default();
        let text = envelope::open(&path, &REPORT, id, &bytes)?;
        Ok(String::from_utf8_lossy(text).into_owned())
    };
    names.iter().filter_map(id).map(|id| (id, read(id))).collect()
}

pub(crate) fn report_path(dir: &std::path::Path, id: u64) -> PathBuf {
    dir.join(QUARANTINE_DIR).join(format!("{id:016x}.report"))
}

/// Returns the smallest byte string greater than `key`.
pub(super) fn key_after(key: &[u8]) -> Bytes {
    let mut next = key.to_vec();
    next.push(0);
    next.into()
}

/// Iterates over the entries outside the possibly lost ranges. Yields any error except the
/// corruption listed in `report`.
fn intact_entries<'a>(
    file: &'a TableFile,
    report: &'a ScrubReport,
) -> impl Iterator<Item = Result<Item, ReadError>> + 'a {
    // The cursor reads one block ahead and may hit a corrupt one, which ends the intact range.
    let known = |error: &ReadError| match error {
        ReadError::Damaged(found) => {
            report.damages.iter().any(|known| known.offset == found.offset)
        }
        _ => false,
    };
    let starts = report.lost.iter().map(|(_, last)| key_after(last));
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

fn format_report(level: usize, file: &TableFile, report: &ScrubReport) -> String {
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
