//! Checks sibling sets against explicit causal histories.
//!
//! For each write, the oracle records the writes that its client had seen and the equal values that
//! it superseded. For each replica, it records the writes received. A replica must hold exactly the
//! maximal ones: those that no other received write had seen or superseded.
//!
//! Random histories write with tokens of any age, merge replicas, deliver deltas late and
//! repeatedly, restart nodes with the loss of unsynced writes, and delete records (hinted handoff,
//! erase). All data is encoded and decoded on the way.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::id::ClusterId;

const NODES: usize = 3;
const CLIENTS: usize = 3;

#[derive(Debug, Clone)]
enum Action {
    /// A client writes through a node with the token it holds, or blindly.
    Write { node: usize, client: usize, blind: bool, kind: WriteKind },
    /// A client reads one node and keeps the token.
    Read { node: usize, client: usize },
    /// A delta of any age arrives (again).
    Deliver { write: prop::sample::Index, node: usize },
    /// One node sends its whole sibling set to another.
    Repair { from: usize, to: usize },
    /// The node syncs its record to disk.
    Sync { node: usize },
    /// The node restarts from its disk.
    Restart { node: usize },
    /// The record is deleted while the node keeps running, as after a hinted handoff or an erase.
    Forget { node: usize },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    /// A unique value.
    Value,
    /// One of two recurring values.
    Common(u8),
    Delete,
}

fn any_action() -> impl Strategy<Value = Action> {
    let (node, client) = (0..NODES, 0..CLIENTS);
    let kind = prop_oneof![
        Just(WriteKind::Value),
        (0..2u8).prop_map(WriteKind::Common),
        Just(WriteKind::Delete)
    ];
    prop_oneof![
        5 => (node.clone(), client.clone(), any::<bool>(), kind).prop_map(
            |(node, client, blind, kind)| Action::Write { node, client, blind, kind }),
        3 => (node.clone(), client).prop_map(|(node, client)| Action::Read { node, client }),
        4 => (any::<prop::sample::Index>(), node.clone())
            .prop_map(|(write, node)| Action::Deliver { write, node }),
        2 => (node.clone(), node.clone()).prop_map(|(from, to)| Action::Repair { from, to }),
        1 => node.clone().prop_map(|node| Action::Sync { node }),
        1 => node.clone().prop_map(|node| Action::Restart { node }),
        1 => node.clone().prop_map(|node| Action::Forget { node }),
    ]
}

/// Indexes of writes.
type Writes = BTreeSet<usize>;

struct Write {
    dot: Dot,
    delta: Vec<u8>,
    /// This write and all that its client had seen, directly or transitively.
    history: Writes,
    kind: WriteKind,
    /// The writes with the same value that the coordinator held but the client had not seen.
    duplicates: Writes,
}

/// A stored record, and the writes that it has received according to the oracle.
#[derive(Clone, Default)]
struct Stored {
    bytes: Option<Vec<u8>>,
    known: Writes,
}

struct Node {
    allocator: DotAllocator,
    memory: Stored,
    disk: Stored,
}

#[derive(Clone, Default)]
struct Client {
    token: Option<String>,
    observed: Writes,
}

struct World {
    writes: Vec<Write>,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    boots: u64,
}

fn token_of(context: &Context) -> Option<String> {
    Some(Token::encode(&TokenKey::new([1; 32]), ClusterId::nil(), 5, context).unwrap())
}

impl Stored {
    fn record(&self) -> Option<Record> {
        self.bytes.as_ref().map(|bytes| Record::decode(bytes).unwrap())
    }

    fn put(&mut self, record: &Record, learned: &Writes) {
        self.bytes = Some(record.encode());
        self.known.extend(learned);
    }
}

impl World {
    fn new() -> Self {
        let node = |tag| Node {
            allocator: DotAllocator::new(tag),
            memory: Stored::default(),
            disk: Stored::default(),
        };
        Self {
            writes: vec![],
            nodes: (0..NODES as u64).map(node).collect(),
            clients: vec![Client::default(); CLIENTS],
            boots: NODES as u64,
        }
    }

    fn apply(&mut self, action: &Action) {
        match *action {
            Action::Write { node, client, blind, kind } => self.write(node, client, blind, kind),
            Action::Read { node, client } => {
                let memory = &self.nodes[node].memory;
                if let Some(record) = memory.record() {
                    let token = token_of(record.set.context());
                    self.clients[client] = Client { token, observed: memory.known.clone() };
                }
            }
            Action::Deliver { write, node } => {
                if !self.writes.is_empty() {
                    let write = &self.writes[write.index(self.writes.len())];
                    let delta = SiblingSet::decode(&write.delta).unwrap();
                    let history = write.history.clone();
                    self.merge(node, &delta, &history);
                }
            }
            Action::Repair { from, to } => {
                let source = self.nodes[from].memory.clone();
                if let Some(record) = source.record() {
                    self.merge(to, &record.set, &source.known);
                }
            }
            Action::Sync { node } => self.nodes[node].disk = self.nodes[node].memory.clone(),
            Action::Restart { node } => {
                let node = &mut self.nodes[node];
                node.memory = node.disk.clone();
                node.allocator = DotAllocator::new(self.boots);
                self.boots += 1;
            }
            Action::Forget { node } => {
                self.nodes[node].memory = Stored::default();
                self.nodes[node].disk = Stored::default();
            }
        }
    }

