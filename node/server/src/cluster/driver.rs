//! The operation driver. It runs on the live, serving member with the lowest id, collects reports
//! from the nodes of all moves, and proposes the next cluster document
//! (`kvasir_core::ring::operation::driver`). Two concurrent drivers do no harm, because at most one
//! successor of a document is chosen.
//!
//! # How data moves
//!
//! `docs/internals/moves.md` specifies the protocol. An operation writes its planned moves into the
//! document. Each move hands one *slot* (one of a partition's N replicas) to a new holder in three
//! steps: copy, switch reads, finish. A *tenure* is one period in which a node holds a slot. A node
//! is *fenced* at a document once it has persisted it and runs no request of an older one.
//!
//! | Role | Responsibility | Code |
//! |---|---|---|
//! | every node | Persists the document, rejects older requests, and reports the epoch at which it is fenced. | `replica/view.rs` |
//! | new holder | Drops data of an earlier tenure before it applies the document. Pulls the replica in chunks, merges and flushes it, and only then reports it as complete. | `cluster/tenure_start.rs`, `background/streaming.rs` |
//! | old holder, or the survivors in a replace | Serve chunks once they are fenced in the new holder's tenure. | `replica/moving.rs` |
//! | old holder | Notes the outgoing replica, and removes it only when a document proves step 3 of that move. | `cluster/cleanup.rs` |
//! | coordinator | Counts a moving slot once, when both its nodes have stored a write. | `coordinator/write.rs`, `core/src/quorum/tally.rs` |
//! | fallback node | Delivers a fallback replica to both nodes of a moving slot, and waits while a slot takes no writes. | `background/hinted_handoff.rs` |
//!
//! - **Fences** need no file of their own, since the document is fsynced before use. Work on a
//!   local replica holds a guard from the version check until its change is visible, and the fence
//!   is reported once all guards of older documents are released. It does not wait for finished
//!   writes to reach the disk, because visible data is in every later chunk.
//! - **No snapshot** is kept while a replica is streamed. Nothing in a moving partition is erased,
//!   so data that existed at the fence is in every later read, possibly merged with newer data.
//! - **Progress** is saved about every half second (in the file `copies`), so a killed node resumes
//!   near where it stopped. Everything before a cursor was synced in the same tenure, and later
//!   writes go to both nodes. A node that has lost part of a partition confirms no transfer of it.
//! - **Chunks** carry a checksum computed where the source read them. They use a separate
//!   connection, so that client requests never queue behind them. `moves.rate` limits the bytes
//!   that a node receives and sends per second, and a low rate uses small chunks. Each side halves
//!   its rate, down to an eighth, while its clients wait more than twice as long as their best in
//!   the last minute, and restores it in steps (`core/src/hinted_handoff/throttle.rs`).
//! - **Clients** see no error from a change of owners before their deadline. If a coordinator and
//!   an owner have different documents, the one that is behind fetches the newer at once. Unless
//!   the other owners reach a quorum meanwhile, the request continues under the new document, where
//!   an earlier acknowledgement still counts if its node's tenure is unchanged. A coordinator that
//!   loses the key before it assigns a dot, or whose targets all reject the request, has applied
//!   nothing and forwards the request (`RequestError::Moved`).
//! - **A quorum read** that counted a moving slot writes its result back to a quorum, since the
//!   next read may reach the slot's other node. Such a slot is therefore queried last.
//! - **Leftovers.** Absence from a document never removes data. A replica that was replaced, or
//!   partly streamed when its move was cancelled, stays until its node gains the partition again.
//! - **A replace** declares a node permanently lost and removes it from every plan
//!   (`core/src/ring/operation/takeover.rs`). Its replicas are rebuilt, and slots that were to move
//!   to it get another target. A move with too few holders left waits until they return, or until
//!   their loss is accepted (`core/src/ring/operation/loss.rs`).
//! - **Cancellation.** A move that is still copying reverts when another owner is suspected, and
//!   restarts later.
//! - **Status.** A blocked operation lists the blocking nodes in its `message`. One that ends
//!   without reaching its goal has failed, and gives the reason.
//! - **Epochs.** All moves that can advance do so in the same epoch, so only the limits on
//!   concurrent moves (8 to and 8 from each node, 256 in total) make more partitions need more
//!   epochs. An operation ends in an epoch of its own, which also removes a member that left or was
//!   replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_admin_api::health::member_health;
use kvasir_core::gossip::{MemberStatus, MemberView};
use kvasir_core::id::NodeId;
use kvasir_core::ring::operation::driver::{MoveLimits, MoveReport, next_child, nodes_to_poll};
use kvasir_core::ring::{Document, OperationRecord, SealedDocument};
use tokio::time::Instant;

