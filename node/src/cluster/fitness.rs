//! Whether this node serves data, as the control thread knows it.

use kvasir_core::id::ClusterId;
use kvasir_core::ring::Document;

use super::control::Control;
use super::unfit::Unfit;

/// Why this node serves no data now; none when it does, and before it belongs to a cluster.
pub fn unfit(control: &Control) -> Option<Unfit> {
    let formed = control.formed.borrow().clone();
    let document = formed.as_ref().map(|formed| formed.ring.document());
    let aside = control.set_aside.reason(document, control.identity.node);
    let twin = twin(control);
    twin.or_else(|| aside.map(Unfit::PutBack)).or_else(|| unfit_for_all(control))
}

fn is_starting(control: &Control, document: &Document) -> bool {
    let gathered = control.gathering.is_done(document, &control.gossip.borrow(), control.now_ms());
    control.starting.get() || !gathered
}

fn twin(control: &Control) -> Option<Unfit> {
    let gossip = control.gossip.borrow();
    let (boot, address) = gossip.twin()?;
    Some(Unfit::Twin { boot, address: address.to_string() })
}

/// Why not even those copies are used that were rebuilt since the others were set aside.
pub fn unfit_for_all(control: &Control) -> Option<Unfit> {
    if let Some(twin) = twin(control) {
        return Some(twin);
    }
    let formed = control.formed.borrow().clone()?;
    let (document, node) = (formed.ring.document(), control.identity.node);
    let member = document.members.contains_key(&node);
    other_cluster(control, document.cluster_id)
        .or_else(|| (!member).then_some(Unfit::NotMember { node, epoch: document.epoch }))
        .or_else(|| is_starting(control, document).then_some(Unfit::Starting))
        .or_else(|| (control.replica.generation().now() == 0).then_some(Unfit::NoGeneration))
}

/// A seed refused this node as one of another cluster, and no node of its own is up. While one is,
/// a seed that leads elsewhere is only a wrong address, which metrics and the log tell of.
fn other_cluster(control: &Control, own: ClusterId) -> Option<Unfit> {
    let foreign = |seed: &String| Some((seed.clone(), control.peers.other_cluster(seed)?));
    let (seed, other) = control.seeds.borrow().iter().find_map(foreign)?;
    let known = control.gossip.borrow().members(control.now_ms());
    let alone = !known.iter().any(|m| !m.me && m.cluster == own && m.status.is_up());
    alone.then_some(Unfit::OtherCluster { own, other, seed })
}
