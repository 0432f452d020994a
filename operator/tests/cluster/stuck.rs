//! Scenarios in which a pod does not become ready. It must block the rollout and nothing else.

use kvasir_admin_api::OperationKind;
use serde_json::{Value, json};

use crate::moving::{
    assert_healthy, converge, document, operation_states, owned, scale_to, status_and_reason,
};
use crate::operator::TestBench;

fn image(bench: &TestBench, pod: &str) -> Value {
    bench.object("pods", pod).expect("it is there")["spec"]["containers"][0]["image"].clone()
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn unschedulable_scale_up_can_be_reverted_during_rollout() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
    scale_to(&bench, 6);
    converge(&bench).await;
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    converge(&bench).await;
    let images = (image(&bench, "demo-default-4"), image(&bench, "demo-default-5"));
    assert_eq!(images, (json!("kvasir:1.0.0"), json!("kvasir:2.0.0")), "the last is unschedulable");
    scale_to(&bench, 5);
    converge(&bench).await;
    assert_healthy(&bench, 5);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn stuck_rollout_does_not_block_join_or_replace() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.faults().unready.insert("demo-default-2".to_owned());
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    converge(&bench).await;
    assert_eq!(bench.status()["operation"]["type"], "Restart");
    bench.lose_volume("demo-default-1");
    bench.world.settle();
    scale_to(&bench, 4);
    converge(&bench).await;
    assert_eq!(operation_states(&bench, OperationKind::Replace).len(), 1);
    assert_eq!(document(&bench).members.len(), 4);
    assert_eq!(image(&bench, "demo-default-0"), "kvasir:1.0.0", "the rollout waits");
    bench.world.faults().unready.clear();
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn crashing_member_gets_fixed_spec_while_data_moves() {
    let bench = TestBench::formed(|_| {}).await;
    bench.world.nodes().moves_stalled = true;
    scale_to(&bench, 4);
    converge(&bench).await;
    let join = bench.status()["operation"]["id"].clone();
    let crashing = ("demo-default-1".to_owned(), "kvasir:1.0.0".to_owned());
    bench.world.faults().crashing.insert(crashing);
    bench.world.settle();
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    converge(&bench).await;
    let images = (image(&bench, "demo-default-0"), image(&bench, "demo-default-1"));
    assert_eq!(
        images,
        (json!("kvasir:1.0.0"), json!("kvasir:2.0.0")),
        "only the crashing pod is updated"
    );
    assert_eq!(bench.status()["operation"]["id"], join);
    bench.world.nodes().moves_stalled = false;
    converge(&bench).await;
    assert_healthy(&bench, 4);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rollout_waits_while_a_pod_is_unschedulable() {
    let bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
    bench.edit(|spec| {
        spec["nodes"] = json!(6);
        spec["image"] = json!("kvasir:2.0.0");
    });
    converge(&bench).await;
    assert_eq!(bench.status()["readyNodes"], 5);
    assert_eq!(bench.condition("Progressing"), status_and_reason("True", "RingNotHealthy"));
    assert!(bench.message("Progressing").contains("cannot schedule demo-default-5"));
    scale_to(&bench, 5);
    converge(&bench).await;
    assert_healthy(&bench, 5);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn unschedulable_pods_run_once_kube_nodes_are_shared() {
    for at_once in [false, true] {
        let bench = TestBench::formed(|spec| spec["nodes"] = json!(5)).await;
        if !at_once {
            scale_to(&bench, 7);
            converge(&bench).await;
            assert_eq!(bench.condition("Progressing"), status_and_reason("True", "Unschedulable"));
            assert!(bench.message("Progressing").contains("allowMultipleNodesPerWorker"));
        }
        bench.edit(|spec| {
            spec["nodes"] = json!(7);
            spec["topology"]["allowMultipleNodesPerWorker"] = json!(true);
        });
        converge(&bench).await;
        assert_eq!(
            bench.condition("Ready"),
            status_and_reason("True", "AllNodesServe"),
            "{:#}",
            bench.status()
        );
        // Several pods share the Kubernetes node that became free first. One machine never holds
        // two replicas of a key, so these pods own fewer replicas than the other pods.
        assert!(owned(&bench).values().all(|replicas| *replicas > 0) && owned(&bench).len() == 7);
        assert_eq!(bench.violations(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn crashing_image_reaches_only_one_pod() {
    let bench = TestBench::formed(|_| {}).await;
    let crashes = |pod: &str, image: &str| {
        bench.world.faults().crashing.insert((pod.to_owned(), image.to_owned()));
        bench.world.settle();
    };
    crashes("demo-default-2", "kvasir:2.0.0");
    bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
    converge(&bench).await;
    assert_eq!(image(&bench, "demo-default-2"), "kvasir:2.0.0");
    // A pod with the old image crashes too. It must not be given the new image.
    crashes("demo-default-1", "kvasir:1.0.0");
    converge(&bench).await;
    assert_eq!(image(&bench, "demo-default-1"), "kvasir:1.0.0", "the pod keeps its image");
    bench.world.faults().crashing.clear();
    bench.world.settle();
    converge(&bench).await;
    assert_healthy(&bench, 3);
}
