//! Takes a request from its arrival at the leader to its reply.
//!
//! A write is answered when its batch is committed. A request that changes nothing waits for the
//! commit of all that it saw, and for a majority to confirm the ballot after it has run.

use bytes::Bytes;
use kvasir_commands::{Exceeded, Request};
use kvasir_core::id::NodeId;
use kvasir_core::version::Version;
use kvasir_journal::effects::Effect;
use kvasir_journal::planted::{Bug, is_planted};

use super::Leader;
use super::draft::{DISK_COPIES, Draft, SMALL_BYTES};
use super::senders::{HeldReply, Receipt};
use super::waiting::{Job, RequestId};
use crate::host::{Host, Key, Load};
use crate::message::{LARGE_REPLY_BYTES, Message, Refusal, Reply, Run, SETTLE, Verdict};

/// Writes wait while the journal is larger than this.
const JOURNAL_MAX_BYTES: usize = 32 << 20;
/// The limit on one reply. Requests wait while the unsent ones exceed half of it.
const REPLY_MAX_BYTES: usize = 64 << 20;
/// A receipt does not keep a larger reply.
const RECEIPT_MAX_BYTES: usize = 1 << 20;
/// Further requests are refused while the waiting ones take this much.
const WAITING_MAX_BYTES: usize = 64 << 20;
/// These bound the time for which one request occupies the leader.
const KEYS_MAX: usize = 100_000;
const COPIED_MAX_BYTES: usize = 256 << 20;
/// The memory of a waiting request apart from its bytes, and that for each of its keys.
const WAITER_BYTES: usize = 256;
/// A request is refused after this long, so that its sender learns in time that it had no effect.
const WAIT_MAX_MS: u64 = 1_800;

/// A request that waits until the changes up to a batch are stored.
pub(super) struct Settling {
    id: RequestId,
    copy: u64,
    pub batch: u64,
    arrived_ms: u64,
}

impl Leader {
    pub fn receive(
        &mut self,
        via: NodeId,
        run: Run,
        host: &impl Host,
        out: &mut Vec<(NodeId, Message)>,
    ) {
        let Run { ballot, sender, copy, floor, votes, received, requests } = run;
        if ballot != self.ballot() && !is_planted(Bug::AnyBallot) {
            return out.push((via, Message::Leads { node: self.me, ballot: self.ballot() }));
        }
        let is_new = self.senders.get(sender.node).is_none_or(|known| known.id != sender);
        let state = match self.senders.enter(sender, &mut self.pins) {
            Ok(state) if copy > state.copy || is_planted(Bug::OldCopy) => state,
            Ok(_) => return,
            Err(life) => return out.push((sender.node, Message::Obsolete { sender, life })),
        };
        (state.via, state.copy) = (via, copy);
        state.votes =
            votes && sender.node != self.me && self.replication.is_majority_with(sender.node);
        state.raise_floor(floor, None, &mut self.pins);
        received.into_iter().for_each(|number| self.large_replies.remove((sender.node, number)));
        let floor = if is_planted(Bug::OldCopy) { 0 } else { state.floor };
        let below = if is_new { u64::MAX } else { floor };
        self.waiting.drop_below((sender.node, below));
        self.settling.retain(|waiter| waiter.id.0 != sender.node || waiter.id.1 >= below);
        for (number, request) in requests.into_iter().filter(|(number, _)| *number >= floor) {
            self.admit((sender.node, number), copy, request, host);
        }
    }

