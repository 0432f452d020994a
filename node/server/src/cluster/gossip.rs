//! The gossip loop: ticks the membership state, sends and receives gossip messages, pulls newer
//! cluster documents, and publishes the view that routes requests.
//!
//! The loop never waits for the disk, so that heartbeats stay regular.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kvasir_core::gossip::{DocumentId, GossipEvent, GossipMessage, OutgoingMessage, Recipient};
use kvasir_core::id::NodeId;
use tokio::time::{Instant, timeout};

use super::ballots;
use super::control::Control;
use super::publish::publish;
use crate::peer::{Reply, Request};

const PULL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for one node's copy of a document before also requesting it from the next.
const PULL_HEDGE_DELAY: Duration = Duration::from_millis(100);

pub(super) async fn run(control: Rc<Control>) {
    let interval = Duration::from_millis(control.gossip.borrow().config().interval_ms);
    loop {
        let now = control.now_ms();
        let sends = {
            let mut rng = control.rng.borrow_mut();
            control.gossip.borrow_mut().tick(now, &mut *rng)
        };
        send_all(&control, sends);
        process_events(&control);
        tokio::time::sleep(interval).await;
    }
}

pub(super) fn receive(control: &Rc<Control>, from: NodeId, body: &[u8]) {
    let message: GossipMessage = match postcard::from_bytes(body) {
        Ok(message) => message,
        Err(error) => {
            tracing::debug!(%from, %error, "cannot decode a gossip message");
            return;
        }
    };
    let now = control.now_ms();
    let sends = control.gossip.borrow_mut().receive(now, from, message);
    send_all(control, sends);
    process_events(control);
}

/// Announces that this node is leaving, so that its peers need not detect a failure.
pub async fn leave(control: &Control) {
    let sends = {
        let mut rng = control.rng.borrow_mut();
        control.gossip.borrow_mut().leave(control.now_ms(), &mut *rng)
    };
    send_all(control, sends);
    // Gives the event loop time to send the frames before the process exits.
    tokio::time::sleep(Duration::from_millis(50)).await;
    control.peers.close();
}

fn send_all(control: &Control, sends: Vec<OutgoingMessage>) {
    for OutgoingMessage { to, message } in sends {
        let (node, address) = match to {
            Recipient::Node(node) => {
                let address = control.gossip.borrow().peer_address(node).map(str::to_string);
                let Some(address) = address else { continue };
                (Some(node), address)
            }
            Recipient::Address(address) => (None, address),
        };
        match postcard::to_vec(&message) {
            Ok(body) => control.peers.notify(node, &address, Request::Gossip(Bytes::from(body))),
            Err(error) => tracing::error!(%error, "cannot encode a gossip message"),
        }
    }
}

/// Logs gossip events, pulls any newer document and publishes the view, after each state change.
fn process_events(control: &Rc<Control>) {
    let events = control.gossip.borrow_mut().take_events();
    for event in events {
        log_event(&event);
        if let GossipEvent::OwnIdInUse { boot, .. } = event {
            ballots::raise_boot(control, boot);
        }
    }
    pull_newest(control);
    publish(control);
}

fn log_event(event: &GossipEvent) {
    match event {
        GossipEvent::Joined(id) => tracing::info!(%id, "member discovered"),
        GossipEvent::Changed { id, from, to } => {
            tracing::info!(%id, from = from.name(), to = to.name(), "member status changed");
        }
        GossipEvent::Restarted { id, boot } => tracing::info!(%id, boot, "member restarted"),
        GossipEvent::Forgotten(id) => tracing::info!(%id, "member removed from gossip"),
        GossipEvent::Refuted { accuser, refutation } => {
            tracing::info!(%accuser, refutation, "refuted a report that this node is down");
        }
        GossipEvent::Foreign { cluster, address } => {
            tracing::warn!(%cluster, address, "received gossip from a node of another cluster");
        }
        GossipEvent::Cloned { id, listed, other } => {
            tracing::error!(%id, ?listed, ?other, "two processes use the same node id: a volume was cloned. Stop the one on the \
                 copy or on the older directory, and restart the other");
        }
        GossipEvent::OwnIdInUse { boot, address } => {
            tracing::error!(
                boot,
                address,
                "another process uses this node's id with the same or a later boot number: the \
                 volume was cloned or rolled back. Stop the process on the copy or on the older \
                 directory"
            );
        }
        GossipEvent::DuplicateProcess { boot, address } => {
            tracing::error!(
                boot,
                address,
                "not serving data: the cluster uses another process that runs on a clone of this \
                 volume. Stop the one on the copy or on the older directory, and restart the \
                 other"
            );
        }
        GossipEvent::MarkBehind { id, heard, remembered } => {
            tracing::error!(%id, heard, remembered, "a member's volume was rolled back to an older state");
        }
    }
}

