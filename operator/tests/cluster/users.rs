//! Tests `KVUser` and the access file that the operator generates.

use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::jiff::SignedDuration;
use kvasir_operator::access::hash;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::api::key;
use crate::backups::condition;
use crate::moving::{converge, status_and_reason};
use crate::operator::{NAME, NS, OperatorRun, TestBench};
use crate::world::secret_text;

/// A token from the hand-written access file.
const OPS_TOKEN: &str = "kv1.ops.secret";

pub fn enable_access_control(spec: &mut Value) {
    (spec["access"], spec["tls"]) = (json!({}), json!({"clients": "Require"}));
    spec["clientService"] = json!({"redis": true});
}

pub fn read_write_grants(bucket: &str) -> Value {
    json!([{"bucket": bucket, "may": ["read", "write"]}])
}

impl TestBench {
    /// Creates a cluster with `ops` in a hand-written access file and `shop` as a `KVUser`.
    pub async fn with_both_sources() -> Self {
        let bench = Self::new();
        bench.write_access_file(
            &json!({"users": {"ops": {"tokens": [hash(OPS_TOKEN)], "grants": read_write_grants("*")}}})
                .to_string(),
        );
        bench.create(|spec| {
            enable_access_control(spec);
            spec["access"]["secretName"] = json!("users");
        });
        bench.add_user("shop");
        bench.converge_users(0).await;
        bench
    }

    pub fn put_secret(&self, name: &str, file: &str, text: &str) {
        self.world.api.with_store(|store| {
            let key = key("secrets", NS, name);
            store.remove(&key);
            store.create(key, json!({"data": {file: ByteString(text.into())}})).expect("removed");
        });
    }

    pub fn write_access_file(&self, text: &str) {
        self.put_secret("users", "access.yaml", text);
    }

    pub fn add_user(&self, name: &str) {
        self.create_resource(
            "kvusers",
            name,
            json!({"cluster": NAME, "grants": read_write_grants("carts")}),
        );
    }

    /// Starts an operator whose clock is `hours` ahead and that generates distinct tokens.
    pub fn new_run_after(&self, hours: i64) -> OperatorRun {
        let mut run = self.new_run(None);
        let (now, api) =
            ((run.operator.clock)() + SignedDuration::from_hours(hours), self.world.api.clone());
        run.operator.clock = Arc::new(move || now);
        run.operator.apply_context.generate_token =
            Arc::new(move || Ok(format!("drawn{}", api.state().store.revision())));
        run
    }

    /// Reconciles the cluster and its users until nothing changes.
    pub async fn converge_users(&self, hours: i64) {
        let mut run = self.new_run_after(hours);
        for _ in 0..30 {
            let before = self.current_state();
            for user in self.names("kvusers") {
                run.operator.reconcile_user(NS, &user, None).await.expect("a pass");
            }
            self.converge(&mut run).await;
            if self.current_state() == before {
                return;
            }
        }
        panic!("the users do not converge");
    }

    pub fn connection_value(&self, user: &str, key: &str) -> Option<String> {
        secret_text(&self.object("secrets", &format!("{user}-kvasir"))?, key)
    }

    pub fn token(&self, user: &str) -> String {
        self.connection_value(user, "KVASIR_TOKEN").expect("a connection Secret")
    }

    pub fn nodes_accepting(&self, token: &str) -> usize {
        self.world.nodes().count_accepting(token, "carts")
    }

    pub fn ready_reason(&self, user: &str) -> String {
        condition(&self.object("kvusers", user).expect("a KVUser")["status"], "Ready").1
    }

    pub fn set_token_spec(&self, token: Value) {
        self.change("kvusers", "shop", |user| user["spec"]["token"] = token);
    }
}

