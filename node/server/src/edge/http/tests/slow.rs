//! Slow, silent and too many clients, in virtual time.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::*;
use crate::backpressure::UnreadBytes;
use crate::edge::accept::Accept;
use crate::remote::RemoteClient;

/// Reads until EOF and returns the bytes and the elapsed time.
pub(super) async fn until_closed(client: &mut DuplexStream) -> (Vec<u8>, Duration) {
    let started = Instant::now();
    let mut all = Vec::new();
    client.read_to_end(&mut all).await.unwrap();
    (all, started.elapsed())
}

#[test]
fn silent_connection_times_out() {
    run(async {
        let harness = Harness::new();
        let (all, elapsed) = until_closed(&mut harness.connect()).await;
        let reply = &Reply::parse_all(&all)[0];
        assert_eq!((reply.status, reply.code().as_str()), (408, "request_timeout"));
        assert!(elapsed <= Duration::from_secs(12), "{elapsed:?}");
        assert_eq!(harness.stats.timeouts.load(Relaxed), 1);
    });
}

#[test]
fn slow_request_head_times_out() {
    run(async {
        let harness = Harness::new();
        let (mut reader, mut writer) = tokio::io::split(harness.connect());
        tokio::task::spawn_local(async move {
            for byte in b"GET /v1/kv/b/a-long-key-name HTTP/1.1\r\nHost: example\r\n\r\n" {
                if writer.write_all(&[*byte]).await.is_err() {
                    return;
                }
                sleep(Duration::from_secs(1)).await;
            }
        });
        let started = Instant::now();
        let mut all = Vec::new();
        reader.read_to_end(&mut all).await.unwrap();
        let reply = &Reply::parse_all(&all)[0];
        assert_eq!((reply.status, reply.code().as_str()), (408, "request_timeout"));
        assert!(started.elapsed() <= Duration::from_secs(12), "{:?}", started.elapsed());
        assert_eq!(harness.stats.timeouts.load(Relaxed), 1);
    });
}

#[test]
fn slow_request_body_times_out() {
    run(async {
        let harness = Harness::new();
        let (mut reader, mut writer) = tokio::io::split(harness.connect());
        tokio::task::spawn_local(async move {
            let head = b"PUT /v1/kv/b/k?timeout=60s HTTP/1.1\r\nContent-Length: 100\r\n\r\n";
            writer.write_all(head).await.unwrap();
            while writer.write_all(b"x").await.is_ok() {
                sleep(Duration::from_secs(1)).await;
            }
        });
        let started = Instant::now();
        let mut all = Vec::new();
        reader.read_to_end(&mut all).await.unwrap();
        let reply = &Reply::parse_all(&all)[0];
        assert_eq!((reply.status, reply.code().as_str()), (408, "request_timeout"));
        assert!(started.elapsed() <= Duration::from_secs(12), "{:?}", started.elapsed());
        assert!(harness.memory.puts.borrow().is_empty());
    });
}

#[test]
fn write_timeout_starts_after_the_body_arrives() {
    run(async {
        let harness = Harness::new();
        let mut client = harness.connect();
        let head = b"PUT /v1/kv/b/k?timeout=2s HTTP/1.1\r\nContent-Length: 10\r\n\r\n";
        client.write_all(head).await.unwrap();
        for byte in b"0123456789" {
            sleep(Duration::from_millis(900)).await;
            client.write_all(&[*byte]).await.unwrap();
        }
        let mut response = vec![0; 1_024];
        let count = client.read(&mut response).await.unwrap();
        assert!(response[..count].starts_with(b"HTTP/1.1 204"));
        let remaining = harness.memory.puts.borrow()[0].deadline - Instant::now();
        assert!(remaining > Duration::from_millis(1_900), "{remaining:?}");
    });
}

#[test]
fn keep_alive_connection_uses_the_idle_timeout() {
    run(async {
        let harness = Harness::new();
        let mut client = harness.connect();
        for _ in 0..3 {
            client.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
            let mut part = vec![0; 16 * 1024];
            let count = client.read(&mut part).await.unwrap();
            assert!(part[..count].starts_with(b"HTTP/1.1 404"));
            sleep(Duration::from_secs(60)).await;
        }
        let (all, elapsed) = until_closed(&mut client).await;
        assert!(all.is_empty() && elapsed <= Duration::from_secs(16), "{elapsed:?}");
        assert_eq!(harness.stats.idle.load(Relaxed), 1);
    });
}

