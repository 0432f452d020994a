//! An overloaded worker rejects requests early and cheaply, and evicts idle connections.

use std::sync::atomic::Ordering::Relaxed;

use kvasir_core::flow::LAGGING_CLIENTS;
use tokio::time::{Instant, advance, sleep};

use super::slow::{ChannelListener, until_closed};
use super::*;
use crate::edge::stats::Operation;

fn is_overloaded(reply: &Reply) -> bool {
    if reply.status != 503 {
        return false;
    }
    assert_eq!(
        (reply.code().as_str(), &reply.json()["may_be_stored"]),
        ("overloaded", &false.into())
    );
    let pause: u64 = reply.header("retry-after").parse().unwrap();
    assert!((1..=3).contains(&pause), "{pause}");
    true
}

#[test]
fn overload_rejects_only_excess_requests() {
    run(async {
        let harness = Harness::with_capacity(HttpLimits::default(), 4);
        harness.memory.delay.set(Duration::from_secs(1));
        let started = Instant::now();
        let many = (0..10).map(|_| harness.get("/v1/kv/b/k", ""));
        let replies = futures_util::future::join_all(many).await;
        assert_eq!(replies.iter().filter(|reply| reply.status == 404).count(), 4);
        assert_eq!(replies.iter().filter(|reply| is_overloaded(reply)).count(), 6);
        assert_eq!(harness.memory.gets.borrow().len(), 4, "rejected requests do no work");
        let server_errors =
            |operation| harness.stats.operation(operation).by_class[4].load(Relaxed);
        assert_eq!(
            (server_errors(Operation::Other), server_errors(Operation::Get)),
            (6, 0),
            "rejections do not count as fast reads"
        );
        assert!(started.elapsed() < Duration::from_millis(1_100));
        assert_eq!(harness.get("/v1/kv/b/k", "").await.status, 404, "there is room again");
    });
}

#[test]
fn overloaded_worker_does_not_read_the_body() {
    run(async {
        let harness = Harness::with_capacity(HttpLimits::default(), 1);
        harness.memory.delay.set(Duration::from_secs(5));
        let mut busy = harness.connect();
        busy.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
        sleep(Duration::from_millis(10)).await;
        let mut client = harness.connect();
        let head =
            b"PUT /v1/kv/b/k HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 900000\r\n\r\n";
        client.write_all(head).await.unwrap();
        let mut all = vec![0; 16 * 1024];
        let count = client.read(&mut all).await.unwrap();
        assert!(is_overloaded(&Reply::parse_all(&all[..count])[0]), "and no `100 Continue` came");
        assert_eq!(harness.stats.body_bytes.load(Relaxed), 0);
        assert!(harness.memory.puts.borrow().is_empty());
    });
}

#[test]
fn rejection_announces_close_if_body_is_unread() {
    run(async {
        let harness = Harness::with_capacity(HttpLimits::default(), 1);
        harness.memory.delay.set(Duration::from_secs(30));
        let mut busy = harness.connect();
        busy.write_all(b"GET /v1/kv/b/k?timeout=60s HTTP/1.1\r\n\r\n").await.unwrap();
        sleep(Duration::from_millis(10)).await;
        let put = |framing: &str, body: &str| {
            format!("PUT /v1/kv/b/k HTTP/1.1\r\n{framing}\r\n\r\n{body}")
        };
        let small = put("Content-Length: 9", "123456789");
        let large = put("Content-Length: 100000", &"x".repeat(100_000));
        let chunked = put("Transfer-Encoding: chunked", "1\r\nx\r\n0\r\n\r\n");
        for first in [&large, &chunked] {
            let replies = harness.exchange(format!("{first}{small}")).await;
            assert!(replies.len() == 1 && is_overloaded(&replies[0]), "{replies:?}");
            assert_eq!(replies[0].header("connection"), "close");
        }
        let replies = harness.exchange(format!("{small}{small}")).await;
        assert!(replies.len() == 2 && replies.iter().all(is_overloaded), "{replies:?}");
        assert!(replies.iter().all(|reply| !reply.headers.contains_key("connection")));
    });
}

