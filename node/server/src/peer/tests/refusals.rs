//! Refusals: incompatible peers, invalid frames, overload and shutdown.

use super::*;

#[test]
fn handshake_refusals_carry_a_reason_and_are_counted() {
    run(async {
        let net = MemoryNet::new();
        let blank = |number: u8| Hello::blank(id(number), u64::from(number), 1);
        let member_hello = |number, cluster| Hello {
            cluster: ClusterId::from_bytes([cluster; 16]),
            ..blank(number)
        };
        let node =
            |hello| TestNode::with(&net, hello, PoolLimits::default(), ListenerLimits::default());
        let (a, same, other) =
            (node(member_hello(1, 7)), node(member_hello(2, 7)), node(member_hello(3, 8)));
        let new = node(Hello { protocol_min: 200, protocol_max: 200, ..member_hello(4, 7) });
        let clone = node(Hello { boot_nonce: 5, ..member_hello(1, 7) });
        let fresh = node(blank(6));
        assert_eq!(a.read(&same, "0", "k").await, set("k"));
        assert_eq!(
            a.read(&fresh, "0", "k").await,
            set("k"),
            "a member may call a node without a cluster"
        );
        assert_eq!(
            fresh.read(&other, "0", "k").await,
            set("k"),
            "a node without a cluster may call any node"
        );
        let refused = |result| match result {
            Err(CallError::Refused(reason)) => reason.code(),
            other => panic!("must be refused, got {other:?}"),
        };
        assert_eq!(refused(a.read(&other, "0", "k").await), "other_cluster");
        assert_eq!(refused(new.read(&a, "0", "k").await), "protocol_version");
        let call = |to: &str, expected: Option<NodeId>| {
            let (peers, to) = (a.peers.clone(), to.to_string());
            async move { peers.call(expected, &to, None, read("0", "k"), deadline_in_1s()).await }
        };
        assert_eq!(refused(call(&clone.address, None).await), "own_id");
        assert_eq!(refused(call(&a.address, None).await), "self");
        assert_eq!(refused(call(&same.address, Some(id(9))).await), "other_node");
        assert_eq!(a.read(&same, "0", "k").await, set("k"), "its own connection is not disturbed");
        for code in ["other_cluster", "protocol_version", "own_id", "self", "other_node"] {
            assert!(a.close_count(code) >= 1, "{code}");
        }
        assert_eq!((other.close_count("other_cluster"), clone.close_count("own_id")), (1, 1));
        assert_eq!(other.echo.handled.get() + new.echo.handled.get() + clone.echo.handled.get(), 1);
        // A node that joins a cluster drops its connections to other clusters.
        fresh.me.set_document(ClusterId::from_bytes([7; 16]), 1, [1; 32]);
        assert!(fresh.read(&other, "0", "k").await.is_err());
        assert_eq!(refused(fresh.read(&other, "0", "k").await), "other_cluster");
    });
}

#[test]
fn duplicate_process_cannot_send_data() {
    run(async {
        let net = MemoryNet::new();
        let start = |start| {
            let hello = Hello::blank(id(1), start, 1);
            TestNode::with(&net, hello, PoolLimits::default(), ListenerLimits::default())
        };
        let (first, duplicate, b) = (start(1), start(5), TestNode::start(&net, 2));
        assert_eq!(
            duplicate.read(&b, "0", "k").await,
            set("k"),
            "the duplicate is not detected yet"
        );
        b.echo.accepted_boots.borrow_mut().insert(id(1), 1);
        // The open connection is closed before its next request is processed.
        assert!(duplicate.read(&b, "0", "k").await.is_err());
        let refused = duplicate.read(&b, "0", "k").await;
        assert_eq!(refused, Err(CallError::Refused(CloseReason::DuplicateProcess)));
        assert_eq!(first.read(&b, "0", "k").await, set("k"));
        let gossip = Request::Gossip(Bytes::from_static(b"m"));
        let reply = duplicate.peers.call(id(2), &b.address, None, gossip, deadline_in_1s()).await;
        assert_eq!(
            reply,
            Ok(Reply::Message(Bytes::from_static(b"m"))),
            "gossip still works, so the duplicate can learn the cause"
        );
        assert!(b.close_count("twin") >= 2 && b.echo.handled.get() == 3);
        assert!(duplicate.stats.has_warned());
        assert!(!b.stats.has_warned(), "the last frames of a restarted node look the same");
    });
}

