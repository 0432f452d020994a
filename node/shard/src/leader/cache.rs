//! The leader's records, and the keys that it knows to be absent.
//!
//! A record that is not yet stored *pins* a batch, and is never evicted. That batch has its last
//! whole form, or else the first splice that its owners lack.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_journal::planted::{Bug, is_planted};

use super::storing::Slot;
use super::trimming::Pins;
use crate::host::{Change, Key};

/// The memory of an entry, apart from its key and record.
pub(super) const ENTRY_BYTES: usize = 256;
/// One call visits at most this many entries that it cannot evict.
const SKIPS_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Cached {
    /// Empty if the key is absent.
    pub record: Bytes,
    /// The batch with the key's last change, or 0 if it was loaded.
    pub batch: u64,
    /// The batch that it pins, unless it is stored.
    pub pin: Option<u64>,
    /// Where its last change waits for its commit.
    slot: Slot,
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
    unstored_page_bytes: usize,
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

    pub fn unstored_page_bytes(&self) -> usize {
        self.unstored_page_bytes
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
            self.entries.values_mut().for_each(|entry| entry.pin = None);
        }
        self.unstored_page_bytes = 0;
        self
    }

    /// Returns a key's entry, which it adds as absent if necessary.
    fn entry<'a>(
        entries: &'a mut HashMap<Key, Cached>,
        (order, bytes): (&mut VecDeque<Key>, &mut usize),
        key: &mut Key,
    ) -> &'a mut Cached {
        if !entries.contains_key(key) {
            // A copy keeps no request in memory.
            key.name = Bytes::copy_from_slice(&key.name);
            *bytes += ENTRY_BYTES + key.name.len();
            order.push_back(key.clone());
            entries.insert(key.clone(), Cached::default());
        }
        entries.get_mut(key).expect("it is there")
    }

    pub fn add_loaded(&mut self, key: &Key, record: Bytes) {
        if !self.entries.contains_key(key) {
            self.bytes += record.len();
            let counts = (&mut self.order, &mut self.bytes);
            Self::entry(&mut self.entries, counts, &mut key.clone()).record = record;
        }
    }

    /// Applies a change that this batch has, whole or as a splice. Returns it, with its slot.
    pub fn set(
        &mut self,
        mut change: Change,
        (batch, is_spliced): (u64, bool),
        pins: &mut Pins,
    ) -> (Change, &mut Slot) {
        let entry =
            Self::entry(&mut self.entries, (&mut self.order, &mut self.bytes), &mut change.key);
        let kept = entry.pin.filter(|_| is_spliced && !is_planted(Bug::TrimSplices));
        let (old_bytes, was_unstored) = (entry.record.len(), entry.pin.is_some());
        entry.move_pin(kept.or(Some(batch)), pins);
        (entry.record, entry.batch, entry.is_used) = (change.record.clone(), batch, true);
        self.bytes = self.bytes + entry.record.len() - old_bytes;
        self.unstored += usize::from(!was_unstored);
        if change.key.is_page() {
            self.unstored_page_bytes += entry.record.len();
            self.unstored_page_bytes -= if was_unstored { old_bytes } else { 0 };
        }
        (change, &mut entry.slot)
    }

    /// Whether this is the key's last change, and not known to be stored.
    pub fn is_unstored(&self, change: &Change) -> bool {
        self.peek(&change.key).is_some_and(|entry| entry.pin.is_some() && entry.is(change))
    }

    /// Notes that the owners have a record with all its changes up to a batch.
    pub fn mark_stored(&mut self, change: &Change, through: u64, pins: &mut Pins) {
        let Some(entry) = self.entries.get_mut(&change.key) else { return };
        let Some(pin) = entry.pin else { return };
        if !entry.is(change) {
            return entry.move_pin(Some(pin.max(entry.batch.min(through + 1))), pins);
        }
        entry.move_pin(None, pins);
        self.unstored -= 1;
        self.unstored_page_bytes -= if change.key.is_page() { entry.record.len() } else { 0 };
    }

    /// Evicts stored records that were not used lately, unless a request waits with them.
    pub fn evict(&mut self, max_bytes: usize, is_wanted: impl Fn(&Key) -> bool) {
        let mut skips = SKIPS_MAX.min(2 * self.order.len());
        while self.bytes > max_bytes
            && skips > 0
            && let Some(key) = self.order.pop_front()
        {
            let entry = self.entries.get_mut(&key).expect("the order has only cached keys");
            let is_pinned = entry.pin.is_some() && !is_planted(Bug::EvictEarly);
            if std::mem::take(&mut entry.is_used)
                || is_pinned
                || (is_wanted(&key) && !is_planted(Bug::EvictWanted))
            {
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
    fn move_pin(&mut self, pin: Option<u64>, pins: &mut Pins) {
        pin.into_iter().for_each(|batch| pins.add(batch));
        std::mem::replace(&mut self.pin, pin).into_iter().for_each(|old| pins.remove(old));
    }

    /// A change shares its record's memory with the cache, and keeps it from being reused.
    fn is(&self, change: &Change) -> bool {
        self.record.as_ptr() == change.record.as_ptr()
    }
}
