//! Raises the cluster's feature level once every member has confirmed it.
//!
//! Members are asked directly, because gossip says nothing about one that nobody has heard from.
//! The raise is a child of the document whose members were asked, so a concurrent join voids it. A
//! member that is downgraded after it confirmed is refused like any other older node.
//!
//! The raise to [`FeatureLevel::OLDEST`] needs only a majority, since nothing is served before it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use kvasir_admin_api::{FeatureLevelStatus, LevelBlocker, LevelBlockerReason};
use kvasir_core::id::NodeId;
use kvasir_core::ring::{Document, FeatureLevel, LevelSupport, SealedDocument};
use tokio::time::{Instant, sleep};

use super::control::Control;
use super::{ballots, older_members};
use crate::peer::{CallError, CloseReason, Peers, Reply, Request};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_ASKS_MAX: usize = 64;

/// Runs until the cluster has the highest level of this build.
pub(super) async fn run(control: Rc<Control>) {
    let mut polls_ready = 0;
    loop {
        let newest = control.newest();
        if newest.as_ref().is_some_and(|newest| newest.feature_level == FeatureLevel::LATEST) {
            break;
        }
        if let Some(newest) = newest {
            let is_ready = poll(&control, &newest).await > newest.feature_level;
            older_members::report(&control, &newest);
            polls_ready = if is_ready { polls_ready + 1 } else { 0 };
            // Members take turns, so that their ballots do not preempt each other.
            let turn = newest.members.keys().position(|node| *node == control.identity.node);
            if turn.is_some_and(|turn| polls_ready > turn) {
                raise(&control, &newest).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    if control.level_support.allowed() < FeatureLevel::LATEST {
        let level = FeatureLevel::LATEST;
        tracing::warn!("node.feature_level_max has no effect: the cluster is at level {level}");
    }
}

/// Asks the members that have started since the last poll. Returns the level that all allow.
async fn poll(control: &Control, document: &Document) -> FeatureLevel {
    let mut processes: BTreeMap<NodeId, u64> = {
        let gossip = control.gossip.borrow();
        let up = gossip.contacts().filter(|contact| contact.status.is_up());
        up.map(|contact| (contact.profile.id, contact.profile.nonce)).collect()
    };
    let known = &control.member_levels;
    known.borrow_mut().retain(|node, (nonce, _)| processes.get(node) == Some(nonce));
    processes.retain(|node, _| {
        document.members.contains_key(node) && !known.borrow().contains_key(node)
    });
    let responses = ask_all(control, processes.keys().copied()).await;
    let mut known = known.borrow_mut();
    for ((node, nonce), support) in processes.into_iter().zip(responses) {
        known.extend(support.map(|support| (node, (nonce, support))));
    }
    FeatureLevel::confirmed_by(document.members.keys().map(|node| Some(known.get(node)?.1)))
}

async fn raise(control: &Rc<Control>, parent: &SealedDocument) {
    // Ask again, since gossip may not have noticed a restart yet.
    let feature_level = confirmed_level(control, parent).await;
    if feature_level <= parent.feature_level {
        return control.member_levels.borrow_mut().clear();
    }
    let child = SealedDocument::new(Document { feature_level, ..parent.child() });
    match ballots::propose(control, child).await {
        Ok(_) => tracing::info!(%feature_level, "feature level raised; older versions are refused"),
        Err(error) => tracing::debug!(%error, "cannot raise the feature level yet"),
    }
}

/// Returns the highest level that the members of `document` confirm now.
async fn confirmed_level(control: &Control, document: &Document) -> FeatureLevel {
    let replies = ask_all(control, document.members.keys().copied()).await;
    match replies.iter().flatten().count() * 2 > replies.len() {
        true => FeatureLevel::confirmed_by(replies),
        false => document.feature_level,
    }
}

/// Returns the level of a new cluster, or else the members that did not respond.
pub(super) async fn initial_level(
    control: &Control,
    first: &Document,
) -> Result<FeatureLevel, Vec<NodeId>> {
    let replies = ask_all(control, first.members.keys().copied()).await;
    let silent = first.members.keys().zip(&replies).filter(|(_, reply)| reply.is_none());
    let silent = Vec::from_iter(silent.map(|(node, _)| *node));
    if silent.is_empty() {
        Ok(FeatureLevel::confirmed_by(replies).max(FeatureLevel::OLDEST))
    } else {
        Err(silent)
    }
}

async fn ask_all(
    control: &Control,
    nodes: impl Iterator<Item = NodeId>,
) -> Vec<Option<LevelSupport>> {
    let deadline = Instant::now() + ASK_TIMEOUT;
    let asks = stream::iter(nodes).map(|node| ask(control, node, deadline));
    asks.buffered(CONCURRENT_ASKS_MAX).collect().await
}

/// Whether a node responds, and cannot run at `level`.
pub(super) async fn is_too_old(control: &Control, node: NodeId, level: FeatureLevel) -> bool {
    let deadline = Instant::now() + ASK_TIMEOUT;
    let mut support = ask(control, node, deadline).await;
    if support.is_none() {
        // A connection from before the raise is closed at its next frame, without a reply.
        sleep(ASK_TIMEOUT / 4).await;
        support = ask(control, node, deadline).await;
    }
    support.is_some_and(|support| support.supported < level)
}

pub(super) async fn ask(
    control: &Control,
    node: NodeId,
    deadline: Instant,
) -> Option<LevelSupport> {
    if node == control.identity.node {
        return Some(control.level_support);
    }
    let address = control.gossip.borrow().peer_address(node)?.to_owned();
    ask_address(&control.peers, (Some(node), &address), deadline).await
}

/// Returns the levels that the node at an address confirms, if it responds.
pub async fn ask_address(
    peers: &Peers,
    (node, address): (Option<NodeId>, &str),
    deadline: Instant,
) -> Option<LevelSupport> {
    match peers.call(node, address, None, Request::FeatureLevel, deadline).await {
        Ok(Reply::FeatureLevel(support)) => Some(support),
        Err(CallError::Refused(CloseReason::TooOld { supported, .. })) => {
            Some(LevelSupport { supported, held: None })
        }
        _ => None,
    }
}

/// Returns the cluster's level and the members that hold it back, as of the last poll.
pub fn status(control: &Control) -> Option<FeatureLevelStatus> {
    let (document, known) = (control.newest()?, control.member_levels.borrow());
    let (current, supported) = (document.feature_level, FeatureLevel::LATEST);
    let blocker = |&node: &NodeId| {
        let why = match known.get(&node) {
            None => LevelBlockerReason::Unconfirmed,
            Some((_, support)) if support.supported <= current => LevelBlockerReason::OlderVersion,
            Some((_, support)) if support.allowed() <= current => LevelBlockerReason::Held,
            Some(_) => return None,
        };
        (current < supported).then_some(LevelBlocker { node, why })
    };
    let held_back_by = document.members.keys().filter_map(blocker).collect();
    let refused = older_members::refused(control, &document);
    Some(FeatureLevelStatus { current, supported, held_back_by, refused })
}
