//! The framing of a block in a table file: its content, then a *seal* of kind, codec and checksum.
//!
//! Every byte of a table belongs to a sealed block, the header or the trailer. The checksum
//! (CRC-32C) covers the content, kind and codec, and also the table id and the block's offset, so a
//! valid block from another offset or file is rejected. Callers never see content whose checksum
//! was not verified. Layout: `docs/internals/storage-format.md`, "Blocks".

use super::{TableId, codec, varint};
use crate::envelope;
use bytes::Bytes;

pub(crate) const SEAL_BYTES: usize = 6;

/// A block's compression. The discriminants are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Codec {
    Plain = 0,
    /// The uncompressed length, then an LZ4 block. Only for data blocks.
    Lz4 = 1,
}

/// The type of a block. The discriminants are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum BlockKind {
    Data = 1,
    /// A page of the Bloom filter.
    Filter = 2,
    /// A part of the index, which maps separator keys to data blocks.
    Index = 3,
    /// The top index, which maps separator keys to the parts of the index.
    Top = 4,
    Properties = 5,
}

impl BlockKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            BlockKind::Data => "data block",
            BlockKind::Filter => "Bloom filter page",
            BlockKind::Index => "index partition",
            BlockKind::Top => "top index",
            BlockKind::Properties => "properties block",
        }
    }
}

/// The location of a sealed block: its file offset and its stored length, including the seal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockHandle {
    pub offset: u64,
    pub len: u32,
}

