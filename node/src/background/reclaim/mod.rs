//! Reclaim: erases deleted and expired keys of the partitions that this node leads. The rule is in `kvasir_core::reclaim`, and
//! an owner's part in [`Holder`].
//!
//! `schedule` decides which partition has a `round` next, and `pace` how fast that reads. Replicas that differ are made equal
//! on the way, so reclaim does not depend on anti-entropy.
//!
//! While a member is down, the generation cannot advance, so dead records are only measured, and `expired` frees their values.

mod expired;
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
use crate::replica::{Holder, Replica, Views};
use expired::Freer;
pub use metrics::ReclaimMetrics;
use owners::Owners;
use pace::Pace;
pub use round::EmptyRound;
use round::Rounds;

/// Generations from a batch's confirmation to its erasure, at most.
const GENERATIONS_PER_ROUND: u32 = 4;

/// The task and what it works with.
pub struct Reclaiming {
    /// The local replica.
    pub replica: Arc<Replica>,
    /// This node as one of the owners.
    pub holder: Arc<Holder>,
    /// Cluster document and member list.
    pub views: Arc<Views>,
    /// Connections of the worker that runs this.
    pub peers: Rc<Peers>,
    pub metrics: Arc<ReclaimMetrics>,
    pub empty_round: EmptyRound,
    /// The least that a generation lasts.
    pub generation: Duration,
    /// Tombstones younger than this stay.
    pub min_age: Duration,
    /// From the start of one round of a partition to that of the next.
    pub pause: Duration,
    /// Bytes per second that scans read while little is dead; 0 disables reclaim.
    pub rate: u64,
}

impl Reclaiming {
    /// Runs until the node stops.
    pub async fn run(self) {
        let Self {
            replica,
            holder,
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
        let (owners, pace) = (&Owners { replica, holder, peers }, &Pace::new(rate));
        let (replica, views, metrics) = (&*owners.replica, &*views, &*metrics);
        let rounds = Rounds { owners, views, metrics, pace, empty_round, min_age };
        let freer = Freer { replica, views, metrics, generation, pause, rate };
        let period = pause.max(generation * GENERATIONS_PER_ROUND);
        let throttle = pace.throttle((replica, views, metrics), period);
        join3(schedule::run(&rounds, pause), throttle, freer.run()).await;
    }
}
