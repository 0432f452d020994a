//! Tests how the charts treat existing objects, by running helm against a mock API server.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use serde_json::{Map, Value, json};
use tempfile::TempDir;

use super::render::{combined_output, of_kind, parse_objects, run_command};

/// The kinds that the charts look up or create: API version, plural, kind, and whether it is
/// namespaced.
const KINDS: [(&str, &str, &str, bool); 11] = [
    ("kvasir.dev/v1alpha1", "kvusers", "KVUser", true),
    ("kvasir.dev/v1alpha1", "kvclusters", "KVCluster", true),
    ("apiextensions.k8s.io/v1", "customresourcedefinitions", "CustomResourceDefinition", false),
    ("coordination.k8s.io/v1", "leases", "Lease", true),
    ("apps/v1", "deployments", "Deployment", true),
    ("rbac.authorization.k8s.io/v1", "roles", "Role", true),
    ("rbac.authorization.k8s.io/v1", "rolebindings", "RoleBinding", true),
    ("rbac.authorization.k8s.io/v1", "clusterroles", "ClusterRole", false),
    ("v1", "serviceaccounts", "ServiceAccount", true),
    ("v1", "secrets", "Secret", true),
    ("v1", "persistentvolumeclaims", "PersistentVolumeClaim", true),
];

/// Response bodies by request path.
type Paths = Map<String, Value>;

/// Returns the responses of the API discovery endpoints.
fn discovery() -> Paths {
    let mut paths = Paths::new();
    let mut groups = Vec::new();
    for (version, ..) in KINDS {
        let in_group = KINDS.iter().filter(|(other, ..)| *other == version);
        let resources = in_group.map(|(_, plural, kind, namespaced)| {
            json!({"name": plural, "singularName": "", "kind": kind, "namespaced": namespaced,
                "verbs": ["get", "list", "create", "patch"]})
        });
        let resources: Vec<Value> = resources.collect();
        let list =
            json!({"kind": "APIResourceList", "groupVersion": version, "resources": resources});
        let root = if version.contains('/') { "/apis" } else { "/api" };
        paths.insert(format!("{root}/{version}"), list);
        if let Some((group, number)) = version.split_once('/') {
            let group_version = json!({"groupVersion": version, "version": number});
            let api_group = json!({"name": group, "versions": [group_version], "preferredVersion": group_version});
            if !groups.contains(&api_group) {
                groups.push(api_group);
            }
        }
    }
    paths.insert("/api".to_string(), json!({"kind": "APIVersions", "versions": ["v1"]}));
    paths.insert("/apis".to_string(), json!({"kind": "APIGroupList", "groups": groups}));
    let version = json!({"major": "1", "minor": "36", "gitVersion": "v1.36.3"});
    paths.insert("/version".to_string(), version);
    paths
}

/// Serves `objects` on loopback until the test ends. Returns a directory with a kubeconfig named
/// `config`.
fn serve(objects: &[Value]) -> TempDir {
    let mut paths = discovery();
    let no_clusters =
        json!({"apiVersion": "kvasir.dev/v1alpha1", "kind": "KVClusterList", "items": []});
    paths.insert("/apis/kvasir.dev/v1alpha1/namespaces/ns/kvclusters".to_string(), no_clusters);
    let claims = of_kind(objects, "PersistentVolumeClaim");
    let claims = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaimList", "items": claims});
    paths.insert("/api/v1/namespaces/ns/persistentvolumeclaims".to_string(), claims);
    for object in objects {
        let entry = KINDS.iter().find(|(_, _, kind, _)| object["kind"] == *kind);
        let (version, plural, _, namespaced) = entry.expect("a kind that is served");
        let name = object["metadata"]["name"].as_str().expect("a name");
        let namespace_path = if *namespaced { "namespaces/ns/" } else { "" };
        paths.insert(format!("/apis/{version}/{namespace_path}{plural}/{name}"), object.clone());
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let server = format!("http://{}", listener.local_addr().expect("an address"));
    let paths = Arc::new(paths);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let paths = Arc::clone(&paths);
            std::thread::spawn(move || handle_request(stream, &paths));
        }
    });
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "it",
        "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
        "clusters": [{"name": "it", "cluster": {"server": server}}],
        "users": [{"name": "it", "user": {}}],
    });
    let dir = tempfile::tempdir().expect("a folder");
    std::fs::write(dir.path().join("config"), config.to_string()).expect("written");
    dir
}

