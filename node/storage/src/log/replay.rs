//! Replays the log when the store opens. Replay is idempotent.
//!
//! The last segment may end in a torn write. It is durably replaced by its valid prefix before any
//! new segment is created, so that a later replay never finds the torn bytes in the middle of the
//! log. Zeros after the last record are ignored. Any other invalid bytes are corruption and fail
//! the open. Missing segments show up as a gap in the sequence numbers. Records up to the `floor`
//! are already in tables, so a segment that holds only such records is skipped.
//!
//! The last segment is rewritten, not just truncated. Its replayed records are served from then on
//! and must be durable, but a killed process may have left them only in the page cache. A sync does
//! not help if an earlier one failed: Linux then marks the pages clean and keeps returning them,
//! but never writes them (Rebello et al., USENIX ATC 2020). Only the last segment can hold such
//! bytes, because each is synced before the next is created.

use super::record::{self, Record};
use super::resync::RecordSearch;
use super::segment::{FIRST_RECORD_OFFSET, SEGMENT};
use super::{ClosedSegment, segment_path};
use crate::disk::Disk;
use crate::error::{Damage, IoFailure, OpenError};
use crate::{envelope, meta};
use bytes::Bytes;
use std::path::Path;

#[derive(Default)]
pub(crate) struct Replayed {
    /// The last sequence number found or known to be in tables.
    pub(crate) last: u64,
    pub(crate) next_id: u64,
    pub(crate) closed: Vec<ClosedSegment>,
    /// Number of records passed to `apply`.
    pub(crate) records: u64,
    /// Bytes discarded from the end of the last segment.
    pub(crate) torn_bytes: u64,
}

/// Returns the ids of the segments in `dir`, in ascending order.
pub(crate) fn list_segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, IoFailure> {
    let names = disk.list(dir).map_err(|error| IoFailure::new(dir, "list", &error))?;
    let mut ids: Vec<u64> = names.iter().filter_map(|name| segment_id(name)).collect();
    ids.sort_unstable();
    Ok(ids)
}

fn segment_id(name: &str) -> Option<u64> {
    meta::file_number(name.strip_suffix(".log")?)
}

/// Passes every record above `floor` to `apply`, in order.
pub(crate) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    floor: u64,
    apply: &mut dyn FnMut(Record) -> Result<(), OpenError>,
) -> Result<Replayed, OpenError> {
    remove_leftovers(disk, dir)?;
    let ids = list_segments(disk, dir)?;
    let mut replayed = Replayed { last: floor, next_id: 1, ..Replayed::default() };
    let mut last_seen = 0;
    for (at, id) in ids.iter().enumerate() {
        let is_last = Some(id) == ids.last();
        if let Some(next) = ids.get(at + 1)
            && first_sequence(disk, dir, *next).is_some_and(|first| first <= floor + 1)
        {
            // The segment is fully flushed, and only its removal was interrupted.
            replayed.closed.push(ClosedSegment { id: *id, last: floor, bytes: 0 });
            continue;
        }
        replay_segment(disk, dir, *id, is_last, floor, &mut last_seen, &mut replayed, apply)?;
    }
    // A killed process may have left directory entries unsynced, and the store will rely on them.
    disk.sync_dir(dir).map_err(|error| IoFailure::new(dir, "sync the directory", &error))?;
    Ok(replayed)
}

/// Removes the temporary files left by a crash while a segment was being replaced or removed.
fn remove_leftovers(disk: &dyn Disk, dir: &Path) -> Result<(), IoFailure> {
    let names = disk.list(dir).map_err(|error| IoFailure::new(dir, "list", &error))?;
    for name in names
        .iter()
        .filter(|name| name.strip_suffix(meta::TEMPORARY_SUFFIX).and_then(segment_id).is_some())
    {
        // Failure is harmless: the file only wastes space.
        let _ = disk.remove(&dir.join(name));
    }
    Ok(())
}

fn rewrite_segment(disk: &dyn Disk, path: &Path, valid: &[u8]) -> Result<(), IoFailure> {
    match meta::replace_file(disk, path, valid) {
        // No space for a second copy, so fall back to truncating and syncing.
        Err(failure) if failure.is_full() => {
            let failed = |error| IoFailure::new(path, "truncate the torn tail", &error);
            disk.truncate(path, valid.len() as u64).map_err(failed)
        }
        replaced => replaced,
    }
}

