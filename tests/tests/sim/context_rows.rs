//! A causal context has one row for each node boot that wrote the key. Reclaim prunes the rows of
//! past boots, even from keys that are written continuously, without losing or resurrecting a
//! value.

use std::time::Duration;

use hyper::Method;
use kvasir_admin_api::ReplicaRead;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use tokio::time::{Instant, sleep};

/// Makes reclaim finish within a short test.
const FAST_RECLAIM: &[&str] = &["reclaim.generation=1s", "reclaim.min_age=1h", "reclaim.pause=1s"];
const NO_RECLAIM: &[&str] = &["reclaim.generation=1s", "reclaim.rate=0"];
const KEYS: usize = 12;
/// The number of boots of each node.
const BOOTS: usize = 6;
/// The most rows that may remain for a key: seven old ones, which are too few for reclaim to
/// rewrite the record, plus one for each owner's current boot.
const ROWS_MAX: usize = 7 + 3;

async fn send(sim: &Sim, host: usize, request: HttpRequest) -> HttpResponse {
    let client = sim.client(Duration::from_secs(20));
    client.send(&sim.servers()[host], request).await.expect("a response")
}

/// Reads a key through a host and overwrites it with the read's context.
async fn overwrite(sim: &Sim, host: usize, key: usize, value: &str) {
    let path = format!("/v1/kv/b/k{key}");
    let read = send(sim, host, HttpRequest::new(Method::GET, format!("{path}?r=quorum"))).await;
    let mut put = HttpRequest::new(Method::PUT, format!("{path}?w=all"));
    put.body = value.to_string().into();
    if let Some(token) = read.header("x-kvasir-context") {
        put.headers.push(("x-kvasir-context", token.to_string()));
    }
    let response = send(sim, host, put).await;
    assert_eq!(response.status, 204, "{}", response.text());
}

async fn read_replicas(sim: &Sim, key: usize) -> Vec<ReplicaRead> {
    let mut replicas = Vec::new();
    for host in 0..3 {
        replicas.push(sim.replica(host, "b", &format!("k{key}")).await.expect("it serves"));
    }
    replicas
}

/// Returns the largest number of context rows in any replica of any key.
async fn longest_context(sim: &Sim) -> usize {
    let mut longest = 0;
    for key in 0..KEYS {
        let rows = read_replicas(sim, key).await.into_iter().map(|read| read.context.len());
        longest = longest.max(rows.max().unwrap_or(0));
    }
    longest
}

/// Returns three nodes, each of which has written every key in each of its boots.
async fn cluster_written_in_many_boots(settings: &[&str]) -> Sim {
    let mut sim = Sim::formed(81, 3, 3, settings).await;
    sleep(Duration::from_secs(5)).await;
    for boot in 0..BOOTS {
        for key in 0..KEYS {
            for host in 0..3 {
                overwrite(&sim, host, key, &format!("{boot}-{host}")).await;
            }
        }
        for host in (0..3).filter(|_| boot + 1 < BOOTS) {
            sim.crash(host, Crash::DropAll).await;
            sim.start(host);
            sim.wait_until_ready(host).await;
            sleep(Duration::from_secs(5)).await;
        }
    }
    sim
}

#[test]
fn contexts_grow_with_each_boot_without_reclaim() {
    run(async {
        let sim = cluster_written_in_many_boots(NO_RECLAIM).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(longest_context(&sim).await, 3 * BOOTS);
        assert_eq!(sim.pruned_rows(), 0);
    });
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn contexts_stay_short_for_idle_and_busy_keys() {
    run(async {
        let sim = cluster_written_in_many_boots(FAST_RECLAIM).await;
        let (deadline, mut writes) = (Instant::now() + Duration::from_secs(200), 0);
        while writes < 40 || longest_context(&sim).await > ROWS_MAX {
            assert!(
                Instant::now() < deadline,
                "{} rows, {} folded",
                longest_context(&sim).await,
                sim.pruned_rows()
            );
            // Key 0 is written continuously.
            overwrite(&sim, writes % 3, 0, &format!("busy-{writes}")).await;
            writes += 1;
            sleep(Duration::from_millis(300)).await;
        }
        println!(
            "{} rows folded since the last start, {writes} writes meanwhile",
            sim.pruned_rows()
        );
        assert_eq!(sim.erased(), 0, "nothing was deleted");
        sleep(Duration::from_secs(30)).await;
        for key in 0..KEYS {
            let value = match key {
                0 => format!("busy-{}", writes - 1),
                _ => format!("{}-2", BOOTS - 1),
            };
            let read = HttpRequest::new(Method::GET, format!("/v1/kv/b/k{key}?r=all"));
            let read = send(&sim, key % 3, read).await;
            assert_eq!((read.status, read.text()), (200, value), "key {key}");
            let replicas = read_replicas(&sim, key).await;
            let first = replicas[0].digest.clone();
            assert!(replicas.iter().all(|read| read.digest == first), "{replicas:?}");
            // Each replica still has a write counter for its node's current boot.
            assert!(replicas.iter().all(|read| read.counting.is_some()), "{replicas:?}");
        }
        for host in 0..3 {
            overwrite(&sim, host, 1, "last").await;
        }
        let read = send(&sim, 0, HttpRequest::new(Method::GET, "/v1/kv/b/k1?r=all")).await;
        assert_eq!((read.status, read.text()), (200, "last".to_string()));
    });
}
