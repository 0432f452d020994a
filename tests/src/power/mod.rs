//! Power cuts on a real file system: a volume whose power can be cut, and a script of writes whose
//! result can be checked afterwards.
//!
//! The writer is a separate process (`power_cut_writer`) that reports on a pipe each write that it
//! starts and each that is acknowledged. The test cuts the volume's power, kills the writer,
//! remounts the volume and compares the stored data with those reports.

pub mod script;
pub mod volume;

pub use script::{Ledger, Operation};
pub use volume::{MissingPrerequisite, Volume};

use kvasir_storage::{NoObserver, OpenError, RealDisk, Store, StoreOptions, Threads};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Longest wait for a store that was dropped to release its directory.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the store options for a cycle (the time between two power cuts). The sizes vary between
/// cycles, and are small enough that each has flushes, compactions and new log segments.
fn options(dir: &Path, cycle: u64) -> StoreOptions {
    let step = cycle % 5 + 1;
    StoreOptions {
        memtable_bytes: 5_000 * step as usize,
        log_segment_bytes: 7_000 * (cycle % 3 + 1),
        block_bytes: 1 << 10,
        table_bytes: 16 << 10,
        level0_tables: 2,
        level0_stop: 6,
        level1_bytes: 32 << 10,
        level_ratio: 4,
        cache_bytes: 256 << 10,
        resident_bytes: 64 << 10,
        // Sync only on request.
        periodic_sync_ms: 3_600_000,
        ..StoreOptions::new(dir)
    }
}

/// Opens the store for a cycle, waiting while its previous user still has it locked. Panics on any
/// other error, because a power cut must never prevent a store from opening.
pub fn open(dir: &Path, cycle: u64, readers: usize) -> Arc<Store> {
    let threads = Arc::new(Threads::start(readers).expect("threads start"));
    let end = Instant::now() + TIMEOUT;
    loop {
        let (disk, observer) = (Arc::new(RealDisk), Arc::new(NoObserver));
        match Store::open(options(dir, cycle), disk, threads.clone(), observer) {
            Err(OpenError::Locked(_)) if Instant::now() < end => {
                std::thread::sleep(Duration::from_millis(5));
            }
            opened => return opened.unwrap_or_else(|error| panic!("cycle {cycle}: {error}")),
        }
    }
}
