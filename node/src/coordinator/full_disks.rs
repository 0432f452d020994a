//! What a read tells where disks are full, so that what it found cannot be stored on as many owners as a write needs.
//!
//! Usually a read has owners that lack something store it, and so no later read sees less. With full disks that may be
//! impossible: one owner has a write of which nobody was told that it is stored, and the others have no room for it.
//! Such a write may be left out, as if its owner had not been asked. What is told then is what enough owners say that
//! enough owners hold. Where there is no such answer, all that was found is told: an acknowledged write is never
//! left out, and a later read may differ in writes that nobody was told of.

use std::collections::BTreeSet;
use std::rc::Rc;

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, Progress, Tally};
use kvasir_core::version::SiblingSet;
use tokio::time::Instant;

use super::fetch::{Fetch, Version};
use super::inbox::{Inbox, Response};
use super::latency::SLOW;
use super::plan::Plan;
use super::worker::Worker;

/// Most owners of which every choice is tried.
const OWNERS_MAX: usize = 8;
/// How often a silent owner is asked; it is waited for twice as long each time.
const ROUNDS: u32 = 3;

/// The best answer that needs nothing to be stored, and how many owners hold it.
pub(super) async fn held_by_enough(
    worker: &Worker,
    plan: &Rc<Plan>,
    found: SiblingSet,
    level: Level,
    deadline: Instant,
) -> (SiblingSet, u32) {
    let enough = |tally: Option<Tally>, nodes: &[NodeId]| {
        tally.is_some_and(|mut tally| {
            nodes.iter().any(|node| matches!(tally.ack(*node), Ok(Progress::Done)))
        })
    };
    let reads = |nodes: &[NodeId]| enough(plan.read_tally(level).ok(), nodes);
    let stores = |nodes: &[NodeId]| enough(plan.write_tally(level).ok(), nodes);
    // Who is silent does not keep the others' answer back. If they have none without it, it is asked again, for at most
    // half of the time that is left.
    let last = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let inbox = Inbox::new(last);
    let mut silent: BTreeSet<NodeId> = plan.readers().map(|owner| owner.node).collect();
    let (mut sets, mut chosen) = (Vec::new(), None);
    for round in 0..ROUNDS {
        for &node in &silent {
            match node == plan.view.me {
                true => {
                    if let Some(version) = worker.fetch_local(plan, || inbox.responder()) {
                        inbox.responder().respond(node, version);
                    }
                }
                false => worker.send(plan, node, Fetch::Record, inbox.responder()),
            }
        }
        let until = last.min(Instant::now() + SLOW * (1 << round));
        while !silent.is_empty()
            && let Some((node, response)) = inbox.next(until).await
        {
            if let Response::Done(result) = response
                && silent.remove(&node)
                && let Ok(Version { set: Some(set), .. }) = result
                && let Ok(set) = SiblingSet::decode_shared(&set)
            {
                sets.push((node, set));
            }
        }
        chosen = choose(&sets, reads, stores);
        if chosen.is_some() || silent.is_empty() || until == last {
            break;
        }
    }
    chosen.unwrap_or((found, 0))
}

/// Of what any choice of owners that is enough for a read says, that which enough for a write hold already; the one
/// that most hold.
fn choose(
    sets: &[(NodeId, SiblingSet)],
    reads: impl Fn(&[NodeId]) -> bool,
    stores: impl Fn(&[NodeId]) -> bool,
) -> Option<(SiblingSet, u32)> {
    let sets = &sets[..sets.len().min(OWNERS_MAX)];
    let mut best: Option<(SiblingSet, u32)> = None;
    for choice in 1_u32..1 << sets.len() {
        let chosen = || sets.iter().enumerate().filter(|(at, _)| choice >> at & 1 == 1);
        let nodes: Vec<NodeId> = chosen().map(|(_, (node, _))| *node).collect();
        if !reads(&nodes) {
            continue;
        }
        let merged = chosen().fold(SiblingSet::new(), |all, (_, (_, set))| all.merge(set));
        let holds = |(_, set): &&(NodeId, SiblingSet)| set.merge(&merged) == *set;
        let holders: Vec<NodeId> = sets.iter().filter(holds).map(|(node, _)| *node).collect();
        let count = holders.len() as u32;
        if stores(&holders) && best.as_ref().is_none_or(|(_, most)| count > *most) {
            best = Some((merged, count));
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::version::{Actor, Context, Sibling, Stamp};

    fn node(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    /// Owners with these writes each, and what two of them are told.
    fn told(owners: [&[u64]; 3]) -> Option<Vec<u64>> {
        let write = |number: u64| {
            let dot = Actor { tag: number, serial: 0 }.dot(1);
            SiblingSet::delta(Context::new(), dot, Sibling::value(Stamp(1), "v"))
        };
        let set =
            |writes: &[u64]| writes.iter().fold(SiblingSet::new(), |all, w| all.merge(&write(*w)));
        let sets: Vec<(NodeId, SiblingSet)> =
            (1..).map(node).zip(owners).map(|(node, writes)| (node, set(writes))).collect();
        let two = |nodes: &[NodeId]| nodes.len() >= 2;
        let (set, holders) = choose(&sets, two, two)?;
        assert!(holders >= 2);
        Some(set.siblings().keys().map(|dot| dot.actor.tag).collect())
    }

    #[test]
    fn a_write_that_one_owner_alone_holds_is_left_out_and_no_other_is() {
        assert_eq!(told([&[1, 2], &[1], &[1]]), Some(vec![1]));
        assert_eq!(told([&[1, 2], &[1, 2], &[1]]), Some(vec![1, 2]));
        assert_eq!(told([&[1], &[], &[]]), Some(vec![]));
        assert_eq!(
            told([&[1, 2], &[1, 3], &[1]]),
            None,
            "whatever two say, one of them alone holds a part"
        );
    }
}
