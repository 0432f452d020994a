//! The driver of operations: on the living member with the lowest id, a loop that asks the nodes of all
//! moves what they did and proposes the next document (`kvasir_core::ring::driver`). Two drivers at once
//! do no harm: of two children of one document at most one is chosen.
//!
//! # How data moves
//!
//! An operation that moves data takes its plan, slot by slot, into the document and runs until its moves are over.
//!
//! | who | does what | where |
//! |---|---|---|
//! | the living member with the lowest id | asks the nodes of all moves what they did, proposes the next document | `cluster/driver.rs`, `core/src/ring/driver.rs` |
//! | everybody | persists the document, shuts out older versions of an entry, and says up to which epoch nobody is left inside who entered under an older one | `replica/view.rs` |
//! | the new holder | drops what lies there of an earlier tenure before the document is in force, pulls the copy piece by piece, merges, flushes, and only then says that it has it | `cluster/tenure_start.rs`, `background/streaming.rs` |
//! | the old holder, or survivors of a replace | give pieces once they are fenced in the new holder's tenure | `replica/moving.rs` |
//! | the old holder | removes its copy after the third step | `cluster/cleanup.rs` |
//! | a coordinator | counts slots: while one moves, both its nodes must store a write and count once together; where it needs an owner that knows a newer version it sends the same delta again under it, and begins a read anew; where the key is no longer its own it hands over | `coordinator/put.rs`, `coordinator/get.rs`, `coordinator/forward.rs`, `core/src/quorum/tally.rs` |
//! | a stand-in | hands a copy to both nodes of a slot that moves, and waits while a slot has nobody | `background/hinted_handoff.rs` |
//!
//! - The version that a node has persisted *is* the document: it is fsynced before it is used, so a fence needs no
//!   file of its own. Whoever works on a local copy holds a pass from before the version is checked until the change
//!   is visible; the fence is told when the last pass of older documents is gone. The fence does not wait for the
//!   disk of those who are done: what is visible is in every later piece.
//! - No snapshot is kept while a copy is pulled. What was there at the fence is there at every later look, merged
//!   with more, since nothing of a partition that moves is erased.
//! - How far each copy is is stored every half second (`copies`), so a node that is killed goes on where it was. All
//!   that came before a cursor was synced in the same tenure, and what is written since goes to both nodes of the
//!   slot. A node that lost part of a partition vouches for no copy of it.
//! - Each piece carries a checksum from where its source read it (`core/src/ring/piece.rs`), and travels on a
//!   connection of its own (class `stream`), so that requests of clients never queue behind copies. `moves.rate`
//!   bounds what a node takes and gives in a second. Each side halves its part of it while its clients wait more
//!   than twice as long as they did at best in the last minute, down to an eighth, and gives back in steps
//!   (`core/src/hinted_handoff/throttle.rs`); a slow rate comes in small pieces.
//! - No client is told that owners changed while it has time left. An owner that refuses because it knows a newer
//!   document is asked for that document at once, whatever gossip says (`cluster/gossip.rs`, `pull_from`), and one
//!   that is behind asks whoever showed to be ahead. Meanwhile the others may be enough by the version that they
//!   know. If not, the request goes on under the newer version once it is in force here, and who stored the write
//!   already counts there as long as its tenure is the same (`put.rs`, `Counting::under`; the model's
//!   `AcksAcrossTenures` is the rule left out). A coordinator that owned the key when it planned and no longer does
//!   when it would mint has applied nothing: it hands the request to the owners of now (`RequestError::Moved`),
//!   and so does one whose targets all refuse.
//! - What was handed over is removed: the old holder notes whom it gives what before the document that says so is in
//!   force (`handovers`), and drops its copy by one logged record of the engine once a document shows the third step
//!   of that very move (`core/src/ring/handover.rs`, `cluster/cleanup.rs`). That a document does not name a node
//!   removes nothing: a copy that was replaced, or that was on its way when the move was taken back, stays until its
//!   node gains the partition again.
//! - An operation whose moves wait for somebody says for whom in its `message` (`core/src/ring/waiting.rs`). One
//!   that ends without its aim has failed and says why (`ending.rs`).
//! - A replace is the word that a node is lost for good (`outgoing.rs`). It is planned on the table as it will be
//!   once all that runs is over, and takes the lost node out of every plan (`takeover.rs`): its copies are rebuilt
//!   whoever planned to move them, and what was to come to it goes to another heir, in the operation that planned
//!   it. In step 1 of a move towards it the slot first goes back, in the same epoch. So a chain of lost successors
//!   comes to its end, and so do a join or a leave beside it. What too few holders are left for is given up; a copy
//!   that counts for writes (step 2) and was not filled has no way back and waits for them.
//! - A read at a quorum that counted one node of a moving slot stores what it found at the other before it answers,
//!   since the next read may meet that one. Such a copy is asked last.
//! - A move before its second step is taken back when another owner is suspected, and begins anew later. An
//!   operation ends in an epoch of its own, and a member that left or was replaced goes with it.
//! - In one epoch all moves go a step that can, so the number of epochs does not grow with the number of partitions,
//!   but for the limit of moves at once (8 given to, and 8 by, each node).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use kvasir_core::gossip::{MemberView, Status};
use kvasir_core::id::NodeId;
use kvasir_core::ring::driver::{Limits, Report, Seems, asked, next_child};
use kvasir_core::ring::{Document, OperationRecord, Sealed};
use tokio::time::Instant;

