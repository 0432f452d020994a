//! Scenarios with several data centers: witnesses, default levels, and rebuilding a lost site.

use std::sync::Arc;

use kvasir_core::quorum::ConsistencyLevel;
use serde_json::{Value, json};

use crate::moving::{converge, document, status_and_reason};
use crate::operator::{NAME, TestBench};

const SECOND_SITE: [&str; 3] = ["demo-b-0", "demo-b-1", "demo-b-2"];

fn set_layout(spec: &mut Value, has_witness: bool) {
    let mut racks =
        vec![json!({"name": "a", "datacenter": "dc1"}), json!({"name": "b", "datacenter": "dc2"})];
    racks.extend(has_witness.then(|| json!({"name": "w", "datacenter": "dc3", "witness": true})));
    (spec["nodes"], spec["topology"]["racks"]) = (json!(6 + u8::from(has_witness)), json!(racks));
    spec["replication"]["factors"] =
        json!([{"datacenter": "dc1", "factor": 3}, {"datacenter": "dc2", "factor": 3}]);
}

async fn two_sites(has_witness: bool) -> TestBench {
    TestBench::on_local_disks(7, |spec| set_layout(spec, has_witness)).await
}

fn assert_ready(bench: &TestBench, members: usize) {
    assert_eq!(bench.condition("Ready").0, "True", "{:#}", bench.status());
    assert_eq!((document(bench).members.len(), bench.violations()), (members, vec![]));
}

/// Returns the annotation in the command that `Degraded` prints.
fn printed_acceptance(bench: &TestBench) -> String {
    assert_eq!(bench.condition("Degraded"), status_and_reason("True", "LossNotAccepted"));
    let (message, command) =
        (bench.message("Degraded"), "kubectl annotate -n default kvc/demo --overwrite");
    let (_, value) =
        message.split_once(&format!("{command} kvasir.dev/accept-loss=")).expect(&message);
    value.to_owned()
}

fn annotate(bench: &TestBench, value: &str) {
    bench.change("kvclusters", NAME, |cluster| {
        cluster["metadata"]["annotations"]["kvasir.dev/accept-loss"] = json!(value);
    });
}

#[tokio::test]
async fn default_levels_follow_the_spec() {
    let bench = TestBench::formed(|_| {}).await;
    let (before, pods) = (document(&bench).defaults.clone(), bench.pod_uids());
    let original = bench.object("kvclusters", NAME).expect("it exists")["spec"].clone();
    let strict = |spec: &mut Value| {
        spec["replication"] =
            json!({"writeQuorum": "all", "readQuorum": "one", "sloppyQuorum": false});
    };
    let assert_strict = || {
        let now = document(&bench).defaults.clone();
        assert_eq!(
            (now.r, now.w, now.sloppy),
            (ConsistencyLevel::One, ConsistencyLevel::All, false)
        );
        assert_ready(&bench, 3);
    };
    bench.edit(strict);
    converge(&bench).await;
    assert_strict();
    assert!(bench.message("DisruptionAllowed").contains("can fail"));
    bench.edit(|spec| *spec = original);
    converge(&bench).await;
    assert_eq!((&document(&bench).defaults, bench.pod_uids()), (&before, pods));
    assert_eq!(bench.message("DisruptionAllowed"), "one node may be stopped");
    bench.delete("kvclusters", NAME);
    bench.world.settle();
    bench.create(strict);
    converge(&bench).await;
    assert_strict();
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn witness_is_added_and_removed_without_moving_data() {
    let bench = two_sites(false).await;
    let table = document(&bench).table.clone();
    let service = bench.object("services", "demo-in-dc2").expect("each data center has one");
    assert_eq!(service["spec"]["selector"]["kvasir.dev/datacenter"], "dc2");
    bench.edit(|spec| set_layout(spec, true));
    converge(&bench).await;
    assert_ready(&bench, 7);
    let witness = bench.object("pods", "demo-w-0").expect("it has a pod");
    let ports = witness["spec"]["containers"][0]["ports"].to_string();
    assert!(!ports.contains("http"), "the client Service must not find a port: {ports}");
    bench.edit(|spec| set_layout(spec, false));
    converge(&bench).await;
    bench.annotate(&bench.printed_annotation("Valid").expect("a confirmation is asked for"));
    converge(&bench).await;
    assert_ready(&bench, 6);
    assert_eq!(document(&bench).table, table);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn lost_site_is_rebuilt_only_for_the_named_members() {
    let bench = two_sites(true).await;
    SECOND_SITE.iter().for_each(|pod| bench.lose_volume(pod));
    converge(&bench).await;
    let acceptance = printed_acceptance(&bench);
    let (since, ids) = acceptance.split_once(':').expect("the outage and the members");
    assert_eq!(ids.split(',').count(), 3, "{acceptance}");
    let (fewer, _) = acceptance.rsplit_once(',').expect("several members");
    for insufficient in [fewer, &format!("{since}0:{ids}"), ids] {
        annotate(&bench, insufficient);
        converge(&bench).await;
        assert_eq!(
            (printed_acceptance(&bench), document(&bench).abandoned.len()),
            (acceptance.clone(), 0)
        );
    }
    annotate(&bench, &acceptance);
    converge(&bench).await;
    assert_ready(&bench, 7);
    assert!(bench.status()["loss"].is_null());
}

#[tokio::test]
async fn acceptance_lapses_when_a_named_member_returns() {
    let bench = TestBench::on_local_disks(5, |spec| spec["nodes"] = json!(5)).await;
    let crash = ("demo-default-1".to_owned(), "kvasir:1.0.0".to_owned());
    bench.world.nodes().moves_stalled = true;
    bench.world.faults().crashing.insert(crash.clone());
    bench.lose_volume("demo-default-0");
    converge(&bench).await;
    let acceptance = printed_acceptance(&bench);
    bench.world.faults().crashing.clear();
    converge(&bench).await;
    annotate(&bench, &acceptance);
    bench.world.faults().crashing.insert(crash);
    let mut later = bench.new_run(None);
    later.operator.clock = Arc::new(|| "2026-01-01T02:00:00Z".parse().expect("a time"));
    bench.converge(&mut later).await;
    assert_ne!(printed_acceptance(&bench), acceptance, "it has taken new writes since");
    assert_eq!(document(&bench).abandoned, []);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn lost_site_is_rebuilt_although_its_pods_swap_kube_nodes() {
    let formed = two_sites(true).await;
    let worker_of = |bench: &TestBench, pod: &str| {
        let pod = bench.object("pods", pod).expect("a pod");
        pod["spec"]["nodeName"].as_str().expect("scheduled").to_owned()
    };
    let workers = SECOND_SITE.map(|pod| worker_of(&formed, pod));
    for (order, is_staggered) in [([1, 0, 2], false), ([1, 2, 0], false), ([2, 0, 1], true)] {
        let bench = formed.fork();
        bench.world.faults().local_volumes = true;
        bench.cordon(&workers.each_ref().map(String::as_str), true);
        SECOND_SITE.iter().for_each(|pod| bench.lose_volume(pod));
        for (pod, at) in SECOND_SITE.iter().zip(order) {
            bench.cordon(&[&workers[at]], false);
            bench.world.settle();
            assert_eq!(worker_of(&bench, pod), workers[at]);
            if is_staggered {
                converge(&bench).await;
            }
        }
        converge(&bench).await;
        annotate(&bench, &printed_acceptance(&bench));
        converge(&bench).await;
        assert_ready(&bench, 7);
    }
}
