//! Examples and properties of cluster time. The true time has the origin [`TRUE`].

use proptest::collection::vec;
use proptest::prelude::*;

use super::fence_clock::{FLOOR_MAX_US, FenceClock};
use super::*;

const TRUE: i64 = 1_800_000_000_000_000;
const SECOND: i64 = 1_000_000;
const HOUR: i64 = 3_600 * SECOND;
const RIGHT: ClusterTime = ClusterTime { origin: TRUE, is_agreed: true };

/// Returns the sample of a peer whose clocks have these errors, after delays there and back.
fn delayed(wall: i64, cluster: Option<i64>, (there, back): (u64, u64)) -> Sample {
    let (sent_us, read_us) = (7_000_000, 7_000_000 + there);
    let show = |error: i64| (TRUE + error) as u64 + read_us;
    let reading = Reading { wall_us: show(wall), cluster_us: cluster.map(show), fence_us: 0 };
    Sample { reading, sent_us, received_us: read_us + back }
}

fn sample(wall: i64, cluster: Option<i64>) -> Sample {
    delayed(wall, cluster, (0, 0))
}

fn round(members: usize, own: i64, samples: &[Sample]) -> Round<'_> {
    Round { members, own: TRUE + own, is_member: true, samples, has_waited: true }
}

/// Returns the error of a node's time after its first round, and whether that time is agreed.
fn started(round: &Round<'_>) -> (i64, bool) {
    let time = ClusterTime::start(round.own).after(round);
    (time.origin - TRUE, time.is_agreed)
}

#[test]
fn restarted_node_adopts_a_peers_time_or_the_earliest_clock() {
    assert_eq!(started(&round(3, HOUR, &[sample(-HOUR, Some(0))])), (0, true));
    assert_eq!(started(&round(5, -HOUR, &[sample(0, Some(0))])), (0, true));
    assert_eq!(started(&round(3, SECOND, &[sample(0, None)])), (0, true));
    assert_eq!(started(&round(3, -HOUR, &[sample(0, None), sample(0, None)])), (0, true));
    assert_eq!(started(&round(5, SECOND, &[sample(0, None)])), (0, false), "no majority");
    assert_eq!(started(&round(5, -HOUR, &[sample(0, None), sample(0, None)])), (0, false));
    let all = [sample(0, None)];
    assert_eq!(started(&Round { has_waited: false, ..round(2, SECOND, &all) }), (0, true));
    assert_eq!(started(&round(3, HOUR, &[])), (HOUR, false));
    assert_eq!(started(&round(1, HOUR, &[])), (HOUR, true));
}

#[test]
fn two_distant_clocks_dispute_the_time() {
    let samples = [sample(0, None)];
    for (members, own) in [(2, HOUR), (2, -HOUR), (3, HOUR), (3, -HOUR), (5, -HOUR)] {
        let round = round(members, own, &samples);
        assert!(round.is_disputed() && !started(&round).1, "{round:?}");
    }
    assert!(round(5, 0, &[sample(HOUR, None); 2]).is_disputed(), "the two may be wrong");
    assert!(!round(3, SECOND, &samples).is_disputed());
    assert!(!round(3, 0, &[delayed(0, None, (5_000_000, 0))]).is_disputed());
}

#[test]
fn starting_majority_first_waits_for_the_other_members() {
    let samples = [sample(0, None)];
    assert!(!started(&Round { has_waited: false, ..round(3, 0, &samples) }).1);
}

#[test]
fn two_clocks_of_three_keep_the_last_time() {
    assert_eq!(RIGHT.after(&round(3, HOUR, &[sample(HOUR, Some(0))])), RIGHT);
    assert_eq!(RIGHT.after(&round(3, -HOUR, &[])), RIGHT);
}

#[test]
fn smaller_cluster_follows_only_all_of_its_clocks() {
    assert_eq!(RIGHT.after(&round(2, HOUR, &[sample(0, Some(0))])), RIGHT);
    assert_eq!(RIGHT.after(&round(2, HOUR, &[sample(HOUR, Some(0))])).origin, TRUE + HOUR);
    assert_eq!(RIGHT.after(&round(1, -HOUR, &[])).origin, TRUE - HOUR);
}

#[test]
fn suspended_node_catches_up_with_one_peer() {
    let resumed = ClusterTime { origin: TRUE - HOUR, ..RIGHT };
    assert_eq!(resumed.after(&round(3, 0, &[sample(0, Some(0))])), RIGHT);
    assert_eq!(RIGHT.after(&round(3, 0, &[sample(0, Some(-HOUR))])), RIGHT);
}

#[test]
fn clock_of_a_non_member_does_not_count() {
    let samples = [sample(HOUR, Some(0)), sample(0, Some(0))];
    assert_eq!(RIGHT.after(&Round { is_member: false, ..round(3, HOUR, &samples) }), RIGHT);
}

