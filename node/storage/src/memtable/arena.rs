//! Memory for keys and values: large pieces, given back at once.
//!
//! One allocation for each key and value would be freed one by one on the thread that flushes, in the
//! way of the threads that allocate new ones. So small ones are copied side by side into pieces that live
//! as long as anything in them is referred to. Large values keep the memory they came in.

use super::Version;
use crate::locks::lock;
use bytes::{Bytes, BytesMut};
use std::sync::Mutex;

/// Threads that insert at the same time rarely meet in one of so many.
const PARTS: usize = 8;
/// The largest piece.
const PIECE_MAX_BYTES: usize = 64 << 10;
/// A piece is this part of the memtable at most, so that unused ends do not count.
const PIECES_MIN: usize = 256;

/// A key and a value as the arena keeps them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Kept {
    /// The key, and behind it the value if it is small and has any bytes.
    pub(super) entry: Bytes,
    pub(super) key_bytes: u16,
    /// A value that does not stand there.
    pub(super) apart: Option<Bytes>,
}

impl Kept {
    pub(super) fn key(&self) -> &[u8] {
        &self.entry[..usize::from(self.key_bytes)]
    }

    /// The value as a version of a key that is known already.
    pub(super) fn version(self, sequence: u64) -> Version {
        let behind = self.entry.len() > usize::from(self.key_bytes);
        let here = behind.then(|| self.entry.slice(usize::from(self.key_bytes)..));
        Version { sequence, value: self.apart.or(here) }
    }
}

/// See the top of the file.
pub(super) struct Arena {
    parts: [Mutex<BytesMut>; PARTS],
    piece_bytes: usize,
}

impl Arena {
    /// For a memtable of about so many bytes.
    pub(super) fn new(bytes_max: usize) -> Self {
        let piece_bytes = (bytes_max / PIECES_MIN).min(PIECE_MAX_BYTES);
        Self { parts: Default::default(), piece_bytes }
    }

    /// Copies of a key and a value, or the value itself if it is large. Calls with the same `spread` may
    /// wait for each other for a moment.
    pub(super) fn keep(&self, spread: usize, key: &[u8], value: Option<&Bytes>) -> Kept {
        let key_bytes = u16::try_from(key.len()).expect("the store takes no longer key");
        // Nothing stands behind the key where there is no value: so an empty one stands apart.
        let small = value.filter(|value| !value.is_empty() && value.len() * 8 <= self.piece_bytes);
        let bytes = key.len() + small.map_or(0, |value| value.len());
        if bytes * 4 > self.piece_bytes {
            return Kept { entry: Bytes::copy_from_slice(key), key_bytes, apart: value.cloned() };
        }
        let mut part = lock(&self.parts[spread % PARTS]);
        if part.capacity() - part.len() < bytes {
            *part = BytesMut::with_capacity(self.piece_bytes);
        }
        part.extend_from_slice(key);
        small.iter().for_each(|small| part.extend_from_slice(small));
        let entry = part.split().freeze();
        let apart = if small.is_some() { None } else { value.cloned() };
        Kept { entry, key_bytes, apart }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_kept_is_equal_and_small_values_leave_their_memory() {
        let arena = Arena::new(1 << 20);
        for length in [0, 1, 100, 300, 511, 512, 513, 4_000, 5_000, 100_000] {
            let value = Bytes::from(vec![length as u8; length]);
            for round in 0..40 {
                let key = vec![round; 20];
                let kept = arena.keep(usize::from(round), &key, Some(&value));
                assert_eq!(kept.key(), key);
                let version = kept.version(1);
                assert_eq!(version.value.as_ref(), Some(&value));
                let same = version.value.unwrap().as_ptr() == value.as_ptr();
                assert_eq!(same, length == 0 || length > 512, "{length}");
            }
        }
        let erased = arena.keep(1, b"key", None);
        assert_eq!((erased.key(), erased.clone().version(2).value), (&b"key"[..], None));
        assert_eq!(arena.keep(1, &[7; 60_000], None).key().len(), 60_000);
    }
}
