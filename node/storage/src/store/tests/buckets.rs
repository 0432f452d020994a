//! Tests that a bucket scan returns exactly that bucket's keys, and reads little else.

use super::*;
use crate::key::bucket_of;
use xxhash_rust::xxh3::xxh3_64_with_seed;

fn change(rig: &Rig, key: &TableKey, change: Change) {
    rig.run_until_ready(rig.store.update(key, Durability::Memory, |_| (change, ()))).unwrap();
}

/// Scans a bucket. Also returns the number of chunks, each of which reads about 500 bytes.
fn scan(rig: &Rig, bucket: &str, from: &TableKey, to: Option<&TableKey>) -> (Map, usize) {
    let snapshot = rig.store.snapshot().of_bucket(bucket.to_owned().into());
    let (mut map, mut from, mut chunks) = (Map::new(), Some(from.clone()), 0);
    while let Some(start) = from {
        let chunk = rig.run_until_ready(rig.store.scan(&snapshot, &start, to, 7, 500)).unwrap();
        map.extend(
            chunk.entries.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.to_vec())),
        );
        (from, chunks) = (chunk.next, chunks + 1);
    }
    (map, chunks)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn bucket_scan_equals_filtered_scan() {
    // Hash distributions: uniform, crowded at either end of the ring, clustered, and colliding.
    let distributions: [fn(u64) -> u64; 5] =
        [|h| h, |h| h >> 54, |h| !(h >> 54), |h| h & 0xc000_0000_ffff_0000, |h| h & 1 << 63];
    for (seed, distribution) in (0..15).zip(distributions.iter().cycle()) {
        let rig = Rig::new(StoreOptions {
            memtable_bytes: 30_000,
            table_bytes: 60_000,
            ..tiny_options()
        });
        let random = |number: u64| xxh3_64_with_seed(&number.to_le_bytes(), seed);
        // Each bucket is half as large as the one before.
        let key = |number: u64| {
            TableKey::new(
                distribution(random(number)),
                format!("b{}", number.trailing_zeros()).as_bytes(),
                &number.to_be_bytes(),
            )
        };
        for step in 1..=3_000 {
            let put = step % 5 != 0;
            change(
                &rig,
                &key(random(!step) % 1_500),
                if put { Change::Put(value(step).into()) } else { Change::Erase },
            );
            if step % 500 != 0 {
                continue;
            }
            let (low, high) = (key(step).min(key(step + 1)), key(step).max(key(step + 1)));
            if step == 1_000 {
                rig.drop_range(&low, Some(&high)).unwrap();
            }
            for bucket in (0..12).map(|number| format!("b{number}")) {
                for (from, to) in [(&TableKey::first_of(0), None), (&low, Some(&high))] {
                    let mut expected = rig.mirrored();
                    expected.retain(|key, _| {
                        bucket_of(key) == bucket.as_bytes() && within(key, from, to)
                    });
                    assert_eq!(
                        scan(&rig, &bucket, from, to).0,
                        expected,
                        "seed {seed}, step {step}, {bucket}"
                    );
                }
            }
        }
    }
}

#[test]
fn bucket_scan_cost_is_independent_of_other_buckets() {
    for others in [2_000, 20_000] {
        let rig = Rig::new(StoreOptions { block_bytes: 512, ..StoreOptions::new(DIR) });
        (0..others)
            .for_each(|number| change(&rig, &key(number), Change::Put(value(number).into())));
        for number in 0..5 {
            change(
                &rig,
                &TableKey::new(!key(number).hash(), b"small", b"k"),
                Change::Put("v".into()),
            );
        }
        for location in ["the memtable", "an SSTable"] {
            let (found, chunks) = scan(&rig, "small", &TableKey::first_of(0), None);
            assert_eq!(found.len(), 5);
            assert!(chunks <= 25, "{chunks} chunks beside {others} keys in {location}");
            assert_eq!(scan(&rig, "absent", &TableKey::first_of(0), None), (Map::new(), 1));
            rig.flush();
        }
    }
}