/// Starts fetching the newest document that gossip has announced, if this node lacks it.
fn pull_newest(control: &Rc<Control>) {
    if let Some((newest, holders)) = newest_announced(control)
        && newest.epoch > control.epoch()
        && control.skipped_document.get() != Some(newest)
    {
        pull(control, newest, holders);
    }
}

/// After a recovery, members come first: the nodes that it gave up may have recovered too, and
/// their epochs would hide this cluster's.
fn newest_announced(control: &Control) -> Option<(DocumentId, Vec<NodeId>)> {
    let gossip = control.gossip.borrow();
    let recovered = control.newest().filter(|own| !own.recoveries.is_empty());
    let of_members =
        recovered.and_then(|own| gossip.newest_document_of(|node| own.members.contains_key(&node)));
    of_members
        .filter(|(newest, _)| newest.epoch > control.epoch())
        .or_else(|| gossip.newest_document())
}

/// Fetches the document of `epoch` from a node that has it, without waiting for gossip.
pub(super) fn pull_from(control: &Rc<Control>, holder: NodeId, epoch: u64) {
    if epoch <= control.epoch() {
        return;
    }
    let control = control.clone();
    tokio::task::spawn_local(async move {
        if let Some(document) = fetch(&control, holder).await {
            ballots::learn(&control, &document).await;
        }
    });
}

/// Fetches the document of `holder` if it is newer than the local one. Returns `None` while another
/// fetch from that node is in flight.
async fn fetch(control: &Control, holder: NodeId) -> Option<Bytes> {
    let address = control.gossip.borrow().peer_address(holder).map(str::to_string)?;
    if !control.fetching.borrow_mut().insert(holder) {
        return None;
    }
    let _guard = FetchGuard(control, holder);
    let deadline = Instant::now() + PULL_TIMEOUT;
    let request = Request::FetchDocument { have_epoch: control.epoch() };
    let reply = control.peers.call(Some(holder), &address, None, request, deadline).await;
    match reply {
        Ok(Reply::Document(document)) => document,
        _ => None,
    }
}

/// Marks a fetch from a node as in flight until dropped.
struct FetchGuard<'a>(&'a Control, NodeId);

impl Drop for FetchGuard<'_> {
    fn drop(&mut self) {
        self.0.fetching.borrow_mut().remove(&self.1);
    }
}

/// Requests a newer document from the nodes that have it, hedging after [`PULL_HEDGE_DELAY`].
fn pull(control: &Rc<Control>, newest: DocumentId, holders: Vec<NodeId>) {
    if control.pulling.replace(true) {
        return;
    }
    let control = control.clone();
    tokio::task::spawn_local(async move {
        let mut fetches = FuturesUnordered::new();
        let mut found = None;
        for holder in holders.into_iter().filter(|holder| *holder != control.identity.node) {
            fetches.push(fetch(&control, holder));
            if let Ok(Some(Some(document))) = timeout(PULL_HEDGE_DELAY, fetches.next()).await {
                found = Some(document);
                break;
            }
        }
        while found.is_none()
            && let Some(document) = fetches.next().await
        {
            found = document;
        }
        if let Some(document) = found {
            // Remember a rejected document, or a non-member would fetch it again every second.
            let accepted = ballots::learn(&control, &document).await;
            control.skipped_document.set((!accepted).then_some(newest));
        }
        tracing::debug!(
            epoch = newest.epoch,
            have = control.epoch(),
            "fetched the cluster document"
        );
        control.pulling.set(false);
    });
}
