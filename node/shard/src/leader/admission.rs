//! Takes a request from its arrival at the leader until it may run, or is refused for its wait.

use std::rc::Rc;

use bytes::Bytes;
use kvasir_commands::Request;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Version, Versioned};
use kvasir_journal::planted::{Bug, is_planted};

use super::Leader;
use super::draft::{DISK_COPIES, SMALL_BYTES};
use super::running::{Obstacle, REPLY_MAX_BYTES, too_large};
use super::waiting::{Job, RequestId};
use crate::host::{Host, Key, Load};
use crate::message::{
    AWAIT_COPIES, LARGE_REPLY_BYTES, Message, Refusal, Reply, Run, SETTLE, Verdict, WITHDRAW,
};

/// Writes wait while the journal is larger than this.
const JOURNAL_MAX_BYTES: usize = 32 << 20;
/// Further requests are refused while the waiting ones take this much.
pub(super) const WAITING_MAX_BYTES: usize = 64 << 20;
/// Bounds the loads that one request starts with.
const KEYS_MAX: usize = 100_000;
/// A request is refused after this long, so that its sender learns in time that it had no effect.
pub(super) const WAIT_MAX_MS: u64 = 1_800;

/// A tree trusts its pages.
fn check_loaded(key: &Key, record: Bytes) -> Result<Bytes, String> {
    let page = key.is_page().then(|| Versioned::value_of(&record)).flatten();
    match page.is_none_or(kvasir_pages::is_valid_page) {
        true => Ok(record),
        false => Err("one of its pages is invalid".to_string()),
    }
}

impl Leader {
    pub fn receive(
        &mut self,
        via: NodeId,
        run: Run,
        host: &impl Host,
        out: &mut Vec<(NodeId, Message)>,
    ) {
        let Run { ballot, sender, copy, floor, votes, received, requests, report } = run;
        if ballot != self.ballot() && !is_planted(Bug::AnyBallot) {
            return out.push((via, Message::Leads { node: self.me, ballot: self.ballot() }));
        }
        let is_new = self.senders.get(sender.node).is_none_or(|known| known.id != sender);
        let state = match self.senders.enter(sender, &mut self.pins) {
            Ok(state) if copy > state.copy || is_planted(Bug::OldCopy) => state,
            Ok(_) => return,
            Err(life) => return out.push((sender.node, Message::Obsolete { sender, life })),
        };
        (state.via, state.copy, state.heard_ms) = (via, copy, host.now_ms());
        state.votes =
            votes && sender.node != self.me && self.replication.is_majority_with(sender.node);
        state.raise_floor(floor, None, &mut self.pins);
        received.into_iter().for_each(|number| self.large_replies.remove((sender.node, number)));
        let floor = if is_planted(Bug::OldCopy) { 0 } else { state.floor };
        let below = if is_new { u64::MAX } else { floor };
        self.drop_below((sender.node, below));
        report.into_iter().for_each(|report| self.take_report(sender.node, &report, host.now_ms()));
        self.settling.retain(|waiter| waiter.id.0 != sender.node || waiter.id.1 >= below);
        for (number, request) in requests.into_iter().filter(|(number, _)| *number >= floor) {
            self.admit((sender.node, number), copy, request, host);
        }
    }

    /// Drops the requests of a sender below this number, whatever they wait for.
    pub(super) fn drop_below(&mut self, floor: RequestId) {
        self.waiting.drop_below(floor);
        self.blocked.below(floor).into_iter().for_each(|id| self.blocked.remove(id));
    }

