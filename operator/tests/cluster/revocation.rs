//! Taking access away waits for nothing, and is reported until every running node enforces it.

use kvasir_operator::access::hash;
use serde_json::json;

use crate::api::Fault;
use crate::api::failure::Failure;
use crate::moving::held;
use crate::operator::{Bench, Life, NAME, NS};
use crate::users::may_write;

const LAGGING: &str = "demo-default-1";

impl Bench {
    /// One pass over each user and the cluster, which may fail, and then one turn of the kubelets.
    async fn round(&self, life: &mut Life) {
        for user in self.names("kvusers") {
            life.operator.keep_user(NS, &user, None).await.ok();
        }
        self.pass(life).await;
        self.world.turn();
    }

    async fn rounds(&self, life: &mut Life, count: usize) {
        for _ in 0..count {
            self.round(life).await;
        }
    }

    fn fail(&self, verb: &'static str, plural: &'static str) {
        let failure = Failure::new(403, "Forbidden", "denied by a policy");
        self.world.api.state().faults.push(Fault { verb, plural, times: 99, failure });
    }

    fn revoke_leaked_token(&self) {
        self.set_token(json!({"revision": 1, "overlapSeconds": 0}));
    }
}

fn pending_seconds(life: &Life) -> Option<String> {
    let page = life.operator.metrics.page().expect("metrics");
    let line = page.lines().find(|line| line.starts_with("kvasir_operator_revocation_pending"))?;
    Some(line.rsplit_once(' ')?.1.to_owned())
}

#[tokio::test]
async fn a_leaked_token_is_revoked_in_one_round_while_a_kubelet_lags() {
    let bench = Bench::with_both_sources().await;
    let (leaked, mut life) = (bench.token("shop"), bench.later(0));
    bench.world.holds().blind.insert(LAGGING.to_owned());
    bench.revoke_leaked_token();
    bench.round(&mut life).await;
    assert_eq!(bench.accepting(&leaked), 1);

    let mut life = bench.later(1);
    bench.rounds(&mut life, 4).await;
    assert_eq!(bench.condition("RevocationPending"), held("True", "NotLoaded"));
    assert!(bench.message("RevocationPending").starts_with(LAGGING));
    assert_eq!(pending_seconds(&life).unwrap(), "3600");
    assert_eq!(bench.token("shop"), leaked, "a node of the Service would reject the new one");

    bench.world.holds().unready.insert(LAGGING.to_owned());
    bench.rounds(&mut life, 6).await;
    assert_eq!((&*bench.reason("shop"), bench.accepting(&bench.token("shop"))), ("Applied", 2));
    assert_eq!(bench.condition("RevocationPending").0, "True");

    bench.world.holds().blind.clear();
    bench.rounds(&mut life, 2).await;
    assert_eq!((bench.accepting(&leaked), pending_seconds(&life)), (0, None));
    assert_eq!(bench.condition("RevocationPending").0, "False");
}

#[tokio::test]
async fn a_token_rotates_while_another_user_changes_faster_than_the_kubelets_follow() {
    let bench = Bench::with_both_sources().await;
    bench.add_user("busy");
    bench.converge(0).await;
    let (old, mut life) = (bench.token("shop"), bench.later(0));
    bench.set_token(json!({"revision": 1}));
    for round in 0..12 {
        let grants = may_write(&format!("bucket-{round}"));
        bench.change("kvusers", "busy", |user| user["spec"]["grants"] = grants);
        bench.round(&mut life).await;
        assert_eq!(bench.status()["access"]["loaded"], "", "no node has the newest file");
    }
    assert_ne!(bench.token("shop"), old);
    assert_eq!((&*bench.reason("shop"), bench.accepting(&bench.token("shop"))), ("Applied", 3));
}

#[tokio::test]
async fn granting_access_is_no_pending_revocation() {
    let bench = Bench::with_both_sources().await;
    bench.world.holds().blind.insert(LAGGING.to_owned());
    bench.add_user("new");
    bench.set_token(json!({"revision": 1}));
    bench.converge(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "False");
    bench.change("kvusers", "shop", |user| user["spec"]["grants"][0]["may"] = json!(["read"]));
    bench.converge(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "True");
}

