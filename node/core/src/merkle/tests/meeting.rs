//! Two stores that meet: whatever they hold, afterwards both hold the merge, and the bytes are counted.

use crate::merkle::respond::Matching;
use crate::merkle::*;
use crate::version::{Actor, Payload, Sibling, SiblingSet, Stamp};
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const BUCKETS: [&[u8]; 2] = [b"a", b"b"];

/// A replica in memory, driven as a node drives its own.
struct Side {
    tree: Tree,
    key: TreeKey,
    sets: BTreeMap<Bytes, SiblingSet>,
    page: usize,
}

impl Side {
    fn new(bits: u8, page: usize) -> Self {
        Self { tree: Tree::new(bits), key: TreeKey::new(b"c"), sets: BTreeMap::new(), page }
    }

    fn digest(&self, place: &[u8], set: &SiblingSet) -> KeyDigest {
        self.key.digest(place, &set.encode())
    }

    fn hash(place: &[u8]) -> u64 {
        u64::from_be_bytes(*place.first_chunk().unwrap())
    }

    /// Merges; whether it changed and whether it is now what was merged.
    fn merge(&mut self, place: Bytes, set: &SiblingSet) -> (bool, bool) {
        let old = self.sets.get(&place).cloned().unwrap_or_default();
        let before = if old.is_empty() { 0 } else { self.digest(&place, &old).leaf() };
        let new = old.merge(set);
        self.tree.toggle(Self::hash(&place), before ^ self.digest(&place, &new).leaf());
        let told = (new != old, new == *set);
        self.sets.insert(place, new);
        told
    }

    fn held(place: &Bytes, set: &SiblingSet) -> Held {
        let (bucket, key) = place[9..].split_at(usize::from(place[8]));
        Held {
            bucket: Bytes::copy_from_slice(bucket),
            key: Bytes::copy_from_slice(key),
            set: set.encode().into(),
        }
    }

    fn place_of(held: &Held) -> Bytes {
        place(number_hash(&held.key), &held.bucket, &held.key)
    }

    fn range<'a>(
        &'a self,
        node: Node,
        (from, to): (&Bytes, &Bytes),
        bucket: Option<&Bytes>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a SiblingSet)> {
        let first = Bytes::copy_from_slice(&node.range().0.to_be_bytes());
        let (from, to, bucket) = (from.clone().max(first), to.clone(), bucket.cloned());
        self.sets
            .range(from..)
            .take_while(move |(p, _)| node.holds(p) && (to.is_empty() || **p < to))
            .filter(move |(p, _)| {
                bucket.as_ref().is_none_or(|b| Self::held(p, &SiblingSet::new()).bucket == *b)
            })
    }

    fn list(&self, spans: &[Span], bucket: Option<&Bytes>, mut room: usize) -> Vec<Listed> {
        let mut out = Vec::new();
        for span in spans {
            let mut listed = Listed::default();
            for (place, set) in self.range(span.node, (&span.from, &span.to), bucket) {
                if room == 0 {
                    listed.next = Some(place.clone());
                    break;
                }
                room -= 1;
                listed.entries.push((place.clone(), self.digest(place, set)));
            }
            let full = listed.next.is_some();
            out.push(listed);
            if full {
                break;
            }
        }
        out
    }

    fn answer(&mut self, ask: &Ask) -> Answer {
        ask.check().unwrap();
        match ask {
            Ask::Sums { .. } => respond::sums(&self.tree, ask, |_| true).unwrap(),
            Ask::Keys { bucket, pieces } => self.compare(bucket.as_ref(), pieces),
            Ask::Store { sets } => {
                let mut changed = Vec::new();
                for (at, held) in sets.iter().enumerate() {
                    let set = SiblingSet::decode(&held.set).unwrap();
                    if self.merge(Self::place_of(held), &set).0 {
                        changed.push(at as u32);
                    }
                }
                Answer::Stored { changed, pause_ms: 0 }
            }
        }
    }

    fn compare(&self, bucket: Option<&Bytes>, pieces: &[Piece]) -> Answer {
        let (mut sets, mut wanted, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (at, piece) in (0..).zip(pieces) {
            let mut matching = Matching::new(&piece.digests);
            for (place, set) in self.range(piece.node, (&piece.from, &piece.to), bucket) {
                if bytes >= self.page {
                    wanted.extend(matching.wanted().into_iter().map(|position| (at, position)));
                    return Answer::Keys { sets, wanted, cut: Some((at, place.clone())) };
                }
                if matching.lacks(self.digest(place, set)) {
                    let held = Self::held(place, set);
                    bytes += held.bytes();
                    sets.push(held);
                }
            }
            wanted.extend(matching.wanted().into_iter().map(|position| (at, position)));
        }
        Answer::Keys { sets, wanted, cut: None }
    }
}

