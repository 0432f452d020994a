//! Opens a table file and loads the metadata that lookups need.
//!
//! The header, trailer, properties and top index must be intact. Other damage does not prevent
//! opening: a bad index partition fails only the lookups that need it, and a bad filter page fails
//! none.

use super::block::{BadBlock, Block, BlockCursor, key_prefix};
use super::bloom_filter::{self, ResidentFilter};
use super::footer::{self, HEADER_BYTES, HeaderTrailerError, Properties, TRAILER_BYTES};
use super::frame::{BlockHandle, BlockKind, unseal};
use super::index::{BYTES_PER_BLOCK, ResidentIndex};
use super::lookup::{ReadMode, TableContext};
use super::{Table, TableError, TableId};
use crate::disk::RandomRead;
use crate::error::{Damage, IoFailure};
use bytes::Bytes;
use std::path::Path;
use std::sync::{Arc, Mutex};

impl Table {
    /// Opens table `id`. Reads the header, trailer, properties and top index, and also the filter
    /// and index partitions if they fit in the resident budget. `path` is only used in messages.
    pub fn open(
        id: TableId,
        path: &Path,
        file: Arc<dyn RandomRead>,
        context: &TableContext,
    ) -> Result<Table, TableError> {
        let damage = |offset: u64, detail: String| Damage { path: path.into(), offset, detail };
        let io = |error| IoFailure::new(path, "read", &error);
        let min_len = (HEADER_BYTES + TRAILER_BYTES) as u64;
        if file.len() < min_len {
            return Err(
                damage(0, format!("too short for an SSTable ({} bytes)", file.len())).into()
            );
        }
        let header_error = |error: HeaderTrailerError, offset: u64| match error {
            HeaderTrailerError::Damaged(reason) => {
                TableError::Damaged(damage(offset, reason.into()))
            }
            HeaderTrailerError::Newer(found) => {
                TableError::NewerVersion { path: path.into(), found, known: footer::VERSION }
            }
        };
        let mut header = [0; HEADER_BYTES];
        file.read_at(0, &mut header).map_err(io)?;
        footer::check_header(&header, id).map_err(|error| header_error(error, 0))?;
        let trailer_at = file.len() - TRAILER_BYTES as u64;
        let mut trailer = [0; TRAILER_BYTES];
        file.read_at(trailer_at, &mut trailer).map_err(io)?;
        let properties_at = footer::check_trailer(&trailer, id, trailer_at)
            .map_err(|error| header_error(error, trailer_at))?;
        let read = |handle: BlockHandle, kind: BlockKind| -> Result<Bytes, TableError> {
            let mut stored = vec![0; handle.len as usize];
            file.read_at(handle.offset, &mut stored).map_err(io)?;
            context.counters.count_read(stored.len());
            unseal(&stored.into(), kind, id, handle.offset).map_err(|reason| {
                damage(handle.offset, format!("{}: {}", kind.name(), reason.reason())).into()
            })
        };
        let content = read(properties_at, BlockKind::Properties)?;
        let properties = Properties::decode(&content, id, file.len())
            .map_err(|reason| damage(properties_at.offset, reason))?;
        let top = properties.top;
        if top.end().is_none_or(|header_error| header_error > properties_at.offset) {
            return Err(damage(properties_at.offset, "top index outside the file".into()).into());
        }
        let content = read(top, BlockKind::Top)?;
        let top = Block::parse(content)
            .map_err(|BadBlock| damage(top.offset, "top index is malformed".into()))?;
        let range = (key_prefix(&properties.meta.first), key_prefix(&properties.meta.last));
        let mut table = Table {
            path: path.into(),
            file,
            context: context.clone(),
            prefix_range: range,
            properties,
            properties_handle: properties_at,
            top,
            index: None,
            filter: None,
            faults: Mutex::default(),
            large_blocks: Mutex::default(),
        };
        table.make_resident()?;
        Ok(table)
    }

    fn make_resident(&mut self) -> Result<(), TableError> {
        let budget = self.context.resident.clone();
        let filter_bytes =
            self.properties.filter_blocks.saturating_mul(bloom_filter::BLOCK_BYTES as u64);
        if filter_bytes < self.file.len()
            && let Some(reservation) = budget.reserve(filter_bytes)
        {
            let mut filter =
                ResidentFilter::new(self.properties.filter_blocks as usize, reservation);
            for page in 0..self.page_count() {
                let handle = self.page_handle(page);
                match self.fetch(handle, BlockKind::Filter, ReadMode::Blocking) {
                    Ok(content) => filter.push(content.as_deref(), handle),
                    Err(error) => {
                        self.record_fault(handle.offset, error.to_string());
                        filter.push(None, handle);
                    }
                }
            }
            self.filter = Some(filter);
        }
        let blocks = self.properties.blocks;
        if blocks < self.file.len()
            && let Some(reservation) = budget.reserve(blocks.saturating_mul(BYTES_PER_BLOCK))
        {
            self.index = self.load_resident_index(ResidentIndex::new(
                HEADER_BYTES as u64,
                blocks as usize,
                reservation,
            ))?;
        }
        Ok(())
    }

    /// Fills `index` from the stored partitions. Returns `None` if one is damaged, so that the
    /// table still opens and only lookups in that partition fail.
    fn load_resident_index(
        &self,
        mut index: ResidentIndex,
    ) -> Result<Option<ResidentIndex>, TableError> {
        let top_at = self.properties.top;
        let malformed = |BadBlock| self.malformed(top_at);
        let mut upper = BlockCursor::first(self.top.clone()).map_err(malformed)?;
        while upper.valid() {
            let at = self.decode_handle(upper.value_slice(), top_at)?;
            let content = self.fetch(at, BlockKind::Index, ReadMode::Blocking).ok().flatten();
            let cursor = content.map(|content| Block::parse(content).and_then(BlockCursor::first));
            let Some(Ok(mut lower)) = cursor else { return Ok(None) };
            while lower.valid() {
                let handle = lower.value_slice().and_then(BlockHandle::decode);
                let added = handle.is_some_and(|handle| index.push(lower.key(), handle));
                if !added || lower.advance().is_err() {
                    return Ok(None);
                }
            }
            upper.advance().map_err(malformed)?;
        }
        let is_complete =
            index.len() as u64 == self.properties.blocks && index.end() == self.properties.data_end;
        Ok(is_complete.then_some(index))
    }
}