#[test]
fn idle_timeout_ignores_slow_responses() {
    run(async {
        let limits = HttpLimits { idle_timeout: Duration::from_secs(1), ..HttpLimits::default() };
        let harness = Harness::with_limits(limits);
        harness.memory.delay.set(Duration::from_secs(40));
        let reply = harness.get("/v1/kv/b/k?timeout=60s", "").await;
        assert_eq!(reply.status, 404);
    });
}

#[test]
fn stalled_reader_is_disconnected() {
    run(async {
        let harness = Harness::with_limits(HttpLimits::default());
        let big = "v".repeat(900_000);
        assert_eq!(harness.put("/v1/kv/b/k", "", &big).await.status, 204);
        let mut client = harness.connect();
        client.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
        sleep(Duration::from_secs(40)).await;
        assert_eq!(harness.stats.connections.load(Relaxed), 0);
        assert_eq!(harness.stats.timeouts.load(Relaxed), 1);
    });
}

#[test]
fn unread_response_memory_is_bounded() {
    run(async {
        const BOUND: u64 = 20_000_000;
        const LENGTH: u64 = 900_000;
        let harness =
            Harness::with_limits(HttpLimits { answers_max_bytes: BOUND, ..HttpLimits::default() });
        let big = "v".repeat(LENGTH as usize);
        assert_eq!(harness.put("/v1/kv/b/k", "", &big).await.status, 204);
        let unread = || harness.pressure.responses().load(Relaxed);
        assert_eq!((harness.get("/v1/kv/b/k", "").await.status, unread()), (200, 0));
        let (mut clients, mut peak) = (Vec::new(), 0);
        for _ in 0..25 {
            for _ in 0..4 {
                let mut client = harness.connect();
                client.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
                clients.push(client);
            }
            sleep(Duration::from_millis(10)).await;
            peak = peak.max(unread());
        }
        assert!(peak >= BOUND, "{peak}: the bound was not reached");
        assert!(
            peak <= BOUND + 4 * LENGTH,
            "{peak}: more than the limit plus the requests in flight"
        );
        let refused = harness.get("/v1/kv/b/k", "").await;
        assert_eq!((refused.status, refused.code().as_str()), (503, "overloaded"));
        assert_eq!(refused.json()["may_be_stored"], false);
        assert!(refused.headers.contains_key("retry-after"));
        // Writes add no response memory, unless they return the value.
        assert_eq!(harness.put("/v1/kv/b/other", "", "x").await.status, 204);
        assert_eq!(harness.put("/v1/kv/b/other?returnbody=true", "", "x").await.status, 503);
        drop(clients);
        sleep(Duration::from_millis(10)).await;
        assert_eq!((harness.get("/v1/kv/b/k", "").await.status, unread()), (200, 0));
    });
}

#[test]
fn put_omits_a_large_record_if_responses_pile_up_while_it_runs() {
    run(async {
        let harness = Harness::with_limits(HttpLimits::default());
        harness.memory.delay.set(Duration::from_millis(100));
        for (bytes, unread, status) in
            [(900_000, 0, 200), (10, 1 << 30, 200), (900_000, 1 << 30, 204)]
        {
            let (path, value) = (format!("/v1/kv/b/{bytes}-{unread}"), "v".repeat(bytes));
            let (target, others) =
                (format!("{path}?returnbody=true"), UnreadBytes::new(harness.pressure.responses()));
            let pile_up = async {
                sleep(Duration::from_millis(50)).await;
                others.add(unread);
            };
            let (put, ()) = tokio::join!(harness.put(&target, "", &value), pile_up);
            assert_eq!(
                (put.status, put.text().len()),
                (status, if status == 200 { bytes } else { 0 })
            );
            others.clear();
            assert!(harness.get(&path, "").await.text() == value);
        }
    });
}

