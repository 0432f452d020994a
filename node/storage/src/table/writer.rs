//! Writes one table file sequentially from sorted entries.
//!
//! File layout: header, data blocks, filter pages, index partitions, top index, properties,
//! trailer. The index follows the data, so the writer keeps only one block in memory, plus the
//! separators so far and 24 bytes per key for the filter, whose size is known only at the end. A
//! large value gets a block of its own. The versions of a key may span blocks but stay in order, so
//! a search from the first candidate block finds the newest version first.
//!
//! Invariant: [`TableWriter::finish`] syncs the file before it returns. The caller must sync the
//! directory before anything refers to the table.

use super::block::BlockBuilder;
use super::bloom_filter::{DEFAULT_BITS_PER_KEY, FilterBuilder, PAGE_BYTES};
use super::bucket_filter::BucketFilterBuilder;
use super::codec::{Compression, Compressor};
use super::footer::{self, Properties};
use super::frame::{BlockHandle, BlockKind, Codec, SEAL_BYTES, seal, seal_parts};
use super::{TableError, TableId, TableMeta};
use crate::disk::AppendFile;
use crate::error::IoFailure;
use crate::version::{FRAGMENT_BIT, Version, encode_fragment};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use std::path::{Path, PathBuf};

/// Hard limit on a block's content, and thus on a single entry.
pub(crate) const BLOCK_MAX_BYTES: u64 = 1 << 30;
/// Upper bound on the size of an entry, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 40;
const BUFFER_BYTES: usize = 256 << 10;

/// Options for writing tables. Readers do not need them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableOptions {
    /// Target size of a data block in bytes, before compression and the checksum.
    pub block_bytes: usize,
    /// Target size of an index partition in bytes.
    pub index_bytes: usize,
    /// Bloom filter bits for each key; false positives are about 0.6 % at 12, 0.13 % at 16, 0.05 %
    /// at 20, 0.02 % at 24.
    pub filter_bits_per_key: u32,
    pub compression: Compression,
}

impl Default for TableOptions {
    fn default() -> Self {
        TableOptions {
            block_bytes: 4 << 10,
            index_bytes: 8 << 10,
            filter_bits_per_key: DEFAULT_BITS_PER_KEY,
            compression: Compression::default(),
        }
    }
}

/// Writes one table. Dropping the writer before [`finish`](Self::finish) leaves an unreferenced
/// file.
pub struct TableWriter {
    id: TableId,
    path: PathBuf,
    file: Box<dyn AppendFile>,
    options: TableOptions,
    buffer: Vec<u8>,
    digest: Digest,
    offset: u64,
    data: BlockBuilder,
    index: BlockBuilder,
    top: BlockBuilder,
    partitions: Vec<Vec<u8>>,
    partition_ends: Vec<Vec<u8>>,
    /// The last data block and its last key. Its separator is chosen once the next key is known.
    pending: Option<(BlockHandle, Vec<u8>)>,
    filter: FilterBuilder,
    bucket_filter: BucketFilterBuilder,
    compressor: Compressor,
    first: Vec<u8>,
    last: Vec<u8>,
    last_seq: u64,
    entries: u64,
    erasures: u64,
    blocks: u64,
    min_seq: u64,
    max_seq: u64,
    raw_bytes: u64,
    has_fragments: bool,
}

impl TableWriter {
    /// Begins table `id` in an empty file. `path` is for messages only.
    pub fn new(
        id: TableId,
        path: &Path,
        file: Box<dyn AppendFile>,
        options: TableOptions,
    ) -> Result<Self, TableError> {
        let mut writer = TableWriter {
            id,
            path: path.into(),
            file,
            options,
            buffer: Vec::with_capacity(BUFFER_BYTES),
            digest: Digest::new(CrcAlgorithm::Crc32Iscsi),
            offset: 0,
            data: BlockBuilder::default(),
            index: BlockBuilder::default(),
            top: BlockBuilder::default(),
            partitions: Vec::new(),
            partition_ends: Vec::new(),
            pending: None,
            filter: FilterBuilder::new(options.filter_bits_per_key),
            bucket_filter: BucketFilterBuilder::default(),
            compressor: Compressor::new(options.compression),
            first: Vec::new(),
            last: Vec::new(),
            last_seq: 0,
            entries: 0,
            erasures: 0,
            blocks: 0,
            min_seq: u64::MAX,
            max_seq: 0,
            raw_bytes: 0,
            has_fragments: false,
        };
        writer.append(&footer::header(id))?;
        Ok(writer)
    }

    /// Appends an entry, where `None` is an erase marker. Fails if the entry is out of order or too
    /// large, or on a disk error.
    pub fn add(&mut self, key: &[u8], seq: u64, value: Option<&[u8]>) -> Result<(), TableError> {
        self.add_marked(key, (seq, 0), value)
    }

