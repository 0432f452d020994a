//! The proposer's side: what a majority holds, what a batch of commands makes of it, and the proposal that follows.
//!
//! # Rank
//!
//! Where the last write wins, siblings rank by timestamp and dot. A plain write that a round did not read is concurrent, so it
//! has to come after the atomic write. That therefore ranks *directly* after what it read: it takes the same timestamp, and
//! a dot of the next tag, which belongs to no node. Further atomic writes count on from that dot. This gives the order of
//! Gryff's (timestamp, origin, step) without a new field in any sibling.
//!
//! The timestamp lags the clock by a window at most. Otherwise an old tombstone that one owner has not erased yet could outrank
//! a new value.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::version::register::RECEIPTS_MAX;
use crate::version::{
    Actor, Ballot, CodecError, Context, Dot, Key, Leaf, Payload, Register, Sibling, SiblingSet,
    Stamp, Timing,
};

/// How long a plain write may take, clock skew included, and still be ordered among the atomic ones.
pub const WINDOW_MAX_MS: u64 = 10_000;

/// What a round needs to know of its bucket and of the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// Of the bucket.
    pub incarnation: u64,
    /// Whether the bucket keeps concurrent writes side by side, so that rank decides nothing.
    pub keeps_siblings: bool,
    /// Unix milliseconds, from before the prepare was sent.
    pub now_ms: u64,
    /// See the module. With the skew of clocks, it must stay below the age at which tombstones are erased.
    pub window_ms: u64,
    /// Whether a write may start a [timeline](crate::version::Timeline) in its key.
    pub timed: bool,
}

/// What became of the earlier attempts of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    /// None is included: the commands are to be run.
    Absent,
    /// The one with this index is, so its answers hold.
    Included(usize),
    /// So many other nodes have proposed since that nobody can tell.
    Forgotten,
}

/// The next state of a key, while commands run on it.
#[derive(Clone, Debug)]
pub struct Draft {
    terms: Terms,
    /// Without a register.
    set: SiblingSet,
    /// Under this round's ballot.
    register: Register,
    /// Whether the set differs from the committed state that was read.
    changed: bool,
}

/// The result of a round.
#[derive(Clone, Debug)]
pub struct Proposal {
    set: SiblingSet,
    register: Register,
}

impl Draft {
    /// Merges the encoded sets of the majority that promised `ballot`, and the proposal of the highest register if that is
    /// open: it may have been chosen.
    ///
    /// # Errors
    /// A set does not decode.
    pub fn new(ballot: Ballot, promised: &[Bytes], terms: Terms) -> Result<Self, CodecError> {
        let mut set = SiblingSet::new().in_incarnation(terms.incarnation);
        for (index, bytes) in promised.iter().enumerate() {
            if !promised[..index].contains(bytes) {
                set.merge_in(&SiblingSet::decode_shared(bytes)?);
            }
        }
        let mut register = set.register().cloned().unwrap_or_else(|| first_register(ballot));
        let open = register.open.take();
        if let Some(open) = &open {
            set.merge_in(&SiblingSet::decode_shared(open)?);
        }
        let (set, register) = (set.with_register(None), Register { ballot, ..register });
        let mut draft = Self { terms, set, register, changed: open.is_some() };
        draft.expire();
        Ok(draft)
    }

    /// The key with all writes so far.
    pub fn set(&self) -> &SiblingSet {
        &self.set
    }

    pub fn terms(&self) -> Terms {
        self.terms
    }

    /// Looks for the ballots under which this batch was proposed before. A rival may have completed any of them.
    pub fn receipt(&self, attempts: &[Ballot]) -> Receipt {
        let Register { ballot, receipts, .. } = &self.register;
        let own = receipts.iter().find(|receipt| receipt.proposer == ballot.proposer);
        let evicted = |attempt: &Ballot| receipts.len() == RECEIPTS_MAX && *attempt < receipts[0];
        match own {
            Some(own) => attempts
                .iter()
                .position(|attempt| attempt == own)
                .map_or(Receipt::Absent, Receipt::Included),
            None if attempts.iter().any(evicted) => Receipt::Forgotten,
            None => Receipt::Absent,
        }
    }

    /// Records that the commands of the batch run in this attempt. A node runs one batch for a key at a time.
    pub fn include(&mut self) {
        let Register { ballot, receipts, .. } = &mut self.register;
        receipts.retain(|receipt| receipt.proposer != ballot.proposer);
        if receipts.len() == RECEIPTS_MAX {
            receipts.remove(0);
        }
        receipts.push(*ballot);
    }

    /// Runs Redis commands on the key, and writes what they leave.
    pub fn update<T>(&mut self, commands: impl FnOnce(&mut Key) -> T) -> T {
        let mut key = self.key();
        let out = commands(&mut key);
        self.apply(key);
        out
    }

    /// A copy of the key for Redis commands. Dropping it discards what they did.
    pub fn key(&self) -> Key {
        Key::atomic(&self.set, self.terms.now_ms)
    }

    /// Writes what commands did to [`Self::key`]. The draft must not have changed since.
    pub fn apply(&mut self, key: Key) {
        if let Some(change) = key.change(&self.set) {
            self.put(change.covers, change.leaves, change.timing);
        }
    }