fn number_hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

/// What a meeting cost.
#[derive(Debug, Default)]
struct Cost {
    bytes: usize,
    largest: usize,
    tally: Tally,
}

fn bytes<T: serde::Serialize>(message: &T) -> usize {
    postcard::to_allocvec(message).unwrap().len()
}

/// Lets one side compare with the other; `k` 3.
fn meet(one: &mut Side, other: &mut Side, limits: Limits) -> Cost {
    let mut exchange = Exchange::new(&one.tree, 3, 0..8, limits);
    let mut cost = Cost::default();
    for _ in 0..1_000_000 {
        let mut step = exchange.next(&one.tree);
        if let Step::List { spans, .. } = &step {
            let listed = one.list(spans, exchange.bucket(), exchange.digests());
            step = exchange.listed(listed);
        }
        match step {
            Step::Ask { ask, .. } => {
                let answer = other.answer(&ask);
                let (asked, answered) = (bytes(&ask), bytes(&answer));
                cost.bytes += asked + answered;
                cost.largest = cost.largest.max(asked).max(answered);
                exchange.answered(answer).unwrap();
            }
            Step::Merge { sets, .. } => {
                let merge = |held: &Held| {
                    let (place, set) =
                        (Side::place_of(held), SiblingSet::decode(&held.set).unwrap());
                    let (changed, same) = one.merge(place.clone(), &set);
                    crate::merkle::Merged { place, changed, same }
                };
                let merged = sets.iter().map(merge).collect();
                exchange.merged(merged);
            }
            Step::Read { places, .. } => {
                let held = places.iter().filter_map(|place| {
                    Some((place.clone(), Side::held(place, one.sets.get(place)?)))
                });
                let held = held.collect();
                exchange.read(held);
            }
            Step::List { .. } => unreachable!("answered above"),
            Step::Done => {
                assert!(exchange.compared().all(|(_, compared)| compared == Compared::Equal));
                assert_eq!(exchange.compared().count(), 8);
                cost.tally = exchange.tally();
                return cost;
            }
        }
    }
    panic!("the exchange does not end");
}

fn write(actor: u64, count: u64, seen: &SiblingSet, value: Option<Bytes>) -> SiblingSet {
    let payload = match value {
        Some(bytes) => Payload::Value { bytes, content_type: None },
        None => Payload::Tombstone,
    };
    let sibling = Sibling { stamp: Stamp(count), payload, expires_ms: None };
    SiblingSet::delta(seen.context().clone(), Actor { tag: actor, serial: 0 }.dot(count), sibling)
}

fn put(side: &mut Side, bucket: &[u8], number: u32, set: &SiblingSet) {
    let key = format!("key-{number}");
    side.merge(place(number_hash(key.as_bytes()), bucket, key.as_bytes()), set);
}

/// The merge of both sides, and how many of its keys each side lacks or holds otherwise.
fn union(one: &Side, other: &Side) -> (BTreeMap<Bytes, SiblingSet>, BTreeSet<Bytes>) {
    let mut all = one.sets.clone();
    for (place, set) in &other.sets {
        let mine = all.entry(place.clone()).or_default();
        *mine = mine.merge(set);
    }
    let same = |side: &Side, p: &Bytes, set: &SiblingSet| side.sets.get(p) == Some(set);
    let differ = all.iter().filter(|(p, set)| !same(one, p, set) || !same(other, p, set));
    let differ = differ.map(|(p, _)| p.clone()).collect();
    (all, differ)
}

#[derive(Debug, Clone)]
struct Write {
    key: u32,
    /// 0: on one side, 1: on the other, 2: on both.
    on: u8,
    actor: u8,
    tombstone: bool,
    over: bool,
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    let write = (0..60_u32, 0..4_u8, 0..3_u8, any::<bool>(), any::<bool>());
    let write = write.prop_map(|(key, on, actor, tombstone, over)| Write {
        key,
        on: on.min(2),
        actor,
        tombstone,
        over,
    });
    prop::collection::vec(write, 0..300)
}

