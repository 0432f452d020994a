//! Lints and renders the charts with helm, and tests the alert rules with promtool.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use super::{charts_dir, read_text};

pub fn run_command(program: &str, arguments: &[&str]) -> Output {
    Command::new(program).args(arguments).current_dir(charts_dir()).output().unwrap_or_else(
        |error| panic!("{program}: {error}. `tests/run charts` provides it and runs this test"),
    )
}

pub fn combined_output(output: &Output) -> String {
    let both = [&output.stdout[..], &output.stderr[..]].concat();
    String::from_utf8_lossy(&both).into_owned()
}

/// Renders a chart with the given `--set` values and returns its objects.
fn render(chart: &str, sets: &[&str]) -> Vec<Value> {
    let sets: Vec<&str> = sets.iter().flat_map(|set| ["--set", set]).collect();
    let arguments = [&["template", "demo", chart, "--namespace", "ns"], &sets[..]].concat();
    let output = run_command("helm", &arguments);
    assert!(output.status.success(), "{}", combined_output(&output));
    parse_objects(output)
}

pub fn parse_objects(output: Output) -> Vec<Value> {
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let documents = text.split("\n---\n").map(|document| document.trim_start_matches("---\n"));
    let objects = documents.filter(|document| document.lines().any(|l| l.starts_with("kind:")));
    objects.map(|object| serde_yaml::from_str(object).expect("YAML")).collect()
}

pub fn of_kind<'a>(objects: &'a [Value], kind: &str) -> Vec<&'a Value> {
    objects.iter().filter(|object| object["kind"] == kind).collect()
}

/// Asserts that helm rejects `set` with a message containing `expected`.
fn assert_rejected(chart: &str, set: &str, expected: &str) {
    let output = run_command("helm", &["template", "demo", chart, "--set", set]);
    assert!(!output.status.success(), "{chart} takes {set}");
    assert!(combined_output(&output).contains(expected), "{set}: {}", combined_output(&output));
}

#[test]
#[ignore = "needs helm and promtool: tests/run slow"]
fn charts_pass_helm_and_promtool() {
    for chart in ["kvasir-operator", "kvasir-cluster"] {
        let lint = run_command("helm", &["lint", "--strict", chart]);
        assert!(lint.status.success(), "{}", combined_output(&lint));
    }
    check_operator_chart();
    check_cluster_chart();
    check_invalid_values();
    check_alerts();
}

