//! A common interface and common settings for the three engines.

#[cfg(feature = "fjall")]
mod fjall;
mod kvasir;
#[cfg(feature = "rocksdb")]
mod rocksdb;

use crate::data::{Key, number_of};
use std::path::Path;

/// When a put is acknowledged. Each level means the same in every engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ack {
    /// In the process's log buffer. Lost if the process dies.
    Buffered,
    /// Written to the operating system. Lost if the machine crashes.
    Written,
    /// Synced with fdatasync. Lost only if the disk fails.
    Synced,
}

/// Settings for all engines. In each, indexes and filters use memory in addition to the cache.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub cache_bytes: usize,
    /// The size of one memtable. Each engine may hold three.
    pub memtable_bytes: usize,
    /// Whether blocks below level 0 are compressed with LZ4. Otherwise nothing is compressed.
    pub lz4: bool,
    /// Whether puts are acknowledged once they are buffered.
    pub buffered: bool,
}

/// Bloom filter bits per key.
const FILTER_BITS: u32 = 16;
/// Target size of a data block.
const BLOCK_BYTES: usize = 4 << 10;
/// Target size of a table.
const TABLE_BYTES: u64 = 32 << 20;
/// Size of level 1.
const LEVEL1_BYTES: u64 = 128 << 20;

/// A store under measurement. Engine errors panic, because they leave nothing to measure.
pub trait Engine: Send + Sync {
    /// Stores a value unconditionally, and returns once it is acknowledged.
    fn put(&self, key: &Key, value: &[u8], ack: Ack);

    /// Replaces a value, and returns the key number stored in the old one. Kvasir uses one atomic
    /// update. The other engines would need a transaction for that, so they do a get and a put.
    fn replace(&self, key: &Key, value: &[u8], ack: Ack) -> Option<u64> {
        let mut found = None;
        self.get(key, &mut |old| found = Some(number_of(old)));
        self.put(key, value, ack);
        found
    }

    /// Passes the key's value to `visit`. Returns `false` if there is none.
    fn get(&self, key: &Key, visit: &mut dyn FnMut(&[u8])) -> bool;

    /// Reads up to `count` entries in order, starting at `from`, and touches each value. Returns
    /// the number read.
    fn scan(&self, from: &Key, count: usize) -> usize;

    /// Flushes the memtables. Compaction may continue afterwards.
    fn flush(&self);

    /// Closes the store and releases its directory.
    fn close(self: Box<Self>);
}

/// Engines that this program was built with.
pub const NAMES: &[&str] = &[
    "kvasir",
    #[cfg(feature = "rocksdb")]
    "rocksdb",
    #[cfg(feature = "fjall")]
    "fjall",
];

/// Opens or creates a store.
pub fn open(name: &str, dir: &Path, settings: Settings) -> Box<dyn Engine> {
    match name {
        #[cfg(feature = "rocksdb")]
        "rocksdb" => Box::new(rocksdb::Rocks::open(dir, settings)),
        #[cfg(feature = "fjall")]
        "fjall" => Box::new(fjall::Fjall::open(dir, settings)),
        "kvasir" => Box::new(kvasir::Kvasir::open(dir, settings)),
        other => panic!("no engine is called {other}; there are {NAMES:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::{Values, key};

    #[test]
    fn every_engine_implements_the_interface() {
        let values = Values::new(100);
        for name in NAMES {
            let dir =
                std::env::temp_dir().join(format!("kvasir-face-{name}-{}", std::process::id()));
            let settings = Settings {
                cache_bytes: 1 << 20,
                memtable_bytes: 1 << 20,
                lz4: false,
                buffered: false,
            };
            let store = open(name, &dir, settings);
            let mut value = vec![0; 100];
            for number in 0..1_000 {
                values.fill(number, &mut value);
                let ack = if number == 999 { Ack::Synced } else { Ack::Written };
                store.put(&key(number), &value, ack);
            }
            let mut value_of_77 = vec![0; 100];
            values.fill(77, &mut value_of_77);
            for _ in 0..2 {
                let mut is_correct = false;
                assert!(
                    store.get(&key(77), &mut |found| is_correct = values.is_value_of(77, found)),
                    "{name}"
                );
                assert!(is_correct && !store.get(&key(1_000), &mut |_| ()), "{name}");
                assert_eq!(store.replace(&key(77), &value_of_77, Ack::Written), Some(77), "{name}");
                assert_eq!(store.scan(&[0; 16], 2_000), 1_000, "{name}");
                assert_eq!(store.scan(&[0; 16], 30), 30, "{name}");
                store.flush();
            }
            store.close();
            let store = open(name, &dir, settings);
            assert_eq!(store.scan(&[0; 16], 2_000), 1_000, "{name}");
            store.close();
            std::fs::remove_dir_all(dir).unwrap();
        }
    }
}
