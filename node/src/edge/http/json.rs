//! JSON responses that carry values. Byte strings are written as base64, straight into the output: as a `String` they would be
//! copied once more, and searched for characters to escape.

use std::io::{self, Write};

use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// Enough for the result of a read with a small value.
const USUAL_BYTES: usize = 768;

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
    let mut out = Vec::with_capacity(USUAL_BYTES);
    value
        .serialize(&mut Serializer::with_formatter(&mut out, Base64Bytes))
        .expect("plain data encodes into a vector");
    out
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use bytes::Bytes;

    use super::*;

    #[test]
    fn bytes_of_any_length_become_padded_base64() {
        for length in [0, 1, 2, 3, 767, 768, 769, 100_000] {
            let bytes: Bytes = (0..length).map(|at| (at * 7) as u8).collect();
            let expected = serde_json::to_vec(&("\"text\"", STANDARD.encode(&bytes))).unwrap();
            assert_eq!(to_vec(&("\"text\"", bytes)), expected);
        }
    }
}
