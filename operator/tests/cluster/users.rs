//! `KVUser`, and the access file that the operator generates.

use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::jiff::SignedDuration;
use kvasir_operator::access::hash;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::api::key;
use crate::backups::condition;
use crate::moving::{held, rest};
use crate::operator::{Bench, Life, NAME, NS};
use crate::world::secret_text;

/// A token of the hand-written file.
const OPS: &str = "kv1.ops.secret";

pub fn locked(spec: &mut Value) {
    (spec["access"], spec["tls"]) = (json!({}), json!({"clients": "Require"}));
    spec["clientService"] = json!({"redis": true});
}

pub fn may_write(bucket: &str) -> Value {
    json!([{"bucket": bucket, "may": ["read", "write"]}])
}

impl Bench {
    /// A cluster whose hand-written file has the user `ops`, beside the KVUser `shop`.
    pub async fn with_both_sources() -> Self {
        let bench = Self::new();
        bench.write_file(
            &json!({"users": {"ops": {"tokens": [hash(OPS)], "grants": may_write("*")}}})
                .to_string(),
        );
        bench.create(|spec| {
            locked(spec);
            spec["access"]["secretName"] = json!("users");
        });
        bench.add_user("shop");
        bench.converge(0).await;
        bench
    }

    pub fn put_secret(&self, name: &str, file: &str, text: &str) {
        self.world.api.with_store(|store| {
            let key = key("secrets", NS, name);
            store.remove(&key);
            store.create(key, json!({"data": {file: ByteString(text.into())}})).expect("removed");
        });
    }

    pub fn write_file(&self, text: &str) {
        self.put_secret("users", "access.yaml", text);
    }

    pub fn add_user(&self, name: &str) {
        self.ask("kvusers", name, json!({"cluster": NAME, "grants": may_write("carts")}));
    }

    /// A new operator process, so many hours later, that draws distinct tokens.
    pub fn later(&self, hours: i64) -> Life {
        let mut life = self.life(None);
        let (now, api) =
            ((life.operator.clock)() + SignedDuration::from_hours(hours), self.world.api.clone());
        life.operator.clock = Arc::new(move || now);
        life.operator.hands.draw =
            Arc::new(move || Ok(format!("drawn{}", api.state().store.revision())));
        life
    }

    /// Passes over the cluster and its users until nothing changes.
    pub async fn converge(&self, hours: i64) {
        let mut life = self.later(hours);
        for _ in 0..30 {
            let before = self.now();
            for user in self.names("kvusers") {
                life.operator.keep_user(NS, &user, None).await.expect("a pass");
            }
            self.rest(&mut life).await;
            if self.now() == before {
                return;
            }
        }
        panic!("the users do not come to rest");
    }

    pub fn connection(&self, user: &str, key: &str) -> Option<String> {
        secret_text(&self.object("secrets", &format!("{user}-kvasir"))?, key)
    }

    pub fn token(&self, user: &str) -> String {
        self.connection(user, "KVASIR_TOKEN").expect("a connection Secret")
    }

    pub fn accepting(&self, token: &str) -> usize {
        self.world.nodes().accepting(token, "carts")
    }

    pub fn reason(&self, user: &str) -> String {
        condition(&self.object("kvusers", user).expect("a KVUser")["status"], "Ready").1
    }

    pub fn set_token(&self, token: Value) {
        self.change("kvusers", "shop", |user| user["spec"]["token"] = token);
    }
}

#[tokio::test]
async fn users_come_change_and_go_without_a_restart_on_six_nodes_with_one_down() {
    let bench = Bench::new();
    bench.world.add_worker("w5");
    bench.create(|spec| {
        locked(spec);
        spec["nodes"] = json!(6);
    });
    rest(&bench).await;
    assert_eq!(bench.status()["access"]["mode"], "Locked");
    bench.world.kill_worker("w0");
    let pods = bench.pod_uids();
    // Names that YAML could take for something else.
    for user in ["shop", "null", "1e3", "no"] {
        bench.add_user(user);
    }
    bench.converge(0).await;
    for user in bench.names("kvusers") {
        assert_eq!(
            (bench.reason(&user).as_str(), bench.accepting(&bench.token(&user))),
            ("Applied", 5)
        );
    }
    let token = bench.token("shop");
    assert_eq!(bench.connection("shop", "KVASIR_URL").unwrap(), "https://demo.default.svc:8098");
    assert_eq!(
        bench.connection("shop", "REDIS_URL").unwrap(),
        format!("rediss://shop:{token}@demo.default.svc:6379")
    );
    assert_eq!(
        bench.connection("shop", "ca.crt"),
        secret_text(&bench.object("secrets", "demo-tls").unwrap(), "ca.crt")
    );

    let odd = " 장바구니: #1\n- 'a\"";
    bench.change("kvusers", "shop", |user| user["spec"]["grants"] = may_write(odd));
    bench.converge(0).await;
    assert_eq!(bench.accepting(&token), 0);
    assert_eq!(bench.world.nodes().accepting(&token, odd), 5);
    bench.delete("kvusers", "shop");
    bench.converge(0).await;
    assert_eq!(bench.world.nodes().accepting(&token, odd), 0);
    assert!(bench.names("secrets").iter().all(|name| !name.starts_with("shop")));
    assert_eq!((bench.pod_uids(), bench.violations()), (pods, vec![]));
}

