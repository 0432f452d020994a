//! Publishes what the control thread knows: to the workers as a view, to the others as what this node says of itself.

use std::collections::BTreeMap;

use kvasir_core::gossip::Contact;
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::Report;
use kvasir_core::ring::restore::{self, is_at_least};

use super::control::Control;
use super::fitness::{unfit, unfit_for_all};
use super::unfit::Unfit;
use crate::replica::{Member, View};

/// Hands the present member list and document to the workers.
pub(super) fn publish(control: &Control) {
    let member = |contact: Contact| {
        let Contact { profile, standing, status } = contact;
        let document = standing.document.map_or(0, |d| d.epoch);
        let report = Report { generation: standing.generation, document, held: standing.held };
        let serves = standing.not_serving.is_none();
        let peer_address = profile.addresses.peer.clone();
        let process = (profile.boot, profile.nonce);
        let outdated = !restore::is_supported_by(&profile.version);
        let member = Member { peer_address, status, serves, report, process, outdated };
        (profile.id, member)
    };
    let members: BTreeMap<NodeId, Member> =
        control.gossip.borrow().contacts().map(member).collect();
    let unfit = unfit(control);
    let above = control.set_aside.floor().filter(|_| unfit_for_all(control).is_none());
    if *control.unfit.borrow() != unfit {
        match &unfit {
            Some(Unfit::Starting | Unfit::NoGeneration) => {}
            Some(reason) => tracing::error!(code = reason.code(), %reason, "not serving data"),
            None => tracing::info!("now serving data"),
        }
        control.unfit.replace(unfit.clone());
    }
    {
        let mut gossip = control.gossip.borrow_mut();
        gossip.set_not_serving(unfit.as_ref().and_then(Unfit::told));
        gossip.set_keeps_copies(control.standins.shelves().may_hold_copies());
        gossip.set_disk_full(control.replica.is_full());
    }
    let formed = control.formed.borrow().clone();
    // A member is where the document says, whatever its configuration has become since.
    let listed = formed.as_ref().map(|formed| &formed.ring.document().members);
    let listed = listed.and_then(|members| members.get(&control.identity.node));
    let datacenter = listed.map_or(&control.datacenter, |member| &member.datacenter).clone();
    let left = unfit.as_ref().zip(formed.as_ref());
    let left = left.is_some_and(|(unfit, formed)| unfit.has_left(formed.ring.document()));
    let is_upgrading = formed.as_ref().is_some_and(|formed| {
        control.gossip.borrow().contacts().any(|Contact { profile, .. }| {
            formed.ring.document().members.contains_key(&profile.id)
                && !is_at_least(&profile.version, (0, 8))
        })
    });
    let view = View {
        me: control.identity.node,
        left,
        datacenter,
        formed,
        members,
        retired: unfit.map(|reason| reason.to_string()),
        above,
        closed: control.closed.borrow().clone(),
        generation: control.replica.generation().now(),
        confirmed: control.confirmed.get(),
        is_upgrading,
    };
    if let Some(advice) = view.admission_advice()
        && control.views.load().admission_advice().as_ref() != Some(&advice)
    {
        tracing::warn!("{advice}");
    }
    control.views.store(view);
}