    fn admit(&mut self, id: RequestId, copy: u64, encoded: Bytes, host: &impl Host) {
        let sender = self.senders.get_mut(id.0);
        let seed = sender.id.nonce ^ id.1.wrapping_mul(0xd6e8_feb8_6659_fd93);
        let is_blind = is_planted(Bug::WithdrawBlindly) && encoded == WITHDRAW;
        if let Some(receipt) = sender.receipts.get(&id.1).filter(|_| !is_blind) {
            let (verdict, batch) = (Verdict::Wrote(receipt.reply.clone()), receipt.batch);
            return self.reply(id, Reply { number: id.1, copy, verdict, load_ms: 0 }, batch, 0);
        } else if let Some((verdict, seen)) = sender.slow_verdicts.get(&id.1).cloned() {
            return self.reply_without_effect(
                id,
                Reply { number: id.1, copy, verdict, load_ms: 0 },
                seen,
            );
        } else if encoded == SETTLE {
            return self.settle(id, copy, host.now_ms());
        } else if let [AWAIT_COPIES, wanted, low, high] = encoded[..] {
            let wait_ms = WAIT_MAX_MS.min(u16::from_le_bytes([low, high]).into());
            return self.await_copies((id, copy), wanted, host.now_ms() + wait_ms);
        } else if encoded == WITHDRAW {
            self.waiting.drop_one(id);
            return self.refuse(id, copy, Refusal::Withdrawn);
        }
        let is_waiting = self.waiting.replace_copy(id, copy);
        // A large reply is slow, so its request is often repeated.
        if self.confirm_blocked(id, copy) || is_waiting || self.large_replies.contains(id) {
            return;
        }
        let (bytes, arrived_ms) = (encoded.len(), host.now_ms());
        let Ok(request) = Request::decode(encoded) else {
            return self.refuse(id, copy, Refusal::Malformed);
        };
        let job = Job {
            id,
            copy,
            may_write: request.may_write(),
            bytes: bytes + request.decoded_bytes(),
            request: Rc::new(request),
            seed,
            arrived_ms,
            loaded_ms: arrived_ms,
            stalls: 0,
            read_ahead: 0,
            largest_bytes: 0,
            has_large_reply: false,
            failure: None,
            found: None,
        };
        self.run_or_queue(job, host);
    }

    fn run_or_queue(&mut self, job: Job, host: &impl Host) {
        let mut is_loaded = true;
        for (before, used) in job.request.keys().enumerate() {
            if before == KEYS_MAX {
                let refusal = too_large(&job, &format!("its keys exceed {KEYS_MAX}"));
                return self.refuse(job.id, job.copy, refusal);
            }
            let key = Key { database: used.database, name: used.key };
            is_loaded &= !used.needs_load || self.cache.peek(&key).is_some();
        }
        let is_behind =
            self.is_behind || self.is_busy() || (job.may_write && self.waiting.has_ready());
        let mut obstacle = None;
        if is_loaded && !is_behind && self.has_room(&job, host) {
            let Err(found) = self.run(&job, None, host) else { return self.serve_blocked(host) };
            obstacle = Some(found);
        }
        self.queue(job, obstacle, host);
    }

    /// Lets a request wait for its keys, for room, and for what its run has met.
    pub(super) fn queue(&mut self, job: Job, obstacle: Option<Obstacle>, host: &impl Host) {
        if self.waiting.bytes() > WAITING_MAX_BYTES {
            return self.refuse(job.id, job.copy, Refusal::Overloaded);
        }
        let request = job.request.clone();
        let place = self.waiting.add(job);
        for used in request.keys().filter(|used| used.needs_load) {
            self.want(place, &Key { database: used.database, name: used.key }, None);
        }
        obstacle.into_iter().for_each(|obstacle| self.wait_for(place, obstacle, host));
    }

    /// Keeps a record cached until a request ends, and loads it first if necessary.
    pub(super) fn want(&mut self, place: u64, key: &Key, version: Option<Version>) {
        if self.waiting.want(place, key, self.cache.peek(key).map(|cached| cached.record.len())) {
            // Inherited splices follow whichever version a majority has.
            self.loads.plan(key, version.filter(|_| !self.inherited.contains(key)));
        }
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.pins.needed_bytes() + self.open.body().len()
    }

