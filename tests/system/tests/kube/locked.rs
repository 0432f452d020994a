//! A manifest with only the required fields gives a locked cluster, which stays locked when it is
//! recreated. Its rollouts fail no request.

use std::time::Duration;

use kvasir_tests::kube::{Kvc, LoadPod, Scenario, install_operator, uninstall_operator};
use serde_json::{Value, json};

use crate::kube::connect::check_unauthenticated_clients_are_rejected;
use crate::kube::pages::Shell;

const TIMEOUT: Duration = Duration::from_secs(240);
const IMAGE: &str = "localhost/kvasir:dev";

pub fn bare_manifest(name: &str, image: &str) -> Value {
    json!({
        "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster", "metadata": {"name": name},
        "spec": {"clusterName": name, "image": image, "storage": {"size": "1Gi"}},
    })
}

/// A cluster that was locked only later has no locked defaults, like one of an earlier version.
fn check_recreation_does_not_open(scenario: &Scenario) {
    let mut manifest = Kvc::manifest("late");
    manifest["spec"]["nodes"] = json!(1);
    manifest["spec"]["replication"] = json!({"factors": [{"datacenter": "dc1", "factor": 1}]});
    let kvc = Kvc::apply(scenario, &manifest);
    kvc.wait_ready(TIMEOUT);
    kvc.wait_for_message("Open", "can read and write all data");
    kvc.change(&json!({"unauthenticated": false, "access": {}, "tls": {"clients": "Require"}}));
    kvc.wait_for_condition("Open", "False", TIMEOUT);
    kvc.delete();
    Kvc::apply(scenario, &manifest).wait_for_message("Valid", "kvasir.dev/open=");
    kvc.change(&json!({"unauthenticated": false}));
    kvc.wait_for_message("Valid", "or else spec.unauthenticated");
    assert!(kvc.pods().is_empty());
    kvc.change(&json!({"access": {}, "tls": {"clients": "Require"}}));
    kvc.wait_ready(TIMEOUT);
    // A resource also adopts what an earlier one has left running.
    scenario.kubectl(&["delete", "kvc", "late", "--cascade=orphan", "--timeout=120s"]);
    let spec = &mut manifest["spec"];
    (spec["unauthenticated"], spec["access"]) = (json!(false), json!({}));
    spec["tls"] = json!({"clients": "Require"});
    Kvc::apply(scenario, &manifest).wait_ready(TIMEOUT);
    kvc.delete();
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn bare_manifest_is_locked_and_rolls_without_a_failed_request() {
    let scenario = Scenario::new("kvasir-locked");
    install_operator(&scenario, &[]);
    let shell = Shell::new(&scenario);
    let start = || {
        let kvc = Kvc::apply(&scenario, &bare_manifest("store", IMAGE));
        kvc.wait_ready(TIMEOUT);
        shell.run("kubectl wait kvu/store-app --for=condition=Ready --timeout=4m");
        check_unauthenticated_clients_are_rejected(&scenario, IMAGE);
        shell.run("kubectl delete pod https http redis");
        kvc
    };
    let kvc = start();
    let load = LoadPod::connect(&scenario, "store-app", 500, &["--strict"]);
    shell.run("kubectl exec load -- /kvasir-load redis SET session alice | grep OK");

    kvc.change(&json!({"updateStrategy": {"minReadySeconds": 2}}));
    for revision in 1..=5 {
        let before = kvc.pod_uids();
        kvc.change(&json!({"restartRevision": revision}));
        kvc.wait_for_condition("Ready", "True", TIMEOUT);
        assert!(kvc.pod_uids().iter().all(|(pod, uid)| before[pod] != *uid), "{revision}");
    }
    load.assert_no_failure_since(0, "requests failed");
    shell.run("kubectl exec load -- /kvasir-load redis GET session | grep alice");
    load.check_history();

    kvc.delete();
    start();
    shell.run("kubectl exec store-default-0 -- kvasir get redis-0 session | grep alice");
    kvc.delete();
    check_recreation_does_not_open(&scenario);
    uninstall_operator(&scenario);
    scenario.remove();
}
