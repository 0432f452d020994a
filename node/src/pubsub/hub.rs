//! The Pub/Sub state that the workers of a node share, and its answers to peers.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvasir_core::id::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::mailbox::{Held, Limits};
use super::mirror::Mirror;
use super::registry::{Registry, Scan, Subscriptions};
use super::stats::PubSubStats;
use crate::peer::pubsub::{Census, Message, PubSubReply, PubSubRequest, Topic, Version};
use crate::time_slice::{pause, timed};

/// A message on its way to a peer.
pub(super) struct Outgoing {
    pub message: Message,
    /// Tells its publisher how many subscribers got it there.
    pub receipt: Option<mpsc::UnboundedSender<u64>>,
}

/// What is known of another node.
#[derive(Default)]
pub(super) struct Peer {
    pub mirror: Mirror,
    pub queue: VecDeque<Outgoing>,
    pub queued_bytes: u64,
    /// Whether a task is emptying the queue.
    pub is_sending: bool,
    /// When the oldest request was sent that has had no response since.
    pub silent_since: Option<Instant>,
    /// When it last said that its topics have changed, which shows that it was up.
    pub announced_at: Option<Instant>,
    /// When the last request was sent to which it responded.
    pub reached_at: Option<Instant>,
    /// The last batch from it.
    received: Version,
}

pub struct Hub {
    registry: Mutex<Registry>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    limits: Limits,
    start: u64,
    pub(super) started: Instant,
    /// Numbers batches and subscribers.
    counter: AtomicU64,
    /// The version of the topics up to which no peer uses an older copy.
    pub(super) announced: AtomicU64,
    pub stats: Arc<PubSubStats>,
}

impl Hub {
    /// `start` is drawn at random at each start of the node.
    pub fn new(start: u64, limits: Limits, stats: Arc<PubSubStats>) -> Self {
        let (peers, counter, announced) = Default::default();
        Self {
            registry: Mutex::new(Registry::new(start)),
            peers,
            limits,
            start,
            started: Instant::now(),
            counter,
            announced,
            stats,
        }
    }

    pub(super) fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn next(&self) -> Version {
        Version { start: self.start, number: self.counter.fetch_add(1, Relaxed) + 1 }
    }

    /// Changes subscriptions.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Registry) -> T) -> T {
        let mut registry = self.registry();
        let out = change(&mut registry);
        self.stats.patterns.store(registry.patterns as u64, Relaxed);
        self.stats.channels.store((registry.topics.len() - registry.patterns) as u64, Relaxed);
        out
    }

    /// Runs a scan to its end, with pauses for other tasks.
    async fn scan(&self, mut scan: Scan, mut found: impl FnMut(&Topic, &Subscriptions)) {
        while scan.advance(&self.registry(), &mut found) {
            pause().await;
        }
    }

    /// The patterns that match a channel.
    pub(super) async fn patterns_for(&self, channel: &Bytes) -> Vec<Topic> {
        let mut patterns = Vec::new();
        if self.stats.patterns.load(Relaxed) > 0 {
            let scan = Scan::patterns_matching(channel);
            self.scan(scan, |pattern, _| patterns.push(pattern.clone())).await;
        }
        patterns
    }

    /// Hands a message to this node's subscribers of its channel and of these patterns. Returns how
    /// many subscriptions got it.
    pub(super) fn deliver(&self, message: &Message, patterns: &[Topic]) -> u64 {
        let (registry, mut held, mut count) = (self.registry(), None, 0);
        for topic in [&Topic::channel(&message.channel)].into_iter().chain(patterns) {
            let Some((topic, subscriptions)) = registry.topics.get_key_value(topic) else {
                continue;
            };
            let held = held.get_or_insert_with(|| Held::new(message, &self.stats));
            let pattern = topic.is_pattern.then_some(&topic.name);
            for subscription in subscriptions.values() {
                count += u64::from(subscription.mailbox.push(pattern, held, self.limits));
            }
        }
        count
    }

    /// Delivers a peer's messages, up to the first that a later batch has overtaken.
    async fn deliver_batch(
        &self,
        from: NodeId,
        sequence: Version,
        messages: &[Message],
    ) -> Vec<u64> {
        {
            let mut peers = self.peers();
            let last = &mut peers.entry(from).or_default().received;
            if sequence.start == last.start && sequence.number <= last.number {
                return Vec::new();
            }
            *last = sequence;
        }
        let mut counts = Vec::with_capacity(messages.len());
        for message in messages {
            pause().await;
            let patterns = self.patterns_for(&message.channel).await;
            // Held while delivering, since a late batch and its successor may come to two workers.
            let peers = self.peers();
            if peers.get(&from).is_some_and(|peer| peer.received != sequence) {
                break;
            }
            counts.push(self.deliver(message, &patterns));
        }
        counts
    }

    /// Counts the subscriptions that were made in `databases`, a bit for each.
    pub(super) async fn count(&self, census: &Census, databases: u16) -> Vec<(Bytes, u64)> {
        let mut counts = Vec::new();
        let mut add = |topic: &Topic, subscriptions: &Subscriptions| {
            let shown = subscriptions.values().filter(|one| databases >> one.database & 1 == 1);
            let count = shown.count() as u64;
            counts.extend((count > 0).then(|| (topic.name.clone(), count)));
        };
        match census {
            Census::Patterns => {
                let registry = self.registry();
                registry
                    .topics
                    .range(Topic::first(true)..)
                    .for_each(|(topic, all)| add(topic, all));
            }
            Census::Matching(pattern) => self.scan(Scan::channels_matching(pattern), add).await,
            Census::Channels(names) => {
                let registry = self.registry();
                let find = |name| registry.topics.get_key_value(&Topic::channel(name));
                names.iter().filter_map(find).for_each(|(topic, all)| add(topic, all));
            }
        }
        counts
    }

    /// Answers a peer.
    pub async fn serve(&self, from: NodeId, request: PubSubRequest) -> PubSubReply {
        match request {
            PubSubRequest::Invalidate => {
                let mut peers = self.peers();
                let peer = peers.entry(from).or_default();
                peer.mirror.invalidate();
                (peer.announced_at, peer.silent_since) = (Some(Instant::now()), None);
                PubSubReply::Invalidated
            }
            PubSubRequest::Topics(known) => {
                PubSubReply::Topics(self.registry().changes_since(known))
            }
            PubSubRequest::Deliver { sequence, messages } => {
                let counts = timed(pin!(self.deliver_batch(from, sequence, &messages))).await;
                PubSubReply::Delivered(counts)
            }
            PubSubRequest::Count { census, databases } => {
                PubSubReply::Counted(timed(pin!(self.count(&census, databases))).await)
            }
        }
    }
}
