//! A leader's side of its journal: sends the batches, and counts commits and confirmations.
//!
//! Batches go out without waiting for earlier commits. A probe asks an acceptor to confirm the ballot,
//! and also finds lost messages. Only acknowledgements of this ballot count, so the inherited batches
//! are committed with the first new one.

use std::collections::VecDeque;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, Batch, BatchInfo, Position, Version};

use crate::journal::Journal;
use crate::message::{Ack, Append, Message, Outbox};
use crate::quorum::Acceptors;

/// An acceptor gets no further batches while it has not synced this much.
const WINDOW_BYTES: usize = 8 << 20;
const WINDOW_MESSAGES: usize = 256;
const PROBE_INTERVAL_MS: u64 = 100;

#[derive(Clone, Debug)]
struct Follower {
    node: NodeId,
    /// Where its journal ends if all messages arrive.
    sent: Position,
    /// The last batch and the size of each message that it has not synced.
    unsynced: VecDeque<(u64, usize)>,
    /// The last batch of this ballot that it has synced, or 0.
    durable: u64,
    /// The last round that it has confirmed.
    confirmed: u64,
    /// Reports of a gap before this round are outdated.
    resent: u64,
}

#[derive(Clone, Debug)]
pub struct Replication {
    me: NodeId,
    ballot: Ballot,
    acceptors: Acceptors,
    journal: Journal,
    followers: Vec<Follower>,
    committed: u64,
    /// The last round that was sent, and the last for which the other nodes were probed.
    round: u64,
    probed: u64,
    next_probe_ms: u64,
    /// Whether a confirmation is wanted from this node, and from a majority.
    wants_own: bool,
    wants_majority: bool,
}

impl Replication {
    pub(crate) fn new(
        me: NodeId,
        ballot: Ballot,
        acceptors: Acceptors,
        journal: Journal,
        positions: &[(NodeId, Position)],
    ) -> Self {
        let follower = |node: &NodeId| {
            let known = positions.iter().find(|(one, _)| one == node);
            let sent = known.map_or(journal.position(), |(_, position)| *position);
            let unsynced = VecDeque::new();
            Follower { node: *node, sent, unsynced, durable: 0, confirmed: 0, resent: 0 }
        };
        Self {
            followers: acceptors.writers().iter().map(follower).collect(),
            me,
            ballot,
            acceptors,
            journal,
            committed: 0,
            round: 0,
            probed: 0,
            next_probe_ms: 0,
            wants_own: false,
            wants_majority: false,
        }
    }

    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Returns the number of the last committed batch, or 0 until one of this ballot is.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Returns how many acceptors have synced a batch of this ballot, and how many there are.
    pub fn copies(&self, batch: u64) -> (usize, usize) {
        (self.followers.iter().filter(|one| one.durable >= batch).count(), self.followers.len())
    }

    /// Adds a batch, after which the journal needs those from number `first` on.
    pub fn propose(&mut self, first: u64, version: Version, time_ms: u64, body: &[u8]) {
        let Position { ballot: previous, number } = self.journal.position();
        let position = Position { ballot: self.ballot, number: number + 1 };
        let info = BatchInfo { position, previous, first, version, time_ms };
        self.journal.push(Batch::new(info, body));
    }

    /// Whether the last batch is neither committed nor synced here. The disks are then busy, so a
    /// further batch would only wait for them.
    pub fn is_syncing(&self) -> bool {
        let own = self.followers.iter().find(|one| one.node == self.me);
        self.committed.max(own.map_or(0, |own| own.durable)) < self.journal.position().number
    }

    /// Whether the votes of this node and of `voter` are a majority.
    pub fn is_majority_with(&self, voter: NodeId) -> bool {
        self.acceptors.is_write_majority(|node| node == self.me || node == voter)
    }

    /// Asks for a confirmation after now, and returns its round. If `has_voter`, only this node
    /// is asked.
    pub fn confirm(&mut self, has_voter: bool) -> u64 {
        self.wants_own = true;
        self.wants_majority |= !has_voter;
        self.round + 1
    }

    /// Returns the last round that a majority has confirmed, counting `voter` as one of them.
    pub fn confirmed(&self, voter: Option<NodeId>) -> u64 {
        self.reached_by_majority(
            |one| if Some(one.node) == voter { self.round } else { one.confirmed },
        )
    }

    fn reached_by_majority(&self, progress: impl Fn(&Follower) -> u64) -> u64 {
        let is_reached = |goal: &u64| {
            self.acceptors.is_write_majority(|node| {
                self.followers.iter().any(|one| one.node == node && progress(one) >= *goal)
            })
        };
        self.followers.iter().map(&progress).filter(is_reached).max().unwrap_or(0)
    }

    pub fn count(&mut self, from: NodeId, ack: &Ack) {
        let follower = self.followers.iter_mut().find(|one| one.node == from);
        let Some(follower) = follower.filter(|_| ack.ballot == self.ballot) else { return };
        follower.confirmed = follower.confirmed.max(ack.round);
        if let Some(position) = ack.stuck_at.filter(|_| ack.round >= follower.resent) {
            (follower.sent, follower.resent) = (position, self.round + 1);
            follower.unsynced.clear();
        }
        if ack.durable.ballot == self.ballot && ack.durable.number > follower.durable {
            follower.durable = ack.durable.number;
            follower.unsynced.retain(|(last, _)| *last > ack.durable.number);
            self.committed = self.reached_by_majority(|one| one.durable);
        }
    }

    /// Sends the new batches, and the probes that are wanted or due. Reads share the probes: the
    /// next go out once a majority has answered the last.
    pub fn send(&mut self, now_ms: u64, out: &mut Outbox) {
        let probes_all = now_ms >= self.next_probe_ms
            || (self.wants_majority && self.confirmed(None) >= self.probed);
        let (ballot, round, end) = (self.ballot, self.round + 1, self.journal.position());
        let before = out.len();
        for follower in &mut self.followers {
            let mut send = |batches, expected| {
                let append = Append { ballot, round, batches, expected };
                out.push((follower.node, Message::Append(append)));
            };
            if end.ballot == ballot && follower.sent != end && has_room(&follower.unsynced) {
                let batches = self.journal.encode_after(follower.sent);
                follower.unsynced.push_back((end.number, batches.len()));
                follower.sent = end;
                send(batches, end);
            }
            if probes_all || (self.wants_own && follower.node == self.me) {
                send(Bytes::new(), follower.sent);
            }
        }
        self.wants_own = false;
        if out.len() > before {
            self.round = round;
        }
        if probes_all {
            (self.probed, self.wants_majority) = (round, false);
            self.next_probe_ms = now_ms + PROBE_INTERVAL_MS;
        }
    }
}

fn has_room(unsynced: &VecDeque<(u64, usize)>) -> bool {
    unsynced.len() < WINDOW_MESSAGES
        && unsynced.iter().map(|(_, bytes)| bytes).sum::<usize>() < WINDOW_BYTES
}
