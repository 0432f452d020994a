//! A last-write-wins read: the one value that a key of any type has for HTTP clients and listings.

use std::borrow::Cow;

use bytes::Bytes;

use super::json;
use super::key::RedisKey;
use super::resolve::RedisType;
use crate::version::shape::original_bytes;
use crate::version::{Context, Dot, Group, Payload, Shape, Sibling, SiblingSet, Timestamp, View};

impl SiblingSet {
    /// Returns the result of a last-write-wins read at `now_ms` (Unix milliseconds): the newest
    /// value, unless it was deleted or the key has expired. The newest TTL applies, whether written
    /// with a value or alone. A Redis collection is returned as one value ([`super::json`]).
    pub fn latest(&self, now_ms: u64) -> Option<Group<'_>> {
        if self.has_elements() {
            return self.collapse(now_ms);
        }
        let resolved = self.resolve(now_ms);
        if resolved.kind == Some(RedisType::List) {
            return self.collapse(now_ms);
        }
        let (dot, sibling) = resolved.text?;
        let (timestamp, sibling) = (sibling.timestamp, Cow::Borrowed(sibling));
        Some(Group { dots: vec![dot], timestamp, sibling, expires_ms: resolved.expires_ms })
    }

    /// Whether [`Self::latest`] returns nothing and no deadline is pending.
    pub(crate) fn is_dead(&self, now_ms: u64) -> bool {
        let resolved = self.resolve(now_ms);
        resolved.kind.is_none()
            && resolved.expiries.current().is_none_or(|ttl| ttl.deadline_ms.is_none())
    }

    pub fn latest_view(&self, now_ms: u64) -> View<'_> {
        View { groups: self.latest(now_ms).into_iter().collect() }
    }

    /// Returns a record with only the value of [`Self::latest`], for a caller that must not take the
    /// time to render a large collection. It must not be stored or merged.
    #[must_use]
    pub fn rendered(&self, now_ms: u64) -> Self {
        self.latest(now_ms).map_or_else(Self::new, |Group { dots, sibling, expires_ms, .. }| {
            Self::delta(Context::new(), dots[0], Sibling { expires_ms, ..sibling.into_owned() })
        })
    }

    /// Whether a read at `now_ms` finds no value, in any bucket mode.
    pub fn is_invisible(&self, now_ms: u64) -> bool {
        match self.is_redis_only() {
            true => self.resolve(now_ms).kind.is_none(),
            false => self.live(now_ms).next().is_none(),
        }
    }

    /// Like [`Self::collapse`], but the caller builds the payload.
    fn collapse_with(
        &self,
        now_ms: u64,
        build_payload: impl FnOnce(&Self) -> Payload,
    ) -> Option<Group<'_>> {
        let resolved = self.resolve(now_ms);
        resolved.kind?;
        let (mut dots, mut newest): (Vec<Dot>, _) = (Vec::new(), Timestamp::default());
        let text = resolved.text.map(|(dot, _)| dot);
        for (dot, sibling) in
            self.siblings().iter().filter(|(dot, one)| !resolved.is_hidden(**dot, one))
        {
            if sibling.payload.element_name().is_some() || text == Some(*dot) {
                dots.push(*dot);
                newest = newest.max(sibling.timestamp);
            }
        }
        for run in self.increments().runs().filter_map(|run| resolved.visible_run(run)) {
            dots.extend([run.first, run.first.actor.dot(run.last)]);
        }
        dots.sort_unstable();
        dots.dedup();
        let (payload, expires_ms) = (build_payload(self), resolved.expires_ms);
        let sibling = Sibling { timestamp: newest, expires_ms, payload };
        Some(Group { dots, timestamp: newest, sibling: Cow::Owned(sibling), expires_ms })
    }

    /// Presents a key with increments, elements or a list as the single value that clients read.
    fn collapse(&self, now_ms: u64) -> Option<Group<'_>> {
        self.collapse_with(now_ms, |set| json::render(&RedisKey::from_set(set, now_ms)))
    }
}

impl Shape {
    /// As [`Self::view`], for a last-write-wins bucket.
    pub fn latest_view(&self, now_ms: u64) -> View<'_> {
        let has_list =
            || self.as_set().has_ordered_type() && self.kind(now_ms) == Some(RedisType::List);
        if !self.as_set().has_elements() && !has_list() {
            return self.as_set().latest_view(now_ms);
        }
        let resolved = self.as_set().resolve(now_ms);
        let visible = self
            .as_set()
            .siblings()
            .iter()
            .filter(|(dot, sibling)| !resolved.is_hidden(**dot, sibling));
        let bytes: u64 = visible.map(|(_, sibling)| original_bytes(&sibling.payload)).sum();
        // A number that consists only of increments has at least one digit.
        let bytes = Bytes::copy_from_slice(&bytes.max(1).to_be_bytes());
        let value = |_: &SiblingSet| Payload::Value { bytes, content_type: None };
        View { groups: self.as_set().collapse_with(now_ms, value).into_iter().collect() }
    }

    /// Returns the key's type in a `redis` bucket.
    pub fn kind(&self, now_ms: u64) -> Option<RedisType> {
        self.as_set().kind(now_ms)
    }
}
