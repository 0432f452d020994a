//! Getting out of a full disk with nothing but the reserve, and what a node does if even that fails.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_storage::{Disk, Lane, Space};
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::sim::database::{Database, reply_text, sleep_secs};

const VOLUME_BYTES: u64 = 24 << 20;
const RESERVE_BYTES: f64 = (VOLUME_BYTES / 8) as f64;
/// The host with the small volume.
const SMALL: usize = 2;
/// More than fit on the small volume.
const KEYS: u64 = 2_400;
/// At this level, the vote for a delete stores the value again.
const LEVEL_9: &[&str] = &["node.feature_level_max=9"];

async fn send(sim: &Sim, host: usize, method: Method, path: &str, body: Vec<u8>) -> HttpResponse {
    let mut request = HttpRequest::new(method, path);
    request.body = body.into();
    sim.client(Duration::from_secs(20))
        .send(&sim.servers()[host], request)
        .await
        .expect("a response")
}

/// Returns a value that does not compress.
fn value(number: u64) -> Vec<u8> {
    value_of(10_000, number)
}

fn value_of(bytes: usize, number: u64) -> Vec<u8> {
    let mut value = vec![0; bytes];
    SmallRng::seed_from_u64(number).fill_bytes(&mut value);
    value
}

/// Returns the path of a key. Half of the keys are in the bucket `b0`, and half in `b1`.
fn path(number: u64) -> String {
    format!("/v1/kv/b{}/k{number}", number % 2)
}

/// Returns three members and two spare hosts.
async fn cluster(planted: Planted, keys: Range<u64>) -> Sim {
    let mut sim = Sim::new(7, 5, &[]);
    sim.planted = planted;
    sim.disk(SMALL).set_capacity(Some(VOLUME_BYTES));
    sim.form_with_spares(3, Some(4)).await;
    for number in keys {
        assert_eq!(send(&sim, 0, Method::PUT, &path(number), value(number)).await.status, 204);
    }
    sleep_secs(3).await;
    sim
}

/// Returns a cluster whose small volume was filled by writes, and then by another program.
async fn cluster_with_full_node() -> Sim {
    let sim = cluster(Planted::default(), 0..KEYS).await;
    assert_eq!(sim.metric(SMALL, "kvasir_disk_full").await, 1.0);
    assert_eq!(sim.metric(SMALL, "kvasir_disk_reserve_bytes").await, RESERVE_BYTES);
    take_free_space(&sim, SMALL);
    sim
}

fn take_free_space(sim: &Sim, host: usize) {
    let disk = sim.disk(host);
    let Space { free, .. } = disk.space(Path::new("")).expect("a disk");
    disk.plant(Path::new(&format!("data/other{}", disk.total_calls())), &vec![0; free as usize]);
}