    pub(super) fn has_room(&self, job: &Job, host: &impl Host) -> bool {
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
        let has_room_for_writes = || {
            let pages = self.cache.unstored_page_bytes().max(self.storing.uncommitted_page_bytes());
            self.backlog_bytes() < JOURNAL_MAX_BYTES && pages < self.pages_max_bytes()
        };
        let is_reply_large = || job.has_large_reply || self.read_bytes(job) >= LARGE_REPLY_BYTES;
        self.senders.held_bytes() < REPLY_MAX_BYTES / 2
            && (!job.may_write || has_room_for_writes())
            && (job.bytes < SMALL_BYTES || fits_disks())
            && (!self.large_replies.is_full() || !is_reply_large())
    }

    /// Returns the size of the cached records that a request reads.
    fn read_bytes(&self, job: &Job) -> usize {
        let read = job.request.keys().filter(|used| used.needs_load);
        let keys = read.map(|used| Key { database: used.database, name: used.key });
        keys.filter_map(|key| Some(self.cache.peek(&key)?.record.len())).sum()
    }

    /// Limits the records that one request keeps cached.
    pub(super) fn read_max_bytes(&self) -> usize {
        (self.limits.cache_bytes / 2).max(2 * self.limits.value_max_bytes)
    }

    pub(super) fn refuse_for_reading(&mut self, place: u64) {
        let (job, max_bytes) = (self.waiting.remove(place), self.read_max_bytes());
        let reason = format!(
            "what it reads exceeds {max_bytes} bytes, a limit that grows with \
             redis.collection_cache_bytes"
        );
        self.refuse(job.id, job.copy, too_large(&job, &reason));
    }

    pub fn loaded(&mut self, load: &Load, record: Result<Bytes, String>, host: &impl Host) {
        let bytes = record.as_ref().map_or(0, Bytes::len);
        if !self.loads.finish(load, bytes, host.generation()) {
            return;
        }
        let places = self.waiting.provide(&load.key, bytes, Some(host.now_ms()));
        match record.and_then(|record| check_loaded(&load.key, record)) {
            Ok(record) => self.add_loaded(&load.key, record),
            // The record may have been a guess, so each request is refused only if it meets it.
            Err(reason) => {
                let reason = Some(Rc::from(reason));
                return places
                    .into_iter()
                    .for_each(|at| self.waiting.job_mut(at).failure.clone_from(&reason));
            }
        }
        let crowded_bytes = self.limits.cache_bytes + self.read_max_bytes();
        if self.cache.bytes() > crowded_bytes {
            self.cache.evict(self.limits.cache_bytes, |key| self.waiting.wants(key));
        }
        // Only the oldest request may go on collecting keys in a cache that cannot be emptied.
        let is_crowded = self.cache.bytes() > crowded_bytes;
        let oldest = self.waiting.oldest().map(|(place, _)| place);
        for place in places {
            match self.waiting.held_bytes(place) {
                bytes if bytes > self.read_max_bytes() => self.refuse_for_reading(place),
                1.. if is_crowded && Some(place) != oldest => {
                    self.refuse_waiting(place, Refusal::Overloaded);
                }
                _ => {}
            }
        }
    }

    pub(super) fn refuse_overdue(&mut self, host: &impl Host) {
        while let Some((place, job)) = self.waiting.oldest()
            && host.now_ms() >= job.arrived_ms + WAIT_MAX_MS
        {
            let refusal = match &job.failure {
                Some(reason) => Refusal::Unreadable(reason.to_string()),
                None if job.found.as_ref().is_some_and(|found| found.has_listings()) => {
                    too_large(job, "listing the keys takes too long")
                }
                None if job.stalls > 1 || self.waiting.lacks_records(place) => Refusal::SlowLoads,
                None => Refusal::Overloaded,
            };
            self.refuse_waiting(place, refusal);
        }
    }
}
