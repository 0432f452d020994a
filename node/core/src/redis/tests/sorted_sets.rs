//! Tests that ranges of a sorted set are right, on the whole key and on an excerpt.

use std::ops::Bound;

use super::IndexRange;
use super::commands::command;
use super::excerpts::{excerpt_for, run};
use super::sorted_set::{AddCondition, MemberFilter, Selection, SortedSetOp};
use super::*;

const MEMBERS: u64 = 60;

fn scored(member: u64, number: i32, timestamp: u64) -> Sibling {
    let payload = Payload::Scored { name: name(member), score: score(number).encode() };
    Sibling { payload, ..Sibling::tombstone(Timestamp::from_millis(timestamp)) }
}

fn sorted_set_command(op: SortedSetOp) -> KeyCommand {
    command(KeyOp::SortedSet(op.into()), Condition::Always)
}

/// Generates sorted sets in which concurrent writes have left several entries of a member, and
/// increments move members far from their written score. Some are mixed with other entries.
fn any_sorted_set() -> impl Strategy<Value = SiblingSet> {
    let entries = prop::collection::vec((0..MEMBERS, -20..20, 0..5_000_u64), 0..150);
    let increments = prop::collection::vec((0..MEMBERS + 5, any::<bool>(), 1..40_u64), 0..14);
    let other = prop::option::weighted(0.1, any_redis_set());
    (entries, increments, other).prop_map(|(entries, increments, other)| {
        let siblings = entries.into_iter().map(|(member, number, at)| scored(member, number, at));
        let increments = increments.into_iter().map(|(member, down, amount)| {
            (Counter { field: Some(name(member)), is_score: true, down, folded: None }, amount)
        });
        let increments = Vec::from_iter(BTreeMap::from_iter(increments));
        let write =
            DotAllocator::new(1).write_exact(None, (&Context::new(), &[]), siblings, &increments);
        write.unwrap().record.set.merge(&other.unwrap_or_default())
    })
}

fn any_selection() -> impl Strategy<Value = Selection> {
    let scores = (-25..25, 0..6).prop_map(|(min, width)| {
        MemberFilter::Scores(Bound::Included(score(min)), Bound::Excluded(score(min + width)))
    });
    let names = (0..MEMBERS)
        .prop_map(|max| MemberFilter::Names(Bound::Unbounded, Bound::Included(name(max))));
    let ranks = (-6..6_i64, -6..6_i64).prop_map(|(start, stop)| IndexRange { start, stop });
    let filter = prop_oneof![4 => Just(MemberFilter::All), 1 => scores, 1 => names];
    (filter, any::<bool>(), prop_oneof![4 => ranks, 1 => Just(IndexRange::ALL)])
        .prop_map(|(filter, descending, ranks)| Selection { filter, descending, ranks })
}

fn any_command() -> impl Strategy<Value = KeyCommand> {
    (0..12, 0..MEMBERS, -30..30, any_selection()).prop_map(|(kind, member, number, selection)| {
        let (member, condition) = (name(member), AddCondition::default());
        sorted_set_command(match kind {
            0 => SortedSetOp::Add {
                members: vec![(member, score(number))],
                condition,
                counts_updates: true,
            },
            1 => SortedSetOp::IncrBy { member, by: score(number), condition },
            2 => SortedSetOp::Count(selection.filter),
            3 => SortedSetOp::Remove(selection),
            4 => {
                let op = KeyOp::RemoveElements(RedisType::SortedSet, vec![member]);
                return command(op, Condition::Always);
            }
            _ => SortedSetOp::Range(selection),
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, ..ProptestConfig::default() })]

    #[test]
    fn sorted_set_commands_on_an_excerpt_match_the_full_set(set in any_sorted_set(), commands in prop::collection::vec(any_command(), 1..4), now_ms in 0..6_000u64) {
        prop_assert_eq!(run(&excerpt_for(&set, &commands, now_ms), &commands, now_ms), run(&set, &commands, now_ms));
    }

    #[test]
    fn sorted_set_range_is_a_slice_of_the_sorted_members(set in any_sorted_set(), selection in any_selection()) {
        let key = RedisKey::from_set(&set, 0);
        prop_assume!(key.kind() == Some(RedisType::SortedSet));
        let mut all = Vec::from_iter(key.scores().filter(|(score, name)| selection.filter.matches(*score, name)));
        all.sort();
        if selection.descending {
            all.reverse();
        }
        let expected = all[selection.ranks.within(all.len())].iter();
        let expected = Vec::from_iter(expected.map(|(score, name)| ((*name).clone(), *score)));
        prop_assert_eq!(key.clone().apply(&sorted_set_command(SortedSetOp::Range(selection))).output, Output::Scored(expected));
    }
}

#[test]
fn sorted_set_top_ten_decodes_few_members() {
    let members = (0..10_000).map(|member| scored(member, (member * 7_919 % 10_000) as i32, 1));
    let write = DotAllocator::new(1).write_exact(None, (&Context::new(), &[]), members, &[]);
    let set = write.unwrap().record.set;
    let top = Selection::ranked(IndexRange { start: 0, stop: 9 }, true);
    let read = [sorted_set_command(SortedSetOp::Range(top))];
    let excerpt = excerpt_for(&set, &read, 0);
    assert!(excerpt.siblings().len() < 50, "{}", excerpt.siblings().len());
    let Output::Scored(top) = run(&excerpt, &read, 0).0.remove(0).output else { panic!() };
    assert!(top.into_iter().map(|(_, score)| score).eq((9_990..10_000).rev().map(score)));
}
