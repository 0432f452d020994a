//! Decides when each partition that this node leads has its next round, and keeps the batches that
//! wait in between.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{Batch, Due, Hold};
use kvasir_core::ring::Partition;
use tokio::time::{Instant, sleep};

use super::owners::{LedPartition, led};
use super::round::Rounds;
use crate::planted::Bug;

/// Between two checks which partitions are ready.
const TICK: Duration = Duration::from_secs(1);
/// After a round that failed.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Rounds that run at once, so that one waits for the network while another reads.
const ROUNDS_AT_ONCE: usize = 2;
/// For the exceptions of all batches, and as much again for their rows.
const MEMORY_BYTES: usize = 16 << 20;

/// A partition between two rounds.
#[derive(Default)]
struct Waiting {
    batch: Option<Batch>,
    not_before: Option<Instant>,
}

/// What a partition is ready for.
enum Step {
    /// With the generation from which its batch may be erased, if it has one.
    Round(Option<u64>),
    Measure,
}

/// Runs until the node stops. `pause` is the least time from one round of a partition to the next.
pub(super) async fn run(rounds: &Rounds<'_>, pause: Duration) {
    let mut partitions = BTreeMap::<Partition, Waiting>::new();
    loop {
        let mut held = BTreeMap::new();
        let led = led(&rounds.views.load());
        partitions.retain(|partition, waiting| {
            let is_led = led.binary_search(partition).is_ok();
            if !is_led {
                waiting.set(rounds, None);
            }
            is_led
        });
        for partition in &led {
            partitions.entry(*partition).or_default();
        }
        let (memory, began) = (MEMORY_BYTES / led.len().max(1), Instant::now());
        // Each partition is judged when its turn comes, since the others may take long.
        let ready = partitions.iter_mut().filter_map(|(partition, waiting)| {
            let (led, step) = waiting.next_step(rounds, *partition, &mut held)?;
            Some((led, step, waiting))
        });
        let take = async |(led, step, waiting): (LedPartition, Step, &mut Waiting)| {
            waiting.take_step(rounds, &led, step, (pause, memory)).await;
        };
        stream::iter(ready).for_each_concurrent(ROUNDS_AT_ONCE, take).await;
        rounds.metrics.set_held_up_by(held);
        sleep(TICK.saturating_sub(began.elapsed())).await;
    }
}

impl Waiting {
    /// Members that block the batch are added to `held`.
    fn next_step(
        &mut self,
        rounds: &Rounds<'_>,
        partition: Partition,
        held: &mut BTreeMap<NodeId, Hold>,
    ) -> Option<(LedPartition, Step)> {
        let is_rested = self.not_before.is_none_or(|at| at <= Instant::now());
        if !is_rested && self.batch.is_none() {
            return None;
        }
        let (led, replica) =
            (LedPartition::of(rounds.views.load(), partition)?, &rounds.owners.replica);
        let now = (replica.generation().now(), led.epoch());
        let step =
            match self.batch.as_ref().map(|batch| batch.due(now, &led.owners, &led.reports())) {
                None => Some(Step::Round(None)),
                Some(Due::Void) => {
                    rounds.metrics.void.fetch_add(1, Relaxed);
                    self.set(rounds, None);
                    Some(Step::Round(None))
                }
                Some(_) if replica.planted().is(Bug::EraseEarly) => Some(Step::Round(Some(0))),
                Some(Due::Now(from)) => led.has_reached(from).then_some(Step::Round(Some(from))),
                Some(Due::Soon) => None,
                Some(Due::Held(members)) => {
                    // Waiting for generations is normal. The control thread reports a member that stalls them.
                    held.extend(members.into_iter().filter(|(_, why)| *why != Hold::Generation));
                    None
                }
            };
        let step = if led.is_settled() { step } else { Some(Step::Measure) };
        step.filter(|_| is_rested).map(|step| (led, step))
    }

    async fn take_step(
        &mut self,
        rounds: &Rounds<'_>,
        led: &LedPartition,
        step: Step,
        (pause, memory): (Duration, usize),
    ) {
        self.not_before = Some(Instant::now() + pause);
        let Step::Round(from) = step else { return rounds.measure(led).await };
        match rounds.pace.work(rounds.run(led, self.batch.as_ref().zip(from), memory)).await {
            Some(batch) => self.set(rounds, Some(batch).filter(|batch| keys(batch) > 0)),
            None => self.not_before = Some(Instant::now() + pause.min(RETRY_MAX)),
        }
    }

    fn set(&mut self, rounds: &Rounds<'_>, batch: Option<Batch>) {
        rounds.metrics.waiting.fetch_add(batch.as_ref().map_or(0, keys), Relaxed);
        let before = std::mem::replace(&mut self.batch, batch);
        rounds.metrics.waiting.fetch_sub(before.as_ref().map_or(0, keys), Relaxed);
    }
}

fn keys(batch: &Batch) -> u64 {
    batch.records() + batch.rows().len() as u64
}
