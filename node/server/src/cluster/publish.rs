//! Publishes the control thread's state: to the workers as a view, and to peers through gossip.

use std::collections::BTreeMap;

use kvasir_core::gossip::{Contact, MemberStatus};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::MemberReport;

use super::control::Control;
use super::not_serving::NotServingReason;
use super::serving_status::{node_wide_reason, not_serving_reason};
use crate::replica::{ClusterView, MemberInfo};

/// Publishes the current member list and cluster document to the workers.
pub(super) fn publish(control: &Control) {
    let member = |contact: Contact| {
        let Contact { profile, node_state, status, .. } = contact;
        let document = node_state.document.map_or(0, |d| d.epoch);
        let report = MemberReport {
            generation: node_state.generation,
            document,
            fallbacks: node_state.fallback_report,
        };
        let serves = node_state.not_serving.is_none();
        let peer_address = profile.addresses.peer.clone();
        let process = (profile.boot, profile.nonce);
        let member = MemberInfo { peer_address, status, serves, report, process };
        (profile.id, member)
    };
    let members: BTreeMap<NodeId, MemberInfo> =
        control.gossip.borrow().contacts().map(member).collect();
    let not_serving = not_serving_reason(control);
    let usable_after_epoch =
        control.stale_data.floor().filter(|_| node_wide_reason(control).is_none());
    if *control.not_serving.borrow() != not_serving {
        log_change(not_serving.as_ref());
        control.not_serving.replace(not_serving.clone());
    }
    {
        let mut gossip = control.gossip.borrow_mut();
        gossip.set_not_serving(not_serving.as_ref().and_then(NotServingReason::to_gossip));
        gossip.set_has_fallback_replicas(control.hint_store.usage().may_hold_fallbacks());
        gossip.set_disk_full(control.replica.is_full());
    }
    let formed = control.formed.borrow().clone();
    // The document's data center for this node wins over a configuration that has changed since.
    let listed = formed.as_ref().map(|formed| &formed.ring.document().members);
    let listed = listed.and_then(|members| members.get(&control.identity.node));
    let datacenter = listed.map_or(&control.datacenter, |member| &member.datacenter).clone();
    let left = not_serving.as_ref().zip(formed.as_ref());
    let left =
        left.is_some_and(|(not_serving, formed)| not_serving.has_left(formed.ring.document()));
    let is_starting = control.starting.get() || not_serving == Some(NotServingReason::Starting);
    let is_cut_off = is_cut_off(control) && !is_starting;
    let view = ClusterView {
        me: control.identity.node,
        left,
        datacenter,
        formed,
        members,
        found_members: control.found_members.borrow().clone(),
        not_serving_reason: not_serving.map(|reason| reason.to_string()),
        usable_after_epoch,
        closed: control.closed.borrow().clone(),
        generation: control.replica.generation().current(),
        confirmed: control.confirmed.get(),
        is_cut_off,
        lacks_time: control.lacks_time(),
    };
    match (control.views.load().is_cut_off, view.is_cut_off) {
        (false, true) => tracing::warn!("cut off from the other members: sending clients away"),
        (true, false) => tracing::info!("no longer sending clients away"),
        _ => {}
    }
    if let Some(advice) = view.admission_advice()
        && control.views.load().admission_advice().as_ref() != Some(&advice)
    {
        tracing::warn!("{advice}");
    }
    control.views.store(view);
}

fn log_change(not_serving: Option<&NotServingReason>) {
    match not_serving {
        Some(NotServingReason::Starting | NotServingReason::NoGeneration) => {}
        Some(reason @ NotServingReason::LevelTooLow) => tracing::warn!(%reason, "not serving yet"),
        Some(reason) => tracing::error!(code = reason.code(), %reason, "not serving data"),
        None => tracing::info!("now serving data"),
    }
}

fn is_cut_off(control: &Control) -> bool {
    let (formed, gossip) = (control.formed.borrow(), control.gossip.borrow());
    let Some(formed) = &*formed else { return false };
    let id = |contact: Contact| contact.profile.id;
    let is_down = |contact: &Contact| contact.status == MemberStatus::Down;
    let up = Vec::from_iter(gossip.contacts().filter(|contact| !is_down(contact)).map(id));
    let silent = gossip.contacts().filter(is_down).filter(|contact| {
        !contact.leaving && !control.peers.has_stopped_listening(&contact.profile.addresses.peer)
    });
    let (document, stored) = (formed.ring.document(), control.stored_addresses.borrow());
    let unheard = document.members.keys().copied().filter(|node| {
        let has_stopped = |address: &String| control.peers.has_stopped_listening(address);
        gossip.peer_address(*node).is_none() && !stored.get(node).is_some_and(has_stopped)
    });
    let mut isolation = control.isolation.borrow_mut();
    isolation.update(document, (&up, silent.map(id).chain(unheard)), control.now_ms())
}

/// Makes a node that is cut off take clients again, because no other node serves them.
pub fn stay_ready(control: &Control) {
    control.isolation.borrow_mut().forget_lost_members();
    publish(control);
}
