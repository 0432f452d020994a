//! This node's reclaim generation: a counter that all members advance together, by which a delayed
//! message with replica data is recognized as too old. It advances even if there is nothing to
//! reclaim, and is persisted before any data is tagged with it.
//! `kvasir_core::reclaim::next_generation` makes the decisions.
//!
//! A node that falls two generations behind marks its data as stale, because the others may have
//! erased tombstones without it. It then starts like a new member, and its replicas are rebuilt.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{
    GenerationAction, ObservedGeneration, initial_generation, next_generation,
};
use tokio::time::Instant;

use super::control::Control;
use super::discard::mark_stale;
use super::identity::IdentityError;
use super::publish::publish;
use crate::small_files::SmallFiles;

/// The name of the small file that holds the generation, as eight bytes.
pub const FILE: &str = super::identity::GENERATION_FILE;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter interval used while the node has no generation, and so accepts no data.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(200);

const LEFT_BEHIND: &str = "the other members are two generations ahead of this volume: it was rolled back or was out \
     of the cluster, and may still hold deleted values. Its replicas must be rebuilt from other \
     nodes: see `kvasir status`";

/// Returns the generation that an earlier boot stored, or 0. Blocks, so call it only at startup.
pub fn load(files: &SmallFiles) -> Result<u64, IdentityError> {
    let stored = files.load(FILE)?;
    let number = stored.and_then(|bytes| bytes.try_into().ok());
    Ok(number.map_or(0, u64::from_be_bytes))
}

pub(super) async fn run(control: Rc<Control>) {
    let mut last_advance = Instant::now();
    loop {
        if control.failed.borrow().is_some() {
            return;
        }
        let fallback_report = control.hint_store.usage().fallback_report();
        control.gossip.borrow_mut().set_fallback_report(fallback_report);
        if !step(&control, &mut last_advance).await {
            return;
        }
        let has_no_generation = control.replica.generation().current() == 0;
        tokio::select! {
            biased;
            () = control.document_applied.notified() => {}
            () = tokio::time::sleep(if has_no_generation { INITIAL_POLL_INTERVAL } else { POLL_INTERVAL }) => {}
        }
    }
}

/// Advances the generation if possible. Returns false if the node must stop.
async fn step(control: &Control, last_advance: &mut Instant) -> bool {
    control.generation_blockers.borrow_mut().clear();
    let serves = control.stale_data.floor().is_some()
        && control.gossip.borrow().duplicate_process().is_none();
    let Some((epoch, others)) =
        peer_generations(control).filter(|_| serves && !control.starting.get())
    else {
        return true;
    };
    let own = control.replica.generation().current();
    // `next_generation` lets founding members start without a majority, since their volumes are
    // empty. That does not hold for a volume with stale data.
    let is_rejoining = own == 0 && control.stale_data.has_marker();
    let decision = if is_rejoining {
        initial_generation(epoch, &others)
    } else {
        next_generation(own, epoch, &others)
    };
    match decision {
        GenerationAction::Wait(nodes) => {
            // Report the blocking members only once all members should have advanced.
            if own == 0 || last_advance.elapsed() > 3 * control.generation_interval {
                *control.generation_blockers.borrow_mut() = nodes;
            }
            true
        }
        GenerationAction::Behind(highest) => {
            tracing::error!(own, highest, "the other members are two generations ahead");
            mark_stale(control, LEFT_BEHIND).await && reset_generation(control).await
        }
        GenerationAction::Advance(_)
            if own > 0 && last_advance.elapsed() < control.generation_interval =>
        {
            true
        }
        GenerationAction::Advance(generation) => {
            *last_advance = Instant::now();
            if !control.replace_file(FILE, generation.to_be_bytes().to_vec()).await {
                return false;
            }
            tracing::debug!(generation, "reached");
            control.replica.generation().advance_to(generation);
            // Gossip the generation and the fallback report together. Read the report only now,
            // because fallback replicas that are too old for the new generation could arrive until
            // now.
            let fallback_report = control.hint_store.usage().fallback_report();
            let mut gossip = control.gossip.borrow_mut();
            gossip.set_generation(generation);
            gossip.set_fallback_report(fallback_report);
            drop(gossip);
            publish(control);
            true
        }
    }
}

/// Drops this node's generation, so that it accepts no data until it adopts the other members'
/// generation, like a new member. Returns false if the node must stop.
async fn reset_generation(control: &Control) -> bool {
    control.replica.generation().reset();
    control.gossip.borrow_mut().set_generation(0);
    publish(control);
    control.replace_file(FILE, 0_u64.to_be_bytes().to_vec()).await
}

/// Returns the epoch of the local document and the gossiped state of its other members, or `None`
/// if the document does not list this node.
fn peer_generations(
    control: &Control,
) -> Option<(u64, BTreeMap<NodeId, Option<ObservedGeneration>>)> {
    let formed = control.formed.borrow().clone()?;
    let (document, me) = (formed.ring.document(), control.identity.node);
    if !document.members.contains_key(&me) {
        return None;
    }
    let gossiped: BTreeMap<NodeId, ObservedGeneration> = control
        .gossip
        .borrow()
        .members(control.now_ms())
        .into_iter()
        .filter(|m| m.cluster == document.cluster_id)
        .map(|m| {
            let epoch = m.document.map_or(0, |d| d.epoch);
            (m.id, ObservedGeneration { generation: m.generation, document: epoch })
        })
        .collect();
    let others = document.members.keys().filter(|id| **id != me);
    Some((document.epoch, others.map(|id| (*id, gossiped.get(id).copied())).collect()))
}
