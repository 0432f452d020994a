//! `KVBucket`.

use kvasir_core::ring::{Atomic, Mode};
use kvasir_operator::crd::KVBucket;
use kvasir_operator::plan::bucket::rival;
use serde_json::{Value, json};

use crate::backups::condition;
use crate::moving::{document, held, rest};
use crate::operator::{Bench, NAME, NS};

/// One pass; returns the status.
pub async fn keep(bench: &Bench, name: &str) -> Value {
    let read = |name: &str| {
        serde_json::from_value::<KVBucket>(bench.object("kvbuckets", name).expect("a KVBucket"))
            .expect("a KVBucket")
    };
    let all: Vec<KVBucket> = bench.names("kvbuckets").iter().map(|name| read(name)).collect();
    let rival = rival(&read(name), all.iter());
    bench.life(None).operator.keep_bucket(NS, name, rival.as_deref()).await.expect("a pass");
    bench.world.settle();
    bench.object("kvbuckets", name).expect("a KVBucket")["status"].clone()
}

#[tokio::test]
async fn settings_follow_the_resource_and_outlive_it() {
    let bench = Bench::new();
    let spec = json!({"cluster": NAME, "bucketName": "a/b", "ttlSeconds": 60, "writeQuorum": 3, "mode": "lastWriteWins"});
    bench.ask("kvbuckets", "carts", spec);
    assert_eq!(condition(&keep(&bench, "carts").await, "Ready"), held("False", "ClusterMissing"));
    bench.create(|spec| spec["tls"] = json!({"clients": "Require"}));
    assert_eq!(condition(&keep(&bench, "carts").await, "Ready"), held("False", "WaitingForNodes"));
    rest(&bench).await;
    bench.world.kill_worker("w0");
    bench.world.settle();
    let status = keep(&bench, "carts").await;
    assert_eq!(
        (condition(&status, "Ready"), &status["settings"]["writeQuorum"]),
        (held("True", "Applied"), &json!(3))
    );
    assert_eq!(document(&bench).settings(b"a/b").ttl, Some(60));

    bench
        .world
        .nodes()
        .call("demo-default-1", "PUT", "/v1/buckets/a%2Fb", &json!({"ttl": 5}))
        .unwrap();
    keep(&bench, "carts").await;
    assert_eq!(document(&bench).settings(b"a/b").ttl, Some(60), "a change by hand is reverted");

    bench.change("kvbuckets", "carts", |it| {
        it["spec"] = json!({"cluster": NAME, "bucketName": "a/b"})
    });
    keep(&bench, "carts").await;
    let before = document(&bench);
    assert_eq!(
        (before.settings(b"a/b").ttl, before.settings(b"a/b").mode),
        (None, Mode::LastWriteWins)
    );
    bench.delete("kvbuckets", "carts");
    assert_eq!(bench.life(None).operator.keep_bucket(NS, "carts", None).await.unwrap(), None);
    assert_eq!((document(&bench), bench.violations()), (before, vec![]));
}

#[tokio::test]
async fn atomic_changes_only_when_the_resource_names_it() {
    let bench = Bench::formed(|_| {}).await;
    bench.ask("kvbuckets", "locks", json!({"cluster": NAME, "atomic": "all"}));
    assert_eq!(keep(&bench, "locks").await["settings"]["atomic"], "all");
    for (spec, expected) in [
        (json!({"cluster": NAME, "ttlSeconds": 60}), Atomic::All),
        (json!({"cluster": NAME, "atomic": "off"}), Atomic::Off),
        (json!({"cluster": NAME, "atomic": "conditional"}), Atomic::Conditional),
        // What YAML makes of an unquoted `off`.
        (json!({"cluster": NAME, "atomic": false}), Atomic::Off),
    ] {
        bench.change("kvbuckets", "locks", |it| it["spec"] = spec);
        keep(&bench, "locks").await;
        assert_eq!(document(&bench).settings(b"locks").atomic, expected);
    }
}

#[tokio::test]
async fn impossible_settings_change_nothing_and_say_why() {
    let bench = Bench::formed(|_| {}).await;
    bench.ask("kvbuckets", "redis-0", json!({"cluster": NAME}));
    assert_eq!(keep(&bench, "redis-0").await["settings"]["mode"], "redis");
    bench.world.nodes().call("demo-default-0", "PUT", "/v1/buckets/old", &json!({})).unwrap();
    let before = document(&bench);
    for (name, mut spec, reason) in [
        ("twin", json!({"bucketName": "redis-0", "ttlSeconds": 1}), "Duplicate"),
        ("redis-1", json!({"mode": "siblings"}), "ModeFixed"),
        ("old", json!({"mode": "lastWriteWins"}), "ModeFixed"),
        ("wide", json!({"readQuorum": 4}), "Invalid"),
    ] {
        spec["cluster"] = json!(NAME);
        bench.ask("kvbuckets", name, spec);
        let status = keep(&bench, name).await;
        assert_eq!(condition(&status, "Ready"), held("False", reason), "{name}");
        assert_eq!(condition(&status, "Stalled"), held("True", reason), "{name}");
    }
    assert_eq!(document(&bench), before);
}
