//! What earlier versions stored opens whole. `tests/stored` has the volumes of a cluster of each
//! version, killed while hints waited for a node that was down, and a backup of it.

mod keys;
mod nodes;
mod record;
mod refusals;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use kvasir_core::version::Record;
use kvasir_storage::{NoObserver, RealDisk, Store, StoreOptions, TableKey, Threads};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::KVASIR;
use crate::readme::stdout_of;
use keys::{Step, all_requests};
use nodes::{NODES, Nodes, eventually};

/// Each recorded commit, its minor version, and the record layouts on its volumes.
const RECORDED: [(&str, u8, &[u8]); 5] = [
    ("62e11f3", 1, &[1]),
    ("f8a7d6e", 6, &[1, 2, 3]),
    ("db38c56", 7, &[1, 3, 4]),
    ("483c531", 8, &[1, 3, 4, 5, 6]),
    ("50c127c7", 9, &[1, 3, 4, 5, 6, 7]),
];

fn archive(commit: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/stored/{commit}.tar.gz"))
}

fn unpack(archive: &Path) -> Nodes {
    let nodes = Nodes::new(KVASIR, "127.0.0.1");
    stdout_of(
        &Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(nodes.folder())
            .output()
            .unwrap(),
    );
    nodes
}

/// Returns the records that the members own, read from the files of a copy.
fn stored_records(archive: &Path) -> Vec<(TableKey, Vec<u8>)> {
    let (copy, mut records) = (unpack(archive), Vec::new());
    for node in 0..NODES {
        let options = StoreOptions::new(copy.folder().join(format!("node-{node}/store")));
        let threads = Arc::new(Threads::start(1).unwrap());
        let store =
            Store::open(options, Arc::new(RealDisk), threads, Arc::new(NoObserver)).unwrap();
        let (snapshot, mut from) = (store.snapshot(), Some(TableKey::new(0, b"", b"")));
        while let Some(at) = from {
            let chunk = store.scan(&snapshot, &at, None, 1_000, 1 << 20).wait().unwrap();
            records.extend(chunk.entries.into_iter().map(|(key, record)| (key, record.to_vec())));
            from = chunk.next;
        }
        store.close().wait().unwrap();
    }
    records
}

fn assert_answers(nodes: &Nodes, count: usize, version: u8, step: Step) {
    for (number, (request, expected)) in all_requests(version, step).iter().enumerate() {
        assert_eq!(nodes.send(number % count, request), *expected, "{request}");
    }
}

fn assert_level(nodes: &Nodes, level: u8) {
    eventually(|| {
        let found = &nodes.json(0, "/v1/status")["featureLevel"];
        (found["current"] == level).then_some(()).ok_or(found.to_string())
    });
}

/// Starts a recorded cluster on this build: first without the member that was down, and then with it.
fn assert_opens(archive: &Path, version: u8) {
    let (mut nodes, last) = (unpack(archive), NODES - 1);
    (0..last).for_each(|node| nodes.start(node, &[]));
    nodes.wait_for(last);
    assert_level(&nodes, 9);
    let waiting = |nodes: &Nodes| {
        ["copies", "hints"].map(|kind| nodes.metric(0..last, &format!("kvasir_handoff_{kind}")))
    };
    let recorded = waiting(&nodes);
    assert!(recorded.iter().all(|count| *count > 0.0), "{recorded:?}");

    nodes.start(last, &[]);
    nodes.wait_for(NODES);
    eventually(|| {
        (waiting(&nodes) == [0.0; 2]).then_some(()).ok_or(format!("{:?}", waiting(&nodes)))
    });
    // No key has been read yet, so read repair has not made the replicas equal.
    let keys = BTreeSet::from_iter(stored_records(archive).into_iter().map(|(key, _)| key));
    for key in keys.iter().filter(|key| key.key().ends_with(b"3")) {
        let [bucket, key] =
            [key.bucket(), key.key()].map(|name| percent_encode(name, NON_ALPHANUMERIC));
        let replicas =
            (0..NODES).map(|node| nodes.json(node, &format!("/v1/replica/{bucket}/{key}")));
        let owned = replicas.filter(|replica| replica["owner"] == true);
        let digests = Vec::from_iter(owned.map(|replica| replica["digest"].clone()));
        assert_eq!(digests, vec![digests[0].clone(); 3], "{bucket}/{key}");
    }
    assert_answers(&nodes, NODES, version, Step::Read);
    assert_level(&nodes, 10);
    assert_answers(&nodes, NODES, version, Step::Change);
}

#[test]
fn cluster_of_62e11f3_opens_whole() {
    assert_opens(&archive("62e11f3"), 1);
}

#[test]
fn cluster_of_0_6_opens_whole() {
    assert_opens(&archive("f8a7d6e"), 6);
}

#[test]
fn cluster_of_0_7_opens_whole() {
    assert_opens(&archive("db38c56"), 7);
}

#[test]
fn cluster_of_0_8_opens_whole() {
    assert_opens(&archive("483c531"), 8);
}

#[test]
fn cluster_of_0_9_opens_whole() {
    assert_opens(&archive("50c127c7"), 9);
}

#[test]
fn recorded_backups_restore_whole() {
    for (commit, version, _) in &RECORDED[1..] {
        let mut nodes = unpack(&archive(commit));
        std::fs::remove_dir_all(nodes.folder().join("node-0")).unwrap();
        nodes.start(0, &["node.seeds=[]"]);
        nodes.admin(0, "GET /livez");
        nodes.command(&["init", "--replicas", "1"]);
        nodes.wait_for(1);
        nodes.command(&["backup", "verify", "backup"]);
        nodes.command(&["backup", "restore", "backup"]);
        assert_answers(&nodes, 1, *version, Step::Read);
        assert_answers(&nodes, 1, *version, Step::Change);
    }
}

#[test]
fn recordings_hold_every_layout_and_no_key_that_is_not_read() {
    for (commit, version, expected) in RECORDED {
        let reads = all_requests(version, Step::Read).into_iter().map(|(request, _)| request + " ");
        let reads = Vec::from_iter(percent_decode_str(&String::from_iter(reads).replace(';', " ")));
        let (mut layouts, mut has_fragments) = (BTreeMap::new(), false);
        for (key, record) in stored_records(&archive(commit)) {
            let name = [key.key(), b" "].concat();
            let is_read = reads.windows(name.len()).any(|word| word == name);
            assert!(is_read, "{commit}: {key:?} is not read");
            match Record::set_bytes(&record) {
                Some(set) => drop(layouts.insert(set[0], key)),
                None => has_fragments = true,
            }
        }
        assert!(layouts.keys().eq(expected), "{commit}: {layouts:?}");
        assert_eq!(has_fragments, version >= 9, "{commit}");
    }
}
