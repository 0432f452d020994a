//! Enables TLS, rotates the CA while a node is down, and disables TLS again, all under load and
//! without a failed request. Invalid certificate files are reported and have no effect.

use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_certificates::Authority;
use kvasir_tests::check::{MinimumActivity, Operation, Outcome};
use kvasir_tests::load::Plan;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::load::run::LoadTarget;
use kvasir_tests::process::secured::{TlsDialer, new_ca};
use kvasir_tests::process::{Cluster, Load, TIMEOUT, run};

const KEYS: u32 = 60;
/// The number of operations that must complete after each step.
const OPERATIONS_PER_STEP: usize = 150;
/// The admin port accepts both TLS and plaintext throughout, because the test uses plaintext.
const ADMIN_LEVEL: &str = "admin: prefer\n";

fn levels_file(peer_level: &str, client_level: &str) -> String {
    format!("peers: {peer_level}\nhttp: {client_level}\n{ADMIN_LEVEL}")
}

/// Sets the TLS levels of all nodes. Each applies them within two seconds, so the levels briefly
/// differ between nodes.
async fn set_levels(cluster: &Cluster, load: &Load, peer_level: &str, client_level: &str) {
    (0..3).for_each(|node| cluster.set_tls_levels(node, &levels_file(peer_level, client_level)));
    let is_applied = |tls: &serde_json::Value| {
        tls["levels"]["peers"] == peer_level && tls["levels"]["http"] == client_level
    };
    for node in 0..3 {
        cluster.wait_for_tls_status(node, is_applied).await;
    }
    load.wait_for_operations(OPERATIONS_PER_STEP).await;
}

/// Writes new certificates for all nodes, and waits until the nodes in `up` report a new expiry
/// date. A stopped node loads them when it starts.
async fn reissue_certificates(
    cluster: &Cluster,
    (up, days): (&[usize], u32),
    issuer: &Authority,
    trusted: &[&Authority],
) {
    let mut before = Vec::new();
    for node in up {
        before.push(cluster.json(*node, Method::GET, "/v1/status", None).await.1["tls"].clone());
    }
    (0..3).for_each(|node| cluster.issue_certificate(node, days, issuer, trusted));
    for (node, before) in up.iter().zip(before) {
        cluster.wait_for_tls_status(*node, |tls| tls["expires"] != before["expires"]).await;
    }
}

async fn wait_for_no_plaintext_peers(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.wait_for_tls_status(*node, |tls| tls["plainPeers"] == 0).await;
    }
}

