//! Refuses the files that hold no records, whatever options are given. Their bytes can contain tabs
//! and line ends, so parts of them would otherwise be stored as keys.

use std::path::Path;

use crate::failure::Failure;

/// How much of a file [`has_signature`] needs.
pub const START_BYTES: u64 = 512;

/// Offsets, and the bytes that such a file has there.
const SIGNATURES: [(usize, &[u8]); 13] = [
    (0, b"PK\x03\x04"),       // zip, xlsx, ods
    (0, b"\xd0\xcf\x11\xe0"), // xls
    (0, b"\x28\xb5\x2f\xfd"), // zstd
    (0, b"\xfd7zXZ\0"),       // xz
    (0, b"\x04\x22\x4d\x18"), // lz4
    (0, b"\x1f\x8b\x08"),     // gzip within gzip
    (4, b"1AY&SY"),           // bzip2
    (257, b"ustar\0"),        // POSIX tar
    (257, b"ustar  \0"),      // GNU tar
    (0, b"*2\r\n$"),          // AOF
    (0, b"*3\r\n$"),          // commands for redis-cli --pipe
    (14, b"\r\n*2\r\n$"),     // AOF with timestamps
    (0, b"file appendonly."), // AOF manifest
];

pub fn has_signature(start: &[u8]) -> bool {
    // In an RDB file, an opcode that UTF-8 cannot contain follows the name and the version.
    let is_rdb = (start.starts_with(b"REDIS") || start.starts_with(b"VALKEY"))
        && matches!(start.get(9), Some(0xf5..));
    is_rdb || SIGNATURES.iter().any(|(at, bytes)| start.get(*at..at + bytes.len()) == Some(bytes))
}

pub fn refusal(path: &Path) -> Failure {
    Failure::error(
        format!("{} is not CSV, TSV or JSON text, plain or compressed with gzip", path.display()),
        "unpack an archive; save a spreadsheet as CSV; load an RDB or AOF file into a Redis, and \
         import its URL. Text with zero bytes needs --encoding utf-16le, utf-16be or bytes",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_resembles_a_header_is_not_refused() {
        for text in
            ["REDIS0011\tv\n", "VALKEY080,v\n", "BZh9\tv\n", "*2\tv\n$6\tv\n", "#TS:1\tv\n", ""]
        {
            assert!(!has_signature(text.as_bytes()), "{text}");
        }
    }
}
