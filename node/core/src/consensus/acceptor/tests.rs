//! Tests of a single acceptor: promises, accepts, refusals and adoption.

use super::super::harness::{TestCluster, child};
use super::*;
use crate::consensus::{Proposer, RoundOutcome, StartError};
use crate::ring::fixtures::{cluster, member, node};

fn term(counter: u64, number: u8) -> Term {
    Term { counter, node: node(number) }
}

fn prepare(parent: &SealedDocument, term: Term) -> ConsensusMessage {
    let candidate = Some(child(parent, 7));
    ConsensusMessage::Prepare { epoch: parent.epoch + 1, parent: parent.hash(), term, candidate }
}

fn refusal(step: AcceptorStep) -> BallotRejection {
    assert!(!step.persist, "a refusal changes nothing");
    match step.reply {
        Some(ConsensusMessage::Refuse { refusal, .. }) => refusal,
        other => panic!("no refusal: {other:?}"),
    }
}

#[test]
fn voting_waits_for_enough_mark_reports() {
    let first = SealedDocument::new(cluster(5, 1));
    let mut acceptor = Acceptor::start(AcceptorState::blank(node(0)));
    assert_eq!(acceptor.readiness(), Readiness::NotMember);
    acceptor.adopt(first.clone());
    assert_eq!(acceptor.readiness(), Readiness::AwaitingMarks(2));
    acceptor.observe_remembered_mark(node(0), None);
    acceptor.observe_remembered_mark(node(77), None);
    acceptor.observe_remembered_mark(node(1), None);
    acceptor.observe_remembered_mark(node(1), None);
    assert_eq!(
        acceptor.readiness(),
        Readiness::AwaitingMarks(1),
        "own, non-member and repeated reports do not count"
    );
    let step = acceptor.handle(node(1), prepare(&first, term(1, 1)));
    assert_eq!(refusal(step), BallotRejection::NotReady);
    assert_eq!(acceptor.tick_mark(), None, "the mark does not advance until the node may vote");
    acceptor.observe_remembered_mark(node(2), None);
    assert_eq!(acceptor.readiness(), Readiness::Ready);
    assert_eq!(acceptor.tick_mark(), Some(RollbackMark { count: 1, epoch: 1 }));
    // A restart discards the mark reports.
    let restarted = Acceptor::start(acceptor.state().clone());
    assert_eq!(restarted.readiness(), Readiness::AwaitingMarks(2));
    assert_eq!(restarted.state().boot, 2);
}

#[test]
fn votes_raise_own_mark_and_record_peer_marks() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let step = members.acceptor_mut(0).handle(node(1), prepare(&first, term(1, 1)));
    assert!(step.persist);
    assert_eq!(members.acceptor_mut(0).state().own_mark(), RollbackMark { count: 1, epoch: 1 });
    let mark = |count| RollbackMark { count, epoch: 1 };
    let marks = RollbackMarks::from([(node(0), mark(50)), (node(2), mark(9)), (node(66), mark(3))]);
    let accept = ConsensusMessage::Accept { term: term(1, 1), document: child(&first, 1), marks };
    let step = members.acceptor_mut(0).handle(node(1), accept);
    assert!(step.persist && matches!(step.reply, Some(ConsensusMessage::Accepted { .. })));
    let state = members.acceptor_mut(0).state();
    assert_eq!(state.mark, 2);
    assert_eq!(
        state.peers,
        RollbackMarks::from([(node(2), mark(9))]),
        "only marks of other members are kept"
    );
    assert_eq!(members.acceptor_mut(0).newest(), Some(&first), "accepted is not chosen");
}

