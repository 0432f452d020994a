//! Getting out of a full disk with nothing but the reserve, and what a node does if even that fails.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use hyper::Method;
use kvasir::planted::{Bug, Planted};
use kvasir_storage::disk::memory::Crash;
use kvasir_storage::{Disk, Space};
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::sim::database::sleep_secs;

const VOLUME_BYTES: u64 = 24 << 20;
const RESERVE_BYTES: f64 = (VOLUME_BYTES / 8) as f64;
/// The host with the small volume.
const SMALL: usize = 2;
/// More than fit on the small volume.
const KEYS: u64 = 2_400;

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
    let mut value = vec![0; 10_000];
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
    take_free_space(&sim);
    sim
}

fn take_free_space(sim: &Sim) {
    let Space { free, .. } = sim.disk(SMALL).space(Path::new("")).expect("a disk");
    sim.disk(SMALL).plant(Path::new("data/other"), &vec![0; free as usize]);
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
        take_free_space(&sim);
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
            take_free_space(&sim);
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
