//! The verdict of the status, compared with what requests to every partition really get.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::Method;
use kvasir_core::admin_api::{Status, Verdict};
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::Ask;
use kvasir_tests::sim::{Sim, run};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use tokio::time::sleep;

/// Long enough for gossip to agree on who is down.
const SETTLE: Duration = Duration::from_secs(40);

async fn status(sim: &Sim, host: usize) -> Status {
    let answer = sim.admin(host, Method::GET, "/v1/status", None).await.expect("a response");
    serde_json::from_slice(&answer.body).expect("a status")
}

/// One key of each partition.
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

/// The number of partitions in which a write or a read of a new key fails.
async fn failures(sim: &Sim, host: usize, kind: &str, round: usize) -> u32 {
    let (client, server) = (sim.client(Duration::from_secs(30)), &sim.servers()[host]);
    let query = if kind == "strict" { "?sloppy=false" } else { "" };
    let mut failed = 0;
    for key in keys(sim, &format!("{kind}-{round}-"), host).await {
        let path = format!("/v1/kv/b/{key}{query}");
        let mut put = Ask { body: "v".into(), ..Ask::new(Method::PUT, &path) };
        put.headers.extend((kind == "atomic").then(|| ("if-none-match", "*".to_owned())));
        let written = client.ask(server, put).await.expect("a response").status == 204;
        let read = client.ask(server, Ask::new(Method::GET, &path)).await.expect("a response");
        failed += u32::from(!written || read.status != 200);
    }
    failed
}

/// Crashes nodes in a seeded order, up to four or all but one, and returns the verdicts on the way.
async fn verdicts(seed: u64, nodes: usize) -> Vec<Verdict> {
    let mut sim = match nodes {
        1 => Sim::formed(seed, 1, 1, &[]).await,
        _ => Sim::some_formed(seed, (nodes, nodes), Some(5), &[]).await,
    };
    let mut up = Vec::from_iter(0..nodes);
    up.shuffle(&mut SmallRng::seed_from_u64(seed));
    let (host, mut verdicts) = (up[0], Vec::new());
    for round in 0..nodes.min(5) {
        if round > 0 {
            sim.crash(up.pop().expect("a node"), Crash::Process).await;
        }
        sleep(SETTLE).await;
        let Status { safety, partitions, .. } = status(&sim, host).await;
        let mut failed = [0; 3];
        for (count, kind) in failed.iter_mut().zip(["plain", "strict", "atomic"]) {
            *count = failures(&sim, host, kind, round).await;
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
fn the_verdict_agrees_with_requests_on_one_three_and_five_nodes() {
    use Verdict::{Degraded, Missing, Safe, Unavailable};
    assert_eq!(run(verdicts(1, 1)), [Safe]);
    assert_eq!(run(verdicts(2, 3)), [Safe, Degraded, Unavailable]);
    for seed in [3, 4] {
        let five = run(verdicts(seed, 5));
        assert_eq!((&five[..3], five[4]), (&[Safe, Degraded, Degraded][..], Missing));
    }
}

#[test]
fn the_verdict_agrees_with_requests_on_twelve_nodes() {
    assert_eq!(run(verdicts(5, 12))[..3], [Verdict::Safe, Verdict::Degraded, Verdict::Degraded]);
}
