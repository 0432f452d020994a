//! Background sweeps that change a partition's records on this node only.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::ring::Partition;
use kvasir_storage::{Change, Interrupted, SweepEntry, Sweeper};

use super::error::LocalError;
use super::local::Replica;
use super::usage::key_range;

/// Maximum records and bytes per step. Limited because client reads wait for the same threads.
pub const SWEEP_STEP: (usize, usize) = (4_096, 4 << 20);
/// Pause after a step that the store interrupted before its first record.
pub const SWEEP_RETRY: Duration = Duration::from_millis(20);

/// Live bytes that a sweep may read unthrottled for each dead byte. Cleanup therefore speeds up
/// with the write rate, and garbage stays near a quarter of the data.
const LIVE_PER_DEAD: u64 = 3;

/// Returns the pause after reading these live and dead bytes, at `rate` bytes per second.
pub fn sweep_pause((live, dead): (u64, u64), rate: u64) -> Duration {
    let paced = live.saturating_sub(LIVE_PER_DEAD * dead);
    Duration::from_micros(paced.saturating_mul(1_000_000) / rate)
}

struct ChangeSweeper<F> {
    change: F,
    changed: u64,
    /// Bytes kept and bytes changed since the last pause.
    bytes: (u64, u64),
}

impl<F: Fn(&SweepEntry<'_>) -> Change + Send + 'static> Sweeper for ChangeSweeper<F> {
    fn visit(&mut self, entry: &SweepEntry<'_>) -> Result<(), Interrupted> {
        match (self.change)(entry) {
            Change::Keep => self.bytes.0 += entry.bytes(),
            change => {
                self.changed += u64::from(entry.replace(change)?);
                self.bytes.1 += entry.bytes();
            }
        }
        Ok(())
    }
}

impl Replica {
    /// Applies `change` to each record of a partition, or of one bucket in it, and returns the
    /// number of changed records. Unchanged records are read at `rate` bytes per second, or faster
    /// if many are changed.
    ///
    /// Changes lost in a crash and records that were being written are left for the next sweep.
    pub async fn sweep(
        &self,
        (partition, bucket): (Partition, Option<Bytes>),
        rate: u64,
        change: impl Fn(&SweepEntry<'_>) -> Change + Send + 'static,
    ) -> Result<u64, LocalError> {
        let (store, (mut from, end)) = (self.store(), key_range(partition));
        let mut sweeper = ChangeSweeper { change, changed: 0, bytes: (0, 0) };
        loop {
            // Take a snapshot per step, because a long-lived one pins compacted SSTables.
            let snapshot = match &bucket {
                Some(bucket) => store.snapshot().of_bucket(bucket.clone()),
                None => store.snapshot(),
            };
            let swept =
                store.sweep(snapshot, (from.clone(), end.clone()), SWEEP_STEP, sweeper).await?;
            sweeper = swept.sweeper;
            let Some(next) = swept.next else { return Ok(sweeper.changed) };
            let pause = match next.hash() == from.hash() {
                true => SWEEP_RETRY,
                false => sweep_pause(std::mem::take(&mut sweeper.bytes), rate),
            };
            tokio::time::sleep(pause).await;
            from = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_pauses_only_while_under_a_quarter_is_dead() {
        let pauses = [0, 500, 1_000].map(|dead| sweep_pause((3_000, dead), 1_000).as_millis());
        assert_eq!(pauses, [3_000, 1_500, 0]);
    }
}
