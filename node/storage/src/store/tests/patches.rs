//! Tests that small changes to large values take little log space, and are as durable as full
//! values.

use super::*;
use crate::disk::memory::Crash;
use xxhash_rust::xxh3::xxh3_64;

fn options(memtable_bytes: usize) -> StoreOptions {
    StoreOptions { memtable_bytes, log_segment_bytes: 64 << 10, ..tiny_options() }
}

/// Returns a value that, with each version, loses eight bytes at its start and gains eight at its
/// end.
fn large_value(version: u64) -> Vec<u8> {
    (version..version + 1_000).flat_map(|word| xxh3_64(&word.to_le_bytes()).to_le_bytes()).collect()
}

#[test]
fn patch_log_size_is_proportional_to_change() {
    let rig = Rig::new(options(1 << 20));
    (0..100).for_each(|version| rig.put(1, &large_value(version)).unwrap());
    assert!(rig.store.stats().log_bytes_written < 8_000 + 100 * 100);
}

#[test]
fn patches_survive_crashes_flushes_drops_and_other_memtable_sizes() {
    let mut rig = Rig::new(options(200_000));
    for step in 0..600_u64 {
        let (random, number) = (xxh3_64(&step.to_le_bytes()), step % 3);
        match random % 32 {
            0 => rig.erase(number).unwrap(),
            1 => rig.drop_range(&key(number), None).unwrap(),
            2 => rig.flush(),
            // Crash twice, so that the second replay finds patches whose bases the first one
            // flushed.
            3..6 => {
                let expected = rig.mirrored();
                for memtable_bytes in [30_000, 200_000] {
                    let mirror = Mirror { ignores_old_values: step % 2 == 0, ..Mirror::default() };
                    rig = Rig::open_with(
                        rig.disk.image(Crash::DropAll, random),
                        options(memtable_bytes),
                        mirror,
                    )
                    .unwrap();
                    rig.jobs.run_all();
                    assert!(rig.scan() == expected && rig.mirrored() == expected, "step {step}");
                }
            }
            _ => rig.put(number, &large_value(step)).unwrap(),
        }
    }
}

#[test]
fn patch_is_never_applied_to_wrong_base() {
    let rig = Rig::new(options(1 << 20));
    rig.put(1, &large_value(0)).unwrap();
    rig.flush();
    (1..4).for_each(|version| rig.put(1, &large_value(version)).unwrap());
    rig.put(2, b"later").unwrap();
    let disk = rig.disk.image(Crash::KeepAll, 0);
    let log = disk
        .paths()
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .max()
        .unwrap();
    disk.flip_bit(&log, 1_000, 1);
    assert!(matches!(Rig::open(disk.clone(), options(1 << 20)), Err(OpenError::Damaged(_))));
    assert_eq!(crate::salvage(Path::new(DIR), Arc::new(disk.clone()), false).unwrap().missing, 3);
    let rig = Rig::open(disk, options(1 << 20)).unwrap();
    assert_eq!((rig.get(1), rig.get(2)), (Err(ReadError::Lost), Ok(Some("later".into()))));
}
