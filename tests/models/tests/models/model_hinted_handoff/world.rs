//! Three owners, two fallback nodes, writes of one key, and the hinted handoff of the fallback
//! replicas.
//!
//! A node holds a set of writes in memory and another on disk. Merging is set union; `model_dots`
//! covers which write supersedes which. Every message may be late, repeated or lost, the
//! coordinator may give up on any node that has not replied, and a node may crash. As in
//! production, [`FallbackCandidates`] picks the fallback nodes, [`QuorumTally`] counts
//! acknowledgements, [`ByteCap`] limits the size, and [`HandoffProgress`] decides when a fallback
//! replica is erased.

use std::collections::BTreeMap;

use kvasir_core::hinted_handoff::{ByteCap, FallbackCandidates, HandoffProgress};
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::quorum::{ConsistencyLevel, QuorumProgress, QuorumTally};
use kvasir_core::ring::{
    BucketSettings, Document, Member, MemberState, NewCluster, Partition, Ring, SealedDocument,
    TokenSecret,
};
use kvasir_models::explore::Model;

use super::rules::{Bounds, Mutation};

const OWNERS: usize = 3;
const NODES: usize = 5;
const FALLBACKS: usize = NODES - OWNERS;
const WRITES: usize = 2;
/// The version and hash of the partition's list of owners, which never changes here.
const ENTRY: (u64, u64) = (1, 1);
const DATACENTER: &str = "dc1";
/// The write quorum.
const QUORUM: u32 = 2;

