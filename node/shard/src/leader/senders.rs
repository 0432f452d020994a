//! What the leader knows of each sender: its latest copy, its receipts, and its unsent replies.
//!
//! A receipt pins its batch until the sender's floor passes it. If the sender stays silent, the
//! leader raises the floor itself, and the journal keeps that in place of the receipts.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_journal::Replication;
use kvasir_journal::effects::{Effect, SenderId};
use kvasir_journal::planted::{Bug, is_planted};

use super::trimming::Pins;
use crate::message::{Done, Message, Relayed, Reply, Report, Verdict, chunks};

pub(super) struct Receipt {
    /// Empty if it was too large to keep.
    pub reply: Bytes,
    pub batch: u64,
    pub since_ms: u64,
}

/// A reply that waits for the commit of a batch, and for the confirmation of a round.
pub(super) struct HeldReply {
    pub reply: Reply,
    pub batch: u64,
    pub round: u64,
}

pub(super) struct SenderState {
    pub id: SenderId,
    /// The node from which its last message came: itself, or one that relays.
    pub via: NodeId,
    pub copy: u64,
    /// When its last message came.
    pub heard_ms: u64,
    /// Whether its vote and the leader's confirm a read.
    pub votes: bool,
    /// Requests below this number are ignored.
    pub floor: u64,
    /// The batch with that floor, if the sender has not confirmed it.
    pub floor_batch: Option<u64>,
    pub receipts: BTreeMap<u64, Receipt>,
    /// How requests without an effect have ended while the leader was slow, each with the last batch
    /// that it has seen.
    pub slow_verdicts: BTreeMap<u64, (Verdict, u64)>,
    held: Vec<HeldReply>,
    /// The answer to its report, until that is sent.
    pub unknown: Option<Vec<u64>>,
}

#[derive(Default)]
pub(super) struct Senders {
    states: BTreeMap<NodeId, SenderState>,
    held_bytes: usize,
}

impl SenderState {
    fn new(id: SenderId) -> Self {
        let (receipts, slow_verdicts, held, floor_batch) = Default::default();
        Self {
            id,
            via: id.node,
            copy: 0,
            heard_ms: 0,
            votes: false,
            floor: 0,
            floor_batch,
            receipts,
            slow_verdicts,
            held,
            unknown: None,
        }
    }

    /// Drops the receipts below `floor`. `batch` has the floor, unless it is the sender's own.
    pub fn raise_floor(&mut self, floor: u64, batch: Option<u64>, pins: &mut Pins) {
        if floor < self.floor {
            return;
        }
        self.floor = floor;
        self.slow_verdicts.extract_if(..floor, |_, _| true).for_each(drop);
        batch.into_iter().for_each(|batch| pins.add(batch));
        std::mem::replace(&mut self.floor_batch, batch)
            .into_iter()
            .for_each(|old| pins.remove(old));
        while let Some(first) = self.receipts.first_entry().filter(|first| *first.key() < floor) {
            pins.remove(first.remove().batch);
        }
    }

    /// Drops the receipts of the requests that have ended. Their copies are older than the report.
    pub fn forget_ended(&mut self, report: &Report, pins: &mut Pins) {
        let has_ended = |number: &u64| report.has_ended(*number) || is_planted(Bug::ForgetParked);
        self.slow_verdicts.extract_if(..report.floor, |number, _| has_ended(number)).for_each(drop);
        let ended = self.receipts.extract_if(..report.floor, |number, _| has_ended(number));
        ended.for_each(|(_, receipt)| pins.remove(receipt.batch));
    }

    pub fn add_receipt(&mut self, number: u64, receipt: Receipt, pins: &mut Pins) {
        pins.add(receipt.batch);
        self.receipts.insert(number, receipt).into_iter().for_each(|old| pins.remove(old.batch));
    }
}

impl Senders {
    /// Returns the size of the replies that are not yet sent.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub fn get(&self, node: NodeId) -> Option<&SenderState> {
        self.states.get(&node)
    }

    pub fn get_mut(&mut self, node: NodeId) -> &mut SenderState {
        self.states.get_mut(&node).expect("the sender of a request is known")
    }

    /// Returns the senders whose last message came before this time.
    pub fn silent_since(&self, time_ms: u64) -> Vec<NodeId> {
        self.states.values().filter(|one| one.heard_ms < time_ms).map(|one| one.id.node).collect()
    }

    /// Returns a sender's state, and forgets its earlier life. Fails with the number of a later one.
    pub fn enter(&mut self, id: SenderId, pins: &mut Pins) -> Result<&mut SenderState, u64> {
        let state = self.states.entry(id.node).or_insert_with(|| SenderState::new(id));
        if state.id < id {
            state.raise_floor(u64::MAX, None, pins);
            self.held_bytes -= state.held.iter().map(|held| held.reply.bytes()).sum::<usize>();
            *state = SenderState::new(id);
        }
        if state.id == id { Ok(state) } else { Err(state.id.life) }
    }

    /// Takes a receipt or floor from a batch of an earlier leader.
    pub fn inherit(&mut self, id: SenderId, effect: Effect<'_>, at: (u64, u64), pins: &mut Pins) {
        let (Ok(state), (batch, since_ms)) = (self.enter(id, pins), at) else { return };
        match effect {
            Effect::Receipt { number, reply } if number >= state.floor => {
                let reply = Bytes::copy_from_slice(reply);
                state.add_receipt(number, Receipt { reply, batch, since_ms }, pins);
            }
            Effect::Floor(floor) => state.raise_floor(floor, Some(batch), pins),
            _ => {}
        }
    }

    /// Returns the floors that would replace all receipts from before `cutoff_ms`.
    pub fn stale_floors(&self, cutoff_ms: u64) -> Vec<(SenderId, u64)> {
        let floor = |state: &SenderState| {
            let stale = state.receipts.iter().rfind(|(_, receipt)| receipt.since_ms < cutoff_ms)?;
            Some((state.id, stale.0 + 1))
        };
        self.states.values().filter_map(floor).collect()
    }

    pub fn hold(&mut self, node: NodeId, held: HeldReply) {
        self.held_bytes += held.reply.bytes();
        self.get_mut(node).held.push(held);
    }

    /// Sends the replies that need not wait any longer.
    pub fn release(&mut self, me: NodeId, journal: &Replication, out: &mut Vec<(NodeId, Message)>) {
        let has_news = |state: &&mut SenderState| !state.held.is_empty() || state.unknown.is_some();
        for state in self.states.values_mut().filter(has_news) {
            let (committed, to) = (journal.committed(), state.id.node);
            let confirmed = [None, Some(to)].map(|voter| journal.confirmed(voter));
            let is_due = |held: &mut HeldReply| {
                let votes = matches!(held.reply.verdict, Verdict::Read { needs_vote: true, .. });
                held.batch <= committed && held.round <= confirmed[usize::from(votes)]
            };
            let due = Vec::from_iter(state.held.extract_if(.., is_due).map(|held| held.reply));
            self.held_bytes -= due.iter().map(Reply::bytes).sum::<usize>();
            if due.is_empty() && state.unknown.is_none() {
                continue;
            }
            for replies in chunks(due, Reply::bytes) {
                let unknown = state.unknown.take().unwrap_or_default();
                let done = Done { ballot: journal.ballot(), sender: state.id, replies, unknown };
                out.push(match state.via == to {
                    true => (to, Message::Done(done)),
                    false => {
                        (state.via, Message::Relay { from: me, to, message: Relayed::Done(done) })
                    }
                });
            }
        }
    }
}
