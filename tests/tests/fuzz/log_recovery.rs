//! Fuzzes commit log recovery. Opening a store either succeeds or fails with a specific error. The
//! recovered data must match a reference reader written from `docs/internals/storage-format.md`
//! alone, a second open must find the same data, and a store rejected as damaged must be
//! salvageable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use kvasir_storage::disk::memory::Crash;
use kvasir_storage::{
    Change, Disk, Durability, Manual, MemoryDisk, NoObserver, OpenError, Store, StoreOptions,
    TableKey, salvage,
};
use kvasir_tests::fuzz::{FuzzTarget, crc32c, run};

const DIR: &str = "/volume/db";
/// The size of the segment header up to and including its checksum.
const HEADER_FRAME_BYTES: usize = 28;
const SEGMENT_HEADER_BYTES: usize = 36;
const RECORD_HEADER_BYTES: usize = 21;

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

fn segment_path() -> PathBuf {
    Path::new(DIR).join("log/0000000000000001.log")
}

fn record_checksum(bytes: &[u8], offset: usize) -> u32 {
    crc32c::checksum(&[bytes, &1u64.to_le_bytes(), &(offset as u64).to_le_bytes()].concat())
}

fn u32_at(bytes: &[u8], pos: usize) -> usize {
    u32::from_le_bytes([bytes[pos], bytes[pos + 1], bytes[pos + 2], bytes[pos + 3]]) as usize
}

fn fix_checksums(input: &mut [u8]) {
    if input.len() < SEGMENT_HEADER_BYTES {
        return;
    }
    let head = crc32c::checksum(
        &[
            &input[..24],
            &input[HEADER_FRAME_BYTES..SEGMENT_HEADER_BYTES],
            &1u64.to_le_bytes(),
            &[0; 8],
        ]
        .concat(),
    );
    input[24..28].copy_from_slice(&head.to_le_bytes());
    let mut pos = SEGMENT_HEADER_BYTES;
    while pos + RECORD_HEADER_BYTES <= input.len() {
        let available = input.len() - pos - RECORD_HEADER_BYTES;
        let body = u32_at(input, pos + 4).min(available);
        input[pos + 4..pos + 8].copy_from_slice(&(body as u32).to_le_bytes());
        let sum = record_checksum(&input[pos + 4..pos + RECORD_HEADER_BYTES + body], pos);
        input[pos..pos + 4].copy_from_slice(&sum.to_le_bytes());
        pos += RECORD_HEADER_BYTES + body;
    }
}

/// Applies the steps of a patch, which follow its base's sequence number and the new length.
fn apply_patch(base: &[u8], mut steps: &[u8]) -> Vec<u8> {
    let mut value = Vec::new();
    while !steps.is_empty() {
        let (literal, part) = steps[4..].split_at(u32_at(steps, 0));
        value.extend(literal);
        value.extend(&base[u32_at(part, 0)..][..u32_at(part, 4)]);
        steps = &part[8..];
    }
    value
}

/// Replays a segment according to the format documentation, independently of the engine.
fn reference_replay(input: &[u8]) -> Map {
    let (mut map, mut pos) = (Map::new(), SEGMENT_HEADER_BYTES);
    let mut sequences = BTreeMap::new();
    let is_key = |key: &[u8]| key.len() >= 9 && key.len() >= 9 + usize::from(key[8]);
    while input.len() >= pos + RECORD_HEADER_BYTES + 2 {
        let (length, kind) = (u32_at(input, pos + 4), input[pos + 8]);
        let Some(record) = input.get(pos..pos + RECORD_HEADER_BYTES + length) else { break };
        if length < 2 || record_checksum(&record[4..], pos) as usize != u32_at(record, 0) {
            break;
        }
        let body = &record[RECORD_HEADER_BYTES..];
        let key_length = usize::from(u16::from_le_bytes([body[0], body[1]]));
        let Some(key) = body.get(2..2 + key_length).filter(|key| is_key(key)) else { break };
        let rest = &body[2 + key_length..];
        match kind {
            1 => _ = map.insert(key.to_vec(), rest.to_vec()),
            2 => _ = map.remove(key),
            3 if rest.is_empty() => map.retain(|stored, _| stored.as_slice() < key),
            3 if is_key(rest) => {
                map.retain(|stored, _| stored.as_slice() < key || stored.as_slice() >= rest)
            }
            5 if rest[..8] == [0; 8] => _ = map.insert(key.to_vec(), rest[8..].to_vec()),
            4 | 5 => {
                assert_eq!(sequences.get(key), Some(&&rest[..8]), "the base is the last version");
                let base = &map[key];
                let value = match kind {
                    4 => apply_patch(base, &rest[12..]),
                    _ => [base, &rest[8..]].concat(),
                };
                map.insert(key.to_vec(), value);
            }
            _ => break,
        }
        if kind != 3 {
            sequences.insert(key, &record[13..21]);
        }
        pos += RECORD_HEADER_BYTES + length;
    }
    map
}

