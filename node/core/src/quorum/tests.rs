//! Tests of tallies, including against a brute-force oracle.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 16])
}

fn tally(
    level: ConsistencyLevel,
    datacenters: &[&str],
    local: &str,
) -> Result<QuorumTally, LevelError> {
    let replicas: Vec<_> =
        datacenters.iter().enumerate().map(|(i, dc)| (node(i as u8), *dc)).collect();
    QuorumTally::new(level, &replicas, local)
}

#[test]
fn quorum_of_three_ends_after_two_acks_or_failures() {
    let mut count = tally(ConsistencyLevel::Quorum, &["a"; 3], "a").unwrap();
    assert_eq!((count.required(), count.is_quorum()), (2, true));
    assert_eq!(count.ack(node(0)), Ok(QuorumProgress::NeedMore));
    assert_eq!(count.ack(node(0)), Ok(QuorumProgress::NeedMore), "the same replica again");
    assert_eq!(count.fail(node(1)), Ok(QuorumProgress::NeedMore));
    assert_eq!(count.outstanding(), vec![node(2)]);
    assert_eq!(count.fail(node(2)), Ok(QuorumProgress::Failed));
    assert_eq!(count.ack(node(2)), Ok(QuorumProgress::Done), "a late acknowledgement counts");
    assert_eq!(count.fail(node(2)), Ok(QuorumProgress::Done), "a counted acknowledgement is final");
    assert_eq!(count.acks(), [node(0), node(2)]);
}

#[test]
fn each_quorum_requires_every_data_center() {
    let mut count = tally(
        ConsistencyLevel::EachQuorum,
        &["east", "east", "east", "west", "west", "west"],
        "east",
    )
    .unwrap();
    assert_eq!(count.required(), 4);
    for east in 0..3 {
        assert_eq!(count.ack(node(east)), Ok(QuorumProgress::NeedMore));
    }
    assert_eq!(count.ack(node(3)), Ok(QuorumProgress::NeedMore));
    assert_eq!(count.ack(node(4)), Ok(QuorumProgress::Done));
}

#[test]
fn local_levels_ignore_the_other_data_center() {
    let mut count =
        tally(ConsistencyLevel::LocalQuorum, &["east", "east", "east", "west"], "east").unwrap();
    assert_eq!(count.ack(node(3)), Ok(QuorumProgress::NeedMore));
    assert_eq!(count.ack(node(0)), Ok(QuorumProgress::NeedMore));
    assert_eq!(count.ack(node(1)), Ok(QuorumProgress::Done));
    assert!(matches!(
        tally(ConsistencyLevel::LocalOne, &["east"], "west"),
        Err(LevelError::NoLocalReplica { .. })
    ));
}

#[test]
fn shortfall_names_the_data_center() {
    let datacenters = ["east", "east", "east", "west", "west", "west"];
    let mut count = tally(ConsistencyLevel::EachQuorum, &datacenters, "east").unwrap();
    for east in 0..3 {
        count.ack(node(east)).unwrap();
    }
    let west =
        |acks| vec![DatacenterShortfall { datacenter: "west".to_owned(), acks, required: 2 }];
    assert_eq!((count.shortfalls(), count.effective_acks()), (west(0), 2));
    assert!(
        count.needs_ack_from(node(3))
            && !count.needs_ack_from(node(0))
            && !count.needs_ack_from(node(9))
    );
    count.ack(node(3)).unwrap();
    count.fail(node(4)).unwrap();
    assert!(!count.is_short_at(node(4)), "one reply is still outstanding");
    assert_eq!(count.fail(node(5)), Ok(QuorumProgress::Failed));
    assert_eq!((count.shortfalls(), count.effective_acks(), count.required()), (west(1), 3, 4));
    assert!(count.is_short_at(node(4)) && !count.is_short_at(node(0)), "only the west is short");
    count.add_fallback(node(4), node(9)).unwrap();
    assert!(!count.is_short_at(node(4)) && count.needs_ack_from(node(9)));
    count.ack(node(9)).unwrap();
    assert_eq!((count.progress(), count.shortfalls()), (QuorumProgress::Done, vec![]));
    // Acknowledgements from another data center do not count towards a local level.
    let mut count = tally(ConsistencyLevel::LocalQuorum, &datacenters, "west").unwrap();
    for number in [0, 1, 2, 4] {
        count.ack(node(number)).unwrap();
    }
    assert_eq!((count.shortfalls(), count.effective_acks(), count.counted()), (west(1), 1, 4));
    // Once one data center has failed, another with outstanding replies is not reported as short.
    let mut count = tally(ConsistencyLevel::EachQuorum, &datacenters, "east").unwrap();
    for number in 3..6 {
        count.fail(node(number)).unwrap();
    }
    assert_eq!(count.shortfalls(), west(0));
    let over_all = tally(ConsistencyLevel::Quorum, &datacenters, "east").unwrap();
    assert_eq!(over_all.shortfalls(), vec![]);
}

