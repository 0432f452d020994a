//! The Pub/Sub state that the workers of a node share, and its answers to peers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvasir_core::id::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::mailbox::{Held, Limits};
use super::mirror::Mirror;
use super::registry::{Registry, matching};
use super::stats::PubSubStats;
use crate::peer::pubsub::{Message, PubSubReply, PubSubRequest, Version};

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
    /// The last batch from it.
    received: Version,
}

pub struct Hub {
    registry: Mutex<Registry>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    limits: Limits,
    start: u64,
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

    /// Hands a message to this node's subscribers. Returns how many subscriptions got it.
    pub(super) fn deliver(&self, message: &Message) -> u64 {
        let (registry, mut held, mut count) = (self.registry(), None, 0);
        for (topic, subscriptions) in matching(&registry.topics, &message.channel) {
            let held = held.get_or_insert_with(|| Held::new(message, &self.stats));
            let pattern = topic.is_pattern.then_some(&topic.name);
            for subscription in subscriptions.values() {
                count += u64::from(subscription.mailbox.push(pattern, held, self.limits));
            }
        }
        count
    }

    /// Answers a peer.
    pub fn serve(&self, from: NodeId, request: PubSubRequest) -> PubSubReply {
        match request {
            PubSubRequest::Invalidate => {
                if let Some(peer) = self.peers().get_mut(&from) {
                    peer.mirror.invalidate();
                }
                PubSubReply::Invalidated
            }
            PubSubRequest::Topics(known) => {
                PubSubReply::Topics(self.registry().changes_since(known))
            }
            PubSubRequest::Deliver { sequence, messages } => {
                // Held while delivering, since a late batch and its successor may come to two workers.
                let mut peers = self.peers();
                let last = &mut peers.entry(from).or_default().received;
                if sequence.start == last.start && sequence.number <= last.number {
                    return PubSubReply::Delivered(Vec::new());
                }
                *last = sequence;
                PubSubReply::Delivered(
                    messages.iter().map(|message| self.deliver(message)).collect(),
                )
            }
            PubSubRequest::Count { census, databases } => {
                PubSubReply::Counted(self.registry().count(&census, databases))
            }
        }
    }
}
