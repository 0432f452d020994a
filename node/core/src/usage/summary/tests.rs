//! Property tests of record summaries, the freeing of expired values, and bucket incarnations.

use proptest::prelude::*;

use super::{RecordSummary, Visibility};
use crate::version::tests::registers::any_registered;
use crate::version::tests::*;
use crate::version::*;

/// Generates sibling sets of any layout and incarnation, some with freed values.
fn any_stored() -> impl Strategy<Value = SiblingSet> {
    (prop_oneof![any_set(), any_redis_set()], 0..3u64, 0..6_000u64).prop_map(
        |(mut set, incarnation, cutoff_ms)| {
            set.free_expired(cutoff_ms);
            set.in_incarnation(incarnation * 100)
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

    #[test]
    fn summary_agrees_with_reads(set in any_stored(), is_large: bool, now_ms in (15..50u64).prop_map(|n| n * 100)) {
        let mut bytes = Record::from_set(set.clone()).encode();
        if is_large {
            bytes = Trailer::describing(&set).seal(pieces::BASE, &bytes);
        }
        let summary = RecordSummary::from_record(&bytes);
        let now = Visibility::Until { expires_ms: now_ms, ttl_ms: u64::MAX };
        prop_assert_eq!(summary.incarnation, set.incarnation());
        prop_assert_eq!(summary.latest > now, set.latest(now_ms).is_some());
        prop_assert_eq!(summary.any > now, !set.view(now_ms).groups.is_empty());
    }

    #[test]
    fn freeing_changes_no_later_read_and_a_merge_undoes_it(set in any_stored(), cutoff_ms in 0..6_000u64) {
        let mut freed = set.clone();
        prop_assert_eq!(freed.free_expired(cutoff_ms), freed.differs_by_freeing(&set));
        prop_assert_eq!(freed.latest(cutoff_ms), set.latest(cutoff_ms));
        prop_assert_eq!(freed.has_elements(), set.has_elements());
        prop_assert_eq!(&freed.merge(&set), &set);
        prop_assert_eq!(set.shape().with_values(&[freed, set.clone()]), Some(set));
    }

    #[test]
    #[ignore = "takes long: tests/run slow"]
    fn merge_laws_and_encoding_hold(a in any_redis_set(), b in any_redis_set(), c in any_redis_set(), variants in any::<[(bool, bool); 3]>()) {
        let [a, b, c] = [(a, variants[0]), (b, variants[1]), (c, variants[2])].map(|(mut set, (free, cleared))| {
            set.free_expired(if free { 5_000 } else { 0 });
            set.in_incarnation(if cleared { 300 } else { 0 })
        });
        prop_assert_eq!(a.merge(&b), b.merge(&a));
        prop_assert_eq!(a.merge(&b).merge(&c), a.merge(&b.merge(&c)));
        prop_assert!(a.incarnation() <= b.incarnation() || a.merge(&b) == a);
        prop_assert_eq!(SiblingSet::decode(&a.encode()), Ok(a));
    }
}

#[test]
fn envelope_is_frozen_and_canonical() {
    assert_eq!(SiblingSet::new().in_incarnation(300).encode(), [4, 1, 0xac, 2, 1, 0, 0, 0]);
    let (empty, unknown) = ([4, 0, 1, 0, 0, 0], [4, 9, 7, 1, 0, 0, 0]);
    for bad in [&[4, 1, 0, 1, 0, 0, 0][..], &empty, &unknown, &[4, 1, 7, 4, 1, 7, 1, 0, 0, 0]] {
        assert!(matches!(SiblingSet::decode(bad), Err(CodecError::NotCanonical(_))), "{bad:?}");
    }
}

#[test]
fn dots_are_not_reused_in_a_new_incarnation() {
    let (allocator, value) = (DotAllocator::new(1), |text| Sibling::value(Timestamp(1), text));
    let old = allocator.write(None, &Context::new(), value("old")).unwrap();
    let other =
        SiblingSet::delta(Context::new(), actor(0).dot(1), value("other")).in_incarnation(7);
    let (record, _) = allocator.accept(Some(old.record), &other).unwrap();
    let new = allocator.write(Some(record), &Context::new(), value("new")).unwrap();
    assert_ne!(
        new.dot, old.dot,
        "a causal context from before the clear would cover the new value"
    );
    assert_eq!((new.delta.incarnation(), new.record.set.siblings().len()), (7, 2));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn summary_skips_the_register_and_survives_corruption(
        set in any_registered(),
        edits in prop::collection::vec((0..120usize, any::<u8>(), any::<bool>()), 1..6),
    ) {
        let mut bytes = Record::from_set(set.clone()).encode();
        let bare = Record::from_set(set.with_register(None)).encode();
        prop_assert_eq!(RecordSummary::from_record(&bytes), RecordSummary::from_record(&bare));
        for (offset, byte, flips) in edits {
            let offset = offset % bytes.len();
            match flips {
                true => bytes[offset] ^= 1 << (byte % 8),
                false => bytes.insert(offset, byte),
            }
            RecordSummary::from_record(&bytes);
        }
    }
}
