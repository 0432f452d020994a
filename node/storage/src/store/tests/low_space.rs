//! Tests that a store on a full volume frees space with nothing but the volume's reserve.

use super::*;
use crate::disk::memory::{Crash, Fault, Op};
use crate::{Compression, Volume};
use std::io::ErrorKind;

const KEYS: u64 = 300;
const RESERVE: u64 = 24 << 10;
const FULL: Room = Room { bytes: 0, only_deletes: true };

fn options() -> StoreOptions {
    StoreOptions {
        memtable_bytes: 4 << 10,
        table_bytes: 4 << 10,
        level1_bytes: 1 << 20,
        compression: Compression::None,
        ..tiny_options()
    }
}

/// An observer without a checkpoint, since the mirror's is as large as the store.
fn open(disk: MemoryDisk) -> Rig {
    disk.create_dir(Path::new(DIR)).unwrap();
    let volume = Volume::open(Arc::new(disk.clone()), Path::new("/volume"), RESERVE);
    volume.replenish().unwrap();
    let (jobs, observer) = (Manual::new(), Arc::new(crate::NoObserver));
    let store = Store::open(options(), Arc::new(volume), jobs.clone(), observer).unwrap();
    Rig { disk, jobs, mirror: Arc::default(), store }
}

/// Returns a store that is many times as large as the reserve, on a disk without a free byte.
fn full_store() -> Rig {
    let rig = open(MemoryDisk::new());
    for number in 0..KEYS {
        rig.put(number, &[number as u8; 1_000]).unwrap();
        rig.jobs.run_all();
    }
    rig.flush();
    rig.disk.use_up_space();
    rig.store.set_room(FULL);
    rig
}

fn pass_second(rig: &Rig, second: u64) {
    rig.store.tick(second * 1_000);
    rig.jobs.run_all();
}

fn free_bytes(rig: &Rig) -> u64 {
    rig.disk.space(Path::new(DIR)).unwrap().free
}

#[test]
fn slow_deletes_of_a_minority_free_space_on_a_full_disk() {
    let rig = full_store();
    for number in (0..KEYS).step_by(3) {
        rig.erase(number).unwrap();
        pass_second(&rig, number);
    }
    pass_second(&rig, KEYS);
    assert!(free_bytes(&rig) > 80_000, "{}", free_bytes(&rig));
    assert!(rig.store.stats().tables_by_level[0] < 10 && !rig.store.lacks_room());
    for number in 0..KEYS {
        let expected = (number % 3 != 0).then(|| vec![number as u8; 1_000].into());
        assert_eq!(rig.get(number).unwrap(), expected, "{number}");
    }
}

#[test]
fn drop_and_delete_are_accepted_after_a_failed_flush() {
    let rig = full_store();
    rig.disk.fail(Fault::once(Some(Op::Create), ".table", 1, ErrorKind::ReadOnlyFilesystem));
    rig.erase(0).unwrap();
    assert!(matches!(rig.run_until_ready(rig.store.flush()), Err(WriteError::Full(_))));
    rig.erase(1).unwrap();
    rig.drop_range(&TableKey::first_of(u64::MAX / 2), None).unwrap();
    assert!(rig.store.refusing().is_some());
    (1..4).for_each(|second| pass_second(&rig, second));
    assert!(rig.store.refusing().is_none() && free_bytes(&rig) > 130_000, "{}", free_bytes(&rig));
}

#[test]
fn freeing_space_keeps_the_base_of_a_fragment() {
    let rig = full_store();
    for number in 0..KEYS / 10 {
        let applied = rig.run_until_ready(rig.begin_append(number, b"+".into(), Durability::Group));
        rig.run_until_ready(applied.unwrap().durable).unwrap();
        rig.erase(KEYS - 1 - number).unwrap();
        pass_second(&rig, 2 * number);
    }
    pass_second(&rig, KEYS);
    assert!(free_bytes(&rig) > 15_000, "{}", free_bytes(&rig));
    for number in 0..KEYS / 10 {
        assert_eq!(rig.get(number).unwrap().unwrap(), [&[number as u8; 1_000][..], b"+"].concat());
    }
}

