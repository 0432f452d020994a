//! What tools that apply manifests rely on: true statuses, one operator for a cluster, and objects that follow the spec.

use std::time::Duration;

use kvasir_operator::controller;
use serde_json::{Value, json};

use crate::api::key;
use crate::backups::condition;
use crate::buckets::keep;
use crate::moving::{held, rest};
use crate::operator::{Bench, Life, NAME, NS};
use crate::users::locked;

impl Bench {
    fn status_of(&self, plural: &str, name: &str) -> Value {
        self.object(plural, name).expect("it exists")["status"].clone()
    }

    /// Starts an operator's pod. The world would run it as a node, so it must not take a turn afterwards.
    fn start_operator(&self, namespace: &str, arguments: &[&str]) -> Life {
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
        let mut life = self.life(None);
        life.operator.surroundings.operator_namespace = namespace.to_owned();
        life
    }

    fn stop_operator(&self, namespace: &str) {
        self.world.api.with_store(|store| store.remove(&key("pods", namespace, "operator")));
    }
}

fn short_lived(spec: &mut Value) {
    locked(spec);
    spec["storage"]["retention"]["whenDeleted"] = json!("Delete");
}

#[tokio::test]
async fn a_user_is_not_ready_on_a_recreated_cluster_until_its_buckets_are() {
    let bench = Bench::formed(short_lived).await;
    bench.ask("kvbuckets", "carts", json!({"cluster": NAME, "ttlSeconds": 600}));
    keep(&bench, "carts").await;
    bench.add_user("shop");
    bench.converge(0).await;
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.create(short_lived);
    rest(&bench).await;
    bench.converge(0).await;
    assert_eq!(bench.reason("shop"), "WaitingForBucket");
    assert_eq!(keep(&bench, "carts").await["clusterID"], bench.status()["clusterID"]);
    bench.converge(0).await;
    assert_eq!(bench.reason("shop"), "Applied");
}

#[tokio::test(start_paused = true)]
async fn deleting_a_cluster_wakes_its_users_and_buckets() {
    let bench = Bench::with_both_sources().await;
    bench.ask("kvbuckets", "carts", json!({"cluster": NAME}));
    let run = controller::run(bench.later(0).operator, None, std::future::pending());
    tokio::pin!(run);
    for reason in ["Applied", "ClusterMissing"] {
        tokio::time::timeout(Duration::from_secs(3), &mut run).await.unwrap_err();
        let bucket = condition(&bench.status_of("kvbuckets", "carts"), "Ready").1;
        assert_eq!([bucket, bench.reason("shop")], [reason; 2]);
        bench.world.api.with_store(|store| store.remove(&key("kvclusters", NS, NAME)));
    }
}

#[tokio::test]
async fn a_paused_cluster_is_available_although_its_spec_says_hibernated() {
    let bench = Bench::with_both_sources().await;
    bench.edit(|spec| (spec["paused"], spec["hibernated"]) = (json!(true), json!(true)));
    bench.converge(0).await;
    assert_eq!(
        (bench.condition("Available"), bench.names("pods").len()),
        (held("True", "Serving"), 3)
    );
}

#[tokio::test]
async fn nothing_is_unready_because_its_cluster_is_hibernated() {
    let bench = Bench::with_both_sources().await;
    bench.edit(|spec| spec["hibernated"] = json!(true));
    bench.ask("kvbuckets", "carts", json!({"cluster": NAME}));
    bench.add_user("new");
    bench.converge(0).await;
    for status in [keep(&bench, "carts").await, bench.status_of("kvusers", "new")] {
        assert_eq!(condition(&status, "Hibernated").0, "True");
        assert_eq!(status["conditions"].as_array().unwrap().len(), 1, "{status}");
    }
    assert_eq!(bench.reason("shop"), "Applied");
}

#[tokio::test]
async fn only_what_needs_a_person_is_stalled() {
    let bench = Bench::new();
    bench.create(|spec| spec["access"] = json!({"secretName": "not-synced-yet"}));
    rest(&bench).await;
    assert_eq!([bench.condition("Ready").0, bench.condition("Stalled").0], ["False"; 2]);
    bench.edit(|spec| spec["config"] = json!({"node": {"data_dir": "/"}}));
    rest(&bench).await;
    assert_eq!(bench.condition("Stalled"), held("True", "Unusable"));
}

#[tokio::test]
async fn one_operator_manages_a_cluster_and_another_takes_over_when_it_is_gone() {
    let bench = Bench::with_both_sources().await;
    let settled = async |lives: &mut [&mut Life]| {
        let mut before = 0;
        for _ in 0..4 {
            before = bench.now().0;
            for life in lives.iter_mut() {
                assert!(bench.pass(life).await, "{:?}", life.failures);
            }
        }
        assert_eq!(bench.now().0, before, "they undo each other's writes");
        bench.status()["operatorNamespace"].clone()
    };
    let [mut a, mut b] = ["a", "b"].map(|it| bench.start_operator(it, &["--all-namespaces"]));
    assert_eq!(settled(&mut [&mut a, &mut b]).await, "a");
    let mut local = bench.start_operator(NS, &[]);
    assert_eq!(settled(&mut [&mut a, &mut local, &mut b]).await, NS);

    bench.add_user("new");
    b.operator.keep_user(NS, "new", None).await.unwrap();
    assert_eq!(b.process.writes(), 0);
    bench.delete("kvusers", "new");

    bench.stop_operator(NS);
    assert_eq!(settled(&mut [&mut b, &mut a]).await, "b");
    bench.start_operator("b", &[]);
    assert_eq!(settled(&mut [&mut a]).await, "a", "b now manages only its own namespace");
}

#[tokio::test]
async fn the_disruption_budget_can_be_changed_and_removed() {
    let bench = Bench::formed(|_| {}).await;
    let pods = bench.pod_uids();
    for (budget, expected) in
        [(json!({"maxUnavailable": 2}), Some(json!(2))), (json!({"enabled": false}), None)]
    {
        bench.edit(|spec| spec["disruptionBudget"] = budget);
        rest(&bench).await;
        let live = bench.object("poddisruptionbudgets", NAME);
        assert_eq!(live.map(|it| it["spec"]["maxUnavailable"].clone()), expected);
    }
    assert_eq!(bench.pod_uids(), pods);
}

#[tokio::test]
async fn the_service_declares_what_the_client_port_accepts() {
    let bench = Bench::formed(|spec| spec["tls"] = json!({"clients": "Require"})).await;
    for (level, protocol) in [("Require", "https"), ("Prefer", "tcp"), ("Off", "http")] {
        bench.edit(|spec| spec["tls"]["clients"] = json!(level));
        rest(&bench).await;
        let service = bench.object("services", NAME).unwrap();
        assert_eq!(service["spec"]["ports"][0]["appProtocol"], protocol);
    }
}
