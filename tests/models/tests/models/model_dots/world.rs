//! The protocol of dots and actors, small enough to be searched. An *actor* is a node and a
//! *serial* number, and a dot is an actor and a count. A *row* is one actor's dots in a causal
//! context.
//!
//! A causal context is a bit set of dots, indexed by node, then serial, then count. Siblings are
//! tracked by write, not by dot, so that two writes with the same dot can be detected.
//!
//! In production, each boot of a node has a fresh random tag in its actors. The model gets the same
//! effect from serials that never repeat: `next_serial` survives every fault (except under
//! `Serials::LeasedOnVolume`), and a boot raises `serial_floor` above all earlier serials.

use std::fmt::Write as _;

use kvasir_models::explore::Model;

use super::rules::{ActorChoice, Bounds, RejectRule, Replaces, Rules, Serials, TokenCovers};

const NODES: usize = 3;
const SERIALS: usize = 5;
const COUNTS: usize = 4;
const WRITES: usize = 6;
const TOKENS: usize = 2;

/// A write is acknowledged once this many replicas hold it durably. Two suffice, because no search
/// allows more than one fault that destroys a replica.
const ACKNOWLEDGEMENTS: u32 = 2;

/// A set of dots.
pub(crate) type Context = u64;
/// A set of writes, by number.
pub(crate) type Writes = u8;

pub struct Dots {
    pub rules: Rules,
    pub bounds: Bounds,
}

