//! Read repair: sends the merged result of a read to the owners that lack part of it.
//!
//! At a quorum level the read waits until as many replicas hold the result as a write would need,
//! so that no later read returns less. A moving replica counts only once both its old and its new
//! owner hold the result. Fallback replicas are read but never repaired.

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{QuorumTally, ReadReplies};
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::full_disks;
use crate::coordinator::messages::catch_up::Outgoing;
use crate::coordinator::messages::fetch::digest;
use crate::coordinator::messages::inbox::Inbox;
use crate::coordinator::messages::replicate::WritePurpose;
use crate::coordinator::quorum::{Event, Quorum, Stop};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{Durability, InlineVec};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::placement::Nodes;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::peer::Refusal;
use crate::planted::is_anti_entropy_only;
use crate::replica::{KeyState, ReplicaSet};

/// The timeout of a repair that no client waits for.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// A read whose replicas differ.
pub(crate) struct DivergentRead {
    pub merged: KeyState,
    /// The records that were fetched.
    pub records: InlineVec<(NodeId, ReplicaSet)>,
    pub replies: ReadReplies<[u8; 16]>,
    pub tally: QuorumTally,
}

impl DivergentRead {
    /// Returns the version of a large collection that `node` has, or else the most likely one.
    fn version_at(&self, node: NodeId) -> &SiblingSet {
        let digest = |node| {
            self.replies.resolved().find(|(other, _)| *other == node).map(|(_, digest)| digest)
        };
        match self.records.iter().rfind(|(source, _)| digest(*source) == digest(node)) {
            Some((_, ReplicaSet::Decoded(state))) => &state.set,
            _ => &self.merged.set,
        }
    }
}

/// Replicas that agree need no repair, unless one is moving and its other owner may lack the
/// record.
pub(crate) fn is_needed(plan: &Plan, replies: &ReadReplies<[u8; 16]>) -> bool {
    let was_read = |node| replies.resolved().any(|(other, _)| other == node);
    !replies.agree() || plan.owners.iter().any(|owner| owner.moving && was_read(owner.node))
}

/// Repairs the stale owners. Returns the client's result, and how many replicas already held it.
pub(crate) async fn repair(
    worker: &Worker,
    plan: &Rc<Plan>,
    found: DivergentRead,
    options: &QuorumOptions,
) -> Result<(KeyState, u32), Stop> {
    let (replies, read) = (&found.replies, &found.tally);
    if !replies.agree() {
        Metrics::increment(&worker.metrics.divergent_reads);
    }
    let (set, merged) = (Rc::new(found.merged.set.clone()), digest(plan, &found.merged.set));
    let agreed = replies.resolved().filter(|(_, digest)| *digest == merged).count() as u32;
    if merged.is_none() || is_anti_entropy_only() {
        return Ok((found.merged, agreed));
    }
    // Owners that took no part in the read can take part in the repair.
    let was_read = |node: NodeId| replies.resolved().any(|(other, _)| other == node);
    let mut owners: Vec<_> = plan.owners.iter().collect();
    owners.sort_by_key(|owner| (!was_read(owner.node), owner.health, !owner.moving));
    let (candidates, now) =
        (owners.iter().map(|owner| owner.node).collect::<Nodes>(), Instant::now());
    let deadline = if read.is_quorum() { options.deadline } else { now + BACKGROUND_TIMEOUT };
    let (tally, strict) =
        (plan.write_tally(options.level)?, QuorumOptions { sloppy: false, deadline, ..*options });
    let mut quorum = Quorum::select(&worker.views, plan, tally, &strict, (candidates, now + SLOW));
    let inbox = Inbox::new(deadline);
    quorum.skip(owners.iter().filter(|owner| was_read(owner.node)).count());
    let send = |node, responder| {
        Metrics::increment(&worker.metrics.repairs);
        let delta = Outgoing::from_base(found.version_at(node), &set, Durability::Group);
        worker.replicate(plan, node, &delta, WritePurpose::ReadRepair, responder);
    };
    for (node, digest) in replies.resolved().filter(|(node, _)| plan.owner(*node).is_some()) {
        match digest == merged {
            true => _ = quorum.tally.ack(node)?,
            false => send(node, inbox.responder()),
        }
    }
    for (owner, node) in
        read.fallback_acks().filter_map(|node| Some((read.slot_owner(node)?, node)))
    {
        quorum.tally.add_fallback(owner, node)?;
        quorum.tally.ack(node)?;
    }
    while read.is_quorum() && !quorum.is_reached() {
        match quorum.next(&inbox).await {
            Ok(Event::Request(node)) => send(node, inbox.responder()),
            Ok(Event::Response(node, _)) => _ = quorum.tally.ack(node)?,
            Ok(_) => {}
            Err(Stop::Failed(
                RequestError::QuorumNotReached { .. } | RequestError::DiskFull { .. },
            )) if quorum.failures.nodes.iter().any(|(_, reason)| *reason == Refusal::DiskFull) => {
                let read = full_disks::read_without_repair(
                    worker,
                    plan,
                    Rc::unwrap_or_clone(set),
                    options.level,
                    deadline,
                );
                let (mut state, (set, agreed)) = (found.merged, read.await);
                state.set = set;
                return Ok((state, agreed));
            }
            Err(stop) => return Err(stop),
        }
    }
    Ok((found.merged, agreed))
}
