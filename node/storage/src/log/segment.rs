//! The log segment that is being written.
//!
//! A segment begins with a checksummed header holding its id and first sequence number. The header
//! and the file name are durable before the first record is written. Invariant: `length` is the end
//! of the last complete batch; any bytes after it are zeros, or are truncated before the next
//! write.
//!
//! A sync that must also persist a new file size or block allocation waits for the file system's
//! journal, and takes about twice as long. To avoid that, space for the entire segment is reserved
//! at creation, and zeros are written ahead of the records before a sync. A completed segment ends
//! at its last record.
//!
//! Segments are deleted, not recycled. Zero filling gives nearly the same benefit, and leaves no
//! stale records from an earlier use.

use super::writing::Batch;
use super::{ClosedSegment, segment_path, sync_failure};
use crate::disk::{AppendFile, Disk};
use crate::envelope::{self, FRAME_BYTES, FileKind};
use crate::error::IoFailure;
use std::path::{Path, PathBuf};

pub(super) const SEGMENT: FileKind = FileKind { magic: *b"KVLOG\0\0\n", version: 3 };

/// The size of the segment header.
pub(crate) const FIRST_RECORD_OFFSET: usize = FRAME_BYTES + 8;
/// How many zeros to write ahead of the records being synced.
const ZERO_FILL_BYTES: u64 = 256 << 10;

pub(super) struct Segment {
    file: Box<dyn AppendFile>,
    path: PathBuf,
    id: u64,
    bytes_max: u64,
    length: u64,
    synced: u64,
    /// The end of the zero-filled region, or `u64::MAX` if there was no space for zeros.
    filled: u64,
    last: u64,
    half_written: bool,
}

impl Segment {
    /// Creates a segment. On error, a file with an invalid header may remain; the next attempt
    /// reuses the id and replaces it.
    pub(super) fn create(
        disk: &dyn Disk,
        dir: &Path,
        id: u64,
        first_sequence: u64,
        bytes_max: u64,
    ) -> Result<Self, IoFailure> {
        let path = segment_path(dir, id);
        let failed = |operation| {
            let path = path.clone();
            move |error| IoFailure::new(&path, operation, &error)
        };
        let mut file = disk.create(&path).map_err(failed("create"))?;
        match file.reserve(bytes_max).map_err(failed("reserve space")) {
            // Ignore a full disk, because the records may still fit.
            Err(failure) if failure.is_full() => {}
            reserved => reserved?,
        }
        let header = envelope::seal(&SEGMENT, id, &first_sequence.to_le_bytes());
        file.append(&header).map_err(failed("append"))?;
        file.sync().map_err(|error| sync_failure(&path, "sync", &error))?;
        disk.sync_dir(dir).map_err(|error| sync_failure(dir, "sync the directory", &error))?;
        let length = header.len() as u64;
        let (synced, filled) = (length, length);
        Ok(Self { file, path, id, bytes_max, length, synced, filled, last: 0, half_written: false })
    }

    /// Writes a batch. On error, part of it may remain after `length`. That part is truncated
    /// before the next batch, or found as an unsynced tail after a crash.
    pub(super) fn append(&mut self, batch: &Batch, sync_follows: bool) -> Result<(), IoFailure> {
        assert_eq!((batch.segment, batch.offset), (self.id, self.length));
        let failed = |operation| {
            let path = &self.path;
            move |error| IoFailure::new(path, operation, &error)
        };
        if self.half_written {
            self.file.cut(self.length).map_err(failed("truncate a failed append"))?;
            self.filled = self.length;
        }
        self.half_written = true;
        let appended = match sync_follows {
            true => self.file.append_before_sync(&batch.bytes),
            false => self.file.append(&batch.bytes),
        };
        if let Err(failure) = appended.map_err(failed("append")) {
            if failure.is_full() && self.file.cut(self.length).is_ok() {
                // The flush that makes this batch unnecessary may need the space of its first part.
                self.filled = self.length;
            }
            return Err(failure);
        }
        self.half_written = false;
        self.length += batch.bytes.len() as u64;
        self.last = batch.last;
        let fill_bytes = ZERO_FILL_BYTES.min(self.bytes_max.saturating_sub(self.length));
        // Fill only after a small batch. Large ones use up the zeros quickly, so filling would
        // double the bytes written and speed up few syncs.
        let is_small = batch.bytes.len() as u64 <= ZERO_FILL_BYTES / 4;
        if sync_follows && is_small && self.length > self.filled && fill_bytes > 0 {
            match self.file.fill(fill_bytes).map_err(failed("preallocate with zeros")) {
                Err(failure) if failure.is_full() => self.filled = u64::MAX,
                filled => {
                    filled?;
                    self.filled = self.length + fill_bytes;
                }
            }
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> Result<(), IoFailure> {
        self.file.sync().map_err(|error| sync_failure(&self.path, "sync", &error))?;
        self.synced = self.length;
        Ok(())
    }

    /// Truncates the file after the last record and syncs it. On error, either nothing changed or
    /// [`Segment::sync`] failed.
    pub(super) fn close(&mut self) -> Result<(), IoFailure> {
        let failed = |error| IoFailure::new(&self.path, "truncate the segment", &error);
        self.file.cut(self.length).map_err(failed)?;
        (self.filled, self.half_written) = (self.length, false);
        self.sync()
    }

    pub(super) fn closed(&self) -> ClosedSegment {
        ClosedSegment { id: self.id, last: self.last, bytes: self.length }
    }

    /// Whether the last append has failed.
    pub(super) fn is_half_written(&self) -> bool {
        self.half_written
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn synced(&self) -> u64 {
        self.synced
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn segment_is_page_aligned_until_closed() {
        let temp_dir = tempfile::tempdir().unwrap();
        let mut segment = Segment::create(&RealDisk, temp_dir.path(), 1, 1, 1 << 20).unwrap();
        let stored = || std::fs::read(segment_path(temp_dir.path(), 1)).unwrap();
        let batch = Batch {
            segment: 1,
            offset: FIRST_RECORD_OFFSET as u64,
            first: 1,
            last: 1,
            bytes: vec![7; 100],
        };
        segment.append(&batch, true).unwrap();
        segment.sync().unwrap();
        assert_eq!(stored().len().is_multiple_of(4_096), crate::disk::real::supports_direct_io());
        segment.close().unwrap();
        assert_eq!(stored()[FIRST_RECORD_OFFSET..], batch.bytes);
    }
}
