//! The siblings of a key, with the facts about them that must not take a pass over a collection.

use super::dot::Dot;
use super::rank::Rank;
use super::sibling::{Payload, Sibling};
use super::sorted::{SortedMap, Summary};

pub type Siblings = SortedMap<Dot, Sibling, SiblingSummary>;

#[derive(Clone, Copy, Default)]
pub struct SiblingSummary {
    /// The highest rank among the fields and members.
    pub(crate) newest_named: Option<Rank>,
    has_unnamed: bool,
    pub(crate) has_ordered_type: bool,
    /// The number of fields and members, including freed ones.
    pub elements: usize,
    pub value_bytes: usize,
    /// The size of the names and content types that precede values.
    pub(crate) prefix_bytes: usize,
}

impl Summary<Dot, Sibling> for SiblingSummary {
    #[inline(always)]
    fn of(dot: &Dot, sibling: &Sibling) -> Self {
        let payload = &sibling.payload;
        Self {
            newest_named: payload.element_name().map(|_| sibling.rank(*dot)),
            has_unnamed: payload.element_name().is_none(),
            has_ordered_type: payload.is_ordered_type(),
            elements: sibling.is_element().into(),
            value_bytes: payload.value_bytes(),
            prefix_bytes: match payload {
                Payload::Field { name, .. } | Payload::Scored { name, .. } => name.len(),
                _ => payload.content_type().map_or(0, str::len),
            },
        }
    }

    #[inline(always)]
    fn join(self, other: Self) -> Self {
        Self {
            newest_named: self.newest_named.max(other.newest_named),
            has_unnamed: self.has_unnamed || other.has_unnamed,
            has_ordered_type: self.has_ordered_type || other.has_ordered_type,
            elements: self.elements + other.elements,
            value_bytes: self.value_bytes + other.value_bytes,
            prefix_bytes: self.prefix_bytes + other.prefix_bytes,
        }
    }
}

impl Siblings {
    /// Returns the siblings that are no field or member: values, tombstones and TTLs.
    #[inline]
    pub fn unnamed(&self) -> impl Iterator<Item = (&Dot, &Sibling)> {
        self.search(|summary| summary.has_unnamed)
    }
}
