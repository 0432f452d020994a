//! A publishing node's cache of a peer's topics.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::peer::pubsub::{Topic, TopicChanges, Version};
use kvasir_core::glob::Matcher;

/// How long a mirror is valid, counted from the start of its fetch. This bounds the effect of a
/// lost invalidation.
pub(super) const MIRROR_TTL: Duration = Duration::from_secs(1);
/// Work limit for matching one message. Beyond it, the message is sent and the peer matches it.
const MATCH_STEPS: usize = 200_000;

#[derive(Default)]
pub(super) struct Mirror {
    topics: BTreeSet<Topic>,
    version: Option<Version>,
    valid_until: Option<Instant>,
    invalidations: u64,
}

/// A request for the changes since `known`.
pub(super) struct Fetch {
    pub known: Option<Version>,
    started: Instant,
    invalidations: u64,
}

impl Mirror {
    pub fn is_current(&self, now: Instant) -> bool {
        self.valid_until.is_some_and(|until| now < until)
    }

    /// Whether a topic may match `channel`. False positives are possible, false negatives are not.
    pub fn matches(&self, channel: &Bytes) -> bool {
        let mut matcher = Matcher::with_steps(MATCH_STEPS);
        let mut patterns = self.topics.range(Topic::first(true)..);
        self.topics.contains(&Topic::channel(channel))
            || patterns.any(|pattern| matcher.try_match(&pattern.name, channel) != Ok(false))
    }

    pub fn invalidate(&mut self) {
        (self.valid_until, self.invalidations) = (None, self.invalidations + 1);
    }

    /// Begins a fetch. Only one may be in flight.
    pub fn fetch(&self, now: Instant) -> Fetch {
        Fetch { known: self.version, started: now, invalidations: self.invalidations }
    }

    /// Applies the result of a fetch. If the mirror was invalidated during the fetch, it stays
    /// stale: the result may be used only for the messages that were already waiting.
    pub fn apply(&mut self, fetch: &Fetch, changes: TopicChanges) {
        if changes.is_complete {
            // The topics arrive sorted, so this takes linear time.
            let topics = changes.topics.into_iter();
            self.topics = topics.filter_map(|(topic, exists)| exists.then_some(topic)).collect();
        } else {
            for (topic, has_subscribers) in changes.topics {
                match has_subscribers {
                    true => self.topics.insert(topic),
                    false => self.topics.remove(&topic),
                };
            }
        }
        self.version = Some(changes.version);
        self.valid_until =
            (fetch.invalidations == self.invalidations).then(|| fetch.started + MIRROR_TTL);
    }
}
