//! A new cluster is locked, and recreating its resource does not change that.

use serde_json::{Value, json};

use crate::moving::{converge, status_and_reason};
use crate::operator::{NAME, TestBench};
use crate::world::secret_text;

/// Leaves out all that concerns security.
fn bare(spec: &mut Value) {
    spec["unauthenticated"] = json!(false);
}

async fn bare_cluster() -> TestBench {
    let bench = TestBench::new();
    bench.create(bare);
    bench.converge_users(0).await;
    bench
}

fn assert_locked(bench: &TestBench) {
    let status = bench.status();
    assert_eq!(bench.condition("Ready").0, "True", "{status:#}");
    assert_eq!(bench.condition("Open"), status_and_reason("False", "Locked"));
    assert_eq!([&status["tls"]["peers"], &status["tls"]["clients"]], ["Require"; 2]);
    assert!(!bench.world.nodes().has_open_node() && bench.violations().is_empty());
}

#[tokio::test]
async fn bare_resource_is_locked_and_has_a_user_until_that_is_deleted() {
    let bench = bare_cluster().await;
    assert_locked(&bench);
    let secret = bench.object("secrets", "demo-app").expect("the first user's");
    let token = secret_text(&secret, "KVASIR_TOKEN").expect("a token");
    assert_eq!(bench.nodes_accepting(&token), 3);
    assert!(secret_text(&secret, "REDIS_URL").is_some_and(|url| url.starts_with("rediss://")));
    assert!(bench.object("kvclusters", NAME).expect("it exists")["spec"]["access"].is_null());

    bench.delete("kvusers", "demo-app");
    bench.converge_users(0).await;
    assert_eq!((bench.names("kvusers").len(), bench.nodes_accepting(&token)), (0, 0));
}

#[tokio::test]
async fn lock_outlasts_the_resource_its_status_and_the_annotations_of_its_volumes() {
    let locked = bare_cluster().await;
    let (bench, before) = (locked.fork(), locked.pod_uids());
    bench.change("kvclusters", NAME, |cluster| cluster["status"]["protection"] = Value::Null);
    converge(&bench).await;
    assert_locked(&bench);
    assert_eq!(bench.pod_uids(), before);

    for claim in bench.names("persistentvolumeclaims") {
        bench.change("persistentvolumeclaims", &claim, |claim| {
            claim["metadata"]["annotations"] = json!({});
        });
    }
    bench.reinstall(bare);
    bench.converge_users(0).await;
    assert_locked(&bench);
    assert_eq!((bench.world.nodes().formed, bench.names("kvusers")), (1, vec!["demo-app".into()]));
}

#[tokio::test]
async fn open_cluster_stays_open_and_says_so() {
    let bench = TestBench::formed(|_| {}).await;
    let before = bench.pod_uids();
    // As an earlier operator left it.
    bench.edit(bare);
    bench.change("kvclusters", NAME, |cluster| cluster["status"]["protection"] = Value::Null);
    for claim in bench.names("persistentvolumeclaims") {
        bench.change("persistentvolumeclaims", &claim, |claim| {
            claim["metadata"]["annotations"]["kvasir.dev/protection"] = json!("");
        });
    }
    converge(&bench).await;
    assert_eq!(bench.pod_uids(), before);
    bench.reinstall(bare);
    converge(&bench).await;
    assert_eq!(bench.condition("Ready").0, "True");
    assert_eq!(bench.condition("Open"), status_and_reason("True", "Unauthenticated"));
    assert!(bench.names("kvusers").is_empty() && bench.status()["tls"].is_null());

    let service_type =
        || bench.object("services", NAME).expect("it exists")["spec"]["type"].clone();
    bench.edit(|spec| spec["clientService"]["type"] = json!("LoadBalancer"));
    converge(&bench).await;
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "WouldExpose"));
    assert_eq!(service_type(), "ClusterIP");
    bench.edit(|spec| spec["unauthenticated"] = json!(true));
    converge(&bench).await;
    assert_eq!(service_type(), "LoadBalancer");
    assert!(bench.message("Open").contains("outside Kubernetes"));
}

#[tokio::test]
async fn cluster_that_was_locked_later_is_not_opened_by_a_reinstall() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| (spec["access"], spec["unauthenticated"]) = (json!({}), json!(false)));
    converge(&bench).await;
    assert_eq!(bench.condition("Open"), status_and_reason("True", "PeersUnauthenticated"));
    bench.reinstall(bare);
    converge(&bench).await;
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "WouldOpen"));
    assert!(bench.names("pods").is_empty());
    bench.edit(|spec| spec["unauthenticated"] = json!(true));
    converge(&bench).await;
    assert!(bench.names("pods").is_empty(), "that is the manifest with which it began");
    bench.annotate(&bench.printed_annotation("Valid").expect("a command"));
    converge(&bench).await;
    assert_eq!((&*bench.condition("Ready").0, &*bench.condition("Open").0), ("True", "True"));
}

#[tokio::test]
async fn rollback_opens_a_cluster_only_by_the_printed_command_and_only_once() {
    let bench = TestBench::formed(|_| {}).await;
    for is_first in [true, false] {
        bench.edit(|spec| (spec["access"], spec["unauthenticated"]) = (json!({}), json!(false)));
        converge(&bench).await;
        bench.edit(|spec| (spec["access"], spec["unauthenticated"]) = (Value::Null, json!(true)));
        converge(&bench).await;
        assert!(!bench.world.nodes().has_open_node());
        assert_eq!(bench.message("Valid").contains("annotation is void"), !is_first);
        bench.annotate(&bench.printed_annotation("Valid").expect("a command"));
        converge(&bench).await;
        assert_eq!(bench.condition("Open"), status_and_reason("True", "Unauthenticated"));
    }
}

#[tokio::test]
async fn cluster_with_its_own_access_file_is_not_opened_by_a_reinstall() {
    let bench = TestBench::formed(|_| {}).await;
    bench.edit(|spec| {
        bare(spec);
        spec["config"] = json!({"access": {"file": "/mounted/access.yaml"}});
    });
    converge(&bench).await;
    bench.reinstall(bare);
    converge(&bench).await;
    assert_eq!(bench.condition("Valid"), status_and_reason("False", "WouldOpen"));
}

#[tokio::test]
async fn own_certificates_are_required_in_a_new_cluster() {
    let bench = TestBench::new();
    bench.create(|spec| (spec["tls"], spec["access"]) = (json!({"secretName": "own"}), json!({})));
    bench.pass(&mut bench.new_run(None)).await;
    let name = bench.names("configmaps").into_iter().find(|name| name.contains("config"));
    let map = bench.object("configmaps", &name.expect("the settings")).expect("listed");
    let settings = map["data"]["kvasir.yaml"].as_str().expect("a file");
    assert_eq!(settings.matches(": require").count(), 3, "{settings}");
    let set = bench.object("statefulsets", "demo-default").expect("it exists");
    assert!(!set.to_string().contains("KVASIR_TLS__PEERS"));
}
