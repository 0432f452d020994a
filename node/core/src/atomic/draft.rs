//! The proposer's side of a Paxos round: merges the records of a majority, runs a batch of commands
//! on the result, and builds the proposal.
//!
//! # Rank
//!
//! In last-write-wins buckets, siblings rank by timestamp and dot. A plain (non-atomic) write that
//! the round did not read is concurrent, so it must be ordered after the atomic write. The atomic
//! write therefore ranks *directly* after the newest sibling that it read. It takes the same
//! timestamp, and a dot with the next actor tag, which belongs to no node. Later atomic writes
//! increment that dot's count. This gives Gryff's (timestamp, origin, step) order without a new
//! field in any sibling.
//!
//! The timestamp lags the clock by at most `window_ms`. Otherwise an old tombstone that one owner
//! has not erased yet could outrank a new value.

use xxhash_rust::xxh3::xxh3_64;

use super::script_clock::ScriptClock;
use crate::redis::{IndexCache, PendingEntry, RedisKey, WriteTiming};
use crate::version::register::RECEIPTS_MAX;
use crate::version::{
    Actor, Ballot, Context, Dot, Payload, Register, Sibling, SiblingSet, Timestamp,
};

/// How long a plain write may take, clock skew included, and still be ordered among atomic writes.
pub const WINDOW_MAX_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundParams {
    pub incarnation: u64,
    /// Whether the bucket keeps concurrent writes as siblings, which makes rank irrelevant.
    pub keeps_siblings: bool,
    /// Unix milliseconds, from before the prepare was sent.
    pub now_ms: u64,
    /// How far a write's timestamp may lag the clock. This plus the clock skew must stay below the
    /// age at which tombstones are erased.
    pub window_ms: u64,
    /// Whether a write may start a [timeline](crate::version::Timeline) in its key.
    pub allows_timeline: bool,
    /// The size above which a write marks a collection as large, if the cluster allows that.
    pub large_bytes: Option<usize>,
}

/// The outcome of a batch's earlier attempts, according to the receipts in the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiptStatus {
    /// No attempt took effect, so the commands must be run.
    Absent,
    /// The attempt with this index took effect, so its results are valid.
    Included(usize),
    /// The outcome is unknown, because later proposals by other nodes may have evicted the receipt.
    Forgotten,
}

/// The next state of a key, while commands run on it.
#[derive(Clone, Debug)]
pub struct Draft {
    params: RoundParams,
    /// The key's siblings. The register is kept apart.
    set: SiblingSet,
    /// The key's Paxos state, with this round's ballot.
    register: Register,
    changed: bool,
    /// Lets the requests of a batch share one index of a collection.
    index: IndexCache,
}

/// The last atomic write of a key, and the last reading of its clock.
type AtomicVersion = (Option<Dot>, Option<u64>);

/// A draft that outlives its round. A later round in the same reclaim generation stores its writes.
#[derive(Clone, Debug)]
pub struct Fork {
    pub draft: Draft,
    base: AtomicVersion,
}

#[derive(Clone, Debug)]
pub struct Proposal {
    set: SiblingSet,
    register: Register,
}

impl Draft {
    /// Merges the records of the majority that promised `ballot`. An accepted but
    /// uncommitted proposal with the highest ballot is merged too, because it may have been chosen.
    /// `index` is that of any earlier record of the key.
    pub fn new(
        ballot: Ballot,
        promised: &[SiblingSet],
        index: IndexCache,
        params: RoundParams,
    ) -> Self {
        let mut draft = Self::without_expiry(ballot, promised, index, params);
        draft.expire();
        draft
    }

    /// Like [`Self::new`], but leaves expired values alone, as [`Self::join`] requires.
    pub fn without_expiry(
        ballot: Ballot,
        promised: &[SiblingSet],
        index: IndexCache,
        params: RoundParams,
    ) -> Self {
        let mut set = SiblingSet::new().in_incarnation(params.incarnation);
        promised.iter().for_each(|record| _ = set.merge_in(record));
        let mut register = set.register().cloned().unwrap_or_else(|| initial_register(ballot));
        let open = register.open.take();
        if let Some(open) = &open {
            set.merge_in(open);
        }
        let (set, register) = (set.with_register(None), Register { ballot, ..register });
        Self { params, set, register, changed: open.is_some(), index }
    }

    /// Returns a copy on which commands can run once this draft has been chosen.
    pub fn fork(&self) -> Fork {
        Fork { draft: Self { changed: false, ..self.clone() }, base: self.atomic_version() }
    }

