//! The reclaim protocol, small enough to be searched.
//!
//! There is one key, two or three owners (*holders*), and one *other* member, which relays data,
//! acts as a fallback, leaves or joins. There are three writes: a value, the tombstone that
//! supersedes it, and optionally a newer value from a client that has not seen the delete.
//!
//! With `Bounds::folds`, the tombstone instead stands for a value that overwrites the first.
//! Reclaim then *folds* the first value's *row*: it prunes that value's dots from the causal
//! context, while later values stay and new ones arrive.
//!
//! Messages are never consumed, so each may arrive at any time and any number of times. A stale
//! gossiped generation only makes a node more cautious, so the search uses the current ones. The
//! exception is a rolled-back member, whose earlier, higher generation its peers may still see.

use std::fmt::Write as _;

use kvasir_core::reclaim::{FallbackReport, MemberReport};
use kvasir_models::explore::Model;

use super::rules::{Bounds, RelayGeneration, Rules};

pub(crate) const HOLDERS: usize = 3;
/// The member that does not own the key.
pub(crate) const OTHER: usize = 3;
const NODES: usize = 4;
const MESSAGES_MAX: usize = 3;

pub(crate) const VALUE: u8 = 1;
pub(crate) const TOMBSTONE: u8 = 2;
pub(crate) const NEWER: u8 = 4;
/// The replication message of each write. Its context has the write and those that its client saw.
const WRITES: [Set; 3] = [
    Set { context: VALUE, siblings: VALUE },
    Set { context: VALUE | TOMBSTONE, siblings: TOMBSTONE },
    Set { context: VALUE | NEWER, siblings: NEWER },
];

pub struct Reclaim {
    pub rules: Rules,
    pub bounds: Bounds,
}

/// A sibling set, as bit sets of the writes that it has seen and of those that it still holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, PartialOrd, Ord)]
pub(crate) struct Set {
    pub(crate) context: u8,
    pub(crate) siblings: u8,
}

impl Set {
    pub(crate) fn merge(self, other: Self) -> Self {
        let siblings = self.siblings & other.siblings
            | self.siblings & !other.context
            | other.siblings & !self.context;
        Self { context: self.context | other.context, siblings }
    }

    fn is_tombstone(self) -> bool {
        self.siblings == TOMBSTONE
    }

    /// Returns whether the context has the value's row, but no sibling from that row is left.
    fn has_obsolete_row(self) -> bool {
        self.context & VALUE != 0 && self.siblings & VALUE == 0
    }
}

