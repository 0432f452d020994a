//! The header, trailer and properties of a table file.
//!
//! The header holds the magic number, version and table id, so that a foreign file is rejected
//! immediately. The trailer points to the properties block, which points to everything else. No
//! later format may move the version fields, so that a newer file is reported as newer rather than
//! damaged.
//!
//! Properties are tagged so that later versions can add more. A reader must reject an unknown tag
//! below 128, and may skip unknown tags from 128 on. Layout: `docs/internals/storage-format.md`,
//! "SSTable".

use super::frame::{BlockHandle, crc_with_location};
use super::{TableId, TableMeta, varint};
use bytes::Bytes;

/// First and last bytes of a table file.
pub(crate) const MAGIC: [u8; 8] = *b"KVSRtbl\n";
/// The format version that this binary writes, and the newest that it reads.
pub(crate) const VERSION: u32 = 1;
/// Length of the header: magic, version, id, checksum.
pub(crate) const HEADER_BYTES: usize = 24;
/// Length of the trailer: offset and length of the properties, checksum, version, magic.
pub(crate) const TRAILER_BYTES: usize = 28;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HeaderTrailerError {
    Damaged(&'static str),
    Newer(u32),
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes[at..at + 4].iter().rev().fold(0, |all, byte| all << 8 | u32::from(*byte))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

pub(crate) fn header(id: TableId) -> [u8; HEADER_BYTES] {
    let mut out = [0; HEADER_BYTES];
    out[..8].copy_from_slice(&MAGIC);
    out[8..12].copy_from_slice(&VERSION.to_le_bytes());
    out[12..20].copy_from_slice(&id.0.to_le_bytes());
    let crc = crc_with_location(&[&out[..20]], id, 0);
    out[20..].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Checks a header against the id that the file should have.
pub(crate) fn check_header(
    bytes: &[u8; HEADER_BYTES],
    id: TableId,
) -> Result<(), HeaderTrailerError> {
    if bytes[..8] != MAGIC {
        return Err(HeaderTrailerError::Damaged("not an SSTable: wrong magic number"));
    }
    let checksum_ok =
        crc_with_location(&[&bytes[..20]], TableId(u64_at(bytes, 12)), 0) == u32_at(bytes, 20);
    if u32_at(bytes, 8) > VERSION && checksum_ok {
        return Err(HeaderTrailerError::Newer(u32_at(bytes, 8)));
    }
    if !checksum_ok || u32_at(bytes, 8) == 0 || u32_at(bytes, 8) > VERSION {
        return Err(HeaderTrailerError::Damaged("header checksum does not match"));
    }
    if u64_at(bytes, 12) != id.0 {
        return Err(HeaderTrailerError::Damaged("the SSTable number does not match the file name"));
    }
    Ok(())
}

/// Encodes the trailer that will be written at `offset`.
pub(crate) fn trailer(id: TableId, properties: BlockHandle, offset: u64) -> [u8; TRAILER_BYTES] {
    let mut out = [0; TRAILER_BYTES];
    out[..8].copy_from_slice(&properties.offset.to_le_bytes());
    out[8..12].copy_from_slice(&properties.len.to_le_bytes());
    out[16..20].copy_from_slice(&VERSION.to_le_bytes());
    out[20..].copy_from_slice(&MAGIC);
    let crc = crc_with_location(&[&out[..12], &out[16..]], id, offset);
    out[12..16].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Checks a trailer read at `offset`, and returns the location of the properties block.
pub(crate) fn check_trailer(
    bytes: &[u8; TRAILER_BYTES],
    id: TableId,
    offset: u64,
) -> Result<BlockHandle, HeaderTrailerError> {
    if bytes[20..] != MAGIC {
        return Err(HeaderTrailerError::Damaged(
            "the SSTable trailer is missing; the file was truncated",
        ));
    }
    if crc_with_location(&[&bytes[..12], &bytes[16..]], id, offset) != u32_at(bytes, 12) {
        return Err(HeaderTrailerError::Damaged("trailer checksum does not match"));
    }
    let handle = BlockHandle { offset: u64_at(bytes, 0), len: u32_at(bytes, 8) };
    // The properties block must immediately precede the trailer.
    if handle.offset < HEADER_BYTES as u64 || handle.end() != Some(offset) {
        return Err(HeaderTrailerError::Damaged("the trailer points outside the file"));
    }
    Ok(handle)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Properties {
    /// Identity, counts and ranges. `bytes` is not stored: it is the length of the file.
    pub meta: TableMeta,
    /// Bytes of keys and values before blocks were built.
    pub raw_bytes: u64,
    pub blocks: u64,
    /// End offset of the last data block, exclusive.
    pub data_end: u64,
    /// Offset of the first filter page.
    pub filter_offset: u64,
    pub filter_blocks: u64,
    /// Offset of the first index partition. The partitions are contiguous.
    pub index_offset: u64,
    /// Stored size of all index partitions, including their framing.
    pub index_bytes: u64,
    pub top: BlockHandle,
    /// CRC-32C of the file from its first byte to the properties block.
    pub file_crc: u32,
    /// The bucket filter's finest cells span 2^`cell_shift` hashes. `None` without that filter.
    pub cell_shift: Option<u32>,
    /// Stored as a required property, so that a reader without fragments rejects the table.
    pub has_fragments: bool,
}

mod tag {
    pub const ENTRIES: u8 = 1;
    pub const ERASURES: u8 = 2;
    pub const FIRST: u8 = 3;
    pub const LAST: u8 = 4;
    pub const MIN_SEQ: u8 = 5;
    pub const MAX_SEQ: u8 = 6;
    pub const RAW_BYTES: u8 = 7;
    pub const BLOCKS: u8 = 8;
    pub const DATA_END: u8 = 9;
    pub const FILTER: u8 = 10;
    pub const INDEX: u8 = 11;
    pub const TOP: u8 = 12;
    pub const FILE_CRC: u8 = 13;
    pub const FRAGMENTS: u8 = 14;
    /// First tag that a reader may skip.
    pub const OPTIONAL: u8 = 128;
    pub const CELL_SHIFT: u8 = 128;
}

fn encode_varints(values: &[u64]) -> Vec<u8> {
    let mut out = Vec::new();
    values.iter().for_each(|value| varint::put(&mut out, *value));
    out
}

impl Properties {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let meta = &self.meta;
        let filter = [
            u64::from(super::bloom_filter::KIND_SPLIT_BLOCK),
            self.filter_offset,
            self.filter_blocks,
        ];
        let fields: [(u8, Vec<u8>); 13] = [
            (tag::ENTRIES, encode_varints(&[meta.entries])),
            (tag::ERASURES, encode_varints(&[meta.erasures])),
            (tag::FIRST, meta.first.to_vec()),
            (tag::LAST, meta.last.to_vec()),
            (tag::MIN_SEQ, encode_varints(&[meta.min_seq])),
            (tag::MAX_SEQ, encode_varints(&[meta.max_seq])),
            (tag::RAW_BYTES, encode_varints(&[self.raw_bytes])),
            (tag::BLOCKS, encode_varints(&[self.blocks])),
            (tag::DATA_END, encode_varints(&[self.data_end])),
            (tag::FILTER, encode_varints(&filter)),
            (tag::INDEX, encode_varints(&[self.index_offset, self.index_bytes])),
            (tag::TOP, encode_varints(&[self.top.offset, u64::from(self.top.len)])),
            (tag::FILE_CRC, self.file_crc.to_le_bytes().to_vec()),
        ];
        let mut out = Vec::new();
        let optional = self.cell_shift.map(|shift| (tag::CELL_SHIFT, vec![shift as u8]));
        let fragments = self.has_fragments.then_some((tag::FRAGMENTS, Vec::new()));
        for (tag, body) in fields.into_iter().chain(fragments).chain(optional) {
            out.push(tag);
            varint::put(&mut out, body.len() as u64);
            out.extend_from_slice(&body);
        }
        out
    }

    /// Decodes a properties block. The error is a human-readable reason.
    pub(crate) fn decode(content: &[u8], id: TableId, bytes: u64) -> Result<Properties, String> {
        let mut fields = [None; tag::OPTIONAL as usize];
        let (mut at, mut cell_shift) = (0, None);
        while at < content.len() {
            let tag = content[at];
            at += 1;
            let body = varint::get_len(content, &mut at)
                .and_then(|len| content.get(at..at.checked_add(len)?))
                .ok_or("properties are truncated")?;
            at += body.len();
            match fields.get_mut(usize::from(tag)) {
                Some(field) if (tag::ENTRIES..=tag::FRAGMENTS).contains(&tag) => {
                    *field = Some(body)
                }
                Some(_) => return Err(format!("required property {tag} is unknown")),
                None if tag == tag::CELL_SHIFT => match body {
                    [shift @ 0..64] => cell_shift = Some(u32::from(*shift)),
                    _ => return Err("the cell size of the bucket filter is invalid".into()),
                },
                None => {}
            }
        }
        let field = |tag: u8| fields[usize::from(tag)].ok_or(format!("property {tag} is missing"));
        let varints = |tag: u8, count: usize| -> Result<[u64; 3], String> {
            let (body, mut at, mut out) = (field(tag)?, 0, [0; 3]);
            for slot in out.iter_mut().take(count) {
                *slot = varint::get(body, &mut at).ok_or(format!("property {tag} is truncated"))?;
            }
            if at == body.len() { Ok(out) } else { Err(format!("property {tag} is too long")) }
        };
        let number = |tag: u8| varints(tag, 1).map(|values| values[0]);
        let ([kind, filter_offset, filter_blocks], index) =
            (varints(tag::FILTER, 3)?, varints(tag::INDEX, 2)?);
        if kind != u64::from(super::bloom_filter::KIND_SPLIT_BLOCK) || filter_blocks == 0 {
            return Err(format!("Bloom filter kind {kind} is unknown"));
        }
        let top = varints(tag::TOP, 2)?;
        let crc =
            <[u8; 4]>::try_from(field(tag::FILE_CRC)?).map_err(|_| "bad file checksum field")?;
        Ok(Properties {
            meta: TableMeta {
                id,
                bytes,
                entries: number(tag::ENTRIES)?,
                erasures: number(tag::ERASURES)?,
                first: Bytes::copy_from_slice(field(tag::FIRST)?),
                last: Bytes::copy_from_slice(field(tag::LAST)?),
                min_seq: number(tag::MIN_SEQ)?,
                max_seq: number(tag::MAX_SEQ)?,
            },
            raw_bytes: number(tag::RAW_BYTES)?,
            blocks: number(tag::BLOCKS)?,
            data_end: number(tag::DATA_END)?,
            filter_offset,
            filter_blocks,
            index_offset: index[0],
            index_bytes: index[1],
            top: BlockHandle {
                offset: top[0],
                len: u32::try_from(top[1]).map_err(|_| "top index too long")?,
            },
            file_crc: u32::from_le_bytes(crc),
            cell_shift,
            has_fragments: field(tag::FRAGMENTS).is_ok(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_of_newer_version_is_reported_as_newer() {
        let mut bytes = header(TableId(3));
        assert_eq!(check_header(&bytes, TableId(3)), Ok(()));
        assert!(matches!(check_header(&bytes, TableId(4)), Err(HeaderTrailerError::Damaged(_))));
        bytes[8..12].copy_from_slice(&2u32.to_le_bytes());
        assert!(matches!(check_header(&bytes, TableId(3)), Err(HeaderTrailerError::Damaged(_))));
        let crc = crc_with_location(&[&bytes[..20]], TableId(3), 0);
        bytes[20..].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(check_header(&bytes, TableId(3)), Err(HeaderTrailerError::Newer(2)));
    }
}
