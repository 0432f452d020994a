//! Upgrades the previous version's operator, charts and nodes to this checkout under load, with a
//! rollback while the feature level is held. An open cluster beside it stays open. `tests/run kube upgrade` builds the previous version.

use std::time::Duration;

use kvasir_tests::kube::{Kvc, LoadPod, PortForward, Scenario, wait_until};
use serde_json::json;

use crate::kube::locked::bare_manifest;
use crate::kube::pages::{Shell, remove_crds};

const READY_TIMEOUT: Duration = Duration::from_secs(280);

/// Installs the previous version with access control from a hand-written access file, and creates
/// the load's connection Secret by hand.
const INSTALL: &str = r#"
hash=$(kvasir token new load --out token)
kubectl create secret generic users \
  --from-literal=access.yaml="users: {load: {tokens: [$hash], grants: [{bucket: check, may: [read, write]}]}}"
helm install kvasir-operator "$KVASIR_KUBE_OLD/charts/kvasir-operator" --set image.tag=old --wait
helm install demo "$KVASIR_KUBE_OLD/charts/kvasir-cluster" \
  --set spec.image=localhost/kvasir:old,spec.storage.size=1Gi,spec.access.secretName=users,spec.tls.clients=Require
kubectl wait kvc/demo --for=condition=Ready --timeout=4m
kubectl get configmap demo-ca -o jsonpath='{.data.ca\.crt}' > ca.crt
kubectl create secret generic load --from-file=ca.crt --from-literal=token="$(cat token)" \
  --from-literal=KVASIR_URL=https://demo:8098 --from-literal=KVASIR_CA=/etc/kvasir/connection/ca.crt \
  --from-literal=KVASIR_TOKEN_FILE=/etc/kvasir/connection/token
"#;

/// Checks that a cluster which the previous operator created from a bare manifest stays open, also
/// with the new image and when it is recreated.
fn check_open_cluster_stays_open(open: &Kvc<'_>) {
    let assert_open = || {
        open.wait_for_condition("Ready", "True", READY_TIMEOUT);
        open.wait_for_message("Open", "can read and write all data");
        let client = PortForward::to(&open.scenario.namespace, "service/open", 8098);
        assert_eq!(client.curl("/v1/kv/orders/first", &[]).out, "kept");
    };
    assert_open();
    open.change(&json!({"image": "localhost/kvasir:dev"}));
    assert_open();
    open.delete();
    Kvc::apply(open.scenario, &bare_manifest("open", "localhost/kvasir:dev"));
    assert_open();
    open.delete();
}

#[test]
#[ignore = "needs a Kubernetes and the git history: tests/run kube upgrade"]
fn upgrade_from_previous_version_keeps_data_and_access_control() {
    let scenario = Scenario::new("kvasir-upgrade");
    remove_crds();
    let shell = Shell::new(&scenario);
    shell.run(INSTALL);
    let kvc = Kvc { scenario: &scenario, name: "demo".to_owned() };
    let old = shell.run("$KVASIR_KUBE_OLD/kvasir --version").out.replace("kvasir", "");
    assert!(
        kvc.object()["status"]["version"] == old.trim() && old.trim() != env!("CARGO_PKG_VERSION")
    );
    let load = LoadPod::connect(&scenario, "load", 2_000, &["--strict"]);
    let open = Kvc::apply(&scenario, &bare_manifest("open", "localhost/kvasir:old"));
    open.wait_ready(READY_TIMEOUT);
    shell.run("kubectl exec open-default-0 -- kvasir put orders first kept");

    let (before, open_before) = (kvc.pod_uids(), open.pod_uids());
    shell.run("helm upgrade kvasir-operator charts/kvasir-operator --set image.tag=dev --wait");
    wait_until("the new operator has taken over", READY_TIMEOUT, || {
        let status = kvc.object()["status"].clone();
        let is_new = status["operatorNamespace"] == scenario.namespace;
        if is_new && status["access"]["mode"] == "Locked" {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
    kvc.assert_no_restarts(&before, Duration::from_secs(15));
    assert_eq!(open.pod_uids(), open_before);
    check_open_cluster_stays_open(&open);

    // An old node must also start from the new operator's template.
    scenario.kubectl(&["delete", "pod", "demo-default-1"]);
    scenario.wait_until_ready("demo-default-1", READY_TIMEOUT);
    kvc.wait_ready(READY_TIMEOUT);

    for (image, version) in [("dev", env!("CARGO_PKG_VERSION")), ("old", old.trim())] {
        shell.run(&format!(
            "helm upgrade demo charts/kvasir-cluster --reuse-values --wait --timeout=270s \
             --set spec.image=localhost/kvasir:{image},spec.featureLevelMax=9"
        ));
        kvc.wait_ready(READY_TIMEOUT);
        load.wait_for_progress(100);
        let status = kvc.object()["status"].clone();
        let mut nodes = status["nodeStatuses"].as_array().expect("nodes").iter();
        assert!(nodes.all(|node| node["version"] == version), "{status}");
        assert_eq!(status["featureLevel"], 9);
    }

    // The access file must be kept even though this upgrade omits the earlier values.
    shell.run("helm upgrade demo charts/kvasir-cluster --set secure=true --wait --timeout=270s");
    shell.run("kubectl wait kvc/demo kvu/demo-app --for=condition=Ready --timeout=4m");
    assert_eq!(kvc.object()["status"]["version"], env!("CARGO_PKG_VERSION"));
    shell.run("kubectl wait kvc/demo --for=jsonpath='{.status.featureLevel}'=10 --timeout=2m");
    load.wait_for_progress(300);
    load.check_history();

    shell.run("helm uninstall demo --wait --timeout 120s");
    shell.run("kubectl wait pod -l kvasir.dev/cluster=demo --for=delete --timeout=2m");
    scenario.kubectl(&["get", "secret", "demo-authority", "demo-admin", "demo-tls"]);
    shell.run("helm uninstall kvasir-operator --wait --timeout 120s");
    scenario.remove();
}
