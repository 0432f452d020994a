//! Tests a release as Helm, Flux and Argo CD handle it: the health status of each resource,
//! rollbacks, and a reinstall from Git.

use std::collections::BTreeSet;
use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, Scenario, command, install_operator, repo_root, uninstall_operator, wait_until,
};
use serde_json::{Value, json};

use crate::kube::pages::Shell;

const TIMEOUT: Duration = Duration::from_secs(240);

const INSTALL: &str = "helm upgrade --install db charts/kvasir-cluster --timeout=4m --set secure=true \
    --set spec.storage.size=1Gi,spec.storage.metadata.labels.team=web,spec.topology.allowMultipleNodesPerWorker=true \
    --set spec.resources.requests.cpu=50m,spec.resources.requests.memory=64Mi,spec.resources.limits.memory=256Mi \
    --set spec.terminationGracePeriodSeconds=10";

/// A good and a bad resource of each kind. The backups have no volume, so their Jobs cannot start.
const RESOURCES: &str = r#"
{apiVersion: kvasir.dev/v1alpha1, kind: KVBucket, metadata: {name: good}, spec: {cluster: db, atomic: off}}
---
{apiVersion: kvasir.dev/v1alpha1, kind: KVBucket, metadata: {name: bad}, spec: {cluster: db, readQuorum: 4}}
---
{apiVersion: v1, kind: Secret, metadata: {name: vault, labels: {kvasir.dev/token-of: good}},
 stringData: {token: "a+password/from=a#vault"}}
---
{apiVersion: kvasir.dev/v1alpha1, kind: KVUser, metadata: {name: good},
 spec: {cluster: db, grants: [{bucket: good, may: [read, write]}], tokenFrom: {secretName: vault},
        secretMetadata: {annotations: {example.org/replicate-to: web}}}}
---
{apiVersion: kvasir.dev/v1alpha1, kind: KVUser, metadata: {name: bad},
 spec: {cluster: db, grants: [], secretMetadata: {labels: {kvasir.dev/user: other}}}}
---
{apiVersion: kvasir.dev/v1alpha1, kind: KVBackupSchedule, metadata: {name: good},
 spec: {cluster: db, schedule: "0 0 29 2 *", place: {volume: {claim: none}}}}
---
{apiVersion: kvasir.dev/v1alpha1, kind: KVBackupSchedule, metadata: {name: bad},
 spec: {cluster: db, schedule: often, place: {volume: {claim: none}}}}
---
{apiVersion: kvasir.dev/v1alpha1, kind: KVBackup, metadata: {name: once}, spec: {cluster: db, place: {volume: {claim: none}}}}
"#;

/// Writes 500 keys as the application's user.
const IMPORT: &str = r#"
seq 500 | sed 's/.*/{"key": "k&", "value": "v&"}/' > data.ndjson
kubectl get secret db-app -o jsonpath='{.data.ca\.crt}' | base64 -d > ca.crt
kubectl get secret db-app -o jsonpath='{.data.KVASIR_TOKEN}' | base64 -d > token
export KVASIR_TOKEN_FILE=token KVASIR_CA=ca.crt
kubectl port-forward svc/db :8098 > forward &
until port=$(grep -oP '127.0.0.1:\K\d+' forward); do sleep 0.2; done
kvasir import data.ndjson --bucket data --server "https://localhost:$port"
"#;

/// Returns the YAML blocks of the GitOps page.
fn documented_manifests() -> Vec<Value> {
    let page =
        std::fs::read_to_string(repo_root().join("docs/operate/gitops.md")).expect("it is there");
    let blocks = page.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
    let documents = blocks.flat_map(|block| block.split("\n---\n"));
    documents.map(|text| serde_yaml::from_str(text).expect("YAML")).collect()
}

/// Returns the Argo CD health check script from the GitOps page.
fn health_check() -> String {
    let map = documented_manifests()
        .into_iter()
        .find(|object| object["kind"] == "ConfigMap")
        .expect("argocd-cm");
    let text = map["data"]["resource.customizations"].as_str().expect("a text");
    let checks: Value = serde_yaml::from_str(text).expect("YAML");
    checks["kvasir.dev/*"]["health.lua"].as_str().expect("a script").to_owned()
}