    fn admit(&mut self, id: RequestId, copy: u64, encoded: Bytes, host: &impl Host) {
        if let Some(receipt) = self.senders.get_mut(id.0).receipts.get(&id.1) {
            let (verdict, batch) = (Verdict::Wrote(receipt.reply.clone()), receipt.batch);
            return self.reply(id, Reply { number: id.1, copy, verdict, load_ms: 0 }, batch, 0);
        }
        if encoded == SETTLE {
            let (batch, arrived_ms) = (self.pins.open(), host.now_ms());
            return self.settling.push(Settling { id, copy, batch, arrived_ms });
        }
        // A large reply is slow, so its request is often repeated.
        if self.waiting.replace_copy(id, copy) || self.large_replies.contains(id) {
            return;
        }
        let bytes = encoded.len() + WAITER_BYTES;
        let Ok(request) = Request::decode(encoded) else {
            return self.refuse(id, copy, Refusal::Malformed);
        };
        let (mut may_write, mut is_loaded) = (false, true);
        for (before, used) in request.keys().enumerate() {
            if before == KEYS_MAX {
                return self.refuse(id, copy, Refusal::TooManyKeys(KEYS_MAX));
            }
            may_write |= used.may_write;
            let key = Key { database: used.database, name: used.key };
            is_loaded &= !used.needs_load || self.cache.peek(&key).is_some();
        }
        let arrived_ms = host.now_ms();
        let mut job =
            Job { id, copy, request, bytes, may_write, arrived_ms, loaded_ms: arrived_ms };
        if is_loaded && self.has_room(&job, host) && !(may_write && self.waiting.has_ready()) {
            return self.run(&job, host);
        }
        let read = job.request.keys().filter(|used| used.needs_load);
        let keys = Vec::from_iter(read.map(|used| Key { database: used.database, name: used.key }));
        job.bytes += keys.len() * WAITER_BYTES;
        if self.waiting.bytes() > WAITING_MAX_BYTES {
            return self.refuse(id, copy, Refusal::Overloaded);
        }
        self.waiting.add(job, keys, |key| self.cache.peek(key).map(|cached| cached.record.len()));
    }

    fn backlog_bytes(&self) -> usize {
        self.pins.needed_bytes() + self.open.body().len()
    }

    fn has_room(&self, job: &Job, host: &impl Host) -> bool {
        // On nearly full disks, large writes take turns instead of being refused.
        let fits_disks = || {
            let backlog_bytes = self.backlog_bytes().saturating_sub(SMALL_BYTES) as u64;
            let mut written = job.request.keys().filter(|used| used.may_write);
            written.next().is_none_or(|used| {
                let key = Key { database: used.database, name: used.key };
                let fits = |room_bytes| host.check_store(&key, room_bytes).is_ok();
                fits(2 * DISK_COPIES * backlog_bytes) || !fits(1)
            })
        };
        self.senders.held_bytes() < REPLY_MAX_BYTES / 2
            && (!job.may_write || self.backlog_bytes() < JOURNAL_MAX_BYTES)
            && (job.bytes < SMALL_BYTES || fits_disks())
            && (!self.large_replies.is_full() || self.read_bytes(job) < LARGE_REPLY_BYTES)
    }

    /// Returns the size of the cached records that a request reads.
    fn read_bytes(&self, job: &Job) -> usize {
        let read = job.request.keys().filter(|used| used.needs_load);
        let keys = read.map(|used| Key { database: used.database, name: used.key });
        keys.filter_map(|key| Some(self.cache.peek(&key)?.record.len())).sum()
    }

    pub fn loaded(&mut self, load: &Load, record: Result<Bytes, String>, host: &impl Host) {
        if !self.waiting.finish_load(load, record.as_ref().map_or(0, Bytes::len)) {
            return;
        }
        let places = self.waiting.places_of(&load.key);
        let record = match record {
            Ok(record) => record,
            Err(reason) => {
                let refusal = Refusal::Unreadable(reason);
                return places.into_iter().for_each(|at| self.refuse_waiting(at, refusal.clone()));
            }
        };
        self.waiting.provide(&load.key, record.len(), Some(host.now_ms()));
        self.cache.add_loaded(&load.key, record);
        let max_bytes = (self.limits.cache_bytes / 2).max(2 * self.limits.value_max_bytes);
        let crowded_bytes = self.limits.cache_bytes + max_bytes;
        if self.cache.bytes() > crowded_bytes {
            self.cache.evict(self.limits.cache_bytes, |key| self.waiting.wants(key));
        }
        // Only the oldest request may go on collecting keys in a cache that cannot be emptied.
        let is_crowded = self.cache.bytes() > crowded_bytes;
        let oldest = self.waiting.oldest().map(|(place, _)| place);
        for place in places {
            match self.waiting.held_bytes(place) {
                bytes if bytes > max_bytes => {
                    self.refuse_waiting(place, Refusal::ReadsTooMuch(max_bytes));
                }
                1.. if is_crowded && Some(place) != oldest => {
                    self.refuse_waiting(place, Refusal::Overloaded);
                }
                _ => {}
            }
        }
    }

    pub(super) fn run_ready(&mut self, host: &impl Host) {
        let mut from = 0;
        while let Some(place) = self.waiting.next_ready(from, |job| self.has_room(job, host)) {
            let job = self.waiting.remove(place);
            self.run(&job, host);
            from = place;
        }
    }

