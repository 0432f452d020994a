//! A node around its member: the volume, the order of writes and syncs, and restarts.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use kvasir_commands::Scripts;
use kvasir_core::id::NodeId;
use kvasir_core::version::{Ballot, BatchInfo, Position};
use kvasir_journal::effects::SenderId;
use kvasir_journal::{Journal, Standing, Write};
use kvasir_models::random::Rng;
use kvasir_shard::{Host, JournalRouting, Key, Limits, Member, Refusal};

use super::Weakness;
use super::world::{Event, World, id, index};

/// What a node has synced.
#[derive(Clone, Default)]
pub struct Disk {
    pub boot: u64,
    /// The index of its cluster document.
    pub document: usize,
    pub promise: Ballot,
    pub journal: Bytes,
    /// Each record with the generation in which it arrived.
    pub records: BTreeMap<Key, (Bytes, u64)>,
}

pub struct Node {
    pub disk: Disk,
    /// The journal's record with the writes that are not yet synced.
    pub journal: Bytes,
    unsynced_promise: Option<Ballot>,
    unapplied: VecDeque<Write>,
    applied: usize,
    needs_load: bool,
    is_disk_busy: bool,
    pub member: Option<Member<usize>>,
    /// Tenures up to this epoch are unusable, because the volume was rolled back.
    pub floor: u64,
    pub snapshot: Disk,
    pub down_until: u64,
    pub paused_until: u64,
    pub stalled_until: u64,
    pub skew_ms: u64,
    pub cache_bytes: usize,
    scripts: Rc<Scripts>,
}

pub struct NodeHost {
    pub now_ms: u64,
    time_ms: u64,
    epoch: u64,
    generation: u64,
    incarnation: u64,
    scripts: Rc<Scripts>,
}

impl Host for NodeHost {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn time_ms(&self) -> u64 {
        self.time_ms
    }

    fn epoch(&self) -> u64 {
        self.epoch
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn incarnation(&self, _: u8) -> u64 {
        self.incarnation
    }

    fn name_seed(&self) -> u64 {
        0
    }

    fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    fn cursor(&self, key: &Key) -> u64 {
        cursor(&key.name)
    }

    fn receivers(&self, _: &Bytes) -> Option<u64> {
        Some(0)
    }

    fn is_connected(&self, _: NodeId) -> bool {
        true
    }

    fn check_store(&self, _: &Key, _: u64) -> Result<(), Refusal> {
        Ok(())
    }
}

/// Several keys share each cursor.
pub fn cursor(name: &[u8]) -> u64 {
    name.iter().map(|byte| u64::from(*byte)).sum::<u64>() % 7
}

pub fn position(journal: &[u8]) -> Position {
    BatchInfo::of(journal).map(|info| info.position).unwrap_or_default()
}

impl Node {
    pub fn new(rng: &mut Rng) -> Self {
        Self {
            disk: Disk::default(),
            journal: Bytes::new(),
            unsynced_promise: None,
            unapplied: VecDeque::new(),
            applied: 0,
            needs_load: true,
            is_disk_busy: false,
            member: None,
            floor: 0,
            snapshot: Disk::default(),
            down_until: 0,
            paused_until: 0,
            stalled_until: 0,
            skew_ms: [0, 0, 400, 100_000][rng.below(4)],
            scripts: Rc::default(),
            cache_bytes: [0, 0, 1 << 20][rng.below(3)],
        }
    }

    /// Syncs all that is applied, as any write to the store does.
    pub fn sync(&mut self) {
        self.disk.journal = self.journal.clone();
    }

    fn unload(&mut self) {
        (self.applied, self.needs_load) = (0, true);
        self.unapplied.clear();
        self.member.iter_mut().for_each(Member::unload);
    }
}

impl World {
    fn routing(&self, node: usize) -> JournalRouting {
        let entry = self.partition.entry(self.nodes[node].disk.document);
        JournalRouting { acceptors: entry.acceptors(), may_lead: true, silence_ms: 150 }
    }

    /// Returns what a node's replica may do under its own document.
    pub fn standing(&self, node: usize) -> Standing {
        let floor = self.nodes[node].floor;
        self.partition.entry(self.nodes[node].disk.document).standing(node, floor)
    }

    pub fn start(&mut self, node: usize) {
        let (routing, nonce) = (self.routing(node), self.rng.draw());
        let one = &mut self.nodes[node];
        one.disk.boot += 1;
        let forgets = self.weakness == Some(Weakness::ForgetPromise);
        let promise = if forgets { Ballot::default() } else { one.disk.promise };
        let sender = SenderId { node: id(node), life: one.disk.boot, nonce };
        let limits =
            Limits { cache_bytes: one.cache_bytes, value_max_bytes: 1 << 20, page_bytes: 96 };
        one.member = Some(Member::new(sender, promise, limits, routing, self.now_ms));
        (one.journal, one.unsynced_promise) = (one.disk.journal.clone(), None);
        one.is_disk_busy = false;
        one.unload();
    }