    /// Adds the writes of a fork, unless another atomic write came between. Plain writes that did
    /// rank after them, as if the fork's round had lasted until now.
    pub fn join(&mut self, fork: &Fork) -> bool {
        // A key without any atomic write may have been dead, and erased since.
        let follows = [fork.base, (None, None)].contains(&self.atomic_version());
        if follows {
            let Register { last, clock_us, .. } = fork.draft.register;
            (self.register.last, self.register.clock_us, self.changed) = (last, clock_us, true);
            self.set.merge_in(&fork.draft.set);
        }
        follows
    }

    fn atomic_version(&self) -> AtomicVersion {
        (Some(self.register.last).filter(|last| last.count > 0), self.register.clock_us)
    }

    /// Returns the key's state, including all writes so far.
    pub fn set(&self) -> &SiblingSet {
        &self.set
    }

    pub fn params(&self) -> RoundParams {
        self.params
    }

    /// Checks whether one of this batch's earlier `attempts` took effect, which another proposer
    /// may have caused by completing it.
    pub fn receipt(&self, attempts: &[Ballot]) -> ReceiptStatus {
        let Register { ballot, receipts, .. } = &self.register;
        let own_receipt = receipts.iter().find(|receipt| receipt.proposer == ballot.proposer);
        let evicted = |attempt: &Ballot| receipts.len() == RECEIPTS_MAX && *attempt < receipts[0];
        match own_receipt {
            Some(own_receipt) => attempts
                .iter()
                .position(|attempt| attempt == own_receipt)
                .map_or(ReceiptStatus::Absent, ReceiptStatus::Included),
            None if attempts.iter().any(evicted) => ReceiptStatus::Forgotten,
            None => ReceiptStatus::Absent,
        }
    }

    /// Records that this attempt runs the batch's commands. One receipt per node suffices, because
    /// a node runs one batch per key at a time.
    pub fn record_receipt(&mut self) {
        let Register { ballot, receipts, .. } = &mut self.register;
        receipts.retain(|receipt| receipt.proposer != ballot.proposer);
        if receipts.len() == RECEIPTS_MAX {
            receipts.remove(0);
        }
        receipts.push(*ballot);
    }

    pub fn script_clock(&self, now_us: u64) -> ScriptClock {
        ScriptClock::new(self.register.clock_us, now_us)
    }

    /// Makes later rounds continue after the readings of `clock`.
    pub fn store_clock(&mut self, clock: &ScriptClock) {
        self.changed |= self.register.clock_us != clock.last_us.get();
        self.register.clock_us = clock.last_us.get();
    }

    /// Runs Redis commands on the key, and writes their result to the draft.
    pub fn update<T>(&mut self, commands: impl FnOnce(&mut RedisKey) -> T) -> T {
        let mut key = self.key();
        let out = commands(&mut key);
        self.apply(key);
        out
    }

    /// Returns a working copy of the key for Redis commands. Dropping it discards their changes.
    pub fn key(&self) -> RedisKey {
        RedisKey::with_index(&self.set, self.params.now_ms, self.index.clone()).atomic()
    }

    /// Writes the changes made to a copy from [`Self::key`]. The draft must not have changed since.
    pub fn apply(&mut self, key: RedisKey) {
        self.index = key.index();
        if let Some(change) = key.into_change(&self.set) {
            self.put(change.covers, change.entries, change.timing);
        }
    }

    /// Replaces the siblings in `covers` with `entries`. Returns the dot of the last entry.
    pub fn write(&mut self, covers: Context, entries: Vec<PendingEntry>) -> Dot {
        let dot = self.put(covers, entries, WriteTiming::from_read(&self.set, self.params.now_ms));
        // Delete a value that is already expired, as the batch's next command must see it as gone.
        self.expire();
        dot
    }

    fn put(
        &mut self,
        mut covers: Context,
        mut entries: Vec<PendingEntry>,
        timing: WriteTiming,
    ) -> Dot {
        let (timestamp, actor) = self.rank();
        let is_large = self.set.becomes_large(&mut entries, self.params.large_bytes);
        // Entries that keep an older timestamp get the lower dots, so that they rank below the
        // rest.
        entries.sort_by_key(|entry| entry.timestamp.is_none());
        let first_count = self.register.last.count + 1;
        let siblings = (first_count..)
            .zip(entries)
            .map(|(count, entry)| (actor.dot(count), entry.into_sibling(timestamp)));
        let siblings: Vec<(Dot, Sibling)> = siblings.collect();
        if let Some((last, _)) = siblings.last() {
            // The key's atomic actors share one counter. Cover the counts that the other actors
            // used, so that this actor's range in the causal context has no gaps.
            let first_unused = self.set.context().highest(&actor) + 1;
            covers.insert_run(actor.dot(first_unused.min(first_count)), last.count);
            self.register.last = *last;
        }
        let delta =
            SiblingSet::from_parts(covers, siblings.into()).expect("every dot was inserted");
        let delta = delta.in_incarnation(self.set.incarnation()).marked_large(is_large);
        let keeps_timeline = self.params.allows_timeline || !self.set.timeline().is_empty();
        self.changed |= self.set.merge_in(&delta);
        if keeps_timeline {
            self.set.add_timeline(&timing.timeline(&delta, &self.set, timestamp));
        }
        self.register.last
    }

