//! Tests the permanent loss of Kubernetes nodes with local volumes.

use std::sync::Arc;

use kvasir_admin_api::OperationKind;
use serde_json::{Value, json};

use crate::api::process::{CrashPoint, CrashTiming};
use crate::moving::{assert_healthy, converge, operation_states, status_and_reason};
use crate::operator::{OperatorRun, RunOutcome, TestBench};

/// Forms three nodes on local volumes, then removes the Kubernetes node of the second.
async fn stranded(replace_after_seconds: i64) -> (TestBench, String) {
    let bench = TestBench::formed(|spec| {
        spec["repair"] = json!({"replaceAfterSeconds": replace_after_seconds});
    })
    .await;
    bench.world.bind_volumes();
    let pod = bench.object("pods", "demo-default-1").expect("the pod exists");
    let kube_node = pod["spec"]["nodeName"].as_str().expect("the pod is scheduled").to_owned();
    bench.world.remove_kube_node(&kube_node);
    converge(&bench).await;
    (bench, kube_node)
}

/// Starts an operator whose clock is `minutes` ahead of the default.
fn operator_after(bench: &TestBench, minutes: i32, crash_point: Option<CrashPoint>) -> OperatorRun {
    let mut run = bench.new_run(crash_point);
    run.operator.clock =
        Arc::new(move || format!("2026-01-01T01:{minutes:02}:00Z").parse().expect("a time"));
    run
}

fn pvc_uid(bench: &TestBench) -> Value {
    bench.object("persistentvolumeclaims", "data-demo-default-1").expect("the PVC exists")["metadata"]
        ["uid"]
        .clone()
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn lost_volume_is_replaced_after_the_configured_delay() {
    let (bench, _) = stranded(600).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "WorkerGone"));
    let before = pvc_uid(&bench);
    assert_eq!(bench.converge(&mut operator_after(&bench, 9, None)).await, RunOutcome::Converged);
    assert_eq!(pvc_uid(&bench), before, "it is too early");
    for (write, timing) in
        (1..=4).flat_map(|write| [(write, CrashTiming::Before), (write, CrashTiming::After)])
    {
        let bench = bench.fork();
        let mut crashing = operator_after(&bench, 10, Some(CrashPoint { write, timing }));
        assert_eq!(
            bench.converge(&mut crashing).await,
            RunOutcome::Died,
            "{timing:?} write {write}"
        );
        assert_eq!(
            bench.converge(&mut operator_after(&bench, 10, None)).await,
            RunOutcome::Converged
        );
        assert_healthy(&bench, 3);
        assert_ne!(pvc_uid(&bench), before);
        assert_eq!(operation_states(&bench, OperationKind::Replace).len(), 1);
        assert_eq!(bench.violations(), Vec::<String>::new(), "{timing:?} write {write}");
    }
}

#[tokio::test]
async fn lost_kube_node_that_returns_keeps_its_member() {
    let (bench, kube_node) = stranded(600).await;
    let before = pvc_uid(&bench);
    bench.world.add_kube_node(&kube_node);
    assert_eq!(bench.converge(&mut operator_after(&bench, 30, None)).await, RunOutcome::Converged);
    assert_healthy(&bench, 3);
    assert_eq!(pvc_uid(&bench), before);
    assert_eq!(operation_states(&bench, OperationKind::Replace).len(), 0);
    let status = bench.status();
    assert!(!status.to_string().contains("workerGoneSince"), "{status:#}");
}

#[tokio::test]
async fn lost_volume_is_kept_unless_replacement_is_enabled() {
    let (bench, _) = stranded(0).await;
    let before = pvc_uid(&bench);
    assert_eq!(bench.converge(&mut operator_after(&bench, 59, None)).await, RunOutcome::Converged);
    assert_eq!(pvc_uid(&bench), before);
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "MembersDown"));
}
