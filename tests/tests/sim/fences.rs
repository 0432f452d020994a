//! The fencing numbers of a key rise, whatever the clocks say and whatever happens to its record.

use std::time::Duration;

use hyper::Method;
use kvasir::planted::Planted;
use kvasir_cli::backup::destination::DestinationSpec;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::HttpRequest;
use kvasir_tests::sim::{Sim, run};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::sim::backup::{ClientFactory, back_up, restore_backup};
use crate::sim::database::{Database, MANY_KEYS, sleep_secs};

const HOSTS: usize = 5;
const HOUR_MS: i64 = 3_600_000;
const FAST_RECLAIM: &[&str] = &["reclaim.generation=2s", "reclaim.min_age=5s", "reclaim.pause=2s"];

/// Takes and releases a lock through each host, and records its fencing numbers.
async fn take_turns(sim: &Sim, fences: &mut Vec<u64>) {
    let http = sim.client(Duration::from_secs(10));
    for server in sim.servers() {
        for (method, condition) in [(Method::PUT, "if-none-match"), (Method::DELETE, "if-match")] {
            let mut request = HttpRequest::new(method.clone(), "/v1/kv/redis-0/lock");
            request.headers.push((condition, "*".to_owned()));
            let response = http.send(&server, request).await.expect("a response");
            assert_eq!(response.status, 204, "{}", response.text());
            if method == Method::PUT {
                let fence = response.header("x-kvasir-fence").expect("a fencing number");
                fences.push(fence.parse().expect("a number"));
            }
        }
    }
}

async fn holders(sim: &Sim) -> Vec<usize> {
    let mut found = Vec::new();
    for host in 0..HOSTS {
        let replica = sim.replica(host, "redis-0", "lock").await;
        found.extend(replica.into_iter().filter(|replica| replica.found).map(|_| host));
    }
    found
}

async fn cluster(seed: u64, settings: &[&str]) -> Database {
    Database::new(seed, (HOSTS, HOSTS), settings, Planted::default()).await
}

async fn set_all_clocks(sim: &Sim, skew_ms: i64) {
    (0..HOSTS).for_each(|host| sim.set_clock_skew(host, skew_ms));
    sleep_secs(3).await;
}

/// Returns a cluster whose clocks are all an hour ahead, and the numbers that it has issued.
async fn cluster_ahead(settings: &[&str]) -> (Database, Vec<u64>) {
    let (database, mut fences) = (cluster(4, settings).await, Vec::new());
    set_all_clocks(&database, HOUR_MS).await;
    take_turns(&database, &mut fences).await;
    assert!(fences[0] / 1_000 > database.wall_ms() + HOUR_MS as u64 / 2);
    (database, fences)
}

async fn assert_next_are_higher(sim: &Sim, fences: &mut Vec<u64>) {
    take_turns(sim, fences).await;
    assert!(fences.is_sorted_by(|a, b| a < b), "{fences:?}");
}

#[test]
fn fences_rise_after_a_correction_of_all_clocks_and_clears() {
    run(async {
        let (database, mut fences) = cluster_ahead(&[]).await;
        set_all_clocks(&database, 0).await;
        for host in 0..2 {
            database.for_each_number(0, MANY_KEYS, "SET k# v").await;
            let before = database.incarnation(host);
            assert_eq!(database.command(host, "FLUSHDB").await, "OK");
            assert!(database.incarnation(host) > before);
            assert_next_are_higher(&database, &mut fences).await;
        }
    });
}

#[test]
fn fences_rise_after_a_correction_and_a_script_that_reads_the_time() {
    run(async {
        let (database, mut fences) = cluster_ahead(&[]).await;
        set_all_clocks(&database, 0).await;
        let time = database.command(0, "EVAL return(redis.call('TIME')[1]) 1 lock").await;
        assert!(time.parse::<u64>().expect("seconds").abs_diff(database.wall_ms() / 1_000) <= 1);
        assert_next_are_higher(&database, &mut fences).await;
    });
}

#[test]
fn fences_rise_after_an_erasure_and_a_restart_with_corrected_clocks() {
    run(async {
        let (mut database, mut fences) = cluster_ahead(FAST_RECLAIM).await;
        wait_for_erasure(&database).await;
        for host in 0..HOSTS {
            database.crash(host, Crash::DropAll).await;
        }
        set_all_clocks(&database, 0).await;
        (0..HOSTS).for_each(|host| database.start(host));
        sleep_secs(10).await;
        assert_next_are_higher(&database, &mut fences).await;
    });
}

#[test]
fn fences_rise_after_a_restore_into_a_cluster_with_earlier_clocks() {
    let folder = tempfile::tempdir().expect("a folder");
    run(async {
        let spec = DestinationSpec::Folder(folder.path().to_owned());
        let place = spec.open(true, Duration::from_secs(60)).await.expect("a folder");
        let ((source, mut fences), rng) =
            (cluster_ahead(&[]).await, &mut SmallRng::seed_from_u64(1));
        back_up(&place, &spec, &ClientFactory::new(&source), rng).await;
        drop(source);
        let restored = cluster(5, &[]).await;
        restore_backup(&place, &spec, &ClientFactory::new(&restored), rng).await;
        assert_next_are_higher(&restored, &mut fences).await;
    });
}

#[test]
fn restore_with_a_floor_beyond_exact_numbers_is_refused() {
    run(async {
        let database = cluster(6, &[]).await;
        let epoch = database.json(0, Method::GET, "/v1/buckets", "").await["epoch"].as_u64();
        let path = format!("/v1/restores/{}", epoch.expect("an epoch") + 1);
        let lock = format!(r#"{{"source":{{"backup":"b"}},"fenceFloorUs":{}}}"#, 1_u64 << 53);
        let response = database.http(0, Method::PUT, &path, &lock).await;
        assert!(response.status == 400 && response.text().contains("fenceFloorUs"));
        let mut fences = Vec::new();
        take_turns(&database, &mut fences).await;
        assert!(fences[0] / 1_000 <= database.wall_ms());
    });
}

async fn wait_for_erasure(sim: &Sim) {
    let erased = async {
        while !holders(sim).await.is_empty() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(300), erased).await.expect("the key is erased");
}

#[test]
fn fences_rise_after_a_wrong_clock_and_an_erasure() {
    run(async {
        let (sim, mut fences) = (cluster(3, FAST_RECLAIM).await, Vec::new());
        take_turns(&sim, &mut fences).await;
        let owner = holders(&sim).await[0];
        for skew_ms in [-2_000, 90_000, 0] {
            sim.set_clock_skew(owner, skew_ms);
            take_turns(&sim, &mut fences).await;
        }
        wait_for_erasure(&sim).await;
        assert_next_are_higher(&sim, &mut fences).await;
    });
}