fn options() -> StoreOptions {
    StoreOptions { memtable_bytes: 256 << 10, cache_bytes: 0, draw: 0, ..StoreOptions::new(DIR) }
}

fn open(disk: &MemoryDisk) -> Result<(Arc<Store>, Arc<Manual>), OpenError> {
    let maintenance = Manual::new();
    let store =
        Store::open(options(), Arc::new(disk.clone()), maintenance.clone(), Arc::new(NoObserver))?;
    Ok((store, maintenance))
}

fn scan(store: &Store, maintenance: &Manual) -> Result<Map, kvasir_storage::ReadError> {
    let (snapshot, mut from, mut map) = (store.snapshot(), Some(TableKey::first_of(0)), Map::new());
    while let Some(start) = from {
        let chunk = store.scan(&snapshot, &start, None, 100, 1 << 20);
        while maintenance.run_all() > 0 {}
        let chunk = chunk.wait()?;
        map.extend(
            chunk.entries.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.to_vec())),
        );
        from = chunk.next;
    }
    Ok(map)
}

fn close((store, maintenance): (Arc<Store>, Arc<Manual>)) {
    let closed = store.close();
    while maintenance.run_all() > 0 {}
    closed.wait().expect("an intact store closes");
}

fn empty_store_disk() -> MemoryDisk {
    static TEMPLATE: LazyLock<MemoryDisk> = LazyLock::new(|| {
        let disk = MemoryDisk::new();
        close(open(&disk).expect("a new store"));
        disk
    });
    let disk = TEMPLATE.image(Crash::KeepAll, 0);
    disk.set_warm_page_cache(true);
    disk
}

fn sample_segment() -> Vec<u8> {
    let disk = empty_store_disk();
    let (store, maintenance) = open(&disk).expect("an intact store");
    for step in 0..12u64 {
        let key = TableKey::new((step % 7) << 60, b"b", &[step as u8 % 5]);
        let put = Change::Put(vec![step as u8; step as usize * 3].into());
        let change = if step % 5 == 4 { Change::Erase } else { put };
        let applied =
            store.update(&key, Durability::Group, |_| (change, ())).wait().expect("applied");
        applied.durable.wait().expect("synced");
    }
    let (from, to) = (TableKey::first_of(2 << 60), TableKey::first_of(4 << 60));
    store.drop_range(&from, Some(&to), Durability::Group).wait().expect("dropped");
    maintenance.drop_all();
    let bytes = disk.content(&segment_path()).expect("a segment");
    let length = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes[..length].to_vec()
}

fn check_input(input: &[u8]) -> String {
    let disk = empty_store_disk();
    disk.plant(&segment_path(), input);
    match open(&disk) {
        Ok((store, maintenance)) => {
            let (found, records) = (
                scan(&store, &maintenance).expect("nothing is lost"),
                store.recovery().replayed_records,
            );
            assert_eq!(found, reference_replay(input));
            maintenance.drop_all();
            drop(store);
            let reopened = open(&disk).expect("the store reopens");
            assert_eq!(scan(&reopened.0, &reopened.1).as_ref(), Ok(&found));
            close(reopened);
            let last = open(&disk).expect("the store opens after a clean close");
            assert_eq!(scan(&last.0, &last.1), Ok(found));
            format!("{} records", records.min(9))
        }
        Err(OpenError::Damaged(damage)) => {
            assert!(disk.open_read(&segment_path()).is_ok(), "a failed open keeps the segment");
            salvage(Path::new(DIR), Arc::new(disk.clone()), false).expect("salvage succeeds");
            let (store, maintenance) = open(&disk).expect("the salvaged store opens");
            let lost = scan(&store, &maintenance).is_err();
            assert_eq!(lost, !store.lost_ranges().is_empty());
            format!(
                "{} {lost}",
                damage.detail.chars().filter(|c| !c.is_numeric()).take(30).collect::<String>()
            )
        }
        Err(OpenError::NewerVersion { .. }) => String::from("newer"),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn log_recovery_matches_the_documented_format() {
    let complete = sample_segment();
    let seeds = vec![
        complete[..SEGMENT_HEADER_BYTES].to_vec(),
        complete[..complete.len() / 2].to_vec(),
        complete,
        Vec::new(),
    ];
    let words: &[&[u8]] = &[b"KVLOG\0\0\n", &[0; 40], &[1, 0, 0, 0, 0], &[3, 0, 0, 0, 0]];
    let target = FuzzTarget {
        name: "log_recovery",
        seeds,
        dictionary: words,
        inputs: 800,
        fix_checksums: &fix_checksums,
        run: &check_input,
    };
    assert!(run(&target).outcomes.len() > 8);
}