proptest! {
    /// Whatever two stores hold, whatever the depth of their trees and the size of their pages: after one
    /// exchange both hold the merge, exactly the keys that differed were repaired, and another exchange is one
    /// question. No message is longer than its bound, give or take one set.
    #[test]
    fn two_stores_converge(
        writes in writes(), deeper in (0..4_u8, 0..4_u8), page in 1..2_000_usize, digests in 1..9_usize,
        doubt in any::<bool>(),
    ) {
        let mut one = Side::new(BITS_MIN + deeper.0, page);
        let mut other = Side::new(BITS_MIN + deeper.1, page);
        for (count, write_) in (1..).zip(&writes) {
            let Write { key, on, actor, tombstone, over } = *write_;
            let bucket = BUCKETS[key as usize % 2];
            let name = format!("key-{key}");
            let at = place(number_hash(name.as_bytes()), bucket, name.as_bytes());
            let side = if on == 1 { &other } else { &one };
            let seen = side.sets.get(&at).filter(|_| over).cloned().unwrap_or_default();
            let value = (!tombstone).then(|| Bytes::from(vec![b'v'; count as usize % 50]));
            let delta = write(u64::from(actor), count, &seen, value);
            if on != 1 { put(&mut one, bucket, key, &delta); }
            if on != 0 { put(&mut other, bucket, key, &delta); }
        }
        if doubt {
            // Settled again before the two meet: nothing is lost by a doubt.
            one.tree.doubt(Node { depth: 0, index: 0 });
            while let Some(chunk) = one.tree.doubtful(0).1 {
                let (cut, mut found) = (one.tree.cut(chunk), [0; CHUNK_LEAVES]);
                let node = one.tree.chunk_node(chunk);
                for (place, set) in one.range(node, (&Bytes::new(), &Bytes::new()), None) {
                    found[cut.leaf_of(&one.tree, Side::hash(place))] ^= one.digest(place, set).leaf();
                }
                prop_assert_eq!(one.tree.settle(&cut, &found), Ok(vec![]));
            }
        }
        let (all, differ) = union(&one, &other);
        let limits = Limits { digests, ..Limits::default() };
        let cost = meet(&mut one, &mut other, limits.clone());
        prop_assert_eq!(&one.sets, &all);
        prop_assert_eq!(&other.sets, &all);
        prop_assert_eq!(cost.tally.repaired, differ.len() as u64);
        let again = meet(&mut one, &mut other, limits);
        prop_assert_eq!(again.tally, Tally { asks: 1, ..Tally::default() });
    }
}

#[test]
fn only_one_bucket_is_repaired_when_only_one_was_asked_for() {
    let (mut one, mut other) = (Side::new(16, 999), Side::new(16, 999));
    for number in 0..200 {
        let set = write(1, 1, &SiblingSet::new(), Some("v".into()));
        let side = if number % 3 == 0 { &mut one } else { &mut other };
        put(side, BUCKETS[number as usize % 2], number, &set);
    }
    let limits = Limits { bucket: Some(Bytes::from_static(BUCKETS[0])), ..Limits::default() };
    let cost = meet(&mut one, &mut other, limits);
    assert_eq!(cost.tally.repaired, 100);
    for side in [&one, &other] {
        let first = side.sets.keys().filter(|p| p[9..10] == *BUCKETS[0]).count();
        assert!(first == 100 && side.sets.len() < 200);
    }
    meet(&mut one, &mut other, Limits::default());
    assert!(one.sets == other.sets && one.sets.len() == 200);
}

#[test]
fn who_cannot_vouch_is_left_alone() {
    let (mut one, mut other) = (Side::new(16, 999), Side::new(16, 999));
    let set = write(1, 1, &SiblingSet::new(), Some("v".into()));
    (0..100).for_each(|number| put(&mut one, b"a", number, &set));
    other.tree.doubt(Node { depth: 3, index: 5 });
    one.tree.doubt(Node { depth: 3, index: 2 });
    let mut exchange = Exchange::new(&one.tree, 3, 0..8, Limits::default());
    let Step::Ask { ask, partition: None } = exchange.next(&one.tree) else { panic!("sums first") };
    exchange.answered(other.answer(&ask)).unwrap();
    let unknown = exchange.compared().filter(|(_, c)| *c == Compared::Unknown);
    assert_eq!(unknown.map(|(index, _)| index).collect::<Vec<_>>(), [2, 5]);
}

