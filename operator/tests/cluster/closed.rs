//! Tests that new nodes can enter open clusters, and that the operator reads locked ones.

use serde_json::{Value, json};

use crate::moving::{converge, status_and_reason};
use crate::operator::TestBench;
use crate::users::enable_access_control;

const TEMPLATE_VARIABLES: &str = "/spec/template/spec/containers/0/env";

fn is_opt_out(variable: &Value) -> bool {
    variable["name"] == kvasir_config::UNAUTHENTICATED_VARIABLE
}

fn has_opt_out(bench: &TestBench) -> bool {
    let set = bench.object("statefulsets", "demo-default").expect("the StatefulSet");
    set.pointer(TEMPLATE_VARIABLES)
        .and_then(Value::as_array)
        .expect("a list")
        .iter()
        .any(is_opt_out)
}

#[tokio::test]
async fn open_cluster_of_an_older_operator_gets_the_opt_out_without_a_restart() {
    let bench = TestBench::formed(|_| {}).await;
    let before = bench.pod_uids();
    bench.change("statefulsets", "demo-default", |set| {
        set["metadata"]["annotations"][kvasir_operator::render::names::RENDERED] = json!("older");
        let variables = set.pointer_mut(TEMPLATE_VARIABLES).and_then(Value::as_array_mut);
        variables.expect("a list").retain(|variable| !is_opt_out(variable));
    });
    assert!(!has_opt_out(&bench));
    converge(&bench).await;
    assert!(has_opt_out(&bench));
    assert_eq!(bench.pod_uids(), before);
    bench.lose_volume("demo-default-1");
    bench.edit(|spec| spec["nodes"] = json!(4));
    converge(&bench).await;
    assert_eq!((bench.condition("Ready").0.as_str(), bench.pod_uids().len()), ("True", 4));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn opt_out_lasts_while_peers_need_no_certificate() {
    let bench = TestBench::formed(enable_access_control).await;
    assert!(!has_opt_out(&bench));
    bench.edit(|spec| spec["tls"]["peers"] = json!("Off"));
    converge(&bench).await;
    // A node that does not load the Secret holds the level at Prefer.
    bench.world.faults().stale_secrets.insert("demo-default-0".to_owned());
    bench.edit(|spec| spec["tls"]["peers"] = json!("Require"));
    converge(&bench).await;
    assert_eq!(bench.status()["tls"]["peers"], "Prefer");
    bench.lose_volume("demo-default-1");
    converge(&bench).await;
    assert_eq!(bench.world.ready_pods(crate::operator::NS).len(), 3);
    let before = bench.pod_uids();
    bench.world.faults().stale_secrets.clear();
    converge(&bench).await;
    assert_eq!(bench.status()["tls"]["peers"], "Require");
    assert!(!has_opt_out(&bench));
    assert_eq!(bench.pod_uids(), before);
}

#[tokio::test]
async fn locked_nodes_are_read_with_the_ca_that_they_mount() {
    let bench = TestBench::formed(|spec| {
        (spec["access"], spec["tls"]) = (json!({}), json!({"peers": "Prefer"}));
    })
    .await;
    bench.edit(|spec| {
        (spec["tls"], spec["paused"]) = (json!({"secretName": "later"}), json!(true));
    });
    converge(&bench).await;
    assert_eq!(bench.condition("Available").0, "True", "{}", bench.status());
}

#[tokio::test]
async fn locked_nodes_with_an_unusable_certificate_are_not_taken_to_be_down() {
    let bench = TestBench::formed(enable_access_control).await;
    let before = bench.pod_uids();
    bench.world.faults().handshakes_fail = true;
    converge(&bench).await;
    assert_eq!(bench.condition("Available"), status_and_reason("Unknown", "Unauthorized"));
    assert!(bench.message("Degraded").contains("certificate expired"), "{}", bench.status());
    assert_eq!((bench.pod_uids(), bench.violations()), (before, vec![]));
}
