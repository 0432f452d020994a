//! The keys that this node's clients requested most in the last minute.
//!
//! Workers sample requests at random intervals, since a fixed one could fall in step with a client's
//! loop. Samples are counted by the Misra-Gries algorithm, which misses at most a share of
//! 1/`COUNTERS` of all samples for each key.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

/// The mean number of requests per sample.
const SAMPLE_EVERY: u64 = 32;
const COUNTERS: usize = 256;
const SLOT: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(60);
/// A key with fewer samples is there by chance.
const SAMPLES_MIN: u64 = 3;

/// A key and its bucket, in the order that compares faster.
type Name = (Vec<u8>, Vec<u8>);

/// Shared by the workers of a node.
#[derive(Default)]
pub struct HotKeys(Mutex<VecDeque<Slot>>);

struct Slot {
    began: Instant,
    samples: u64,
    counts: BTreeMap<Name, u64>,
}

pub struct KeyCount {
    pub bucket: Vec<u8>,
    pub key: Vec<u8>,
    pub requests: u64,
}

impl HotKeys {
    fn recent(&self, now: Instant) -> MutexGuard<'_, VecDeque<Slot>> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while slots.back().is_some_and(|slot| now - slot.began >= WINDOW) {
            slots.pop_back();
        }
        slots
    }

    fn add(&self, name: Name, samples: u64, now: Instant) {
        let mut slots = self.recent(now);
        if slots.front().is_none_or(|slot| now - slot.began >= SLOT) {
            slots.push_front(Slot { began: now, samples: 0, counts: BTreeMap::new() });
        }
        let slot = &mut slots[0];
        slot.samples += samples;
        *slot.counts.entry(name).or_default() += samples;
        if slot.counts.len() > COUNTERS {
            let least = slot.counts.values().copied().min().unwrap_or(0);
            let counts = std::mem::take(&mut slot.counts).into_iter();
            let frequent = counts.filter(|(_, count)| *count > least);
            slot.counts = frequent.map(|(name, count)| (name, count - least)).collect();
        }
    }

    /// Estimates the number of all requests, and those of the frequent keys.
    pub fn estimate(&self) -> (u64, Vec<KeyCount>) {
        let (slots, mut counts) = (self.recent(Instant::now()), BTreeMap::<_, u64>::new());
        for (name, count) in slots.iter().flat_map(|slot| &slot.counts) {
            *counts.entry(name).or_default() += count;
        }
        let frequent = counts.into_iter().filter(|(_, count)| *count >= SAMPLES_MIN);
        let keys = frequent.map(|((key, bucket), count)| KeyCount {
            bucket: bucket.clone(),
            key: key.clone(),
            requests: count * SAMPLE_EVERY,
        });
        (slots.iter().map(|slot| slot.samples * SAMPLE_EVERY).sum(), keys.collect())
    }
}

/// One worker's source of samples.
pub struct KeySampler {
    hot_keys: Arc<HotKeys>,
    /// The number of requests before the next sample.
    skip: Cell<i64>,
    rng: RefCell<SmallRng>,
}

impl KeySampler {
    pub fn new(hot_keys: Arc<HotKeys>, seed: u64) -> Self {
        let rng = RefCell::new(SmallRng::seed_from_u64(seed));
        Self { hot_keys, skip: Cell::new(SAMPLE_EVERY as i64 / 2), rng }
    }

    #[inline]
    pub fn count(&self, bucket: &[u8], key: &[u8], requests: usize) {
        self.skip.update(|skip| skip - requests as i64);
        if self.skip.get() < 0 {
            self.sample(bucket, key);
        }
    }

    #[cold]
    fn sample(&self, bucket: &[u8], key: &[u8]) {
        let mut samples = 0;
        while self.skip.get() < 0 {
            let interval = 1 + self.rng.borrow_mut().next_u64() % (2 * SAMPLE_EVERY - 1);
            self.skip.update(|skip| skip + interval as i64);
            samples += 1;
        }
        self.hot_keys.add((key.to_vec(), bucket.to_vec()), samples, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_periodic_key_is_found_in_bounded_memory_and_then_forgotten() {
        let hot_keys = Arc::new(HotKeys::default());
        let sampler = KeySampler::new(hot_keys.clone(), 1);
        for number in 0..640_000_u64 {
            let key = if number % SAMPLE_EVERY == 7 { 0 } else { number };
            sampler.count(b"bucket", &key.to_be_bytes(), 1);
        }
        let (total, keys) = hot_keys.estimate();
        assert!(total.abs_diff(640_000) < 10_000, "{total}");
        assert_eq!(Vec::from_iter(keys.iter().map(|one| &one.key)), [&[0; 8]]);
        assert!((15_000..22_000).contains(&keys[0].requests), "{}", keys[0].requests);
        assert!(hot_keys.recent(Instant::now())[0].counts.len() <= COUNTERS);
        tokio::time::advance(WINDOW).await;
        assert!(matches!(hot_keys.estimate(), (0, keys) if keys.is_empty()));
    }
}