use super::ballots;
use super::control::Control;
use super::serving_status::not_serving_reason;
use crate::peer::{Reply, Request};
use crate::replica::moving::decode_report;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn run(control: Rc<Control>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(document) = control.newest().filter(|document| is_driver(&control, document))
        else {
            control.driver_reports.take();
            continue;
        };
        let newcomers = newcomers(&document);
        let reports_by_node =
            fetch_reports(&control, nodes_to_poll(&document), REPORT_TIMEOUT).await;
        let members = control.gossip.borrow().members(control.now_ms());
        let has_started = |node| {
            !newcomers.contains(node)
                || reports_by_node.get(node).is_some_and(|report| report.fenced > 0)
        };
        let alive = members.iter().filter(|m| m.is_local || m.status == MemberStatus::Alive);
        let health = member_health(alive.filter(|m| has_started(&m.id)));
        let child = next_child(&document, &reports_by_node, health, &MoveLimits::default());
        control.driver_reports.replace(reports_by_node);
        let Some(child) = child else { continue };
        if let Some(leaver) = leaver_with_fallbacks(&members, &document, &child) {
            tracing::debug!(%leaver, "the leaving node remains a member until its fallback replicas are handed off");
            continue;
        }
        match ballots::propose(&control, SealedDocument::new(child)).await {
            Ok(chosen) => tracing::debug!(epoch = chosen.epoch, "partition moves advanced"),
            Err(error) => tracing::debug!(%error, "partition moves could not advance yet"),
        }
    }
}

/// Returns the members that wait for their first replica. Gossip does not say when they start to
/// serve, and with few replicas, writes depend on them as soon as a move begins.
fn newcomers(document: &Document) -> BTreeSet<NodeId> {
    let moves = document.operations.values().flat_map(OperationRecord::moves);
    let mut targets =
        BTreeSet::from_iter(moves.filter(|planned| !planned.is_over()).map(|planned| planned.to));
    targets.retain(|node| !document.owns_anything(*node));
    targets
}

/// Returns whether an operation is running and this node is its driver.
fn is_driver(control: &Control, document: &SealedDocument) -> bool {
    let has_running_operation = document.operations.values().any(OperationRecord::is_running);
    // Only serving nodes are candidates. Otherwise the others would leave the role to a node that
    // cannot drive, such as one that awaits its rebuild.
    let candidates = serving_nodes(control);
    let lowest = document.members.keys().find(|node| candidates.contains(node));
    has_running_operation
        && not_serving_reason(control).is_none()
        && lowest == Some(&control.identity.node)
}

/// Returns this node, and the live nodes that gossip no reason for not serving.
fn serving_nodes(control: &Control) -> Vec<NodeId> {
    let members = control.gossip.borrow().members(control.now_ms());
    let serves =
        |m: &MemberView| m.is_local || (m.status == MemberStatus::Alive && m.not_serving.is_none());
    members.iter().filter(|m| serves(m)).map(|m| m.id).collect()
}

/// Returns a member that the proposed `child` document removes although it is up and holds fallback
/// replicas. It must hand them off first, because messages from non-members are rejected.
fn leaver_with_fallbacks(
    members: &[MemberView],
    document: &Document,
    child: &Document,
) -> Option<NodeId> {
    let is_leaving =
        |id: &NodeId| document.members.contains_key(id) && !child.members.contains_key(id);
    let has_fallbacks =
        |m: &&MemberView| m.status.is_up() && m.has_fallback_replicas && is_leaving(&m.id);
    members.iter().find(has_fallbacks).map(|m| m.id)
}

