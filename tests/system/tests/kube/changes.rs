//! Deliberate and accidental changes to a running cluster: a missing image, deleted or edited
//! objects, a pause, an operator upgrade, scaling, and a volume from another cluster.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, OPERATOR, Scenario, install_operator, kubectl, uninstall_operator, wait_until,
};
use serde_json::{Value, json};

/// The longest wait for the cluster to become healthy again.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
/// The longest wait for the operator to react to a change.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(60);

fn check_missing_image_stops_one_pod(kvc: &Kvc<'_>) {
    let before = kvc.pod_uids();
    kvc.change(&json!({"image": "localhost/kvasir:no-such-tag"}));
    let out_of_service =
        wait_until("one pod is lost", READY_TIMEOUT, || match kvc.out_of_service() {
            out_of_service if out_of_service.is_empty() => Err("all serve".to_string()),
            out_of_service => Ok(out_of_service),
        });
    for _ in 0..40 {
        assert_eq!(kvc.out_of_service().len(), 1, "more than {out_of_service:?}");
        std::thread::sleep(Duration::from_millis(500));
    }
    kvc.wait_for_condition("Ready", "False", RECONCILE_TIMEOUT);
    kvc.change(&json!({"image": "localhost/kvasir:dev"}));
    kvc.wait_ready(READY_TIMEOUT);
    let now = kvc.pod_uids();
    let kept = now.iter().filter(|(name, uid)| before.get(*name) == Some(uid)).count();
    assert_eq!(kept, 2, "only the lost one was replaced: {before:?} {now:?}");
}

fn check_objects_are_restored(kvc: &Kvc<'_>) {
    let (scenario, before) = (kvc.scenario, kvc.pod_uids());
    let selector = format!("kvasir.dev/cluster={}", kvc.name);
    for kind in ["service", "configmap", "poddisruptionbudget", "networkpolicy"] {
        for object in scenario.list(kind, &selector) {
            let name = object["metadata"]["name"].as_str().expect("a name").to_string();
            scenario.kubectl(&["delete", kind, &name, "--wait=false"]);
            wait_until(&format!("{kind} {name} is back"), RECONCILE_TIMEOUT, || {
                let recreated = scenario.get(kind, &name).ok_or("it is not there")?;
                let new = recreated["metadata"]["uid"] != object["metadata"]["uid"];
                if new { Ok(()) } else { Err("it is the old one".to_string()) }
            });
        }
    }
    let stateful_set = &scenario.list("statefulset", &selector)[0];
    let name = stateful_set["metadata"]["name"].as_str().expect("a name");
    let expected =
        stateful_set["spec"]["template"]["spec"]["terminationGracePeriodSeconds"].clone();
    let patch = r#"{"spec":{"template":{"spec":{"terminationGracePeriodSeconds":7}}}}"#;
    scenario.kubectl(&["patch", "statefulset", name, "--type=merge", "-p", patch]);
    wait_until("the StatefulSet is as it was", RECONCILE_TIMEOUT, || {
        let stateful_set = scenario.get("statefulset", name).ok_or("it is not there")?;
        let now = &stateful_set["spec"]["template"]["spec"]["terminationGracePeriodSeconds"];
        if *now == expected { Ok(()) } else { Err(now.to_string()) }
    });
    // The pods outlive the StatefulSet, and its replacement adopts them.
    scenario.kubectl(&["delete", "statefulset", name, "--cascade=orphan"]);
    wait_until("the StatefulSet is back", RECONCILE_TIMEOUT, || {
        scenario.get("statefulset", name).ok_or("it is not there".to_string())
    });
    kvc.assert_no_restarts(&before, Duration::from_secs(5));
    kvc.wait_ready(READY_TIMEOUT);
}

