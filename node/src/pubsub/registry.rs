//! The subscriptions of one node, and the recent changes to its set of topics.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::mailbox::Mailbox;
use crate::glob::fits;
use crate::peer::pubsub::{Topic, TopicChanges, Version};

/// Of all subscriptions, so that the topics fit one frame. About 200,000 with short names.
const BYTES_MAX: usize = 32 << 20;
/// What a subscription takes beside its name, about.
const SUBSCRIPTION_BYTES: usize = 128;
/// Each message is compared with all patterns.
const PATTERNS_MAX: usize = 10_000;
/// A peer that is further behind gets all topics.
const CHANGES_MAX: usize = 1_024;
/// Bytes of patterns and channels that a [`Scan`] compares at a time.
const PORTION_BYTES: usize = 16 << 10;

/// Those of one topic, by subscriber.
pub(super) type Subscriptions = BTreeMap<u64, Subscription>;

pub(super) struct Subscription {
    pub mailbox: Arc<Mailbox>,
    /// In which it was made.
    pub database: u8,
}

/// A pass over all patterns or all channels, in portions between which the registry is unlocked. It
/// sees each topic that exists throughout.
pub(super) struct Scan {
    /// None at the end.
    next: Option<Topic>,
    /// What the topics are matched with: a channel if they are patterns, and the reverse.
    other: Bytes,
}

impl Scan {
    pub fn patterns_matching(channel: &Bytes) -> Self {
        Self { next: Some(Topic::first(true)), other: channel.clone() }
    }

    pub fn channels_matching(pattern: &Bytes) -> Self {
        Self { next: Some(Topic::first(false)), other: pattern.clone() }
    }

    /// Passes the matches of the next portion to `found`. Returns whether more topics follow.
    pub fn advance(
        &mut self,
        registry: &Registry,
        mut found: impl FnMut(&Topic, &Subscriptions),
    ) -> bool {
        let Some(first) = self.next.take() else { return false };
        let (is_pattern, mut bytes) = (first.is_pattern, 0);
        let topics = registry.topics.range(first..);
        for (topic, subscriptions) in topics.take_while(|(topic, _)| topic.is_pattern == is_pattern)
        {
            if bytes >= PORTION_BYTES {
                self.next = Some(topic.clone());
                break;
            }
            let (name, other) = (&topic.name, &self.other);
            bytes += name.len() + other.len() + 1;
            let (pattern, channel) = if is_pattern { (name, other) } else { (other, name) };
            if fits(pattern, channel) {
                found(topic, subscriptions);
            }
        }
        self.next.is_some()
    }
}

#[derive(Default)]
pub(super) struct Registry {
    pub topics: BTreeMap<Topic, Subscriptions>,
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
}
