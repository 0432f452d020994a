//! Sets against explicit causal histories.
//!
//! The oracle knows every write with the set of writes that its client had seen and with those of equal
//! value whose place it took, and for every replica the set of writes it knows of. What a replica must
//! show is the maximal ones: those that no other known write had seen or took the place of. Random runs write with tokens
//! of any age, merge replicas, deliver deltas late and repeatedly, restart nodes with their unsynced tail lost, and let
//! records vanish (hinted handoff, erase). Everything passes through its bytes on the way.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::id::ClusterId;

const NODES: usize = 3;
const CLIENTS: usize = 3;

#[derive(Debug, Clone)]
enum Step {
    /// A client writes through a node with the token it holds, or blindly.
    Write { node: usize, client: usize, blind: bool, what: What },
    /// A client reads one node and keeps the token.
    Read { node: usize, client: usize },
    /// A delta of any age arrives (again).
    Deliver { write: prop::sample::Index, node: usize },
    /// One node sends its whole set to another.
    Repair { from: usize, to: usize },
    /// What the node holds reaches its disk.
    Sync { node: usize },
    /// The node starts again with what its disk holds.
    Restart { node: usize },
    /// The record vanishes while the node runs on: handed back, or erased.
    Forget { node: usize },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum What {
    /// A value that nobody else writes.
    Value,
    /// One of two values that come again and again.
    Common(u8),
    Delete,
}

fn any_step() -> impl Strategy<Value = Step> {
    let (node, client) = (0..NODES, 0..CLIENTS);
    let what = prop_oneof![Just(What::Value), (0..2u8).prop_map(What::Common), Just(What::Delete)];
    prop_oneof![
        5 => (node.clone(), client.clone(), any::<bool>(), what).prop_map(
            |(node, client, blind, what)| Step::Write { node, client, blind, what }),
        3 => (node.clone(), client).prop_map(|(node, client)| Step::Read { node, client }),
        4 => (any::<prop::sample::Index>(), node.clone())
            .prop_map(|(write, node)| Step::Deliver { write, node }),
        2 => (node.clone(), node.clone()).prop_map(|(from, to)| Step::Repair { from, to }),
        1 => node.clone().prop_map(|node| Step::Sync { node }),
        1 => node.clone().prop_map(|node| Step::Restart { node }),
        1 => node.clone().prop_map(|node| Step::Forget { node }),
    ]
}

/// Numbers of writes.
type Writes = BTreeSet<usize>;

struct Write {
    dot: Dot,
    delta: Vec<u8>,
    /// Itself and everything its client had seen, directly or through what it saw.
    history: Writes,
    what: What,
    /// The writes of the same value that its coordinator held, though its client had not seen them.
    equals: Writes,
}

/// A stored record and the writes that the oracle says it knows of.
#[derive(Clone, Default)]
struct Stored {
    bytes: Option<Vec<u8>>,
    knows: Writes,
}

struct Node {
    minter: Minter,
    memory: Stored,
    disk: Stored,
}

#[derive(Clone, Default)]
struct Client {
    token: Option<String>,
    saw: Writes,
}

struct World {
    writes: Vec<Write>,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    starts: u64,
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
        self.knows.extend(learned);
    }
}

