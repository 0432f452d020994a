//! The faults of a history, and the operations that begin among them.

use kvasir_core::ring::moves::{Holder, Resize, SlotStage};
use kvasir_shard::Message;

use super::Weakness;
use super::world::{Event, NODES, World, index};

impl World {
    /// Returns a node, which is the leader half of the time.
    fn victim(&mut self) -> usize {
        let node = self.rng.below(NODES);
        let leader = self.nodes[node].member.as_ref().and_then(|member| member.status().leader);
        leader.filter(|_| self.rng.coin()).map_or(node, |(leader, _)| index(leader))
    }

    pub fn inject_fault(&mut self) {
        if !self.is_faulty() || !self.one_in(10) {
            return;
        }
        let (node, other) = (self.victim(), self.rng.below(NODES));
        let length_ms = [30, 300, 900, 2_000][self.rng.below(4)];
        let until = self.now_ms + self.draw(length_ms);
        match self.rng.below(20) {
            0..=2 => self.crash(node, until - self.now_ms),
            3 => (0..NODES).for_each(|node| self.crash(node, 0)),
            4 => self.crash(other, 0),
            5 | 6 => self.nodes[node].paused_until = until,
            7 | 8 => self.nodes[other].stalled_until = until,
            9 | 10 => self.cut_until[node][other] = until,
            11 => (self.cut_until[node][other], self.cut_until[other][node]) = (until, until),
            12 | 13 => {
                // The node keeps one peer, which may be itself.
                for peer in (0..NODES).filter(|peer| ![node, other].contains(peer)) {
                    (self.cut_until[node][peer], self.cut_until[peer][node]) = (until, until);
                }
            }
            14 => self.held_until[node] = [until; NODES],
            15 => self.held_until[other][node] = until,
            16 => self.nodes[other].snapshot = self.nodes[other].disk.clone(),
            _ => self.begin_operation(node),
        }
    }

    /// Random faults seldom meet a takeover. This one restarts an acceptor after its promise, and lets
    /// the old leader reach it before the new one.
    pub fn disturb_takeover(&mut self, from: usize, candidate: usize, message: &Message) {
        let is_promise =
            matches!(message, Message::Journal(kvasir_journal::Message::Promise { .. }));
        if is_promise && self.is_faulty() && self.one_in(4) {
            self.after(0, from, Event::Restart);
            for peer in 0..NODES {
                (self.cut_until[peer][from], self.cut_until[from][peer]) = (0, 0);
            }
            self.held_until[candidate][from] = self.now_ms + self.draw(200);
        }
    }

    fn begin_operation(&mut self, node: usize) {
        let Some(owners) = self.settled_owners().filter(|owners| owners.len() >= 3) else { return };
        let is_free = |node: &usize| !owners.contains(node) && !self.partition.is_given_up(*node);
        let (free, slot) = ((0..NODES).find(is_free), owners.iter().position(|one| *one == node));
        match (self.rng.below(16), free, slot) {
            // The check of the queues allows no loss.
            (9 | 10 | 14, ..) if self.queues.is_some() => {}
            (0..=3, Some(to), Some(slot)) => {
                self.note("move");
                self.partition.change(|entry, epoch| {
                    entry.slots[slot].1 = entry.slots[slot].1.begin(to, epoch).unwrap();
                });
            }
            (4, Some(to), Some(slot)) => self.partition.change(|entry, epoch| {
                entry.slots[slot].1 = entry.slots[slot].1.replace(to, epoch);
            }),
            (5 | 6, Some(node), _) => {
                self.note("resize");
                self.partition.change(|entry, since| {
                    entry.slots.push(((), SlotStage::Stable(Holder { node, since })));
                    entry.resize = Some(Resize::Adding(node));
                });
            }
            (7 | 8, _, Some(_)) if owners.len() > 3 => {
                self.partition.change(|entry, _| entry.resize = Some(Resize::Removing(node)));
            }
            (9 | 10, ..) => {
                self.note("clear");
                self.partition.change(|entry, epoch| entry.incarnation = epoch);
                self.clients.begin_clear(self.partition.newest(), self.now_ms);
            }
            (11..=13, _, Some(_)) => self.roll_back(node),
            (14, _, Some(_)) => self.recover(&owners, node),
            _ => {}
        }
    }

    /// Restarts a node on an earlier state of its volume. It finds that out before it votes.
    fn roll_back(&mut self, node: usize) {
        self.note("rollback");
        self.crash(node, 0);
        let one = &mut self.nodes[node];
        let boot = std::mem::replace(&mut one.disk, one.snapshot.clone()).boot;
        // The model tells the events of boots apart by their numbers.
        one.disk.boot = boot;
        if self.weakness != Some(Weakness::TrustRollback) {
            one.floor = self.partition.current().version;
        }
    }

    /// Gives up two owners. With three replicas, that may lose acknowledged writes.
    fn recover(&mut self, owners: &[usize], node: usize) {
        let lost = vec![node, *owners.iter().find(|other| **other != node).unwrap()];
        let survivors = Vec::from_iter((0..NODES).filter(|node| !lost.contains(node)));
        let is_first = (0..NODES).all(|node| !self.partition.is_given_up(node));
        if !is_first || !survivors.iter().all(|node| self.is_running(*node)) {
            return;
        }
        self.note("recovery");
        self.partition.recover(lost);
        survivors.into_iter().for_each(|node| self.adopt(node, self.partition.newest()));
        if owners.len() == 3 {
            self.clients.accept_loss(self.now_ms);
        }
    }
}
