//! Tests of a single round: majorities, adoption of earlier votes, and giving up.

use super::super::harness::{TestCluster, child};
use super::*;
use crate::consensus::AcceptorState;
use crate::ring::fixtures::{member, node};
use proptest::prelude::*;

#[test]
fn competing_proposal_loses_and_learns_the_winner() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let (mine, theirs) = (child(&first, 1), child(&first, 2));
    assert_eq!(members.run_round(0, &mine, None), RoundOutcome::Chosen(mine.clone()));
    let late = Proposer::start(members.acceptor_mut(1), theirs.clone(), None);
    assert_eq!(late.err(), Some(StartError::Stale(mine.clone())));
    // A proposer that missed the announcement learns the winner from another member.
    let mut members = TestCluster::new(3);
    members.isolated.insert(node(2));
    assert_eq!(members.run_round(0, &mine, None), RoundOutcome::Chosen(mine.clone()));
    members.isolated.clear();
    assert_eq!(members.run_round(2, &theirs, None), RoundOutcome::Stale(mine));
}

#[test]
fn round_succeeds_only_with_a_majority() {
    let mut members = TestCluster::new(5);
    let candidate = child(&members.first.clone(), 1);
    members.isolated.extend([node(3), node(4)]);
    assert_eq!(members.run_round(0, &candidate, None), RoundOutcome::Chosen(candidate));
    let mut members = TestCluster::new(4);
    let candidate = child(&members.first.clone(), 1);
    members.isolated.extend([node(2), node(3)]);
    let outcome = members.run_round(0, &candidate, None);
    assert_eq!(outcome, RoundOutcome::NoMajority { outbid: None, may_be_chosen: false });
}

#[test]
fn round_adopts_previously_accepted_document() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let (mine, theirs) = (child(&first, 1), child(&first, 2));
    let (mut crashing, send) =
        Proposer::start(members.acceptor_mut(0), mine.clone(), None).unwrap();
    let mut accepts = Vec::new();
    for (to, message) in send {
        let reply = members.deliver(to, node(0), message).unwrap();
        accepts.extend(crashing.receive(to, reply).send);
    }
    // One member accepts, then the proposer crashes.
    let (_, accept) = accepts.iter().find(|(to, _)| *to == node(1)).unwrap();
    members.deliver(node(1), node(0), accept.clone());
    assert_eq!(
        members.acceptor_mut(1).newest(),
        Some(&first),
        "an accepted document is not used until it is chosen"
    );
    let above = Some(Term { counter: 1, node: node(0) });
    assert_eq!(members.run_round(2, &theirs, above), RoundOutcome::Chosen(mine));
}

#[test]
fn outbid_proposer_wins_with_higher_term() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    for number in 1..3 {
        let (_, send) = Proposer::start(members.acceptor_mut(2), child(&first, 9), None).unwrap();
        let (to, prepare) = send[number].clone();
        members.deliver(to, node(2), prepare);
    }
    let candidate = child(&first, 1);
    let outcome = members.run_round(0, &candidate, None);
    let RoundOutcome::NoMajority { outbid, may_be_chosen: false } = outcome else {
        panic!("{outcome:?}")
    };
    assert!(outbid.is_some());
    assert_eq!(members.run_round(0, &candidate, outbid), RoundOutcome::Chosen(candidate));
}

#[test]
fn round_sends_parent_to_lagging_member() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let second = child(&first, 1);
    members.isolated.insert(node(2));
    members.run_round(0, &second, None);
    members.isolated = [node(1)].into();
    assert_eq!(members.acceptor_mut(2).newest(), Some(&first));
    let third = child(&second, 1);
    assert_eq!(members.run_round(0, &third, None), RoundOutcome::Chosen(third.clone()));
    assert_eq!(members.acceptor_mut(2).newest(), Some(&third));
}

#[test]
fn new_members_are_notified_and_vote_from_next_epoch() {
    let mut members = TestCluster::with_non_members(3, 4);
    let first = members.first.clone();
    *members.acceptor_mut(3) = Acceptor::start(AcceptorState::blank(node(3)));
    let mut second = first.child();
    second.members.insert(node(3), member(3));
    let second = SealedDocument::new(second);
    assert_eq!(members.run_round(0, &second, None), RoundOutcome::Chosen(second.clone()));
    assert_eq!(members.acceptor_mut(3).newest(), Some(&second));
    assert_eq!(members.acceptor_mut(3).readiness(), Readiness::AwaitingMarks(2));
    // The majority is three of four, so with one old member isolated the new one must vote.
    members.isolated.insert(node(1));
    let third = child(&second, 1);
    let outcome = members.run_round(0, &third, None);
    assert_eq!(outcome, RoundOutcome::NoMajority { outbid: None, may_be_chosen: false });
    members.acceptor_mut(3).observe_remembered_mark(node(0), None);
    members.acceptor_mut(3).observe_remembered_mark(node(2), None);
    assert_eq!(members.run_round(0, &third, None), RoundOutcome::Chosen(third));
}

#[test]
fn terms_are_never_used_twice_even_after_a_crash() {
    let mut members = TestCluster::new(3);
    let candidate = child(&members.first.clone(), 1);
    let (round, _) = Proposer::start(members.acceptor_mut(0), candidate.clone(), None).unwrap();
    let stored = members.acceptor_mut(0).state().clone();
    members.restart(0, stored, &[1]);
    let (again, _) = Proposer::start(members.acceptor_mut(0), candidate, None).unwrap();
    assert!(again.term() > round.term());
}

#[test]
fn proposer_cannot_start_until_it_may_vote() {
    let mut members = TestCluster::new(3);
    let candidate = child(&members.first.clone(), 1);
    let stored = members.acceptor_mut(0).state().clone();
    members.restart(0, stored, &[]);
    let started = Proposer::start(members.acceptor_mut(0), candidate, None);
    assert_eq!(started.err(), Some(StartError::NotReady(Readiness::AwaitingMarks(1))));
}

#[test]
fn round_ignores_non_members_and_other_rounds() {
    let mut members = TestCluster::new(3);
    let candidate = child(&members.first.clone(), 1);
    let (mut round, _) = Proposer::start(members.acceptor_mut(0), candidate, None).unwrap();
    let promise = |counter| ConsensusMessage::Promise {
        epoch: 2,
        term: Term { counter, node: node(0) },
        accepted: None,
        mark: Default::default(),
    };
    let counter = round.term().counter;
    for (from, counter) in [(9, counter), (1, counter + 1), (1, counter), (1, counter)] {
        assert_eq!(round.receive(node(from), promise(counter)), ProposerStep::default());
    }
    assert_eq!(
        round.receive(node(2), promise(counter)).send.len(),
        3,
        "the second member's promise completes the majority"
    );
}

proptest! {
    #[test]
    fn back_off_stays_in_its_span(attempt in 0u32..40, random: u64) {
        let pause = back_off_ms(attempt, random);
        prop_assert!((10..=1_280).contains(&pause), "{pause}");
    }
}
