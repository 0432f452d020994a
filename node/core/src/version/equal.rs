//! What a write takes the place of besides what its client has seen: siblings of the same value.
//!
//! Equal values are shown as one, so a client that writes a value again, since the first answer was lost, does not
//! know that there are two of it. Were the first one left alone, it would come back as soon as somebody replaced
//! the second. So a write covers the equal siblings of its coordinator by their names, and the writer's token
//! does too. A value that differs is never covered unseen.
//!
//! These names are not what the client has seen: what an equal sibling had replaced elsewhere goes there with that
//! sibling, or with a whole set, and not by this write.

use super::dot::Dot;
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::version_vector::Context;

/// Siblings that differ from a write in stamp and end alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Equals {
    /// Their names.
    pub dots: Vec<Dot>,
    /// When the last of them and the write itself ends; none: never. Each was promised to its writer.
    pub expires_ms: Option<u64>,
}

impl SiblingSet {
    /// The siblings of the same value and content type as `written` that `seen` does not cover. Deletes have none:
    /// there is nothing that could come back.
    pub fn equals(&self, written: &Sibling, seen: &Context) -> Equals {
        let mut equals = Equals { dots: Vec::new(), expires_ms: written.expires_ms };
        if !matches!(written.payload, Payload::Value { .. }) {
            return equals;
        }
        for (&dot, sibling) in self.siblings() {
            if !seen.covers(&dot) && sibling.payload == written.payload {
                equals.dots.push(dot);
                equals.expires_ms =
                    equals.expires_ms.zip(sibling.expires_ms).map(|(a, b)| a.max(b));
            }
        }
        equals
    }
}
