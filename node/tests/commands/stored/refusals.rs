//! A node on a volume of 0.8, or beside a node of 0.8, names the step of the upgrade that was skipped.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kvasir::peer::frame::Class;
use kvasir::peer::{CloseReason, Hello};
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_storage::{OpenError, RealDisk, meta};
use serde_json::json;

use super::nodes::{Nodes, Port, eventually};
use super::{archive, assert_level, unpack};
use crate::KVASIR;
use crate::readme::stdout_of;

/// Asserts that node 0 exits with a message, and leaves every file as it was recorded.
fn assert_refused(nodes: &Nodes, settings: &[&str], cause: &str) {
    let output = nodes.serve(0, settings).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains(cause) && said.contains("run 0.9 on every node"), "{said}");
    let recorded = unpack(&archive("483c531"));
    stdout_of(
        &Command::new("diff").arg("-r").args([nodes.folder(), recorded.folder()]).output().unwrap(),
    );
}

/// Listens at an address, and answers every hello as 0.8 answers that of a later version. Returns
/// the function that stops it.
fn start_seed_of_0_8(address: &str) -> impl FnOnce() + use<> {
    let seed = TcpListener::bind(address).unwrap();
    let (address, stopped) = (seed.local_addr().unwrap(), Arc::new(AtomicBool::new(false)));
    let refusal = CloseReason::Protocol { min: 2, max: 2 }.frame(Class::Control);
    let stop = stopped.clone();
    let thread = std::thread::spawn(move || {
        for mut stream in seed.incoming().flatten().take_while(|_| !stopped.load(Relaxed)) {
            // The node may have exited.
            stream.read(&mut [0; 1024]).and_then(|_| stream.write_all(&refusal)).ok();
        }
    });
    move || {
        stop.store(true, Relaxed);
        // This wakes the listener, unless a node has already done so.
        TcpStream::connect(address).ok();
        thread.join().unwrap();
    }
}

/// Connects to node 0 as a node of 0.8, and returns the response.
fn connect_as_0_8(nodes: &Nodes, cluster: ClusterId, node: NodeId) -> Vec<u8> {
    let hello = Hello { protocol_min: 2, protocol_max: 2, cluster, ..Hello::blank(node, 1, 1) };
    let mut stream = TcpStream::connect(nodes.address(0, Port::Peer)).unwrap();
    stream.write_all(&hello.frame(Class::Control)).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    response
}

#[test]
fn hold_at_level_8_is_refused_and_changes_nothing() {
    let nodes = unpack(&archive("483c531"));
    assert_refused(&nodes, &["node.feature_level_max=8"], "held at feature level 8");
}

#[test]
fn start_beside_a_seed_of_0_8_is_refused_and_changes_nothing() {
    let nodes = unpack(&archive("483c531"));
    let address = nodes.address(2, Port::Peer);
    let stop_seed = start_seed_of_0_8(&address);
    assert_refused(&nodes, &[], &format!("its seed {address} runs a version before 0.9"));
    stop_seed();
}

#[test]
fn node_stops_when_a_member_of_0_8_connects() {
    let mut nodes = unpack(&archive("483c531"));
    nodes.start(0, &["node.seeds=[]"]);
    let document = nodes.json(0, "/v1/cluster/document");
    let cluster = serde_json::from_value(document["document"]["clusterId"].clone()).unwrap();
    let connect = |node: NodeId| assert!(!connect_as_0_8(&nodes, cluster, node).is_empty());
    // A node that has left the cluster is no obstacle.
    connect(NodeId::from_bytes([8; 16]));
    std::thread::sleep(std::time::Duration::from_secs(1));
    let own = nodes.json(0, "/v1/status")["answeredBy"].clone();
    let mut members = document["document"]["members"].as_object().unwrap().keys();
    let member = members.find(|member| own != **member).unwrap();
    connect(serde_json::from_value(member.as_str().into()).unwrap());

    let status = nodes.wait_for_exit(0);
    let said = std::fs::read_to_string(nodes.folder().join("log-0")).unwrap();
    assert_eq!(status.code(), Some(2), "{said}");
    assert!(said.contains(&format!("its member {member} runs a version before 0.9")), "{said}");
}