impl World {
    fn new() -> Self {
        let node = |tag| Node {
            minter: Minter::new(tag),
            memory: Stored::default(),
            disk: Stored::default(),
        };
        Self {
            writes: vec![],
            nodes: (0..NODES as u64).map(node).collect(),
            clients: vec![Client::default(); CLIENTS],
            starts: NODES as u64,
        }
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Write { node, client, blind, what } => self.write(node, client, blind, what),
            Step::Read { node, client } => {
                let memory = &self.nodes[node].memory;
                if let Some(record) = memory.record() {
                    let token = token_of(record.set.context());
                    self.clients[client] = Client { token, saw: memory.knows.clone() };
                }
            }
            Step::Deliver { write, node } => {
                if !self.writes.is_empty() {
                    let write = &self.writes[write.index(self.writes.len())];
                    let delta = SiblingSet::decode(&write.delta).unwrap();
                    let history = write.history.clone();
                    self.merge(node, &delta, &history);
                }
            }
            Step::Repair { from, to } => {
                let source = self.nodes[from].memory.clone();
                if let Some(record) = source.record() {
                    self.merge(to, &record.set, &source.knows);
                }
            }
            Step::Sync { node } => self.nodes[node].disk = self.nodes[node].memory.clone(),
            Step::Restart { node } => {
                let node = &mut self.nodes[node];
                node.memory = node.disk.clone();
                node.minter = Minter::new(self.starts);
                self.starts += 1;
            }
            Step::Forget { node } => {
                self.nodes[node].memory = Stored::default();
                self.nodes[node].disk = Stored::default();
            }
        }
    }

    fn write(&mut self, node: usize, client: usize, blind: bool, what: What) {
        let number = self.writes.len();
        if blind {
            self.clients[client] = Client::default();
        }
        let covered = self.covered(&self.clients[client].saw);
        let held = self.maximal(&self.nodes[node].memory.knows);
        let again = |w: &usize| matches!(what, What::Common(_)) && self.writes[*w].what == what;
        let equals: Writes =
            held.into_iter().filter(|w| again(w) && !covered.contains(w)).collect();
        let client = &mut self.clients[client];
        let seen = client.token.as_ref().map_or_else(Context::new, |token| {
            Token::decode(&TokenKey::new([1; 32]), ClusterId::nil(), 5, token).unwrap()
        });
        let stamp = Stamp(number as u64);
        let sibling = match what {
            What::Delete => Sibling::tombstone(stamp),
            What::Value => Sibling::value(stamp, number.to_string()),
            What::Common(value) => Sibling::value(stamp, format!("common {value}")),
        };
        let node = &mut self.nodes[node];
        let minted = node.minter.mint(node.memory.record(), &seen, sibling);
        let minted = minted.expect("a token that was issued is taken");
        let named: Writes =
            (0..number).filter(|w| minted.equals.contains(&self.writes[*w].dot)).collect();
        assert_eq!(named, equals, "no value that differs is covered unseen");
        client.saw.insert(number);
        client.token = token_of(minted.delta.context());
        let history = client.saw.clone();
        node.memory.put(&minted.record, &history);
        let (dot, delta) = (minted.dot, minted.delta.encode());
        self.writes.push(Write { dot, delta, history, what, equals });
    }

    fn merge(&mut self, to: usize, incoming: &SiblingSet, learned: &Writes) {
        let node = &mut self.nodes[to];
        let accepted = node.minter.accept(node.memory.record(), incoming);
        let (record, _) = accepted.expect("replica traffic is taken");
        node.memory.put(&record, learned);
    }

    /// What the context of somebody who knows these writes covers.
    fn covered(&self, knows: &Writes) -> Writes {
        let equals = knows.iter().flat_map(|w| self.writes[*w].equals.iter());
        knows.iter().chain(equals).copied().collect()
    }

    /// Those that no other one had seen or took the place of.
    fn maximal(&self, knows: &Writes) -> Writes {
        let over = |x: &usize, w: &usize| {
            let Write { history, equals, .. } = &self.writes[*x];
            x != w && (history.contains(w) || equals.contains(w))
        };
        knows.iter().filter(|w| !knows.iter().any(|x| over(x, w))).copied().collect()
    }

    /// Every replica shows exactly the maximal writes it knows of.
    fn check(&self) {
        let dots: BTreeSet<Dot> = self.writes.iter().map(|write| write.dot).collect();
        assert_eq!(dots.len(), self.writes.len(), "a dot was given out twice");
        for node in &self.nodes {
            let set = node.memory.record().unwrap_or_default().set;
            let knows = &node.memory.knows;
            let dots = |writes: Writes| writes.into_iter().map(|w| self.writes[w].dot);
            assert_eq!(set.context(), &dots(self.covered(knows)).collect::<Context>());
            let maximal: BTreeSet<Dot> = dots(self.maximal(knows)).collect();
            let held: BTreeSet<Dot> = set.siblings().keys().copied().collect();
            assert_eq!(held, maximal);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    #[test]
    fn replicas_show_the_maximal_writes_they_know_of(
        steps in prop::collection::vec(any_step(), 1..60)
    ) {
        let mut world = World::new();
        for step in &steps {
            world.take(step);
            world.check();
        }
        // Repair both ways round, and all agree.
        for _ in 0..2 {
            for from in 0..NODES {
                world.take(&Step::Repair { from, to: (from + 1) % NODES });
            }
        }
        world.check();
        let sets: BTreeSet<_> =
            world.nodes.iter().map(|node| node.memory.record().map(|r| r.set)).collect();
        prop_assert_eq!(sets.len(), 1);
    }
}
