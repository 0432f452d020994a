//! A worker's side of Pub/Sub: forwards messages, announces subscriptions, and counts subscribers.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kvasir_core::id::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::hub::{Hub, Outgoing, PubSubPeer};
use super::mailbox::bytes;
use super::mirror::MIRROR_TTL;
use crate::diagnosis::waits::{self, Cause};
use crate::peer::pubsub::{Message, PubSubReply, PubSubRequest, TopicSelector};
use crate::peer::{BATCH_BYTES, BATCH_KEYS_MAX, Peers, Refusal, Reply, Request};
use crate::replica::{ClusterView, SharedView};
use crate::time_slice::{pause, timed};

/// How long a client waits for a peer to respond. Waiting longer is unnecessary for a subscription,
/// because the peer's cached copy (mirror) of this node's topics has expired by then.
const CLIENT_WAIT_TIMEOUT: Duration = MIRROR_TTL;
/// Timeout for one batch. Delivery continues after the publishers have stopped waiting.
const BATCH_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// For this long, a peer that has announced a subscription counts as up, regardless of gossip.
/// Gossip takes a few rounds to report that a node is back.
const ASSUME_UP_FOR: Duration = Duration::from_secs(30);
/// How long a command waits for a node that is starting.
const START_WAIT: Duration = Duration::from_secs(2);
/// Limit on the messages queued for one peer.
const QUEUE_MAX_BYTES: u64 = 32 << 20;

/// The request was rejected without any effect, and can be retried.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokerError {
    #[error("{0}")]
    NotServing(String),
    #[error("too many messages wait for another node")]
    Full,
}

/// Yields the number of subscribers that received a message.
pub struct PublishReceipt {
    local: u64,
    remote: Vec<(NodeId, oneshot::Receiver<u64>)>,
    deadline: Instant,
}

impl PublishReceipt {
    pub async fn count(self) -> u64 {
        let mut sum = self.local;
        for (node, count) in self.remote {
            if let Ok(Ok(count)) =
                waits::on(Cause::Peer(node), timeout_at(self.deadline, count)).await
            {
                sum += count;
            }
        }
        sum
    }
}

impl PubSubPeer {
    fn is_silent(&self, now: Instant) -> bool {
        self.silent_since.is_some_and(|since| now >= since + CLIENT_WAIT_TIMEOUT)
    }

    fn has_announced(&self, now: Instant) -> bool {
        self.announced_at.is_some_and(|at| now < at + ASSUME_UP_FOR)
    }

    fn may_want(&self, message: &Message, now: Instant) -> bool {
        !self.mirror.is_current(now) || self.mirror.matches(&message.channel)
    }

    fn is_full(&self) -> bool {
        self.queued_bytes >= QUEUE_MAX_BYTES
    }

    fn take_batch(&mut self) -> Vec<Outgoing> {
        let (mut batch, mut size) = (Vec::new(), 0);
        while batch.len() < BATCH_KEYS_MAX
            && size < BATCH_BYTES as u64
            && let Some(outgoing) = self.queue.pop_front()
        {
            size += bytes(&outgoing.message);
            batch.push(outgoing);
        }
        self.queued_bytes -= size;
        self.is_sending = !batch.is_empty();
        batch
    }
}

#[derive(Clone)]
pub struct Broker {
    pub hub: Arc<Hub>,
    pub views: Arc<SharedView>,
    pub peers: Rc<Peers>,
}

/// Returns the other nodes that may have Pub/Sub clients, including joining and departed ones.
pub(super) fn other_members(view: &ClusterView) -> impl Iterator<Item = NodeId> {
    let listed = view.formed.iter().flat_map(|formed| formed.ring.document().members.keys());
    let undiscovered = listed.filter(|node| !view.members.contains_key(node));
    view.members.keys().chain(undiscovered).copied().filter(|node| *node != view.me)
}

/// Whether `node` is up according to gossip.
pub(super) fn is_up(view: &ClusterView, node: NodeId) -> bool {
    view.reachable(node).is_some()
}

/// Whether the cluster document lists `node`.
pub(super) fn is_listed(view: &ClusterView, node: NodeId) -> bool {
    view.formed.as_ref().is_some_and(|formed| formed.ring.document().members.contains_key(&node))
}