#[test]
fn slow_bodies_hold_no_admission_permit() {
    run(async {
        let harness = Harness::with_capacity(HttpLimits::default(), 4);
        let mut slow: Vec<DuplexStream> = (0..100).map(|_| harness.connect()).collect();
        for client in &mut slow {
            let head = b"PUT /v1/kv/b/k HTTP/1.1\r\nContent-Length: 100\r\n\r\nx";
            client.write_all(head).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        assert_eq!(harness.stats.body_bytes.load(Relaxed), 100);
        assert_eq!(harness.put("/v1/kv/b/k", "", "x").await.status, 204);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(harness.stats.connections.load(Relaxed), 0);
        assert_eq!(harness.stats.body_bytes.load(Relaxed), 0);
    });
}

#[test]
fn batch_admission_is_weighted_by_its_concurrency() {
    run(async {
        let harness = Harness::with_capacity(HttpLimits::default(), 20);
        harness.memory.delay.set(Duration::from_secs(1));
        let body = r#"[{"op":"get","bucket":"b","key":"k"}]"#;
        let post = format!(
            "POST /v1/batch HTTP/1.1\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        );
        let (mut first, mut second) = (harness.connect(), harness.connect());
        first.write_all(post.as_bytes()).await.unwrap();
        sleep(Duration::from_millis(10)).await;
        second.write_all(post.as_bytes()).await.unwrap();
        let (all, _) = until_closed(&mut second).await;
        assert!(is_overloaded(&Reply::parse_all(&all)[0]));
        let (all, _) = until_closed(&mut first).await;
        assert_eq!(Reply::parse_all(&all)[0].status, 200);
    });
}

#[test]
fn lagging_worker_rejects_immediately() {
    run(async {
        let harness = Harness::new();
        let pressure = harness.pressure.clone();
        tokio::task::spawn_local(async move { pressure.run(|_| ()).await });
        harness.memory.delay.set(Duration::from_secs(20));
        let mut busy = Vec::from_iter((0..LAGGING_CLIENTS).map(|_| harness.connect()));
        for client in &mut busy {
            client.write_all(b"GET /v1/kv/b/k?timeout=60s HTTP/1.1\r\n\r\n").await.unwrap();
        }
        sleep(Duration::from_millis(60)).await;
        for _ in 0..6 {
            advance(Duration::from_millis(400)).await;
            tokio::task::yield_now().await;
        }
        assert!(harness.pressure.is_behind());
        assert!(is_overloaded(&harness.get("/v1/kv/b/k", "").await));
        sleep(Duration::from_millis(200)).await;
        harness.memory.delay.set(Duration::ZERO);
        assert_eq!(harness.get("/v1/kv/b/k", "").await.status, 404, "it caught up");
    });
}

#[test]
fn eviction_closes_the_longest_idle_connection() {
    run(async {
        let limits = HttpLimits { connections_max: 3, ..HttpLimits::default() };
        let harness = Harness::with_limits(limits);
        let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
        let connect = || {
            let (client, server) = duplex(64 * 1024);
            sender.send(server).unwrap();
            client
        };
        tokio::task::spawn_local(harness.server.clone().run(
            ChannelListener(receiver),
            harness.drain.subscribe(),
            Duration::from_secs(10),
        ));
        let (mut keep_alive, mut silent, mut busy) = (connect(), connect(), connect());
        let get = b"GET /v1/kv/b/k?timeout=60s HTTP/1.1\r\n\r\n";
        sleep(Duration::from_millis(500)).await;
        keep_alive.write_all(get).await.unwrap();
        sleep(Duration::from_millis(10)).await;
        harness.memory.delay.set(Duration::from_secs(30));
        busy.write_all(get).await.unwrap();
        sleep(Duration::from_millis(600)).await;
        harness.memory.delay.set(Duration::ZERO);

        // `silent` has been idle longest: `keep_alive` was used later, and `busy` is never evicted.
        let mut one = connect();
        let (all, elapsed) = until_closed(&mut silent).await;
        let reply = &Reply::parse_all(&all)[0];
        assert_eq!((reply.status, reply.code().as_str()), (503, "too_many_connections"));
        assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");
        one.write_all(get).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        let mut two = connect();
        let (all, _) = until_closed(&mut keep_alive).await;
        assert_eq!(Reply::parse_all(&all).len(), 1, "only its earlier response, then the close");
        one.write_all(get).await.unwrap();
        two.write_all(get).await.unwrap();
        sleep(Duration::from_millis(10)).await;
        assert_eq!(harness.stats.evicted.load(Relaxed), 2);
        assert_eq!(harness.stats.refused_connections.load(Relaxed), 0);
        assert_eq!(harness.stats.connections.load(Relaxed), 3);
        let (all, _) = until_closed(&mut connect()).await;
        assert_eq!(Reply::parse_all(&all)[0].status, 503, "no connection was idle for a second");
        let answered = busy.read(&mut [0; 100]).await.unwrap();
        assert!(answered > 0);
    });
}
