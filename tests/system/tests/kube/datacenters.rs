//! Two data centers with three replicas each. One is killed under load and later returns. The other
//! must not fail any local request meanwhile. Requests that need both are rejected with the name of
//! the unavailable data center.
//!
//! Both share the same three Kubernetes nodes, so that each has its replicas on three machines. The
//! killed one stays down because its StatefulSet is scaled to zero while the operator is paused.

use std::time::{Duration, Instant};

use kvasir_tests::kube::{
    DocumentWatcher, Kvc, LoadPod, PortForward, Scenario, command, install_operator,
    is_local_testbed, replicas_agree, uninstall_operator, wait_until,
};
use serde_json::{Value, json};

use crate::kube::backup::{S3Server, documented_objects, fill, rescue};
use crate::kube::pages::Shell;

/// The longest wait for the cluster to become healthy again.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
const KEYS: u32 = 1_000;

fn manifest() -> Value {
    let mut manifest = Kvc::manifest("ring");
    let rack = |name: &str| json!({"name": name, "datacenter": name});
    let factor = |name: &str| json!({"datacenter": name, "factor": 3});
    let spec = &mut manifest["spec"];
    spec["nodes"] = json!(6);
    spec["ring"] = json!({"initialPartitions": 64});
    spec["replication"] = json!({
        "factors": [factor("east"), factor("west")],
        "readQuorum": "local_quorum", "writeQuorum": "local_quorum",
    });
    spec["topology"] =
        json!({"racks": [rack("east"), rack("west")], "allowMultipleNodesPerWorker": true});
    manifest
}

/// Returns the address of a data center's client Service.
fn service(kvc: &Kvc<'_>, datacenter: &str) -> String {
    format!("{}-in-{datacenter}.{}.svc.cluster.local:8098", kvc.name, kvc.scenario.namespace)
}

/// Kills all nodes of a data center at once and keeps them down.
fn kill_datacenter(kvc: &Kvc<'_>, datacenter: &str) {
    let scenario = kvc.scenario;
    kvc.change(&json!({"paused": true}));
    kvc.wait_for_condition("Paused", "True", READY_TIMEOUT);
    scenario.kubectl(&["scale", &format!("statefulset/ring-{datacenter}"), "--replicas=0"]);
    let selector = format!("kvasir.dev/rack={datacenter}");
    scenario.kubectl(&["delete", "pod", "-l", &selector, "--grace-period=0", "--force"]);
    wait_until("its pods are gone", READY_TIMEOUT, || {
        match scenario.list("pod", &selector).len() {
            0 => Ok(()),
            left => Err(format!("{left} pods")),
        }
    });
}

