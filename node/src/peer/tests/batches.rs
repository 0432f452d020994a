//! Batches: responses in parts, and peers of other protocol versions.

use kvasir_storage::TableKey;

use super::*;

const ROUTE: Route = Route { partition: Partition { k: 0, index: 0 }, version: 1, entry_hash: 1 };

/// A read that [`Echo`] answers after `delay_ms`.
fn item(delay_ms: u32, key: &str) -> Item {
    Item {
        key: TableKey::new(0, delay_ms.to_string().as_bytes(), key.as_bytes()),
        route: ROUTE,
        operation: Operation::Read,
    }
}

/// Each reply in order of arrival, with its index and the milliseconds it took.
async fn send(from: &Node, to: &Node, items: Vec<Item>) -> Vec<(usize, u128, Reply)> {
    let (started, mut replies) = (Instant::now(), Vec::new());
    let call = BatchCall {
        peers: &from.peers,
        node: to.me.node(),
        address: &to.address,
        generation: 0,
        document: [0; 32],
        deadline: soon(),
    };
    call.send(items, |index, answer| {
        replies.push((index, started.elapsed().as_millis(), answer.reply))
    })
    .await;
    assert_eq!(count(&from.stats.calls_open), 0);
    replies
}

fn release(net: &MemoryNet, number: u8, version: &str) -> Node {
    let hello = Hello {
        protocol_max: 1,
        version: version.into(),
        ..Hello::blank(id(number), number.into(), 1)
    };
    Node::with(net, hello, PoolLimits::default(), ListenerLimits::default())
}

#[test]
fn items_that_finish_together_share_one_response() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (Node::start(&net, 1), Node::start(&net, 2));
        assert_eq!(send(&a, &b, (0..100).map(|n| item(n % 5, "k")).collect()).await.len(), 100);
        assert_eq!((count(&a.stats.frames_out), count(&b.stats.frames_out)), (1, 1));
    });
}

#[test]
fn a_slow_item_neither_delays_nor_fails_the_others() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (Node::start(&net, 1), Node::start(&net, 2));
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
fn a_response_larger_than_the_reply_queue_arrives_in_parts() {
    run(async {
        let net = MemoryNet::new();
        let limits = ListenerLimits { reply_bytes: 3 << 20, ..ListenerLimits::default() };
        let (a, b) = (
            Node::start(&net, 1),
            Node::with(&net, Hello::blank(id(2), 2, 1), PoolLimits::default(), limits),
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
fn a_batch_out_of_bounds_is_refused_as_a_whole() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (Node::start(&net, 1), Node::start(&net, 2));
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
fn a_peer_of_protocol_1_gets_each_item_once() {
    run(async {
        let net = MemoryNet::new();
        let (a, b) = (Node::start(&net, 1), release(&net, 2, "0.6.0"));
        for round in 1..=2 {
            let replies = send(&a, &b, vec![item(0, "x"), item(5, "y")]).await;
            assert_eq!(replies, [(0, 0, set("x").unwrap()), (1, 5, set("y").unwrap())]);
            assert_eq!((b.echo.handled.get(), count(&b.stats.bad_bodies)), (2 * round, 1));
        }
        assert!(b.echo.heads.borrow().iter().all(|(_, head)| head.route == Some(ROUTE)));
    });
}

#[test]
fn a_peer_older_than_0_6_is_refused_in_both_directions() {
    run(async {
        let net = MemoryNet::new();
        let (new, old) = (Node::start(&net, 1), release(&net, 2, "0.5.0"));
        let error = new.read(&old, "0", "k").await.unwrap_err();
        assert!(error.to_string().ends_with("upgrade to 0.6 first"), "{error}");
        let error = old.read(&new, "0", "k").await.unwrap_err();
        assert!(matches!(error, CallError::Refused(Goodbye::Protocol { .. })), "{error}");
        assert_eq!(
            (new.goodbyes("protocol_version"), new.echo.handled.get(), old.echo.handled.get()),
            (2, 0, 0)
        );
    });
}
