//! Planning time, shares and number of moves in clusters of up to a thousand nodes.

use super::*;

/// Whether to plan for a thousand nodes, as `tests/run soak --models` does in a release build.
fn is_full_scale() -> bool {
    std::env::var_os("KVASIR_THOUSAND_NODES").is_some()
}

/// Plans `goal` and prints the time taken. Checks that shares are even to within one replica, and
/// that the moves are within 5% of the lower bound.
fn plan_and_check(cluster: &Cluster, goal: &Goal, label: &str) -> Cluster {
    let started = std::time::Instant::now();
    let planned = plan(cluster, goal).unwrap();
    let elapsed = started.elapsed();
    let after = slot_counts(&planned.target);
    let total = cluster.table.len() as u64 * 3;
    let (low, high) = (total / after.len() as u64, total.div_ceil(after.len() as u64));
    assert!(after.values().all(|count| (low..=high).contains(count)), "{label}: uneven");
    let (moved, min_moves) = (planned.moves.len() as u64, planned.min_moves);
    let after = apply_plan(cluster, &planned);
    let metrics = measure(&after, "dc1").unwrap();
    println!(
        "{label}: {elapsed:?}, {moved} replicas moved, at least {min_moves} had to; partners {:.1} in the \
         mean, {} at most; {:.2} % of pairs cost a quorum",
        metrics.partners_mean,
        metrics.partners_most,
        100.0 * metrics.pairs.chance()
    );
    assert!(moved * 100 <= min_moves * 105, "{label}: {moved} moved, {min_moves} had to");
    if is_full_scale() {
        assert!(elapsed.as_secs() < 5, "{label}: {elapsed:?}");
    }
    after
}

#[test]
fn large_cluster_plans_are_fast_and_move_little() {
    let (nodes, k) = if is_full_scale() { (999, 14) } else { (90, 11) };
    let name = |label: &str| format!("{nodes} nodes, {} partitions, {label}", 1 << k);
    let joining = |numbers: std::ops::Range<usize>| {
        Goal::Join(numbers.map(|number| (id(number), plain_member(number))).collect())
    };
    let cluster = uniform_cluster(nodes, k);
    // A single join makes one of the three zones larger. Only at full scale is the difference small
    // enough for all shares to stay within one replica, as `plan_and_check` requires.
    if is_full_scale() {
        plan_and_check(&cluster, &joining(nodes..nodes + 1), &name("one joins"));
    }
    let grown = plan_and_check(&cluster, &joining(nodes..nodes + 3), &name("three join"));
    let shrink = Goal::Leave((0..3).map(id).collect());
    plan_and_check(&grown, &shrink, &name("three others leave"));
    let doubled = plan_and_check(&cluster, &joining(nodes..nodes * 2), &name("as many join"));
    let half = Goal::Leave((0..nodes).map(id).collect());
    plan_and_check(&doubled, &half, &name("the original nodes leave"));
}
