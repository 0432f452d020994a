//! Tests the quorum loop with scripted replicas, in virtual time.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::quorum::{ConsistencyLevel, QuorumProgress};
use kvasir_core::ring::{
    BucketSettings, Document, Member, MemberState, NewCluster, Partition, SealedDocument,
    SlotState, Successor, TokenSecret,
};
use kvasir_storage::TableKey;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

use super::RequestError;
use super::messages::inbox::{Inbox, Response};
use super::quorum::{Event, Quorum, Stop};
use super::worker::latency::SLOW;
use super::worker::placement::Placement;
use super::worker::plan::{Plan, QuorumOptions};
use super::write::carry_over;
use crate::peer::Refusal;
use crate::replica::{ClusterView, FormedCluster, SharedView};

/// A cluster of four members, with two partitions of three replicas.
fn document() -> Document {
    let member = |n: u8| Member {
        machine: format!("m{n}"),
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
        members: (1..=4).map(|n| (NodeId::from_bytes([n; 16]), member(n))).collect(),
        replication: BTreeMap::from([("dc1".into(), 3)]),
        defaults: BucketSettings::default(),
    };
    Document::first(new).expect("four machines are enough for three replicas").0
}

/// The owners of the first partition, and the fourth member.
fn nodes() -> (Vec<NodeId>, NodeId) {
    let owners: Vec<NodeId> = document().table[0].owners().map(|owner| owner.node).collect();
    let other = document().members.into_keys().find(|node| !owners.contains(node)).unwrap();
    (owners, other)
}

/// The plan of the first partition on its first owner.
fn plan(document: &Document) -> Plan {
    let formed = Some(Arc::new(FormedCluster::new(SealedDocument::new(document.clone()))));
    let view = Arc::new(ClusterView { formed, ..ClusterView::blank(nodes().0[0], "dc1") });
    let placement = Placement::new(view, Partition { k: 1, index: 0 }).unwrap();
    Plan::new(Rc::new(placement), TableKey::new(0, b"b", b"k"))
}

fn strict(plan: &Plan, level: ConsistencyLevel) -> QuorumOptions {
    plan.write_options(Some(level), Some(false), None, Instant::now() + Duration::from_secs(1))
}

/// A quorum write that the first owner acknowledges and the second refuses. The third responds
/// after a delay, and the document of epoch 2 arrives after 300 ms.
async fn write(
    second: Refusal,
    third_response: Result<(), Refusal>,
    delay_ms: u64,
) -> Result<(), Stop> {
    let (plan, newer, (owners, _)) = (plan(&document()), plan(&document().child()), nodes());
    let views = Arc::new(SharedView::new(ClusterView::clone(&plan.view)));
    let (local, later) = (LocalSet::new(), views.clone());
    local.spawn_local(async move {
        sleep(Duration::from_millis(300)).await;
        later.store(ClusterView::clone(&newer.view));
    });
    let tally = plan.write_tally(ConsistencyLevel::Quorum)?;
    let options = strict(&plan, ConsistencyLevel::Quorum);
    let mut quorum = Quorum::broadcast(&views, &plan, tally, &options, Instant::now());
    let inbox = Inbox::new(options.deadline);
    let count = async {
        inbox.responder().respond(owners[0], Ok(()));
        inbox.responder().respond(owners[1], Err(second));
        inbox.responder().spawn(owners[2], async move {
            sleep(Duration::from_millis(delay_ms)).await;
            third_response
        });
        while !quorum.is_reached() {
            if let Event::Response(node, ()) = quorum.next(&inbox).await? {
                quorum.tally.ack(node)?;
            }
        }
        Ok(())
    };
    local.run_until(count).await
}

#[tokio::test(start_paused = true)]
async fn quorum_is_not_blocked_by_owner_with_newer_document() {
    assert_eq!(write(Refusal::stale(7), Ok(()), 100).await, Ok(()));
    let late = write(Refusal::stale(7), Ok(()), 5_000).await;
    assert!(matches!(late, Err(Stop::Failed(RequestError::Deadline { acks: 1, .. }))));
}

