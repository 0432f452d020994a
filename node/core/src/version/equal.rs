//! Lets a write supersede siblings with the same value, even if its client has not seen them.
//!
//! Reads present equal values as one, so a client that retries a write after a lost response does
//! not notice the duplicate. If the first sibling stayed, it would reappear as soon as the second
//! was replaced. The context of a write, and the writer's token, therefore also cover the dots of
//! the equal siblings on the coordinator. A different value is covered only if the client saw it.
//!
//! The write covers only these dots, not their causal history. Another replica drops the values
//! that an equal sibling superseded when it receives that sibling's write or a full sibling set.

use super::dot::Dot;
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::version_vector::Context;

/// The siblings that differ from a write only in timestamp and expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EqualSiblings {
    pub dots: Vec<Dot>,
    /// The latest expiry of these siblings and the write, since each expiry was promised to its
    /// writer. `None` means never.
    pub expires_ms: Option<u64>,
}

impl SiblingSet {
    /// Finds the siblings with the same value and content type as `written` that `seen` does not
    /// cover. A delete has none, since a tombstone cannot reappear as a value.
    pub fn equal_siblings(&self, written: &Sibling, seen: &Context) -> EqualSiblings {
        let mut equal = EqualSiblings { dots: Vec::new(), expires_ms: written.expires_ms };
        if !matches!(written.payload, Payload::Value { .. }) {
            return equal;
        }
        for (&dot, sibling) in self.siblings().unnamed() {
            if !seen.covers(&dot) && sibling.payload == written.payload {
                equal.dots.push(dot);
                equal.expires_ms = equal.expires_ms.zip(sibling.expires_ms).map(|(a, b)| a.max(b));
            }
        }
        equal
    }
}
