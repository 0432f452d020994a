//! Clients accumulate siblings through large values, expiring values and retried writes.
//! Acknowledged values stay readable at quorum, and the siblings can be resolved.

use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::http::{HttpRequest, HttpResponse};
use kvasir_tests::sim::{Sim, run};

async fn send(sim: &Sim, server: &str, request: HttpRequest) -> HttpResponse {
    sim.client(Duration::from_secs(30)).send(server, request).await.expect("a response")
}

fn put(path: &str, body: Vec<u8>) -> HttpRequest {
    let mut request = HttpRequest::new(Method::PUT, path);
    request.body = body.into();
    request
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn blind_writes_stop_before_record_outgrows_replication() {
    run(async {
        let sim = Sim::formed(21, 3, 3, &[]).await;
        let servers = sim.servers();
        let mut stored = 0_u8;
        for number in 0..24_u8 {
            let path = "/v1/kv/b/large?w=quorum&timeout=20s";
            let server = &servers[usize::from(number) % 3];
            let response = send(&sim, server, put(path, vec![number; 1 << 20])).await;
            if response.status == 204 {
                stored += 1;
            } else {
                assert_eq!(response.status, 409, "{}", response.text());
            }
        }
        assert!((16..24).contains(&stored), "{stored} of 24 blind writes of 1 MiB were taken");
        let read = HttpRequest::new(Method::GET, "/v1/kv/b/large?r=quorum&timeout=20s");
        let response = send(&sim, &servers[1], read).await;
        assert_eq!(response.status, 300, "{}", &response.text()[..200.min(response.body.len())]);
        let list: Vec<serde_json::Value> = serde_json::from_slice(&response.body).expect("JSON");
        assert_eq!(list.len(), usize::from(stored), "every acknowledged value is there");
        let mut resolve = put("/v1/kv/b/large?w=quorum", b"one".to_vec());
        let token = response.header("x-kvasir-context").expect("a token").to_string();
        resolve.headers.push(("x-kvasir-context", token));
        assert_eq!(send(&sim, &servers[2], resolve).await.status, 204);
        let response =
            send(&sim, &servers[0], HttpRequest::new(Method::GET, "/v1/kv/b/large?r=quorum")).await;
        assert_eq!((response.status, response.text()), (200, "one".to_string()));
    });
}

#[test]
#[ignore = "takes long: tests/run slow"]
fn expired_values_count_toward_sibling_limit() {
    run(async {
        let sim = Sim::formed(22, 3, 3, &[]).await;
        let server = &sim.servers()[0];
        let mut refused = 0;
        for number in 0..120 {
            let request = put("/v1/kv/b/session?w=quorum&ttl=1s", format!("{number}").into());
            refused += usize::from(send(&sim, server, request).await.status == 409);
            tokio::time::sleep(Duration::from_millis(1_100)).await;
        }
        assert_eq!(refused, 20, "the hundredth sibling is the last, expired or not");
        let gone =
            send(&sim, server, HttpRequest::new(Method::GET, "/v1/kv/b/session?r=quorum")).await;
        assert_eq!(gone.status, 404, "{}", gone.text());
        let mut resolve = put("/v1/kv/b/session?w=quorum", b"new".to_vec());
        let token = gone.header("x-kvasir-context").expect("a token, though 404").to_string();
        resolve.headers.push(("x-kvasir-context", token));
        assert_eq!(send(&sim, server, resolve).await.status, 204);
    });
}

/// Retries a write as if its first response was lost, then overwrites or deletes the key with the
/// retry's context. Returns the status of a read through each server.
async fn statuses_after_retried_write(
    sim: &Sim,
    key: &str,
    retry: HttpRequest,
    host: usize,
    final_method: Method,
) -> Vec<u16> {
    let servers = sim.servers();
    let second = send(sim, &servers[host], retry).await;
    assert_eq!(second.status, 204, "{}", second.text());
    let mut next = HttpRequest::new(final_method, format!("/v1/kv/b/{key}?w=quorum"));
    if next.method == Method::PUT {
        next.body = "final".into();
    }
    let token = second.header("x-kvasir-context").expect("a token").to_string();
    next.headers.push(("x-kvasir-context", token));
    assert_eq!(send(sim, &servers[host], next).await.status, 204);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let mut statuses = Vec::new();
    for server in &servers {
        let read = HttpRequest::new(Method::GET, format!("/v1/kv/b/{key}?r=quorum"));
        statuses.push(send(sim, server, read).await.status);
    }
    statuses
}

#[test]
fn overwrite_of_retried_write_replaces_both_attempts() {
    run(async {
        let sim = Sim::formed(23, 3, 3, &[]).await;
        for (key, last, status) in [("put", Method::PUT, 200), ("del", Method::DELETE, 404)] {
            let draft = || put(&format!("/v1/kv/b/{key}?w=quorum"), b"draft".to_vec());
            assert_eq!(send(&sim, &sim.servers()[0], draft()).await.status, 204);
            assert_eq!(
                statuses_after_retried_write(&sim, key, draft(), 0, last).await,
                [status; 3]
            );
        }
    });
}

#[test]
fn repeats_header_finds_first_attempt_at_quorum() {
    run(async {
        let sim = Sim::formed(24, 3, 3, &[]).await;
        let draft = || put("/v1/kv/b/far?w=quorum", b"draft".to_vec());
        sim.isolate(2);
        assert_eq!(send(&sim, &sim.servers()[0], draft()).await.status, 204);
        sim.heal();
        let mut again = draft();
        again.headers.push(("x-kvasir-repeats", "true".to_owned()));
        assert_eq!(
            statuses_after_retried_write(&sim, "far", again, 2, Method::PUT).await,
            [200; 3]
        );
    });
}
