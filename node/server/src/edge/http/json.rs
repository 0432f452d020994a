//! JSON helpers. Byte strings are written as base64 straight into the output, because an
//! intermediate `String` would be copied again and scanned for characters to escape.

use std::io::{self, Write};

use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// Enough for the result of a read with a small value.
const INITIAL_CAPACITY: usize = 768;

struct Base64Bytes;

impl Formatter for Base64Bytes {
    fn write_byte_array<W: ?Sized + Write>(&mut self, out: &mut W, bytes: &[u8]) -> io::Result<()> {
        out.write_all(b"\"")?;
        let mut encoder = EncoderWriter::new(out, &STANDARD);
        encoder.write_all(bytes)?;
        encoder.finish()?.write_all(b"\"")
    }
}

/// Compact JSON, with each `Bytes` as a base64 string.
pub(super) fn to_vec(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::with_capacity(INITIAL_CAPACITY);
    value
        .serialize(&mut Serializer::with_formatter(&mut out, Base64Bytes))
        .expect("plain data encodes into a vector");
    out
}

/// The number of nodes in a JSON text. Limiting it bounds the memory of the parsed tree, which can
/// be a hundred times the text's length.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Complexity {
    /// Elements of arrays and members of objects; an empty array or object counts one.
    pub values: usize,
    pub objects: usize,
    /// The values that are nested exactly two deep, like the elements of a collection.
    pub second_level: usize,
}

impl Complexity {
    /// Counts without allocating. The text need not be valid JSON.
    pub fn measure(text: &[u8]) -> Self {
        let (mut complexity, mut rest, mut in_string) = (Self::default(), text, false);
        let mut depth = 0_isize;
        while let [byte, after @ ..] = rest {
            rest = after;
            match (byte, in_string) {
                (b'"', _) => in_string = !in_string,
                (b'\\', true) => rest = rest.get(1..).unwrap_or_default(),
                (b',' | b'[' | b'{', false) => {
                    depth += isize::from(*byte != b',');
                    complexity.values += 1;
                    complexity.objects += usize::from(*byte == b'{');
                    complexity.second_level += usize::from(depth == 2);
                }
                (b']' | b'}', false) => depth -= 1,
                _ => {}
            }
        }
        complexity
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use bytes::Bytes;

    use super::*;

    #[test]
    fn complexity_counts_nothing_inside_strings() {
        let complexity = Complexity::measure(br#"{"a,[{": [1, "\",{", "\\", {}]}"#);
        assert_eq!(complexity, Complexity { values: 6, objects: 2, second_level: 4 });
    }

    #[test]
    fn bytes_of_any_length_become_padded_base64() {
        for length in [0, 1, 2, 3, 767, 768, 769, 100_000] {
            let bytes: Bytes = (0..length).map(|at| (at * 7) as u8).collect();
            let expected = serde_json::to_vec(&("\"text\"", STANDARD.encode(&bytes))).unwrap();
            assert_eq!(to_vec(&("\"text\"", bytes)), expected);
        }
    }
}
