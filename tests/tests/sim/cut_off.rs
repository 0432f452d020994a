//! A node that is cut off sends its clients away. A last survivor keeps them.

use std::time::Duration;

use hyper::Method;
use kvasir_storage::disk::memory::Crash;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use tokio::time::sleep;

const DETECTION: Duration = Duration::from_secs(15);

async fn cluster() -> Sim {
    let mut sim = Sim::new(5, 3, &[]);
    sim.redis = true;
    sim.form(3).await;
    sleep(DETECTION).await;
    sim
}

async fn readiness(sim: &Sim, host: usize) -> u16 {
    sim.admin(host, Method::GET, "/readyz", None).await.expect("a response").status
}

async fn weak_read(sim: &Sim) -> HttpResponse {
    let request = HttpRequest::new(Method::GET, "/v1/kv/b/k?r=one");
    sim.client(DETECTION).send("n0:8098", request).await.expect("a response")
}

#[test]
fn cut_off_node_is_unready_and_closes_connections_until_it_is_back() {
    run(async {
        let sim = cluster().await;
        let redis = sim.redis_client(DETECTION);
        let id = async || redis.send("n0:6379", &[vec!["CLIENT".into(), "ID".into()]]).await;
        for is_cut_off in [true, false, true] {
            let before = id().await.expect("even a node that is cut off responds");
            if is_cut_off {
                sim.isolate(0)
            } else {
                sim.heal()
            }
            sleep(DETECTION).await;
            let expected = if is_cut_off { (503, Some("close")) } else { (200, None) };
            let read = weak_read(&sim).await;
            assert_eq!((readiness(&sim, 0).await, read.header("connection")), expected);
            assert_eq!((readiness(&sim, 1).await, read.status), (200, 404));
            assert_eq!(sim.metric(0, "kvasir_node_cut_off").await > 0.0, is_cut_off);
            assert!(id().await != Ok(before) || !is_cut_off, "the Redis connection stayed open");
        }
        let hurried = sim.redis_client(Duration::from_secs(1));
        let reply = crate::sim::redis::send_command(&hurried, 0, "GET in-a-new-database").await;
        assert!(format!("{reply:?}").contains("TRYAGAIN"), "{reply:?}");
        sim.admin(0, Method::POST, "/v1/stay-ready", None).await.expect("a response");
        sleep(DETECTION).await;
        assert_eq!(readiness(&sim, 0).await, 200);
        assert_eq!(weak_read(&sim).await.header("connection"), None);
    });
}

#[test]
fn survivor_of_two_crashes_stays_ready() {
    run(async {
        let mut sim = cluster().await;
        for host in [1, 2] {
            sim.crash(host, Crash::Process).await;
        }
        for _ in 0..60 {
            assert_eq!(readiness(&sim, 0).await, 200);
            sleep(Duration::from_millis(500)).await;
        }
    });
}
