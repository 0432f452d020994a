//! Tests of the store on the simulated disk, with the observer as the main oracle.

mod after_failure;
mod background_pacing;
mod basics;
mod buckets;
mod checkpoint;
mod crash;
mod fault_sweep;
mod faults;
mod fragments;
mod garbage;
mod large_reads;
mod low_space;
mod model;
mod observed;
mod obsolete;
mod patches;
mod quarantine;
mod random_crash;
mod ranges;
mod salvage;
mod scrub;
mod stale_blocks;
mod stuck;
mod sweep;
mod unreadable;

use super::*;
use crate::disk::MemoryDisk;
use crate::locks::lock;
use crate::maintenance::{Lane, Manual};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

const DIR: &str = "/volume/db";

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// The start of every fragment, by which the observer knows one.
const APPENDED: &[u8] = b"appended:";

/// A value that is its own decoded form.
struct DecodedCopy(Vec<u8>);

impl Decoded for DecodedCopy {
    fn applies_to(_: &[u8]) -> bool {
        true
    }

    fn decode(value: &Bytes) -> Option<Self> {
        Some(Self(value.to_vec()))
    }

    fn memory_bytes(&self) -> usize {
        self.0.len()
    }

    fn is_costly_to_change(&self) -> bool {
        self.0.len().is_multiple_of(7)
    }
}

/// An observer that mirrors the store, and asserts that each reported old value matches its copy.
/// With `ignores_old_values` it also accepts `None`, since the engine may then skip the lookup.
#[derive(Default)]
struct Mirror {
    map: Mutex<Map>,
    ignores_old_values: bool,
    /// Whether it reports live bytes to the engine.
    reports_live_bytes: bool,
    /// Whether its checkpoint was corrupt, so that it cannot check old values.
    state_lost: AtomicBool,
}

impl Observer for Mirror {
    fn changed(&self, key: &TableKey, old: Option<&[u8]>, new: Option<&[u8]>) {
        let mut map = lock(&self.map);
        let before = match new {
            Some(fragment) if fragment.starts_with(APPENDED) => {
                let whole =
                    [map.get(key.as_bytes()).map_or(&[][..], Vec::as_slice), fragment].concat();
                map.insert(key.as_bytes().to_vec(), whole)
            }
            Some(new) => map.insert(key.as_bytes().to_vec(), new.to_vec()),
            None => map.remove(key.as_bytes()),
        };
        let is_end =
            |(whole, end): (&[u8], &[u8])| end.starts_with(APPENDED) && whole.ends_with(end);
        let may_differ = before.as_deref().zip(old).is_some_and(is_end)
            || (self.ignores_old_values && old.is_none())
            || self.state_lost.load(Ordering::Relaxed);
        assert!(
            may_differ || before.as_deref() == old,
            "the old value of {key:?} is {before:?}, not {old:?}"
        );
    }

    fn looks(&self) -> bool {
        !self.ignores_old_values
    }

    fn live_bytes(&self) -> Option<u64> {
        self.reports_live_bytes.then(|| {
            lock(&self.map).iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
        })
    }

    fn dropped(&self, from: &TableKey, to: Option<&TableKey>) {
        lock(&self.map).retain(|key, _| !within(key, from, to));
    }

    fn checkpoint(&self, out: &mut Vec<u8>) {
        assert!(out.is_empty());
        out.push(1);
        for (key, value) in lock(&self.map).iter() {
            for field in [key, value] {
                out.extend_from_slice(&(field.len() as u32).to_le_bytes());
                out.extend_from_slice(field);
            }
        }
    }

    fn restore(&self, checkpoint: Option<&[u8]>) {
        self.state_lost.store(checkpoint.is_some_and(<[u8]>::is_empty), Ordering::Relaxed);
        let mut rest = checkpoint.and_then(|state| state.get(1..)).unwrap_or_default();
        let mut field = || {
            let (length, tail) = rest.split_at_checked(4)?;
            let (field, tail) = tail.split_at(crate::envelope::u32_at(length, 0) as usize);
            rest = tail;
            Some(field.to_vec())
        };
        let mut map = Map::new();
        while let (Some(key), Some(value)) = (field(), field()) {
            map.insert(key, value);
        }
        *lock(&self.map) = map;
    }
}

fn within(key: &[u8], from: &TableKey, to: Option<&TableKey>) -> bool {
    key >= from.as_bytes() && to.is_none_or(|to| key < to.as_bytes())
}