#[test]
fn next_to_query_skips_nodes_outside_the_level() {
    let datacenters = ["east", "west", "east", "west", "east", "west"];
    let everyone: Vec<NodeId> = (0..6).map(node).collect();
    let queried = |level, failed: &[u8]| {
        let mut count = tally(level, &datacenters, "west").unwrap();
        let (mut queried, mut candidates) = (Vec::new(), everyone.clone());
        for number in failed {
            count.fail(node(*number)).unwrap();
        }
        while let Some(next) = count.next_to_query(&queried, &candidates) {
            candidates.retain(|other| *other != next);
            queried.push(next);
        }
        queried
    };
    assert_eq!(queried(ConsistencyLevel::LocalOne, &[]), [node(1)]);
    assert_eq!(queried(ConsistencyLevel::LocalQuorum, &[]), [node(1), node(3)]);
    assert_eq!(queried(ConsistencyLevel::EachQuorum, &[]), [0, 1, 2, 3].map(node));
    assert_eq!(
        queried(ConsistencyLevel::EachQuorum, &[3]),
        [0, 1, 2, 3, 5].map(node),
        "another western node replaces the failed one"
    );
    assert_eq!(queried(ConsistencyLevel::Quorum, &[]), [0, 1, 2, 3].map(node));
    assert_eq!(
        queried(ConsistencyLevel::LocalQuorum, &[1, 3]),
        [1, 3, 5].map(node),
        "every local node is queried"
    );
}

#[test]
fn tally_rejects_unreachable_level() {
    assert_eq!(
        tally(ConsistencyLevel::Exactly(4), &["a"; 3], "a").unwrap_err(),
        LevelError::MoreThanReplicas { requested: 4, replicas: 3 }
    );
    assert_eq!(tally(ConsistencyLevel::Exactly(0), &["a"], "a").unwrap_err(), LevelError::Zero);
    assert_eq!(tally(ConsistencyLevel::One, &[], "a").unwrap_err(), LevelError::NoReplicas);
    let twice = [(node(1), "a"), (node(1), "a")];
    assert_eq!(
        QuorumTally::new(ConsistencyLevel::One, &twice, "a").unwrap_err(),
        LevelError::DuplicateReplica(node(1))
    );
}

#[test]
fn tally_rejects_unknown_node_without_change() {
    let mut count = tally(ConsistencyLevel::One, &["a"], "a").unwrap();
    assert_eq!(count.ack(node(9)), Err(LevelError::NotCounted(node(9))));
    assert_eq!(count.fail(node(9)), Err(LevelError::NotCounted(node(9))));
    assert_eq!(count.progress(), QuorumProgress::NeedMore);
}

#[test]
fn fallback_and_its_owner_count_once() {
    let mut count = tally(ConsistencyLevel::All, &["a"; 3], "a").unwrap();
    count.fail(node(2)).unwrap();
    assert_eq!(count.progress(), QuorumProgress::Failed);
    assert_eq!(count.add_fallback(node(2), node(7)), Ok(QuorumProgress::NeedMore));
    assert_eq!(count.outstanding(), vec![node(0), node(1), node(7)]);
    count.ack(node(7)).unwrap();
    count.ack(node(2)).unwrap();
    count.ack(node(0)).unwrap();
    assert_eq!(count.progress(), QuorumProgress::NeedMore, "owner and fallback share one slot");
    assert_eq!(count.ack(node(1)), Ok(QuorumProgress::Done));
    assert_eq!(count.owner_acks().collect::<Vec<_>>(), vec![node(0), node(1)]);
    assert_eq!(count.fallback_acks().collect::<Vec<_>>(), vec![node(7)]);
}

