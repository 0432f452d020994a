//! Uses the public items of `kvasir_storage` as of 0.8 (483c531). Never edit this file.

use kvasir_storage as storage;

fn names_in_storage() {
    use storage::{
        Abandon, AppendFile, Applied, Change, Checkpoint, Chunk, Completer, Compression, Damage,
        DirLock, Disk, Durability, Interrupted, IoFailure, Job, Lane, LostRange, Maintenance,
        Manual, MemoryDisk, NoObserver, Observer, OpenError, RandomRead, ReadError, RealDisk,
        Recovery, SalvageError, Salvaged, Snapshot, Space, Store, StoreOptions, StoreStats,
        SweepEntry, Sweeper, Swept, TableKey, Threads, Ticket, WriteError, cache, compaction, disk,
        durability, error, key, maintenance, meta, observer, options, salvage, stats, store, table,
        ticket,
    };
}

fn names_in_storage_cache() {
    use storage::cache::{BlockCache, CacheStats};
}

fn names_in_storage_compaction() {
    use storage::compaction::{choose, pace};
}

fn names_in_storage_disk() {
    use storage::disk::{
        AppendFile, DirLock, Disk, MemoryDisk, PIECE_BYTES, RandomRead, RealDisk, Space, Unlinked,
        memory, real,
    };
}

fn names_in_storage_durability() {
    use storage::durability::Durability;
}

fn names_in_storage_error() {
    use storage::error::{Damage, IoFailure, OpenError, ReadError, SalvageError, WriteError};
}

fn names_in_storage_key() {
    use storage::key::{MalformedKey, TableKey};
}

fn names_in_storage_maintenance() {
    use storage::maintenance::{Job, Lane, Maintenance, Manual, Threads};
}

fn names_in_storage_meta() {
    use storage::meta::{TEMPORARY_SUFFIX, load, replace};
}

fn names_in_storage_observer() {
    use storage::observer::{NoObserver, Observer};
}

fn names_in_storage_options() {
    use storage::options::{LEVELS, StoreOptions};
}

fn names_in_storage_stats() {
    use storage::stats::StoreStats;
}

fn names_in_storage_store() {
    use storage::store::{
        Applied, Change, Checkpoint, Chunk, Durability, Interrupted, LostRange, Recovery, Salvaged,
        Snapshot, Store, SweepEntry, Sweeper, Swept, salvage,
    };
}

fn names_in_storage_table() {
    use storage::table::{
        Absence, Compression, Cursor, DEFAULT_BITS_PER_KEY, LevelCursor, Lookup, Probe, ReadMode,
        ResidentBudget, ScrubReport, Table, TableContext, TableCounters, TableCursor, TableError,
        TableId, TableMeta, TableOptions, TableStats, TableWriter,
    };
}

fn names_in_storage_ticket() {
    use storage::ticket::{Abandon, Completer, Source, Ticket};
}

fn names_in_storage_compaction_choose() {
    use storage::compaction::choose::{
        Below, Choice, LEVELS, Limits, Reason, Targets, choose, debt, targets,
    };
}

fn names_in_storage_compaction_pace() {
    use storage::compaction::pace::{PAUSE_MS, Scene, StoreLoad, pause_ms};
}

fn names_in_storage_disk_memory() {
    use storage::disk::memory::{Crash, Fault, MemoryDisk, Op};
}

fn names_in_storage_disk_real() {
    use storage::disk::real::RealDisk;
}

mod uses_append_file {
    use kvasir_storage as storage;
    struct Required;
    impl storage::AppendFile for Required {
        fn append(&mut self, bytes: &[u8]) -> std::io::Result<()> {
            panic!()
        }
        fn sync(&mut self) -> std::io::Result<()> {
            panic!()
        }
        fn cut(&mut self, length: u64) -> std::io::Result<()> {
            panic!()
        }
        fn fill(&mut self, bytes: u64) -> std::io::Result<()> {
            panic!()
        }
        fn reserve(&mut self, bytes: u64) -> std::io::Result<()> {
            panic!()
        }
    }
    struct Complete;
    impl storage::AppendFile for Complete {
        fn append(&mut self, bytes: &[u8]) -> std::io::Result<()> {
            panic!()
        }
        fn append_before_sync(&mut self, bytes: &[u8]) -> std::io::Result<()> {
            panic!()
        }
        fn sync(&mut self) -> std::io::Result<()> {
            panic!()
        }
        fn cut(&mut self, length: u64) -> std::io::Result<()> {
            panic!()
        }
        fn fill(&mut self, bytes: u64) -> std::io::Result<()> {
            panic!()
        }
        fn reserve(&mut self, bytes: u64) -> std::io::Result<()> {
            panic!()
        }
    }
    fn object(it: &dyn storage::AppendFile) {}
}

mod uses_dir_lock {
    use kvasir_storage as storage;
    struct Required;
    impl storage::DirLock for Required {}
    fn object(it: &dyn storage::DirLock) {}
}

