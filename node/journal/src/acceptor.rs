//! One node's votes on a journal. It says what to write, and answers once that is synced.
//!
//! Moves and repair also write the journal's record. So a write names the position that it expects,
//! and the acceptor is [loaded](Acceptor::load) again if it finds another, and for each routing
//! version. The promise is not part of the record: a ballot of a new version outranks all earlier
//! ones.

use std::collections::VecDeque;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, Batch, BatchInfo, Position};

use crate::journal::Journal;
use crate::message::{Ack, Append, Message, Outbox};
use crate::planted::{Bug, is_planted};

/// The record is rewritten once the batches that it no longer needs exceed both this and the rest.
const REWRITE_MIN_BYTES: usize = 1 << 20;

/// What the local replica of the journal's partition may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The partition's routing version.
    pub version: u64,
    pub reads: bool,
    pub stores: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    Promise(Ballot),
    /// Appends batches to a record that ends at `after`.
    Append {
        after: Position,
        batches: Bytes,
    },
    /// Replaces a record that ends below this journal.
    Replace(Bytes),
}

impl Write {
    /// Whether the write may be applied to a record that ends at `stored`.
    pub fn applies_to(&self, stored: Position) -> bool {
        match self {
            Self::Promise(_) => true,
            Self::Append { after, .. } => *after == stored,
            Self::Replace(journal) => {
                BatchInfo::of(journal).is_some_and(|new| new.position > stored)
            }
        }
    }
}

/// What to do once a write is synced.
#[derive(Clone, Debug)]
enum Unsynced {
    Promise { to: NodeId, ballot: Ballot, has: Position },
    Batches { to: NodeId, round: u64, end: Position },
}

#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    /// Allows nothing until the acceptor is loaded.
    standing: Standing,
    /// The highest ballot that was promised or accepted.
    highest: Ballot,
    durable_promise: Ballot,
    journal: Journal,
    durable: Position,
    record_bytes: usize,
    writes: Vec<Write>,
    unsynced: VecDeque<Unsynced>,
}

impl Acceptor {
    pub fn new(stored_promise: Ballot) -> Self {
        Self { highest: stored_promise, durable_promise: stored_promise, ..Self::default() }
    }

    /// Stops voting, and forgets the writes that are not yet reported as synced.
    pub fn unload(&mut self) {
        *self = Self { highest: self.highest, ..Self::new(self.durable_promise) };
    }

    /// Starts voting. The record must be synced, and have been read under this routing version.
    pub fn load(&mut self, standing: Standing, journal: Journal, record_bytes: usize) {
        self.unload();
        (self.standing, self.durable, self.record_bytes) =
            (standing, journal.position(), record_bytes);
        self.highest = self.highest.max(journal.position().ballot);
        self.journal = journal;
    }

    pub fn standing(&self) -> Standing {
        self.standing
    }

    pub fn highest(&self) -> Ballot {
        self.highest
    }

    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Whether a promise waits for the disk.
    pub fn is_promising(&self) -> bool {
        self.unsynced.iter().any(|write| matches!(write, Unsynced::Promise { .. }))
    }

    /// Whether this acceptor counts towards a confirmation of the ballot.
    pub fn confirms(&self, ballot: Ballot) -> bool {
        self.standing.stores && self.outranking(ballot).is_none() && self.is_known(ballot)
    }

    fn is_known(&self, ballot: Ballot) -> bool {
        ballot.version <= self.standing.version
    }

    fn outranking(&self, ballot: Ballot) -> Option<Ballot> {
        let version = if is_planted(Bug::IgnoreVersion) { 0 } else { self.standing.version };
        Some(self.highest.max(Ballot { version, ..Ballot::default() })).filter(|own| *own > ballot)
    }

