//! Small changes of large values take little of the log, and survive what whole values survive.

use super::*;
use crate::disk::memory::Crash;
use xxhash_rust::xxh3::xxh3_64;

fn options(memtable_bytes: usize) -> StoreOptions {
    StoreOptions { memtable_bytes, log_segment_bytes: 64 << 10, ..tiny() }
}

/// Each version loses eight bytes at its start and gains eight at its end.
fn large(version: u64) -> Vec<u8> {
    (version..version + 1_000).flat_map(|word| xxh3_64(&word.to_le_bytes()).to_le_bytes()).collect()
}

#[test]
fn the_log_grows_with_the_change_and_not_with_the_value() {
    let rig = Rig::new(options(1 << 20));
    (0..100).for_each(|version| rig.put(1, &large(version)).unwrap());
    assert!(rig.store.stats().log_bytes_written < 8_000 + 100 * 100);
}

#[test]
fn patches_survive_crashes_flushes_drops_and_other_memtable_sizes() {
    let mut rig = Rig::new(options(200_000));
    for step in 0..600_u64 {
        let (draw, number) = (xxh3_64(&step.to_le_bytes()), step % 3);
        match draw % 32 {
            0 => rig.erase(number).unwrap(),
            1 => rig.drop_range(&key(number), None).unwrap(),
            2 => rig.flush(),
            // Twice, so that the second replay finds bases that the first has flushed apart from their patches.
            3..6 => {
                let expected = rig.mirrored();
                for memtable_bytes in [30_000, 200_000] {
                    let mirror = Mirror { blind: step % 2 == 0, ..Mirror::default() };
                    rig = Rig::open_with(
                        rig.disk.image(Crash::DropAll, draw),
                        options(memtable_bytes),
                        mirror,
                    )
                    .unwrap();
                    rig.work.run_all();
                    assert!(rig.scan() == expected && rig.mirrored() == expected, "step {step}");
                }
            }
            _ => rig.put(number, &large(step)).unwrap(),
        }
    }
}

#[test]
fn a_patch_is_never_applied_to_another_version() {
    let rig = Rig::new(options(1 << 20));
    rig.put(1, &large(0)).unwrap();
    rig.flush();
    (1..4).for_each(|version| rig.put(1, &large(version)).unwrap());
    rig.put(2, b"later").unwrap();
    let disk = rig.disk.image(Crash::KeepAll, 0);
    let log = disk
        .paths()
        .into_iter()
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .max()
        .unwrap();
    disk.flip_bit(&log, 1_000, 1);
    assert!(matches!(Rig::open(disk.clone(), options(1 << 20)), Err(OpenError::Damaged(_))));
    assert_eq!(crate::salvage(Path::new(DIR), Arc::new(disk.clone()), false).unwrap().missing, 3);
    let rig = Rig::open(disk, options(1 << 20)).unwrap();
    assert_eq!((rig.get(1), rig.get(2)), (Err(ReadError::Lost), Ok(Some("later".into()))));
}
