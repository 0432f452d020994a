//! The Paxos proposer: runs one round to choose the next (*child*) cluster document.
//!
//! A round prepares, adopts the vote with the highest term (ballot number) if there is one, gets
//! the document accepted, and announces it. A round that finds a newer document ends and returns
//! that document. If a round is outbid, the caller retries with a higher term after a random
//! backoff. The proposer stores nothing, because any other proposer can finish the round if it
//! crashes.

use std::collections::{BTreeMap, BTreeSet};

use super::acceptor::{Acceptor, Readiness};
use super::majority;
use super::message::{BallotRejection, ConsensusMessage, RollbackMarks, Term, Vote};
use crate::id::NodeId;
use crate::ring::{DocumentHash, IllegalChange, SealedDocument, check_child};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer {
    parent: SealedDocument,
    candidate: SealedDocument,
    term: Term,
    phase: Phase,
    promised: RollbackMarks,
    highest: Option<Vote>,
    accepted: RollbackMarks,
    refused: BTreeSet<NodeId>,
    sent_parent: BTreeSet<NodeId>,
    outbid: Option<Term>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Preparing,
    /// Holds the document that was sent in `Accept`.
    Accepting(SealedDocument),
    Finished,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProposerStep {
    /// Messages to send. Those addressed to the local node go to its acceptor.
    pub send: Vec<(NodeId, ConsensusMessage)>,
    /// Set when the round ends.
    pub outcome: Option<RoundOutcome>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoundOutcome {
    /// A majority accepted this document. It may be another proposer's, in which case the candidate
    /// will never be chosen, so compare hashes.
    ///
    /// The local acceptor must handle and persist the `Chosen` message before any client gets a
    /// response. The message's rollback marks reveal a voter whose volume is restored afterwards.
    Chosen(SealedDocument),
    /// The epoch was already decided. Carries the newest document, which is the candidate or its
    /// descendant if an earlier round chose the candidate.
    Stale(SealedDocument),
    /// An acceptor rejected the candidate as illegal. It was not chosen and cannot be.
    Illegal { code: String, detail: String },
    /// Too many members refused. Back off, then retry with a term above `outbid`.
    NoMajority {
        /// The highest competing term.
        outbid: Option<Term>,
        /// Whether `Accept` was sent, so that the document may still be chosen.
        may_be_chosen: bool,
    },
    /// A member holds a different document for the parent's epoch. An administrator must intervene.
    Fork { node: NodeId, holds: DocumentHash },
}

/// The reason why a round could not start. Nothing was sent or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    #[error("this node is not part of a cluster yet")]
    NoCluster,
    /// The candidate is not a child of the newest document. Carries that document.
    #[error("the document is based on a stale parent; the current epoch is {}", .0.epoch)]
    Stale(SealedDocument),
    #[error(transparent)]
    Illegal(#[from] IllegalChange),
    /// This node may not vote yet. It must not propose either, because it could reuse a term.
    #[error("this node cannot propose changes yet ({0:?}); use another member")]
    NotReady(Readiness),
}

impl Proposer {
    /// Starts a round for `candidate`. The acceptor's state must be persisted before the messages
    /// are sent. `above` is the term that outbid the previous round, if any.
    pub fn start(
        acceptor: &mut Acceptor,
        candidate: SealedDocument,
        above: Option<Term>,
    ) -> Result<(Self, Vec<(NodeId, ConsensusMessage)>), StartError> {
        let parent = acceptor.newest().ok_or(StartError::NoCluster)?.clone();
        if candidate.parent_hash != Some(parent.hash()) {
            return Err(StartError::Stale(parent));
        }
        check_child(&parent, &candidate)?;
        match acceptor.readiness() {
            Readiness::Ready => {}
            other => return Err(StartError::NotReady(other)),
        }
        let round = Self {
            term: acceptor.next_term(above),
            parent,
            candidate,
            phase: Phase::Preparing,
            promised: BTreeMap::new(),
            highest: None,
            accepted: BTreeMap::new(),
            refused: BTreeSet::new(),
            sent_parent: BTreeSet::new(),
            outbid: None,
        };
        let send = round.members().map(|member| (member, round.prepare())).collect();
        Ok((round, send))
    }

    pub fn term(&self) -> Term {
        self.term
    }

    /// Handles a reply. Ignores replies to other rounds, and all replies once the round has ended.
    pub fn receive(&mut self, from: NodeId, message: ConsensusMessage) -> ProposerStep {
        if self.phase == Phase::Finished || !self.parent.members.contains_key(&from) {
            return ProposerStep::default();
        }
        let ballot = (self.candidate.epoch, self.term);
        match message {
            ConsensusMessage::Promise { epoch, term, accepted, mark }
                if (epoch, term) == ballot =>
            {
                if self.phase != Phase::Preparing {
                    return ProposerStep::default();
                }
                self.promised.insert(from, mark);
                let higher = |vote: &Vote| {
                    self.highest.as_ref().is_none_or(|highest| vote.term > highest.term)
                };
                if let Some(vote) = accepted.filter(higher) {
                    self.highest = Some(vote);
                }
                self.propose_if_promised()
            }
            ConsensusMessage::Accepted { epoch, term, mark } if (epoch, term) == ballot => {
                self.accepted.insert(from, mark);
                self.choose_if_accepted()
            }
            ConsensusMessage::Refuse { epoch, term, refusal } if (epoch, term) == ballot => {
                self.on_refusal(from, refusal)
            }
            _ => ProposerStep::default(),
        }
    }

    /// Ends the round without a majority, for example after a timeout.
    pub fn give_up(&mut self) -> RoundOutcome {
        let may_be_chosen = matches!(self.phase, Phase::Accepting(_));
        self.phase = Phase::Finished;
        RoundOutcome::NoMajority { outbid: self.outbid, may_be_chosen }
    }

    fn propose_if_promised(&mut self) -> ProposerStep {
        if self.promised.len() < self.quorum_size() {
            return ProposerStep::default();
        }
        let document = self.highest.as_ref().map_or(&self.candidate, |vote| &vote.document).clone();
        self.phase = Phase::Accepting(document);
        self.refused.clear();
        let send = self.members().filter_map(|member| Some((member, self.accept()?))).collect();
        ProposerStep { send, outcome: None }
    }

    fn choose_if_accepted(&mut self) -> ProposerStep {
        if self.accepted.len() < self.quorum_size() {
            return ProposerStep::default();
        }
        let Phase::Accepting(document) = std::mem::replace(&mut self.phase, Phase::Finished) else {
            return ProposerStep::default();
        };
        let mut marks = self.promised.clone();
        for (member, mark) in &self.accepted {
            marks.entry(*member).or_default().raise_to(*mark);
        }
        let recipients: BTreeSet<_> =
            self.members().chain(document.members.keys().copied()).collect();
        let chosen = ConsensusMessage::Chosen { document: document.clone(), marks };
        let send = recipients.into_iter().map(|node| (node, chosen.clone())).collect();
        ProposerStep { send, outcome: Some(RoundOutcome::Chosen(document)) }
    }

    fn on_refusal(&mut self, from: NodeId, refusal: BallotRejection) -> ProposerStep {
        let finish = |round: &mut Self, outcome| {
            round.phase = Phase::Finished;
            ProposerStep { send: Vec::new(), outcome: Some(outcome) }
        };
        match refusal {
            BallotRejection::Newer(newest) => return finish(self, RoundOutcome::Stale(newest)),
            BallotRejection::Illegal { code, detail } => {
                return finish(self, RoundOutcome::Illegal { code, detail });
            }
            BallotRejection::Fork(holds) => {
                return finish(self, RoundOutcome::Fork { node: from, holds });
            }
            BallotRejection::Behind(epoch)
                if epoch < self.parent.epoch && self.sent_parent.insert(from) =>
            {
                let parent = ConsensusMessage::Chosen {
                    document: self.parent.clone(),
                    marks: RollbackMarks::new(),
                };
                let retry = self.accept().unwrap_or_else(|| self.prepare());
                return ProposerStep { send: vec![(from, parent), (from, retry)], outcome: None };
            }
            BallotRejection::Promised(term) => self.outbid = self.outbid.max(Some(term)),
            BallotRejection::Behind(_) | BallotRejection::NotReady | BallotRejection::NotMember => {
            }
        }
        self.refused.insert(from);
        if self.parent.members.len() - self.refused.len() < self.quorum_size() {
            let outcome = self.give_up();
            return finish(self, outcome);
        }
        ProposerStep::default()
    }

    fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.parent.members.keys().copied()
    }

    fn quorum_size(&self) -> usize {
        majority(self.parent.members.len())
    }

    fn prepare(&self) -> ConsensusMessage {
        ConsensusMessage::Prepare {
            epoch: self.candidate.epoch,
            parent: self.parent.hash(),
            term: self.term,
            candidate: Some(self.candidate.clone()),
        }
    }

    fn accept(&self) -> Option<ConsensusMessage> {
        let Phase::Accepting(document) = &self.phase else { return None };
        let (document, marks) = (document.clone(), self.promised.clone());
        Some(ConsensusMessage::Accept { term: self.term, document, marks })
    }
}

/// Returns the backoff before round `attempt` (from 1), which keeps two proposers from outbidding
/// each other forever. It lies in the upper half of a window that doubles from 20 ms to 1.28 s.
/// `random` must be uniform over `u64`.
pub fn back_off_ms(attempt: u32, random: u64) -> u64 {
    let span = 20u64 << attempt.saturating_sub(1).min(6);
    span / 2 + random % (span / 2 + 1)
}

#[cfg(test)]
mod tests;
