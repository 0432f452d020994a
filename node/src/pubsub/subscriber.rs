//! The subscriptions of one connection. They end when it is dropped.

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
            id: hub.next().number,
            mailbox: Arc::default(),
            topics: BTreeSet::new(),
        }
    }

    pub fn topics(&self) -> &BTreeSet<Topic> {
        &self.topics
    }

    /// Sets the databases whose messages it gets, a bit for each.
    pub fn set_readable(&self, databases: u16) {
        self.mailbox.readable.store(databases, Relaxed);
    }

    /// Subscribes to all of them, and returns how many subscriptions it had after each. None if the node has no room.
    pub fn subscribe(&mut self, topics: &[Topic], database: u8) -> Option<Vec<usize>> {
        let Self { hub, id, mailbox, topics: own } = self;
        hub.change(|registry| {
            let new = Vec::from_iter(topics.iter().filter(|topic| !own.contains(topic)));
            let has_room = registry.has_room(&new);
            let add = |topic: &Topic| {
                registry.add(topic, *id, Subscription { mailbox: mailbox.clone(), database });
                own.insert(topic.clone());
                own.len()
            };
            has_room.then(|| topics.iter().map(add).collect())
        })
    }

    pub fn unsubscribe(&mut self, topic: &Topic) {
        if self.topics.remove(topic) {
            self.hub.change(|registry| registry.remove(topic, self.id));
        }
    }

    /// The oldest message that waits.
    pub fn next_message(&self) -> Option<Delivery> {
        self.mailbox.pop()
    }

    /// Ready with true if a message waits and is `wanted`, and with false if the subscriber has fallen too far behind.
    pub fn poll(&self, cx: &Context<'_>, wanted: bool) -> Poll<bool> {
        self.mailbox.poll(cx, wanted)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.hub.change(|registry| {
            self.topics.iter().for_each(|topic| registry.remove(topic, self.id))
        });
        self.hub.stats.subscribers.fetch_sub(1, Relaxed);
    }
}
