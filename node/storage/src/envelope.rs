//! The checksummed envelope (frame) of small files and file headers.
//!
//! Layout (little endian): `magic 8 | version u32 | id u64 | body length u32 | crc32c u32 | body`.
//!
//! The checksum also covers the expected file id and the offset (0), so that an intact frame from
//! another file is rejected.

use crate::error::{Damage, OpenError};
use crc_fast::{CrcAlgorithm, Digest};
use std::path::Path;

/// Bytes before the body.
pub(crate) const FRAME_BYTES: usize = 28;

const CRC_OFFSET: usize = 24;

pub(crate) struct FileKind {
    /// The first bytes of the file.
    pub(crate) magic: [u8; 8],
    /// The newest version that this program writes and reads.
    pub(crate) version: u32,
}

/// Returns the CRC-32C of `parts` and their position, so that a record moved to another file or
/// offset fails the check.
pub(crate) fn positional_crc(parts: &[&[u8]], file_id: u64, offset: u64) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in parts {
        digest.update(part);
    }
    digest.update([file_id, offset].map(u64::to_le_bytes).as_flattened());
    digest.finalize() as u32
}

pub(crate) fn seal(kind: &FileKind, id: u64, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FRAME_BYTES + body.len());
    bytes.extend_from_slice(&kind.magic);
    bytes.extend_from_slice(&kind.version.to_le_bytes());
    bytes.extend_from_slice(&id.to_le_bytes());
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    let crc = positional_crc(&[&bytes, body], id, 0);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// Verifies the frame at the start of `bytes` and returns its body, ignoring any trailing bytes.
/// Fails if the frame is corrupt, belongs to another file, or has a newer version.
pub(crate) fn open<'a>(
    path: &Path,
    kind: &FileKind,
    id: u64,
    bytes: &'a [u8],
) -> Result<&'a [u8], OpenError> {
    let damaged = |detail: &str| Damage { path: path.into(), offset: 0, detail: detail.into() };
    let header = bytes.get(..FRAME_BYTES).ok_or_else(|| damaged("truncated header"))?;
    if header[..8] != kind.magic {
        return Err(damaged("wrong magic number for this file type").into());
    }
    let length = u32_at(header, 20) as usize;
    let body = bytes.get(FRAME_BYTES..FRAME_BYTES + length);
    let body = body.ok_or_else(|| damaged("shorter than the length in its header"))?;
    if positional_crc(&[&header[..CRC_OFFSET], body], id, 0) != u32_at(header, CRC_OFFSET) {
        return Err(damaged("checksum does not match").into());
    }
    let found = u32_at(header, 8);
    if found > kind.version {
        return Err(OpenError::NewerVersion { path: path.into(), found, known: kind.version });
    }
    Ok(body)
}

/// Reads a little-endian number; the caller has checked the length.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

/// Reads a little-endian number; the caller has checked the length.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: FileKind = FileKind { magic: *b"KVTEST\0\0", version: 3 };

    #[test]
    fn envelope_detects_every_bit_flip() {
        let (path, sealed) = (Path::new("f"), seal(&KIND, 9, b"body"));
        assert_eq!(open(path, &KIND, 9, &sealed).unwrap(), b"body");
        assert!(open(path, &KIND, 8, &sealed).is_err(), "another file's frame");
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(open(path, &KIND, 9, &flipped).is_err(), "bit {bit}");
        }
        for cut in 0..sealed.len() {
            assert!(open(path, &KIND, 9, &sealed[..cut]).is_err());
        }
    }

    #[test]
    fn envelope_rejects_newer_version() {
        let sealed = seal(&FileKind { version: 4, ..KIND }, 9, b"");
        let error = open(Path::new("f"), &KIND, 9, &sealed).unwrap_err();
        assert!(matches!(error, OpenError::NewerVersion { found: 4, known: 3, .. }));
    }
}
