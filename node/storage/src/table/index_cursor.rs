//! A cursor over an SSTable's index, which yields the locations of the data blocks in order. It
//! uses the in-memory index if there is one, and otherwise reads the stored index partitions one by
//! one.

use super::block::{BadBlock, BlockCursor, key_prefix};
use super::frame::{BlockHandle, BlockKind};
use super::index::IndexPosition;
use super::lookup::ReadMode;
use super::{Table, TableError};
use std::sync::Arc;

pub(super) struct IndexCursor {
    table: Arc<Table>,
    mode: ReadMode,
    source: IndexSource,
}

enum IndexSource {
    /// The number of a block in the resident index.
    Resident(usize),
    OnDisk(Box<StoredIndexCursor>),
}

/// A cursor over the two levels of the stored index. `partition` is `None` at the end.
struct StoredIndexCursor {
    top: BlockCursor,
    partition_handle: BlockHandle,
    partition: Option<BlockCursor>,
}

impl IndexCursor {
    /// Returns a cursor at the first block that may contain `from` or a greater key.
    pub(super) fn seek(
        table: &Arc<Table>,
        from: &[u8],
        mode: ReadMode,
    ) -> Result<IndexCursor, TableError> {
        let resident = table.index.as_ref().map(|index| index.find(from, key_prefix(from)));
        let source = match resident {
            Some(IndexPosition::Block(at)) => IndexSource::Resident(at),
            Some(IndexPosition::PastEnd) => IndexSource::Resident(usize::MAX),
            Some(IndexPosition::Ambiguous) | None => {
                IndexSource::OnDisk(Box::new(StoredIndexCursor::seek(table, from, mode)?))
            }
        };
        Ok(IndexCursor { table: table.clone(), mode, source })
    }

    /// Returns the current block's location, or `None` at the end.
    pub(super) fn current(&self) -> Result<Option<BlockHandle>, TableError> {
        match &self.source {
            IndexSource::Resident(at) => {
                Ok(self.table.index.as_ref().and_then(|index| index.handle(*at)))
            }
            IndexSource::OnDisk(cursor) => match &cursor.partition {
                Some(partition) => self
                    .table
                    .decode_handle(partition.value_slice(), cursor.partition_handle)
                    .map(Some),
                None => Ok(None),
            },
        }
    }

    pub(super) fn advance(&mut self) -> Result<(), TableError> {
        match &mut self.source {
            IndexSource::Resident(at) => {
                *at = at.saturating_add(1);
                Ok(())
            }
            IndexSource::OnDisk(cursor) => cursor.advance(&self.table, self.mode),
        }
    }
}

impl StoredIndexCursor {
    fn seek(table: &Table, from: &[u8], mode: ReadMode) -> Result<StoredIndexCursor, TableError> {
        let top_handle = table.properties.top;
        let top = BlockCursor::seek(table.top.clone(), from, u64::MAX)
            .map_err(|BadBlock| table.malformed(top_handle))?;
        let mut cursor = StoredIndexCursor { top, partition_handle: top_handle, partition: None };
        cursor.open_partition(table, Some(from), mode)?;
        Ok(cursor)
    }

    fn advance(&mut self, table: &Table, mode: ReadMode) -> Result<(), TableError> {
        let Some(partition) = &mut self.partition else { return Ok(()) };
        partition.advance().map_err(|BadBlock| table.malformed(self.partition_handle))?;
        if partition.valid() {
            return Ok(());
        }
        self.partition = None;
        self.top.advance().map_err(|BadBlock| table.malformed(table.properties.top))?;
        self.open_partition(table, None, mode)
    }

    /// Opens index partitions from the position of `top` until one yields an entry.
    fn open_partition(
        &mut self,
        table: &Table,
        from: Option<&[u8]>,
        mode: ReadMode,
    ) -> Result<(), TableError> {
        let top_handle = table.properties.top;
        while self.top.valid() {
            let at = table.decode_handle(self.top.value_slice(), top_handle)?;
            let Some(block) = table.block(at, BlockKind::Index, mode)? else {
                return Err(TableError::NeedsDisk);
            };
            let partition = match from {
                Some(key) => BlockCursor::seek(block, key, u64::MAX),
                None => BlockCursor::first(block),
            };
            let partition = partition.map_err(|BadBlock| table.malformed(at))?;
            if partition.valid() {
                (self.partition, self.partition_handle) = (Some(partition), at);
                return Ok(());
            }
            self.top.advance().map_err(|BadBlock| table.malformed(top_handle))?;
        }
        Ok(())
    }
}