fn check_operator_chart() {
    let objects = render("kvasir-operator", &[]);
    let definitions = of_kind(&objects, "CustomResourceDefinition");
    assert_eq!(
        definitions.len(),
        std::fs::read_dir(charts_dir().join("../crds")).expect("crds/").count()
    );
    for crd in definitions {
        assert_never_pruned(crd);
        let name = crd["metadata"]["name"].as_str().expect("a name");
        let written = read_text(&charts_dir().join(format!("../crds/{name}.yaml")));
        let written: Value = serde_yaml::from_str(&written).expect("YAML");
        assert_eq!(crd["spec"], written["spec"], "{name} is rendered as it was written");
    }
    let bindings = of_kind(&objects, "ClusterRoleBinding").len();
    assert_eq!(bindings, 0, "one namespace needs no cluster-wide right");
    check_aggregated_roles(&objects);
    assert_eq!(of_kind(&objects, "Role").len(), 1);
    assert_restricted_pod(&of_kind(&objects, "Deployment")[0]["spec"]["template"]["spec"]);
    let is_cluster_scoped =
        |kind: &Value| kind == "CustomResourceDefinition" || kind == "ClusterRole";
    for object in objects.iter().filter(|object| !is_cluster_scoped(&object["kind"])) {
        assert_eq!(object["metadata"]["namespace"], "ns", "{object}");
    }
    assert_eq!(
        granted_permissions(&of_kind(&objects, "Role")[0]["rules"]),
        documented_permissions(),
        "left: chart, right: page"
    );
    let all_namespaces = render("kvasir-operator", &["allNamespaces=true", "crds.install=false"]);
    let combined = [
        &of_kind(&all_namespaces, "Role")[0]["rules"],
        &of_kind(&all_namespaces, "ClusterRole")[0]["rules"],
    ];
    let mut combined: Permissions =
        combined.iter().flat_map(|rules| granted_permissions(rules)).collect();
    let kube_node_verbs = ["nodes", "persistentvolumes"]
        .map(|resource| combined.remove(&(String::new(), resource.into())));
    assert!(
        kube_node_verbs.iter().all(Option::is_some),
        "allNamespaces includes access to Kubernetes nodes"
    );
    assert_eq!(combined, documented_permissions(), "the same rights, in every namespace");
    assert_eq!(
        (
            of_kind(&all_namespaces, "ClusterRole").len(),
            of_kind(&all_namespaces, "ClusterRoleBinding").len()
        ),
        (1, 1)
    );
    let lease = &of_kind(&all_namespaces, "Role")[0]["rules"];
    assert_eq!(lease.as_array().map(Vec::len), Some(1), "the Role covers only the lease: {lease}");
    let with_kube_nodes = render("kvasir-operator", &["rbac.workers=true", "crds.install=false"]);
    let role = of_kind(&with_kube_nodes, "ClusterRole")[0];
    assert_eq!(
        granted_permissions(&role["rules"]).into_values().collect::<Vec<_>>(),
        kube_node_verbs.map(Option::unwrap)
    );
    assert_eq!(of_kind(&with_kube_nodes, "ClusterRoleBinding").len(), 1);
    let arguments = &of_kind(&all_namespaces, "Deployment")[0]["spec"]["template"]["spec"]["containers"]
        [0]["args"];
    assert!(arguments.to_string().contains("--all-namespaces"), "{arguments}");
    let without = render("kvasir-operator", &["crds.install=false"]);
    assert_eq!(of_kind(&without, "CustomResourceDefinition").len(), 0);
    let not_kept = render("kvasir-operator", &["crds.keep=false"]);
    let crd = of_kind(&not_kept, "CustomResourceDefinition")[0];
    assert!(crd["metadata"]["annotations"].is_null(), "{}", crd["metadata"]);
    let bare = ["rbac.create=false", "serviceAccount.create=false", "serviceAccount.name=mine"];
    let bare = render("kvasir-operator", &bare);
    assert_eq!(of_kind(&bare, "Role").len() + of_kind(&bare, "ServiceAccount").len(), 0);
    let account =
        &of_kind(&bare, "Deployment")[0]["spec"]["template"]["spec"]["serviceAccountName"];
    assert_eq!(account, "mine");
    let any_user = render("kvasir-operator", &["podSecurityContext.runAsUser=null"]);
    let pod = &of_kind(&any_user, "Deployment")[0]["spec"]["template"]["spec"];
    assert!(pod["securityContext"]["runAsUser"].is_null(), "{pod}");
    assert_restricted_pod(pod);
    let monitored = render("kvasir-operator", &["monitoring.podMonitor=true"]);
    assert_eq!(of_kind(&monitored, "PodMonitor").len(), 1);
    let with_budget = render("kvasir-operator", &["disruptionBudget.enabled=true"]);
    assert_eq!(
        [objects, with_budget].map(|all| of_kind(&all, "PodDisruptionBudget").len()),
        [0, 1]
    );
}

fn assert_never_pruned(object: &Value) {
    let annotations = &object["metadata"]["annotations"];
    assert_eq!(annotations["helm.sh/resource-policy"], "keep");
    assert_eq!(annotations["argocd.argoproj.io/sync-options"], "Prune=false,Delete=false");
    assert_eq!(annotations["kustomize.toolkit.fluxcd.io/prune"], "disabled");
}

