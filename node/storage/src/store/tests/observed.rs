//! Tests `Store::is_observed`: whether the observer has seen every change that a read can return.

use super::*;
use crate::maintenance::Threads;
use std::sync::Barrier;
use std::time::Duration;

/// An observer that signals the start of each change and then sleeps.
struct SlowObserver {
    started: Barrier,
    finished: AtomicBool,
}

impl Observer for SlowObserver {
    fn changed(&self, _: &TableKey, _: Option<&[u8]>, _: Option<&[u8]>) {
        self.started.wait();
        std::thread::sleep(Duration::from_millis(100));
        self.finished.store(true, Ordering::Relaxed);
    }

    fn dropped(&self, _: &TableKey, _: Option<&TableKey>) {}

    fn checkpoint(&self, _: &mut Vec<u8>) {}

    fn restore(&self, _: Option<&[u8]>) {}
}

#[test]
fn is_observed_waits_for_observer_to_finish() {
    let slow =
        Arc::new(SlowObserver { started: Barrier::new(2), finished: AtomicBool::new(false) });
    let (disk, threads) = (Arc::new(MemoryDisk::new()), Arc::new(Threads::start(1).unwrap()));
    let store = Store::open(StoreOptions::new(DIR), disk, threads, slow.clone()).unwrap();
    let value = Bytes::from_static(b"v");
    std::thread::scope(|scope| {
        scope.spawn(|| store.put(&key(1), value.clone(), Durability::Memory).wait().unwrap());
        slow.started.wait();
        assert_eq!(store.get(&key(1)).wait().unwrap(), Some(value.clone()));
        assert!(!store.is_observed(&key(1)) || slow.finished.load(Ordering::Relaxed));
    });
    assert!(store.is_observed(&key(1)));
}
