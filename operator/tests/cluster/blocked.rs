//! Tests that every blocker appears in a condition, with its cause and remedy.

use serde_json::json;

use crate::api::key;
use crate::moving::{converge, status_and_reason};
use crate::operator::{NS, TestBench};

impl TestBench {
    /// Creates an event about an object, as Kubernetes does for a problem.
    pub fn add_warning_event(&self, plural: &str, name: &str, reason: &str, note: &str) {
        let uid = &self.object(plural, name).expect("the object exists")["metadata"]["uid"];
        let event = json!({"regarding": {"uid": uid}, "reason": reason, "note": note});
        self.world
            .api
            .with_store(|store| store.create(key("events", NS, name), event))
            .expect("a new name");
    }

    pub fn cordon(&self, kube_nodes: &[&str], cordoned: bool) {
        for kube_node in kube_nodes {
            self.world.api.with_store(|store| {
                let key = key("nodes", "", kube_node);
                let mut object = store.get(&key).cloned().expect("a Kubernetes node");
                object["spec"]["unschedulable"] = json!(cordoned);
                store.replace(&key, object).expect("unchanged");
            });
        }
    }
}

#[tokio::test]
async fn replacement_on_shared_kube_node_reports_a_working_remedy() {
    let bench =
        TestBench::formed(|spec| spec["topology"] = json!({"allowMultipleNodesPerWorker": true}))
            .await;
    bench.cordon(&["w2", "w3", "w4"], true);
    bench.lose_volume("demo-default-2");
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.condition("Progressing"), status_and_reason("False", "OperationRefused"));
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "OperationRefused"));
    let message = bench.message("Ready");
    assert!(
        message.ends_with("kubectl delete -n default pvc/data-demo-default-2 pod/demo-default-2"),
        "{message}"
    );
    bench.cordon(&["w2"], false);
    bench.lose_volume("demo-default-2");
    bench.world.settle();
    converge(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True", "{}", bench.status());
}

#[tokio::test]
async fn quota_rejection_of_pods_is_reported() {
    let bench = TestBench::new();
    let mut run = bench.new_run(None);
    bench.create(|_| {});
    bench.pass(&mut run).await;
    bench.add_warning_event(
        "statefulsets",
        "demo-default",
        "FailedCreate",
        "must specify limits.cpu",
    );
    bench.pass(&mut run).await;
    assert!(
        bench.message("Progressing").contains("limits.cpu; adjust spec.resources"),
        "{}",
        bench.status()
    );
    bench.converge(&mut run).await;
    assert_eq!(bench.condition("Ready").0, "True", "the old event no longer matters");
}

#[tokio::test]
async fn rollout_reports_the_missing_secret() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| spec["tls"] = json!({"secretName": "typo"}));
    converge(&bench).await;
    bench.add_warning_event("pods", "demo-default-2", "FailedMount", "secret typo not found");
    converge(&bench).await;
    assert!(bench.message("Progressing").contains("secret typo not found"), "{}", bench.status());
}

#[tokio::test]
async fn restart_keeps_ready_false_until_all_pods_are_replaced() {
    let bench = TestBench::formed(|_| {}).await;
    let before = bench.pod_uids();
    bench.edit(|spec| spec["restartRevision"] = json!(1));
    bench
        .converge_or_until(&mut bench.new_run(None), |_| bench.condition("Ready").0 == "True")
        .await;
    assert!(bench.pod_uids().iter().all(|uid| !before.contains(uid)));
    assert_eq!((bench.condition("Ready").0.as_str(), bench.violations()), ("True", vec![]));
}
