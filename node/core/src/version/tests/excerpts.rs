//! Whatever is done with an excerpt gives what it would on the whole set.

use super::keyed::step;
use super::*;
use crate::limits::PARTS_MAX_BYTES;

fn name(number: u64) -> Bytes {
    number.to_string().into()
}

/// Mostly the fields of a hash, by three actors and with holes, beside anything else.
pub(super) fn any_hash() -> impl Strategy<Value = SiblingSet> {
    let dots = prop::collection::vec((2..5u64, 1..12u64, 0..5), 0..20);
    (dots, prop::option::of(any_parts())).prop_map(|(dots, other)| {
        let mut set = other.unwrap_or_default();
        for (number, count, kind) in dots {
            let (dot, stamp) = (actor(number).dot(count), Stamp::from_millis(count * 7 % 11 * 900));
            let payload = Payload::Field { name: name((number + count) % 8), value: name(count) };
            let held = (kind > 0).then_some((dot, Sibling { stamp, expires_ms: None, payload }));
            set.merge_in(
                &SiblingSet::from_parts(Context::from_iter([dot]), held.into_iter().collect())
                    .unwrap(),
            );
        }
        set
    })
}

fn any_step() -> impl Strategy<Value = Step> {
    (0..11, 0..9u64).prop_map(|(kind, number)| {
        let what = match kind {
            0 | 1 => What::Fields(vec![(name(number), name(7))]),
            2 => What::NewField(name(number), name(7)),
            3 => What::Add(Some(name(number)), 2),
            4 | 5 => What::Remove(Kind::Hash, (0..=number).map(name).collect()),
            6 => What::Parts(Kind::Hash, Some((0..number % 3).map(name).collect())),
            7 => What::Members(vec![name(number)]),
            8 => What::Live(Until::Time(number * 1_000)),
            9 => What::Delete,
            _ => What::Parts(Kind::Hash, None),
        };
        Step { shows: false, ..step(what, Only::Always) }
    })
}

fn run(set: &SiblingSet, steps: &[Step], now_ms: u64) -> (Vec<Told>, Option<Change>) {
    let mut key = Key::of(set, now_ms);
    let told = steps.iter().map(|step| match (key.take(step), &step.what) {
        (told, What::Parts(_, Some(names))) if names.is_empty() => told,
        (told, _) => Told { length: 0, ..told },
    });
    (told.collect(), key.change(set))
}

fn for_steps(set: &SiblingSet, steps: &[Step], now_ms: u64) -> SiblingSet {
    LazySet::of(&set.encode().into()).unwrap().for_steps(steps, now_ms).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 10_000, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn commands_do_the_same(set in any_hash(), steps in prop::collection::vec(any_step(), 1..4), now_ms in 0..6_000u64) {
        prop_assert_eq!(run(&for_steps(&set, &steps, now_ms), &steps, now_ms), run(&set, &steps, now_ms));
    }

    #[test]
    fn merges_store_the_same(set in any_hash(), delta in any_hash()) {
        let (stored, merged) = (Record::merged(set.clone()).encode(), set.merge(&delta));
        let (mut excerpt, omitted) = Record::excerpt(&stored, delta.context()).unwrap();
        prop_assert_eq!(excerpt.set.merge_in(&delta), merged != set);
        prop_assert_eq!(excerpt.set.outranks(&delta), merged.outranks(&delta));
        prop_assert_eq!(excerpt.encode_with(&omitted), Record::merged(merged).encode());
    }
}

#[test]
fn one_field_of_many_is_decoded_alone_until_the_size_limit_is_near() {
    let field = |number| Sibling {
        payload: Payload::Field { name: name(number), value: name(number) },
        ..Sibling::tombstone(Stamp(1))
    };
    let record = Minter::new(1)
        .mint_exactly(None, (&Context::new(), &[]), (0..10_000).map(field), &[])
        .unwrap()
        .record;
    let write = |bytes| [step(What::Fields(vec![(name(77), vec![0; bytes].into())]), Only::Always)];
    let read = for_steps(&record.set, &write(10), 0);
    let covers = run(&read, &write(10), 0).1.unwrap().covers;
    assert!(read.siblings().len() < 10);
    assert_eq!(Record::excerpt(&record.encode(), &covers).unwrap().0.set.siblings().len(), 2);
    let too_much = write(PARTS_MAX_BYTES - 237_000);
    assert_eq!(
        run(&for_steps(&record.set, &too_much, 0), &too_much, 0).0[0].wrong,
        Some(Wrong::Size)
    );
}
