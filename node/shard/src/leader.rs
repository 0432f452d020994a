//! Runs requests one after the other on a cache, and commits their effects to the journal.
//!
//! - [`admission`] takes a request until it may run, and [`running`] from there to its reply, with
//!   a [`draft`] of the [`cache`].
//! - [`waiting`] holds those that lack a key or room, and [`senders`] their receipts and replies.
//! - [`blocked`] holds those that wait for an element, and [`progress`] those that wait for the disks.
//! - [`lookups`] gets listings and counts of subscribers for scripts.
//! - [`rehearsal`] finds what requests need beyond their declared keys, and [`loads`] asks for it.
//! - [`large_replies`] and [`load_window`] limit the memory of replies and records on their way.
//! - [`storing`] has the owners store committed changes, and [`trimming`] then shortens the journal.
//! - [`inheritance`] takes over the changes in an earlier leader's journal.
//!
//! Invariant: a key's last change is in the journal or on a majority of its owners, and in the
//! cache until it is the latter.

mod admission;
mod blocked;
mod cache;
mod draft;
mod inheritance;
mod large_replies;
mod load_window;
mod loads;
mod lookups;
mod progress;
mod rehearsal;
mod running;
mod senders;
mod storing;
mod trimming;
mod waiting;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, Position, Version};
use kvasir_journal::effects::{Effect, Effects};
use kvasir_journal::planted::{Bug, is_planted};
use kvasir_journal::{Ack, Journal, Outbox, Replication};
use serde::{Deserialize, Serialize};

use crate::host::{Change, Host, Key, Limits, Output, Store, Ticket};
use blocked::Blocked;
use cache::Cache;
use inheritance::Inherited;
use large_replies::LargeReplies;
use loads::Loads;
use lookups::Lookups;
use progress::{Counting, Settling};
use rehearsal::Rehearsals;
use senders::Senders;
use storing::Storing;
use trimming::Pins;
use waiting::Waiting;

/// The journal's time holds back a takeover's only if it is ahead by less than this.
const TIME_LEAD_MAX_MS: u64 = 60_000;
/// A batch of this size does not wait for the sync of the one before, since its transfer takes time.
const EAGER_BATCH_BYTES: usize = 256 << 10;
/// The leader starts no further request in a turn after this much work, which is about 10 ms.
const TURN_WORK: usize = 100_000;
/// Changed pages do not wait for further changes while the journal is larger than this.
const PATIENT_JOURNAL_BYTES: usize = 8 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub journal_bytes: usize,
    /// The changes that are not yet on a majority of their owners.
    pub unstored_keys: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderStats {
    pub backlog: Backlog,
    pub cached_keys: usize,
    pub cached_bytes: usize,
    pub waiting_requests: usize,
    pub blocked_requests: usize,
    /// The runs under this ballot that have met something unloaded, and the rehearsals among them.
    pub incomplete_runs: u64,
    pub rehearsed_runs: u64,
    /// The loads that it has begun under this ballot, and the records that it has had stored.
    pub loads: u64,
    pub stored_bytes: u64,
}

/// A leader's cache, which is valid for a journal at this position.
pub(crate) struct Retained(Cache, Position);

#[derive(Debug)]
pub(crate) struct UnreadableJournal;

pub(crate) struct Leader {
    me: NodeId,
    limits: Limits,
    replication: Replication,
    /// The number of this ballot's first batch. Nothing is answered before that is committed.
    first_batch: u64,
    /// The effects for the next batch.
    open: Effects,
    version: Version,
    time_ms: u64,
    /// What `TIME` tells the next script, at least.
    clock_us: u64,
    /// The work of this turn, and whether the last one has left requests to run.
    turn_work: usize,
    is_behind: bool,
    cache: Cache,
    inherited: Inherited,
    loads: Loads,
    rehearsals: Rehearsals,
    dead_roots: Vec<Bytes>,
    pins: Pins,
    senders: Senders,
    large_replies: LargeReplies,
    waiting: Waiting,
    blocked: Blocked,
    lookups: Lookups,
    storing: Storing,
    settling: Vec<Settling>,
    counting: Vec<Counting>,
    /// The last round that a majority has confirmed, and when that was noticed.
    confirmed: (u64, u64),
}

