//! Per-key update locks, which queue work instead of blocking a thread. Updates of one key run
//! serially, in arrival order.
//!
//! An update of an idle key that can be served from memory runs immediately under the key's stripe
//! lock, without allocating. An update that must wait (for a read, for memory) holds a
//! [`KeyGuard`]. Later updates are queued, and the thread with the guard runs them. If a guard is
//! dropped unfinished (its job was discarded or panicked), its queue is dropped too, and those
//! tickets report "abandoned".

use crate::key::TableKey;
use crate::locks::lock;
use crate::stats::Counter;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

/// Far more stripes than threads, so that two keys rarely contend.
const STRIPES: usize = 512;

type Stripe<W> = Mutex<BTreeMap<TableKey, VecDeque<W>>>;

/// The queues of all busy keys.
pub(crate) struct KeyLocks<W> {
    stripes: Vec<Stripe<W>>,
    waiting: Counter,
    waiting_max: u64,
}

pub(crate) enum EnterResult<W> {
    /// The key was idle. Run the work, then get the next from the guard.
    Run(KeyGuard<W>, W),
    /// The thread that has the key's guard will run the work.
    Queued,
    /// Too much work is queued, so the work is returned.
    Refused(W),
}

/// The stripe lock of an idle key. No other work on the key runs while it is held.
pub(crate) struct StripeGuard<'a, W> {
    locks: &'a Arc<KeyLocks<W>>,
    stripe: MutexGuard<'a, BTreeMap<TableKey, VecDeque<W>>>,
}

impl<W> StripeGuard<'_, W> {
    /// Trades the stripe lock for the key's lock, because the work has to wait.
    pub(crate) fn into_key_guard(mut self, key: &TableKey) -> KeyGuard<W> {
        self.stripe.insert(key.clone(), VecDeque::new());
        KeyGuard { locks: self.locks.clone(), key: key.clone(), finished: false }
    }
}

/// The exclusive right to run a key's work.
pub(crate) struct KeyGuard<W> {
    locks: Arc<KeyLocks<W>>,
    key: TableKey,
    finished: bool,
}

impl<W> KeyLocks<W> {
    pub(crate) fn new(waiting_max: usize) -> Arc<Self> {
        let stripes = (0..STRIPES).map(|_| Mutex::new(BTreeMap::new())).collect();
        Arc::new(Self { stripes, waiting: Counter::default(), waiting_max: waiting_max as u64 })
    }

    fn stripe(&self, key: &TableKey) -> &Stripe<W> {
        &self.stripes[(key.hash() % STRIPES as u64) as usize]
    }

    /// Locks the key's stripe if the key is idle. Do not hold the guard while waiting for anything.
    pub(crate) fn try_lock_idle<'a>(
        self: &'a Arc<Self>,
        key: &TableKey,
    ) -> Option<StripeGuard<'a, W>> {
        let stripe = lock(self.stripe(key));
        let idle = stripe.is_empty() || !stripe.contains_key(key);
        idle.then_some(StripeGuard { locks: self, stripe })
    }

    pub(crate) fn enter(self: &Arc<Self>, key: &TableKey, work: W) -> EnterResult<W> {
        let mut stripe = lock(self.stripe(key));
        match stripe.get_mut(key) {
            Some(_) if self.waiting.get() >= self.waiting_max => EnterResult::Refused(work),
            Some(queue) => {
                self.waiting.add(1);
                queue.push_back(work);
                EnterResult::Queued
            }
            None => {
                stripe.insert(key.clone(), VecDeque::new());
                let guard = KeyGuard { locks: self.clone(), key: key.clone(), finished: false };
                EnterResult::Run(guard, work)
            }
        }
    }

    pub(crate) fn waiting(&self) -> u64 {
        self.waiting.get()
    }
}

impl<W> KeyGuard<W> {
    pub(crate) fn key(&self) -> &TableKey {
        &self.key
    }

    /// Returns the key's next queued work, or releases the lock if there is none.
    pub(crate) fn next(&mut self) -> Option<W> {
        let mut stripe = lock(self.locks.stripe(&self.key));
        if let Some(work) = stripe.get_mut(&self.key).and_then(VecDeque::pop_front) {
            self.locks.waiting.sub(1);
            return Some(work);
        }
        stripe.remove(&self.key);
        self.finished = true;
        None
    }
}

impl<W> Drop for KeyGuard<W> {
    fn drop(&mut self) {
        if !self.finished {
            let queue = lock(self.locks.stripe(&self.key)).remove(&self.key).unwrap_or_default();
            self.locks.waiting.sub(queue.len() as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> TableKey {
        TableKey::new(number, b"b", b"k")
    }

    #[test]
    fn key_lock_queues_only_work_for_the_same_key() {
        let locks = KeyLocks::new(2);
        let EnterResult::Run(mut guard, 1) = locks.enter(&key(1), 1) else { panic!("idle") };
        assert!(matches!(locks.enter(&key(1), 2), EnterResult::Queued));
        assert!(
            matches!(locks.enter(&key(513), 3), EnterResult::Run(_, 3)),
            "same stripe, other key"
        );
        assert!(
            locks.try_lock_idle(&key(1)).is_none() && locks.try_lock_idle(&key(1025)).is_some()
        );
        assert!(matches!(locks.enter(&key(1), 4), EnterResult::Queued));
        assert!(matches!(locks.enter(&key(1), 5), EnterResult::Refused(5)));
        assert_eq!(
            (locks.waiting(), guard.next(), guard.next(), guard.next()),
            (2, Some(2), Some(4), None)
        );
        assert!(matches!(locks.enter(&key(1), 6), EnterResult::Run(..)));
    }

    #[test]
    fn stripe_guard_converts_to_key_guard() {
        let locks = KeyLocks::new(2);
        let mut guard = locks.try_lock_idle(&key(1)).unwrap().into_key_guard(&key(1));
        assert!(
            locks.try_lock_idle(&key(1)).is_none()
                && matches!(locks.enter(&key(1), 2), EnterResult::Queued)
        );
        assert_eq!((guard.next(), guard.next()), (Some(2), None));
        assert!(locks.try_lock_idle(&key(1)).is_some());
    }

    #[test]
    fn dropped_key_guard_drops_its_queue() {
        let locks = KeyLocks::new(9);
        let work = Arc::new(());
        let EnterResult::Run(guard, _) = locks.enter(&key(1), work.clone()) else { panic!("idle") };
        locks.enter(&key(1), work.clone());
        drop(guard);
        assert_eq!((locks.waiting(), Arc::strong_count(&work)), (0, 1));
        assert!(matches!(locks.enter(&key(1), work), EnterResult::Run(..)));
    }
}
