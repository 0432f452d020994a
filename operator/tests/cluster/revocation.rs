//! Tests that nothing blocks a revocation, and that it is reported until every node enforces it.

use kvasir_operator::access::hash;
use serde_json::json;

use crate::api::Fault;
use crate::api::failure::ApiError;
use crate::moving::status_and_reason;
use crate::operator::{NAME, NS, OperatorRun, TestBench};
use crate::users::read_write_grants;

const LAGGING: &str = "demo-default-1";

impl TestBench {
    /// Reconciles each user and the cluster once, ignoring failures, then advances the simulation.
    async fn round(&self, run: &mut OperatorRun) {
        for user in self.names("kvusers") {
            run.operator.reconcile_user(NS, &user, None).await.ok();
        }
        self.pass(run).await;
        self.world.turn();
    }

    async fn rounds(&self, run: &mut OperatorRun, count: usize) {
        for _ in 0..count {
            self.round(run).await;
        }
    }

    fn fail(&self, verb: &'static str, plural: &'static str) {
        let failure = ApiError::new(403, "Forbidden", "denied by a policy");
        self.world.api.state().faults.push(Fault { verb, plural, times: 99, failure });
    }

    fn revoke_leaked_token(&self) {
        self.set_token_spec(json!({"revision": 1, "overlapSeconds": 0}));
    }
}