#[test]
fn crash_while_freeing_space_loses_nothing() {
    let base = full_store();
    (0..KEYS).step_by(10).for_each(|number| base.erase(number).unwrap());
    let expected = base.scan();
    for calls in (0..).step_by(7) {
        let rig = open(base.disk.image(Crash::KeepAll, 0));
        rig.disk.use_up_space();
        rig.store.set_room(FULL);
        let before = rig.disk.total_calls();
        rig.disk.stop_after(calls);
        (1..4).for_each(|second| pass_second(&rig, second));
        let crash = [Crash::DropAll, Crash::Subset(512), Crash::Torn(512)][calls as usize % 3];
        assert!(open(rig.disk.image(crash, calls)).scan() == expected, "{calls}");
        if rig.disk.total_calls() < before + calls {
            return assert!(rig.store.stats().compactions > 10 && calls > 100, "{calls}");
        }
    }
}

#[test]
fn level0_that_cannot_be_merged_asks_for_room_until_there_is_some() {
    let rig = open(MemoryDisk::new());
    rig.store.set_room(Room { bytes: 0, only_deletes: false });
    for number in 0..KEYS {
        rig.put(number, &[1; 1_000]).unwrap();
        rig.jobs.run_all();
    }
    assert!(rig.store.lacks_room());
    rig.store.set_room(Room { bytes: u64::MAX, only_deletes: true });
    pass_second(&rig, 1);
    assert!(!rig.store.lacks_room() && rig.store.stats().tables_by_level[0] < 2);
}

#[test]
fn write_that_exceeds_the_share_of_the_log_blocks_nothing_after_its_flush() {
    let (base, large) = (full_store(), vec![7; RESERVE as usize * 5 / 8]);
    base.disk.set_capacity(None);
    base.put(0, &vec![6; large.len()]).unwrap();
    base.flush();
    base.erase(3).unwrap();
    for calls in (0..20).chain([1_000_000]) {
        let rig = open(base.disk.image(Crash::KeepAll, 0));
        rig.disk.use_up_space();
        rig.store.set_room(FULL);
        rig.erase(1).unwrap();
        let put = Change::Put(large.clone().into());
        let applied = rig.store.update(&key(0), Durability::Group, |_| (put, ()));
        drop(rig.run_until_ready(applied).unwrap());
        (1..4).for_each(|second| pass_second(&rig, second));
        assert_eq!(rig.store.refusing(), None);
        rig.disk.sync_dir(&Path::new(DIR).join("tables")).unwrap();
        rig.disk.stop_after(calls);
        let is_erased = rig.erase(2).is_ok();
        assert!(is_erased || calls < 20, "{calls}");
        let crash = [Crash::DropAll, Crash::Subset(512), Crash::Torn(512)][calls as usize % 3];
        let reopened = open(rig.disk.image(crash, calls));
        assert_eq!(reopened.get(0).unwrap().unwrap(), large);
        assert_eq!(reopened.get(1).unwrap(), None);
        assert!(!is_erased || reopened.get(2).unwrap().is_none(), "{calls}");
    }
}

#[test]
fn erasing_a_value_whose_flush_does_not_fit_frees_its_space() {
    for calls in (0..60).step_by(3).chain([1_000_000]) {
        let (rig, large) = (full_store(), vec![7; 2 * RESERVE as usize]);
        rig.disk.set_capacity(None);
        rig.disk.fail(Fault::once(Some(Op::Create), ".table", 1, ErrorKind::ReadOnlyFilesystem));
        rig.put(KEYS, &large).unwrap();
        rig.jobs.run_all();
        rig.disk.use_up_space();
        let pass_seconds = |seconds: std::ops::Range<u64>| {
            for second in seconds {
                pass_second(&rig, second);
                // This frees the space of a failed flush, as a file system would by itself.
                _ = rig.disk.sync_dir(&Path::new(DIR).join("tables"));
            }
        };
        // The first erasure takes the place of the last frozen memtable.
        rig.erase(0).unwrap();
        drop(rig.store.flush());
        pass_seconds(1..4);
        assert!(rig.store.refusing().is_some() && rig.store.stats().immutable_memtables == 2);
        rig.erase(KEYS).unwrap();
        let expected = rig.scan();
        rig.disk.stop_after(calls);
        pass_seconds(4..8);
        if calls > 60 {
            assert!(rig.store.refusing().is_none() && free_bytes(&rig) > RESERVE);
        }
        let crash = [Crash::DropAll, Crash::Subset(512), Crash::Torn(512)][calls as usize / 3 % 3];
        assert!(open(rig.disk.image(crash, calls)).scan() == expected, "{calls}");
    }
}
