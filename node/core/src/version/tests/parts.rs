//! Increments, fields and members: how they merge, what they take, and what each command does with them.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::keyed::{Copies, T, any_step, run, step};
use super::*;

/// What is known and what is held, dot by dot.
fn dots(set: &SiblingSet) -> (BTreeSet<Dot>, BTreeSet<Dot>) {
    let vector =
        set.context().vector().flat_map(|(actor, last)| (1..=last).map(move |c| actor.dot(c)));
    let held = set
        .counts()
        .runs()
        .flat_map(|run| (run.first.count..=run.last).map(move |c| run.first.actor.dot(c)));
    (
        vector.chain(set.context().cloud()).collect(),
        held.chain(set.siblings().keys().copied()).collect(),
    )
}

proptest! {
    #[test]
    fn merge_laws_hold(a in any_parts(), b in any_parts(), c in any_parts()) {
        let ab = a.merge(&b);
        prop_assert_eq!(&ab, &b.merge(&a));
        prop_assert_eq!(&a.merge(&a), &a);
        prop_assert_eq!(&ab.merge(&b), &ab);
        prop_assert_eq!(ab.merge(&c), a.merge(&b.merge(&c)));
        let mut merged = a.clone();
        prop_assert_eq!(merged.merge_in(&b), merged != a);
    }

    #[test]
    fn runs_merge_as_their_dots_do(a in any_parts(), b in any_parts()) {
        let ((known, held), (known_b, held_b)) = (dots(&a), dots(&b));
        let stays = |dot: &&Dot| {
            (held.contains(dot) || !known.contains(dot)) && (held_b.contains(dot) || !known_b.contains(dot))
        };
        let all = held.union(&held_b).filter(stays).copied().collect();
        let merged = a.merge(&b);
        prop_assert_eq!(dots(&merged), (known.union(&known_b).copied().collect(), all));
        for run in merged.counts().runs() {
            for count in run.first.count..=run.last {
                prop_assert_eq!(&part_of(run.first.actor.dot(count)), &Err(run.of.clone()));
            }
        }
    }

    #[test]
    fn shapes_merge_as_their_sets_do_and_find_their_values_again(a in any_parts(), b in any_parts(), now in 0..9_000_u64) {
        let (mut shape, both) = (a.shape(), a.merge(&b));
        shape.merge_in(&b.shape());
        prop_assert_eq!(&shape, &both.shape());
        prop_assert_eq!(Shape::decode(&shape.encode()), Ok(shape.clone()));
        prop_assert_eq!(shape.kind(now), Key::of(&both, now).kind());
        prop_assert_eq!(shape.latest_view(now).groups.is_empty(), both.shows_nothing(now));
        prop_assert_eq!(both.latest(now).is_none(), both.shows_nothing(now));
        prop_assert_eq!(shape.filled(&[a, b]), Some(both));
    }

    #[test]
    fn every_set_is_read_as_one_type_and_what_is_written_then_is_read_again(set in any_parts(), now in 0..9_000_u64) {
        let key = Key::of(&set, now);
        let (what, shown) = match key.kind() {
            Some(Kind::Set) => (What::Members(vec!["new".into()]), "new"),
            _ => (What::Fields(vec![("new".into(), "1".into())]), "new"),
        };
        let mut changed = key.clone();
        let told = changed.take(&step(what, Only::Always));
        prop_assert_eq!(told.wrong.is_some(), key.kind() == Some(Kind::Text));
        let Some(Change { covers, leaves, above, timing, .. }) = changed.clone().change(&set) else { return Ok(()) };
        let siblings = leaves.into_iter().map(|leaf| leaf.sibling(above.next()));
        let minted = Minter::new(7).mint_exactly(Some(Record::merged(set)), (&covers, &[]), siblings, &[]);
        let after = Key::of(&minted.unwrap().timed(timing, above.next()).record.set, now);
        let names = |key: &Key| key.parts().map(|(name, value)| (name.clone(), value)).collect::<Vec<_>>();
        prop_assert!(names(&after).iter().any(|(name, _)| name == shown));
        prop_assert_eq!(names(&after), names(&changed));
    }
}

