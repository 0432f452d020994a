//! Runs one history: random commands and faults, then a healed cluster that must respond.

use super::checker::{Failure, check_history};
use super::commands::Verb;
use super::replica::Request;
use super::world::{Body, Message, World};

/// The mean milliseconds between events of each kind; 0 for never. Rates differ between histories,
/// because a fault that is always frequent hides others.
struct Rates {
    commands: u64,
    crashes: u64,
    evictions: u64,
    partitions: u64,
    repairs: u64,
    moves: u64,
    reclaims: u64,
    windows: u64,
}

impl World<'_> {
    pub fn run(mut self) -> Result<(), Failure> {
        (self.network.loss, self.network.slow) = (self.pick(&[0, 20, 6]), self.pick(&[30, 8, 3]));
        let rates = Rates {
            commands: self.pick(&[3, 10, 25]),
            crashes: self.pick(&[0, 150, 25]),
            evictions: self.pick(&[0, 60, 10]),
            partitions: self.pick(&[0, 80, 20]),
            repairs: self.pick(&[0, 20, 3]),
            moves: if self.family.moves { self.pick(&[3, 12, 40, 120]) } else { 0 },
            reclaims: if self.family.reclaim { self.pick(&[1, 4, 30]) } else { 0 },
            windows: self.pick(&[0, 0, 100]),
        };
        while self.calls.len() < self.family.commands || !self.is_idle() {
            if self.calls.len() < self.family.commands && self.one_in(rates.commands) {
                self.submit_any();
            }
            self.inject_faults(&rates);
            self.run_background_work(&rates);
            self.step();
        }
        self.heal()?;
        check_history(self.family, &self.calls)
    }

    fn submit_any(&mut self) {
        let (atomic, plain) = (self.family.atomic, self.family.plain);
        let (node, index) = (self.any_node(), self.below((atomic.len() + plain.len()) as u64));
        let verb = atomic.iter().chain(plain).nth(index as usize).expect("it is in range");
        if self.serves(node) {
            self.submit(node, *verb, (index as usize) < atomic.len());
        }
    }

    fn inject_faults(&mut self, rates: &Rates) {
        let node = self.any_node();
        if self.one_in(rates.crashes) {
            self.crash(node);
        }
        if self.one_in(rates.evictions) {
            self.evict(node);
        }
        if self.one_in(rates.partitions) {
            self.network.cut = (0..self.below(3)).map(|_| self.any_node()).collect();
        }
        if self.family.moves && self.one_in(60) {
            self.nodes[node].snapshot = self.nodes[node].disk.clone();
        }
        if self.one_in(rates.windows) {
            self.skip_window();
        }
    }

    fn run_background_work(&mut self, rates: &Rates) {
        let node = self.any_node();
        if self.one_in(rates.repairs) {
            self.repair(node);
        }
        if self.one_in(10) {
            self.learn(node, self.ring.version());
        }
        if !self.hints.is_empty() && self.serves(node) && self.one_in(40) {
            let hint = self.hints.remove(0);
            self.merge(node, &hint);
            self.nodes[node].sync();
        }
        if self.family.ttl_ms > 0 && self.one_in(20) {
            self.free_expired(node);
        }
        if self.one_in(rates.moves) {
            self.advance_move();
        }
        if self.one_in(rates.reclaims) {
            self.reclaim();
        }
    }

    fn repair(&mut self, from: usize) {
        let (to, version) = (self.any_node(), self.nodes[from].version);
        if self.serves(from) && self.ring.entry(version).writers.contains(&to) {
            let body = Body::Request(Request::Store(self.nodes[from].record.set.clone()));
            let generation = self.reclaim.generation;
            self.send(Message { from, to, broadcast: 0, version, generation, body });
        }
    }

    /// Stops all faults except that one owner stays cut off, and checks that the other owners
    /// respond.
    fn heal(&mut self) -> Result<(), Failure> {
        while self.ring.newest().is_changing() || self.ring.newest().slots.len() < 3 {
            self.advance_move();
        }
        let owners = self.ring.newest().writers.clone();
        let isolated = self.pick(&owners);
        (self.network.loss, self.network.slow, self.network.cut) = (0, 0, [isolated].into());
        for node in owners.into_iter().filter(|node| *node != isolated) {
            self.learn(node, self.ring.version());
            self.submit(node, Verb::Get, true);
            while !self.is_idle() {
                self.step();
            }
            if self.calls.last().is_some_and(|call| call.response.is_none()) {
                return Err(Failure::Stalled);
            }
        }
        Ok(())
    }
}
