//! The space that increments take.

use super::commands::{Replicas, T, run};
use super::sorted_set::{AddCondition, SortedSetOp};
use super::*;

fn increment(member: u64) -> KeyCommand {
    let (member, condition) = (format!("player:{member}").into(), AddCondition::default());
    KeyOp::SortedSet(SortedSetOp::IncrBy { member, by: score(1), condition }.into()).into()
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn each_counter_keeps_one_run_beyond_the_lanes_of_an_actor() {
    let counter = |number: u32| Counter {
        field: Some(number.to_string().into()),
        is_score: true,
        down: false,
        folded: None,
    };
    let (all, dots) = (Vec::from_iter((0..70_000).map(|n| (counter(n), 1))), DotAllocator::new(7));
    let write = |record, covers: &Context, counters| {
        dots.write_exact(record, (covers, &[]), [], counters).unwrap().record
    };
    let record = write(None, &Context::new(), &all[..]);
    let record = write(Some(record), &Context::new(), &all[65_000..]);
    assert_eq!(record.set.increments().runs().len(), 70_000);
    // This boot goes on counting on all those lanes, so it must not forget any.
    let deleted = write(Some(record.clone()), record.set.context(), &[]);
    let last_row = deleted.set.obsolete_rows().last().unwrap();
    assert_ne!(last_row[0].actor.tag, dots.tag());
    assert_eq!(dots.prune_rows(deleted, &last_row), None);
}

#[test]
fn size_includes_the_increments() {
    let mut replicas = Replicas::new();
    for node in 0..3 {
        run(&mut replicas, node, T, &Vec::from_iter((0..500).map(increment)));
    }
    let set = replicas.converge();
    let size = RedisKey::from_set(&set, T).apply(&KeyOp::GetSize.into()).output;
    let stored = set.encode().len() as u64;
    assert!(
        matches!(size, Output::SizeBytes(size) if size.abs_diff(stored) < stored / 8),
        "{size:?}, {stored}"
    );
}

#[test]
fn sorted_set_that_increments_have_filled_can_be_copied() {
    let limits = KeyLimits { collection_max_bytes: 10_000, ..KeyLimits::default() };
    let mut full = RedisKey::from_set(&SiblingSet::new(), T).with_limits(limits);
    let mut copy = full.clone();
    assert!((0..1_000).any(|member| !full.apply(&increment(member)).is_applied()));
    let members = full.scores().map(|(score, name)| (name.clone(), score)).collect();
    let add =
        SortedSetOp::Add { members, condition: AddCondition::default(), counts_updates: false };
    assert!(copy.apply(&KeyOp::SortedSet(add.into()).into()).is_applied());
}
