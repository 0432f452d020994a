//! The Pub/Sub state that a node's workers share, and the handling of peers' Pub/Sub requests.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{
    AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvasir_core::id::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::continuity::Continuity;
use super::mailbox::{MailboxLimits, SharedMessage};
use super::mirror::Mirror;
use super::registry::{Registry, Subscriptions, TopicScan};
use super::stats::PubSubStats;
use crate::peer::pubsub::{
    LossReport, Message, PubSubReply, PubSubRequest, Topic, TopicSelector, Version,
};
use crate::time_slice::{pause, timed};

/// A message queued for a peer.
pub(super) struct Outgoing {
    pub message: Message,
    /// Reports to the publisher how many of the peer's subscribers received the message.
    pub receipt: Option<oneshot::Sender<u64>>,
}

#[derive(Default)]
pub(super) struct PubSubPeer {
    pub mirror: Mirror,
    pub queue: VecDeque<Outgoing>,
    pub queued_bytes: u64,
    /// Whether a task is emptying the queue.
    pub is_sending: bool,
    /// When the oldest request that the peer has not responded to was sent.
    pub silent_since: Option<Instant>,
    /// When the peer last announced a topic change, which shows that it was up.
    pub announced_at: Option<Instant>,
    /// When the last successful request was sent.
    pub reached_at: Option<Instant>,
    /// When the peer last fetched this node's topics.
    pub fetched_at: Option<Instant>,
    /// Whether messages from the peer may have been lost.
    pub continuity: Continuity,
    /// Rises whenever a message for the peer may have been lost.
    last_loss: u64,
    /// The sequence number of the last batch from the peer.
    received: Version,
}

pub struct Hub {
    registry: Mutex<Registry>,
    peers: Mutex<BTreeMap<NodeId, PubSubPeer>>,
    limits: MailboxLimits,
    boot: u64,
    boot_nonce: u64,
    pub(super) started: Instant,
    /// Generates batch sequence numbers and subscriber ids.
    counter: AtomicU64,
    /// The last version of this node's topics that was announced. No peer caches an older one.
    pub(super) announced: AtomicU64,
    /// Rises when a subscription of this node changes, or a peer's topics do.
    changes: AtomicU64,
    /// The number of workers whose clients can publish.
    pub(super) open_ports: AtomicU64,
    pub stats: Arc<PubSubStats>,
}

impl Hub {
    pub fn new(boot: u64, boot_nonce: u64, limits: MailboxLimits, stats: Arc<PubSubStats>) -> Self {
        let (peers, counter, announced, changes, open_ports) = Default::default();
        Self {
            registry: Mutex::new(Registry::new(boot_nonce)),
            peers,
            limits,
            boot,
            boot_nonce,
            started: Instant::now(),
            counter,
            announced,
            changes,
            open_ports,
            stats,
        }
    }

    pub(super) fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, PubSubPeer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn next_sequence(&self) -> Version {
        Version { boot_nonce: self.boot_nonce, number: self.counter.fetch_add(1, Relaxed) + 1 }
    }

    /// Notes that a message may not reach the peer's subscribers.
    pub(super) fn record_loss(&self, peer: &mut PubSubPeer) {
        peer.last_loss = self.next_sequence().number;
    }

    pub(super) fn report_for(&self, node: NodeId) -> LossReport {
        // Read first, because a port records its losses before it closes.
        let is_final = self.open_ports.load(SeqCst) == 0;
        let last_loss = self.peers().get(&node).map_or(0, |peer| peer.last_loss);
        LossReport { boot: self.boot, boot_nonce: self.boot_nonce, last_loss, is_final }
    }

    /// Disconnects all subscribers if `is_lost` finds that they may have missed messages of `node`.
    pub(super) fn judge(&self, node: NodeId, is_lost: impl FnOnce(&mut Continuity) -> bool) {
        // Hold the lock until they are closed, so that no worker delivers a later message first.
        let mut peers = self.peers();
        if is_lost(&mut peers.entry(node).or_default().continuity) {
            let registry = self.registry();
            let subscriptions = registry.topics.values().flat_map(Subscriptions::values);
            let count = subscriptions.filter(|it| it.mailbox.interrupt()).count() as u64;
            if count > 0 {
                self.stats.interrupted.fetch_add(count, Relaxed);
                tracing::warn!(peer = %node, count, "disconnected subscribers that may have missed messages");
            }
        }
    }

    fn invalidate(&self, from: NodeId) {
        let mut peers = self.peers();
        let peer = peers.entry(from).or_default();
        peer.mirror.invalidate();
        self.changes.fetch_add(1, SeqCst);
        (peer.announced_at, peer.silent_since) = (Some(Instant::now()), None);
    }

    /// Changes subscriptions and updates the topic gauges.
    pub(super) fn update_registry<T>(&self, change: impl FnOnce(&mut Registry) -> T) -> T {
        let mut registry = self.registry();
        let result = change(&mut registry);
        self.changes.fetch_add(1, SeqCst);
        self.stats.patterns.store(registry.patterns as u64, Relaxed);
        self.stats.channels.store((registry.topics.len() - registry.patterns) as u64, Relaxed);
        result
    }

    /// Returns another number once a channel may have got its first subscriber, on any node.
    pub fn changes(&self) -> u64 {
        self.changes.load(SeqCst)
    }