#[test]
fn fallback_is_replaced_only_after_it_failed() {
    let mut count = tally(ConsistencyLevel::Quorum, &["a"; 3], "a").unwrap();
    count.fail(node(2)).unwrap();
    count.add_fallback(node(2), node(7)).unwrap();
    assert_eq!(count.add_fallback(node(2), node(8)), Err(LevelError::DuplicateReplica(node(8))));
    assert_eq!(count.add_fallback(node(1), node(7)), Err(LevelError::DuplicateReplica(node(7))));
    assert_eq!(count.add_fallback(node(7), node(8)), Err(LevelError::NotCounted(node(7))));
    count.fail(node(7)).unwrap();
    count.add_fallback(node(2), node(8)).unwrap();
    assert_eq!(count.outstanding(), [node(0), node(1), node(8)]);
    assert_eq!(
        count.fail(node(7)),
        Ok(QuorumProgress::NeedMore),
        "a replaced fallback node's failure changes nothing"
    );
    count.ack(node(0)).unwrap();
    assert_eq!(count.ack(node(7)), Ok(QuorumProgress::Done), "its late acknowledgement counts");
    assert_eq!(count.ack(node(8)), Ok(QuorumProgress::Done));
    assert_eq!(count.fallback_acks().collect::<Vec<_>>(), [node(7)], "one slot counts once");
}

#[test]
fn is_quorum_holds_when_any_two_sets_intersect() {
    for (level, datacenters, expected) in [
        (ConsistencyLevel::One, &["a", "a", "a"][..], false),
        (ConsistencyLevel::One, &["a"], true),
        (ConsistencyLevel::Exactly(2), &["a", "a", "a"], true),
        (ConsistencyLevel::Exactly(2), &["a", "a", "a", "a"], false),
        (ConsistencyLevel::All, &["a", "b"], true),
        (ConsistencyLevel::LocalOne, &["a", "a", "a", "b"], false),
        (ConsistencyLevel::LocalQuorum, &["a", "a", "a", "b"], true),
        (ConsistencyLevel::EachQuorum, &["a", "a", "a", "b"], true),
    ] {
        assert_eq!(tally(level, datacenters, "a").unwrap().is_quorum(), expected, "{level}");
    }
}

/// Returns whether `acked` satisfies the level, directly from its definition.
fn satisfied(
    level: ConsistencyLevel,
    datacenters: &[u8],
    local: u8,
    acked: &BTreeSet<usize>,
) -> bool {
    let count = |dc: Option<u8>| {
        acked.iter().filter(|i| dc.is_none_or(|dc| datacenters[**i] == dc)).count() as u32
    };
    let size = |dc: Option<u8>| {
        datacenters.iter().filter(|other| dc.is_none_or(|dc| **other == dc)).count() as u32
    };
    let majority = |dc| count(dc) * 2 > size(dc);
    match level {
        ConsistencyLevel::Exactly(required) => count(None) >= required,
        ConsistencyLevel::One => count(None) >= 1,
        ConsistencyLevel::Quorum => majority(None),
        ConsistencyLevel::All => count(None) == size(None),
        ConsistencyLevel::LocalOne => count(Some(local)) >= 1,
        ConsistencyLevel::LocalQuorum => majority(Some(local)),
        ConsistencyLevel::EachQuorum => datacenters.iter().all(|dc| majority(Some(*dc))),
    }
}

fn levels() -> impl Strategy<Value = ConsistencyLevel> {
    prop_oneof![
        (1_u32..7).prop_map(ConsistencyLevel::Exactly),
        Just(ConsistencyLevel::One),
        Just(ConsistencyLevel::Quorum),
        Just(ConsistencyLevel::All),
        Just(ConsistencyLevel::LocalOne),
        Just(ConsistencyLevel::LocalQuorum),
        Just(ConsistencyLevel::EachQuorum),
    ]
}