async fn plaintext_status(cluster: &Cluster) -> u16 {
    let request = HttpRequest::new(Method::GET, "/v1/kv/check/key-1");
    cluster.request(0, request).await.expect("a response").status
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn tls_rollout_and_ca_rotation_fail_no_requests() {
    run(async {
        let (old, new) = (new_ca(), new_ca());
        let mut cluster = Cluster::three_on_loopback();
        for node in 0..3 {
            cluster.enable_tls(node);
            cluster.issue_certificate(node, 80, &old, &[&old]);
            cluster.set_tls_levels(node, &levels_file("off", "off"));
        }
        cluster.start_all().await;
        cluster.form(3, 3).await;
        let dial = TlsDialer::new(&[&old, &new]);
        let plan = Plan {
            seed: 26,
            clients: 12,
            operations: u32::MAX,
            keys: KEYS,
            read_percent: 40,
            delete_percent: 4,
            token_percent: 60,
            padding: 100,
        };
        let (servers, level) = (cluster.servers(), "quorum".to_string());
        let target =
            LoadTarget { servers, level, query: "timeout=10s&sloppy=false".into(), think_ms: 30 };
        let mut load = Load::start_with_dialer(plan, target, dial.clone()).await;

        set_levels(&cluster, &load, "prefer", "prefer").await;
        dial.set_encrypted(true);
        wait_for_no_plaintext_peers(&cluster, &[0, 1, 2]).await;
        set_levels(&cluster, &load, "require", "require").await;
        assert_eq!(plaintext_status(&cluster).await, 400, "plaintext is rejected");

        // Rotate the CA while a node is down, trusting the new CA before it issues certificates.
        // The stopped node loads the current files when it restarts.
        cluster.signal(2, "TERM");
        // The clients run on this thread, so keep them running while the node stops.
        let deadline = Instant::now() + TIMEOUT;
        while cluster.try_wait(2).is_none() {
            assert!(Instant::now() < deadline, "the node does not stop");
            load.wait_for_operations(1).await;
        }
        for (days, issuer) in [(81, &old), (82, &new)] {
            reissue_certificates(&cluster, (&[0, 1], days), issuer, &[&old, &new]).await;
            load.wait_for_operations(OPERATIONS_PER_STEP).await;
        }
        cluster.restart(2).await;
        reissue_certificates(&cluster, (&[0, 1, 2], 83), &new, &[&new]).await;
        load.wait_for_operations(OPERATIONS_PER_STEP).await;

        set_levels(&cluster, &load, "prefer", "prefer").await;
        dial.set_encrypted(false);
        set_levels(&cluster, &load, "off", "prefer").await;
        assert_ne!(plaintext_status(&cluster).await, 400, "plaintext is accepted again");
        load.stop().await;
        // Clients that could not connect to the stopped node moved on to another.
        let is_refused_by_stopped_node = |line: &String| {
            line.contains(&cluster.nodes[2].http) && line.contains("Connection refused")
        };
        let history = load.recorder.history();
        let failed = history.operations.iter().filter(|operation| operation.outcome != Outcome::Ok);
        let mut failed = failed
            .map(Operation::describe_failure)
            .filter(|line| !is_refused_by_stopped_node(line));
        assert_eq!(failed.next(), None);
        let requirements = MinimumActivity {
            operations: 5 * OPERATIONS_PER_STEP,
            ok_percent: 90,
            settled_keys: KEYS as usize,
        };
        load.finish_and_check(&cluster, requirements).await.assert_no_violations();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn tls_reload_reports_bad_files_and_keeps_previous_certificates() {
    run(async {
        let (ca, mut cluster) = (new_ca(), Cluster::three_on_loopback());
        cluster.enable_tls(0);
        cluster.issue_certificate(0, 80, &ca, &[&ca]);
        cluster.set_tls_levels(0, &levels_file("require", "require"));
        cluster.spawn(0);
        cluster.wait_until_live(0).await;
        let failed = || cluster.metric(0, "kvasir_tls_reload_failed");
        assert_eq!(failed().await, 0.0);
        let dir = cluster.certificate_dir(0);
        let mut corrupted = None;
        for name in ["tls.key", "ca.crt"] {
            // Corrupt the next file before restoring the previous one, so that at least one file is
            // invalid throughout.
            let intact = std::fs::read(dir.join(name)).expect("a file");
            std::fs::write(dir.join(name), "not PEM").expect("a file");
            if let Some((name, intact)) = corrupted.replace((name, intact)) {
                std::fs::write(dir.join(name), intact).expect("a file");
            }
            let deadline = Instant::now() + TIMEOUT;
            let is_warning =
                |line: &str| line.contains("keeping the previous") && line.contains(name);
            while !cluster.log(0).lines().any(is_warning) {
                assert!(Instant::now() < deadline, "nothing of {name} in {}", cluster.log(0));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(failed().await, 1.0);
            assert_eq!(plaintext_status(&cluster).await, 400, "the port still wants TLS");
        }
        reissue_certificates(&cluster, (&[0], 81), &ca, &[&ca]).await;
        let deadline = Instant::now() + TIMEOUT;
        while failed().await != 0.0 {
            assert!(Instant::now() < deadline, "the gauge stays at 1");
        }
    });
}
