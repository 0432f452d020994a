//! Models a node as a replica and a Paxos acceptor.

use bytes::Bytes;
use kvasir_core::atomic::{Promises, VoteRejection};
use kvasir_core::ring::moves::{Admission, admit};
use kvasir_core::version::{Ballot, DotAllocator, HybridClock, Outranked, Record, SiblingSet};

use super::rules::Mutation;
use super::world::World;

/// Hashes of the modelled key and of one other key. Promise tables here have room for one key, so
/// the two evict each other.
const KEY: u64 = 1;
const OTHER_KEY: u64 = 2;

#[derive(Clone, Debug)]
pub enum Request {
    Read,
    Prepare(Ballot),
    Accept(SiblingSet),
    /// A commit, a plain write or a repair.
    Store(SiblingSet),
}

#[derive(Clone, Debug)]
pub enum Reply {
    Set(Bytes),
    Stored(Option<Outranked>),
    Rejected { round: u64 },
}

/// The state that survives a crash.
#[derive(Clone, Default)]
pub struct Disk {
    pub record: Record,
    pub ceiling: u64,
}

pub struct Node {
    pub disk: Disk,
    /// An earlier state of the disk, used for rollbacks.
    pub snapshot: Disk,
    /// The node's version of the partition's entry in the cluster document. Durable.
    pub version: u64,
    /// The epoch in which the node gained the partition. `None` after the disk was lost.
    pub tenure: Option<u64>,
    pub skew_ms: u64,
    pub record: Record,
    pub promises: Promises,
    /// The allocator's tag also identifies the node as a proposer.
    pub allocator: DotAllocator,
    pub clock: HybridClock,
    /// Atomic commands that wait for the next batch.
    pub queue: Vec<usize>,
    /// The node's last chosen proposal, for [`Mutation::SkipPrepare`].
    pub chosen: Option<SiblingSet>,
}

impl Node {
    pub fn new(tag: u64, skew_ms: u64) -> Self {
        Self {
            disk: Disk::default(),
            snapshot: Disk::default(),
            version: 0,
            tenure: Some(0),
            skew_ms,
            record: Record::default(),
            promises: Promises::new(0, 1),
            allocator: DotAllocator::new(tag),
            clock: HybridClock::new(),
            queue: Vec::new(),
            chosen: None,
        }
    }

    /// Replaces the record, durably.
    pub fn put(&mut self, record: Record) {
        self.record = record;
        self.sync();
    }

    pub fn sync(&mut self) {
        self.disk.record.clone_from(&self.record);
    }

    fn vote(&mut self, key: u64, ballot: Ballot) -> Result<(), VoteRejection> {
        if let Some(ceiling) = self.promises.ceiling_for(ballot.round) {
            self.disk.ceiling = ceiling;
            self.promises.set_durable_ceiling(ceiling);
        }
        let register = self.record.set.register().filter(|_| key == KEY);
        self.promises.vote(key, ballot, register.map(|register| register.ballot))
    }
}

impl World<'_> {
    pub fn serve(&mut self, node: usize, version: u64, request: Request) -> Reply {
        let replica = &mut self.nodes[node];
        if admit(replica.version, version) != Admission::Serve || replica.tenure.is_none() {
            return Reply::Rejected { round: 0 };
        }
        let current_set = |replica: &Node| Reply::Set(replica.record.set.encode().into());
        let reply = match request {
            Request::Read => Ok(current_set(replica)),
            Request::Prepare(ballot) => replica.vote(KEY, ballot).map(|()| current_set(replica)),
            Request::Accept(proposal) => self.accept(node, &proposal),
            Request::Store(set) => Ok(self.store(node, &set)),
        };
        reply.unwrap_or_else(|rejected| match rejected {
            VoteRejection::Preempted { round } => Reply::Rejected { round },
            VoteRejection::AboveCeiling => panic!("the ceiling was raised"),
        })
    }

    fn accept(&mut self, node: usize, proposal: &SiblingSet) -> Result<Reply, VoteRejection> {
        let register = proposal.register().expect("a proposal has a register");
        let is_already_stored = self.nodes[node].record.set.register() == Some(register);
        let skips_vote = self.has_mutation(Mutation::AcceptBelowPromise)
            || self.has_mutation(Mutation::RepairedProposalVotes) && is_already_stored;
        self.nodes[node].vote(KEY, register.ballot).or_else(|rejected| match skips_vote {
            true => Ok(()),
            false => Err(rejected),
        })?;
        self.merge(node, proposal);
        if let Some(set) =
            register.open.as_ref().filter(|_| self.has_mutation(Mutation::VisibleAtAccept))
        {
            self.merge(node, set);
        }
        if !self.has_mutation(Mutation::AcceptUnsynced) {
            self.nodes[node].sync();
        }
        Ok(Reply::Stored(None))
    }

    fn store(&mut self, node: usize, set: &SiblingSet) -> Reply {
        self.merge(node, set);
        if !(self.has_mutation(Mutation::CommitUnsynced) && set.register().is_some()) {
            self.nodes[node].sync();
        }
        let stored = &self.nodes[node].record.set;
        let is_covered = || !set.siblings().keys().any(|dot| stored.siblings().contains_key(dot));
        let is_silent = self.has_mutation(Mutation::SilentWhenCovered) && is_covered();
        Reply::Stored(stored.outranks(set).filter(|_| !is_silent))
    }

    /// Merges `set` into the node's record without syncing it.
    pub fn merge(&mut self, node: usize, set: &SiblingSet) {
        let now_ms = self.now_ms(node);
        let Node { record, allocator, clock, .. } = &mut self.nodes[node];
        let accepted = allocator.accept(Some(std::mem::take(record)), set);
        let (merged, is_new) = accepted.expect("no context claims dots that were not assigned");
        *record = merged;
        // Observe only new writes, as a coordinator's clock does not observe its own timestamps.
        if let Some((_, top)) = set.top().filter(|_| is_new) {
            clock.observe(top.timestamp, now_ms);
        }
    }

    pub fn crash(&mut self, node: usize) {
        self.record_event(node, "crash");
        while self.with_task(|task| task.node == node, Self::fail) {}
        let (tag, is_mutated) = (self.random(), self.has_mutation(Mutation::NoCeiling));
        let old = &mut self.nodes[node];
        *old = Node {
            // Round-trip through the codec, as with a real disk.
            record: Record::decode(&old.disk.record.encode()).expect("a record decodes"),
            promises: Promises::new(if is_mutated { 0 } else { old.disk.ceiling }, 1),
            disk: std::mem::take(&mut old.disk),
            snapshot: std::mem::take(&mut old.snapshot),
            version: old.version,
            tenure: old.tenure,
            ..Node::new(tag, old.skew_ms)
        };
    }

    /// Evicts the key's promise by voting for another key, possibly in a lower round.
    pub fn evict(&mut self, node: usize) {
        let (rounds_behind, is_mutated) = (self.below(4), self.has_mutation(Mutation::NoFloor));
        let replica = &mut self.nodes[node];
        let round = replica.promises.next_round().saturating_sub(rounds_behind);
        if is_mutated {
            replica.promises = Promises::new(0, 1);
            replica.promises.observe(round);
        } else if replica.vote(OTHER_KEY, Ballot { round, ..Ballot::default() }).is_ok() {
            self.record_event(node, "promise evicted");
        }
    }
}

pub fn decode(set: &Bytes) -> SiblingSet {
    SiblingSet::decode_shared(set).expect("a set decodes")
}