#[test]
fn slow_reader_times_out_when_response_memory_is_full() {
    run(async {
        let harness =
            Harness::with_limits(HttpLimits { answers_max_bytes: 2_000, ..HttpLimits::default() });
        let big = "v".repeat(900_000);
        assert_eq!(harness.put("/v1/kv/b/k", "", &big).await.status, 204);
        let mut client = harness.connect();
        client.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
        let started = Instant::now();
        // 20 kB/s, which would be fast enough if response memory were not full.
        while harness.stats.timeouts.load(Relaxed) == 0 {
            client.read_exact(&mut [0; 20_000]).await.unwrap();
            sleep(Duration::from_secs(1)).await;
            assert!(
                started.elapsed() <= Duration::from_secs(35),
                "the reader was not disconnected"
            );
        }
        assert_eq!(harness.get("/v1/kv/b/none", "").await.status, 404);
    });
}

#[test]
fn reader_below_minimum_rate_is_disconnected() {
    run(async {
        let harness = Harness::with_limits(HttpLimits::default());
        let big = "v".repeat(900_000);
        assert_eq!(harness.put("/v1/kv/b/k", "", &big).await.status, 204);
        let mut client = harness.connect();
        client.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
        let started = Instant::now();
        while harness.stats.timeouts.load(Relaxed) == 0 {
            client.read_exact(&mut [0; 1_024]).await.unwrap();
            sleep(Duration::from_secs(20)).await;
            assert!(
                started.elapsed() <= Duration::from_secs(60),
                "the reader was not disconnected"
            );
        }
        assert_eq!(harness.stats.connections.load(Relaxed), 0);
    });
}

#[test]
fn steady_slow_reader_gets_the_whole_response() {
    run(async {
        let harness = Harness::with_limits(HttpLimits::default());
        let big = "v".repeat(900_000);
        assert_eq!(harness.put("/v1/kv/b/k", "", &big).await.status, 204);
        let mut client = harness.connect();
        let request = b"GET /v1/kv/b/k HTTP/1.1\r\nConnection: close\r\n\r\n";
        client.write_all(request).await.unwrap();
        let (mut all, started) = (Vec::new(), Instant::now());
        while client.read_buf(&mut all).await.unwrap() > 0 {
            // 25 kB/s takes 36 s in total, longer than `write_timeout`.
            sleep_until(started + Duration::from_millis(all.len() as u64 / 25)).await;
        }
        assert_eq!(Reply::parse_all(&all)[0].body.len(), 900_000);
        assert!(started.elapsed() >= Duration::from_secs(35), "{:?}", started.elapsed());
    });
}

pub(super) struct ChannelListener(pub(super) mpsc::UnboundedReceiver<DuplexStream>);

impl Accept for ChannelListener {
    type Stream = DuplexStream;

    async fn accept(&mut self) -> io::Result<(DuplexStream, Rc<RemoteClient>)> {
        match self.0.recv().await {
            Some(stream) => Ok((stream, Rc::default())),
            None => std::future::pending().await,
        }
    }
}

#[test]
fn connections_are_bounded_and_drained() {
    run(async {
        let harness =
            Harness::with_limits(HttpLimits { connections_max: 2, ..HttpLimits::default() });
        let (sender, receiver) = mpsc::unbounded_channel();
        let connect = || {
            let (client, server) = duplex(64 * 1024);
            sender.send(server).unwrap();
            client
        };
        let running = tokio::task::spawn_local(harness.server.clone().run(
            ChannelListener(receiver),
            harness.drain.subscribe(),
            Duration::from_secs(10),
        ));
        let (mut idle, mut busy, mut third) = (connect(), connect(), connect());
        let (all, _) = until_closed(&mut third).await;
        let refused = &Reply::parse_all(&all)[0];
        assert_eq!((refused.status, refused.code().as_str()), (503, "too_many_connections"));
        assert_eq!(harness.stats.refused_connections.load(Relaxed), 1);

        harness.memory.delay.set(Duration::from_secs(2));
        busy.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
        sleep(Duration::from_millis(100)).await;
        let started = Instant::now();
        harness.drain.send(true).unwrap();
        let (nothing, elapsed) = until_closed(&mut idle).await;
        assert!(nothing.is_empty() && elapsed < Duration::from_secs(1), "idle ones close at once");
        let (all, _) = until_closed(&mut busy).await;
        let answered = &Reply::parse_all(&all)[0];
        assert_eq!((answered.status, answered.header("connection")), (404, "close"));
        running.await.unwrap();
        assert!(started.elapsed() < Duration::from_secs(3));
        assert_eq!(harness.stats.connections.load(Relaxed), 0);
    });
}