/// Checks the permissions aggregated into Kubernetes' `view`, `edit` and `admin` roles.
fn check_aggregated_roles(objects: &[Value]) {
    let verbs_of = |role: &str, target_resource: &str| -> BTreeSet<String> {
        let label = format!("rbac.authorization.k8s.io/aggregate-to-{role}");
        let roles = of_kind(objects, "ClusterRole").into_iter();
        let roles = roles.filter(|role| role["metadata"]["labels"][&label] == "true");
        let permissions = roles.flat_map(|role| granted_permissions(&role["rules"]));
        permissions
            .filter(|((_, resource), _)| resource == target_resource)
            .flat_map(|(_, verbs)| verbs)
            .collect()
    };
    let reads = BTreeSet::from(["get", "list", "watch"].map(String::from));
    let changes = ["create", "delete", "deletecollection", "patch", "update"].map(String::from);
    let all: BTreeSet<String> = reads.iter().cloned().chain(changes).collect();
    for resource in ["kvclusters", "kvbackups", "kvbackupschedules", "kvusers", "kvbuckets"] {
        assert_eq!(verbs_of("view", resource), reads, "{resource}");
        assert_eq!(
            (verbs_of("edit", resource), verbs_of("admin", resource)),
            (all.clone(), all.clone()),
            "{resource}"
        );
    }
}

/// Verbs by API group and resource.
type Permissions = BTreeMap<(String, String), BTreeSet<String>>;

fn granted_permissions(rules: &Value) -> Permissions {
    let strings = |list: &Value| {
        let list = list.as_array().expect("a list").iter();
        list.map(|word| word.as_str().expect("a word").to_string()).collect::<Vec<_>>()
    };
    let mut permissions = Permissions::new();
    for rule in rules.as_array().expect("rules") {
        for group in strings(&rule["apiGroups"]) {
            for resource in strings(&rule["resources"]) {
                let verbs = strings(&rule["verbs"]).into_iter().collect();
                let previous = permissions.insert((group.clone(), resource.clone()), verbs);
                assert!(previous.is_none(), "{group}/{resource} appears in two rules");
            }
        }
    }
    permissions
}

/// Returns the permissions that the operator's documentation lists as required.
fn documented_permissions() -> Permissions {
    let page = read_text(&charts_dir().join("../docs/internals/operator.md"));
    let table =
        page.split("| group | resource | verbs | for |").nth(1).expect("the table of rights");
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let mut permissions = Permissions::new();
    for row in rows {
        let cells: Vec<String> = row.split('|').map(|cell| cell.replace('`', "")).collect();
        let group = cells[1].trim().to_string();
        let verbs: BTreeSet<String> = cells[3].split(',').map(|v| v.trim().to_string()).collect();
        for resource in cells[2].split(',') {
            permissions.insert((group.clone(), resource.trim().to_string()), verbs.clone());
        }
    }
    assert!(permissions.len() > 10, "the table of rights was not read: {permissions:?}");
    permissions
}

/// Asserts that a pod meets Kubernetes' `restricted` profile and has a read-only root.
fn assert_restricted_pod(pod: &Value) {
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    for container in pod["containers"].as_array().expect("containers") {
        let context = &container["securityContext"];
        assert_eq!(context["allowPrivilegeEscalation"], false);
        assert_eq!(context["readOnlyRootFilesystem"], true);
        assert_eq!(context["capabilities"]["drop"], serde_json::json!(["ALL"]));
    }
}

