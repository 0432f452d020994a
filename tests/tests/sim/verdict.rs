//! Compares the status's safety verdict with the results of requests to every partition.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::{Status, Verdict};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::sleep;

/// Long enough for gossip to agree on which nodes are down.
const GOSSIP_DELAY: Duration = Duration::from_secs(40);

async fn status(sim: &Sim, host: usize) -> Status {
    let response = sim.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
    serde_json::from_slice(&response.body).expect("a status")
}

/// Returns one key in each partition.
async fn keys(sim: &Sim, prefix: &str, host: usize) -> Vec<String> {
    let (total, mut keys) = (status(sim, host).await.partitions.total, BTreeMap::new());
    for key in (0..).map(|number| format!("{prefix}{number}")) {
        let partition = sim.replica(host, "b", &key).await.expect("it serves").partition;
        keys.insert(partition.index, key);
        if keys.len() == total as usize {
            break;
        }
    }
    keys.into_values().collect()
}

/// Counts the partitions in which a write or a read of a new key fails.
async fn count_failing_partitions(sim: &Sim, host: usize, kind: &str, round: usize) -> u32 {
    let (client, server) = (sim.client(Duration::from_secs(30)), &sim.servers()[host]);
    let query = if kind == "strict" { "?sloppy=false" } else { "" };
    let mut failed = 0;
    for key in keys(sim, &format!("{kind}-{round}-"), host).await {
        let path = format!("/v1/kv/b/{key}{query}");
        let mut put = HttpRequest { body: "v".into(), ..HttpRequest::new(Method::PUT, &path) };
        put.headers.extend((kind == "atomic").then(|| ("if-none-match", "*".to_owned())));
        let written = client.send(server, put).await.expect("a response").status == 204;
        let read =
            client.send(server, HttpRequest::new(Method::GET, &path)).await.expect("a response");
        failed += u32::from(!written || read.status != 200);
    }
    failed
}

/// Crashes up to four nodes in a seeded order, always leaving one. Returns the verdict at the start
/// and after each crash.
async fn verdicts(seed: u64, nodes: usize) -> Vec<Verdict> {
    let mut sim = match nodes {
        1 => Sim::formed(seed, 1, 1, &[]).await,
        _ => Sim::formed_with_spares(seed, (nodes, nodes), Some(5), &[]).await,
    };
    let mut up = Vec::from_iter(0..nodes);
    up.shuffle(&mut SmallRng::seed_from_u64(seed));
    let (host, mut verdicts) = (up[0], Vec::new());
    for round in 0..nodes.min(5) {
        if round > 0 {
            sim.crash(up.pop().expect("a node"), Crash::Process).await;
        }
        sleep(GOSSIP_DELAY).await;
        let Status { safety, partitions, .. } = status(&sim, host).await;
        let mut failed = [0; 3];
        for (count, kind) in failed.iter_mut().zip(["plain", "strict", "atomic"]) {
            *count = count_failing_partitions(&sim, host, kind, round).await;
        }
        let context = format!("seed {seed}, {round} of {nodes} down: {safety:?} {partitions:?}");
        assert_eq!(
            failed,
            [partitions.unavailable, partitions.unwritable, partitions.no_quorum],
            "{context}"
        );
        let expected = match failed {
            _ if partitions.no_owner > 0 => Verdict::Missing,
            [plain, _, _] if plain > 0 => Verdict::Unavailable,
            _ if round > 0 => Verdict::Degraded,
            _ => Verdict::Safe,
        };
        assert_eq!(safety.verdict, expected, "{context}");
        if expected == Verdict::Degraded {
            assert_eq!(safety.sentence.contains("atomic"), failed[2] > 0, "{context}");
        }
        verdicts.push(safety.verdict);
    }
    verdicts
}

#[test]
fn verdict_matches_requests_on_small_clusters() {
    use Verdict::{Degraded, Missing, Safe, Unavailable};
    assert_eq!(run(verdicts(1, 1)), [Safe]);
    assert_eq!(run(verdicts(2, 3)), [Safe, Degraded, Unavailable]);
    for seed in [3, 4] {
        let five = run(verdicts(seed, 5));
        assert_eq!((&five[..3], five[4]), (&[Safe, Degraded, Degraded][..], Missing));
    }
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn verdict_matches_requests_on_twelve_nodes() {
    assert_eq!(run(verdicts(5, 12))[..3], [Verdict::Safe, Verdict::Degraded, Verdict::Degraded]);
}
