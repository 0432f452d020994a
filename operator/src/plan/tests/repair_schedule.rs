//! Tests when a repair starts and ends.

use super::*;
use crate::crd::NodeState;

/// Returns the snapshot in which every node reports this progress for the current repair.
fn with_repair_progress(snapshot: &Snapshot, done: u32, skipped: u32) -> Snapshot {
    let mut updated = snapshot.clone();
    let journal =
        updated.cluster.status.as_ref().and_then(|status| status.operation.clone()).unwrap();
    let record = OperationRecord {
        operation: RingOperation {
            rebalance: false,
            also: BTreeSet::new(),
            ..RingOperation::new(OperationKind::Repair)
        },
        state: OperationState::Done,
        started: 2,
        finished: 2,
    };
    for pod in updated.pods.values_mut() {
        let ObservedNode::Responded(response) = &mut pod.node else { continue };
        let known = OperationStatus::from_record(&journal.id, &record);
        response.operation = ObservedOperation::Known(Box::new(known));
        response.repair = Some(Box::new(RepairStatus {
            running: done + skipped < 8,
            comparisons_total: 8,
            comparisons_done: done,
            comparisons_skipped: skipped,
            operation: Some(journal.id.clone()),
            ..RepairStatus::default()
        }));
    }
    updated
}

fn later(snapshot: &Snapshot, seconds: i64) -> Snapshot {
    let now = snapshot.now.checked_add(SignedDuration::from_secs(seconds)).unwrap();
    Snapshot { now, ..snapshot.clone() }
}

#[test]
fn repair_request_keeps_the_cluster_ready() {
    let day = later(&with_objects_applied(&scenario(3, 3).snapshot()), 86_400);
    let requesting = plan(&day);
    assert!(matches!(requesting.steps[..], [Step::Post { .. }]), "{:?}", requesting.steps);
    assert_eq!(condition_state(&requesting, condition::READY), ("True", "AllNodesServe"));
}

#[test]
fn repair_starts_on_schedule_and_ends_when_all_finish() {
    let idle = scenario(3, 3).snapshot();
    assert_eq!(actions(&plan(&later(&idle, 86_399))), Vec::<&Step>::new());
    let day = later(&idle, 86_400);
    let requesting = plan(&day);
    let [Step::Post { request, .. }] = actions(&requesting)[..] else {
        panic!("{:?}", requesting.steps)
    };
    assert_eq!((request.kind, request.node), (OperationKind::Repair, None));
    let half = plan(&with_repair_progress(&next_snapshot(&day, &requesting), 4, 0));
    let journal = half.status.operation.clone().unwrap();
    assert_eq!((journal.step, journal.progress_percent), (OperationStep::Posted, Some(50)));
    assert_eq!(half.status.repair, day.cluster.status.as_ref().unwrap().repair);
    let complete = plan(&with_repair_progress(&next_snapshot(&day, &half), 8, 0));
    assert_eq!(complete.status.operation, None);
    let record = complete.status.repair.unwrap();
    assert_eq!((record.completed_at, record.attempted_at), (Some(Time(day.now)), None));
}

#[test]
fn repair_is_retried_after_skip_or_rejection() {
    let day = later(&scenario(3, 3).snapshot(), 86_400);
    let requesting = plan(&day);
    let step = actions(&requesting)[0].clone();
    let skipped = plan(&with_repair_progress(
        &next_snapshot(&day, &plan(&with_repair_progress(&next_snapshot(&day, &requesting), 4, 0))),
        7,
        1,
    ));
    let mut rejected = next_snapshot(&day, &requesting);
    rejected.failures = vec![StepFailure {
        step: step.describe(),
        reason: "Refused".to_owned(),
        message: "this version does not".to_owned(),
        problem: Some(Box::new(Problem::new(code::UNSUPPORTED_OPERATION, "no"))),
        non_blocking: false,
        invalid_spec: false,
        generation: None,
    }];
    for abandoned in [skipped, plan(&rejected)] {
        assert_eq!((abandoned.status.operation.clone(), actions(&abandoned)), (None, vec![]));
        let record = abandoned.status.repair.clone().unwrap();
        assert_eq!(record.attempted_at, Some(Time(day.now)));
        let soon = next_snapshot(&later(&day, 299), &abandoned);
        assert_eq!(actions(&plan(&soon)), Vec::<&Step>::new());
        let again = plan(&next_snapshot(&later(&day, 300), &abandoned));
        assert_eq!(actions(&again).len(), 1, "{:?}", again.steps);
        assert_ne!(actions(&again)[0].describe(), step.describe(), "the retry has a new ID");
    }
}

#[test]
fn repair_is_preempted_and_needs_a_healthy_ring() {
    let day = later(&scenario(3, 3).snapshot(), 86_400);
    let half = plan(&with_repair_progress(&next_snapshot(&day, &plan(&day)), 4, 0));
    let mut newer = with_repair_progress(&next_snapshot(&day, &half), 5, 0);
    newer.cluster.spec.image = "k:2".to_owned();
    apply_current_template(&mut newer);
    let rolling = plan(&newer);
    assert!(matches!(actions(&rolling)[..], [Step::Evict(_)]), "{:?}", rolling.steps);
    assert!(rolling.status.repair.unwrap().attempted_at.is_some());
    let mut unhealthy = scenario(3, 3);
    unhealthy.pods[1].running = false;
    let unhealthy = plan(&later(&unhealthy.snapshot(), 300_000));
    assert_eq!(actions(&unhealthy), Vec::<&Step>::new());
    assert_eq!(condition_state(&unhealthy, condition::REPAIR_OVERDUE), ("True", "Overdue"));
    assert_eq!(condition_state(&half, condition::REPAIR_OVERDUE), ("False", "InTime"));
}

#[test]
fn repair_of_returned_member_skips_the_retry_delay() {
    let day = later(&scenario(3, 3).snapshot(), 86_400);
    let skipped = plan(&with_repair_progress(&next_snapshot(&day, &plan(&day)), 7, 1));
    assert!(skipped.status.repair.as_ref().unwrap().attempted_at.is_some());
    let mut broken = next_snapshot(&later(&day, 1), &skipped);
    let rows = &mut broken.cluster.status.as_mut().unwrap().node_statuses;
    rows[1].state = NodeState::Down;
    rows[1].away_since = Some(Time(day.now.checked_sub(SignedDuration::from_hours(9)).unwrap()));
    let away = rows[1].node_id.clone();
    let back = plan(&broken);
    let requesting = plan(&next_snapshot(&later(&broken, 1), &back));
    let [Step::Post { request, .. }] = actions(&requesting)[..] else {
        panic!("{:?}", requesting.steps)
    };
    assert_eq!(request.node.map(|id| id.to_string()), Some(away));
}
