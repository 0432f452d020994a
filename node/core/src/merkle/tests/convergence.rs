//! Exchanges between two in-memory replicas must leave both with the merged data, in few bytes.

use crate::merkle::respond::DigestMatcher;
use crate::merkle::*;
use crate::version::{Actor, Payload, Sibling, SiblingSet, Timestamp};
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const BUCKETS: [&[u8]; 2] = [b"a", b"b"];

struct TestReplica {
    tree: MerkleTree,
    key: TreeKey,
    sets: BTreeMap<Bytes, SiblingSet>,
    page: usize,
}

impl TestReplica {
    fn new(bits: u8, page: usize) -> Self {
        Self { tree: MerkleTree::new(bits), key: TreeKey::new(b"c"), sets: BTreeMap::new(), page }
    }

    fn digest(&self, sort_key: &[u8], set: &SiblingSet) -> KeyDigest {
        self.key.digest(sort_key, &set.encode())
    }

    fn hash(sort_key: &[u8]) -> u64 {
        u64::from_be_bytes(*sort_key.first_chunk().unwrap())
    }

    /// Merges a set. Returns whether the record changed, and whether it now equals `set`.
    fn merge(&mut self, sort_key: Bytes, set: &SiblingSet) -> (bool, bool) {
        let old = self.sets.get(&sort_key).cloned().unwrap_or_default();
        let before = if old.is_empty() { 0 } else { self.digest(&sort_key, &old).leaf() };
        let new = old.merge(set);
        self.tree.toggle(Self::hash(&sort_key), before ^ self.digest(&sort_key, &new).leaf());
        let result = (new != old, new == *set);
        self.sets.insert(sort_key, new);
        result
    }

    fn to_record(sort_key: &Bytes, set: &SiblingSet) -> KeyRecord {
        let (bucket, key) = sort_key[9..].split_at(usize::from(sort_key[8]));
        KeyRecord {
            bucket: Bytes::copy_from_slice(bucket),
            key: Bytes::copy_from_slice(key),
            set: set.encode().into(),
        }
    }

    fn sort_key_of(record: &KeyRecord) -> Bytes {
        encode_sort_key(key_hash(&record.key), &record.bucket, &record.key)
    }

    fn range<'a>(
        &'a self,
        node: Subtree,
        (from, to): (&Bytes, &Bytes),
        bucket: Option<&Bytes>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a SiblingSet)> {
        let first = Bytes::copy_from_slice(&node.range().0.to_be_bytes());
        let (from, to, bucket) = (from.clone().max(first), to.clone(), bucket.cloned());
        self.sets
            .range(from..)
            .take_while(move |(p, _)| node.contains(p) && (to.is_empty() || **p < to))
            .filter(move |(p, _)| {
                bucket.as_ref().is_none_or(|b| Self::to_record(p, &SiblingSet::new()).bucket == *b)
            })
    }

    fn list(
        &self,
        spans: &[KeySpan],
        bucket: Option<&Bytes>,
        mut remaining: usize,
    ) -> Vec<SpanListing> {
        let mut out = Vec::new();
        for span in spans {
            let mut listed = SpanListing::default();
            for (sort_key, set) in self.range(span.node, (&span.from, &span.to), bucket) {
                if remaining == 0 {
                    listed.next = Some(sort_key.clone());
                    break;
                }
                remaining -= 1;
                listed.entries.push((sort_key.clone(), self.digest(sort_key, set)));
            }
            let full = listed.next.is_some();
            out.push(listed);
            if full {
                break;
            }
        }
        out
    }

    fn respond(&mut self, request: &MerkleRequest) -> MerkleReply {
        request.check().unwrap();
        match request {
            MerkleRequest::Sums { .. } => respond::sums(&self.tree, request, |_| true).unwrap(),
            MerkleRequest::Keys { bucket, ranges } => self.compare(bucket.as_ref(), ranges),
            MerkleRequest::Store { sets } => {
                let mut changed = Vec::new();
                for (at, record) in sets.iter().enumerate() {
                    let set = SiblingSet::decode(&record.set).unwrap();
                    if self.merge(Self::sort_key_of(record), &set).0 {
                        changed.push(at as u32);
                    }
                }
                MerkleReply::Stored { changed, pause_ms: 0 }
            }
        }
    }

    fn compare(&self, bucket: Option<&Bytes>, ranges: &[RangeDigests]) -> MerkleReply {
        let (mut sets, mut wanted, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (at, range) in (0..).zip(ranges) {
            let mut matcher = DigestMatcher::new(&range.digests);
            for (sort_key, set) in self.range(range.node, (&range.from, &range.to), bucket) {
                if bytes >= self.page {
                    wanted.extend(
                        matcher.into_unmatched().into_iter().map(|position| (at, position)),
                    );
                    return MerkleReply::Keys {
                        sets,
                        wanted,
                        resume_at: Some((at, sort_key.clone())),
                    };
                }
                if matcher.requester_lacks(self.digest(sort_key, set)) {
                    let record = Self::to_record(sort_key, set);
                    bytes += record.bytes();
                    sets.push(record);
                }
            }
            wanted.extend(matcher.into_unmatched().into_iter().map(|position| (at, position)));
        }
        MerkleReply::Keys { sets, wanted, resume_at: None }
    }
}

