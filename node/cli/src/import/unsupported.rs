//! Recognizes the files that hold no records, whatever options are given. Their bytes can contain
//! tabs and line ends, so parts of them would otherwise be stored as keys.

/// How much of a file [`recognize`] needs.
pub const START_BYTES: usize = 512;

/// Magic bytes, description and advice.
const MAGIC: [(&[u8], &str, &str); 6] = [
    (
        b"PK\x03\x04",
        "a ZIP archive or a spreadsheet (xlsx, ods)",
        "save the sheet as CSV, or unpack the archive",
    ),
    (b"\xd0\xcf\x11\xe0", "an old spreadsheet (xls)", "save the sheet as CSV"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "unpack it: zstd -dc FILE | kvasir import -"),
    (b"\xfd7zXZ\0", "compressed with xz", "unpack it: xz -dc FILE | kvasir import -"),
    (b"\x04\x22\x4d\x18", "compressed with lz4", "unpack it: lz4 -dc FILE | kvasir import -"),
    (b"\x1f\x8b\x08", "compressed twice", "unpack it: gzip -dc FILE | kvasir import -"),
];
const RDB_ADVICE: &str = "load it, uncompressed, into a Redis or Valkey, and import from there: \
    `redis-server --port 6380 --dir DIR --dbfilename NAME`, then `kvasir import \
    redis://127.0.0.1:6380/0`";
const AOF_ADVICE: &str = "load it, uncompressed, into a Redis or Valkey, and import from there: \
    `redis-server --port 6380 --appendonly yes --dir DIR`, with a copy of appendonlydir or \
    appendonly.aof in DIR, then `kvasir import redis://127.0.0.1:6380/0`";

/// Returns what a file with this start is and what to do with it, if it cannot be imported. A gzip
/// file has already been unpacked.
pub fn recognize(start: &[u8]) -> Option<(&'static str, &'static str)> {
    let has_at = |at: usize, text: &[u8]| start.get(at..).is_some_and(|s| s.starts_with(text));
    if is_rdb(start) {
        Some(("an RDB file of Redis or Valkey, which cannot be imported", RDB_ADVICE))
    } else if is_aof(start) {
        Some(("an AOF file of Redis or Valkey, which cannot be imported", AOF_ADVICE))
    } else if has_at(0, b"BZh") && has_at(4, b"1AY&SY") {
        Some(("compressed with bzip2", "unpack it: bzip2 -dc FILE | kvasir import -"))
    } else if has_at(257, b"ustar\0") || has_at(257, b"ustar  \0") {
        Some(("a tar archive", "unpack it, and import the files in it"))
    } else {
        let found = MAGIC.iter().find(|(magic, ..)| start.starts_with(magic));
        found.map(|(_, description, hint)| (*description, *hint))
    }
}

/// A name and a version take nine bytes. An opcode follows, which UTF-8 text cannot contain.
fn is_rdb(start: &[u8]) -> bool {
    let Some((header, [0xf5..=0xff, ..])) = start.split_at_checked(9) else { return false };
    let version = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
    version.is_some_and(|digits| digits.iter().all(u8::is_ascii_digit))
}

/// Recognizes commands in the Redis protocol, perhaps after a timestamp, and the manifest that
/// lists the parts of an AOF.
fn is_aof(start: &[u8]) -> bool {
    let text = String::from_utf8_lossy(start);
    let lines = Vec::from_iter(text.lines().skip_while(|line| line.starts_with("#TS:")).take(2));
    let is_length = |line: &str, sign: char| {
        line.strip_prefix(sign).is_some_and(|number| number.parse::<u64>().is_ok())
    };
    let words = Vec::from_iter(lines.first().into_iter().flat_map(|line| line.split(' ')));
    matches!(lines[..], [count, length] if is_length(count, '*') && is_length(length, '$'))
        || matches!(words[..], ["file", _, "seq", _, "type", "b" | "h" | "i"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_resembles_a_header_is_not_refused() {
        for text in
            ["REDIS0011\tv\n", "VALKEY080,v\n", "BZh9\tv\n", "*2\tv\n$6\tv\n", "#TS:1\tv\n", ""]
        {
            assert_eq!(recognize(text.as_bytes()), None, "{text}");
        }
    }
}
