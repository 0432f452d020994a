//! Tests that operations on an excerpt (a partly decoded hash or set) match those on the full key.

use super::commands::command;
use super::*;
use crate::limits::COLLECTION_DEFAULT_MAX_BYTES;

fn any_command() -> impl Strategy<Value = KeyCommand> {
    (0..11, 0..9u64).prop_map(|(kind, number)| {
        let op = match kind {
            0 | 1 => KeyOp::SetFields(vec![(name(number), name(7))]),
            2 => KeyOp::SetFieldIfAbsent(name(number), name(7)),
            3 => KeyOp::IncrBy(Some(name(number)), 2),
            4 | 5 => KeyOp::RemoveElements(RedisType::Hash, (0..=number).map(name).collect()),
            6 => KeyOp::GetElements(RedisType::Hash, Some((0..number % 3).map(name).collect())),
            7 => KeyOp::AddMembers(vec![name(number)]),
            8 => KeyOp::SetExpiry(Expiry::At(number * 1_000)),
            9 => KeyOp::Delete,
            _ => KeyOp::GetElements(RedisType::Hash, None),
        };
        KeyCommand { return_value: false, ..command(op, Condition::Always) }
    })
}

pub(super) fn run(
    set: &SiblingSet,
    commands: &[KeyCommand],
    now_ms: u64,
) -> (Vec<OpResult>, Option<KeyChange>) {
    let mut key = RedisKey::from_set(set, now_ms);
    let result = commands.iter().map(|command| match (key.apply(command), &command.op) {
        (result, KeyOp::GetElements(_, Some(names))) if names.is_empty() => result,
        (result, _) => OpResult { length: 0, scanned: false, ..result },
    });
    (result.collect(), key.into_change(set))
}

pub(super) fn excerpt_for(set: &SiblingSet, commands: &[KeyCommand], now_ms: u64) -> SiblingSet {
    LazySet::from_bytes(&set.encode().into())
        .unwrap()
        .decode_for(commands, now_ms, COLLECTION_DEFAULT_MAX_BYTES)
        .unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 10_000, ..ProptestConfig::default() })]

    #[test]
    fn commands_on_an_excerpt_match_the_full_set(set in any_hash(), commands in prop::collection::vec(any_command(), 1..4), now_ms in 0..6_000u64) {
        prop_assert_eq!(run(&excerpt_for(&set, &commands, now_ms), &commands, now_ms), run(&set, &commands, now_ms));
    }

    #[test]
    fn lazy_set_decodes_in_full(set in crate::version::tests::registers::any_registered()) {
        prop_assert_eq!(LazySet::from_bytes(&set.encode().into()).unwrap().decode().unwrap(), set);
    }

    #[test]
    fn merges_into_an_excerpt_match_the_full_set(set in any_hash(), delta in any_hash()) {
        let (stored, merged) = (Record::from_set(set.clone()).encode(), set.merge(&delta));
        let (mut excerpt, omitted) = Record::excerpt(&stored, delta.context()).unwrap();
        prop_assert_eq!(excerpt.set.merge_in(&delta), merged != set);
        prop_assert_eq!(excerpt.set.outranks(&delta), merged.outranks(&delta));
        prop_assert_eq!(excerpt.encode_with(&omitted), Record::from_set(merged).encode());
    }
}

#[test]
fn excerpt_decodes_few_fields_unless_near_the_size_limit() {
    let field = |number| Sibling {
        payload: Payload::Field { name: name(number), value: name(number) },
        ..Sibling::tombstone(Timestamp(1))
    };
    let record = DotAllocator::new(1)
        .write_exact(None, (&Context::new(), &[]), (0..10_000).map(field), &[])
        .unwrap()
        .record;
    let write = |bytes| {
        [command(KeyOp::SetFields(vec![(name(77), vec![0; bytes].into())]), Condition::Always)]
    };
    let read = excerpt_for(&record.set, &write(10), 0);
    let covers = run(&read, &write(10), 0).1.unwrap().covers;
    assert!(read.siblings().len() < 10);
    assert_eq!(Record::excerpt(&record.encode(), &covers).unwrap().0.set.siblings().len(), 2);
    let too_much = write(COLLECTION_DEFAULT_MAX_BYTES - 237_000);
    assert_eq!(
        run(&excerpt_for(&record.set, &too_much, 0), &too_much, 0).0[0].error(),
        Some(CommandError::CollectionTooLarge)
    );
}
