//! Calls that succeed, are lost, delayed, duplicated or cancelled, and calls over real sockets.

use super::*;

#[test]
fn call_carries_header_and_body_and_returns_reply() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        let partition = Partition { k: 4, index: 9 };
        let route = Route { partition, version: 5, entry_hash: 6 };
        let result = a.peers.call(id(2), &b.address, route, read("0", "k"), deadline_in_1s()).await;
        assert_eq!(result, set("k"));
        let (from, head) = b.echo.heads.borrow()[0];
        assert_eq!((from, head.route, head.class), (id(1), Some(route), Class::Data));
        assert_eq!(head.deadline, deadline_in_1s());
        a.peers.notify(None, &b.address, Request::Gossip(Bytes::from_static(b"rumour")));
        sleep(SECOND / 10).await;
        assert_eq!(b.echo.handled.get(), 2);
        assert_eq!((a.peers.open_connections(), b.listener.open_connections()), (2, 2));
    });
}

#[test]
fn calls_share_one_connection_and_coalesce_writes() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        let calls = (0..1000).map(|n| {
            let (a, b) = (&a, &b);
            // Later calls get their replies first.
            async move { (n, a.read(b, &(999 - n).to_string(), &n.to_string()).await) }
        });
        for (n, result) in join_all(calls).await {
            assert_eq!(result, set(&n.to_string()));
        }
        assert_eq!(net.dials(), 1);
        assert_eq!(count(&a.stats.frames_out), 1000);
        assert!(count(&a.stats.writes) < 20, "{} writes", count(&a.stats.writes));
    });
}

#[test]
fn calls_handle_lost_delayed_and_duplicated_frames() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        assert_eq!(a.read(&b, "0", "before").await, set("before"));
        net.set_frame_filter(Some(Rc::new(|from, _, _| {
            if from == id(1) { FrameAction::Drop } else { FrameAction::Deliver }
        })));
        assert_eq!(a.read(&b, "0", "k").await, Err(CallError::Deadline { sent: true }));
        assert_eq!(b.echo.handled.get(), 1, "a lost request is never handled");
        net.set_frame_filter(Some(Rc::new(|from, _, _| {
            if from == id(2) { FrameAction::Drop } else { FrameAction::Deliver }
        })));
        assert_eq!(a.read(&b, "0", "k").await, Err(CallError::Deadline { sent: true }));
        assert_eq!(b.echo.handled.get(), 2, "only its reply was lost");
        let delay = FrameAction::Delay(SECOND / 2);
        net.set_frame_filter(Some(Rc::new(
            move |_, _, bytes| if bytes > 200 { delay } else { FrameAction::Deliver },
        )));
        let (long, started) = ("x".repeat(300), Instant::now());
        let slow = async { (a.read(&b, "0", &long).await, started.elapsed()) };
        let fast = async { (a.read(&b, "0", "k").await, started.elapsed()) };
        let ((slow, slow_time), (fast, fast_time)) = tokio::join!(slow, fast);
        assert!(fast == set("k") && fast_time < SECOND / 10, "overtaken: {fast_time:?}");
        assert_eq!(slow, Err(CallError::Deadline { sent: true }), "half a second each way");
        assert!(slow_time >= SECOND);
        net.set_frame_filter(Some(Rc::new(|_, _, _| FrameAction::Duplicate(SECOND / 4))));
        let handled = b.echo.handled.get();
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        assert_eq!(a.read(&b, "0", "l").await, set("l"));
        sleep(SECOND).await;
        assert_eq!(b.echo.handled.get(), handled + 2, "each arrives twice and is processed once");
        assert_eq!(net.dials(), 1);
    });
}

/// No network moves bytes from one connection to the next, and a node detects duplicates only
/// within a connection. Injecting that would make the simulation report an impossible failure.
#[test]
fn injected_duplicate_ends_with_its_connection() {
    // The first connection ends after 0.4 s, and the second opens after 0.6 s.
    for delay in [Duration::from_millis(500), Duration::from_millis(700)] {
        run(async {
            let net = MemoryNet::new();
            let limits = PoolLimits { idle: Duration::from_millis(400), ..PoolLimits::default() };
            let hello = Hello::blank(id(1), 1, 1);
            let a = TestNode::with(&net, hello, limits, ListenerLimits::default());
            let b = TestNode::start(&net, 2);
            net.set_frame_filter(Some(Rc::new(move |_, _, _| FrameAction::Duplicate(delay))));
            assert_eq!(a.read(&b, "0", "k").await, set("k"));
            net.set_frame_filter(None);
            sleep(Duration::from_millis(600)).await;
            assert_eq!(a.read(&b, "0", "l").await, set("l"));
            sleep(SECOND).await;
            assert_eq!((net.dials(), b.echo.handled.get()), (2, 2), "{delay:?}");
        });
    }
}