fn pending_seconds(run: &OperatorRun) -> Option<String> {
    let page = run.operator.metrics.encode().expect("metrics");
    let line = page.lines().find(|line| line.starts_with("kvasir_operator_revocation_pending"))?;
    Some(line.rsplit_once(' ')?.1.to_owned())
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn revocation_takes_one_round_while_kubelet_lags() {
    let bench = TestBench::with_both_sources().await;
    let (leaked, mut run) = (bench.token("shop"), bench.new_run_after(0));
    bench.world.faults().stale_secrets.insert(LAGGING.to_owned());
    bench.revoke_leaked_token();
    bench.round(&mut run).await;
    assert_eq!(bench.nodes_accepting(&leaked), 1);

    let mut run = bench.new_run_after(1);
    bench.rounds(&mut run, 4).await;
    assert_eq!(bench.condition("RevocationPending"), status_and_reason("True", "NotLoaded"));
    assert!(bench.message("RevocationPending").starts_with(LAGGING));
    assert_eq!(pending_seconds(&run).unwrap(), "3600");
    assert_eq!(bench.token("shop"), leaked, "a node of the Service would reject the new one");

    bench.world.faults().unready.insert(LAGGING.to_owned());
    bench.rounds(&mut run, 6).await;
    assert_eq!(
        (&*bench.ready_reason("shop"), bench.nodes_accepting(&bench.token("shop"))),
        ("Applied", 2)
    );
    assert_eq!(bench.condition("RevocationPending").0, "True");

    bench.world.faults().stale_secrets.clear();
    bench.rounds(&mut run, 2).await;
    assert_eq!((bench.nodes_accepting(&leaked), pending_seconds(&run)), (0, None));
    assert_eq!(bench.condition("RevocationPending").0, "False");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn rotation_completes_while_another_user_keeps_changing() {
    let bench = TestBench::with_both_sources().await;
    bench.add_user("busy");
    bench.converge_users(0).await;
    let (old, mut run) = (bench.token("shop"), bench.new_run_after(0));
    bench.set_token_spec(json!({"revision": 1}));
    for round in 0..12 {
        let grants = read_write_grants(&format!("bucket-{round}"));
        bench.change("kvusers", "busy", |user| user["spec"]["grants"] = grants);
        bench.round(&mut run).await;
        assert_eq!(bench.status()["access"]["loaded"], "", "no node has the newest file");
    }
    assert_ne!(bench.token("shop"), old);
    assert_eq!(
        (&*bench.ready_reason("shop"), bench.nodes_accepting(&bench.token("shop"))),
        ("Applied", 3)
    );
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn revocation_is_not_pending_after_a_grant() {
    let bench = TestBench::with_both_sources().await;
    bench.world.faults().stale_secrets.insert(LAGGING.to_owned());
    bench.add_user("new");
    bench.set_token_spec(json!({"revision": 1}));
    bench.converge_users(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "False");
    bench.change("kvusers", "shop", |user| user["spec"]["grants"][0]["may"] = json!(["read"]));
    bench.converge_users(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "True");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn revocation_proceeds_despite_invalid_label() {
    let bench = TestBench::with_both_sources().await;
    bench.add_user("gone");
    bench.converge_users(0).await;
    let (tokens, mut run) = ([bench.token("shop"), bench.token("gone")], bench.new_run_after(0));
    bench.edit(|spec| spec["objectMetadata"]["labels"] = json!({"owner": "team@example.org"}));
    bench.delete("kvusers", "gone");
    bench.delete("secrets", "demo-generated-access");
    bench.revoke_leaked_token();
    bench.rounds(&mut run, 8).await;
    assert_eq!(bench.condition("Stalled"), status_and_reason("True", "ObjectRefused"));
    assert_eq!(tokens.map(|token| bench.nodes_accepting(&token)), [0, 0]);
    assert_eq!(bench.nodes_accepting(&bench.token("shop")), 3);
}

#[tokio::test]
async fn revocation_proceeds_when_other_requests_fail() {
    let start = TestBench::with_both_sources().await;
    let token = start.token("shop");
    for (verb, plural) in [("list", "networkpolicies"), ("update", "kvclusters")] {
        let bench = start.fork();
        bench.fail(verb, plural);
        bench.edit(|spec| spec["nodes"] = json!(4));
        bench.revoke_leaked_token();
        let mut run = bench.new_run_after(0);
        bench.round(&mut run).await;
        assert_eq!((run.failures.len(), bench.nodes_accepting(&token)), (1, 0), "{plural}");
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn revocation_reports_why_its_write_failed() {
    let bench = TestBench::with_both_sources().await;
    bench.fail("update", "secrets");
    bench.delete("kvusers", "shop");
    bench.rounds(&mut bench.new_run_after(0), 1).await;
    let mut run = bench.new_run_after(1);
    bench.rounds(&mut run, 2).await;
    assert_eq!(bench.condition("RevocationPending"), status_and_reason("True", "NotWritten"));
    assert!(bench.message("RevocationPending").contains("denied by a policy"));
    assert_eq!(pending_seconds(&run).unwrap(), "3600");
}

#[tokio::test]
async fn revocation_stays_pending_for_unresponsive_node() {
    let bench = TestBench::with_both_sources().await;
    bench.world.kill_kube_node("w0");
    bench.converge_users(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "False");
    bench.delete("kvusers", "shop");
    bench.converge_users(0).await;
    assert!(bench.message("RevocationPending").contains("the kubelet of w0"));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn revocation_stays_pending_while_node_outlives_pod() {
    let bench = TestBench::with_both_sources().await;
    let mut run = bench.new_run_after(0);
    bench.world.faults().stale_secrets.insert(LAGGING.to_owned());
    bench.delete("kvusers", "shop");
    bench.rounds(&mut run, 3).await;
    // The simulation is not advanced here, so the node keeps running without its pod.
    bench.world.api.with_store(|store| store.remove(&crate::api::key("pods", NS, LAGGING)));
    for _ in 0..3 {
        bench.pass(&mut run).await;
        assert!(
            bench.message("RevocationPending").contains("without its pod"),
            "{}",
            bench.status()
        );
    }
    bench.world.faults().stale_secrets.clear();
    bench.converge_users(0).await;
    assert_eq!(bench.condition("RevocationPending").0, "False");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn revocation_proceeds_when_new_users_overflow_secret() {
    let bench = TestBench::with_both_sources().await;
    let token = bench.token("shop");
    let grants =
        Vec::from_iter((0..256).map(|n| json!({"bucket": format!("{n:a>255}"), "may": ["read"]})));
    for number in 0..15 {
        let name = format!("large-{number}");
        bench.create_resource("kvusers", &name, json!({"cluster": NAME, "grants": grants}));
        bench.change("kvusers", &name, |user| {
            user["status"] = json!({"tokenHashes": [hash(&name)]})
        });
    }
    bench.delete("kvusers", "shop");
    bench.pass(&mut bench.new_run_after(0)).await;
    bench.world.turn();
    assert_eq!(bench.nodes_accepting(&token), 0);
    assert!(bench.message("Degraded").contains("a Secret holds 1 MiB"), "{}", bench.status());
}
