//! Tests `KVBucket`.

use kvasir_core::ring::{AtomicMode, Mode};
use kvasir_operator::crd::KVBucket;
use kvasir_operator::plan::bucket::older_duplicate;
use serde_json::{Value, json};

use crate::backups::condition;
use crate::moving::{converge, document, status_and_reason};
use crate::operator::{NAME, NS, TestBench};

/// Reconciles a bucket once, and returns its status.
pub async fn reconcile_bucket(bench: &TestBench, name: &str) -> Value {
    let read = |name: &str| {
        serde_json::from_value::<KVBucket>(bench.object("kvbuckets", name).expect("a KVBucket"))
            .expect("a KVBucket")
    };
    let all: Vec<KVBucket> = bench.names("kvbuckets").iter().map(|name| read(name)).collect();
    let duplicate = older_duplicate(&read(name), all.iter());
    bench
        .new_run(None)
        .operator
        .reconcile_bucket(NS, name, duplicate.as_deref())
        .await
        .expect("a pass");
    bench.world.settle();
    bench.object("kvbuckets", name).expect("a KVBucket")["status"].clone()
}

#[tokio::test]
async fn bucket_settings_follow_the_resource_and_outlive_it() {
    let bench = TestBench::new();
    let spec = json!({"cluster": NAME, "bucketName": "a/b", "ttlSeconds": 60, "writeQuorum": 3, "mode": "lastWriteWins"});
    bench.create_resource("kvbuckets", "carts", spec);
    assert_eq!(
        condition(&reconcile_bucket(&bench, "carts").await, "Ready"),
        status_and_reason("False", "ClusterMissing")
    );
    bench.create(|spec| spec["tls"] = json!({"clients": "Require"}));
    assert_eq!(
        condition(&reconcile_bucket(&bench, "carts").await, "Ready"),
        status_and_reason("False", "WaitingForNodes")
    );
    converge(&bench).await;
    bench.world.kill_kube_node("w0");
    bench.world.settle();
    let status = reconcile_bucket(&bench, "carts").await;
    assert_eq!(
        (condition(&status, "Ready"), &status["settings"]["writeQuorum"]),
        (status_and_reason("True", "Applied"), &json!(3))
    );
    assert_eq!(document(&bench).settings(b"a/b").ttl, Some(60));

    bench
        .world
        .nodes()
        .call("demo-default-1", "PUT", "/v1/buckets/a%2Fb", &json!({"ttl": 5}))
        .unwrap();
    reconcile_bucket(&bench, "carts").await;
    assert_eq!(document(&bench).settings(b"a/b").ttl, Some(60), "a change by hand is reverted");

    bench.change("kvbuckets", "carts", |object| {
        object["spec"] = json!({"cluster": NAME, "bucketName": "a/b"})
    });
    reconcile_bucket(&bench, "carts").await;
    let before = document(&bench);
    assert_eq!(
        (before.settings(b"a/b").ttl, before.settings(b"a/b").mode),
        (None, Mode::LastWriteWins)
    );
    bench.delete("kvbuckets", "carts");
    assert_eq!(
        bench.new_run(None).operator.reconcile_bucket(NS, "carts", None).await.unwrap(),
        None
    );
    assert_eq!((document(&bench), bench.violations()), (before, vec![]));
}

#[tokio::test]
async fn bucket_atomic_setting_changes_only_when_specified() {
    let bench = TestBench::formed(|_| {}).await;
    bench.create_resource("kvbuckets", "locks", json!({"cluster": NAME, "atomic": "all"}));
    assert_eq!(reconcile_bucket(&bench, "locks").await["settings"]["atomic"], "all");
    for (spec, expected) in [
        (json!({"cluster": NAME, "ttlSeconds": 60}), AtomicMode::All),
        (json!({"cluster": NAME, "atomic": "off"}), AtomicMode::Off),
        (json!({"cluster": NAME, "atomic": "conditional"}), AtomicMode::Conditional),
        // YAML parses an unquoted `off` as `false`.
        (json!({"cluster": NAME, "atomic": false}), AtomicMode::Off),
    ] {
        bench.change("kvbuckets", "locks", |object| object["spec"] = spec);
        reconcile_bucket(&bench, "locks").await;
        assert_eq!(document(&bench).settings(b"locks").atomic, expected);
    }
}

#[tokio::test]
async fn bucket_with_invalid_settings_is_unchanged_and_stalled() {
    let bench = TestBench::formed(|_| {}).await;
    bench.create_resource("kvbuckets", "redis-0", json!({"cluster": NAME}));
    assert_eq!(reconcile_bucket(&bench, "redis-0").await["settings"]["mode"], "redis");
    bench.world.nodes().call("demo-default-0", "PUT", "/v1/buckets/old", &json!({})).unwrap();
    let before = document(&bench);
    for (name, mut spec, reason) in [
        ("twin", json!({"bucketName": "redis-0", "ttlSeconds": 1}), "Duplicate"),
        ("redis-1", json!({"mode": "siblings"}), "ModeFixed"),
        ("old", json!({"mode": "lastWriteWins"}), "ModeFixed"),
        ("wide", json!({"readQuorum": 4}), "Invalid"),
    ] {
        spec["cluster"] = json!(NAME);
        bench.create_resource("kvbuckets", name, spec);
        let status = reconcile_bucket(&bench, name).await;
        assert_eq!(condition(&status, "Ready"), status_and_reason("False", reason), "{name}");
        assert_eq!(condition(&status, "Stalled"), status_and_reason("True", reason), "{name}");
    }
    assert_eq!(document(&bench), before);
}
