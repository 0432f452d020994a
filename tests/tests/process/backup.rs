//! A backup of three real nodes, restored into five others: the same keys come out of both, whatever they hold, though a
//! node and both commands are killed on the way. A damaged file is named, and nothing of it is restored.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::check::{Outcome, regular};
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::run::{Aim, drive_while};
use kvasir_tests::load::{Clock, Plan, Recorder, settle};
use kvasir_tests::process::{Cluster, binary, run};
use serde_json::Value;

const KEYS: usize = 5_000;
const PARTS: &str = "application/vnd.kvasir.parts+json";

fn kvasir(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(arguments).args(["--server", &cluster.urls(0)]).stdin(Stdio::null());
    command
}

fn done(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = kvasir(cluster, arguments).output().expect("kvasir runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

/// What a command without a cluster says.
fn alone(arguments: &[&str]) -> Output {
    Command::new(binary()).args(arguments).output().expect("kvasir runs")
}

/// Starts a command and kills it when its time has come, unless it was done by then.
async fn killed(cluster: &Cluster, arguments: &[&str], is_time: impl Fn() -> bool) -> bool {
    let mut child = kvasir(cluster, arguments);
    let mut child = child.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("kvasir runs");
    while !is_time() && child.try_wait().expect("a child").is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let was_done = child.try_wait().expect("a child").is_some();
    child.kill().ok();
    child.wait().expect("a child");
    !was_done
}

async fn put(cluster: &Cluster, path: &str, content_type: &str, value: &'static str) {
    let mut put = Ask::new(Method::PUT, path);
    put.headers.push(("content-type", content_type.to_owned()));
    put.body = value.into();
    let answer = cluster.ask(1, put).await.expect("an answer");
    assert_eq!(answer.status, 204, "{path}: {}", answer.text());
}

/// Everything that a value can be, beside many plain ones.
async fn fill(cluster: &Cluster, folder: &Path) {
    let words = folder.join("words.tsv");
    let lines: String = (0..KEYS).map(|n| format!("k/{n}\tvalue of {n}\n")).collect();
    std::fs::write(&words, lines).expect("a file");
    let words = words.to_str().expect("a path");
    done(cluster, &["import", words, "--bucket", "many", "--durability", "periodic"]);
    done(cluster, &["bucket", "set", "redis-0", "--mode", "redis"]);
    done(cluster, &["bucket", "set", "short", "--ttl", "1h", "--mode", "lastWriteWins"]);
    put(cluster, "/v1/kv/odd/both", "text/plain", "milk").await;
    put(cluster, "/v1/kv/odd/both", "text/plain", "bread").await;
    put(cluster, "/v1/kv/%ff%00/k%fe", "image/png", "\u{1F36F}").await;
    put(cluster, "/v1/kv/odd/ends?expires_ms=4000000000000", "a/b", "late").await;
    put(cluster, "/v1/kv/short/for-ever?expires_ms=4000000000000", "a/b", "x").await;
    put(cluster, "/v1/kv/redis-0/hash", PARTS, r#"{"type":"hash","value":{"name":"Ada"}}"#).await;
    put(cluster, "/v1/kv/redis-0/set", PARTS, r#"{"type":"set","value":["green","red"]}"#).await;
    let gone = Ask::new(Method::DELETE, "/v1/kv/many/k/7");
    assert_eq!(cluster.ask(2, gone).await.expect("an answer").status, 204);
}

/// Every key of all buckets with its values, and the settings of buckets.
async fn held(cluster: &Cluster) -> (BTreeSet<String>, Value) {
    let (mut keys, mut cursor) = (BTreeSet::new(), String::new());
    loop {
        let path = format!("/v1/kv?values=true&limit=5000{cursor}");
        let answer = cluster.ask(0, Ask::new(Method::GET, path)).await.expect("an answer");
        let page: Value = serde_json::from_slice(&answer.body).expect("a page");
        for key in page["keys"].as_array().expect("keys") {
            let mut key = key.clone();
            let values = key["values"].as_array_mut().expect("values");
            for value in values.iter_mut() {
                // When and by whom it was written is no part of it.
                let fields = value.as_object_mut().expect("a value");
                fields.retain(|name, _| !matches!(&**name, "vtag" | "modified"));
            }
            values.sort_by_key(Value::to_string);
            assert!(keys.insert(key.to_string()), "twice: {key}");
        }
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    let settings = cluster.ask(0, Ask::new(Method::GET, "/v1/buckets")).await.expect("an answer");
    let settings: Value = serde_json::from_slice(&settings.body).expect("settings");
    (keys, settings["buckets"].clone())
}

/// The largest data file of the newest backup. A run that was killed leaves files that belong to none.
fn data(place: &Path) -> PathBuf {
    let manifests = std::fs::read_dir(place.join("backups")).expect("backups");
    let newest = manifests.map(|file| file.expect("a file").path()).max().expect("a backup");
    let manifest = std::fs::read_to_string(newest).expect("a manifest");
    let named = |file: &PathBuf| {
        manifest.contains(&*file.strip_prefix(place).expect("it lies there").to_string_lossy())
    };
    let files = data_files(place).into_iter().filter(named);
    files.max_by_key(|file| file.metadata().expect("a file").len()).expect("a file")
}

fn data_files(place: &Path) -> Vec<PathBuf> {
    let within = |folder: PathBuf| {
        std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    within(place.join("data")).flat_map(within).collect()
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn what_was_acknowledged_before_a_backup_is_in_it_while_clients_write_and_a_node_dies() {
    run(async {
        let folder = tempfile::tempdir().expect("a folder");
        let at = folder.path().to_str().expect("a path");
        let mut first = Cluster::formed(3, 3, &[]).await;
        let plan = Plan {
            seed: 28,
            clients: 8,
            operations: u32::MAX,
            keys: 300,
            read_percent: 20,
            delete_percent: 10,
            token_percent: 70,
            padding: 200,
        };
        let (level, query) = ("quorum".to_string(), "timeout=3s&sloppy=false".to_string());
        let aim = Aim { servers: first.servers(), level, query, think_ms: 10 };
        let (recorder, going) = (Recorder::new(Clock::start()), Rc::new(Cell::new(true)));
        let session = |client| {
            let (plan, aim, to, going) =
                (plan.clone(), aim.clone(), recorder.clone(), going.clone());
            let http = first.client();
            tokio::task::spawn_local(async move {
                drive_while(&plan, client, &aim, &http, &to, &|| going.get()).await;
            })
        };
        let sessions: Vec<_> = (0..plan.clients).map(session).collect();
        while recorder.ended() < 2_000 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let from_ms = recorder.now_ms();
        let mut create =
            kvasir(&first, &["backup", "create", at, "--parts", "64", "--parallel", "1"]);
        let mut create = create.stdout(Stdio::null()).spawn().expect("kvasir runs");
        tokio::time::sleep(Duration::from_millis(50)).await;
        first.kill(1);
        let status = loop {
            match create.try_wait().expect("a child") {
                Some(status) => break status,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        let to_ms = recorder.now_ms();
        assert!(status.success(), "{status}");
        going.set(false);
        for session in sessions {
            session.await.expect("a session ends");
        }
        drop(first);
        let second = Cluster::formed(5, 3, &[]).await;
        println!("{}", done(&second, &["backup", "restore", at]).trim());
        let found = recorder.beside();
        let aim = Aim { servers: second.servers()[..1].to_vec(), ..aim };
        settle(&plan, &aim, &second.client(), &found).await;
        let reads = found.history().operations;
        assert!(reads.iter().all(|read| read.outcome == Outcome::Ok && read.foreign.is_empty()));
        let there = reads.iter().filter(|read| !read.values.is_empty()).count();
        let wrong = regular::of_backup(&recorder.history(), reads, (from_ms, to_ms));
        assert!(wrong.is_empty() && there > 150, "{there} keys; {wrong:?}");
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn a_backup_of_three_nodes_comes_back_into_five() {
    run(async {
        let folder = tempfile::tempdir().expect("a folder");
        let place = folder.path().join("place");
        let at = place.to_str().expect("a path");
        let mut first = Cluster::formed(3, 3, &[]).await;
        fill(&first, folder.path()).await;
        let before = held(&first).await;
        assert_eq!(before.0.len(), KEYS - 1 + 6);
        let create = ["backup", "create", at, "--parts", "64", "--parallel", "2"];
        let stopped = killed(&first, &create, || data_files(&place).len() >= 4).await;
        assert!(stopped, "it was done as soon as its first files were there");
        assert!(!place.join("backups").exists(), "there is no backup before it is whole");
        first.kill(2);
        println!("{}", done(&first, &create).trim());
        let again: Value =
            serde_json::from_str(&done(&first, &[&create[..], &["-o", "json"]].concat()))
                .expect("a report");
        assert_eq!(again["reused_bytes"], again["stored_bytes"], "nothing has changed: {again}");
        drop(first);

        let file = data(&place);
        let whole = std::fs::read(&file).expect("a file");
        let mut damaged = whole.clone();
        damaged[whole.len() / 2] ^= 1;
        std::fs::write(&file, damaged).expect("a file");
        let name = file.file_name().and_then(|name| name.to_str()).expect("a name");
        let verified = alone(&["backup", "verify", at]);
        assert_eq!(verified.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&verified.stdout).contains(name), "{verified:?}");

        let second = Cluster::formed(5, 3, &[]).await;
        let restore = ["backup", "restore", at];
        let refused = kvasir(&second, &restore).output().expect("kvasir runs");
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(1) && errors.contains(name), "{errors}");
        assert!(held(&second).await.0.is_empty(), "nothing was restored");
        std::fs::write(&file, whole).expect("a file");
        assert!(alone(&["backup", "verify", at]).status.success());

        let soon = Instant::now() + Duration::from_millis(300);
        let stopped = killed(&second, &restore, || Instant::now() >= soon).await;
        println!(
            "{} (it was {}killed before)",
            done(&second, &restore).trim(),
            if stopped { "" } else { "not " }
        );
        let after = held(&second).await;
        let missing: Vec<_> = before.0.difference(&after.0).take(3).collect();
        let foreign: Vec<_> = after.0.difference(&before.0).take(3).collect();
        assert!(
            missing.is_empty() && foreign.is_empty(),
            "missing: {missing:?}, foreign: {foreign:?}"
        );
        assert_eq!(after.1, before.1, "settings of buckets");
        let mixed = kvasir(&second, &restore).output().expect("kvasir runs");
        assert!(
            String::from_utf8_lossy(&mixed.stderr).contains("the cluster already contains data"),
            "{mixed:?}"
        );
    });
}
