//! Models reclaim: erasing dead records, pruning obsolete rows (one actor's dots) from causal
//! contexts, and freeing expired values.
//!
//! All nodes share one reclaim generation; `model_reclaim` covers how they agree on it. All owners
//! confirm the garbage, and confirm it again in each of three generations. Then each owner removes
//! it at an arbitrary time, or never.

use kvasir_core::atomic::WINDOW_MAX_MS;
use kvasir_core::reclaim::is_dead;
use kvasir_core::version::{Dot, Record, SiblingSet};

use super::rules::Mutation;
use super::world::World;

const GENERATIONS: u64 = 3;

#[derive(Clone, PartialEq)]
enum Garbage {
    /// A sibling set with no visible value.
    DeadRecord(SiblingSet),
    Rows(Vec<Dot>),
}

#[derive(Default)]
pub struct Reclaim {
    pub generation: u64,
    /// The garbage, and the version of the partition's entry and the generation when it was first
    /// confirmed.
    confirmed: Option<(Garbage, u64, u64)>,
    /// The garbage that each owner has yet to remove.
    to_remove: Vec<(usize, Garbage)>,
}

impl Reclaim {
    pub fn rejects(&self, generation: u64) -> bool {
        generation + 1 < self.generation
    }
}

impl World<'_> {
    /// Advances the clocks by about [`WINDOW_MAX_MS`], and returns whether it did. Does nothing
    /// while an owner lacks a plain write, because nothing is guaranteed for a write that takes
    /// that long.
    pub fn skip_window(&mut self) -> bool {
        let entry = self.ring.newest();
        let stored_contexts =
            || entry.writers.iter().map(|node| self.nodes[*node].disk.record.set.context());
        if !entry.is_changing() {
            self.unreplicated
                .retain(|write| !stored_contexts().all(|context| context.includes(write)));
        }
        if !self.unreplicated.is_empty() || !self.hints.is_empty() {
            return false;
        }
        self.clock_offset_ms += WINDOW_MAX_MS - self.below(200);
        self.record_event(0, "window skipped");
        true
    }

    pub fn free_expired(&mut self, node: usize) {
        let cutoff_ms = self.now_ms(node) - self.family.skew_ms - 1;
        if self.nodes[node].record.set.free_expired(cutoff_ms) {
            self.record_event(node, "freed");
        }
    }

    pub fn reclaim(&mut self) {
        if let Some((node, garbage)) = self.reclaim.to_remove.pop() {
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
                // Each generation takes `WINDOW_MAX_MS`, so together they exceed the lowest allowed
                // `reclaim.min_age`.
                if !self.skip_window() {
                    return;
                }
                self.reclaim.generation += 1;
                if is_due {
                    let owners = self.ring.newest().writers.iter();
                    self.reclaim.to_remove = owners.map(|node| (*node, garbage.clone())).collect();
                    self.reclaim.confirmed = None;
                }
            }
            _ => self.reclaim.confirmed = Some((garbage, version, generation)),
        }
    }

    /// Returns the garbage that all owners would confirm now.
    fn garbage(&mut self) -> Option<Garbage> {
        let slowest_ms = self.time_point().slowest_ms;
        let entry = self.ring.newest();
        let owners = || entry.writers.iter().map(|node| &self.nodes[*node]);
        if entry.is_changing() || owners().any(|node| node.version != self.ring.version()) {
            return None;
        }
        let set = &owners().next()?.disk.record.set;
        let candidate = match self.has_mutation(Mutation::EraseOpenProposal) {
            true => &set.clone().with_register(None),
            false => set,
        };
        if is_dead(candidate, self.family.keeps_siblings, slowest_ms) {
            let all_agree = owners().all(|node| node.disk.record.set == *set);
            return all_agree.then(|| Garbage::DeadRecord(set.clone()));
        }
        let is_foldable = |row: &Vec<Dot>| {
            owners().all(|node| node.disk.record.set.is_obsolete_row(row))
                && self.nodes.iter().all(|node| node.allocator.tag() != row[0].actor.tag)
        };
        let rows: Vec<Dot> = set.obsolete_rows().filter(is_foldable).flatten().collect();
        (!rows.is_empty()).then_some(Garbage::Rows(rows))
    }

    fn remove(&mut self, node: usize, garbage: &Garbage) {
        let ignores_proposal = self.has_mutation(Mutation::PruneOpenProposal);
        let replica = &mut self.nodes[node];
        let mut record = replica.record.clone();
        match garbage {
            Garbage::DeadRecord(set) if record.set == *set => {
                replica.put(Record::default());
                self.record_event(node, "erased");
            }
            Garbage::DeadRecord(_) => {}
            Garbage::Rows(rows) => {
                let register = record.set.register().cloned();
                if ignores_proposal {
                    record.set = record.set.with_register(None);
                }
                let Some(folded) = replica.allocator.prune_rows(record, rows) else { return };
                replica.put(Record { set: folded.set.with_register(register), ..folded });
                self.record_event(node, "folded");
            }
        }
    }
}