#[tokio::test]
async fn user_changes_apply_without_restart_with_node_down() {
    let bench = TestBench::new();
    bench.world.add_kube_node("w5");
    bench.create(|spec| {
        enable_access_control(spec);
        spec["nodes"] = json!(6);
    });
    converge(&bench).await;
    assert_eq!(bench.status()["access"]["mode"], "Locked");
    bench.world.kill_kube_node("w0");
    let pods = bench.pod_uids();
    // Names that YAML could parse as other types.
    for user in ["shop", "null", "1e3", "no"] {
        bench.add_user(user);
    }
    bench.converge_users(0).await;
    for user in bench.names("kvusers") {
        assert_eq!(
            (bench.ready_reason(&user).as_str(), bench.nodes_accepting(&bench.token(&user))),
            ("Applied", 5)
        );
    }
    let token = bench.token("shop");
    assert_eq!(
        bench.connection_value("shop", "KVASIR_URL").unwrap(),
        "https://demo.default.svc:8098"
    );
    assert_eq!(
        bench.connection_value("shop", "REDIS_URL").unwrap(),
        format!("rediss://shop:{token}@demo.default.svc:6379")
    );
    assert_eq!(
        bench.connection_value("shop", "ca.crt"),
        secret_text(&bench.object("secrets", "demo-tls").unwrap(), "ca.crt")
    );

    let odd_bucket = " 장바구니: #1\n- 'a\"";
    bench.change("kvusers", "shop", |user| user["spec"]["grants"] = read_write_grants(odd_bucket));
    bench.converge_users(0).await;
    assert_eq!(bench.nodes_accepting(&token), 0);
    assert_eq!(bench.world.nodes().count_accepting(&token, odd_bucket), 5);
    bench.delete("kvusers", "shop");
    bench.converge_users(0).await;
    assert_eq!(bench.world.nodes().count_accepting(&token, odd_bucket), 0);
    assert!(bench.names("secrets").iter().all(|name| !name.starts_with("shop")));
    assert_eq!((bench.pod_uids(), bench.violations()), (pods, vec![]));
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn published_token_is_always_accepted_by_every_node() {
    let start = TestBench::formed(enable_access_control).await;
    start.add_user("shop");
    for seed in 0..4 {
        let (bench, mut random) = (start.fork(), SmallRng::seed_from_u64(seed));
        let mut published = std::collections::BTreeSet::new();
        for step in 0..400 {
            match random.random_range(0..40) {
                0..2 => bench.set_token_spec(json!({"revision": step, "overlapSeconds": 1})),
                2 => bench
                    .world
                    .api
                    .with_store(|store| store.remove(&key("secrets", NS, "shop-kvasir-tokens"))),
                3..10 => _ = bench.pass(&mut bench.new_run_after(step)).await,
                10..24 => {
                    _ = bench
                        .new_run_after(step)
                        .operator
                        .reconcile_user(NS, "shop", None)
                        .await
                        .unwrap();
                }
                _ => {
                    bench.world.faults().stale_secrets =
                        bench.names("pods").into_iter().filter(|_| random.random()).collect();
                    bench.world.turn();
                }
            }
            if let Some(token) = bench.connection_value("shop", "KVASIR_TOKEN") {
                assert_eq!(bench.nodes_accepting(&token), 3, "seed {seed}, step {step}");
                published.insert(token);
            }
        }
        assert!(published.len() > 2, "seed {seed} hardly rotated");
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn replaced_token_works_until_overlap_ends() {
    let bench = TestBench::with_both_sources().await;
    let mut tokens = Vec::new();
    for revision in 1..=2 {
        tokens.push(bench.token("shop"));
        bench.set_token_spec(json!({"revision": revision}));
        bench.converge_users(revision).await;
    }
    tokens.push(bench.token("shop"));
    let accepted = || tokens.iter().map(|token| bench.nodes_accepting(token)).collect::<Vec<_>>();
    for (hours, expected) in [(24, [3, 3, 3]), (25, [0, 3, 3])] {
        bench.converge_users(hours).await;
        assert_eq!(accepted(), expected);
    }
    bench.set_token_spec(json!({"revision": 2, "overlapSeconds": 0}));
    bench.delete("secrets", "shop-kvasir");
    bench.converge_users(25).await;
    assert_eq!((accepted(), &bench.token("shop")), (vec![0, 0, 3], &tokens[2]));
    for revision in 3..12 {
        bench.set_token_spec(json!({"revision": revision}));
        bench.converge_users(25).await;
    }
    assert_eq!(
        (bench.ready_reason("shop").as_str(), bench.nodes_accepting(&tokens[2])),
        ("TooManyTokens", 3)
    );
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn invalid_access_file_is_reported_and_not_deployed() {
    let start = TestBench::with_both_sources().await;
    let shop = start.token("shop");
    for (file, text, expected_message) in [
        ("access.yaml", "users: {other: {grant: []}}", "unknown field `grant`"),
        ("access.yaml", "users: {other: {kv1.other.hush: 1}}", "(token)"),
        ("acces.yaml", "users: {}", "no key access.yaml"),
        ("", "", "does not exist"),
    ] {
        let bench = start.fork();
        bench.put_secret("users", file, text);
        if file.is_empty() {
            bench.delete("secrets", "users");
        }
        bench.delete("kvusers", "shop");
        bench.delete("pods", "demo-default-0");
        bench.world.settle();
        let pods = bench.pod_uids();
        bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0"));
        let mut run = bench.new_run(None);
        bench.converge(&mut run).await;
        assert_eq!(bench.condition("Degraded"), status_and_reason("True", "AccessInvalid"));
        assert!(
            bench.message("Ready").contains(expected_message)
                && !bench.status().to_string().contains("hush"),
            "{}",
            bench.status()
        );
        assert_eq!(
            (bench.nodes_accepting(OPS_TOKEN), bench.nodes_accepting(&shop), bench.pod_uids()),
            (3, 0, pods)
        );
        let alerts =
            |run: &OperatorRun| run.operator.metrics.encode().unwrap().contains("access_invalid{");
        assert!(alerts(&run));
        bench.write_access_file("\u{feff}users: {}\r\n");
        bench.converge(&mut run).await;
        assert_eq!(
            (bench.nodes_accepting(OPS_TOKEN), bench.condition("Ready").0.as_str(), alerts(&run)),
            (0, "True", false)
        );
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn access_stays_open_until_all_nodes_have_valid_file() {
    let bench = TestBench::formed(|_| {}).await;
    bench.add_user("shop");
    bench.converge_users(0).await;
    assert_eq!(bench.ready_reason("shop"), "ClusterOpen");
    let pods = bench.pod_uids();
    bench.edit(|spec| spec["access"] = json!({"secretName": "users"}));
    bench.converge_users(0).await;
    assert_eq!((&bench.status()["access"]["mode"], bench.pod_uids()), (&json!("Open"), pods));
    bench.write_access_file(
        &json!({"users": {"anonymous": {"grants": read_write_grants("*")}}}).to_string(),
    );
    bench.converge_users(0).await;
    assert_eq!(bench.status()["access"]["mode"], "Anonymous");
    assert_eq!(
        (bench.ready_reason("shop").as_str(), bench.connection_value("shop", "KVASIR_URL")),
        ("TlsRequired", None)
    );
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn user_cannot_take_existing_names_or_cross_namespaces() {
    let bench = TestBench::with_both_sources().await;
    bench.put_secret("web-kvasir", "password", "theirs");
    let theirs = bench.object("secrets", "web-kvasir");
    for user in ["ops", "web"] {
        bench.add_user(user);
    }
    let token = "kv1.guest.secret";
    for (namespace, cluster) in [("elsewhere", NAME), (NS, "other")] {
        let user = json!({"spec": {"cluster": cluster, "grants": read_write_grants("*")}, "status": {"tokenHashes": [hash(token)]}});
        bench
            .world
            .api
            .with_store(|store| store.create(key("kvusers", namespace, "guest"), user))
            .unwrap();
    }
    bench.converge_users(0).await;
    assert_eq!(
        ["ops", "web", "guest"].map(|user| bench.ready_reason(user)),
        ["NameTaken", "NameTaken", "ClusterMissing"]
    );
    assert_eq!((bench.nodes_accepting(OPS_TOKEN), bench.nodes_accepting(token)), (3, 0));
    assert_eq!(
        (bench.object("secrets", "web-kvasir"), bench.object("secrets", "ops-kvasir")),
        (theirs, None)
    );
}

#[tokio::test]
async fn access_is_revoked_even_while_the_cluster_is_paused() {
    let bench = TestBench::with_both_sources().await;
    bench.edit(|spec| (spec["paused"], spec["nodes"]) = (json!(true), json!(4)));
    bench.write_access_file("users: {}");
    converge(&bench).await;
    assert_eq!(bench.nodes_accepting(OPS_TOKEN), 0);
    let writes = bench.violations();
    assert!(writes.len() == 1 && writes[0].contains("demo-generated-access"), "{writes:?}");
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn operator_reads_with_admin_token_and_reports_401() {
    let bench = TestBench::with_both_sources().await;
    bench.write_access_file("users: {anonymous: {cluster: none}}");
    bench.edit(|spec| spec["nodes"] = json!(4));
    converge(&bench).await;
    assert_eq!((bench.condition("Ready").0.as_str(), bench.violations()), ("True", vec![]));
    // The operator trims the newline and the fake nodes do not, so they reject its token.
    bench.change("secrets", "demo-admin", |secret| {
        secret["data"]["token"] = json!(ByteString("other\n".into()))
    });
    converge(&bench).await;
    assert_eq!(bench.condition("Available"), status_and_reason("Unknown", "Unauthorized"));
    assert!(bench.message("Degraded").contains("token_refused"), "{}", bench.status());
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn users_are_not_revoked_when_listing_is_forbidden() {
    let bench = TestBench::with_both_sources().await;
    let failure = crate::api::failure::ApiError::new(403, "Forbidden", "no such Role");
    bench.world.api.state().faults.push(crate::api::Fault {
        verb: "list",
        plural: "kvusers",
        times: 99,
        failure,
    });
    bench.write_access_file("users: {}");
    converge(&bench).await;
    assert_eq!(
        (bench.nodes_accepting(&bench.token("shop")), bench.nodes_accepting(OPS_TOKEN)),
        (3, 0)
    );
    assert!(bench.message("Degraded").contains("no such Role"), "{}", bench.status());
}

#[tokio::test]
async fn connection_secret_waits_for_bucket_settings() {
    let bench = TestBench::formed(enable_access_control).await;
    for bucket in ["carts", "unrelated"] {
        bench.create_resource("kvbuckets", bucket, json!({"cluster": NAME, "ttlSeconds": 60}));
    }
    bench.add_user("shop");
    bench.converge_users(0).await;
    assert_eq!(
        (bench.ready_reason("shop").as_str(), bench.connection_value("shop", "KVASIR_URL")),
        ("WaitingForBucket", None)
    );
    bench.new_run(None).operator.reconcile_bucket(NS, "carts", None).await.unwrap();
    bench.converge_users(0).await;
    assert_eq!(bench.nodes_accepting(&bench.token("shop")), 3);
}

#[tokio::test(start_paused = true)]
#[ignore = "long simulation: tests/run slow"]
async fn cluster_status_change_does_not_reconcile_users() {
    let bench = TestBench::with_both_sources().await;
    let run = kvasir_operator::controller::run(
        bench.new_run_after(0).operator,
        None,
        std::future::pending(),
    );
    tokio::pin!(run);
    let mut passes = Vec::new();
    for round in 0..3 {
        bench.change("kvclusters", NAME, |cluster| cluster["status"]["nodes"] = json!(round));
        tokio::time::timeout(std::time::Duration::from_secs(3), &mut run).await.unwrap_err();
        passes.push(bench.count_requests("get", "kvusers"));
    }
    assert_eq!(passes, [passes[0]; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "long simulation: tests/run slow"]
async fn user_that_leaves_is_revoked_without_waiting_for_a_poll() {
    let bench = TestBench::with_both_sources().await;
    let token = bench.token("shop");
    let operator = bench.new_run_after(0).operator;
    let run = kvasir_operator::controller::run(operator, None, std::future::pending());
    tokio::pin!(run);
    let moment = std::time::Duration::from_secs(3);
    tokio::time::timeout(moment, &mut run).await.unwrap_err();
    assert_eq!(bench.nodes_accepting(&token), 3);
    bench.change("kvusers", "shop", |user| user["spec"]["cluster"] = json!("rescued"));
    tokio::time::timeout(moment, &mut run).await.unwrap_err();
    let file = bench.object("secrets", "demo-generated-access").expect("the access file");
    assert!(!secret_text(&file, "access.yaml").expect("its text").contains(&hash(&token)));
    bench.converge_users(0).await;
    assert_eq!(bench.nodes_accepting(&token), 0);
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn user_that_arrives_keeps_its_secret_until_the_cluster_is_ready_for_it() {
    let bench = TestBench::with_both_sources().await;
    let (token, url) = (bench.token("shop"), bench.connection_value("shop", "KVASIR_URL"));
    // There is only one simulated cluster, so imitate what a user of another one has.
    bench.change("kvusers", "shop", |user| {
        (user["spec"]["cluster"], user["status"]["clusterID"]) = (json!("old"), json!("old-id"));
    });
    bench.change("secrets", "shop-kvasir", |secret| {
        secret["metadata"]["labels"]["kvasir.dev/cluster"] = json!("old");
        secret["data"]["KVASIR_URL"] = json!(ByteString("https://old".into()));
    });
    bench.converge_users(0).await;
    bench.create_resource("kvbuckets", "carts", json!({"cluster": NAME, "ttlSeconds": 60}));
    bench.change("kvusers", "shop", |user| user["spec"]["cluster"] = json!(NAME));
    let published = || bench.connection_value("shop", "KVASIR_URL");
    bench.new_run_after(0).operator.reconcile_user(NS, "shop", None).await.unwrap();
    assert_eq!((bench.nodes_accepting(&token), published()), (0, Some("https://old".into())));
    bench.converge_users(0).await;
    assert_eq!(bench.ready_reason("shop"), "WaitingForBucket");
    assert_eq!((bench.nodes_accepting(&token), published()), (3, Some("https://old".into())));
    bench.new_run(None).operator.reconcile_bucket(NS, "carts", None).await.unwrap();
    bench.converge_users(0).await;
    assert_eq!((bench.token("shop"), published()), (token, url));
    let status = &bench.object("kvusers", "shop").expect("a KVUser")["status"];
    assert_eq!(condition(status, "Ready").0, "True");
    assert_eq!(status["clusterID"], bench.status()["clusterID"]);
}
