//! Rebuilding replicas in place after a node's store was emptied with its ID kept, its volume was
//! rolled back, an SSTable was corrupted, or it fell two reclaim generations behind.
//!
//! The node rebuilds automatically under load. A replica counts toward no read until its rebuild is
//! complete. In the end the node serves and agrees with all others, no acknowledged write is lost,
//! and no deleted value is resurrected.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_core::id::NodeId;
use kvasir_core::ring::Document;
use kvasir_storage::MemoryDisk;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::check::replicas::KeyRecord;
use kvasir_tests::check::{Evidence, MinimumActivity, evaluate};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::load::{Clock, Plan, Recorder, drive_while, fill, read_final_state};
use kvasir_tests::sim::{Sim, run};
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, sleep_secs};

/// Small SSTables, and reclaim as early as possible.
const FAST_SETTINGS: &[&str] = &[
    "storage.memtable_bytes=64KiB",
    "storage.log_segment_bytes=64KiB",
    "storage.scrub_interval=2s",
    "repair.interval=5s",
    "repair.tree_bits=16",
    "reclaim.generation=2s",
    "reclaim.min_age=1s",
    "reclaim.pause=2s",
];
/// Maximum virtual time for any wait.
const TIMEOUT: Duration = Duration::from_secs(180);
const KEYS: u32 = 60;
/// The host whose data is damaged.
const VICTIM: usize = 2;