#[tokio::test(start_paused = true)]
async fn only_full_disks_are_reported_as_a_full_disk() {
    let full = write(Refusal::DiskFull, Err(Refusal::DiskFull), 0).await;
    assert_eq!(full, Err(Stop::Failed(RequestError::DiskFull { may_be_stored: true })));
    let mixed = write(Refusal::DiskFull, Err(Refusal::Unknown("gone".into())), 0).await;
    assert!(matches!(
        mixed,
        Err(Stop::Failed(RequestError::QuorumNotReached { acks: 1, may_be_stored: true, .. }))
    ));
    let newer = write(Refusal::stale(7), Err(Refusal::DiskFull), 0).await;
    assert!(
        matches!(newer, Err(Stop::Failed(RequestError::Deadline { acks: 1, .. }))),
        "{newer:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn quorum_waits_for_a_newer_document_when_needed() {
    let started = Instant::now();
    assert_eq!(write(Refusal::stale(2), Err(Refusal::DiskFull), 0).await, Err(Stop::Replan(2)));
    assert_eq!(started.elapsed(), Duration::from_millis(300));
}

#[tokio::test(start_paused = true)]
async fn read_adds_replica_only_on_failure_hedge_or_silence() {
    let (plan, (owners, _)) = (plan(&document()), nodes());
    let views = SharedView::new(ClusterView::clone(&plan.view));
    for response in [Some(Response::Done(Err(Refusal::Deadline))), Some(Response::Hedge), None] {
        let (started, tally) = (Instant::now(), plan.read_tally(ConsistencyLevel::Quorum).unwrap());
        let candidates = (owners.iter().copied().collect(), started + SLOW);
        let options = strict(&plan, ConsistencyLevel::Quorum);
        let mut quorum = Quorum::select(&views, &plan, tally, &options, candidates);
        let inbox = Inbox::<()>::new(options.deadline);
        let third_requested_after = if response.is_some() { Duration::ZERO } else { SLOW };
        response.into_iter().for_each(|response| inbox.responder().send(owners[1], response));
        let mut requested = Vec::new();
        while let Ok(event) = quorum.next(&inbox).await {
            if let Event::Request(node) = event {
                requested.push((node, started.elapsed()));
            }
        }
        assert_eq!(
            requested,
            [
                (owners[0], Duration::ZERO),
                (owners[1], Duration::ZERO),
                (owners[2], third_requested_after)
            ]
        );
        assert_eq!(started.elapsed(), Duration::from_secs(1));
    }
}

#[tokio::test]
async fn carry_over_keeps_acks_only_for_unchanged_tenures() {
    // The second replica moves to the fourth member, and the third is rebuilt.
    let ((owners, next), mut second) = (nodes(), document().child());
    let slots = second.table[0].slots.get_mut("dc1").unwrap();
    slots[1].state = SlotState::Copying(Successor { node: next, since: 2 });
    slots[2].since = 2;
    second.table[0].version = 2;
    let (old, new) = (plan(&document()), plan(&second));
    let mut tally = old.write_tally(ConsistencyLevel::All).unwrap();
    owners.iter().for_each(|owner| _ = tally.ack(*owner));
    assert_eq!(tally.progress(), QuorumProgress::Done);
    let mut tally =
        carry_over((&old, &tally), &new, &strict(&new, ConsistencyLevel::All), false).unwrap();
    assert_eq!(tally.acks(), &owners[..1], "a moving replica counts with its successor");
    assert_eq!((tally.ack(next), tally.counted()), (Ok(QuorumProgress::NeedMore), 2));
    assert_eq!(tally.ack(owners[2]), Ok(QuorumProgress::Done));
}

#[tokio::test]
async fn carry_over_drops_incomplete_replica_for_blind_write() {
    let ((owners, next), mut before, mut after) = (nodes(), document(), document().child());
    before.table[0].slots.get_mut("dc1").unwrap()[1].state =
        SlotState::Copying(Successor { node: next, since: 1 });
    after.table[0].slots.get_mut("dc1").unwrap()[1].owner = next;
    let (old, new) = (plan(&before), plan(&after));
    for (blind, expected) in [(false, QuorumProgress::Done), (true, QuorumProgress::NeedMore)] {
        let mut tally = old.write_tally(ConsistencyLevel::Quorum).unwrap();
        tally.ack(owners[0]).unwrap();
        tally.ack(next).unwrap();
        assert_eq!(
            carry_over((&old, &tally), &new, &strict(&new, ConsistencyLevel::Quorum), blind)
                .unwrap()
                .progress(),
            expected
        );
    }
}
