//! Scenarios in which an older status or etcd snapshot is restored, both in an idle cluster and in
//! the middle of each change. The ring must not roll back, and the final state must be the same.

use std::collections::BTreeSet;

use kvasir_admin_api::OperationKind;
use serde_json::Value;

use crate::matrix::{CHANGES, Change, base, start};
use crate::moving::{
    assert_healthy, converge, document, operation_states, scale_to, status_and_reason,
};
use crate::operator::{RunOutcome, TestBench};

/// Scales to `to` nodes one simulation step at a time, and returns every status on the way.
async fn statuses(bench: &mut TestBench, to: i32) -> Vec<Value> {
    let mut all = vec![bench.status()];
    let mut run = bench.new_run(None);
    scale_to(bench, to);
    for _ in 0..120 {
        bench.pass(&mut run).await;
        bench.world.turn();
        let current = bench.status();
        if all.last() != Some(&current) {
            all.push(current);
        }
    }
    converge(bench).await;
    assert_healthy(bench, usize::try_from(to).expect("a small number"));
    all
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn stale_status_does_not_rewind_ring() {
    let mut bench = TestBench::formed(|_| {}).await;
    bench.slow = true;
    let mut old = statuses(&mut bench, 5).await;
    old.extend(statuses(&mut bench, 3).await);
    let small = bench.fork();
    // The nodes that left are members again, under the identities that they had.
    old.extend(statuses(&mut bench, 5).await);
    assert!(old.len() > 30, "only {} statuses", old.len());
    // Restore each old status once, alternating between the 3-node and the 5-node cluster.
    for (current, status) in [&small, &bench].into_iter().cycle().zip(&old) {
        let bench = current.fork();
        let (before, pods) = (document(&bench), bench.names("pods"));
        bench.change("kvclusters", crate::operator::NAME, |cluster| {
            cluster["status"] = status.clone();
        });
        converge(&bench).await;
        let after = document(&bench);
        assert_eq!(after.members, before.members, "{status:#}");
        assert_eq!(after.table, before.table, "{status:#}");
        assert_eq!(bench.names("pods"), pods, "{status:#}");
        assert_eq!(bench.condition("Ready").0, "True", "{status:#}");
        assert_eq!(bench.violations(), Vec::<String>::new(), "{status:#}");
    }
}

#[tokio::test]
async fn etcd_restore_does_not_rewind_ring() {
    let bench = TestBench::formed(|_| {}).await;
    let snapshot = bench.world.api.state().store.clone();
    scale_to(&bench, 4);
    converge(&bench).await;
    assert_healthy(&bench, 4);
    let before = document(&bench);
    // After the restore, Kubernetes knows only three nodes, but the ring has four members.
    bench.world.restore(snapshot);
    assert_eq!(bench.names("pods").len(), 3);
    converge(&bench).await;
    assert_healthy(&bench, 3);
    let after = document(&bench);
    assert!(after.epoch > before.epoch, "the ring is neither formed again nor rolled back");
    assert_eq!(bench.world.nodes().formed, 1);
    // The fourth member lost its PVC in the restore, so it was replaced before it could leave.
    assert_eq!(operation_states(&bench, OperationKind::Replace).len(), 1);
    assert_eq!(operation_states(&bench, OperationKind::Leave).len(), 1);
}

/// Runs a change step by step. Returns a copy of the world at each new status, and the final one.
async fn snapshots(change: &Change) -> (Vec<TestBench>, TestBench) {
    let bench = start(&base(change).await, change, true);
    let mut run = bench.new_run(None);
    let mut snapshots = vec![bench.fork()];
    let mut last = bench.status();
    for _ in 0..120 {
        bench.pass(&mut run).await;
        let current = bench.status();
        if current != last {
            snapshots.push(bench.fork());
            last = current;
        }
        bench.world.turn();
    }
    assert_eq!(bench.converge(&mut run).await, RunOutcome::Converged, "{}", change.name);
    assert_eq!(bench.violations(), Vec::<String>::new(), "{}", change.name);
    (snapshots, bench)
}

/// Counts the PVCs that `older` lacks. Restoring that snapshot loses their volumes.
fn count_forgotten_claims(current: &TestBench, older: &TestBench) -> usize {
    let claims = |bench: &TestBench| -> BTreeSet<String> {
        let names = bench.names("persistentvolumeclaims");
        let claim = |name: &String| bench.object("persistentvolumeclaims", name);
        let uid = |claim: Value| claim["metadata"]["uid"].to_string();
        names.iter().filter_map(claim).map(uid).collect()
    };
    claims(current).difference(&claims(older)).count()
}

/// Restores the snapshot `older` in a copy of `current`, and checks that the ring does not roll
/// back and that the change completes. If that loses two volumes at once, too few replicas may
/// remain, and the status must report it.
async fn check_restore(label: &str, current: &TestBench, older: &TestBench, expected: &TestBench) {
    let bench = current.fork();
    let before = document(&bench);
    bench.world.restore(older.world.api.state().store.clone());
    assert_eq!(bench.converge(&mut bench.new_run(None)).await, RunOutcome::Converged, "{label}");
    let after = document(&bench);
    assert!(after.epoch >= before.epoch, "{label}: from epoch {} to {}", before.epoch, after.epoch);
    assert_eq!(after.cluster_id, before.cluster_id, "{label}");
    assert_eq!(bench.world.nodes().formed, 1, "{label}");
    assert_eq!(bench.violations(), Vec::<String>::new(), "{label}");
    let is_degraded = |reason| bench.condition("Degraded") == status_and_reason("True", reason);
    if is_degraded("LostVolume") || is_degraded("LossNotAccepted") {
        let lost = count_forgotten_claims(current, older);
        assert!(lost > 1, "{label}: a single lost volume must be replaced");
        let stays = |id| after.members.contains_key(id);
        assert!(
            before.members.keys().all(stays),
            "{label}: a replica was given up that no other node has"
        );
        return;
    }
    assert_eq!(bench.condition("Ready").0, "True", "{label}: {:#}", bench.status());
    assert_eq!(bench.normalized_state(), expected.normalized_state(), "{label}");
}

/// Restores every second snapshot of a change after its end, and two while it is running.
async fn check_mid_change_snapshots(name: &str) {
    let change = CHANGES.iter().find(|change| change.name == name).expect("it is one of them");
    let (snapshots, end) = snapshots(change).await;
    let in_flight = |bench: &TestBench| !bench.status()["operation"].is_null();
    let count = snapshots.iter().filter(|bench| in_flight(bench)).count();
    assert!(count > 2, "{name}: a journal in {count} of {} moments", snapshots.len());
    for (number, older) in snapshots.iter().enumerate().step_by(2) {
        check_restore(&format!("{name}, snapshot {number} at the end"), &end, older, &end).await;
    }
    for number in [snapshots.len() / 3, snapshots.len() * 2 / 3] {
        let (current, older) = (&snapshots[number], number / 2);
        let label = format!("{name}, snapshot {older} in moment {number}");
        check_restore(&label, current, &snapshots[older], &end).await;
    }
    println!("{name}: {} snapshots, {count} of them with an operation", snapshots.len());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn etcd_restore_of_scale_up_keeps_ring() {
    check_mid_change_snapshots("scale up").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn etcd_restore_of_scale_up_by_two_keeps_ring() {
    check_mid_change_snapshots("scale up by two").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn etcd_restore_of_scale_down_keeps_ring() {
    check_mid_change_snapshots("scale down").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn etcd_restore_of_scale_down_by_two_keeps_ring() {
    check_mid_change_snapshots("scale down by two").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn etcd_restore_of_volume_deleting_scale_down_keeps_ring() {
    check_mid_change_snapshots("scale down, volumes deleted").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn etcd_restore_of_replace_keeps_ring() {
    check_mid_change_snapshots("replace").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn etcd_restore_of_rack_change_keeps_ring() {
    check_mid_change_snapshots("a rack gives way to another").await;
}
