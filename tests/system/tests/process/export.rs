//! Sends many keys through `kvasir import`, `ls`, `export` and `import` again on real nodes, while
//! a node and the export itself are killed. The result must be complete, free of duplicates and
//! byte for byte the same, using bounded memory.
//!
//! The default is 50,000 keys. Set `KVASIR_EXPORT_KEYS=1000000` for more.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::process::{Cluster, binary, encode_path_segment, run};
use serde_json::{Value, json};

/// The limit on a command's resident memory, regardless of the bucket's size.
const COMMAND_MEMORY_MAX: u64 = 96 << 20;
/// The limit on the resident memory of a node with small memtables and caches.
const NODE_MEMORY_MAX: u64 = 200 << 20;
const SMALL_BUFFERS: [&str; 3] =
    ["storage.memtable_bytes=4MiB", "storage.cache_bytes=8MiB", "storage.flush_age=2s"];

fn key_count() -> usize {
    std::env::var("KVASIR_EXPORT_KEYS").ok().and_then(|n| n.parse().ok()).unwrap_or(50_000)
}

fn command_timeout() -> Duration {
    Duration::from_secs(1_200 + key_count() as u64 / 100)
}

/// Returns the key with this number. Every hundredth is not valid UTF-8.
fn key(number: usize) -> Vec<u8> {
    match number % 100 {
        7 => [&[0xff, 0, b'\n'][..], &number.to_be_bytes()].concat(),
        _ => format!("k/{number}").into_bytes(),
    }
}

/// Returns the line that an export writes for a key.
fn expected_line(number: usize) -> Value {
    let mut record = match String::from_utf8(key(number)) {
        Ok(text) => json!({ "key": text }),
        Err(_) => json!({ "key_b64": STANDARD.encode(key(number)) }),
    };
    match number % 50 {
        3 => record["value_b64"] = STANDARD.encode([0xfe, number as u8]).into(),
        9 => record["value"] = "".into(),
        _ => record["value"] = format!("value of {number} \u{1F36F}\n").into(),
    }
    if number % 10 == 1 {
        record["content_type"] = "text/plain; charset=utf-8".into();
    }
    if number % 1_000 == 5 {
        // Far enough in the future never to expire during a run.
        record["expires_ms"] = 4_000_000_000_000u64.into();
    }
    record
}

fn write_input(dir: &Path, count: usize) -> PathBuf {
    let path = dir.join("in.ndjson");
    let mut file = std::io::BufWriter::new(std::fs::File::create(&path).expect("a file"));
    (0..count).for_each(|number| writeln!(file, "{}", expected_line(number)).expect("written"));
    file.flush().expect("written");
    path
}

struct RunningCommand {
    child: Child,
    name: &'static str,
    peak_bytes: u64,
}