async fn assert_gets_room(sim: &Sim) {
    let deadline = Instant::now() + Duration::from_secs(15);
    while sim.metric(SMALL, "kvasir_disk_full").await == 1.0 {
        assert!(Instant::now() < deadline, "{:?}", sim.disk(SMALL).space(Path::new("")));
        sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(sim.metric(SMALL, "kvasir_disk_reserve_bytes").await, RESERVE_BYTES);
}

async fn assert_serves(sim: &Sim, numbers: impl Iterator<Item = u64>) {
    for number in numbers {
        let read = send(sim, SMALL, Method::GET, &path(number), vec![]).await;
        assert!(read.status == 200 && read.body == value(number), "{number}: {}", read.status);
    }
}

async fn declare_bucket(sim: &Sim) {
    let mut request = HttpRequest::new(Method::PUT, "/v1/buckets/new");
    request.body = "{}".into();
    let declared = sim.client(Duration::from_secs(20)).send(&sim.servers()[0], request).await;
    let declared = declared.expect("a response");
    assert!(declared.status < 300, "{}", declared.text());
    sleep_secs(4).await;
}

async fn readiness(sim: &Sim) -> HttpResponse {
    sim.admin(SMALL, Method::GET, "/readyz", None).await.expect("a response")
}

#[test]
fn clear_frees_a_disk_without_a_free_byte() {
    run(async {
        let sim = cluster_with_full_node().await;
        let cleared = send(&sim, 0, Method::POST, "/v1/buckets/b0/clear", vec![]).await;
        assert_eq!(cleared.status, 200, "{}", cleared.text());
        assert_gets_room(&sim).await;
        assert_serves(&sim, (1..KEYS).step_by(20)).await;
    });
}

#[test]
fn deletes_free_a_disk_without_a_free_byte() {
    run(async {
        let sim = cluster_with_full_node().await;
        for number in (0..1_500).step_by(4) {
            let path = format!("{}?w=all&sloppy=false", path(number));
            let deleted = send(&sim, SMALL, Method::DELETE, &path, vec![]).await;
            assert_eq!(deleted.status, 204, "{number}: {}", deleted.text());
        }
        assert_gets_room(&sim).await;
        assert_serves(&sim, (1..KEYS).step_by(20)).await;
    });
}

#[test]
fn added_nodes_free_a_disk_without_a_free_byte() {
    run(async {
        let sim = cluster_with_full_node().await;
        for host in 3..5 {
            let node = sim.node_id(host).await;
            sim.run_operation(0, json!({"id": format!("j{host}"), "kind": "join", "node": node}))
                .await;
        }
        assert_gets_room(&sim).await;
        assert_serves(&sim, (0..KEYS).step_by(20)).await;
    });
}

#[test]
fn node_starts_on_a_disk_without_a_free_byte() {
    run(async {
        let mut sim = cluster(Planted::default(), 0..100).await;
        sim.crash(SMALL, Crash::DropAll).await;
        sim.disk(SMALL).set_capacity(Some(VOLUME_BYTES));
        take_free_space(&sim, SMALL);
        sim.start(SMALL);
        sim.wait_until_ready(SMALL).await;
        assert_eq!(sim.metric(SMALL, "kvasir_disk_full").await, 1.0);
        assert_serves(&sim, 0..100).await;
    });
}

#[test]
fn document_fits_on_a_disk_without_a_free_byte() {
    let keeps_up = |planted| {
        run(async {
            let sim = cluster(planted, 0..10).await;
            take_free_space(&sim, SMALL);
            declare_bucket(&sim).await;
            assert_eq!(readiness(&sim).await.status, 200);
            sim.document(SMALL) == sim.document(0)
        })
    };
    assert!(keeps_up(Planted::default()));
    assert!(!keeps_up(Planted::bug(Bug::DocumentNeedsFreeSpace)));
}

#[test]
fn node_that_cannot_store_the_document_refuses_requests_at_once() {
    run(async {
        let sim = cluster(Planted::default(), 0..10).await;
        sim.disk(SMALL).set_read_only(true);
        declare_bucket(&sim).await;
        let (ready, began) = (readiness(&sim).await, Instant::now());
        let read = send(&sim, SMALL, Method::GET, &path(0), vec![]).await;
        assert!(began.elapsed() < Duration::from_millis(100));
        for refusal in [ready, read] {
            let text = refusal.text();
            assert_eq!(refusal.status, 503, "{text}");
            assert!(text.contains("cannot store the cluster document"), "{text}");
        }
        sim.disk(SMALL).set_read_only(false);
        sim.wait_until_ready(SMALL).await;
        assert_serves(&sim, 0..10).await;
    });
}

#[test]
fn only_replica_reports_its_full_disk() {
    run(async {
        let sim = Sim::formed(7, 1, 1, &[]).await;
        sim.disk(0).use_up_space();
        sleep_secs(2).await;
        let refused = send(&sim, 0, Method::PUT, &path(0), value(0)).await;
        assert_eq!(refused.status, 507, "{}", refused.text());
    });
}

/// A file system soon frees a removed file by itself, whereas the simulated disk waits for a sync.
fn commit_journal_regularly(sim: &Sim, host: usize) {
    let disk = sim.disk(host).clone();
    tokio::spawn(async move {
        loop {
            for dir in ["data/store/tables", "data/store/log"] {
                _ = disk.sync_dir(Path::new(dir));
            }
            sleep(Duration::from_millis(20)).await;
        }
    });
}

/// Returns a cluster of small volumes, in which every node has every key.
async fn small_database(hosts: usize, settings: &[&str]) -> Database {
    let mut sim = Sim::new(7, hosts, settings);
    sim.redis = true;
    (0..hosts).for_each(|host| sim.disk(host).set_capacity(Some(VOLUME_BYTES)));
    sim.form(hosts).await;
    (0..hosts).for_each(|host| commit_journal_regularly(&sim, host));
    Database(sim)
}

async fn set(sim: &Sim, number: usize, bytes: usize) -> String {
    let (key, value) = (format!("k{number}"), value_of(bytes, number as u64));
    let set = [vec![Bytes::from("SET"), key.into(), value.into()]];
    let replies = sim.redis_client(Duration::from_secs(20)).send("n0:6379", &set).await;
    reply_text(&replies.expect("a reply")[0])
}

/// Stores Redis strings of these sizes, `k0` and so on.
async fn set_strings(sim: &Sim, sizes: &[usize]) {
    for (number, bytes) in sizes.iter().enumerate() {
        assert_eq!(set(sim, number, *bytes).await, "OK");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Leaves no node a free byte.
async fn fill_volumes(sim: &Sim) {
    // This write closes the log segment of the last value, whose space would be freed later.
    assert_eq!(send(sim, 0, Method::PUT, &path(0), value(0)).await.status, 204);
    for _ in 0..2 {
        sleep_secs(3).await;
        (0..sim.servers().len()).for_each(|host| take_free_space(sim, host));
    }
    sleep_secs(2).await;
}

/// Returns one node with Redis strings of these sizes, and without a free byte.
async fn full_database(sizes: &[usize], settings: &[&str]) -> Database {
    let database = small_database(1, settings).await;
    set_strings(&database, sizes).await;
    fill_volumes(&database).await;
    database
}

async fn assert_takes_values_soon(database: &Database) {
    sleep_secs(10).await;
    assert_eq!(database.command(0, "SET new value").await, "OK");
}

#[test]
fn pipelined_dels_of_large_strings_succeed_on_a_full_disk() {
    for settings in [&[], LEVEL_9] {
        run(async {
            let database = full_database(&[600_000; 20], settings).await;
            assert_eq!(database.for_each_number(0, 20, "DEL k#").await, ["1"; 20]);
            assert_takes_values_soon(&database).await;
        });
    }
}

#[test]
fn del_of_a_string_larger_than_the_reserve_succeeds_on_full_disks() {
    for (hosts, command) in [(1, "DEL k0"), (3, "UNLINK k0")] {
        run(async {
            let database = small_database(hosts, &[]).await;
            set_strings(&database, &[5_000_000]).await;
            fill_volumes(&database).await;
            assert_eq!(database.command(0, command).await, "1");
            assert_eq!(database.command(hosts - 1, "EXISTS k0").await, "0");
            assert_takes_values_soon(&database).await;
        });
    }
}

#[test]
fn del_of_a_collection_larger_than_the_reserve_succeeds_on_a_full_disk() {
    // The first hash has very many fields, and the second is stored as one plain record.
    for (settings, writes, words) in
        [(&[][..], 5, 1), (&["redis.large_collection_bytes=8MiB"], 1, 12)]
    {
        run(async {
            let database = small_database(1, settings).await;
            let random = &mut SmallRng::seed_from_u64(1);
            let mut text =
                |words| String::from_iter((0..words).map(|_| format!("{:x}", random.next_u64())));
            for _ in 0..writes {
                let fields =
                    String::from_iter((0..20_000).map(|_| format!(" {} {}", text(1), text(words))));
                assert_eq!(database.command(0, &format!("HSET hash{fields}")).await, "20000");
                sleep_secs(3).await;
            }
            fill_volumes(&database).await;
            assert_eq!(database.command(0, "DEL hash").await, "1");
            assert_takes_values_soon(&database).await;
        });
    }
}

#[test]
fn conditional_delete_of_a_value_larger_than_the_reserve_succeeds_on_a_full_disk() {
    run(async {
        let database = small_database(1, &["http.value_max_bytes=8MiB"]).await;
        let put = send(&database, 0, Method::PUT, "/v1/kv/b/k", value_of(4_000_000, 0)).await;
        assert_eq!(put.status, 204, "{}", put.text());
        fill_volumes(&database).await;
        let mut request = HttpRequest::new(Method::DELETE, "/v1/kv/b/k");
        request.headers.push(("if-match", "*".into()));
        let client = database.client(Duration::from_secs(20));
        let deleted = client.send(&database.servers()[0], request).await.expect("a response");
        assert_eq!(deleted.status, 204, "{}", deleted.text());
        assert_takes_values_soon(&database).await;
    });
}

#[test]
fn del_that_cannot_fit_below_level_10_changes_nothing() {
    run(async {
        let database = full_database(&[5_000_000, 10], LEVEL_9).await;
        let refused = database.command(0, "DEL k0").await;
        assert!(refused.starts_with("-MISCONF"), "{refused}");
        assert_eq!(database.command(0, "STRLEN k0").await, "5000000");
        assert_eq!(database.command(0, "DEL k1").await, "1");
        let deleted = database.http(0, Method::DELETE, "/v1/kv/redis-0/k0?w=quorum", "").await;
        assert_eq!(deleted.status, 204, "{}", deleted.text());
        assert_takes_values_soon(&database).await;
    });
}

#[test]
fn flushdb_removes_a_string_that_is_too_large_for_del() {
    run(async {
        // The database is so small that its keys are first deleted one by one.
        let database = full_database(&[2_000_000, 10], LEVEL_9).await;
        assert!(database.command(0, "DEL k0").await.starts_with("-MISCONF"));
        assert_eq!(database.command(0, "FLUSHDB").await, "OK");
        assert_eq!(database.command(0, "EXISTS k0 k1").await, "0");
    });
}

#[test]
fn del_of_large_strings_soon_makes_room_on_a_disk_that_is_almost_full() {
    run(async {
        let database = small_database(1, &[]).await;
        set_strings(&database, &[3_000_000; 3]).await;
        sleep_secs(3).await;
        assert!(set(&database, 3, 7_000_000).await.starts_with("-MISCONF"));
        assert_eq!(database.metric(0, "kvasir_disk_full").await, 0.0);
        assert_eq!(database.for_each_number(0, 3, "DEL k#").await, ["1"; 3]);
        sleep_secs(10).await;
        assert_eq!(set(&database, 3, 7_000_000).await, "OK");
    });
}

#[test]
fn clear_of_a_few_large_values_frees_their_space_at_once() {
    run(async {
        let database = small_database(1, &[]).await;
        set_strings(&database, &[2_000_000; 4]).await;
        assert_eq!(database.command(0, "FLUSHDB").await, "OK");
        assert!(database.incarnation(0) > 0 && database.table_bytes(0) > 8_000_000);
        sleep_secs(10).await;
        // A full node would flush every second anyway.
        assert_eq!(database.metric(0, "kvasir_disk_full").await, 0.0);
        assert!(database.table_bytes(0) < 1_000_000, "{}", database.table_bytes(0));
    });
}

/// Returns a node with 20 strings, on which another program has taken the free space while a job of
/// `lane` was about to store `k20`. Also returns the reply to that write.
async fn filled_during_a_write(bytes: usize, lane: Lane) -> (Database, String) {
    let database = small_database(1, &[]).await;
    set_strings(&database, &[300_000; 20]).await;
    sleep_secs(3).await;
    [Lane::Flush, lane].into_iter().for_each(|lane| database.disk(0).set_latency_ms(lane, 400));
    let (reply, ()) = tokio::join!(set(&database, 20, bytes), async {
        sleep(Duration::from_millis(200)).await;
        take_free_space(&database, 0);
    });
    database.set_disk_latency(0, 0);
    sleep_secs(5).await;
    assert_eq!(database.metric(0, "kvasir_disk_full").await, 1.0);
    (database, reply)
}

#[test]
fn deletes_go_on_after_a_value_has_landed_in_the_reserve() {
    for bytes in [760_000, 1_000_000, 1_500_000, 2_000_000, 2_200_000] {
        run(async {
            let (database, _) = filled_during_a_write(bytes, Lane::Sync).await;
            let reserve = database.metric(0, "kvasir_disk_reserve_bytes").await;
            assert!(reserve < RESERVE_BYTES * 0.76, "{bytes}: {reserve}");
            assert_eq!(database.for_each_number(0, 20, "DEL k#").await, ["1"; 20], "{bytes}");
            assert_takes_values_soon(&database).await;
        });
    }
}

#[test]
fn removing_a_value_whose_flush_does_not_fit_frees_the_disk() {
    for command in ["DEL k20", "FLUSHDB"] {
        run(async {
            let (database, reply) = filled_during_a_write(5_000_000, Lane::Flush).await;
            assert_eq!(reply, "OK");
            assert!(!database.command(0, command).await.starts_with('-'), "{command}");
            assert_takes_values_soon(&database).await;
        });
    }
}

#[test]
fn restart_discards_a_failed_write_that_fits_nowhere() {
    run(async {
        let (mut database, reply) = filled_during_a_write(5_000_000, Lane::Sync).await;
        assert!(reply.starts_with('-'), "{reply}");
        database.crash(0, Crash::KeepAll).await;
        commit_journal_regularly(&database, 0);
        database.start(0);
        database.wait_until_ready(0).await;
        assert_eq!(database.for_each_number(0, 20, "DEL k#").await, ["1"; 20]);
        assert_takes_values_soon(&database).await;
    });
}
