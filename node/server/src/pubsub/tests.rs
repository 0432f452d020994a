//! The parts of Pub/Sub that need no network. `cargo test --test suite pubsub::` has the rest.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::FutureExt;
use kvasir_core::id::{ClusterId, NodeId};
use kvasir_core::ring::{
    BucketSettings, Document, Member, MemberState, NewCluster, SealedDocument, TokenSecret,
};
use proptest::prelude::*;
use tokio::time::Instant;

use super::mirror::{MIRROR_TTL, Mirror};
use super::*;
use crate::peer::memory_net::MemoryNet;
use crate::peer::pubsub::{PubSubReply, PubSubRequest, Version};
use crate::peer::{Hello, LocalHello, Peers, PoolLimits};
use crate::replica::{ClusterView, FormedCluster, SharedView};

/// The broker of a cluster's only node.
pub(crate) fn single_node_broker(stats: Arc<PubSubStats>) -> Broker {
    let (id, here) = (NodeId::from_bytes([1; 16]), || "here".to_string());
    let (machine, rack, zone, datacenter) = (here(), here(), here(), here());
    let member = Member { machine, rack, zone, datacenter, weight: 1, state: MemberState::Active };
    let first = Document::first(NewCluster {
        cluster_id: ClusterId::from_bytes([1; 16]),
        cluster_name: here(),
        seed: 1,
        token_secret: TokenSecret([1; 32]),
        partition_bits: 0,
        members: [(id, member)].into(),
        replication: [(here(), 1)].into(),
        defaults: BucketSettings::default(),
    });
    let formed = Some(Arc::new(FormedCluster::new(SealedDocument::new(
        first.expect("one member is enough").0,
    ))));
    let (net, me) = (MemoryNet::new().host("n1"), LocalHello::new(Hello::blank(id, 1, 1)));
    Broker {
        hub: Arc::new(Hub::new(1, 1, MailboxLimits { subscriber: 1 << 20, node: 1 << 30 }, stats)),
        views: Arc::new(SharedView::new(ClusterView { formed, ..ClusterView::blank(id, "here") })),
        peers: Rc::new(Peers::new(net, me, PoolLimits::default(), Arc::default(), 1)),
    }
}

fn hub(boot_nonce: u64) -> Arc<Hub> {
    Arc::new(Hub::new(
        1,
        boot_nonce,
        MailboxLimits { subscriber: 10_000, node: 15_000 },
        Arc::default(),
    ))
}

fn channel(name: impl ToString) -> Topic {
    Topic { is_pattern: false, name: name.to_string().into() }
}

fn subscriber(hub: &Arc<Hub>, name: &str) -> Subscriber {
    let mut subscriber = Subscriber::new(hub);
    subscriber.set_readable(1);
    subscriber.subscribe(&[channel(name)], 0).unwrap();
    subscriber
}

fn message(channel: &'static str, bytes: usize) -> Message {
    Message { database: 0, channel: channel.into(), payload: vec![0; bytes].into() }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Each round toggles up to twice as many subscriptions as the change log holds, and may
    /// restart the node.
    #[test]
    fn mirror_follows_arbitrary_changes(rounds in prop::collection::vec((0..2_000_usize, 0..4_u8), 1..6)) {
        let (mut mirror, mut node) = (Mirror::default(), hub(1));
        let mut client = Subscriber::new(&node);
        for (round, (toggles, restart)) in (2..).zip(rounds) {
            if restart == 0 {
                node = hub(round);
                client = Subscriber::new(&node);
            }
            for topic in (0..toggles).map(|number| channel(number * number % 37)) {
                match client.topics().contains(&topic) {
                    true => client.unsubscribe(&topic),
                    false => drop(client.subscribe(&[topic], 0)),
                }
            }
            let fetch = mirror.fetch(Instant::now());
            mirror.apply(&fetch, node.registry().changes_since(fetch.known));
            for topic in (0..37).map(channel) {
                prop_assert_eq!(mirror.matches(&topic.name), client.topics().contains(&topic));
            }
        }
    }
}

#[test]
fn mirror_goes_stale_on_expiry_or_invalidation_during_fetch() {
    let (mut mirror, now) = (Mirror::default(), Instant::now());
    let changes = || hub(1).registry().changes_since(None);
    let fetch = mirror.fetch(now);
    mirror.invalidate();
    mirror.apply(&fetch, changes());
    assert!(!mirror.is_current(now));
    mirror.apply(&mirror.fetch(now), changes());
    assert!(mirror.is_current(now) && !mirror.is_current(now + MIRROR_TTL));
}

#[test]
fn delivery_drops_overtaken_and_repeated_batches() {
    let hub = hub(1);
    let _subscriber = subscriber(&hub, "a");
    let deliver = |(boot_nonce, number)| {
        let (sequence, messages) = (Version { boot_nonce, number }, vec![message("a", 1)]);
        hub.serve(NodeId::from_bytes([2; 16]), PubSubRequest::Deliver { sequence, messages })
            .now_or_never()
            == Some(PubSubReply::Delivered(vec![1]))
    };
    assert_eq!(
        [(7, 5), (7, 5), (7, 4), (7, 6), (8, 1)].map(deliver),
        [true, false, false, true, true]
    );
}

#[test]
fn slow_subscriber_is_disconnected_and_frees_its_memory() {
    let hub = hub(1);
    let (slow, quick) = (subscriber(&hub, "a"), subscriber(&hub, "a"));
    let counts = [(); 5].map(|()| {
        let count = hub.deliver(&message("a", 3_000), &[]);
        assert!(quick.next_message().is_some());
        count
    });
    assert_eq!(counts, [2, 2, 2, 1, 1]);
    assert!(slow.next_message().is_none());
    assert_eq!(
        [&hub.stats.disconnected, &hub.stats.waiting_bytes].map(|n| n.load(Relaxed)),
        [1, 0]
    );
}

#[test]
fn slow_subscribers_stay_within_the_node_limit() {
    let hub = hub(1);
    let names = ["a", "b", "c", "d"];
    let _slow = names.map(|name| subscriber(&hub, name));
    for name in names.iter().cycle().take(32) {
        hub.deliver(&message(name, 1_000), &[]);
        assert!(hub.stats.waiting_bytes.load(Relaxed) <= 17_000);
    }
    assert!(hub.stats.disconnected.load(Relaxed) > 0);
}

#[test]
fn subscriptions_beyond_the_limits_are_refused_as_a_whole() {
    let hub = hub(1);
    let mut subscriber = Subscriber::new(&hub);
    let patterns = Vec::from_iter((0..10_001).map(|n| Topic { is_pattern: true, ..channel(n) }));
    let long = Vec::from_iter((0..9_000).map(|n| channel(format!("{n:4000}"))));
    assert_eq!([&patterns, &long].map(|topics| subscriber.subscribe(topics, 0)), [None, None]);
    assert!(subscriber.topics().is_empty() && subscriber.subscribe(&patterns[1..], 0).is_some());
    drop(subscriber);
    assert_eq!(
        hub.count(&TopicSelector::Patterns, 1).now_or_never(),
        Some(Vec::<(Bytes, u64)>::new())
    );
}
