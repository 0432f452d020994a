//! `kvasir dev` and `kvasir import` with nodes that are killed, paused and restarted.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use crate::{KVASIR, free_base};

/// A `kvasir dev` process, driven through its console.
struct DevCluster {
    process: Child,
    console: ChildStdin,
    output_lines: Receiver<String>,
    base: u16,
}

impl DevCluster {
    fn start(keep: &Path) -> Self {
        Self::start_with(keep, &[], "3 nodes are ready")
    }

    fn start_with(keep: &Path, extra_args: &[&str], ready: &str) -> Self {
        let base = free_base();
        let mut process = Command::new(KVASIR)
            .args(["dev", "--base-port", &base.to_string(), "--keep"])
            .arg(keep)
            .args(extra_args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let console = process.stdin.take().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, output_lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).all(|line| sender.send(line).is_ok())
        });
        let mut dev = Self { process, console, output_lines, base };
        dev.wait_for(ready);
        dev
    }

    fn wait_for(&mut self, text: &str) {
        let mut skipped = Vec::new();
        loop {
            let line = self.output_lines.recv_timeout(Duration::from_secs(60));
            let line = line.unwrap_or_else(|_| panic!("never printed: {text}; but {skipped:#?}"));
            if line.contains(text) {
                return;
            }
            skipped.push(line);
        }
    }

    fn send_command(&mut self, command: &str, expected: &str) {
        writeln!(self.console, "{command}").unwrap();
        self.wait_for(expected);
    }

    fn url(&self, node: u16) -> String {
        format!("http://127.0.0.1:{}", self.base + node)
    }

    fn urls(&self) -> String {
        format!("{},{},{}", self.url(0), self.url(1), self.url(2))
    }

    fn is_listening(&self, node: u16) -> bool {
        std::net::TcpStream::connect(("127.0.0.1", self.base + node)).is_ok()
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn kvasir(arguments: &[&str]) -> Output {
    Command::new(KVASIR)
        .args(arguments)
        .env_remove("KVASIR_URL")
        .env_remove("KVASIR_ADMIN_URL")
        .output()
        .unwrap()
}

fn write_words_file(folder: &Path, count: u32) -> String {
    let path = folder.join("words.tsv");
    let text: String = (1..=count).map(|line| format!("word-{line}\t{line}\n")).collect();
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Asserts that every `step`-th word has its number, with quorum reads through one node.
fn assert_words_readable(server: &str, count: u32, step: usize) {
    for line in (1..=count).step_by(step) {
        let key = format!("word-{line}");
        let read = kvasir(&["get", "default", &key, "-r", "quorum", "--server", server]);
        let errors = String::from_utf8_lossy(&read.stderr);
        assert_eq!(read.status.code(), Some(0), "{key}: {errors}");
        assert_eq!(read.stdout, line.to_string().as_bytes(), "{key}");
    }
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn import_survives_node_kill_without_failed_writes() {
    let folder = tempfile::tempdir().unwrap();
    let mut dev = DevCluster::start(&folder.path().join("cluster"));
    let file = write_words_file(folder.path(), 6_000);
    let import = Command::new(KVASIR)
        .args(["import", &file, "-w", "quorum", "-o", "json", "--server", &dev.urls()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    std::thread::sleep(Duration::from_millis(300));
    dev.send_command("kill 2", "node 2 was killed");
    let done = import.wait_with_output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
    assert_eq!(done.status.code(), Some(0), "{report}");
    assert_eq!((&report["stored"], &report["failed"]), (&6_000.into(), &0.into()));
    assert_eq!(report["complete"], true);
    for node in 0..2 {
        assert_words_readable(&dev.url(node), 6_000, 97);
    }
    dev.send_command("start 2", "node 2 is ready");
    assert_words_readable(&dev.url(2), 6_000, 97);
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn import_resumes_after_being_killed() {
    let folder = tempfile::tempdir().unwrap();
    let dev = DevCluster::start(&folder.path().join("cluster"));
    let file = write_words_file(folder.path(), 8_000);
    let arguments = ["import", &file, "-w", "quorum", "-o", "json", "--server", &dev.urls()];
    let state = format!("{file}.kvasir-import");
    let mut killed = Command::new(KVASIR).args(arguments).stdout(Stdio::null()).spawn().unwrap();
    while !Path::new(&state).exists() && killed.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(5));
    }
    killed.kill().unwrap();
    killed.wait().unwrap();
    let resumed = kvasir(&arguments);
    let report: serde_json::Value = serde_json::from_slice(&resumed.stdout).unwrap();
    assert_eq!(resumed.status.code(), Some(0), "{report}");
    assert!(report["resumed"].as_u64() > Some(0), "{report}");
    let total = report["resumed"].as_u64().unwrap() + report["stored"].as_u64().unwrap();
    assert_eq!(total, 8_000);
    assert!(!Path::new(&state).exists());
    assert_words_readable(&dev.url(1), 8_000, 131);
}

#[test]
fn dev_keep_restarts_cluster_with_its_data() {
    let folder = tempfile::tempdir().unwrap();
    let keep = folder.path().join("cluster");
    let mut dev = DevCluster::start(&keep);
    let put = kvasir(&["put", "default", "k", "v", "--server", &dev.url(0)]);
    assert_eq!(put.status.code(), Some(0));
    // A second cluster on the same ports is refused before anything is started.
    let base = dev.base.to_string();
    let second = kvasir(&["dev", "--base-port", &base]);
    let errors = String::from_utf8_lossy(&second.stderr).into_owned();
    assert_eq!(second.status.code(), Some(1), "{errors}");
    assert!(errors.contains("cannot be used") && errors.contains("try: "), "{errors}");
    writeln!(dev.console, "quit").unwrap();
    assert!(dev.process.wait().unwrap().success());
    let dev = DevCluster::start(&keep);
    let get = kvasir(&["get", "default", "k", "--server", &dev.url(2)]);
    assert_eq!(get.stdout, b"v");
    let other = kvasir(&["dev", "--keep", keep.to_str().unwrap(), "--nodes", "5"]);
    assert_eq!(other.status.code(), Some(2));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn dev_partitions_and_heals_network() {
    let folder = tempfile::tempdir().unwrap();
    let mut dev = DevCluster::start(&folder.path().join("cluster"));
    dev.send_command("lesson siblings", "the network is partitioned: ");
    dev.send_command("", "300, 2 values: `milk, ");
    dev.send_command("", "200: milk, bread, eggs");
    dev.send_command("partition 2 | 0,1", "the network is partitioned: 2 | 0,1");
    // This command is rejected with a message on standard error, and the partition stays.
    writeln!(dev.console, "lesson siblings").unwrap();
    // Only the side with two of the three nodes has a write quorum.
    let put = |node: u16, value: &str, dev: &DevCluster| {
        let arguments =
            ["put", "default", "k", value, "--server", &dev.url(node), "--timeout", "5s"];
        kvasir(&arguments).status.code()
    };
    assert_eq!(put(0, "majority", &dev), Some(0));
    assert_eq!(put(2, "minority", &dev), Some(4));
    dev.send_command("kill 1", "node 1 was killed");
    dev.send_command("start 1", "node 1 is ready");
    dev.send_command("status", "partition: 2 | 0,1");
    dev.send_command("slow 2 50ms", "messages from node 2 to other nodes are delayed by 50 ms");
    dev.send_command("heal", "the network is healed");
    assert_eq!(put(2, "again", &dev), Some(0));
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn dev_cluster_survives_loss_of_one_data_center() {
    let folder = tempfile::tempdir().unwrap();
    let extra_args = ["--nodes", "6", "--datacenters", "2"];
    let ready = "6 nodes are ready, n=3 in each of 2 data centers";
    let mut dev = DevCluster::start_with(&folder.path().join("cluster"), &extra_args, ready);
    let put = |key: &str, level: &str, dev: &DevCluster| {
        kvasir(&["put", "default", key, "v", "-w", level, "--server", &dev.url(0)])
    };
    assert_eq!(put("before", "each_quorum", &dev).status.code(), Some(0));
    for node in [1, 3, 5] {
        dev.send_command(&format!("kill {node}"), &format!("node {node} was killed"));
    }
    assert_eq!(put("local", "local_quorum", &dev).status.code(), Some(0));
    let each = put("each", "each_quorum", &dev);
    let errors = String::from_utf8_lossy(&each.stderr).into_owned();
    assert_eq!(each.status.code(), Some(4), "{errors}");
    assert!(errors.contains("data center dc2: 0 of 2"), "{errors}");
    for node in [1, 3, 5] {
        dev.send_command(&format!("start {node}"), &format!("node {node} is ready"));
    }
    // The write may not have reached dc2 yet, but this level also reads a majority of dc1.
    let server = dev.url(1);
    let read = kvasir(&["get", "default", "local", "-r", "each_quorum", "--server", &server]);
    assert_eq!(read.stdout, b"v", "{}", String::from_utf8_lossy(&read.stderr));
    dev.send_command("status", " dc2 ");
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn dev_add_and_remove_keep_all_keys() {
    let folder = tempfile::tempdir().unwrap();
    let keep = folder.path().join("cluster");
    let mut dev = DevCluster::start(&keep);
    let file = write_words_file(folder.path(), 2_000);
    let import = kvasir(&["import", &file, "-w", "quorum", "--server", &dev.urls()]);
    assert_eq!(import.status.code(), Some(0));
    dev.send_command("add", "partition replicas, about ");
    dev.send_command("", "is done; ");
    dev.send_command("", "export KVASIR_ADMIN_URL=");
    assert_words_readable(&dev.url(3), 2_000, 61);
    dev.send_command("lesson lock", "TRYAGAIN nothing was stored");
    dev.send_command("", "There is no leader to fail over");
    dev.send_command("lesson counters", "INCRBY lesson:visits 4");
    dev.send_command("", "GET lesson:visits");
    dev.send_command("", "   17");
    // Plan a drain without applying it, then apply it and undo it.
    let url = dev.url(3);
    let json = |output: std::process::Output| -> serde_json::Value {
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{errors}");
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let status = json(kvasir(&["ring", "status", "-o", "json", "--server", &url]));
    let joined_node = status[0]["request"]["node"].as_str().unwrap();
    let plan =
        json(kvasir(&["ring", "plan", "drain", joined_node, "-o", "json", "--server", &url]));
    let moves = plan["moves"].as_array().unwrap().len();
    assert!(moves > 0, "{plan}");
    for change in ["drain", "join"] {
        let apply = ["ring", "apply", change, joined_node, "--yes", "-o", "json", "--server", &url];
        let end = json(kvasir(&apply));
        assert_eq!((&end["state"], &end["movesDone"]), (&"done".into(), &moves.into()), "{end}");
    }
    dev.send_command("remove 0", "node 0 has stopped");
    dev.send_command("", "its directory is kept");
    assert!(!dev.is_listening(0) && keep.join("node-0/data").exists());
    for node in [1, 2, 3] {
        assert_words_readable(&dev.url(node), 2_000, 61);
    }
    // Lessons still run on the remaining nodes.
    dev.send_command("lesson siblings", "200: milk, bread, eggs");
    // Any node reports the past operations, and invalid requests are rejected.
    let url = dev.url(3);
    let status = kvasir(&["ring", "status", "-o", "json", "--server", &url]);
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap();
    let kinds: Vec<_> =
        status.as_array().unwrap().iter().map(|item| &item["request"]["kind"]).collect();
    assert_eq!(kinds, ["leave", "join", "drain", "join"], "{status}");
    let removed_node = status[0]["request"]["node"].as_str().unwrap();
    let unconfirmed = kvasir(&["ring", "apply", "rebalance", "--server", &url]);
    assert_eq!(unconfirmed.status.code(), Some(2), "confirmation needs a terminal");
    for change in ["rebalance", "double"] {
        let apply = ["ring", "apply", change, "--yes", "-o", "json", "--server", &url];
        let applied = kvasir(&apply);
        let end: serde_json::Value = serde_json::from_slice(&applied.stdout).unwrap();
        assert_eq!((applied.status.code(), &end["state"]), (Some(0), &"done".into()), "{end}");
    }
    for refused in
        [&["apply", "leave", removed_node, "--yes"][..], &["cancel"], &["cancel", "nobody"]]
    {
        let refused = kvasir(&[&["ring"], refused, &["--server", &url]].concat());
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() > Some(0) && errors.contains("try: "), "{errors}");
    }
    writeln!(dev.console, "quit").unwrap();
    assert!(dev.process.wait().unwrap().success());
    let dev = DevCluster::start(&keep);
    assert!(!dev.is_listening(0));
    assert_words_readable(&dev.url(3), 2_000, 61);
}

#[test]
fn dev_nodes_exit_with_parent_even_when_paused() {
    let folder = tempfile::tempdir().unwrap();
    let mut dev = DevCluster::start(&folder.path().join("cluster"));
    dev.send_command("pause 1", "node 1 is paused");
    dev.process.kill().unwrap();
    dev.process.wait().unwrap();
    for _ in 0..300 {
        if (0..3).all(|node| !dev.is_listening(node)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("a node outlived kvasir dev by 30 s");
}

#[test]
fn dev_exec_passes_urls_and_exit_status() {
    let base = free_base().to_string();
    let script = "test -n \"$KVASIR_ADMIN_URL\" && echo \"$KVASIR_URL\" && exit 7";
    let run = kvasir(&["dev", "--base-port", &base, "--nodes", "1", "--exec", script]);
    assert_eq!(run.status.code(), Some(7));
    assert_eq!(run.stdout, format!("http://127.0.0.1:{base}\n").as_bytes());
}

#[test]
#[ignore = "needs curl: tests/run slow"]
fn dev_tls_serves_https_and_rejects_plaintext() {
    let base = free_base();
    let script = format!(
        "\"{KVASIR}\" put default cart/42 milk -o json >/dev/null &&
         curl -sS --cacert \"$KVASIR_CA\" https://localhost:{base}/v1/kv/default/cart/42 && echo &&
         curl -sS http://localhost:{base}/v1/kv/default/cart/42"
    );
    let out = kvasir(&[
        "dev",
        "--tls",
        "--nodes",
        "2",
        "--base-port",
        &base.to_string(),
        "--exec",
        &script,
    ]);
    let output = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success(), "{output}{}", String::from_utf8_lossy(&out.stderr));
    let lines: Vec<&str> = output.lines().collect();
    assert!(
        lines.len() == 2 && lines[0] == "milk" && lines[1].contains("tls_required"),
        "{output}"
    );
}

/// Sends a `GET`, or a `POST` if there is a body, to node 0's admin port and returns the JSON.
fn admin_request(dev: &DevCluster, target: &str, body: &str) -> serde_json::Value {
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", dev.base + 200)).unwrap();
    let (method, length) = (if body.is_empty() { "GET" } else { "POST" }, body.len());
    let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {length}");
    write!(stream, "{method} {target} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn admin_port_reports_six_nodes_with_one_down() {
    let folder = tempfile::tempdir().unwrap();
    let mut dev =
        DevCluster::start_with(&folder.path().join("cluster"), &["--nodes", "6"], "are ready");
    dev.wait_for(&format!("web console: http://127.0.0.1:{}/ui/", dev.base + 200));
    for number in 0..20 {
        let put = format!(r#"[{{"op":"put","bucket":"b","key":"k","value":"{number:01000}"}}]"#);
        assert_eq!(admin_request(&dev, "/v1/data/batch?w=all", &put)[0]["status"], 204);
    }
    let owners =
        |dev: &DevCluster| admin_request(dev, "/v1/owners?bucket=b&key=k", "")["owners"].take();
    let all = owners(&dev);
    for owner in 0..3 {
        let replica = &all[owner]["replica"];
        assert_eq!(replica, &all[0]["replica"]);
        assert_eq!(replica["siblingsTotal"], 20);
        assert_eq!(replica["siblings"].as_array().unwrap().len(), 16, "a summary is bounded");
        assert_eq!(replica["siblings"][0]["valueBytes"], 1_000);
        assert_eq!(replica["siblings"][0]["previewBase64"].as_str().unwrap().len(), 172);
    }
    let status = admin_request(&dev, "/v1/status", "");
    let victim = usize::from(all[0]["node"] == status["answeredBy"]);
    let mut nodes = status["nodes"].as_array().unwrap().iter();
    let machine = &nodes.find(|node| node["id"] == all[victim]["node"]).unwrap()["machine"];
    dev.send_command(&machine.as_str().unwrap().replace("dev-", "kill "), "was killed");
    let after_kill = owners(&dev);
    for owner in 0..3 {
        assert_eq!(after_kill[owner]["failure"].is_string(), owner == victim, "{after_kill}");
    }
    let sum = |activity: &serde_json::Value, list: &str, field: &str| -> u64 {
        activity[list].as_array().unwrap().iter().filter_map(|item| item[field].as_u64()).sum()
    };
    let is_complete = |_| {
        std::thread::sleep(Duration::from_millis(200));
        let activity = admin_request(&dev, "/v1/activity?step=60", "");
        let counts = (sum(&activity, "points", "requests"), sum(&activity, "nodes", "keys"));
        activity["nodes"].as_array().unwrap().len() == 5 && counts == (20, 2)
    };
    assert!((0..100).any(is_complete), "{}", admin_request(&dev, "/v1/activity?step=60", ""));
}

#[test]
fn low_file_limit_is_reported_by_dev_and_pgo_build() {
    let with_few_files = |command: String| {
        let output = Command::new("sh").args(["-c", &format!("ulimit -n 300; {command}")]).output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };
    let output = with_few_files(format!("'{KVASIR}' dev --base-port {} --exec true", free_base()));
    assert!(output.contains("the open file limit is 300") && !output.contains("\\n"), "{output}");
    let output = with_few_files(format!("'{}/pgo/build'", env!("CARGO_MANIFEST_DIR")));
    assert!(output.contains("--ulimit nofile=") && !output.contains("1 of 3"), "{output}");
}

#[test]
#[ignore = "waits for long: tests/run slow"]
fn datacenter_lesson_shows_what_survives_with_two_and_three() {
    for (count, read, lock) in [
        ("2", "data center dc2 is unreachable", "TRYAGAIN nothing was stored"),
        ("3", "200: shipped", "   OK"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let arguments = ["--nodes", count, "--datacenters", count];
        let mut dev =
            DevCluster::start_with(&folder.path().join("cluster"), &arguments, "nodes are ready");
        dev.send_command("lesson datacenter", "200: paid");
        for line in [read, lock, "the network is healed", "200: shipped", "need a third"] {
            dev.wait_for(line);
        }
    }
}
