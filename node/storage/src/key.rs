//! The key under which a value is stored: `hash u64 BE | bucket length u8 | bucket | key`.
//!
//! Keys sort by (hash, bucket, key), so a ring partition, which is a range of hashes, is contiguous
//! in every table and in the memtable. A bucket's keys are scattered among all the others and are
//! located with filters (`table/bucket_filter.rs`).

use bytes::Bytes;
use std::fmt;

/// Bytes before the bucket: the hash and the bucket's length.
const HEADER_BYTES: usize = 9;

/// An encoded key. Invariant: it holds the 9-byte header and a bucket of the declared length.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableKey(Bytes);

/// The bytes are not a valid encoded key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid table key: {length} bytes, shorter than its header declares")]
pub struct MalformedKey {
    /// Length of the rejected bytes.
    pub length: usize,
}

impl TableKey {
    /// Encodes a key. A `bucket` longer than 255 bytes is truncated, so callers must check limits
    /// first.
    pub fn new(hash: u64, bucket: &[u8], key: &[u8]) -> Self {
        let bucket = &bucket[..bucket.len().min(255)];
        let mut bytes = Vec::with_capacity(HEADER_BYTES + bucket.len() + key.len());
        bytes.extend_from_slice(&hash.to_be_bytes());
        bytes.push(bucket.len() as u8);
        bytes.extend_from_slice(bucket);
        bytes.extend_from_slice(key);
        Self(Bytes::from(bytes))
    }

    /// Wraps encoded bytes read from a file. Fails if they are shorter than their header declares.
    pub fn from_encoded(bytes: Bytes) -> Result<Self, MalformedKey> {
        let malformed = MalformedKey { length: bytes.len() };
        match bytes.get(HEADER_BYTES - 1) {
            Some(bucket) if bytes.len() >= HEADER_BYTES + usize::from(*bucket) => Ok(Self(bytes)),
            _ => Err(malformed),
        }
    }

    /// Returns the smallest valid key at or after `bound`, which may be too short to be a key
    /// itself.
    pub fn first_from(bound: &[u8]) -> Self {
        let mut bytes = bound.to_vec();
        bytes.resize(bytes.len().max(HEADER_BYTES), 0);
        bytes.resize(bytes.len().max(HEADER_BYTES + usize::from(bytes[HEADER_BYTES - 1])), 0);
        Self(bytes.into())
    }

    /// Returns the smallest key with this hash, for use as a range bound. Clients cannot store this
    /// key.
    pub fn first_of(hash: u64) -> Self {
        Self::new(hash, b"", b"")
    }

    /// The encoded bytes, in storage order.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The encoded bytes, shared.
    pub fn encoded(&self) -> &Bytes {
        &self.0
    }

    /// The ring hash.
    #[inline]
    pub fn hash(&self) -> u64 {
        let mut head = [0; 8];
        head.copy_from_slice(&self.0[..8]);
        u64::from_be_bytes(head)
    }

    /// The bucket's name.
    pub fn bucket(&self) -> &[u8] {
        &self.0[HEADER_BYTES..HEADER_BYTES + usize::from(self.0[HEADER_BYTES - 1])]
    }

    /// The client's key within the bucket.
    pub fn key(&self) -> &[u8] {
        &self.0[HEADER_BYTES + usize::from(self.0[HEADER_BYTES - 1])..]
    }
}

/// The hash of a bucket name, as stored in bucket filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BucketHash(pub(crate) u64);

impl BucketHash {
    pub(crate) fn new(bucket: &[u8]) -> Self {
        Self(xxhash_rust::xxh3::xxh3_64(bucket))
    }
}

/// Returns the bucket of an encoded key, or an empty slice if the key is malformed.
pub(crate) fn bucket_of(key: &[u8]) -> &[u8] {
    let length = key.get(HEADER_BYTES - 1).map_or(0, |length| usize::from(*length));
    key.get(HEADER_BYTES..HEADER_BYTES + length).unwrap_or_default()
}

impl fmt::Debug for TableKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bucket, key) = (self.bucket().escape_ascii(), self.key().escape_ascii());
        write!(f, "{:016x}/{bucket}/{key}", self.hash())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn key_round_trips_and_sorts_by_hash_bucket_key(
            a in (any::<u64>(), prop::collection::vec(any::<u8>(), 0..9), prop::collection::vec(any::<u8>(), 0..9)),
            b in (any::<u64>(), prop::collection::vec(any::<u8>(), 0..9), prop::collection::vec(any::<u8>(), 0..9)),
        ) {
            let (x, y) = (TableKey::new(a.0, &a.1, &a.2), TableKey::new(b.0, &b.1, &b.2));
            prop_assert_eq!((x.hash(), x.bucket(), x.key()), (a.0, &a.1[..], &a.2[..]));
            prop_assert_eq!(TableKey::from_encoded(x.encoded().clone()), Ok(x.clone()));
            let model = (a.0, a.1.len(), &a.1, &a.2).cmp(&(b.0, b.1.len(), &b.1, &b.2));
            prop_assert_eq!(x.cmp(&y), model);
        }
    }

    #[test]
    fn first_from_skips_no_key() {
        for bound in [&b""[..], b"\x01\x02", b"12345678", b"12345678\x03b", b"12345678\x01bk"] {
            let first = TableKey::first_from(bound);
            assert_eq!(TableKey::from_encoded(first.encoded().clone()), Ok(first.clone()));
            assert!(first.as_bytes() >= bound && first.as_bytes().starts_with(bound));
            assert!(first.as_bytes()[bound.len()..].iter().all(|byte| *byte == 0));
        }
    }

    #[test]
    fn from_encoded_rejects_truncated_keys() {
        assert!(TableKey::from_encoded(Bytes::from_static(b"12345678")).is_err());
        assert!(TableKey::from_encoded(Bytes::from_static(b"12345678\x02b")).is_err());
    }
}
