//! Format compatibility: a store written in format version 1 must always open and return the same
//! data.
//!
//! `fixture/v1/store` was written once by `write_fixture`. It has compressed and uncompressed
//! tables on several levels, a quarantined table with its report, lost and dropped ranges, an
//! observer checkpoint, scrub progress, and a log with puts, erasures and a range drop after the
//! last flush. `expected.txt` has one line per key.
//!
//! Never regenerate it. A change that cannot read it breaks the format, and needs a new version
//! alongside the old one. `KVASIR_WRITE_FIXTURE=DIR` writes the fixture for a new version.

use bytes::Bytes;
use kvasir_storage::{
    Change, Compression, Decoded, Durability, Edit, Lane, Manual, Observer, ReadError, RealDisk,
    Store, StoreOptions, TableKey, Ticket,
};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

const KEYS: u64 = 420;

fn key(number: u64) -> TableKey {
    TableKey::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), b"bucket", &number.to_be_bytes())
}

fn value(number: u64, round: u64) -> Bytes {
    let length = 10 + (number * 37 % 90) as usize;
    let bytes = number.to_be_bytes().into_iter().chain([round as u8]).cycle();
    bytes.take(length).collect::<Vec<u8>>().into()
}

/// An observer that checkpoints a fixed text, and records the checkpoint that it is restored from.
#[derive(Default)]
struct CheckpointRecorder(Mutex<Option<Vec<u8>>>);

impl Observer for CheckpointRecorder {
    fn changed(&self, _key: &TableKey, _old: Option<&[u8]>, _new: Option<&[u8]>) {}

    fn dropped(&self, _from: &TableKey, _to: Option<&TableKey>) {}

    fn checkpoint(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"what the observer kept");
    }

    fn restore(&self, checkpoint: Option<&[u8]>) {
        *self.0.lock().unwrap() = checkpoint.map(<[u8]>::to_vec);
    }
}

struct Rig {
    store: Arc<Store>,
    work: Arc<Manual>,
    observer: Arc<CheckpointRecorder>,
}

impl Rig {
    fn open(dir: &Path, compression: Compression) -> Rig {
        let options = StoreOptions {
            memtable_bytes: 6_000,
            table_bytes: 3_000,
            block_bytes: 512,
            level0_tables: 2,
            level0_stop: 9,
            level1_bytes: 6_000,
            level_ratio: 3,
            log_segment_bytes: 4_000,
            scrub_interval_ms: 1_000,
            compression,
            ..StoreOptions::new(dir)
        };
        Self::open_with(options)
    }

    fn open_with(options: StoreOptions) -> Rig {
        let (work, observer) = (Manual::new(), Arc::new(CheckpointRecorder::default()));
        let disk = Arc::new(RealDisk);
        let store = Store::open(options, disk, work.clone(), observer.clone()).unwrap();
        Rig { store, work, observer }
    }

    fn run_until_ready<T>(&self, ticket: Ticket<T>) -> T {
        while !ticket.is_ready() && self.work.run_all() > 0 {}
        ticket.wait()
    }

    fn change(&self, number: u64, change: Change) {
        let update = self.store.update(&key(number), Durability::Group, |_| (change, ()));
        let applied = self.run_until_ready(update).unwrap();
        self.run_until_ready(applied.durable).unwrap();
    }

    /// Waits for a ticket while running only read jobs.
    fn read<T>(&self, ticket: Ticket<T>) -> T {
        while !ticket.is_ready() && self.work.run_one(Lane::Read) {}
        ticket.wait()
    }

    fn flush(&self) {
        self.run_until_ready(self.store.flush()).unwrap();
        self.work.run_all();
    }

    fn drop_sixteenth(&self, part: u64) {
        let (from, to) = (TableKey::first_of(part << 60), TableKey::first_of((part + 1) << 60));
        self.store.drop_range(&from, Some(&to), Durability::Group).wait().unwrap();
    }

