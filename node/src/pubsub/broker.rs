//! What a worker does for its Pub/Sub clients: forwards messages, announces subscriptions, and counts subscribers.

use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kvasir_core::id::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::hub::{Hub, Outgoing, Peer};
use super::mailbox::bytes;
use super::mirror::LIFETIME;
use crate::peer::pubsub::{Census, Message, PubSubReply, PubSubRequest};
use crate::peer::{BATCH_BYTES, BATCH_KEYS_MAX, Peers, Refusal, Reply, Request};
use crate::replica::{View, Views};
use crate::time_slice::{pause, timed};

/// How long a client waits for a peer; one that has been silent for longer is not waited for. After this long, the peer's copy
/// of this node's topics has expired.
const PATIENCE: Duration = LIFETIME;
/// How long a batch may take. Messages go on after their publishers have stopped waiting.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// For this long, a peer that has announced a subscription counts as up, whatever gossip says. Gossip
/// takes a few rounds to report that a node is back.
const ANNOUNCED_UP: Duration = Duration::from_secs(30);
/// Of the messages that wait for one peer.
const QUEUE_MAX_BYTES: u64 = 32 << 20;

/// Why nothing was done. A retry helps.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("this node is not serving clients yet")]
    NotServing,
    #[error("too many messages wait for another node")]
    Full,
}

/// Says how many subscribers got a message.
pub struct Receipt {
    local: u64,
    remote: Option<(mpsc::UnboundedReceiver<u64>, Instant)>,
}

impl Receipt {
    pub async fn count(self) -> u64 {
        let Some((mut counts, until)) = self.remote else { return self.local };
        let mut sum = self.local;
        while let Ok(Some(count)) = timeout_at(until, counts.recv()).await {
            sum += count;
        }
        sum
    }
}

impl Peer {
    fn is_silent(&self, now: Instant) -> bool {
        self.silent_since.is_some_and(|since| now >= since + PATIENCE)
    }

    fn has_announced(&self, now: Instant) -> bool {
        self.announced_at.is_some_and(|at| now < at + ANNOUNCED_UP)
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
    pub views: Arc<Views>,
    pub peers: Rc<Peers>,
}

/// The nodes that may have Pub/Sub clients: also those that are joining or have left.
fn others(view: &View) -> impl Iterator<Item = NodeId> {
    let current =
        view.members.iter().filter(|(node, member)| **node != view.me && !member.outdated);
    current.map(|(node, _)| *node)
}

/// Whether gossip says that a node is up and can have Pub/Sub clients.
fn is_up(view: &View, node: NodeId) -> bool {
    view.reachable(node).is_some() && !view.members[&node].outdated
}

impl Broker {
    /// # Errors
    /// This node does not know its peers yet, so that messages would silently stay here.
    pub fn check_serving(&self) -> Result<(), Refused> {
        let serves =
            |view: &Arc<View>| view.formed.is_some() && (view.retired.is_none() || view.left);
        self.views.peek(serves).then_some(()).ok_or(Refused::NotServing)
    }

    /// Delivers a message here and queues it for the peers. Messages arrive in the order of these calls.
    ///
    /// # Errors
    /// Nobody got it.
    pub async fn publish(&self, message: &Message) -> Result<Receipt, Refused> {
        self.check_serving()?;
        pause().await;
        let patterns = self.hub.patterns_for(&message.channel).await;
        let (view, now, stats) = (self.views.load(), Instant::now(), &self.hub.stats);
        let mut peers = self.hub.peers();
        peers.retain(|node, peer| {
            peer.is_sending || peer.has_announced(now) || view.members.contains_key(node)
        });
        for node in others(&view) {
            peers.entry(node).or_default();
        }
        let mut targets = Vec::new();
        for (&node, peer) in &*peers {
            if (is_up(&view, node) || peer.has_announced(now)) && peer.may_want(message, now) {
                if peer.is_full() && !peer.is_silent(now) {
                    return Err(Refused::Full);
                }
                targets.push(node);
            }
        }
        let mut channel = None;
        for node in targets {
            let peer = peers.entry(node).or_default();
            if peer.is_full() {
                stats.lost.fetch_add(peer.mirror.matches(&message.channel).into(), Relaxed);
                continue;
            }
            let receipt = (!peer.is_silent(now))
                .then(|| channel.get_or_insert_with(mpsc::unbounded_channel).0.clone());
            peer.queued_bytes += bytes(message);
            peer.queue.push_back(Outgoing { message: message.clone(), receipt });
            if !std::mem::replace(&mut peer.is_sending, true) {
                let broker = self.clone();
                tokio::task::spawn_local(async move { timed(pin!(broker.forward(node))).await });
            }
        }
        drop(peers);
        stats.published.fetch_add(1, Relaxed);
        let remote = channel.map(|(_, counts)| (counts, now + PATIENCE));
        Ok(Receipt { local: self.hub.deliver(message, &patterns), remote })
    }

    fn peer<T>(&self, node: NodeId, change: impl FnOnce(&mut Peer) -> T) -> T {
        change(self.hub.peers().entry(node).or_default())
    }

