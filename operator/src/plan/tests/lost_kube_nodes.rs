//! Tests the permanent loss of Kubernetes nodes that hold members' volumes.

use super::*;

/// Returns a snapshot of three members, in which those in `gone` have lost their Kubernetes nodes.
fn stranded(gone: &[usize]) -> Snapshot {
    let idle = scenario(3, 3).snapshot();
    let known = plan(&idle).status;
    let mut scenario = scenario(3, 3);
    gone.iter().for_each(|number| scenario.pods[*number].running = false);
    let mut snapshot = scenario.snapshot();
    snapshot.cluster.status = Some(known);
    snapshot.cluster.spec.repair.replace_after_seconds = 600;
    let kube_nodes =
        gone.iter().map(|number| (format!("demo-default-{number}"), format!("w{number}")));
    snapshot.lost_kube_nodes = Ok(kube_nodes.collect());
    for number in gone {
        let pod = snapshot.pods.get_mut(&format!("demo-default-{number}")).unwrap();
        pod.kube_node.clear();
        (pod.scheduler_message, pod.failure_reason) =
            ("had volume node affinity conflict".to_owned(), None);
    }
    snapshot
}

/// Returns the snapshot `seconds` after the planner first processed it.
fn later(snapshot: &Snapshot, seconds: i64) -> Snapshot {
    let mut later = next_snapshot(snapshot, &plan(snapshot));
    later.now += SignedDuration::from_secs(seconds);
    later
}

fn degraded_message(plan: &Plan) -> &str {
    let mut conditions = plan.status.conditions.iter();
    &conditions.find(|entry| entry.type_ == condition::DEGRADED).unwrap().message
}

#[test]
fn lost_volume_is_deleted_after_the_configured_delay() {
    let snapshot = stranded(&[2]);
    let first = plan(&snapshot);
    assert_eq!(actions(&first), Vec::<&Step>::new());
    assert_eq!(condition_state(&first, condition::DEGRADED), ("True", "WorkerGone"));
    assert!(
        degraded_message(&first).ends_with("will delete it at 2026-01-01T00:10:00Z"),
        "{}",
        degraded_message(&first)
    );
    assert_eq!(actions(&plan(&later(&snapshot, 599))), Vec::<&Step>::new());
    let due = plan(&later(&snapshot, 600));
    let [Step::DeleteVolume { name, uid }] = actions(&due)[..] else { panic!("{:?}", due.steps) };
    assert_eq!((name.as_str(), uid.as_str()), ("data-demo-default-2", "volume-2"));
}

#[test]
fn lost_volume_is_kept_without_majority_or_confirmation() {
    let two = stranded(&[1, 2]);
    let planned = plan(&later(&two, 1_000));
    assert_eq!(actions(&planned), Vec::<&Step>::new());
    assert!(
        degraded_message(&planned).contains("automatic replacement is blocked"),
        "{}",
        degraded_message(&planned)
    );
    // A second member is down for an unrelated reason.
    let mut other = stranded(&[1, 2]);
    other.lost_kube_nodes.as_mut().unwrap().remove("demo-default-1");
    assert_eq!(actions(&plan(&later(&other, 1_000))), Vec::<&Step>::new());
    let mut forbidden = later(&stranded(&[2]), 1_000);
    forbidden.lost_kube_nodes = Err("nodes is forbidden".to_owned());
    let planned = plan(&forbidden);
    assert_eq!(actions(&planned), Vec::<&Step>::new());
    let kept = planned.status.node_statuses.iter().any(|row| row.worker_gone_since.is_some());
    assert!(kept, "the recorded time is kept");
    let mut conditions = planned.status.conditions.iter();
    let message = &conditions.find(|entry| entry.type_ == condition::PROGRESSING).unwrap().message;
    assert!(message.contains("rbac.workers=true: nodes is forbidden"), "{message}");
}