/// A message with replica data, in flight to a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, PartialOrd, Ord)]
pub(crate) struct DataMessage {
    pub(crate) to: u8,
    pub(crate) generation: u8,
    pub(crate) set: Set,
    pub(crate) from_other: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Confirmation {
    generation: u8,
    set: Set,
    boot: u8,
    document: u8,
}

/// The other member's last report of its fallback replicas, as the holders have received it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LastReport {
    generation: u8,
    lowest: Option<u8>,
    document: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Holder {
    pub(crate) memory: Set,
    pub(crate) disk: Set,
    confirmed: Option<Confirmation>,
    boot: u8,
    started_at: u8,
    backup: Option<(u8, Set)>,
    /// The holder has discarded its data, and serves nothing until it is rebuilt from a peer.
    pub(crate) rebuilding: bool,
    pub(crate) erased: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct World {
    /// Each node's generation, or 0 if it has none yet.
    pub(crate) generation: [u8; NODES],
    /// The highest generation that each node has ever gossiped.
    reached: [u8; NODES],
    /// Each node's cluster document: 1, or 2 once it has learned that the other member left or
    /// joined.
    pub(crate) document: [u8; NODES],
    /// The generation in which each node learned document 2.
    learned_at: [u8; NODES],
    pub(crate) holders: [Holder; HOLDERS],
    pub(crate) fallback_replica: Option<(u8, Set)>,
    fallback_report: FallbackReport,
    last_report: Option<LastReport>,
    messages: [DataMessage; MESSAGES_MAX],
    sent: u8,
    written: u8,
    relayed: Option<(u8, Set)>,
    crashes: u8,
    backups: u8,
    restores: u8,
    quarantines: u8,
    pub(crate) newer_stored: bool,
}

#[derive(Debug)]
#[allow(dead_code, reason = "the fields are read by Debug, in traces")]
pub enum Step {
    Write { write: usize, at: usize, fallback: bool },
    Deliver { to: usize, generation: u8 },
    Repair { from: usize, to: usize },
    Relay { from: usize, to: usize },
    RelayReads { from: usize },
    RelaySends,
    Handoff { to: usize },
    DropFallback,
    Advance { node: usize },
    DiscardData { node: usize },
    Rebuild { node: usize, from: usize },
    Sync { node: usize },
    Crash { node: usize },
    Backup { node: usize },
    Restore { node: usize },
    Quarantine { node: usize },
    Confirm { node: usize },
    SendReport,
    LearnDocument { node: usize },
    Join { generation: u8 },
    Erase { node: usize },
}

impl World {
    /// Returns a state with all members at generation 1 and nothing written.
    pub(crate) fn new() -> Self {
        Self {
            generation: [1; NODES],
            reached: [1; NODES],
            document: [1; NODES],
            ..Self::default()
        }
    }

    pub(crate) fn set_generation(&mut self, node: usize, generation: u8) {
        (self.generation[node], self.reached[node]) = (generation, generation);
    }

    pub(crate) fn mark_written(&mut self, writes: u8) {
        self.written |= writes;
    }

    /// Brings the fallback report of a constructed initial state up to date.
    pub(crate) fn init_report(&mut self) {
        self.update_report();
    }

    /// Sends a message. Returns false if no more may be sent.
    pub(crate) fn send(&mut self, message: DataMessage, bound: usize) -> bool {
        let sent = &self.messages[..self.sent as usize];
        if sent.contains(&message) {
            return true;
        }
        if sent.len() >= bound {
            return false;
        }
        self.messages[self.sent as usize] = message;
        self.sent += 1;
        self.messages[..self.sent as usize].sort_unstable();
        true
    }

    /// Merges `set` into the other member's fallback replica, which keeps the lowest generation of
    /// its data.
    pub(crate) fn store_fallback(&mut self, generation: u8, set: Set) {
        self.fallback_replica = Some(match self.fallback_replica {
            None => (generation, set),
            Some((old, replica)) => (old.min(generation), replica.merge(set)),
        });
    }

    fn highest(&self) -> u8 {
        self.generation.into_iter().max().unwrap_or(0)
    }

    /// Returns the generation and document of `node` as seen by nodes that have `document`. Nodes
    /// that still have document 1 may see `node` as it was before it learned document 2.
    fn gossiped(&self, node: usize, document: u8) -> (u8, u8) {
        match self.document[node] > document && self.learned_at[node] > 0 {
            true => (self.learned_at[node], document),
            false => (self.reached[node], self.document[node]),
        }
    }

    /// Records the generation of the other member's fallback replica. Runs after every step.
    fn update_report(&mut self) {
        let lowest = self.fallback_replica.map(|(generation, _)| u64::from(generation));
        self.fallback_report.record(self.generation[OTHER].into(), lowest);
    }
}

impl Reclaim {
    /// Returns the members that `document` lists.
    fn members(&self, document: u8) -> impl Iterator<Item = usize> {
        let other = match document {
            1 => !self.bounds.joins,
            _ => !self.bounds.leaves,
        };
        (0..self.bounds.holders).chain(other.then_some(OTHER))
    }

    /// Whether every holder has learned that the other member left, so that none contacts it.
    fn is_gone(&self, world: &World) -> bool {
        self.bounds.leaves && (0..self.bounds.holders).all(|h| world.document[h] == 2)
    }

    fn client_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        for (write, delta) in WRITES.into_iter().enumerate() {
            let bit = 1 << write;
            let lacks_first_write = write > 0 && world.written & VALUE == 0;
            if world.written & bit != 0 || lacks_first_write || bit == NEWER && !self.bounds.rewrite
            {
                continue;
            }
            for at in (0..self.bounds.holders).chain([OTHER]) {
                let serves = at == OTHER || !world.holders[at].rebuilding;
                if !serves || world.generation[at] == 0 {
                    continue;
                }
                for fallback in
                    [false, true].into_iter().take(1 + usize::from(self.bounds.fallback))
                {
                    let next = World { written: world.written | bit, ..*world };
                    if let Some(next) = self.write(next, at, delta, fallback) {
                        out.push((Step::Write { write, at, fallback }, next));
                    }
                }
            }
        }
    }

    /// Stores a write at the coordinator `at` and replicates it. Returns `None` if that needs more
    /// messages than the bounds allow.
    fn write(&self, mut world: World, at: usize, delta: Set, fallback: bool) -> Option<World> {
        let generation = world.generation[at];
        let from_other = at == OTHER && self.bounds.leaves;
        let mut sent = true;
        if at == OTHER && fallback {
            world.store_fallback(generation, delta);
        } else if at == OTHER {
            let message = DataMessage { to: 0, generation, set: delta, from_other };
            sent &= world.send(message, self.bounds.messages);
        } else {
            world.holders[at].memory = world.holders[at].memory.merge(delta);
            if fallback {
                let message = DataMessage { to: OTHER as u8, generation, set: delta, from_other };
                sent &= world.send(message, self.bounds.messages);
            }
        }
        let others = (0..self.bounds.holders).filter(|h| *h != at && !(at == OTHER && *h == 0));
        for to in others.take(1) {
            let message = DataMessage { to: to as u8, generation, set: delta, from_other };
            sent &= world.send(message, self.bounds.messages);
        }
        sent.then_some(world)
    }

    fn accepts(&self, world: &World, message: DataMessage) -> bool {
        let (to, own) = (message.to as usize, world.generation[message.to as usize]);
        let unlisted = message.from_other && world.document[to] == 2 && to != OTHER;
        let awaits_generation = own == 0 && self.rules.joiner_waits;
        !(awaits_generation || self.rules.rejects_unlisted && unlisted)
            && self.rules.margins.accepts(own.into(), message.generation.into())
    }

    fn message_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        for message in world.messages[..world.sent as usize].iter().copied() {
            let (to, generation) = (message.to as usize, message.generation);
            if !self.accepts(world, message) {
                continue;
            }
            let mut next = *world;
            if to == OTHER {
                next.store_fallback(generation, message.set);
            } else {
                next.holders[to].memory = world.holders[to].memory.merge(message.set);
            }
            out.push((Step::Deliver { to, generation }, next));
        }
    }