/// The kernel accepts connections before the server does, so clients in its backlog cannot know
/// that the server is stopping.
#[test]
fn drain_serves_connections_in_the_backlog() {
    run(async {
        let harness = Harness::new();
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut clients = Vec::new();
        for _ in 0..3 {
            let (mut client, server) = duplex(64 * 1024);
            client.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
            sender.send(server).unwrap();
            clients.push(client);
        }
        harness.drain.send_replace(true);
        let (server, drain) = (harness.server.clone(), harness.drain.subscribe());
        let running = tokio::task::spawn_local(server.run(
            ChannelListener(receiver),
            drain,
            Duration::from_secs(5),
        ));
        for client in &mut clients {
            let (all, _) = until_closed(client).await;
            let replies = Reply::parse_all(&all);
            assert_eq!((replies.len(), replies[0].header("connection")), (1, "close"));
        }
        running.await.unwrap();
    });
}

/// The client of a recently used connection may already be sending its next request.
#[test]
fn drain_serves_one_more_request_on_active_connection() {
    run(async {
        let harness = Harness::new();
        let mut client = harness.connect();
        let request = b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n";
        client.write_all(request).await.unwrap();
        sleep(Duration::from_millis(100)).await;
        harness.drain.send(true).unwrap();
        sleep(Duration::from_millis(500)).await;
        client.write_all(request).await.unwrap();
        let (all, elapsed) = until_closed(&mut client).await;
        let replies = Reply::parse_all(&all);
        let summary = |reply: &Reply| (reply.status, reply.headers.get("connection").cloned());
        let summary: Vec<_> = replies.iter().map(summary).collect();
        assert_eq!(summary, [(404, None), (404, Some("close".to_owned()))]);
        assert!(elapsed < Duration::from_millis(100), "{elapsed:?}");
    });
}

#[test]
fn drain_closes_recently_used_connection_after_a_wait() {
    run(async {
        let harness = Harness::new();
        let mut client = harness.connect();
        client.write_all(b"GET /v1/kv/b/k HTTP/1.1\r\n\r\n").await.unwrap();
        sleep(Duration::from_millis(100)).await;
        harness.drain.send(true).unwrap();
        let (all, elapsed) = until_closed(&mut client).await;
        assert_eq!(Reply::parse_all(&all).len(), 1);
        assert!(elapsed <= Duration::from_secs(1), "{elapsed:?}");
    });
}

#[test]
fn draining_ends_after_its_grace() {
    run(async {
        let harness = Harness::new();
        let (sender, receiver) = mpsc::unbounded_channel();
        let running = tokio::task::spawn_local(harness.server.clone().run(
            ChannelListener(receiver),
            harness.drain.subscribe(),
            Duration::from_secs(3),
        ));
        let (mut client, server) = duplex(64 * 1024);
        sender.send(server).unwrap();
        harness.memory.delay.set(Duration::from_secs(50));
        client.write_all(b"GET /v1/kv/b/k?timeout=60s HTTP/1.1\r\n\r\n").await.unwrap();
        sleep(Duration::from_millis(100)).await;
        harness.drain.send(true).unwrap();
        let started = Instant::now();
        running.await.unwrap();
        assert!(started.elapsed() <= Duration::from_millis(3_100));
    });
}

#[test]
fn silent_clients_do_not_delay_others() {
    run(async {
        let harness = Harness::new();
        let slow: Vec<DuplexStream> = (0..2_000).map(|_| harness.connect()).collect();
        sleep(Duration::from_secs(1)).await;
        let started = Instant::now();
        assert_eq!(harness.put("/v1/kv/b/k", "", "x").await.status, 204);
        let elapsed = started.elapsed();
        assert!(elapsed < Duration::from_millis(10), "{elapsed:?}");
        sleep(Duration::from_secs(11)).await;
        assert_eq!(harness.stats.connections.load(Relaxed), 0);
        drop(slow);
    });
}
