//! The metadata of Secrets and PVCs, and tokens that users supply.

use serde_json::{Value, json};

use crate::api::key;
use crate::backups::condition;
use crate::buckets::keep;
use crate::moving::held;
use crate::operator::{Bench, NAME, NS};
use crate::users::{locked, may_write};

const INSTANCE: &str = "app.kubernetes.io/instance";
const PASSWORD: &str = "a+password/of=twenty@";

impl Bench {
    fn metadata(&self, plural: &str, name: &str) -> Value {
        self.object(plural, name).expect("it exists")["metadata"].clone()
    }

    fn supply(&self, password: &str) {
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
async fn existing_secrets_gain_and_lose_the_metadata_of_the_spec_and_keep_that_of_others() {
    let bench = Bench::with_both_sources().await;
    let secrets: Vec<String> =
        bench.names("secrets").into_iter().filter(|it| it != "users").collect();
    for name in &secrets {
        bench.change("secrets", name, |it| it["metadata"]["annotations"]["theirs"] = json!("kept"));
    }
    for value in [json!("off"), Value::Null] {
        let all = if value.is_null() { json!({}) } else { json!({"sync": value}) };
        bench.edit(|spec| spec["objectMetadata"]["annotations"] = all.clone());
        bench.change("kvusers", "shop", |it| it["spec"]["secretMetadata"] = json!({"labels": all}));
        bench.converge(0).await;
        for name in &secrets {
            let annotations = &bench.metadata("secrets", name)["annotations"];
            assert_eq!(
                [&annotations["sync"], &annotations["theirs"]],
                [&value, &json!("kept")],
                "{name}"
            );
        }
    }
    let copy = json!({"annotations": {"replicate-to": "web"}});
    bench.change("kvusers", "shop", |it| it["spec"]["secretMetadata"] = copy);
    bench.converge(0).await;
    let copied =
        |name: &&String| bench.metadata("secrets", name)["annotations"]["replicate-to"] == "web";
    assert_eq!(Vec::from_iter(secrets.iter().filter(copied)), ["shop-kvasir"]);
    assert_eq!((secrets.len(), bench.metadata("secrets", "users").get("annotations")), (6, None));

    let reserved = json!({"labels": {"kvasir.dev/user": "other"}});
    bench.change("kvusers", "shop", |it| it["spec"]["secretMetadata"] = reserved);
    bench.converge(0).await;
    let metadata = bench.metadata("secrets", "shop-kvasir");
    assert_eq!(
        (&*bench.reason("shop"), &metadata["labels"]["kvasir.dev/user"]),
        ("Invalid", &json!("shop"))
    );
    assert_eq!(metadata.get("annotations"), Some(&json!({"theirs": "kept"})));
}

#[tokio::test]
async fn orphaned_secrets_are_adopted_and_retained_ones_cannot_be_pruned() {
    let bench = Bench::with_both_sources().await;
    let secrets: Vec<String> =
        bench.names("secrets").into_iter().filter(|it| it != "users").collect();
    for name in &secrets {
        bench.change("secrets", name, |secret| {
            secret["metadata"]["ownerReferences"] = json!([]);
            secret["metadata"]["labels"][INSTANCE] = json!(NAME);
        });
    }
    bench.converge(0).await;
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
    let bench = Bench::formed(|spec| spec["storage"]["metadata"] = first).await;
    let set = bench.object("statefulsets", "demo-default").unwrap();
    assert_eq!(set["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"]["tags"], "a=b");
    let pods = bench.pod_uids();
    bench.edit(|spec| {
        (spec["storage"]["metadata"], spec["nodes"]) =
            (json!({"labels": {"team": "web"}}), json!(4));
    });
    bench.converge(0).await;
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
async fn a_supplied_token_rotates_with_its_secret() {
    let bench = Bench::with_both_sources().await;
    let (generated, first) = (bench.token("shop"), format!("kv1.shop.{PASSWORD}"));
    let second = format!("kv1.shop.{}", "b".repeat(32));
    let accepted = || [&generated, &first, &second].map(|token| bench.accepting(token));
    bench.supply(&format!("\u{feff}{PASSWORD}\r\n"));
    bench.take_token_from("vault");
    bench.converge(0).await;
    assert_eq!((bench.token("shop"), accepted()), (first.clone(), [3, 3, 0]));
    let url = bench.connection("shop", "REDIS_URL").unwrap();
    assert!(url.contains(":kv1.shop.a%2Bpassword%2Fof%3Dtwenty%40@demo."), "{url}");

    // To another token and back, then past every overlap.
    for token in [&second, &first] {
        bench.supply(token);
        bench.converge(1).await;
        assert_eq!((&bench.token("shop"), accepted()), (token, [3, 3, 3]));
    }
    bench.world.api.with_store(|store| store.remove(&key("secrets", NS, "shop-kvasir-tokens")));
    bench.converge(1).await;
    bench.converge(26).await;
    assert_eq!(accepted(), [0, 3, 0]);

    bench.world.holds().blind.insert("demo-default-0".to_owned());
    bench.set_token(json!({"overlapSeconds": 0}));
    bench.supply(&second);
    bench.converge(26).await;
    assert_eq!(accepted(), [0, 1, 2]);
}

#[tokio::test]
async fn an_unusable_token_source_changes_nothing_and_is_not_quoted() {
    let bench = Bench::with_both_sources().await;
    let token = bench.token("shop");
    for (secret, text, why) in [
        ("absent", PASSWORD, "does not exist"),
        ("demo-admin", PASSWORD, "needs the label kvasir.dev/token-of=shop"),
        ("shop-kvasir", PASSWORD, "the operator writes Secret shop-kvasir"),
        ("vault", "hush", "20 to 256"),
        ("vault", "kv1.other.hushhushhushhushhush", "a token of the user shop"),
    ] {
        bench.supply(text);
        bench.take_token_from(secret);
        bench.converge(0).await;
        let status = bench.object("kvusers", "shop").unwrap()["status"].to_string();
        assert!(status.contains(why) && !status.contains("hush"), "{status}");
        assert_eq!((&bench.token("shop"), bench.accepting(&token)), (&token, 3));
    }
}

#[tokio::test]
async fn a_lower_revision_keeps_the_token_and_the_next_rise_rotates_it() {
    let bench = Bench::with_both_sources().await;
    let mut rotated = Vec::new();
    for revision in [2, 1, 2] {
        let before = bench.token("shop");
        bench.set_token(json!({"revision": revision, "overlapSeconds": 0}));
        bench.converge(0).await;
        rotated.push(bench.token("shop") != before);
    }
    assert_eq!(rotated, [true, false, true]);
}

#[tokio::test]
async fn no_bucket_withholds_a_secret_that_existed_and_a_duplicate_withholds_none() {
    let bench = Bench::formed(locked).await;
    for name in ["carts", "twin"] {
        bench.ask("kvbuckets", name, json!({"cluster": NAME, "bucketName": "carts"}));
        keep(&bench, name).await;
    }
    bench.ask("kvusers", "shop", json!({"cluster": NAME, "grants": may_write("*")}));
    bench.converge(0).await;
    let token = bench.token("shop");
    bench.ask("kvbuckets", "wide", json!({"cluster": NAME, "readQuorum": 4}));
    assert_eq!(condition(&keep(&bench, "wide").await, "Ready"), held("False", "Invalid"));
    bench.delete("secrets", "shop-kvasir");
    bench.converge(0).await;
    assert_eq!(bench.token("shop"), token);
}
