//! Installs a release and connects an application, whose token is rotated under load and then
//! revoked.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, StoppedKubelet, is_local_testbed, kubectl, repo_root, wait_until,
};
use serde_json::{Value, json};

use crate::kube::pages::{Shell, remove_crds, shell_blocks};

const TIMEOUT: Duration = Duration::from_secs(180);
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Builds a release in the shell's directory and installs it. The directory's link to the
/// checkout's charts is removed, so that only the release is used.
fn install_release(shell: &Shell) {
    let root = repo_root();
    let root = root.display();
    shell.run(&format!(
        "KVASIR_RELEASE_BINARIES=$KVASIR_KUBE_IMAGES '{root}/.ci/release' build v{VERSION} localhost/release release
         rm charts && cd release && sha256sum --check SHA256SUMS
         # `tests/run images` has built its own under the same names.
         '{root}/tests/kube/load-image' \"${{KVASIR_BUILT_IMAGES:-$PWD}}\"/*.tar
         kubectl apply -f install.yaml
         kubectl wait crd --all --for=condition=Established"
    ));
    for (chart, image) in [("kvasir-cluster", "kvasir"), ("kvasir-operator", "kvasir-operator")] {
        let rendered = shell.run(&format!("helm template demo release/{chart}-{VERSION}.tgz")).out;
        assert!(
            rendered.contains(&format!("image: localhost/release/{image}:{VERSION}\n")),
            "{chart}"
        );
    }
}

