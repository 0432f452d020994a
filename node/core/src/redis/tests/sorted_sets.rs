//! Tests that ranges of a sorted set are right.

use std::ops::Bound;

use super::IndexRange;
use super::commands::command;
use super::sorted_set::{MemberFilter, Selection, SortedSetOp};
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

proptest! {
    #![proptest_config(ProptestConfig { cases: 5_000, ..ProptestConfig::default() })]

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