impl Leader {
    pub fn new(
        me: NodeId,
        replication: Replication,
        retained: Option<Retained>,
        limits: Limits,
        host: &impl Host,
    ) -> Result<Self, UnreadableJournal> {
        let (inherited, info) = (replication.journal().clone(), replication.journal().info());
        let is_valid = |one: &Retained| one.1 == info.position || is_planted(Bug::KeepCache);
        let (time_ms, bodies) = (host.time_ms(), inherited.batches().map(|one| one.body().len()));
        // A volume that was rolled back unnoticed may have forgotten the last versions.
        let counter = info.version.counter.max(time_ms * 1_000);
        let mut leader = Self {
            me,
            limits,
            first_batch: info.position.number + 1,
            open: Effects::default(),
            version: match is_planted(Bug::LowVersions) {
                true => info.version,
                false => Version { epoch: info.version.epoch.max(host.epoch()), counter },
            },
            time_ms: Some(info.time_ms).filter(|ms| *ms < time_ms + TIME_LEAD_MAX_MS).unwrap_or(0),
            clock_us: 0,
            turn_work: 0,
            is_behind: false,
            inherited: Inherited::default(),
            loads: Loads::new(replication.ballot().round),
            rehearsals: Rehearsals::default(),
            dead_roots: Vec::new(),
            cache: retained.filter(is_valid).map(|one| one.0.unpinned()).unwrap_or_default(),
            pins: Pins::new(info.first.max(1), bodies, host.now_ms()),
            senders: Senders::default(),
            large_replies: LargeReplies::default(),
            waiting: Waiting::default(),
            blocked: Blocked::default(),
            lookups: Lookups::default(),
            storing: Storing::default(),
            settling: Vec::new(),
            counting: Vec::new(),
            confirmed: (0, host.now_ms()),
            replication,
        };
        leader.inherit(&inherited, host.now_ms())?;
        leader.seal(host.now_ms());
        Ok(leader)
    }

    /// Returns the journal with all effects, and the cache that belongs to it.
    pub fn retire(mut self, now_ms: u64) -> (Journal, Retained) {
        if !self.open.body().is_empty() {
            self.seal(now_ms);
        }
        let journal = self.journal().clone();
        let retained = Retained(self.cache, journal.position());
        (journal, retained)
    }

    pub fn ballot(&self) -> Ballot {
        self.replication.ballot()
    }

    pub fn journal(&self) -> &Journal {
        self.replication.journal()
    }

    /// Returns when a majority last confirmed the ballot.
    pub fn confirmed_ms(&self) -> u64 {
        self.confirmed.1
    }

    /// Does not count a time in which the leader could not listen as one without a majority.
    pub fn excuse(&mut self, stall_ms: u64, now_ms: u64) {
        self.confirmed.1 = now_ms.min(self.confirmed.1 + stall_ms);
    }

    pub fn stats(&self) -> LeaderStats {
        LeaderStats {
            backlog: Backlog {
                journal_bytes: self.journal().bytes(),
                unstored_keys: self.cache.unstored() + self.inherited.len(),
            },
            cached_keys: self.cache.len(),
            cached_bytes: self.cache.bytes(),
            waiting_requests: self.waiting.len(),
            blocked_requests: self.blocked.len(),
            incomplete_runs: self.rehearsals.incomplete_runs + self.rehearsals.rehearsed_runs,
            rehearsed_runs: self.rehearsals.rehearsed_runs,
            loads: self.loads.begun,
            stored_bytes: self.storing.finished_bytes,
        }
    }

    pub fn count(&mut self, from: NodeId, ack: &Ack) {
        self.replication.count(from, ack);
    }

