//! Overload: backpressure by kind of work, calls to a slow node, and expired requests.

use super::*;
use crate::backpressure::{ShedReason, WorkKind};

fn is_overloaded(result: &Result<Reply, CallError>) -> bool {
    matches!(result, Ok(Reply::Refused(Refusal::Overloaded { .. })))
}

#[test]
fn backpressure_limits_background_work_to_an_eighth() {
    run(async {
        let net = MemoryNet::new();
        let a = TestNode::start(&net, 1);
        let (pool, limits) = (PoolLimits::default(), ListenerLimits::default());
        let b = TestNode::with_capacity(&net, Hello::blank(id(2), 2, 1), pool, limits, 16);
        let repairs = join_all((0..10).map(|_| {
            a.peers.call(id(2), &b.address, None, Request::Repair("300".into()), deadline_in_1s())
        }));
        let reads = async {
            sleep(SECOND / 10).await;
            join_all((0..20).map(|_| a.read(&b, "100", "k"))).await
        };
        let (repairs, reads) = tokio::join!(repairs, reads);
        let accepted = repairs.iter().filter(|r| **r == Ok(Reply::Repair("300".into()))).count();
        assert_eq!((accepted, repairs.iter().filter(|r| is_overloaded(r)).count()), (2, 8));
        let done = reads.iter().filter(|r| **r == set("k")).count();
        assert_eq!((done, reads.iter().filter(|r| is_overloaded(r)).count()), (16, 4));
        assert_eq!(b.pressure.refused(WorkKind::Repair, ShedReason::Count), 8);
        assert_eq!(b.pressure.refused(WorkKind::Replica, ShedReason::Count), 4);
        assert_eq!(b.pressure.in_flight(WorkKind::Replica), (0, 0));
        let gossip = Request::Gossip(Bytes::from_static(b"hello"));
        let full = join_all((0..16).map(|_| a.read(&b, "100", "k")));
        let control = async {
            sleep(SECOND / 20).await;
            a.peers.call(id(2), &b.address, None, gossip, deadline_in_1s()).await
        };
        let (_, control) = tokio::join!(full, control);
        assert_eq!(control, Ok(Reply::Message(Bytes::from_static(b"hello"))), "never refused");
    });
}

#[test]
fn listener_skips_requests_whose_deadline_has_passed() {
    run(async {
        let net = MemoryNet::new();
        let b = TestNode::start(&net, 2);
        let mut raw = RawPeer::dial(&net, &b.address).await;
        raw.send(&hello(3)).await;
        raw.frame().await.expect("a hello");
        let plain = Header::plain(FrameKind::Request, Class::Data);
        let short = Header { request_id: 2, deadline_left_ms: 100, ..plain };
        let late = frame::encode(&short, &read("0", "late").encode()).unwrap();
        raw.send(&[request(1, &read("busy", "first")), late].concat()).await;
        let mut replies = BTreeMap::new();
        for _ in 0..2 {
            let frame = raw.frame().await.expect("a reply");
            replies.insert(frame.header.request_id, Reply::decode(&frame.body).unwrap());
        }
        assert_eq!(Ok(replies[&1].clone()), set("first"));
        assert_eq!(replies[&2], Reply::Refused(Refusal::Deadline));
        assert_eq!((b.echo.handled.get(), count(&b.pressure.too_late)), (1, 1));
    });
}

#[test]
fn slow_peer_calls_are_bounded_and_delay_no_others() {
    run(async {
        let net = MemoryNet::new();
        let pool = PoolLimits { queue_count: 8, ..PoolLimits::default() };
        let a = TestNode::with(&net, Hello::blank(id(1), 1, 1), pool, ListenerLimits::default());
        let (slow, fast) = (TestNode::start(&net, 2), TestNode::start(&net, 3));
        assert_eq!(a.read(&slow, "0", "k").await, set("k"));
        let calls = join_all((0..12).map(|_| a.read(&slow, "900", "k")));
        let meanwhile = async {
            sleep(SECOND / 10).await;
            let open = (count(&a.stats.calls_open), count(&a.stats.calls_open_bytes));
            assert!(open.0 == 8 && open.1 > 0, "{open:?}");
            let started = Instant::now();
            assert_eq!(a.read(&fast, "0", "k").await, set("k"));
            started.elapsed()
        };
        let (calls, elapsed) = tokio::join!(calls, meanwhile);
        assert_eq!(calls.iter().filter(|r| **r == set("k")).count(), 8);
        let full = |r: &&Result<_, _>| matches!(r, Err(CallError::NotSent(_)));
        assert_eq!(calls.iter().filter(full).count(), 4, "they fail at once instead of queueing");
        assert!(elapsed < Duration::from_millis(10), "{elapsed:?}");
        assert_eq!((count(&a.stats.calls_open), count(&a.stats.calls_open_bytes)), (0, 0));
    });
}
