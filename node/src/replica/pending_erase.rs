//! Records pending erasure: hidden from the moment all owners agree to erase them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvasir_core::reclaim::Goes;
use kvasir_storage::TableKey;
use tokio::time::Instant;

/// Sets that are left alone at most at a time.
const LEAVING_MAX: usize = 65_536;
/// An agreement that nobody acts on is forgotten after this long.
const LEAVING_FOR: Duration = Duration::from_secs(60);
/// What all owners agreed to erase, and until when that is remembered.
#[derive(Debug, Default)]
pub struct Leaving {
    sets: Mutex<Agreed>,
    count: AtomicUsize,
}

type Agreed = BTreeMap<TableKey, (Goes, Instant)>;

impl Leaving {
    fn sets(&self) -> MutexGuard<'_, Agreed> {
        self.sets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this set is shown to nobody any more; the digest is made only if the key is known.
    pub fn has(&self, key: &TableKey, digest: impl FnOnce() -> [u8; 16]) -> bool {
        if self.count.load(Ordering::Acquire) == 0 {
            return false;
        }
        self.sets().get(key).is_some_and(|(of, until)| match of {
            Goes::Set(of) => *until > Instant::now() && *of == digest(),
            Goes::Rows(_) => false,
        })
    }

    /// Whether anything under this key may have been agreed on.
    pub fn names(&self, key: &TableKey) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.sets().contains_key(key)
    }

    /// Whether exactly this was agreed on.
    pub fn agreed(&self, key: &TableKey, goes: &Goes) -> bool {
        let sets = self.sets();
        sets.get(key).is_some_and(|(of, until)| *until > Instant::now() && of == goes)
    }

    pub fn add(&self, key: TableKey, goes: Goes) -> bool {
        let mut sets = self.sets();
        let now = Instant::now();
        if sets.len() >= LEAVING_MAX {
            sets.retain(|_, (_, until)| *until > now);
        }
        let room = sets.len() < LEAVING_MAX || sets.contains_key(&key);
        if room {
            sets.insert(key, (goes, now + LEAVING_FOR));
        }
        self.count.store(sets.len(), Ordering::Release);
        room
    }

    pub fn remove(&self, key: &TableKey) {
        let mut sets = self.sets();
        sets.remove(key);
        self.count.store(sets.len(), Ordering::Release);
    }
}
