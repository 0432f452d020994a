//! A sweep changes only keys that were not written since its snapshot, and notifies the observer.

use super::*;

/// Tries to erase every entry, and records the sequence numbers of the erased ones.
#[derive(Default)]
struct Eraser(Vec<u64>);

impl Sweeper for Eraser {
    fn visit(&mut self, entry: &SweepEntry<'_>) -> Result<(), Interrupted> {
        self.0.extend(entry.replace(Change::Erase)?.then_some(entry.sequence));
        Ok(())
    }
}

/// Keys 0 to 3, in an SSTable.
fn rig() -> Rig {
    let rig = Rig::new(tiny_options());
    (0..4).for_each(|number| rig.put(number, b"old").unwrap());
    rig.flush();
    rig
}

fn sweep(rig: &Rig, snapshot: Snapshot, max_entries: usize) -> Swept<Eraser> {
    let range = (TableKey::first_of(0), None);
    rig.run_until_ready(rig.store.sweep(
        snapshot,
        range,
        (max_entries, usize::MAX),
        Eraser::default(),
    ))
    .unwrap()
}

#[test]
fn sweep_leaves_keys_that_were_written_or_dropped_since_its_snapshot() {
    let rig = rig();
    let ((last, _), snapshot) = (rig.store.sync(), rig.store.snapshot());
    rig.put(1, b"old").unwrap();
    rig.drop_range(&key(2), Some(&TableKey::first_of(key(2).hash() + 1))).unwrap();
    let mut swept = sweep(&rig, snapshot, 9);
    swept.sweeper.0.sort_unstable();
    assert_eq!((swept.sweeper.0, swept.next), (vec![last - 3, last], None));
    assert_eq!(rig.scan(), Map::from([(key(1).as_bytes().to_vec(), b"old".to_vec())]));
    assert_eq!(rig.scan(), *lock(&rig.mirror.map));
}

#[test]
fn sweep_needs_a_new_snapshot_once_later_writes_are_flushed() {
    let rig = rig();
    let snapshot = rig.store.snapshot();
    rig.put(1, b"new").unwrap();
    rig.flush();
    let swept = sweep(&rig, snapshot, 9);
    assert!(swept.sweeper.0.is_empty() && swept.next.is_some());
    assert_eq!(rig.scan().len(), 4);
    let swept = sweep(&rig, rig.store.snapshot(), 3);
    assert_eq!(Vec::from_iter(rig.scan().into_keys()), [swept.next.unwrap().as_bytes()]);
}

#[test]
fn sync_makes_the_changes_up_to_its_number_durable() {
    let rig = rig();
    rig.change(7, Change::Put("unsynced".into()), Durability::Memory).unwrap();
    let (last, synced) = rig.store.sync();
    rig.run_until_ready(synced).unwrap();
    let rig =
        Rig::open(rig.disk.crash(crate::disk::memory::Crash::DropAll, 0), tiny_options()).unwrap();
    assert_eq!(sweep(&rig, rig.store.snapshot(), 9).sweeper.0.iter().max(), Some(&last));
}
