//! The owners of the keys: loads, listings and stores at a majority, repair, and reclaim.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvasir_core::version::{Record, Versioned};
use kvasir_shard::{Change, Key, Load, Lookup, Store};

use super::world::{Event, NODES, World, index};
use super::{Weakness, listings};

const JOB_TIMEOUT_MS: u64 = 700;

#[derive(Clone)]
pub enum OwnerMessage {
    Read { job: u64, version: u64, key: Key },
    Write { job: u64, version: u64, store: Store },
    Reply { job: u64, record: Bytes },
    List { job: u64, version: u64 },
    Listed { job: u64, records: Vec<(Key, Bytes)> },
}

enum Work {
    /// With the highest record so far.
    Load(Load, Bytes),
    Store(Store),
    List(Lookup, BTreeMap<Key, Bytes>),
}

pub struct QuorumJob {
    pub node: usize,
    document: usize,
    deadline_ms: u64,
    replied: [bool; NODES],
    work: Work,
}

/// Merges two records as a replica does.
pub fn merge(one: &Bytes, other: &Bytes) -> Bytes {
    if one.is_empty() || other.is_empty() {
        return one.max(other).clone();
    }
    let [one, other] = [one, other].map(|record| Record::decode(record).unwrap().set);
    Record::from_set(one.merge(&other)).encode().into()
}

impl World {
    pub fn begin_load(&mut self, node: usize, load: Load) {
        self.note("load");
        self.begin(node, Work::Load(load, Bytes::new()));
    }

    pub fn begin_listing(&mut self, node: usize, lookup: Lookup) {
        self.begin(node, Work::List(lookup, BTreeMap::new()));
    }

    pub fn begin_store(&mut self, node: usize, mut store: Store) {
        if self.weakness == Some(Weakness::CurrentGeneration) {
            store.generation = self.generation;
        }
        self.begin(node, Work::Store(store));
    }

    fn begin(&mut self, node: usize, work: Work) {
        self.last_job += 1;
        let (job, document) = (self.last_job, self.nodes[node].disk.document);
        let acceptors = self.partition.entry(document).acceptors();
        let version = acceptors.version();
        let (owners, message) = match &work {
            Work::Load(Load { key, .. }, _) => {
                (acceptors.readers(), OwnerMessage::Read { job, version, key: key.clone() })
            }
            Work::Store(store) => {
                (acceptors.writers(), OwnerMessage::Write { job, version, store: store.clone() })
            }
            Work::List(..) => (acceptors.readers(), OwnerMessage::List { job, version }),
        };
        // Owners are other nodes than the acceptors as a rule, so they are late by themselves.
        for to in owners.iter().map(|owner| index(*owner)) {
            let event = || Event::Owner { from: node, message: message.clone() };
            if !(self.is_faulty() && self.one_in(6)) {
                self.transmit(node, to, event);
            }
        }
        let deadline_ms = self.now_ms + JOB_TIMEOUT_MS;
        self.jobs
            .insert(job, QuorumJob { node, document, deadline_ms, replied: [false; NODES], work });
    }

    pub fn serve_owner(&mut self, node: usize, from: usize, message: OwnerMessage) {
        let standing = self.standing(node);
        let reply = match message {
            _ if self.nodes[node].member.is_none() => return,
            OwnerMessage::Reply { job, record } => return self.count(job, from, &record),
            OwnerMessage::Listed { job, records } => return self.count_listed(job, from, records),
            OwnerMessage::List { job, version }
                if standing.reads && version == standing.version =>
            {
                let keys = self.nodes[node].disk.records.iter().filter(|(key, _)| !key.is_page());
                let records = keys.map(|(key, (record, _))| (key.clone(), record.clone()));
                OwnerMessage::Listed { job, records: records.collect() }
            }
            OwnerMessage::Read { job, version, key }
                if standing.reads && version == standing.version =>
            {
                let (record, _) =
                    self.nodes[node].disk.records.get(&key).cloned().unwrap_or_default();
                OwnerMessage::Reply { job, record }
            }
            OwnerMessage::Write { job, version, store }
                if standing.stores
                    && version == standing.version
                    && store.generation + 1 >= self.generation =>
            {
                store.changes.into_iter().for_each(|change| self.merge_record(node, change));
                OwnerMessage::Reply { job, record: Bytes::new() }
            }
            _ => return,
        };
        self.transmit(node, from, || Event::Owner { from: node, message: reply.clone() });
    }

