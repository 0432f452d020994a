//! Erasing, folding and freeing, and the time that they take.
//!
//! All nodes share one generation; `model_reclaim` shows how they come by it. All owners confirm what is to go, and do so again
//! in each of three generations. Then each removes it at a time of its own, or never.

use kvasir_core::atomic::WINDOW_MAX_MS;
use kvasir_core::reclaim::is_dead;
use kvasir_core::version::{Dot, Record, SiblingSet};

use super::rules::Weakness;
use super::world::World;

const GENERATIONS: u64 = 3;

#[derive(Clone, PartialEq)]
enum Garbage {
    /// One that shows nothing.
    Set(SiblingSet),
    Rows(Vec<Dot>),
}

#[derive(Default)]
pub struct Reclaim {
    pub generation: u64,
    /// With the version of the entry, and the generation of the first confirmation.
    confirmed: Option<(Garbage, u64, u64)>,
    /// What each owner has yet to remove.
    agreed: Vec<(usize, Garbage)>,
}

impl Reclaim {
    pub fn refuses(&self, generation: u64) -> bool {
        generation + 1 < self.generation
    }
}

impl World<'_> {
    /// Lets about a window pass at once, unless some owner lacks a plain write: nothing is promised about one that takes
    /// longer. Returns whether it did.
    pub fn skip_window(&mut self) -> bool {
        let entry = self.ring.newest();
        let held = || entry.writers.iter().map(|node| self.nodes[*node].disk.record.set.context());
        if entry.moving().is_none() {
            self.spreading.retain(|write| !held().all(|context| context.includes(write)));
        }
        if !self.spreading.is_empty() || !self.hints.is_empty() {
            return false;
        }
        self.epoch_ms += WINDOW_MAX_MS - self.below(200);
        self.note(0, "window skipped");
        true
    }

    pub fn free_expired(&mut self, node: usize) {
        let cutoff_ms = self.now_ms(node) - self.family.skew_ms - 1;
        if self.nodes[node].record.set.free_expired(cutoff_ms) {
            self.note(node, "freed");
        }
    }

    pub fn reclaim(&mut self) {
        if let Some((node, garbage)) = self.reclaim.agreed.pop() {
            if !self.one_in(4) {
                self.remove(node, &garbage);
            }
            return;
        }
        let (version, generation) = (self.ring.version(), self.reclaim.generation);
        let Some(garbage) = self.garbage() else { return self.reclaim.confirmed = None };
        match &self.reclaim.confirmed {
            Some((same, at, since)) if *same == garbage && *at == version => {
                let is_due = generation + 1 >= since + GENERATIONS;
                // The windows add up to more than the least `reclaim.min_age`.
                if !self.skip_window() {
                    return;
                }
                self.reclaim.generation += 1;
                if is_due {
                    let owners = self.ring.newest().writers.iter();
                    self.reclaim.agreed = owners.map(|node| (*node, garbage.clone())).collect();
                    self.reclaim.confirmed = None;
                }
            }
            _ => self.reclaim.confirmed = Some((garbage, version, generation)),
        }
    }

    /// What all owners would confirm now.
    fn garbage(&mut self) -> Option<Garbage> {
        let slowest_ms = self.moment().slowest_ms;
        let entry = self.ring.newest();
        let owners = || entry.writers.iter().map(|node| &self.nodes[*node]);
        if entry.moving().is_some() || owners().any(|node| node.version != self.ring.version()) {
            return None;
        }
        let set = &owners().next()?.disk.record.set;
        let judged = match self.weak(Weakness::EraseOpenProposal) {
            true => &set.clone().with_register(None),
            false => set,
        };
        if is_dead(judged, self.family.keeps_siblings, slowest_ms) {
            let agree = owners().all(|node| node.disk.record.set == *set);
            return agree.then(|| Garbage::Set(set.clone()));
        }
        let goes = |row: &Vec<Dot>| {
            owners().all(|node| node.disk.record.set.is_spent(row))
                && self.nodes.iter().all(|node| node.minter.tag() != row[0].actor.tag)
        };
        let rows: Vec<Dot> = set.spent_rows().filter(goes).flatten().collect();
        (!rows.is_empty()).then_some(Garbage::Rows(rows))
    }

    fn remove(&mut self, node: usize, garbage: &Garbage) {
        let ignores_proposal = self.weak(Weakness::FoldOpenProposal);
        let replica = &mut self.nodes[node];
        let mut record = replica.record.clone();
        match garbage {
            Garbage::Set(set) if record.set == *set => {
                replica.put(Record::default());
                self.note(node, "erased");
            }
            Garbage::Set(_) => {}
            Garbage::Rows(rows) => {
                let register = record.set.register().cloned();
                if ignores_proposal {
                    record.set = record.set.with_register(None);
                }
                let Some(folded) = replica.minter.fold(record, rows) else { return };
                replica.put(Record { set: folded.set.with_register(register), ..folded });
                self.note(node, "folded");
            }
        }
    }
}