async fn admin_json(sim: &Sim, host: usize, path: &str) -> Value {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        // A node that has just started is not listening yet.
        match sim.admin(host, Method::GET, path, None).await {
            Some(response) => return serde_json::from_slice(&response.body).expect("JSON"),
            None => assert!(Instant::now() < deadline, "no response"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn document(sim: &Sim, host: usize) -> Document {
    let response = admin_json(sim, host, "/v1/cluster/document").await;
    serde_json::from_value(response["document"].clone()).expect("a document")
}

/// Returns the host's own entry in its status response.
async fn own_status(sim: &Sim, host: usize) -> Value {
    let status = admin_json(sim, host, "/v1/status").await;
    let rows = status["nodes"].as_array().cloned().unwrap_or_default();
    rows.into_iter().find(|row| row["id"] == status["answeredBy"]).expect("its own row")
}

/// Four hosts with three replicas, and clients that use every host except the victim.
struct Fixture {
    sim: Sim,
    plan: Plan,
    recorder: Recorder,
    running: Rc<Cell<bool>>,
    sessions: Vec<JoinHandle<()>>,
}

impl Fixture {
    async fn start(seed: u64, settings: &[&str]) -> Self {
        let sim = Sim::formed(seed, 4, 3, &[FAST_SETTINGS, settings].concat()).await;
        let plan = Plan {
            seed,
            clients: 4,
            operations: u32::MAX,
            keys: KEYS,
            read_percent: 40,
            delete_percent: 15,
            token_percent: 60,
            padding: 400,
        };
        let recorder = Recorder::new(Clock::start());
        let mut fixture =
            Self { sim, plan, recorder, running: Rc::new(Cell::new(true)), sessions: Vec::new() };
        let client = fixture.sim.client(Duration::from_secs(5));
        fill(&fixture.plan, 0, &fixture.load_target(), &client, &fixture.recorder).await;
        for client in 0..fixture.plan.clients {
            let (plan, target, session_recorder) =
                (fixture.plan.clone(), fixture.load_target(), fixture.recorder.clone());
            let (running, http) =
                (fixture.running.clone(), fixture.sim.client(Duration::from_secs(6)));
            fixture.sessions.push(tokio::task::spawn_local(async move {
                drive_while(&plan, client, &target, &http, &session_recorder, &|| running.get())
                    .await;
            }));
        }
        sleep(Duration::from_secs(15)).await;
        fixture
    }

    fn load_target(&self) -> LoadTarget {
        let servers = self.sim.servers();
        let servers = (0..4).filter(|host| *host != VICTIM).map(|host| servers[host].clone());
        LoadTarget {
            servers: servers.collect(),
            level: "quorum".to_string(),
            query: "timeout=4s&sloppy=false".to_string(),
            think_ms: 200,
        }
    }

    /// Waits until an operation whose ID starts with `id_prefix` has finished and the victim serves
    /// without damage. Asserts that a replica serves no reads while it is rebuilt. Returns the
    /// number of rebuilt replicas.
    async fn wait_until_rebuilt(&self, node: NodeId, id_prefix: &str) -> u64 {
        let deadline = Instant::now() + TIMEOUT;
        let (mut failed_reads, mut moving_seen) = (0, 0);
        loop {
            let document = document(&self.sim, 0).await;
            for entry in document.table.iter().filter(|entry| entry.moving().is_some()) {
                let (_, slot) = entry.moving().expect("it moves");
                assert_eq!((slot.owner, slot.reader()), (node, None), "{slot:?}");
                moving_seen += 1;
            }
            if moving_seen > failed_reads {
                failed_reads += u32::from(self.assert_read_all_fails(&document).await);
            }
            let has_prefix = |id: &&String| id.starts_with(id_prefix);
            let ended =
                document.operations.iter().find(|(id, r)| has_prefix(id) && !r.is_running());
            let row = own_status(&self.sim, VICTIM).await;
            let is_intact = row["notServing"].is_null() && row["load"]["damage"].is_null();
            if let Some((id, _)) = ended.filter(|_| is_intact && self.sim.is_serving(VICTIM)) {
                let end = admin_json(&self.sim, 1, &format!("/v1/operations/{id}")).await;
                assert_eq!(
                    (&end["state"], &end["movesDone"]),
                    (&json!("done"), &end["movesTotal"])
                );
                assert!(failed_reads > 0, "no read was tried during the rebuild");
                println!("{id}: {} replicas, {} B", end["movesDone"], end["movedBytes"]);
                return end["movesDone"].as_u64().expect("a number");
            }
            assert!(Instant::now() < deadline, "{row} {:?}", document.operations);
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Asserts that an `r=all` read fails for a key with a replica under rebuild. Returns false if
    /// there was no such key or the cluster document changed meanwhile.
    async fn assert_read_all_fails(&self, before: &Document) -> bool {
        let ring =
            kvasir_core::ring::Ring::new(kvasir_core::ring::SealedDocument::new(before.clone()));
        let moving = (0..10_000).map(|number| format!("probe-{number}")).find(|key| {
            let (_, partition) = ring.locate(b"check", key.as_bytes());
            before.entry(partition).is_some_and(|entry| entry.moving().is_some())
        });
        let Some(key) = moving else { return false };
        let path = format!("/v1/kv/check/{key}?r=all&sloppy=false&timeout=500ms");
        let http = self.sim.client(Duration::from_secs(5));
        let read = http.send("n0:8098", HttpRequest::new(Method::GET, path)).await;
        let after = document(&self.sim, 0).await;
        let (_, partition) = ring.locate(b"check", key.as_bytes());
        let moves = after.entry(partition).is_some_and(|entry| entry.moving().is_some());
        if moves && after.epoch == before.epoch {
            let status = read.expect("a response").status;
            assert!(![200, 300, 404].contains(&status), "{status}: it counted towards R");
        }
        moves && after.epoch == before.epoch
    }

    /// Stops the load, and checks the history and each local replica.
    async fn finish_and_check(self, name: &str) {
        // Let the rebuilt node serve its replicas under load for a while.
        sleep(Duration::from_secs(5)).await;
        self.running.set(false);
        for session in self.sessions {
            session.await.expect("a session ends");
        }
        let (sim, plan) = (&self.sim, &self.plan);
        let target = LoadTarget {
            servers: sim.servers(),
            level: "quorum".to_string(),
            query: "timeout=4s&sloppy=false".to_string(),
            think_ms: 200,
        };
        read_final_state(plan, &target, &sim.client(Duration::from_secs(5)), &self.recorder).await;
        sleep(Duration::from_secs(20)).await;
        let mut records = Vec::new();
        for number in 0..plan.keys {
            let key = format!("key-{number}");
            for host in 0..4 {
                let read = sim.replica(host, "check", &key).await.expect("every host serves");
                records.push(KeyRecord { key: key.clone(), read });
            }
        }
        let history = self.recorder.history();
        let min_activity =
            MinimumActivity { operations: 500, ok_percent: 80, settled_keys: plan.keys as usize };
        let evidence = Evidence {
            strict: true,
            min_acks: 2,
            final_records: &records,
            ..Evidence::new(&history, min_activity)
        };
        let report = evaluate(&evidence);
        println!("{name}: ok/fail/unknown {:?}", report.outcomes);
        report.assert_no_violations();
        for host in 0..4 {
            let ready = sim.admin(host, Method::GET, "/readyz", None).await.expect("a response");
            assert_eq!(ready.status, 200, "{}", ready.text());
        }
        let metrics = sim.admin(VICTIM, Method::GET, "/metrics", None).await.expect("a response");
        let metrics = metrics.text();
        assert!(metrics.contains("kvasir_node_unfit{reason=\"put_back\"} 0"));
        assert!(metrics.contains("kvasir_storage_lost_ranges 0"));
    }
}

async fn owned_replicas(sim: &Sim, node: NodeId) -> u64 {
    let document = document(sim, 0).await;
    document.table.iter().filter(|entry| entry.contains_node(node)).count() as u64
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn emptied_store_with_same_id_is_rebuilt() {
    run(async {
        let mut fixture = Fixture::start(1, &[]).await;
        let node = fixture.sim.node_id(VICTIM).await;
        fixture.sim.crash(VICTIM, Crash::DropAll).await;
        fixture.sim.empty_store(VICTIM);
        sleep(Duration::from_secs(5)).await;
        fixture.sim.start(VICTIM);
        let replicas = fixture.wait_until_rebuilt(node, "rebuild-").await;
        assert_eq!(replicas, owned_replicas(&fixture.sim, node).await, "all of its replicas");
        fixture.finish_and_check("emptied").await;
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn rolled_back_volume_is_rebuilt() {
    run(async {
        let mut fixture = Fixture::start(2, &[]).await;
        let node = fixture.sim.node_id(VICTIM).await;
        let before = fixture.sim.disk(VICTIM).image(Crash::KeepAll, 0);
        sleep(Duration::from_secs(20)).await;
        fixture.sim.crash(VICTIM, Crash::DropAll).await;
        fixture.sim.replace_disk(VICTIM, before);
        fixture.sim.start(VICTIM);
        let replicas = fixture.wait_until_rebuilt(node, "rebuild-").await;
        assert_eq!(replicas, owned_replicas(&fixture.sim, node).await);
        fixture.finish_and_check("rolled back").await;
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn member_two_generations_behind_is_rebuilt() {
    run(async {
        let mut fixture = Fixture::start(3, &[]).await;
        let node = fixture.sim.node_id(VICTIM).await;
        let file = Path::new("data/generation");
        let before = fixture.sim.disk(VICTIM).content(file).expect("a generation");
        sleep(Duration::from_secs(15)).await;
        fixture.sim.crash(VICTIM, Crash::DropAll).await;
        fixture.sim.disk(VICTIM).plant(file, &before);
        fixture.sim.start(VICTIM);
        let replicas = fixture.wait_until_rebuilt(node, "rebuild-").await;
        assert_eq!(replicas, owned_replicas(&fixture.sim, node).await);
        fixture.finish_and_check("left behind").await;
    });
}

async fn run_operation(sim: &Sim, body: Value) {
    let path = format!("/v1/operations/{}", body["id"].as_str().expect("an id"));
    let posted = sim.admin(0, Method::POST, "/v1/operations", Some(body)).await;
    let posted = posted.expect("a response");
    assert_eq!(posted.status, 200, "{}", posted.text());
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let now = admin_json(sim, 0, &path).await;
        if now["state"] != "running" {
            assert_eq!(now["state"], "done", "{now}");
            return;
        }
        assert!(Instant::now() < deadline, "{now}");
        sleep(Duration::from_millis(500)).await;
    }
}

/// A node's reclaim generation does not advance while it is not a member, so it rejoins far behind
/// and with all of its old data.
#[test]
#[ignore = "long simulation: tests/run slow"]
fn former_member_rejoins_many_generations_later() {
    run(async {
        let fixture = Fixture::start(7, &[]).await;
        let node = fixture.sim.node_id(VICTIM).await;
        run_operation(&fixture.sim, json!({ "id": "leave", "kind": "leave", "node": node })).await;
        sleep(Duration::from_secs(20)).await;
        run_operation(&fixture.sim, json!({ "id": "join", "kind": "join", "node": node })).await;
        let share = owned_replicas(&fixture.sim, node).await;
        assert!(share > 0, "it owns nothing");
        let deadline = Instant::now() + TIMEOUT;
        while !fixture.sim.is_serving(VICTIM) {
            assert!(Instant::now() < deadline, "{}", own_status(&fixture.sim, VICTIM).await);
            sleep(Duration::from_millis(500)).await;
        }
        println!("back with {share} replicas");
        fixture.finish_and_check("came back").await;
    });
}

/// Flips a bit in one block of every SSTable, and returns the number of tables.
fn damage(disk: &MemoryDisk) -> usize {
    let paths = disk.paths();
    let in_tables = paths.iter().filter(|path| path.starts_with("data/store/tables"));
    let tables = in_tables.filter(|path| path.extension().is_some_and(|end| end == "table"));
    tables.filter(|path| disk.flip_bit(path, 2_000, 3)).count()
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn corrupt_table_rebuilds_only_affected_replicas() {
    run(async {
        let mut fixture = Fixture::start(4, &[]).await;
        let node = fixture.sim.node_id(VICTIM).await;
        fixture.sim.crash(VICTIM, Crash::DropAll).await;
        let tables = damage(fixture.sim.disk(VICTIM));
        assert!(tables > 0, "there is no table to damage");
        fixture.sim.start(VICTIM);
        let deadline = Instant::now() + TIMEOUT;
        while own_status(&fixture.sim, VICTIM).await["load"]["damage"].is_null() {
            assert!(Instant::now() < deadline, "the damage of {tables} tables is not found");
            sleep(Duration::from_millis(100)).await;
        }
        let replicas = fixture.wait_until_rebuilt(node, "rebuild-").await;
        let all = owned_replicas(&fixture.sim, node).await;
        assert!((1..all).contains(&replicas), "{replicas} of {all} replicas");
        fixture.finish_and_check("damaged").await;
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn manual_rebuild_works_through_any_node_unless_intact() {
    run(async {
        let mut fixture = Fixture::start(5, &["repair.rebuild=false"]).await;
        let node = fixture.sim.node_id(VICTIM).await;
        let path = "/v1/operations";
        let body = json!({ "id": "by-hand", "kind": "rebuild", "node": node });
        let intact = fixture.sim.admin(0, Method::POST, path, Some(body.clone())).await;
        let intact = intact.expect("a response");
        assert_eq!(intact.status, 409, "{}", intact.text());
        assert!(intact.text().contains("\"nothing_to_rebuild\""), "{}", intact.text());
        fixture.sim.crash(VICTIM, Crash::DropAll).await;
        let unreachable = fixture.sim.admin(0, Method::POST, path, Some(body.clone())).await;
        let unreachable = unreachable.expect("a response");
        assert_eq!(unreachable.status, 503, "{}", unreachable.text());
        fixture.sim.empty_store(VICTIM);
        fixture.sim.start(VICTIM);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let row = own_status(&fixture.sim, VICTIM).await;
            if row["notServing"] == "needsRebuild" {
                break;
            }
            assert!(Instant::now() < deadline, "{row}");
            sleep(Duration::from_millis(200)).await;
        }
        // The node reports its lost replicas only after it has recovered its consensus votes.
        sleep(Duration::from_secs(10)).await;
        assert!(document(&fixture.sim, 0).await.operations.is_empty(), "it posted by itself");
        let dry = format!("{path}?dryRun=true");
        let plan = fixture.sim.admin(1, Method::POST, &dry, Some(body.clone())).await;
        let plan: Value = serde_json::from_str(&plan.expect("a response").text()).expect("JSON");
        let moves = plan["moves"].as_array().expect("moves").len() as u64;
        assert_eq!(moves, owned_replicas(&fixture.sim, node).await);
        for host in [0, 3, 0] {
            let posted = fixture.sim.admin(host, Method::POST, path, Some(body.clone())).await;
            let posted = posted.expect("a response");
            assert_eq!(posted.status, 200, "{}", posted.text());
        }
        assert_eq!(fixture.wait_until_rebuilt(node, "by-hand").await, moves);
        fixture.finish_and_check("by hand").await;
    });
}

/// Reads each old key through each host with `r=one`, and counts the reads that find it.
async fn count_visible(sim: &Sim, keys: usize) -> usize {
    let http = sim.client(Duration::from_secs(10));
    let mut found = 0;
    for key in 0..keys {
        for host in 0..4 {
            let path = format!("/v1/kv/old/k{key}?r=one");
            let read = http.send(&sim.servers()[host], HttpRequest::new(Method::GET, path)).await;
            found += usize::from(read.is_ok_and(|response| response.status == 200));
        }
    }
    found
}

/// Deletes keys, waits until they are erased everywhere, and rolls one volume back to before the
/// deletes. Returns the number of reads that find a deleted key.
async fn resurrected_reads(planted: Planted) -> usize {
    const OLD: usize = 20;
    let mut sim = Sim::new(6, 4, FAST_SETTINGS);
    sim.planted = planted;
    sim.form(3).await;
    sleep(Duration::from_secs(5)).await;
    let http = sim.client(Duration::from_secs(10));
    for key in 0..OLD {
        let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/old/k{key}?w=all"));
        put.body = "old".into();
        let response = http.send("n0:8098", put).await.expect("a response");
        assert_eq!(response.status, 204, "{}", response.text());
    }
    let before = sim.disk(VICTIM).image(Crash::KeepAll, 0);
    for key in 0..OLD {
        let delete = HttpRequest::new(Method::DELETE, format!("/v1/kv/old/k{key}?w=all"));
        assert_eq!(http.send("n0:8098", delete).await.expect("a response").status, 204);
    }
    let deadline = Instant::now() + 2 * TIMEOUT;
    loop {
        let mut left = 0;
        for key in 0..OLD {
            for host in 0..4 {
                let read = sim.replica(host, "old", &format!("k{key}")).await.expect("it serves");
                left += usize::from(read.found);
            }
        }
        if left == 0 {
            break;
        }
        assert!(Instant::now() < deadline, "{left} records are not erased");
        sleep(Duration::from_secs(2)).await;
    }
    sim.crash(VICTIM, Crash::DropAll).await;
    sim.replace_disk(VICTIM, before);
    sim.start(VICTIM);
    let deadline = Instant::now() + TIMEOUT;
    while !sim.is_serving(VICTIM) {
        assert!(Instant::now() < deadline, "it does not come back");
        sleep(Duration::from_millis(500)).await;
    }
    sleep(Duration::from_secs(30)).await;
    count_visible(&sim, OLD).await
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn floor_prevents_resurrection_from_rolled_back_volume() {
    assert_eq!(run(resurrected_reads(Planted::default())), 0);
    let found = run(resurrected_reads(Planted::bug(Bug::FloorUnseen)));
    println!("old replicas trusted as intact: {found} reads find erased keys");
    assert!(found > 0, "the floor makes no difference: this test cannot fail");
}

/// A step of a cluster's start.
#[derive(Clone, Copy, Debug)]
enum Startup {
    Start(&'static [usize]),
    Kill(usize),
    Freeze(usize),
    WaitMs(u64),
}

/// Stops all hosts, rolls host 0 back to a state that only the last host knows to be old, and runs
/// the steps.
async fn is_rollback_detected(planted: Planted, hosts: usize, steps: &[Startup]) -> bool {
    let mut database = Database::new(1, (hosts, hosts), &["repair.rebuild=false"], planted).await;
    for host in 1..hosts - 1 {
        database.crash(host, Crash::DropAll).await;
    }
    sleep_secs(2).await;
    let snapshot = database.disk(0).image(Crash::KeepAll, 0);
    sleep_secs(60).await;
    for host in [0, hosts - 1] {
        database.crash(host, Crash::DropAll).await;
    }
    database.replace_disk(0, snapshot);
    for step in steps {
        match *step {
            Startup::Start(hosts) => hosts.iter().for_each(|host| database.start(*host)),
            Startup::Kill(host) => database.crash(host, Crash::DropAll).await,
            Startup::Freeze(host) => database.pause(host, true),
            Startup::WaitMs(ms) => sleep(Duration::from_millis(ms)).await,
        }
    }
    sleep_secs(10).await;
    database.metric(0, r#"kvasir_node_unfit{reason="put_back"}"#).await == 1.0
}

#[test]
fn peer_that_starts_a_second_later_still_reveals_rollback() {
    use Startup::{Freeze, Kill, Start, WaitMs};
    let peer_is_frozen = [
        Start(&[1, 2, 3, 4]),
        WaitMs(5_000),
        Kill(4),
        Freeze(3),
        Start(&[0]),
        WaitMs(1_400),
        Start(&[4]),
    ];
    let cases: [(usize, &[Startup]); 4] = [
        (3, &[Start(&[0, 1]), WaitMs(1_000), Start(&[2])]),
        (3, &[Start(&[0]), WaitMs(10_000), Start(&[1]), WaitMs(1_000), Start(&[2])]),
        (5, &[Start(&[0, 1]), WaitMs(5_000), Start(&[2]), WaitMs(1_000), Start(&[4])]),
        (5, &peer_is_frozen),
    ];
    for (hosts, steps) in cases {
        assert!(run(is_rollback_detected(Planted::default(), hosts, steps)), "{steps:?}");
        let early = Planted::bug(Bug::ConfirmEarly);
        assert!(!run(is_rollback_detected(early, hosts, steps)), "{steps:?}");
    }
}
