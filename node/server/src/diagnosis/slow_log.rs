//! The latest slow requests of a node, from both client ports.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvasir_admin_api::top::TimeSpent;
use tokio::time::Instant;

use super::waits::Waits;
use crate::config::SlowLogConfig;

const OUTLIERS_MAX: usize = 16;
const OUTLIER_LIFETIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct SlowLog {
    pub config: SlowLogConfig,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Newest first, each with its number.
    entries: VecDeque<(u64, SlowEntry)>,
    /// The slowest of the entries that were pushed out, which under load takes only a moment.
    outliers: Vec<SlowEntry>,
    total: u64,
}

#[derive(Clone, Debug)]
pub struct SlowEntry {
    /// `http` or `redis`.
    pub api: &'static str,
    pub command: &'static str,
    /// The number of other commands that ran with it, in a pipeline or transaction.
    pub others: usize,
    /// Empty if the request is not confined to one bucket.
    pub bucket: Vec<u8>,
    /// Its first key, or empty.
    pub key: Vec<u8>,
    pub client: String,
    /// As set by `CLIENT SETNAME`.
    pub client_name: Vec<u8>,
    pub began: Instant,
    pub duration: Duration,
    pub waits: Waits,
}

impl SlowEntry {
    pub fn time_spent(&self) -> TimeSpent {
        let Waits { queue_us, lease_us, disk_us, peer_us, slowest_peer, .. } = self.waits;
        let Waits { leader_us, load_us, commit_us, .. } = self.waits;
        let waits =
            [queue_us, lease_us, disk_us, peer_us, leader_us, load_us, commit_us].map(u128::from);
        let ms = |us: u128| us as f64 / 1_000.0;
        let [queue_ms, lease_ms, disk_ms, peer_ms, leader_ms, load_ms, commit_ms] = waits.map(ms);
        let other_ms = ms(self.duration.as_micros().saturating_sub(waits.iter().sum()));
        let peer = slowest_peer.map(|(_, node)| node);
        TimeSpent {
            queue_ms,
            lease_ms,
            disk_ms,
            peer_ms,
            leader_ms,
            load_ms,
            commit_ms,
            other_ms,
            peer,
        }
    }
}

impl Default for SlowLog {
    fn default() -> Self {
        Self::new(SlowLogConfig::default())
    }
}

impl SlowLog {
    pub fn new(config: SlowLogConfig) -> Self {
        Self { config, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_slow(&self, duration: Duration) -> bool {
        duration >= self.config.threshold.0
    }

    pub fn add(&self, mut entry: SlowEntry) {
        // A command with a longer key is invalid, but can still be slow.
        entry.key.truncate(kvasir_core::limits::KEY_MAX_BYTES);
        entry.key.shrink_to_fit();
        let (State { entries, outliers, total }, now) = (&mut *self.lock(), entry.began);
        if self.config.entries > 0 {
            entries.push_front((*total, entry));
        }
        *total += 1;
        if entries.len() > self.config.entries as usize
            && let Some((_, oldest)) = entries.pop_back()
        {
            let since = now.checked_sub(OUTLIER_LIFETIME);
            outliers.retain(|outlier| Some(outlier.began) >= since);
            outliers.insert(
                outliers.partition_point(|outlier| outlier.duration >= oldest.duration),
                oldest,
            );
            outliers.truncate(OUTLIERS_MAX);
        }
    }

    pub fn entries_and_outliers(&self) -> Vec<SlowEntry> {
        let State { entries, outliers, .. } = &*self.lock();
        entries.iter().map(|(_, entry)| entry).chain(outliers).cloned().collect()
    }

    /// Returns the entries with their numbers, newest first.
    pub fn entries(&self) -> Vec<(u64, SlowEntry)> {
        self.lock().entries.iter().cloned().collect()
    }

    /// The number of slow requests since the start.
    pub fn total(&self) -> u64 {
        self.lock().total
    }

    pub fn remove(&self, is_selected: impl Fn(&SlowEntry) -> bool) {
        let State { entries, outliers, .. } = &mut *self.lock();
        entries.retain(|(_, entry)| !is_selected(entry));
        outliers.retain(|entry| !is_selected(entry));
    }
}
