//! Giving a bucket a mode never hides values silently, and fixing one unasked is reported.

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_tests::sim::run;
use serde_json::{Value, json};

use crate::database::{Database, wait};

const LAST_WRITE_WINS: &str = r#"{"mode": "lastWriteWins"}"#;

/// Five nodes, with these values under the key `k` of a bucket that is not declared.
async fn with_values(seed: u64, bucket: &str, values: &[&str]) -> Database {
    let db = Database::new(seed, (5, 5), &[], Planted::default()).await;
    for value in values {
        let put = db.http(0, Method::PUT, &format!("/v1/kv/{bucket}/k"), value).await;
        assert_eq!(put.status, 204);
    }
    db
}

#[test]
fn a_mode_that_hides_siblings_is_refused_unless_it_is_forced() {
    run(async {
        let db = with_values(1, "carts", &["milk", "bread"]).await;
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
fn a_mode_is_accepted_if_no_key_has_siblings_but_not_while_keys_are_unreachable() {
    run(async {
        let db = with_values(2, "carts", &["milk"]).await;
        db.split(&[3, 4]);
        wait(15).await;
        let unchecked = db.http(0, Method::PUT, "/v1/buckets/carts", LAST_WRITE_WINS).await;
        assert!(unchecked.status >= 503, "{}", unchecked.text());
        assert!(unchecked.text().contains("cannot check"), "{}", unchecked.text());
        db.json(0, Method::PUT, "/v1/buckets/empty", LAST_WRITE_WINS).await;
        db.heal();
        wait(15).await;
        db.json(0, Method::PUT, "/v1/buckets/carts", LAST_WRITE_WINS).await;
        assert_eq!(db.http(0, Method::GET, "/v1/kv/carts/k", "").await.text(), "milk");
    });
}

#[test]
fn a_redis_database_is_not_created_over_siblings() {
    run(async {
        let db = with_values(3, "redis-1", &["milk", "bread"]).await;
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
fn a_mode_in_a_cluster_document_is_refused_for_a_bucket_with_keys() {
    run(async {
        let db = with_values(4, "carts", &["milk", "bread"]).await;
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
            let answer = db.admin(0, Method::PUT, route, Some(put)).await.expect("a response");
            let has_keys = answer.text().contains("bucket_has_keys");
            assert_eq!((answer.status, has_keys), (status, status == 422), "{}", answer.text());
        }
    });
}

#[test]
fn a_mode_that_is_fixed_by_another_setting_comes_with_a_warning() {
    run(async {
        let db = with_values(5, "sessions", &[]).await;
        for (bucket, change, warns) in [
            ("sessions", r#"{"ttl": 60}"#, true),
            ("sessions", r#"{"ttl": 90}"#, false),
            ("carts", r#"{"ttl": 60, "mode": "siblings"}"#, false),
        ] {
            let answer = db.json(0, Method::PUT, &format!("/v1/buckets/{bucket}"), change).await;
            let warning = answer["warning"].as_str().unwrap_or_default();
            assert_eq!(warning.contains("fixed its mode as siblings"), warns, "{answer}");
        }
    });
}
