//! A disk that returns stale blocks of an earlier file at the same offsets of a new file.

use super::*;
use crate::disk::memory::Crash;
use crate::file_numbers;

/// Writes a table with one value, and returns its path and contents.
fn write_table(disk: &MemoryDisk, draw: u64, text: &[u8]) -> (std::path::PathBuf, Vec<u8>) {
    let rig = Rig::open(disk.clone(), StoreOptions { draw, ..tiny_options() }).unwrap();
    rig.put(1, text).unwrap();
    rig.flush();
    rig.jobs.drop_all();
    let is_table = |path: &std::path::PathBuf| path.extension().is_some_and(|end| end == "table");
    let path = disk.paths().into_iter().rfind(is_table).unwrap();
    let bytes = disk.content(&path).unwrap();
    (path, bytes)
}

/// Reads the value after replacing all but the header and footer of the new table with the old
/// table's bytes.
fn read_with_stale_blocks(
    disk: &MemoryDisk,
    old_disk: &MemoryDisk,
    draws: [u64; 2],
) -> Option<Bytes> {
    let (_, old) = write_table(old_disk, draws[0], b"old");
    let (path, mut bytes) = write_table(disk, draws[1], b"new");
    assert_eq!(bytes.len(), old.len());
    let between = 24..old.len() - 28;
    bytes[between.clone()].copy_from_slice(&old[between]);
    disk.plant(&path, &bytes);
    let rig = Rig::open(disk.clone(), StoreOptions { cache_bytes: 0, ..tiny_options() }).ok()?;
    rig.get(1).ok().flatten()
}

#[test]
fn stale_block_is_never_accepted_as_new() {
    let crashed_disk = || {
        let disk = MemoryDisk::new();
        let rig = Rig::open(disk.clone(), tiny_options()).unwrap();
        rig.put(2, b"earlier").unwrap();
        rig.jobs.drop_all();
        drop(rig);
        disk
    };
    // File numbers could repeat in two cases: a store is recreated in the same directory, or it
    // starts twice from the same state because a crash lost all directory entries of the first
    // start.
    for start in [MemoryDisk::new(), crashed_disk()] {
        let disks = || [1, 2].map(|seed| start.image(Crash::KeepAll, seed));
        let [disk, old_disk] = disks();
        assert_eq!(
            read_with_stale_blocks(&disk, &old_disk, [0, 0]).as_deref(),
            Some(&b"old"[..]),
            "the test can detect a stale block"
        );
        for _ in 0..20 {
            let [disk, old_disk] = disks();
            let found = read_with_stale_blocks(
                &disk,
                &old_disk,
                [file_numbers::random_bits(), file_numbers::random_bits()],
            );
            assert_ne!(found.as_deref(), Some(&b"old"[..]));
        }
    }
}
