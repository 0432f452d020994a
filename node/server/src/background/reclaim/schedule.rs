//! Schedules the reclaim rounds (scans) of the partitions that this node leads. Between two rounds
//! it keeps each partition's *batch*: the dead records that the next round may erase.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{BatchReadiness, BlockReason, ReclaimBatch, SpentRows};
use kvasir_core::ring::Partition;
use tokio::time::{Instant, sleep};

use super::owners::{LedPartition, led_partitions};
use super::round::{BatchMemory, RoundRunner};
use crate::planted::{Bug, is_planted};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Rounds run concurrently so that one can read while another waits for the network.
const CONCURRENT_ROUNDS: usize = 2;
/// The memory limit for the keys that all batches exempt from erasure. Their keys to fold, and
/// their causal context rows to prune, may each use about the same amount again.
const MEMORY_BYTES: usize = 16 << 20;

#[derive(Default)]
struct PartitionState {
    batch: Option<ReclaimBatch>,
    not_before: Option<Instant>,
}

enum Step {
    /// Runs a round. Holds the generation from which the batch, if any, may be erased.
    Round(Option<u64>),
    Measure,
}

/// Runs until the node stops. `pause` is the minimum time between two rounds of a partition.
pub(super) async fn run(rounds: &RoundRunner<'_>, pause: Duration) {
    let mut partitions = BTreeMap::<Partition, PartitionState>::new();
    loop {
        let mut blockers = BTreeMap::new();
        let led = led_partitions(&rounds.views.load());
        partitions.retain(|partition, state| {
            let is_led = led.binary_search(partition).is_ok();
            if !is_led {
                state.set_batch(rounds, None);
            }
            is_led
        });
        for partition in &led {
            partitions.entry(*partition).or_default();
        }
        let (keys, started) = (MEMORY_BYTES / led.len().max(1), Instant::now());
        let row_bytes =
            Cell::new(partitions.values().map(PartitionState::row_bytes).sum::<usize>());
        // Decide lazily, because the rounds of earlier partitions may take a long time.
        let ready = partitions.iter_mut().filter_map(|(partition, state)| {
            let (led, step) = state.next_step(rounds, *partition, &mut blockers)?;
            Some((led, step, state))
        });
        let take_step = async |(led, step, state): (LedPartition, Step, &mut PartitionState)| {
            // One leaderboard can have more rows than a partition's share, so it may borrow.
            row_bytes.update(|bytes| bytes - state.row_bytes());
            let rows = (MEMORY_BYTES.saturating_sub(row_bytes.get()) / 4).max(keys / 4);
            state.take_step(rounds, &led, step, (pause, BatchMemory { keys, rows })).await;
            row_bytes.update(|bytes| bytes + state.row_bytes());
        };
        stream::iter(ready).for_each_concurrent(CONCURRENT_ROUNDS, take_step).await;
        rounds.metrics.set_blocked_by(blockers);
        sleep(POLL_INTERVAL.saturating_sub(started.elapsed())).await;
    }
}

impl PartitionState {
    /// Returns the step that is due, if any. Adds the members that block the batch to `blockers`.
    fn next_step(
        &mut self,
        rounds: &RoundRunner<'_>,
        partition: Partition,
        blockers: &mut BTreeMap<NodeId, BlockReason>,
    ) -> Option<(LedPartition, Step)> {
        let is_pause_over = self.not_before.is_none_or(|at| at <= Instant::now());
        if !is_pause_over && self.batch.is_none() {
            return None;
        }
        let (led, replica) =
            (LedPartition::new(rounds.views.load(), partition)?, &rounds.owners.replica);
        let now = (replica.generation().current(), led.epoch());
        let step = match self
            .batch
            .as_ref()
            .map(|batch| batch.readiness(now, &led.owners, &led.reports()))
        {
            None => Some(Step::Round(None)),
            Some(BatchReadiness::Invalid) => {
                rounds.metrics.aborted.fetch_add(1, Relaxed);
                self.set_batch(rounds, None);
                Some(Step::Round(None))
            }
            Some(_) if is_planted(Bug::EraseEarly) => Some(Step::Round(Some(0))),
            Some(BatchReadiness::Now(min_generation)) => {
                led.has_reached(min_generation).then_some(Step::Round(Some(min_generation)))
            }
            Some(BatchReadiness::Soon) => None,
            Some(BatchReadiness::Blocked(members)) => {
                // A wait for a generation is normal. The control thread reports a stalled one.
                blockers.extend(
                    members.into_iter().filter(|(_, reason)| *reason != BlockReason::Generation),
                );
                None
            }
        };
        let step = if led.can_reclaim() { step } else { Some(Step::Measure) };
        step.filter(|_| is_pause_over).map(|step| (led, step))
    }

    async fn take_step(
        &mut self,
        rounds: &RoundRunner<'_>,
        led: &LedPartition,
        step: Step,
        (pause, memory): (Duration, BatchMemory),
    ) {
        self.not_before = Some(Instant::now() + pause);
        let Step::Round(min_generation) = step else { return rounds.measure(led).await };
        match rounds
            .pace
            .track_round(rounds.run(led, self.batch.as_ref().zip(min_generation), memory))
            .await
        {
            Some(batch) => self.set_batch(rounds, Some(batch).filter(|batch| key_count(batch) > 0)),
            None => self.not_before = Some(Instant::now() + pause.min(RETRY_DELAY_MAX)),
        }
    }

    fn row_bytes(&self) -> usize {
        self.batch.iter().flat_map(ReclaimBatch::rows).map(SpentRows::bytes).sum()
    }

    fn set_batch(&mut self, rounds: &RoundRunner<'_>, batch: Option<ReclaimBatch>) {
        rounds.metrics.waiting.fetch_add(batch.as_ref().map_or(0, key_count), Relaxed);
        let before = std::mem::replace(&mut self.batch, batch);
        rounds.metrics.waiting.fetch_sub(before.as_ref().map_or(0, key_count), Relaxed);
    }
}

fn key_count(batch: &ReclaimBatch) -> u64 {
    batch.records() + (batch.rows().len() + batch.folds().len()) as u64
}