use super::ballots;
use super::control::Control;
use super::fitness::unfit;
use crate::peer::{Reply, Request};

/// Between two looks.
const BEAT: Duration = Duration::from_millis(200);
/// Longest wait for a report.
const ANSWER: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn run(control: Rc<Control>) {
    loop {
        tokio::time::sleep(BEAT).await;
        let Some(document) = control.newest().filter(|document| drives(&control, document)) else {
            continue;
        };
        let reports = reports(&control, &document).await;
        let up = up(&control);
        let seems = |node: NodeId| if up.contains(&node) { Seems::Up } else { Seems::Away };
        let Some(child) = next_child(&document, &reports, seems, &Limits::default()) else {
            continue;
        };
        let members = control.gossip.borrow().members(control.now_ms());
        if let Some(leaver) = keeps_copies(&members, &document, &child) {
            tracing::debug!(%leaver, "the leaving node remains a member until its fallback replicas are handed off");
            continue;
        }
        match ballots::propose(&control, Sealed::new(child)).await {
            Ok(chosen) => tracing::debug!(epoch = chosen.epoch, "partition moves advanced"),
            Err(error) => tracing::debug!(%error, "partition moves could not advance yet"),
        }
    }
}

/// Whether an operation runs and it is this node that drives.
fn drives(control: &Control, document: &Sealed) -> bool {
    let runs = document.operations.values().any(OperationRecord::is_running);
    // Who is to be rebuilt does not drive: it would be waited for.
    let serving = serving(control);
    let lowest = document.members.keys().find(|node| serving.contains(node));
    runs && unfit(control).is_none() && lowest == Some(&control.identity.node)
}

/// Who is alive and said nothing of serving no data, this node too.
fn serving(control: &Control) -> Vec<NodeId> {
    let members = control.gossip.borrow().members(control.now_ms());
    let serves = |m: &MemberView| m.me || (m.status == Status::Alive && m.not_serving.is_none());
    members.iter().filter(|m| serves(m)).map(|m| m.id).collect()
}

/// A member that the child no longer names though it is up and keeps writes that were counted there in the
/// place of other owners: it hands them back as long as it is a member, and is not heard afterwards.
fn keeps_copies(members: &[MemberView], document: &Document, child: &Document) -> Option<NodeId> {
    let goes = |id: &NodeId| document.members.contains_key(id) && !child.members.contains_key(id);
    let keeps = |m: &&MemberView| m.status.is_up() && m.keeps_copies && goes(&m.id);
    members.iter().find(keeps).map(|m| m.id)
}

/// Who is alive, this node too.
fn up(control: &Control) -> Vec<NodeId> {
    let members = control.gossip.borrow().members(control.now_ms());
    members.into_iter().filter(|m| m.me || m.status == Status::Alive).map(|m| m.id).collect()
}

/// What the nodes of all moves say that they did; of those that answer.
async fn reports(control: &Rc<Control>, document: &Sealed) -> BTreeMap<NodeId, Report> {
    let ask = asked(document)
        .into_iter()
        .map(|node| async move { Some((node, report_of(control, node).await?)) });
    join_all(ask).await.into_iter().flatten().collect()
}

/// What a node says that it did for moves, and what it lost; none if it does not answer.
pub async fn report_of(control: &Control, node: NodeId) -> Option<Report> {
    if node == control.identity.node {
        return Some(control.moving.report(&control.views, control.replica.store()));
    }
    let address = control.gossip.borrow().peer_address(node).map(str::to_string)?;
    let deadline = Instant::now() + ANSWER;
    let call = control.peers.call(Some(node), &address, None, Request::MoveReport, deadline);
    match call.await {
        Ok(Reply::MoveReport(bytes)) => postcard::from_bytes(&bytes).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvasir_core::gossip::{Gossip, GossipConfig, Me};
    use kvasir_core::id::ClusterId;
    use kvasir_core::ring::{BucketSettings, Member, MemberState, NewCluster, TokenSecret};

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn document(numbers: &[u8]) -> Document {
        let place = |number: u8| Member {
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
            members: numbers.iter().map(|number| (id(*number), place(*number))).collect(),
            replication: BTreeMap::from([("dc1".into(), 1)]),
            defaults: BucketSettings::default(),
        };
        Document::first(new).expect("machines enough").0
    }

    fn heard(number: u8, status: Status, keeps_copies: bool) -> MemberView {
        let me = Me {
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
        MemberView { status, keeps_copies, ..gossip.members(0).remove(0) }
    }

    #[test]
    fn who_leaves_stays_a_member_while_it_keeps_what_was_counted_there() {
        let (before, after) = (document(&[1, 2, 3]), document(&[1, 2]));
        let waits =
            |members: &[MemberView], child: &Document| keeps_copies(members, &before, child);
        let up = |keeps| [heard(1, Status::Alive, false), heard(3, Status::Alive, keeps)];
        assert_eq!(waits(&up(true), &after), Some(id(3)));
        assert_eq!(waits(&up(false), &after), None, "it has handed them back");
        assert_eq!(waits(&up(true), &before), None, "it does not go in this child");
        // Suspected is not down: it may still hand them back. One that is down for good cannot.
        assert_eq!(waits(&[heard(3, Status::Suspect, true)], &after), Some(id(3)));
        assert_eq!(waits(&[heard(3, Status::Down, true)], &after), None);
        // That another one keeps copies holds nobody up who has none.
        assert_eq!(waits(&[heard(1, Status::Alive, true)], &after), None);
    }
}
