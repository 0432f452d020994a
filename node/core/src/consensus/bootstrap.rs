//! Cluster bootstrap: the first cluster document must be accepted by every node that it lists.
//!
//! There is no majority before epoch 1, so every listed node must be empty and accept. Two clusters
//! can then never share a node. A node that has accepted a first document returns it in response to
//! any other, and can finish the bootstrap if the proposer dies. Two partly accepted first
//! documents block each other until an administrator wipes the nodes that accepted one of them.
//! Those nodes hold no data yet.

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
    /// `node` holds a different first document or belongs to another cluster. The attempt had no
    /// effect, and retries fail until that node is wiped or its document wins.
    Conflict { node: NodeId, holds: SealedDocument },
    Refused {
        node: NodeId,
        /// Stable error code.
        code: String,
        detail: String,
    },
}

impl BootstrapAttempt {
    /// Starts an attempt. Returns an `Init` message for every listed node, including the local one.
    pub fn start(document: SealedDocument) -> (Self, Vec<(NodeId, ConsensusMessage)>) {
        let init = ConsensusMessage::Init { document: document.clone() };
        let send = document.members.keys().map(|node| (*node, init.clone())).collect();
        (Self { document, accepted: BTreeSet::new(), finished: false }, send)
    }

    /// Resumes an unfinished attempt whose document this node has accepted.
    pub fn resume(acceptor: &Acceptor) -> Option<(Self, Vec<(NodeId, ConsensusMessage)>)> {
        acceptor.state().init.clone().map(Self::start)
    }

    pub fn document(&self) -> &SealedDocument {
        &self.document
    }

    pub fn pending_nodes(&self) -> Vec<NodeId> {
        let listed = self.document.members.keys();
        listed.filter(|node| !self.accepted.contains(*node)).copied().collect()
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
        match message {
            ConsensusMessage::InitAccepted { hash } if hash == self.document.hash() => {
                self.accepted.insert(from);
            }
            ConsensusMessage::InitHeld { document, chosen: true } if document == self.document => {
                self.accepted.insert(from);
            }
            ConsensusMessage::InitHeld { document, chosen } => {
                self.finished = true;
                let same_cluster = document.cluster_id == self.document.cluster_id;
                let outcome = if chosen && same_cluster {
                    BootstrapOutcome::AlreadyFormed(document)
                } else {
                    BootstrapOutcome::Conflict { node: from, holds: document }
                };
                return (Vec::new(), Some(outcome));
            }
            ConsensusMessage::InitRefused { code, detail } => {
                self.finished = true;
                return (Vec::new(), Some(BootstrapOutcome::Refused { node: from, code, detail }));
            }
            _ => {}
        }
        if self.accepted.len() < self.document.members.len() {
            return (Vec::new(), None);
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