fn check_cluster_chart() {
    let objects = render("kvasir-cluster", &[]);
    assert_eq!(objects.len(), 1, "switches are off by default");
    let cluster = of_kind(&objects, "KVCluster")[0];
    assert_eq!(cluster["metadata"]["name"], "demo");
    let spec = serde_json::json!({
        "clusterName": "demo", "image": "localhost/kvasir:dev", "storage": {"size": "20Gi"},
        "tls": {},
    });
    assert_eq!(cluster["spec"], spec, "only what is needed: the API server has the defaults");
    let named =
        ["name=other", "spec.clusterName=prod", "spec.image=k:1", "spec.paused=true", "keep=true"];
    let named = render("kvasir-cluster", &named);
    let cluster = of_kind(&named, "KVCluster")[0];
    assert_eq!(cluster["metadata"]["name"], "other");
    assert_never_pruned(cluster);
    assert_eq!(
        (&cluster["spec"]["clusterName"], &cluster["spec"]["image"]),
        (&"prod".into(), &"k:1".into())
    );
    // Without a server to keep the count, even the default one is rendered if it is given.
    assert_eq!(render("kvasir-cluster", &["spec.nodes=3"])[0]["spec"]["nodes"], 3);
    // A large integer must not be rendered as a float: the node would reject 3.3554432e+07.
    let output = run_command(
        "helm",
        &[
            "template",
            "demo",
            "kvasir-cluster",
            "--set",
            "spec.config.storage.memtable_bytes=33554432",
        ],
    );
    assert!(
        combined_output(&output).contains("memtable_bytes: 33554432\n"),
        "{}",
        combined_output(&output)
    );
    let dashboard = render("kvasir-cluster", &["dashboard.enabled=true"]);
    let map = of_kind(&dashboard, "ConfigMap")[0];
    let (file, json) = map["data"].as_object().and_then(|data| data.iter().next()).expect("a key");
    let dashboard: Value = serde_json::from_str(json.as_str().expect("text")).expect("JSON");
    assert!(dashboard["panels"].as_array().is_some_and(|panels| panels.len() > 15));
    let identity = (&dashboard["title"], dashboard["uid"].as_str().expect("an identifier"));
    assert!(
        identity.0 == "Kvasir ns/demo" && identity.1.len() == 23,
        "{identity:?} is of this release"
    );
    assert_eq!(*file, format!("{}.json", identity.1));
}

fn check_invalid_values() {
    let cluster = |set: &str, expected: &str| assert_rejected("kvasir-cluster", set, expected);
    cluster("spec.nodse=3", "nodse");
    cluster("spec.nodes=0", "nodes");
    cluster("spec.nodes=2147483648", "nodes");
    cluster("spec.nodes=three", "nodes");
    cluster("spec.storage.sise=1Gi", "sise");
    cluster("spec.paused=maybe", "paused");
    cluster("spec.replication.readQuorum=0", "readQuorum");
    cluster("spec.updateStrategy.type=Sometimes", "updateStrategy");
    cluster("prometheusRule=true", "prometheusRule");
    cluster("spec.objectMetadata.labels.owner=team@example.org", "owner");
    cluster("name=Upper", "name");
    cluster("surprise=1", "surprise");
    assert_rejected("kvasir-cluster", "name=a23456789-123456789-123456789-123456789-1", "40");
    let operator = |set: &str, expected: &str| assert_rejected("kvasir-operator", set, expected);
    operator("image.tga=1", "tga");
    operator("replicas=-1", "replicas");
    operator("allNamespaces=sometimes", "allNamespaces");
    operator("monitoring.interval=often", "interval");
    operator("serviceAccount.create=false", "serviceAccount.name");
}

fn check_alerts() {
    let objects = render("kvasir-cluster", &["prometheusRule.enabled=true"]);
    let rule = of_kind(&objects, "PrometheusRule")[0];
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("rules.yaml");
    std::fs::write(&file, rule["spec"].to_string()).expect("written");
    promtool(&["check", "rules"], &file);
    promtool(&["check", "rules"], &charts_dir().join("kvasir-cluster/files/alerts.yaml"));
    let page = read_text(&charts_dir().join("../docs/operate/hosts.md"));
    let scrape = page.split("```").find(|block| block.contains("scrape_configs")).expect("a block");
    std::fs::copy(
        charts_dir().join("kvasir-cluster/files/alerts.yaml"),
        folder.path().join("alerts.yaml"),
    )
    .expect("copied");
    let config = folder.path().join("prometheus.yaml");
    std::fs::write(&config, scrape.trim_start_matches("yaml")).expect("written");
    promtool(&["check", "config"], &config);
    let tests = folder.path().join("test.yaml");
    std::fs::write(&tests, include_str!("alerts.yaml")).expect("written");
    promtool(&["test", "rules"], &tests);
}