/// Asserts that `each_quorum` requests are rejected with the name of the `dead` data center.
fn assert_each_quorum_fails(client: &PortForward, dead: &str) {
    for arguments in [&["-X", "PUT", "-d", "v"][..], &[]] {
        let level = if arguments.is_empty() { "r" } else { "w" };
        let path = format!("/v1/kv/other/key?{level}=each_quorum&timeout=5s");
        wait_until("it is refused", READY_TIMEOUT, || {
            let output = client.curl(&path, arguments);
            let problem: Value = serde_json::from_str(&output.out).unwrap_or_default();
            let names_datacenter = problem["data_centers"] == json!([dead]);
            let code = problem["status"] == 503 && problem["code"] == "quorum_not_reached";
            if !output.ok && code && names_datacenter { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn datacenter_outage_does_not_affect_the_other() {
    let start = Instant::now();
    let step = |message: &str| println!("{:>4}s  {message}", start.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-datacenters");
    install_operator(&scenario, &[]);
    let kvc = Kvc::apply(&scenario, &manifest());
    kvc.wait_ready(READY_TIMEOUT);
    let documents = DocumentWatcher::watch(&scenario.namespace, "ring-east-0");
    let east = service(&kvc, "east");
    let local = ["--strict", "--level", "local_quorum"];
    let load = LoadPod::start(&scenario, &east, KEYS, &local);
    step("two data centers of three nodes, and a load in one of them");
    scenario.kubectl(&["scale", "kvc/ring", "--replicas=8"]);
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    let status = kvc.object()["status"].clone();
    assert_eq!(status["ring"]["members"], 8, "{status}");
    step("each has four nodes now");

    let failed = load.failed();
    kill_datacenter(&kvc, "west");
    step("one is dead");
    let client = PortForward::to(&scenario.namespace, "pod/ring-east-0", 8098);
    // This write specifies no consistency level, so it uses `local_quorum` from the spec.
    let put = client.curl("/v1/kv/other/here", &["-X", "PUT", "-d", "v"]);
    assert!(put.ok, "{put:?}");
    assert_each_quorum_fails(&client, "west");
    load.wait_for_progress(1_000);
    load.assert_no_failure_since(failed, "requests failed in the surviving data center");
    step("each_quorum is rejected, local_quorum is served");

    kvc.change(&json!({"paused": false}));
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    wait_until("both data centers respond", READY_TIMEOUT, || {
        let output = client.curl("/v1/kv/other/key?w=each_quorum", &["-X", "PUT", "-d", "v"]);
        if output.ok { Ok(()) } else { Err(format!("{output:?}")) }
    });
    load.wait_for_progress(300);
    load.assert_no_failure_since(failed, "requests failed while the other one came back");
    load.check_history();
    step("it is back, and the history is good");
    let pods = kvc.pods();
    let pods: Vec<&str> = pods.keys().map(String::as_str).collect();
    replicas_agree(&scenario, &pods, "ring-admin", KEYS, 6);
    documents.finish_and_check();
    step("the replicas are equal");
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn datacenter_loss_is_restored_from_the_other() {
    let scenario = Scenario::new("kvasir-lost-datacenter");
    install_operator(&scenario, &[]);
    let mut manifest = manifest();
    manifest["metadata"]["name"] = json!("demo");
    manifest["spec"]["clusterName"] = json!("demo");
    let demo = Kvc::apply(&scenario, &manifest);
    let storage = S3Server::start("backups");
    scenario.apply_value(
        &documented_objects(&storage, "kubernetes.md", "Back up and restore")["Secret"],
    );
    demo.wait_ready(READY_TIMEOUT);
    let written = fill(&scenario, "demo");
    let west = ["-l", "kvasir.dev/rack=west"];
    let volumes = (0..3).map(|pod| format!("pvc/data-demo-west-{pod}"));
    volumes.for_each(|pvc| drop(scenario.kubectl(&["delete", &pvc, "--wait=false"])));
    scenario.kubectl(&[&["delete", "pod"][..], &west].concat());
    let spec = &manifest["spec"];
    let same =
        json!({"nodes": 6, "replication": spec["replication"], "topology": spec["topology"]});
    rescue(&demo, &storage, &written, &same);
    scenario.kubectl(&["delete", "kvc", "--all", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}

/// Adds a witness and local default levels to two running sites, and rebuilds one of them in place.
#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn lost_datacenter_is_rebuilt_with_a_witness() {
    let scenario = Scenario::new("kvasir-witness");
    install_operator(&scenario, &[]);
    let (mut global, local) = (manifest(), manifest()["spec"].clone());
    global["spec"]["replication"] = json!({"factors": local["replication"]["factors"]});
    let kvc = Kvc::apply(&scenario, &global);
    kvc.wait_ready(READY_TIMEOUT);
    let mut racks = local["topology"]["racks"].as_array().expect("racks").clone();
    racks.push(json!({"name": "witness", "datacenter": "third", "witness": true}));
    kvc.change(
        &json!({"nodes": 7, "topology": {"racks": racks}, "replication": local["replication"]}),
    );
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    let defaults = scenario.exec("ring-east-0", &["kvasir", "bucket", "defaults"]).out;
    assert!(defaults.contains("r=local_quorum and w=local_quorum"), "{defaults}");
    let slices = scenario.list("endpointslice", "kubernetes.io/service-name=ring");
    let routed = slices.iter().filter(|slice| slice["ports"][0].is_object());
    let routed = json!(Vec::from_iter(routed.map(|slice| &slice["endpoints"]))).to_string();
    assert!(routed.contains("ring-west-0") && !routed.contains("ring-witness-0"), "{routed}");

    let options = ["--strict", "--level", "local_quorum"];
    let load = LoadPod::start(&scenario, &service(&kvc, "east"), KEYS, &options);
    scenario.kubectl(&["delete", "pvc,pod", "-l", "kvasir.dev/rack=west", "--timeout=120s"]);
    let url = format!("http://{}/v1/kv/other/key", kvc.service_address());
    std::thread::scope(|scope| {
        let rebuild = scope.spawn(|| {
            let accept = kvc.printed_command("Degraded");
            wait_until("a replacement is ready", READY_TIMEOUT, || {
                let pods = scenario.list("pod", "kvasir.dev/rack=west");
                let is_ready = |pod: &Value| pod["status"]["containerStatuses"][0]["ready"] == true;
                pods.iter().any(is_ready).then_some(()).ok_or("none is".to_owned())
            });
            Shell::new(&scenario).run(&accept);
            kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
        });
        // Each request has a new connection, which the main Service must send to the intact site.
        while is_local_testbed() && !rebuild.is_finished() {
            let output = command("curl", &["-sS", "--fail-with-body", "-XDELETE", &url], "");
            assert!(output.ok, "{output:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    assert_eq!((&kvc.object()["status"]["ring"]["members"], load.failed()), (&json!(7), 0));
    load.check_history();
    let pods = kvc.pods();
    replicas_agree(
        &scenario,
        &Vec::from_iter(pods.keys().map(String::as_str)),
        "ring-admin",
        KEYS,
        6,
    );
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