fn resident_bytes(pid: u32) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let rss = text.lines().find_map(|rss| rss.strip_prefix("VmRSS:"))?;
    Some(rss.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

impl RunningCommand {
    fn start(cluster: &Cluster, name: &'static str, arguments: &[&str]) -> Self {
        let mut command = Command::new(binary());
        command.arg(name).args(arguments).args(["--server", &cluster.urls(0)]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { child: command.spawn().expect("kvasir starts"), name, peak_bytes: 0 }
    }

    fn has_exited(&mut self) -> bool {
        self.peak_bytes = self.peak_bytes.max(resident_bytes(self.child.id()).unwrap_or(0));
        self.child.try_wait().expect("a child").is_some()
    }

    async fn freeze_for(&self, duration: Duration) {
        let signal =
            |name: &str| Command::new("kill").args([name, &self.child.id().to_string()]).status();
        assert!(signal("-STOP").expect("kill runs").success());
        tokio::time::sleep(duration).await;
        assert!(signal("-CONT").expect("kill runs").success());
    }

    fn kill(mut self) {
        self.child.kill().expect("killed");
        self.child.wait().expect("a child");
    }

    /// Waits for the command to succeed. Returns its output and peak memory use.
    async fn finish(mut self) -> (Output, u64) {
        let deadline = Instant::now() + command_timeout();
        while !self.has_exited() {
            assert!(Instant::now() < deadline, "kvasir {} does not end", self.name);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let (name, peak_bytes) = (self.name, self.peak_bytes);
        let output = self.child.wait_with_output().expect("output");
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "kvasir {name}: {}\n{errors}", output.status);
        assert!(peak_bytes < COMMAND_MEMORY_MAX, "kvasir {name} took {} MiB", peak_bytes >> 20);
        (output, peak_bytes)
    }
}

fn max_node_memory(cluster: &Cluster, nodes: &[usize]) -> u64 {
    nodes.iter().map(|node| cluster.resident_bytes(*node)).max().unwrap_or(0)
}

/// Reads an export's lines by key, asserting that no key appears twice.
fn read_export(path: &Path) -> BTreeMap<String, Value> {
    let text = std::fs::read_to_string(path).expect("an export");
    let mut records = BTreeMap::new();
    for text in text.lines() {
        let record: Value = serde_json::from_str(text).expect("a line of JSON");
        let name = format!("{}{}", record["key"], record["key_b64"]);
        assert!(records.insert(name, record).is_none(), "twice: {text}");
    }
    records
}

/// Adds a key with siblings and deletes ten of the imported keys.
async fn add_conflict_and_deletes(cluster: &Cluster) {
    for value in ["milk", "bread"] {
        let mut put = HttpRequest::new(Method::PUT, "/v1/kv/src/both");
        put.body = value.into();
        assert_eq!(cluster.request(0, put).await.expect("a response").status, 204);
    }
    for number in 0..10 {
        let path = format!("/v1/kv/src/{}", encode_path_segment(&key(number)));
        let deleted =
            cluster.request(1, HttpRequest::new(Method::DELETE, path)).await.expect("a response");
        assert_eq!(deleted.status, 204);
    }
}

/// Writes a file with every tenth line of an export, and every line that has siblings.
fn write_sample(dir: &Path, export: &Path) -> PathBuf {
    let text = std::fs::read_to_string(export).expect("an export");
    let rows = text.lines().enumerate();
    let chosen = rows.filter(|(number, row)| number % 10 == 0 || row.contains("\"siblings\""));
    let path = dir.join("sample.ndjson");
    std::fs::write(&path, chosen.map(|(_, row)| format!("{row}\n")).collect::<String>())
        .expect("a file");
    path
}

fn same_record(expected: &Value, found: &Value) -> bool {
    let (mut expected, mut found) = (expected.clone(), found.clone());
    // Siblings are listed newest first, so their order depends on the order of the writes.
    for record in [&mut expected, &mut found] {
        if let Some(siblings) = record["siblings"].as_array_mut() {
            siblings.sort_by_key(Value::to_string);
        }
    }
    expected == found
}

fn check(exported: &BTreeMap<String, Value>, count: usize) {
    for number in 10..count {
        let expected = expected_line(number);
        let name = format!("{}{}", expected["key"], expected["key_b64"]);
        let found = exported.get(&name).unwrap_or_else(|| panic!("missed: {name}"));
        assert!(same_record(&expected, found), "{found} instead of {expected}");
    }
    let both = &exported["\"both\"null"]["siblings"];
    let mut values: Vec<&str> = both
        .as_array()
        .expect("both")
        .iter()
        .filter_map(|sibling| sibling["value"].as_str())
        .collect();
    values.sort_unstable();
    assert_eq!((values, exported.len()), (vec!["bread", "milk"], count - 10 + 1));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn export_round_trips_despite_node_and_export_crashes() {
    run(async {
        let (count, dir) = (key_count(), tempfile::tempdir().expect("a directory"));
        let mut cluster = Cluster::formed(3, 3, &SMALL_BUFFERS).await;
        let (source, out) = (write_input(dir.path(), count), dir.path().join("out.ndjson"));
        let (source, out) = (source.to_str().expect("a path"), out.to_str().expect("a path"));
        let start = Instant::now();
        let quick = ["--durability", "periodic"];
        let import = [&[source, "--bucket", "src"][..], &quick].concat();
        RunningCommand::start(&cluster, "import", &import).finish().await;
        println!("{count} keys imported in {:?}", start.elapsed());
        add_conflict_and_deletes(&cluster).await;

        // Kill the export after it has saved a checkpoint, then kill a node while it resumes.
        let export = ["src", "--out", out, "--page", "200"];
        let mut running = RunningCommand::start(&cluster, "export", &export);
        let state = PathBuf::from(format!("{out}.kvasir-export"));
        let saved = || {
            let state = std::fs::read(&state).unwrap_or_default();
            serde_json::from_slice::<Value>(&state).is_ok_and(|state| state["keys"] != 0)
        };
        // A checkpoint is due every second, and a fast machine exports all keys in less.
        let length = || std::fs::metadata(out).map_or(0, |file| file.len());
        while length() == 0 && !running.has_exited() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        running.freeze_for(Duration::from_millis(1_100)).await;
        while !saved() && !running.has_exited() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let mut node_peak = max_node_memory(&cluster, &[0, 1, 2]);
        running.kill();
        assert!(saved(), "the export ended before its checkpoint was saved: too few keys");
        let start = Instant::now();
        let mut running = RunningCommand::start(&cluster, "export", &export);
        let before = length();
        while length() <= before && !running.has_exited() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        cluster.kill(2);
        while !running.has_exited() {
            node_peak = node_peak.max(max_node_memory(&cluster, &[0, 1]));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let (output, export_peak) = running.finish().await;
        let summary = String::from_utf8_lossy(&output.stdout).trim().to_string();
        println!(
            "{summary}\n  ({:?}; the most memory: export {} MiB, a node {} MiB)",
            start.elapsed(),
            export_peak >> 20,
            node_peak >> 20
        );
        assert!(summary.contains("in earlier runs") && !state.exists(), "{summary}");
        assert!(node_peak < NODE_MEMORY_MAX, "a node took {} MiB", node_peak >> 20);
        check(&read_export(Path::new(out)), count);
        cluster.restart(2).await;

        // Importing siblings fails without `--siblings keep`. With it, the data round-trips.
        let sample_file = write_sample(dir.path(), Path::new(out));
        let from = sample_file.to_str().expect("a path");
        let refused = Command::new(binary())
            .args(["import", from, "--bucket", "refused", "--server", &cluster.urls(0), "--state"])
            .arg(dir.path().join("refused.state"))
            .args(quick)
            .output()
            .expect("kvasir runs");
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(1), "{errors}");
        assert!(errors.contains("--siblings keep"), "{errors}");
        let import =
            [&[from, "--bucket", "dst", "--siblings", "keep", "-o", "json"][..], &quick].concat();
        let start = Instant::now();
        let (output, peak) = RunningCommand::start(&cluster, "import", &import).finish().await;
        let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
        assert_eq!(report["complete"], true, "{report}");
        println!(
            "a part imported again in {:?}, the most memory {} MiB",
            start.elapsed(),
            peak >> 20
        );
        let reexport = dir.path().join("again.ndjson");
        let arguments = ["dst", "--out", reexport.to_str().expect("a path"), "-o", "json"];
        let (output, _) = RunningCommand::start(&cluster, "export", &arguments).finish().await;
        let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
        println!("and exported again: {report}");
        let (expected, found) = (read_export(&sample_file), read_export(&reexport));
        assert!(expected.keys().eq(found.keys()), "not the same keys");
        for (name, record) in &expected {
            assert!(same_record(record, &found[name]), "{} instead of {record}", found[name]);
        }
        assert_eq!((&report["with_siblings"], &report["resumed"]), (&json!(1), &json!(0)));

        let listed = Command::new(binary())
            .args(["ls", "src", "--prefix", "k/1", "-o", "json", "--server", &cluster.urls(1)])
            .output()
            .expect("kvasir runs");
        let expected = (10..count).filter(|n| key(*n).starts_with(b"k/1")).count();
        assert_eq!(String::from_utf8_lossy(&listed.stdout).lines().count(), expected);
    });
}
