//! Model of adding, removing and losing slots: can any read miss an acknowledged write?
//!
//! One partition goes through a chain of entry versions. One write reaches nodes one by one, under
//! any version so far, and may go on under a later one. Once it is acknowledged, every quorum that
//! would still be served must include it. Nodes adopt a version only when they must, and lost
//! nodes keep serving. The tallies and `ring::moves::resize` are production code.
//!
//! A chain such as `AB>ABc` names the holders of each stable version, with capitals for one data
//! center and small letters for another. `?` instead of `>` reverts the change, and `!` is a
//! recovery. `model_atomic` adds competing ballots, moves and reclaim.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{ConsistencyLevel, QuorumProgress, QuorumTally};
use kvasir_core::ring::moves::{Holder, Proof, Resize};
use kvasir_models::explore::{Model, Verdict, search};

use ConsistencyLevel::{All, EachQuorum, LocalQuorum, One, Quorum};

const NODES: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    None,
    /// While a slot is added, writes count only the old ones.
    WritesCountOldSlots,
    /// The same for reads, which would then need a second fence.
    ReadsCountOldSlots,
    /// A new slot merges from a single source.
    OneSource,
    /// A slot is fenced and removed, but not merged.
    RemovesWithoutMerge,
    /// The last slot of a data center is neither fenced nor merged.
    SkipsLastReplica,
    /// After a recovery, a write needs, and so fences, only a majority of the survivors.
    FencesMajority,
    /// The survivors are fenced, but do not merge.
    RecoversWithoutMerge,
}

struct Version {
    holders: Vec<(&'static str, Holder<usize>)>,
    resize: Option<Resize<usize>>,
    reverts: bool,
    /// Whether each bit set of nodes is a quorum.
    writes: Vec<bool>,
    reads: Vec<bool>,
}

struct Resizes {
    versions: Vec<Version>,
    mutation: Mutation,
    /// The levels of the write and the reads. Local ones are those of the small letters, if any.
    levels: (ConsistencyLevel, ConsistencyLevel),
}

#[derive(Clone, Copy, Default, Hash, PartialEq, Eq)]
struct World {
    current: u8,
    known: [u8; NODES],
    /// Bit sets of the nodes that hold the write, and of those whose acknowledgement counts.
    has: u8,
    acks: u8,
    writer: u8,
    is_acknowledged: bool,
    /// For each node, the sources that it has merged under the current version.
    merged: [u8; NODES],
}

fn quorums(
    level: ConsistencyLevel,
    holders: &[(&str, Holder<usize>)],
    resize: Option<Resize<usize>>,
) -> Vec<bool> {
    let id = |node: usize| NodeId::from_bytes([node as u8 + 1; 16]);
    let slots = Vec::from_iter(holders.iter().map(|(dc, holder)| (vec![id(holder.node)], *dc)));
    let joint = resize.map(|resize| resize.joint(holders.iter().map(|(_, holder)| holder.node)));
    let tally = QuorumTally::joint(level, &slots, slots[slots.len() - 1].1, joint);
    let is_quorum = |set: usize| {
        let mut members = (0..NODES).filter(|node| set >> node & 1 == 1);
        tally.clone().is_ok_and(|mut tally| {
            members.any(|node| tally.ack(id(node)) == Ok(QuorumProgress::Done))
        })
    };
    (0..1 << NODES).map(is_quorum).collect()
}

fn number(letter: char) -> usize {
    letter.to_ascii_lowercase() as usize - 'a' as usize
}

impl Resizes {
    fn new(chain: &str, levels: (ConsistencyLevel, ConsistencyLevel), mutation: Mutation) -> Self {
        let mut model = Self { versions: Vec::new(), mutation, levels };
        let mut sets = chain.split(['>', '?', '!']);
        let mut old = sets.next().unwrap();
        model.push(old, None, false);
        for (new, kind) in sets.zip(chain.matches(['>', '?', '!'])) {
            let extra =
                |more: &str, fewer: &str| more.chars().find(|c| !fewer.contains(*c)).map(number);
            match extra(new, old) {
                _ if kind == "!" => model.push(new, Some(Resize::Recovering), false),
                Some(node) => model.push(new, Some(Resize::Adding(node)), kind == "?"),
                None => model.push(old, extra(old, new).map(Resize::Removing), kind == "?"),
            }
            old = if kind == "?" { old } else { new };
            model.push(old, None, false);
        }
        model
    }

