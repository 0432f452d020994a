//! Tests sibling sets with a Paxos register: merge laws, canonical encoding, and the functions that
//! read encoded records in place.

use super::super::register::RECEIPTS_MAX;
use super::encoding::assert_rejected_or_canonical;
use super::*;

/// Generates ballots from few values, so that they are often equal. Some have long encodings.
fn any_ballot() -> impl Strategy<Value = Ballot> {
    let number = || prop::sample::select(&[0, 1, u64::MAX][..]);
    (number(), number(), number()).prop_map(|(version, round, proposer)| Ballot {
        version,
        round,
        proposer,
    })
}

fn any_register() -> impl Strategy<Value = Register> {
    let receipts = prop::collection::btree_set(any_ballot(), 0..=RECEIPTS_MAX);
    (any_ballot(), 0..3u64, receipts, any::<Option<u64>>(), prop::option::of(any_redis_set()))
        .prop_map(|(ballot, count, receipts, clock_us, open)| Register {
            clock_us,
            ballot,
            last: actor(7).dot(count),
            receipts: receipts.into_iter().collect(),
            open: open.map(Into::into),
        })
}

/// Generates sibling sets of any layout, mostly with a register, some from a cleared bucket.
pub(crate) fn any_registered() -> impl Strategy<Value = SiblingSet> {
    let set = prop_oneof![Just(SiblingSet::new()), any_set(), any_hash()];
    (set, prop::option::weighted(0.8, any_register()), prop::bool::weighted(0.2)).prop_map(
        |(set, register, cleared)| set.with_register(register).in_incarnation(cleared.into()),
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn merge_laws_hold(a in any_registered(), b in any_registered(), c in any_registered()) {
        let mut ab = a.clone();
        prop_assert_eq!(ab.merge_in(&b), ab != a);
        prop_assert_eq!(&ab, &b.merge(&a));
        prop_assert_eq!(&a.merge(&a), &a);
        prop_assert_eq!(&ab.merge(&b), &ab);
        prop_assert_eq!(ab.merge(&c), a.merge(&b.merge(&c)));
    }

    #[test]
    fn merge_prefers_the_higher_ballot_then_the_commit(a in any_register(), b in any_register()) {
        let holding = |register: &Register| SiblingSet::new().with_register(Some(register.clone()));
        let merged = holding(&a).merge(&holding(&b));
        let rank = |register: &Register| (register.ballot, register.open.is_none());
        prop_assert_eq!(merged.register().map(rank), Some(rank(&a).max(rank(&b))));
        prop_assert!(merged.context().is_empty() && !merged.is_empty());
    }

    #[test]
    fn records_round_trip_and_truncations_are_rejected(set in any_registered()) {
        let current_actor = set.context().vector().next().map(|(actor, _)| actor.base());
        let record = Record { set, current_actor };
        let bytes = record.encode();
        prop_assert_eq!(&Record::decode(&bytes).unwrap(), &record);
        prop_assert_eq!(&Record::decode_shared(&bytes.clone().into()).unwrap(), &record);
        let set: Bytes = record.set.encode().into();
        prop_assert_eq!(Record::set_bytes(&bytes), Some(&set[..]));
        for length in 0..bytes.len() {
            prop_assert!(Record::decode(&bytes[..length]).is_err());
        }
    }

    #[test]
    fn mutated_records_are_rejected_or_canonical(
        set in any_registered(),
        edits in prop::collection::vec((0..120usize, any::<u8>(), any::<bool>()), 1..6),
    ) {
        let mut bytes = Record::from_set(set).encode();
        for (offset, byte, flips) in edits {
            let offset = offset % bytes.len();
            match flips {
                true => bytes[offset] ^= 1 << (byte % 8),
                false => bytes.insert(offset, byte),
            }
            assert_rejected_or_canonical(&bytes);
            let accepted = Record::accepted_ballot(&bytes);
            if let Ok(record) = Record::decode(&bytes) {
                prop_assert_eq!(accepted, Ok(record.set.register().map(|register| register.ballot)));
            }
        }
    }

    #[test]
    fn header_readers_skip_the_register(set in any_registered()) {
        let bytes = Record::from_set(set.clone()).encode();
        let bare = Record::from_set(set.clone().with_register(None)).encode();
        prop_assert_eq!(Record::accepted_ballot(&bytes), Ok(set.register().map(|register| register.ballot)));
        prop_assert_eq!(Record::accepted_ballot(&bare), Ok(None));
        prop_assert_eq!(Record::incarnation(&bytes), Some(set.incarnation()));
        prop_assert!(set.register().is_none() || !Record::is_empty_set(&set.encode()));
    }

    #[test]
    fn pruning_keeps_the_register_and_skips_open_proposals(register in any_register()) {
        let row = [actor(0).dot(1)];
        let set = SiblingSet::from_parts(row.into_iter().collect(), SortedMap::new()).unwrap();
        let pruned = DotAllocator::new(1).prune_rows(Record::from_set(set.with_register(Some(register.clone()))), &row);
        let expected = register.open.is_none().then(|| SiblingSet::new().with_register(Some(register)));
        prop_assert_eq!(pruned.map(|record| record.set), expected);
    }
}

fn register(rounds: impl IntoIterator<Item = u64>, open: Option<SiblingSet>) -> SiblingSet {
    let ballot = |round| Ballot { version: 1, round, proposer: 0x0b };
    let (last, receipts) = (actor(1).dot(2), rounds.into_iter().map(ballot).collect());
    SiblingSet::new().with_register(Some(Register {
        ballot: ballot(300),
        last,
        receipts,
        clock_us: None,
        open: open.map(Into::into),
    }))
}

#[test]
fn register_layout_is_frozen() {
    let expected: &[&[u8]] = &[
        &[4, 2],                                  // an envelope with a register
        &[1, 0xac, 2, 0, 0, 0, 0, 0, 0, 0, 0x0b], // its ballot
        &[0, 0, 0, 0, 0, 0, 0, 0xa1, 1, 2],       // the last dot
        &[1, 1, 7, 0, 0, 0, 0, 0, 0, 0, 0x0b],    // one receipt
        &[1, 4, 1, 0, 0, 0],                      // the proposal: an empty sibling set
        &[1, 0, 0, 0],                            // the key's sibling set, also empty
    ];
    assert_eq!(register([7], Some(SiblingSet::new())).encode(), expected.concat());
}

#[test]
fn clock_layout_is_frozen() {
    let plain = register([], None).register().unwrap().clone();
    let set = SiblingSet::new().with_register(Some(Register { clock_us: Some(300), ..plain }));
    assert!(set.encode().ends_with(&[0, 2, 0xac, 2, 1, 0, 0, 0]));
}

#[test]
fn receipts_must_be_sorted_and_bounded() {
    let decodes = |rounds: Vec<u64>| SiblingSet::decode(&register(rounds, None).encode()).is_ok();
    assert!(decodes((0..RECEIPTS_MAX as u64).collect()));
    assert!(!decodes((0..=RECEIPTS_MAX as u64).collect()));
    assert!(!decodes(vec![2, 1]) && !decodes(vec![1, 1]));
}
