//! Remembers for a second the keys on which something was noticed.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

const SLOTS: usize = 256;
const MEMORY: Duration = Duration::from_secs(1);

type Slots = [Option<(u64, Instant)>; SLOTS];

/// A direct-mapped table of key hashes. Forgetting a key early must cost no more than time.
pub struct RecentKeys(Mutex<Box<Slots>>);

impl Default for RecentKeys {
    fn default() -> Self {
        Self(Mutex::new(Box::new([None; SLOTS])))
    }
}

impl RecentKeys {
    fn lock(&self) -> MutexGuard<'_, Box<Slots>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn insert(&self, hash: u64) {
        self.lock()[hash as usize % SLOTS] = Some((hash, Instant::now()));
    }

    pub fn contains(&self, hash: u64) -> bool {
        let slot = self.lock()[hash as usize % SLOTS];
        slot.is_some_and(|(key, at)| key == hash && at.elapsed() < MEMORY)
    }
}
