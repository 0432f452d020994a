//! The order of exchanges, and when replicas are in doubt.

use super::*;
use crate::ring::fixtures::node;

fn neighbours_with(up: &[u8]) -> Neighbours {
    let shared = BTreeMap::from([(node(1), vec![0, 1, 2]), (node(2), vec![2, 3])]);
    let up = up.iter().map(|n| node(*n)).collect();
    Neighbours { k: 2, shared, up, processes: BTreeMap::new() }
}

fn finish(
    schedule: &mut ExchangeSchedule,
    now_ms: u64,
    job: &ExchangeJob,
    result: PartitionComparison,
) {
    let compared: Vec<_> = job.partitions.iter().map(|index| (*index, result)).collect();
    let (completed, stats) = (
        result != PartitionComparison::Differs,
        ExchangeStats { repaired: 1, ..ExchangeStats::default() },
    );
    schedule.record_result(now_ms, job, (&compared, completed), (stats, 100));
}

#[test]
fn schedule_visits_each_peer_and_retries_failures_early() {
    let mut schedule = ExchangeSchedule::new(60_000);
    schedule.update(0, &neighbours_with(&[1, 2]));
    let first = schedule.next(0).unwrap();
    assert_eq!((first.peer, &first.partitions[..]), (node(1), &[0, 1, 2][..]));
    assert_eq!(schedule.metrics(7).never_compared, 5);
    finish(&mut schedule, 0, &first, PartitionComparison::Equal);
    let second = schedule.next(1).unwrap();
    assert_eq!(second.peer, node(2));
    finish(&mut schedule, 1, &second, PartitionComparison::Differs);
    assert_eq!(schedule.metrics(1).differing, 2);
    assert_eq!(schedule.next(2), None);
    assert_eq!(
        schedule.next(5_001).map(|job| job.peer),
        Some(node(2)),
        "a failed exchange is retried early"
    );
    finish(&mut schedule, 5_001, &second, PartitionComparison::Equal);
    assert_eq!(
        schedule.metrics(8_000),
        ScheduleMetrics { oldest_ms: 8_000, ..ScheduleMetrics::default() }
    );
    let ages: Vec<(u32, u64)> =
        schedule.ages(8_000).into_iter().map(|(p, age)| (p.index, age)).collect();
    assert_eq!(ages, [(0, 8_000), (1, 8_000), (2, 8_000), (3, 2_999)]);
    assert_eq!(schedule.next(60_000).map(|job| job.peer), Some(node(1)));
    schedule.update(60_000, &neighbours_with(&[2]));
    assert_eq!(schedule.next(60_000), None, "down");
    schedule.update(60_000, &Neighbours { k: 3, ..neighbours_with(&[1, 2]) });
    assert_eq!(
        schedule.metrics(60_000).never_compared,
        5,
        "a new partition count resets all comparisons"
    );
}

/// Returns a schedule that has compared everything at time 0.
fn settled() -> ExchangeSchedule {
    let mut schedule = ExchangeSchedule::new(60_000);
    schedule.update(0, &neighbours_with(&[1, 2]));
    assert_eq!(in_doubt(&schedule), [(node(1), 3), (node(2), 2)], "new pairs");
    while let Some(job) = schedule.next(0) {
        finish(&mut schedule, 0, &job, PartitionComparison::Equal);
    }
    assert_eq!(in_doubt(&schedule), []);
    schedule
}

fn in_doubt(schedule: &ExchangeSchedule) -> Vec<(NodeId, u32)> {
    schedule.urgent_peers().map(|peer| (peer.node, peer.partitions)).collect()
}

#[test]
fn missed_write_prioritizes_its_peer_after_a_rest() {
    let mut schedule = settled();
    schedule.record_missed_write(node(2));
    let urgent = UrgentPeer { node: node(2), partitions: 2, missed_writes: true };
    assert_eq!(Vec::from_iter(schedule.urgent_peers()), [urgent]);
    assert_eq!(schedule.next(100), None);
    assert_eq!(schedule.next(RETRY_MS).map(|job| job.peer), Some(node(2)));
}

