//! Sibling sets that clients let grow: large values, values that expire, deletes that are repeated. What
//! was acknowledged stays readable at quorum and can be resolved.

use std::time::Duration;

use hyper::Method;
use kvasir_tests::load::http::{Answer, Ask};
use kvasir_tests::sim::{Sim, run};

async fn ask(sim: &Sim, server: &str, ask: Ask) -> Answer {
    sim.client(Duration::from_secs(30)).ask(server, ask).await.expect("an answer")
}

fn put(path: &str, body: Vec<u8>) -> Ask {
    let mut ask = Ask::new(Method::PUT, path);
    ask.body = body.into();
    ask
}

#[test]
#[ignore = "long simulation: tests/run slow"]
fn blind_writes_of_large_values_end_before_the_set_cannot_travel() {
    run(async {
        let sim = Sim::formed(21, 3, 3, &[]).await;
        let servers = sim.servers();
        let mut stored = 0_u8;
        for number in 0..24_u8 {
            let path = "/v1/kv/b/large?w=quorum&timeout=20s";
            let server = &servers[usize::from(number) % 3];
            let answer = ask(&sim, server, put(path, vec![number; 1 << 20])).await;
            if answer.status == 204 {
                stored += 1;
            } else {
                assert_eq!(answer.status, 409, "{}", answer.text());
            }
        }
        assert!((16..24).contains(&stored), "{stored} of 24 blind writes of 1 MiB were taken");
        let read = Ask::new(Method::GET, "/v1/kv/b/large?r=quorum&timeout=20s");
        let answer = ask(&sim, &servers[1], read).await;
        assert_eq!(answer.status, 300, "{}", &answer.text()[..200.min(answer.body.len())]);
        let list: Vec<serde_json::Value> = serde_json::from_slice(&answer.body).expect("JSON");
        assert_eq!(list.len(), usize::from(stored), "every acknowledged value is there");
        let mut resolve = put("/v1/kv/b/large?w=quorum", b"one".to_vec());
        let token = answer.header("x-kvasir-context").expect("a token").to_string();
        resolve.headers.push(("x-kvasir-context", token));
        assert_eq!(ask(&sim, &servers[2], resolve).await.status, 204);
        let answer = ask(&sim, &servers[0], Ask::new(Method::GET, "/v1/kv/b/large?r=quorum")).await;
        assert_eq!((answer.status, answer.text()), (200, "one".to_string()));
    });
}

#[test]
fn expired_values_do_not_grow_a_record_without_end() {
    run(async {
        let sim = Sim::formed(22, 3, 3, &[]).await;
        let server = &sim.servers()[0];
        let mut refused = 0;
        for number in 0..120 {
            let ask_put = put("/v1/kv/b/session?w=quorum&ttl=1s", format!("{number}").into());
            refused += usize::from(ask(&sim, server, ask_put).await.status == 409);
            tokio::time::sleep(Duration::from_millis(1_100)).await;
        }
        assert_eq!(refused, 20, "the hundredth sibling is the last, expired or not");
        let gone = ask(&sim, server, Ask::new(Method::GET, "/v1/kv/b/session?r=quorum")).await;
        assert_eq!(gone.status, 404, "{}", gone.text());
        let mut resolve = put("/v1/kv/b/session?w=quorum", b"new".to_vec());
        let token = gone.header("x-kvasir-context").expect("a token, though 404").to_string();
        resolve.headers.push(("x-kvasir-context", token));
        assert_eq!(ask(&sim, server, resolve).await.status, 204);
    });
}

/// Writes `draft` again, since the first answer did not come, goes on with the token of the second one, and
/// says what every server shows in the end.
async fn after_a_repeated_write(
    sim: &Sim,
    key: &str,
    again: Ask,
    at: usize,
    last: Method,
) -> Vec<u16> {
    let servers = sim.servers();
    let second = ask(sim, &servers[at], again).await;
    assert_eq!(second.status, 204, "{}", second.text());
    let mut next = Ask::new(last, format!("/v1/kv/b/{key}?w=quorum"));
    if next.method == Method::PUT {
        next.body = "final".into();
    }
    let token = second.header("x-kvasir-context").expect("a token").to_string();
    next.headers.push(("x-kvasir-context", token));
    assert_eq!(ask(sim, &servers[at], next).await.status, 204);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let mut shown = Vec::new();
    for server in &servers {
        let read = Ask::new(Method::GET, format!("/v1/kv/b/{key}?r=quorum"));
        shown.push(ask(sim, server, read).await.status);
    }
    shown
}

#[test]
fn what_replaces_a_repeated_write_replaces_both_tries() {
    run(async {
        let sim = Sim::formed(23, 3, 3, &[]).await;
        for (key, last, status) in [("put", Method::PUT, 200), ("del", Method::DELETE, 404)] {
            let draft = || put(&format!("/v1/kv/b/{key}?w=quorum"), b"draft".to_vec());
            assert_eq!(ask(&sim, &sim.servers()[0], draft()).await.status, 204);
            assert_eq!(after_a_repeated_write(&sim, key, draft(), 0, last).await, [status; 3]);
        }
    });
}

#[test]
fn a_write_that_says_that_it_repeats_another_finds_it_at_a_quorum() {
    run(async {
        let sim = Sim::formed(24, 3, 3, &[]).await;
        let draft = || put("/v1/kv/b/far?w=quorum", b"draft".to_vec());
        sim.isolate(2);
        assert_eq!(ask(&sim, &sim.servers()[0], draft()).await.status, 204);
        sim.heal();
        let mut again = draft();
        again.headers.push(("x-kvasir-repeats", "true".to_owned()));
        assert_eq!(after_a_repeated_write(&sim, "far", again, 2, Method::PUT).await, [200; 3]);
    });
}
