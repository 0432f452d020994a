//! A worker is taken out of Kubernetes for good while clients read and write: its node gets another volume by itself, and
//! a worker that comes new into the cluster takes it. Then all nodes sleep and wake under the same load.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, install_operator, kill_worker, kubectl, local_ground, start_worker,
    uninstall_operator, until,
};
use serde_json::{Value, json};

/// Label of a worker: its zone.
const ZONE: &str = "topology.kubernetes.io/zone";
/// Longest wait for a whole cluster to be well again. Kubernetes itself takes a minute to drop the pods of a worker.
const WELL: Duration = Duration::from_secs(300);

fn a_worker_is_gone_for_good(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (before, busy) = (kvc.pods(), load.worker());
    let worker = |pod: &Value| pod["spec"]["nodeName"].as_str().unwrap_or_default().to_string();
    let apart = before.iter().find(|(_, pod)| worker(pod) != busy);
    let (name, pod) = apart.expect("three workers and one load pod");
    let lost = worker(pod);
    let claim = format!("data-{name}");
    let uid = |claim: &Value| claim["metadata"]["uid"].clone();
    let volume = uid(&kvc.scenario.get("pvc", &claim).expect("its claim"));
    let zone = format!("{{.metadata.labels.{}}}", ZONE.replace('.', "\\."));
    let zone = kubectl(&["get", "node", &lost, "-o", &format!("jsonpath={zone}")]).out;
    kill_worker(&lost);
    kubectl(&["delete", "node", &lost]);
    let told = until("the worker is called gone", WELL, || {
        let degraded = kvc.condition("Degraded").unwrap_or_default();
        if degraded["reason"] == "WorkerGone" { Ok(degraded) } else { Err(degraded.to_string()) }
    });
    println!("{}", told["message"]);
    until("the volume is given up", WELL, || {
        let now = kvc.scenario.get("pvc", &claim).ok_or("there is no claim")?;
        if uid(&now) == volume { Err(now["status"].to_string()) } else { Ok(()) }
    });
    load.goes_on(100);
    start_worker(&lost);
    // It joins as a worker that nobody knows, and later scenarios need its zone.
    kubectl(&["label", "--overwrite", "node", &lost, &format!("{ZONE}={zone}")]);
    kvc.scenario.until_ready(name, WELL);
    kvc.wait_ready(WELL);
    load.goes_on(300);
    assert_eq!(kvc.object()["status"]["ring"]["members"], 3);
    let now = kvc.identities();
    let others = before.keys().filter(|other| *other != name);
    others.for_each(|other| assert_eq!(now[other], before[other]["metadata"]["uid"], "{other}"));
}

fn all_sleep_and_wake(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    kvc.change(&json!({"hibernated": true}));
    until("all sleep", WELL, || {
        let (status, pods) = (kvc.object()["status"].clone(), kvc.pods().len());
        let sleeps = status["phase"] == "Hibernated" && pods == 0;
        if sleeps { Ok(()) } else { Err(format!("{pods} pods: {status}")) }
    });
    kvc.change(&json!({"hibernated": false}));
    kvc.wait_ready(WELL);
    load.goes_on(300);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn a_node_outlives_its_worker_and_all_of_them_their_sleep() {
    assert!(local_ground(), "only the Kubernetes nodes of tests/kube/up can be killed");
    let scenario = Scenario::new("kvasir-gone");
    install_operator(&scenario, &["--set", "rbac.workers=true"]);
    let mut manifest = Kvc::manifest("demo");
    manifest["spec"]["repair"] = json!({"replaceAfterSeconds": 10});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(WELL);
    let service = format!("demo.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 2_000, &["--strict"]);
    a_worker_is_gone_for_good(&kvc, &load);
    println!("{} operations ran into their deadline at the dead worker", load.failed());
    assert_eq!(load.failed_early(), [""; 0], "these failed before their deadline");
    // The last ones awake have no quorum, and say so at once: whoever asks again is served when they wake. Where all
    // stopped in the same moment nobody was left to refuse anything, and it is done again.
    load.repeats(true);
    for _ in 0..4 {
        all_sleep_and_wake(&kvc, &load);
        if load.repeated() > 0 {
            break;
        }
    }
    load.repeats(false);
    let repeated = load.repeated();
    println!("{repeated} refusals were repeated, {} operations failed so far", load.failed());
    assert_eq!(load.failed_early(), [""; 0], "these failed before their deadline");
    assert!(repeated > 0, "nothing was refused: the line above says nothing of repeating");
    let report = load.judge();
    assert!(report["ok"].as_u64() > Some(2_000), "{report}");
    scenario.kubectl(&["delete", "kvc", "demo", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
