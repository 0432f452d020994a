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
use crate::coordinator::messages::inbox::Inbox;
use crate::coordinator::messages::replicate::WritePurpose;
use crate::coordinator::quorum::{Event, Quorum, Stop};
use crate::coordinator::request::Durability;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::placement::Nodes;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::peer::{Delta, Refusal};
use crate::planted::is_anti_entropy_only;

/// The timeout of a repair that no client waits for.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(2);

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
    set: SiblingSet,
    (replies, read): (&ReadReplies<[u8; 16]>, &QuorumTally),
    options: &QuorumOptions,
) -> Result<(SiblingSet, u32), Stop> {
    if !replies.agree() {
        Metrics::increment(&worker.metrics.divergent_reads);
    }
    let delta = Delta { set: set.encode().into(), durability: Durability::Group };
    let merged = plan.formed.digest(&delta.set);
    let agreed = replies.resolved().filter(|(_, digest)| *digest == merged).count() as u32;
    if merged.is_none() || is_anti_entropy_only() {
        return Ok((set, agreed));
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
                return Ok(full_disks::read_without_repair(
                    worker,
                    plan,
                    set,
                    options.level,
                    deadline,
                )
                .await);
            }
            Err(stop) => return Err(stop),
        }
    }
    Ok((set, agreed))
}