    /// Returns whether the change will be sent again.
    pub fn stored(&mut self, ticket: Ticket, change: Change, is_stored: bool) -> bool {
        self.storing.finish(ticket, &change);
        let is_repeated = !is_stored && self.cache.is_unstored(&change);
        if is_stored {
            self.cache.mark_stored(&change, ticket.through, &mut self.pins);
        } else if is_repeated {
            self.storing.repeat(ticket.since, change);
        } else {
            // A later change has to be stored in its place.
            self.settling.iter_mut().for_each(|waiter| waiter.batch = self.pins.open());
        }
        is_repeated
    }

    /// Adds a new record to the open batch, or else the splice that leads to it.
    fn record(&mut self, change: Change, splice: Option<&[u8]>) {
        let (&Key { database, ref name }, batch) = (&change.key, self.pins.open());
        self.open.push(&match splice {
            Some(record) => Effect::Splice { database, key: name, record },
            None => Effect::Change { database, key: name, record: &change.record },
        });
        self.inherited.remove(&change.key, &mut self.pins);
        if self.loads.cancel(&change.key) {
            self.waiting.provide(&change.key, 0, None);
        }
        let (change, slot) = self.cache.set(change, (batch, splice.is_some()), &mut self.pins);
        self.storing.add(batch, change, slot);
    }

    /// Limits the changed pages of one request, and those of all that are not yet stored.
    fn pages_max_bytes(&self) -> usize {
        (self.limits.cache_bytes / 4).max(draft::JOURNALED_MAX_BYTES)
    }

    fn is_busy(&self) -> bool {
        self.turn_work >= TURN_WORK
    }

    /// Returns whether the turn was used up.
    pub fn end_turn(&mut self) -> bool {
        (self.is_behind, self.turn_work) = (self.is_busy(), 0);
        self.is_behind
    }

    fn seal(&mut self, now_ms: u64) {
        let first = self.pins.seal(self.open.body().len(), now_ms);
        self.replication.propose(first, self.version, self.time_ms, self.open.body());
        self.open.clear();
    }

    pub fn tick(&mut self, host: &impl Host, stores: &mut Vec<Store>) {
        self.refuse_overdue(host);
        self.forget_absent_senders(host.now_ms());
        self.blocked.note_ended_keys(host);
        self.lookups.forget_ended(&self.waiting);
        self.large_replies.remove_lost(host.now_ms());
        self.carry_forward(host);
        self.storing.check_generation(host.generation(), &mut self.replication);
        let is_urgent = !self.settling.is_empty()
            || self.pins.needed_bytes() >= PATIENT_JOURNAL_BYTES
            || 2 * self.cache.unstored_page_bytes() >= self.pages_max_bytes();
        self.storing.take((self.ballot().round, host.now_ms()), is_urgent, stores);
        self.inherited.plan_loads(&mut self.loads);
        if self.pins.is_worth_trimming(host.now_ms()) {
            self.seal(host.now_ms());
        }
    }

    pub fn poll<T>(&mut self, host: &impl Host, journal: &mut Outbox, out: &mut Output<T>) {
        let (committed, confirmed) =
            (self.replication.committed(), self.replication.confirmed(None));
        if confirmed > self.confirmed.0 {
            self.confirmed = (confirmed, host.now_ms());
        }
        self.storing.advance(committed, confirmed);
        self.senders.release(self.me, &self.replication, &mut out.messages);
        self.pins.advance();
        self.run_waiting(host);
        self.answer_settled(host);
        self.answer_counted(host);
        out.lookups.append(&mut self.lookups.planned);
        self.cache.evict(self.limits.cache_bytes, |key| self.waiting.wants(key));
        let is_needed = |key: &Key| self.waiting.wants(key) || self.inherited.contains(key);
        self.loads.take(host, is_needed, &mut out.loads);
        out.dead_roots.append(&mut self.dead_roots);
        let least_bytes = if self.replication.is_syncing() { EAGER_BATCH_BYTES } else { 1 };
        if self.open.body().len() >= least_bytes {
            self.seal(host.now_ms());
        }
        self.replication.send(host.now_ms(), journal);
        // Refusals wait for nothing.
        self.senders.release(self.me, &self.replication, &mut out.messages);
    }
}