/// A store on a simulated disk, with background jobs run explicitly.
struct Rig {
    disk: MemoryDisk,
    jobs: Arc<Manual>,
    mirror: Arc<Mirror>,
    store: Arc<Store>,
}

fn tiny_options() -> StoreOptions {
    StoreOptions {
        memtable_bytes: 1_500,
        log_segment_bytes: 2_000,
        cache_bytes: 8 << 10,
        resident_bytes: 1 << 10,
        block_bytes: 256,
        table_bytes: 1_000,
        level0_tables: 2,
        level0_stop: 5,
        level1_bytes: 4_000,
        level_ratio: 4,
        draw: 0,
        ..StoreOptions::new(DIR)
    }
}

impl Rig {
    fn open(disk: MemoryDisk, options: StoreOptions) -> Result<Rig, OpenError> {
        Rig::open_with(disk, options, Mirror::default())
    }

    fn open_with(
        disk: MemoryDisk,
        options: StoreOptions,
        mirror: Mirror,
    ) -> Result<Rig, OpenError> {
        let (jobs, mirror) = (Manual::new(), Arc::new(mirror));
        let store = Store::open(options, Arc::new(disk.clone()), jobs.clone(), mirror.clone())?;
        Ok(Rig { disk, jobs, mirror, store })
    }

    fn new(options: StoreOptions) -> Rig {
        Rig::open(MemoryDisk::new(), options).unwrap()
    }

    /// Runs background jobs until the ticket completes.
    fn run_until_ready<T>(&self, mut ticket: Ticket<T>) -> T {
        for _ in 0..10_000 {
            match ticket.try_take() {
                Ok(value) => return value,
                Err(waiting) => ticket = waiting,
            }
            if self.jobs.run_all() == 0 {
                self.store.tick(0);
            }
        }
        panic!("a ticket never completed");
    }

    fn change(
        &self,
        number: u64,
        change: Change,
        durability: Durability,
    ) -> Result<(), WriteError> {
        let applied =
            self.run_until_ready(self.store.update(&key(number), durability, |_| (change, ())))?;
        self.run_until_ready(applied.durable)
    }

    fn put(&self, number: u64, value: &[u8]) -> Result<(), WriteError> {
        self.change(number, Change::Put(Bytes::copy_from_slice(value)), Durability::Group)
    }

    fn begin_append(
        &self,
        number: u64,
        fragment: Vec<u8>,
        durability: Durability,
    ) -> Ticket<Result<Applied<()>, WriteError>> {
        self.store.edit(&key(number), durability, false, |_, old: Option<Arc<DecodedCopy>>| {
            let whole = [old.as_ref().map_or(&[][..], |old| &old.0), &fragment].concat();
            (Edit::Append(fragment.into(), DecodedCopy(whole).into()), ())
        })
    }

    fn erase(&self, number: u64) -> Result<(), WriteError> {
        self.change(number, Change::Erase, Durability::Group)
    }

    fn drop_range(&self, from: &TableKey, to: Option<&TableKey>) -> Result<(), WriteError> {
        self.run_until_ready(self.store.drop_range(from, to, Durability::Group))
    }

    fn get(&self, number: u64) -> Result<Option<Bytes>, ReadError> {
        self.run_until_ready(self.store.get(&key(number)))
    }

    fn flush(&self) {
        self.run_until_ready(self.store.flush()).unwrap();
        self.jobs.run_all();
    }

    /// Returns all entries, by scanning in small chunks.
    fn scan(&self) -> Map {
        let snapshot = self.store.snapshot();
        self.scan_in(&snapshot).unwrap()
    }

    fn scan_in(&self, snapshot: &Snapshot) -> Result<Map, ReadError> {
        let (mut map, mut from) = (Map::new(), Some(TableKey::first_of(0)));
        while let Some(start) = from {
            let chunk = self.run_until_ready(self.store.scan(snapshot, &start, None, 7, 500))?;
            assert!(chunk.entries.len() <= 7 && chunk.entries.is_sorted());
            map.extend(chunk.entries.into_iter().map(|(k, v)| (k.as_bytes().to_vec(), v.to_vec())));
            from = chunk.next;
        }
        Ok(map)
    }

    fn mirrored(&self) -> Map {
        lock(&self.mirror.map).clone()
    }
}

fn key(number: u64) -> TableKey {
    TableKey::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), b"bucket", &number.to_be_bytes())
}

/// Returns a value whose length depends on `number`.
fn value(number: u64) -> Vec<u8> {
    let length = 10 + (number * 37 % 150) as usize;
    number.to_be_bytes().into_iter().cycle().take(length).collect()
}