    /// Scans a bucket after the last lost range. Returns its keys and the number of chunks read.
    fn scan(&self, bucket: &'static str) -> (Vec<TableKey>, usize) {
        let snapshot = self.store.snapshot().of_bucket(bucket.into());
        let mut from = self.store.lost_ranges().pop().unwrap().to;
        let (mut keys, mut chunks) = (Vec::new(), 0);
        while let Some(at) = from {
            let chunk = self.read(self.store.scan(&snapshot, &at, None, 100, 100)).unwrap();
            keys.extend(chunk.entries.into_iter().map(|(key, _)| key));
            (from, chunks) = (chunk.next, chunks + 1);
        }
        (keys, chunks)
    }

    fn dump_keys(&self) -> String {
        let mut text = String::new();
        for number in 0..KEYS {
            let outcome = match self.read(self.store.get(&key(number))) {
                Ok(None) => "absent".to_string(),
                Ok(Some(found)) => match (0..4).find(|round| value(number, *round) == found) {
                    Some(round) => format!("round {round}"),
                    None => format!("something else: {}", found.escape_ascii()),
                },
                Err(ReadError::Lost) => "lost".to_string(),
                Err(other) => format!("error: {other}"),
            };
            let _ = writeln!(text, "{number} {outcome}");
        }
        text
    }
}

/// Writes the fixture. Run manually, once per format version.
fn write_fixture(dir: &Path) {
    let home = dir.join("store");
    let rig = Rig::open(&home, Compression::Lz4);
    (0..300).for_each(|number| rig.change(number, Change::Put(value(number, 0))));
    rig.flush();
    rig.run_until_ready(rig.store.close()).unwrap();
    let rig = Rig::open(&home, Compression::None);
    (250..400).for_each(|number| rig.change(number, Change::Put(value(number, 1))));
    (0..400).step_by(9).for_each(|number| rig.change(number, Change::Erase));
    rig.flush();
    rig.run_until_ready(rig.store.close()).unwrap();
    // Corrupt the largest table, so that lookups find the damage.
    let tables = fs::read_dir(home.join("tables")).unwrap().map(|entry| entry.unwrap().path());
    let tables = tables.filter(|path| path.extension().is_some_and(|end| end == "table"));
    let largest = tables.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    let mut bytes = fs::read(&largest).unwrap();
    bytes[700] ^= 1;
    fs::write(&largest, bytes).unwrap();
    let rig = Rig::open(&home, Compression::None);
    rig.dump_keys();
    rig.work.run_all();
    assert_eq!(rig.store.stats().quarantined_tables, 1);
    // One range drop is in the manifest but not yet compacted away, and a second is only in the
    // log. No compaction may run from here on.
    rig.drop_sixteenth(3);
    let flushed = rig.store.flush();
    while rig.work.run_one(Lane::Flush) {}
    flushed.wait().unwrap();
    for time_ms in [0, 2_000, 2_100] {
        rig.store.tick(time_ms);
        while rig.work.run_one(Lane::Idle) {}
    }
    for number in 380..KEYS {
        let change = if number == 401 { Change::Erase } else { Change::Put(value(number, 2)) };
        let update = rig.store.update(&key(number), Durability::Group, |_| (change, ()));
        // Updates in the lost range fail.
        if let Ok(applied) = rig.read(update) {
            applied.durable.wait().unwrap();
        }
    }
    rig.drop_sixteenth(9);
    fs::write(dir.join("expected.txt"), rig.dump_keys()).unwrap();
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_dir(&entry.path(), &target),
            false => _ = fs::copy(entry.path(), target).unwrap(),
        }
    }
}

