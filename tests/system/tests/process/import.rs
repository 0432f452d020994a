//! Imports Debian's `wamerican` word list with `kvasir import` while nodes or the import itself are
//! killed. No write may fail, every word must read back, and the killed node must hold every write
//! that it acknowledged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::process::{Cluster, binary, encode_path_segment, run};
use serde_json::Value;

const WORDS: &str = "/usr/share/dict/words";
const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

/// Serializes the tests, because running three clusters at once would only use more resources.
static SERIAL_LOCK: Mutex<()> = Mutex::new(());

/// Returns every `stride`-th word of the list. A word's value is its position in the result,
/// counting from 1.
fn words(stride: usize) -> Vec<String> {
    let text = std::fs::read_to_string(WORDS).unwrap_or_else(|error| {
        panic!("{WORDS}: {error}. try: apt-get install wamerican (tests/run does it)")
    });
    let words: Vec<String> = text.lines().map(str::to_owned).collect();
    assert!(words.len() > 100_000, "{WORDS} has {} words", words.len());
    words.into_iter().step_by(stride).collect()
}

/// Writes an import file with one `key<TAB>value` per line.
fn write_tsv(dir: &Path, words: &[String]) -> PathBuf {
    let path = dir.join("words.tsv");
    let lines = words.iter().enumerate().map(|(i, word)| format!("{word}\t{}\n", i + 1));
    std::fs::write(&path, lines.collect::<String>()).expect("a file");
    path
}

/// A running import, killed on drop.
struct Import(Child);

impl Import {
    fn start(cluster: &Cluster, first: usize, file: &Path, out: &Path) -> Self {
        let create = |name: &str| std::fs::File::create(out.join(name)).expect("a file");
        let mut command = Command::new(binary());
        command.arg("import").arg(file).args(["--bucket", "words", "-w", "quorum", "-o", "json"]);
        command.args(["--server", &cluster.urls(first)]).stdin(Stdio::null());
        command.arg("--acks").arg(out.join("acks"));
        command.stdout(create("import.out")).stderr(create("import.err"));
        Self(command.spawn().expect("kvasir import starts"))
    }

    fn try_exit_code(&mut self) -> Option<Option<i32>> {
        self.0.try_wait().expect("a child").map(|status| status.code())
    }

    fn kill(&mut self) {
        self.0.kill().expect("killed");
        self.0.wait().expect("a child");
    }