#[tokio::test]
async fn an_invalid_label_stops_no_revocation_and_no_secret() {
    let bench = Bench::with_both_sources().await;
    bench.add_user("gone");
    bench.converge(0).await;
    let (tokens, mut life) = ([bench.token("shop"), bench.token("gone")], bench.later(0));
    bench.edit(|spec| spec["objectMetadata"]["labels"] = json!({"owner": "team@example.org"}));
    bench.delete("kvusers", "gone");
    bench.delete("secrets", "demo-generated-access");
    bench.revoke_leaked_token();
    bench.rounds(&mut life, 8).await;
    assert_eq!(bench.condition("Stalled"), held("True", "ObjectRefused"));
    assert_eq!(tokens.map(|token| bench.accepting(&token)), [0, 0]);
    assert_eq!(bench.accepting(&bench.token("shop")), 3);
}

#[tokio::test]
async fn a_revocation_needs_no_other_read_or_write_to_succeed() {
    let start = Bench::with_both_sources().await;
    let token = start.token("shop");
    for (verb, plural) in [("list", "networkpolicies"), ("update", "kvclusters")] {
        let bench = start.fork();
        bench.fail(verb, plural);
        bench.edit(|spec| spec["nodes"] = json!(4));
        bench.revoke_leaked_token();
        let mut life = bench.later(0);
        bench.round(&mut life).await;
        assert_eq!((life.failures.len(), bench.accepting(&token)), (1, 0), "{plural}");
    }
}

#[tokio::test]
async fn a_revocation_that_cannot_be_written_says_why() {
    let bench = Bench::with_both_sources().await;
    bench.fail("update", "secrets");
    bench.delete("kvusers", "shop");
    bench.rounds(&mut bench.later(0), 1).await;
    let mut life = bench.later(1);
    bench.rounds(&mut life, 2).await;
    assert_eq!(bench.condition("RevocationPending"), held("True", "NotWritten"));
    assert!(bench.message("RevocationPending").contains("denied by a policy"));
    assert_eq!(pending_seconds(&life).unwrap(), "3600");
}

#[tokio::test]
async fn a_node_that_does_not_respond_may_still_grant_what_it_last_had() {
    let bench = Bench::with_both_sources().await;
    bench.world.kill_worker("w0");
    bench.converge(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "False");
    bench.delete("kvusers", "shop");
    bench.converge(0).await;
    assert!(bench.message("RevocationPending").contains("the kubelet of w0"));
}

#[tokio::test]
async fn a_node_that_outlives_its_pod_keeps_the_revocation_pending() {
    let bench = Bench::with_both_sources().await;
    let mut life = bench.later(0);
    bench.world.holds().blind.insert(LAGGING.to_owned());
    bench.delete("kvusers", "shop");
    bench.rounds(&mut life, 3).await;
    // Until the world takes a turn, no kubelet stops the node.
    bench.world.api.with_store(|store| store.remove(&crate::api::key("pods", NS, LAGGING)));
    for _ in 0..3 {
        bench.pass(&mut life).await;
        assert!(
            bench.message("RevocationPending").contains("without its pod"),
            "{}",
            bench.status()
        );
    }
    bench.world.holds().blind.clear();
    bench.converge(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "False");
}

#[tokio::test]
async fn new_users_that_do_not_fit_the_secret_stop_no_revocation() {
    let bench = Bench::with_both_sources().await;
    let token = bench.token("shop");
    let grants =
        Vec::from_iter((0..256).map(|n| json!({"bucket": format!("{n:a>255}"), "may": ["read"]})));
    for number in 0..15 {
        let name = format!("large-{number}");
        bench.ask("kvusers", &name, json!({"cluster": NAME, "grants": grants}));
        bench.change("kvusers", &name, |user| {
            user["status"] = json!({"tokenHashes": [hash(&name)]})
        });
    }
    bench.delete("kvusers", "shop");
    bench.pass(&mut bench.later(0)).await;
    bench.world.turn();
    assert_eq!(bench.accepting(&token), 0);
    assert!(bench.message("Degraded").contains("a Secret holds 1 MiB"), "{}", bench.status());
}