    /// Lets holders, the relay and the fallback node send their whole records.
    fn repair_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        let bound = self.bounds.messages;
        let mut send = |step: Step, message: DataMessage| {
            let mut next = *world;
            if next.send(message, bound) {
                out.push((step, next));
            }
        };
        let from_other = self.bounds.leaves;
        let other_generation = world.generation[OTHER];
        for from in 0..self.bounds.holders {
            let set = world.holders[from].memory;
            let generation = world.generation[from];
            let relay_accepts = self.bounds.relay
                && other_generation > 0
                && (!self.rules.rejects_old_replies
                    || self.rules.margins.accepts(other_generation.into(), generation.into()));
            for to in (0..self.bounds.holders).filter(|to| *to != from && set.context != 0) {
                let message = DataMessage { to: to as u8, generation, set, from_other: false };
                send(Step::Repair { from, to }, message);
                if relay_accepts && self.rules.relay_generation == RelayGeneration::BeforeReading {
                    let message =
                        DataMessage { to: to as u8, generation: other_generation, set, from_other };
                    send(Step::Relay { from, to }, message);
                }
            }
        }
        if let Some((to, set)) = world.relayed {
            send(
                Step::RelaySends,
                DataMessage { to, generation: other_generation, set, from_other },
            );
        }
        if let Some((_, set)) = world.fallback_replica {
            for to in 0..self.bounds.holders {
                let message =
                    DataMessage { to: to as u8, generation: other_generation, set, from_other };
                send(Step::Handoff { to }, message);
            }
            out.push((Step::DropFallback, World { fallback_replica: None, ..*world }));
        }
        let relays_late =
            self.bounds.relay && self.rules.relay_generation == RelayGeneration::WhenSending;
        for from in (0..self.bounds.holders).filter(|_| relays_late && world.relayed.is_none()) {
            let set = world.holders[from].memory;
            let to = (from + 1) % self.bounds.holders;
            if set.context != 0 {
                let relayed = Some((to as u8, set));
                out.push((Step::RelayReads { from }, World { relayed, ..*world }));
            }
        }
    }

    fn generation_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        for node in (0..self.bounds.holders).chain([OTHER]) {
            let own = world.generation[node];
            if own == 0 || own >= self.bounds.generations {
                continue;
            }
            let margins = self.rules.margins;
            let highest = world.highest();
            if self.rules.rebuilds_when_behind
                && node != OTHER
                && margins.is_behind(own.into(), highest.into())
            {
                let mut next = *world;
                next.generation[node] = highest;
                let Holder { boot, started_at, .. } = next.holders[node];
                next.holders[node] =
                    Holder { boot, started_at, rebuilding: true, ..Holder::default() };
                out.push((Step::DiscardData { node }, next));
                continue;
            }
            let document = world.document[node];
            let seen = self.members(document).map(|member| {
                let (reached, member_document) = world.gossiped(member, document);
                // The weakened rule also uses generations that were reached under a newer document.
                let live = (world.reached[member], document);
                let seen =
                    if self.rules.advances_by_document { (reached, member_document) } else { live };
                (seen.0.into(), seen.1.into())
            });
            if margins.may_advance(own.into(), document.into(), seen) {
                let mut next = *world;
                next.generation[node] = own + 1;
                next.reached[node] = next.reached[node].max(own + 1);
                out.push((Step::Advance { node }, next));
            }
        }
    }

    fn document_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        if !(self.bounds.leaves || self.bounds.joins) {
            return;
        }
        for node in (0..self.bounds.holders).filter(|node| world.document[*node] == 1) {
            let mut next = *world;
            next.document[node] = 2;
            next.learned_at[node] = world.generation[node];
            out.push((Step::LearnDocument { node }, next));
        }
        let has_document = |node: &usize| world.document[*node] == 2;
        let informed = (0..self.bounds.holders).filter(has_document).count();
        let needed = self.bounds.holders.div_ceil(2);
        if self.bounds.joins && world.generation[OTHER] == 0 && informed >= needed {
            // The joining member takes the highest generation of any half of the holders.
            let mut informed: Vec<u8> = (0..self.bounds.holders)
                .filter(has_document)
                .map(|n| world.generation[n])
                .collect();
            informed.sort_unstable();
            informed.dedup();
            let all = (0..self.bounds.holders).filter(has_document).count();
            for generation in informed {
                let up_to = (0..self.bounds.holders)
                    .filter(has_document)
                    .filter(|n| world.generation[*n] <= generation);
                if up_to.count() >= needed && all >= needed {
                    let mut next = *world;
                    next.generation[OTHER] = generation;
                    next.reached[OTHER] = generation;
                    next.document[OTHER] = 2;
                    out.push((Step::Join { generation }, next));
                }
            }
        }
    }

    fn disk_steps(&self, world: &World, node: usize, out: &mut Vec<(Step, World)>) {
        let Holder { memory, disk, backup, boot, .. } = world.holders[node];
        let generation = world.generation[node];
        let mut push = |step: Step, world: World, change: &dyn Fn(&mut Holder)| {
            let mut next = world;
            change(&mut next.holders[node]);
            out.push((step, next));
        };
        if disk != memory {
            push(Step::Sync { node }, *world, &|h| h.disk = memory);
        }
        if world.crashes < self.bounds.crashes {
            let next = World { crashes: world.crashes + 1, ..*world };
            push(Step::Crash { node }, next, &|h| {
                h.memory = disk;
                h.boot = boot + 1;
                h.started_at = generation;
            });
        }
        if world.backups < self.bounds.restores && backup.is_none() {
            let next = World { backups: world.backups + 1, ..*world };
            push(Step::Backup { node }, next, &|h| h.backup = Some((generation, disk)));
        }
        if let Some((old, set)) = backup {
            let mut next = World { restores: world.restores + 1, ..*world };
            next.generation[node] = old;
            push(Step::Restore { node }, next, &|h| {
                h.backup = None;
                (h.memory, h.disk) = (set, set);
                h.boot = boot + 1;
                h.started_at = old;
            });
        }
        if world.quarantines < self.bounds.quarantines && memory.context != 0 {
            // The replica is emptied and rebuilt, so an older version of the record is never
            // served.
            let next = World { quarantines: world.quarantines + 1, ..*world };
            push(Step::Quarantine { node }, next, &|h| {
                (h.memory, h.disk) = (Set::default(), Set::default());
                h.rebuilding = true;
                h.boot = boot + 1;
                h.started_at = generation;
            });
        }
    }

    fn holder_steps(&self, world: &World, node: usize, out: &mut Vec<(Step, World)>) {
        let holder = world.holders[node];
        if holder.rebuilding {
            for from in (0..self.bounds.holders).filter(|from| *from != node) {
                if world.holders[from].rebuilding {
                    continue;
                }
                let mut next = *world;
                let set = holder.memory.merge(world.holders[from].memory);
                next.holders[node] = Holder { memory: set, disk: set, rebuilding: false, ..holder };
                out.push((Step::Rebuild { node, from }, next));
            }
            return;
        }
        self.disk_steps(world, node, out);
        if let Some(confirmation) = self.confirmation(world, node)
            && holder.confirmed != Some(confirmation)
        {
            let mut next = *world;
            next.holders[node].confirmed = Some(confirmation);
            out.push((Step::Confirm { node }, next));
        }
        if self.may_erase(world, node) {
            let mut next = *world;
            let holder = &mut next.holders[node];
            let remaining = match self.bounds.folds {
                true => Set { context: holder.memory.context & !VALUE, ..holder.memory },
                false => Set::default(),
            };
            (holder.memory, holder.disk) = (remaining, remaining);
            holder.erased = true;
            out.push((Step::Erase { node }, next));
        }
    }

    /// Returns the confirmation that a holder would give now, if any.
    fn confirmation(&self, world: &World, node: usize) -> Option<Confirmation> {
        let holder = world.holders[node];
        let generation = world.generation[node];
        let synced = !self.rules.syncs_before_confirming || holder.disk == holder.memory;
        let confirms = match self.bounds.folds {
            false => holder.memory.is_tombstone(),
            true if self.rules.confirms_only_received_rows => holder.memory.has_obsolete_row(),
            true => holder.memory.siblings & VALUE == 0,
        };
        if !confirms || !synced || generation > self.bounds.confirm_until {
            return None;
        }
        // In a fold all holders confirm the same row, whatever else they store.
        let row = Set { context: VALUE, siblings: 0 };
        let set = if self.bounds.folds { row } else { holder.memory };
        // A holder that has never restarted (boot number 0) need not wait.
        let restarted = self.rules.waits_after_restart && holder.boot > 0;
        let started_at = if restarted { holder.started_at } else { 0 };
        let highest = world.highest();
        let margins = self.rules.margins;
        margins.may_confirm(generation.into(), started_at.into(), highest.into()).then_some(
            Confirmation { generation, set, boot: holder.boot, document: world.document[node] },
        )
    }

    /// Whether a holder may erase now. A peer's confirmation from an earlier boot becomes void only
    /// once that peer's generation has advanced since its restart, because the new boot number is
    /// gossiped together with the generation.
    fn may_erase(&self, world: &World, node: usize) -> bool {
        let own_holder = world.holders[node];
        let Some(own_confirmation) = own_holder.confirmed else { return false };
        let (mut confirmations, mut lowest, mut highest) = (0, u8::MAX, 0);
        for (number, holder) in world.holders[..self.bounds.holders].iter().enumerate() {
            let Some(confirmation) = holder.confirmed else { continue };
            let has_advanced = world.generation[number] > holder.started_at;
            let restarted = confirmation.boot != holder.boot && has_advanced;
            let void = self.rules.restart_voids_confirmation && restarted
                || confirmation.document != own_confirmation.document
                || confirmation.document != world.document[node]
                || confirmation.set != own_confirmation.set;
            if !void {
                confirmations += 1;
                lowest = lowest.min(confirmation.generation);
                highest = highest.max(confirmation.generation);
            }
        }
        let needed = self.bounds.holders - usize::from(!self.rules.needs_all_holders);
        let equal = match self.bounds.folds {
            true => own_holder.memory.has_obsolete_row(),
            false => {
                own_holder.memory == own_confirmation.set
                    || !self.rules.erases_only_if_unchanged && own_holder.memory.context != 0
            }
        };
        if confirmations < needed || !equal {
            return false;
        }
        let confirmed = if self.rules.highest_confirmation { highest } else { lowest };
        let document = world.document[node];
        let Some(reports) = self.reports(world, document) else { return false };
        let erase_generation = self.rules.margins.erase_generation(
            confirmed.into(),
            document.into(),
            reports.into_iter(),
        );
        erase_generation
            .is_ok_and(|erase_generation| u64::from(world.generation[node]) >= erase_generation)
    }

    /// Returns the reports of all members, or `None` while one is missing.
    fn reports(&self, world: &World, document: u8) -> Option<Vec<MemberReport>> {
        let report = |member: usize| {
            let seen = world.gossiped(member, document);
            let (generation, member_document) = if member == OTHER {
                // Without fallback replicas, the other member's reports are not modelled.
                let current = (world.generation[OTHER], world.document[OTHER]);
                if self.bounds.fallback {
                    world.last_report.map(|t| (t.generation, t.document))?
                } else {
                    current
                }
            } else {
                seen
            };
            let fallbacks = if member == OTHER {
                self.reported_fallbacks(world)
            } else {
                FallbackReport::default()
            };
            Some(MemberReport {
                generation: generation.into(),
                document: member_document.into(),
                fallbacks,
            })
        };
        self.members(document).map(report).collect()
    }

    fn reported_fallbacks(&self, world: &World) -> FallbackReport {
        let Some(last_report) = world.last_report else { return FallbackReport::default() };
        let mut report = if self.rules.counts_handoffs {
            world.fallback_report
        } else {
            FallbackReport::default()
        };
        report.record(last_report.generation.into(), last_report.lowest.map(u64::from));
        report
    }

    fn report_step(&self, world: &World, out: &mut Vec<(Step, World)>) {
        let last_report = Some(LastReport {
            generation: world.generation[OTHER],
            lowest: world.fallback_replica.map(|(generation, _)| generation),
            document: world.document[OTHER],
        });
        let is_member = world.generation[OTHER] > 0 && !self.is_gone(world);
        if self.bounds.fallback && is_member && world.last_report != last_report {
            out.push((Step::SendReport, World { last_report, ..*world }));
        }
    }
}