    pub(super) fn answer_settled(&mut self, host: &impl Host) {
        for Settling { id, copy, batch, arrived_ms } in std::mem::take(&mut self.settling) {
            if self.storing.is_settled(batch) {
                let verdict = Verdict::Read { reply: Bytes::new(), needs_vote: false };
                let round = self.replication.confirm(false);
                self.reply(id, Reply { number: id.1, copy, verdict, load_ms: 0 }, 0, round);
            } else if host.now_ms() >= arrived_ms + WAIT_MAX_MS {
                self.refuse(id, copy, Refusal::Unwritable);
            } else {
                self.settling.push(Settling { id, copy, batch, arrived_ms });
            }
        }
    }

    pub(super) fn refuse_overdue(&mut self, host: &impl Host) {
        while let Some((place, job)) = self.waiting.oldest()
            && host.now_ms() >= job.arrived_ms + WAIT_MAX_MS
        {
            self.refuse_waiting(place, Refusal::Overloaded);
        }
    }

    fn run(&mut self, job: &Job, host: &impl Host) {
        self.time_ms = self.time_ms.max(host.time_ms());
        let version = Version { counter: self.version.counter + 1, ..self.version };
        let backlog_bytes = self.backlog_bytes();
        let mut draft = Draft::new(&mut self.cache, host, version, self.time_ms);
        let limits = kvasir_commands::Limits {
            value_max_bytes: self.limits.value_max_bytes,
            reply_max_bytes: REPLY_MAX_BYTES,
            copied_max_bytes: COPIED_MAX_BYTES,
        };
        let reply = job.request.run(&mut draft, limits);
        let seen = if is_planted(Bug::DirtyRead) { 0 } else { draft.seen };
        let reply = reply.map_err(|exceeded| match exceeded {
            Exceeded::Reply => Refusal::ReplyTooLarge(REPLY_MAX_BYTES),
            Exceeded::Copying => Refusal::CopiesTooMuch(COPIED_MAX_BYTES),
        });
        let (reply, changes) =
            match reply.and_then(|reply| Ok((reply, draft.finish(backlog_bytes)?))) {
                Ok(outcome) => outcome,
                Err(refusal) => return self.refuse(job.id, job.copy, refusal),
            };
        if reply.len() >= LARGE_REPLY_BYTES {
            self.large_replies.add(job.id, reply.len(), host.now_ms());
        }
        let ((node, number), load_ms) = (job.id, job.loaded_ms - job.arrived_ms);
        let answer = |verdict| Reply { number, copy: job.copy, verdict, load_ms };
        if changes.is_empty() {
            let needs_vote = self.senders.get_mut(node).votes;
            let round = self.replication.confirm(needs_vote);
            let round = if is_planted(Bug::NoConfirmation) { 0 } else { round };
            return self.reply(job.id, answer(Verdict::Read { reply, needs_vote }), seen, round);
        }
        self.version = version;
        changes.into_iter().for_each(|change| self.record(change));
        let kept = if reply.len() <= RECEIPT_MAX_BYTES { reply.clone() } else { Bytes::new() };
        let batch = self.pins.open();
        self.add_receipt(job.id, Receipt { reply: kept, batch, since_ms: host.now_ms() });
        let batch = if is_planted(Bug::ReplyEarly) { 0 } else { batch };
        self.reply(job.id, answer(Verdict::Wrote(reply)), batch, 0);
    }

    /// Adds a receipt to the open batch.
    pub(super) fn add_receipt(&mut self, (node, number): RequestId, receipt: Receipt) {
        let state = self.senders.get_mut(node);
        if !is_planted(Bug::NoReceipts) {
            self.open.push_for(state.id, &Effect::Receipt { number, reply: &receipt.reply });
        }
        state.add_receipt(number, receipt, &mut self.pins);
    }

    fn refuse_waiting(&mut self, place: u64, refusal: Refusal) {
        let job = self.waiting.remove(place);
        self.refuse(job.id, job.copy, refusal);
    }

    /// The request has no receipt here, so no earlier leader has run it either.
    fn refuse(&mut self, id: RequestId, copy: u64, refusal: Refusal) {
        let verdict = Verdict::Refused(refusal);
        self.reply(id, Reply { number: id.1, copy, verdict, load_ms: 0 }, 0, 0);
    }

    fn reply(&mut self, id: RequestId, reply: Reply, batch: u64, round: u64) {
        self.senders.hold(id.0, HeldReply { reply, batch: batch.max(self.first_batch), round });
    }
}
