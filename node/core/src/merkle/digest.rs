//! Record digests, which the Merkle tree's leaves combine by XOR.
//!
//! The hash is XXH3-128 under a secret that only the cluster's members know. Without the secret, a
//! client cannot choose keys or values whose digests cancel out in a leaf. A fast hash suffices
//! because no digest leaves the cluster, and a cryptographic one would cost each write more than
//! all other tree maintenance. Small records are hashed in one call, because setting up a stream
//! doubles the cost and each write computes up to two digests.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use xxhash_rust::xxh3::{Xxh3, xxh3_128_with_secret};

const SECRET_BYTES: usize = 192;
/// Inputs up to this size are hashed in one call.
const SMALL_BYTES: usize = 512;

/// The digest of one key and its sibling set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct KeyDigest(pub [u8; 16]);

impl KeyDigest {
    /// Returns the digest's contribution to its leaf.
    pub fn leaf(self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0;
        u64::from_le_bytes([a, b, c, d, e, f, g, h])
    }
}

/// A cluster's secret key for digests.
#[derive(Clone)]
pub struct TreeKey {
    secret: Box<[u8; SECRET_BYTES]>,
    fingerprint: u64,
}

impl fmt::Debug for TreeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TreeKey({:016x})", self.fingerprint)
    }
}

impl TreeKey {
    pub fn new(cluster_secret: &[u8]) -> Self {
        let block = |number: u8| {
            let hash = Sha256::new().chain_update(b"kvasir tree").chain_update([number]);
            hash.chain_update(cluster_secret).finalize()
        };
        let mut secret = Box::new([0; SECRET_BYTES]);
        for (number, segment) in (0..).zip(secret.chunks_mut(32)) {
            segment.copy_from_slice(&block(number));
        }
        let mut fingerprint = [0; 8];
        fingerprint.copy_from_slice(&block(u8::MAX)[..8]);
        Self { secret, fingerprint: u64::from_le_bytes(fingerprint) }
    }

    /// Identifies the key without revealing it.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Hashes a sort key (see `encode_sort_key`) and its canonically encoded sibling set.
    pub fn digest(&self, sort_key: &[u8], set: &[u8]) -> KeyDigest {
        let length = (sort_key.len() as u32).to_le_bytes();
        let (key_offset, set_offset) = (length.len(), length.len() + sort_key.len());
        let end = set_offset + set.len();
        if end > SMALL_BYTES {
            return self.digest_streaming([&length, sort_key, set]);
        }
        let mut buffer = [0; SMALL_BYTES];
        buffer[..key_offset].copy_from_slice(&length);
        buffer[key_offset..set_offset].copy_from_slice(sort_key);
        buffer[set_offset..end].copy_from_slice(set);
        KeyDigest(xxh3_128_with_secret(&buffer[..end], &*self.secret).to_le_bytes())
    }

    fn digest_streaming(&self, slices: [&[u8]; 3]) -> KeyDigest {
        let mut hash = Xxh3::with_secret(*self.secret);
        slices.into_iter().for_each(|slice| hash.update(slice));
        KeyDigest(hash.digest128().to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_depends_on_key_set_and_secret() {
        let (key, other) = (TreeKey::new(b"one"), TreeKey::new(b"two"));
        let digests = [
            key.digest(b"place", b"set"),
            key.digest(b"places", b"et"),
            key.digest(b"place", b"sets"),
            key.digest(b"Place", b"set"),
            other.digest(b"place", b"set"),
        ];
        let leaves: std::collections::BTreeSet<u64> = digests.iter().map(|d| d.leaf()).collect();
        assert_eq!(leaves.len(), digests.len());
        assert_eq!(key.digest(b"place", b"set"), TreeKey::new(b"one").digest(b"place", b"set"));
        assert_ne!(key.fingerprint(), other.fingerprint());
    }

    /// The two must agree, because digests that are already on disk were computed by streaming.
    #[test]
    fn digest_is_equal_for_one_shot_and_streaming() {
        let (key, bytes) = (TreeKey::new(b"one"), Vec::from_iter((0..=250).cycle().take(600)));
        for sort_key in [1, 30, 235, 236, 300] {
            for set in 0..=600 {
                let (sort_key, set) = (&bytes[..sort_key], &bytes[..set]);
                let length = (sort_key.len() as u32).to_le_bytes();
                let streamed = key.digest_streaming([&length, sort_key, set]);
                assert_eq!(
                    key.digest(sort_key, set),
                    streamed,
                    "{} and {}",
                    sort_key.len(),
                    set.len()
                );
            }
        }
    }
}