impl Model for Reclaim {
    type State = World;
    type Step = Step;

    fn initial(&self) -> Vec<World> {
        super::initial::initial_states(&self.bounds)
    }

    fn steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        self.client_steps(world, out);
        self.message_steps(world, out);
        self.repair_steps(world, out);
        self.generation_steps(world, out);
        self.document_steps(world, out);
        self.report_step(world, out);
        for node in 0..self.bounds.holders {
            self.holder_steps(world, node, out);
        }
        for (_, next) in out.iter_mut() {
            next.update_report();
            for holder in &mut next.holders[..self.bounds.holders] {
                next.newer_stored |= holder.memory.siblings & NEWER != 0;
                if !self.bounds.lagging_disks {
                    holder.disk = holder.memory;
                }
            }
        }
    }

    fn violation(&self, world: &World) -> Option<String> {
        super::invariants::violation(self, world)
    }

    fn show(&self, world: &World) -> String {
        let name = |set: Set| match (set.context, set.siblings) {
            (0, _) => "-".to_owned(),
            (context, siblings) => format!("{context:03b}/{siblings:03b}"),
        };
        let mut text = format!("G{:?} doc{:?}", world.generation, world.document);
        for holder in &world.holders[..self.bounds.holders] {
            let mark = if holder.rebuilding { "*" } else { "" };
            let _ = write!(text, " {}{mark}", name(holder.memory));
        }
        if let Some((generation, replica)) = world.fallback_replica {
            let _ = write!(text, " fallback@{generation} {}", name(replica));
        }
        for message in &world.messages[..world.sent as usize] {
            let _ = write!(text, " ~{}>{}@{}", name(message.set), message.to, message.generation);
        }
        text
    }
}
