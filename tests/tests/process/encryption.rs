//! From plain connections to encrypted ones and back, and from one CA to another while a node is down: clients write
//! and read all the time, and no request fails. Files that cannot be used change nothing, and are reported.

use std::time::{Duration, Instant};

use hyper::Method;
use kvasir_certificates::Authority;
use kvasir_tests::check::{Demand, Operation, Outcome};
use kvasir_tests::load::Plan;
use kvasir_tests::load::http::Ask;
use kvasir_tests::load::run::Aim;
use kvasir_tests::process::secured::{SecuredDial, authority};
use kvasir_tests::process::{Cluster, Load, PATIENCE, run};

const KEYS: u32 = 60;
/// Operations that must end after each step.
const ENOUGH: usize = 150;
/// The admin port takes both kinds throughout: the test itself talks plain.
const ADMIN: &str = "admin: prefer\n";

fn levels(of_others: &str, of_clients: &str) -> String {
    format!("peers: {of_others}\nhttp: {of_clients}\n{ADMIN}")
}

/// Turns all nodes, each within two seconds in which others are turned already or not yet.
async fn turn(cluster: &Cluster, load: &Load, of_others: &str, of_clients: &str) {
    (0..3).for_each(|node| cluster.turn(node, &levels(of_others, of_clients)));
    let turned = |tls: &serde_json::Value| {
        tls["levels"]["peers"] == of_others && tls["levels"]["http"] == of_clients
    };
    for node in 0..3 {
        cluster.until_secured(node, turned).await;
    }
    load.goes_on(ENOUGH).await;
}

/// Gives these nodes new files and waits until they are in force, which their end shows; a node that is down finds them
/// when it starts.
async fn certify(
    cluster: &Cluster,
    (up, days): (&[usize], u32),
    by: &Authority,
    believed: &[&Authority],
) {
    let mut before = Vec::new();
    for node in up {
        before.push(cluster.json(*node, Method::GET, "/v1/status", None).await.1["tls"].clone());
    }
    (0..3).for_each(|node| cluster.certify(node, days, by, believed));
    for (node, before) in up.iter().zip(before) {
        cluster.until_secured(*node, |tls| tls["expires"] != before["expires"]).await;
    }
}

async fn all_proven(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.until_secured(*node, |tls| tls["plainPeers"] == 0).await;
    }
}

async fn plainly(cluster: &Cluster) -> u16 {
    let ask = Ask::new(Method::GET, "/v1/kv/check/key-1");
    cluster.ask(0, ask).await.expect("an answer").status
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn a_cluster_changes_over_and_changes_its_ca_and_nobody_is_refused() {
    run(async {
        let (old, new) = (authority(), authority());
        let mut cluster = Cluster::on_three();
        for node in 0..3 {
            cluster.secure(node);
            cluster.certify(node, 80, &old, &[&old]);
            cluster.turn(node, &levels("off", "off"));
        }
        cluster.start_all().await;
        cluster.form(3, 3).await;
        let dial = SecuredDial::new(&[&old, &new]);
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
        let aim = Aim { servers, level, query: "timeout=10s&sloppy=false".into(), think_ms: 30 };
        let mut load = Load::start_over(plan, aim, dial.clone()).await;

        turn(&cluster, &load, "prefer", "prefer").await;
        dial.encrypt(true);
        all_proven(&cluster, &[0, 1, 2]).await;
        turn(&cluster, &load, "require", "require").await;
        assert_eq!(plainly(&cluster).await, 400, "nobody talks plain any more");

        // A new CA, believed before it issues anything, while a node is down. That one finds the present files.
        cluster.signal(2, "TERM");
        // Clients live on this thread, and go on while the node stops.
        let until = Instant::now() + PATIENCE;
        while cluster.ended(2).is_none() {
            assert!(Instant::now() < until, "the node does not stop");
            load.goes_on(1).await;
        }
        for (days, by) in [(81, &old), (82, &new)] {
            certify(&cluster, (&[0, 1], days), by, &[&old, &new]).await;
            load.goes_on(ENOUGH).await;
        }
        cluster.restart(2).await;
        certify(&cluster, (&[0, 1, 2], 83), &new, &[&new]).await;
        load.goes_on(ENOUGH).await;

        turn(&cluster, &load, "prefer", "prefer").await;
        dial.encrypt(false);
        turn(&cluster, &load, "off", "prefer").await;
        assert_ne!(plainly(&cluster).await, 400, "plain requests are taken again");
        load.stop().await;
        // Whoever found nobody at the node that was stopped went on at another one.
        let nobody = |line: &String| {
            line.contains(&cluster.nodes[2].http) && line.contains("Connection refused")
        };
        let history = load.recorder.history();
        let failed = history.operations.iter().filter(|operation| operation.outcome != Outcome::Ok);
        let mut failed = failed.map(Operation::failure).filter(|line| !nobody(line));
        assert_eq!(failed.next(), None);
        let demand = Demand { operations: 5 * ENOUGH, ok_percent: 90, settled_keys: KEYS as usize };
        load.judged(&cluster, demand).await.assert_good();
    });
}

#[test]
#[ignore = "starts real nodes: tests/run slow"]
fn each_file_that_cannot_be_used_is_reported_and_the_last_certificates_stay() {
    run(async {
        let (ca, mut cluster) = (authority(), Cluster::on_three());
        cluster.secure(0);
        cluster.certify(0, 80, &ca, &[&ca]);
        cluster.turn(0, &levels("require", "require"));
        cluster.spawn(0);
        cluster.until_live(0).await;
        let failed = || cluster.metric(0, "kvasir_tls_reload_failed");
        assert_eq!(failed().await, 0.0);
        let folder = cluster.certificates(0);
        let mut broken = None;
        for name in ["tls.key", "ca.crt"] {
            // The next is broken before the last is repaired: the node never sees sound files between them.
            let sound = std::fs::read(folder.join(name)).expect("a file");
            std::fs::write(folder.join(name), "not PEM").expect("a file");
            if let Some((name, sound)) = broken.replace((name, sound)) {
                std::fs::write(folder.join(name), sound).expect("a file");
            }
            let until = Instant::now() + PATIENCE;
            let tells = |line: &str| line.contains("keeping the previous") && line.contains(name);
            while !cluster.log(0).lines().any(tells) {
                assert!(Instant::now() < until, "nothing of {name} in {}", cluster.log(0));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(failed().await, 1.0);
            assert_eq!(plainly(&cluster).await, 400, "the port still wants TLS");
        }
        certify(&cluster, (&[0], 81), &ca, &[&ca]).await;
        let until = Instant::now() + PATIENCE;
        while failed().await != 0.0 {
            assert!(Instant::now() < until, "the gauge stays at 1");
        }
    });
}