fn key_hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

#[derive(Debug, Default)]
struct Cost {
    bytes: usize,
    largest: usize,
    stats: ExchangeStats,
}

fn bytes<T: serde::Serialize>(message: &T) -> usize {
    postcard::to_vec(message).unwrap().len()
}

/// Runs an exchange over all 8 partitions of a ring.
fn run_exchange(local: &mut TestReplica, remote: &mut TestReplica, limits: ExchangeLimits) -> Cost {
    let mut exchange = Exchange::new(&local.tree, 3, 0..8, limits);
    let mut cost = Cost::default();
    for _ in 0..1_000_000 {
        let mut step = exchange.next(&local.tree);
        if let ExchangeStep::List { spans, .. } = &step {
            let listed = local.list(spans, exchange.bucket(), exchange.digests());
            step = exchange.on_listed(listed);
        }
        match step {
            ExchangeStep::Request { request, .. } => {
                let reply = remote.respond(&request);
                let (request_bytes, reply_bytes) = (bytes(&request), bytes(&reply));
                cost.bytes += request_bytes + reply_bytes;
                cost.largest = cost.largest.max(request_bytes).max(reply_bytes);
                exchange.on_reply(reply).unwrap();
            }
            ExchangeStep::Merge { sets, .. } => {
                let merge = |record: &KeyRecord| {
                    let (sort_key, set) = (
                        TestReplica::sort_key_of(record),
                        SiblingSet::decode(&record.set).unwrap(),
                    );
                    let (changed, matches_peer) = local.merge(sort_key.clone(), &set);
                    crate::merkle::MergeOutcome { sort_key, changed, matches_peer }
                };
                let merged = sets.iter().map(merge).collect();
                exchange.on_merged(merged);
            }
            ExchangeStep::Read { sort_keys, .. } => {
                let record = sort_keys.iter().filter_map(|sort_key| {
                    Some((
                        sort_key.clone(),
                        TestReplica::to_record(sort_key, local.sets.get(sort_key)?),
                    ))
                });
                let record = record.collect();
                exchange.on_read(record);
            }
            ExchangeStep::List { .. } => unreachable!("answered above"),
            ExchangeStep::Done => {
                assert!(
                    exchange.compared().all(|(_, compared)| compared == PartitionComparison::Equal)
                );
                assert_eq!(exchange.compared().count(), 8);
                cost.stats = exchange.stats();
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
    let sibling = Sibling { timestamp: Timestamp(count), payload, expires_ms: None };
    SiblingSet::delta(seen.context().clone(), Actor { tag: actor, serial: 0 }.dot(count), sibling)
}

fn put(replica: &mut TestReplica, bucket: &[u8], number: u32, set: &SiblingSet) {
    let key = format!("key-{number}");
    replica.merge(encode_sort_key(key_hash(key.as_bytes()), bucket, key.as_bytes()), set);
}

/// Returns the merge of both replicas, and the keys on which either differs from it.
fn union(
    local: &TestReplica,
    remote: &TestReplica,
) -> (BTreeMap<Bytes, SiblingSet>, BTreeSet<Bytes>) {
    let mut all = local.sets.clone();
    for (sort_key, set) in &remote.sets {
        let mine = all.entry(sort_key.clone()).or_default();
        *mine = mine.merge(set);
    }
    let has_version =
        |replica: &TestReplica, p: &Bytes, set: &SiblingSet| replica.sets.get(p) == Some(set);
    let differ =
        all.iter().filter(|(p, set)| !has_version(local, p, set) || !has_version(remote, p, set));
    let differ = differ.map(|(p, _)| p.clone()).collect();
    (all, differ)
}

#[derive(Debug, Clone)]
struct Write {
    key: u32,
    /// 0: the local replica, 1: the remote one, 2: both.
    target: u8,
    actor: u8,
    tombstone: bool,
    overwrites: bool,
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    let write = (0..60_u32, 0..4_u8, 0..3_u8, any::<bool>(), any::<bool>());
    let write = write.prop_map(|(key, target, actor, tombstone, overwrites)| Write {
        key,
        target: target.min(2),
        actor,
        tombstone,
        overwrites,
    });
    prop::collection::vec(write, 0..300)
}

proptest! {
    /// For any data, tree depths and page size, one exchange leaves both replicas with the merged
    /// data and repairs exactly the differing keys. A second exchange takes one request.
    #[test]
    #[ignore = "takes long: tests/run slow"]
    fn exchange_converges_two_replicas(
        writes in writes(), deeper in (0..4_u8, 0..4_u8), page in 1..2_000_usize, digests in 1..9_usize,
        unverified in any::<bool>(),
    ) {
        let mut local = TestReplica::new(BITS_MIN + deeper.0, page);
        let mut remote = TestReplica::new(BITS_MIN + deeper.1, page);
        for (count, write_) in (1..).zip(&writes) {
            let Write { key, target, actor, tombstone, overwrites } = *write_;
            let bucket = BUCKETS[key as usize % 2];
            let name = format!("key-{key}");
            let at = encode_sort_key(key_hash(name.as_bytes()), bucket, name.as_bytes());
            let replica = if target == 1 { &remote } else { &local };
            let seen = replica.sets.get(&at).filter(|_| overwrites).cloned().unwrap_or_default();
            let value = (!tombstone).then(|| Bytes::from(vec![b'v'; count as usize % 50]));
            let delta = write(u64::from(actor), count, &seen, value);
            if target != 1 { put(&mut local, bucket, key, &delta); }
            if target != 0 { put(&mut remote, bucket, key, &delta); }
        }
        if unverified {
            // Invalidating and rebuilding the tree before the exchange must not lose anything.
            local.tree.mark_unverified(Subtree { depth: 0, index: 0 });
            while let Some(chunk) = local.tree.unverified_chunks(0).1 {
                let (snapshot, mut found) = (local.tree.snapshot_chunk(chunk), [0; CHUNK_LEAVES]);
                let node = local.tree.chunk_node(chunk);
                for (sort_key, set) in local.range(node, (&Bytes::new(), &Bytes::new()), None) {
                    found[snapshot.leaf_of(&local.tree, TestReplica::hash(sort_key))] ^= local.digest(sort_key, set).leaf();
                }
                prop_assert_eq!(local.tree.reconcile(&snapshot, &found), Ok(vec![]));
            }
        }
        let (all, differ) = union(&local, &remote);
        let limits = ExchangeLimits { digests, ..ExchangeLimits::default() };
        let cost = run_exchange(&mut local, &mut remote, limits.clone());
        prop_assert_eq!(&local.sets, &all);
        prop_assert_eq!(&remote.sets, &all);
        prop_assert_eq!(cost.stats.repaired, differ.len() as u64);
        let again = run_exchange(&mut local, &mut remote, limits);
        prop_assert_eq!(again.stats, ExchangeStats { requests: 1, ..ExchangeStats::default() });
    }
}

#[test]
fn exchange_repairs_only_the_requested_bucket() {
    let (mut local, mut remote) = (TestReplica::new(16, 999), TestReplica::new(16, 999));
    for number in 0..200 {
        let set = write(1, 1, &SiblingSet::new(), Some("v".into()));
        let replica = if number % 3 == 0 { &mut local } else { &mut remote };
        put(replica, BUCKETS[number as usize % 2], number, &set);
    }
    let limits = ExchangeLimits {
        bucket: Some(Bytes::from_static(BUCKETS[0])),
        ..ExchangeLimits::default()
    };
    let cost = run_exchange(&mut local, &mut remote, limits);
    assert_eq!(cost.stats.repaired, 100);
    for replica in [&local, &remote] {
        let first = replica.sets.keys().filter(|p| p[9..10] == *BUCKETS[0]).count();
        assert!(first == 100 && replica.sets.len() < 200);
    }
    run_exchange(&mut local, &mut remote, ExchangeLimits::default());
    assert!(local.sets == remote.sets && local.sets.len() == 200);
}

#[test]
fn exchange_skips_unverified_partitions() {
    let (mut local, mut remote) = (TestReplica::new(16, 999), TestReplica::new(16, 999));
    let set = write(1, 1, &SiblingSet::new(), Some("v".into()));
    (0..100).for_each(|number| put(&mut local, b"a", number, &set));
    remote.tree.mark_unverified(Subtree { depth: 3, index: 5 });
    local.tree.mark_unverified(Subtree { depth: 3, index: 2 });
    let mut exchange = Exchange::new(&local.tree, 3, 0..8, ExchangeLimits::default());
    let ExchangeStep::Request { request, partition: None } = exchange.next(&local.tree) else {
        panic!("sums first")
    };
    exchange.on_reply(remote.respond(&request)).unwrap();
    let unknown = exchange.compared().filter(|(_, c)| *c == PartitionComparison::Unknown);
    assert_eq!(unknown.map(|(index, _)| index).collect::<Vec<_>>(), [2, 5]);
}

#[test]
fn exchange_rejects_mismatched_replies() {
    let mut local = TestReplica::new(16, 999);
    let set = write(1, 1, &SiblingSet::new(), Some("v".into()));
    (0..100).for_each(|number| put(&mut local, b"a", number, &set));
    let local = local;
    let fresh = || Exchange::new(&local.tree, 3, 0..8, ExchangeLimits::default());
    let stored = MerkleReply::Stored { changed: vec![], pause_ms: 0 };
    let mut exchange = fresh();
    exchange.next(&local.tree);
    assert!(exchange.on_reply(stored.clone()).is_err(), "reply to another request");
    let mut exchange = fresh();
    exchange.next(&local.tree);
    let short = MerkleReply::Sums { bits: 16, verdicts: Bytes::new() };
    assert!(exchange.on_reply(short).is_err(), "verdicts are missing");
    // The peer reports every subtree as empty, so all keys are listed.
    let at_keys = || {
        let mut exchange = fresh();
        exchange.next(&local.tree);
        let verdicts = Bytes::from(vec![0b1010_1010; 2]);
        exchange.on_reply(MerkleReply::Sums { bits: 16, verdicts }).unwrap();
        let ExchangeStep::List { spans, .. } = exchange.next(&local.tree) else {
            panic!("keys next")
        };
        exchange.on_listed(local.list(&spans, None, 3));
        exchange
    };
    let keys = |wanted, resume_at| MerkleReply::Keys { sets: vec![], wanted, resume_at };
    assert!(at_keys().on_reply(keys(vec![(0, 3)], None)).is_err(), "a key that was not listed");
    assert!(at_keys().on_reply(keys(vec![(1, 0)], None)).is_err(), "a range that was not listed");
    assert!(at_keys().on_reply(keys(vec![], Some((0, Bytes::new())))).is_err(), "no progress");
    assert!(at_keys().on_reply(keys(vec![], Some((9, Bytes::new())))).is_err(), "no such range");
    assert!(at_keys().on_reply(keys(vec![(0, 2)], None)).is_ok());
}

/// Measures the bytes sent for 100 differing keys, 100 missing keys and 100 keys with an extra
/// sibling. The design goal is for a million keys, which `KVASIR_MERKLE_KEYS=1000000` selects.
#[test]
#[ignore = "takes long: tests/run slow"]
fn exchange_of_300_differences_sends_few_bytes() {
    let keys = std::env::var("KVASIR_MERKLE_KEYS").ok().and_then(|n| n.parse().ok());
    let keys: u32 = keys.unwrap_or(100_000);
    let (mut local, mut remote) =
        (TestReplica::new(20, PAGE_BYTES), TestReplica::new(20, PAGE_BYTES));
    let value = Bytes::from(vec![b'v'; 100]);
    for number in 0..keys {
        let set = write(1, 1, &SiblingSet::new(), Some(value.clone()));
        put(&mut local, b"a", number, &set);
        if number % (keys / 100) != 1 {
            put(&mut remote, b"a", number, &set);
        }
    }
    let equal = run_exchange(
        &mut TestReplica::new(20, 1),
        &mut TestReplica::new(20, 1),
        ExchangeLimits::default(),
    );
    for number in (0..keys).filter(|number| number % (keys / 100) == 2) {
        let seen = write(1, 1, &SiblingSet::new(), None);
        put(&mut local, b"a", number, &write(2, 1, &seen, Some(value.clone())));
        put(&mut remote, b"a", number + 1, &write(3, 1, &SiblingSet::new(), Some(value.clone())));
    }
    let (all, differ) = union(&local, &remote);
    let started = std::time::Instant::now();
    let cost = run_exchange(&mut local, &mut remote, ExchangeLimits::default());
    println!(
        "{keys} keys, {} differ: {cost:?} in {:?}; equal trees: {} bytes",
        differ.len(),
        started.elapsed(),
        equal.bytes
    );
    assert_eq!((differ.len(), cost.stats.repaired), (300, 300));
    assert!(local.sets == all && remote.sets == all);
    assert!(cost.bytes < 200_000 && cost.largest < PAGE_BYTES);
    assert!(equal.bytes < 8 * 8 + 32 && equal.stats.requests == 1);
}
