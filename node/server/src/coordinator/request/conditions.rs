//! `If-Match` and `If-None-Match`, as RFC 9110 evaluates them.

use serde::{Deserialize, Serialize};

/// The value of either header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntityTags {
    /// `*`: matches any existing value.
    Any,
    /// Entity tags without their quotes, each with a flag that is true for a weak tag.
    Listed(Vec<(String, bool)>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    pub if_match: Option<EntityTags>,
    pub if_none_match: Option<EntityTags>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionResult {
    Satisfied,
    /// `If-Match` failed: 412.
    MatchFailed,
    /// `If-None-Match` failed: 304 for reads, 412 for writes.
    NoneMatchFailed,
}

impl Conditions {
    pub fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Evaluates the conditions against the key's ETag, which is `None` without a visible value.
    pub fn evaluate(&self, etag: Option<&str>) -> ConditionResult {
        // The ETag of a sibling list has a suffix for its representation, which is ignored here.
        let same_tag = |tag: &str, etag: &str| tag.split('-').next() == etag.split('-').next();
        let matches_etag = |tags: &EntityTags, allow_weak: bool| match (tags, etag) {
            (_, None) => false,
            (EntityTags::Any, Some(_)) => true,
            (EntityTags::Listed(list), Some(etag)) => {
                list.iter().any(|(tag, weak)| same_tag(tag, etag) && (allow_weak || !weak))
            }
        };
        if self.if_match.as_ref().is_some_and(|tags| !matches_etag(tags, false)) {
            return ConditionResult::MatchFailed;
        }
        if self.if_none_match.as_ref().is_some_and(|tags| matches_etag(tags, true)) {
            return ConditionResult::NoneMatchFailed;
        }
        ConditionResult::Satisfied
    }

    /// Returns why a write must be rejected, or `None` if the conditions hold.
    pub fn failure(&self, etag: Option<&str>) -> Option<&'static str> {
        match self.evaluate(etag) {
            ConditionResult::Satisfied => None,
            ConditionResult::MatchFailed => Some("If-Match does not match the key's current ETag"),
            ConditionResult::NoneMatchFailed => {
                Some("If-None-Match matches the key's current ETag")
            }
        }
    }
}