    fn merge_record(&mut self, node: usize, Change { key, record }: Change) {
        let stored = self.nodes[node].disk.records.entry(key).or_default();
        let merged = merge(&stored.0, &record);
        if merged != stored.0 {
            *stored = (merged, self.generation);
        }
    }

    fn count_listed(&mut self, id: u64, from: usize, records: Vec<(Key, Bytes)>) {
        if let Some(QuorumJob { work: Work::List(_, merged), .. }) = self.jobs.get_mut(&id) {
            for (key, record) in records {
                let known = merged.entry(key).or_default();
                *known = merge(known, &record);
            }
        }
        self.count(id, from, &Bytes::new());
    }

    fn count(&mut self, id: u64, from: usize, record: &Bytes) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        job.replied[from] = true;
        let acceptors = self.partition.entry(job.document).acceptors();
        let has_replied = |node| job.replied[index(node)];
        let is_done = match &mut job.work {
            Work::Load(load, highest) => {
                *highest = merge(highest, record);
                let found = Versioned::rank(record).map(|(_, version)| version);
                (found.is_some() && found == load.version)
                    || self.weakness == Some(Weakness::LoadOne)
                    || acceptors.is_read_majority(has_replied)
            }
            Work::List(..) => acceptors.is_read_majority(has_replied),
            Work::Store(_) => {
                self.weakness == Some(Weakness::StoreOne)
                    || acceptors.is_write_majority(has_replied)
            }
        };
        if is_done {
            self.finish_job(id, true);
        }
    }

    fn finish_job(&mut self, id: u64, has_majority: bool) {
        let job = self.jobs.remove(&id).unwrap();
        self.with_member(job.node, |member, host| match job.work {
            Work::Load(load, record) => {
                member.loaded(&load, has_majority.then_some(record).ok_or_else(String::new), host);
            }
            Work::List(lookup, records) => {
                let found = has_majority.then(|| listings::find(&lookup, records));
                member.found(lookup, found.ok_or_else(String::new), host);
            }
            Work::Store(Store { changes, ticket, .. }) => {
                changes
                    .into_iter()
                    .for_each(|change| _ = member.stored(ticket, change, has_majority));
            }
        });
    }

    pub fn expire_jobs(&mut self) {
        let is_over =
            |job: &QuorumJob| self.now_ms >= job.deadline_ms.max(self.nodes[job.node].paused_until);
        let over =
            Vec::from_iter(self.jobs.iter().filter(|(_, job)| is_over(job)).map(|(id, _)| *id));
        over.into_iter().for_each(|id| self.finish_job(id, false));
    }

    /// Merges one replica into another, and syncs that.
    pub fn copy_replica(&mut self, from: usize, to: usize) {
        self.nodes[to].journal = merge(&self.nodes[to].journal, &self.nodes[from].journal);
        self.nodes[to].sync();
        for (key, (record, _)) in self.nodes[from].disk.records.clone() {
            self.merge_record(to, Change { key, record });
        }
    }

    pub fn repair_and_reclaim(&mut self) {
        let (from, to) = (self.rng.below(NODES), self.rng.below(NODES));
        let [source, target] = [from, to].map(|node| self.standing(node));
        let is_pair = source.reads && target.stores && source.version == target.version;
        if is_pair && self.is_running(from) && self.is_running(to) && self.one_in(12) {
            self.copy_replica(from, to);
        }
        if self.is_faulty() && self.one_in(self.partition.generation_steps) {
            self.generation += 1;
            self.erase_tombstones();
        }
    }

    /// Erases what all owners have held as a tombstone for two generations.
    pub fn erase_tombstones(&mut self) {
        let Some(owners) = self.settled_owners() else { return };
        for (key, (record, _)) in self.nodes[owners[0]].disk.records.clone() {
            let is_old = |node: &usize| {
                let stored = self.nodes[*node].disk.records.get(&key);
                stored.is_some_and(|(one, since)| *one == record && since + 2 <= self.generation)
            };
            if Versioned::decode_record(&record).unwrap().value.is_none()
                && owners.iter().all(is_old)
            {
                owners.iter().for_each(|node| drop(self.nodes[*node].disk.records.remove(&key)));
                self.note("erasure");
            }
        }
    }
}