pub(super) fn reports_losses(view: &ClusterView) -> bool {
    view.formed.as_ref().is_some_and(|formed| formed.ring.document().feature_level.has_10())
}

impl Broker {
    /// Fails while this node serves no clients. Messages would silently stay local.
    pub fn check_serving(&self) -> Result<(), BrokerError> {
        let reason = self.views.peek(|view| match (&view.formed, &view.not_serving_reason) {
            (None, _) => Some("this node is not part of a cluster yet".to_string()),
            (Some(_), reason) => reason.as_ref().filter(|_| !view.left).cloned(),
        });
        reason.map_or(Ok(()), |reason| Err(BrokerError::NotServing(reason)))
    }

    /// Lets a command that `arrived` at a starting node wait for it. Redis serves Pub/Sub while it
    /// loads, so its clients subscribe as soon as they have reconnected.
    pub async fn wait_until_serving(&self, arrived: Instant) -> Result<(), BrokerError> {
        if self.check_serving().is_ok() {
            return Ok(());
        }
        let serving = self.views.wait_until(|| self.check_serving().is_ok());
        let _ = Box::pin(timeout_at(arrived + START_WAIT, serving)).await;
        self.check_serving()
    }

    /// Delivers a message locally and queues it for peers. Messages arrive in the order of these
    /// calls. On error, no subscriber received it.
    pub async fn publish(&self, message: &Message) -> Result<PublishReceipt, BrokerError> {
        self.check_serving()?;
        self.send(message, true).await
    }

    /// Like [`Self::publish`], for a message that it is too late to refuse. A peer that has no room
    /// for it disconnects its subscribers.
    pub async fn publish_committed(&self, message: &Message) -> PublishReceipt {
        self.send(message, false).await.expect("nothing else refuses a message")
    }

    async fn send(
        &self,
        message: &Message,
        may_refuse: bool,
    ) -> Result<PublishReceipt, BrokerError> {
        pause().await;
        let patterns = self.hub.patterns_for(&message.channel).await;
        let (view, now, stats) = (self.views.load(), Instant::now(), &self.hub.stats);
        let mut peers = self.hub.peers();
        peers.retain(|node, peer| {
            peer.is_sending
                || peer.has_announced(now)
                || view.members.contains_key(node)
                || is_listed(&view, *node)
        });
        for node in other_members(&view) {
            peers.entry(node).or_default();
        }
        let is_reachable = |node, peer: &PubSubPeer| is_up(&view, node) || peer.has_announced(now);
        let mut targets = Vec::new();
        for (&node, peer) in peers.iter().filter(|(_, peer)| peer.may_want(message, now)) {
            if may_refuse && is_reachable(node, peer) && peer.is_full() && !peer.is_silent(now) {
                return Err(BrokerError::Full);
            }
            targets.push(node);
        }
        let mut remote = Vec::new();
        for node in targets {
            let peer = peers.entry(node).or_default();
            if !is_reachable(node, peer) {
                self.hub.record_loss(peer);
                continue;
            } else if peer.is_full() {
                stats.lost.fetch_add(peer.mirror.matches(&message.channel).into(), Relaxed);
                self.hub.record_loss(peer);
                continue;
            }
            let (receipt, count) = (!peer.is_silent(now)).then(oneshot::channel).unzip();
            remote.extend(count.map(|count| (node, count)));
            peer.queued_bytes += bytes(message);
            peer.queue.push_back(Outgoing { message: message.clone(), receipt });
            if !std::mem::replace(&mut peer.is_sending, true) {
                let broker = self.clone();
                tokio::task::spawn_local(async move { timed(pin!(broker.forward(node))).await });
            }
        }
        drop(peers);
        stats.published.fetch_add(1, Relaxed);
        let local = self.hub.deliver(message, &patterns);
        Ok(PublishReceipt { local, remote, deadline: now + CLIENT_WAIT_TIMEOUT })
    }

    fn with_peer<T>(&self, node: NodeId, change: impl FnOnce(&mut PubSubPeer) -> T) -> T {
        change(self.hub.peers().entry(node).or_default())
    }