    /// Returns whether the ballot is promised for the first time.
    pub fn prepare(&mut self, to: NodeId, ballot: Ballot, has: Position, out: &mut Outbox) -> bool {
        if let Some(highest) = self.outranking(ballot) {
            out.push((to, Message::Outranked { ballot, highest }));
            return false;
        }
        if !self.standing.reads || !self.is_known(ballot) {
            return false;
        }
        if ballot == self.durable_promise {
            out.push((to, self.promise(ballot, has)));
        } else if ballot > self.highest || !self.is_promising() {
            self.writes.push(Write::Promise(ballot));
            self.unsynced.push_back(Unsynced::Promise { to, ballot, has });
        }
        std::mem::replace(&mut self.highest, ballot) < ballot
    }

    fn promise(&self, ballot: Ballot, has: Position) -> Message {
        let position = self.journal.position();
        let journal = if position > has { self.journal.encode() } else { Bytes::new() };
        Message::Promise { ballot, position, journal }
    }

    /// Returns whether the sender is the leader, as far as this acceptor knows.
    pub fn append(&mut self, to: NodeId, append: Append, out: &mut Outbox) -> bool {
        let Append { ballot, round, batches, expected } = append;
        let ignores = is_planted(Bug::IgnorePromise) && !batches.is_empty();
        if let Some(highest) = self.outranking(ballot).filter(|_| !ignores) {
            out.push((to, Message::Outranked { ballot, highest }));
            return false;
        }
        if !self.standing.stores || !self.is_known(ballot) {
            return false;
        }
        self.highest = self.highest.max(ballot);
        let write = self.extend(batches);
        let end = self.journal.position();
        if is_planted(Bug::AckUnsynced) {
            self.durable = end;
        }
        if write.is_none() || is_planted(Bug::AckUnsynced) {
            let stuck_at = (end < expected).then_some(end);
            out.push((to, Message::Ack(Ack { ballot, round, durable: self.durable, stuck_at })));
        }
        if let Some(write) = write {
            self.writes.push(write);
            self.unsynced.push_back(Unsynced::Batches { to, round, end });
        }
        true
    }

    /// Takes batches that continue the journal, or that are a whole and higher one.
    fn extend(&mut self, encoded: Bytes) -> Option<Write> {
        let (after, batches) = (self.journal.position(), Batch::split(encoded.clone()).ok()?);
        let (first, last) = (*batches.first()?.info(), *batches.last()?.info());
        if last.position <= after {
            return None;
        }
        match batches.iter().position(|batch| batch.info().predecessor() == after) {
            Some(known) => {
                let known_bytes: usize =
                    batches[..known].iter().map(|old| old.encoded().len()).sum();
                batches.into_iter().skip(known).for_each(|batch| self.journal.push(batch));
                self.record_bytes += encoded.len() - known_bytes;
                let needed = self.journal.bytes();
                if self.record_bytes <= needed + needed.max(REWRITE_MIN_BYTES) {
                    return Some(Write::Append { after, batches: encoded.slice(known_bytes..) });
                }
            }
            None if first.position.number <= last.first => {
                self.journal = batches.into_iter().collect();
            }
            None => return None,
        }
        self.record_bytes = self.journal.bytes();
        Some(Write::Replace(self.journal.encode()))
    }

    /// Returns the new writes, which must be applied in order.
    pub fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.writes)
    }

    /// Reports that the oldest `count` writes since the last load are synced.
    pub fn synced(&mut self, count: usize, out: &mut Outbox) {
        let (mut newest, mut promised) = (None, None);
        for write in Vec::from_iter(self.unsynced.drain(..count)) {
            match write {
                Unsynced::Promise { to, ballot, has } => promised = Some((to, ballot, has)),
                Unsynced::Batches { to, round, end } => newest = Some((to, round, end)),
            }
        }
        // The earlier ones are outranked, and each answer can copy the whole journal.
        if let Some((to, ballot, has)) = promised {
            self.durable_promise = ballot;
            out.push((to, self.promise(ballot, has)));
        }
        if let Some((to, round, durable)) = newest {
            self.durable = self.durable.max(durable);
            let ack = Ack { ballot: durable.ballot, round, durable, stuck_at: None };
            out.push((to, Message::Ack(ack)));
        }
    }
}
