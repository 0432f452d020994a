//! Kvasir's engine through the asynchronous `Store` API. Every call blocks until its result is
//! ready.

use super::{Ack, BLOCK_BYTES, Engine, FILTER_BITS, LEVEL1_BYTES, Settings, TABLE_BYTES};
use crate::data::{Key, number_of};
use bytes::Bytes;
use kvasir_storage::{
    Change, Compression, Durability, NoObserver, RealDisk, Store, StoreOptions, TableKey, Threads,
};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The number of threads for disk reads.
const READERS: usize = 8;

/// A store, and a thread that ticks its clock as a node does.
pub struct Kvasir {
    store: Arc<Store>,
    stopped: Arc<AtomicBool>,
    clock: Option<JoinHandle<()>>,
}

impl Kvasir {
    pub fn open(dir: &Path, settings: Settings) -> Self {
        let options = StoreOptions {
            cache_bytes: settings.cache_bytes,
            memtable_bytes: settings.memtable_bytes,
            immutable_memtables_max: 2,
            filter_bits_per_key: FILTER_BITS,
            block_bytes: BLOCK_BYTES,
            compression: if settings.lz4 { Compression::Lz4 } else { Compression::None },
            table_bytes: TABLE_BYTES,
            level1_bytes: LEVEL1_BYTES,
            // Effectively disable the periodic sync, because the other engines have none.
            periodic_sync_ms: 3_600_000,
            ..StoreOptions::new(dir)
        };
        let threads = Arc::new(Threads::start(READERS).expect("threads start"));
        let store = Store::open(options, Arc::new(RealDisk), threads, Arc::new(NoObserver))
            .expect("the store opens");
        let (started, stopped) = (Instant::now(), Arc::new(AtomicBool::new(false)));
        let clock = {
            let (store, stopped) = (store.clone(), stopped.clone());
            std::thread::spawn(move || {
                while !stopped.load(Ordering::Relaxed) {
                    store.tick(started.elapsed().as_millis() as u64);
                    std::thread::sleep(Duration::from_millis(100));
                }
            })
        };
        Self { store, stopped, clock: Some(clock) }
    }
}

fn table_key(key: &Key) -> TableKey {
    TableKey::from_encoded(Bytes::copy_from_slice(key)).expect("the zero is an empty bucket")
}

fn durability(ack: Ack) -> Durability {
    match ack {
        Ack::Buffered => Durability::Memory,
        Ack::Written => Durability::Periodic,
        Ack::Synced => Durability::Group,
    }
}

impl Engine for Kvasir {
    fn put(&self, key: &Key, value: &[u8], ack: Ack) {
        let put = self.store.put(&table_key(key), Bytes::copy_from_slice(value), durability(ack));
        put.wait().expect("a put is applied").durable.wait().expect("a put is acknowledged");
    }

    fn replace(&self, key: &Key, value: &[u8], ack: Ack) -> Option<u64> {
        let change = Change::Put(Bytes::copy_from_slice(value));
        let update =
            self.store.update(&table_key(key), durability(ack), |old| (change, old.map(number_of)));
        let applied = update.wait().expect("an update is applied");
        applied.durable.wait().expect("an update is acknowledged");
        applied.out
    }

    fn get(&self, key: &Key, visit: &mut dyn FnMut(&[u8])) -> bool {
        match self.store.get(&table_key(key)).wait().expect("a get is answered") {
            Some(value) => {
                visit(&value);
                true
            }
            None => false,
        }
    }

    fn scan(&self, from: &Key, count: usize) -> usize {
        let snapshot = self.store.snapshot();
        let (mut seen, mut next) = (0, Some(table_key(from)));
        while let Some(start) = next.filter(|_| seen < count) {
            let limit = (count - seen).min(10_000);
            let chunk = self.store.scan(&snapshot, &start, None, limit, 1 << 20).wait();
            let chunk = chunk.expect("a scan is answered");
            for (_, value) in &chunk.entries {
                std::hint::black_box(value[0]);
            }
            seen += chunk.entries.len();
            next = chunk.next;
        }
        seen
    }

    fn flush(&self) {
        self.store.flush().wait().expect("a flush ends");
    }

    fn close(self: Box<Self>) {
        self.store.close().wait().expect("the store closes");
    }
}

impl Drop for Kvasir {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        if let Some(clock) = self.clock.take() {
            let _ = clock.join();
        }
    }
}
