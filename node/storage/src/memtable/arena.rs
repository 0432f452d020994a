//! An arena for memtable keys and values.
//!
//! With one allocation per key and value, the flush thread would free them one by one, contending
//! with the threads that allocate new ones. Small keys and values are therefore copied into large
//! chunks, each of which is freed when nothing refers to it. Large values keep their original
//! allocation.

use crate::locks::lock;
use crate::version::Version;
use bytes::{Bytes, BytesMut};
use std::sync::Mutex;

/// Enough shards that concurrent inserts rarely contend.
const SHARDS: usize = 8;
const CHUNK_MAX_BYTES: usize = 64 << 10;
/// A memtable spans at least this many chunks, so that their unused tails are negligible.
const MIN_CHUNKS: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ArenaEntry {
    /// The key, followed by the value if it is small and not empty.
    pub(super) entry: Bytes,
    pub(super) key_bytes: u16,
    /// The value, if it is not stored in `entry`.
    pub(super) external: Option<Bytes>,
    /// See [`Version::predecessor`].
    pub(super) predecessor: u64,
}

impl ArenaEntry {
    pub(super) fn key(&self) -> &[u8] {
        &self.entry[..usize::from(self.key_bytes)]
    }

    /// Returns the value as a version, for appending to a key that is already stored.
    pub(super) fn version(self, sequence: u64) -> Version {
        let has_inline_value = self.entry.len() > usize::from(self.key_bytes);
        let inline = has_inline_value.then(|| self.entry.slice(usize::from(self.key_bytes)..));
        Version { sequence, value: self.external.or(inline), predecessor: self.predecessor }
    }
}

pub(super) struct Arena {
    shards: [Mutex<BytesMut>; SHARDS],
    chunk_bytes: usize,
}

impl Arena {
    /// Creates an arena for a memtable of about `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize) -> Self {
        let chunk_bytes = (bytes_max / MIN_CHUNKS).min(CHUNK_MAX_BYTES);
        Self { shards: Default::default(), chunk_bytes }
    }

    /// Copies a key and a value into the arena. A large value is shared instead. Calls with the
    /// same `shard_hint` may briefly block each other.
    pub(super) fn store(&self, shard_hint: usize, key: &[u8], value: Option<&Bytes>) -> ArenaEntry {
        let key_bytes = u16::try_from(key.len()).expect("the store takes no longer key");
        // A key with nothing after it means "erased", so an empty value is stored externally.
        let small = value.filter(|value| !value.is_empty() && value.len() * 8 <= self.chunk_bytes);
        let bytes = key.len() + small.map_or(0, |value| value.len());
        if bytes * 4 > self.chunk_bytes {
            return ArenaEntry {
                entry: Bytes::copy_from_slice(key),
                key_bytes,
                external: value.cloned(),
                predecessor: 0,
            };
        }
        let mut shard = lock(&self.shards[shard_hint % SHARDS]);
        if shard.capacity() - shard.len() < bytes {
            *shard = BytesMut::with_capacity(self.chunk_bytes);
        }
        shard.extend_from_slice(key);
        small.iter().for_each(|small| shard.extend_from_slice(small));
        let entry = shard.split().freeze();
        let external = if small.is_some() { None } else { value.cloned() };
        ArenaEntry { entry, key_bytes, external, predecessor: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arena_copies_small_values_and_shares_large_ones() {
        let arena = Arena::new(1 << 20);
        for length in [0, 1, 100, 300, 511, 512, 513, 4_000, 5_000, 100_000] {
            let value = Bytes::from(vec![length as u8; length]);
            for round in 0..40 {
                let key = vec![round; 20];
                let entry = arena.store(usize::from(round), &key, Some(&value));
                assert_eq!(entry.key(), key);
                let version = entry.version(1);
                assert_eq!(version.value.as_ref(), Some(&value));
                let same = version.value.unwrap().as_ptr() == value.as_ptr();
                assert_eq!(same, length == 0 || length > 512, "{length}");
            }
        }
        let erased = arena.store(1, b"key", None);
        assert_eq!((erased.key(), erased.clone().version(2).value), (&b"key"[..], None));
        assert_eq!(arena.store(1, &[7; 60_000], None).key().len(), 60_000);
    }
}