/// Fetches the nodes' reports. Those that are down or do not respond are omitted.
pub async fn fetch_reports(
    control: &Control,
    nodes: impl IntoIterator<Item = NodeId>,
    timeout: Duration,
) -> BTreeMap<NodeId, MoveReport> {
    let fetch = |node| async move { Some((node, fetch_report(control, node, timeout).await?)) };
    join_all(nodes.into_iter().map(fetch)).await.into_iter().flatten().collect()
}

/// Fetches a node's move progress and lost replicas. Returns `None` if it does not respond.
async fn fetch_report(control: &Control, node: NodeId, timeout: Duration) -> Option<MoveReport> {
    if node == control.identity.node {
        return Some(control.moving.report(&control.views, &control.replica));
    }
    let address = control.views.load().reachable(node)?.to_string();
    let deadline = Instant::now() + timeout;
    let call = control.peers.call(Some(node), &address, None, Request::MoveReport, deadline);
    match call.await {
        Ok(Reply::MoveReport(bytes)) => decode_report(&bytes),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::gossip::{Gossip, GossipConfig, LocalNode};
    use kvasir_core::id::ClusterId;
    use kvasir_core::ring::{BucketSettings, Member, MemberState, NewCluster, TokenSecret};

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn document(numbers: &[u8]) -> Document {
        let member = |number: u8| Member {
            machine: format!("m{number}"),
            rack: String::new(),
            zone: String::new(),
            datacenter: "dc1".into(),
            weight: 1,
            state: MemberState::Active,
        };
        let new = NewCluster {
            cluster_id: ClusterId::from_bytes([1; 16]),
            cluster_name: "test".into(),
            seed: 1,
            token_secret: TokenSecret([1; 32]),
            partition_bits: 1,
            members: numbers.iter().map(|number| (id(*number), member(*number))).collect(),
            replication: BTreeMap::from([("dc1".into(), 1)]),
            defaults: BucketSettings::default(),
        };
        Document::first(new).expect("there are enough machines").0
    }

    fn member_view(number: u8, status: MemberStatus, has_fallbacks: bool) -> MemberView {
        let me = LocalNode {
            id: id(number),
            boot: 1,
            nonce: 0,
            cluster: ClusterId::nil(),
            addresses: Default::default(),
            labels: Default::default(),
            version: String::new(),
            mark: 1,
            document: None,
            generation: 0,
        };
        let gossip = Gossip::new(me, vec![], GossipConfig::default()).expect("a member");
        MemberView { status, has_fallback_replicas: has_fallbacks, ..gossip.members(0).remove(0) }
    }

    #[test]
    fn leave_waits_until_fallback_replicas_are_handed_off() {
        let (before, after) = (document(&[1, 2, 3]), document(&[1, 2]));
        let blocker = |members: &[MemberView], child: &Document| {
            leaver_with_fallbacks(members, &before, child)
        };
        let members_with = |has_fallbacks| {
            [
                member_view(1, MemberStatus::Alive, false),
                member_view(3, MemberStatus::Alive, has_fallbacks),
            ]
        };
        assert_eq!(blocker(&members_with(true), &after), Some(id(3)));
        assert_eq!(
            blocker(&members_with(false), &after),
            None,
            "its fallback replicas are delivered"
        );
        assert_eq!(blocker(&members_with(true), &before), None, "this document does not remove it");
        // A suspected node may still hand off its replicas. One that is permanently down cannot.
        assert_eq!(blocker(&[member_view(3, MemberStatus::Suspect, true)], &after), Some(id(3)));
        assert_eq!(blocker(&[member_view(3, MemberStatus::Down, true)], &after), None);
        // Fallback replicas on another node do not block the leave.
        assert_eq!(blocker(&[member_view(1, MemberStatus::Alive, true)], &after), None);
    }
}
