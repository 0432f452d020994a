//! Tests of cluster bootstrap: unanimous acceptance, conflicts and interrupted attempts.

use super::*;
use crate::consensus::AcceptorState;
use crate::id::ClusterId;
use crate::ring::fixtures::{cluster, node};
use std::collections::BTreeMap;

type Nodes = BTreeMap<NodeId, Acceptor>;

fn blank_nodes(count: u8) -> Nodes {
    (0..count)
        .map(|number| (node(number), Acceptor::start(AcceptorState::blank(node(number)))))
        .collect()
}

/// Runs an attempt until no message is left. Messages to absent nodes are dropped.
fn run(
    nodes: &mut Nodes,
    (mut attempt, send): (BootstrapAttempt, Vec<(NodeId, ConsensusMessage)>),
) -> Option<BootstrapOutcome> {
    let mut ended = None;
    let mut queue = send;
    while let Some((to, message)) = queue.pop() {
        let Some(acceptor) = nodes.get_mut(&to) else { continue };
        let Some(reply) = acceptor.handle(node(0), message).reply else { continue };
        let (send, outcome) = attempt.receive(to, reply);
        queue.extend(send);
        ended = ended.or(outcome);
    }
    ended
}

fn document(count: u8, tag: u8) -> SealedDocument {
    let mut document = cluster(count, 1);
    document.cluster_id = ClusterId::from_bytes([tag; 16]);
    SealedDocument::new(document)
}

#[test]
fn bootstrap_succeeds_when_all_listed_nodes_accept() {
    let mut nodes = blank_nodes(3);
    let first = document(3, 1);
    let formed = run(&mut nodes, BootstrapAttempt::start(first.clone()));
    assert_eq!(formed, Some(BootstrapOutcome::Formed(first.clone())));
    for acceptor in nodes.values() {
        assert_eq!(acceptor.newest(), Some(&first));
        assert_eq!(acceptor.state().init, None);
    }
    // A formed cluster replies to any other first document with its own.
    let other = run(&mut nodes, BootstrapAttempt::start(document(3, 2)));
    assert!(matches!(other, Some(BootstrapOutcome::Conflict { holds, .. }) if holds == first));
    let again = run(&mut nodes, BootstrapAttempt::start(first.clone()));
    assert_eq!(again, Some(BootstrapOutcome::Formed(first)));
}

#[test]
fn bootstrap_waits_for_every_listed_node() {
    let mut nodes = blank_nodes(2);
    let first = document(3, 1);
    assert_eq!(run(&mut nodes, BootstrapAttempt::start(first.clone())), None);
    assert!(nodes.values().all(|acceptor| acceptor.newest().is_none()));
    let other = run(&mut nodes, BootstrapAttempt::start(document(2, 2)));
    assert!(matches!(other, Some(BootstrapOutcome::Conflict { holds, .. }) if holds == first));
    // The third node starts, and a node other than the original proposer finishes the bootstrap.
    nodes.append(&mut blank_nodes(3).split_off(&node(2)));
    assert!(BootstrapAttempt::resume(&nodes[&node(2)]).is_none());
    let resumed = BootstrapAttempt::resume(&nodes[&node(1)]).unwrap();
    assert_eq!(run(&mut nodes, resumed), Some(BootstrapOutcome::Formed(first)));
}

#[test]
fn simultaneous_attempts_with_the_same_nodes_form_one_cluster() {
    // Each digit of `order` picks the message to deliver next.
    for mut order in 0..3usize.pow(6) {
        let (mut nodes, mut attempts, mut queue) = (blank_nodes(3), Vec::new(), Vec::new());
        for number in 0..3 {
            let (attempt, send) = BootstrapAttempt::start(document(3, number as u8 + 1));
            attempts.push(attempt);
            queue.extend(send.into_iter().map(|(to, message)| (number, to, message)));
        }
        while !queue.is_empty() {
            let (number, to, message) = queue.remove(order % 3 * 4 % queue.len());
            order /= 3;
            let step = nodes.get_mut(&to).unwrap().handle(node(0), message);
            let Some(reply) = step.reply else { continue };
            let (send, _) = attempts[number].receive(to, reply);
            queue.extend(send.into_iter().map(|(to, message)| (number, to, message)));
        }
        let formed = nodes[&node(0)].newest().expect("a cluster");
        assert!(nodes.values().all(|acceptor| acceptor.newest() == Some(formed)));
    }
}

#[test]
fn vote_is_void_only_once_a_listed_node_belongs_to_another_cluster() {
    let (first, other) = (document(3, 1), document(4, 2));
    let mut voter = Acceptor::start(AcceptorState::blank(node(0)));
    voter.handle(node(0), ConsensusMessage::Init { document: first.clone() });
    voter.observe_cluster_of(node(1), first.cluster_id);
    voter.observe_cluster_of(node(3), other.cluster_id);
    assert!(voter.adopt(other.clone()).refused.is_some());
    voter.observe_cluster_of(node(1), other.cluster_id);
    assert_eq!(voter.adopt(other.clone()).adopted, Some(other));
}

#[test]
fn accepted_first_document_survives_restart_without_taking_effect() {
    let mut nodes = blank_nodes(1);
    let first = document(2, 1);
    assert_eq!(run(&mut nodes, BootstrapAttempt::start(first.clone())), None);
    let state = nodes[&node(0)].state().clone();
    assert!(state.mark > 0);
    let acceptor = Acceptor::start(AcceptorState::decode(&state.encode()).unwrap());
    assert_eq!(acceptor.newest(), None);
    assert_eq!(BootstrapAttempt::resume(&acceptor).unwrap().0.document(), &first);
}

#[test]
fn bootstrap_rejects_invalid_first_document() {
    let mut nodes = blank_nodes(3);
    let refused = |nodes: &mut Nodes, document| match run(nodes, BootstrapAttempt::start(document))
    {
        Some(BootstrapOutcome::Refused { code, .. }) => code,
        other => panic!("{other:?}"),
    };
    let mut invalid = cluster(3, 1);
    invalid.table.clear();
    assert_eq!(refused(&mut nodes, SealedDocument::new(invalid)), "invalid_document");
    let second = SealedDocument::new(document(3, 1).child());
    assert_eq!(refused(&mut nodes, second), "wrong_epoch");
    let init = ConsensusMessage::Init { document: document(3, 1) };
    let mut unlisted = Acceptor::start(AcceptorState::blank(node(7)));
    let reply = unlisted.handle(node(0), init).reply;
    assert!(
        matches!(reply, Some(ConsensusMessage::InitRefused { code, .. }) if code == "not_listed")
    );
    assert!(nodes.values().all(|acceptor| acceptor.state().init.is_none()));
}

#[test]
fn bootstrap_of_existing_cluster_returns_newest_document() {
    let mut nodes = blank_nodes(2);
    let first = document(2, 1);
    run(&mut nodes, BootstrapAttempt::start(first.clone()));
    let second = SealedDocument::new(first.child());
    nodes.values_mut().for_each(|acceptor| drop(acceptor.adopt(second.clone())));
    let again = run(&mut nodes, BootstrapAttempt::start(first));
    assert_eq!(again, Some(BootstrapOutcome::AlreadyFormed(second)));
}
