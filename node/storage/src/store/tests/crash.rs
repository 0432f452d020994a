//! Crashes at every disk call. The recovered state must be a prefix of the applied writes, and
//! include every write acknowledged with group durability.

use super::*;
use crate::disk::memory::Crash;

const STEPS: u64 = 160;

/// The expected content after each step of the script, and the last acknowledged step.
struct History {
    states: Vec<Map>,
    acknowledged: usize,
}

/// Returns a range with about half of all keys. On odd steps it is unbounded.
fn drop_bounds(step: u64) -> (TableKey, Option<TableKey>) {
    let from = TableKey::first_of(step << 56);
    (from, step.is_multiple_of(2).then(|| TableKey::first_of((step << 56) | 1 << 63)))
}

/// Runs a fixed mix of writes, interleaved irregularly with background work. Stops when the disk
/// fails.
fn run_script(rig: &Rig) -> History {
    let (mut history, mut map) =
        (History { states: vec![Map::new()], acknowledged: 0 }, Map::new());
    // The last step that changed each key.
    let mut changed: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
    let mut pending: Vec<(usize, Ticket<Result<(), WriteError>>)> = Vec::new();
    for step in 0..STEPS {
        if step % 37 == 20 {
            let (from, to) = drop_bounds(step);
            let durable = rig.store.drop_range(&from, to.as_ref(), Durability::Group);
            if rig.store.failed().is_some() {
                break;
            }
            map.retain(|key, _| !within(key, &from, to.as_ref()));
            history.states.push(map.clone());
            pending.push((history.states.len() - 1, durable));
            continue;
        }
        let (number, erase) = (step * 7 % 23, step % 5 == 3);
        let change = if erase { Change::Erase } else { Change::Put(value(step).into()) };
        let stored = key(number).as_bytes().to_vec();
        let changes = !erase || map.contains_key(&stored);
        match erase {
            true => _ = map.remove(&stored),
            false => _ = map.insert(stored.clone(), value(step)),
        }
        let update = rig.store.update(&key(number), Durability::Group, |_| (change, ()));
        let Ok(applied) = rig.run_until_ready(update) else { break };
        history.states.push(map.clone());
        // Poll the ticket as a real caller would, which triggers the log write.
        applied.durable.is_ready();
        // Erasing an absent key logs nothing, so its ticket covers only that key's last change.
        if changes {
            changed.insert(stored.clone(), history.states.len() - 1);
        }
        let relies_on = changed.get(&stored).copied().unwrap_or(0);
        pending.push((relies_on, applied.durable));
        if step % 4 != 0 {
            rig.jobs.run_one(Lane::Sync);
        }
        if step % 3 == 0 {
            rig.jobs.run_all();
        }
        let mut waiting = Vec::new();
        for (at, ticket) in pending {
            match ticket.try_take() {
                Ok(Ok(())) => history.acknowledged = history.acknowledged.max(at),
                Ok(Err(_)) => {}
                Err(ticket) => waiting.push((at, ticket)),
            }
        }
        pending = waiting;
    }
    history
}

/// Opens a crash image and checks it against the history. Returns the step that it recovered to.
fn check_image(image: MemoryDisk, history: &History) -> Result<usize, String> {
    let rig =
        Rig::open(image, tiny_options()).map_err(|error| format!("does not open: {error}"))?;
    let found = rig.scan();
    if found != rig.mirrored() {
        return Err("the observer's state differs from the store".into());
    }
    match history.states.iter().rposition(|state| *state == found) {
        Some(at) if at >= history.acknowledged => Ok(at),
        Some(at) => {
            Err(format!("{at} steps were recovered, {} were acknowledged", history.acknowledged))
        }
        None => Err("the recovered state is not a prefix of the writes".into()),
    }
}

const CRASHES: [(Crash, u64); 7] = [
    (Crash::DropAll, 1),
    (Crash::KeepAll, 1),
    (Crash::Process, 1),
    (Crash::Subset(512), 2),
    (Crash::Subset(4096), 2),
    (Crash::Torn(512), 2),
    (Crash::Torn(4096), 1),
];