    fn write(&mut self, node: usize, client: usize, blind: bool, kind: WriteKind) {
        let number = self.writes.len();
        if blind {
            self.clients[client] = Client::default();
        }
        let covered = self.covered(&self.clients[client].observed);
        let stored = self.maximal(&self.nodes[node].memory.known);
        let is_equal_value =
            |w: &usize| matches!(kind, WriteKind::Common(_)) && self.writes[*w].kind == kind;
        let duplicates: Writes =
            stored.into_iter().filter(|w| is_equal_value(w) && !covered.contains(w)).collect();
        let client = &mut self.clients[client];
        let seen = client.token.as_ref().map_or_else(Context::new, |token| {
            Token::decode(&TokenKey::new([1; 32]), ClusterId::nil(), 5, token).unwrap()
        });
        let timestamp = Timestamp(number as u64);
        let sibling = match kind {
            WriteKind::Delete => Sibling::tombstone(timestamp),
            WriteKind::Value => Sibling::value(timestamp, number.to_string()),
            WriteKind::Common(value) => Sibling::value(timestamp, format!("common {value}")),
        };
        let node = &mut self.nodes[node];
        let written = node.allocator.write(node.memory.record(), &seen, sibling);
        let written = written.expect("an issued token is accepted");
        let reported: Writes =
            (0..number).filter(|w| written.duplicates.contains(&self.writes[*w].dot)).collect();
        assert_eq!(reported, duplicates, "only equal values are superseded without being seen");
        client.observed.insert(number);
        client.token = token_of(written.delta.context());
        let history = client.observed.clone();
        node.memory.put(&written.record, &history);
        let (dot, delta) = (written.dot, written.delta.encode());
        self.writes.push(Write { dot, delta, history, kind, duplicates });
    }

    fn merge(&mut self, to: usize, incoming: &SiblingSet, learned: &Writes) {
        let node = &mut self.nodes[to];
        let accepted = node.allocator.accept(node.memory.record(), incoming);
        let (record, _) = accepted.expect("replica traffic is accepted");
        node.memory.put(&record, learned);
    }

    /// Returns the writes that a context covers after receiving the `known` writes.
    fn covered(&self, known: &Writes) -> Writes {
        let duplicates = known.iter().flat_map(|w| self.writes[*w].duplicates.iter());
        known.iter().chain(duplicates).copied().collect()
    }

    /// Returns the `known` writes that no other one had seen or superseded.
    fn maximal(&self, known: &Writes) -> Writes {
        let supersedes = |x: &usize, w: &usize| {
            let Write { history, duplicates, .. } = &self.writes[*x];
            x != w && (history.contains(w) || duplicates.contains(w))
        };
        known.iter().filter(|w| !known.iter().any(|x| supersedes(x, w))).copied().collect()
    }

    /// Checks that every replica holds exactly the maximal writes that it has received.
    fn check(&self) {
        let dots: BTreeSet<Dot> = self.writes.iter().map(|write| write.dot).collect();
        assert_eq!(dots.len(), self.writes.len(), "a dot was assigned twice");
        for node in &self.nodes {
            let set = node.memory.record().unwrap_or_default().set;
            let known = &node.memory.known;
            let dots = |writes: Writes| writes.into_iter().map(|w| self.writes[w].dot);
            assert_eq!(set.context(), &dots(self.covered(known)).collect::<Context>());
            let maximal: BTreeSet<Dot> = dots(self.maximal(known)).collect();
            let stored: BTreeSet<Dot> = set.siblings().keys().copied().collect();
            assert_eq!(stored, maximal);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    #[test]
    fn replicas_hold_exactly_their_maximal_writes(
        actions in prop::collection::vec(any_action(), 1..60)
    ) {
        let mut world = World::new();
        for action in &actions {
            world.apply(action);
            world.check();
        }
        // After two rounds of repair, all replicas agree.
        for _ in 0..2 {
            for from in 0..NODES {
                world.apply(&Action::Repair { from, to: (from + 1) % NODES });
            }
        }
        world.check();
        let sets: BTreeSet<_> =
            world.nodes.iter().map(|node| node.memory.record().map(|r| r.set)).collect();
        prop_assert_eq!(sets.len(), 1);
    }
}
