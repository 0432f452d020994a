//! The subscriptions of one node, and the recent changes to its set of topics.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::mailbox::Mailbox;
use crate::peer::pubsub::{Topic, TopicChanges, Version};
use kvasir_core::glob::is_match;

/// Limit on all subscriptions (about 200,000 short ones), so that all topics fit in one frame.
const BYTES_MAX: usize = 32 << 20;
/// Approximate size of a subscription, excluding its name.
const SUBSCRIPTION_BYTES: usize = 128;
/// Limited because each message is matched against all patterns.
const PATTERNS_MAX: usize = 10_000;
/// Length of the change log. A peer that is further behind gets a full snapshot.
const CHANGES_MAX: usize = 1_024;
/// Bytes of patterns and channels that a [`TopicScan`] compares per step.
const SCAN_STEP_BYTES: usize = 16 << 10;

/// The subscriptions to one topic, by subscriber id.
pub(super) type Subscriptions = BTreeMap<u64, Subscription>;

pub(super) struct Subscription {
    pub mailbox: Arc<Mailbox>,
    /// The database in which the subscription was made.
    pub database: u8,
}

/// A scan of all patterns or all channels. The registry is unlocked between steps; every topic that
/// exists throughout the scan is visited.
pub(super) struct TopicScan {
    /// `None` once the scan is finished.
    next: Option<Topic>,
    /// The channel that patterns are matched against, or the pattern for a scan of channels.
    other: Bytes,
}

impl TopicScan {
    pub fn patterns_matching(channel: &Bytes) -> Self {
        Self { next: Some(Topic::first(true)), other: channel.clone() }
    }

    pub fn channels_matching(pattern: &Bytes) -> Self {
        Self { next: Some(Topic::first(false)), other: pattern.clone() }
    }

    /// Runs one step, passing its matches to `found`. Returns whether more topics follow.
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
            if bytes >= SCAN_STEP_BYTES {
                self.next = Some(topic.clone());
                break;
            }
            let (name, other) = (&topic.name, &self.other);
            bytes += name.len() + other.len() + 1;
            let (pattern, channel) = if is_pattern { (name, other) } else { (other, name) };
            if is_match(pattern, channel) {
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
    /// Recent changes; the last one produced `version`.
    changes: VecDeque<(Topic, bool)>,
}

impl Registry {
    pub fn new(boot_nonce: u64) -> Self {
        Self { version: Version { boot_nonce, number: 0 }, ..Self::default() }
    }

    /// Whether adding subscriptions to `topics` stays within the limits.
    pub fn has_capacity(&self, topics: &[&Topic]) -> bool {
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
        let first =
            known.filter(|known| known.boot_nonce == version.boot_nonce).and_then(|known| {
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