#[test]
fn promises_hold() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    members.acceptor_mut(0).handle(node(1), prepare(&first, term(5, 1)));
    for low in [term(5, 0), term(4, 2), term(5, 1)] {
        let step = members.acceptor_mut(0).handle(low.node, prepare(&first, low));
        assert_eq!(refusal(step), BallotRejection::Promised(term(5, 1)));
    }
    let accept = |term: Term, tag| ConsensusMessage::Accept {
        term,
        document: child(&first, tag),
        marks: RollbackMarks::new(),
    };
    let step = members.acceptor_mut(0).handle(node(0), accept(term(5, 0), 1));
    assert_eq!(refusal(step), BallotRejection::Promised(term(5, 1)));
    // An accept needs no earlier promise, as long as no higher term was promised.
    assert!(members.acceptor_mut(0).handle(node(2), accept(term(5, 2), 1)).persist);
    assert!(
        members.acceptor_mut(0).handle(node(2), accept(term(5, 2), 1)).persist,
        "a repeated accept succeeds"
    );
    let step = members.acceptor_mut(0).handle(node(2), accept(term(5, 2), 2));
    assert_eq!(refusal(step), BallotRejection::Promised(term(5, 2)), "one term, one document");
    let step = members.acceptor_mut(0).handle(node(0), prepare(&first, term(6, 0)));
    let Some(ConsensusMessage::Promise { accepted, .. }) = step.reply else { panic!("{step:?}") };
    let accepted = accepted.expect("was accepted");
    assert_eq!((accepted.term, accepted.document), (term(5, 2), child(&first, 1)));
}

#[test]
fn illegal_child_is_refused_in_both_phases() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let mut bad = first.child();
    bad.seed += 1;
    let bad = SealedDocument::new(bad);
    let (epoch, parent) = (2, first.hash());
    let before = members.acceptor_mut(0).clone();
    let candidate = Some(bad.clone());
    let prepare_message = ConsensusMessage::Prepare { epoch, parent, term: term(1, 1), candidate };
    let accept_message = ConsensusMessage::Accept {
        term: term(1, 1),
        document: bad.clone(),
        marks: RollbackMarks::new(),
    };
    for message in [prepare_message, accept_message] {
        let step = members.acceptor_mut(0).handle(node(1), message);
        let BallotRejection::Illegal { code, .. } = refusal(step) else {
            panic!("not refused as illegal")
        };
        assert_eq!(code, "identity_changed");
    }
    assert_eq!(*members.acceptor_mut(0), before);
    let started = Proposer::start(members.acceptor_mut(0), bad, None);
    assert!(matches!(started, Err(StartError::Illegal(_))), "{started:?}");
    assert_eq!(*members.acceptor_mut(0), before);
}

#[test]
fn voting_and_proposing_require_membership() {
    let mut members = TestCluster::with_non_members(3, 4);
    let first = members.first.clone();
    let step = members.acceptor_mut(0).handle(node(3), prepare(&first, term(1, 3)));
    assert_eq!(refusal(step), BallotRejection::NotMember);
    let step = members.acceptor_mut(0).handle(node(2), prepare(&first, term(1, 1)));
    assert_eq!(refusal(step), BallotRejection::NotMember, "the term belongs to another node");
    let started = Proposer::start(&mut Acceptor::start(AcceptorState::blank(node(9))), first, None);
    assert_eq!(started.err(), Some(StartError::NoCluster));
}

#[test]
fn prepare_distinguishes_behind_newer_and_forked_epochs() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let second = child(&first, 1);
    let step = members.acceptor_mut(0).handle(node(1), prepare(&second, term(1, 1)));
    assert_eq!(refusal(step), BallotRejection::Behind(1));
    members.acceptor_mut(0).adopt(second.clone());
    let step = members.acceptor_mut(0).handle(node(1), prepare(&first, term(1, 1)));
    assert_eq!(refusal(step), BallotRejection::Newer(second.clone()));
    let step = members.acceptor_mut(0).handle(node(1), prepare(&child(&first, 2), term(1, 1)));
    assert_eq!(refusal(step), BallotRejection::Fork(second.hash()));
}