    /// Whether the draft differs from the committed state that was read, and so must be proposed.
    pub fn is_changed(&self) -> bool {
        self.changed
    }

    /// Whether the results are final without an accept phase. `promised` holds the records of the
    /// owners that have promised so far, out of `owners`. No replica of the partition may be
    /// moving.
    ///
    /// All owners must agree, because one outside the majority may hold an uncommitted proposal
    /// that a later round would adopt.
    pub fn is_final_without_proposal(&self, promised: &[impl PartialEq], owners: usize) -> bool {
        !self.changed && promised.len() == owners && promised.iter().all(|set| *set == promised[0])
    }

    /// Proposes the whole record rather than only the change, because the results may have exposed
    /// a plain write that only one owner held.
    pub fn propose(self) -> Proposal {
        Proposal { set: self.set, register: self.register }
    }

    /// Deletes expired values. Otherwise a node with a slower clock could extend a lock that a
    /// client already saw as expired.
    fn expire(&mut self) {
        let now_ms = self.params.now_ms;
        if !self.params.keeps_siblings {
            if let Some(change) = RedisKey::expiry_change(&self.set, now_ms, &mut self.index) {
                self.put(change.covers, change.entries, change.timing);
            }
            return;
        }
        let dead = || self.set.siblings().iter().filter(|(_, sibling)| sibling.is_dead(now_ms));
        if dead().any(|(_, sibling)| sibling.expires_ms.is_some()) {
            let mut covers = Context::new();
            dead().for_each(|(dot, _)| covers.insert(*dot));
            let tombstone =
                PendingEntry { payload: Payload::Tombstone, expires_ms: None, timestamp: None };
            self.put(covers, vec![tombstone], WriteTiming::default());
        }
    }

    /// Returns the timestamp and actor of the next write; see "Rank" in the module documentation.
    fn rank(&self) -> (Timestamp, Actor) {
        let RoundParams { now_ms, window_ms, keeps_siblings, .. } = self.params;
        let own_actor = self.register.last.actor;
        if keeps_siblings {
            return (Timestamp::from_millis(now_ms), own_actor);
        }
        let window_start = Timestamp::from_millis(now_ms.saturating_sub(window_ms));
        // Ignore TTL-only siblings, because a SET that is older than a concurrent EXPIRE still sets
        // the value.
        let siblings = self.set.siblings();
        let read = siblings.unnamed().filter(|(_, sibling)| sibling.payload != Payload::Ttl);
        let ranks =
            read.map(|(dot, sibling)| sibling.rank(*dot)).chain(siblings.summary().newest_named);
        match ranks.max().map(|rank| (rank.timestamp, rank.dot)) {
            Some((timestamp, dot))
                if timestamp >= window_start && dot.actor.serial == own_actor.serial =>
            {
                (timestamp, dot.actor)
            }
            Some((timestamp, dot)) if timestamp >= window_start => {
                (timestamp, dot.actor.successor(own_actor.serial))
            }
            _ => (window_start, own_actor),
        }
    }
}

/// Creates a key's first register. The actor is derived from the ballot, which is unique, so an
/// erased key does not reuse its old actor.
fn initial_register(ballot: Ballot) -> Register {
    let random = xxh3_64(
        [ballot.version, ballot.round, ballot.proposer].map(u64::to_be_bytes).as_flattened(),
    );
    let actor = Actor { tag: random, serial: Actor::atomic_serial(random) };
    Register { ballot, last: actor.dot(0), receipts: Vec::new(), clock_us: None, open: None }
}

impl Proposal {
    /// Returns the uncommitted form, which an acceptor merges into its record when it accepts.
    pub fn open(&self) -> SiblingSet {
        self.clone().committed().into_open()
    }

    /// Returns the committed form, which every owner merges once a majority has accepted.
    pub fn committed(self) -> SiblingSet {
        self.set.with_register(Some(self.register))
    }
}
