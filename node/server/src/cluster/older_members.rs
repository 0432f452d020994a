//! Tracks the members that run, but are refused because their version is too old.
//!
//! They look down, but their volumes are sound and may hold writes that no other node has. Such a
//! member may contact only its seeds, so a node that refuses one tells the others. Only its own
//! hello counts: a node that is found at its address may be another.

use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::ring::{Document, FeatureLevel};
use tokio::time::Instant;

use super::control::Control;
use crate::peer::Request;

/// A node repeats its report every second, for as long as it remembers the refusal.
const REPORT_MEMORY: Duration = Duration::from_secs(30);

/// Returns the members that are down, and that this node or another has refused lately.
pub(super) fn refused(control: &Control, document: &Document) -> Vec<NodeId> {
    let reported = control.reported_too_old.borrow();
    down_members(control, document, |node| {
        reported.get(&node).is_some_and(|at| at.elapsed() < REPORT_MEMORY)
    })
}

/// Tells the other members whom this node has refused itself.
pub(super) fn report(control: &Control, document: &Document) {
    let refused = down_members(control, document, |_| false);
    if refused.is_empty() {
        return;
    }
    // A refused member keeps the cluster's level from rising, so that cannot be the gate.
    let (levels, gossip) = (control.member_levels.borrow(), control.gossip.borrow());
    let understanding = levels.iter().filter(|(node, (_, support))| {
        **node != control.identity.node && support.supported == FeatureLevel::LATEST
    });
    for (node, _) in understanding {
        if let Some(address) = gossip.peer_address(*node) {
            control.peers.notify(*node, address, Request::TooOld(refused.clone()));
        }
    }
}

pub(super) fn record_report(control: &Control, nodes: &[NodeId]) {
    let Some(document) = control.newest() else { return };
    let members = nodes.iter().filter(|node| document.members.contains_key(node));
    control.reported_too_old.borrow_mut().extend(members.map(|node| (*node, Instant::now())));
}

/// Returns the members that are down, and that this node has refused or `is_reported` accepts.
fn down_members(
    control: &Control,
    document: &Document,
    is_reported: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let (gossip, inbound) = (control.gossip.borrow(), control.me.refused_as_too_old());
    let is_up = |node| gossip.contacts().any(|one| one.profile.id == node && one.status.is_up());
    let is_refused = |node: &NodeId| inbound.contains(node) || is_reported(*node);
    document.members.keys().copied().filter(is_refused).filter(|node| !is_up(*node)).collect()
}
