//! Tests the metadata of Secrets and PVCs, and the tokens that users supply.

use serde_json::{Value, json};

use crate::api::key;
use crate::backups::condition;
use crate::buckets::reconcile_bucket;
use crate::moving::status_and_reason;
use crate::operator::{NAME, NS, TestBench};
use crate::users::{enable_access_control, read_write_grants};

const INSTANCE: &str = "app.kubernetes.io/instance";
const PASSWORD: &str = "a+password/of=twenty@";

impl TestBench {
    fn metadata(&self, plural: &str, name: &str) -> Value {
        self.object(plural, name).expect("it exists")["metadata"].clone()
    }

    fn supply_token(&self, password: &str) {
        self.put_secret("vault", "token", password);
        let labels = json!({"kvasir.dev/token-of": "shop"});
        self.change("secrets", "vault", |secret| secret["metadata"]["labels"] = labels);
    }

    fn take_token_from(&self, secret: &str) {
        let source = json!({"secretName": secret});
        self.change("kvusers", "shop", |user| user["spec"]["tokenFrom"] = source);
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn secret_metadata_follows_spec_and_keeps_foreign_entries() {
    let bench = TestBench::with_both_sources().await;
    let secrets: Vec<String> =
        bench.names("secrets").into_iter().filter(|item| item != "users").collect();
    for name in &secrets {
        bench.change("secrets", name, |item| {
            item["metadata"]["annotations"]["theirs"] = json!("kept")
        });
    }
    for value in [json!("off"), Value::Null] {
        let all = if value.is_null() { json!({}) } else { json!({"sync": value}) };
        bench.edit(|spec| spec["objectMetadata"]["annotations"] = all.clone());
        bench.change("kvusers", "shop", |item| {
            item["spec"]["secretMetadata"] = json!({"labels": all})
        });
        bench.converge_users(0).await;
        for name in &secrets {
            let annotations = &bench.metadata("secrets", name)["annotations"];
            assert_eq!(
                [&annotations["sync"], &annotations["theirs"]],
                [&value, &json!("kept")],
                "{name}"
            );
        }
    }
    let replicated = json!({"annotations": {"replicate-to": "web"}});
    bench.change("kvusers", "shop", |item| item["spec"]["secretMetadata"] = replicated);
    bench.converge_users(0).await;
    let copied =
        |name: &&String| bench.metadata("secrets", name)["annotations"]["replicate-to"] == "web";
    assert_eq!(Vec::from_iter(secrets.iter().filter(copied)), ["shop-kvasir"]);
    assert_eq!((secrets.len(), bench.metadata("secrets", "users").get("annotations")), (6, None));

    let reserved = json!({"labels": {"kvasir.dev/user": "other"}});
    bench.change("kvusers", "shop", |item| item["spec"]["secretMetadata"] = reserved);
    bench.converge_users(0).await;
    let metadata = bench.metadata("secrets", "shop-kvasir");
    assert_eq!(
        (&*bench.ready_reason("shop"), &metadata["labels"]["kvasir.dev/user"]),
        ("Invalid", &json!("shop"))
    );
    assert_eq!(metadata.get("annotations"), Some(&json!({"theirs": "kept"})));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn orphaned_secrets_are_adopted_and_retained_ones_cannot_be_pruned() {
    let bench = TestBench::with_both_sources().await;
    let secrets: Vec<String> =
        bench.names("secrets").into_iter().filter(|item| item != "users").collect();
    for name in &secrets {
        bench.change("secrets", name, |secret| {
            secret["metadata"]["ownerReferences"] = json!([]);
            secret["metadata"]["labels"][INSTANCE] = json!(NAME);
        });
    }
    bench.converge_users(0).await;
    for name in &secrets {
        let metadata = bench.metadata("secrets", name);
        let is_retained = ["demo-admin", "demo-authority", "demo-tls"].contains(&name.as_str());
        let lacks =
            [metadata["ownerReferences"][0].is_null(), metadata["labels"][INSTANCE].is_null()];
        assert_eq!(lacks, [is_retained; 2], "{name}");
    }
}

#[tokio::test]
async fn pvcs_follow_the_metadata_of_the_spec_without_a_restart() {
    let first = json!({"labels": {"backup": "daily"}, "annotations": {"tags": "a=b"}});
    let bench = TestBench::formed(|spec| spec["storage"]["metadata"] = first).await;
    let set = bench.object("statefulsets", "demo-default").unwrap();
    assert_eq!(set["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"]["tags"], "a=b");
    let pods = bench.pod_uids();
    bench.edit(|spec| {
        (spec["storage"]["metadata"], spec["nodes"]) =
            (json!({"labels": {"team": "web"}}), json!(4));
    });
    bench.converge_users(0).await;
    for name in bench.names("persistentvolumeclaims") {
        let metadata = bench.metadata("persistentvolumeclaims", &name);
        let found = [
            &metadata["labels"]["team"],
            &metadata["labels"]["backup"],
            &metadata["annotations"]["tags"],
        ];
        assert_eq!(found, [&json!("web"), &Value::Null, &Value::Null], "{name}");
    }
    assert_eq!((&bench.pod_uids()[..3], bench.violations()), (&pods[..], vec![]));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn supplied_token_rotates_with_its_secret() {
    let bench = TestBench::with_both_sources().await;
    let (generated, first) = (bench.token("shop"), format!("kv1.shop.{PASSWORD}"));
    let second = format!("kv1.shop.{}", "b".repeat(32));
    let accepted = || [&generated, &first, &second].map(|token| bench.nodes_accepting(token));
    bench.supply_token(&format!("\u{feff}{PASSWORD}\r\n"));
    bench.take_token_from("vault");
    bench.converge_users(0).await;
    assert_eq!((bench.token("shop"), accepted()), (first.clone(), [3, 3, 0]));
    let url = bench.connection_value("shop", "REDIS_URL").unwrap();
    assert!(url.contains(":kv1.shop.a%2Bpassword%2Fof%3Dtwenty%40@demo."), "{url}");

    // Switch to another token and back, then advance past every overlap period.
    for token in [&second, &first] {
        bench.supply_token(token);
        bench.converge_users(1).await;
        assert_eq!((&bench.token("shop"), accepted()), (token, [3, 3, 3]));
    }
    bench.world.api.with_store(|store| store.remove(&key("secrets", NS, "shop-kvasir-tokens")));
    bench.converge_users(1).await;
    bench.converge_users(26).await;
    assert_eq!(accepted(), [0, 3, 0]);

    bench.world.faults().stale_secrets.insert("demo-default-0".to_owned());
    bench.set_token_spec(json!({"overlapSeconds": 0}));
    bench.supply_token(&second);
    bench.converge_users(26).await;
    assert_eq!(accepted(), [0, 1, 2]);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn invalid_token_source_changes_nothing_and_leaks_nothing() {
    let bench = TestBench::with_both_sources().await;
    let token = bench.token("shop");
    for (secret, text, expected_message) in [
        ("absent", PASSWORD, "does not exist"),
        ("demo-admin", PASSWORD, "needs the label kvasir.dev/token-of=shop"),
        ("shop-kvasir", PASSWORD, "the operator writes Secret shop-kvasir"),
        ("vault", "hush", "20 to 256"),
        ("vault", "kv1.other.hushhushhushhushhush", "a token of the user shop"),
    ] {
        bench.supply_token(text);
        bench.take_token_from(secret);
        bench.converge_users(0).await;
        let status = bench.object("kvusers", "shop").unwrap()["status"].to_string();
        assert!(status.contains(expected_message) && !status.contains("hush"), "{status}");
        assert_eq!((&bench.token("shop"), bench.nodes_accepting(&token)), (&token, 3));
    }
}

#[tokio::test]
async fn token_rotates_only_when_revision_rises() {
    let bench = TestBench::with_both_sources().await;
    let mut rotated = Vec::new();
    for revision in [2, 1, 2] {
        let before = bench.token("shop");
        bench.set_token_spec(json!({"revision": revision, "overlapSeconds": 0}));
        bench.converge_users(0).await;
        rotated.push(bench.token("shop") != before);
    }
    assert_eq!(rotated, [true, false, true]);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn connection_secret_is_not_blocked_by_duplicate_or_later_bucket() {
    let bench = TestBench::formed(enable_access_control).await;
    for name in ["carts", "twin"] {
        bench.create_resource("kvbuckets", name, json!({"cluster": NAME, "bucketName": "carts"}));
        reconcile_bucket(&bench, name).await;
    }
    bench.create_resource(
        "kvusers",
        "shop",
        json!({"cluster": NAME, "grants": read_write_grants("*")}),
    );
    bench.converge_users(0).await;
    let token = bench.token("shop");
    bench.create_resource("kvbuckets", "wide", json!({"cluster": NAME, "readQuorum": 4}));
    assert_eq!(
        condition(&reconcile_bucket(&bench, "wide").await, "Ready"),
        status_and_reason("False", "Invalid")
    );
    bench.delete("secrets", "shop-kvasir");
    bench.converge_users(0).await;
    assert_eq!(bench.token("shop"), token);
}