/// Returns the first sequence number from a segment's header, or `None` if it is unreadable.
fn first_sequence(disk: &dyn Disk, dir: &Path, id: u64) -> Option<u64> {
    let path = segment_path(dir, id);
    let mut header = [0; FIRST_RECORD_OFFSET];
    disk.open_read(&path).ok()?.read_at(0, &mut header).ok()?;
    let body = envelope::open(&path, &SEGMENT, id, &header).ok()?;
    (body.len() == 8).then(|| envelope::u64_at(body, 0))
}

/// Reads a completed segment of `length` bytes and verifies every record.
pub(crate) fn verify(disk: &dyn Disk, dir: &Path, id: u64, length: u64) -> Result<(), OpenError> {
    let path = segment_path(dir, id);
    let bytes = Bytes::from(meta::read_file(disk, &path)?.unwrap_or_default());
    let damaged = |offset: usize, detail: &str| -> OpenError {
        Damage { path: path.clone(), offset: offset as u64, detail: detail.into() }.into()
    };
    envelope::open(&path, &SEGMENT, id, &bytes)?;
    let mut at = FIRST_RECORD_OFFSET;
    while (at as u64) < length {
        let found = record::decode(&bytes, id, at);
        at += found.ok_or_else(|| damaged(at, "invalid record"))?.length;
    }
    match at as u64 == length {
        true => Ok(()),
        false => Err(damaged(at, "longer than it was when it was closed")),
    }
}

fn replay_segment(
    disk: &dyn Disk,
    dir: &Path,
    id: u64,
    is_last: bool,
    floor: u64,
    last_seen: &mut u64,
    replayed: &mut Replayed,
    apply: &mut dyn FnMut(Record) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    let path = segment_path(dir, id);
    let bytes = Bytes::from(meta::read_file(disk, &path)?.unwrap_or_default());
    let damaged = |offset: usize, detail: String| -> OpenError {
        Damage { path: path.clone(), offset: offset as u64, detail }.into()
    };
    let gap = |sequence: u64, last_seen: u64| sequence > last_seen.max(floor) + 1;
    let mut at = match envelope::open(&path, &SEGMENT, id, &bytes) {
        Ok(body) if body.len() == 8 => {
            let first = envelope::u64_at(body, 0);
            if gap(first, *last_seen) {
                let missing = (*last_seen).max(floor) + 1;
                return Err(damaged(0, format!("records {missing} to {} are missing", first - 1)));
            }
            FIRST_RECORD_OFFSET
        }
        Ok(_) => return Err(damaged(0, "invalid segment header".into())),
        Err(OpenError::Damaged(_))
            if is_last && !RecordSearch::new(&bytes, id).proves_header_durable() =>
        {
            replayed.torn_bytes += bytes.len() as u64;
            let failed = |error| IoFailure::new(&path, "remove a torn segment", &error);
            return Ok(disk.remove(&path).map_err(failed)?);
        }
        Err(error) => return Err(error),
    };
    while at < bytes.len() {
        let Some(found) = record::decode(&bytes, id, at) else {
            // A segment normally ends in prefilled zeros.
            let torn = bytes[at..].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            if is_last && (torn == 0 || !RecordSearch::new(&bytes, id).proves_damage(at)) {
                replayed.torn_bytes += torn as u64;
                break;
            }
            return Err(damaged(at, "invalid record before the end of the commit log".into()));
        };
        let sequence = found.record.sequence;
        if sequence <= *last_seen || gap(sequence, *last_seen) {
            return Err(damaged(at, format!("record {sequence} follows record {last_seen}")));
        }
        if found.synced > at as u64 {
            // No valid writer produces this: the record claims that unwritten bytes were synced.
            return Err(damaged(at, "the record's synced length exceeds its own offset".into()));
        }
        *last_seen = sequence;
        if sequence > floor {
            apply(found.record)?;
            replayed.records += 1;
        }
        at += found.length;
    }
    if is_last {
        rewrite_segment(disk, &path, &bytes[..at])?;
    }
    replayed.last = floor.max(*last_seen);
    replayed.next_id = id + 1;
    replayed.closed.push(ClosedSegment { id, last: *last_seen, bytes: at as u64 });
    Ok(())
}
