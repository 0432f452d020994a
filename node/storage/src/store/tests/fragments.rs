//! Tests of fragments and splices, and of the cache of decoded values.

use super::*;
use crate::disk::memory::{Crash, Rng};
use std::path::PathBuf;

fn fragment(number: u64) -> Vec<u8> {
    [APPENDED, &number.to_be_bytes()].concat()
}

impl Rig {
    fn append(&self, number: u64, content: u64) {
        let applied =
            self.run_until_ready(self.begin_append(number, fragment(content), Durability::Group));
        self.run_until_ready(applied.unwrap().durable).unwrap();
    }

    /// Replaces up to `cut` bytes at the beginning of a value with `head`.
    fn splice(&self, number: u64, cut: usize, head: Vec<u8>) {
        let edit = move |_: Option<&Bytes>, old: Option<Arc<DecodedCopy>>| {
            let kept = old.as_ref().and_then(|old| old.0.get(cut..)).unwrap_or_default();
            (Edit::Splice([&head, kept].concat().into()), ())
        };
        let applied = self.store.edit(&key(number), Durability::Group, false, edit);
        self.run_until_ready(self.run_until_ready(applied).unwrap().durable).unwrap();
    }

    fn load(&self, number: u64) -> Result<Option<Vec<u8>>, ReadError> {
        let stored = self.run_until_ready(self.store.load::<DecodedCopy>(&key(number)))?;
        Ok(stored.map(|stored| stored.decoded.unwrap().0.clone()))
    }
}

fn files(disk: &MemoryDisk, extension: &str) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(
        disk.paths().into_iter().filter(|path| path.extension() == Some(extension.as_ref())),
    );
    paths.sort();
    paths
}

#[test]
fn all_reads_agree_across_flushes_compactions_drops_evictions_and_crashes() {
    for seed in 0..20 {
        let (mut rig, mut rng) = (Rig::new(tiny_options()), Rng::new(seed));
        let mut earlier = (rig.store.snapshot(), Map::new());
        for step in 0..600 {
            let number = rng.below(12) as u64;
            match rng.below(100) {
                0..2 => rig.erase(number).unwrap(),
                2 => rig.drop_range(&key(number), None).unwrap(),
                3..8 => rig.put(number, &value(step)).unwrap(),
                8..12 => rig.flush(),
                12..20 => rig.store.limit_decoded(rng.below(8_000)),
                20..24 => {
                    let expected = rig.mirrored();
                    assert_eq!(rig.scan_in(&earlier.0), Ok(earlier.1));
                    rig = Rig::open(rig.disk.image(Crash::DropAll, step), tiny_options()).unwrap();
                    assert!(rig.scan() == expected && rig.mirrored() == expected, "seed {seed}");
                    earlier = (rig.store.snapshot().of_bucket("bucket".into()), expected);
                }
                24..50 => {
                    rig.splice(number, rng.below(40), value(step)[..1 + rng.below(9)].to_vec());
                }
                _ => rig.append(number, step),
            }
            let number = rng.below(12) as u64;
            let expected = rig.mirrored().remove(key(number).as_bytes());
            assert_eq!(rig.get(number).unwrap().map(Vec::from), expected, "seed {seed}");
            assert_eq!(rig.load(number), Ok(expected), "seed {seed}");
        }
        let levels = rig.store.engine.state.load().levels.clone();
        for meta in levels.metas().concat() {
            let (_, file) = levels.find_table(meta.id.0).unwrap();
            assert!(file.table().verify(&mut |_| true).unwrap().is_sound());
        }
    }
}

#[test]
fn splice_stores_only_the_new_beginning_and_reads_as_a_whole_value() {
    let mut rig = Rig::new(StoreOptions::new(DIR));
    let mut random = Rng::new(1);
    let old = Vec::from_iter((0..100_000).map(|_| random.below(256) as u8));
    rig.put(1, &old).unwrap();
    rig.flush();
    rig.splice(1, 10, b"first".into());
    rig.splice(1, 20, b"second".into());
    let expected = [b"second", &old[25..]].concat();
    for _ in 0..2 {
        rig = Rig::open(rig.disk.image(Crash::DropAll, 0), StoreOptions::new(DIR)).unwrap();
        let peeked = rig.run_until_ready(rig.store.peek::<DecodedCopy>(&key(1)));
        assert!(peeked.unwrap().unwrap().bytes == expected);
        assert!(rig.mirrored()[key(1).as_bytes()] == expected);
        rig.flush();
        assert!(rig.store.stats().flush_bytes_written < 2_000);
    }
}

#[test]
fn concurrent_reads_load_once_and_the_least_recently_used_value_goes_first() {
    let rig = Rig::new(StoreOptions::new(DIR));
    rig.store.limit_decoded(2_500);
    (0..3).for_each(|number| rig.put(number, &[0; 1_000]).unwrap());
    let reads = [0; 9].map(|number| rig.store.load::<DecodedCopy>(&key(number)));
    assert!(reads.into_iter().all(|read| rig.run_until_ready(read).is_ok()));
    [1, 0, 2, 0].into_iter().for_each(|number| drop(rig.load(number)));
    let stats = rig.store.decoded_stats();
    assert_eq!((stats.loads, stats.evictions, stats.keys), (3, 1, 2));
}

#[test]
fn lost_fragment_fails_reads_until_its_loss_is_accepted() {
    let options = || StoreOptions { draw: 0, ..StoreOptions::new(DIR) };
    for (lost, is_unreadable) in [(0, false), (1, false), (0, true), (1, true)] {
        let rig = Rig::new(options());
        for content in 0..3 {
            rig.append(1, content);
            rig.flush();
        }
        rig.append(1, 3);
        let disk = rig.disk.image(Crash::KeepAll, 0);
        // In the table's header, or else in its data.
        disk.flip_bit(&files(&disk, "table")[lost], if is_unreadable { 1 } else { 40 }, 1);
        if is_unreadable {
            crate::salvage(Path::new(DIR), Arc::new(disk.clone()), false).unwrap();
        }
        let rig = Rig::open(disk, options()).unwrap();
        assert!(rig.get(1).is_err());
        rig.jobs.run_all();
        assert_eq!((rig.get(1), rig.load(1)), (Err(ReadError::Lost), Err(ReadError::Lost)));
        assert_eq!(rig.scan_in(&rig.store.snapshot()), Err(ReadError::Lost));

        let disk = rig.disk.image(Crash::KeepAll, 0);
        crate::salvage(Path::new(DIR), Arc::new(disk.clone()), true).unwrap();
        let rig = Rig::open(disk, options()).unwrap();
        assert_eq!(rig.scan().into_values().next(), (lost == 1).then(|| fragment(0)));
    }
}

#[test]
fn fragment_after_a_corrupt_log_record_is_not_applied() {
    let rig = Rig::new(StoreOptions::new(DIR));
    (0..4).for_each(|content| rig.append(1, content));
    let disk = rig.disk.image(Crash::KeepAll, 0);
    let [segment] = &files(&disk, "log")[..] else { panic!("not one segment") };
    let (log, second) = (disk.content(segment).unwrap(), fragment(1));
    let at = memchr::memmem::find(&log, &second).expect("the first fragment is in the log");
    disk.flip_bit(segment, at as u64, 1);
    assert_eq!(crate::salvage(Path::new(DIR), Arc::new(disk.clone()), true).unwrap().missing, 3);
    assert_eq!(Rig::open(disk, StoreOptions::new(DIR)).unwrap().load(1), Ok(Some(fragment(0))));
}