    /// Sends a peer's queued messages until the queue is empty.
    async fn forward(&self, node: NodeId) {
        loop {
            let queued = self.with_peer(node, PubSubPeer::take_batch);
            if queued.is_empty() {
                return;
            }
            let (is_current, mut batch) = (self.refresh(node).await, Vec::new());
            for outgoing in queued {
                pause().await;
                if self.with_peer(node, |peer| peer.mirror.matches(&outgoing.message.channel)) {
                    batch.push(outgoing);
                }
            }
            let mut counts = Vec::new();
            if is_current && !batch.is_empty() {
                let messages = batch.iter().map(|outgoing| outgoing.message.clone()).collect();
                let sequence = self.hub.next_sequence();
                let request = match self.views.peek(|view| reports_losses(view)) {
                    true => {
                        let report = self.hub.report_for(node);
                        PubSubRequest::DeliverAfter { report, sequence, messages }
                    }
                    false => PubSubRequest::Deliver { sequence, messages },
                };
                if let Some(PubSubReply::Delivered(delivered)) =
                    self.call(node, request, BATCH_TIMEOUT).await
                {
                    counts = delivered;
                }
            }
            // A stale mirror does not show which messages the peer wanted.
            if !is_current || counts.len() < batch.len() {
                self.with_peer(node, |peer| self.hub.record_loss(peer));
            }
            self.hub.stats.forwarded.fetch_add(counts.len() as u64, Relaxed);
            self.hub.stats.lost.fetch_add(batch.len().saturating_sub(counts.len()) as u64, Relaxed);
            for (outgoing, count) in batch.into_iter().zip(counts) {
                let _ = outgoing.receipt.map(|receipt| receipt.send(count));
            }
        }
    }

