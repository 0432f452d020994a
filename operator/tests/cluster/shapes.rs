//! Changes of the factors, data centers and weights, and recovery from a lost majority.

use std::sync::Arc;

use kvasir_admin_api::problem::code;
use kvasir_core::quorum::ConsistencyLevel;
use serde_json::{Value, json};

use crate::moving::{converge, document, status_and_reason};
use crate::operator::{NAME, TestBench};

const LOST: [&str; 2] = ["demo-dc1-0", "demo-dc1-2"];

/// Sets factors such as `dc1=3,dc2=3`, with a rack for each data center and no spare node.
pub fn set_shape(spec: &mut Value, shape: &str) {
    let sites =
        shape.split(',').map(|part| (&part[..3], part[4..].parse::<u32>().expect("a factor")));
    spec["nodes"] = json!(sites.clone().map(|(_, factor)| factor).sum::<u32>());
    spec["topology"]["racks"] =
        sites.clone().map(|(name, _)| json!({"name": name, "datacenter": name})).collect();
    spec["replication"]["factors"] =
        sites.map(|(name, factor)| json!({"datacenter": name, "factor": factor})).collect();
}

pub async fn formed(shape: &str) -> TestBench {
    let bench = TestBench::with_kube_nodes(7);
    bench.create(|spec| set_shape(spec, shape));
    assert_reaches(&bench, shape).await;
    bench
}

pub async fn assert_reaches(bench: &TestBench, shape: &str) {
    converge(bench).await;
    let (status, document) = (bench.status(), document(bench));
    assert_eq!(bench.condition("Ready").0, "True", "{shape}: {status:#}");
    assert_eq!((&status["ring"]["factors"], bench.violations()), (&json!(shape), vec![]));
    assert!(document.has_shape(&document.replication));
    assert_eq!(client_datacenter(bench), Value::Null);
}

pub fn client_datacenter(bench: &TestBench) -> Value {
    bench.object("services", NAME).expect("it exists")["spec"]["selector"]["kvasir.dev/datacenter"]
        .clone()
}

/// Converges, and confirms a removal if the operator asks for that.
async fn converge_confirming(bench: &TestBench) {
    converge(bench).await;
    if let Some(annotation) = bench.printed_annotation("Valid") {
        bench.annotate(&annotation);
        converge(bench).await;
    }
}

async fn begin_change(bench: &TestBench, shape: &str) {
    bench.world.nodes().moves_stalled = true;
    bench.edit(|spec| set_shape(spec, shape));
    converge_confirming(bench).await;
    assert_eq!(
        bench.condition("Progressing"),
        status_and_reason("True", "ChangingReplicas"),
        "{:#}",
        bench.status()
    );
    assert_eq!(bench.condition("DisruptionAllowed").0, "False");
    bench.world.nodes().moves_stalled = false;
}

fn printed_annotation(bench: &TestBench) -> String {
    let message = bench.message("Degraded");
    let (_, value) =
        message.split_once("kvc/demo --overwrite kvasir.dev/recover=").expect(&message);
    assert!(bench.message("Available").ends_with(value));
    value.to_owned()
}

fn annotate(bench: &TestBench, value: &str) {
    bench.change("kvclusters", NAME, |cluster| {
        cluster["metadata"]["annotations"]["kvasir.dev/recover"] = json!(value);
    });
}