fn promtool(args: &[&str], file: &Path) {
    let output = run_command("promtool", &[args, &[file.to_str().expect("UTF-8")]].concat());
    assert!(output.status.success(), "{}", combined_output(&output));
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn secure_value_locks_cluster_and_notes_warn_of_an_open_one() {
    let objects = render("kvasir-cluster", &["secure=true"]);
    let spec = &of_kind(&objects, "KVCluster")[0]["spec"];
    assert!(spec["access"].is_object() && spec["tls"]["clients"] == "Require", "{spec}");
    assert_eq!(spec["clientService"]["redis"], true);
    assert_eq!(of_kind(&objects, "KVUser")[0]["spec"]["secretName"], "demo-app");
    let objects = render("kvasir-cluster", &["secure=true", "spec.clientService.redis=false"]);
    assert_eq!(of_kind(&objects, "KVCluster")[0]["spec"]["clientService"]["redis"], false);
    assert_rejected("kvasir-cluster", "secure=true,spec.tls.secretName=own", "levels");
    assert_rejected("kvasir-cluster", "secure=true,spec.unauthenticated=true", "contradicts");
    assert_eq!(of_kind(&render("kvasir-cluster", &["app.token.revision=1"]), "KVUser").len(), 1);
    for (set, warns) in [
        ("spec.unauthenticated=true", true),
        ("keep=false", false),
        ("secure=true", false),
        ("spec.access.secretName=s", false),
    ] {
        let notes = combined_output(&run_command(
            "helm",
            &["install", "demo", "kvasir-cluster", "--dry-run=client", "--set", set],
        ));
        assert!(notes.contains("NOTES:") && notes.contains("is OPEN") == warns, "{notes}");
        let upgrade = "upgrade demo charts/kvasir-cluster --reuse-values --set secure=true";
        assert_eq!(notes.contains(upgrade), warns, "{notes}");
    }
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn resources_can_be_fractions() {
    let resources = serde_json::json!({"requests": {"cpu": 0.5}});
    let spec = serde_json::json!({"resources": resources, "jobs": {"resources": resources},
        "topology": {"racks": [{"name": "a", "resources": resources}]}});
    let values = format!("spec={spec}");
    let output =
        run_command("helm", &["template", "demo", "kvasir-cluster", "--set-json", &values]);
    assert!(output.status.success(), "{}", combined_output(&output));
    assert_eq!(parse_objects(output)[0]["spec"]["resources"], resources);
    assert_rejected("kvasir-cluster", "spec.resources.requests.cpu=true", "cpu");
}

/// Flux appends `+DIGEST` to the version of a chart from an OCI repository.
#[test]
#[ignore = "needs helm: tests/run slow"]
fn chart_version_with_build_metadata_gives_a_valid_label() {
    let folder = tempfile::tempdir().expect("a folder");
    let destination = folder.path().to_str().expect("UTF-8");
    for chart in ["kvasir-operator", "kvasir-cluster"] {
        let version = "1.2.3+0123456789ab";
        run_command("helm", &["package", chart, "--version", version, "-d", destination]);
        for object in render(&format!("{destination}/{chart}-{version}.tgz"), &[]) {
            let label = &object["metadata"]["labels"]["helm.sh/chart"];
            assert_eq!(*label, format!("{chart}-1.2.3_0123456789ab"), "{}", object["kind"]);
        }
    }
}