#[test]
fn minority_at_level_8_serves_nothing_until_a_majority_has_raised_it() {
    let mut nodes = unpack(&archive("483c531"));
    nodes.start(0, &[]);
    eventually(|| match nodes.http(0, Port::Http, "PUT /v1/kv/carts/early?w=one v")? {
        (503, _, body) if body.contains("start a majority on this one") => Ok(()),
        (503, _, body) => Err(body),
        other => panic!("{other:?}"),
    });
    let status = nodes.json(0, "/v1/status");
    assert!(status["next"]["text"].as_str().unwrap().starts_with("finish the upgrade"), "{status}");
    assert!(status["recovery"].is_null(), "{status}");
    let (_, _, refused) = nodes.http(0, Port::Admin, "POST /v1/cluster/recover {}").unwrap();
    assert!(refused.contains("feature_level_too_low"), "{refused}");
    // This is how 0.8 opens its volume.
    let member = meta::load_versioned(&RealDisk, &nodes.folder().join("node-0/member"), 1);
    assert!(matches!(member, Err(OpenError::NewerVersion { found: 9, .. })), "{member:?}");

    (1..3).for_each(|node| nodes.start(node, &[]));
    nodes.wait_for(3);
    assert_level(&nodes, 9);
    assert_eq!(nodes.send(0, "GET /v1/kv/carts/plain3"), "200 text/plain milk");

    // The fourth member returns on 0.8. A claim of another cluster would have it emptied.
    let document = &nodes.json(0, "/v1/cluster/document")["document"];
    let up =
        Vec::from_iter((0..3).map(|node| nodes.json(node, "/v1/status")["answeredBy"].clone()));
    let mut members = document["members"].as_object().unwrap().keys().map(|id| json!(id));
    let late = members.find(|member| !up.contains(member)).unwrap();
    let cluster = serde_json::from_value(document["clusterId"].clone()).unwrap();
    let response = connect_as_0_8(&nodes, cluster, serde_json::from_value(late.clone()).unwrap());
    assert_eq!(response, CloseReason::Protocol { min: 9, max: 10 }.frame(Class::Control));
    let status = nodes.json(0, "/v1/status");
    assert_eq!(status["featureLevel"]["refused"], json!([late]));
    assert!(status["next"]["text"].as_str().unwrap().ends_with("same data directory"), "{status}");

    // Node 2 has not met it, and must not give it up either.
    eventually(|| {
        let status = nodes.json(2, "/v1/status");
        (status["featureLevel"]["refused"] == json!([late])).then_some(()).ok_or(status.to_string())
    });
    let leave = json!({"id": "out", "kind": "leave", "node": late});
    for request in
        [format!("operations {leave}"), format!("cluster/recover {}", json!({"lost": [late]}))]
    {
        let (_, _, body) = nodes.http(2, Port::Admin, &format!("POST /v1/{request}")).unwrap();
        assert!(body.contains("member_too_old"), "{body}");
    }
}

#[test]
fn empty_node_forms_no_cluster_beside_a_node_of_0_8() {
    for is_seed in [true, false] {
        let mut nodes = Nodes::new(KVASIR, "127.0.0.1");
        let stop_seed = is_seed.then(|| start_seed_of_0_8(&nodes.address(1, Port::Peer)));
        nodes.start(0, &[]);
        let own = nodes.json(0, "/v1/status")["answeredBy"].clone();
        if !is_seed {
            connect_as_0_8(&nodes, ClusterId::from_bytes([7; 16]), NodeId::from_bytes([8; 16]));
        }
        let log = || std::fs::read_to_string(nodes.folder().join("log-0")).unwrap();
        eventually(|| log().contains("before 0.9").then_some(()).ok_or_else(log));
        let init = json!({"clusterName": "c", "replication": {"dc1": 1}, "nodes": [own]});
        let init = format!("POST /v1/cluster/init {init}");
        let (status, _, body) = nodes.http(0, Port::Admin, &init).unwrap();
        assert!(status == 409 && body.contains("upgrade that cluster"), "{body}");

        let Some(stop_seed) = stop_seed else { continue };
        stop_seed();
        std::thread::sleep(std::time::Duration::from_secs(3));
        assert_eq!(nodes.http(0, Port::Admin, &init).unwrap().0, 409, "it is being upgraded");
        nodes.start(1, &[]);
        eventually(|| match nodes.http(0, Port::Admin, &init)? {
            (200..300, _, _) => Ok(()),
            (_, _, body) => Err(body),
        });
    }
}