#[test]
fn invalid_frame_closes_only_its_connection() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        let mut web = RawPeer::dial(&net, &b.address).await;
        web.send(b"GET / HTTP/1.1\r\n\r\n").await;
        assert_eq!(web.read_close_reason().await, CloseReason::InvalidHello);
        assert!(web.frame().await.is_none());
        let mut eager = RawPeer::dial(&net, &b.address).await;
        eager.send(&request(1, &read("0", "k"))).await;
        assert_eq!(
            eager.read_close_reason().await,
            CloseReason::InvalidHello,
            "a request before the hello"
        );
        let mut long = RawPeer::dial(&net, &b.address).await;
        let header = Header::plain(FrameKind::Hello, Class::Data);
        let first = frame::encode(&header, &vec![0; 100_000]).unwrap();
        let _ = long.stream.write_all(&first[..50_000]).await;
        assert_eq!(
            long.read_close_reason().await,
            CloseReason::InvalidHello,
            "a first frame longer than any hello"
        );
        let mut middle = RawPeer::dial(&net, &b.address).await;
        middle.send(&hello(3)).await;
        assert_eq!(middle.frame().await.unwrap().header.kind, FrameKind::Hello);
        let mut damaged = BytesMut::from(&request(1, &read("0", "k"))[..]);
        *damaged.last_mut().unwrap() ^= 1;
        middle.send(&damaged).await;
        assert_eq!(middle.read_close_reason().await, CloseReason::FramingLost);
        let mut body = RawPeer::dial(&net, &b.address).await;
        body.send(&hello(3)).await;
        body.frame().await.unwrap();
        let plain =
            Header { deadline_left_ms: 9, ..Header::plain(FrameKind::Request, Class::Data) };
        body.send(&frame::encode(&plain, &[0xff; 9]).unwrap()).await;
        let reply = Reply::decode(&body.frame().await.unwrap().body).unwrap();
        assert!(matches!(reply, Reply::Refused(Refusal::Malformed(_))), "framing is intact");
        body.send(&request(2, &read("0", "k"))).await;
        assert_eq!(Reply::decode(&body.frame().await.unwrap().body), Ok(set("k").unwrap()));
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        assert_eq!((net.dials(), b.echo.handled.get()), (6, 3));
        assert_eq!((count(&b.stats.bad_frames), count(&b.stats.bad_bodies)), (3, 1));
    });
}

#[test]
fn handshake_times_out_if_hello_trickles_in() {
    run(async {
        let net = MemoryNet::new();
        let b = TestNode::start(&net, 2);
        let started = Instant::now();
        let mut slow = RawPeer::dial(&net, &b.address).await;
        for byte in hello(3).chunks(1) {
            if slow.stream.write_all(byte).await.is_err() {
                break;
            }
            sleep(SECOND).await;
        }
        let _silent = RawPeer::dial(&net, &b.address).await;
        sleep(6 * SECOND).await;
        assert_eq!(b.listener.open_connections(), 0, "after {:?}", started.elapsed());
        assert_eq!(b.close_count("garbage"), 2);
    });
}

#[test]
fn send_queue_is_bounded_when_peer_reads_nothing() {
    run(async {
        let net = MemoryNet::new();
        let limits = PoolLimits { queue_count: 8, ..PoolLimits::default() };
        let a = TestNode::with(&net, Hello::blank(id(1), 1, 1), limits, ListenerLimits::default());
        let (address, raw) = raw_server(&net, 9).await;
        let apply = Request::Apply {
            bucket: Bytes::from_static(b"b"),
            key: Bytes::from_static(b"k"),
            delta: Bytes::from(vec![0; 1024 * 1024]),
            durability: Durability::Group,
        };
        let calls = (0..32).map(|_| {
            let (peers, address, apply) = (a.peers.clone(), address.clone(), apply.clone());
            async move { peers.call(id(9), &address, None, apply, deadline_in_1s()).await }
        });
        let results = join_all(calls).await;
        let sent =
            results.iter().filter(|r| **r == Err(CallError::Deadline { sent: true })).count();
        let unsent =
            results.iter().filter(|r| **r == Err(CallError::Deadline { sent: false })).count();
        let full = results.iter().filter(|r| matches!(r, Err(CallError::NotSent(_)))).count();
        assert_eq!((sent, unsent, full), (1, 7, 24));
        assert_eq!(count(&a.stats.queue_full), 24);
        let _still_open = raw.await.unwrap();
        sleep(12 * SECOND).await;
        assert_eq!(a.peers.open_connections(), 0, "a stalled write ends the connection");
    });
}

#[test]
fn listener_stops_reading_when_peer_reads_no_replies() {
    run(async {
        let net = MemoryNet::new();
        let limits = ListenerLimits { reply_bytes: 100_000, ..ListenerLimits::default() };
        let b = TestNode::with(&net, Hello::blank(id(2), 2, 1), PoolLimits::default(), limits);
        let mut greedy = RawPeer::dial(&net, &b.address).await;
        greedy.send(&hello(3)).await;
        greedy.frame().await.unwrap();
        let nth_request = |number| request(number, &read("0", &"k".repeat(4096)));
        let mut sent = 0;
        while timeout(SECOND, greedy.stream.write_all(&nth_request(sent)))
            .await
            .is_ok_and(|w| w.is_ok())
        {
            sent += 1;
            assert!(sent < 1000, "the listener never stops reading");
        }
        assert!(b.echo.handled.get() < 150, "{}", b.echo.handled.get());
        sleep(15 * SECOND).await;
        assert_eq!(b.listener.open_connections(), 0, "a stalled reply ends the connection");
    });
}