/// A bit set of writes.
type Writes = u8;
/// A bit set of nodes: the owners first, then the fallback nodes in [`FallbackCandidates`] order.
type Nodes = u8;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Node {
    memory: Writes,
    disk: Writes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
enum Phase {
    #[default]
    NotStarted,
    Running,
    Acknowledged,
    /// The coordinator crashed.
    Aborted,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Write {
    phase: Phase,
    coordinator: u8,
    sent_to: Nodes,
    given_up: Nodes,
    /// Nodes that stored the write durably at some time, so their acknowledgement may be in flight.
    stored: Nodes,
    acked: Nodes,
    /// The fallback nodes that were chosen, in order, each with the owner that it replaces.
    fallback_slots: [Option<(u8, u8)>; FALLBACKS],
}

/// A fallback node's progress in handing off its replica. Lost in a crash.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct HandoffState {
    /// The fallback replica as it was last read.
    last_read: Writes,
    /// With `confirmed`, the state from which [`HandoffProgress`] is rebuilt.
    fingerprint: Writes,
    confirmed: Nodes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct World {
    nodes: [Node; NODES],
    writes: [Write; WRITES],
    handoffs: [HandoffState; FALLBACKS],
    crashes: u8,
}

#[derive(Debug)]
#[allow(dead_code, reason = "the fields are read by Debug, in traces")]
pub enum Step {
    Begin { write: usize, at: usize },
    Arrive { write: usize, at: usize },
    Full { write: usize, at: usize },
    Sync { node: usize },
    Ack { write: usize, from: usize },
    GiveUp { write: usize, node: usize },
    ReadFallback { fallback: usize },
    Deliver { fallback: usize, to: usize },
    Confirm { fallback: usize, by: usize },
    Erase { fallback: usize },
    Crash { node: usize },
}

type Successors = Vec<(Step, World)>;

pub struct HandoffModel {
    bounds: Bounds,
    ring: Ring,
    partition: Partition,
    /// The owners, then the fallback nodes.
    ids: Vec<NodeId>,
}

const fn bit(number: usize) -> u8 {
    1 << number
}

fn has(set: u8, number: usize) -> bool {
    set & bit(number) != 0
}

fn contains_all(set: u8, subset: u8) -> bool {
    set & subset == subset
}

const ALL_OWNERS: Nodes = bit(OWNERS) - 1;

impl HandoffModel {
    /// Builds a cluster of five nodes on separate machines, with three replicas.
    pub fn new(bounds: Bounds) -> Self {
        assert!(usize::from(bounds.writes) <= WRITES);
        let ring = Ring::new(SealedDocument::new(cluster()));
        let partition = Partition { k: ring.document().partition_bits, index: 0 };
        let mut ids: Vec<NodeId> = ring.owners(partition).iter().map(|o| o.node).collect();
        let mut fallbacks = FallbackCandidates::new(&ring, partition, |_| true);
        ids.extend(std::iter::from_fn(|| fallbacks.take(DATACENTER)));
        assert_eq!(ids.len(), NODES, "three owners and two more");
        Self { bounds, ring, partition, ids }
    }

    fn has_mutation(&self, mutation: Mutation) -> bool {
        self.bounds.mutation == mutation
    }

    fn number(&self, id: NodeId) -> usize {
        self.ids.iter().position(|other| *other == id).expect("one of the five")
    }

    /// Rebuilds the coordinator's tally of a write.
    fn tally(&self, write: &Write) -> QuorumTally {
        let owners: Vec<_> = self.ids[..OWNERS].iter().map(|id| (*id, DATACENTER)).collect();
        let mut tally =
            QuorumTally::new(ConsistencyLevel::Quorum, &owners, DATACENTER).expect("three owners");
        let expectation = "every recipient is in the tally";
        for owner in (0..OWNERS).filter(|owner| has(write.given_up, *owner)) {
            tally.fail(self.ids[owner]).expect(expectation);
        }
        for (fallback, owner) in write.fallback_slots.iter().flatten() {
            let (fallback, owner) = (usize::from(*fallback), usize::from(*owner));
            tally.add_fallback(self.ids[owner], self.ids[fallback]).expect("the slot is free");
            if has(write.given_up, fallback) {
                tally.fail(self.ids[fallback]).expect(expectation);
            }
        }
        for node in (0..NODES).filter(|node| has(write.acked, *node)) {
            tally.ack(self.ids[node]).expect(expectation);
        }
        tally
    }

    fn is_acknowledged(&self, write: &Write) -> bool {
        let tally = self.tally(write);
        let given_up = (write.given_up & ALL_OWNERS & !write.acked).count_ones();
        let owners = (write.acked & ALL_OWNERS).count_ones();
        let used_fallback = write.acked & !ALL_OWNERS != 0;
        match self.bounds.mutation {
            Mutation::CountsHints => tally.counted() + given_up >= QUORUM && owners > 0,
            Mutation::CountsOneForAll => owners + u32::from(used_fallback) * given_up >= QUORUM,
            _ => tally.progress() == QuorumProgress::Done,
        }
    }

    /// Acknowledges the write if it has a quorum, and drops the state that only its coordinator
    /// needs.
    fn conclude(&self, write: &mut Write) {
        if self.is_acknowledged(write) {
            let Write { sent_to, acked, .. } = *write;
            let acked = acked & !ALL_OWNERS;
            *write = Write { phase: Phase::Acknowledged, sent_to, acked, ..Write::default() };
        }
    }

    /// Sends the write to as many fallback nodes as its quorum currently needs.
    fn add_fallbacks(&self, write: &mut Write) {
        while self.tally(write).progress() == QuorumProgress::Failed {
            let has_fallback = |owner: usize| {
                let is_active = |(node, replaced): &(u8, u8)| {
                    usize::from(*replaced) == owner && !has(write.given_up, usize::from(*node))
                };
                write.fallback_slots.iter().flatten().any(is_active)
            };
            let uncovered_owner = (0..OWNERS).find(|owner| {
                has(write.given_up, *owner) && !has(write.acked, *owner) && !has_fallback(*owner)
            });
            let mut fallbacks = FallbackCandidates::new(&self.ring, self.partition, |_| true);
            for (fallback, _) in write.fallback_slots.iter().flatten() {
                fallbacks.remove(self.ids[usize::from(*fallback)]);
            }
            let (Some(owner), Some(next)) = (uncovered_owner, fallbacks.take(DATACENTER)) else {
                return;
            };
            let fallback = self.number(next);
            let free = write.fallback_slots.iter_mut().find(|slot| slot.is_none());
            *free.expect("one slot per fallback node") = Some((fallback as u8, owner as u8));
            write.sent_to |= bit(fallback);
        }
    }

    /// Whether the fallback replica at node `at` can take `write` without exceeding its size cap.
    fn has_capacity(&self, world: &World, write: usize, at: usize) -> bool {
        let before = u64::from(world.nodes[at].memory.count_ones());
        let after = u64::from((world.nodes[at].memory | bit(write)).count_ones());
        ByteCap { max_bytes: self.bounds.cap }.allows(before, before, after)
    }

    fn begin(&self, world: &World, out: &mut Successors) {
        let next = world.writes.iter().position(|write| write.phase == Phase::NotStarted);
        let Some(write) = next.filter(|write| *write < usize::from(self.bounds.writes)) else {
            return;
        };
        let running = world.writes.iter().any(|write| write.phase == Phase::Running);
        if self.bounds.sequential && running {
            return;
        }
        let fallbacks = FallbackCandidates::new(&self.ring, self.partition, |_| true);
        let others = fallbacks.coordinators(DATACENTER).into_iter().map(|id| self.number(id));
        let down = self.bounds.down;
        // If no owner is reachable, the first fallback node coordinates in place of an owner.
        for at in (0..OWNERS).chain(others.take(1)) {
            if has(down, at) || at >= OWNERS && !self.has_capacity(world, write, at) {
                continue;
            }
            let mut next = *world;
            let started = &mut next.writes[write];
            started.phase = Phase::Running;
            started.coordinator = at as u8;
            started.sent_to = ALL_OWNERS & !down | bit(at);
            started.given_up = down;
            if at >= OWNERS {
                started.fallback_slots[0] = Some((at as u8, 0));
            }
            self.add_fallbacks(started);
            next.nodes[at].memory |= bit(write);
            out.push((Step::Begin { write, at }, next));
        }
    }

    fn deliver(&self, world: &World, out: &mut Successors) {
        for (number, write) in world.writes.iter().enumerate() {
            for at in (0..NODES).filter(|at| has(write.sent_to, *at)) {
                if has(world.nodes[at].memory, number) {
                    continue;
                }
                let mut next = *world;
                if at < OWNERS || self.has_capacity(world, number, at) {
                    next.nodes[at].memory |= bit(number);
                    out.push((Step::Arrive { write: number, at }, next));
                } else if self.has_mutation(Mutation::DropsAtCap) && write.phase == Phase::Running {
                    next.writes[number].stored |= bit(at);
                    out.push((Step::Full { write: number, at }, next));
                } else if write.phase == Phase::Running && !has(write.given_up, at) {
                    next.writes[number].given_up |= bit(at);
                    self.add_fallbacks(&mut next.writes[number]);
                    out.push((Step::Full { write: number, at }, next));
                }
            }
        }
    }

    fn acknowledge(&self, world: &World, out: &mut Successors) {
        for (number, write) in world.writes.iter().enumerate() {
            if write.phase != Phase::Running {
                continue;
            }
            for node in (0..NODES).filter(|node| has(write.sent_to & !write.acked, *node)) {
                let skips_sync = self.has_mutation(Mutation::AcksBeforeSync)
                    && has(world.nodes[node].memory, number);
                if has(write.stored, node) || skips_sync {
                    let mut next = *world;
                    next.writes[number].acked |= bit(node);
                    self.conclude(&mut next.writes[number]);
                    out.push((Step::Ack { write: number, from: node }, next));
                }
                let is_remote = node != usize::from(write.coordinator);
                if is_remote && !has(write.given_up, node) && !self.bounds.sequential {
                    let mut next = *world;
                    next.writes[number].given_up |= bit(node);
                    self.add_fallbacks(&mut next.writes[number]);
                    self.conclude(&mut next.writes[number]);
                    out.push((Step::GiveUp { write: number, node }, next));
                }
            }
        }
    }

    fn handoff(&self, state: &HandoffState) -> HandoffProgress {
        let mut handoff = HandoffProgress::default();
        handoff.missing(ENTRY, state.fingerprint.into(), &self.ids[..OWNERS]);
        for owner in (0..OWNERS).filter(|owner| has(state.confirmed, *owner)) {
            handoff.acked(self.ids[owner]);
        }
        handoff
    }

    fn fingerprint(&self, replica: Writes) -> Writes {
        if self.has_mutation(Mutation::ConfirmationsOutliveGrowth) { 0 } else { replica }
    }

    fn handoff_steps(&self, world: &World, out: &mut Successors) {
        for (number, state) in world.handoffs.iter().enumerate() {
            let fallback = OWNERS + number;
            let replica = world.nodes[fallback].memory;
            if replica != 0 && replica != state.last_read {
                let mut next = *world;
                let mut handoff = self.handoff(state);
                let fingerprint = self.fingerprint(replica);
                let missing = handoff.missing(ENTRY, fingerprint.into(), &self.ids[..OWNERS]);
                let missing = missing.into_iter().map(|id| bit(self.number(id)));
                let confirmed = missing.fold(ALL_OWNERS, |owners, owner_bit| owners & !owner_bit);
                next.handoffs[number] = HandoffState { last_read: replica, fingerprint, confirmed };
                out.push((Step::ReadFallback { fallback }, next));
            }
            if state.last_read != 0 {
                self.delivery_steps(world, (number, state), out);
            }
        }
    }

    fn delivery_steps(
        &self,
        world: &World,
        (number, state): (usize, &HandoffState),
        out: &mut Successors,
    ) {
        let fallback = OWNERS + number;
        for owner in (0..OWNERS).filter(|owner| !has(state.confirmed, *owner)) {
            let Node { memory, disk } = world.nodes[owner];
            let kept = if self.has_mutation(Mutation::Overwrites) { 0 } else { memory };
            if kept | state.last_read != memory {
                let mut next = *world;
                next.nodes[owner].memory = kept | state.last_read;
                out.push((Step::Deliver { fallback, to: owner }, next));
            }
            // The owner confirms once the delivered writes are on its disk, however they got there.
            let skips_sync = self.has_mutation(Mutation::ConfirmsBeforeSync);
            if contains_all(if skips_sync { memory } else { disk }, state.last_read) {
                let mut next = *world;
                next.handoffs[number].confirmed |= bit(owner);
                out.push((Step::Confirm { fallback, by: owner }, next));
            }
        }
        let handoff = self.handoff(state);
        let fingerprint = self.fingerprint(state.last_read).into();
        let complete = handoff.is_complete(ENTRY, fingerprint, &self.ids[..OWNERS])
            || self.has_mutation(Mutation::ErasesAfterOneOwner) && state.confirmed != 0;
        let replica = world.nodes[fallback].memory;
        let is_unchanged =
            replica == state.last_read || self.has_mutation(Mutation::ErasesDespiteGrowth);
        if complete && replica != 0 && is_unchanged {
            let mut next = *world;
            next.nodes[fallback].memory = 0;
            next.handoffs[number] = HandoffState::default();
            out.push((Step::Erase { fallback }, next));
        }
    }

    fn sync_and_crash(&self, world: &World, out: &mut Successors) {
        for node in 0..NODES {
            let Node { memory, disk } = world.nodes[node];
            if memory != disk {
                let mut next = *world;
                next.nodes[node].disk = memory;
                for (at, write) in next.writes.iter_mut().enumerate() {
                    let running = write.phase == Phase::Running;
                    if running && has(memory, at) && has(write.sent_to, node) {
                        write.stored |= bit(node);
                    }
                }
                out.push((Step::Sync { node }, next));
            }
            let has_handoff_progress =
                node >= OWNERS && world.handoffs[node - OWNERS] != HandoffState::default();
            let coordinates = world.writes.iter().any(|write| {
                write.phase == Phase::Running && usize::from(write.coordinator) == node
            });
            if world.crashes < self.bounds.crashes
                && (memory != disk || has_handoff_progress || coordinates)
            {
                let mut next = *world;
                next.crashes += 1;
                next.nodes[node].memory = disk;
                if node >= OWNERS {
                    next.handoffs[node - OWNERS] = HandoffState::default();
                }
                for write in &mut next.writes {
                    if write.phase == Phase::Running && usize::from(write.coordinator) == node {
                        let sent_to = write.sent_to;
                        *write = Write { phase: Phase::Aborted, sent_to, ..Write::default() };
                    }
                }
                out.push((Step::Crash { node }, next));
            }
        }
    }

    /// Whether a write that two fallback nodes acknowledged has reached every owner, and its
    /// fallback replicas are erased.
    pub fn is_delivered_by_handoff(world: &World) -> bool {
        let write = &world.writes[0];
        let replicas = world.nodes[OWNERS..].iter().any(|node| (node.memory | node.disk) != 0);
        write.phase == Phase::Acknowledged
            && (write.acked & !ALL_OWNERS).count_ones() == 2
            && !replicas
            && world.nodes[..OWNERS].iter().all(|node| has(node.disk, 0))
    }
}

impl Model for HandoffModel {
    type State = World;
    type Step = Step;

    fn initial(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn steps(&self, world: &World, out: &mut Successors) {
        self.begin(world, out);
        self.deliver(world, out);
        self.acknowledge(world, out);
        self.handoff_steps(world, out);
        self.sync_and_crash(world, out);
    }

    fn violation(&self, world: &World) -> Option<String> {
        let (owners, others) = world.nodes.split_at(OWNERS);
        if others.iter().any(|node| u64::from(node.memory.count_ones()) > self.bounds.cap) {
            return Some("a fallback node keeps more than its cap".into());
        }
        for (number, write) in world.writes.iter().enumerate() {
            if write.phase != Phase::Acknowledged {
                continue;
            }
            let replicas = world.nodes.iter().filter(|node| has(node.disk, number)).count();
            if replicas < QUORUM as usize {
                return Some(format!("acknowledged write {number} is on {replicas} disks"));
            }
            let used_fallback = write.acked & !ALL_OWNERS != 0;
            let kept = others.iter().any(|node| has(node.memory | node.disk, number));
            if used_fallback && !kept && !owners.iter().all(|node| has(node.disk, number)) {
                return Some(format!(
                    "no fallback node keeps write {number} any more, and not every owner has it"
                ));
            }
        }
        None
    }

    fn show(&self, world: &World) -> String {
        let describe_node = |(number, node): (usize, &Node)| {
            format!("{number}:{:02b}/{:02b}", node.memory, node.disk)
        };
        let nodes: Vec<String> = world.nodes.iter().enumerate().map(describe_node).collect();
        let writes: Vec<String> = world.writes[..usize::from(self.bounds.writes)]
            .iter()
            .map(|write| format!("{:?} answered {:05b}", write.phase, write.acked))
            .collect();
        format!("memory/disk {}  {}", nodes.join(" "), writes.join(", "))
    }
}

fn cluster() -> Document {
    let member = |number: u8| Member {
        machine: format!("machine{number}"),
        rack: String::new(),
        zone: String::new(),
        datacenter: DATACENTER.into(),
        weight: 1,
        state: MemberState::Active,
    };
    let new = NewCluster {
        cluster_id: ClusterId::from_bytes([1; 16]),
        cluster_name: "model".into(),
        seed: 1,
        token_secret: TokenSecret([1; 32]),
        partition_bits: 4,
        members: (1..=NODES as u8)
            .map(|number| (NodeId::from_bytes([number; 16]), member(number)))
            .collect::<BTreeMap<_, _>>(),
        replication: BTreeMap::from([(DATACENTER.into(), OWNERS as u32)]),
        defaults: BucketSettings::default(),
    };
    Document::first(new).expect("five machines are enough for three replicas").0
}
