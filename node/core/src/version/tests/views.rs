//! Tests client views: groups of equal siblings, vtags and ETags, expiry, and last write wins.

use proptest::prelude::*;

use super::*;

const LATER: u64 = 10_000;

fn set_of(siblings: impl IntoIterator<Item = (Dot, Sibling)>) -> SiblingSet {
    let siblings: BTreeMap<Dot, Sibling> = siblings.into_iter().collect();
    SiblingSet::from_parts(siblings.keys().copied().collect(), siblings.into_iter().collect())
        .unwrap()
}

fn typed(timestamp: u64, bytes: &'static str, content_type: &str) -> Sibling {
    let payload =
        Payload::Value { bytes: bytes.into(), content_type: Some(content_type.to_owned()) };
    Sibling { payload, ..Sibling::value(Timestamp(timestamp), "") }
}

#[test]
fn blind_retry_is_not_a_conflict() {
    let first = (actor(1).dot(1), typed(5, "milk", "text/plain"));
    let retry = (actor(2).dot(1), typed(9, "milk", "text/plain"));
    let set = set_of([first.clone(), retry.clone()]);
    let view = set.view(LATER);
    assert_eq!(view.groups.len(), 1);
    assert_eq!(view.groups[0].dots, [first.0, retry.0]);
    assert_eq!(view.groups[0].timestamp, Timestamp(9));

    let other_type = (actor(3).dot(1), typed(7, "milk", "text/html"));
    let set = set_of([first, retry, other_type]);
    assert_eq!(set.view(LATER).groups.len(), 2, "the content type is part of the value");
}

/// Each retry of a write with a TTL has a different expiry time.
#[test]
fn equal_values_form_one_group_until_the_last_expiry() {
    let attempts = [(1, LATER + 1), (2, LATER + 9), (3, LATER + 5)].map(|(number, end)| {
        let dot = actor(number).dot(1);
        (dot, Sibling { expires_ms: Some(end), ..typed(number, "milk", "text/plain") })
    });
    let set = set_of(attempts.clone());
    let view = set.view(LATER);
    assert_eq!(view.groups.len(), 1);
    assert_eq!(view.groups[0].sibling.expires_ms, Some(LATER + 9));
    assert_eq!((view.groups[0].dots.len(), view.groups[0].timestamp), (3, Timestamp(3)));
    // The vtag stays valid as long as the value exists, although the first attempt expires earlier.
    let vtag = view.groups[0].vtag();
    for (now_ms, left) in [(LATER + 1, 2), (LATER + 8, 1)] {
        let view = set.view(now_ms);
        assert_eq!(view.find(vtag).map(|group| group.dots.len()), Some(left));
    }
    assert!(set.view(LATER + 9).groups.is_empty());

    let persistent = (actor(4).dot(1), typed(4, "milk", "text/plain"));
    let set = set_of(attempts.into_iter().chain([persistent]));
    let visible: Vec<_> = set.view(LATER).groups.iter().map(|g| g.sibling.expires_ms).collect();
    assert_eq!(visible, [None], "no expiry counts as the latest");
}

#[test]
fn vtag_keeps_identifying_its_value() {
    let first = (actor(2).dot(1), typed(5, "milk", "text/plain"));
    let bread = (actor(3).dot(1), typed(6, "bread", "text/plain"));
    let before = set_of([first.clone(), bread.clone()]);
    let view = before.view(LATER);
    assert_eq!(*view.groups[0].sibling, bread.1, "newest first");
    let vtag = view.groups[1].vtag();
    assert_eq!(vtag.to_string().parse(), Ok(vtag));

    let retry = (actor(1).dot(1), typed(9, "milk", "text/plain"));
    let after = set_of([first.clone(), bread, retry]);
    let view = after.view(LATER);
    assert_ne!(view.groups[0].vtag(), vtag, "the retry's dot comes first");
    assert_eq!(view.find(vtag).map(|group| group.sibling.payload.clone()), Some(first.1.payload));
    assert_eq!(view.find("0123456789abcdef".parse().unwrap()), None);
}

