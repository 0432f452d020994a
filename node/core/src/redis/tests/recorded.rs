//! Runs random commands on replicas that seldom hear of each other, with expiries and changes of
//! type. Each replica keeps its index throughout.

use xxhash_rust::xxh3::Xxh3;

use super::commands::{Replicas, T};
use super::list::{ListEnd, ListOp};
use super::random_commands::CommandGenerator;
use super::*;

/// The digest of all replies and records, recorded from an implementation without trees or indexes.
/// Nodes of different versions serve the same keys, so neither may change by accident.
const RECORDED: u64 = 16_816_219_041_717_080_997;

fn run(
    mut key: RedisKey,
    read: &SiblingSet,
    commands: &[KeyCommand],
) -> (Vec<OpResult>, Option<KeyChange>) {
    (commands.iter().map(|command| key.apply(command)).collect(), key.into_change(read))
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn kept_indexes_give_the_recorded_replies_and_records() {
    let mut digest = Xxh3::new();
    for seed in 0..500 {
        let (mut random, mut replicas, mut now) = (CommandGenerator(seed), Replicas::new(), T);
        let mut indexes = <[IndexCache; 3]>::default();
        for _ in 0..120 {
            let (node, is_atomic) = (random.below(3) as usize, random.one_in(4));
            now += if random.one_in(20) { 1_500 } else { random.below(4) };
            let read =
                if random.one_in(4) { replicas.read(node) } else { replicas.sets[node].clone() };
            let commands = Vec::from_iter((0..=random.below(4)).map(|_| random.command(seed % 5)));
            let kept = RedisKey::with_index(&read, now, std::mem::take(&mut indexes[node]));
            indexes[node] = kept.index();
            let fresh = RedisKey::from_set(&read, now);
            assert!(
                kept.elements().eq(fresh.elements()) && kept.bytes() == fresh.bytes(),
                "{seed}"
            );
            let [kept, fresh] = [kept, fresh]
                .map(|key| run(if is_atomic { key.atomic() } else { key }, &read, &commands));
            assert_eq!(kept, fresh, "seed {seed}");
            for OpResult { kind, previous, expires_ms, length, output, .. } in kept.0 {
                digest.update(
                    format!("{:?}", (kind, previous, expires_ms, length, output)).as_bytes(),
                );
            }
            kept.1.into_iter().for_each(|change| replicas.write(node, now, change));
            (0..random.below(2)).for_each(|_| replicas.deliver(random.below(99) as usize));
            replicas.sets.iter().for_each(|set| digest.update(&set.encode()));
        }
    }
    assert_eq!(digest.digest(), RECORDED);
}

#[test]
fn repeated_inserts_at_one_place_keep_their_order() {
    let mut key = RedisKey::from_set(&SiblingSet::new(), T);
    let item = |number: u64| Bytes::from(number.to_string());
    key.apply(&KeyOp::List(ListOp::Push(ListEnd::Tail, vec![item(0), item(99)]).into()).into());
    for number in 1..99 {
        let insert = ListOp::Insert { item: item(number), pivot: item(99), side: ListEnd::Head };
        key.apply(&KeyOp::List(insert.into()).into());
    }
    assert!(key.items().cloned().eq((0..100).map(item)));
}
