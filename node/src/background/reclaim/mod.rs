//! Reclaim: erases deleted and expired keys of the partitions that this node leads. The rule is in `kvasir_core::reclaim`, and
//! an owner's part in [`Holder`].
//!
//! One worker runs two loops. `scan` finds dead records and has all owners confirm them, in batches. These wait in the
//! `backlog` for three generations, until `erase` has the owners erase them. Replicas that differ are made equal on the way,
//! so reclaim does not depend on anti-entropy.
//!
//! While a member is down, the generation cannot advance, so dead records are only counted, and `expired` frees their values.

mod backlog;
mod erase;
mod expired;
mod owners;
mod scan;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;

use crate::peer::Peers;
use crate::planted::Planted;
use crate::replica::{Holder, Replica, Views};
use backlog::Backlog;
pub use backlog::ReclaimMetrics;
use erase::Eraser;
use expired::Freer;
use owners::Owners;
pub use scan::EmptyRound;
use scan::Scanner;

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
    /// From the start of one pass to that of the next.
    pub pause: Duration,
    /// Bytes per second that a pass reads, beside what it reclaims; 0 disables reclaim.
    pub rate: u64,
    /// A bug planted by a test.
    pub planted: Planted,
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
            planted,
        } = self;
        if rate == 0 {
            return;
        }
        let (owners, backlog) =
            (&Owners { replica, holder, peers }, &RefCell::new(Backlog::new(metrics.clone())));
        let (views, metrics) = (&*views, &*metrics);
        let scanner =
            Scanner { owners, views, backlog, metrics, empty_round, min_age, pause, rate };
        let eraser = Eraser { owners, views, backlog, metrics, planted };
        let freer = Freer { replica: &owners.replica, views, metrics, generation, pause, rate };
        join3(scanner.run(), eraser.run(), freer.run()).await;
    }
}
