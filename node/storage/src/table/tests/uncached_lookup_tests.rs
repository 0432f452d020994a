//! Lookups in blocks that the cache does not admit.

use super::*;

fn warm_disk() -> MemoryDisk {
    let disk = empty_disk();
    disk.set_warm_page_cache(true);
    disk
}

proptest! {
    #[test]
    fn uncached_lookups_match_sorted_map(
        entries in oracle(),
        block_bytes in prop_oneof![32usize..400, Just(40_000)],
        compressed: bool,
        probes in prop::collection::vec((prop::collection::vec(0u8..4, 0..9), 0u64..13), 30),
    ) {
        let disk = warm_disk();
        let compression = if compressed { Compression::Lz4 } else { Compression::None };
        write(&disk, &entries, TableOptions { block_bytes, compression, ..small() });
        let table = open(&disk, &TableContext::new(0, 1 << 20)).unwrap();
        let stored = entries.keys().map(|(key, seq)| (key.clone(), seq.0));
        for (key, seq) in stored.chain(probes) {
            let lookup = table.find(&Probe::new(&key), seq, ReadMode::CachedOnly).unwrap();
            prop_assert_eq!(found(lookup), newest(&entries, &key, seq));
        }
    }
}

#[test]
fn uncached_lookup_detects_corruption_of_any_byte() {
    for compression in [Compression::None, Compression::Lz4] {
        let (disk, path) = (warm_disk(), Path::new(PATH));
        write(
            &disk,
            &simple_entries(12, 90),
            TableOptions { block_bytes: 400, compression, ..small() },
        );
        let table = open(&disk, &TableContext::new(0, 1 << 20)).unwrap();
        let block = table.block_handle_for(&hashed_key(5), ReadMode::Blocking).unwrap().unwrap();
        for at in block.offset..block.end().unwrap() {
            assert!(disk.flip_bit(path, at, (at % 8) as u8));
            let result = table.get(&hashed_key(5), ReadMode::CachedOnly);
            assert!(matches!(result, Err(TableError::Damaged(_))), "byte {at}: {result:?}");
            disk.flip_bit(path, at, (at % 8) as u8);
        }
    }
}

#[test]
fn full_cache_admits_mostly_repeatedly_read_blocks() {
    let (disk, keys) = (warm_disk(), 40_000);
    write(&disk, &simple_entries(keys, 200), TableOptions::default());
    let context = TableContext::new(1 << 20, 1 << 20);
    let table = open(&disk, &context).unwrap();
    let get =
        |key| assert!(found(table.get(&hashed_key(key), ReadMode::CachedOnly).unwrap()).is_some());
    (0..1_000).for_each(get);
    let full = context.cache.stats();
    assert!(full.bytes > 900_000, "an empty cache admits everything: {full:?}");
    (1_000..11_000).for_each(get);
    let later = context.cache.stats();
    assert!(10 * (later.inserts - full.inserts) < later.misses - full.misses, "{full:?} {later:?}");

    for key in 20_000..20_020 {
        [key, key].into_iter().for_each(get);
        let reads = context.counters.stats().blocks_read;
        get(key);
        assert_eq!(context.counters.stats().blocks_read, reads);
    }
}
