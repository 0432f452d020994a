//! By which hash a read compares the copies of a key.

use kvasir_core::merkle::TreeKey;
use kvasir_core::version::{CodecError, Digest, Record};

/// Makes digests of stored sets. Only those of the same hash can be compared.
#[derive(Debug, Clone, Copy)]
pub enum Hashing<'a> {
    /// What every version knows.
    Sha256,
    /// That of the hash trees. SHA-256 is most of the work of reading a large value, and a tenth for a small one where the
    /// processor has no instructions for it.
    Keyed(&'a TreeKey),
}

impl Hashing<'_> {
    /// The digest of the set in a stored record; none where it knows of no write.
    ///
    /// # Errors
    /// The bytes do not begin as a record does.
    pub fn of(self, record: &[u8]) -> Result<Option<[u8; 16]>, CodecError> {
        Record::digest_by(record, |set| match self {
            Self::Sha256 => Digest::of(set).0,
            Self::Keyed(key) => key.digest(&[], set).0,
        })
    }
}
