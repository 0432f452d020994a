//! Cluster bootstrap: the first cluster document must be accepted by every node that it lists.
//!
//! There is no majority before epoch 1, so every listed node must be empty and accept. Two clusters
//! can then never share a node. A node that has accepted a first document returns it in response to
//! any other, and can finish the bootstrap if the proposer dies.
//!
//! The listed node with the lowest ID, the *arbiter*, is asked before the others. Attempts with the
//! same nodes therefore all continue with the document that reached it first. Partly accepted
//! documents with different nodes can block each other until an administrator wipes the nodes that
//! accepted one of them. Those nodes hold no data yet. If one of the documents wins, the votes for
//! the others become void: see [`Acceptor::observe_cluster_of`].

use std::collections::BTreeSet;

use super::acceptor::Acceptor;
use super::message::{ConsensusMessage, RollbackMarks};
use crate::id::NodeId;
use crate::ring::SealedDocument;

/// One attempt to form a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BootstrapAttempt {
    document: SealedDocument,
    accepted: BTreeSet<NodeId>,
    finished: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapOutcome {
    /// Every listed node accepted the document, so it is in effect.
    Formed(SealedDocument),
    /// The cluster with this ID already exists. Carries its newest document.
    AlreadyFormed(SealedDocument),
    /// `node` has accepted a different first document or, if `chosen`, belongs to another cluster.
    /// Retries fail until that node is wiped or its document wins.
    Conflict { node: NodeId, holds: SealedDocument, chosen: bool },
    Refused {
        node: NodeId,
        /// Stable error code.
        code: String,
        detail: String,
    },
}

impl BootstrapAttempt {
    /// Starts an attempt. Returns the `Init` message for the arbiter, which may be the local node.
    pub fn start(document: SealedDocument) -> (Self, Vec<(NodeId, ConsensusMessage)>) {
        let attempt = Self { document, accepted: BTreeSet::new(), finished: false };
        let send = attempt.requests();
        (attempt, send)
    }

    /// Resumes an unfinished attempt whose document this node has accepted.
    pub fn resume(acceptor: &Acceptor) -> Option<(Self, Vec<(NodeId, ConsensusMessage)>)> {
        acceptor.state().init.clone().map(Self::start)
    }

    pub fn document(&self) -> &SealedDocument {
        &self.document
    }

    /// The nodes that were asked and have not accepted.
    pub fn pending_nodes(&self) -> Vec<NodeId> {
        let is_pending = |node: &NodeId| !self.accepted.contains(node);
        match self.arbiter().filter(is_pending) {
            Some(arbiter) => vec![arbiter],
            None => self.document.members.keys().copied().filter(is_pending).collect(),
        }
    }

    fn arbiter(&self) -> Option<NodeId> {
        self.document.members.keys().next().copied()
    }

    fn requests(&self) -> Vec<(NodeId, ConsensusMessage)> {
        let init = ConsensusMessage::Init { document: self.document.clone() };
        self.pending_nodes().into_iter().map(|node| (node, init.clone())).collect()
    }

    /// Handles a reply. Returns the messages to send and, once the attempt ends, its outcome. To
    /// retry nodes that did not reply, start a new attempt.
    pub fn receive(
        &mut self,
        from: NodeId,
        message: ConsensusMessage,
    ) -> (Vec<(NodeId, ConsensusMessage)>, Option<BootstrapOutcome>) {
        if self.finished || !self.document.members.contains_key(&from) {
            return (Vec::new(), None);
        }
        let is_arbiter = self.arbiter() == Some(from);
        match message {
            ConsensusMessage::InitAccepted { hash } if hash == self.document.hash() => {
                self.accepted.insert(from);
            }
            ConsensusMessage::InitHeld { document, chosen: true } if document == self.document => {
                self.accepted.insert(from);
            }
            ConsensusMessage::InitHeld { document, chosen: false }
                if is_arbiter && document.members.keys().eq(self.document.members.keys()) =>
            {
                (self.document, self.accepted) = (document, BTreeSet::from([from]));
            }
            ConsensusMessage::InitHeld { document, chosen } => {
                self.finished = true;
                let same_cluster = document.cluster_id == self.document.cluster_id;
                let outcome = if chosen && same_cluster {
                    BootstrapOutcome::AlreadyFormed(document)
                } else {
                    BootstrapOutcome::Conflict { node: from, holds: document, chosen }
                };
                return (Vec::new(), Some(outcome));
            }
            ConsensusMessage::InitRefused { code, detail } => {
                self.finished = true;
                return (Vec::new(), Some(BootstrapOutcome::Refused { node: from, code, detail }));
            }
            _ => return (Vec::new(), None),
        }
        if self.accepted.len() < self.document.members.len() {
            return (if is_arbiter { self.requests() } else { Vec::new() }, None);
        }
        self.finished = true;
        let chosen = ConsensusMessage::Chosen {
            document: self.document.clone(),
            marks: RollbackMarks::new(),
        };
        let send = self.document.members.keys().map(|node| (*node, chosen.clone())).collect();
        (send, Some(BootstrapOutcome::Formed(self.document.clone())))
    }
}

#[cfg(test)]
mod tests;
