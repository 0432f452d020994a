//! The model's steps and invariants, and wrappers that apply mutations to the rules of
//! `kvasir_core::ring::moves`.

use super::rules::{Bounds, Level, Mutation};
use super::scenario::Scenario;
use super::world::*;
use kvasir_models::explore::Model;

use kvasir_core::ring::moves::{
    Admission, Holder, LocalReplica, ReplicaAction, ReplicaCondition, SlotStage, admit, replica,
};

#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "printed by Debug only")]
pub enum Step {
    Document { version: usize },
    Persists { node: usize, version: u8 },
    Snapshot { source: u8 },
    Installs { node: u8 },
    ConfirmsStream { node: u8 },
    MergesAndConfirms { node: u8, from: u8 },
    WriteStarts { version: u8 },
    WriteReachesUnacknowledged { node: usize },
    WriteStoredAndAcknowledged { node: usize },
    WriteAcknowledged,
    WriterLearns { version: u8 },
    CountedOnFallback,
    FallbackLearns { version: u8 },
    HandoffDelivered { node: usize },
    FallbackDeletes,
    ReadStarts { version: u8 },
    ReadMissesAt { node: usize },
    ReaderLearns { version: u8 },
    Restarts { node: usize },
    LosesTable { node: usize },
    RolledBack { node: usize },
    MissesErasure { node: usize },
}

pub struct Moves {
    pub scenario: Scenario,
    pub bounds: Bounds,
}

/// Steps, each with the state that it leads to.
pub type Successors = Vec<(Step, World)>;

impl Model for Moves {
    type State = World;
    type Step = Step;

    fn initial(&self) -> Vec<World> {
        let first = &self.scenario.versions[0];
        let nodes = std::array::from_fn(|node| Node::new(first.slot_state(node).is_some()));
        let idle = ClientState::default();
        vec![World {
            nodes,
            chosen: 1,
            current: 0,
            snapshot: 0,
            streamed: 0,
            write: idle,
            read: idle,
            fallback: idle,
            restarts: 0,
            past_faults: 0,
        }]
    }

    fn steps(&self, world: &World, out: &mut Successors) {
        self.transitions(world, out);
        self.adoptions(world, out);
        self.stream(world, out);
        self.merges(world, out);
        self.write(world, out);
        if self.bounds.fallback {
            self.fallback(world, out);
        }
        match self.bounds.checks_survivors {
            true => out.retain(|(_, next)| next.write.version == 0),
            false => self.read(world, out),
        }
        self.faults(world, out);
    }

    fn violation(&self, world: &World) -> Option<String> {
        self.stale_read(world)
            .or_else(|| self.lost_fallback_write(world))
            .or_else(|| self.missed_survivor(world))
            .or_else(|| self.resurrected_data(world))
    }

    fn show(&self, world: &World) -> String {
        let node = |(number, node): (usize, &Node)| {
            let flags = [
                (HAS_WRITE, " holds"),
                (SYNCED, " synced"),
                (INCOMPLETE, " incomplete"),
                (VOLUME_ROLLED_BACK, " forgotten"),
                (HAS_ERASED_DATA, " erased"),
            ];
            let label: String =
                flags.iter().filter(|(flag, _)| node.has(*flag)).map(|(_, label)| *label).collect();
            let since = if node.tenure == NONE { "-".into() } else { node.tenure.to_string() };
            format!("{number}: v{} t{since}{label}", node.version)
        };
        let nodes = world.nodes.iter().enumerate().take(self.scenario.nodes).map(node);
        format!("v{} | {}", world.current, nodes.collect::<Vec<_>>().join(" | "))
    }
}

/// Invariants. Each function returns a description of the violation, if there is one.
impl Moves {
    /// Detects a quorum read that began after the write was acknowledged but misses it.
    fn stale_read(&self, world: &World) -> Option<String> {
        if world.read.phase != RUNNING {
            return None;
        }
        let missed = |slot_state: &SlotStage<u8>| {
            self.reader(slot_state).is_some_and(|h| world.nodes[usize::from(h.node)].has(REPLIED))
        };
        let version = world.read.version;
        self.majority(version, missed)
            .then(|| format!("a read at version {version} misses the acknowledged write"))
    }