fn any_part_step() -> impl Strategy<Value = Step> {
    let name = || prop::sample::select(vec!["f", "g", "h"]).prop_map(Bytes::from);
    let text = || {
        prop::sample::select(vec!["5", "abc", "2.5", "9223372036854775807"]).prop_map(Bytes::from)
    };
    let names = || prop::collection::vec(name(), 1..4);
    let by = prop_oneof![Just(0), -3..4_i64, Just(i64::MAX), Just(i64::MIN)];
    let what = prop_oneof![
        4 => (prop::option::of(name()), by).prop_map(|(field, by)| What::Add(field, by)),
        1 => (prop::option::of(name()), text()).prop_map(|(field, by)| What::AddFraction(field, by)),
        3 => prop::collection::vec((name(), text()), 1..3).prop_map(What::Fields),
        1 => (name(), text()).prop_map(|(name, value)| What::NewField(name, value)),
        3 => names().prop_map(What::Members),
        2 => (any::<bool>(), names()).prop_map(|(hash, names)| What::Remove(if hash { Kind::Hash } else { Kind::Set }, names)),
        1 => (0..3_u64, any::<u64>()).prop_map(|(count, seed)| What::Pop(count, seed)),
        1 => (any::<bool>(), prop::option::of(names())).prop_map(|(hash, names)| What::Parts(if hash { Kind::Hash } else { Kind::Set }, names)),
        1 => text().prop_map(|text| What::Set(text, Until::Ever)),
    ];
    let old = (any_step(), any::<bool>()).prop_map(|(old, shows)| Step { shows, ..old });
    prop_oneof![3 => what.prop_map(|what| step(what, Only::Always)), 1 => old]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]
    #[test]
    fn one_after_another_they_answer_as_a_single_copy_does(
        commands in prop::collection::vec(
            (0_usize..3, prop::collection::vec(any_part_step(), 1..4), 0_u64..9, any::<usize>(), 0..20_u64), 1..25)
    ) {
        let (mut copies, mut now) = (Copies::new(), T);
        copies.ahead_ms = [0; 3];
        let mut single = Key::of(&SiblingSet::new(), now);
        for (number, (at, steps, passes, late, dice)) in commands.into_iter().enumerate() {
            now += passes;
            single = single.later(now);
            let expected: Vec<Told> = steps.iter().map(|step| single.take(step)).collect();
            prop_assert_eq!(run(&mut copies, at, now, &steps), expected, "{:?}", steps);
            copies.deliver(late);
            if dice == 0 {
                copies.restart(at, 100 + number as u64);
            }
        }
        let (end, single) = (Key::of(&copies.settled(), now), single.later(now));
        prop_assert!(end.parts().eq(single.parts()));
        prop_assert_eq!((end.kind(), end.value(), end.ends_ms()), (single.kind(), single.value(), single.ends_ms()));
    }
}

fn add(by: i64) -> Step {
    step(What::Add(None, by), Only::Always)
}

#[test]
fn a_counter_takes_tens_of_bytes_for_each_of_its_nodes() {
    let mut copies = Copies::new();
    for turn in 0..300 {
        run(&mut copies, turn % 3, T, &[add(10_000)]);
        copies.deliver(turn);
    }
    let all = copies.settled();
    assert_eq!(Key::of(&all, T).value(), Some("3000000".into()));
    let bytes = Record::merged(all).encode().len();
    assert!(bytes <= 90, "{bytes} bytes");
}

#[test]
fn a_number_that_was_made_and_brought_back_to_nought_is_there() {
    for field in [None, Some(Bytes::from("f"))] {
        let mut copies = Copies::new();
        let steps = [1, -1].map(|by| step(What::Add(field.clone(), by), Only::Always));
        run(&mut copies, 0, T, &steps);
        let key = Key::of(&copies.settled(), T);
        let shown = key.value().or_else(|| key.parts().next().map(|(_, value)| value));
        assert_eq!(shown, Some("0".into()));
    }
}

#[test]
fn a_number_that_is_taken_out_is_taken_exactly() {
    let mut copies = Copies::new();
    run(&mut copies, 0, T, &[add(5)]);
    let read = copies.read(1);
    let mut taker = Key::of(&read, T);
    let told = taker.take(&step(What::Set("0".into(), Until::Ever), Only::Always));
    assert_eq!(told.value, Some("5".into()));
    assert_eq!(run(&mut copies, 0, T, &[add(1)])[0].value, Some("6".into()));
    copies.write(1, T, taker.change(&read).unwrap());
    assert_eq!(Key::of(&copies.settled(), T).value(), Some("1".into()));
}

