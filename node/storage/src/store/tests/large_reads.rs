//! Large values are read only as fast as their callers take them.

use super::*;

const VALUE_BYTES: usize = 3 << 20;

/// Returns a store whose tables hold `count` large values.
fn rig_with(count: u64) -> Rig {
    let rig = Rig::new(StoreOptions { cache_bytes: 0, ..StoreOptions::new(DIR) });
    (0..count).for_each(|number| rig.put(number, &vec![number as u8; VALUE_BYTES]).unwrap());
    rig.flush();
    rig
}

#[test]
fn large_lookups_wait_until_earlier_results_are_taken() {
    let rig = rig_with(6);
    rig.put(100, b"small").unwrap();
    rig.flush();
    let mut tickets = Vec::from_iter((0..6).map(|number| rig.store.get(&key(number))));
    // A small value is read while the large ones wait.
    let small = rig.store.compute(|| ());
    rig.run_until_ready(small).unwrap();
    assert_eq!(rig.get(100).unwrap().unwrap(), "small");
    let stats = rig.store.stats();
    assert_eq!((stats.read_bytes, stats.waiting_reads), (16 << 20, 2));
    assert_eq!(tickets.iter().filter(|ticket| ticket.is_ready()).count(), 4);
    // One caller gives up, and another takes its value. That makes room for the rest.
    drop(tickets.remove(0));
    for (ticket, number) in tickets.into_iter().zip(1..) {
        assert!(rig.run_until_ready(ticket).unwrap().unwrap() == vec![number; VALUE_BYTES]);
    }
    assert_eq!(rig.store.stats().read_bytes, 0);
}

#[test]
fn limited_lookup_reports_the_size_of_a_larger_value() {
    let rig = rig_with(1);
    let peek =
        |max_bytes| rig.run_until_ready(rig.store.peek_up_to::<DecodedCopy>(&key(0), max_bytes));
    let Err(ReadError::OverLimit { bytes }) = peek(1 << 20) else { panic!("the value was read") };
    assert!((VALUE_BYTES..VALUE_BYTES + 100).contains(&bytes), "{bytes}");
    assert_eq!(peek(bytes).unwrap().unwrap().bytes.len(), VALUE_BYTES);
}

#[test]
fn queued_updates_of_a_large_value_do_not_overfill_the_memtable() {
    let rig = rig_with(1);
    let rewrite = |old: Option<&[u8]>| (Change::Put([old.unwrap(), b"+"].concat().into()), ());
    // All are admitted while the memtable is empty, and wait for the first one's read.
    let updates =
        Vec::from_iter((0..70).map(|_| rig.store.update(&key(0), Durability::Memory, rewrite)));
    rig.run_until_ready(rig.store.compute(|| ())).unwrap();
    let bytes = rig.store.stats().memtable_bytes;
    assert!(bytes < 130 << 20, "{bytes}");
    updates.into_iter().for_each(|update| drop(rig.run_until_ready(update).unwrap()));
    assert_eq!(rig.get(0).unwrap().unwrap().len(), VALUE_BYTES + 70);
}

#[test]
fn scan_of_a_range_without_keys_skips_a_large_block_that_is_known_to_follow() {
    let rig = rig_with(2);
    let mut hashes = [key(0).hash(), key(1).hash()];
    hashes.sort_unstable();
    let (from, to) = (TableKey::first_of(hashes[1] - 2), TableKey::first_of(hashes[1] - 1));
    assert_eq!(rig.scan().len(), 2);
    let scan = rig.store.scan(&rig.store.snapshot(), &from, Some(&to), 10, 1 << 20);
    let chunk = scan.try_take().ok().expect("no reader thread is needed");
    assert_eq!(chunk.unwrap().entries, []);
}

#[test]
fn level_0_with_very_large_values_is_merged_at_once_and_keeps_the_newest() {
    let rig = rig_with(0);
    for round in 0..4 {
        rig.put(0, &vec![round; 24 << 20]).unwrap();
        rig.flush();
    }
    assert_eq!(rig.store.stats().tables_by_level[0], 0);
    assert_eq!(rig.get(0).unwrap().unwrap()[0], 3);
}

#[test]
fn scan_of_many_tables_holds_few_large_values_and_returns_the_newest() {
    let (level0_tables, level0_stop) = (30, 60);
    let rig = Rig::new(StoreOptions { level0_tables, level0_stop, ..StoreOptions::new(DIR) });
    for round in 0..16 {
        rig.put(u64::from(round % 5), &vec![round; VALUE_BYTES]).unwrap();
        rig.put(100 + u64::from(round), b"small").unwrap();
        rig.flush();
    }
    let levels = rig.store.engine.state.load().levels.clone();
    let mut runs = levels.runs(&[], None, crate::table::ReadMode::Blocking).unwrap();
    let heads = runs.iter_mut().filter_map(|run| {
        let mut versions = run.map(|item| item.unwrap().1);
        versions.find(|version| version.value.as_deref() != Some(b"small"))
    });
    assert_eq!(heads.filter(|version| version.is_deferred()).count(), 16);

    let all = rig.store.snapshot();
    for snapshot in [all.clone().of_bucket(Bytes::copy_from_slice(key(0).bucket())), all] {
        let scan = rig.store.scan(&snapshot, &TableKey::first_of(0), None, 1_000, usize::MAX);
        let entries = rig.run_until_ready(scan).unwrap().entries;
        assert_eq!(entries.len(), 5 + 16);
        for round in 11..16 {
            assert!(
                entries.contains(&(key(u64::from(round % 5)), vec![round; VALUE_BYTES].into()))
            );
        }
    }
}

#[test]
fn very_large_values_are_compressed_only_if_samples_shrink_and_read_back_either_way() {
    let rig = rig_with(0);
    let next = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let states = std::iter::successors(Some(1), next).take(5 << 18);
    let noise = Vec::from_iter(states.flat_map(|state| ((state >> 32) as u32).to_le_bytes()));
    let half_noise = [&noise[..], &vec![0; noise.len()]].concat();
    let values = [&b"small"[..], &noise, &half_noise, &noise, b"last"];
    (0..).zip(values).for_each(|(number, value)| rig.put(number, value).unwrap());
    rig.flush();
    assert_eq!(rig.store.stats().flush_bytes_written >> 20, 15);
    for (number, value) in (0..).zip(values) {
        assert!(rig.get(number).unwrap().unwrap() == value, "{number}");
    }
    assert_eq!(rig.scan().len(), values.len());
}
