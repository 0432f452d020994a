//! Resolves seed names. One name may resolve to every node, as a headless Service does.
//!
//! Dialing such a name reaches the first address, which may always be this node's own. So each
//! address becomes a separate seed. Names are resolved periodically, since pods restart with new
//! addresses.
//!
//! A member also stores the addresses of the others, to find them after a restart even if no seed
//! responds. Unlike a seed, a stored address that leads to another cluster does not stop the node.
//! They are used only at the address and on the machine where the node stored them. Anywhere else,
//! the volume may be a copy that was started for a trial, and must not find the original cluster.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use kvasir_core::id::NodeId;
use kvasir_storage::IoFailure;
use tokio::time::{Instant, sleep};

use super::control::Control;
use crate::peer::encode;
use crate::small_files::SmallFiles;

const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval until another node is found, since a pod's network may be ready only after it.
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const STORE_INTERVAL: Duration = Duration::from_secs(1);
const PEERS_FILE: &str = "peers";
/// One peer that responds is enough to learn of all others.
const PEERS_MAX: usize = 64;

type Addresses = BTreeMap<NodeId, String>;

pub(super) async fn run(control: Rc<Control>) {
    let stored = load_peers(&control.files);
    if is_at_home(&control, &stored) {
        control.stored_addresses.replace(stored);
    } else if control.configured_seeds.is_empty() && stored.len() > 1 {
        tracing::warn!(
            "this node has a new address or machine, so only seeds can lead it to its cluster. try: \
             set node.seeds"
        );
    }
    let stored = &control.stored_addresses;
    update_gossip(&control, &stored.borrow());
    join(resolve(&control, stored), store_peers(&control, stored)).await;
}

/// Blocks, so call it only at startup.
pub(super) fn forget_peers(files: &SmallFiles) -> Result<(), IoFailure> {
    files.replace_blocking(PEERS_FILE, &encode(&Addresses::new()))
}

fn is_at_home(control: &Control, stored: &Addresses) -> bool {
    let (document, members) = (control.newest(), control.gossip.borrow().members(control.now_ms()));
    let listed =
        document.as_ref().and_then(|document| document.members.get(&control.identity.node));
    let me = members.iter().find(|member| member.is_local);
    listed.zip(me).is_some_and(|(listed, me)| {
        listed.machine == me.labels.machine && stored.get(&me.id) == Some(&me.addresses.peer)
    })
}

async fn resolve(control: &Control, stored: &RefCell<Addresses>) {
    loop {
        let mut seeds = Vec::new();
        for name in &control.configured_seeds {
            seeds.extend(control.net.resolve(name).await);
        }
        seeds.sort();
        seeds.dedup();
        if *control.seeds.borrow() != seeds {
            tracing::debug!(?seeds, "resolved seed addresses");
            control.seeds.replace(seeds);
        }
        update_gossip(control, &stored.borrow());
        let is_alone = control.gossip.borrow().contacts().nth(1).is_none();
        sleep(if is_alone { RESOLVE_RETRY_INTERVAL } else { RESOLVE_INTERVAL }).await;
    }
}

/// Gives gossip the seeds, and the stored addresses of the members that it has not found yet.
fn update_gossip(control: &Control, stored: &Addresses) {
    let (mut gossip, mut seeds) = (control.gossip.borrow_mut(), control.seeds.borrow().clone());
    for (node, address) in stored {
        if gossip.peer_address(*node).is_none() && !seeds.contains(address) {
            seeds.push(address.clone());
        }
    }
    gossip.set_seeds(seeds);
}

/// Blocks, so call it only at startup.
pub fn load_peers(files: &SmallFiles) -> Addresses {
    let loaded = match files.load(PEERS_FILE) {
        Ok(None) => return Addresses::new(),
        Ok(Some(bytes)) => postcard::from_bytes(&bytes).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    loaded
        .inspect_err(|error| tracing::warn!(error, "ignoring the stored addresses of peers"))
        .unwrap_or_default()
}

async fn store_peers(control: &Control, stored: &RefCell<Addresses>) {
    loop {
        let (epoch, current) = (control.views.load().epoch(), peers(control, &stored.borrow()));
        if current != *stored.borrow() {
            match control.files.replace(PEERS_FILE, encode(&current)).await {
                Ok(()) => *stored.borrow_mut() = current,
                Err(error) => tracing::debug!(%error, "cannot store the addresses of peers"),
            }
        }
        control.views.wait_for_epoch(epoch + 1, Instant::now() + STORE_INTERVAL).await;
    }
}

/// Returns the last known addresses of this member and the others.
fn peers(control: &Control, stored: &Addresses) -> Addresses {
    let (gossip, me) = (control.gossip.borrow(), control.identity.node);
    let document = control.newest().filter(|document| document.members.contains_key(&me));
    let members = document.iter().flat_map(|document| document.members.keys());
    let with_address = |node: &NodeId| {
        let address = gossip.peer_address(*node).or(stored.get(node).map(String::as_str))?;
        Some((*node, address.to_owned()))
    };
    let others = members.filter(|node| **node != me).filter_map(with_address).take(PEERS_MAX);
    others.chain(document.as_ref().and_then(|_| with_address(&me))).collect()
}