    /// Detects a finished replace whose new holder, the last node, lacks a survivor's write.
    fn missed_survivor(&self, world: &World) -> Option<String> {
        let is_finished = self.scenario.versions[usize::from(world.current)].next.is_empty();
        let has_write = |node: usize| world.nodes[node].has(HAS_WRITE);
        let mut survivors =
            (0..self.scenario.nodes).filter(|node| self.bounds.abandoned >> node & 1 == 0);
        let is_checked = self.bounds.checks_survivors && is_finished;
        (is_checked && !has_write(self.scenario.nodes - 1) && survivors.any(has_write))
            .then(|| "the new holder lacks a write that a survivor has".into())
    }

    /// Detects that the fallback replica was deleted although no current owner has the write.
    fn lost_fallback_write(&self, world: &World) -> Option<String> {
        if world.fallback.phase != DONE {
            return None;
        }
        let slots = &self.scenario.versions[usize::from(world.current)].slots;
        let mut holders = slots.iter().flat_map(|(_, slot_state)| slot_state.writers());
        let has_write = |holder: Holder<u8>| {
            let node = &world.nodes[usize::from(holder.node)];
            node.has(HAS_WRITE) && u64::from(node.tenure) == holder.since
        };
        (!holders.any(has_write))
            .then(|| "the fallback replica is gone and no holder has it".into())
    }

    /// Detects that a quorum read could return data that the other nodes have erased.
    fn resurrected_data(&self, world: &World) -> Option<String> {
        if world.nodes.iter().all(|node| !node.has(HAS_ERASED_DATA)) {
            return None;
        }
        let version = world.chosen_after(None).find(|version| {
            let reply_has_erased = |slot_state: &SlotStage<u8>| {
                let number = usize::from(self.reader(slot_state)?.node);
                let node = &world.nodes[number];
                let admits =
                    node.version <= *version && self.serves_reads(world, number, slot_state);
                admits.then_some(node.has(HAS_ERASED_DATA))
            };
            let slots = &self.scenario.versions[usize::from(*version)].slots;
            slots.iter().any(|(_, slot_state)| reply_has_erased(slot_state) == Some(true))
                && self.majority(*version, |slot_state| reply_has_erased(slot_state).is_some())
        })?;
        Some(format!("a read at version {version} may return what the others have erased"))
    }

    pub fn majority(&self, version: u8, counts: impl Fn(&SlotStage<u8>) -> bool) -> bool {
        let version = &self.scenario.versions[usize::from(version)];
        let datacenter = match self.bounds.level {
            Level::Quorum => None,
            Level::Local(dc) => Some(dc),
        };
        version.is_quorum(datacenter, counts)
    }
}

/// The production rules, with the mutation applied.
impl Moves {
    pub fn has_mutation(&self, mutation: Mutation) -> bool {
        self.bounds.mutation == mutation
    }

    pub fn replica(&self, world: &World, node: usize) -> Option<LocalReplica<u8>> {
        let mut replica = world.nodes[node].replica(node)?;
        let ignores_condition = match replica.condition {
            ReplicaCondition::Intact => false,
            ReplicaCondition::Incomplete => self.has_mutation(Mutation::UsesIncomplete),
            ReplicaCondition::RolledBack => self.has_mutation(Mutation::RolledBackServes),
        };
        if ignores_condition {
            replica.condition = ReplicaCondition::Intact;
        }
        Some(replica)
    }

    pub fn acknowledges(
        &self,
        world: &World,
        node: usize,
        slot_state: &SlotStage<u8>,
    ) -> Option<Holder<u8>> {
        let mut replica = self.replica(world, node)?;
        if self.has_mutation(Mutation::RolledBackAcceptsWrites) {
            replica.condition = ReplicaCondition::Intact;
        }
        match *slot_state {
            SlotStage::Fencing { to, .. } if self.has_mutation(Mutation::CountsInStepOne) => {
                Some(to).filter(|to| *to == replica.holder)
            }
            _ => replica.acknowledges_as(slot_state),
        }
    }

