//! From the files of a release to a connected application, whose token is rotated under load and then revoked.

use std::time::Duration;

use kvasir_tests::kube::{
    Kvc, LoadPod, Scenario, StoppedKubelet, kubectl, local_ground, top, until,
};
use serde_json::{Value, json};

use crate::pages::{Shell, blocks, definition_is_gone};

const PATIENCE: Duration = Duration::from_secs(180);
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Builds a release in the shell's directory, which then has no link to the checkout's charts, and installs it.
fn install_release(shell: &Shell) {
    let top = top();
    let top = top.display();
    shell.run(&format!(
        "KVASIR_RELEASE_BINARIES=$KVASIR_KUBE_IMAGES '{top}/.ci/release' build v{VERSION} localhost/release release
         rm charts && cd release && sha256sum --check SHA256SUMS
         # `tests/run images` has built its own under the same names.
         '{top}/tests/kube/load-image' \"${{KVASIR_BUILT_IMAGES:-$PWD}}\"/*.tar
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

/// The release's example, with the checking load as its application and `check` as its bucket.
fn example(shell: &Shell) -> Value {
    let text = shell.run("cat release/example.yaml").out.replace("carts", "check");
    let mut items: Vec<Value> =
        text.split("\n---\n").map(|one| serde_yaml::from_str(one).expect("YAML")).collect();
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

/// The output of a failing command in a pod that has the public CA, but no connection Secret.
fn as_stranger(scenario: &Scenario, name: &str, image: &str, arguments: &[&str]) -> String {
    let mut pod = LoadPod::manifest(0, &[]);
    pod["metadata"] = json!({"name": name});
    pod["spec"]["volumes"] = json!([{"name": "control", "configMap": {"name": "store-ca"}}]);
    let container = &mut pod["spec"]["containers"][0];
    (container["image"], container["args"]) = (json!(image), json!(arguments));
    container["env"] = json!([{"name": "KVASIR_CA", "value": "/tmp/ca.crt"}]);
    scenario.apply_value(&pod);
    until("the pod has ended", PATIENCE, || {
        let phase = scenario.get("pod", name).unwrap_or_default()["status"]["phase"].clone();
        if phase == "Succeeded" || phase == "Failed" { Ok(()) } else { Err(phase.to_string()) }
    });
    scenario.kubectl(&["logs", name]).out
}

fn strangers_are_refused(scenario: &Scenario) {
    let node = format!("localhost/release/kvasir:{VERSION}");
    for (name, image, arguments, why) in [
        ("https", &*node, ["get", "check", "1", "--server=https://store:8098"], "token_required"),
        ("http", &*node, ["get", "check", "1", "--server=http://store:8098"], "TLS"),
        (
            "redis",
            "localhost/kvasir-load:dev",
            ["redis", "--url=rediss://store:6379", "GET", "k"],
            "NOAUTH",
        ),
    ] {
        let said = as_stranger(scenario, name, image, &arguments);
        assert!(said.contains(why), "{name}: {said}");
    }
}

/// Waits until each of these nodes gives the application this reply.
fn until_redis(scenario: &Scenario, (pod, nodes): (&str, &[String]), login: &str, reply: &str) {
    for node in nodes {
        let url = format!("--url={login}@{node}.store-peers.{}.svc:6379", scenario.namespace);
        until(&format!("{node} replies {reply}"), PATIENCE, || {
            let said = scenario.exec(pod, &["/kvasir-load", "redis", &url, "GET", "session"]);
            if said.out.contains(reply) { Ok(()) } else { Err(format!("{said:?}")) }
        });
    }
}

/// The start of a user's Redis URL, up to its token.
fn login(shell: &Shell, user: &str) -> String {
    let read =
        format!("kubectl get secret {user}-kvasir -o jsonpath='{{.data.REDIS_URL}}' | base64 -d");
    shell.run(&read).out.rsplit_once('@').expect("credentials").0.to_owned()
}

fn token_is_rotated(scenario: &Scenario, shell: &Shell, all: (&str, &[String])) {
    let old = login(shell, "shop");
    // It must outlast the kubelet's refresh of the application's mount.
    let overlap = if local_ground() { 30 } else { 100 };
    let patch = json!({"spec": {"token": {"revision": 1, "overlapSeconds": overlap}}});
    shell.run(&format!("kubectl patch kvu shop --type=merge -p '{patch}'"));
    shell.run("kubectl wait kvu/shop --for=condition=Ready --timeout=4m");
    let new = login(shell, "shop");
    assert_ne!(new, old);
    until_redis(scenario, all, &old, "alice");
    until("the overlap ends", PATIENCE, || {
        let status = scenario.get("kvu", "shop").unwrap_or_default()["status"].clone();
        if status["overlapEndsAt"].is_null() { Ok(()) } else { Err(status.to_string()) }
    });
    until_redis(scenario, all, &old, "WRONGPASS");
    until_redis(scenario, all, &new, "alice");
}

/// A node whose kubelet can stop without taking the application's `kubectl exec` or all DNS servers along.
fn expendable_node(kvc: &Kvc<'_>, application: &str) -> (String, String) {
    let worker = |pod: &Value| pod["spec"]["nodeName"].as_str().expect("it runs").to_owned();
    let system = kubectl(&["-n", "kube-system", "get", "pods", "-o", "json"]).json();
    let needed =
        [&system["items"][0], &kvc.scenario.get("pod", application).expect("it runs")].map(worker);
    let mut nodes = kvc.pods().into_iter().map(|(name, pod)| (name, worker(&pod)));
    nodes.find(|(_, worker)| !needed.contains(worker)).expect("three workers")
}

/// Gives the cluster an invalid label, as the CRD of 0.7 allowed.
const INVALID_LABEL: &str = r#"
schema=/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/objectMetadata/properties/labels
kubectl patch crd kvclusters.kvasir.dev --type=json -p "[{op: remove, path: $schema/additionalProperties/pattern}]"
until kubectl patch kvc store --type=merge -p 'spec: {objectMetadata: {labels: {owner: team@example.org}}}'; do sleep 1; done
kubectl wait kvc/store --for=condition=Stalled --timeout=1m
"#;

/// Keeps changing the user `busy` for as long as the rest of the script runs.
const OTHER_USER_CHANGES: &str = r#"
while sleep 2; do
  kubectl patch kvu busy --type=merge -p "spec: {grants: [{bucket: b$RANDOM, may: [read]}]}"
done >/dev/null 2>&1 &
"#;

/// A leaked token and a deleted user lose their access despite a stopped kubelet, an invalid label and other changes.
fn access_is_revoked_under_faults(kvc: &Kvc<'_>, shell: &Shell, application: &str) {
    let revoked = ["shop", "gone"].map(|user| login(shell, user));
    let (lagging, worker) = expendable_node(kvc, application);
    let (lagging, healthy): (Vec<_>, Vec<_>) =
        kvc.pods().into_keys().partition(|pod| *pod == lagging);
    let replies = |nodes, reply| {
        revoked
            .iter()
            .for_each(|login| until_redis(kvc.scenario, (application, nodes), login, reply));
    };
    let stopped = StoppedKubelet::of(&worker);
    shell.run(INVALID_LABEL);
    let page = std::fs::read_to_string(top().join("docs/operate/connect.md")).expect("it is there");
    let procedure = blocks(&page).into_iter().find(|lines| lines.contains("overlapSeconds"));
    let procedure = procedure.expect("the procedure for a leaked token");
    std::thread::scope(|scope| {
        let script = format!(
            "{OTHER_USER_CHANGES} kubectl delete kvu gone\n{procedure} until [ -e checked ]; do sleep 1; done"
        );
        scope.spawn(move || shell.run(&script));
        replies(&healthy, "WRONGPASS");
        shell.run("touch checked");
    });
    until_redis(kvc.scenario, (application, &healthy), &login(shell, "shop"), "alice");
    replies(&lagging, "alice");
    let pending = kvc.until_condition("RevocationPending", "True", PATIENCE).to_string();
    assert!(pending.contains(&worker), "{pending}");
    drop(stopped);
    kvc.change(&json!({"objectMetadata": null}));
    kvc.until_condition("RevocationPending", "False", PATIENCE);
    replies(&lagging, "WRONGPASS");
}

#[test]
#[ignore = "needs a Kubernetes: tests/run kube"]
fn an_application_connects_in_one_step_and_loses_access_with_its_user() {
    let scenario = Scenario::new("kvasir-connect");
    // The operator that a failed run left behind.
    scenario.kubectl(&[
        "delete",
        "namespace",
        "kvasir-system",
        "--ignore-not-found",
        "--timeout=120s",
    ]);
    definition_is_gone();
    let shell = Shell::new(&scenario);
    install_release(&shell);
    scenario.apply_value(&example(&shell));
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
    let nodes = kvc.identities();
    let pod = shell.run("kubectl get pod -l app=shop -o jsonpath='{.items[0].metadata.name}'").out;
    let load = LoadPod::attach(&scenario, &pod);
    let set = scenario.exec(&pod, &["/kvasir-load", "redis", "SET", "session", "alice"]);
    assert_eq!(set.out.matches("OK").count(), 2, "{set:?}");
    strangers_are_refused(&scenario);

    let names = Vec::from_iter(nodes.keys().cloned());
    let all = (pod.as_str(), &names[..]);
    token_is_rotated(&scenario, &shell, all);
    scenario.kubectl(&["delete", "kvbk", "check"]);
    load.goes_on(300);
    assert_eq!(load.failed(), 0, "{:?}", load.failed_early());
    load.judge();
    let buckets = shell.run("kubectl exec store-default-0 -- kvasir bucket list -o json").out;
    assert!(buckets.contains("604800"), "the settings stay too: {buckets}");

    if local_ground() {
        access_is_revoked_under_faults(&kvc, &shell, &pod);
    }
    let new = login(&shell, "shop");
    scenario.kubectl(&["delete", "kvu", "shop"]);
    until_redis(&scenario, all, &new, "WRONGPASS");
    let token = format!("--token={}", new.rsplit_once(':').expect("a token").1);
    let said = scenario.exec("store-default-0", &["kvasir", "get", "check", "1", &token]);
    assert!(!said.ok && said.err.contains("does not belong to user shop"), "{said:?}");
    assert_eq!(scenario.get("secret", "shop-kvasir"), None);
    assert_eq!(kvc.identities(), nodes, "no node restarted");
    shell.run("kubectl delete -f release/install.yaml --timeout=120s");
    scenario.remove();
}
