//! The subscriptions of one node, and the recent changes to its set of topics.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::mailbox::Mailbox;
use crate::glob::fits;
use crate::peer::pubsub::{Census, Topic, TopicChanges, Version};

/// Of all subscriptions, so that the topics fit one frame. About 200,000 with short names.
const BYTES_MAX: usize = 32 << 20;
/// What a subscription takes beside its name, about.
const SUBSCRIPTION_BYTES: usize = 128;
/// Each message is compared with all patterns.
const PATTERNS_MAX: usize = 10_000;
/// A peer that is further behind gets all topics.
const CHANGES_MAX: usize = 1_024;

pub(super) struct Subscription {
    pub mailbox: Arc<Mailbox>,
    /// In which it was made.
    pub database: u8,
}

/// The entries whose topics match a channel.
pub(super) fn matching<'a, V>(
    topics: &'a BTreeMap<Topic, V>,
    channel: &'a Bytes,
) -> impl Iterator<Item = (&'a Topic, &'a V)> {
    let exact = topics.get_key_value(&Topic { is_pattern: false, name: channel.clone() });
    let patterns = topics.range(Topic { is_pattern: true, name: Bytes::new() }..);
    exact.into_iter().chain(patterns.filter(|(pattern, _)| fits(&pattern.name, channel)))
}

#[derive(Default)]
pub(super) struct Registry {
    /// With their subscriptions, by subscriber.
    pub topics: BTreeMap<Topic, BTreeMap<u64, Subscription>>,
    pub patterns: usize,
    bytes: usize,
    pub version: Version,
    /// The last of them led to `version`.
    changes: VecDeque<(Topic, bool)>,
}

impl Registry {
    pub fn new(start: u64) -> Self {
        Self { version: Version { start, number: 0 }, ..Self::default() }
    }

    /// Whether so many further subscriptions stay within the limits.
    pub fn has_room(&self, topics: &[&Topic]) -> bool {
        let bytes: usize = topics.iter().map(|topic| topic.name.len() + SUBSCRIPTION_BYTES).sum();
        let new =
            topics.iter().filter(|topic| topic.is_pattern && !self.topics.contains_key(topic));
        self.bytes + bytes <= BYTES_MAX && self.patterns + new.count() <= PATTERNS_MAX
    }

    pub fn add(&mut self, topic: &Topic, subscriber: u64, subscription: Subscription) {
        if !self.topics.contains_key(topic) {
            self.patterns += usize::from(topic.is_pattern);
            self.record(topic, true);
        }
        if self.topics.entry(topic.clone()).or_default().insert(subscriber, subscription).is_none()
        {
            self.bytes += topic.name.len() + SUBSCRIPTION_BYTES;
        }
    }

    pub fn remove(&mut self, topic: &Topic, subscriber: u64) {
        let Some(subscriptions) = self.topics.get_mut(topic) else { return };
        if subscriptions.remove(&subscriber).is_some() {
            self.bytes -= topic.name.len() + SUBSCRIPTION_BYTES;
        }
        if subscriptions.is_empty() {
            self.topics.remove(topic);
            self.patterns -= usize::from(topic.is_pattern);
            self.record(topic, false);
        }
    }

    fn record(&mut self, topic: &Topic, has_subscribers: bool) {
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back((topic.clone(), has_subscribers));
        self.version.number += 1;
    }

    pub fn changes_since(&self, known: Option<Version>) -> TopicChanges {
        let version = self.version;
        let first = known.filter(|known| known.start == version.start).and_then(|known| {
            let missed = version.number.checked_sub(known.number)?;
            self.changes.len().checked_sub(usize::try_from(missed).ok()?)
        });
        let topics = match first {
            Some(first) => self.changes.range(first..).cloned().collect(),
            None => self.topics.keys().map(|topic| (topic.clone(), true)).collect(),
        };
        TopicChanges { version, is_complete: first.is_none(), topics }
    }

    /// Counts the subscriptions that were made in `databases`, a bit for each.
    pub fn count(&self, census: &Census, databases: u16) -> Vec<(Bytes, u64)> {
        let all = self.topics.iter();
        let chosen: Vec<_> = match census {
            Census::Patterns => all.filter(|(topic, _)| topic.is_pattern).collect(),
            Census::Matching(pattern) => {
                all.filter(|(topic, _)| !topic.is_pattern && fits(pattern, &topic.name)).collect()
            }
            Census::Channels(names) => {
                let channel = |name: &Bytes| Topic { is_pattern: false, name: name.clone() };
                names.iter().filter_map(|name| self.topics.get_key_value(&channel(name))).collect()
            }
        };
        let counts = chosen.into_iter().map(|(topic, subscriptions)| {
            let shown = subscriptions.values().filter(|one| databases >> one.database & 1 == 1);
            (topic.name.clone(), shown.count() as u64)
        });
        counts.filter(|(_, count)| *count > 0).collect()
    }
}
