//! Crashes stores with random options at random disk calls, and again during recovery. Writes
//! acknowledged at `group` or `each` must survive, the recovered state must be a prefix of the
//! applied writes, and the store must stay usable. `crash.rs` covers every call of one
//! script; this test samples the calls of many.

use super::*;
use crate::disk::memory::{Crash, Rng};
use crate::table::Compression;

/// Number of stores tested, with [`IMAGES`] crash images each.
const STORES: u64 = 130;
/// Disk images taken per crash.
const IMAGES: u64 = 24;

fn options(rng: &mut Rng) -> StoreOptions {
    let level0_tables = 1 + rng.below(4);
    StoreOptions {
        memtable_bytes: 400 + rng.below(4_000),
        immutable_memtables_max: 1 + rng.below(3),
        flush_age_ms: 1_000 + rng.below(20_000) as u64,
        log_segment_bytes: 300 + rng.below(5_000) as u64,
        log_buffer_bytes: 500 + rng.below(20_000),
        cache_bytes: rng.below(12_000),
        resident_bytes: rng.below(2_000),
        block_bytes: 100 + rng.below(900),
        compression: [Compression::None, Compression::Lz4][rng.below(2)],
        table_bytes: 500 + rng.below(4_000) as u64,
        filter_bits_per_key: 4 + rng.below(16) as u32,
        level0_tables,
        level0_stop: level0_tables + 1 + rng.below(4),
        level1_bytes: 1_000 + rng.below(6_000) as u64,
        level_ratio: 2 + rng.below(6) as u64,
        ..StoreOptions::new(DIR)
    }
}

fn random_crash(rng: &mut Rng) -> Crash {
    let sector = [512, 4096][rng.below(2)];
    match rng.below(8) {
        0 => Crash::DropAll,
        1 => Crash::KeepAll,
        2 => Crash::Process,
        3..=5 => Crash::Subset(sector),
        _ => Crash::Torn(sector),
    }
}

/// The expected contents after each change, and the index of the last acknowledged change.
struct History {
    states: Vec<Map>,
    acknowledged: usize,
    /// Whether puts skip reading the old value.
    blind: bool,
}

type PendingAcks = Vec<(usize, Ticket<Result<(), WriteError>>)>;

impl History {
    fn collect_acks(&mut self, pending: &mut PendingAcks) {
        let mut waiting = Vec::new();
        for (at, ticket) in pending.drain(..) {
            match ticket.try_take() {
                Ok(Ok(())) => self.acknowledged = self.acknowledged.max(at),
                Ok(Err(_)) => {}
                Err(ticket) => waiting.push((at, ticket)),
            }
        }
        *pending = waiting;
    }

    /// Interleaves random writes and background work, for `steps` steps or until the disk stops.
    fn write(&mut self, rig: &Rig, rng: &mut Rng, steps: u64) {
        let mut map = self.states[self.states.len() - 1].clone();
        let (mut pending, mut now_ms) = (PendingAcks::new(), 0);
        for _ in 0..steps {
            let (number, erase) = (rng.below(30) as u64, rng.below(4) == 0);
            let content = value(rng.below(1_000) as u64);
            let durability =
                [Durability::Memory, Durability::Periodic, Durability::Group, Durability::Each]
                    [rng.below(4)];
            let stored = key(number).as_bytes().to_vec();
            let fragment =
                (!erase && rng.below(3) == 0).then(|| [APPENDED, &content[..10]].concat());
            let change = match erase {
                // Erasing an absent key is no change, and does not make earlier writes durable.
                true if map.remove(&stored).is_none() => continue,
                true => Change::Erase,
                false => {
                    match &fragment {
                        Some(fragment) => map.entry(stored).or_default().extend(fragment),
                        None => _ = map.insert(stored, content.clone()),
                    }
                    Change::Put(content.into())
                }
            };
            let Ok(applied) = rig.run_until_ready(match (change, fragment) {
                (_, Some(fragment)) => rig.begin_append(number, fragment, durability),
                (Change::Put(value), _) if self.blind => {
                    rig.store.put(&key(number), value, durability)
                }
                (change, _) => rig.store.update(&key(number), durability, |_| (change, ())),
            }) else {
                break;
            };
            self.states.push(map.clone());
            if durability >= Durability::Group {
                pending.push((self.states.len() - 1, applied.durable));
            }
            match rng.below(10) {
                0..=4 => _ = rig.jobs.run_one(Lane::ALL[rng.below(5)]),
                5 => _ = rig.jobs.run_all(),
                6 => drop(rig.store.flush()),
                7 => {
                    now_ms += rng.below(5_000) as u64;
                    rig.store.tick(now_ms);
                }
                _ => {}
            }
            self.collect_acks(&mut pending);
        }
    }

