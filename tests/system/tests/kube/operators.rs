//! Runs two operators that are killed, paused or lose their leader lease in the middle of a change.
//! The cluster must reach its desired state, and only one operator may write at a time.
//!
//! `KVASIR_KUBE_KILLS` (default 6) operators are killed at times drawn from `KVASIR_KUBE_SEED`
//! (default 1), during scaling, node replacement and rollouts. `tests/run kube` runs the test once.
//! Set more kills or other seeds for a longer search.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use kvasir_tests::kube::{
    Kvc, LoadPod, OPERATOR, Scenario, command, install_operator, is_local_testbed, operator_writes,
    uninstall_operator, wait_until,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

/// The longest wait for the cluster to become healthy again.
const READY_TIMEOUT: Duration = Duration::from_secs(300);

fn env_number(name: &str, default: u64) -> u64 {
    let given = std::env::var(name).ok();
    given
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}: no number")))
}

fn lease(scenario: &Scenario) -> Value {
    scenario.get("lease", OPERATOR).map(|lease| lease["spec"].clone()).unwrap_or_default()
}

/// Returns how often the lease has been acquired.
fn transitions(scenario: &Scenario) -> u64 {
    lease(scenario)["leaseTransitions"].as_u64().unwrap_or(0)
}

/// Waits until an operator holds the lease, and returns its pod name.
fn leader(scenario: &Scenario) -> String {
    wait_until("an operator leads", Duration::from_secs(90), || {
        let holder = lease(scenario)["holderIdentity"].as_str().unwrap_or_default().to_string();
        let exists = scenario.get("pod", &holder).is_some();
        if exists { Ok(holder) } else { Err(format!("the lease is held by `{holder}`")) }
    })
}

/// Returns which of the first three pods are out of service. A fourth pod is ignored, because it
/// comes and goes with scaling.
fn owners_out_of_service(kvc: &Kvc<'_>) -> Vec<String> {
    let owners = ["-0", "-1", "-2"];
    let unavailable = kvc.out_of_service().into_iter();
    unavailable.filter(|name| owners.iter().any(|ordinal| name.ends_with(ordinal))).collect()
}

/// Changes the configuration and waits until the rollout has taken a pod down.
fn start_rollout(kvc: &Kvc<'_>, filter: &str) {
    kvc.change(&json!({"config": {"log": {"filter": filter}}}));
    wait_until("a pod goes for the change", READY_TIMEOUT, || {
        if owners_out_of_service(kvc).is_empty() { Err("all serve".to_string()) } else { Ok(()) }
    });
}

/// Waits until the rollout is done, asserting that at most one owner is down at a time.
fn wait_for_rollout(kvc: &Kvc<'_>) {
    let start = Instant::now();
    wait_until("the rollout is done", READY_TIMEOUT, || {
        let unavailable = owners_out_of_service(kvc);
        assert!(unavailable.len() <= 1, "two at a time: {unavailable:?}");
        let status = kvc.object()["status"].clone();
        let done = status["updatedNodes"] == 3 && status["readyNodes"] == 3;
        if done { Ok(()) } else { Err(status.to_string()) }
    });
    kvc.wait_ready(READY_TIMEOUT);
    println!("rolled in {} s", start.elapsed().as_secs());
}

/// Assigns the lease to a nonexistent operator in the middle of a rollout.
fn check_stolen_lease(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let scenario = kvc.scenario;
    let first = leader(scenario);
    let before = transitions(scenario);
    start_rollout(kvc, "info,kvasir::peer=debug");
    let thief = r#"{"spec":{"holderIdentity":"a-thief"}}"#;
    scenario.kubectl(&["patch", "lease", OPERATOR, "--type=merge", "-p", thief]);
    load.wait_for_progress(200);
    wait_until("an operator took the lease again", Duration::from_secs(90), || {
        let now = transitions(scenario);
        if now > before { Ok(()) } else { Err(lease(scenario).to_string()) }
    });
    println!("the lease of {first} was taken away; now {} leads", leader(scenario));
    wait_for_rollout(kvc);
}

/// Returns the PIDs running `program` in a pod, found by the pod's UID in their cgroup path.
fn processes(uid: &str, program: &str) -> Vec<String> {
    let folders = std::fs::read_dir("/proc").expect("Linux").flatten();
    let pids = folders.map(|f| f.file_name().to_string_lossy().into_owned());
    let pids = pids.filter(|name| name.bytes().all(|b| b.is_ascii_digit()));
    let read = |pid: &str, file: &str| {
        std::fs::read(Path::new("/proc").join(pid).join(file)).unwrap_or_default()
    };
    pids.filter(|pid| String::from_utf8_lossy(&read(pid, "cgroup")).contains(uid))
        .filter(|pid| read(pid, "cmdline").starts_with(program.as_bytes()))
        .collect()
}

/// Pauses the leader during a rollout, and resumes it once the other operator has taken over.
fn check_paused_leader(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    if !is_local_testbed() {
        println!("not run: processes on the Kubernetes nodes cannot be paused on this cluster");
        return;
    }
    let scenario = kvc.scenario;
    let first = leader(scenario);
    let before = transitions(scenario);
    let pod = scenario.get("pod", &first).expect("the leader is there");
    let uid = pod["metadata"]["uid"].as_str().expect("a uid");
    start_rollout(kvc, "info");
    let pids = processes(uid, "/kvasir-operator");
    assert_eq!(pids.len(), 1, "the process of {first}");
    let signal = |name: &str| command("kill", &[name, &pids[0]], "").ok;
    assert!(signal("-STOP"), "{pids:?}");
    load.wait_for_progress(200);
    wait_until("the other one took the lease", Duration::from_secs(90), || {
        let lease = lease(scenario);
        let other = lease["holderIdentity"] != first.as_str();
        if other && transitions(scenario) > before { Ok(()) } else { Err(lease.to_string()) }
    });
    // This fails if the kubelet has already killed the unresponsive process.
    let woken = signal("-CONT");
    println!("{first} was paused (woken: {woken}); now {} leads", leader(scenario));
    wait_for_rollout(kvc);
}