mod uses_disk {
    use kvasir_storage as storage;
    struct Required;
    impl storage::Disk for Required {
        fn open_read(
            &self,
            path: &std::path::Path,
        ) -> std::io::Result<std::sync::Arc<dyn storage::RandomRead>> {
            panic!()
        }
        fn create(&self, path: &std::path::Path) -> std::io::Result<Box<dyn storage::AppendFile>> {
            panic!()
        }
        fn truncate(&self, path: &std::path::Path, length: u64) -> std::io::Result<()> {
            panic!()
        }
        fn list(&self, dir: &std::path::Path) -> std::io::Result<Vec<String>> {
            panic!()
        }
        fn remove(&self, path: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn rename(&self, from: &std::path::Path, to: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn link(&self, from: &std::path::Path, to: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn sync_dir(&self, dir: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn create_dir(&self, dir: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn lock(&self, path: &std::path::Path) -> std::io::Result<Box<dyn storage::DirLock>> {
            panic!()
        }
        fn space(&self, dir: &std::path::Path) -> std::io::Result<storage::Space> {
            panic!()
        }
    }
    struct Complete;
    impl storage::Disk for Complete {
        fn open_read(
            &self,
            path: &std::path::Path,
        ) -> std::io::Result<std::sync::Arc<dyn storage::RandomRead>> {
            panic!()
        }
        fn create(&self, path: &std::path::Path) -> std::io::Result<Box<dyn storage::AppendFile>> {
            panic!()
        }
        fn truncate(&self, path: &std::path::Path, length: u64) -> std::io::Result<()> {
            panic!()
        }
        fn list(&self, dir: &std::path::Path) -> std::io::Result<Vec<String>> {
            panic!()
        }
        fn remove(&self, path: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn unlink(
            &self,
            path: &std::path::Path,
        ) -> std::io::Result<Option<Box<dyn storage::disk::Unlinked>>> {
            panic!()
        }
        fn remove_gradually(&self, path: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn rename(&self, from: &std::path::Path, to: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn link(&self, from: &std::path::Path, to: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn sync_dir(&self, dir: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn create_dir(&self, dir: &std::path::Path) -> std::io::Result<()> {
            panic!()
        }
        fn lock(&self, path: &std::path::Path) -> std::io::Result<Box<dyn storage::DirLock>> {
            panic!()
        }
        fn space(&self, dir: &std::path::Path) -> std::io::Result<storage::Space> {
            panic!()
        }
    }
    fn object(it: &dyn storage::Disk) {}
}

mod uses_memory_disk {
    use kvasir_storage as storage;
    fn new() -> storage::MemoryDisk {
        storage::MemoryDisk::new()
    }
    fn image(
        this: &storage::MemoryDisk,
        crash: storage::disk::memory::Crash,
        seed: u64,
    ) -> storage::MemoryDisk {
        storage::MemoryDisk::image(this, crash, seed)
    }
    fn crash(
        this: &storage::MemoryDisk,
        crash: storage::disk::memory::Crash,
        seed: u64,
    ) -> storage::MemoryDisk {
        storage::MemoryDisk::crash(this, crash, seed)
    }
    fn stop_after(this: &storage::MemoryDisk, calls: u64) {
        storage::MemoryDisk::stop_after(this, calls)
    }
    fn fail(this: &storage::MemoryDisk, fault: storage::disk::memory::Fault) {
        storage::MemoryDisk::fail(this, fault)
    }
    fn spoil(this: &storage::MemoryDisk, path: &std::path::Path, offset: u64) {
        storage::MemoryDisk::spoil(this, path, offset)
    }
    fn heal(this: &storage::MemoryDisk) {
        storage::MemoryDisk::heal(this)
    }
    fn set_capacity(this: &storage::MemoryDisk, bytes: Option<u64>) {
        storage::MemoryDisk::set_capacity(this, bytes)
    }
    fn set_read_only(this: &storage::MemoryDisk, on: bool) {
        storage::MemoryDisk::set_read_only(this, on)
    }
    fn skip_sync(this: &storage::MemoryDisk, end: Option<&str>) {
        storage::MemoryDisk::skip_sync(this, end)
    }
    fn set_latency_ms(this: &storage::MemoryDisk, lane: storage::Lane, ms: u64) {
        storage::MemoryDisk::set_latency_ms(this, lane, ms)
    }
    fn latency_ms(this: &storage::MemoryDisk, lane: storage::Lane) -> u64 {
        storage::MemoryDisk::latency_ms(this, lane)
    }
    fn set_warm_page_cache(this: &storage::MemoryDisk, on: bool) {
        storage::MemoryDisk::set_warm_page_cache(this, on)
    }
    fn flip_bit(this: &storage::MemoryDisk, path: &std::path::Path, offset: u64, bit: u8) -> bool {
        storage::MemoryDisk::flip_bit(this, path, offset, bit)
    }
    fn calls(this: &storage::MemoryDisk, op: storage::disk::memory::Op) -> u64 {
        storage::MemoryDisk::calls(this, op)
    }
    fn total_calls(this: &storage::MemoryDisk) -> u64 {
        storage::MemoryDisk::total_calls(this)
    }
    fn content(this: &storage::MemoryDisk, path: &std::path::Path) -> Option<Vec<u8>> {
        storage::MemoryDisk::content(this, path)
    }
    fn plant(this: &storage::MemoryDisk, path: &std::path::Path, bytes: &[u8]) {
        storage::MemoryDisk::plant(this, path, bytes)
    }
    fn paths(this: &storage::MemoryDisk) -> Vec<std::path::PathBuf> {
        storage::MemoryDisk::paths(this)
    }
    fn traits(it: storage::MemoryDisk) -> impl Clone + Default + storage::Disk + Send + Sync {
        it
    }
}

mod uses_random_read {
    use kvasir_storage as storage;
    struct Required;
    impl storage::RandomRead for Required {
        fn read_at(&self, offset: u64, buf: &mut [u8]) -> std::io::Result<()> {
            panic!()
        }
        fn try_read_cached(&self, offset: u64, buf: &mut [u8]) -> std::io::Result<bool> {
            panic!()
        }
        fn len(&self) -> u64 {
            panic!()
        }
    }
    struct Complete;
    impl storage::RandomRead for Complete {
        fn read_at(&self, offset: u64, buf: &mut [u8]) -> std::io::Result<()> {
            panic!()
        }
        fn try_read_cached(&self, offset: u64, buf: &mut [u8]) -> std::io::Result<bool> {
            panic!()
        }
        fn len(&self) -> u64 {
            panic!()
        }
        fn is_empty(&self) -> bool {
            panic!()
        }
    }
    fn object(it: &dyn storage::RandomRead) {}
}

mod uses_real_disk {
    use kvasir_storage as storage;
    fn literal() -> storage::RealDisk {
        storage::RealDisk
    }
    fn traits(
        it: storage::RealDisk,
    ) -> impl std::fmt::Debug + Clone + Copy + Default + storage::Disk + Send + Sync {
        it
    }
}

mod uses_space {
    use kvasir_storage as storage;
    fn literal(free: u64, total: u64) -> storage::Space {
        storage::Space { free, total }
    }
    fn traits(
        it: storage::Space,
    ) -> impl Clone + Copy + std::fmt::Debug + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_damage {
    use kvasir_storage as storage;
    fn literal(path: std::path::PathBuf, offset: u64, detail: String) -> storage::Damage {
        storage::Damage { path, offset, detail }
    }
    fn traits(
        it: storage::Damage,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error + Send + Sync {
        it
    }
}

mod uses_io_failure {
    use kvasir_storage as storage;
    fn literal(
        path: std::path::PathBuf,
        kind: std::io::ErrorKind,
        detail: String,
    ) -> storage::IoFailure {
        storage::IoFailure { path, kind, detail }
    }
    fn new(path: &std::path::Path, operation: &str, error: &std::io::Error) -> storage::IoFailure {
        storage::IoFailure::new(path, operation, error)
    }
    fn is_full(this: &storage::IoFailure) -> bool {
        storage::IoFailure::is_full(this)
    }
    fn traits(
        it: storage::IoFailure,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error + Send + Sync {
        it
    }
}

mod uses_open_error {
    use kvasir_storage as storage;
    fn variants(it: storage::OpenError) {
        {
            use storage::OpenError::{Damaged, Io, Locked, NewerVersion, Options, TooManyLevels};
        }
        match it {
            storage::OpenError::Locked(field_0) => {
                let _: std::path::PathBuf = field_0;
            }
            storage::OpenError::Io(field_0) => {
                let _: storage::IoFailure = field_0;
            }
            storage::OpenError::Damaged(field_0) => {
                let _: storage::Damage = field_0;
            }
            storage::OpenError::NewerVersion { path, found, known } => {
                let _: std::path::PathBuf = path;
                let _: u32 = found;
                let _: u32 = known;
            }
            storage::OpenError::TooManyLevels { path, levels, known } => {
                let _: std::path::PathBuf = path;
                let _: usize = levels;
                let _: usize = known;
            }
            storage::OpenError::Options(field_0) => {
                let _: String = field_0;
            }
        }
    }
    fn traits(
        it: storage::OpenError,
    ) -> impl std::fmt::Debug
    + Clone
    + PartialEq
    + Eq
    + std::error::Error
    + From<storage::table::TableError>
    + Send
    + Sync {
        it
    }
}

mod uses_read_error {
    use kvasir_storage as storage;
    fn variants(it: storage::ReadError) {
        {
            use storage::ReadError::{Abandoned, Closed, Damaged, Io, Lost, Overloaded};
        }
        match it {
            storage::ReadError::Io(field_0) => {
                let _: storage::IoFailure = field_0;
            }
            storage::ReadError::Damaged(field_0) => {
                let _: storage::Damage = field_0;
            }
            storage::ReadError::Lost => {}
            storage::ReadError::Overloaded => {}
            storage::ReadError::Closed => {}
            storage::ReadError::Abandoned => {}
        }
    }
    fn traits(
        it: storage::ReadError,
    ) -> impl std::fmt::Debug
    + Clone
    + PartialEq
    + Eq
    + std::error::Error
    + storage::Abandon
    + From<storage::table::TableError>
    + Send
    + Sync {
        it
    }
}

mod uses_salvage_error {
    use kvasir_storage as storage;
    fn variants(it: storage::SalvageError) {
        {
            use storage::SalvageError::{Io, Open, Write};
        }
        match it {
            storage::SalvageError::Open(field_0) => {
                let _: storage::OpenError = field_0;
            }
            storage::SalvageError::Io(field_0) => {
                let _: storage::IoFailure = field_0;
            }
            storage::SalvageError::Write(field_0) => {
                let _: storage::WriteError = field_0;
            }
        }
    }
    fn traits(
        it: storage::SalvageError,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error + Send + Sync {
        it
    }
}

mod uses_write_error {
    use kvasir_storage as storage;
    fn variants(it: storage::WriteError) {
        {
            use storage::WriteError::{
                Abandoned, Checkpoint, Closed, Failed, Full, Overloaded, Read, TooLarge,
            };
        }
        match it {
            storage::WriteError::Overloaded => {}
            storage::WriteError::Full(field_0) => {
                let _: storage::IoFailure = field_0;
            }
            storage::WriteError::Read(field_0) => {
                let _: storage::ReadError = field_0;
            }
            storage::WriteError::TooLarge { bytes, limit } => {
                let _: usize = bytes;
                let _: usize = limit;
            }
            storage::WriteError::Checkpoint(field_0) => {
                let _: storage::IoFailure = field_0;
            }
            storage::WriteError::Failed(field_0) => {
                let _: String = field_0;
            }
            storage::WriteError::Closed => {}
            storage::WriteError::Abandoned => {}
        }
    }
    fn traits(
        it: storage::WriteError,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error + storage::Abandon + Send + Sync
    {
        it
    }
}

mod uses_table_key {
    use kvasir_storage as storage;
    fn new(hash: u64, bucket: &[u8], key: &[u8]) -> storage::TableKey {
        storage::TableKey::new(hash, bucket, key)
    }
    fn from_encoded(bytes: bytes::Bytes) -> Result<storage::TableKey, storage::key::MalformedKey> {
        storage::TableKey::from_encoded(bytes)
    }
    fn first_from(bound: &[u8]) -> storage::TableKey {
        storage::TableKey::first_from(bound)
    }
    fn first_of(hash: u64) -> storage::TableKey {
        storage::TableKey::first_of(hash)
    }
    fn as_bytes<'s>(this: &'s storage::TableKey) -> &'s [u8] {
        storage::TableKey::as_bytes(this)
    }
    fn encoded<'s>(this: &'s storage::TableKey) -> &'s bytes::Bytes {
        storage::TableKey::encoded(this)
    }
    fn hash(this: &storage::TableKey) -> u64 {
        storage::TableKey::hash(this)
    }
    fn bucket<'s>(this: &'s storage::TableKey) -> &'s [u8] {
        storage::TableKey::bucket(this)
    }
    fn key<'s>(this: &'s storage::TableKey) -> &'s [u8] {
        storage::TableKey::key(this)
    }
    fn traits(
        it: storage::TableKey,
    ) -> impl Clone + PartialEq + Eq + PartialOrd + Ord + std::hash::Hash + std::fmt::Debug + Send + Sync
    {
        it
    }
}

fn alias_job(it: storage::Job) -> Box<dyn FnOnce() + Send> {
    it
}

mod uses_lane {
    use kvasir_storage as storage;
    fn variants(it: storage::Lane) {
        {
            use storage::Lane::{Compact, Flush, Idle, Meta, Read, Sync};
        }
        match it {
            storage::Lane::Sync => {}
            storage::Lane::Flush => {}
            storage::Lane::Compact => {}
            storage::Lane::Read => {}
            storage::Lane::Meta => {}
            storage::Lane::Idle => {}
        }
    }
    const _: [storage::Lane; 6] = storage::Lane::ALL;
    fn traits(
        it: storage::Lane,
    ) -> impl std::fmt::Debug
    + Clone
    + Copy
    + PartialEq
    + Eq
    + PartialOrd
    + Ord
    + std::hash::Hash
    + Send
    + Sync {
        it
    }
}

mod uses_maintenance {
    use kvasir_storage as storage;
    struct Required;
    impl storage::Maintenance for Required {
        fn submit(&self, lane: storage::Lane, job: storage::Job) {
            panic!()
        }
    }
    struct Complete;
    impl storage::Maintenance for Complete {
        fn submit(&self, lane: storage::Lane, job: storage::Job) {
            panic!()
        }
        fn hold_back(&self, _lane: storage::Lane, _time: std::time::Duration) {
            panic!()
        }
    }
    fn object(it: &dyn storage::Maintenance) {}
}

mod uses_manual {
    use kvasir_storage as storage;
    fn new() -> std::sync::Arc<storage::Manual> {
        storage::Manual::new()
    }
    fn run_one(this: &storage::Manual, lane: storage::Lane) -> bool {
        storage::Manual::run_one(this, lane)
    }
    fn run_all(this: &storage::Manual) -> usize {
        storage::Manual::run_all(this)
    }
    fn waiting(this: &storage::Manual, lane: storage::Lane) -> usize {
        storage::Manual::waiting(this, lane)
    }
    fn drop_all(this: &storage::Manual) {
        storage::Manual::drop_all(this)
    }
    fn traits(it: storage::Manual) -> impl Default + storage::Maintenance + Send + Sync {
        it
    }
}

mod uses_threads {
    use kvasir_storage as storage;
    fn start(readers: usize) -> std::io::Result<storage::Threads> {
        storage::Threads::start(readers)
    }
    fn traits(it: storage::Threads) -> impl storage::Maintenance + Send + Sync {
        it
    }
}

mod uses_no_observer {
    use kvasir_storage as storage;
    fn literal() -> storage::NoObserver {
        storage::NoObserver
    }
    fn traits(
        it: storage::NoObserver,
    ) -> impl std::fmt::Debug + Clone + Copy + Default + storage::Observer + Send + Sync {
        it
    }
}

mod uses_observer {
    use kvasir_storage as storage;
    struct Required;
    impl storage::Observer for Required {
        fn changed(&self, key: &storage::TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
            panic!()
        }
        fn dropped(&self, from: &storage::TableKey, to: Option<&storage::TableKey>) {
            panic!()
        }
        fn checkpoint(&self, out: &mut Vec<u8>) {
            panic!()
        }
        fn restore(&self, checkpoint: Option<&[u8]>) {
            panic!()
        }
    }
    struct Complete;
    impl storage::Observer for Complete {
        fn changed(&self, key: &storage::TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
            panic!()
        }
        fn dropped(&self, from: &storage::TableKey, to: Option<&storage::TableKey>) {
            panic!()
        }
        fn looks(&self) -> bool {
            panic!()
        }
        fn live_bytes(&self) -> Option<u64> {
            panic!()
        }
        fn checkpoint(&self, out: &mut Vec<u8>) {
            panic!()
        }
        fn restore(&self, checkpoint: Option<&[u8]>) {
            panic!()
        }
    }
    fn object(it: &dyn storage::Observer) {}
}

mod uses_store_options {
    use kvasir_storage as storage;
    fn literal(
        dir: std::path::PathBuf,
        memtable_bytes: usize,
        immutable_memtables_max: usize,
        flush_age_ms: u64,
        log_segment_bytes: u64,
        log_buffer_bytes: usize,
        periodic_sync_ms: u64,
        cache_bytes: usize,
        resident_bytes: usize,
        block_bytes: usize,
        compression: storage::Compression,
        table_bytes: u64,
        filter_bits_per_key: u32,
        level0_tables: usize,
        level0_stop: usize,
        level1_bytes: u64,
        level_ratio: u64,
        scrub_interval_ms: u64,
        scrub_bytes_per_s: u64,
        waiting_updates_max: usize,
        waiting_reads_max: usize,
        draw: u64,
    ) -> storage::StoreOptions {
        storage::StoreOptions {
            dir,
            memtable_bytes,
            immutable_memtables_max,
            flush_age_ms,
            log_segment_bytes,
            log_buffer_bytes,
            periodic_sync_ms,
            cache_bytes,
            resident_bytes,
            block_bytes,
            compression,
            table_bytes,
            filter_bits_per_key,
            level0_tables,
            level0_stop,
            level1_bytes,
            level_ratio,
            scrub_interval_ms,
            scrub_bytes_per_s,
            waiting_updates_max,
            waiting_reads_max,
            draw,
        }
    }
    fn new(dir: impl Into<std::path::PathBuf>) -> storage::StoreOptions {
        storage::StoreOptions::new(dir)
    }
    fn memory_bytes(this: &storage::StoreOptions, readers: usize) -> u64 {
        storage::StoreOptions::memory_bytes(this, readers)
    }
    fn check(this: &storage::StoreOptions) -> Result<(), storage::OpenError> {
        storage::StoreOptions::check(this)
    }
    fn traits(
        it: storage::StoreOptions,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_store_stats {
    use kvasir_storage as storage;
    fn literal(
        memtable_bytes: u64,
        immutable_memtables: u64,
        tables_by_level: Vec<u64>,
        table_bytes: u64,
        bytes_by_level: Vec<u64>,
        compaction_debt_bytes: u64,
        obsolete_bytes: u64,
        cache_bytes: u64,
        log_bytes: u64,
        waiting_updates: u64,
        waiting_reads: u64,
        memtable_hits: u64,
        table_reads: u64,
        filter_negatives: u64,
        filter_false_positives: u64,
        blocks_read: u64,
        filter_faults: u64,
        resident_bytes: u64,
        cache_hits: u64,
        cache_misses: u64,
        pool_reads: u64,
        log_syncs: u64,
        log_batches: u64,
        log_bytes_written: u64,
        flushes: u64,
        compactions: u64,
        table_moves: u64,
        background_pauses: u64,
        flush_bytes_written: u64,
        compaction_bytes_written: u64,
        stalls: u64,
        refused: u64,
        background_errors: u64,
        damaged_tables: u64,
        quarantined_tables: u64,
        lost_ranges: u64,
        scrub_rounds: u64,
        scrub_bytes: u64,
        scrub_damages: u64,
        scrub_tables_left: u64,
        log_job_ms: u64,
        replayed_records: u64,
        torn_bytes_dropped: u64,
    ) -> storage::StoreStats {
        storage::StoreStats {
            memtable_bytes,
            immutable_memtables,
            tables_by_level,
            table_bytes,
            bytes_by_level,
            compaction_debt_bytes,
            obsolete_bytes,
            cache_bytes,
            log_bytes,
            waiting_updates,
            waiting_reads,
            memtable_hits,
            table_reads,
            filter_negatives,
            filter_false_positives,
            blocks_read,
            filter_faults,
            resident_bytes,
            cache_hits,
            cache_misses,
            pool_reads,
            log_syncs,
            log_batches,
            log_bytes_written,
            flushes,
            compactions,
            table_moves,
            background_pauses,
            flush_bytes_written,
            compaction_bytes_written,
            stalls,
            refused,
            background_errors,
            damaged_tables,
            quarantined_tables,
            lost_ranges,
            scrub_rounds,
            scrub_bytes,
            scrub_damages,
            scrub_tables_left,
            log_job_ms,
            replayed_records,
            torn_bytes_dropped,
        }
    }
    fn write_amplification(this: &storage::StoreStats) -> Option<f64> {
        storage::StoreStats::write_amplification(this)
    }
    fn space_amplification(this: &storage::StoreStats) -> Option<f64> {
        storage::StoreStats::space_amplification(this)
    }
    fn traits(
        it: storage::StoreStats,
    ) -> impl std::fmt::Debug + Clone + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_applied {
    use kvasir_storage as storage;
    fn literal<T>(
        out: T,
        durable: storage::Ticket<Result<(), storage::WriteError>>,
    ) -> storage::Applied<T> {
        storage::Applied { out, durable }
    }
}

mod uses_change {
    use kvasir_storage as storage;
    fn variants(it: storage::Change) {
        {
            use storage::Change::{Erase, Keep, Put};
        }
        match it {
            storage::Change::Keep => {}
            storage::Change::Put(field_0) => {
                let _: bytes::Bytes = field_0;
            }
            storage::Change::Erase => {}
        }
    }
    fn traits(it: storage::Change) -> impl std::fmt::Debug + Clone + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_checkpoint {
    use kvasir_storage as storage;
    fn literal(sequence: u64, tables: u64, bytes: u64) -> storage::Checkpoint {
        storage::Checkpoint { sequence, tables, bytes }
    }
    fn traits(
        it: storage::Checkpoint,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_chunk {
    use kvasir_storage as storage;
    fn literal(
        entries: Vec<(storage::TableKey, bytes::Bytes)>,
        next: Option<storage::TableKey>,
    ) -> storage::Chunk {
        storage::Chunk { entries, next }
    }
    fn traits(it: storage::Chunk) -> impl std::fmt::Debug + Clone + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_durability {
    use kvasir_storage as storage;
    fn variants(it: storage::Durability) {
        {
            use storage::Durability::{Each, Group, Memory, Periodic};
        }
        match it {
            storage::Durability::Memory => {}
            storage::Durability::Periodic => {}
            storage::Durability::Group => {}
            storage::Durability::Each => {}
        }
    }
    fn traits(
        it: storage::Durability,
    ) -> impl std::fmt::Debug
    + Clone
    + Copy
    + PartialEq
    + Eq
    + PartialOrd
    + Ord
    + std::hash::Hash
    + Send
    + Sync {
        it
    }
}

mod uses_interrupted {
    use kvasir_storage as storage;
    fn traits(it: storage::Interrupted) -> impl std::fmt::Debug + Send + Sync {
        it
    }
}

mod uses_lost_range {
    use kvasir_storage as storage;
    fn literal(
        from: storage::TableKey,
        to: Option<storage::TableKey>,
        up_to: u64,
    ) -> storage::LostRange {
        storage::LostRange { from, to, up_to }
    }
    fn traits(
        it: storage::LostRange,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_recovery {
    use kvasir_storage as storage;
    fn literal(
        created: bool,
        replayed_records: u64,
        torn_bytes: u64,
        orphans_removed: u64,
    ) -> storage::Recovery {
        storage::Recovery { created, replayed_records, torn_bytes, orphans_removed }
    }
    fn traits(
        it: storage::Recovery,
    ) -> impl std::fmt::Debug + Clone + Copy + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_salvaged {
    use kvasir_storage as storage;
    fn literal(
        damages: Vec<storage::Damage>,
        set_aside: Vec<std::path::PathBuf>,
        records: u64,
        missing: u64,
        lost_ranges: u64,
    ) -> storage::Salvaged {
        storage::Salvaged { damages, set_aside, records, missing, lost_ranges }
    }
    fn traits(
        it: storage::Salvaged,
    ) -> impl std::fmt::Debug + Clone + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_snapshot {
    use kvasir_storage as storage;
    fn of_bucket(this: storage::Snapshot, bucket: bytes::Bytes) -> storage::Snapshot {
        storage::Snapshot::of_bucket(this, bucket)
    }
    fn traits(it: storage::Snapshot) -> impl Clone + Send + Sync {
        it
    }
}

mod uses_store {
    use kvasir_storage as storage;
    fn open(
        options: storage::StoreOptions,
        disk: std::sync::Arc<dyn storage::Disk>,
        maintenance: std::sync::Arc<dyn storage::Maintenance>,
        observer: std::sync::Arc<dyn storage::Observer>,
    ) -> Result<std::sync::Arc<storage::Store>, storage::OpenError> {
        storage::Store::open(options, disk, maintenance, observer)
    }
    fn recovery<'s>(this: &'s storage::Store) -> &'s storage::Recovery {
        storage::Store::recovery(this)
    }
    fn get(
        this: &storage::Store,
        key: &storage::TableKey,
    ) -> storage::Ticket<Result<Option<bytes::Bytes>, storage::ReadError>> {
        storage::Store::get(this, key)
    }
    fn get_cached(
        this: &storage::Store,
        key: &storage::TableKey,
    ) -> Option<Result<Option<bytes::Bytes>, storage::ReadError>> {
        storage::Store::get_cached(this, key)
    }
    fn is_observed(this: &storage::Store, key: &storage::TableKey) -> bool {
        storage::Store::is_observed(this, key)
    }
    fn prefetch<'a>(this: &storage::Store, keys: impl Iterator<Item = &'a storage::TableKey>) {
        storage::Store::prefetch(this, keys)
    }
    fn update<T, F>(
        this: &storage::Store,
        key: &storage::TableKey,
        durability: storage::Durability,
        f: F,
    ) -> storage::Ticket<Result<storage::Applied<T>, storage::WriteError>>
    where
        T: Send + 'static,
        F: FnOnce(Option<&[u8]>) -> (storage::Change, T) + Send + 'static,
    {
        storage::Store::update(this, key, durability, f)
    }
    fn put(
        this: &storage::Store,
        key: &storage::TableKey,
        value: bytes::Bytes,
        durability: storage::Durability,
    ) -> storage::Ticket<Result<storage::Applied<()>, storage::WriteError>> {
        storage::Store::put(this, key, value, durability)
    }
    fn erase_if_equal(
        this: &storage::Store,
        key: &storage::TableKey,
        expected: bytes::Bytes,
        durability: storage::Durability,
    ) -> storage::Ticket<Result<storage::Applied<bool>, storage::WriteError>> {
        storage::Store::erase_if_equal(this, key, expected, durability)
    }
    fn drop_range(
        this: &storage::Store,
        from: &storage::TableKey,
        to: Option<&storage::TableKey>,
        durability: storage::Durability,
    ) -> storage::Ticket<Result<(), storage::WriteError>> {
        storage::Store::drop_range(this, from, to, durability)
    }
    fn tick(this: &storage::Store, now_ms: u64) {
        storage::Store::tick(this, now_ms)
    }
    fn flush(this: &storage::Store) -> storage::Ticket<Result<(), storage::WriteError>> {
        storage::Store::flush(this)
    }
    fn snapshot(this: &storage::Store) -> storage::Snapshot {
        storage::Store::snapshot(this)
    }
    fn snapshot_with<T>(
        this: &storage::Store,
        at_cut: impl FnOnce() -> T,
    ) -> (storage::Snapshot, T) {
        storage::Store::snapshot_with(this, at_cut)
    }
    fn scan(
        this: &storage::Store,
        snapshot: &storage::Snapshot,
        from: &storage::TableKey,
        to: Option<&storage::TableKey>,
        max_entries: usize,
        max_bytes: usize,
    ) -> storage::Ticket<Result<storage::Chunk, storage::ReadError>> {
        storage::Store::scan(this, snapshot, from, to, max_entries, max_bytes)
    }
    fn sweep<S: storage::Sweeper>(
        this: &storage::Store,
        snapshot: storage::Snapshot,
        range: (storage::TableKey, Option<storage::TableKey>),
        limits: (usize, usize),
        sweeper: S,
    ) -> storage::Ticket<Result<storage::Swept<S>, storage::WriteError>> {
        storage::Store::sweep(this, snapshot, range, limits, sweeper)
    }
    fn sync(this: &storage::Store) -> (u64, storage::Ticket<Result<(), storage::WriteError>>) {
        storage::Store::sync(this)
    }
    fn checkpoint(
        this: &storage::Store,
        dir: &std::path::Path,
    ) -> storage::Ticket<Result<storage::Checkpoint, storage::WriteError>> {
        storage::Store::checkpoint(this, dir)
    }
    fn lost_ranges(this: &storage::Store) -> Vec<storage::LostRange> {
        storage::Store::lost_ranges(this)
    }
    fn quarantine_reports(this: &storage::Store) -> Vec<(u64, Result<String, storage::OpenError>)> {
        storage::Store::quarantine_reports(this)
    }
    fn stats(this: &storage::Store) -> storage::StoreStats {
        storage::Store::stats(this)
    }
    fn failed(this: &storage::Store) -> Option<String> {
        storage::Store::failed(this)
    }
    fn refusing(this: &storage::Store) -> Option<storage::IoFailure> {
        storage::Store::refusing(this)
    }
    fn close(this: &storage::Store) -> storage::Ticket<Result<(), storage::WriteError>> {
        storage::Store::close(this)
    }
    fn traits(it: storage::Store) -> impl Send + Sync {
        it
    }
}

mod uses_sweep_entry {
    use kvasir_storage as storage;
    fn fields<'a>(it: storage::SweepEntry<'a>) {
        let _: &'a storage::TableKey = it.key;
        let _: &'a bytes::Bytes = it.value;
        let _: u64 = it.sequence;
    }
    fn bytes(this: &storage::SweepEntry<'_>) -> u64 {
        <storage::SweepEntry<'_>>::bytes(this)
    }
    fn replace(
        this: &storage::SweepEntry<'_>,
        change: storage::Change,
    ) -> Result<bool, storage::Interrupted> {
        <storage::SweepEntry<'_>>::replace(this, change)
    }
    fn traits<'a>(it: storage::SweepEntry<'a>) -> impl Send + Sync {
        it
    }
}

mod uses_sweeper {
    use kvasir_storage as storage;
    struct Required;
    impl storage::Sweeper for Required {
        fn visit(&mut self, entry: &storage::SweepEntry<'_>) -> Result<(), storage::Interrupted> {
            panic!()
        }
    }
    fn object(it: &dyn storage::Sweeper) {}
}

mod uses_swept {
    use kvasir_storage as storage;
    fn literal<S>(sweeper: S, next: Option<storage::TableKey>) -> storage::Swept<S> {
        storage::Swept { sweeper, next }
    }
}

fn salvage(
    dir: &std::path::Path,
    disk: std::sync::Arc<dyn storage::Disk>,
    accept_loss: bool,
) -> Result<storage::Salvaged, storage::SalvageError> {
    storage::salvage(dir, disk, accept_loss)
}

mod uses_compression {
    use kvasir_storage as storage;
    fn variants(it: storage::Compression) {
        {
            use storage::Compression::{Lz4, None};
        }
        match it {
            storage::Compression::None => {}
            storage::Compression::Lz4 => {}
        }
    }
    fn traits(
        it: storage::Compression,
    ) -> impl Clone + Copy + std::fmt::Debug + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_abandon {
    use kvasir_storage as storage;
    struct Required;
    impl storage::Abandon for Required {
        fn abandoned() -> Self {
            panic!()
        }
    }
}

mod uses_completer {
    use kvasir_storage as storage;
    fn complete<T: storage::Abandon>(this: storage::Completer<T>, value: T) {
        <storage::Completer<T>>::complete(this, value)
    }
}

mod uses_ticket {
    use kvasir_storage as storage;
    fn ready<T>(value: T) -> storage::Ticket<T> {
        <storage::Ticket<T>>::ready(value)
    }
    fn at<T>(
        source: std::sync::Arc<dyn storage::ticket::Source<T>>,
        point: u64,
    ) -> storage::Ticket<T> {
        <storage::Ticket<T>>::at(source, point)
    }
    fn is_ready<T>(this: &storage::Ticket<T>) -> bool {
        <storage::Ticket<T>>::is_ready(this)
    }
    fn try_take<T>(this: storage::Ticket<T>) -> Result<T, storage::Ticket<T>> {
        <storage::Ticket<T>>::try_take(this)
    }
    fn wait<T>(this: storage::Ticket<T>) -> T {
        <storage::Ticket<T>>::wait(this)
    }
    fn pair<T: storage::Abandon>() -> (storage::Ticket<T>, storage::Completer<T>) {
        <storage::Ticket<T>>::pair()
    }
    fn implements_unpin<T>(it: storage::Ticket<T>) -> impl Unpin {
        it
    }
    fn implements_future<T>(it: storage::Ticket<T>) -> impl std::future::Future<Output = T> {
        it
    }
}

mod uses_cache_cache_stats {
    use kvasir_storage as storage;
    fn literal(
        hits: u64,
        misses: u64,
        inserts: u64,
        entries: u64,
        bytes: u64,
        capacity_bytes: u64,
    ) -> storage::cache::CacheStats {
        storage::cache::CacheStats { hits, misses, inserts, entries, bytes, capacity_bytes }
    }
    fn traits(
        it: storage::cache::CacheStats,
    ) -> impl Clone + Copy + std::fmt::Debug + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_cache_block_cache {
    use kvasir_storage as storage;
    fn new(capacity_bytes: u64) -> std::sync::Arc<storage::cache::BlockCache> {
        storage::cache::BlockCache::new(capacity_bytes)
    }
    fn stats(this: &storage::cache::BlockCache) -> storage::cache::CacheStats {
        storage::cache::BlockCache::stats(this)
    }
    fn traits(it: storage::cache::BlockCache) -> impl Send + Sync {
        it
    }
}

const _: u64 = storage::disk::PIECE_BYTES;

mod uses_disk_unlinked {
    use kvasir_storage as storage;
    struct Required;
    impl storage::disk::Unlinked for Required {
        fn bytes(&self) -> u64 {
            panic!()
        }
        fn free_piece(&mut self) -> bool {
            panic!()
        }
    }
    fn object(it: &dyn storage::disk::Unlinked) {}
}

mod uses_key_malformed_key {
    use kvasir_storage as storage;
    fn literal(length: usize) -> storage::key::MalformedKey {
        storage::key::MalformedKey { length }
    }
    fn traits(
        it: storage::key::MalformedKey,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + std::error::Error + Send + Sync
    {
        it
    }
}

const _: &str = storage::meta::TEMPORARY_SUFFIX;
fn meta_replace(
    disk: &dyn storage::Disk,
    path: &std::path::Path,
    content: &[u8],
) -> Result<(), storage::IoFailure> {
    storage::meta::replace(disk, path, content)
}
fn meta_load(
    disk: &dyn storage::Disk,
    path: &std::path::Path,
) -> Result<Option<Vec<u8>>, storage::OpenError> {
    storage::meta::load(disk, path)
}
const _: usize = storage::options::LEVELS;
const _: u32 = storage::table::DEFAULT_BITS_PER_KEY;

mod uses_table_cursor {
    use kvasir_storage as storage;
    struct Required;
    impl storage::table::Cursor for Required {
        fn valid(&self) -> bool {
            panic!()
        }
        fn key(&self) -> &[u8] {
            panic!()
        }
        fn shared_key(&self) -> bytes::Bytes {
            panic!()
        }
        fn seq(&self) -> u64 {
            panic!()
        }
        fn value(&self) -> Option<bytes::Bytes> {
            panic!()
        }
        fn advance(&mut self) -> Result<(), storage::table::TableError> {
            panic!()
        }
    }
    fn object(it: &dyn storage::table::Cursor) {}
}

mod uses_table_table_cursor {
    use kvasir_storage as storage;
    fn traits(it: storage::table::TableCursor) -> impl storage::table::Cursor + Send + Sync {
        it
    }
}

mod uses_table_table_error {
    use kvasir_storage as storage;
    fn variants(it: storage::table::TableError) {
        {
            use storage::table::TableError::{
                Damaged, Io, NeedsDisk, NewerVersion, Stopped, TooLarge, Unsorted,
            };
        }
        match it {
            storage::table::TableError::Io(field_0) => {
                let _: storage::IoFailure = field_0;
            }
            storage::table::TableError::Damaged(field_0) => {
                let _: storage::Damage = field_0;
            }
            storage::table::TableError::NewerVersion { path, found, known } => {
                let _: std::path::PathBuf = path;
                let _: u32 = found;
                let _: u32 = known;
            }
            storage::table::TableError::Unsorted => {}
            storage::table::TableError::TooLarge { bytes, limit } => {
                let _: u64 = bytes;
                let _: u64 = limit;
            }
            storage::table::TableError::NeedsDisk => {}
            storage::table::TableError::Stopped => {}
        }
    }
    fn traits(
        it: storage::table::TableError,
    ) -> impl Clone + std::fmt::Debug + PartialEq + Eq + std::error::Error + Send + Sync {
        it
    }
}

mod uses_table_resident_budget {
    use kvasir_storage as storage;
    fn new(limit: u64) -> std::sync::Arc<storage::table::ResidentBudget> {
        storage::table::ResidentBudget::new(limit)
    }
    fn used(this: &storage::table::ResidentBudget) -> u64 {
        storage::table::ResidentBudget::used(this)
    }
    fn traits(it: storage::table::ResidentBudget) -> impl std::fmt::Debug + Send + Sync {
        it
    }
}

mod uses_table_level_cursor {
    use kvasir_storage as storage;
    fn new(
        tables: impl IntoIterator<Item = std::sync::Arc<storage::table::Table>>,
        start: std::ops::Bound<&[u8]>,
        end: std::ops::Bound<&[u8]>,
        read_ahead_bytes: usize,
    ) -> Result<storage::table::LevelCursor, storage::table::TableError> {
        storage::table::LevelCursor::new(tables, start, end, read_ahead_bytes)
    }
    fn new_as(
        tables: impl IntoIterator<Item = std::sync::Arc<storage::table::Table>>,
        start: std::ops::Bound<&[u8]>,
        end: std::ops::Bound<&[u8]>,
        read_ahead_bytes: usize,
        mode: storage::table::ReadMode,
    ) -> Result<storage::table::LevelCursor, storage::table::TableError> {
        storage::table::LevelCursor::new_as(tables, start, end, read_ahead_bytes, mode)
    }
    fn traits(it: storage::table::LevelCursor) -> impl storage::table::Cursor + Send + Sync {
        it
    }
}

mod uses_table_absence {
    use kvasir_storage as storage;
    fn variants(it: storage::table::Absence) {
        {
            use storage::table::Absence::{Block, Filter, Index, Range};
        }
        match it {
            storage::table::Absence::Range => {}
            storage::table::Absence::Filter => {}
            storage::table::Absence::Index => {}
            storage::table::Absence::Block => {}
        }
    }
    fn traits(
        it: storage::table::Absence,
    ) -> impl Clone + Copy + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_table_lookup {
    use kvasir_storage as storage;
    fn variants(it: storage::table::Lookup) {
        {
            use storage::table::Lookup::{Absent, Found, NeedsDisk};
        }
        match it {
            storage::table::Lookup::Absent(field_0) => {
                let _: storage::table::Absence = field_0;
            }
            storage::table::Lookup::Found { seq, value } => {
                let _: u64 = seq;
                let _: Option<bytes::Bytes> = value;
            }
            storage::table::Lookup::NeedsDisk => {}
        }
    }
    fn traits(
        it: storage::table::Lookup,
    ) -> impl Clone + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_table_probe {
    use kvasir_storage as storage;
    fn new<'a>(key: &'a [u8]) -> storage::table::Probe<'a> {
        <storage::table::Probe<'a>>::new(key)
    }
    fn traits<'a>(
        it: storage::table::Probe<'a>,
    ) -> impl Clone + Copy + std::fmt::Debug + Send + Sync {
        it
    }
}

mod uses_table_read_mode {
    use kvasir_storage as storage;
    fn variants(it: storage::table::ReadMode) {
        {
            use storage::table::ReadMode::{Blocking, CachedOnly};
        }
        match it {
            storage::table::ReadMode::CachedOnly => {}
            storage::table::ReadMode::Blocking => {}
        }
    }
    fn traits(
        it: storage::table::ReadMode,
    ) -> impl Clone + Copy + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_table_table_context {
    use kvasir_storage as storage;
    fn literal(
        cache: std::sync::Arc<storage::cache::BlockCache>,
        resident: std::sync::Arc<storage::table::ResidentBudget>,
        counters: std::sync::Arc<storage::table::TableCounters>,
    ) -> storage::table::TableContext {
        storage::table::TableContext { cache, resident, counters }
    }
    fn new(cache_bytes: u64, resident_bytes: u64) -> storage::table::TableContext {
        storage::table::TableContext::new(cache_bytes, resident_bytes)
    }
    fn traits(it: storage::table::TableContext) -> impl Clone + Send + Sync {
        it
    }
}

mod uses_table_table_counters {
    use kvasir_storage as storage;
    fn stats(this: &storage::table::TableCounters) -> storage::table::TableStats {
        storage::table::TableCounters::stats(this)
    }
    fn traits(it: storage::table::TableCounters) -> impl std::fmt::Debug + Default + Send + Sync {
        it
    }
}

mod uses_table_table_stats {
    use kvasir_storage as storage;
    fn literal(
        lookups: u64,
        found: u64,
        filter_negatives: u64,
        filter_false_positives: u64,
        needs_disk: u64,
        blocks_read: u64,
        bytes_read: u64,
        filter_faults: u64,
        damaged_blocks: u64,
    ) -> storage::table::TableStats {
        storage::table::TableStats {
            lookups,
            found,
            filter_negatives,
            filter_false_positives,
            needs_disk,
            blocks_read,
            bytes_read,
            filter_faults,
            damaged_blocks,
        }
    }
    fn traits(
        it: storage::table::TableStats,
    ) -> impl Clone + Copy + std::fmt::Debug + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_table_table {
    use kvasir_storage as storage;
    fn scan(
        this: &std::sync::Arc<storage::table::Table>,
        start: std::ops::Bound<&[u8]>,
        end: std::ops::Bound<&[u8]>,
        read_ahead_bytes: usize,
    ) -> Result<storage::table::TableCursor, storage::table::TableError> {
        storage::table::Table::scan(this, start, end, read_ahead_bytes)
    }
    fn scan_as(
        this: &std::sync::Arc<storage::table::Table>,
        start: std::ops::Bound<&[u8]>,
        end: std::ops::Bound<&[u8]>,
        read_ahead_bytes: usize,
        mode: storage::table::ReadMode,
    ) -> Result<storage::table::TableCursor, storage::table::TableError> {
        storage::table::Table::scan_as(this, start, end, read_ahead_bytes, mode)
    }
    fn open(
        id: storage::table::TableId,
        path: &std::path::Path,
        file: std::sync::Arc<dyn storage::RandomRead>,
        context: &storage::table::TableContext,
    ) -> Result<storage::table::Table, storage::table::TableError> {
        storage::table::Table::open(id, path, file, context)
    }
    fn id(this: &storage::table::Table) -> storage::table::TableId {
        storage::table::Table::id(this)
    }
    fn path<'s>(this: &'s storage::table::Table) -> &'s std::path::Path {
        storage::table::Table::path(this)
    }
    fn meta<'s>(this: &'s storage::table::Table) -> &'s storage::table::TableMeta {
        storage::table::Table::meta(this)
    }
    fn raw_bytes(this: &storage::table::Table) -> u64 {
        storage::table::Table::raw_bytes(this)
    }
    fn faults(this: &storage::table::Table) -> Vec<storage::Damage> {
        storage::table::Table::faults(this)
    }
    fn get(
        this: &storage::table::Table,
        key: &[u8],
        mode: storage::table::ReadMode,
    ) -> Result<storage::table::Lookup, storage::table::TableError> {
        storage::table::Table::get(this, key, mode)
    }
    fn find(
        this: &storage::table::Table,
        probe: &storage::table::Probe<'_>,
        seq_limit: u64,
        mode: storage::table::ReadMode,
    ) -> Result<storage::table::Lookup, storage::table::TableError> {
        storage::table::Table::find(this, probe, seq_limit, mode)
    }
    fn verify(
        this: &storage::table::Table,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Result<storage::table::ScrubReport, storage::table::TableError> {
        storage::table::Table::verify(this, pace)
    }
    fn traits(it: storage::table::Table) -> impl Send + Sync {
        it
    }
}

mod uses_table_scrub_report {
    use kvasir_storage as storage;
    fn literal(
        bytes: u64,
        blocks: u64,
        entries: u64,
        damages: Vec<storage::Damage>,
        lost: Vec<(bytes::Bytes, bytes::Bytes)>,
    ) -> storage::table::ScrubReport {
        storage::table::ScrubReport { bytes, blocks, entries, damages, lost }
    }
    fn is_sound(this: &storage::table::ScrubReport) -> bool {
        storage::table::ScrubReport::is_sound(this)
    }
    fn traits(
        it: storage::table::ScrubReport,
    ) -> impl Clone + std::fmt::Debug + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_table_table_options {
    use kvasir_storage as storage;
    fn literal(
        block_bytes: usize,
        index_bytes: usize,
        filter_bits_per_key: u32,
        compression: storage::Compression,
    ) -> storage::table::TableOptions {
        storage::table::TableOptions { block_bytes, index_bytes, filter_bits_per_key, compression }
    }
    fn traits(
        it: storage::table::TableOptions,
    ) -> impl Clone + Copy + std::fmt::Debug + PartialEq + Eq + Default + Send + Sync {
        it
    }
}

mod uses_table_table_writer {
    use kvasir_storage as storage;
    fn new(
        id: storage::table::TableId,
        path: &std::path::Path,
        file: Box<dyn storage::AppendFile>,
        options: storage::table::TableOptions,
    ) -> Result<storage::table::TableWriter, storage::table::TableError> {
        storage::table::TableWriter::new(id, path, file, options)
    }
    fn add(
        this: &mut storage::table::TableWriter,
        key: &[u8],
        seq: u64,
        value: Option<&[u8]>,
    ) -> Result<(), storage::table::TableError> {
        storage::table::TableWriter::add(this, key, seq, value)
    }
    fn estimated_bytes(this: &storage::table::TableWriter) -> u64 {
        storage::table::TableWriter::estimated_bytes(this)
    }
    fn entries(this: &storage::table::TableWriter) -> u64 {
        storage::table::TableWriter::entries(this)
    }
    fn last_key<'s>(this: &'s storage::table::TableWriter) -> &'s [u8] {
        storage::table::TableWriter::last_key(this)
    }
    fn sync(this: &mut storage::table::TableWriter) -> Result<(), storage::table::TableError> {
        storage::table::TableWriter::sync(this)
    }
    fn finish(
        this: storage::table::TableWriter,
    ) -> Result<storage::table::TableMeta, storage::table::TableError> {
        storage::table::TableWriter::finish(this)
    }
    fn traits(it: storage::table::TableWriter) -> impl Send {
        it
    }
}

mod uses_table_table_id {
    use kvasir_storage as storage;
    fn literal(field_0: u64) -> storage::table::TableId {
        storage::table::TableId(field_0)
    }
    fn traits(
        it: storage::table::TableId,
    ) -> impl Clone
    + Copy
    + std::fmt::Debug
    + Default
    + PartialEq
    + Eq
    + PartialOrd
    + Ord
    + std::hash::Hash
    + std::fmt::Display
    + Send
    + Sync {
        it
    }
}

mod uses_table_table_meta {
    use kvasir_storage as storage;
    fn literal(
        id: storage::table::TableId,
        bytes: u64,
        entries: u64,
        erasures: u64,
        first: bytes::Bytes,
        last: bytes::Bytes,
        min_seq: u64,
        max_seq: u64,
    ) -> storage::table::TableMeta {
        storage::table::TableMeta { id, bytes, entries, erasures, first, last, min_seq, max_seq }
    }
    fn overlaps(this: &storage::table::TableMeta, first: &[u8], last: &[u8]) -> bool {
        storage::table::TableMeta::overlaps(this, first, last)
    }
    fn traits(
        it: storage::table::TableMeta,
    ) -> impl Clone + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_ticket_source {
    use kvasir_storage as storage;
    struct Required;
    impl<T> storage::ticket::Source<T> for Required {
        fn poll(&self, point: u64, waker: Option<&std::task::Waker>) -> Option<T> {
            panic!()
        }
        fn wait(&self, point: u64) -> T {
            panic!()
        }
    }
    fn object(it: &dyn storage::ticket::Source<u8>) {}
}

mod uses_compaction_choose_limits {
    use kvasir_storage as storage;
    fn literal(
        level0_tables: usize,
        level0_most: usize,
        base_bytes: u64,
        ratio: u64,
        table_bytes: u64,
    ) -> storage::compaction::choose::Limits {
        storage::compaction::choose::Limits {
            level0_tables,
            level0_most,
            base_bytes,
            ratio,
            table_bytes,
        }
    }
    fn implements_from_1<'r>(
        it: storage::compaction::choose::Limits,
    ) -> impl From<&'r storage::StoreOptions> {
        it
    }
    fn traits(
        it: storage::compaction::choose::Limits,
    ) -> impl Clone + Copy + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_compaction_choose_reason {
    use kvasir_storage as storage;
    fn variants(it: storage::compaction::choose::Reason) {
        {
            use storage::compaction::choose::Reason::{Dropped, Erasures, Level0Count, LevelSize};
        }
        match it {
            storage::compaction::choose::Reason::Level0Count => {}
            storage::compaction::choose::Reason::LevelSize => {}
            storage::compaction::choose::Reason::Erasures => {}
            storage::compaction::choose::Reason::Dropped => {}
        }
    }
    fn traits(
        it: storage::compaction::choose::Reason,
    ) -> impl Clone + Copy + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_compaction_choose_choice {
    use kvasir_storage as storage;
    fn literal(
        level: usize,
        output_level: usize,
        inputs: Vec<storage::table::TableId>,
        moves: bool,
        bytes: u64,
        reason: storage::compaction::choose::Reason,
    ) -> storage::compaction::choose::Choice {
        storage::compaction::choose::Choice { level, output_level, inputs, moves, bytes, reason }
    }
    fn traits(
        it: storage::compaction::choose::Choice,
    ) -> impl Clone + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_compaction_choose_targets {
    use kvasir_storage as storage;
    fn literal(
        base: usize,
        bytes: [u64; storage::options::LEVELS],
    ) -> storage::compaction::choose::Targets {
        storage::compaction::choose::Targets { base, bytes }
    }
    fn traits(
        it: storage::compaction::choose::Targets,
    ) -> impl Clone + std::fmt::Debug + PartialEq + Eq + Send + Sync {
        it
    }
}

fn compaction_choose_targets(
    levels: &[Vec<storage::table::TableMeta>],
    limits: &storage::compaction::choose::Limits,
) -> storage::compaction::choose::Targets {
    storage::compaction::choose::targets(levels, limits)
}
fn compaction_choose_debt(
    levels: &[Vec<storage::table::TableMeta>],
    limits: &storage::compaction::choose::Limits,
) -> u64 {
    storage::compaction::choose::debt(levels, limits)
}
fn compaction_choose_choose(
    levels: &[Vec<storage::table::TableMeta>],
    limits: &storage::compaction::choose::Limits,
    busy: &std::collections::BTreeSet<storage::table::TableId>,
) -> Option<storage::compaction::choose::Choice> {
    storage::compaction::choose::choose(levels, limits, busy)
}

mod uses_compaction_choose_below {
    use kvasir_storage as storage;
    fn new(
        levels: &[Vec<storage::table::TableMeta>],
        choice: &storage::compaction::choose::Choice,
    ) -> storage::compaction::choose::Below {
        storage::compaction::choose::Below::new(levels, choice)
    }
    fn may_hold(this: &storage::compaction::choose::Below, key: &[u8]) -> bool {
        storage::compaction::choose::Below::may_hold(this, key)
    }
    fn traits(
        it: storage::compaction::choose::Below,
    ) -> impl Clone + std::fmt::Debug + Default + Send + Sync {
        it
    }
}

const _: u64 = storage::compaction::pace::PAUSE_MS;

mod uses_compaction_pace_store_load {
    use kvasir_storage as storage;
    fn literal(
        waiting_reads: u64,
        log_busy: bool,
        stalled: u64,
        level0: usize,
        level0_stop: usize,
        frozen: usize,
        frozen_max: usize,
    ) -> storage::compaction::pace::StoreLoad {
        storage::compaction::pace::StoreLoad {
            waiting_reads,
            log_busy,
            stalled,
            level0,
            level0_stop,
            frozen,
            frozen_max,
        }
    }
    fn is_urgent(this: &storage::compaction::pace::StoreLoad) -> bool {
        storage::compaction::pace::StoreLoad::is_urgent(this)
    }
    fn traits(
        it: storage::compaction::pace::StoreLoad,
    ) -> impl Clone + Copy + std::fmt::Debug + Default + PartialEq + Eq + Send + Sync {
        it
    }
}

fn alias_compaction_pace_scene(
    it: storage::compaction::pace::Scene,
) -> storage::compaction::pace::StoreLoad {
    it
}
fn compaction_pace_pause_ms(load: &storage::compaction::pace::StoreLoad) -> u64 {
    storage::compaction::pace::pause_ms(load)
}

mod uses_disk_memory_crash {
    use kvasir_storage as storage;
    fn variants(it: storage::disk::memory::Crash) {
        {
            use storage::disk::memory::Crash::{DropAll, KeepAll, Process, Subset, Torn};
        }
        match it {
            storage::disk::memory::Crash::Process => {}
            storage::disk::memory::Crash::DropAll => {}
            storage::disk::memory::Crash::KeepAll => {}
            storage::disk::memory::Crash::Subset(field_0) => {
                let _: usize = field_0;
            }
            storage::disk::memory::Crash::Torn(field_0) => {
                let _: usize = field_0;
            }
        }
    }
    fn traits(
        it: storage::disk::memory::Crash,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_disk_memory_fault {
    use kvasir_storage as storage;
    fn fields(it: storage::disk::memory::Fault) {
        let _: Option<storage::disk::memory::Op> = it.op;
        let _: String = it.path;
        let _: u64 = it.first;
        let _: u64 = it.last;
        let _: std::io::ErrorKind = it.error;
    }
    fn once(
        op: Option<storage::disk::memory::Op>,
        path: &str,
        nth: u64,
        error: std::io::ErrorKind,
    ) -> storage::disk::memory::Fault {
        storage::disk::memory::Fault::once(op, path, nth, error)
    }
    fn from(
        op: Option<storage::disk::memory::Op>,
        path: &str,
        nth: u64,
        error: std::io::ErrorKind,
    ) -> storage::disk::memory::Fault {
        storage::disk::memory::Fault::from(op, path, nth, error)
    }
    fn traits(it: storage::disk::memory::Fault) -> impl std::fmt::Debug + Clone + Send + Sync {
        it
    }
}

mod uses_disk_memory_op {
    use kvasir_storage as storage;
    fn variants(it: storage::disk::memory::Op) {
        {
            use storage::disk::memory::Op::{
                Append, Create, CreateDir, Fill, FreeBytes, Link, List, Lock, Open, Read, Remove,
                Rename, Reserve, Sync, SyncDir, Truncate,
            };
        }
        match it {
            storage::disk::memory::Op::Open => {}
            storage::disk::memory::Op::Create => {}
            storage::disk::memory::Op::Append => {}
            storage::disk::memory::Op::Sync => {}
            storage::disk::memory::Op::Truncate => {}
            storage::disk::memory::Op::Reserve => {}
            storage::disk::memory::Op::Fill => {}
            storage::disk::memory::Op::Read => {}
            storage::disk::memory::Op::List => {}
            storage::disk::memory::Op::Remove => {}
            storage::disk::memory::Op::Rename => {}
            storage::disk::memory::Op::Link => {}
            storage::disk::memory::Op::SyncDir => {}
            storage::disk::memory::Op::CreateDir => {}
            storage::disk::memory::Op::Lock => {}
            storage::disk::memory::Op::FreeBytes => {}
        }
    }
    fn traits(
        it: storage::disk::memory::Op,
    ) -> impl std::fmt::Debug
    + Clone
    + Copy
    + PartialEq
    + Eq
    + PartialOrd
    + Ord
    + std::hash::Hash
    + Send
    + Sync {
        it
    }
}