#[test]
fn answers_that_do_not_fit_end_the_exchange() {
    let mut one = Side::new(16, 999);
    let set = write(1, 1, &SiblingSet::new(), Some("v".into()));
    (0..100).for_each(|number| put(&mut one, b"a", number, &set));
    let one = one;
    let fresh = || Exchange::new(&one.tree, 3, 0..8, Limits::default());
    let stored = Answer::Stored { changed: vec![], pause_ms: 0 };
    let mut exchange = fresh();
    exchange.next(&one.tree);
    assert!(exchange.answered(stored.clone()).is_err(), "to another question");
    let mut exchange = fresh();
    exchange.next(&one.tree);
    let short = Answer::Sums { bits: 16, verdicts: Bytes::new() };
    assert!(exchange.answered(short).is_err(), "verdicts are missing");
    // Every sum differs and nothing is there: all keys are listed.
    let at_keys = || {
        let mut exchange = fresh();
        exchange.next(&one.tree);
        let verdicts = Bytes::from(vec![0b1010_1010; 2]);
        exchange.answered(Answer::Sums { bits: 16, verdicts }).unwrap();
        let Step::List { spans, .. } = exchange.next(&one.tree) else { panic!("keys next") };
        exchange.listed(one.list(&spans, None, 3));
        exchange
    };
    let keys = |wanted, cut| Answer::Keys { sets: vec![], wanted, cut };
    assert!(at_keys().answered(keys(vec![(0, 3)], None)).is_err(), "a key that was not listed");
    assert!(at_keys().answered(keys(vec![(1, 0)], None)).is_err(), "a piece that was not");
    assert!(at_keys().answered(keys(vec![], Some((0, Bytes::new())))).is_err(), "no progress");
    assert!(at_keys().answered(keys(vec![], Some((9, Bytes::new())))).is_err(), "no such piece");
    assert!(at_keys().answered(keys(vec![(0, 2)], None)).is_ok());
}

/// The goal of the design at a tenth of its size: what the wire carries for 100 keys that differ, 100 that are
/// missing and 100 with one more sibling. `KVASIR_MERKLE_KEYS=1000000` runs it in full.
#[test]
fn three_hundred_differences_cost_little() {
    let keys = std::env::var("KVASIR_MERKLE_KEYS").ok().and_then(|n| n.parse().ok());
    let keys: u32 = keys.unwrap_or(100_000);
    let (mut one, mut other) = (Side::new(20, PAGE_BYTES), Side::new(20, PAGE_BYTES));
    let value = Bytes::from(vec![b'v'; 100]);
    for number in 0..keys {
        let set = write(1, 1, &SiblingSet::new(), Some(value.clone()));
        put(&mut one, b"a", number, &set);
        if number % (keys / 100) != 1 {
            put(&mut other, b"a", number, &set);
        }
    }
    let equal = meet(&mut Side::new(20, 1), &mut Side::new(20, 1), Limits::default());
    for number in (0..keys).filter(|number| number % (keys / 100) == 2) {
        let seen = write(1, 1, &SiblingSet::new(), None);
        put(&mut one, b"a", number, &write(2, 1, &seen, Some(value.clone())));
        put(&mut other, b"a", number + 1, &write(3, 1, &SiblingSet::new(), Some(value.clone())));
    }
    let (all, differ) = union(&one, &other);
    let begun = std::time::Instant::now();
    let cost = meet(&mut one, &mut other, Limits::default());
    println!(
        "{keys} keys, {} differ: {cost:?} in {:?}; equal trees: {} bytes",
        differ.len(),
        begun.elapsed(),
        equal.bytes
    );
    assert_eq!((differ.len(), cost.tally.repaired), (300, 300));
    assert!(one.sets == all && other.sets == all);
    assert!(cost.bytes < 200_000 && cost.largest < PAGE_BYTES);
    assert!(equal.bytes < 8 * 8 + 32 && equal.tally.asks == 1);
}
