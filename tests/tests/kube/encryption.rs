//! Encrypted connections on a real Kubernetes, under clients whose history is judged: a plain cluster comes to require
//! certificates, its authority gives way to a new one while one node is stopped, and it goes back to plain.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use kvasir_tests::kube::{Forward, Kvc, LoadPod, Scenario, install_operator, until};
use serde_json::{Value, json};

/// Longest wait for a whole cluster to be well again, and for changed files to be in force on all nodes.
const WELL: Duration = Duration::from_secs(240);

fn until_levels(kvc: &Kvc<'_>, peers: &str) {
    until(&format!("connections between nodes are at {peers}"), WELL, || {
        let tls = kvc.object()["status"]["tls"].clone();
        if tls["peers"] == peers && tls["waitsFor"] == "" { Ok(()) } else { Err(tls.to_string()) }
    });
}

/// The authorities in a Secret.
fn authorities(kvc: &Kvc<'_>, secret: &str) -> Value {
    let secret = kvc.scenario.get("secret", secret).unwrap_or_default();
    secret["data"]["ca.crt"].clone()
}

/// A Redis client reaches the nodes through the Service.
fn redis_answers(scenario: &Scenario) {
    let forward = Forward::to(&scenario.namespace, "service/demo", 6379);
    let mut stream = TcpStream::connect(forward.address()).expect("the forward listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a socket");
    stream.write_all(b"SET cart milk\r\nGET cart\r\n").expect("it takes commands");
    let mut answer = [0; 15];
    stream.read_exact(&mut answer).expect("both answers");
    assert_eq!(&answer, b"+OK\r\n$4\r\nmilk\r\n");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn certificates_come_and_change_and_go_while_clients_are_served() {
    let begun = Instant::now();
    let step = |what: &str| println!("{:>4}s  {what}", begun.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-encryption");
    install_operator(&scenario, &[]);
    // The load shows no token: it does what everybody may. The operator needs one.
    let users = "users: {anonymous: {cluster: none, grants: [{bucket: '*', may: [read, write]}]}}";
    let users = format!("--from-literal=access.yaml={users}");
    scenario.kubectl(&["create", "secret", "generic", "demo-users", &users]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["access"] = json!({"secretName": "demo-users"});
    manifest["spec"]["clientService"] = json!({"redis": true});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(WELL);
    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 2_000, &["--strict"]);
    step("a plain cluster serves");
    redis_answers(&scenario);

    kvc.change(&json!({"tls": {"caOverlapSeconds": 5}}));
    until_levels(&kvc, "Require");
    kvc.wait_ready(WELL);
    step("its nodes require certificates");
    let taken_away = kvc.patch(&json!({"tls": null}));
    assert!(!taken_away.ok && taken_away.err.contains("set tls.peers"), "{taken_away:?}");

    let mut pods = kvc.pods().into_iter();
    let worker = |pod: &Value| pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string();
    let (pod, object) = pods.find(|(_, pod)| worker(pod) != load.worker()).expect("another worker");
    let worker = worker(&object);
    scenario.kubectl(&["cordon", &worker]);
    scenario.kubectl(&["delete", "pod", &pod]);
    let old = authorities(&kvc, "demo-authority");
    scenario.kubectl(&["delete", "secret", "demo-authority"]);
    until("the new authority alone is believed", WELL, || {
        let (new, believed) = (authorities(&kvc, "demo-authority"), authorities(&kvc, "demo-tls"));
        let is_done = new.is_string() && new != old && new == believed;
        if is_done { Ok(()) } else { Err(kvc.object()["status"]["tls"].to_string()) }
    });
    until_levels(&kvc, "Require");
    load.goes_on(300);
    step("its authority is another one");
    scenario.kubectl(&["uncordon", &worker]);
    scenario.until_ready(&pod, WELL);
    kvc.wait_ready(WELL);
    step("the stopped node is back");

    let before = kvc.identities();
    kvc.change(&json!({"tls": {"peers": "Off", "clients": "Off"}}));
    until_levels(&kvc, "Off");
    load.goes_on(300);
    assert_eq!(kvc.identities(), before, "no node restarts on the way back");
    let said = scenario.exec(&pod, &["kvasir", "bucket", "set", "plain", "--ttl", "1h"]);
    assert!(said.ok, "the pod's defaults also work without TLS: {said:?}");
    step("all connections are plain");
    load.judge();
    scenario.remove();
}