#[test]
fn slow_reply_makes_no_clock_wrong() {
    assert_eq!(RIGHT.error_of_peer(&delayed(0, None, (1_900_000, 0))), None);
    assert_eq!(RIGHT.error_of_peer(&delayed(-HOUR, None, (500, 500))), Some(-HOUR));
    assert_eq!(RIGHT.error_of_own(TRUE + TOLERANCE_US), None);
    assert_eq!(RIGHT.error_of_own(TRUE + SECOND), Some(SECOND));
}

fn error() -> impl Strategy<Value = i64> {
    prop_oneof![-HOUR..HOUR, -SECOND..SECOND]
}

/// For each of nine members: its error if its clock is wrong, whether it answers, and the delays.
fn members(delay_max: u64) -> impl Strategy<Value = Vec<(i64, bool, (u64, u64))>> {
    vec((error(), any::<bool>(), (0..=delay_max, 0..=delay_max)), 9)
}

proptest! {
    #[test]
    fn time_is_the_median_if_all_answer(
        (last, mut errors) in (error(), (0..5_usize).prop_flat_map(|n| vec(error(), 2 * n + 1))),
        is_agreed: bool,
    ) {
        let samples = Vec::from_iter(errors[1..].iter().map(|error| sample(*error, None)));
        let time = ClusterTime { origin: TRUE + last, is_agreed };
        let time = time.after(&round(errors.len(), errors[0], &samples));
        errors.sort_unstable();
        prop_assert_eq!(time.origin - TRUE, errors[errors.len() / 2]);
    }

    /// In each round, other members have wrong clocks, and others answer.
    #[test]
    fn wrong_minority_moves_the_time_by_at_most_one_delay(
        count in 2..=9_usize,
        rounds in vec((0..9_usize, members(20_000)), 1..20),
    ) {
        let mut time = RIGHT;
        for (first_wrong, members) in rounds {
            let is_wrong = |member: usize| (member + first_wrong) % count < count / 2;
            let error = |member: usize| if is_wrong(member) { members[member].0 } else { 0 };
            let peers = (1..count).filter(|peer| members[*peer].1);
            let samples = peers.map(|peer| delayed(error(peer), Some(0), members[peer].2));
            time = time.after(&round(count, error(0), &Vec::from_iter(samples)));
            prop_assert!(time.is_agreed && (time.origin - TRUE).abs() <= 20_000, "{:?}", time);
        }
    }

    #[test]
    fn right_clocks_give_the_exact_time_whatever_the_delays(
        count in 1..=9_usize,
        rounds in vec(members(2_000_000), 1..10),
    ) {
        let mut time = ClusterTime::start(TRUE);
        for members in rounds {
            let peers = members[1..count].iter().filter(|(_, answers, _)| *answers);
            let samples = peers.map(|(_, _, delays)| delayed(0, None, *delays));
            time = time.after(&round(count, 0, &Vec::from_iter(samples)));
            prop_assert_eq!(time.origin, TRUE);
        }
    }

    #[test]
    fn agreed_first_time_is_close_and_not_ahead_with_a_wrong_minority(
        count in 1..=9_usize,
        first_wrong in 0..9_usize,
        members in members(0),
    ) {
        let is_wrong = |member: usize| (member + first_wrong) % count < (count - 1) / 2;
        let error = |member: usize| if is_wrong(member) { members[member].0 } else { 0 };
        let peers = (1..count).filter(|peer| members[*peer].1);
        let samples = Vec::from_iter(peers.map(|peer| sample(error(peer), None)));
        let (ahead, is_agreed) = started(&round(count, error(0), &samples));
        let answers = |member: &usize| *member == 0 || members[*member].1;
        let right = (0..count).filter(answers).filter(|member| !is_wrong(*member)).count();
        prop_assert!(is_agreed || right <= count / 2);
        prop_assert!((-DISPUTE_US..=0).contains(&ahead) || !is_agreed);
    }

    #[test]
    fn no_reading_overflows(wall_us: u64, cluster_us: Option<u64>, count in 2..5_usize) {
        let reading = Reading { wall_us, cluster_us, fence_us: 0 };
        let samples = vec![Sample { reading, sent_us: 1, received_us: 9 }; count - 1];
        let round = round(count, 0, &samples);
        let time = ClusterTime::start(TRUE).after(&round);
        if count == 2 && cluster_us.is_none() && round.is_disputed() {
            prop_assert!(!time.is_agreed);
        } else {
            prop_assert!(time.is_agreed);
        }
        prop_assert!(time.error_of_peer(&samples[0]).is_none_or(|error| error.abs() > TOLERANCE_US));
    }

    #[test]
    fn fence_clock_stays_above_every_number(steps in vec((0..1_u64 << 30, 0..FLOOR_MAX_US), 1..50)) {
        let (mut clock, mut at_us, mut highest) = (FenceClock::default(), 0, 0);
        for (elapsed_us, fence_us) in steps {
            at_us += elapsed_us;
            prop_assert!(clock.read(at_us) >= highest + elapsed_us / 2);
            clock = clock.max(FenceClock::showing(fence_us, at_us));
            highest = fence_us.max(highest);
            prop_assert!(clock.read(at_us) >= highest);
        }
    }
}