#[tokio::test]
async fn every_node_accepts_the_published_token_in_any_order_of_events() {
    let start = Bench::formed(locked).await;
    start.add_user("shop");
    for seed in 0..4 {
        let (bench, mut random) = (start.fork(), StdRng::seed_from_u64(seed));
        let mut published = std::collections::BTreeSet::new();
        for step in 0..400 {
            match random.random_range(0..40) {
                0..2 => bench.set_token(json!({"revision": step, "overlapSeconds": 1})),
                2 => bench
                    .world
                    .api
                    .with_store(|store| store.remove(&key("secrets", NS, "shop-kvasir-tokens"))),
                3..10 => _ = bench.pass(&mut bench.later(step)).await,
                10..24 => {
                    _ = bench.later(step).operator.keep_user(NS, "shop", None).await.unwrap();
                }
                _ => {
                    bench.world.holds().blind =
                        bench.names("pods").into_iter().filter(|_| random.random()).collect();
                    bench.world.turn();
                }
            }
            if let Some(token) = bench.connection("shop", "KVASIR_TOKEN") {
                assert_eq!(bench.accepting(&token), 3, "seed {seed}, step {step}");
                published.insert(token);
            }
        }
        assert!(published.len() > 2, "seed {seed} hardly rotated");
    }
}

#[tokio::test]
async fn a_replaced_token_works_until_its_overlap_ends() {
    let bench = Bench::with_both_sources().await;
    let mut tokens = Vec::new();
    for revision in 1..=2 {
        tokens.push(bench.token("shop"));
        bench.set_token(json!({"revision": revision}));
        bench.converge(revision).await;
    }
    tokens.push(bench.token("shop"));
    let accepted = || tokens.iter().map(|token| bench.accepting(token)).collect::<Vec<_>>();
    for (hours, expected) in [(24, [3, 3, 3]), (25, [0, 3, 3])] {
        bench.converge(hours).await;
        assert_eq!(accepted(), expected);
    }
    bench.set_token(json!({"revision": 2, "overlapSeconds": 0}));
    bench.delete("secrets", "shop-kvasir");
    bench.converge(25).await;
    assert_eq!((accepted(), &bench.token("shop")), (vec![0, 0, 3], &tokens[2]));
    for revision in 3..12 {
        bench.set_token(json!({"revision": revision}));
        bench.converge(25).await;
    }
    assert_eq!((bench.reason("shop").as_str(), bench.accepting(&tokens[2])), ("TooManyTokens", 3));
}

#[tokio::test]
async fn a_broken_access_file_is_reported_and_never_reaches_a_node() {
    let start = Bench::with_both_sources().await;
    let shop = start.token("shop");
    for (file, text, why) in [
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
        let mut life = bench.life(None);
        bench.rest(&mut life).await;
        assert_eq!(bench.condition("Degraded"), held("True", "AccessInvalid"));
        assert!(
            bench.message("Ready").contains(why) && !bench.status().to_string().contains("hush"),
            "{}",
            bench.status()
        );
        assert_eq!((bench.accepting(OPS), bench.accepting(&shop), bench.pod_uids()), (3, 0, pods));
        let alerts =
            |life: &Life| life.operator.metrics.page().unwrap().contains("access_invalid{");
        assert!(alerts(&life));
        bench.write_file("\u{feff}users: {}\r\n");
        bench.rest(&mut life).await;
        assert_eq!(
            (bench.accepting(OPS), bench.condition("Ready").0.as_str(), alerts(&life)),
            (0, "True", false)
        );
    }
}

#[tokio::test]
async fn a_cluster_is_open_until_its_last_node_has_a_valid_access_file() {
    let bench = Bench::formed(|_| {}).await;
    bench.add_user("shop");
    bench.converge(0).await;
    assert_eq!(bench.reason("shop"), "ClusterOpen");
    let pods = bench.pod_uids();
    bench.edit(|spec| spec["access"] = json!({"secretName": "users"}));
    bench.converge(0).await;
    assert_eq!((&bench.status()["access"]["mode"], bench.pod_uids()), (&json!("Open"), pods));
    bench.write_file(&json!({"users": {"anonymous": {"grants": may_write("*")}}}).to_string());
    bench.converge(0).await;
    assert_eq!(bench.status()["access"]["mode"], "Anonymous");
    assert_eq!(
        (bench.reason("shop").as_str(), bench.connection("shop", "KVASIR_URL")),
        ("TlsRequired", None)
    );
}