    /// Waits for the import to finish, asserts that it stored everything, and returns its report.
    async fn finish(&mut self, out: &Path) -> Value {
        let deadline = Instant::now() + IMPORT_TIMEOUT;
        let read = |name: &str| std::fs::read_to_string(out.join(name)).unwrap_or_default();
        let code = loop {
            if let Some(code) = self.try_exit_code() {
                break code;
            }
            assert!(Instant::now() < deadline, "the import does not end: {}", read("import.err"));
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        assert_eq!(code, Some(0), "{}{}", read("import.out"), read("import.err"));
        let report: Value = serde_json::from_str(&read("import.out")).expect("a JSON report");
        assert_eq!((&report["failed"], &report["complete"]), (&0.into(), &true.into()), "{report}");
        report
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until a node's commit log has written `bytes` bytes, so that a kill lands mid-import on
/// any machine.
async fn wait_for_progress(cluster: &Cluster, node: usize, import: &mut Import, bytes: f64) {
    loop {
        let done = cluster.metric(node, "kvasir_storage_log_written_bytes_total").await;
        assert!(import.try_exit_code().is_none(), "the import ended before the kill");
        if done > bytes {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Reads every `stride`-th word at quorum through one node. Returns the number read.
async fn read_back(
    cluster: &Rc<Cluster>,
    node: usize,
    words: &Rc<Vec<String>>,
    stride: usize,
) -> usize {
    const TASKS: usize = 32;
    let mut tasks = Vec::new();
    for task in 0..TASKS {
        let (cluster, words) = (cluster.clone(), words.clone());
        tasks.push(tokio::task::spawn_local(async move {
            let mut count = 0;
            for index in (0..words.len()).skip(task).step_by(TASKS * stride) {
                let path = format!(
                    "/v1/kv/words/{}?r=quorum",
                    encode_path_segment(words[index].as_bytes())
                );
                let response = cluster.request(node, HttpRequest::new(Method::GET, path)).await;
                let response = response.expect("a response");
                let found = (response.status, response.text());
                let word = &words[index];
                assert_eq!(found, (200, (index + 1).to_string()), "node {node}, word {word}");
                count += 1;
            }
            count
        }));
    }
    let mut count = 0;
    for task in tasks {
        count += task.await.expect("a task ends");
    }
    count
}

/// Reads all words through one live node, but only a tenth through the other nodes, since all
/// quorum reads reach the same replicas.
async fn check_all_words(cluster: &Rc<Cluster>, live_nodes: &[usize], words: &Rc<Vec<String>>) {
    let start = Instant::now();
    let mut counts = BTreeMap::new();
    for (index, node) in live_nodes.iter().enumerate() {
        let stride = if index == 0 { 1 } else { 10 };
        counts.insert(*node, read_back(cluster, *node, words, stride).await);
    }
    println!("words read back right at r=quorum by node: {counts:?} in {:?}", start.elapsed());
}

/// Returns the words that a node acknowledged, with their line numbers, from the `--acks` file.
fn acknowledged_by(dir: &Path, node_id: &str) -> BTreeMap<String, u64> {
    let text = std::fs::read_to_string(dir.join("acks")).expect("the file of acknowledgements");
    let lines = text.lines().map(serde_json::from_str::<Value>);
    // The last line of a killed run may be truncated.
    lines
        .flatten()
        .filter(|line| line["acks"].as_str().is_some_and(|acks| acks.contains(node_id)))
        .map(|line| {
            let word = line["key"].as_str().expect("a word").to_string();
            (word, line["line"].as_u64().expect("a number"))
        })
        .collect()
}

/// Restarts `node` alone, and checks that it holds every word that it acknowledged.
async fn check_local_replica(mut cluster: Cluster, node: usize, words: BTreeMap<String, u64>) {
    const TASKS: usize = 32;
    for other in (0..3).filter(|other| *other != node) {
        cluster.kill(other);
    }
    cluster.restart_until_live(node).await;
    let (cluster, words) = (Rc::new(cluster), Rc::new(Vec::from_iter(words)));
    let mut tasks = Vec::new();
    for task in 0..TASKS {
        let (cluster, words) = (cluster.clone(), words.clone());
        tasks.push(tokio::task::spawn_local(async move {
            for (word, line) in words.iter().skip(task).step_by(TASKS) {
                let stored = cluster.replica(node, "words", word.as_bytes()).await;
                let values = stored["siblings"].as_array().expect("siblings");
                let value = values.first().and_then(|s| s["valueBase64"].as_str());
                let value = value.and_then(|text| STANDARD.decode(text).ok());
                let line = line.to_string();
                assert_eq!(value.as_deref(), Some(line.as_bytes()), "{word}: {stored}");
            }
        }));
    }
    for task in tasks {
        task.await.expect("a task ends");
    }
    assert!(words.len() >= 1_000, "only {} acknowledgements name the node", words.len());
    println!("on its own, node {node} holds all {} words that it acknowledged", words.len());
}

/// Kills a node without mutable access to the cluster, which other tasks still share.
fn kill_by_pid(cluster: &Cluster, node: usize) {
    let pid = cluster.pid(node);
    let killed = Command::new("kill").arg("-KILL").arg(pid.to_string()).status();
    assert!(killed.expect("kill runs").success());
}

/// Kills a node during an import through node 0. No write may fail, the others must hold every
/// word, and the killed node must hold those that it acknowledged.
async fn kill_node_during_import(victim: usize, stride: usize) {
    let words = Rc::new(words(stride));
    let cluster = Rc::new(Cluster::formed(3, 3, &[]).await);
    let dir = tempfile::tempdir().expect("a directory");
    let file = write_tsv(dir.path(), &words);
    let id = cluster.id(victim).await;
    let mut import = Import::start(&cluster, 0, &file, dir.path());
    wait_for_progress(&cluster, 0, &mut import, 3e6 / stride as f64).await;
    kill_by_pid(&cluster, victim);
    assert!(import.try_exit_code().is_none(), "the import ended before the kill");
    let report = import.finish(dir.path()).await;
    assert_eq!(report["stored"], words.len());
    assert!(report["retries"].as_u64() > Some(0), "nothing was in flight: {report}");
    println!("node {victim} killed in the middle: {report}");
    let live_nodes: Vec<usize> = (0..3).filter(|node| *node != victim).collect();
    check_all_words(&cluster, &live_nodes, &words).await;
    let mut cluster = Rc::into_inner(cluster).expect("no task is left");
    cluster.kill(victim);
    check_local_replica(cluster, victim, acknowledged_by(dir.path(), &id)).await;
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn import_survives_a_replica_crash() {
    let _guard = SERIAL_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    run(kill_node_during_import(2, 3));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn import_survives_a_coordinator_crash() {
    let _guard = SERIAL_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    run(kill_node_during_import(0, 6));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn import_resumes_after_being_killed() {
    let _guard = SERIAL_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    run(async {
        let words = Rc::new(words(6));
        let cluster = Rc::new(Cluster::formed(3, 3, &[]).await);
        let dir = tempfile::tempdir().expect("a directory");
        let file = write_tsv(dir.path(), &words);
        let mut import = Import::start(&cluster, 0, &file, dir.path());
        wait_for_progress(&cluster, 0, &mut import, 5e5).await;
        // The import saves its position every second. Wait for the first save before the kill.
        let state = dir.path().join("words.tsv.kvasir-import");
        while !state.is_file() {
            assert!(import.try_exit_code().is_none(), "the import ended before the kill");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        import.kill();
        let mut import = Import::start(&cluster, 0, &file, dir.path());
        let report = import.finish(dir.path()).await;
        let resumed = report["resumed"].as_u64().expect("a count");
        let stored = report["stored"].as_u64().expect("a count");
        assert!(resumed > 0, "the import restarted from scratch: {report}");
        assert_eq!(resumed + stored, words.len() as u64, "{report}");
        println!("the import killed and resumed: {report}");
        check_all_words(&cluster, &[0, 1, 2], &words).await;
    });
}
