//! Tests increments, fields and members: their merge, their size, and the commands on them.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::commands::{Replicas, T, any_command, command, run};
use super::*;

/// Returns the dots in the causal context, and the dots of the siblings and increments.
fn dots(set: &SiblingSet) -> (BTreeSet<Dot>, BTreeSet<Dot>) {
    let vector =
        set.context().vector().flat_map(|(actor, last)| (1..=last).map(move |c| actor.dot(c)));
    let stored = set
        .increments()
        .runs()
        .flat_map(|run| (run.first.count..=run.last).map(move |c| run.first.actor.dot(c)));
    (
        vector.chain(set.context().cloud()).collect(),
        stored.chain(set.siblings().keys().copied()).collect(),
    )
}

proptest! {
    #[test]
    fn merge_laws_hold(a in any_redis_set(), b in any_redis_set(), c in any_redis_set()) {
        let ab = a.merge(&b);
        prop_assert_eq!(&ab, &b.merge(&a));
        prop_assert_eq!(&a.merge(&a), &a);
        prop_assert_eq!(&ab.merge(&b), &ab);
        prop_assert_eq!(ab.merge(&c), a.merge(&b.merge(&c)));
        let mut merged = a.clone();
        prop_assert_eq!(merged.merge_in(&b), merged != a);
    }

    #[test]
    fn runs_merge_as_their_dots_do(a in any_redis_set(), b in any_redis_set()) {
        let ((known, stored), (known_b, stored_b)) = (dots(&a), dots(&b));
        let stays = |dot: &&Dot| {
            (stored.contains(dot) || !known.contains(dot)) && (stored_b.contains(dot) || !known_b.contains(dot))
        };
        let all = stored.union(&stored_b).filter(stays).copied().collect();
        let merged = a.merge(&b);
        prop_assert_eq!(dots(&merged), (known.union(&known_b).copied().collect(), all));
        for run in merged.increments().runs() {
            for count in run.first.count..=run.last {
                prop_assert_eq!(&redis_entry_of(run.first.actor.dot(count)), &Err(run.counter.clone()));
            }
        }
    }

    #[test]
    fn shapes_merge_like_sets_and_can_be_refilled(a in any_redis_set(), b in any_redis_set(), now in 0..9_000_u64) {
        let (mut shape, both) = (a.shape(), a.merge(&b));
        shape.merge_in(&b.shape());
        prop_assert_eq!(&shape, &both.shape());
        prop_assert_eq!(Shape::decode(&shape.encode()), Ok(shape.clone()));
        prop_assert_eq!(shape.kind(now), RedisKey::from_set(&both, now).kind());
        prop_assert_eq!(shape.latest_view(now).groups.is_empty(), both.is_invisible(now));
        prop_assert_eq!(both.latest(now).is_none(), both.is_invisible(now));
        prop_assert_eq!(shape.with_values(&[a, b]), Some(both));
    }

    #[test]
    fn any_set_resolves_to_one_type_and_accepts_writes(set in any_redis_set(), now in 0..9_000_u64) {
        let key = RedisKey::from_set(&set, now);
        let (op, expected) = match key.kind() {
            Some(RedisType::Set) => (KeyOp::AddMembers(vec!["new".into()]), "new"),
            Some(RedisType::SortedSet) => {
                let (members, condition) = (vec![("new".into(), score(1))], Default::default());
                (KeyOp::SortedSet(sorted_set::SortedSetOp::Add { members, condition, counts_updates: false }.into()), "new")
            }
            _ => (KeyOp::SetFields(vec![("new".into(), "1".into())]), "new"),
        };
        let mut changed = key.clone();
        let result = changed.apply(&command(op, Condition::Always));
        prop_assert_eq!(result.error().is_some(), matches!(key.kind(), Some(RedisType::String | RedisType::List)));
        let Some(KeyChange { covers, entries, timestamp_floor, timing, .. }) = changed.clone().into_change(&set) else { return Ok(()) };
        let siblings = entries.into_iter().map(|entry| entry.into_sibling(timestamp_floor.next()));
        let written = DotAllocator::new(7).write_exact(Some(Record::from_set(set)), (&covers, &[]), siblings, &[]);
        let after = RedisKey::from_set(&written.unwrap().with_timeline(timing, timestamp_floor.next()).record.set, now);
        let names = |key: &RedisKey| key.elements().map(|(name, value)| (name.clone(), value)).collect::<Vec<_>>();
        prop_assert!(names(&after).iter().any(|(name, _)| name == expected));
        prop_assert_eq!(names(&after), names(&changed));
    }
}