    fn push(&mut self, letters: &str, resize: Option<Resize<usize>>, reverts: bool) {
        let version = self.versions.len() as u8;
        let holders = Vec::from_iter(letters.chars().map(|letter| {
            let node = number(letter);
            let since = version
                .checked_sub(1)
                .and_then(|last| self.tenure(last, node))
                .unwrap_or(version.into());
            (if letter.is_uppercase() { "dc1" } else { "dc2" }, Holder { node, since })
        }));
        let (mut writes, mut reads) =
            (quorums(self.levels.0, &holders, resize), quorums(self.levels.1, &holders, resize));
        match (self.mutation, resize, self.versions.last()) {
            (Mutation::WritesCountOldSlots, Some(Resize::Adding(_)), Some(old)) => {
                writes.clone_from(&old.writes)
            }
            (Mutation::ReadsCountOldSlots, Some(Resize::Adding(_)), Some(old)) => {
                reads.clone_from(&old.reads)
            }
            (Mutation::FencesMajority, ..) => writes = quorums(self.levels.0, &holders, None),
            _ => {}
        }
        self.versions.push(Version { holders, resize, reverts, writes, reads });
    }

    fn version(&self, version: u8) -> &Version {
        &self.versions[usize::from(version)]
    }

    fn tenure(&self, version: u8, node: usize) -> Option<u64> {
        self.version(version)
            .holders
            .iter()
            .find(|(_, holder)| holder.node == node)
            .map(|(_, holder)| holder.since)
    }

    /// A node that begins a tenure starts empty.
    fn adopt(&self, mut world: World, node: usize, version: u8) -> World {
        if self.tenure(world.known[node], node) != self.tenure(version, node) {
            world.has &= !(1 << node);
        }
        world.known[node] = version;
        world
    }

    fn may_advance(&self, world: &World) -> bool {
        let Version { holders, resize: Some(resize), reverts: false, .. } =
            self.version(world.current)
        else {
            return true;
        };
        let (mut proofs, fenced) = (Vec::new(), world.current.into());
        for (dc, source) in holders.iter().copied() {
            proofs.push(Proof::Fenced {
                node: source.node,
                version: world.known[source.node].into(),
            });
            for (_, to) in holders.iter().copied() {
                let is_forged = match self.mutation {
                    Mutation::OneSource => world.merged[to.node] != 0,
                    Mutation::SkipsLastReplica => {
                        holders.iter().filter(|(other, _)| *other == dc).count() == 1
                    }
                    _ => false,
                };
                if is_forged || world.merged[to.node] >> source.node & 1 == 1 {
                    proofs.push(Proof::Merged { to, source, fenced });
                }
            }
        }
        resize.is_proven(fenced, holders, &proofs)
    }