/// Crashes at every `stride`-th call and checks every kind of crash image. Syncs of paths that end
/// in `skip` are omitted. With `recrash`, recovery is interrupted too. Returns the number of
/// images.
fn crash_sweep(skip: Option<&str>, stride: usize, recrash: bool) -> Result<usize, String> {
    let mut images = 0;
    for calls in (0..).step_by(stride) {
        let rig = Rig::new(tiny_options());
        rig.disk.skip_sync(skip);
        rig.disk.stop_after(calls);
        let history = run_script(&rig);
        for (crash, seeds) in CRASHES {
            for seed in 0..seeds {
                let seed = calls * 100 + seed;
                let context =
                    |error| format!("crash at call {calls}, {crash:?}, seed {seed}: {error}");
                let image = rig.disk.image(crash, seed);
                image.skip_sync(skip);
                images += 1;
                if recrash {
                    // The second crash interrupts the recovery from the first.
                    image.stop_after(seed % 29);
                    let _ = Rig::open(image.clone(), tiny_options()).map(|rig| rig.jobs.run_all());
                    let again =
                        image.image([Crash::DropAll, Crash::Subset(512)][seed as usize % 2], seed);
                    check_image(again, &history).map_err(context)?;
                } else {
                    check_image(image, &history).map_err(context)?;
                }
            }
        }
        if rig.store.failed().is_none() && history.states.len() as u64 > STEPS {
            return Ok(images);
        }
    }
    Ok(images)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn crash_at_any_call_loses_no_acknowledged_write() {
    let images = crash_sweep(None, 2, false).unwrap();

    assert!(images >= 5_000, "{images}");
}

#[test]
fn crash_during_recovery_loses_nothing() {
    let images = crash_sweep(None, 5, true).unwrap();
    assert!(images >= 300, "{images}");
}

#[test]
fn crash_sweep_detects_each_skipped_sync() {
    for suffix in ["", ".log", "/log", ".table", "/tables", ".observer", "MANIFEST.new", "/db"] {
        let found = crash_sweep(Some(suffix), 1, false);
        assert!(found.is_err(), "leaving out the sync of {suffix:?} was not noticed");
    }
    // Recovery rewrites the last segment, so skipping that sync shows only after a second crash.
    assert!(crash_sweep(Some(".log.new"), 5, true).is_err());
}

#[test]
fn recovery_makes_data_from_failed_sync_durable() {
    use crate::disk::memory::{Fault, Op};
    let rig = Rig::new(tiny_options());
    rig.put(1, b"one").unwrap();
    rig.disk.fail(Fault::once(Some(Op::Sync), ".log", 1, std::io::ErrorKind::Other));
    assert!(matches!(rig.put(2, b"two"), Err(WriteError::Failed(_))));
    // Only the process dies, so the unsynced record is still readable.
    let rig = Rig::open(rig.disk.crash(Crash::Process, 0), tiny_options()).unwrap();
    assert_eq!(rig.get(2).unwrap(), Some("two".into()));
    // A retry finds the value, changes nothing, and is acknowledged as durable.
    rig.change(2, Change::Keep, Durability::Group).unwrap();
    let rig = Rig::open(rig.disk.crash(Crash::DropAll, 0), tiny_options()).unwrap();
    assert_eq!(rig.get(1).unwrap(), Some("one".into()));
    assert_eq!(rig.get(2).unwrap(), Some("two".into()));
}

#[test]
fn repeated_crashes_leave_store_writable() {
    let rig = Rig::new(tiny_options());
    let history = run_script(&rig);
    rig.jobs.run_all();
    let mut disk = rig.disk.crash(Crash::Torn(512), 3);
    assert!(check_image(rig.disk.image(Crash::KeepAll, 0), &history).is_ok());
    for round in 0..40u64 {
        let rig = Rig::open(disk, tiny_options()).unwrap();
        for number in 0..6 {
            rig.put(number, &value(round * 10 + number)).unwrap();
        }
        rig.store.update(&key(1), Durability::Memory, |_| (Change::Put("maybe".into()), ()));
        disk = rig.disk.crash(
            [Crash::DropAll, Crash::Subset(512), Crash::Torn(512)][round as usize % 3],
            round,
        );
        let again = Rig::open(disk.image(Crash::KeepAll, 0), tiny_options()).unwrap();
        assert_eq!(again.get(5).unwrap(), Some(value(round * 10 + 5).into()));
    }
}

#[test]
fn power_loss_with_concurrent_writers_loses_nothing_acknowledged() {
    use crate::maintenance::Threads;
    for round in 0..12u64 {
        let (disk, threads) = (MemoryDisk::new(), Arc::new(Threads::start(2).unwrap()));
        let options = StoreOptions { memtable_bytes: 6_000, ..tiny_options() };
        let store = Store::open(
            options.clone(),
            Arc::new(disk.clone()),
            threads,
            Arc::new(Mirror::default()),
        );
        let store = store.unwrap();
        disk.stop_after(300 + round * 97);
        // Each writer stores increasing counts, and records the last acknowledged one per key.
        let acknowledged: Vec<BTreeMap<u64, u64>> = std::thread::scope(|scope| {
            let write = |writer: u64| {
                let store = &store;
                scope.spawn(move || {
                    let mut acked = BTreeMap::new();
                    for count in 1..2_000u64 {
                        let number = writer * 100 + count % 10;
                        let change = Change::Put(count.to_be_bytes().to_vec().into());
                        let update =
                            store.update(&key(number), Durability::Group, |_| (change, ()));
                        match update.wait().and_then(|applied| applied.durable.wait()) {
                            Ok(()) => _ = acked.insert(number, count),
                            Err(_) => break,
                        }
                    }
                    acked
                })
            };
            let writers: Vec<_> = (0..4).map(write).collect();
            writers.into_iter().map(|writer| writer.join().unwrap()).collect()
        });
        for crash in [Crash::DropAll, Crash::Subset(512), Crash::Torn(512)] {
            let rig = Rig::open(disk.image(crash, round), options.clone()).unwrap();
            assert_eq!(rig.scan(), rig.mirrored());
            for (number, count) in acknowledged.iter().flatten() {
                let found = rig.get(*number).unwrap().expect("it was acknowledged");
                assert!(
                    crate::envelope::u64_at(&found.iter().rev().copied().collect::<Vec<_>>(), 0)
                        >= *count
                );
            }
        }
        assert!(acknowledged.iter().map(BTreeMap::len).sum::<usize>() > 4, "not vacuous");
    }
}
