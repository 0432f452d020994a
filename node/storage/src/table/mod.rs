//! SSTables: the immutable sorted files of the LSM tree.
//!
//! An entry is (encoded [`TableKey`](crate::TableKey), sequence number, value or erase marker).
//! Entries are sorted by key, then newest first. Because keys begin with the ring hash, a partition
//! is one contiguous byte range of a table. A table is written once by [`TableWriter`], opened as
//! [`Table`], and read with [`Table::find`] or a [`Cursor`].
//!
//! Invariants: data is returned only after its checksum, which covers content, table id and offset,
//! was verified; an open table never changes; a store never reuses a table id.
//!
//! See `docs/internals/storage-format.md` for the format, and the submodules for the design of
//! blocks, filter and index.

mod block;
mod bloom_filter;
mod bucket_filter;
mod codec;
mod cursor;
mod error;
mod fetch;
mod footer;
mod frame;
mod gaps;
mod index;
mod index_cursor;
mod level;
mod lookup;
mod open;
mod reader;
mod scrub;
mod shared_bloom_filter;
#[cfg(test)]
mod tests;
mod uncached_lookup;
mod varint;
mod writer;

pub(crate) use block::key_prefix;
pub(crate) use bloom_filter::filter_hash;
pub use codec::Compression;
pub use cursor::Cursor;
pub use error::TableError;
pub use level::LevelCursor;
pub use lookup::{Absence, Lookup, Probe, ReadMode, TableContext};
pub use reader::Table;
pub use scrub::ScrubReport;
pub(crate) use shared_bloom_filter::SharedFilter;
pub use writer::{TableOptions, TableWriter};

use bytes::Bytes;
use std::fmt;

/// The number of a table file. Never reused in a store, and part of every checksum in the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(pub u64);

impl fmt::Display for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Table metadata, which the manifest stores and compaction uses to pick tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableMeta {
    pub id: TableId,
    /// Length of the file in bytes.
    pub bytes: u64,
    /// Number of entries, including all versions and erase markers.
    pub entries: u64,
    /// Number of erase markers.
    pub erasures: u64,
    /// Smallest key.
    pub first: Bytes,
    /// Largest key.
    pub last: Bytes,
    /// Smallest sequence number.
    pub min_seq: u64,
    /// Largest sequence number.
    pub max_seq: u64,
}

impl TableMeta {
    /// Whether the table's inclusive key range overlaps `first..=last`.
    pub fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        self.first.as_ref() <= last && first <= self.last.as_ref()
    }
}
