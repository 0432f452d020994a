//! Whether the observer knows all that a read of a key can show.

use super::*;
use crate::maintenance::Threads;
use std::sync::Barrier;
use std::time::Duration;

/// Takes its time over a change, and says when it begins.
struct Slow {
    begins: Barrier,
    knows: AtomicBool,
}

impl Observer for Slow {
    fn changed(&self, _: &TableKey, _: Option<&[u8]>, _: Option<&[u8]>) {
        self.begins.wait();
        std::thread::sleep(Duration::from_millis(100));
        self.knows.store(true, Ordering::Relaxed);
    }

    fn dropped(&self, _: &TableKey, _: Option<&TableKey>) {}

    fn checkpoint(&self, _: &mut Vec<u8>) {}

    fn restore(&self, _: Option<&[u8]>) {}
}

#[test]
fn a_change_that_is_visible_is_not_called_observed_before_it_is() {
    let slow = Arc::new(Slow { begins: Barrier::new(2), knows: AtomicBool::new(false) });
    let (disk, threads) = (Arc::new(MemoryDisk::new()), Arc::new(Threads::start(1).unwrap()));
    let store = Store::open(StoreOptions::new(DIR), disk, threads, slow.clone()).unwrap();
    let value = Bytes::from_static(b"v");
    std::thread::scope(|scope| {
        scope.spawn(|| store.put(&key(1), value.clone(), Durability::Memory).wait().unwrap());
        slow.begins.wait();
        assert_eq!(store.get(&key(1)).wait().unwrap(), Some(value.clone()));
        assert!(!store.is_observed(&key(1)) || slow.knows.load(Ordering::Relaxed));
    });
    assert!(store.is_observed(&key(1)));
}
