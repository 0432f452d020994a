//! Connections that break, hang, or cannot be opened.

use super::*;

#[test]
fn connection_loss_during_call_leaves_outcome_unknown() {
    run(async {
        let net = MemoryNet::new();
        let a = TestNode::start(&net, 1);
        let (address, accepted) = raw_server(&net, 9).await;
        let call = |key: &str| {
            let (peers, address, message) = (a.peers.clone(), address.clone(), read("0", key));
            async move { peers.call(id(9), &address, None, message, deadline_in_1s()).await }
        };
        let server = async {
            let mut raw = accepted.await.unwrap();
            raw.frame().await.unwrap();
        };
        let (result, ()) = tokio::join!(call("k"), server);
        assert!(matches!(result, Err(CallError::Unknown(_))), "{result:?}");
        let result = call("k").await;
        assert!(matches!(result, Err(CallError::NotSent(_))), "the listener is gone: {result:?}");
        sleep(SECOND).await;
        let (_, accepted) = raw_server(&net, 9).await;
        let garbler = async {
            let mut raw = accepted.await.unwrap();
            raw.frame().await.unwrap();
            raw.send(b"KVF1 and then nonsense, long enough to be a header of version 1").await;
        };
        let (result, ()) = tokio::join!(call("k"), garbler);
        assert!(matches!(result, Err(CallError::Unknown(_))), "{result:?}");
        assert_eq!(count(&a.stats.bad_frames), 1);
    });
}

#[test]
fn dial_backoff_grows_up_to_a_limit() {
    run(async {
        let net = MemoryNet::new();
        let a = TestNode::start(&net, 1);
        let call = || a.peers.call(id(2), "n2:8099", None, read("0", "k"), deadline_in_1s());
        let (mut backoffs, mut last) = (Vec::new(), Instant::now());
        for _ in 0..12 {
            let dials = net.dials();
            while net.dials() == dials {
                assert!(matches!(call().await, Err(CallError::NotSent(_))));
                sleep(Duration::from_millis(5)).await;
            }
            backoffs.push(last.elapsed());
            last = Instant::now();
        }
        assert!(backoffs[2] < SECOND / 5 && backoffs[6] > SECOND, "{backoffs:?}");
        assert!(
            backoffs.iter().all(|backoff| *backoff < Duration::from_millis(2_050)),
            "{backoffs:?}"
        );
        let b = TestNode::start(&net, 2);
        sleep(3 * SECOND).await;
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
    });
}

#[test]
fn dial_that_hangs_times_out_as_not_sent() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        net.set_cut("n1", "n2", Some(DialFault::Silent));
        let short = Instant::now() + SECOND / 2;
        let early = a.peers.call(id(2), &b.address, None, read("0", "k"), short);
        let long =
            a.peers.call(id(2), &b.address, None, read("0", "k"), Instant::now() + 5 * SECOND);
        let started = Instant::now();
        let (early, long) = tokio::join!(early, long);
        assert_eq!(early, Err(CallError::Deadline { sent: false }));
        assert!(matches!(long, Err(CallError::NotSent(_))), "{long:?}");
        assert!(started.elapsed() < SECOND * 3 / 2);
        net.set_cut("n1", "n2", None);
        sleep(SECOND).await;
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        let past = a.peers.call(id(2), &b.address, None, read("0", "k"), Instant::now()).await;
        assert_eq!(past, Err(CallError::Deadline { sent: false }));
    });
}

#[test]
fn connection_is_reopened_when_frames_are_blackholed() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        net.set_frame_filter(Some(Rc::new(|_, _, _| FrameAction::Drop)));
        for _ in 0..4 {
            assert_eq!(a.read(&b, "0", "k").await, Err(CallError::Deadline { sent: true }));
        }
        net.set_frame_filter(None);
        assert_eq!(a.read(&b, "0", "k").await, set("k"));
        assert_eq!(net.dials(), 2);
    });
}