pub fn crash(bench: &TestBench, pods: &[&str]) {
    bench.world.faults().crashing =
        pods.iter().map(|pod| (pod.to_string(), "kvasir:1.0.0".to_owned())).collect();
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn one_cluster_takes_every_shape() {
    let bench = formed("dc1=1").await;
    for (shape, clients) in [
        ("dc1=3", None),
        ("dc1=5", None),
        ("dc1=3", None),
        ("dc1=3,dc2=3", Some("dc1")),
        ("dc2=3", Some("dc2")),
        ("dc3=3", Some("dc2")),
    ] {
        begin_change(&bench, shape).await;
        assert_eq!(client_datacenter(&bench), json!(clients), "{shape}");
        assert_reaches(&bench, shape).await;
    }
    assert_eq!(bench.names("services"), ["demo", "demo-in-dc3", "demo-peers"]);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn change_survives_a_revert_a_lost_volume_and_a_lost_journal() {
    let changing = formed("dc1=3").await;
    begin_change(&changing, "dc1=3,dc2=3").await;
    let bench = changing.fork();
    bench.edit(|spec| set_shape(spec, "dc1=3"));
    assert_reaches(&bench, "dc1=3").await;
    for pod in ["demo-dc1-1", "demo-dc2-1"] {
        let bench = changing.fork();
        bench.lose_volume(pod);
        assert_reaches(&bench, "dc1=3,dc2=3").await;
    }
    changing.change("kvclusters", NAME, |cluster| cluster["status"]["operation"] = Value::Null);
    assert_reaches(&changing, "dc1=3,dc2=3").await;
}

#[tokio::test]
async fn numeric_levels_overlap_throughout_a_change() {
    let bench = formed("dc1=1").await;
    for (shape, count) in [("dc1=3", 2), ("dc1=5", 3), ("dc1=3", 2)] {
        bench.edit(|spec| spec["replication"] = json!({"readQuorum": count, "writeQuorum": count}));
        begin_change(&bench, shape).await;
        assert_eq!(document(&bench).defaults.w, ConsistencyLevel::Quorum);
        assert_reaches(&bench, shape).await;
        assert_eq!(document(&bench).defaults.w, ConsistencyLevel::Exactly(count));
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn blocked_change_is_reported_and_can_be_reverted() {
    let bench = formed("dc1=3").await;
    bench.edit(|spec| set_shape(spec, "dc1=4,dc2=4"));
    converge(&bench).await;
    assert!(bench.message("Progressing").contains("has 3 so far"), "{:#}", bench.status());
    bench.edit(|spec| set_shape(spec, "dc1=3"));
    assert_reaches(&bench, "dc1=3").await;

    bench.world.nodes().rejection_code = Some(code::BAD_REQUEST);
    bench.edit(|spec| set_shape(spec, "dc1=1"));
    converge_confirming(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "OperationRefused"));
    bench.world.nodes().rejection_code = None;
    bench.edit(|spec| set_shape(spec, "dc1=3"));
    assert_reaches(&bench, "dc1=3").await;
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rack_gets_the_share_of_its_new_weight() {
    let bench = formed("dc1=1").await;
    for (weight, shares) in [(100, [8, 8]), (300, [4, 12]), (100, [8, 8])] {
        bench.edit(|spec| {
            spec["nodes"] = json!(2);
            spec["topology"]["racks"] = json!([{"name": "dc1"}, {"name": "b", "weight": weight}]);
        });
        assert_reaches(&bench, "dc1=1").await;
        assert_eq!(
            [0, 1].map(|at| bench.status()["nodeStatuses"][at]["partitions"].clone()),
            shares
        );
    }
}

#[tokio::test]
async fn lost_majority_is_recovered_only_by_the_printed_command() {
    let bench = formed("dc1=3").await;
    LOST.iter().for_each(|pod| bench.lose_volume(pod));
    converge(&bench).await;
    let value = printed_annotation(&bench);
    for insufficient in [value.strip_suffix(",accept-loss").unwrap(), &value[1..], "true"] {
        annotate(&bench, insufficient);
        converge(&bench).await;
        assert_eq!(printed_annotation(&bench), value);
    }
    annotate(&bench, &value);
    assert_reaches(&bench, "dc1=3").await;
    assert!(bench.status()["loss"].is_null());
}

#[tokio::test]
async fn annotation_covers_no_later_outage() {
    let bench = formed("dc1=3").await;
    crash(&bench, &LOST);
    converge(&bench).await;
    let value = printed_annotation(&bench);
    crash(&bench, &[]);
    converge(&bench).await;
    annotate(&bench, &value);
    crash(&bench, &LOST);
    let mut later = bench.new_run(None);
    later.operator.clock = Arc::new(|| "2026-01-01T02:00:00Z".parse().expect("a time"));
    bench.converge(&mut later).await;
    assert_ne!(printed_annotation(&bench), value);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn lost_site_is_dropped_or_returns_only_on_empty_volumes() {
    let (bench, site) = (formed("dc1=3,dc2=3").await, ["demo-dc2-0", "demo-dc2-1", "demo-dc2-2"]);
    crash(&bench, &site);
    converge(&bench).await;
    annotate(&bench, &printed_annotation(&bench));
    converge(&bench).await;
    assert_eq!((&*bench.condition("Available").0, &*bench.condition("Ready").0), ("True", "False"));

    let dropped = bench.fork();
    crash(&dropped, &site);
    dropped.edit(|spec| set_shape(spec, "dc1=3"));
    assert_reaches(&dropped, "dc1=3").await;

    crash(&bench, &[]);
    converge(&bench).await;
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "GivenUp"));
    site.iter().for_each(|pod| bench.lose_volume(pod));
    assert_reaches(&bench, "dc1=3,dc2=3").await;
}

#[tokio::test]
async fn site_that_is_down_is_removed_by_a_recovery() {
    let bench = formed("dc1=2,dc2=1").await;
    crash(&bench, &["demo-dc2-0"]);
    bench.edit(|spec| set_shape(spec, "dc1=2"));
    bench.world.settle();
    converge(&bench).await;
    annotate(&bench, &printed_annotation(&bench));
    assert_reaches(&bench, "dc1=2").await;
}
