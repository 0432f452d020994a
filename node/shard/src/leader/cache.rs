//! The leader's records, and the keys that it knows to be absent.
//!
//! A record that is not yet stored *pins* the batch with its last change, and is never evicted.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_journal::planted::{Bug, is_planted};

use super::trimming::Pins;
use crate::host::{Change, Key};

/// The memory of an entry, apart from its key and record.
pub(super) const ENTRY_BYTES: usize = 256;
/// One call visits at most this many entries that it cannot evict.
const SKIPS_MAX: usize = 4_096;

pub(super) struct Cached {
    /// Empty if the key is absent.
    pub record: Bytes,
    /// The batch with the key's last change, or 0 if it was loaded.
    pub batch: u64,
    pub is_unstored: bool,
    /// Whether it was read since eviction last passed it.
    is_used: bool,
}

#[derive(Default)]
pub(super) struct Cache {
    entries: HashMap<Key, Cached>,
    /// All keys, in the order in which eviction visits them.
    order: VecDeque<Key>,
    bytes: usize,
    unstored: usize,
}

impl Cache {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn unstored(&self) -> usize {
        self.unstored
    }

    pub fn peek(&self, key: &Key) -> Option<&Cached> {
        self.entries.get(key)
    }

    pub fn get(&mut self, key: &Key) -> Option<&Cached> {
        let entry = self.entries.get_mut(key)?;
        entry.is_used = true;
        Some(entry)
    }

    /// Forgets the pins, for a new ballot that inherits the unstored changes again.
    pub fn unpinned(mut self) -> Self {
        if std::mem::take(&mut self.unstored) > 0 {
            self.entries.values_mut().for_each(|entry| entry.is_unstored = false);
        }
        self
    }

    /// Adds a key that is not cached. Returns a copy of it that keeps no request in memory.
    fn insert(&mut self, key: &Key, entry: Cached) -> Key {
        let key = Key { name: Bytes::copy_from_slice(&key.name), ..*key };
        self.bytes += ENTRY_BYTES + key.name.len() + entry.record.len();
        self.order.push_back(key.clone());
        self.entries.insert(key.clone(), entry);
        key
    }

    pub fn add_loaded(&mut self, key: &Key, record: Bytes) {
        if !self.entries.contains_key(key) {
            self.insert(key, Cached { record, batch: 0, is_unstored: false, is_used: false });
        }
    }

    /// Applies a change in this batch, and returns its key.
    pub fn set(&mut self, change: &Change, batch: u64, pins: &mut Pins) -> Key {
        pins.add(batch);
        self.unstored += 1;
        let new = Cached { record: change.record.clone(), batch, is_unstored: true, is_used: true };
        let Some(entry) = self.entries.get_mut(&change.key) else {
            return self.insert(&change.key, new);
        };
        let old = std::mem::replace(entry, new);
        self.bytes = self.bytes + change.record.len() - old.record.len();
        if old.is_unstored {
            pins.remove(old.batch);
            self.unstored -= 1;
        }
        change.key.clone()
    }

    /// Whether this is the key's last change, and not known to be stored.
    pub fn is_unstored(&self, change: &Change) -> bool {
        self.peek(&change.key).is_some_and(|entry| entry.is_unstored && entry.is(change))
    }

    pub fn mark_stored(&mut self, change: &Change, pins: &mut Pins) {
        let entry = self.entries.get_mut(&change.key);
        if let Some(entry) = entry.filter(|entry| entry.is_unstored && entry.is(change)) {
            entry.is_unstored = false;
            pins.remove(entry.batch);
            self.unstored -= 1;
        }
    }

    /// Evicts stored records that were not used lately, unless a request waits with them.
    pub fn evict(&mut self, max_bytes: usize, is_wanted: impl Fn(&Key) -> bool) {
        let mut skips = SKIPS_MAX.min(2 * self.order.len());
        while self.bytes > max_bytes
            && skips > 0
            && let Some(key) = self.order.pop_front()
        {
            let entry = self.entries.get_mut(&key).expect("the order has only cached keys");
            let is_pinned = entry.is_unstored && !is_planted(Bug::EvictEarly);
            if std::mem::take(&mut entry.is_used) || is_pinned || is_wanted(&key) {
                self.order.push_back(key);
                skips -= 1;
            } else {
                self.bytes -= ENTRY_BYTES + key.name.len() + entry.record.len();
                self.entries.remove(&key);
            }
        }
    }
}

impl Cached {
    /// A change shares its record's memory with the cache, and keeps it from being reused.
    fn is(&self, change: &Change) -> bool {
        self.record.as_ptr() == change.record.as_ptr()
    }
}
