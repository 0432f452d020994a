//! Space returns without further writes when large values were replaced by small ones.

use super::*;
use crate::Compression;

/// Bytes of the tables before and after `shrunk` of 400 values are replaced.
fn table_bytes(counts: bool, shrunk: u64) -> (u64, u64) {
    let options = StoreOptions {
        memtable_bytes: 64 << 10,
        table_bytes: 32 << 10,
        level0_stop: 16,
        compression: Compression::None,
        ..tiny()
    };
    let rig =
        Rig::open_with(MemoryDisk::new(), options, Mirror { counts, ..Mirror::default() }).unwrap();
    (0..400).for_each(|number| rig.put(number, &[7; 2_000]).unwrap());
    rig.flush();
    let before = rig.store.stats().table_bytes;
    (0..shrunk).for_each(|number| rig.put(number, b"small").unwrap());
    rig.flush();
    assert_eq!(rig.scan(), rig.mirrored());
    (before, rig.store.stats().table_bytes)
}

#[test]
fn tables_that_are_mostly_garbage_are_compacted() {
    let (before, after) = table_bytes(true, 400);
    assert!(after < before / 10, "{before} bytes became {after}");
    let (before, after) = table_bytes(false, 400);
    assert!(after > before / 2, "the usual merges sufficed: {before} bytes became {after}");
}

#[test]
fn a_little_garbage_is_left_to_the_usual_merges() {
    assert_eq!(table_bytes(true, 100), table_bytes(false, 100));
}
