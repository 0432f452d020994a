//! Tests operations that fail or that the nodes reject.

use kvasir_core::ring::OperationSummary;

use super::*;

/// Returns the snapshot in which the nodes report that the last member's leave failed.
fn with_failed_leave(idle: &Snapshot) -> Snapshot {
    let (kind, node) = (OperationKind::Leave, Some(id(2)));
    let record = OperationRecord {
        operation: RingOperation { node, also: BTreeSet::new(), ..RingOperation::new(kind) },
        state: OperationState::Failed(OperationSummary {
            replaces: None,
            moves: 5,
            moved: 3,
            bytes: 9,
        }),
        started: 1,
        finished: 1,
    };
    let mut snapshot = idle.clone();
    for pod in snapshot.pods.values_mut() {
        let ObservedNode::Responded(response) = &mut pod.node else { continue };
        response.status.operations.push(OperationStatus::from_record("leave-3", &record));
    }
    snapshot
}

#[test]
fn failed_operation_is_reported_and_blocks_nothing() {
    let idle = scenario(3, 3).snapshot();
    let degraded = plan(&with_failed_leave(&idle));
    assert_eq!(condition_state(&degraded, condition::DEGRADED), ("True", "OperationFailed"));
    let reported =
        degraded.status.conditions.iter().find(|entry| entry.type_ == condition::DEGRADED).unwrap();
    assert!(
        reported.message.contains("leave-3 failed") && reported.message.contains("2 of 5"),
        "{reported:?}"
    );
    assert_eq!(actions(&degraded), Vec::<&Step>::new());
    // The failure does not block the next operation, here the daily repair.
    let day = Snapshot {
        now: idle.now.checked_add(SignedDuration::from_secs(86_400)).unwrap(),
        ..with_failed_leave(&idle)
    };
    assert!(matches!(actions(&plan(&day))[..], [Step::Post { .. }]));
}

#[test]
fn new_admin_token_is_retried_while_it_propagates() {
    let snapshot = scenario(4, 3).snapshot();
    let joining = plan(&snapshot);
    let mut rejected = next_snapshot(&snapshot, &joining);
    rejected.failures = vec![StepFailure {
        step: actions(&joining)[0].describe(),
        reason: "NodeRefused".to_owned(),
        message: "not this node's token".to_owned(),
        problem: Some(Box::new(Problem::new(code::TOKEN_REFUSED, "no"))),
        non_blocking: false,
        invalid_spec: false,
        generation: None,
    }];
    let plan_with_token_age = |seconds: i64| {
        let at = snapshot.now.checked_sub(SignedDuration::from_secs(seconds)).unwrap();
        let mut secret = crate::render::token_secret(&snapshot.cluster);
        secret["metadata"]["creationTimestamp"] = json!(at.to_string());
        let mut with_secret = rejected.clone();
        with_secret.objects.insert(crate::snapshot::ObjectName::from_object(&secret), secret);
        plan(&with_secret)
    };
    assert_eq!(actions(&plan_with_token_age(100)), actions(&joining));
    let old = plan_with_token_age(200);
    assert_eq!(actions(&old), Vec::<&Step>::new());
    assert_eq!(condition_state(&old, condition::DEGRADED), ("True", "OperationRefused"));
}