#[tokio::test]
async fn a_user_takes_over_nothing_and_stays_in_its_namespace() {
    let bench = Bench::with_both_sources().await;
    bench.put_secret("web-kvasir", "password", "theirs");
    let theirs = bench.object("secrets", "web-kvasir");
    for user in ["ops", "web"] {
        bench.add_user(user);
    }
    let token = "kv1.guest.secret";
    for (namespace, cluster) in [("elsewhere", NAME), (NS, "other")] {
        let user = json!({"spec": {"cluster": cluster, "grants": may_write("*")}, "status": {"tokenHashes": [hash(token)]}});
        bench
            .world
            .api
            .with_store(|store| store.create(key("kvusers", namespace, "guest"), user))
            .unwrap();
    }
    bench.converge(0).await;
    assert_eq!(
        ["ops", "web", "guest"].map(|user| bench.reason(user)),
        ["NameTaken", "NameTaken", "ClusterMissing"]
    );
    assert_eq!((bench.accepting(OPS), bench.accepting(token)), (3, 0));
    assert_eq!(
        (bench.object("secrets", "web-kvasir"), bench.object("secrets", "ops-kvasir")),
        (theirs, None)
    );
}

#[tokio::test]
async fn access_is_revoked_even_while_the_cluster_is_paused() {
    let bench = Bench::with_both_sources().await;
    bench.edit(|spec| (spec["paused"], spec["nodes"]) = (json!(true), json!(4)));
    bench.write_file("users: {}");
    rest(&bench).await;
    assert_eq!(bench.accepting(OPS), 0);
    let writes = bench.violations();
    assert!(writes.len() == 1 && writes[0].contains("demo-generated-access"), "{writes:?}");
}

#[tokio::test]
async fn the_operator_reads_with_its_token_where_anonymous_may_not_and_reports_a_401() {
    let bench = Bench::with_both_sources().await;
    bench.write_file("users: {anonymous: {cluster: none}}");
    bench.edit(|spec| spec["nodes"] = json!(4));
    rest(&bench).await;
    assert_eq!((bench.condition("Ready").0.as_str(), bench.violations()), ("True", vec![]));
    // The operator trims the token and these nodes do not, so they disagree.
    bench.change("secrets", "demo-admin", |secret| {
        secret["data"]["token"] = json!(ByteString("other\n".into()))
    });
    rest(&bench).await;
    assert_eq!(bench.condition("Available"), held("Unknown", "Unauthorized"));
    assert!(bench.message("Degraded").contains("token_refused"), "{}", bench.status());
}

#[tokio::test]
async fn users_that_may_not_be_listed_are_not_revoked() {
    let bench = Bench::with_both_sources().await;
    let failure = crate::api::failure::Failure::new(403, "Forbidden", "no such Role");
    bench.world.api.state().faults.push(crate::api::Fault {
        verb: "list",
        plural: "kvusers",
        times: 99,
        failure,
    });
    bench.write_file("users: {}");
    rest(&bench).await;
    assert_eq!((bench.accepting(&bench.token("shop")), bench.accepting(OPS)), (3, 0));
    assert!(bench.message("Degraded").contains("no such Role"), "{}", bench.status());
}

#[tokio::test]
async fn an_application_starts_only_when_its_buckets_have_their_settings() {
    let bench = Bench::formed(locked).await;
    for bucket in ["carts", "unrelated"] {
        bench.ask("kvbuckets", bucket, json!({"cluster": NAME, "ttlSeconds": 60}));
    }
    bench.add_user("shop");
    bench.converge(0).await;
    assert_eq!(
        (bench.reason("shop").as_str(), bench.connection("shop", "KVASIR_URL")),
        ("WaitingForBucket", None)
    );
    bench.life(None).operator.keep_bucket(NS, "carts", None).await.unwrap();
    bench.converge(0).await;
    assert_eq!(bench.accepting(&bench.token("shop")), 3);
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_clusters_status_wakes_no_user() {
    let bench = Bench::with_both_sources().await;
    let run =
        kvasir_operator::controller::run(bench.later(0).operator, None, std::future::pending());
    tokio::pin!(run);
    let mut passes = Vec::new();
    for round in 0..3 {
        bench.change("kvclusters", NAME, |cluster| cluster["status"]["nodes"] = json!(round));
        tokio::time::timeout(std::time::Duration::from_secs(3), &mut run).await.unwrap_err();
        passes.push(bench.count("get", "kvusers"));
    }
    assert_eq!(passes, [passes[0]; 3]);
}