fn handle_request(mut stream: TcpStream, paths: &Paths) {
    let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let first = lines.next().unwrap_or_default();
    lines.take_while(|line| !line.is_empty()).for_each(drop);
    let path = first.split([' ', '?']).nth(1).unwrap_or_default();
    let missing = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure",
        "reason": "NotFound", "code": 404, "message": format!("{path} not found")});
    let (code, body) = match paths.get(path) {
        Some(object) => ("200 OK", object.to_string()),
        None => ("404 Not Found", missing.to_string()),
    };
    let length = body.len();
    let head =
        format!("HTTP/1.1 {code}\r\nContent-Type: application/json\r\nContent-Length: {length}");
    // Ignore errors from a client that has disconnected.
    let _ = write!(stream, "{head}\r\nConnection: close\r\n\r\n{body}");
}

/// Returns the objects that an upgrade of the release `demo` would apply.
fn upgrade(dir: &TempDir, chart: &str, sets: &[&str]) -> Vec<Value> {
    let config = dir.path().join("config");
    let config = config.to_str().expect("UTF-8");
    let mut arguments =
        vec!["template", "demo", chart, "--namespace", "ns", "--kubeconfig", config];
    // A server-side dry run looks up objects but changes nothing.
    arguments.extend(["--dry-run=server", "--disable-openapi-validation"]);
    arguments.extend(sets.iter().flat_map(|set| ["--set", set]));
    let output = run_command("helm", &arguments);
    assert!(output.status.success(), "{}", combined_output(&output));
    parse_objects(output)
}

