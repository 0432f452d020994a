//! Reads a table that has permanently unreadable sectors.
//!
//! Unreadable ranges are returned as zeros, which fail their checksums. A lost sector is thus
//! handled like bit rot: its blocks count as damaged, and quarantine keeps the others. The
//! properties and top index are reused from when the table was opened.

use super::Table;
use crate::disk::RandomRead;
use std::io;
use std::sync::{Arc, Mutex};

/// A failed read is retried in chunks of this size.
const PIECE_BYTES: u64 = 4 << 10;
/// Distance between the offsets at which [`Table::probe_readable`] looks for uncached data.
const PROBE_STRIDE_BYTES: usize = 64 << 10;

struct ZeroFillingReader(Arc<dyn RandomRead>);

impl RandomRead for ZeroFillingReader {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if self.0.read_at(offset, buf).is_ok() {
            return Ok(());
        }
        let (mut at, mut rest) = (offset, buf);
        while !rest.is_empty() {
            let length = rest.len().min((PIECE_BYTES - at % PIECE_BYTES) as usize);
            let (chunk, tail) = rest.split_at_mut(length);
            if self.0.read_at(at, chunk).is_err() {
                chunk.fill(0);
            }
            (at, rest) = (at + length as u64, tail);
        }
        Ok(())
    }

    fn try_read_cached(&self, _offset: u64, _buf: &mut [u8]) -> io::Result<bool> {
        Ok(false)
    }

    fn len(&self) -> u64 {
        self.0.len()
    }
}

impl Table {
    /// Returns a view of this table in which unreadable blocks count as damaged.
    pub(crate) fn with_gaps(&self) -> Table {
        Table {
            path: self.path.clone(),
            file: Arc::new(ZeroFillingReader(self.file.clone())),
            context: self.context.clone(),
            prefix_range: self.prefix_range,
            properties: self.properties.clone(),
            properties_handle: self.properties_handle,
            top: self.top.clone(),
            index: None,
            filter: None,
            faults: Mutex::default(),
            large_blocks: Default::default(),
        }
    }

    /// Whether the disk can read an uncached part of the table. `None` if no such part was found.
    pub(crate) fn probe_readable(&self) -> Option<bool> {
        let mut byte = [0];
        let mut offsets = (0..self.file.len()).step_by(PROBE_STRIDE_BYTES);
        let at =
            offsets.find(|at| !matches!(self.file.try_read_cached(*at, &mut byte), Ok(true)))?;
        Some(self.file.read_at(at, &mut byte).is_ok())
    }
}
