//! The end-to-end checksum of one chunk of a replica that is being copied to another node.
//!
//! Network frames have their own checksums. This one also covers the path between the store and the
//! frame on both sides. It is xxh3-64 over length-prefixed fields, so it detects accidental
//! corruption but not forgery.

use xxhash_rust::xxh3::Xxh3;

/// Computes the checksum of the entries, in order, and of the key at which the next chunk begins.
pub fn checksum<'a>(
    entries: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    next: Option<&[u8]>,
) -> u64 {
    let mut hasher = Xxh3::new();
    let mut add = |bytes: &[u8]| {
        hasher.update(&(bytes.len() as u64).to_be_bytes());
        hasher.update(bytes);
    };
    for (key, set) in entries {
        add(key);
        add(set);
    }
    match next {
        // Keys are never empty, so the two cases hash differently.
        Some(next) => add(next),
        None => add(&[]),
    }
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn checksum_of(entries: &[(Vec<u8>, Vec<u8>)], next: Option<&[u8]>) -> u64 {
        checksum(entries.iter().map(|(key, set)| (&key[..], &set[..])), next)
    }

    #[test]
    fn checksum_covers_field_boundaries() {
        let split = |at: usize| vec![(b"abcd"[..at].to_vec(), b"abcd"[at..].to_vec())];
        let sums: std::collections::BTreeSet<u64> =
            (0..=4).map(|at| checksum_of(&split(at), None)).collect();
        assert_eq!(sums.len(), 5);
        assert_ne!(checksum_of(&split(2), None), checksum_of(&split(2), Some(b"x")));
        assert_ne!(checksum_of(&[], None), checksum_of(&split(2), None));
    }

    proptest! {
        #[test]
        fn checksum_detects_a_flipped_bit(
            mut entries in prop::collection::vec((
                prop::collection::vec(any::<u8>(), 1..20),
                prop::collection::vec(any::<u8>(), 1..20),
            ), 1..5),
            at in any::<prop::sample::Index>(),
            bit in 0_u8..8,
        ) {
            let before = checksum_of(&entries, None);
            let entry = at.index(entries.len());
            entries[entry].1[0] ^= 1 << bit;
            prop_assert_ne!(checksum_of(&entries, None), before);
        }
    }
}
