//! Backs up three real nodes and restores into five others. Both clusters must contain the same
//! data, for every kind of value, although a node and the backup and restore commands are killed on
//! the way. A damaged file is reported by name, and nothing is restored.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_tests::check::{Outcome, regular};
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::{LoadTarget, drive_while};
use kvasir_tests::load::{Clock, Plan, Recorder, read_final_state};
use kvasir_tests::process::{Cluster, binary, run};
use serde_json::Value;

const KEYS: usize = 5_000;
const PARTS_CONTENT_TYPE: &str = "application/vnd.kvasir.parts+json";

fn kvasir(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(arguments).args(["--server", &cluster.urls(0)]).stdin(Stdio::null());
    command
}

fn run_ok(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = kvasir(cluster, arguments).output().expect("kvasir runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

/// Runs a command that needs no cluster.
fn run_offline(arguments: &[&str]) -> Output {
    Command::new(binary()).args(arguments).output().expect("kvasir runs")
}

/// Runs a command until `should_kill` returns true. Returns whether it had to be killed.
async fn run_and_kill(
    cluster: &Cluster,
    arguments: &[&str],
    should_kill: impl Fn() -> bool,
) -> bool {
    let mut child = kvasir(cluster, arguments);
    let mut child = child.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("kvasir runs");
    while !should_kill() && child.try_wait().expect("a child").is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let was_done = child.try_wait().expect("a child").is_some();
    child.kill().ok();
    child.wait().expect("a child");
    !was_done
}

async fn put(cluster: &Cluster, path: &str, content_type: &str, value: &'static str) {
    let mut put = HttpRequest::new(Method::PUT, path);
    put.headers.push(("content-type", content_type.to_owned()));
    put.body = value.into();
    let response = cluster.request(1, put).await.expect("a response");
    assert_eq!(response.status, 204, "{path}: {}", response.text());
}

/// Writes many plain values and one of every special kind.
async fn fill(cluster: &Cluster, folder: &Path) {
    let import_file = folder.join("words.tsv");
    let lines: String = (0..KEYS).map(|n| format!("k/{n}\tvalue of {n}\n")).collect();
    std::fs::write(&import_file, lines).expect("a file");
    let import_file = import_file.to_str().expect("a path");
    run_ok(cluster, &["import", import_file, "--bucket", "many", "--durability", "periodic"]);
    run_ok(cluster, &["bucket", "set", "redis-0", "--mode", "redis"]);
    run_ok(cluster, &["bucket", "set", "short", "--ttl", "1h", "--mode", "lastWriteWins"]);
    put(cluster, "/v1/kv/odd/both", "text/plain", "milk").await;
    put(cluster, "/v1/kv/odd/both", "text/plain", "bread").await;
    put(cluster, "/v1/kv/%ff%00/k%fe", "image/png", "\u{1F36F}").await;
    put(cluster, "/v1/kv/odd/ends?expires_ms=4000000000000", "a/b", "late").await;
    put(cluster, "/v1/kv/short/for-ever?expires_ms=4000000000000", "a/b", "x").await;
    put(
        cluster,
        "/v1/kv/redis-0/hash",
        PARTS_CONTENT_TYPE,
        r#"{"type":"hash","value":{"name":"Ada"}}"#,
    )
    .await;
    put(
        cluster,
        "/v1/kv/redis-0/set",
        PARTS_CONTENT_TYPE,
        r#"{"type":"set","value":["green","red"]}"#,
    )
    .await;
    let delete = HttpRequest::new(Method::DELETE, "/v1/kv/many/k/7");
    assert_eq!(cluster.request(2, delete).await.expect("a response").status, 204);
}

/// Returns every key of every bucket with its values, and the bucket settings.
async fn dump(cluster: &Cluster) -> (BTreeSet<String>, Value) {
    let (mut keys, mut cursor) = (BTreeSet::new(), String::new());
    loop {
        let path = format!("/v1/kv?values=true&limit=5000{cursor}");
        let response =
            cluster.request(0, HttpRequest::new(Method::GET, path)).await.expect("a response");
        let page: Value = serde_json::from_slice(&response.body).expect("a page");
        for key in page["keys"].as_array().expect("keys") {
            let mut key = key.clone();
            let values = key["values"].as_array_mut().expect("values");
            for value in values.iter_mut() {
                // Ignore when and by which node the value was written.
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
    let settings =
        cluster.request(0, HttpRequest::new(Method::GET, "/v1/buckets")).await.expect("a response");
    let settings: Value = serde_json::from_slice(&settings.body).expect("settings");
    (keys, settings["buckets"].clone())
}

/// Returns the largest data file of the newest backup, ignoring orphaned files from a killed run.
fn largest_data_file(destination: &Path) -> PathBuf {
    let manifests = std::fs::read_dir(destination.join("backups")).expect("backups");
    let newest = manifests.map(|file| file.expect("a file").path()).max().expect("a backup");
    let manifest = std::fs::read_to_string(newest).expect("a manifest");
    let is_in_manifest = |file: &PathBuf| {
        manifest.contains(
            &*file
                .strip_prefix(destination)
                .expect("a path under the destination")
                .to_string_lossy(),
        )
    };
    let files = data_files(destination).into_iter().filter(is_in_manifest);
    files.max_by_key(|file| file.metadata().expect("a file").len()).expect("a file")
}

fn data_files(destination: &Path) -> Vec<PathBuf> {
    let entries_of = |folder: PathBuf| {
        std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    entries_of(destination.join("data")).flat_map(entries_of).collect()
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn backup_contains_acknowledged_writes_despite_load_and_node_crash() {
    run(async {
        let folder = tempfile::tempdir().expect("a folder");
        let destination_arg = folder.path().to_str().expect("a path");
        let mut source = Cluster::formed(3, 3, &[]).await;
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
        let target = LoadTarget { servers: source.servers(), level, query, think_ms: 10 };
        let (recorder, running) = (Recorder::new(Clock::start()), Rc::new(Cell::new(true)));
        let session = |client| {
            let (plan, target, session_recorder, running) =
                (plan.clone(), target.clone(), recorder.clone(), running.clone());
            let http = source.client();
            tokio::task::spawn_local(async move {
                drive_while(&plan, client, &target, &http, &session_recorder, &|| running.get())
                    .await;
            })
        };
        let sessions: Vec<_> = (0..plan.clients).map(session).collect();
        while recorder.ended() < 2_000 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let from_ms = recorder.now_ms();
        let mut create = kvasir(
            &source,
            &["backup", "create", destination_arg, "--parts", "64", "--parallel", "1"],
        );
        let mut create = create.stdout(Stdio::null()).spawn().expect("kvasir runs");
        tokio::time::sleep(Duration::from_millis(50)).await;
        source.kill(1);
        let status = loop {
            match create.try_wait().expect("a child") {
                Some(status) => break status,
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        let to_ms = recorder.now_ms();
        assert!(status.success(), "{status}");
        running.set(false);
        for session in sessions {
            session.await.expect("a session ends");
        }
        drop(source);
        let restored = Cluster::formed(5, 3, &[]).await;
        println!("{}", run_ok(&restored, &["backup", "restore", destination_arg]).trim());
        let read_recorder = recorder.fork();
        let target = LoadTarget { servers: restored.servers()[..1].to_vec(), ..target };
        read_final_state(&plan, &target, &restored.client(), &read_recorder).await;
        let reads = read_recorder.history().operations;
        assert!(reads.iter().all(|read| read.outcome == Outcome::Ok && read.foreign.is_empty()));
        let restored_keys = reads.iter().filter(|read| !read.values.is_empty()).count();
        let violations = regular::backup_violations(&recorder.history(), reads, (from_ms, to_ms));
        assert!(
            violations.is_empty() && restored_keys > 150,
            "{restored_keys} keys; {violations:?}"
        );
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn backup_of_three_nodes_restores_into_five() {
    run(async {
        let folder = tempfile::tempdir().expect("a folder");
        let destination = folder.path().join("place");
        let destination_arg = destination.to_str().expect("a path");
        let mut source = Cluster::formed(3, 3, &[]).await;
        fill(&source, folder.path()).await;
        let before = dump(&source).await;
        assert_eq!(before.0.len(), KEYS - 1 + 6);
        let create = ["backup", "create", destination_arg, "--parts", "64", "--parallel", "2"];
        let stopped = run_and_kill(&source, &create, || data_files(&destination).len() >= 4).await;
        assert!(stopped, "it was done as soon as its first files were there");
        assert!(!destination.join("backups").exists(), "there is no backup before it is complete");
        source.kill(2);
        println!("{}", run_ok(&source, &create).trim());
        let second_report: Value =
            serde_json::from_str(&run_ok(&source, &[&create[..], &["-o", "json"]].concat()))
                .expect("a report");
        assert_eq!(
            second_report["reused_bytes"], second_report["stored_bytes"],
            "nothing has changed: {second_report}"
        );
        drop(source);

        let file = largest_data_file(&destination);
        let intact = std::fs::read(&file).expect("a file");
        let mut damaged = intact.clone();
        damaged[intact.len() / 2] ^= 1;
        std::fs::write(&file, damaged).expect("a file");
        let name = file.file_name().and_then(|name| name.to_str()).expect("a name");
        let verified = run_offline(&["backup", "verify", destination_arg]);
        assert_eq!(verified.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&verified.stdout).contains(name), "{verified:?}");

        let restored = Cluster::formed(5, 3, &[]).await;
        let restore = ["backup", "restore", destination_arg];
        let refused = kvasir(&restored, &restore).output().expect("kvasir runs");
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(1) && errors.contains(name), "{errors}");
        assert!(dump(&restored).await.0.is_empty(), "nothing was restored");
        std::fs::write(&file, intact).expect("a file");
        assert!(run_offline(&["backup", "verify", destination_arg]).status.success());

        let kill_at = Instant::now() + Duration::from_millis(300);
        let stopped = run_and_kill(&restored, &restore, || Instant::now() >= kill_at).await;
        println!(
            "{} (it was {}killed before)",
            run_ok(&restored, &restore).trim(),
            if stopped { "" } else { "not " }
        );
        let after = dump(&restored).await;
        let missing: Vec<_> = before.0.difference(&after.0).take(3).collect();
        let foreign: Vec<_> = after.0.difference(&before.0).take(3).collect();
        assert!(
            missing.is_empty() && foreign.is_empty(),
            "missing: {missing:?}, foreign: {foreign:?}"
        );
        assert_eq!(after.1, before.1, "settings of buckets");
        let mixed = kvasir(&restored, &restore).output().expect("kvasir runs");
        assert!(
            String::from_utf8_lossy(&mixed.stderr).contains("the cluster already contains data"),
            "{mixed:?}"
        );
    });
}