/// Waits until the output of kstatus (Flux's health library) and of the Argo CD health check
/// contains the `expected` lines, each of the form `Kind/name <kstatus> <Argo CD>`.
fn wait_for_health(scenario: &Scenario, expected: &[&str]) {
    let program = std::env::var("KVASIR_HEALTH").expect("KVASIR_HEALTH is set by tests/run kube");
    wait_until(&format!("{expected:?}"), TIMEOUT, || {
        let objects = scenario.kubectl(&["get", "kvc,kvu,kvbk,kvb,kvbs", "-o", "json"]).out;
        let output = command(&program, &[&health_check()], &objects);
        assert!(output.ok, "{}", output.err);
        let has = |verdict: &&str| output.out.lines().any(|line| line == *verdict);
        if expected.iter().all(has) { Ok(()) } else { Err(output.out) }
    });
}

/// Checks the health that is reported while a node is down. The conditions are written by hand, to
/// avoid waiting for a real outage.
fn check_down_node_is_degraded(kvc: &Kvc<'_>) {
    let mut object = kvc.object();
    object["status"]["conditions"] = json!([
        {"type": "Ready", "status": "False", "reason": "Degraded"},
        {"type": "Progressing", "status": "True", "reason": "WaitingForNodes"},
        {"type": "Degraded", "status": "True", "reason": "MembersDown"},
    ]);
    let program = std::env::var("KVASIR_HEALTH").expect("KVASIR_HEALTH is set by tests/run kube");
    let output = command(
        &program,
        &[&health_check()],
        &json!({"apiVersion": "v1", "kind": "List", "items": [object]}).to_string(),
    );
    assert_eq!(output.out.trim(), "KVCluster/db InProgress Degraded", "{}", output.err);
}

fn check_resource_health(kvc: &Kvc<'_>, shell: &Shell) {
    let scenario = kvc.scenario;
    check_down_node_is_degraded(kvc);
    scenario.apply(RESOURCES);
    for kind in ["KVBucket", "KVUser", "KVBackupSchedule"] {
        wait_for_health(
            scenario,
            &[&format!("{kind}/good Current Healthy"), &format!("{kind}/bad Failed Degraded")],
        );
    }
    wait_for_health(
        scenario,
        &["KVCluster/db Current Healthy", "KVBackup/once InProgress Progressing"],
    );
    shell.run("kubectl patch job once-backup -p 'spec: {activeDeadlineSeconds: 1}'");
    kvc.change(&json!({"config": {"node": {"data_dir": "/"}}}));
    wait_for_health(scenario, &["KVCluster/db Failed Degraded", "KVBackup/once Failed Degraded"]);
    kvc.change(&json!({"config": {"node": null}}));

    let secret = scenario.get("secret", "good-kvasir").expect("it is ready");
    assert_eq!(secret["metadata"]["annotations"]["example.org/replicate-to"], "web");
    shell.run("kubectl exec db-default-0 -- kvasir put good k v '--token=kv1.good.a+password/from=a#vault'");
    assert_eq!(
        scenario.get("kvbk", "good").expect("it is ready")["status"]["settings"]["atomic"],
        "off"
    );
    let reapplied = scenario.try_apply(RESOURCES).out;
    assert_eq!(
        reapplied.lines().filter(|line| line.ends_with(" unchanged")).count(),
        7,
        "{reapplied}"
    );
    shell.run("kubectl delete kvbk/bad kvu/bad kvbs/bad kvb/once");
}

fn check_hibernation_and_rollback_keep_token(scenario: &Scenario, shell: &Shell) {
    let token =
        || scenario.get("secret", "db-app").expect("it is ready")["data"]["KVASIR_TOKEN"].clone();
    let first = token();
    shell.run("kubectl patch kvu db-app --type=merge -p 'spec: {token: {revision: 1}}'");
    shell.run("kubectl wait kvu/db-app --for=condition=Ready --timeout=4m");
    let rotated = token();
    shell.run(&format!("{INSTALL} --wait --set spec.hibernated=true"));
    assert_eq!(scenario.list("pod", "kvasir.dev/cluster=db"), Vec::<Value>::new());
    wait_for_health(
        scenario,
        &["KVCluster/db Current Suspended", "KVBucket/good Current Suspended"],
    );
    shell.run(&format!("{INSTALL} --wait"));
    assert_eq!(scenario.get("kvc", "db").expect("it exists")["status"]["readyNodes"], 3);
    shell.run("helm rollback db 2 --wait");
    assert!(rotated != first && token() == rotated);
}

