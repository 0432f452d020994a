//! A node as a replica and an acceptor.

use bytes::Bytes;
use kvasir_core::atomic::{Promises, Rejected};
use kvasir_core::ring::moves::{Admission, admit};
use kvasir_core::version::{Ballot, HybridClock, Minter, Outranked, Record, SiblingSet};

use super::rules::Weakness;
use super::world::World;

/// Hashes of the modelled key and of another one. They share the only slot of each table.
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
    Holds(Bytes),
    Stored(Option<Outranked>),
    Refused { round: u64 },
}

/// What survives a crash.
#[derive(Clone, Default)]
pub struct Disk {
    pub record: Record,
    pub ceiling: u64,
}

pub struct Node {
    pub disk: Disk,
    /// An earlier state of the disk, to be rolled back to.
    pub snapshot: Disk,
    /// Of the partition's entry; durable.
    pub version: u64,
    /// The tenure of its record; none after its disk was lost.
    pub tenure: Option<u64>,
    pub skew_ms: u64,
    pub record: Record,
    pub promises: Promises,
    /// Its tag also names the node as a proposer.
    pub minter: Minter,
    pub clock: HybridClock,
    /// Atomic commands that wait for the next batch.
    pub queue: Vec<usize>,
    /// Its last chosen proposal, for [`Weakness::SkipPrepare`].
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
            minter: Minter::new(tag),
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

    fn vote(&mut self, key: u64, ballot: Ballot) -> Result<(), Rejected> {
        if let Some(ceiling) = self.promises.ceiling_for(ballot.round) {
            self.disk.ceiling = ceiling;
            self.promises.raised(ceiling);
        }
        let register = self.record.set.register().filter(|_| key == KEY);
        self.promises.vote(key, ballot, register.map(|register| register.ballot))
    }
}

impl World<'_> {
    pub fn serve(&mut self, node: usize, version: u64, request: Request) -> Reply {
        let replica = &mut self.nodes[node];
        if admit(replica.version, version) != Admission::Serve || replica.tenure.is_none() {
            return Reply::Refused { round: 0 };
        }
        let holds = |replica: &Node| Reply::Holds(replica.record.set.encode().into());
        let reply = match request {
            Request::Read => Ok(holds(replica)),
            Request::Prepare(ballot) => replica.vote(KEY, ballot).map(|()| holds(replica)),
            Request::Accept(open) => self.accept(node, &open),
            Request::Store(set) => Ok(self.store(node, &set)),
        };
        reply.unwrap_or_else(|rejected| match rejected {
            Rejected::Preempted { round } => Reply::Refused { round },
            Rejected::AboveCeiling => panic!("the ceiling was raised"),
        })
    }

    fn accept(&mut self, node: usize, open: &SiblingSet) -> Result<Reply, Rejected> {
        let register = open.register().expect("a proposal has a register");
        let is_carried = self.nodes[node].record.set.register() == Some(register);
        let skips_vote = self.weak(Weakness::AcceptBelowPromise)
            || self.weak(Weakness::CarriedCopyVotes) && is_carried;
        self.nodes[node].vote(KEY, register.ballot).or_else(|rejected| match skips_vote {
            true => Ok(()),
            false => Err(rejected),
        })?;
        self.merge(node, open);
        if let Some(set) = register.open.as_ref().filter(|_| self.weak(Weakness::ShowAtAccept)) {
            self.merge(node, &decode(set));
        }
        if !self.weak(Weakness::AcceptUnsynced) {
            self.nodes[node].sync();
        }
        Ok(Reply::Stored(None))
    }

    fn store(&mut self, node: usize, set: &SiblingSet) -> Reply {
        self.merge(node, set);
        if !(self.weak(Weakness::CommitUnsynced) && set.register().is_some()) {
            self.nodes[node].sync();
        }
        let held = &self.nodes[node].record.set;
        let is_covered = || !set.siblings().keys().any(|dot| held.siblings().contains_key(dot));
        let is_silent = self.weak(Weakness::SilentWhenCovered) && is_covered();
        Reply::Stored(held.outranks(set).filter(|_| !is_silent))
    }

    /// In memory only.
    pub fn merge(&mut self, node: usize, set: &SiblingSet) {
        let now_ms = self.now_ms(node);
        let Node { record, minter, clock, .. } = &mut self.nodes[node];
        let accepted = minter.accept(Some(std::mem::take(record)), set);
        let (merged, is_new) = accepted.expect("no context claims dots that were not minted");
        *record = merged;
        // A coordinator does not hear the timestamps of its own writes.
        if let Some((_, top)) = set.top().filter(|_| is_new) {
            clock.observe(top.stamp, now_ms);
        }
    }

    pub fn crash(&mut self, node: usize) {
        self.note(node, "crash");
        while self.with_task(|task| task.node == node, Self::fail) {}
        let (tag, forgets) = (self.random(), self.weak(Weakness::NoCeiling));
        let old = &mut self.nodes[node];
        *old = Node {
            // Through the codec, as from a real disk.
            record: Record::decode(&old.disk.record.encode()).expect("a record decodes"),
            promises: Promises::new(if forgets { 0 } else { old.disk.ceiling }, 1),
            disk: std::mem::take(&mut old.disk),
            snapshot: std::mem::take(&mut old.snapshot),
            version: old.version,
            tenure: old.tenure,
            ..Node::new(tag, old.skew_ms)
        };
    }

    /// Another key takes the slot of the promise, in a round that may be lower.
    pub fn evict(&mut self, node: usize) {
        let (behind, forgets) = (self.below(4), self.weak(Weakness::NoFloor));
        let replica = &mut self.nodes[node];
        let round = replica.promises.next_round().saturating_sub(behind);
        if forgets {
            replica.promises = Promises::new(0, 1);
            replica.promises.observe(round);
        } else if replica.vote(OTHER_KEY, Ballot { round, ..Ballot::default() }).is_ok() {
            self.note(node, "promise evicted");
        }
    }
}

pub fn decode(set: &Bytes) -> SiblingSet {
    SiblingSet::decode_shared(set).expect("a set decodes")
}
