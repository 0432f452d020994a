//! Determines on the control thread whether this node serves data.

use kvasir_core::ring::{Document, FeatureLevel};

use super::control::Control;
use super::not_serving::NotServingReason;
use crate::planted::{Bug, is_planted};

/// Returns why this node is not serving data, or `None` if it serves or is in no cluster yet.
pub fn not_serving_reason(control: &Control) -> Option<NotServingReason> {
    let formed = control.formed.borrow().clone();
    let document = formed.as_ref().map(|formed| formed.ring.document());
    let rollback = control.stale_data.reason(document, control.identity.node);
    given_up(control)
        .or_else(|| duplicate_process(control))
        .or_else(|| rollback.map(NotServingReason::RolledBack))
        .or_else(|| node_wide_reason(control))
}

fn is_starting(control: &Control, document: &Document) -> bool {
    let is_discovered =
        control.discovery.is_done(document, &control.gossip.borrow(), control.now_ms());
    control.starting.get() || !is_discovered || control.awaits_time(document)
}

fn given_up(control: &Control) -> Option<NotServingReason> {
    let is_given_up = control.newest()?.recoveries.given_up.contains(&control.identity.node);
    is_given_up.then_some(NotServingReason::GivenUp)
}

fn duplicate_process(control: &Control) -> Option<NotServingReason> {
    let gossip = control.gossip.borrow();
    let (boot, address) = gossip.duplicate_process()?;
    Some(NotServingReason::DuplicateProcess { boot, address: address.to_string() })
}

/// Like [`not_serving_reason`], but ignores stale data, which affects only unrebuilt replicas.
pub fn node_wide_reason(control: &Control) -> Option<NotServingReason> {
    if let Some(duplicate) = duplicate_process(control) {
        return Some(duplicate);
    }
    let formed = control.formed.borrow().clone()?;
    let (document, node) = (formed.ring.document(), control.identity.node);
    let is_member = document.members.contains_key(&node);
    other_cluster(control, document)
        .or_else(|| {
            (!is_member).then_some(NotServingReason::NotMember { node, epoch: document.epoch })
        })
        .or_else(|| is_starting(control, document).then_some(NotServingReason::Starting))
        .or_else(|| {
            (document.feature_level < FeatureLevel::OLDEST).then_some(NotServingReason::LevelTooLow)
        })
        .or_else(|| control.is_time_disputed().then_some(NotServingReason::ClocksDisagree))
        .or_else(|| {
            (control.replica.generation().current() == 0).then_some(NotServingReason::NoGeneration)
        })
        .or_else(|| {
            let overdue = control.pending_documents.overdue(document.epoch);
            overdue.filter(|_| !is_planted(Bug::DocumentNeedsFreeSpace))
        })
}

/// Detects that a seed belongs to another cluster, while this node is alone or in a group without
/// a majority. Otherwise the seed is merely a wrong address, which metrics and the log report.
fn other_cluster(control: &Control, document: &Document) -> Option<NotServingReason> {
    let foreign = |seed: &String| Some((seed.clone(), control.peers.other_cluster(seed)?));
    let (seed, other) = control.seeds.borrow().iter().find_map(foreign)?;
    let members = control.gossip.borrow().members(control.now_ms());
    let up = members.iter().filter(|m| m.status.is_up() && document.members.contains_key(&m.id));
    let own = document.cluster_id;
    (up.count() <= (document.members.len() / 2).max(1)).then_some(NotServingReason::OtherCluster {
        own,
        other,
        seed,
    })
}
