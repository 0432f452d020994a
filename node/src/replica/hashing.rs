//! By which hash a read compares the copies of a key.

use kvasir_core::merkle::TreeKey;
use kvasir_core::version::{CodecError, Digest, Record};

/// Makes digests of stored sets. Only those of the same hash can be compared.
#[derive(Debug, Clone, Copy)]
pub enum Hashing<'a> {
    /// What every version knows.
    Sha256,
    /// That of the Merkle trees. Where the processor has no instructions for SHA-256, that took a tenth of a get of 200 B.
    Keyed(&'a TreeKey),
}

impl Hashing<'_> {
    /// The digest of the set in a stored record; none where it knows of no write.
    ///
    /// # Errors
    /// The bytes do not begin as a record does.
    pub fn of(self, record: &[u8]) -> Result<Option<[u8; 16]>, CodecError> {
        Record::digest(record, |set| match self {
            Self::Sha256 => Digest::of(set).0,
            Self::Keyed(key) => key.digest(&[], set).0,
        })
    }
}