    /// Writes `leaves` in the place of what `covers` names. Returns the dot of the last.
    pub fn write(&mut self, covers: Context, leaves: Vec<Leaf>) -> Dot {
        let dot = self.put(covers, leaves, Timing::of(&self.set, self.terms.now_ms));
        // Its TTL may be over already, and the next command of the batch would find it gone.
        self.expire();
        dot
    }

    fn put(&mut self, mut covers: Context, mut leaves: Vec<Leaf>, timing: Timing) -> Dot {
        let (stamp, actor) = self.rank();
        // Those that keep an older timestamp must not outrank the others.
        leaves.sort_by_key(|leaf| leaf.stamp.is_none());
        let first = self.register.last.count + 1;
        let siblings = (first..).zip(leaves).map(|(count, leaf)| {
            let sibling = leaf.sibling(stamp);
            (actor.dot(count), Sibling { stamp: sibling.stamp.min(stamp), ..sibling })
        });
        let siblings: Vec<(Dot, Sibling)> = siblings.collect();
        if let Some((last, _)) = siblings.last() {
            // Counts that other tags took are covered too, so that the row has no holes.
            let unused = self.set.context().highest(&actor) + 1;
            covers.insert_run(actor.dot(unused.min(first)), last.count);
            self.register.last = *last;
        }
        let delta =
            SiblingSet::from_parts(covers, siblings.into()).expect("every dot was inserted");
        let delta = delta.in_incarnation(self.set.incarnation());
        let is_timed = self.terms.timed || !self.set.timeline().is_empty();
        self.changed |= self.set.merge_in(&delta);
        if is_timed {
            self.set.add_timeline(&timing.timeline(&delta, &self.set, stamp));
        }
        self.register.last
    }

    /// Whether the set differs from the committed state that was read, so that it has to be proposed.
    pub fn is_changed(&self) -> bool {
        self.changed
    }

    /// Whether the answers hold without a proposal. `promised` are the sets of all who promised so far, and `owners` is the
    /// number of slots, none of which may be moving.
    ///
    /// A majority would not do: another owner may hold an open proposal, which a later round would adopt.
    pub fn is_settled(&self, promised: &[Bytes], owners: usize) -> bool {
        !self.changed && promised.len() == owners && promised.iter().all(|set| *set == promised[0])
    }

    /// All that was read is proposed, not only the change: a plain write that one owner held has been shown.
    pub fn propose(self) -> Proposal {
        Proposal { set: self.set, register: self.register }
    }

    /// Removes what has expired. Otherwise a node with a slower clock could extend a lock that was seen to be gone.
    fn expire(&mut self) {
        let now_ms = self.terms.now_ms;
        if !self.terms.keeps_siblings {
            if let Some(change) = Key::expiry(&self.set, now_ms) {
                self.put(change.covers, change.leaves, change.timing);
            }
            return;
        }
        let dead = || self.set.siblings().iter().filter(|(_, sibling)| sibling.is_dead(now_ms));
        if dead().any(|(_, sibling)| sibling.expires_ms.is_some()) {
            let mut covers = Context::new();
            dead().for_each(|(dot, _)| covers.insert(*dot));
            let tombstone = Leaf { payload: Payload::Tombstone, ends_ms: None, stamp: None };
            self.put(covers, vec![tombstone], Timing::default());
        }
    }

    /// The timestamp and the actor of the next write; see the module.
    fn rank(&self) -> (Stamp, Actor) {
        let Terms { now_ms, window_ms, keeps_siblings, .. } = self.terms;
        let own = self.register.last.actor;
        if keeps_siblings {
            return (Stamp::from_millis(now_ms), own);
        }
        let oldest = Stamp::from_millis(now_ms.saturating_sub(window_ms));
        // A TTL alone is left out: a SET that is older than a concurrent EXPIRE still sets the value.
        let read =
            self.set.siblings().iter().filter(|(_, sibling)| sibling.payload != Payload::Life);
        match read.map(|(dot, sibling)| (sibling.stamp, *dot)).max() {
            Some((stamp, dot)) if stamp >= oldest && dot.actor.serial == own.serial => {
                (stamp, dot.actor)
            }
            Some((stamp, dot)) if stamp >= oldest => (stamp, dot.actor.successor(own.serial)),
            _ => (oldest, own),
        }
    }
}

/// Ballots are unique, so the key gets another actor than before it was last erased.
fn first_register(ballot: Ballot) -> Register {
    let random = xxh3_64(
        [ballot.version, ballot.round, ballot.proposer].map(u64::to_be_bytes).as_flattened(),
    );
    let actor = Actor { tag: random, serial: Actor::atomic_serial(random) };
    Register { ballot, last: actor.dot(0), receipts: Vec::new(), open: None }
}

impl Proposal {
    /// What an acceptor merges into its record if it votes for the ballot.
    pub fn open(&self) -> SiblingSet {
        let register = Register { open: Some(self.set.encode().into()), ..self.register.clone() };
        SiblingSet::new().in_incarnation(self.set.incarnation()).with_register(Some(register))
    }

    /// What every owner merges once a majority has accepted.
    pub fn committed(self) -> SiblingSet {
        self.set.with_register(Some(self.register))
    }
}
