//! A survivor's side of `kvasir ring recover` (`kvasir_core::consensus::era`), and the calls that
//! reach it. They also carry the questions with which a node rules out that it runs on a copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::consensus::{EraVote, Standing, StandingId};
use kvasir_core::id::NodeId;
use kvasir_core::ring::Partition;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::control::Control;
use super::{ballots, feature_level};
use crate::peer::{Peers, Refusal, Reply, Request};
use crate::replica::moving;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Until gossip has run this long, a node may lack the address of a member that runs.
const DISCOVERY_MS: u64 = 3_000;

#[derive(Serialize, Deserialize)]
pub(super) enum SurvivorRequest {
    /// Returns a [`SurvivorReport`], after trying to reach these nodes.
    Report(BTreeSet<NodeId>),
    /// Returns whether the vote is stored.
    Vote(StandingId, EraVote),
    /// Returns whether this node responds at its current or its stored address.
    Reaches(NodeId),
    /// Returns whether the receiver runs where its cluster has accepted it.
    IsAtHome,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SurvivorReport {
    pub standing: Standing,
    /// The probed nodes that responded.
    pub responding: BTreeSet<NodeId>,
    pub is_rolled_back: bool,
    pub corrupted: Vec<Partition>,
    /// The intact replicas on a rolled-back volume, whoever owns them now.
    pub restored: Vec<Partition>,
    /// The highest rollback mark that the node knows, of any node.
    pub mark: u64,
    pub generation: u64,
    /// Why the node may run on a copy, and the remedy.
    #[serde(default)]
    pub relocation: Option<(String, String)>,
    /// The members that the node hears at two addresses.
    #[serde(default)]
    pub running_twice: BTreeMap<NodeId, [String; 2]>,
}

/// Returns the response of a node, which may be this one.
pub(super) async fn call<T: DeserializeOwned>(
    control: &Control,
    node: NodeId,
    request: SurvivorRequest,
) -> Option<T> {
    if node == control.identity.node {
        let response = timeout(CALL_TIMEOUT, handle(control, request)).await.ok()?;
        return serde_json::from_value(response).ok();
    }
    let address = control.gossip.borrow().peer_address(node)?.to_owned();
    let request = Request::Recover(json!(request).to_string().into());
    match control.peers.call(node, &address, None, request, Instant::now() + CALL_TIMEOUT).await {
        Ok(Reply::Message(body)) => serde_json::from_slice(&body).ok(),
        _ => None,
    }
}

/// Whether the member at `address` gets a response from `node`.
pub async fn reaches(peers: &Peers, address: &str, node: NodeId, deadline: Instant) -> bool {
    let request = Request::Recover(json!(SurvivorRequest::Reaches(node)).to_string().into());
    let Ok(Reply::Message(body)) = peers.call(None, address, None, request, deadline).await else {
        return false;
    };
    serde_json::from_slice(&body).unwrap_or(false)
}

pub(super) async fn handle_request(control: &Control, body: &[u8]) -> Reply {
    match serde_json::from_slice(body) {
        Ok(request) => Reply::Message(handle(control, request).await.to_string().into()),
        Err(error) => Reply::Refused(Refusal::Malformed(format!("recovery message: {error}"))),
    }
}

async fn handle(control: &Control, request: SurvivorRequest) -> Value {
    match request {
        SurvivorRequest::Report(probed) => json!(report(control, probed).await),
        SurvivorRequest::Vote(seen, vote) => {
            let mut acceptor = control.acceptor.lock().await;
            json!(acceptor.vote_for_era(seen, vote) && ballots::persist(control, &acceptor).await)
        }
        SurvivorRequest::Reaches(node) => json!(probe_now(control, node).await),
        SurvivorRequest::IsAtHome => json!(control.relocation.borrow().is_none()),
    }
}

/// Does not wait for gossip to find the node, since the requester waits only briefly.
async fn probe_now(control: &Control, node: NodeId) -> bool {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let current = control.gossip.borrow().peer_address(node).map(str::to_owned);
    let Some(address) = current.or_else(|| control.stored_addresses.borrow().get(&node).cloned())
    else {
        return false;
    };
    feature_level::ask_address(&control.peers, (Some(node), &address), deadline).await.is_some()
}

async fn report(control: &Control, probed: BTreeSet<NodeId>) -> SurvivorReport {
    sleep(Duration::from_millis(DISCOVERY_MS.saturating_sub(control.now_ms()))).await;
    let (me, deadline) = (control.identity.node, Instant::now() + PROBE_TIMEOUT);
    let probe = async |node| feature_level::ask(control, node, deadline).await.map(|_| node);
    let responding = join_all(probed.into_iter().map(probe)).await.into_iter().flatten().collect();
    let acceptor = control.acceptor.lock().await;
    let (state, members) = (acceptor.state(), control.gossip.borrow().members(control.now_ms()));
    let stored = state.peers.values().chain(&state.behind).map(|mark| mark.count);
    let entries = state
        .chosen
        .iter()
        .flat_map(|document| Partition::all(document.partition_bits).zip(&document.table));
    let owned = entries.filter_map(|(partition, entry)| entry.tenure(me).map(|_| partition));
    let is_rolled_back =
        state.behind.is_some() || control.stale_data.reason(state.chosen.as_deref(), me).is_some();
    let mut restored = Vec::from_iter(control.handovers.borrow().partitions());
    restored.extend(control.stale_data.marker.borrow().iter().flat_map(|marker| &marker.held));
    restored.retain(|partition| {
        is_rolled_back && moving::is_intact(control.replica.store(), *partition)
    });
    SurvivorReport {
        standing: Standing::from_state(state),
        responding,
        is_rolled_back,
        restored,
        corrupted: owned
            .filter(|partition| !moving::is_intact(control.replica.store(), *partition))
            .collect(),
        mark: stored
            .chain(members.iter().map(|member| member.remembered_mark))
            .fold(state.mark, u64::max),
        generation: control.replica.generation().current(),
        relocation: control.relocation.borrow().as_ref().map(|to| (to.to_string(), to.remedy())),
        running_twice: control.gossip.borrow().running_twice().collect(),
    }
}