    /// Appends the only version of a key, which may be a fragment.
    pub(crate) fn add_version(&mut self, key: &[u8], version: &Version) -> Result<(), TableError> {
        let Some(fragment) = version.value.as_ref().filter(|_| version.is_fragment()) else {
            return self.add(key, version.sequence, version.value.as_deref());
        };
        self.has_fragments = true;
        let encoded = encode_fragment(version.predecessor, fragment);
        self.add_marked(key, (version.sequence, FRAGMENT_BIT), Some(&encoded))
    }

    fn add_marked(
        &mut self,
        key: &[u8],
        (seq, mark): (u64, u64),
        value: Option<&[u8]>,
    ) -> Result<(), TableError> {
        let is_new_key = self.entries == 0 || key > self.last.as_slice();
        if !is_new_key && (key < self.last.as_slice() || seq >= self.last_seq) {
            return Err(TableError::Unsorted);
        }
        let bytes = key.len() as u64 + value.map_or(0, |v| v.len() as u64) + ENTRY_OVERHEAD_BYTES;
        if bytes > BLOCK_MAX_BYTES {
            return Err(TableError::TooLarge { bytes, limit: BLOCK_MAX_BYTES });
        }
        if !self.data.is_empty() && self.data.len() as u64 + bytes > self.options.block_bytes as u64
        {
            self.finish_block()?;
        }
        if let Some((handle, last)) = self.pending.take() {
            self.index_block(handle, separator(&last, key))?;
        }
        if is_new_key {
            self.filter.add(key);
            self.bucket_filter.add(key);
            if self.entries == 0 {
                self.first = key.to_vec();
            }
            self.last.clear();
            self.last.extend_from_slice(key);
        }
        match value {
            Some(value) if self.data.is_empty() && !self.compressor.may_shrink(value) => {
                self.append_uncopied(key, seq | mark, value)?;
            }
            _ => self.data.add(key, seq | mark, value),
        }
        self.last_seq = seq;
        self.entries += 1;
        self.erasures += u64::from(value.is_none());
        self.min_seq = self.min_seq.min(seq);
        self.max_seq = self.max_seq.max(seq);
        self.raw_bytes += key.len() as u64 + value.map_or(0, |v| v.len() as u64);
        Ok(())
    }

    /// The approximate size of the file if it were finished now.
    pub fn estimated_bytes(&self) -> u64 {
        self.offset + self.data.len() as u64
    }

    /// Entries added so far.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Syncs the completed blocks, to shorten the final sync. After an error the table is unusable.
    pub fn sync(&mut self) -> Result<(), TableError> {
        self.flush_buffer()?;
        self.file.sync().map_err(|error| IoFailure::new(&self.path, "sync", &error).into())
    }

    /// Completes and syncs the file, and returns its metadata. Fails with `Unsorted` if no entry
    /// was added.
    pub fn finish(mut self) -> Result<TableMeta, TableError> {
        if self.entries == 0 {
            return Err(TableError::Unsorted);
        }
        self.finish_block()?;
        if let Some((handle, last)) = self.pending.take() {
            self.index_block(handle, last)?;
        }
        self.finish_partition();
        let data_end = self.offset;
        let oversize = self.raw_bytes / (self.blocks * self.options.block_bytes as u64).max(1);
        let cell_shift = Some(
            self.bucket_filter.finish(self.blocks, oversize, |hash| self.filter.add_hash(hash)),
        );
        let (filter_offset, filter_blocks) = self.write_filter()?;
        let index_offset = self.offset;
        for (mut content, end) in std::mem::take(&mut self.partitions)
            .into_iter()
            .zip(std::mem::take(&mut self.partition_ends))
        {
            let handle = self.append_block(&mut content, BlockKind::Index)?;
            self.top.add(&end, 0, Some(&encode_handle(handle)));
        }
        let index_bytes = self.offset - index_offset;
        let mut content = self.top.finish();
        let top = self.append_block(&mut content, BlockKind::Top)?;
        let file_crc = self.digest.finalize() as u32;
        let mut properties = Properties {
            meta: TableMeta {
                id: self.id,
                bytes: 0,
                entries: self.entries,
                erasures: self.erasures,
                first: Bytes::from(std::mem::take(&mut self.first)),
                last: Bytes::from(std::mem::take(&mut self.last)),
                min_seq: self.min_seq,
                max_seq: self.max_seq,
            },
            raw_bytes: self.raw_bytes,
            blocks: self.blocks,
            data_end,
            filter_offset,
            filter_blocks,
            index_offset,
            index_bytes,
            top,
            file_crc,
            cell_shift,
            has_fragments: self.has_fragments,
        };
        let handle = self.append_block(&mut properties.encode(), BlockKind::Properties)?;
        self.append(&footer::trailer(self.id, handle, self.offset))?;
        self.sync()?;
        properties.meta.bytes = self.offset;
        Ok(properties.meta)
    }

