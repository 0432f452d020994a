//! Read repair: sends the merged result of a read to the owners that lack part of it.
//!
//! At a quorum level the read waits until as many replicas hold the result as a write would need, including both owners of a
//! moving one, so that no later read returns less. Fallback replicas are read but never repaired.

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Replies, Tally};
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::error::RequestError;
use super::full_disks;
use super::inbox::Inbox;
use super::latency::SLOW;
use super::metrics::Metrics;
use super::placement::Nodes;
use super::plan::{Options, Plan};
use super::quorum::{Event, Quorum, Stop};
use super::replicate::Purpose;
use super::request::Durability;
use super::worker::Worker;
use crate::peer::{Delta, Refusal};

/// The timeout of a repair that no client waits for.
const BACKGROUND: Duration = Duration::from_secs(2);

/// Replicas that agree need no repair, unless one is moving: its successor may lack the record.
pub(super) fn is_needed(plan: &Plan, replies: &Replies<[u8; 16]>) -> bool {
    let was_read = |node| replies.resolved().any(|(other, _)| other == node);
    !replies.agree() || plan.owners.iter().any(|owner| owner.moving && was_read(owner.node))
}

/// Returns what the client gets, and how many replicas held it before.
pub(super) async fn repair(
    worker: &Worker,
    plan: &Rc<Plan>,
    set: SiblingSet,
    (replies, read): (&Replies<[u8; 16]>, &Tally),
    options: &Options,
) -> Result<(SiblingSet, u32), Stop> {
    if !replies.agree() {
        Metrics::count(&worker.metrics.differing);
    }
    let delta = Delta { set: set.encode().into(), durability: Durability::Group };
    let merged = plan.formed.digest(&delta.set);
    let agreed = replies.resolved().filter(|(_, digest)| *digest == merged).count() as u32;
    if merged.is_none() || worker.planted.leaves_it_to_trees() {
        return Ok((set, agreed));
    }
    // Owners that took no part in the read can take part in the repair.
    let was_read = |node: NodeId| replies.resolved().any(|(other, _)| other == node);
    let mut owners: Vec<_> = plan.owners.iter().collect();
    owners.sort_by_key(|owner| (!was_read(owner.node), owner.health, !owner.moving));
    let (candidates, now) =
        (owners.iter().map(|owner| owner.node).collect::<Nodes>(), Instant::now());
    let deadline = if read.is_quorum() { options.deadline } else { now + BACKGROUND };
    let (tally, strict) =
        (plan.write_tally(options.level)?, Options { sloppy: false, deadline, ..*options });
    let mut quorum = Quorum::select(&worker.views, plan, tally, &strict, (candidates, now + SLOW));
    let inbox = Inbox::new(deadline);
    quorum.skip(owners.iter().filter(|owner| was_read(owner.node)).count());
    let send = |node, responder| {
        Metrics::count(&worker.metrics.repairs);
        worker.replicate(plan, node, &delta, Purpose::ReadRepair, responder);
    };
    for (node, digest) in replies.resolved().filter(|(node, _)| plan.owner(*node).is_some()) {
        match digest == merged {
            true => _ = quorum.tally.ack(node)?,
            false => send(node, inbox.responder()),
        }
    }
    for (owner, node) in
        read.stand_in_acks().filter_map(|node| Some((read.slot_owner(node)?, node)))
    {
        quorum.tally.stand_in(owner, node)?;
        quorum.tally.ack(node)?;
    }
    while read.is_quorum() && !quorum.is_reached() {
        match quorum.next(&inbox).await {
            Ok(Event::Ask(node)) => send(node, inbox.responder()),
            Ok(Event::Response(node, _)) => _ = quorum.tally.ack(node)?,
            Ok(_) => {}
            Err(Stop::Failed(
                RequestError::QuorumNotReached { .. } | RequestError::DiskFull { .. },
            )) if quorum.failures.nodes.iter().any(|(_, why)| *why == Refusal::DiskFull) => {
                return Ok(
                    full_disks::held_by_enough(worker, plan, set, options.level, deadline).await
                );
            }
            Err(stop) => return Err(stop),
        }
    }
    Ok((set, agreed))
}