    /// Returns how many local subscriptions would get a message on each channel.
    pub(super) async fn receivers(&self, channels: &[Bytes]) -> Vec<u64> {
        let mut counts = Vec::with_capacity(channels.len());
        for channel in channels {
            pause().await;
            let mut topics = self.patterns_for(channel).await;
            topics.push(Topic::channel(channel));
            let registry = self.registry();
            let found = topics.iter().filter_map(|topic| registry.topics.get(topic));
            counts.push(found.map(|subscriptions| subscriptions.len() as u64).sum());
        }
        counts
    }

    /// Runs a scan to its end, yielding to other tasks.
    async fn scan(&self, mut scan: TopicScan, mut found: impl FnMut(&Topic, &Subscriptions)) {
        while scan.advance(&self.registry(), &mut found) {
            pause().await;
        }
    }

    /// The patterns that match a channel.
    pub(super) async fn patterns_for(&self, channel: &Bytes) -> Vec<Topic> {
        let mut patterns = Vec::new();
        if self.stats.patterns.load(Relaxed) > 0 {
            let scan = TopicScan::patterns_matching(channel);
            self.scan(scan, |pattern, _| patterns.push(pattern.clone())).await;
        }
        patterns
    }

    /// Delivers a message to the local subscribers of its channel and of `patterns`. Returns how
    /// many subscriptions received it.
    pub(super) fn deliver(&self, message: &Message, patterns: &[Topic]) -> u64 {
        let (registry, mut shared, mut count) = (self.registry(), None, 0);
        for topic in [&Topic::channel(&message.channel)].into_iter().chain(patterns) {
            let Some((topic, subscriptions)) = registry.topics.get_key_value(topic) else {
                continue;
            };
            let shared = shared.get_or_insert_with(|| SharedMessage::new(message, &self.stats));
            let pattern = topic.is_pattern.then_some(&topic.name);
            for subscription in subscriptions.values() {
                count += u64::from(subscription.mailbox.push(pattern, shared, self.limits));
            }
        }
        count
    }

    /// Delivers a peer's messages, and stops if a later batch overtakes this one.
    async fn deliver_batch(
        &self,
        from: NodeId,
        sequence: Version,
        messages: &[Message],
    ) -> Vec<u64> {
        {
            let mut peers = self.peers();
            let last = &mut peers.entry(from).or_default().received;
            if sequence.boot_nonce == last.boot_nonce && sequence.number <= last.number {
                return Vec::new();
            }
            *last = sequence;
        }
        let mut counts = Vec::with_capacity(messages.len());
        for message in messages {
            pause().await;
            let patterns = self.patterns_for(&message.channel).await;
            // Hold the lock while delivering, because a late batch and its successor may arrive on
            // different workers.
            let peers = self.peers();
            if peers.get(&from).is_some_and(|peer| peer.received != sequence) {
                break;
            }
            counts.push(self.deliver(message, &patterns));
        }
        counts
    }

    /// Counts the subscriptions made in `databases`, a bit mask.
    pub(super) async fn count(
        &self,
        selector: &TopicSelector,
        databases: u16,
    ) -> Vec<(Bytes, u64)> {
        let mut counts = Vec::new();
        let mut add = |topic: &Topic, subscriptions: &Subscriptions| {
            let visible = subscriptions
                .values()
                .filter(|subscription| databases >> subscription.database & 1 == 1);
            let count = visible.count() as u64;
            counts.extend((count > 0).then(|| (topic.name.clone(), count)));
        };
        match selector {
            TopicSelector::Patterns => {
                let registry = self.registry();
                registry
                    .topics
                    .range(Topic::first(true)..)
                    .for_each(|(topic, subscriptions)| add(topic, subscriptions));
            }
            TopicSelector::Matching(pattern) => {
                self.scan(TopicScan::channels_matching(pattern), add).await
            }
            TopicSelector::Channels(names) => {
                let registry = self.registry();
                let find = |name| registry.topics.get_key_value(&Topic::channel(name));
                names
                    .iter()
                    .filter_map(find)
                    .for_each(|(topic, subscriptions)| add(topic, subscriptions));
            }
        }
        counts
    }

    pub async fn serve(&self, from: NodeId, request: PubSubRequest) -> PubSubReply {
        match request {
            PubSubRequest::Invalidate => {
                self.invalidate(from);
                PubSubReply::Invalidated
            }
            PubSubRequest::Check { invalidate } => {
                if invalidate {
                    self.invalidate(from);
                }
                PubSubReply::Checked(self.report_for(from))
            }
            PubSubRequest::Farewell(report) => {
                self.judge(from, |continuity| continuity.on_report(report));
                PubSubReply::Delivered(Vec::new())
            }
            PubSubRequest::DeliverAfter { report, sequence, messages } => {
                self.judge(from, |continuity| continuity.on_report(report));
                let counts = timed(pin!(self.deliver_batch(from, sequence, &messages))).await;
                PubSubReply::Delivered(counts)
            }
            PubSubRequest::Topics(known) => {
                self.peers().entry(from).or_default().fetched_at = Some(Instant::now());
                PubSubReply::Topics(self.registry().changes_since(known))
            }
            PubSubRequest::Deliver { sequence, messages } => {
                let counts = timed(pin!(self.deliver_batch(from, sequence, &messages))).await;
                PubSubReply::Delivered(counts)
            }
            PubSubRequest::Receivers(channels) => {
                PubSubReply::Delivered(timed(pin!(self.receivers(&channels))).await)
            }
            PubSubRequest::Count { selector, databases } => {
                PubSubReply::Counted(timed(pin!(self.count(&selector, databases))).await)
            }
        }
    }
}
