//! The digest that identifies a script.

use sha1::{Digest, Sha1};

/// Returns the SHA-1 of `source` in lower-case hexadecimal, by which `EVALSHA` identifies a script.
pub fn sha1_hex(source: &[u8]) -> String {
    let nibbles = Sha1::digest(source).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    nibbles.map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)])).collect()
}