#[test]
fn what_was_added_beside_a_delete_stays_and_what_was_read_goes() {
    let (old, new) = (Bytes::from("old"), Bytes::from("new"));
    let put = |name: &Bytes, hash: bool| match hash {
        true => What::Fields(vec![(name.clone(), "1".into())]),
        false => What::Members(vec![name.clone()]),
    };
    for hash in [true, false] {
        let kind = if hash { Kind::Hash } else { Kind::Set };
        for remove in
            [What::Delete, What::Live(Until::Time(T)), What::Remove(kind, vec![old.clone()])]
        {
            let mut copies = Copies::new();
            run(&mut copies, 0, T, &[step(put(&old, hash), Only::Always)]);
            let read = copies.read(1);
            let mut remover = Key::of(&read, T);
            assert!(remover.take(&Step { shows: false, ..step(remove, Only::Present) }).done);
            run(&mut copies, 0, T, &[step(put(&new, hash), Only::Always)]);
            copies.write(1, T, remover.change(&read).unwrap());
            let end = Key::of(&copies.settled(), T);
            assert_eq!(end.parts().map(|(name, _)| name).collect::<Vec<_>>(), [&new]);
        }
    }
}

#[test]
fn a_hash_has_a_bound_for_clients_and_none_for_merges() {
    let value = Bytes::from(vec![b'v'; 600_000]);
    let put =
        |name: &'static str| step(What::Fields(vec![(name.into(), value.clone())]), Only::Always);
    let mut key = Key::of(&SiblingSet::new(), T);
    assert!(key.take(&put("a")).done);
    assert!(key.take(&put("a")).done, "it takes the place of the first");
    assert_eq!(key.take(&put("b")).wrong, Some(Wrong::Size));
    let mut copies = Copies::new();
    let empty = copies.read(0);
    for (at, name) in [(0, "a"), (1, "b")] {
        let mut key = Key::of(&empty, T);
        key.take(&put(name));
        copies.write(at, T, key.change(&empty).unwrap());
    }
    let all = copies.settled();
    let mut key = Key::of(&all, T);
    assert_eq!(key.parts().count(), 2);
    assert_eq!(key.take(&put("c")).wrong, Some(Wrong::Size));
    assert!(key.take(&step(What::Remove(Kind::Hash, vec!["a".into()]), Only::Always)).done);
}

#[test]
fn a_hash_is_one_value_and_is_made_of_it_again() {
    let all = |names: &[&'static [u8]]| -> Vec<(Bytes, Bytes)> {
        names.iter().map(|name| (Bytes::from_static(name), Bytes::from_static(b"5\xff"))).collect()
    };
    for (what, shown) in [
        (What::Fields(vec![("f".into(), "5".into())]), r#"{"type":"hash","value":{"f":"5"}}"#),
        (What::Members(vec!["a".into()]), r#"{"type":"set","value":["a"]}"#),
        (What::Fields(all(&[b"f"])), r#"{"type":"hash","value":{"f":{"base64":"Nf8="}}}"#),
        (
            What::Fields(all(&[b"\xff"])),
            r#"{"type":"hash","value":[[{"base64":"/w=="},{"base64":"Nf8="}]]}"#,
        ),
    ] {
        let mut copies = Copies::new();
        run(&mut copies, 0, T, &[step(what, Only::Always)]);
        let set = copies.settled();
        let group = set.latest(T).unwrap();
        assert_eq!(group.sibling.payload.content_type(), Some(collection::MEDIA_TYPE));
        let value = group.sibling.payload.value().unwrap();
        assert_eq!(value, shown);
        let leaves = collection::read(value, Some(T + 9)).unwrap();
        let siblings = leaves.into_iter().map(|leaf| leaf.sibling(Stamp::from_millis(T)));
        let again =
            Minter::new(1).mint_exactly(None, (&Context::new(), &[]), siblings, &[]).unwrap();
        let (one, other) = (Key::of(&set, T), Key::of(&again.record.set, T));
        assert!(one.parts().eq(other.parts()) && one.kind() == other.kind());
        assert_eq!(other.ends_ms(), Some(T + 9));
    }
    assert!(collection::read(b"{}", None).is_err() && collection::read(b"[]", None).is_err());
}