fn any_element_command() -> impl Strategy<Value = KeyCommand> {
    let name = || prop::sample::select(vec!["f", "g", "h"]).prop_map(Bytes::from);
    let text = || {
        prop::sample::select(vec!["5", "abc", "2.5", "9223372036854775807"]).prop_map(Bytes::from)
    };
    let names = || prop::collection::vec(name(), 1..4);
    let by = prop_oneof![Just(0), -3..4_i64, Just(i64::MAX), Just(i64::MIN)];
    let op = prop_oneof![
        4 => (prop::option::of(name()), by).prop_map(|(field, by)| KeyOp::IncrBy(field, by)),
        1 => (prop::option::of(name()), text()).prop_map(|(field, by)| KeyOp::IncrByFloat(field, by)),
        3 => prop::collection::vec((name(), text()), 1..3).prop_map(KeyOp::SetFields),
        1 => (name(), text()).prop_map(|(name, value)| KeyOp::SetFieldIfAbsent(name, value)),
        3 => names().prop_map(KeyOp::AddMembers),
        2 => (any::<bool>(), names()).prop_map(|(hash, names)| KeyOp::RemoveElements(if hash { RedisType::Hash } else { RedisType::Set }, names)),
        1 => (0..3_u64, any::<u64>()).prop_map(|(count, seed)| KeyOp::Pop(count, seed)),
        1 => (any::<bool>(), prop::option::of(names())).prop_map(|(hash, names)| KeyOp::GetElements(if hash { RedisType::Hash } else { RedisType::Set }, names)),
        1 => text().prop_map(|text| KeyOp::Set(text, Expiry::Never)),
    ];
    let old = (any_command(), any::<bool>())
        .prop_map(|(old, return_value)| KeyCommand { return_value, ..old });
    prop_oneof![3 => op.prop_map(|op| command(op, Condition::Always)), 1 => old]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]
    #[test]
    #[ignore = "takes long: tests/run slow"]
    fn sequential_commands_behave_like_a_single_replica(
        requests in prop::collection::vec(
            (0_usize..3, prop::collection::vec(any_element_command(), 1..4), 0_u64..9, any::<usize>(), 0..20_u64), 1..25)
    ) {
        let (mut replicas, mut now) = (Replicas::new(), T);
        replicas.ahead_ms = [0; 3];
        let mut single = RedisKey::from_set(&SiblingSet::new(), now);
        for (number, (at, commands, elapsed_ms, delivery, roll)) in requests.into_iter().enumerate() {
            now += elapsed_ms;
            single = single.advance_to(now);
            let expected: Vec<OpResult> = commands.iter().map(|command| single.apply(command)).collect();
            prop_assert_eq!(run(&mut replicas, at, now, &commands), expected, "{:?}", commands);
            replicas.deliver(delivery);
            if roll == 0 {
                replicas.restart(at, 100 + number as u64);
            }
        }
        let (end, single) = (RedisKey::from_set(&replicas.converge(), now), single.advance_to(now));
        prop_assert!(end.elements().eq(single.elements()));
        prop_assert_eq!((end.kind(), end.value(), end.expires_ms()), (single.kind(), single.value(), single.expires_ms()));
    }
}

fn add(by: i64) -> KeyCommand {
    command(KeyOp::IncrBy(None, by), Condition::Always)
}

#[test]
fn counter_takes_tens_of_bytes_per_node() {
    let mut replicas = Replicas::new();
    for turn in 0..300 {
        run(&mut replicas, turn % 3, T, &[add(10_000)]);
        replicas.deliver(turn);
    }
    let all = replicas.converge();
    assert_eq!(RedisKey::from_set(&all, T).value(), Some("3000000".into()));
    let bytes = Record::from_set(all).encode().len();
    assert!(bytes <= 90, "{bytes} bytes");
}

#[test]
fn counter_that_returns_to_zero_still_exists() {
    for field in [None, Some(Bytes::from("f"))] {
        let mut replicas = Replicas::new();
        let commands =
            [1, -1].map(|by| command(KeyOp::IncrBy(field.clone(), by), Condition::Always));
        run(&mut replicas, 0, T, &commands);
        let key = RedisKey::from_set(&replicas.converge(), T);
        let number = key.value().or_else(|| key.elements().next().map(|(_, value)| value));
        assert_eq!(number, Some("0".into()));
    }
}

#[test]
fn counter_reset_removes_exactly_the_increments_read() {
    let mut replicas = Replicas::new();
    run(&mut replicas, 0, T, &[add(5)]);
    let read = replicas.read(1);
    let mut resetter = RedisKey::from_set(&read, T);
    let result = resetter.apply(&command(KeyOp::Set("0".into(), Expiry::Never), Condition::Always));
    assert_eq!(result.previous, Some("5".into()));
    assert_eq!(run(&mut replicas, 0, T, &[add(1)])[0].output, Output::Integer(6));
    replicas.write(1, T, resetter.into_change(&read).unwrap());
    assert_eq!(RedisKey::from_set(&replicas.converge(), T).value(), Some("1".into()));
}

