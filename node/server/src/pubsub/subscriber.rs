//! The subscriptions of one connection, which end when its [`Subscriber`] is dropped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use super::hub::Hub;
use super::mailbox::{Delivery, Mailbox};
use super::registry::Subscription;
use crate::peer::pubsub::Topic;

pub struct Subscriber {
    hub: Arc<Hub>,
    id: u64,
    mailbox: Arc<Mailbox>,
    topics: BTreeSet<Topic>,
}

impl Subscriber {
    pub fn new(hub: &Arc<Hub>) -> Self {
        hub.stats.subscribers.fetch_add(1, Relaxed);
        Self {
            hub: hub.clone(),
            id: hub.next_sequence().number,
            mailbox: Arc::default(),
            topics: BTreeSet::new(),
        }
    }

    pub fn topics(&self) -> &BTreeSet<Topic> {
        &self.topics
    }

    /// Sets the bit mask of databases whose messages the subscriber may receive.
    pub fn set_readable(&self, databases: u16) {
        self.mailbox.readable.store(databases, Relaxed);
    }

    /// Subscribes and returns the subscription count after each topic, or `None` at a limit.
    pub fn subscribe(&mut self, topics: &[Topic], database: u8) -> Option<Vec<usize>> {
        let Self { hub, id, mailbox, topics: subscribed } = self;
        hub.update_registry(|registry| {
            let new = Vec::from_iter(topics.iter().filter(|topic| !subscribed.contains(topic)));
            let has_capacity = registry.has_capacity(&new);
            let add = |topic: &Topic| {
                registry.add(topic, *id, Subscription { mailbox: mailbox.clone(), database });
                subscribed.insert(topic.clone());
                subscribed.len()
            };
            has_capacity.then(|| topics.iter().map(add).collect())
        })
    }

    pub fn unsubscribe(&mut self, topic: &Topic) {
        if self.topics.remove(topic) {
            self.hub.update_registry(|registry| registry.remove(topic, self.id));
        }
    }

    /// From now on, the subscriber is closed if it may have missed a message.
    pub fn confirm(&self) {
        self.mailbox.confirm();
    }

    /// Whether it has missed messages, so that its connection must end.
    pub fn is_closed(&self) -> bool {
        self.mailbox.is_closed()
    }

    pub fn next_message(&self) -> Option<Delivery> {
        self.mailbox.pop()
    }

    /// Ready with `true` if `wants_message` and one is queued, or with `false` once it is closed.
    pub fn poll(&self, cx: &Context<'_>, wants_message: bool) -> Poll<bool> {
        self.mailbox.poll(cx, wants_message)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.hub.update_registry(|registry| {
            self.topics.iter().for_each(|topic| registry.remove(topic, self.id))
        });
        self.hub.stats.subscribers.fetch_sub(1, Relaxed);
    }
}