fn check_pause_only_protects(kvc: &Kvc<'_>) {
    let (scenario, before) = (kvc.scenario, kvc.pod_uids());
    kvc.change(&json!({"paused": true}));
    kvc.wait_for_condition("Paused", "True", RECONCILE_TIMEOUT);
    kvc.change(&json!({"config": {"log": {"filter": "debug"}}}));
    let selector = format!("kvasir.dev/cluster={}", kvc.name);
    scenario.kubectl(&["delete", "poddisruptionbudget,networkpolicy", "-l", &selector]);
    kvc.assert_no_restarts(&before, Duration::from_secs(15));
    assert!(scenario.list("networkpolicy", &selector).is_empty(), "restored in a pause");
    assert_eq!(scenario.list("poddisruptionbudget", &selector).len(), 1, "it protects the data");
    kvc.change(&json!({"paused": false, "config": {"log": null}}));
    kvc.wait_for_condition("Paused", "False", RECONCILE_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    assert_eq!(kvc.pod_uids(), before, "the change was reverted before it was applied");
}

fn check_operator_upgrade_restarts_nothing(kvc: &Kvc<'_>) {
    let before = kvc.pod_uids();
    install_operator(kvc.scenario, &["--set", "podAnnotations.kvasir\\.dev/release=next"]);
    let deployment = format!("deployment/{OPERATOR}");
    kvc.scenario.kubectl(&["rollout", "restart", &deployment]);
    kvc.scenario.kubectl(&["rollout", "status", &deployment, "--timeout=90s"]);
    kvc.assert_no_restarts(&before, Duration::from_secs(10));
    kvc.wait_ready(READY_TIMEOUT);
}

/// `kubectl rollout restart` replaces every pod, one at a time.
fn check_rolling_restart(kvc: &Kvc<'_>) {
    let before = kvc.pod_uids();
    let selector = format!("kvasir.dev/cluster={}", kvc.name);
    kvc.scenario.kubectl(&["rollout", "restart", "statefulset", "-l", &selector]);
    wait_until("every pod is replaced", READY_TIMEOUT, || {
        let out_of_service = kvc.out_of_service();
        assert!(out_of_service.len() <= 1, "more than one node at a time: {out_of_service:?}");
        let now = kvc.pod_uids();
        let all_replaced =
            now.len() == 3 && now.iter().all(|(name, uid)| before.get(name) != Some(uid));
        if all_replaced { Ok(()) } else { Err(format!("{now:?}")) }
    });
    kvc.wait_ready(READY_TIMEOUT);
}

/// All nodes stop and return with the same identities.
fn check_hibernation(kvc: &Kvc<'_>) {
    let members = || {
        let rows = kvc.object()["status"]["nodeStatuses"].as_array().cloned().unwrap_or_default();
        rows.iter().map(|row| row["nodeID"].clone()).collect::<Vec<_>>()
    };
    let before = members();
    kvc.change(&json!({"hibernated": true}));
    wait_until("no pod is left", READY_TIMEOUT, || {
        let status = kvc.object()["status"].clone();
        let is_hibernated = kvc.pods().is_empty() && status["phase"] == "Hibernated";
        if is_hibernated { Ok(()) } else { Err(status.to_string()) }
    });
    kvc.change(&json!({"hibernated": false}));
    kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
    assert_eq!(members(), before);
}

fn check_first_pod_keeps_its_identity(kvc: &Kvc<'_>) {
    let cluster_id = kvc.object()["status"]["clusterID"].clone();
    let pod = kvc.pods().keys().find(|n| n.ends_with("-0")).expect("ordinal 0").clone();
    let address = |p: Option<Value>| p.map(|p| p["status"]["podIP"].clone()).unwrap_or_default();
    let before = address(kvc.scenario.get("pod", &pod));
    kvc.scenario.kubectl(&["delete", "pod", &pod, "--grace-period=0", "--force"]);
    wait_until("it has another address", READY_TIMEOUT, || {
        let now = address(kvc.scenario.get("pod", &pod));
        if now.is_string() && now != before { Ok(()) } else { Err(now.to_string()) }
    });
    kvc.scenario.wait_until_ready(&pod, READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);
    let status = kvc.object()["status"].clone();
    assert_eq!(status["clusterID"], cluster_id);
    assert_eq!(status["ring"]["members"], 3, "{status}");
}

/// A fourth node receives its share of partitions and hands it over again.
fn check_scale_up_and_down(kvc: &Kvc<'_>) {
    let target = format!("kvc/{}", kvc.name);
    for nodes in [4, 3] {
        kvc.scenario.kubectl(&["scale", &target, &format!("--replicas={nodes}")]);
        kvc.wait_for_condition("Ready", "True", READY_TIMEOUT);
        let status = kvc.object()["status"].clone();
        let rows = status["nodeStatuses"].as_array().cloned().unwrap_or_default();
        let owners = rows.iter().filter(|row| row["partitions"].as_u64() > Some(0)).count();
        assert_eq!((owners, kvc.pods().len()), (nodes, nodes), "{status}");
        assert_eq!(status["ring"]["members"], nodes, "{status}");
    }
}

/// Creates and deletes a one-node cluster in the same namespace. Returns the name of its
/// PersistentVolume, which holds a foreign identity.
fn create_foreign_volume(scenario: &Scenario) -> String {
    let mut manifest = Kvc::manifest("alien");
    manifest["spec"]["nodes"] = json!(1);
    manifest["spec"]["replication"] = json!({"factors": [{"datacenter": "dc1", "factor": 1}]});
    let foreign = Kvc::apply(scenario, &manifest);
    foreign.wait_ready(READY_TIMEOUT);
    foreign.delete();
    let claims = scenario.list("pvc", "kvasir.dev/cluster=alien");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let (claim, volume) =
        (text(&claims[0]["metadata"]["name"]), text(&claims[0]["spec"]["volumeName"]));
    let keep = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
    kubectl(&["patch", "pv", &volume, "--type=merge", "-p", keep]);
    scenario.kubectl(&["delete", "pvc", &claim, "--timeout=60s"]);
    kubectl(&["patch", "pv", &volume, "--type=merge", "-p", r#"{"spec":{"claimRef":null}}"#]);
    volume
}

/// The fourth pod starts on another cluster's volume. It must not join, the data must stay
/// untouched, and the remedy in the condition's message must work.
fn check_foreign_volume_is_rejected(kvc: &Kvc<'_>) {
    let scenario = kvc.scenario;
    let volume = create_foreign_volume(scenario);
    let pod = format!("{}-default-3", kvc.name);
    let claim = format!("data-{pod}");
    // Replace the claim from the earlier scale-up with one bound to the foreign volume.
    scenario.kubectl(&["delete", "pvc", &claim, "--ignore-not-found", "--timeout=60s"]);
    scenario.apply_value(&json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": claim},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": "standard", "volumeName": volume,
            "resources": {"requests": {"storage": "1Gi"}},
        },
    }));
    let before = kvc.object()["status"].clone();
    scenario.kubectl(&["scale", &format!("kvc/{}", kvc.name), "--replicas=4"]);
    let degraded = kvc.wait_for_condition("Degraded", "True", READY_TIMEOUT);
    assert_eq!(degraded["reason"], "ForeignVolume", "{degraded}");
    let message = degraded["message"].as_str().unwrap_or_default();
    assert!(message.contains(&pod) && message.contains(&claim), "{message}");
    for _ in 0..20 {
        let status = kvc.object()["status"].clone();
        let ring = &status["ring"];
        // A repair operation may advance the epoch, although the membership is unchanged.
        let repairs =
            status["operation"]["type"] == "Repair" || status["repair"] != before["repair"];
        let same = ring["epoch"] == before["ring"]["epoch"] || repairs;
        assert!(ring["members"] == 3 && same, "{ring}, before: {}", before["ring"]);
        std::thread::sleep(Duration::from_millis(500));
    }
    // Apply the remedy: delete the claim and the pod, so that the node gets an empty volume.
    scenario.kubectl(&["delete", "pvc", &claim, "--wait=false"]);
    scenario.kubectl(&["delete", "pod", &pod]);
    kvc.wait_for_condition("Degraded", "False", READY_TIMEOUT);
    wait_until("it joins as a new node", READY_TIMEOUT, || {
        let ring = kvc.object()["status"]["ring"].clone();
        if ring["members"] == 4 { Ok(()) } else { Err(ring.to_string()) }
    });
    kvc.wait_ready(READY_TIMEOUT);
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn operator_rejects_or_reverts_mistakes_with_minimal_disruption() {
    let scenario = Scenario::new("kvasir-changes");
    install_operator(&scenario, &[]);
    let mut manifest = Kvc::manifest("ring");
    manifest["spec"]["topology"] = json!({"allowMultipleNodesPerWorker": true});
    let kvc = Kvc::apply(&scenario, &manifest);
    kvc.wait_ready(READY_TIMEOUT);
    check_objects_are_restored(&kvc);
    check_pause_only_protects(&kvc);
    check_operator_upgrade_restarts_nothing(&kvc);
    check_first_pod_keeps_its_identity(&kvc);
    check_rolling_restart(&kvc);
    check_hibernation(&kvc);
    check_missing_image_stops_one_pod(&kvc);
    check_scale_up_and_down(&kvc);
    check_foreign_volume_is_rejected(&kvc);
    kubectl(&["get", "kvc", "--all-namespaces"]);
    scenario.kubectl(&["delete", "kvc", "ring", "--timeout=120s"]);
    uninstall_operator(&scenario);
    scenario.remove();
}
