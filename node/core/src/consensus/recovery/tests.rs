//! Tests of vote recovery after a rollback.

use super::super::harness::{TestCluster, child};
use super::*;
use crate::consensus::{Proposer, Readiness, RollbackMark, RollbackMarks, RoundOutcome};
use crate::ring::SealedDocument;
use crate::ring::fixtures::{member, node};

/// Nodes 0 and 2 accept `candidate`, and the proposer on node 0 crashes before announcing it. Node
/// 2's volume is then rolled back to before its votes.
fn vote_then_roll_back(members: &mut TestCluster, candidate: &SealedDocument) {
    let backup = members.acceptor_mut(2).state().clone();
    let (mut crashing, send) =
        Proposer::start(members.acceptor_mut(0), candidate.clone(), None).unwrap();
    let (reached, late): (Vec<_>, Vec<_>) = send.into_iter().partition(|(to, _)| *to == node(2));
    for (to, message) in reached.into_iter().chain(late) {
        let reply = members.deliver(to, node(0), message).unwrap();
        for (to, accept) in crashing.receive(to, reply).send {
            if to == node(0) || to == node(2) {
                members.deliver(to, node(0), accept);
            }
        }
    }
    assert!(members.acceptor_mut(2).state().accepted.is_some());
    members.restart(2, backup, &[0]);
}

#[test]
fn recovery_restores_lost_vote() {
    let mut members = TestCluster::new(3);
    let candidate = child(&members.first.clone(), 1);
    vote_then_roll_back(&mut members, &candidate);
    assert_eq!(members.acceptor_mut(2).readiness(), Readiness::Recovering);
    assert_eq!(members.recover(2), Some(RecoveryOutcome::Recovered));
    assert_eq!(members.acceptor_mut(2).readiness(), Readiness::Ready);
    let vote = members.acceptor_mut(2).state().accepted.clone().unwrap();
    assert_eq!(vote.document, candidate);
    let remembered = members.acceptor_mut(0).state().peers[&node(2)];
    assert!(members.acceptor_mut(2).state().mark > remembered.count);
    // With node 0 isolated, the others finish its round.
    members.isolated.insert(node(0));
    let other = child(&members.first.clone(), 2);
    let above = members.acceptor_mut(2).state().promised;
    assert_eq!(members.run_round(1, &other, above), RoundOutcome::Chosen(candidate));
}

#[test]
fn recovery_needs_half_of_members_excluding_itself() {
    let mut members = TestCluster::new(3);
    let candidate = child(&members.first.clone(), 1);
    vote_then_roll_back(&mut members, &candidate);
    members.isolated.insert(node(1));
    assert_eq!(members.recover(2), None);
    assert_eq!(members.acceptor_mut(2).readiness(), Readiness::Recovering);
    members.isolated.clear();
    // A member that is itself recovering does not count.
    members
        .acceptor_mut(1)
        .observe_remembered_mark(node(0), Some(RollbackMark { count: 99, epoch: 1 }));
    assert_eq!(members.recover(2), None);
}

#[test]
fn recovery_raises_promises_of_other_members() {
    let mut members = TestCluster::new(5);
    let candidate = child(&members.first.clone(), 1);
    vote_then_roll_back(&mut members, &candidate);
    assert_eq!(members.recover(2), Some(RecoveryOutcome::Recovered));
    let term = members.acceptor_mut(2).state().promised;
    let raised = [0, 1, 3, 4].map(|number| members.acceptor_mut(number).state().promised);
    assert!(raised.iter().filter(|promised| **promised == term).count() >= 3, "{raised:?}");
}

#[test]
fn recovery_retries_with_higher_term_when_outbid() {
    let mut members = TestCluster::new(3);
    let candidate = child(&members.first.clone(), 1);
    vote_then_roll_back(&mut members, &candidate);
    let high = Term { counter: 900, node: node(1) };
    let (epoch, parent) = (2, members.first.hash());
    let prepare = ConsensusMessage::Prepare { epoch, parent, term: high, candidate: None };
    members.deliver(node(0), node(1), prepare);
    let (mut attempt, send) = Recovery::start(members.acceptor_mut(2), None).unwrap();
    let (to, message) = send[0].clone();
    let reply = members.deliver(to, node(2), message).unwrap();
    let ended = attempt.receive(members.acceptor_mut(2), to, reply).outcome;
    assert_eq!(ended, Some(RecoveryOutcome::Retry(Some(high))));
    let (next, _) = Recovery::start(members.acceptor_mut(2), None).unwrap();
    assert!(next.term() > high);
}

#[test]
fn recovery_adopts_newer_document_first() {
    let mut members = TestCluster::new(3);
    let candidate = child(&members.first.clone(), 1);
    let backup = members.acceptor_mut(2).state().clone();
    members.run_round(0, &candidate, None);
    members.restart(2, backup, &[]);
    members
        .acceptor_mut(2)
        .observe_remembered_mark(node(1), Some(RollbackMark { count: 9, epoch: 1 }));
    assert_eq!(members.acceptor_mut(2).state().epoch(), 1);
    let (mut recovery, send) = Recovery::start(members.acceptor_mut(2), None).unwrap();
    let (to, message) = send[0].clone();
    let reply = members.deliver(to, node(2), message).unwrap();
    let step = recovery.receive(members.acceptor_mut(2), to, reply);
    assert_eq!(step.acceptor.adopted, Some(candidate));
    assert_eq!(step.outcome, Some(RecoveryOutcome::Retry(None)));
    assert_eq!(members.recover(2), Some(RecoveryOutcome::Recovered));
}

/// A member votes for epoch 3 among the members of epoch 2, is rolled back to epoch 1, and reaches
/// only members that never learned of epoch 2. Recovering with them would not restore its vote for
/// epoch 3. The epoch in its rollback mark reveals this.
#[test]
fn recovery_waits_for_epoch_in_rollback_mark() {
    let mut members = TestCluster::with_non_members(4, 5);
    let first = members.first.clone();
    let backup = members.acceptor_mut(1).state().clone();
    // Epoch 2 adds node 4, and removes members 2 and 3 unless they own a partition.
    let mut second = first.child();
    second.table.clone_from(&first.table);
    for removed in [2, 3] {
        if !first.owns_anything(node(removed)) {
            second.members.remove(&node(removed));
        }
    }
    second.members.insert(node(4), member(4));
    let second = SealedDocument::new(second);
    members.acceptor_mut(1).adopt(second.clone());
    let voted = RollbackMark { count: 8, epoch: 2 };
    members.acceptor_mut(2).remember_marks(&RollbackMarks::from([(node(1), voted)]));
    members.acceptor_mut(3).remember_marks(&RollbackMarks::from([(node(1), voted)]));
    members.restart(1, backup, &[2, 3]);
    assert_eq!(members.acceptor_mut(1).readiness(), Readiness::Recovering);
    assert!(Recovery::start(members.acceptor_mut(1), None).is_none(), "epoch 2 has to come first");
    members.acceptor_mut(1).adopt(second);
    assert!(Recovery::start(members.acceptor_mut(1), None).is_some());
}
