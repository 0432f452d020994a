//! Tests the behavior that GitOps tools rely on: accurate statuses, one operator per cluster, and
//! objects that follow the spec.

use std::time::Duration;

use kvasir_operator::controller;
use serde_json::{Value, json};

use crate::api::key;
use crate::backups::condition;
use crate::buckets::reconcile_bucket;
use crate::moving::{converge, status_and_reason};
use crate::operator::{NAME, NS, OperatorRun, TestBench};
use crate::users::enable_access_control;

impl TestBench {
    fn status_of(&self, plural: &str, name: &str) -> Value {
        self.object(plural, name).expect("it exists")["status"].clone()
    }

    /// Starts an operator's pod. The simulation must not advance afterwards, because it would run
    /// the pod as a node.
    fn start_operator(&self, namespace: &str, arguments: &[&str]) -> OperatorRun {
        let pod = json!({
            "metadata": {"labels": {"app.kubernetes.io/name": "kvasir-operator"}},
            "spec": {"containers": [{"name": "operator", "args": arguments}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        self.stop_operator(namespace);
        self.world
            .api
            .with_store(|store| store.create(key("pods", namespace, "operator"), pod))
            .expect("new");
        let mut run = self.new_run(None);
        run.operator.env.operator_namespace = namespace.to_owned();
        run
    }

    fn stop_operator(&self, namespace: &str) {
        self.world.api.with_store(|store| store.remove(&key("pods", namespace, "operator")));
    }
}

fn deletes_volumes(spec: &mut Value) {
    enable_access_control(spec);
    spec["storage"]["retention"]["whenDeleted"] = json!("Delete");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn user_of_recreated_cluster_waits_for_its_buckets() {
    let bench = TestBench::formed(deletes_volumes).await;
    bench.create_resource("kvbuckets", "carts", json!({"cluster": NAME, "ttlSeconds": 600}));
    reconcile_bucket(&bench, "carts").await;
    bench.add_user("shop");
    bench.converge_users(0).await;
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.create(deletes_volumes);
    converge(&bench).await;
    bench.converge_users(0).await;
    assert_eq!(bench.ready_reason("shop"), "WaitingForBucket");
    assert_eq!(reconcile_bucket(&bench, "carts").await["clusterID"], bench.status()["clusterID"]);
    bench.converge_users(0).await;
    assert_eq!(bench.ready_reason("shop"), "Applied");
}

#[tokio::test(start_paused = true)]
#[ignore = "long simulation: tests/run slow"]
async fn cluster_deletion_reconciles_its_users_and_buckets() {
    let bench = TestBench::with_both_sources().await;
    bench.create_resource("kvbuckets", "carts", json!({"cluster": NAME}));
    let run = controller::run(bench.new_run_after(0).operator, None, std::future::pending());
    tokio::pin!(run);
    for reason in ["Applied", "ClusterMissing"] {
        tokio::time::timeout(Duration::from_secs(3), &mut run).await.unwrap_err();
        let bucket = condition(&bench.status_of("kvbuckets", "carts"), "Ready").1;
        assert_eq!([bucket, bench.ready_reason("shop")], [reason; 2]);
        bench.world.api.with_store(|store| store.remove(&key("kvclusters", NS, NAME)));
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn pause_takes_precedence_over_hibernation() {
    let bench = TestBench::with_both_sources().await;
    bench.edit(|spec| (spec["paused"], spec["hibernated"]) = (json!(true), json!(true)));
    bench.converge_users(0).await;
    assert_eq!(
        (bench.condition("Available"), bench.names("pods").len()),
        (status_and_reason("True", "Serving"), 3)
    );
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn hibernation_does_not_make_dependents_unready() {
    let bench = TestBench::with_both_sources().await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    bench.create_resource("kvbuckets", "carts", json!({"cluster": NAME}));
    bench.add_user("new");
    bench.converge_users(0).await;
    for status in [reconcile_bucket(&bench, "carts").await, bench.status_of("kvusers", "new")] {
        assert_eq!(condition(&status, "Hibernated").0, "True");
        assert_eq!(status["conditions"].as_array().unwrap().len(), 1, "{status}");
    }
    assert_eq!(bench.ready_reason("shop"), "Applied");
}

#[tokio::test]
async fn stalled_is_true_only_if_waiting_cannot_help() {
    let bench = TestBench::new();
    bench.create(|spec| spec["access"] = json!({"secretName": "not-synced-yet"}));
    converge(&bench).await;
    assert_eq!([bench.condition("Ready").0, bench.condition("Stalled").0], ["False"; 2]);
    bench.edit(|spec| spec["config"] = json!({"node": {"data_dir": "/"}}));
    converge(&bench).await;
    assert_eq!(bench.condition("Stalled"), status_and_reason("True", "Unusable"));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn operators_manage_a_cluster_one_at_a_time() {
    let bench = TestBench::with_both_sources().await;
    let managing_namespace = async |runs: &mut [&mut OperatorRun]| {
        let mut before = 0;
        for _ in 0..4 {
            before = bench.current_state().0;
            for run in runs.iter_mut() {
                assert!(bench.pass(run).await, "{:?}", run.failures);
            }
        }
        assert_eq!(bench.current_state().0, before, "they undo each other's writes");
        bench.status()["operatorNamespace"].clone()
    };
    let [mut a, mut b] = ["a", "b"].map(|item| bench.start_operator(item, &["--all-namespaces"]));
    assert_eq!(managing_namespace(&mut [&mut a, &mut b]).await, "a");
    let mut local = bench.start_operator(NS, &[]);
    assert_eq!(managing_namespace(&mut [&mut a, &mut local, &mut b]).await, NS);

    bench.add_user("new");
    b.operator.reconcile_user(NS, "new", None).await.unwrap();
    assert_eq!(b.process.writes(), 0);
    bench.delete("kvusers", "new");

    bench.stop_operator(NS);
    assert_eq!(managing_namespace(&mut [&mut b, &mut a]).await, "b");
    bench.start_operator("b", &[]);
    assert_eq!(
        managing_namespace(&mut [&mut a]).await,
        "a",
        "b now manages only its own namespace"
    );
}

#[tokio::test]
async fn disruption_budget_can_be_changed_and_removed() {
    let bench = TestBench::formed(|_| {}).await;
    let pods = bench.pod_uids();
    for (budget, expected) in
        [(json!({"maxUnavailable": 2}), Some(json!(2))), (json!({"enabled": false}), None)]
    {
        bench.edit(|spec| spec["disruptionBudget"] = budget);
        converge(&bench).await;
        let live = bench.object("poddisruptionbudgets", NAME);
        assert_eq!(live.map(|item| item["spec"]["maxUnavailable"].clone()), expected);
    }
    assert_eq!(bench.pod_uids(), pods);
}

#[tokio::test]
async fn service_app_protocol_follows_the_tls_level() {
    let bench = TestBench::formed(|spec| spec["tls"] = json!({"clients": "Require"})).await;
    for (level, protocol) in [("Require", "https"), ("Prefer", "tcp"), ("Off", "http")] {
        bench.edit(|spec| spec["tls"]["clients"] = json!(level));
        converge(&bench).await;
        let service = bench.object("services", NAME).unwrap();
        assert_eq!(service["spec"]["ports"][0]["appProtocol"], protocol);
    }
}