/// A sibling set: its causal context and the writes that it holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Set {
    pub(crate) context: Context,
    pub(crate) siblings: Writes,
    /// The writes that have reached this sibling set, directly or in the history of another write.
    /// A dot in the context alone does not count.
    pub(crate) known: Writes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Record {
    pub(crate) set: Set,
    /// The serial of the actor that assigns this record's dots.
    active_serial: Option<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Node {
    pub(crate) memory: Record,
    pub(crate) disk: Record,
    /// An older record that a volume restore or a quarantined file can bring back, and
    /// `next_serial` at that time.
    snapshot: Option<(Record, u8)>,
    next_serial: u8,
    /// Serials below this belong to an earlier boot or were retired, and may not assign dots.
    serial_floor: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Write {
    pub(crate) dot: u8,
    /// The context that the write was made with.
    seen: Context,
    /// Every write that the client had seen, directly or transitively.
    pub(crate) history: Writes,
    delete: bool,
    /// Whether the write has the same value as the first write.
    is_repeat: bool,
    /// The coordinator's siblings that had the same value.
    pub(crate) same_value: Writes,
    pub(crate) acknowledged: bool,
    pub(crate) erased: bool,
    /// Bit set of the nodes that ever held the write durably, for counting acknowledgements.
    stored_on: u8,
}

/// The context returned to a client, and the writes that the client has thereby seen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Token {
    pub(crate) context: Context,
    seen: Writes,
}

/// A valid context that a node rejected, which must never happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Rejection {
    Token,
    ReplicaTraffic,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct World {
    pub(crate) nodes: [Node; NODES],
    pub(crate) writes: [Write; WRITES],
    pub(crate) written: u8,
    tokens: [Token; TOKENS],
    crashes: u8,
    snapshots: u8,
    restores: u8,
    regains: u8,
    quarantines: u8,
    erases: u8,
    folds: u8,
    pub(crate) rejected: Option<Rejection>,
}

#[derive(Debug)]
#[allow(dead_code, reason = "the fields are read by Debug, in traces")]
pub enum Step {
    Write { write: usize, node: usize, token: Option<usize>, serial: usize, count: usize },
    Repeat { write: usize, node: usize, token: Option<usize>, serial: usize, count: usize },
    Delete { write: usize, node: usize, token: Option<usize>, serial: usize, count: usize },
    RejectToken { node: usize, token: Option<usize> },
    Read { node: usize, token: usize },
    Deliver { write: usize, node: usize },
    RejectDelta { write: usize, node: usize },
    Repair { from: usize, to: usize },
    RejectRepair { from: usize, to: usize },
    Sync { node: usize },
    CrashAndLoseTail { node: usize },
    SnapshotVolume { node: usize },
    RestoreVolume { node: usize },
    Quarantine { node: usize },
    LoseAndRegainPartition { node: usize },
    HandoffAndDelete { node: usize },
    EraseEverywhere,
    FoldEverywhere { node: usize, serial: usize },
}

pub(crate) fn bit(dot: u8) -> Context {
    1 << dot
}

fn members(writes: Writes) -> impl Iterator<Item = usize> {
    (0..WRITES).filter(move |write| writes >> write & 1 == 1)
}

/// Returns the highest count of this actor in `context`.
fn highest_count(context: Context, node: usize, serial: usize) -> usize {
    let row = context >> ((node * SERIALS + serial) * COUNTS) & ((1 << COUNTS) - 1);
    (64 - row.leading_zeros()) as usize
}

impl World {
    fn dots(&self, siblings: Writes) -> Context {
        members(siblings).fold(0, |dots, write| dots | bit(self.writes[write].dot))
    }

    /// Merges by dots, as production does. If two writes share a dot, one of them is lost.
    pub(crate) fn merge(&self, a: Set, b: Set) -> Set {
        let (dots_a, dots_b) = (self.dots(a.siblings), self.dots(b.siblings));
        let mut merged =
            Set { context: a.context | b.context, siblings: 0, known: a.known | b.known };
        let mut taken = 0;
        for (side, other, other_dots) in [(a, b, dots_b), (b, a, dots_a)] {
            for write in members(side.siblings) {
                let dot = bit(self.writes[write].dot);
                let survives = other_dots & dot != 0 || other.context & dot == 0;
                if survives && taken & dot == 0 {
                    merged.siblings |= 1 << write;
                    taken |= dot;
                }
            }
        }
        merged
    }

    fn delta(&self, write: usize) -> Set {
        let Write { dot, seen, history, .. } = self.writes[write];
        Set { context: seen | bit(dot), siblings: 1 << write, known: history | 1 << write }
    }

    /// Merges `set` into a node's memory and syncs it. Used for repairs and deltas.
    fn merge_durably(&mut self, node: usize, set: Set) {
        self.nodes[node].memory.set = self.merge(self.nodes[node].memory.set, set);
        self.nodes[node].disk = self.nodes[node].memory;
    }

    fn update_acknowledged(&mut self) {
        for write in &mut self.writes[..self.written as usize] {
            for (number, node) in self.nodes.iter().enumerate() {
                if node.disk.set.context & bit(write.dot) != 0 {
                    write.stored_on |= 1 << number;
                }
            }
            write.acknowledged |= write.stored_on.count_ones() >= ACKNOWLEDGEMENTS;
        }
    }

    /// Whether a write followed an erasure. A test uses this to show that the model is not vacuous.
    pub fn wrote_after_an_erase(&self) -> bool {
        self.erases > 0 && self.writes[..self.written as usize].iter().any(|w| !w.erased)
    }
}

impl Write {
    /// Returns whether this write legitimately supersedes `write`.
    pub(crate) fn supersedes(&self, write: usize) -> bool {
        (self.history | self.same_value) >> write & 1 == 1
    }
}

impl Node {
    fn drop_record(&mut self) {
        self.memory = Record::default();
        self.disk = Record::default();
    }

    /// Returns the serial that the record names, if it may still assign dots.
    fn active_serial(&self) -> Option<usize> {
        self.memory.active_serial.filter(|&serial| serial >= self.serial_floor).map(usize::from)
    }
}

impl Dots {
    fn rejects(&self, node: &Node, number: usize, context: Context) -> bool {
        let own = node.memory.set.context;
        (0..SERIALS).filter(|&serial| highest_count(context, number, serial) > 0).any(|serial| {
            let is_unallocated = serial >= node.next_serial as usize;
            let assigned = highest_count(own, number, serial);
            let above = highest_count(context, number, serial) > assigned;
            match self.rules.reject {
                RejectRule::Nothing => false,
                RejectRule::NeverAssigned => {
                    is_unallocated || node.active_serial() == Some(serial) && above
                }
                RejectRule::AboveOwnRecord => is_unallocated || assigned > 0 && above,
            }
        })
    }

    /// Returns the serials under which the node may assign a dot.
    fn serials(&self, node: &Node, number: usize) -> Vec<usize> {
        let own_rows = || {
            let rows = node.serial_floor as usize..SERIALS;
            rows.filter(|&serial| highest_count(node.memory.set.context, number, serial) > 0)
        };
        let mut serials: Vec<usize> = match self.rules.actor_choice {
            ActorChoice::AnyOwnRow => own_rows().collect(),
            ActorChoice::HighestOwnRow => own_rows().next_back().into_iter().collect(),
            ActorChoice::NamedByRecord => node.active_serial().into_iter().collect(),
        };
        if serials.is_empty() {
            serials.push(node.next_serial as usize);
        }
        serials
    }

    fn client_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        for node in 0..self.bounds.nodes {
            let tokens = (0..self.bounds.tokens).filter(|&t| world.tokens[t].context != 0);
            for token in tokens.map(Some).chain([None]) {
                self.write_steps(world, node, token, out);
            }
            let set = world.nodes[node].memory.set;
            if set.context == 0 {
                continue;
            }
            let histories = members(set.siblings).fold(0, |h, w| h | world.writes[w].history);
            let token = Token { context: set.context, seen: set.siblings | set.known | histories };
            for slot in (0..self.bounds.tokens).filter(|&slot| world.tokens[slot] != token) {
                let mut next = *world;
                next.tokens[slot] = token;
                out.push((Step::Read { node, token: slot }, next));
            }
        }
    }

    fn write_steps(
        &self,
        world: &World,
        number: usize,
        token: Option<usize>,
        out: &mut Vec<(Step, World)>,
    ) {
        if world.written as usize >= self.bounds.writes {
            return;
        }
        let Token { context: seen, seen: history } =
            token.map_or_else(Token::default, |token| world.tokens[token]);
        let node = &world.nodes[number];
        if self.rejects(node, number, seen) {
            let rejected = World { rejected: Some(Rejection::Token), ..*world };
            out.push((Step::RejectToken { node: number, token }, rejected));
            return;
        }
        for serial in self.serials(node, number) {
            let count = highest_count(node.memory.set.context, number, serial) + 1;
            if serial >= SERIALS || count > COUNTS {
                continue;
            }
            let write = world.written as usize;
            let dot = ((number * SERIALS + serial) * COUNTS + count - 1) as u8;
            let deletes = self.bounds.erases > 0;
            // If repeats are enabled, the first write must have the value that later writes repeat.
            let (repeats, unique_value) = (self.bounds.repeats, !self.bounds.repeats || write > 0);
            for (delete, is_repeat, is_enabled) in
                [(false, false, unique_value), (false, true, repeats), (true, false, deletes)]
            {
                if !is_enabled {
                    continue;
                }
                let mut next = *world;
                next.written += 1;
                let siblings = members(node.memory.set.siblings);
                let equals = siblings.filter(|&w| {
                    is_repeat && world.writes[w].is_repeat && seen & bit(world.writes[w].dot) == 0
                });
                let equals = equals.fold(0, |equals: Writes, w| equals | 1 << w);
                let seen = seen
                    | match self.rules.replaces {
                        Replaces::Nothing => 0,
                        Replaces::All if equals != 0 => node.memory.set.context,
                        Replaces::SameValue | Replaces::All => world.dots(equals),
                    };
                let new = Write {
                    dot,
                    seen,
                    history,
                    delete,
                    is_repeat,
                    same_value: equals,
                    ..Write::default()
                };
                next.writes[write] = new;
                self.store_locally(&mut next, number, write, serial);
                let covers = match self.rules.token_covers {
                    TokenCovers::SeenAndOwnDot => seen | bit(dot),
                    TokenCovers::CoordinatorContext => next.nodes[number].memory.set.context,
                };
                next.tokens[token.unwrap_or(0)] =
                    Token { context: covers, seen: history | 1 << write };
                out.push((
                    match (delete, is_repeat) {
                        (false, false) => Step::Write { write, node: number, token, serial, count },
                        (false, true) => Step::Repeat { write, node: number, token, serial, count },
                        (true, _) => Step::Delete { write, node: number, token, serial, count },
                    },
                    next,
                ));
            }
        }
    }

    /// Applies a write to the coordinator's replica, replacing the siblings that the client saw.
    fn store_locally(&self, world: &mut World, number: usize, write: usize, serial: usize) {
        let Write { dot, seen, history, .. } = world.writes[write];
        let old = world.nodes[number].memory.set;
        let kept = members(old.siblings).filter(|&w| seen & bit(world.writes[w].dot) == 0);
        let siblings = kept.fold(1 << write, |siblings: Writes, w| siblings | 1 << w);
        let joined = if self.rules.joins_client_context { seen } else { 0 };
        let node = &mut world.nodes[number];
        let known = old.known | history | 1 << write;
        node.memory.set = Set { context: old.context | joined | bit(dot), siblings, known };
        node.memory.active_serial = Some(serial as u8);
        node.next_serial = node.next_serial.max(serial as u8 + 1);
    }

    /// Delivers single writes (deltas) and whole sibling sets (repairs), at any time and
    /// repeatedly.
    fn replica_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        let mut deliver = |set: Set, to: usize, accepted: Step, rejected: Step| {
            let node = &world.nodes[to];
            if self.rejects(node, to, set.context) {
                out.push((rejected, World { rejected: Some(Rejection::ReplicaTraffic), ..*world }));
            } else if world.merge(node.memory.set, set) != node.memory.set {
                let mut next = *world;
                next.merge_durably(to, set);
                next.update_acknowledged();
                out.push((accepted, next));
            }
        };
        for to in 0..self.bounds.nodes {
            for write in (0..world.written as usize).filter(|&w| !world.writes[w].erased) {
                let rejected = Step::RejectDelta { write, node: to };
                deliver(world.delta(write), to, Step::Deliver { write, node: to }, rejected);
            }
            for from in (0..self.bounds.nodes).filter(|&from| from != to) {
                let set = world.nodes[from].memory.set;
                if set.context != 0 {
                    let rejected = Step::RejectRepair { from, to };
                    deliver(set, to, Step::Repair { from, to }, rejected);
                }
            }
        }
    }

    fn disk_steps(&self, world: &World, number: usize, out: &mut Vec<(Step, World)>) {
        let bounds = &self.bounds;
        let node = &world.nodes[number];
        if node.disk != node.memory {
            let mut next = *world;
            next.nodes[number].disk = node.memory;
            next.update_acknowledged();
            out.push((Step::Sync { node: number }, next));
        }
        if world.crashes < bounds.crashes {
            let mut next = World { crashes: world.crashes + 1, ..*world };
            next.nodes[number].memory = node.disk;
            next.nodes[number].serial_floor = node.next_serial;
            out.push((Step::CrashAndLoseTail { node: number }, next));
        }
        if world.snapshots < bounds.restores + bounds.quarantines && node.snapshot.is_none() {
            let mut next = World { snapshots: world.snapshots + 1, ..*world };
            next.nodes[number].snapshot = Some((node.disk, node.next_serial));
            out.push((Step::SnapshotVolume { node: number }, next));
        }
        let Some((record, leased)) = node.snapshot else { return };
        let restored = Node { memory: record, disk: record, snapshot: None, ..*node };
        if world.restores < bounds.restores {
            let mut next = World { restores: world.restores + 1, ..*world };
            let next_serial = match self.rules.serials {
                Serials::FreshPerBoot => node.next_serial,
                Serials::LeasedOnVolume => leased,
            };
            next.nodes[number] = Node { next_serial, serial_floor: next_serial, ..restored };
            out.push((Step::RestoreVolume { node: number }, next));
        }
        if world.quarantines < bounds.quarantines {
            let mut next = World { quarantines: world.quarantines + 1, ..*world };
            next.nodes[number] = restored;
            if self.rules.quarantine_retires_actors {
                next.nodes[number].serial_floor = node.next_serial;
            }
            out.push((Step::Quarantine { node: number }, next));
        }
    }

    /// Lets a node drop its replica on purpose, once other nodes hold all of it.
    fn drop_replica_steps(&self, world: &World, number: usize, out: &mut Vec<(Step, World)>) {
        let set = world.nodes[number].memory.set;
        if set.context == 0 {
            return;
        }
        let has_set = |other: &Node| world.merge(other.disk.set, set) == other.disk.set;
        let held_elsewhere =
            (0..self.bounds.nodes).any(|other| other != number && has_set(&world.nodes[other]));
        if world.regains < self.bounds.regains && held_elsewhere {
            let mut next = World { regains: world.regains + 1, ..*world };
            next.nodes[number].drop_record();
            next.nodes[number].serial_floor = next.nodes[number].next_serial;
            out.push((Step::LoseAndRegainPartition { node: number }, next));
        }
        if self.bounds.fallback && number == NODES - 1 {
            let mut next = *world;
            (0..number).for_each(|owner| next.merge_durably(owner, set));
            next.nodes[number].drop_record();
            next.update_acknowledged();
            out.push((Step::HandoffAndDelete { node: number }, next));
        }
    }

    /// Erases the key on all nodes at once, as an idealized reclaim. At least two nodes must hold
    /// the key, all with the same durable sibling set of only tombstones. Snapshots are discarded,
    /// because a node that was rolled back past an erasure would be rebuilt.
    fn erase_step(&self, world: &World, out: &mut Vec<(Step, World)>) {
        if world.erases >= self.bounds.erases {
            return;
        }
        let holders: Vec<&Node> =
            world.nodes.iter().filter(|node| node.memory.set.context != 0).collect();
        let Some(set) = holders.first().map(|node| node.memory.set) else { return };
        let agreed = holders.iter().all(|node| node.memory.set == set && node.disk.set == set);
        let deleted = members(set.siblings).all(|write| world.writes[write].delete);
        if holders.len() < 2 || !agreed || !deleted {
            return;
        }
        let mut next = World { erases: world.erases + 1, ..*world };
        for write in &mut next.writes[..world.written as usize] {
            write.erased |= set.context & bit(write.dot) != 0;
        }
        for node in &mut next.nodes {
            node.drop_record();
            node.snapshot = None;
        }
        out.push((Step::EraseEverywhere, next));
    }
}