    fn write(&self, world: World, out: &mut Vec<(Step, World)>) {
        for (_, Holder { node, .. }) in &self.version(world.writer).holders {
            if world.known[*node] <= world.writer {
                let next = self.adopt(world, *node, world.writer);
                out.push((
                    ("stores", *node, 0),
                    World { has: next.has | 1 << node, acks: next.acks | 1 << node, ..next },
                ));
            }
        }
        if self.version(world.writer).writes[usize::from(world.acks)] {
            out.push((
                ("acknowledged", 0, 0),
                World { is_acknowledged: true, acks: 0, writer: 0, ..world },
            ));
        }
        if world.writer < world.current {
            let writer = world.writer + 1;
            let acks = world.acks & bits(|node| self.tenure(writer, node).is_some());
            out.push((("the writer learns", writer.into(), 0), World { writer, acks, ..world }));
        }
    }
}

fn bits(is_set: impl Fn(usize) -> bool) -> u8 {
    (0..NODES).map(|node| u8::from(is_set(node)) << node).sum()
}

/// What happens, and the nodes or the version that it concerns.
type Step = (&'static str, usize, usize);

impl Model for Resizes {
    type State = World;
    type Step = Step;

    fn initial(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn steps(&self, world: &World, out: &mut Vec<(Step, World)>) {
        let (current, Version { holders, resize, .. }) =
            (world.current, self.version(world.current));
        if usize::from(current) + 1 < self.versions.len() && self.may_advance(world) {
            out.push((
                ("next version", 0, 0),
                World { current: current + 1, merged: [0; NODES], ..*world },
            ));
        }
        let copies = !matches!(
            self.mutation,
            Mutation::RemovesWithoutMerge | Mutation::RecoversWithoutMerge
        );
        let nodes = || holders.iter().map(|(_, holder)| holder.node);
        for (to, source) in nodes().flat_map(|to| nodes().map(move |source| (to, source))) {
            if resize.is_some_and(|resize| resize.merges(to, source))
                && world.merged[to] >> source & 1 == 0
            {
                let mut next = self.adopt(self.adopt(*world, source, current), to, current);
                next.has |= (next.has >> source & u8::from(copies)) << to;
                next.merged[to] |= 1 << source;
                out.push((("merges from", to, source), next));
            }
        }
        if !world.is_acknowledged {
            self.write(*world, out);
        }
    }

    fn violation(&self, world: &World) -> Option<String> {
        let is_stale = |&version: &u8| {
            let misses = |node: usize| {
                world.known[node] <= version
                    && self.adopt(*world, node, version).has >> node & 1 == 0
            };
            world.is_acknowledged && self.version(version).reads[usize::from(bits(misses))]
        };
        (0..=world.current)
            .find(is_stale)
            .map(|version| format!("a read at version {version} misses the write"))
    }
}

fn check(chain: &str, levels: (ConsistencyLevel, ConsistencyLevel), mutation: Mutation) -> Verdict {
    let verdict = search(&Resizes::new(chain, levels, mutation), 5_000_000);
    println!("{chain} at {levels:?}, {mutation:?}: {verdict}");
    verdict
}

const GROW: &str = "A>AB>ABC>ABCD>ABCDE";
const SHRINK: &str = "ABCDE>ABCD>ABC>AB>A";
const REMOVE_SITE: &str = "ABCdef>ABCde>ABCd>ABC";
const LOSE_SITE: &str = "ABCdef!ABC";

#[test]
#[ignore = "takes long: tests/run slow"]
fn resizes_and_recoveries_keep_every_quorum_write() {
    for chain in [
        GROW,
        SHRINK,
        REMOVE_SITE,
        LOSE_SITE,
        "AB>ABc>ABcd>Bcd>cd",
        "ABC?ABCD>ABCD?ABC>BCD",
        "ABC>AB>ABC>BC",
        "ABcd!AB>ABE",
    ] {
        assert!(check(chain, (Quorum, Quorum), Mutation::None).is_complete());
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn other_levels_keep_their_guarantees() {
    for (chain, levels) in [
        (REMOVE_SITE, (LocalQuorum, LocalQuorum)),
        ("ABc>ABcd>ABcde>ABcdef", (LocalQuorum, LocalQuorum)),
        ("ABC>ABCd>ABCde", (EachQuorum, LocalQuorum)),
        ("AB>ABC>ABCD>BCD", (All, One)),
        (SHRINK, (One, All)),
    ] {
        assert!(check(chain, levels, Mutation::None).is_complete());
    }
}

#[test]
fn each_weakened_rule_is_refuted() {
    for (chain, level, mutation) in [
        (GROW, Quorum, Mutation::WritesCountOldSlots),
        (GROW, Quorum, Mutation::ReadsCountOldSlots),
        (GROW, Quorum, Mutation::OneSource),
        (SHRINK, Quorum, Mutation::RemovesWithoutMerge),
        (REMOVE_SITE, LocalQuorum, Mutation::SkipsLastReplica),
        (LOSE_SITE, Quorum, Mutation::FencesMajority),
        (LOSE_SITE, Quorum, Mutation::RecoversWithoutMerge),
    ] {
        assert!(check(chain, (level, level), mutation).steps_to_violation().is_some());
    }
}

#[test]
fn losing_two_of_three_can_lose_a_write() {
    assert!(check("ABC!A", (Quorum, Quorum), Mutation::None).steps_to_violation().is_some());
}