    /// Opens an image and checks it against the history. Returns the store and its index in
    /// `states`.
    fn check_image(
        &self,
        image: MemoryDisk,
        options: &StoreOptions,
    ) -> Result<(Rig, usize), String> {
        let mirror = Mirror { ignores_old_values: self.blind, ..Mirror::default() };
        let rig = Rig::open_with(image, options.clone(), mirror)
            .map_err(|error| format!("does not open: {error}"))?;
        let found = rig.scan();
        if found != rig.mirrored() {
            return Err("the observer's state differs from the store's".into());
        }
        match self.states.iter().rposition(|state| *state == found) {
            Some(at) if at >= self.acknowledged => Ok((rig, at)),
            Some(at) => Err(format!("state {at} is there, {} was acknowledged", self.acknowledged)),
            None => Err("the recovered state is not a prefix of the writes".into()),
        }
    }
}

/// Crashes once, up to three more times during recovery, and sometimes again after further writes.
/// Returns the number of images opened.
fn check_crash_sequence(
    history: &History,
    disk: &MemoryDisk,
    options: &StoreOptions,
    rng: &mut Rng,
) -> Result<u64, String> {
    let (mut image, mut images) = (disk.image(random_crash(rng), rng.next()), 1);
    for _ in 0..rng.below(4) {
        image.stop_after(rng.below(40) as u64);
        let mirror = Mirror { ignores_old_values: history.blind, ..Mirror::default() };
        if let Ok(rig) = Rig::open_with(image.clone(), options.clone(), mirror) {
            rig.jobs.run_all();
        }
        image = image.image(random_crash(rng), rng.next());
        images += 1;
    }
    let (rig, at) = history.check_image(image, options)?;
    if rng.below(4) > 0 {
        return Ok(images);
    }
    let mut next =
        History { states: vec![history.states[at].clone()], acknowledged: 0, blind: history.blind };
    rig.disk.stop_after(rng.below(60) as u64);
    next.write(&rig, rng, 20);
    next.check_image(rig.disk.image(random_crash(rng), rng.next()), options).map(|_| images + 1)
}

#[test]
fn random_crashes_lose_no_acknowledged_write() {
    let (mut images, mut acknowledged, mut lengths) = (0, 0, 0);
    for store in 0..STORES {
        let mut rng = Rng::new(store);
        let options = options(&mut rng);
        let blind = store % 2 == 1;
        let mirror = Mirror { ignores_old_values: blind, ..Mirror::default() };
        let rig = Rig::open_with(MemoryDisk::new(), options.clone(), mirror).unwrap();
        let mut history = History { states: vec![Map::new()], acknowledged: 0, blind };
        rig.disk.stop_after(20 + rng.below(900) as u64);
        history.write(&rig, &mut rng, 200);
        acknowledged += history.acknowledged;
        lengths += history.states.len();
        for number in 0..IMAGES {
            let seed = store * 1_000 + number;
            images +=
                check_crash_sequence(&history, &rig.disk, &options, &mut Rng::new(seed << 20))
                    .unwrap_or_else(|error| {
                        panic!("store {store}, image {number}: {error}\n{options:?}")
                    });
        }
    }
    // Guard against a vacuous test: enough images, long runs, and mostly acknowledged writes.
    assert!(images >= 6_000, "{images} images");
    assert!(lengths > 5_000 && acknowledged * 2 > lengths, "{acknowledged} of {lengths}");
}