#[test]
fn adopt_only_moves_the_document_forward() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let second = child(&first, 1);
    let third = child(&second, 1);
    assert_eq!(members.acceptor_mut(0).adopt(first.clone()), AcceptorStep::default(), "known");
    let step = members.acceptor_mut(0).adopt(third.clone());
    assert!(step.persist && step.adopted == Some(third.clone()), "gaps are fine");
    let older = AdoptError::Older { mine: 3, offered: 2 };
    assert_eq!(members.acceptor_mut(0).adopt(second.clone()).refused, Some(older));
    let other = child(&second, 2);
    let fork = AdoptError::Fork { epoch: 3, mine: third.hash(), theirs: other.hash() };
    assert_eq!(members.acceptor_mut(0).adopt(other.clone()).refused, Some(fork));
    let orphan = child(&other, 1);
    let step = members.acceptor_mut(0).adopt(orphan);
    assert!(matches!(step.refused, Some(AdoptError::Fork { .. })), "{step:?}");
    let mut foreign = cluster(3, 1);
    foreign.cluster_id = ClusterId::from_bytes([9; 16]);
    let step = members.acceptor_mut(0).adopt(SealedDocument::new(foreign));
    assert!(matches!(step.refused, Some(AdoptError::Foreign(_))));
    assert_eq!(members.acceptor_mut(0).newest(), Some(&third));
}

#[test]
fn blank_node_adopts_only_a_document_listing_it() {
    let first = SealedDocument::new(cluster(3, 1));
    let mut blank_node = Acceptor::start(AcceptorState::blank(node(3)));
    assert_eq!(blank_node.adopt(first.clone()).refused, Some(AdoptError::NotListed));
    let mut second = first.child();
    second.members.insert(node(3), member(3));
    let second = SealedDocument::new(second);
    assert!(blank_node.adopt(second.clone()).persist);
    // A member also adopts the document that removes it.
    let mut third = second.child();
    third.members.remove(&node(3));
    assert!(blank_node.adopt(SealedDocument::new(third)).persist);
    assert_eq!(blank_node.readiness(), Readiness::NotMember);
}

#[test]
fn chosen_document_clears_votes_for_the_next_decree() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    let second = child(&first, 1);
    assert_eq!(members.run_round(0, &second, None), RoundOutcome::Chosen(second.clone()));
    for number in 0..3 {
        let state = members.acceptor_mut(number).state();
        assert_eq!(state.chosen, Some(second.clone()), "every member learned the chosen document");
        assert_eq!((state.promised, &state.accepted), (None, &None));
    }
}

#[test]
fn higher_remembered_mark_stops_voting_immediately() {
    let mut members = TestCluster::new(3);
    let first = members.first.clone();
    assert!(
        members
            .acceptor_mut(0)
            .observe_remembered_mark(node(1), Some(RollbackMark { count: 4, epoch: 1 }))
    );
    assert_eq!(members.acceptor_mut(0).readiness(), Readiness::Recovering);
    assert_eq!(members.acceptor_mut(0).tick_mark(), None);
    let step = members.acceptor_mut(0).handle(node(1), prepare(&first, term(1, 1)));
    assert_eq!(refusal(step), BallotRejection::NotReady);
    let restarted = Acceptor::start(members.acceptor_mut(0).state().clone());
    assert_eq!(restarted.readiness(), Readiness::Recovering, "a restart does not help");
    assert!(
        !members
            .acceptor_mut(1)
            .observe_remembered_mark(node(2), Some(RollbackMark { count: 0, epoch: 1 }))
    );
    assert_eq!(members.acceptor_mut(1).readiness(), Readiness::Ready);
}

#[test]
fn marks_are_reported_before_readiness_and_never_lowered() {
    let mut members = TestCluster::new(3);
    let mark = |count| RollbackMark { count, epoch: 1 };
    members.acceptor_mut(1).remember_marks(&RollbackMarks::from([(node(0), mark(9))]));
    let mut unready = Acceptor::start(members.acceptor_mut(1).state().clone());
    let step = unready.handle(node(0), ConsensusMessage::MarkQuery { mark: mark(2) });
    let Some(ConsensusMessage::MarkAnswer { remembered, .. }) = step.reply else {
        panic!("{step:?}")
    };
    assert_eq!(remembered, Some(mark(9)));
    assert!(!step.persist);
    assert_eq!(unready.state().peers[&node(0)], mark(9));
}
