//! fjall with the common settings, pinned indexes and filters, and otherwise its defaults.

use super::{Ack, BLOCK_BYTES, Engine, FILTER_BITS, LEVEL1_BYTES, Settings, TABLE_BYTES};
use crate::data::Key;
use fjall::compaction::Leveled;
use fjall::config::{
    BlockSizePolicy, BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry,
    PartitioningPolicy, PinningPolicy,
};
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use std::path::Path;
use std::sync::Arc;

pub struct Fjall {
    db: Database,
    keys: Keyspace,
}

impl Fjall {
    pub fn open(dir: &Path, settings: Settings) -> Self {
        let none = CompressionType::None;
        let db = Database::builder(dir)
            .cache_size(settings.cache_bytes as u64)
            .worker_threads(2)
            .journal_compression(none)
            .manual_journal_persist(settings.buffered)
            .open()
            .expect("fjall opens");
        let below = if settings.lz4 { CompressionType::Lz4 } else { none };
        let options = || {
            let bloom = |bits| FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(bits));
            KeyspaceCreateOptions::default()
                .manual_journal_persist(settings.buffered)
                .max_memtable_size(settings.memtable_bytes as u64)
                .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES as u32))
                .data_block_compression_policy(CompressionPolicy::new([none, below]))
                .index_block_compression_policy(CompressionPolicy::all(none))
                .filter_policy(FilterPolicy::all(bloom(FILTER_BITS as f32)))
                .index_block_pinning_policy(PinningPolicy::all(true))
                .filter_block_pinning_policy(PinningPolicy::all(true))
                .index_block_partitioning_policy(PartitioningPolicy::all(false))
                .filter_block_partitioning_policy(PartitioningPolicy::all(false))
                .compaction_strategy(Arc::new(
                    // The size of level 1 is the table size times the level 0 compaction threshold.
                    Leveled::default()
                        .with_table_target_size(TABLE_BYTES)
                        .with_l0_threshold((LEVEL1_BYTES / TABLE_BYTES) as u8),
                ))
        };
        let keys = db.keyspace("bench", options).expect("the keyspace opens");
        Self { db, keys }
    }
}

impl Engine for Fjall {
    fn put(&self, key: &Key, value: &[u8], ack: Ack) {
        self.keys.insert(key, value).expect("a put is applied");
        if ack == Ack::Synced {
            self.db.persist(PersistMode::SyncData).expect("a put is acknowledged");
        }
    }

    fn get(&self, key: &Key, look: &mut dyn FnMut(&[u8])) -> bool {
        match self.keys.get(key).expect("a get is answered") {
            Some(value) => {
                look(&value);
                true
            }
            None => false,
        }
    }

    fn scan(&self, from: &Key, count: usize) -> usize {
        let mut seen = 0;
        for entry in self.keys.range(*from..).take(count) {
            let (key, value) = entry.into_inner().expect("a scan is answered");
            std::hint::black_box((key[0], value[0]));
            seen += 1;
        }
        seen
    }

    fn flush(&self) {
        self.keys.rotate_memtable_and_wait().expect("a flush ends");
    }

    fn close(self: Box<Self>) {}
}
