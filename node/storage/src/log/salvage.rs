//! Reads a log that is corrupt before its end, recovering every valid record and reporting the
//! gaps.
//!
//! Sequence numbers are consecutive, so the number of records missing between two valid ones is
//! known, though their keys are not. If no valid record follows, the size of the corrupt region
//! bounds that number. This module modifies no files.

use super::record::{self, HEADER_BYTES, Record};
use super::replay::{Replayed, list_segments};
use super::resync::RecordSearch;
use super::segment::{FIRST_RECORD_OFFSET, SEGMENT};
use super::{ClosedSegment, segment_path};
use crate::disk::Disk;
use crate::error::{Damage, OpenError};
use crate::{envelope, meta};
use bytes::Bytes;
use std::path::Path;

/// The records lost from a corrupt log.
#[derive(Default)]
pub(crate) struct MissingRecords {
    pub(crate) damages: Vec<Damage>,
    /// The last missing sequence number, or 0 if none is missing.
    pub(crate) last: u64,
    /// An upper bound on the number of missing records.
    pub(crate) count: u64,
}

struct SalvageReader<'a> {
    floor: u64,
    /// The last sequence number accounted for: read, or known to be missing.
    seen: u64,
    /// Corrupt bytes that may hold records after `seen`, and that no valid record has followed yet.
    corrupt_bytes: u64,
    missing: MissingRecords,
    replayed: Replayed,
    apply: &'a mut dyn FnMut(Record) -> Result<(), OpenError>,
}

/// Passes every valid record above `floor` to `apply`, in order.
pub(crate) fn read(
    disk: &dyn Disk,
    dir: &Path,
    floor: u64,
    apply: &mut dyn FnMut(Record) -> Result<(), OpenError>,
) -> Result<(Replayed, MissingRecords), OpenError> {
    let ids = list_segments(disk, dir)?;
    let replayed = Replayed { last: floor, next_id: 1, ..Replayed::default() };
    let missing = MissingRecords::default();
    let mut reader =
        SalvageReader { floor, seen: floor, corrupt_bytes: 0, missing, replayed, apply };
    for id in &ids {
        let path = segment_path(dir, *id);
        let bytes = Bytes::from(meta::read_file(disk, &path)?.unwrap_or_default());
        reader.read_segment(&path, *id, &bytes, Some(id) == ids.last())?;
    }
    if reader.corrupt_bytes > 0 {
        // A record is at least as long as its header plus the shortest key.
        reader.advance_to(reader.seen + 1 + reader.corrupt_bytes / (HEADER_BYTES as u64 + 2 + 9));
    }
    reader.replayed.last = reader.seen;
    Ok((reader.replayed, reader.missing))
}

impl SalvageReader<'_> {
    /// Counts any gap before `next`, the next sequence number in the log, as missing.
    fn advance_to(&mut self, next: u64) {
        if next > self.seen + 1 {
            self.missing.last = next - 1;
            self.missing.count += next - 1 - self.seen;
            self.seen = next - 1;
        }
        self.corrupt_bytes = 0;
    }

    fn report_damage(&mut self, path: &Path, at: usize, detail: &str) {
        let (path, offset) = (path.to_path_buf(), at as u64);
        self.missing.damages.push(Damage { path, offset, detail: detail.into() });
    }

    fn read_segment(
        &mut self,
        path: &Path,
        id: u64,
        bytes: &Bytes,
        is_last: bool,
    ) -> Result<(), OpenError> {
        let search = RecordSearch::new(bytes, id);
        match envelope::open(path, &SEGMENT, id, bytes) {
            Ok(body) if body.len() == 8 => self.advance_to(envelope::u64_at(body, 0)),
            Err(error @ OpenError::NewerVersion { .. }) => return Err(error),
            _ if is_last && !search.proves_header_durable() => {}
            _ => self.report_damage(path, 0, "corrupted segment header"),
        }
        let mut at = FIRST_RECORD_OFFSET;
        while at < bytes.len() {
            if let Some(found) = record::decode(bytes, id, at) {
                at += found.length;
                self.apply_record(found.record)?;
                continue;
            }
            if bytes[at..].iter().all(|byte| *byte == 0) || (is_last && !search.proves_damage(at)) {
                break;
            }
            self.report_damage(path, at, "invalid record before the end of the commit log");
            let next = search.next_valid_record(at + 1);
            let end = next.unwrap_or(bytes.len());
            self.corrupt_bytes += (end - at) as u64;
            at = end;
        }
        self.replayed.next_id = id + 1;
        self.replayed.closed.push(ClosedSegment { id, last: self.seen, bytes: bytes.len() as u64 });
        Ok(())
    }

    fn apply_record(&mut self, record: Record) -> Result<(), OpenError> {
        if record.sequence > self.seen {
            self.advance_to(record.sequence);
            self.seen = record.sequence;
            (self.apply)(record)?;
            self.replayed.records += 1;
        }
        // Even a record that was skipped (already flushed, or a duplicate) shows that the corrupt
        // bytes before it held nothing newer.
        self.corrupt_bytes = 0;
        assert!(self.seen >= self.floor);
        Ok(())
    }
}
