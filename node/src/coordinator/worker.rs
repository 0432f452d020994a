//! What the requests of one worker work with, and what each of them does with it: judges by which version of the
//! entry a copy is worked on, waits for a newer document, calls another node.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::error::RequestError;
use super::hedge::{Learned, Metrics};
use super::plan::Plan;
use super::turn::Turn;
use crate::peer::{Answer, CallError, Peers, Refusal, Reply, Request};
use crate::planted::{Bug, Planted};
use crate::replica::{Pass, Replica, StandIns, Views};

/// Before a node that is behind is asked again.
pub(super) const AGAIN: Duration = Duration::from_millis(20);

/// The coordinator of one worker thread.
#[derive(Clone)]
pub struct Coordinate {
    /// The local side.
    pub replica: Arc<Replica>,
    /// Document and member list.
    pub views: Arc<Views>,
    /// What is kept for others.
    pub standins: Arc<StandIns>,
    /// This worker's connections.
    pub peers: Rc<Peers>,
    /// How fast the others are.
    pub learned: Rc<Learned>,
    /// Has the document of an epoch fetched from a node that showed to know it; returns at once.
    pub fetch: Rc<dyn Fn(NodeId, u64)>,
    /// What waits for others of the same turn.
    pub turn: Rc<Turn>,
    /// A mistake made on purpose; none but in tests.
    pub planted: Planted,
}

impl Coordinate {
    /// Leaves a hint for an owner to which a write did not get through.
    pub(super) fn missed(&self, plan: &Plan, node: NodeId, why: &Refusal) {
        // An owner with a full disk comes back to it once it has room.
        let missed = !why.is_considered() || *why == Refusal::DiskFull;
        if missed && plan.owns() && !self.planted.leaves_it_to_trees() {
            self.standins.hint(node, &plan.table_key);
        }
    }

    /// Counts a frame that takes a write to another data center.
    pub(super) fn count_crossing(&self, plan: &Plan, node: NodeId) {
        if plan.is_far(node) && plan.view.reachable(node).is_some() {
            Metrics::count(&self.learned.figures.crossings);
        }
    }

    /// Leave to work on this node's own copy under the version that was planned with.
    ///
    /// # Errors
    /// [`Refusal::StaleEntry`].
    pub(super) fn enter(&self, plan: &Plan) -> Result<Pass, Refusal> {
        let route = plan.route;
        let entered = self.views.enter(route.partition, route.version, route.entry_hash);
        entered.map_err(|other| Refusal::stale(other.epoch))
    }

    /// The epoch of the document in force here, if by it the entry is another than that of the plan.
    pub(super) fn overtaken(&self, plan: &Plan) -> Option<u64> {
        let route = plan.route;
        self.views.overtook(route.partition, route.version, route.entry_hash)
    }

    /// The plan once the document of an epoch is known here: for a request that met a newer version.
    ///
    /// # Errors
    /// As [`Plan::new`]; or the document did not come in time.
    pub(super) async fn newer(
        &self,
        plan: &Plan,
        epoch: u64,
        until: Instant,
    ) -> Result<Rc<Plan>, RequestError> {
        self.hears_of(epoch, until).await?;
        Ok(Rc::new(plan.anew(self.views.load())?))
    }

    /// Waits for the document of an epoch that somebody refused by.
    ///
    /// # Errors
    /// It did not come in time.
    pub(super) async fn hears_of(&self, epoch: u64, until: Instant) -> Result<(), RequestError> {
        // The refusal is news to this node, and whoever sent it was asked for the document at once.
        if !self.views.reach(epoch, until).await {
            let reason = "a newer cluster document did not arrive in time".to_string();
            return Err(RequestError::NotServing { reason });
        }
        Ok(())
    }

    /// One call to another node. One that has not heard of the newest
    /// document yet, though it waited for it a little, is asked again: it applied nothing, and in a partition
    /// that moves nobody may be left to be counted in its place. One that knows a newer document is asked for
    /// it.
    pub(super) async fn call(
        &self,
        plan: &Plan,
        node: NodeId,
        request: Request,
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let Some(address) = plan.view.reachable(node) else {
            return Err(Refusal::NotServing("the node is down".to_string()));
        };
        let head = (Some(plan.route), plan.stamp);
        let answer = loop {
            let asked = self.peers.call_stamped(node, address, head, &request, deadline).await;
            let known = plan.view.epoch();
            let behind = |answer: &Answer| match answer.reply {
                Reply::Refused(Refusal::BehindSender { .. }) => true,
                Reply::Refused(Refusal::StaleEntry { epoch, .. }) => epoch < known,
                _ => false,
            };
            if !asked.as_ref().is_ok_and(behind) || Instant::now() + AGAIN >= deadline {
                break asked;
            }
            tokio::time::sleep(AGAIN).await;
        };
        self.told(node, answer)
    }

    /// What a node answered. One that refused since it knows a newer document is asked for that.
    pub(super) fn told(
        &self,
        node: NodeId,
        answer: Result<Answer, CallError>,
    ) -> Result<Reply, Refusal> {
        match answer.map(|answer| self.in_time(answer)) {
            Ok(Reply::Refused(why)) => {
                tracing::debug!(%node, %why, "refused");
                if let Refusal::StaleEntry { epoch, .. } | Refusal::NotOwner { epoch } = &why
                    && *epoch > self.views.load().epoch()
                {
                    (self.fetch)(node, *epoch);
                }
                Err(why)
            }
            Ok(reply) => Ok(reply),
            Err(error) if error.not_applied() => Err(Refusal::NotServing(error.to_string())),
            Err(error) => Err(Refusal::Unknown(error.to_string())),
        }
    }

    /// The reply, unless it carries what was read too long ago.
    fn in_time(&self, Answer { reply, generation }: Answer) -> Reply {
        let own = self.replica.generation();
        let carries = matches!(reply, Reply::Set(_) | Reply::Digest(_) | Reply::Digests(_));
        match carries && !own.takes(generation) && !self.planted.is(Bug::TakeLate) {
            true => Reply::Refused(Refusal::OldGeneration { generation: own.now() }),
            false => reply,
        }
    }
}