/// Checks that the objects that outlive an uninstall lack the instance label. They have no owner,
/// so Argo CD would prune them if they had it.
fn check_retained_objects_are_not_prunable(scenario: &Scenario) {
    let retained = scenario.list("pvc,secret", "kvasir.dev/cluster=db,!kvasir.dev/user");
    assert_eq!(retained.len(), 6 + 3, "the PVCs, the CA, the certificates and the admin token");
    for object in retained {
        let labels = &object["metadata"]["labels"];
        assert!(labels["app.kubernetes.io/instance"].is_null(), "{}", object["metadata"]);
        assert!(object["kind"] == "Secret" || labels["team"] == "web", "{}", object["metadata"]);
    }
}

fn check_smaller_reinstall_keeps_data(kvc: &Kvc<'_>, shell: &Shell) {
    let exported = || {
        // `Available` promises a ready pod, not a particular one. The lowest is the last to leave.
        let unready = kvc.out_of_service();
        let pod = kvc.pods().into_keys().find(|pod| !unready.contains(pod)).expect("a ready pod");
        let lines = shell.run(&format!("kubectl exec {pod} -- kvasir export data")).out;
        let pair = |line: &str| {
            let record: Value = serde_json::from_str(line).expect("JSON");
            (record["key"].to_string(), record["value"].to_string())
        };
        lines.lines().map(pair).collect::<BTreeSet<_>>()
    };
    shell.run(IMPORT);
    let written = exported();
    assert!(written.len() == 500 && written.contains(&(r#""k7""#.into(), r#""v7""#.into())));
    shell.run("kubectl scale kvc/db --replicas=6");
    kvc.wait_ready(TIMEOUT);
    shell.run(
        "helm uninstall db && kubectl wait pod -l kvasir.dev/cluster=db --for=delete --timeout=2m",
    );
    wait_for_health(
        kvc.scenario,
        &["KVBucket/good InProgress Progressing", "KVUser/good InProgress Progressing"],
    );
    check_retained_objects_are_not_prunable(kvc.scenario);
    shell.run(INSTALL);
    kvc.wait_for_condition("Available", "True", TIMEOUT);
    assert_eq!(exported(), written);
    kvc.wait_ready(TIMEOUT);
    assert_eq!((kvc.pods().len(), &kvc.object()["status"]["ring"]["members"]), (3, &json!(3)));
    assert_eq!(exported(), written);
    for (name, pod) in kvc.pods() {
        let container = &pod["status"]["containerStatuses"][0];
        assert_eq!(container["restartCount"], 0, "{name} crashed: {container}");
    }
}

#[test]
fn gitops_manifests_reference_existing_charts() {
    let charts = documented_manifests().into_iter().filter_map(|object| {
        let path = ["/spec/source/path", "/spec/chart/spec/chart"]
            .iter()
            .find_map(|pointer| object.pointer(pointer));
        Some(repo_root().join(path?.as_str()?).join("Chart.yaml").is_file())
    });
    assert_eq!(Vec::from_iter(charts), [true; 4]);
    assert!(health_check().contains("Stalled"));
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn gitops_release_reports_health_and_survives_rollback_and_reinstall() {
    let scenario = Scenario::new("kvasir-gitops");
    install_operator(&scenario, &[]);
    let (shell, kvc) = (Shell::new(&scenario), Kvc { scenario: &scenario, name: "db".to_owned() });
    shell.run(INSTALL);
    wait_for_health(
        &scenario,
        &["KVCluster/db InProgress Progressing", "KVUser/db-app InProgress Progressing"],
    );
    shell.run(&format!("{INSTALL} --wait"));
    let user = scenario.get("kvu", "db-app").expect("it is ready");
    for object in [kvc.object(), user] {
        assert_eq!(object["metadata"]["generation"], 1, "the same values change nothing");
    }
    check_resource_health(&kvc, &shell);
    check_hibernation_and_rollback_keep_token(&scenario, &shell);
    check_smaller_reinstall_keeps_data(&kvc, &shell);
    shell.run("helm uninstall db --wait");
    uninstall_operator(&scenario);
    scenario.remove();
}