#[test]
fn unread_replies_over_the_limit_become_refusals() {
    run(async {
        const BOUND: u64 = 100_000;
        for per_connection in [true, false] {
            let net = MemoryNet::new();
            let mut limits = ListenerLimits::default();
            let bound =
                if per_connection { &mut limits.reply_bytes } else { &mut limits.all_reply_bytes };
            *bound = BOUND as usize;
            let b = TestNode::with(&net, Hello::blank(id(2), 2, 1), PoolLimits::default(), limits);
            let mut greedy = RawPeer::dial(&net, &b.address).await;
            greedy.send(&hello(3)).await;
            greedy.frame().await.unwrap();
            for number in 0..200 {
                // The first replies fill the stream's buffer.
                let after = if number < 20 { "0" } else { "500" };
                greedy.send(&request(number, &read(after, &"k".repeat(4_096)))).await;
            }
            for (number, prefix) in [(200, "write"), (201, "read")] {
                let body = format!("{prefix:4096}");
                greedy.send(&request(number, &Request::Script(ScriptRequest::Get(body)))).await;
            }
            sleep(SECOND).await;
            let unread = b.pressure.unread_replies();
            assert!((BOUND / 2..BOUND + 202 * 200).contains(&unread), "{unread}");
            let (mut sets, mut refused) = (0, 0);
            for _ in 0..=201 {
                let frame = greedy.frame().await.unwrap();
                match (frame.header.request_id, Reply::decode(&frame.body).unwrap()) {
                    (200, reply) => {
                        let unknown = matches!(reply, Reply::Refused(Refusal::Unknown(_)));
                        assert!(unknown, "it may have been applied: {reply:?}");
                    }
                    (_, Reply::Set(_)) => sets += 1,
                    (_, Reply::Refused(Refusal::Overloaded { .. })) => refused += 1,
                    (_, other) => panic!("{other:?}"),
                }
            }
            assert!(sets >= 20 && refused >= 20 && sets + refused == 201, "{sets} {refused}");
            assert_eq!(count(&b.stats.replies_refused), refused + 1);
            assert_eq!(b.pressure.unread_replies(), 0);
        }
    });
}

#[test]
fn listener_refuses_excess_work_before_starting_it() {
    run(async {
        let net = MemoryNet::new();
        let a = TestNode::start(&net, 1);
        let limits = ListenerLimits { requests: 4, connections: 1, ..ListenerLimits::default() };
        let b = TestNode::with(&net, Hello::blank(id(2), 2, 1), PoolLimits::default(), limits);
        let results = join_all((0..10).map(|_| a.read(&b, "200", "k"))).await;
        let done = results.iter().filter(|r| **r == set("k")).count();
        let refused =
            |r: &&Result<_, _>| matches!(r, Ok(Reply::Refused(Refusal::Overloaded { .. })));
        assert_eq!((done, results.iter().filter(refused).count()), (4, 6));
        assert_eq!((b.echo.handled.get(), count(&b.stats.overloaded)), (4, 6));
        let mut second = RawPeer::dial(&net, &b.address).await;
        assert_eq!(second.read_close_reason().await, CloseReason::Busy);
        let big = a.read(&b, "big", "k").await;
        assert!(matches!(big, Ok(Reply::Refused(Refusal::TooLarge { .. }))), "{big:?}");
        let write = Request::Script(ScriptRequest::Get("big".into()));
        let big = a.peers.call(id(2), &b.address, None, write, deadline_in_1s()).await;
        let unknown = matches!(big, Ok(Reply::Refused(Refusal::Unknown(_))));
        assert!(unknown, "it may have been applied: {big:?}");
        let late = a.read(&b, "5000", "k").await;
        assert!(matches!(late, Err(CallError::Deadline { sent: true })), "{late:?}");
        sleep(SECOND / 10).await;
        assert_eq!(b.listener.in_flight(), 0, "work ends at its deadline");
    });
}

#[test]
fn drain_finishes_requests_in_flight_and_refuses_new_ones() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        let (in_flight, meanwhile, unfinished) = tokio::join!(
            a.read(&b, "500", "in work"),
            async {
                sleep(SECOND / 5).await;
                a.read(&b, "0", "meanwhile").await
            },
            async {
                sleep(SECOND / 10).await;
                b.listener.drain(Instant::now() + 5 * SECOND).await
            },
        );
        assert_eq!((in_flight, unfinished), (set("in work"), 0));
        assert!(matches!(meanwhile, Ok(Reply::Refused(Refusal::NotServing(_)))), "{meanwhile:?}");
        assert_eq!(a.close_count("draining"), 1);
        assert!(matches!(a.read(&b, "0", "k").await, Err(CallError::NotSent(_))));
        let c = TestNode::start(&net, 3);
        let slow_read = read("9000", "k");
        let slow = a.peers.call(id(3), &c.address, None, slow_read, Instant::now() + 10 * SECOND);
        let drain = async {
            sleep(SECOND / 10).await;
            c.listener.drain(deadline_in_1s()).await
        };
        let (slow, unfinished) = tokio::join!(slow, drain);
        assert!(matches!(slow, Err(CallError::Unknown(_))), "{slow:?}");
        assert_eq!(unfinished, 1, "drain returns at its deadline");
    });
}