impl Dots {
    /// Prunes a row from the causal context on all nodes at once. At least two nodes must hold the
    /// key, all with the same durable row and no sibling from it. Discards snapshots, like
    /// `erase_step`.
    fn fold_steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        if world.folds >= self.bounds.folds {
            return;
        }
        for (number, serial) in (0..NODES * SERIALS).map(|n| (n / SERIALS, n % SERIALS)) {
            let shift = (number * SERIALS + serial) * COUNTS;
            let mask: Context = ((1 << COUNTS) - 1) << shift;
            let holders = || world.nodes.iter().filter(|node| node.memory.set.context != 0);
            let row = holders().next().map_or(0, |node| node.memory.set.context & mask);
            let is_contiguous = row != 0 && (row >> shift) & ((row >> shift) + 1) == 0;
            let is_obsolete =
                |set: Set| set.context & mask == row && world.dots(set.siblings) & mask == 0;
            let agreed =
                holders().all(|node| is_obsolete(node.memory.set) && is_obsolete(node.disk.set));
            let is_in_use =
                serial >= world.nodes[number].serial_floor as usize && self.rules.keeps_own_rows;
            if !is_contiguous || !agreed || is_in_use || holders().count() < 2 {
                continue;
            }
            let mut next = World { folds: world.folds + 1, ..*world };
            for write in &mut next.writes[..world.written as usize] {
                write.erased |= row & bit(write.dot) != 0;
            }
            for node in &mut next.nodes {
                node.memory.set.context &= !mask;
                node.disk.set.context &= !mask;
                node.snapshot = None;
            }
            out.push((Step::FoldEverywhere { node: number, serial }, next));
        }
    }
}

impl Model for Dots {
    type State = World;
    type Step = Step;

    fn initial(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        self.client_steps(world, out);
        self.replica_steps(world, out);
        for number in 0..self.bounds.nodes {
            self.disk_steps(world, number, out);
            self.drop_replica_steps(world, number, out);
        }
        self.erase_step(world, out);
        self.fold_steps(world, out);
    }

    fn violation(&self, world: &World) -> Option<String> {
        world.violation()
    }

    fn show(&self, world: &World) -> String {
        let mut text = String::new();
        for (number, node) in world.nodes.iter().enumerate().take(self.bounds.nodes) {
            let Set { context, siblings, .. } = node.memory.set;
            let siblings: Vec<usize> = members(siblings).collect();
            let _ = write!(text, "{number}: writes {siblings:?} of");
            for dot in (0..NODES * SERIALS * COUNTS).filter(|&dot| context >> dot & 1 == 1) {
                let (actor, count) = (dot / COUNTS, dot % COUNTS + 1);
                let _ = write!(text, " {}.{}:{count}", actor / SERIALS, actor % SERIALS);
            }
            let unsynced = if node.disk == node.memory { "" } else { " unsynced" };
            let _ = write!(text, "{unsynced}; ");
        }
        text
    }
}
