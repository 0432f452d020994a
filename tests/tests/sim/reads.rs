//! The cost of reads: a value is transferred at most once, and one slow owner does not make reads
//! slow.

use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::HttpClient;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};
use tokio::time::Instant;

const KEYS: usize = 20;

async fn put_all(http: &HttpClient, server: &str, bytes: usize) {
    for key in 0..KEYS {
        let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?w=all"));
        put.body = vec![key as u8; bytes].into();
        let response = http.send(server, put).await.expect("a response");
        assert_eq!(response.status, 204, "{}", response.text());
    }
}

async fn get(http: &HttpClient, server: &str, key: usize, r: &str) -> HttpResponse {
    let get = HttpRequest::new(Method::GET, format!("/v1/kv/b/{key}?r={r}&timeout=2s"));
    http.send(server, get).await.expect("a response")
}

#[test]
fn owners_that_agree_send_digests_instead_of_values() {
    run(async {
        let sim = Sim::formed(41, 3, 3, &[]).await;
        let (server, http) = (sim.servers()[0].clone(), sim.client(Duration::from_secs(30)));
        put_all(&http, &server, 16 << 10).await;
        // No value can reach the coordinator, which has its own replica and needs only digests.
        sim.network_faults.limit_frame_size(1, 0, 4 << 10);
        sim.network_faults.limit_frame_size(2, 0, 4 << 10);
        for key in 0..KEYS {
            let response = get(&http, &server, key, "all").await;
            assert_eq!(
                (response.status, response.body.len()),
                (200, 16 << 10),
                "{}",
                response.text()
            );
        }
        assert_eq!(sim.metric(0, "kvasir_coordinator_reads_differing_total").await, 0.0);
    });
}

#[test]
fn value_missing_locally_is_fetched_and_repaired() {
    run(async {
        let sim = Sim::formed(42, 3, 3, &[]).await;
        let (servers, http) = (sim.servers(), sim.client(Duration::from_secs(30)));
        // Values do not reach host 0 while they are written.
        sim.network_faults.limit_frame_size(1, 0, 1 << 10);
        sim.network_faults.limit_frame_size(2, 0, 1 << 10);
        for key in 0..KEYS {
            let mut put = HttpRequest::new(Method::PUT, format!("/v1/kv/b/{key}?w=quorum"));
            put.body = vec![key as u8; 4 << 10].into();
            let response = http.send(&servers[1], put).await.expect("a response");
            assert_eq!(response.status, 204, "{}", response.text());
        }
        sim.heal();
        for key in 0..KEYS {
            let response = get(&http, &servers[0], key, "quorum").await;
            assert_eq!(
                (response.status, response.body.len()),
                (200, 4 << 10),
                "{}",
                response.text()
            );
            let again = get(&http, &servers[0], key, "one").await;
            assert_eq!((again.status, again.body.len()), (200, 4 << 10), "it was repaired before");
        }
        assert!(sim.metric(0, "kvasir_coordinator_reads_differing_total").await > 0.0);
        assert!(sim.metric(0, "kvasir_coordinator_read_repairs_total").await > 0.0);
    });
}

#[test]
fn slow_owner_does_not_slow_down_reads() {
    run(async {
        for slow in [1, 2] {
            let sim = Sim::formed(43 + slow as u64, 3, 3, &[]).await;
            let (server, http) = (sim.servers()[0].clone(), sim.client(Duration::from_secs(30)));
            put_all(&http, &server, 100).await;
            for key in 0..KEYS {
                assert_eq!(get(&http, &server, key, "quorum").await.status, 200);
            }
            sim.set_poll_delay(slow, Duration::from_millis(100));
            let mut times = Vec::new();
            for round in 0..400 {
                let started = Instant::now();
                assert_eq!(get(&http, &server, round % KEYS, "quorum").await.status, 200);
                times.push(started.elapsed());
            }
            times.sort_unstable();
            let p99 = times[times.len() * 99 / 100];
            println!("host {slow} slow: p99 {p99:?}, longest {:?}", times[times.len() - 1]);
            assert!(p99 < Duration::from_millis(50), "host {slow}: p99 {p99:?}");
        }
    });
}

#[test]
fn concurrent_requests_share_peer_frames() {
    run(async {
        let sim = Sim::formed(44, 3, 3, &[]).await;
        let server = sim.servers()[0].clone();
        let client = |_| Rc::new(sim.client(Duration::from_secs(30)));
        let clients: Vec<_> = (0..KEYS).map(client).collect();
        let all_at_once = async |method: Method, bucket: &str, bytes: usize| {
            let calls = sim.metric(0, "kvasir_peer_calls_total").await;
            let tasks = clients.iter().enumerate().map(|(key, http)| {
                let level = if method == Method::GET { "r" } else { "w" };
                let path = format!("/v1/kv/{bucket}/{key}?{level}=all");
                let mut request = HttpRequest::new(method.clone(), path);
                request.body = vec![key as u8; bytes].into();
                let (http, server) = (http.clone(), server.clone());
                tokio::task::spawn_local(async move { http.send(&server, request).await })
            });
            for (key, response) in tasks.collect::<Vec<_>>().into_iter().enumerate() {
                let response = response.await.expect("a task").expect("a response");
                let has_own_value =
                    response.status == 200 && response.body == vec![key as u8; bytes];
                assert!(response.status == 204 || has_own_value, "{}", response.text());
            }
            sim.metric(0, "kvasir_peer_calls_total").await - calls
        };
        // Warm up, so that all connections are open.
        all_at_once(Method::PUT, "a", 10).await;
        let puts = all_at_once(Method::PUT, "b", 10).await;
        let gets = all_at_once(Method::GET, "b", 10).await;
        let long = all_at_once(Method::PUT, "c", 100_000).await;
        let unbatched = 2 * KEYS;
        assert!(
            puts < unbatched as f64 / 4.0 && gets < unbatched as f64 / 4.0,
            "{puts} and {gets} calls"
        );
        assert!(long >= unbatched as f64, "long values hold each other up: {long} calls");
    });
}

#[test]
fn batch_read_costs_one_peer_call() {
    const ROUNDS: u32 = 100;
    run(async {
        let sim = Sim::formed(47, 3, 3, &[]).await;
        let (server, http) = (sim.servers()[0].clone(), sim.client(Duration::from_secs(30)));
        put_all(&http, &server, 10).await;
        let item = |key| format!(r#"{{"op": "get", "bucket": "b", "key": "{key}"}}"#) + "\n";
        let items: String = (0..8).map(item).collect();
        let before = sim.metric(0, "kvasir_peer_calls_total").await;
        for _ in 0..ROUNDS {
            let mut batch = HttpRequest::new(Method::POST, "/v1/batch?r=quorum");
            batch.body = items.clone().into();
            let response = http.send(&server, batch).await.expect("a response").text();
            assert_eq!(response.matches("value_b64").count(), 8, "{response}");
        }
        // The margin covers gossip calls and hedged reads.
        let calls = sim.metric(0, "kvasir_peer_calls_total").await - before;
        assert!(calls < 1.3 * f64::from(ROUNDS), "{calls} calls for {ROUNDS} batches");
    });
}
