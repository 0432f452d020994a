//! Setting a bucket's mode never hides values silently. Declaring a bucket without a mode fixes the
//! default mode for good, and returns a warning.

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::sim::run;
use serde_json::{Value, json};

use crate::sim::database::{Database, sleep_secs};

const LAST_WRITE_WINS: &str = r#"{"mode": "lastWriteWins"}"#;

/// Returns five nodes with these values under the key `k` of an undeclared bucket.
async fn cluster_with_values(seed: u64, bucket: &str, values: &[&str]) -> Database {
    let db = Database::new(seed, (5, 5), &[], Planted::default()).await;
    for value in values {
        let put = db.http(0, Method::PUT, &format!("/v1/kv/{bucket}/k"), value).await;
        assert_eq!(put.status, 204);
    }
    db
}

#[test]
fn mode_that_hides_siblings_needs_force() {
    run(async {
        let db = cluster_with_values(1, "carts", &["milk", "bread"]).await;
        for host in 0..5 {
            let refused = db.http(host, Method::PUT, "/v1/buckets/carts", LAST_WRITE_WINS).await;
            assert_eq!(refused.status, 409, "{}", refused.text());
            assert!(refused.text().contains("bucket_has_keys"), "{}", refused.text());
        }
        assert_eq!(db.http(0, Method::GET, "/v1/kv/carts/k", "").await.status, 300);
        db.json(0, Method::PUT, "/v1/buckets/carts?force=true", LAST_WRITE_WINS).await;
        assert_eq!(db.http(0, Method::GET, "/v1/kv/carts/k", "").await.text(), "bread");
    });
}

#[test]
fn node_that_missed_a_new_database_does_not_refuse_its_keys() {
    run(async {
        let db = Database::new(1, (3, 3), &[], Planted::default()).await;
        for database in 1..6 {
            let select = format!("SELECT {database}");
            db.split(&[2]);
            assert_eq!(db.pipeline(0, &[select.clone(), "HSET h a 1 b 2".into()]).await[1], "2");
            db.heal();
            assert_eq!(db.pipeline(2, &[select, "HLEN h".into()]).await[1], "2");
            sleep_secs(5).await;
        }
    });
}

