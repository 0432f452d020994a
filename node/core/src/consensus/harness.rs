//! In-memory acceptors for unit tests. Delivery is immediate and ordered, except for isolated
//! nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;
use crate::id::NodeId;
use crate::ring::SealedDocument;
use crate::ring::fixtures::{cluster, node};

pub(super) struct TestCluster {
    pub(super) acceptors: BTreeMap<NodeId, Acceptor>,
    pub(super) isolated: BTreeSet<NodeId>,
    pub(super) first: SealedDocument,
}

impl TestCluster {
    /// Creates `count` members at epoch 1 that have exchanged rollback marks.
    pub(super) fn new(count: u8) -> Self {
        Self::with_non_members(count, count)
    }

    /// Creates `total` started nodes, of which the first `count` are members.
    pub(super) fn with_non_members(count: u8, total: u8) -> Self {
        let first = SealedDocument::new(cluster(count, 1));
        let start = |number| {
            let mut acceptor = Acceptor::start(AcceptorState::blank(node(number)));
            acceptor.adopt(first.clone());
            (0..total).for_each(|peer| {
                acceptor.observe_remembered_mark(node(peer), None);
            });
            (node(number), acceptor)
        };
        let acceptors = (0..total).map(start).collect();
        Self { acceptors, isolated: BTreeSet::new(), first }
    }

    pub(super) fn acceptor_mut(&mut self, number: u8) -> &mut Acceptor {
        self.acceptors.get_mut(&node(number)).expect("a node of this test")
    }

    pub(super) fn deliver(
        &mut self,
        to: NodeId,
        from: NodeId,
        message: ConsensusMessage,
    ) -> Option<ConsensusMessage> {
        if self.isolated.contains(&to) || self.isolated.contains(&from) && to != from {
            return None;
        }
        self.acceptors.get_mut(&to)?.handle(from, message).reply
    }

    /// Runs a Paxos round proposed by node `number` until no message is left.
    pub(super) fn run_round(
        &mut self,
        number: u8,
        candidate: &SealedDocument,
        above: Option<Term>,
    ) -> RoundOutcome {
        let started = Proposer::start(self.acceptor_mut(number), candidate.clone(), above);
        let (mut proposer, send) = started.expect("may propose");
        let mut queue: VecDeque<_> = send.into();
        let mut outcome = None;
        while let Some((to, message)) = queue.pop_front() {
            let Some(reply) = self.deliver(to, node(number), message) else { continue };
            let step = proposer.receive(to, reply);
            queue.extend(step.send);
            outcome = outcome.or(step.outcome);
        }
        outcome.unwrap_or_else(|| proposer.give_up())
    }

    /// Restarts node `number` from `state` and queries `peers` for their copies of its rollback
    /// mark.
    pub(super) fn restart(&mut self, number: u8, state: AcceptorState, peers: &[u8]) {
        *self.acceptor_mut(number) = Acceptor::start(state);
        for &peer in peers {
            let mark = self.acceptor_mut(number).state().own_mark();
            let query = ConsensusMessage::MarkQuery { mark };
            let reply =
                self.acceptor_mut(peer).handle(node(number), query).reply.expect("always answered");
            self.acceptor_mut(number).handle(node(peer), reply);
        }
    }

    /// Runs recovery on node `number`, retrying while it is outbid.
    pub(super) fn recover(&mut self, number: u8) -> Option<RecoveryOutcome> {
        let mut above = None;
        loop {
            let (mut recovery, send) = Recovery::start(self.acceptor_mut(number), above)?;
            let mut ended = None;
            for (to, message) in send {
                let Some(reply) = self.deliver(to, node(number), message) else { continue };
                let step = recovery.receive(self.acceptor_mut(number), to, reply);
                ended = ended.or(step.outcome);
            }
            match ended {
                Some(RecoveryOutcome::Retry(term)) if term > above => above = term,
                other => return other,
            }
        }
    }
}

/// Returns a child of `parent` with `tag` as its default TTL, so that children are distinguishable.
pub(super) fn child(parent: &SealedDocument, tag: u64) -> SealedDocument {
    let mut child = parent.child();
    child.defaults.ttl = Some(tag);
    SealedDocument::new(child)
}
