//! Chooses the result of a read when full disks keep read repair from reaching a write quorum.
//!
//! Normally a read repairs stale owners, so that no later read returns less. With full disks that
//! may be impossible: one owner has an unacknowledged write, and the others have no space for it.
//! The read may omit such a write, as if that owner had not been queried. It then returns the
//! merged result of some read quorum that a write quorum already holds.
//!
//! If there is no such result, the read returns everything that it found. So an acknowledged write
//! is never omitted, and a later read may differ only in unacknowledged writes.

use std::collections::BTreeSet;
use std::rc::Rc;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, QuorumProgress, QuorumTally};
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use crate::coordinator::messages::fetch::{Fetch, ReplicaVersion};
use crate::coordinator::messages::inbox::{Inbox, Response};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::latency::SLOW;
use crate::coordinator::worker::plan::Plan;

/// The most owners whose subsets are enumerated.
const MAX_OWNERS: usize = 8;
/// How often an unresponsive owner is queried. The wait doubles each time.
const MAX_ATTEMPTS: u32 = 3;

/// Returns the best result that needs no repair, and the number of owners that hold it.
pub(crate) async fn read_without_repair(
    worker: &Worker,
    plan: &Rc<Plan>,
    found: SiblingSet,
    level: ConsistencyLevel,
    deadline: Instant,
) -> (SiblingSet, u32) {
    let is_quorum = |tally: Option<QuorumTally>, nodes: &[NodeId]| {
        tally.is_some_and(|mut tally| {
            nodes.iter().any(|node| matches!(tally.ack(*node), Ok(QuorumProgress::Done)))
        })
    };
    let is_read_quorum = |nodes: &[NodeId]| is_quorum(plan.read_tally(level).ok(), nodes);
    let is_write_quorum = |nodes: &[NodeId]| is_quorum(plan.write_tally(level).ok(), nodes);
    // An unresponsive owner does not block a result from the others. If they yield none, it is
    // queried again, for at most half of the remaining time.
    let give_up_at = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let inbox = Inbox::new(give_up_at);
    let mut pending: BTreeSet<NodeId> = plan.readers().map(|owner| owner.node).collect();
    let (mut sets, mut chosen) = (Vec::new(), None);
    for attempt in 0..MAX_ATTEMPTS {
        for &node in &pending {
            match node == plan.view.me {
                true => {
                    if let Some(version) =
                        worker.fetch_local(plan, usize::MAX, || inbox.responder())
                    {
                        inbox.responder().respond(node, version);
                    }
                }
                false => worker.send(
                    plan,
                    node,
                    Fetch::Record(worker.known_versions(plan)),
                    inbox.responder(),
                ),
            }
        }
        let until = give_up_at.min(Instant::now() + SLOW * (1 << attempt));
        while !pending.is_empty()
            && let Some((node, response)) = inbox.next(until).await
        {
            if let Response::Done(result) = response
                && pending.remove(&node)
                && let Ok(ReplicaVersion { set: Some(set), .. }) = result
                && let Ok(state) = set.decode()
            {
                sets.push((node, state.set));
            }
        }
        chosen = choose_stable_result(&sets, is_read_quorum, is_write_quorum);
        if chosen.is_some() || pending.is_empty() || until == give_up_at {
            break;
        }
    }
    chosen.unwrap_or((found, 0))
}

/// Merges each possible read quorum, and returns a result that a write quorum already holds.
/// Prefers the result that the most owners hold.
fn choose_stable_result(
    sets: &[(NodeId, SiblingSet)],
    is_read_quorum: impl Fn(&[NodeId]) -> bool,
    is_write_quorum: impl Fn(&[NodeId]) -> bool,
) -> Option<(SiblingSet, u32)> {
    let sets = &sets[..sets.len().min(MAX_OWNERS)];
    let mut best: Option<(SiblingSet, u32)> = None;
    for subset in 1_u32..1 << sets.len() {
        let chosen = || sets.iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1);
        let nodes: Vec<NodeId> = chosen().map(|(_, (node, _))| *node).collect();
        if !is_read_quorum(&nodes) {
            continue;
        }
        let merged = chosen().fold(SiblingSet::new(), |all, (_, (_, set))| all.merge(set));
        let holds = |(_, set): &&(NodeId, SiblingSet)| set.merge(&merged) == *set;
        let holders: Vec<NodeId> = sets.iter().filter(holds).map(|(node, _)| *node).collect();
        let count = holders.len() as u32;
        if is_write_quorum(&holders) && best.as_ref().is_none_or(|(_, most)| count > *most) {
            best = Some((merged, count));
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::version::{Actor, Context, Sibling, Timestamp};

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    /// Returns the writes that a read sees with R = W = 2, given the writes of each owner.
    fn read_result(owners: [&[u64]; 3]) -> Option<Vec<u64>> {
        let write = |number: u64| {
            let dot = Actor { tag: number, serial: 0 }.dot(1);
            SiblingSet::delta(Context::new(), dot, Sibling::value(Timestamp(1), "v"))
        };
        let set =
            |writes: &[u64]| writes.iter().fold(SiblingSet::new(), |all, w| all.merge(&write(*w)));
        let sets: Vec<(NodeId, SiblingSet)> =
            (1..).map(node).zip(owners).map(|(node, writes)| (node, set(writes))).collect();
        let two = |nodes: &[NodeId]| nodes.len() >= 2;
        let (set, holders) = choose_stable_result(&sets, two, two)?;
        assert!(holders >= 2);
        Some(set.siblings().keys().map(|dot| dot.actor.tag).collect())
    }

    #[test]
    fn full_disk_read_omits_only_single_owner_writes() {
        assert_eq!(read_result([&[1, 2], &[1], &[1]]), Some(vec![1]));
        assert_eq!(read_result([&[1, 2], &[1, 2], &[1]]), Some(vec![1, 2]));
        assert_eq!(read_result([&[1], &[], &[]]), Some(vec![]));
        assert_eq!(
            read_result([&[1, 2], &[1, 3], &[1]]),
            None,
            "every pair has a write that only one owner holds"
        );
    }
}