fn owned_by_release(name: &str, mut object: Value) -> Value {
    object["metadata"]["labels"] = json!({"app.kubernetes.io/managed-by": "Helm"});
    let annotations = &mut object["metadata"]["annotations"];
    annotations["meta.helm.sh/release-name"] = json!(name);
    annotations["meta.helm.sh/release-namespace"] = json!("ns");
    object
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn upgrade_keeps_scaled_and_irreversible_fields() {
    let live = owned_by_release(
        "demo",
        json!({
            "apiVersion": "kvasir.dev/v1alpha1", "kind": "KVCluster",
            "metadata": {"name": "demo", "namespace": "ns",
                "annotations": {"kvasir.dev/values-nodes": "3"}},
            "spec": {
                "nodes": 5, "clusterName": "prod", "image": "kvasir:1", "paused": true,
                "storage": {"size": "1Gi", "storageClassName": "fast"},
                "replication": {"factors": [{"datacenter": "dc1", "factor": 1}]},
            },
        }),
    );
    let dir = serve(std::slice::from_ref(&live));
    let spec = |sets: &[&str]| {
        let objects = upgrade(&dir, "kvasir-cluster", sets);
        of_kind(&objects, "KVCluster")[0]["spec"].clone()
    };
    let kept = spec(&["spec.image=kvasir:2"]);
    for field in ["nodes", "clusterName", "storage", "replication"] {
        assert_eq!(kept[field], live["spec"][field], "{field}");
    }
    assert_eq!((&kept["image"], kept.get("paused")), (&json!("kvasir:2"), None));
    let changed = spec(&["spec.nodes=4", "spec.storage.size=2Gi"]);
    assert_eq!((&changed["nodes"], &changed["storage"]["size"]), (&json!(4), &json!("2Gi")));
    assert_eq!(changed.get("tls"), None, "a plain cluster stays plain");
    let mut with_tls = live;
    with_tls["spec"]["tls"] = json!({"clients": "Require"});
    let dir = serve(&[with_tls]);
    let tls = |sets: &[&str]| {
        let objects = upgrade(&dir, "kvasir-cluster", sets);
        of_kind(&objects, "KVCluster")[0]["spec"]["tls"].clone()
    };
    assert_eq!(tls(&[]), json!({"clients": "Require"}));
    assert_eq!(tls(&["spec.tls.peers=Prefer"]), json!({"peers": "Prefer", "clients": "Require"}));
    assert_eq!(tls(&["spec.tls.clients=Prefer"]), json!({"clients": "Prefer"}));
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn upgrade_skips_crds_and_leases_owned_by_others() {
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition", "metadata": {"name": "kvclusters.kvasir.dev"}});
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "kvasir-operator", "namespace": "ns"}});
    let count = |objects: &[Value]| {
        let objects = upgrade(&serve(objects), "kvasir-operator", &[]);
        let count = |name: &str| of_kind(&objects, name).len();
        (count("CustomResourceDefinition"), count("Lease"), count("Deployment"))
    };
    assert_eq!(count(&[]), (5, 1, 1));
    let owned_by = |release: &str| {
        [owned_by_release(release, definition.clone()), owned_by_release(release, lease.clone())]
    };
    assert_eq!(count(&owned_by("demo")), (5, 1, 1));
    assert_eq!(count(&owned_by("first")), (0, 0, 1));
    assert_eq!(count(&[definition.clone(), lease.clone()]), (0, 0, 1), "made by kubectl");
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn upgrade_lowers_security_only_on_request() {
    let first = [
        "secure=true",
        "spec.access.secretName=users",
        "spec.networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8",
        "app.grants[0].bucket=carts,app.grants[0].may={read}",
        "app.token.revision=3,app.token.overlapSeconds=2592000",
    ];
    let installed = upgrade(&serve(&[]), "kvasir-cluster", &first);
    let live: Vec<Value> =
        installed.iter().map(|object| owned_by_release("demo", object.clone())).collect();
    let dir = serve(&live);
    let with = |sets: &[&str]| upgrade(&dir, "kvasir-cluster", sets);
    assert_eq!(with(&["keep=false"]), installed);
    let revoked = with(&["app.token.overlapSeconds=0"]);
    assert_eq!(
        of_kind(&revoked, "KVUser")[0]["spec"]["token"],
        json!({"revision": 3, "overlapSeconds": 0})
    );
    let without_user = with(&["secure=false"]);
    assert_eq!(
        (without_user.len(), &without_user[0]["spec"]["access"]),
        (1, &json!({"secretName": "users"}))
    );
    assert_eq!(with(&["secure=false", "spec.unauthenticated=true"])[0]["spec"].get("access"), None);
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn upgrade_omits_token_fields_not_set_by_values() {
    let installed = upgrade(&serve(&[]), "kvasir-cluster", &["secure=true"]);
    let rendered = |token: Value, patched: Value| {
        let mut live: Vec<Value> =
            installed.iter().map(|object| owned_by_release("demo", object.clone())).collect();
        let user =
            live.iter_mut().find(|object| object["kind"] == "KVUser").expect("the chart's user");
        user["spec"]["token"] = token;
        user["metadata"]["managedFields"] =
            json!([{"manager": "kubectl-patch", "fieldsV1": {"f:spec": {"f:token": patched}}}]);
        of_kind(&upgrade(&serve(&live), "kvasir-cluster", &[]), "KVUser")[0]["spec"]["token"]
            .clone()
    };
    assert_eq!(rendered(json!({"revision": 0, "overlapSeconds": 86_400}), json!({})), Value::Null);
    let rotated = json!({"revision": 2, "overlapSeconds": 60});
    assert_eq!(rendered(rotated, json!({"f:revision": {}})), json!({"overlapSeconds": 60}));
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn manifest_has_a_node_count_only_where_needed() {
    // Each step has the count that the cluster has by then, the values, and the manifest's count.
    let omits = "keep=false";
    let histories: [&[(i32, &str, Option<i32>)]; 5] = [
        &[(0, omits, None), (6, omits, None), (6, "spec.nodes=4", Some(4))],
        &[(0, omits, None), (6, "spec.nodes=3", Some(3)), (3, "spec.nodes=3", None)],
        &[(0, "spec.nodes=3", None), (6, omits, None), (6, "spec.nodes=3", None)],
        &[(0, "spec.nodes=5", Some(5)), (5, omits, Some(5)), (6, omits, Some(6))],
        &[(0, "spec.nodes=5", Some(5)), (3, "spec.nodes=5", Some(3)), (3, omits, None)],
    ];
    for history in histories {
        let mut live: Vec<Value> = Vec::new();
        for (current, set, expected) in history {
            live.iter_mut().for_each(|cluster| cluster["spec"]["nodes"] = json!(current));
            let cluster = upgrade(&serve(&live), "kvasir-cluster", &[set]).remove(0);
            assert_eq!(cluster["spec"]["nodes"], json!(expected), "{set} in {history:?}");
            live = vec![owned_by_release("demo", cluster)];
        }
    }
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn upgrade_keeps_omitted_quorum_settings_and_applies_explicit_ones() {
    let mut live = upgrade(&serve(&[]), "kvasir-cluster", &[]).remove(0);
    let mut expected = json!({"factors": [{"datacenter": "dc1", "factor": 3}],
        "readQuorum": 1, "writeQuorum": 1, "sloppyQuorum": true, "allowWeakQuorum": true});
    live["spec"]["replication"] = expected.clone();
    let dir = serve(&[owned_by_release("demo", live)]);
    let with =
        |sets: &[&str]| upgrade(&dir, "kvasir-cluster", sets)[0]["spec"]["replication"].clone();
    assert_eq!(with(&[]), expected);
    expected["writeQuorum"] = json!("all");
    (expected["sloppyQuorum"], expected["allowWeakQuorum"]) = (json!(false), json!(false));
    let sets = [
        "spec.replication.writeQuorum=all",
        "spec.replication.sloppyQuorum=false",
        "spec.replication.allowWeakQuorum=false",
    ];
    assert_eq!(with(&sets), expected);
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn install_locks_a_cluster_unless_it_is_asked_not_to_or_was_open() {
    let claim = |cluster: &str, record: Value| {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data",
            "labels": {"kvasir.dev/cluster": cluster},
            "annotations": {"kvasir.dev/protection": record.to_string()}}})
    };
    let locks = |there: &[Value], sets: &[&str]| {
        let objects = upgrade(&serve(there), "kvasir-cluster", sets);
        let has_user = !of_kind(&objects, "KVUser").is_empty();
        assert_eq!(of_kind(&objects, "KVCluster")[0]["spec"]["access"].is_object(), has_user);
        has_user
    };
    assert!(locks(&[], &[]));
    assert!(!locks(&[], &["spec.unauthenticated=true"]));
    assert!(!locks(&[claim("demo", json!({"tls": true}))], &[]));
    assert!(locks(&[claim("demo", json!({"access": true}))], &[]));
    assert!(locks(&[claim("other", json!({}))], &[]));
    let without_user = upgrade(&serve(&[]), "kvasir-cluster", &["secure=false"]);
    assert_eq!((without_user.len(), &without_user[0]["spec"]["access"]), (1, &json!({})));
}

#[test]
#[ignore = "needs helm: tests/run slow"]
fn reinstall_keeps_the_size_of_retained_volumes() {
    let claim = |cluster: &str| {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data", "labels": {"kvasir.dev/cluster": cluster}},
            "spec": {"resources": {"requests": {"storage": "1Gi"}}}})
    };
    let size = |cluster: &str, sets: &[&str]| {
        let objects = upgrade(&serve(&[claim(cluster)]), "kvasir-cluster", sets);
        of_kind(&objects, "KVCluster")[0]["spec"]["storage"]["size"].clone()
    };
    assert_eq!(size("demo", &[]), "1Gi");
    assert_eq!(size("demo", &["spec.storage.size=2Gi"]), "2Gi");
    assert_eq!(size("other", &[]), "20Gi");
}
