//! The stored form of a large collection: a base, followed by a fragment for each later change.
//!
//! ```text
//! value    = base fragment*
//! base     = 2 length record trailer
//! fragment = 3 length (flags(1) [actor] patch) trailer       flags and actor as in a record
//! trailer  = digest(16) incarnation(8) stored(4) memory(4) visibility(32)       big-endian
//! ```
//! A trailer describes the record up to its piece. So whoever sees only the last piece, as the
//! store's observers do, still knows the record's digest and size.

use super::codec::Digest;
use super::reader::{CodecError, Reader, put_bytes};

pub(crate) const BASE: u8 = 2;
pub(crate) const FRAGMENT: u8 = 3;
pub(crate) const TRAILER_BYTES: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trailer {
    pub digest: Digest,
    pub incarnation: u64,
    /// The size of this piece and all before it.
    pub stored_bytes: u32,
    /// An estimate for the decoded record.
    pub memory_bytes: u32,
    /// Encoded by [`crate::usage`].
    pub(crate) visibility: [u64; 4],
}

/// Returns the last trailer's bytes, if the value consists of pieces.
#[inline]
pub(super) fn trailer_bytes(value: &[u8]) -> Option<&[u8; TRAILER_BYTES]> {
    matches!(value, [BASE | FRAGMENT, ..]).then(|| value.last_chunk())?
}

impl Trailer {
    /// Reads the trailer of a value or of its last pieces. An ordinary record has none.
    #[inline]
    pub fn of(value: &[u8]) -> Option<Self> {
        let (digest, rest) = trailer_bytes(value)?.split_first_chunk()?;
        let numbers: [[u8; 8]; 6] = rest.as_chunks().0.try_into().ok()?;
        let [incarnation, sizes, visibility @ ..] = numbers.map(u64::from_be_bytes);
        let (stored_bytes, memory_bytes) = ((sizes >> 32) as u32, sizes as u32);
        Some(Self { digest: Digest(*digest), incarnation, stored_bytes, memory_bytes, visibility })
    }

    /// Encodes a piece. Its own size is added to `stored_bytes`.
    pub(crate) fn seal(self, kind: u8, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(6 + body.len() + TRAILER_BYTES);
        out.push(kind);
        put_bytes(&mut out, body);
        let stored_bytes = self.stored_bytes + (out.len() + TRAILER_BYTES) as u32;
        out.extend(self.digest.0);
        out.extend(self.incarnation.to_be_bytes());
        out.extend([stored_bytes, self.memory_bytes].map(u32::to_be_bytes).as_flattened());
        out.extend(self.visibility.map(u64::to_be_bytes).as_flattened());
        out
    }
}

impl Reader<'_> {
    /// Takes the next piece, and returns its body.
    pub(crate) fn piece(&mut self, kind: u8) -> Result<Self, CodecError> {
        if self.byte("a piece")? != kind {
            return Err(CodecError::NotCanonical("the pieces of a record are out of order"));
        }
        let body = self.nested("a piece")?;
        self.take(TRAILER_BYTES, "a trailer").map(|_| body)
    }
}
