//! One cluster grows from a single node, gains and loses a data center, and recovers from the loss
//! of two of three volumes. Its application keeps running with the same Secret.

use std::time::{Duration, Instant};

use kvasir_tests::kube::{Kvc, LoadPod, Scenario, install_operator, uninstall_operator};
use serde_json::{Value, json};

use crate::kube::pages::Shell;

const TIMEOUT: Duration = Duration::from_secs(280);
const KEYS: u32 = 500;

fn shape(datacenters: &[&str], factor: usize) -> Value {
    let factors = datacenters.iter().map(|name| json!({"datacenter": name, "factor": factor}));
    let racks = datacenters.iter().map(|name| json!({"name": name, "datacenter": name}));
    json!({
        "nodes": datacenters.len() * factor,
        "replication": {"factors": Value::from_iter(factors)},
        "topology": {"racks": Value::from_iter(racks), "allowMultipleNodesPerWorker": true},
    })
}

fn wait_for_copies(kvc: &Kvc<'_>, copies: &str) {
    let start = Instant::now();
    kvc.wait_for_condition("Ready", "True", TIMEOUT);
    let table = kvc.scenario.kubectl(&["get", "kvc"]).out;
    println!("after {:.0?}:\n{table}", start.elapsed());
    assert!(table.contains(&format!(" {copies} ")));
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn cluster_changes_its_shape_and_recovers_in_place() {
    let scenario = Scenario::new("kvasir-shapes");
    install_operator(&scenario, &[]);
    let mut manifest = Kvc::locked_manifest("demo");
    for (field, value) in shape(&["east"], 1).as_object().expect("a spec") {
        manifest["spec"][field] = value.clone();
    }
    manifest["spec"]["access"] = json!({});
    let (kvc, shell) = (Kvc::apply(&scenario, &manifest), Shell::new(&scenario));
    scenario.apply_value(&json!({
        "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVUser", "metadata": {"name": "app"},
        "spec": {"cluster": "demo", "grants": [{"bucket": "*", "may": ["read", "write"]}]},
    }));
    shell.run("kubectl wait kvc/demo kvu/app --for=condition=Ready --timeout=4m");
    let secret = || scenario.get("secret", "app-kvasir").expect("it is ready")["data"].clone();
    let (before, load) =
        (secret(), LoadPod::connect(&scenario, "app-kvasir", KEYS, &["--strict", "--acks=1"]));
    shell.run("kubectl exec demo-east-0 -- kvasir put orders first kept");

    for (datacenters, copies) in
        [(&["east"][..], "east=3"), (&["east", "west"], "east=3,west=3"), (&["west"], "west=3")]
    {
        kvc.change(&shape(datacenters, 3));
        if !datacenters.contains(&"east") {
            shell.run(&kvc.printed_command("Valid"));
        }
        wait_for_copies(&kvc, copies);
        load.wait_for_progress(300);
    }
    load.assert_no_failure_since(0, "requests failed");

    shell.run("kubectl delete {pvc/data-,pod/}demo-west-{0,2}");
    shell.run(&kvc.printed_command("Degraded"));
    wait_for_copies(&kvc, "west=3");
    load.wait_for_progress(300);
    // The survivor was up and connected all along, so it has every write.
    load.check_history();
    shell.run("kubectl exec demo-west-2 -- kvasir get orders first -r all | grep kept");
    assert_eq!(secret(), before);

    scenario.kubectl(&["delete", "kvu,kvc", "--all", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