#[test]
fn delete_keeps_concurrently_added_elements() {
    let (old, new) = (Bytes::from("old"), Bytes::from("new"));
    let put = |name: &Bytes, hash: bool| match hash {
        true => KeyOp::SetFields(vec![(name.clone(), "1".into())]),
        false => KeyOp::AddMembers(vec![name.clone()]),
    };
    for hash in [true, false] {
        let kind = if hash { RedisType::Hash } else { RedisType::Set };
        for remove in [
            KeyOp::Delete,
            KeyOp::SetExpiry(Expiry::At(T)),
            KeyOp::RemoveElements(kind, vec![old.clone()]),
        ] {
            let mut replicas = Replicas::new();
            run(&mut replicas, 0, T, &[command(put(&old, hash), Condition::Always)]);
            let read = replicas.read(1);
            let mut remover = RedisKey::from_set(&read, T);
            assert!(
                remover
                    .apply(&KeyCommand {
                        return_value: false,
                        ..command(remove, Condition::Present)
                    })
                    .is_applied()
            );
            run(&mut replicas, 0, T, &[command(put(&new, hash), Condition::Always)]);
            replicas.write(1, T, remover.into_change(&read).unwrap());
            let end = RedisKey::from_set(&replicas.converge(), T);
            assert_eq!(end.elements().map(|(name, _)| name).collect::<Vec<_>>(), [&new]);
        }
    }
}

#[test]
fn hash_size_limit_applies_to_commands_not_merges() {
    let value = Bytes::from(vec![b'v'; 9_000_000]);
    let put = |name: &'static str| {
        command(KeyOp::SetFields(vec![(name.into(), value.clone())]), Condition::Always)
    };
    let mut key = RedisKey::from_set(&SiblingSet::new(), T);
    assert!(key.apply(&put("a")).is_applied());
    assert!(key.apply(&put("a")).is_applied(), "it replaces the first value");
    assert_eq!(key.apply(&put("b")).error(), Some(CommandError::CollectionTooLarge));
    let mut replicas = Replicas::new();
    let empty = replicas.read(0);
    for (at, name) in [(0, "a"), (1, "b")] {
        let mut key = RedisKey::from_set(&empty, T);
        key.apply(&put(name));
        replicas.write(at, T, key.into_change(&empty).unwrap());
    }
    let all = replicas.converge();
    let mut key = RedisKey::from_set(&all, T);
    assert_eq!(key.elements().count(), 2);
    assert_eq!(key.apply(&put("c")).error(), Some(CommandError::CollectionTooLarge));
    assert!(
        key.apply(&command(
            KeyOp::RemoveElements(RedisType::Hash, vec!["a".into()]),
            Condition::Always
        ))
        .is_applied()
    );
}

#[test]
fn collections_round_trip_through_json() {
    let all = |names: &[&'static [u8]]| -> Vec<(Bytes, Bytes)> {
        names.iter().map(|name| (Bytes::from_static(name), Bytes::from_static(b"5\xff"))).collect()
    };
    for (op, expected) in [
        (KeyOp::SetFields(vec![("f".into(), "5".into())]), r#"{"type":"hash","value":{"f":"5"}}"#),
        (KeyOp::AddMembers(vec!["a".into()]), r#"{"type":"set","value":["a"]}"#),
        (KeyOp::SetFields(all(&[b"f"])), r#"{"type":"hash","value":{"f":{"base64":"Nf8="}}}"#),
        (
            KeyOp::SetFields(all(&[b"\xff"])),
            r#"{"type":"hash","value":[[{"base64":"/w=="},{"base64":"Nf8="}]]}"#,
        ),
    ] {
        let mut replicas = Replicas::new();
        run(&mut replicas, 0, T, &[command(op, Condition::Always)]);
        let set = replicas.converge();
        let group = set.latest(T).unwrap();
        assert_eq!(group.sibling.payload.content_type(), Some(json::MEDIA_TYPE));
        let value = group.sibling.payload.value().unwrap();
        assert_eq!(value, expected);
        let Ok(json::Decoded::Elements(entries)) = json::decode(value, Some(T + 9)) else {
            panic!()
        };
        let siblings =
            entries.into_iter().map(|entry| entry.into_sibling(Timestamp::from_millis(T)));
        let again =
            DotAllocator::new(1).write_exact(None, (&Context::new(), &[]), siblings, &[]).unwrap();
        let (original, decoded) =
            (RedisKey::from_set(&set, T), RedisKey::from_set(&again.record.set, T));
        assert!(original.elements().eq(decoded.elements()) && original.kind() == decoded.kind());
        assert_eq!(decoded.expires_ms(), Some(T + 9));
    }
    assert!(json::decode(b"{}", None).is_err() && json::decode(b"[]", None).is_err());
}