    pub fn reader(&self, slot_state: &SlotStage<u8>) -> Option<Holder<u8>> {
        match *slot_state {
            SlotStage::Merging { to } if self.has_mutation(Mutation::ReadsInStepTwo) => Some(to),
            _ => slot_state.reader(),
        }
    }

    pub fn serves_reads(&self, world: &World, node: usize, slot_state: &SlotStage<u8>) -> bool {
        let Some(replica) = self.replica(world, node) else { return false };
        if self.has_mutation(Mutation::ReadsInStepTwo) {
            return self.reader(slot_state) == Some(replica.holder);
        }
        replica.serves_reads(slot_state)
    }

    pub fn slot_counts(
        &self,
        slot_state: &SlotStage<u8>,
        stored: impl Fn(Holder<u8>) -> bool,
    ) -> bool {
        match *slot_state {
            SlotStage::Copying { to, .. } | SlotStage::Switched { to, .. }
                if self.has_mutation(Mutation::NewHolderAlone) =>
            {
                stored(to)
            }
            SlotStage::Copying { from, .. } | SlotStage::Switched { from, .. }
                if self.has_mutation(Mutation::OldHolderAlone) =>
            {
                stored(from)
            }
            SlotStage::Fencing { to, .. } if self.has_mutation(Mutation::CountsInStepOne) => {
                stored(to)
            }
            _ => slot_state.is_acknowledged(stored),
        }
    }

    /// Returns the state after the node admits a request, or `None` if it rejects the request's
    /// version.
    pub fn admitted(&self, world: &World, node: usize, request_version: u8) -> Option<World> {
        let mut next = *world;
        match admit(world.nodes[node].version.into(), request_version.into()) {
            Admission::Serve => {}
            Admission::AdoptFirst if self.has_mutation(Mutation::ServesNewer) => {}
            Admission::AdoptFirst => self.adopt(&mut next, node, request_version),
            Admission::Refuse if self.has_mutation(Mutation::ServesOlder) => {}
            Admission::Refuse => return None,
        }
        Some(next)
    }

    pub fn adopt(&self, world: &mut World, number: usize, version: u8) {
        let node = &mut world.nodes[number];
        node.version = version;
        node.reported = node.reported.max(version);
        let Some(slot_state) = self.scenario.versions[usize::from(version)].slot_state(number)
        else {
            return;
        };
        let floor = if self.has_mutation(Mutation::RestartsTenure) { 0 } else { node.tenure_floor };
        let replica = node.replica(number);
        match replica::replica_action(
            replica,
            number as u8,
            slot_state,
            version.into(),
            floor.into(),
        ) {
            ReplicaAction::Keep if self.has_mutation(Mutation::DropsDataAtFencing) => {
                if slot_state.writers().all(|holder| usize::from(holder.node) != number)
                    && slot_state.incoming() != replica.map(|replica| replica.holder)
                {
                    node.clear(HAS_WRITE | SYNCED);
                }
            }
            ReplicaAction::Keep | ReplicaAction::Retired => {}
            ReplicaAction::Begin(holder) => {
                node.tenure = holder.since as u8;
                node.clear(INCOMPLETE | VOLUME_ROLLED_BACK);
                if !self.has_mutation(Mutation::KeepsOldTenure) {
                    node.clear(HAS_WRITE | SYNCED | HAS_ERASED_DATA);
                }
            }
            ReplicaAction::Lost(holder) => {
                node.tenure = holder.since as u8;
                node.clear(HAS_WRITE | SYNCED | HAS_ERASED_DATA | INCOMPLETE);
                node.set(VOLUME_ROLLED_BACK);
            }
        }
    }

    pub fn store(&self, node: &mut Node, synced: bool) {
        node.set(HAS_WRITE);
        if synced && self.bounds.restarts > 0 {
            node.set(SYNCED);
        }
    }

    pub fn push(&self, out: &mut Successors, step: Step, mut world: World) {
        world.sort(&self.scenario.symmetric);
        out.push((step, world));
    }
}
