//! Values that the concurrent operations on one key share, and that end with the last of them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

pub(super) struct SharedSlots<K, T>(Mutex<BTreeMap<K, Weak<T>>>);

impl<K, T> Default for SharedSlots<K, T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, T: Default> SharedSlots<K, T> {
    pub fn get(&self, key: K) -> Arc<T> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.len().is_power_of_two() {
            slots.retain(|_, slot| slot.strong_count() > 0);
        }
        let slot = slots.entry(key).or_default();
        let value = slot.upgrade().unwrap_or_default();
        *slot = Arc::downgrade(&value);
        value
    }
}