/// The changes that are applied in a cycle while operators are killed.
const CHANGES: [fn(&Kvc<'_>); 5] = [
    |kvc| kvc.change(&json!({"nodes": 4})),
    delete_volume,
    |kvc| kvc.change(&json!({"config": {"log": {"filter": "info,kvasir::cluster=debug"}}})),
    |kvc| kvc.change(&json!({"nodes": 3})),
    |kvc| kvc.change(&json!({"config": {"log": {"filter": "info"}}})),
];

/// Deletes a member's volume, so that a new node must replace it.
fn delete_volume(kvc: &Kvc<'_>) {
    let pod = format!("{}-default-1", kvc.name);
    kvc.scenario.kubectl(&["delete", "pvc", &format!("data-{pod}"), "--wait=false"]);
    kvc.scenario.kubectl(&["delete", "pod", &pod, "--wait=false"]);
}

fn node_id_of(kvc: &Kvc<'_>, pod: &str) -> Value {
    let rows = kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
    rows.iter().find(|row| row["pod"] == pod).map(|row| row["nodeID"].clone()).unwrap_or_default()
}

fn kill_operators(kvc: &Kvc<'_>, load: &LoadPod<'_>) {
    let (kills, seed) = (env_number("KVASIR_KUBE_KILLS", 6), env_number("KVASIR_KUBE_SEED", 1));
    println!(
        "{kills} operators are killed; again by: KVASIR_KUBE_SEED={seed} KVASIR_KUBE_KILLS={kills}"
    );
    let mut rng = SmallRng::seed_from_u64(seed);
    let scenario = kvc.scenario;
    let lost = node_id_of(kvc, &format!("{}-default-1", kvc.name));
    let mut changes = 0;
    for _ in 0..kills {
        // Apply each change at least once, even with few kills.
        if changes < CHANGES.len() || rng.random_bool(0.7) {
            let change = changes % CHANGES.len();
            // Before deleting a volume, wait for readiness, or the test itself would take down a
            // second node.
            if change == 1 {
                kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
            }
            println!("change {change}");
            CHANGES[change](kvc);
            changes += 1;
        }
        std::thread::sleep(Duration::from_millis(rng.random_range(0..8_000)));
        let victim = leader(scenario);
        scenario.kubectl(&["delete", "pod", &victim, "--grace-period=0", "--force"]);
        let unavailable = owners_out_of_service(kvc);
        assert!(unavailable.len() <= 1, "two at a time: {unavailable:?}");
        load.wait_for_progress(50);
    }
    kvc.change(&json!({"nodes": 3}));
    wait_until("three nodes are left", READY_TIMEOUT, || {
        let status = kvc.object()["status"].clone();
        let done = status["ring"]["members"] == 3 && kvc.pods().len() == 3;
        if done { Ok(()) } else { Err(status.to_string()) }
    });
    wait_for_rollout(kvc);
    let rows = kvc.object()["status"]["nodeStatuses"].clone();
    let exists = rows.as_array().is_some_and(|rows| rows.iter().any(|row| row["nodeID"] == lost));
    assert!(kills < 2 || !exists, "node {lost} lost its volume and is still a member: {rows}");
}

/// Checks that one operator wrote at a time: the writer changed no more often than the lease did.
fn check_single_writer(scenario: &Scenario) {
    let Some(writes) = operator_writes(&scenario.namespace) else {
        println!("not checked: only the API server of tests/kube/up keeps a record of calls");
        return;
    };
    let lease_transitions = transitions(scenario);
    let mut turns: Vec<&str> = writes.iter().map(|w| w.pod.as_str()).collect();
    turns.dedup();
    let writers: BTreeSet<&str> = turns.iter().copied().collect();
    println!(
        "{} writes by {} operators in {} turns; the lease was taken {lease_transitions} times",
        writes.len(),
        writers.len(),
        turns.len()
    );
    assert!(writers.len() > 2 && !writers.contains(""), "the record shows who wrote: {writers:?}");
    assert!(turns.len() as u64 <= lease_transitions, "operators wrote in turns: {writes:#?}");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn leader_election_allows_one_writer_under_operator_failures() {
    let start = Instant::now();
    let step = |message: &str| println!("{:>4}s  {message}", start.elapsed().as_secs());
    let scenario = Scenario::new("kvasir-operators");
    install_operator(&scenario, &["--set", "replicas=2"]);
    let kvc = Kvc::apply(&scenario, &{
        let mut manifest = Kvc::manifest("ring");
        manifest["spec"]["topology"] = json!({"allowMultipleNodesPerWorker": true});
        manifest
    });
    kvc.wait_ready(READY_TIMEOUT);
    let cluster_id = kvc.object()["status"]["clusterID"].clone();
    let service = format!("ring.{}.svc.cluster.local:8098", scenario.namespace);
    let load = LoadPod::start(&scenario, &service, 2_000, &["--strict"]);
    step("two operators, one cluster, load");
    check_stolen_lease(&kvc, &load);
    step("the lease was taken away in the middle of a step");
    check_paused_leader(&kvc, &load);
    step("a leader was paused in the middle of a step");
    kill_operators(&kvc, &load);
    step("operators were killed");
    load.check_history();
    let status = kvc.object()["status"].clone();
    assert_eq!((&status["clusterID"], &status["ring"]["members"]), (&cluster_id, &json!(3)));
    check_single_writer(&scenario);
    step("one wrote at a time");
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