/// Returns the hosts that own the key `k` of a bucket, and the others.
pub async fn owners_and_others(db: &Database, bucket: &str) -> (Vec<usize>, Vec<usize>) {
    let (mut owners, mut others) = (Vec::new(), Vec::new());
    for host in 0..db.servers().len() {
        match db.replica(host, bucket, "k").await.expect("it serves").owner {
            true => owners.push(host),
            false => others.push(host),
        }
    }
    (owners, others)
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn mode_is_checked_on_the_one_reachable_owner() {
    for (values, status, read) in [(&["milk"][..], 200, 200), (&["milk", "bread"], 409, 300)] {
        run(async {
            let db = cluster_with_values(2, "carts", values).await;
            sleep_secs(1).await;
            let (owners, others) = owners_and_others(&db, "carts").await;
            db.split(&owners[1..]);
            sleep_secs(15).await;
            let host = others[0];
            let response = db.http(host, Method::PUT, "/v1/buckets/carts", LAST_WRITE_WINS).await;
            assert_eq!(response.status, status, "{}", response.text());
            db.json(host, Method::PUT, "/v1/buckets/empty", LAST_WRITE_WINS).await;
            db.heal();
            sleep_secs(15).await;
            assert_eq!(db.http(host, Method::GET, "/v1/kv/carts/k", "").await.status, read);
        });
    }
}

#[test]
fn mode_is_checked_on_all_owners_when_a_majority_missed_the_writes() {
    run(async {
        let no_handoff = Planted::default().with_anti_entropy_only();
        let db = Database::new(7, (3, 3), &["repair.enabled=false"], no_handoff).await;
        db.split(&[0]);
        sleep_secs(15).await;
        for value in ["milk", "bread"] {
            assert_eq!(db.http(0, Method::PUT, "/v1/kv/carts/k?w=one", value).await.status, 204);
        }
        sleep_secs(15).await;
        db.heal();
        sleep_secs(15).await;
        for host in [1, 2] {
            let refused = db.http(host, Method::PUT, "/v1/buckets/carts", LAST_WRITE_WINS).await;
            assert_eq!(refused.status, 409, "{}", refused.text());
        }
    });
}

#[test]
fn mode_is_checked_on_fallback_nodes_if_all_owners_are_down() {
    run(async {
        let mut db = Database::new(6, (7, 7), &[], Planted::default()).await;
        let (owners, others) = owners_and_others(&db, "carts").await;
        for host in owners {
            db.crash(host, Crash::Process).await;
        }
        sleep_secs(15).await;
        let commands = ["SELECT 3".to_owned(), "SET k 1".to_owned()];
        assert_eq!(db.pipeline(others[0], &commands).await, ["OK", "OK"]);
        db.json(others[0], Method::PUT, "/v1/buckets/empty", LAST_WRITE_WINS).await;
        for (&host, value) in others.iter().zip(["milk", "bread"]) {
            assert_eq!(db.http(host, Method::PUT, "/v1/kv/carts/k", value).await.status, 204);
        }
        for host in others {
            let refused = db.http(host, Method::PUT, "/v1/buckets/carts", LAST_WRITE_WINS).await;
            assert!(refused.text().contains("concurrent values"), "{}", refused.text());
        }
    });
}

#[test]
fn redis_database_is_not_created_over_siblings() {
    run(async {
        let db = cluster_with_values(3, "redis-1", &["milk", "bread"]).await;
        let commands = ["SELECT 1".to_owned(), "GET k".to_owned()];
        let refused = db.pipeline(1, &commands).await.remove(1);
        assert!(refused.starts_with("-ERR") && refused.contains("concurrent values"), "{refused}");
        assert_eq!(
            db.http(2, Method::PUT, "/v1/buckets/redis-1", r#"{"ttl": 9}"#).await.status,
            409
        );
        assert_eq!(db.http(0, Method::DELETE, "/v1/kv/redis-1/k", "").await.status, 204);
        assert_eq!(db.pipeline(1, &commands).await, ["OK", ""]);
    });
}

#[test]
fn mode_in_document_is_refused_for_nonempty_bucket() {
    run(async {
        let db = cluster_with_values(4, "carts", &["milk", "bread"]).await;
        let route = "/v1/cluster/document";
        let current = db.admin(0, Method::GET, route, None).await.expect("a response");
        let current: Value = serde_json::from_slice(&current.body).expect("JSON");
        for (bucket, status) in [("carts", 422), ("empty", 200)] {
            let mut document = current["document"].clone();
            document["epoch"] = json!(current["epoch"].as_u64().expect("an epoch") + 1);
            document["parentHash"] = current["hash"].clone();
            document["buckets"][bucket] = document["defaults"].clone();
            document["buckets"][bucket]["mode"] = json!("lastWriteWins");
            let put = json!({"parentHash": current["hash"], "document": document});
            let response = db.admin(0, Method::PUT, route, Some(put)).await.expect("a response");
            let has_keys = response.text().contains("bucket_has_keys");
            assert_eq!((response.status, has_keys), (status, status == 422), "{}", response.text());
        }
    });
}

#[test]
fn mode_fixed_implicitly_returns_warning() {
    run(async {
        let db = cluster_with_values(5, "sessions", &[]).await;
        for (bucket, change, warns) in [
            ("sessions", r#"{"ttl": 60}"#, true),
            ("sessions", r#"{"ttl": 90}"#, false),
            ("carts", r#"{"ttl": 60, "mode": "siblings"}"#, false),
        ] {
            let response = db.json(0, Method::PUT, &format!("/v1/buckets/{bucket}"), change).await;
            let warning = response["warning"].as_str().unwrap_or_default();
            assert_eq!(warning.contains("fixed its mode as siblings"), warns, "{response}");
        }
    });
}