proptest! {
    #[test]
    fn tally_agrees_with_oracle(
        level in levels(),
        datacenters in prop::collection::vec(0_u8..3, 1..7),
        local in 0_u8..3,
        events in prop::collection::vec((0_usize..7, any::<bool>()), 0..20),
    ) {
        let names = ["east", "north", "west"];
        let replicas: Vec<_> = datacenters
            .iter()
            .enumerate()
            .map(|(i, dc)| (node(i as u8), names[usize::from(*dc)]))
            .collect();
        let everyone: BTreeSet<usize> = (0..datacenters.len()).collect();
        let reachable = satisfied(level, &datacenters, local, &everyone)
            && (!level.is_local() || datacenters.contains(&local));
        let built = QuorumTally::new(level, &replicas, names[usize::from(local)]);
        prop_assert_eq!(built.is_ok(), reachable);
        let Ok(mut count) = built else { return Ok(()) };
        let (mut acked, mut failed) = (BTreeSet::new(), BTreeSet::new());
        for (replica, good) in events {
            let progress = if good { count.ack(node(replica as u8)) } else { count.fail(node(replica as u8)) };
            if replica >= datacenters.len() {
                prop_assert_eq!(progress, Err(LevelError::NotCounted(node(replica as u8))));
                continue;
            }
            if good {
                acked.insert(replica);
                failed.remove(&replica);
            } else if !acked.contains(&replica) {
                failed.insert(replica);
            }
            let not_failed: BTreeSet<usize> = everyone.difference(&failed).copied().collect();
            let expected = if satisfied(level, &datacenters, local, &acked) {
                QuorumProgress::Done
            } else if satisfied(level, &datacenters, local, &not_failed) {
                QuorumProgress::NeedMore
            } else {
                QuorumProgress::Failed
            };
            prop_assert_eq!(progress, Ok(expected));
            prop_assert_eq!(count.acks().len(), acked.len());
            let outstanding: Vec<_> = not_failed.difference(&acked).map(|i| node(*i as u8)).collect();
            prop_assert_eq!(count.outstanding(), outstanding);
            // The queried nodes suffice unless another one fails.
            let mut candidates: Vec<_> = everyone.iter().map(|i| node(*i as u8)).collect();
            let mut queried = Vec::new();
            while let Some(next) = count.next_to_query(&queried, &candidates) {
                candidates.retain(|other| *other != next);
                queried.push(next);
            }
            if expected != QuorumProgress::Failed {
                let good = queried.iter().map(|node| usize::from(node.as_bytes()[0]));
                let good = good.filter(|i| not_failed.contains(i)).chain(acked.iter().copied()).collect();
                prop_assert!(satisfied(level, &datacenters, local, &good));
            }
            prop_assert_eq!(expected == QuorumProgress::Done, count.effective_acks() == count.required());
        }
    }
}

/// A moving slot counts once and needs both owners. A slot without nodes never counts.
#[test]
fn moving_slot_counts_when_both_owners_acknowledge() {
    let slots = [(vec![node(1)], "a"), (vec![node(2)], "a"), (vec![node(3), node(4)], "a")];
    let mut tally = QuorumTally::from_slots(ConsistencyLevel::Quorum, &slots, "a").unwrap();
    tally.ack(node(1)).unwrap();
    assert_eq!(
        tally.ack(node(4)),
        Ok(QuorumProgress::NeedMore),
        "the new owner alone does not count"
    );
    assert_eq!((&tally.acks()[..], tally.counted()), (&[node(1)][..], 1));
    assert_eq!(tally.ack(node(3)), Ok(QuorumProgress::Done));
    assert_eq!((&tally.acks()[..], tally.counted()), (&[node(1), node(3), node(4)][..], 2));
    assert_eq!(tally.owner_acks().count(), 3);
    // If either owner fails, the slot is lost unless it gets a fallback node.
    for lost in [3, 4] {
        let mut tally = QuorumTally::from_slots(ConsistencyLevel::Quorum, &slots, "a").unwrap();
        tally.fail(node(1)).unwrap();
        assert_eq!(tally.fail(node(lost)), Ok(QuorumProgress::Failed));
        assert_eq!(tally.add_fallback(node(lost), node(9)), Ok(QuorumProgress::NeedMore));
        assert!(tally.add_fallback(node(7 - lost), node(8)).is_err(), "one fallback per slot");
        tally.ack(node(2)).unwrap();
        assert_eq!(tally.ack(node(9)), Ok(QuorumProgress::Done));
        assert_eq!(tally.fallback_acks().collect::<Vec<_>>(), [node(9)]);
    }
    let vacant = [(vec![node(1)], "a"), (vec![node(2)], "a"), (vec![], "a")];
    let mut tally = QuorumTally::from_slots(ConsistencyLevel::Quorum, &vacant, "a").unwrap();
    assert_eq!(tally.required(), 2, "N is still three");
    tally.ack(node(1)).unwrap();
    assert_eq!(tally.ack(node(2)), Ok(QuorumProgress::Done));
    let all = QuorumTally::from_slots(ConsistencyLevel::All, &vacant, "a").unwrap();
    assert_eq!(all.progress(), QuorumProgress::Failed);
    let twice = [(vec![node(1)], "a"), (vec![node(1), node(2)], "a")];
    assert!(QuorumTally::from_slots(ConsistencyLevel::One, &twice, "a").is_err());
}

#[test]
#[should_panic(expected = "a node counts twice")]
fn invariants_catch_a_node_that_counts_twice() {
    let owners = [1, 2, 3].map(|number| (node(number), "a"));
    let mut tally = QuorumTally::new(ConsistencyLevel::All, &owners, "a").unwrap();
    tally.acks.push(0);
    tally.ack(node(1)).unwrap();
}