    pub fn crash(&mut self, node: usize, down_ms: u64) {
        let Some(member) = self.nodes[node].member.take() else { return };
        *self.seen.entry("takeover").or_default() += member.status().takeovers as usize;
        self.note("crash");
        self.nodes[node].down_until = self.now_ms + down_ms;
        self.jobs.retain(|_, job| job.node != node);
        self.clients.abandon(node);
        if self.rng.coin() {
            for peer in 0..self.nodes.len() {
                self.transmit(node, peer, || Event::ConnectionLost(node));
            }
        }
    }

    pub fn restart_if_due(&mut self, node: usize) {
        if self.nodes[node].member.is_none() && self.now_ms >= self.nodes[node].down_until {
            self.start(node);
        }
    }

    /// Has a running node store a newer document. A new tenure starts empty.
    pub fn adopt(&mut self, node: usize, document: usize) {
        let old = self.nodes[node].disk.document;
        if document <= old || self.nodes[node].member.is_none() {
            return;
        }
        let [before, after] = [old, document].map(|at| self.partition.entry(at).tenure(node));
        let one = &mut self.nodes[node];
        one.disk.document = document;
        if before != after {
            (one.journal, one.disk.journal) = Default::default();
            one.disk.records.clear();
        }
        let (routing, standing, now_ms) = (self.routing(node), self.standing(node), self.now_ms);
        let one = &mut self.nodes[node];
        let known = one.member.as_ref().unwrap().accepted().clone();
        one.unload();
        let member = one.member.as_mut().unwrap();
        member.reroute(routing, now_ms);
        if self.weakness == Some(Weakness::NoReload) {
            member.load(standing, known, 0);
            one.needs_load = false;
        }
    }

    pub fn with_member<T>(
        &mut self,
        node: usize,
        call: impl FnOnce(&mut Member<usize>, &NodeHost) -> T,
    ) -> Option<T> {
        let (one, now_ms) = (&mut self.nodes[node], self.now_ms);
        let entry = self.partition.entry(one.disk.document);
        let host = NodeHost {
            now_ms,
            time_ms: 1_000_000 + now_ms + one.skew_ms,
            epoch: entry.version,
            generation: self.generation,
            incarnation: entry.incarnation,
            scripts: one.scripts.clone(),
        };
        Some(call(one.member.as_mut()?, &host))
    }

    pub fn poll(&mut self, node: usize, is_tick: bool) {
        let take = |member: &mut Member<usize>, host: &NodeHost| {
            std::mem::take(member.poll(host, is_tick))
        };
        let Some(out) = self.with_member(node, take) else { return };
        out.messages.iter().for_each(|(to, message)| self.send(node, index(*to), message));
        out.loads.into_iter().for_each(|load| self.begin_load(node, load));
        out.stores.into_iter().for_each(|store| self.begin_store(node, store));
        self.queues
            .iter_mut()
            .for_each(|client| client.dead_roots.extend_from_slice(&out.dead_roots));
        for (client, answer) in out.answers {
            match &mut self.queues {
                Some(jobs) => match jobs.settling.remove(&client) {
                    Some(lookup) => self.list_settled(node, lookup, answer.result.is_ok()),
                    None => jobs.finish(client, answer, self.now_ms),
                },
                None => self.finish_request(client, answer),
            }
        }
        out.lookups.into_iter().for_each(|lookup| self.look_up(node, lookup));
        let one = &mut self.nodes[node];
        one.unapplied.extend(out.writes);
        let has_work = one.needs_load || one.applied > 0 || !one.unapplied.is_empty();
        if has_work && !std::mem::replace(&mut one.is_disk_busy, true) {
            let (stall_ms, boot) = (one.stalled_until.saturating_sub(self.now_ms), one.disk.boot);
            let delay_ms = stall_ms + 1 + self.draw(6);
            self.after(delay_ms, node, Event::Disk { boot });
        }
    }

    /// Syncs the writes that are applied, and applies the next.
    pub fn step_disk(&mut self, node: usize, boot: u64) {
        let standing = self.standing(node);
        let one = &mut self.nodes[node];
        if one.disk.boot != boot || one.member.is_none() {
            return;
        }
        one.is_disk_busy = false;
        one.sync();
        one.disk.promise = one.unsynced_promise.take().unwrap_or(one.disk.promise);
        let member = one.member.as_mut().unwrap();
        member.synced(std::mem::take(&mut one.applied));
        if std::mem::take(&mut one.needs_load) {
            member.load(standing, Journal::decode(one.journal.clone()).unwrap(), one.journal.len());
        }
        while let Some(write) = one.unapplied.pop_front() {
            if !write.applies_to(position(&one.journal)) {
                return one.unload();
            }
            match write {
                Write::Promise(ballot) => one.unsynced_promise = Some(ballot),
                Write::Append { batches, .. } => {
                    one.journal = [&one.journal[..], &batches].concat().into()
                }
                Write::Replace(journal) => one.journal = journal,
            }
            one.applied += 1;
        }
    }
}