#[test]
fn only_a_later_and_conclusive_comparison_ends_a_doubt() {
    let mut schedule = settled();
    let earlier = schedule.next(60_000).unwrap();
    schedule.record_missed_write(node(1));
    finish(&mut schedule, 60_000, &earlier, PartitionComparison::Equal);
    assert_eq!(in_doubt(&schedule), [(node(1), 3)]);

    let unverified = schedule.next(65_000).unwrap();
    finish(&mut schedule, 65_000, &unverified, PartitionComparison::Unknown);
    assert_eq!(in_doubt(&schedule), [(node(1), 3)]);

    let job = schedule.next(70_000).unwrap();
    let partial = ExchangeJob { partitions: vec![0], ..job };
    finish(&mut schedule, 70_000, &partial, PartitionComparison::Equal);
    assert_eq!(in_doubt(&schedule), [(node(1), 2)]);

    let job = schedule.next(75_000).unwrap();
    finish(&mut schedule, 75_000, &job, PartitionComparison::Equal);
    assert_eq!(in_doubt(&schedule), []);
}

#[test]
fn restart_of_any_member_puts_all_pairs_in_doubt() {
    let mut schedule = settled();
    for nonce in [1, 2] {
        let processes = BTreeMap::from([(node(9), nonce)]);
        schedule.update(100, &Neighbours { processes, ..neighbours_with(&[1, 2]) });
        assert_eq!(in_doubt(&schedule), [(node(1), 3), (node(2), 2)]);
        while let Some(job) = schedule.next(100) {
            finish(&mut schedule, 100, &job, PartitionComparison::Equal);
        }
        assert_eq!(in_doubt(&schedule), []);
    }
}

#[test]
fn returned_peer_is_compared_at_once() {
    let mut schedule = settled();
    schedule.update(100, &neighbours_with(&[1]));
    schedule.update(105, &neighbours_with(&[1, 2]));
    assert_eq!((in_doubt(&schedule), schedule.metrics(0).urgent), (vec![(node(2), 2)], 1));
    let job = schedule.next(105).unwrap();
    assert_eq!(job.partitions, [2, 3], "exactly the shared partitions");
    finish(&mut schedule, 105, &job, PartitionComparison::Equal);
    let past = schedule.history().next().unwrap();
    assert_eq!((past.peer, past.cause), (node(2), ExchangeCause::Returned));
    assert_eq!((past.partitions, past.equal, past.repaired), (2, 2, 1));
    for at in 0..20 {
        let job = schedule.job(node(1), vec![at], None, ExchangeCause::Periodic);
        finish(&mut schedule, 0, &job, PartitionComparison::Equal);
    }
    assert_eq!(schedule.history().count(), HISTORY_MAX);
}

#[test]
fn schedule_prefers_returned_peer_to_requested_round() {
    let mut schedule = settled();
    schedule.update(0, &neighbours_with(&[1]));
    assert!(schedule.request(RepairScope::default()));
    schedule.update(20_000, &neighbours_with(&[1, 2]));
    let job = schedule.next(20_000).unwrap();
    assert_eq!((job.peer, job.cause), (node(2), ExchangeCause::Returned));
    finish(&mut schedule, 20_000, &job, PartitionComparison::Equal);
    assert_eq!(
        schedule.round().unwrap().done,
        0,
        "an urgent exchange does not count towards the round"
    );
    let job = schedule.next(20_000).unwrap();
    assert_eq!((job.peer, job.cause), (node(1), ExchangeCause::Requested));
}

#[test]
fn requested_round_covers_its_scope_and_finishes() {
    let mut schedule = settled();
    let scope = RepairScope { partitions: Some([2].into()), ..RepairScope::default() };
    assert!(schedule.request(scope.clone()));
    assert!(schedule.request(RepairScope::default()), "waits");
    let round = schedule.round().unwrap();
    assert_eq!((round.total, round.finished), (2, false));
    let first = schedule.next(0).unwrap();
    assert_eq!((first.peer, &first.partitions[..]), (node(1), &[2][..]));
    finish(&mut schedule, 0, &first, PartitionComparison::Equal);
    schedule.update(1, &neighbours_with(&[1]));
    assert_eq!(schedule.next(1).unwrap().partitions, [0, 1, 2], "the next round");
    assert_eq!(schedule.round().unwrap().total, 5);
    schedule.pause();
    assert_eq!(schedule.next(1), None);
    schedule.resume();
    let job = schedule.next(1).unwrap();
    finish(&mut schedule, 1, &job, PartitionComparison::Unknown);
    assert_eq!(schedule.next(1), None);
    let round = schedule.round().unwrap();
    assert_eq!((round.finished, round.done, round.skipped, round.repaired), (true, 0, 5, 1));
    for _ in 0..=ROUNDS_MAX {
        assert!(schedule.request(scope.clone()));
    }
    assert!(!schedule.request(scope), "the queue is full");
}
