//! Collects the promises for a ballot, and the highest journal among those who gave them.
//!
//! A candidate promises last itself. One that reaches no majority therefore outranks no leader.

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, Position};

use crate::journal::Journal;
use crate::message::{Message, Outbox};
use crate::planted::{Bug, is_planted};
use crate::quorum::Acceptors;
use crate::replication::Replication;

#[derive(Clone, Debug)]
pub struct Candidate {
    me: NodeId,
    ballot: Ballot,
    acceptors: Acceptors,
    promised: Vec<(NodeId, Position)>,
    highest: Journal,
}

impl Candidate {
    /// `known` is any journal under a lower ballot, which then need not be sent.
    pub fn new(me: NodeId, ballot: Ballot, acceptors: Acceptors, known: Journal) -> Self {
        assert!(ballot.version == acceptors.version() && known.position().ballot < ballot);
        Self { me, ballot, acceptors, promised: Vec::new(), highest: known }
    }

    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub fn has_promises(&self) -> bool {
        !self.promised.is_empty()
    }

    fn has_promised(&self, node: NodeId) -> bool {
        self.promised.iter().any(|(one, _)| *one == node)
    }

    /// Asks those who have not promised yet.
    pub fn ask(&self, out: &mut Outbox) {
        let is_own_turn =
            self.acceptors.is_read_majority(|node| node == self.me || self.has_promised(node));
        let is_due = |node: NodeId| !self.has_promised(node) && (node != self.me || is_own_turn);
        let prepare = Message::Prepare { ballot: self.ballot, has: self.highest.position() };
        let due = self.acceptors.readers().iter().filter(|node| is_due(**node));
        out.extend(due.map(|node| (*node, prepare.clone())));
    }

    /// Counts a promise for this ballot. Returns whether it is a new one.
    pub fn count(&mut self, from: NodeId, position: Position, journal: Bytes) -> bool {
        if self.has_promised(from) || position.ballot >= self.ballot {
            return false;
        }
        if position > self.highest.position() && !is_planted(Bug::OwnJournal) {
            match Journal::decode(journal) {
                Ok(journal) if journal.position() == position => self.highest = journal,
                _ => return false,
            }
        }
        self.promised.push((from, position));
        true
    }

    /// Returns the replication of the inherited journal, once a majority has promised.
    pub fn elected(&self) -> Option<Replication> {
        self.acceptors.is_read_majority(|node| self.has_promised(node)).then(|| {
            let (acceptors, journal) = (self.acceptors.clone(), self.highest.clone());
            Replication::new(self.me, self.ballot, acceptors, journal, &self.promised)
        })
    }
}
