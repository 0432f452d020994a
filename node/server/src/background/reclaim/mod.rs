//! Reclaim: erases deleted and expired (*dead*) keys. The safety rule is in `kvasir_core::reclaim`,
//! and the owner's side of the protocol in [`ReclaimOwner`].
//!
//! A partition's first live owner *leads* it. In each *round*, the leader has all owners scan the
//! partition and confirm a *batch* of dead records, which a later round erases. `schedule` picks
//! the partition for the next `round`, and `pace` limits how fast a round reads. Replicas that
//! differ are repaired along the way, so reclaim does not depend on anti-entropy. The same rounds
//! prune causal contexts, and `folding` sums up old increments.
//!
//! While a member is down, the generation cannot advance, so dead records are only measured, and
//! `expired` frees their values.

mod expired;
mod folding;
mod metrics;
mod owners;
mod pace;
mod round;
mod schedule;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;

use crate::peer::Peers;
use crate::replica::{ReclaimOwner, Replica, SharedView};
use expired::ExpiredValueFreer;
pub use metrics::ReclaimMetrics;
use owners::Owners;
use pace::ScanPacer;
pub use round::EmptyPaxosRound;
use round::RoundRunner;

/// The maximum number of generations between a batch's confirmation and its erasure.
const GENERATIONS_PER_ROUND: u32 = 4;

pub struct ReclaimTask {
    pub replica: Arc<Replica>,
    /// This node's side of the protocol as an owner.
    pub local_owner: Arc<ReclaimOwner>,
    pub views: Arc<SharedView>,
    pub peers: Rc<Peers>,
    pub metrics: Arc<ReclaimMetrics>,
    pub empty_round: EmptyPaxosRound,
    /// The minimum duration of a generation.
    pub generation: Duration,
    /// Tombstones younger than this are kept.
    pub min_age: Duration,
    /// The time between the starts of two rounds of a partition.
    pub pause: Duration,
    /// The scan rate in bytes per second while few records are dead; 0 disables reclaim.
    pub rate: u64,
}

impl ReclaimTask {
    pub async fn run(self) {
        let Self {
            replica,
            local_owner,
            views,
            peers,
            metrics,
            empty_round,
            generation,
            min_age,
            pause,
            rate,
        } = self;
        if rate == 0 {
            return;
        }
        let (owners, pace) = (&Owners { replica, local_owner, peers }, &ScanPacer::new(rate));
        let (replica, views, metrics) = (&*owners.replica, &*views, &*metrics);
        let rounds = RoundRunner { owners, views, metrics, pace, empty_round, min_age };
        let freer = ExpiredValueFreer { replica, views, metrics, generation, pause, rate };
        let period = pause.max(generation * GENERATIONS_PER_ROUND);
        let throttle = pace.throttle((replica, views, metrics), period);
        join3(schedule::run(&rounds, pause), throttle, freer.run()).await;
    }
}
