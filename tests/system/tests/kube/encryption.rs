//! Changes TLS under a load whose history is checked. A plaintext cluster starts to require
//! certificates, rotates its CA while one node is stopped, and returns to plaintext.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use kvasir_tests::kube::{Kvc, LoadPod, PortForward, Scenario, install_operator, wait_until};
use serde_json::{Value, json};

/// The longest wait for the cluster to be healthy, or for all nodes to load changed TLS files.
const READY_TIMEOUT: Duration = Duration::from_secs(240);

fn wait_for_peer_tls_level(kvc: &Kvc<'_>, peers: &str) {
    wait_until(&format!("connections between nodes are at {peers}"), READY_TIMEOUT, || {
        let tls = kvc.object()["status"]["tls"].clone();
        if tls["peers"] == peers && tls["waitsFor"] == "" { Ok(()) } else { Err(tls.to_string()) }
    });
}

/// Returns the CA certificates in a Secret.
fn ca_bundle(kvc: &Kvc<'_>, secret: &str) -> Value {
    let secret = kvc.scenario.get("secret", secret).unwrap_or_default();
    secret["data"]["ca.crt"].clone()
}

/// Checks that a Redis client can reach the nodes through the Service.
fn check_redis_service(scenario: &Scenario) {
    let forward = PortForward::to(&scenario.namespace, "service/demo", 6379);
    let mut stream = TcpStream::connect(forward.address()).expect("the forward listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
    stream.write_all(b"SET cart milk\r\nGET cart\r\n").expect("it takes commands");
    let mut replies = [0; 15];
    stream.read_exact(&mut replies).expect("both replies");
    assert_eq!(&replies, b"+OK\r\n$4\r\nmilk\r\n");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn tls_is_enabled_rotated_and_disabled_under_load() {
    let start = Instant::now();
    let step = |message: &str| println!("{:>4}s  {message}", start.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-encryption");
    install_operator(&scenario, &[]);
    // The load has no token and relies on anonymous access. The operator needs a token.
    let users = "users: {anonymous: {cluster: none, grants: [{bucket: '*', may: [read, write]}]}}";
    let users = format!("--from-literal=access.yaml={users}");
    scenario.kubectl(&["create", "secret", "generic", "demo-users", &users]);
    // Only a cluster that was created open has no TLS.
    let kvc = Kvc::apply(&scenario, &Kvc::manifest("demo"));
    kvc.wait_ready(READY_TIMEOUT);
    kvc.change(&json!({
        "unauthenticated": false, "access": {"secretName": "demo-users"},
        "clientService": {"redis": true},
    }));
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 2_000, &["--strict"]);
    step("a plain cluster serves");
    check_redis_service(&scenario);

    kvc.change(&json!({"tls": {"caOverlapSeconds": 5}}));
    wait_for_peer_tls_level(&kvc, "Require");
    kvc.wait_ready(READY_TIMEOUT);
    step("its nodes require certificates");
    let removal = kvc.patch(&json!({"tls": null}));
    assert!(!removal.ok && removal.err.contains("set tls.peers"), "{removal:?}");

    let mut pods = kvc.pods().into_iter();
    let kube_node = |pod: &Value| pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string();
    let (pod, object) =
        pods.find(|(_, pod)| kube_node(pod) != load.kube_node()).expect("another Kubernetes node");
    let kube_node = kube_node(&object);
    scenario.kubectl(&["cordon", &kube_node]);
    scenario.kubectl(&["delete", "pod", &pod]);
    let old = ca_bundle(&kvc, "demo-authority");
    scenario.kubectl(&["delete", "secret", "demo-authority"]);
    wait_until("only the new CA is trusted", READY_TIMEOUT, || {
        let (new, trusted) = (ca_bundle(&kvc, "demo-authority"), ca_bundle(&kvc, "demo-tls"));
        let is_done = new.is_string() && new != old && new == trusted;
        if is_done { Ok(()) } else { Err(kvc.object()["status"]["tls"].to_string()) }
    });
    wait_for_peer_tls_level(&kvc, "Require");
    load.wait_for_progress(300);
    step("the CA is rotated");
    scenario.kubectl(&["uncordon", &kube_node]);
    scenario.wait_until_ready(&pod, READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    step("the stopped node is back");

    let before = kvc.pod_uids();
    kvc.change(&json!({"tls": {"peers": "Off", "clients": "Off"}}));
    wait_for_peer_tls_level(&kvc, "Off");
    load.wait_for_progress(300);
    assert_eq!(kvc.pod_uids(), before, "no node restarts on the way back");
    let output = scenario.exec(&pod, &["kvasir", "bucket", "set", "plain", "--ttl", "1h"]);
    assert!(output.ok, "the pod's defaults also work without TLS: {output:?}");
    step("all connections are plain");
    load.check_history();
    scenario.remove();
}