#[test]
fn pool_cancels_dropped_calls_and_closes_idle_connections() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        net.set_cut("n1", "n2", Some(DialFault::Silent));
        assert!(timeout(SECOND / 10, a.read(&b, "0", "dropped")).await.is_err());
        net.set_cut("n1", "n2", None);
        sleep(2 * SECOND).await;
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        assert_eq!(b.echo.handled.get(), 1);
        sleep(50 * SECOND).await;
        assert_eq!(a.peers.open_connections(), 1);
        sleep(70 * SECOND).await;
        assert_eq!((a.peers.open_connections(), b.listener.open_connections()), (0, 0));
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        a.peers.close();
        sleep(SECOND).await;
        assert_eq!(b.listener.open_connections(), 0);
        assert_eq!((count(&a.stats.open), count(&b.stats.open)), (0, 0));
    });
}

#[test]
fn pool_closes_old_connections_after_certificate_rotation() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        net.rotate_certificates();
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        assert_eq!(b.listener.open_connections(), 2);
        sleep(3 * SECOND).await;
        assert_eq!(b.listener.open_connections(), 1);
    });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn garbage_in_one_stream_does_not_affect_others(
        at in 0usize..400, garbage in proptest::collection::vec(any::<u8>(), 1..60), insert: bool,
    ) {
        run(async {
            let net = MemoryNet::new();
            let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
            let mut stream = hello(3).to_vec();
            for n in 0..3 {
                stream.extend_from_slice(&request(n, &read("0", "key")));
            }
            let at = at.min(stream.len());
            let end = if insert { at } else { (at + garbage.len()).min(stream.len()) };
            stream.splice(at..end, garbage);
            let mut raw = RawPeer::dial(&net, &b.address).await;
            let _ = raw.stream.write_all(&stream).await;
            let _ = raw.stream.shutdown().await;
            let mut rest = Vec::new();
            timeout(60 * SECOND, raw.stream.read_to_end(&mut rest)).await.unwrap().unwrap();
            assert_eq!(a.read(&b, "0", "k").await, set("k"));
            assert_eq!(b.listener.open_connections(), 1);
        });
    }
}

#[test]
fn calls_cross_real_sockets() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let net = Rc::new(crate::serve::net::TcpNet::default());
        let me = |number: u8| LocalHello::new(Hello::blank(id(number), u64::from(number), 1));
        let accepting = net.listen("127.0.0.1:0", Port::Peers).unwrap();
        let (address, stats) = (accepting.address(), Arc::<PeerStats>::default());
        let limits = ListenerLimits::default();
        let echo = Rc::<EchoHandler>::default();
        let (listener_stats, pressure) = (stats.clone(), backpressure(1_024).0);
        let listener =
            PeerListener::new(net.clone(), me(2), echo, limits, listener_stats, pressure);
        let runner = listener.clone();
        let accepts = spawn_local(async move { runner.run(accepting).await });
        let peers = Peers::new(net, me(1), PoolLimits::default(), stats.clone(), 1);
        let call = |key: String, seconds: u32| {
            let (peers, address) = (peers.clone(), address.clone());
            let deadline = Instant::now() + seconds * SECOND;
            async move { peers.call(id(2), &address, None, read("0", &key), deadline).await }
        };
        let calls = join_all((0..200).map(|n| call(n.to_string(), 60))).await;
        for (n, result) in calls.into_iter().enumerate() {
            assert_eq!(result, set(&n.to_string()));
        }
        let apply = Request::Apply {
            bucket: Bytes::from_static(b"b"),
            key: Bytes::from_static(b"k"),
            delta: Bytes::from(vec![7; 16 * 1024 * 1024]),
            durability: Durability::Group,
        };
        let deadline = Instant::now() + 60 * SECOND;
        let result = peers.call(id(2), &address, None, apply, deadline).await;
        assert_eq!(result, Ok(Reply::Applied), "the largest value fits a frame");
        assert_eq!(listener.drain(Instant::now() + 5 * SECOND).await, 0);
        accepts.await.unwrap();
        assert!(call("k".to_string(), 5).await.is_err());
        assert_eq!(listener.open_connections(), 0);
    });
}
