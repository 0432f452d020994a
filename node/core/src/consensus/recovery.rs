//! Recovers the Paxos votes that a member lost when its volume was rolled back. Until then it must
//! not vote.
//!
//! The member runs phase 1 among the *other* members, with a term above all that it has seen. It
//! needs promises from half of all members, rounded up, none of which may be recovering. Every
//! majority that included this member also includes one of those. So a document that a lost vote
//! may have helped to choose is either reported in a promise and adopted, or can no longer be
//! accepted by those members under the old term. Reading their votes without a new promise would be
//! unsafe, because an old ballot could still reach them afterwards. Counting the recovering member
//! itself would be unsafe too.
//!
//! Recovery covers only the epoch after the member's newest cluster document. That document must be
//! at least as new as the epoch in the rollback mark that peers remember, or the member's last
//! votes would stay lost.
//!
//! If two of three members recover at once, they wait forever, because neither may promise. Votes
//! that both lost cannot be reconstructed, so an administrator must begin a new era
//! ([`super::era`]).

use std::collections::BTreeMap;

use super::acceptor::{Acceptor, AcceptorStep};
use super::message::{BallotRejection, ConsensusMessage, Term, Vote};
use crate::id::NodeId;
use crate::ring::DocumentHash;

/// One recovery attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Recovery {
    epoch: u64,
    parent: DocumentHash,
    term: Term,
    needed: usize,
    others: Vec<NodeId>,
    promised: BTreeMap<NodeId, Option<Vote>>,
    outbid: Option<Term>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryStep {
    /// Changes to the acceptor's state, as returned by [`Acceptor::handle`].
    pub acceptor: AcceptorStep,
    /// Set when the attempt ends.
    pub outcome: Option<RecoveryOutcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryOutcome {
    /// The member may vote again once its state is persisted.
    Recovered,
    /// Another member has promised a competing term, or a newer document arrived. Retry with a term
    /// above the enclosed one, if any.
    Retry(Option<Term>),
}

impl Recovery {
    /// Starts an attempt with a term above `above`, the term that ended the previous attempt.
    /// Returns `None` if no votes were lost, or if the document of the epoch that peers remember
    /// has not arrived yet. The acceptor's state must be persisted before the messages are sent.
    pub fn start(
        acceptor: &mut Acceptor,
        above: Option<Term>,
    ) -> Option<(Self, Vec<(NodeId, ConsensusMessage)>)> {
        let (epoch, parent, others, needed) = acceptor.recovery_params()?;
        let term = acceptor.next_term(above);
        let prepare = ConsensusMessage::Prepare { epoch, parent, term, candidate: None };
        let send = others.iter().map(|other| (*other, prepare.clone())).collect();
        let promised = BTreeMap::new();
        Some((Self { epoch, parent, term, needed, others, promised, outbid: None }, send))
    }

    pub fn term(&self) -> Term {
        self.term
    }

    /// Handles another member's reply. `acceptor` is the local, recovering acceptor.
    pub fn receive(
        &mut self,
        acceptor: &mut Acceptor,
        from: NodeId,
        message: ConsensusMessage,
    ) -> RecoveryStep {
        let current = acceptor.recovery_params().map(|(epoch, parent, ..)| (epoch, parent));
        if current != Some((self.epoch, self.parent)) {
            // Recovery is complete, or a newer document has arrived.
            let outcome = current.map(|_| RecoveryOutcome::Retry(self.outbid));
            return RecoveryStep { outcome, ..RecoveryStep::default() };
        }
        let ballot = (self.epoch, self.term);
        match message {
            ConsensusMessage::Promise { epoch, term, accepted, .. }
                if (epoch, term) == ballot && self.others.contains(&from) =>
            {
                self.promised.insert(from, accepted);
            }
            ConsensusMessage::Refuse { epoch, term, refusal } if (epoch, term) == ballot => {
                return self.on_refusal(acceptor, refusal);
            }
            _ => return RecoveryStep::default(),
        }
        if self.promised.len() < self.needed {
            return RecoveryStep::default();
        }
        let votes = std::mem::take(&mut self.promised).into_values().flatten();
        acceptor.finish_recovery(self.term, votes.max_by_key(|vote| vote.term));
        RecoveryStep {
            acceptor: AcceptorStep { persist: true, ..AcceptorStep::default() },
            outcome: Some(RecoveryOutcome::Recovered),
        }
    }

    fn on_refusal(&mut self, acceptor: &mut Acceptor, refusal: BallotRejection) -> RecoveryStep {
        match refusal {
            BallotRejection::Promised(term) => {
                self.outbid = self.outbid.max(Some(term));
                acceptor.observe_term(term);
                let outcome = Some(RecoveryOutcome::Retry(self.outbid));
                RecoveryStep { outcome, ..RecoveryStep::default() }
            }
            BallotRejection::Newer(newest) => {
                let acceptor = acceptor.adopt(newest);
                let outcome = Some(RecoveryOutcome::Retry(self.outbid));
                RecoveryStep { acceptor, outcome }
            }
            _ => RecoveryStep::default(),
        }
    }
}

#[cfg(test)]
mod tests;
