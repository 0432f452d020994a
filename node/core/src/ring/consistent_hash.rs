//! Consistent hashing: maps a key to its position on the ring.
//!
//! The hash is xxh3-64, seeded with the cluster's seed, over (bucket length as one byte, bucket,
//! key). The length byte distinguishes ("ab", "c") from ("a", "bc"). The algorithm is frozen: any
//! change would make every stored key unreachable.

use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

/// Inputs up to this size are hashed in one call, as streaming first initializes 576 bytes.
const SMALL_BYTES: usize = 128;

/// Returns a key's position on the ring. Its top bits select the partition, and SSTables are sorted
/// by it.
///
/// # Panics
/// If `bucket` is longer than 255 bytes. Every request path checks this limit first.
pub fn key_hash(seed: u64, bucket: &[u8], key: &[u8]) -> u64 {
    assert!(bucket.len() <= 255, "bucket names have at most 255 bytes");
    let mut buffer = [bucket.len() as u8; SMALL_BYTES];
    if let Some(buffer) = buffer.get_mut(..1 + bucket.len() + key.len()) {
        buffer[1..=bucket.len()].copy_from_slice(bucket);
        buffer[1 + bucket.len()..].copy_from_slice(key);
        return xxh3_64_with_seed(buffer, seed);
    }
    let mut state = Xxh3::with_seed(seed);
    state.update(&[bucket.len() as u8]);
    state.update(bucket);
    state.update(key);
    state.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn key_hash_matches_streaming_for_every_length() {
        let key: Vec<u8> = (0..=255).collect();
        for (seed, length) in [0, 7].into_iter().flat_map(|seed| (0..256).map(move |n| (seed, n))) {
            let mut stream = Xxh3::with_seed(seed);
            stream.update(&[b"\x04cart", &key[..length]].concat());
            assert_eq!(key_hash(seed, b"cart", &key[..length]), stream.digest(), "{length}");
        }
    }

    #[test]
    fn key_hash_is_frozen() {
        let hashes = [
            key_hash(0, b"default", b"a"),
            key_hash(1, b"default", b"a"),
            key_hash(0xfeed_beef, b"b", b""),
        ];
        assert_eq!(hashes, FROZEN);
    }
    const FROZEN: [u64; 3] =
        [10_042_724_260_111_569_522, 6_234_300_905_905_226_421, 13_019_485_057_101_102_559];

    proptest! {
        #[test]
        fn one_shot_and_streaming_agree(
            seed: u64,
            bucket in prop::collection::vec(any::<u8>(), 1..40),
            key in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            let mut buffer = vec![bucket.len() as u8];
            buffer.extend_from_slice(&bucket);
            buffer.extend_from_slice(&key);
            prop_assert_eq!(
                key_hash(seed, &bucket, &key),
                xxhash_rust::xxh3::xxh3_64_with_seed(&buffer, seed)
            );
        }

        #[test]
        fn key_hash_depends_on_bucket_boundary(text in prop::collection::vec(any::<u8>(), 3..20)) {
            let a = key_hash(7, &text[..1], &text[1..]);
            let b = key_hash(7, &text[..2], &text[2..]);
            prop_assert_ne!(a, b);
        }
    }
}
