//! Tests the laws of contexts and merging: exhaustively for a few dots, and randomly for more.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

/// Four dots of two actors: enough for gaps, and for every case of the merge.
fn four_dots() -> [Dot; 4] {
    [actor(0).dot(1), actor(0).dot(2), actor(0).dot(3), actor(1).dot(2)]
}

fn context_of(bits: usize) -> Context {
    let dots = four_dots();
    (0..4).filter(|i| bits >> i & 1 == 1).map(|i| dots[i]).collect()
}

/// All 81 sibling sets over four dots, each of which is unknown, superseded or present.
fn every_small_set() -> Vec<SiblingSet> {
    let mut sets = Vec::new();
    for context in 0..16usize {
        for stored in (0..16).filter(|stored| stored & !context == 0) {
            let siblings = context_of(stored);
            let dots = four_dots().into_iter().filter(|dot| siblings.covers(dot));
            let siblings = dots.map(|dot| (dot, sibling_of(dot))).collect();
            sets.push(SiblingSet::from_parts(context_of(context), siblings).unwrap());
        }
    }
    sets
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn merge_laws_hold_for_every_three_small_sets() {
    let sets = every_small_set();
    assert_eq!(sets.len(), 81);
    for a in &sets {
        assert_eq!(a.merge(a), *a, "idempotent");
        for b in &sets {
            let ab = a.merge(b);
            assert_eq!(ab, b.merge(a), "commutative");
            assert_eq!(ab.merge(a), ab, "inflationary");
            assert!(ab.context().includes(a.context()) && ab.context().includes(b.context()));
            for c in &sets {
                assert_eq!(ab.merge(c), a.merge(&b.merge(c)), "associative");
            }
        }
    }
}

/// Writing in place removes the siblings that the client saw, and adds the new sibling and its dot.
/// That equals merging the delta only if the client's context is also joined into the stored one.
#[test]
fn direct_write_equals_delta_merge_if_contexts_join() {
    let new = actor(3).dot(1);
    let (mut cases, mut differ_without_join) = (0, 0);
    for set in every_small_set() {
        for seen in (0..16).map(context_of) {
            let merged = set.merge(&SiblingSet::delta(seen.clone(), new, sibling_of(new)));
            let mut siblings = set.siblings().clone();
            siblings.retain(|dot| !seen.covers(dot));
            siblings.insert(new, sibling_of(new));
            let mut context = set.context().clone();
            context.insert(new);
            let without_join = SiblingSet::from_parts(context.clone(), siblings.clone());
            context.join(&seen);
            assert_eq!(SiblingSet::from_parts(context, siblings).unwrap(), merged);
            cases += 1;
            differ_without_join += usize::from(without_join.unwrap() != merged);
        }
    }
    assert_eq!((cases, differ_without_join), (1_296, 671));
}

proptest! {
    #[test]
    fn context_behaves_like_a_set_of_dots(
        dots in prop::collection::vec(any_dot(), 0..20),
        others in prop::collection::vec(any_dot(), 0..20),
        shuffled in any::<prop::sample::Index>(),
    ) {
        let oracle: BTreeSet<Dot> = dots.iter().copied().collect();
        let context: Context = dots.iter().copied().collect();
        let mut rotated = dots.clone();
        if !rotated.is_empty() {
            rotated.rotate_left(shuffled.index(dots.len()));
            rotated.reverse();
        }
        prop_assert_eq!(&context, &rotated.into_iter().collect(), "insertion order does not matter");

        let universe = || (0..4).flat_map(|a| (1..=7).map(move |count| actor(a).dot(count)));
        for dot in universe() {
            prop_assert_eq!(context.covers(&dot), oracle.contains(&dot));
        }
        for (actor, highest) in context.rows() {
            let of_actor = oracle.iter().filter(|dot| dot.actor == actor);
            prop_assert_eq!(Some(highest), of_actor.map(|dot| dot.count).max());
        }
        prop_assert_eq!(context.rows().count(), {
            let actors: BTreeSet<Actor> = oracle.iter().map(|dot| dot.actor).collect();
            actors.len()
        });
        for dot in context.cloud() {
            prop_assert!(dot.count > context.contiguous(&dot.actor) + 1, "canonical");
        }

        let other: Context = others.iter().copied().collect();
        let other_oracle: BTreeSet<Dot> = others.into_iter().collect();
        prop_assert_eq!(context.includes(&other), oracle.is_superset(&other_oracle));
        let mut joined = context;
        joined.join(&other);
        prop_assert_eq!(joined, oracle.union(&other_oracle).copied().collect::<Context>());
    }

    #[test]
    fn merge_laws_hold(a in any_set(), b in any_set(), c in any_set()) {
        let ab = a.merge(&b);
        prop_assert_eq!(&ab, &b.merge(&a));
        prop_assert_eq!(&a.merge(&a), &a);
        prop_assert_eq!(&ab.merge(&b), &ab);
        prop_assert_eq!(ab.merge(&c), a.merge(&b.merge(&c)));
    }

    #[test]
    fn merge_in_reports_whether_it_changed_anything(a in any_set(), b in any_set()) {
        let mut merged = a.clone();
        let changed = merged.merge_in(&b);
        prop_assert_eq!(changed, merged != a);
        prop_assert!(!merged.merge_in(&b));
    }
}

#[test]
fn set_rejects_a_sibling_outside_its_context() {
    let dot = actor(0).dot(2);
    let siblings = BTreeMap::from([(dot, sibling_of(dot))]);
    let context = Context::from_iter([actor(0).dot(1)]);
    assert_eq!(SiblingSet::from_parts(context, siblings.into_iter().collect()), None);
}

#[test]
#[should_panic(expected = "a merge misreports its effect")]
fn invariants_catch_a_sibling_that_its_context_lacks() {
    let mut set = every_small_set().pop().unwrap();
    set.context = context_of(0);
    set.merge_in(&set.clone());
}
