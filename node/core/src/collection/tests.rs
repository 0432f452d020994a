//! Tests that patches, pieces and catch-ups always yield exactly the record that they stand for.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::atomic::{Draft, RoundParams};
use crate::redis::list::{ListEnd, ListOp};
use crate::redis::tests::commands::{Replicas, T};
use crate::redis::tests::random_commands::CommandGenerator;
use crate::redis::{Expiry, IndexCache, KeyCommand, KeyOp, RedisKey};
use crate::version::tests::any_redis_set;
use crate::version::tests::registers::any_registered;
use crate::version::*;

/// A key in a store, and in its cache.
struct StoredKey {
    bytes: Vec<u8>,
    cached: Collection,
}

impl StoredKey {
    fn load(bytes: Bytes) -> Self {
        Self { cached: Collection::decode(&bytes).unwrap(), bytes: bytes.into() }
    }

    fn new(set: SiblingSet) -> Self {
        Self::load(encode(&Record::from_set(set.marked_large(true))))
    }

    /// Returns the number of bytes written.
    fn store(&mut self, set: SiblingSet) -> usize {
        let (record, mut kept) = (Record::from_set(set), 0);
        match self.cached.next(&record) {
            NextVersion::Append(fragment, next) => {
                kept = self.bytes.len();
                self.bytes.extend(fragment);
                self.cached = next;
            }
            NextVersion::Rewrite(bytes, cached) => *self = Self { bytes: bytes.into(), cached },
            NextVersion::Replace(bytes) => *self = Self::load(bytes),
        }
        assert_eq!(self.cached.record, record);
        assert_eq!(Record::stored_bytes(&self.bytes[kept..]), self.bytes.len());
        self.bytes.len() - kept
    }
}

/// Returns the committed state after an atomic command.
fn decide(read: &SiblingSet, round: u64, now_ms: u64, command: &KeyCommand) -> SiblingSet {
    let params = RoundParams {
        incarnation: 0,
        keeps_siblings: false,
        now_ms,
        window_ms: 10_000,
        allows_timeline: true,
        large_bytes: Some(0),
    };
    let ballot = Ballot { version: 1, round, proposer: 1 };
    let mut draft = Draft::new(ballot, std::slice::from_ref(read), IndexCache::default(), params);
    draft.update(|key| key.apply(command));
    draft.propose().committed()
}

fn run_plain(replicas: &mut Replicas, node: usize, now: u64, commands: &[KeyCommand]) {
    let read = replicas.sets[node].clone();
    let mut key = RedisKey::from_set(&read, now);
    commands.iter().for_each(|command| _ = key.apply(command));
    key.into_change(&read).into_iter().for_each(|change| replicas.write(node, now, change));
}

fn any_large() -> impl Strategy<Value = SiblingSet> {
    prop_oneof![any_registered(), any_redis_set()].prop_map(|set| set.marked_large(true))
}