    /// Empties a peer's queue.
    async fn forward(&self, node: NodeId) {
        loop {
            let taken = self.peer(node, Peer::take_batch);
            if taken.is_empty() {
                return;
            }
            let (is_current, mut batch) = (self.refresh(node).await, Vec::new());
            for outgoing in taken {
                pause().await;
                if self.peer(node, |peer| peer.mirror.matches(&outgoing.message.channel)) {
                    batch.push(outgoing);
                }
            }
            let mut counts = Vec::new();
            if is_current && !batch.is_empty() {
                let messages = batch.iter().map(|outgoing| outgoing.message.clone()).collect();
                let request = PubSubRequest::Deliver { sequence: self.hub.next(), messages };
                if let Some(PubSubReply::Delivered(delivered)) =
                    self.call(node, request, TIMEOUT).await
                {
                    counts = delivered;
                }
            }
            self.hub.stats.forwarded.fetch_add(counts.len() as u64, Relaxed);
            self.hub.stats.lost.fetch_add(batch.len().saturating_sub(counts.len()) as u64, Relaxed);
            for (outgoing, count) in batch.into_iter().zip(counts) {
                // Its publisher may have stopped waiting.
                let _ = outgoing.receipt.map(|receipt| receipt.send(count));
            }
        }
    }

    /// Brings the copy of a peer's topics up to this moment; false if that failed.
    async fn refresh(&self, node: NodeId) -> bool {
        let now = Instant::now();
        let fetch =
            self.peer(node, |peer| (!peer.mirror.is_current(now)).then(|| peer.mirror.fetch(now)));
        let Some(fetch) = fetch else { return true };
        loop {
            let reply = self.call(node, PubSubRequest::Topics(fetch.known), TIMEOUT).await;
            if let Some(PubSubReply::Topics(changes)) = reply {
                self.peer(node, |peer| peer.mirror.apply(&fetch, changes));
                return true;
            }
            // A node that has just returned may have a new address, which only gossip tells.
            let is_back = self
                .peer(node, |peer| peer.announced_at > peer.reached_at && peer.has_announced(now));
            if !is_back || now.elapsed() >= TIMEOUT {
                return false;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn call(
        &self,
        node: NodeId,
        request: PubSubRequest,
        timeout: Duration,
    ) -> Option<PubSubReply> {
        let (view, now, request) = (self.views.load(), Instant::now(), Request::PubSub(request));
        self.peer(node, |peer| *peer.silent_since.get_or_insert(now));
        let address = &view.members.get(&node)?.peer_address;
        loop {
            match self.peers.call(node, address, None, request.clone(), now + timeout).await {
                Ok(Reply::PubSub(reply)) => {
                    self.peer(node, |peer| {
                        (peer.silent_since, peer.reached_at) = (None, Some(now))
                    });
                    return Some(reply);
                }
                Ok(Reply::Refused(Refusal::Overloaded { .. })) => sleep(RETRY_PAUSE).await,
                _ => return None,
            }
        }
    }

    /// Asks all peers at once. A silent one is asked too, since only a response ends its silence, but is not waited for.
    /// So is one that is down: this node may not have heard yet that it is back.
    async fn ask_all(&self, request: &PubSubRequest) -> Vec<PubSubReply> {
        let (view, now, mut calls) = (self.views.load(), Instant::now(), Vec::new());
        for node in others(&view) {
            let (broker, request) = (self.clone(), request.clone());
            let call = async move { broker.call(node, request, PATIENCE).await };
            match view.rank(node) > 0 && self.peer(node, |peer| peer.is_silent(now)) {
                true => drop(tokio::task::spawn_local(call)),
                false => calls.push(call),
            }
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Returns when the peers that are up will send the messages of all subscriptions so far.
    pub async fn announce(&self) {
        let version = self.hub.registry().version.number;
        if self.hub.announced.load(Relaxed) < version {
            self.discover_members().await;
            self.ask_all(&PubSubRequest::Invalidate).await;
            self.hub.announced.fetch_max(version, Relaxed);
        }
    }

    /// After a start, gives gossip a moment to tell the addresses of the cluster's members.
    async fn discover_members(&self) {
        let knows_all = |view: &Arc<View>| {
            let mut members =
                view.formed.iter().flat_map(|formed| formed.ring.document().members.keys());
            members.all(|node| view.members.contains_key(node))
        };
        while Instant::now() < self.hub.started + TIMEOUT && !self.views.peek(knows_all) {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Tells the peers that subscriptions have ended. If this is lost, they merely send too much for a second.
    pub fn retract(&self) {
        let view = self.views.load();
        if self.hub.announced.load(Relaxed) < self.hub.registry().version.number {
            let up = others(&view).filter_map(|node| Some((node, view.reachable(node)?)));
            for (node, address) in up {
                self.peers.notify(node, address, Request::PubSub(PubSubRequest::Invalidate));
            }
        }
    }

    /// The subscribers on all nodes that respond, by topic. Only those count that subscribed in `databases`, a bit for each.
    pub async fn count(&self, census: Census, databases: u16) -> BTreeMap<Bytes, u64> {
        let request = PubSubRequest::Count { census, databases };
        let mut replies = self.ask_all(&request).await;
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