impl BlockHandle {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        varint::put(out, self.offset);
        varint::put(out, u64::from(self.len));
    }

    /// Decodes a handle, which must occupy all of `data`.
    pub(crate) fn decode(data: &[u8]) -> Option<BlockHandle> {
        let mut at = 0;
        let offset = varint::get(data, &mut at)?;
        let len = u32::try_from(varint::get(data, &mut at)?).ok()?;
        (at == data.len()).then_some(BlockHandle { offset, len })
    }

    /// Returns the exclusive end offset, or `None` on overflow.
    pub(crate) fn end(self) -> Option<u64> {
        self.offset.checked_add(u64::from(self.len))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnsealError {
    TooShort,
    Checksum,
    WrongKind,
    /// An unknown codec, or one that this kind of block may not use.
    Codec(u8),
    /// The checksum matches but the content cannot be decompressed.
    Decompression,
}

impl UnsealError {
    pub(crate) fn reason(self) -> String {
        match self {
            UnsealError::TooShort => "too short".into(),
            UnsealError::Checksum => "checksum does not match".into(),
            UnsealError::WrongKind => "unexpected block kind".into(),
            UnsealError::Codec(codec) => format!("unknown codec {codec}"),
            UnsealError::Decompression => "cannot be decompressed".into(),
        }
    }
}

/// CRC-32C over `parts`, the table's id and the offset of the first part.
pub(crate) fn crc_with_location(parts: &[&[u8]], table: TableId, offset: u64) -> u32 {
    envelope::positional_crc(parts, table.0, offset)
}

/// Appends the seal to `content`, which is encoded with `codec` and will be written at `offset`.
pub(crate) fn seal(
    content: &mut Vec<u8>,
    kind: BlockKind,
    codec: Codec,
    table: TableId,
    offset: u64,
) {
    content.extend_from_slice(&[kind as u8, codec as u8]);
    let crc = crc_with_location(&[content], table, offset);
    content.extend_from_slice(&crc.to_le_bytes());
}

/// Like [`seal`], for an uncompressed data block in three parts.
pub(crate) fn seal_parts(
    (head, value, tail): (&[u8], &[u8], &mut Vec<u8>),
    table: TableId,
    offset: u64,
) {
    tail.extend_from_slice(&[BlockKind::Data as u8, Codec::Plain as u8]);
    let crc = crc_with_location(&[head, value, tail], table, offset);
    tail.extend_from_slice(&crc.to_le_bytes());
}

/// Returns a block's uncompressed size without verifying it, to estimate the cost of opening it.
pub(crate) fn content_bytes(stored: &[u8]) -> usize {
    let Some(body) = stored.len().checked_sub(SEAL_BYTES) else { return 0 };
    if stored[body + 1] == Codec::Lz4 as u8 {
        return codec::decompressed_len(&stored[..body]).unwrap_or(0);
    }
    body
}

/// The content of a stored block whose seal was verified.
pub(crate) enum BlockContent<'a> {
    Plain(&'a [u8]),
    Compressed(&'a [u8]),
}

/// Verifies a stored block and returns its uncompressed content.
pub(crate) fn unseal(
    stored: &Bytes,
    kind: BlockKind,
    table: TableId,
    offset: u64,
) -> Result<Bytes, UnsealError> {
    match verify(stored, kind, table, offset)? {
        BlockContent::Plain(content) => Ok(stored.slice(..content.len())),
        BlockContent::Compressed(compressed) => {
            codec::decompress(compressed).map(Bytes::from).ok_or(UnsealError::Decompression)
        }
    }
}

/// Verifies a stored block without decompressing it.
pub(crate) fn verify(
    stored: &[u8],
    kind: BlockKind,
    table: TableId,
    offset: u64,
) -> Result<BlockContent<'_>, UnsealError> {
    let body = stored.len().checked_sub(SEAL_BYTES).ok_or(UnsealError::TooShort)?;
    let (covered, sum) = stored.split_at(body + 2);
    if crc_with_location(&[covered], table, offset).to_le_bytes() != *sum {
        return Err(UnsealError::Checksum);
    }
    if covered[body] != kind as u8 {
        return Err(UnsealError::WrongKind);
    }
    match covered[body + 1] {
        plain if plain == Codec::Plain as u8 => Ok(BlockContent::Plain(&stored[..body])),
        compressed if compressed == Codec::Lz4 as u8 && kind == BlockKind::Data => {
            Ok(BlockContent::Compressed(&stored[..body]))
        }
        other => Err(UnsealError::Codec(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seal_binds_block_to_table_offset_and_kind() {
        let mut block = b"content".to_vec();
        seal(&mut block, BlockKind::Data, Codec::Plain, TableId(7), 4096);
        let stored = Bytes::from(block);
        let open = |kind, table, offset| unseal(&stored, kind, TableId(table), offset);
        assert_eq!(open(BlockKind::Data, 7, 4096).unwrap(), "content");
        assert_eq!(open(BlockKind::Data, 8, 4096), Err(UnsealError::Checksum));
        assert_eq!(open(BlockKind::Data, 7, 4097), Err(UnsealError::Checksum));
        assert_eq!(open(BlockKind::Index, 7, 4096), Err(UnsealError::WrongKind));
    }

    #[test]
    fn seal_detects_every_bit_flip_and_truncation() {
        let mut block = (0..100u8).collect();
        seal(&mut block, BlockKind::Index, Codec::Plain, TableId(1), 0);
        for bit in 0..block.len() * 8 {
            let mut bad = block.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(unseal(&bad.into(), BlockKind::Index, TableId(1), 0).is_err());
        }
        for cut in 0..block.len() {
            assert!(
                unseal(&block[..cut].to_vec().into(), BlockKind::Index, TableId(1), 0).is_err()
            );
        }
    }

    #[test]
    fn unseal_rejects_invalid_codec() {
        let sealed = |kind, codec| {
            let mut block = codec::Compressor::new(codec::Compression::Lz4).compress(&[5; 900]);
            seal(block.as_mut().unwrap(), kind, codec, TableId(1), 0);
            Bytes::from(block.unwrap())
        };
        let open = |kind, codec| unseal(&sealed(kind, codec), kind, TableId(1), 0);
        assert_eq!(open(BlockKind::Data, Codec::Lz4).unwrap(), vec![5; 900]);
        assert_eq!(content_bytes(&sealed(BlockKind::Data, Codec::Lz4)), 900);
        assert_eq!(open(BlockKind::Index, Codec::Lz4), Err(UnsealError::Codec(1)));
        let mut other = sealed(BlockKind::Data, Codec::Plain)[..].to_vec();
        let body = other.len() - SEAL_BYTES;
        other.truncate(body);
        other.extend_from_slice(&[BlockKind::Data as u8, 2]);
        let crc = crc_with_location(&[&other], TableId(1), 0);
        other.extend_from_slice(&crc.to_le_bytes());
        assert_eq!(
            unseal(&other.into(), BlockKind::Data, TableId(1), 0),
            Err(UnsealError::Codec(2))
        );
        let mut torn = codec::Compressor::new(codec::Compression::Lz4).compress(&[5; 900]).unwrap();
        torn.pop();
        seal(&mut torn, BlockKind::Data, Codec::Lz4, TableId(1), 0);
        assert_eq!(
            unseal(&torn.into(), BlockKind::Data, TableId(1), 0),
            Err(UnsealError::Decompression)
        );
    }

    #[test]
    fn block_checksum_is_crc32c() {
        // The well-known check value of CRC-32C, so that another implementation can read our files.
        assert_eq!(
            crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, b"123456789"),
            0xe306_9283
        );
    }
}