proptest! {
    #[test]
    fn patch_leads_from_any_record_to_any_other(old in any_large(), new in any_large()) {
        let patch = old.patch_to(&new, usize::MAX).unwrap();
        prop_assert_eq!(old.digest() == new.digest(), old == new);
        let patched = old.patched(&patch).unwrap();
        prop_assert_eq!((&patched, patched.digest()), (&new, new.digest()));
        prop_assert_eq!(SiblingSet::decode(&new.encode()), Ok(new));
    }

    #[test]
    fn damaged_or_misapplied_catch_up_yields_no_other_record(
        [base, other, set] in [any_large(), any_large(), any_large()],
        (at, byte) in any::<(usize, u8)>(),
    ) {
        let Some(message) = catch_up::encode(&base, &set) else { return Ok(()) };
        prop_assert!(catch_up::apply(other, &message).ok().is_none_or(|found| found == set));
        let mut damaged = message.to_vec();
        damaged[at % message.len()] = byte;
        prop_assert!(catch_up::apply(base, &damaged).ok().is_none_or(|found| found == set));
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn random_histories_reload_and_catch_up_exactly() {
    let (mut caught_up, mut lists) = (0, 0);
    for seed in 0..60 {
        let (mut random, mut replicas, mut now) = (CommandGenerator(seed), Replicas::new(), T);
        // An atomic actor is succeeded by the next tag.
        (0..3).for_each(|node| replicas.restart(node, (node as u64 + 1) << 40));
        replicas.sets.fill(SiblingSet::new().marked_large(true));
        let mut stores = [(); 3].map(|()| StoredKey::new(SiblingSet::new()));
        for round in 1..150 {
            let [node, peer] = [(); 2].map(|()| random.below(3) as usize);
            now += if random.one_in(20) { 1_500 } else { random.below(4) };
            let command = random.command(seed % 5);
            // One proposer, since rivals may give the same dots to different writes.
            if node == 0 && random.one_in(2) {
                let decided = decide(&replicas.sets[0], round, now, &command);
                replicas.sets[0].merge_in(&if random.one_in(2) {
                    decided.into_open()
                } else {
                    decided
                });
            } else {
                run_plain(&mut replicas, node, now, &[command]);
            }
            replicas.deliver(random.below(99) as usize);
            let sent = replicas.sets[node].clone();
            stores[node].store(sent.clone());
            let reloaded = StoredKey::load(stores[node].bytes.clone().into());
            assert_eq!(reloaded.cached.record.set, sent, "seed {seed}");
            assert_eq!(SiblingSet::decode(&sent.encode()).as_ref(), Ok(&sent));
            lists +=
                sent.siblings().values().filter_map(|one| one.payload.positioned_items()).count();
            if let Some(base) = stores[node].cached.version(&stores[peer].cached.offer(64))
                && let Some(message) = catch_up::encode(&base, &sent)
            {
                let base =
                    stores[peer].cached.version(catch_up::base(&message).as_slice()).unwrap();
                assert_eq!(catch_up::apply(base, &message).as_ref(), Ok(&sent), "seed {seed}");
                caught_up += 1;
            }
            if random.one_in(2) {
                replicas.sets[peer].merge_in(&sent);
                stores[peer].store(replicas.sets[peer].clone());
                stores[peer].cached.remember(&sent);
            } else if random.one_in(30) {
                stores[node] = reloaded;
            }
        }
    }
    assert!(caught_up > 6_000 && lists > 1_000, "{caught_up} catch-ups, {lists} lists");
}

#[test]
fn push_and_its_proposal_store_little_and_a_delete_frees_the_space() {
    let push =
        |count| KeyOp::List(ListOp::Push(ListEnd::Head, vec!["item".into(); count]).into()).into();
    let mut key = StoredKey::new(decide(&SiblingSet::new(), 1, T, &push(10_000)));
    let (mut written, base_bytes) = (0, key.bytes.len());
    for round in 2..202 {
        let decided = decide(&key.cached.record.set, round, T, &push(1));
        for step in [decided.clone().into_open(), decided] {
            written += key.store(key.cached.record.set.merge(&step));
            assert!(key.bytes.len() < base_bytes * 4 / 3);
        }
    }
    assert!(written < 200 * 4_096, "{written}");
    key.store(decide(&key.cached.record.set, 999, T, &KeyOp::Delete.into()));
    assert!(key.bytes.len() < 200);
}

#[test]
fn vote_for_a_delete_is_a_small_fragment_even_if_a_rewrite_is_due() {
    let mut replicas = Replicas::new();
    let increment = |number: u64| KeyOp::IncrBy(Some(number.to_string().into()), 1).into();
    run_plain(&mut replicas, 0, T, &Vec::from_iter((0..3_000).map(increment)));
    let mut key = StoredKey::new(replicas.sets[0].clone());
    for round in 1.. {
        key.store(decide(&key.cached.record.set, round, T, &increment(round)));
        if key.cached.is_due_for_rewrite() {
            break;
        }
    }
    for round in [9_998, 9_999] {
        let vote = decide(&key.cached.record.set, round, T, &KeyOp::Delete.into()).into_open();
        let record = Record::from_set(key.cached.record.set.merge(&vote));
        let Some(NextVersion::Append(fragment, next)) = key.cached.next_before_delete(&record)
        else {
            panic!("the collection was rewritten")
        };
        assert!(fragment.len() < 400, "{}", fragment.len());
        key.bytes.extend(fragment);
        assert!(next.record == record && Record::decode(&key.bytes).unwrap() == record);
        key.cached = next;
    }
}

#[test]
fn ttl_of_a_key_with_many_increments_stores_little() {
    let mut replicas = Replicas::new();
    let increment = |number: u64| KeyOp::IncrBy(Some(number.to_string().into()), 1).into();
    run_plain(&mut replicas, 0, T, &Vec::from_iter((0..3_000).map(increment)));
    let mut key = StoredKey::new(replicas.sets[0].clone());
    for step in 0..5 {
        run_plain(
            &mut replicas,
            0,
            T,
            &[increment(step), KeyOp::SetExpiry(Expiry::After(9_000)).into()],
        );
        assert!(key.store(replicas.sets[0].clone().marked_large(true)) < 400);
    }
}

/// Replicas of different versions compare digests, and read each other's patches.
#[test]
fn stored_form_is_frozen() {
    let (mut random, mut replicas, mut all) =
        (CommandGenerator(7), Replicas::new(), Vec::<u8>::new());
    let mut key = StoredKey::new(SiblingSet::new());
    for step in 0..300 {
        replicas.sets[0] = key.cached.record.set.clone();
        run_plain(&mut replicas, 0, T + step, &[random.command(step / 60)]);
        let decided = decide(&replicas.sets[0], step, T + step, &random.command(step / 60));
        for set in [replicas.sets[0].merge(&decided.clone().into_open()), decided] {
            all.extend(catch_up::encode(&key.cached.record.set, &set).unwrap_or_default());
            key.store(set);
        }
        all.extend(&key.bytes);
    }
    assert_eq!(Digest::from_encoded(&all).to_string(), "e68b1f10dd74a8331bbf20d1cd5d201a");
}