    /// Refreshes the mirror of a peer's topics if it is stale. Returns false on failure.
    async fn refresh(&self, node: NodeId) -> bool {
        let now = Instant::now();
        let fetch = self
            .with_peer(node, |peer| (!peer.mirror.is_current(now)).then(|| peer.mirror.fetch(now)));
        let Some(fetch) = fetch else { return true };
        loop {
            let reply = self.call(node, PubSubRequest::Topics(fetch.known), BATCH_TIMEOUT).await;
            if let Some(PubSubReply::Topics(changes)) = reply {
                self.with_peer(node, |peer| peer.mirror.apply(&fetch, changes));
                return true;
            }
            // Retry for a node that has just returned: gossip may not have its new address yet.
            let has_returned = self.with_peer(node, |peer| {
                peer.announced_at > peer.reached_at && peer.has_announced(now)
            });
            if !has_returned || now.elapsed() >= BATCH_TIMEOUT {
                return false;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn call(
        &self,
        node: NodeId,
        request: PubSubRequest,
        timeout: Duration,
    ) -> Option<PubSubReply> {
        let (view, now, request) = (self.views.load(), Instant::now(), Request::PubSub(request));
        self.with_peer(node, |peer| *peer.silent_since.get_or_insert(now));
        let address = &view.members.get(&node)?.peer_address;
        loop {
            match self.peers.call(node, address, None, request.clone(), now + timeout).await {
                Ok(Reply::PubSub(reply)) => {
                    self.with_peer(node, |peer| {
                        (peer.silent_since, peer.reached_at) = (None, Some(now))
                    });
                    return Some(reply);
                }
                Ok(Reply::Refused(Refusal::Overloaded { .. })) => sleep(RETRY_PAUSE).await,
                _ => return None,
            }
        }
    }

    /// Calls all peers concurrently, even those marked down, which may be back. Unresponsive peers
    /// are not awaited, but are still called so that their recovery is noticed.
    async fn broadcast<T: 'static, F: Future<Output = Option<T>> + 'static>(
        &self,
        call: impl Fn(Self, NodeId) -> F,
    ) -> Vec<T> {
        let (view, now, mut calls) = (self.views.load(), Instant::now(), Vec::new());
        for node in other_members(&view) {
            let call = call(self.clone(), node);
            match view.rank(node) > 0 && self.with_peer(node, |peer| peer.is_silent(now)) {
                true => drop(tokio::task::spawn_local(call)),
                false => calls.push(call),
            }
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Makes the peers refetch this node's topics. On return, all peers forward messages for every
    /// existing subscription, or count them as lost.
    pub async fn announce(&self) {
        let version = self.hub.registry().version.number;
        if self.hub.announced.load(Relaxed) < version {
            self.discover_members().await;
            let (view, started) = (self.views.load(), Instant::now());
            let reached = self.broadcast(Self::invalidate).await;
            // The mirrors of the other peers must expire. One may be from this node's last boot.
            let fetched_at = |node| self.with_peer(node, |peer| peer.fetched_at);
            let others = other_members(&view).filter(|node| !reached.contains(node));
            let fetched = others.map(|node| fetched_at(node).unwrap_or(self.hub.started)).max();
            let expiry = fetched.map(|at| at.min(started) + MIRROR_TTL);
            if let Some(expiry) = expiry.filter(|expiry| *expiry > Instant::now()) {
                sleep_until(expiry).await;
            }
            self.hub.announced.fetch_max(version, Relaxed);
        }
    }

    /// Returns `node` if it has invalidated its mirror. Its report comes along, so that earlier losses
    /// do not disconnect the new subscriber.
    async fn invalidate(self, node: NodeId) -> Option<NodeId> {
        let is_reached = match self.views.peek(|view| reports_losses(view)) {
            true => self.check(node, true, CLIENT_WAIT_TIMEOUT).await,
            false => {
                self.call(node, PubSubRequest::Invalidate, CLIENT_WAIT_TIMEOUT).await.is_some()
            }
        };
        is_reached.then_some(node)
    }

    /// Shortly after startup, waits for gossip to provide the addresses of all members.
    async fn discover_members(&self) {
        let has_all_members = |view: &Arc<ClusterView>| {
            let mut members =
                view.formed.iter().flat_map(|formed| formed.ring.document().members.keys());
            members.all(|node| view.members.contains_key(node))
        };
        while Instant::now() < self.hub.started + BATCH_TIMEOUT && !self.views.peek(has_all_members)
        {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Notifies peers that subscriptions have ended. If the notice is lost, they only send unneeded
    /// messages for a second.
    pub fn retract(&self) {
        let view = self.views.load();
        if self.hub.announced.load(Relaxed) < self.hub.registry().version.number {
            let up = other_members(&view).filter_map(|node| Some((node, view.reachable(node)?)));
            for (node, address) in up {
                self.peers.notify(node, address, Request::PubSub(PubSubRequest::Invalidate));
            }
        }
    }

    /// Returns what a `PUBLISH` on each channel would return.
    pub async fn receivers(&self, channels: Vec<Bytes>) -> Vec<u64> {
        let mut sums = timed(pin!(self.hub.receivers(&channels))).await;
        let ask = |broker: Self, node| {
            let is_silent = broker.with_peer(node, |peer| peer.is_silent(Instant::now()));
            let request = PubSubRequest::Receivers(channels.clone());
            let call = tokio::task::spawn_local(async move {
                broker.call(node, request, CLIENT_WAIT_TIMEOUT).await
            });
            // The call to a silent node goes on, and tells when it answers again.
            async move { if is_silent { None } else { call.await.ok()? } }
        };
        for reply in self.broadcast(ask).await {
            if let PubSubReply::Delivered(counts) = reply {
                sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
            }
        }
        sums
    }

    /// Counts subscribers by topic on all nodes that respond. Includes only subscriptions made in
    /// `databases`, a bit mask.
    pub async fn count(&self, selector: TopicSelector, databases: u16) -> BTreeMap<Bytes, u64> {
        let request = PubSubRequest::Count { selector, databases };
        let call = |broker: Self, node| {
            let request = request.clone();
            async move { broker.call(node, request, CLIENT_WAIT_TIMEOUT).await }
        };
        let mut replies = self.broadcast(call).await;
        replies.push(self.hub.serve(self.views.load().me, request).await);
        let mut sums = BTreeMap::new();
        for reply in replies {
            if let PubSubReply::Counted(counts) = reply {
                for (name, count) in counts {
                    pause().await;
                    *sums.entry(name).or_default() += count;
                }
            }
        }
        sums
    }
}
