//! Batches: responses in parts, and peers of other protocol versions.

use kvasir_storage::TableKey;

use super::*;

const ROUTE: Route = Route { partition: Partition { k: 0, index: 0 }, version: 1, entry_hash: 1 };

/// A read that [`EchoHandler`] replies to after `delay_ms`.
fn item(delay_ms: u32, key: &str) -> BatchItem {
    BatchItem {
        key: TableKey::new(0, delay_ms.to_string().as_bytes(), key.as_bytes()),
        route: ROUTE,
        operation: Operation::Read,
    }
}

/// Sends a batch. Returns each item's index, latency (ms) and reply, in order of arrival.
async fn send(from: &TestNode, to: &TestNode, items: Vec<BatchItem>) -> Vec<(usize, u128, Reply)> {
    let (started, mut replies) = (Instant::now(), Vec::new());
    let call = BatchCall {
        peers: &from.peers,
        node: to.me.node(),
        address: &to.address,
        generation: 0,
        deadline: deadline_in_1s(),
    };
    call.send(items, |index, response| {
        replies.push((index, started.elapsed().as_millis(), response.reply))
    })
    .await;
    assert_eq!(count(&from.stats.calls_open), 0);
    replies
}

fn start_old_node(net: &MemoryNet, number: u8, protocol: u8, version: &str) -> TestNode {
    let hello = Hello {
        protocol_min: protocol,
        protocol_max: protocol,
        version: version.into(),
        ..Hello::blank(id(number), number.into(), 1)
    };
    TestNode::with(net, hello, PoolLimits::default(), ListenerLimits::default())
}

#[test]
fn batch_items_that_finish_together_share_one_response() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        assert_eq!(send(&a, &b, (0..100).map(|n| item(n % 5, "k")).collect()).await.len(), 100);
        assert_eq!((count(&a.stats.frames_out), count(&b.stats.frames_out)), (1, 1));
    });
}

#[test]
fn batch_slow_item_does_not_affect_the_others() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        let replies =
            send(&a, &b, vec![item(9_000, "stuck"), item(500, "slow"), item(0, "fast")]).await;
        assert_eq!(replies[..2], [(2, 10, set("fast").unwrap()), (1, 510, set("slow").unwrap())]);
        assert!(
            matches!(replies[2..], [(0, 1_000, Reply::Refused(Refusal::Unknown(_)))]),
            "{replies:?}"
        );
    });
}

#[test]
fn batch_response_larger_than_reply_queue_arrives_in_parts() {
    run(async {
        let net = MemoryNet::new();
        let limits = ListenerLimits { reply_bytes: 3 << 20, ..ListenerLimits::default() };
        let (a, b) = (
            TestNode::start(&net, 1),
            TestNode::with(&net, Hello::blank(id(2), 2, 1), PoolLimits::default(), limits),
        );
        let key = "k".repeat(4_096);
        let replies = send(&a, &b, vec![item(0, &key); BATCH_KEYS_MAX]).await;
        assert_eq!(
            replies.iter().filter(|(.., reply)| Ok(reply) == set(&key).as_ref()).count(),
            BATCH_KEYS_MAX
        );
        assert!(count(&b.stats.frames_out) >= 4);
    });
}

#[test]
fn batch_over_a_limit_is_refused_entirely() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (TestNode::start(&net, 1), TestNode::start(&net, 2));
        for items in [vec![item(0, "k"), item(0, "")], vec![item(0, "k"); BATCH_KEYS_MAX + 1]] {
            let replies = send(&a, &b, items.clone()).await;
            let refused = replies
                .iter()
                .filter(|(.., reply)| matches!(reply, Reply::Refused(Refusal::Malformed(_))));
            assert_eq!((refused.count(), b.echo.handled.get()), (items.len(), 0));
        }
    });
}

#[test]
fn handshake_refuses_versions_before_0_9_in_both_directions() {
    run(async {
        let net = MemoryNet::new();
        let (new, old) = (TestNode::start(&net, 1), start_old_node(&net, 2, 2, "0.8.0"));
        let error = new.read(&old, "0", "k").await.unwrap_err();
        assert!(error.to_string().ends_with("upgrade it to 0.9"), "{error}");
        let error = old.read(&new, "0", "k").await.unwrap_err();
        assert!(matches!(error, CallError::Refused(CloseReason::Protocol { .. })), "{error}");
        assert_eq!(
            (new.close_count("protocol_version"), new.echo.handled.get(), old.echo.handled.get()),
            (2, 0, 0)
        );
    });
}

#[test]
fn peers_below_the_feature_level_are_refused_also_on_open_connections() {
    run(async {
        let net = MemoryNet::new();
        let new = TestNode::start(&net, 1);
        let previous = start_old_node(&net, 3, 9, "0.9.0");
        assert_eq!(previous.read(&new, "0", "k").await, set("k"));
        new.me.require_level(kvasir_core::ring::FeatureLevel(10));
        assert!(previous.read(&new, "0", "k").await.is_err());
        assert_eq!(new.echo.handled.get(), 1);
        let error = new.read(&previous, "0", "k").await.unwrap_err();
        assert!(error.to_string().ends_with("upgrade it to 0.10"), "{error}");
    });
}
