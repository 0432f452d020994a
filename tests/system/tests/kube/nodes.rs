//! Runs nodes on Kubernetes without the operator. Pods, Services, volumes and DNS names are enough
//! to form a cluster, serve clients and survive lost pods. A failure here points to the node, not
//! the operator.

use std::time::Duration;

use kvasir_tests::kube::{
    LoadPod, PortForward, Scenario, kubectl, replicas_agree, repo_root, wait_until,
};
use serde_json::json;

const TOKEN: &str = "a-token-of-the-test";

fn form_cluster(scenario: &Scenario) {
    for pod in ["ring-0", "ring-1", "ring-2"] {
        // A node is not ready before the cluster is formed, so wait only until it has started.
        wait_until(&format!("{pod} has started"), Duration::from_secs(120), || {
            let pod = scenario.get("pod", pod).ok_or("there is no such pod")?;
            let started = pod["status"]["containerStatuses"][0]["started"] == true;
            if started { Ok(()) } else { Err(pod["status"].to_string()) }
        });
    }
    let admin = PortForward::to(&scenario.namespace, "pod/ring-0", 9098);
    let peer = |i: u32| format!("ring-{i}.ring.{}.svc.cluster.local:8099", scenario.namespace);
    let init = json!({
        "clusterName": "ring", "replication": {"dc1": 3}, "nodes": [peer(0), peer(1), peer(2)],
    })
    .to_string();
    let bearer = format!("Authorization: Bearer {TOKEN}");
    wait_until("the cluster is formed", Duration::from_secs(60), || {
        let output = admin.curl("/v1/cluster/init", &["-X", "POST", "-H", &bearer, "-d", &init]);
        if output.ok { Ok(()) } else { Err(format!("{}{}", output.out, output.err)) }
    });
    for pod in ["ring-0", "ring-1", "ring-2"] {
        scenario.wait_until_ready(pod, Duration::from_secs(60));
    }
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn pods_without_operator_keep_acknowledged_writes() {
    let scenario = Scenario::new("kvasir-nodes");
    scenario.apply_value(&json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "ring-token"},
        "stringData": {"token": TOKEN},
    }));
    let manifest = std::fs::read_to_string(repo_root().join("tests/kube/nodes.yaml"));
    scenario.apply(&manifest.expect("tests/kube/nodes.yaml is there"));
    form_cluster(&scenario);

    let client = PortForward::to(&scenario.namespace, "service/ring-client", 8098);
    let put = client.curl("/v1/kv/default/cart", &["-X", "PUT", "-d", "milk"]);
    assert!(put.ok, "{put:?}");
    assert_eq!(client.curl("/v1/kv/default/cart", &[]).out, "milk");
    drop(client);

    let service = format!("ring-client.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 2_000, &["--strict"]);
    // Delete one pod abruptly and one gracefully. Each keeps its identity at a new address.
    for (pod, grace) in [("ring-0", "0"), ("ring-1", "20")] {
        let before = scenario.get("pod", pod).expect("it runs");
        let machine = before["spec"]["nodeName"].clone();
        scenario.kubectl(&["delete", "pod", pod, "--grace-period", grace]);
        load.wait_for_progress(300);
        wait_until("the pod is replaced", Duration::from_secs(60), || {
            let after = scenario.get("pod", pod).ok_or("there is no such pod")?;
            let is_replaced = after["metadata"]["uid"] != before["metadata"]["uid"];
            if is_replaced { Ok(()) } else { Err("it is still the old one".to_string()) }
        });
        scenario.wait_until_ready(pod, Duration::from_secs(120));
        let after = scenario.get("pod", pod).expect("it is ready");
        assert_eq!(after["spec"]["nodeName"], machine, "its volume is there");
    }
    load.wait_for_progress(300);
    let report = load.check_history();
    assert!(report["ok"].as_u64() > Some(2_000), "{report}");
    replicas_agree(&scenario, &["ring-0", "ring-1", "ring-2"], "ring-token", 2_000, 3);

    let admin = PortForward::to(&scenario.namespace, "pod/ring-2", 9098);
    let status = admin.curl("/v1/status", &[]).json();
    assert_eq!(status["cluster"]["members"], 3, "no new member joined: {status}");
    assert_eq!(status["safety"]["verdict"], "safe", "{status}");
    drop(admin);
    kubectl(&["get", "nodes", "-o", "wide"]);
    scenario.remove();
}