#[test]
fn format_v1_fixture_stays_readable() {
    if let Some(dir) = std::env::var_os("KVASIR_WRITE_FIXTURE") {
        write_fixture(Path::new(&dir));
    }
    let fixture = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/fixture/v1");
    let expected = fs::read_to_string(fixture.join("expected.txt")).unwrap();
    for outcome in ["round 0", "round 1", "round 2", "absent", "lost"] {
        assert!(expected.contains(outcome), "the fixture shows no {outcome}");
    }
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("store");
    copy_dir(&fixture.join("store"), &dir);
    let rig = Rig::open(&dir, Compression::Lz4);
    assert_eq!(rig.observer.0.lock().unwrap().as_deref(), Some(&b"what the observer kept"[..]));
    assert!(rig.store.recovery().replayed_records > 10);
    assert_eq!(rig.dump_keys(), expected);
    let reports = rig.store.quarantine_reports();
    assert!(reports.len() == 1 && reports[0].1.is_ok(), "{reports:?}");
    // Version 1 tables have no bucket filter until compaction rewrites them.
    let keys = rig.scan("bucket").0;
    assert!(keys.len() > 10 && rig.scan("other").1 > 1);
    rig.flush();
    assert_eq!((rig.scan("bucket").0, rig.scan("other").1), (keys, 1));
    // The store stays writable, and reopens after a write by the current version.
    rig.change(401, Change::Put(value(401, 3)));
    rig.run_until_ready(rig.store.close()).unwrap();
    let rig = Rig::open(&dir, Compression::None);
    let actual = rig.dump_keys();
    let changed: Vec<_> = actual.lines().zip(expected.lines()).filter(|(a, b)| a != b).collect();
    assert_eq!(changed, [("401 round 3", "401 absent")]);
}

/// `fixture/v2` has a table with a bucket filter, and a patch in its log.
#[test]
fn format_v2_fixture_stays_readable() {
    let large = |first: u16| Bytes::from_iter((first..first + 2_500).flat_map(u16::to_le_bytes));
    let rare = TableKey::new(1 << 62, b"rare", b"key");
    if let Some(dir) = std::env::var_os("KVASIR_WRITE_FIXTURE") {
        let options = StoreOptions::new(Path::new(&dir).join("v2"));
        let rig =
            Rig::open_with(StoreOptions { block_bytes: 256, log_segment_bytes: 6_000, ..options });
        (1..100).for_each(|number| rig.change(number, Change::Put(value(number, 0))));
        rig.run_until_ready(rig.store.put(&rare, value(0, 0), Durability::Group)).unwrap();
        rig.flush();
        (0..2).for_each(|first| rig.change(0, Change::Put(large(first))));
    }
    let home = tempfile::tempdir().unwrap();
    copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixture/v2"), home.path());
    let rig = Rig::open(home.path(), Compression::Lz4);
    assert_eq!(rig.read(rig.store.get(&key(0))), Ok(Some(large(1))));
    for (bucket, keys) in [("bucket", 100), ("rare", 1)] {
        let snapshot = rig.store.snapshot().of_bucket(bucket.into());
        let chunk = rig.read(rig.store.scan(&snapshot, &TableKey::first_of(0), None, 999, 1 << 20));
        assert_eq!(chunk.unwrap().entries.len(), keys);
    }
}

struct Opaque;

impl Decoded for Opaque {
    fn applies_to(_: &[u8]) -> bool {
        true
    }

    fn decode(_: &Bytes) -> Option<Self> {
        Some(Self)
    }

    fn memory_bytes(&self) -> usize {
        0
    }

    fn is_costly_to_change(&self) -> bool {
        false
    }
}

/// `fixture/v3` has a value whose fragments are in a later table and in the log.
#[test]
fn format_v3_fixture_stays_readable() {
    if let Some(dir) = std::env::var_os("KVASIR_WRITE_FIXTURE") {
        let options = StoreOptions::new(Path::new(&dir).join("v3"));
        let rig = Rig::open_with(StoreOptions { log_segment_bytes: 4_000, ..options });
        rig.change(0, Change::Put("a".into()));
        for fragments in [["b", "c"], ["d", "e"]] {
            rig.flush();
            for fragment in fragments {
                let edit = Edit::Append(fragment.into(), Opaque.into());
                let ticket = rig.store.edit(&key(0), Durability::Group, false, |_, _| (edit, ()));
                rig.run_until_ready(rig.run_until_ready(ticket).unwrap().durable).unwrap();
            }
        }
    }
    let home = tempfile::tempdir().unwrap();
    copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixture/v3"), home.path());
    let rig = Rig::open(home.path(), Compression::Lz4);
    assert_eq!(rig.read(rig.store.get(&key(0))), Ok(Some("abcde".into())));
}