#[test]
fn tags_parse_only_in_canonical_form() {
    for bad in ["", "0123", "0123456789ABCDEF", "+123456789abcdef", "0123456789abcdef0"] {
        assert!(bad.parse::<Vtag>().is_err() && bad.parse::<Etag>().is_err(), "{bad}");
    }
}

proptest! {
    #[test]
    fn view_groups_the_live_siblings(set in any_set(), now_ms in 0..5_000u64) {
        let view = set.view(now_ms);
        let mut visible: Vec<Dot> = view.groups.iter().flat_map(|g| g.dots.clone()).collect();
        visible.sort_unstable();
        let live: Vec<Dot> = set.live(now_ms).map(|(dot, _)| dot).collect();
        prop_assert_eq!(&visible, &live);
        for group in &view.groups {
            for dot in &group.dots {
                let sibling = &set.siblings()[dot];
                prop_assert_eq!(&sibling.payload, &group.sibling.payload);
                prop_assert!(!sibling.outlives(&group.sibling));
                prop_assert!(sibling.timestamp <= group.timestamp);
            }
            prop_assert_eq!(&set.siblings()[&group.dots[0]], &*group.sibling);
            prop_assert_eq!(view.find(group.vtag()), Some(group));
        }
        let distinct: std::collections::BTreeSet<_> =
            view.groups.iter().map(|g| &g.sibling.payload).collect();
        prop_assert_eq!(distinct.len(), view.groups.len());
        prop_assert_eq!(view.etag().is_none(), live.is_empty());
    }

    #[test]
    fn etag_identifies_the_live_siblings(a in any_set(), b in any_set(), now_ms in 0..5_000u64) {
        let dots = |set: &SiblingSet| set.live(now_ms).map(|(dot, _)| dot).collect::<Vec<_>>();
        prop_assert_eq!(dots(&a) == dots(&b), a.view(now_ms).etag() == b.view(now_ms).etag());
    }

    #[test]
    fn lww_returns_the_highest_sibling_or_nothing(set in any_set(), now_ms in 0..5_000u64) {
        let mut by_timestamp: Vec<(Timestamp, Dot)> =
            set.siblings().iter().map(|(dot, sibling)| (sibling.timestamp, *dot)).collect();
        by_timestamp.sort_unstable();
        let top = by_timestamp.last().map(|(_, dot)| *dot);
        prop_assert_eq!(set.top().map(|(dot, _)| dot), top);
        let visible = top.filter(|dot| set.siblings()[dot].is_live(now_ms));
        prop_assert_eq!(set.latest(now_ms).map(|group| group.dots[0]), visible);
        let view = set.latest_view(now_ms);
        let in_view: Vec<Dot> = view.groups.iter().flat_map(|g| g.dots.clone()).collect();
        prop_assert_eq!(in_view, visible.into_iter().collect::<Vec<_>>());
    }

    #[test]
    fn outranks_reports_exactly_when_the_write_loses(set in any_set(), seen in any_context()) {
        let dot = actor(9).dot(1);
        for ms in [0, 1_500, 3_500, 9_000] {
            let written = Sibling::value(Timestamp::from_millis(ms), "new");
            let delta = SiblingSet::delta(seen.clone(), dot, written);
            let merged = set.merge(&delta);
            let wins = merged.top().map(|(top, _)| top) == Some(dot);
            prop_assert_eq!(merged.outranks(&delta).is_none(), wins);
        }
    }
}

/// Filtering out tombstones before picking the highest sibling would reveal the older value.
#[test]
fn lww_newer_delete_hides_an_older_value() {
    let old = (actor(1).dot(1), Sibling::value(Timestamp(1), "old"));
    let delete = (actor(2).dot(1), Sibling::tombstone(Timestamp(2)));
    let set = set_of([old, delete]);
    assert_eq!(set.view(LATER).groups.len(), 1, "the general rule shows it beside a tombstone");
    assert_eq!(set.latest(LATER), None);
}
