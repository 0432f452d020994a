//! Tests of checkpoints.

use super::*;
use crate::disk::RealDisk;
use crate::disk::memory::{Crash, Fault, Op};
use crate::maintenance::Threads;
use crate::observer::NoObserver;
use std::io;

const COPY: &str = "/volume/backup/monday";

fn options_at(dir: &str) -> StoreOptions {
    StoreOptions { dir: dir.into(), ..tiny_options() }
}

#[test]
fn checkpoint_is_an_independent_complete_store() {
    let rig = Rig::new(tiny_options());
    for number in 0..120 {
        rig.put(number, &value(number)).unwrap();
    }
    rig.drop_range(&TableKey::first_of(1 << 62), Some(&TableKey::first_of(3 << 61))).unwrap();
    let expected = rig.mirrored();
    let checkpoint = rig.store.checkpoint(Path::new(COPY));
    let checkpoint = rig.run_until_ready(checkpoint).unwrap();
    assert_eq!((checkpoint.sequence, checkpoint.tables > 0 && checkpoint.bytes > 0), (121, true));
    for number in 0..200 {
        rig.put(number, b"later").unwrap();
    }
    rig.flush();
    let image = rig.disk.crash(Crash::DropAll, 0);
    let copy = Rig::open(image.clone(), options_at(COPY)).unwrap();
    assert_eq!((copy.scan(), copy.mirrored()), (expected.clone(), expected));
    assert_eq!(copy.store.recovery().replayed_records, 0);
    copy.put(1, b"its own").unwrap();
    copy.flush();
    let original = Rig::open(image, tiny_options()).unwrap();
    assert_eq!(original.get(1).unwrap(), Some("later".into()));
    assert_eq!(original.scan().len(), 200);
}

#[test]
fn checkpoint_is_atomic_under_crashes() {
    let mut complete = 0;
    for calls in 0..200 {
        let rig = Rig::new(tiny_options());
        for number in 0..40 {
            rig.put(number, &value(number)).unwrap();
        }
        rig.flush();
        rig.disk.stop_after(calls);
        let checkpoint = rig.store.checkpoint(Path::new(COPY));
        let checkpoint = rig.run_until_ready(checkpoint);
        for (crash, seed) in [(Crash::DropAll, 0), (Crash::Subset(512), calls), (Crash::KeepAll, 0)]
        {
            let image = rig.disk.image(crash, seed);
            match Rig::open(image.clone(), options_at(COPY)) {
                Ok(copy) => {
                    let found = copy.scan();
                    // Either none of the checkpoint was durable, or all of it was.
                    assert!(
                        found == rig.mirrored() || (found.is_empty() && checkpoint.is_err()),
                        "{calls}"
                    );
                    complete += usize::from(!found.is_empty());
                }
                Err(error) => assert!(checkpoint.is_err(), "call {calls}, {crash:?}: {error}"),
            }
            assert_eq!(Rig::open(image, tiny_options()).unwrap().scan(), rig.mirrored(), "{calls}");
        }
        if checkpoint.is_ok() {
            assert!(complete >= 3, "{complete}");
            return;
        }
    }
    panic!("the checkpoint never succeeded");
}

#[test]
fn checkpoint_failure_leaves_store_usable() {
    let rig = Rig::new(tiny_options());
    for number in 0..40 {
        rig.put(number, &value(number)).unwrap();
    }
    let own = rig.store.checkpoint(Path::new(DIR));
    assert!(matches!(rig.run_until_ready(own), Err(WriteError::Checkpoint(_))));
    rig.disk.fail(Fault::once(Some(Op::Link), "", 2, io::ErrorKind::StorageFull));
    let failed = rig.store.checkpoint(Path::new(COPY));
    assert!(matches!(rig.run_until_ready(failed), Err(WriteError::Checkpoint(_))));
    let again = rig.store.checkpoint(Path::new("/volume/backup/tuesday"));
    rig.run_until_ready(again).unwrap();
    rig.put(77, b"it goes on").unwrap();
    rig.run_until_ready(rig.store.close()).unwrap();
    let closed = rig.store.checkpoint(Path::new("/volume/backup/late"));
    assert!(matches!(rig.run_until_ready(closed), Err(WriteError::Closed)));
}

#[test]
fn checkpoint_under_load_holds_prefix_of_each_writer() {
    let temp_dir = tempfile::tempdir().unwrap();
    let threads = Arc::new(Threads::start(2).unwrap());
    let open = |name: &str| {
        let options = StoreOptions {
            memtable_bytes: 30_000,
            dir: temp_dir.path().join(name),
            ..tiny_options()
        };
        Store::open(options, Arc::new(RealDisk), threads.clone(), Arc::new(NoObserver)).unwrap()
    };
    let store = open("db");
    let counter = |store: &Store, writer: u64| {
        let found = store.get(&key(writer)).wait().unwrap();
        found.map_or(0, |bytes| u64::from_be_bytes(bytes[..8].try_into().unwrap()))
    };
    std::thread::scope(|scope| {
        for writer in 0..2u64 {
            let store = &store;
            scope.spawn(move || {
                for count in 1..600u64 {
                    for number in [writer, 100 + writer * 1_000 + count] {
                        let change = Change::Put(count.to_be_bytes().repeat(20).into());
                        store
                            .update(&key(number), Durability::Memory, |_| (change, ()))
                            .wait()
                            .unwrap();
                    }
                }
            });
        }
        for round in 0..3 {
            let name = format!("copy{round}");
            let before = [counter(&store, 0), counter(&store, 1)];
            store.checkpoint(&temp_dir.path().join(&name)).wait().unwrap();
            let copy = open(&name);
            for writer in 0..2u64 {
                let count = counter(&copy, writer);
                assert!(count >= before[writer as usize]);
                for earlier in 1..count {
                    let number = 100 + writer * 1_000 + earlier;
                    assert!(copy.get(&key(number)).wait().unwrap().is_some(), "{number}");
                }
            }
            copy.close().wait().unwrap();
        }
    });
    store.close().wait().unwrap();
}
