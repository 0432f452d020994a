//! Records a cluster and its backup with an old program. To add a version to `tests/stored`, add
//! its cases to `keys.txt` and run:
//!
//! ```text
//! OLD_KVASIR=PROGRAM KVASIR_WRITE=node/tests/stored/COMMIT.tar.gz cargo test --test commands stored::record -- --ignored
//! ```

use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use serde_json::json;

use super::keys::{Step, requests};
use super::nodes::{NODES, Nodes, Port, eventually};
use crate::readme::stdout_of;

/// A volume remembers the addresses of its peers. No other test listens at this one.
const HOST: &str = "127.1.1.1";
const FLUSHING: &[&str] =
    &["storage.flush_age=1s", "reclaim.generation=1s", "reclaim.min_age=4s", "reclaim.pause=1s"];

fn store(nodes: &Nodes, version: u8, copy: u8) {
    for (number, (request, _)) in requests(version, Step::Store, copy).iter().enumerate() {
        let answer = nodes.send(number % (NODES - 1), request);
        let is_error =
            answer.starts_with(['4', '5']) || answer.split(' ').any(|reply| reply.starts_with('-'));
        assert!(!is_error, "{request}: {answer}");
    }
}

fn restart_all(nodes: &mut Nodes, settings: &[&str]) {
    (0..NODES).for_each(|node| nodes.kill(node));
    (0..NODES).for_each(|node| nodes.start(node, settings));
    nodes.wait_for(NODES);
}

fn form(nodes: &mut Nodes) {
    (0..NODES).for_each(|node| nodes.start(node, FLUSHING));
    let members = Vec::from_iter((0..NODES).map(|node| nodes.address(node, Port::Peer)));
    let init = json!({"clusterName": "stored", "replication": {"dc1": 3}, "partitionBits": 4, "nodes": members});
    nodes.admin(0, &format!("POST /v1/cluster/init {init}"));
    nodes.wait_for(NODES);
    let strict = r#"PUT /v1/buckets/strict {"mode": "lastWriteWins", "sloppy": false}"#;
    // Through every node, so that all of them have the settings afterwards.
    for node in 0..NODES {
        eventually(|| match nodes.http(node, Port::Http, strict)? {
            (200, ..) => Ok(()),
            (_, _, body) => Err(body),
        });
    }
}

fn record(program: &Path, archive: &Path) -> u8 {
    let mut nodes = Nodes::new(program, HOST);
    let version: u8 = nodes.command(&["--version"]).split('.').nth(1).unwrap().parse().unwrap();
    nodes.has_redis = version >= 6;
    form(&mut nodes);
    store(&nodes, version, 1);
    for _ in 0..3 {
        for node in (0..NODES).filter(|_| nodes.has_redis) {
            assert!(nodes.send(node, "INCR visits1").starts_with(':'));
        }
        restart_all(&mut nodes, FLUSHING);
    }
    // Reclaim folds the increments of those boots, and then the memtables are flushed.
    sleep(Duration::from_secs(30));
    restart_all(&mut nodes, &[]);
    store(&nodes, version, 2);
    nodes.kill(NODES - 1);
    nodes.wait_for(NODES - 1);
    store(&nodes, version, 3);
    // The short TTLs end, and the hints are synced.
    sleep(Duration::from_secs(3));
    let mut tar = Command::new("tar");
    tar.arg("-czf")
        .arg(archive)
        .args(["--owner=0", "--group=0", "--numeric-owner", "-C"])
        .arg(nodes.folder());
    if version >= 6 {
        nodes.command(&["backup", "create", "backup"]);
        tar.arg("backup");
    }
    (0..NODES).for_each(|node| nodes.kill(node));
    stdout_of(&tar.args((0..NODES).map(|node| format!("node-{node}"))).output().unwrap());
    version
}

#[test]
#[ignore = "builds an old version: tests/run upgrade"]
fn fresh_recording_of_the_previous_version_opens() {
    let program =
        std::env::var_os("OLD_KVASIR").expect("OLD_KVASIR is not set. try: tests/run upgrade");
    let scratch = tempfile::tempdir().unwrap();
    let archive = match std::env::var_os("KVASIR_WRITE") {
        Some(path) => Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path),
        None => scratch.path().join("recorded.tar.gz"),
    };
    let version = record(Path::new(&program), &archive);
    super::assert_opens(&archive, version);
}