/// Returns the release's example manifest, with the application replaced by the test load generator
/// and the bucket renamed to `check`.
fn example_manifest(shell: &Shell) -> Value {
    let text = shell.run("cat release/example.yaml").out.replace("carts", "check");
    let mut items: Vec<Value> = text
        .split("\n---\n")
        .map(|document| serde_yaml::from_str(document).expect("YAML"))
        .collect();
    let load = &LoadPod::manifest(500, &["--strict"])["spec"];
    let pod = &mut items.last_mut().expect("the Deployment")["spec"]["template"]["spec"];
    for field in ["securityContext", "terminationGracePeriodSeconds"] {
        pod[field] = load[field].clone();
    }
    pod["volumes"] = json!([pod["volumes"][0], load["volumes"][0]]);
    let (container, load) = (&mut pod["containers"][0], &load["containers"][0]);
    for field in ["image", "args", "securityContext"] {
        container[field] = load[field].clone();
    }
    container["volumeMounts"] = json!([container["volumeMounts"][0], load["volumeMounts"][0]]);
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

/// Runs a command in a pod that has the public CA but no connection Secret, and returns its output.
fn run_without_credentials(
    scenario: &Scenario,
    name: &str,
    image: &str,
    arguments: &[&str],
) -> String {
    let mut pod = LoadPod::manifest(0, &[]);
    pod["metadata"] = json!({"name": name});
    pod["spec"]["volumes"] = json!([{"name": "control", "configMap": {"name": "store-ca"}}]);
    let container = &mut pod["spec"]["containers"][0];
    (container["image"], container["args"]) = (json!(image), json!(arguments));
    container["env"] = json!([{"name": "KVASIR_CA", "value": "/tmp/ca.crt"}]);
    scenario.apply_value(&pod);
    wait_until("the pod has ended", TIMEOUT, || {
        let phase = scenario.get("pod", name).unwrap_or_default()["status"]["phase"].clone();
        if phase == "Succeeded" || phase == "Failed" { Ok(()) } else { Err(phase.to_string()) }
    });
    scenario.kubectl(&["logs", name]).out
}

/// Tries the cluster `store` without credentials, with the command line of the image `node`.
pub fn check_unauthenticated_clients_are_rejected(scenario: &Scenario, node: &str) {
    for (name, image, arguments, expected) in [
        ("https", node, ["get", "check", "1", "--server=https://store:8098"], "token_required"),
        ("http", node, ["get", "check", "1", "--server=http://store:8098"], "TLS"),
        (
            "redis",
            "localhost/kvasir-load:dev",
            ["redis", "--url=rediss://store:6379", "GET", "k"],
            "NOAUTH",
        ),
    ] {
        let output = run_without_credentials(scenario, name, image, &arguments);
        assert!(output.contains(expected), "{name}: {output}");
    }
}

/// Waits until each of `nodes` sends `reply` to a `GET` from the application's pod.
fn wait_for_redis_reply(
    scenario: &Scenario,
    (pod, nodes): (&str, &[String]),
    credentials: &str,
    reply: &str,
) {
    for node in nodes {
        let url = format!("--url={credentials}@{node}.store-peers.{}.svc:6379", scenario.namespace);
        wait_until(&format!("{node} replies {reply}"), TIMEOUT, || {
            let output = scenario.exec(pod, &["/kvasir-load", "redis", &url, "GET", "session"]);
            if output.out.contains(reply) { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }
}

/// Returns a user's Redis URL up to and including the token.
fn redis_login(shell: &Shell, user: &str) -> String {
    let read =
        format!("kubectl get secret {user}-kvasir -o jsonpath='{{.data.REDIS_URL}}' | base64 -d");
    shell.run(&read).out.rsplit_once('@').expect("credentials").0.to_owned()
}

fn check_token_rotation(scenario: &Scenario, shell: &Shell, targets: (&str, &[String])) {
    let old = redis_login(shell, "shop");
    // The overlap must outlast the kubelet's refresh of the application's Secret mount.
    let overlap = if is_local_testbed() { 30 } else { 100 };
    let patch = json!({"spec": {"token": {"revision": 1, "overlapSeconds": overlap}}});
    shell.run(&format!("kubectl patch kvu shop --type=merge -p '{patch}'"));
    shell.run("kubectl wait kvu/shop --for=condition=Ready --timeout=4m");
    let new = redis_login(shell, "shop");
    assert_ne!(new, old);
    wait_for_redis_reply(scenario, targets, &old, "alice");
    wait_until("the overlap ends", TIMEOUT, || {
        let status = scenario.get("kvu", "shop").unwrap_or_default()["status"].clone();
        if status["overlapEndsAt"].is_null() { Ok(()) } else { Err(status.to_string()) }
    });
    wait_for_redis_reply(scenario, targets, &old, "WRONGPASS");
    wait_for_redis_reply(scenario, targets, &new, "alice");
}

/// Returns a Kvasir pod and its Kubernetes node, chosen so that stopping the kubelet breaks neither
/// `kubectl exec` into the application nor all DNS servers.
fn expendable_node(kvc: &Kvc<'_>, application: &str) -> (String, String) {
    let kube_node = |pod: &Value| pod["spec"]["nodeName"].as_str().expect("it runs").to_owned();
    let system = kubectl(&["-n", "kube-system", "get", "pods", "-o", "json"]).json();
    let needed = [&system["items"][0], &kvc.scenario.get("pod", application).expect("it runs")]
        .map(kube_node);
    let mut nodes = kvc.pods().into_iter().map(|(name, pod)| (name, kube_node(&pod)));
    nodes.find(|(_, kube_node)| !needed.contains(kube_node)).expect("three Kubernetes nodes")
}

/// Gives the cluster an invalid label, which the CRD of version 0.7 allowed.
const INVALID_LABEL: &str = r#"
schema=/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/objectMetadata/properties/labels
kubectl patch crd kvclusters.kvasir.dev --type=json -p "[{op: remove, path: $schema/additionalProperties/pattern}]"
until kubectl patch kvc store --type=merge -p 'spec: {objectMetadata: {labels: {owner: team@example.org}}}'; do sleep 1; done
kubectl wait kvc/store --for=condition=Stalled --timeout=1m
"#;

/// A shell fragment that keeps changing the user `busy` in the background.
const OTHER_USER_CHANGES: &str = r#"
while sleep 2; do
  kubectl patch kvu busy --type=merge -p "spec: {grants: [{bucket: b$RANDOM, may: [read]}]}"
done >/dev/null 2>&1 &
"#;

/// Checks that a leaked token and a deleted user lose access despite a stopped kubelet, an invalid
/// label and concurrent changes to another user.
fn check_revocation_under_faults(kvc: &Kvc<'_>, shell: &Shell, application: &str) {
    let revoked = ["shop", "gone"].map(|user| redis_login(shell, user));
    let (lagging, kube_node) = expendable_node(kvc, application);
    let (lagging, healthy): (Vec<_>, Vec<_>) =
        kvc.pods().into_keys().partition(|pod| *pod == lagging);
    let expect_reply = |nodes, reply| {
        revoked.iter().for_each(|credentials| {
            wait_for_redis_reply(kvc.scenario, (application, nodes), credentials, reply)
        });
    };
    let stopped = StoppedKubelet::new(&kube_node);
    shell.run(INVALID_LABEL);
    let page =
        std::fs::read_to_string(repo_root().join("docs/operate/connect.md")).expect("it is there");
    let procedure = shell_blocks(&page).into_iter().find(|lines| lines.contains("overlapSeconds"));
    let procedure = procedure.expect("the procedure for a leaked token");
    std::thread::scope(|scope| {
        let script = format!(
            "{OTHER_USER_CHANGES} kubectl delete kvu gone\n{procedure} until [ -e checked ]; do sleep 1; done"
        );
        scope.spawn(move || shell.run(&script));
        expect_reply(&healthy, "WRONGPASS");
        shell.run("touch checked");
    });
    wait_for_redis_reply(
        kvc.scenario,
        (application, &healthy),
        &redis_login(shell, "shop"),
        "alice",
    );
    expect_reply(&lagging, "alice");
    let pending = kvc.wait_for_condition("RevocationPending", "True", TIMEOUT).to_string();
    assert!(pending.contains(&kube_node), "{pending}");
    drop(stopped);
    kvc.change(&json!({"objectMetadata": null}));
    kvc.wait_for_condition("RevocationPending", "False", TIMEOUT);
    expect_reply(&lagging, "WRONGPASS");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn application_connects_rotates_its_token_and_loses_access() {
    let scenario = Scenario::new("kvasir-connect");
    // Remove any operator left behind by a failed run.
    scenario.kubectl(&[
        "delete",
        "namespace",
        "kvasir-system",
        "--ignore-not-found",
        "--timeout=120s",
    ]);
    remove_crds();
    let shell = Shell::new(&scenario);
    install_release(&shell);
    scenario.apply_value(&example_manifest(&shell));
    for user in ["gone", "busy"] {
        scenario.apply_value(&json!({
            "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVUser", "metadata": {"name": user},
            "spec": {"cluster": "store", "grants": [{"bucket": "redis-0", "may": ["read"]}]},
        }));
    }
    shell.run(
        "kubectl wait kvc/store kvu/shop kvu/gone kvbk/check --for=condition=Ready --timeout=4m",
    );
    println!("{}", shell.run("kubectl get kvc,kvu,kvbk").out);
    let kvc = Kvc { scenario: &scenario, name: "store".to_owned() };
    let nodes = kvc.pod_uids();
    let pod = shell.run("kubectl get pod -l app=shop -o jsonpath='{.items[0].metadata.name}'").out;
    let load = LoadPod::attach(&scenario, &pod);
    let set = scenario.exec(&pod, &["/kvasir-load", "redis", "SET", "session", "alice"]);
    assert_eq!(set.out.matches("OK").count(), 2, "{set:?}");
    let image = format!("localhost/release/kvasir:{VERSION}");
    check_unauthenticated_clients_are_rejected(&scenario, &image);

    let names = Vec::from_iter(nodes.keys().cloned());
    let targets = (pod.as_str(), &names[..]);
    check_token_rotation(&scenario, &shell, targets);
    scenario.kubectl(&["delete", "kvbk", "check"]);
    load.wait_for_progress(300);
    load.assert_no_failure_since(0, "requests failed");
    load.check_history();
    let buckets = shell.run("kubectl exec store-default-0 -- kvasir bucket list -o json").out;
    assert!(buckets.contains("604800"), "the settings stay too: {buckets}");

    if is_local_testbed() {
        check_revocation_under_faults(&kvc, &shell, &pod);
    }
    let new = redis_login(&shell, "shop");
    scenario.kubectl(&["delete", "kvu", "shop"]);
    wait_for_redis_reply(&scenario, targets, &new, "WRONGPASS");
    let token = format!("--token={}", new.rsplit_once(':').expect("a token").1);
    let output = scenario.exec("store-default-0", &["kvasir", "get", "check", "1", &token]);
    assert!(!output.ok && output.err.contains("does not belong to user shop"), "{output:?}");
    assert_eq!(scenario.get("secret", "shop-kvasir"), None);
    assert_eq!(kvc.pod_uids(), nodes, "no node restarted");
    shell.run("kubectl delete -f release/install.yaml --timeout=120s");
    scenario.remove();
}
