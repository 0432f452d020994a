//! `If-Match` and `If-None-Match`, as RFC 9110 evaluates them.

use serde::{Deserialize, Serialize};

/// What one of the two headers names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tags {
    /// `*`: whatever is there.
    Any,
    /// Entity tags without their quotes; the flag says weak.
    Listed(Vec<(String, bool)>),
}

/// The conditions of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    pub if_match: Option<Tags>,
    pub if_none_match: Option<Tags>,
}

/// How conditions judge the present state of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// They hold.
    Hold,
    /// `If-Match` does not: 412.
    MatchFailed,
    /// `If-None-Match` does not: 304 for reads, 412 for writes.
    NoneMatchFailed,
}

impl Conditions {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Judges the entity tag that a read shows now; none where nothing is shown.
    pub fn judge(&self, shown: Option<&str>) -> Verdict {
        // The tag of a list says its form behind that of what it lists.
        let is = |tag: &str, shown: &str| tag.split('-').next() == shown.split('-').next();
        let named = |tags: &Tags, weak_counts: bool| match (tags, shown) {
            (_, None) => false,
            (Tags::Any, Some(_)) => true,
            (Tags::Listed(list), Some(shown)) => {
                list.iter().any(|(tag, weak)| is(tag, shown) && (weak_counts || !weak))
            }
        };
        if self.if_match.as_ref().is_some_and(|tags| !named(tags, false)) {
            return Verdict::MatchFailed;
        }
        if self.if_none_match.as_ref().is_some_and(|tags| named(tags, true)) {
            return Verdict::NoneMatchFailed;
        }
        Verdict::Hold
    }

    /// Why a write must not be made; none if the conditions hold.
    pub fn failure(&self, shown: Option<&str>) -> Option<&'static str> {
        match self.judge(shown) {
            Verdict::Hold => None,
            Verdict::MatchFailed => Some("If-Match does not match the key's current ETag"),
            Verdict::NoneMatchFailed => Some("If-None-Match matches the key's current ETag"),
        }
    }
}
