//! Tests that replacing large values with small ones frees space without further writes.

use super::*;
use crate::Compression;

/// Returns the total table size before and after `shrunk` of 400 values are replaced by small ones.
fn table_bytes(reports_live_bytes: bool, shrunk: u64) -> (u64, u64) {
    let options = StoreOptions {
        memtable_bytes: 64 << 10,
        table_bytes: 32 << 10,
        level0_stop: 16,
        compression: Compression::None,
        ..tiny_options()
    };
    let rig = Rig::open_with(
        MemoryDisk::new(),
        options,
        Mirror { reports_live_bytes, ..Mirror::default() },
    )
    .unwrap();
    (0..400).for_each(|number| rig.put(number, &[7; 2_000]).unwrap());
    rig.flush();
    let before = rig.store.stats().table_bytes;
    (0..shrunk).for_each(|number| rig.put(number, b"small").unwrap());
    rig.flush();
    assert_eq!(rig.scan(), rig.mirrored());
    (before, rig.store.stats().table_bytes)
}

#[test]
fn garbage_majority_triggers_compaction() {
    let (before, after) = table_bytes(true, 400);
    assert!(after < before / 10, "{before} bytes became {after}");
    let (before, after) = table_bytes(false, 400);
    assert!(after > before / 2, "regular compactions sufficed: {before} bytes became {after}");
}

#[test]
fn garbage_minority_triggers_no_extra_compaction() {
    assert_eq!(table_bytes(true, 100), table_bytes(false, 100));
}
