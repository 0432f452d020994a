//! A publishing node's copy of a peer's topics.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::glob::Matcher;
use crate::peer::pubsub::{Topic, TopicChanges, Version};

/// How long a copy is used, from when it was asked for. This bounds the harm of a lost invalidation.
pub(super) const LIFETIME: Duration = Duration::from_secs(1);
/// The work after which a message is sent to the peer, which compares it with the other patterns.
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
    began: Instant,
    invalidations: u64,
}

impl Mirror {
    pub fn is_current(&self, now: Instant) -> bool {
        self.valid_until.is_some_and(|until| now < until)
    }

    /// False only if no topic matches.
    pub fn matches(&self, channel: &Bytes) -> bool {
        let mut matcher = Matcher::with_steps(MATCH_STEPS);
        let mut patterns = self.topics.range(Topic::first(true)..);
        self.topics.contains(&Topic::channel(channel))
            || patterns.any(|pattern| matcher.try_fits(&pattern.name, channel) != Ok(false))
    }

    pub fn invalidate(&mut self) {
        (self.valid_until, self.invalidations) = (None, self.invalidations + 1);
    }

    /// Begins a fetch. Only one may be under way.
    pub fn fetch(&self, now: Instant) -> Fetch {
        Fetch { known: self.version, began: now, invalidations: self.invalidations }
    }

    /// After an invalidation meanwhile, the result serves only the messages from before the fetch.
    pub fn apply(&mut self, fetch: &Fetch, changes: TopicChanges) {
        if changes.is_complete {
            // They come sorted, so this takes linear time.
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
            (fetch.invalidations == self.invalidations).then(|| fetch.began + LIFETIME);
    }
}