    fn write_filter(&mut self) -> Result<(u64, u64), TableError> {
        let filter = self.filter.finish();
        let offset = self.offset;
        for page in filter.chunks(PAGE_BYTES) {
            self.append_block(&mut page.to_vec(), BlockKind::Filter)?;
        }
        Ok((offset, (filter.len() / super::bloom_filter::BLOCK_BYTES) as u64))
    }

    fn finish_block(&mut self) -> Result<(), TableError> {
        if self.data.is_empty() {
            return Ok(());
        }
        let last = self.data.last_key().to_vec();
        let mut content = self.data.finish();
        let handle = self.append_block(&mut content, BlockKind::Data)?;
        self.blocks += 1;
        self.pending = Some((handle, last));
        Ok(())
    }

    /// Writes a block of one entry, straight from the value's own memory.
    fn append_uncopied(&mut self, key: &[u8], seq: u64, value: &[u8]) -> Result<(), TableError> {
        let ((head, mut tail), offset) = (self.data.around(key, seq, value), self.offset);
        seal_parts((&head, value, &mut tail), self.id, offset);
        [&head, value, &tail].into_iter().try_for_each(|part| self.append(part))?;
        self.blocks += 1;
        // The caller has checked the entry against `BLOCK_MAX_BYTES`.
        let len = (self.offset - offset) as u32;
        self.pending = Some((BlockHandle { offset, len }, key.to_vec()));
        Ok(())
    }

    fn index_block(&mut self, handle: BlockHandle, separator: Vec<u8>) -> Result<(), TableError> {
        self.index.add(&separator, 0, Some(&encode_handle(handle)));
        if self.index.len() >= self.options.index_bytes {
            self.finish_partition();
        }
        Ok(())
    }

    fn finish_partition(&mut self) {
        if !self.index.is_empty() {
            self.partition_ends.push(self.index.last_key().to_vec());
            self.partitions.push(self.index.finish());
        }
    }

    fn append_block(
        &mut self,
        content: &mut Vec<u8>,
        kind: BlockKind,
    ) -> Result<BlockHandle, TableError> {
        let compressed = match kind {
            BlockKind::Data => self.compressor.compress(content),
            _ => None,
        };
        let codec = if compressed.is_some() { Codec::Lz4 } else { Codec::Plain };
        if let Some(compressed) = compressed {
            *content = compressed;
        }
        let bytes = content.len() as u64;
        let len = u32::try_from(content.len() + SEAL_BYTES)
            .map_err(|_| TableError::TooLarge { bytes, limit: BLOCK_MAX_BYTES })?;
        let handle = BlockHandle { offset: self.offset, len };
        seal(content, kind, codec, self.id, self.offset);
        self.append(content)?;
        Ok(handle)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), TableError> {
        self.digest.update(bytes);
        self.offset += bytes.len() as u64;
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            self.flush_buffer()?;
        }
        if bytes.len() >= BUFFER_BYTES {
            return self.write(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    fn flush_buffer(&mut self) -> Result<(), TableError> {
        let mut buffer = std::mem::take(&mut self.buffer);
        let result = self.write(&buffer);
        buffer.clear();
        self.buffer = buffer;
        result
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), TableError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let result = self.file.append(bytes);
        result.map_err(|error| IoFailure::new(&self.path, "append", &error).into())
    }
}

fn encode_handle(handle: BlockHandle) -> Vec<u8> {
    let mut out = Vec::new();
    handle.encode(&mut out);
    out
}

fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(x, y)| x == y).count()
}

/// Returns a short key that is at least `last` and below `next`, or `last` if the two are equal.
fn separator(last: &[u8], next: &[u8]) -> Vec<u8> {
    let shared = common_prefix_len(last, next);
    // `next`, cut after the first differing byte, sorts above `last`. It sorts below `next` only if
    // the cut removes something.
    if shared + 1 < next.len() && shared + 1 < last.len() {
        return next[..=shared].to_vec();
    }
    last.to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn separator_sorts_between_adjacent_keys(
            a in prop::collection::vec(0u8..3, 0..6), b in prop::collection::vec(0u8..3, 0..6),
        ) {
            let (last, next) = if a <= b { (a, b) } else { (b, a) };
            let middle = separator(&last, &next);
            prop_assert!(last <= middle);
            prop_assert!(middle < next || (last == next && middle == last));
            prop_assert!(middle.len() <= last.len());
        }
    }
}
