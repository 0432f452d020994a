//! The *outline* of a large collection: a shape with a stub or two in place of one for each element.
//!
//! At any time, it reads like the collection's own shape: it exists as long, and has the same type
//! and size. Its dots are made up, so outlines cannot be merged ([`crate::list::row`]).

use bytes::Bytes;

use super::resolve::{RedisType, ResolvedKey};
use crate::version::shape::{length, length_and_hash, original_bytes, stub};
use crate::version::{Actor, ListItems, Payload, Shape, Sibling, SiblingSet, Siblings, Timestamp};

impl SiblingSet {
    /// Returns `None` unless this is a large collection, and has no other type after its deadline.
    pub fn outline(&self) -> Option<Shape> {
        // Only the newest deadline depends on the time, so 0 stands for all times before it.
        let before = self.is_large().then(|| self.resolve(0))?;
        let (kind, expires_ms, mut bytes) =
            (before.kind?, before.expires_ms, self.visible_bytes(&before));
        let mut siblings =
            vec![Sibling { timestamp: Timestamp::default(), expires_ms, payload: Payload::Ttl }];
        if let Some(at_ms) = expires_ms
            && let after @ ResolvedKey { kind: Some(later_kind), .. } = self.resolve(at_ms)
        {
            // Elements were written after the deadline, by a node that did not know of it.
            let surviving = (later_kind == kind).then(|| self.visible_bytes(&after))?;
            siblings.push(total(kind, surviving, at_ms)?);
            bytes = bytes.checked_sub(surviving)?;
        }
        siblings.push(total(kind, bytes, 0)?);
        let dots = (1..).map(|count| Actor { tag: 0, serial: 0 }.dot(count));
        let siblings = Siblings::from_iter(dots.zip(siblings));
        Self::from_parts(siblings.keys().copied().collect(), siblings).map(Shape)
    }

    fn visible_bytes(&self, resolved: &ResolvedKey<'_>) -> usize {
        let visible = self.siblings().iter().filter(|(dot, one)| !resolved.is_hidden(**dot, one));
        visible.map(|(_, one)| original_bytes(&stub(one).payload) as usize).sum()
    }
}

/// Returns one stub for elements of `bytes` in all.
fn total(kind: RedisType, bytes: usize, written_ms: u64) -> Option<Sibling> {
    let payload = match kind {
        RedisType::Hash => Payload::Field { name: Bytes::new(), value: length(bytes) },
        RedisType::Set => Payload::Member(length(bytes)),
        RedisType::SortedSet => Payload::Scored { name: Bytes::new(), score: length(bytes) },
        RedisType::List if written_ms == 0 => {
            Payload::List { items: ListItems::Packed(length_and_hash(bytes, 0)), keeps_ttl: true }
        }
        // Their own shapes are short.
        RedisType::String | RedisType::List | RedisType::Stream => return None,
    };
    Some(Sibling { timestamp: Timestamp::from_millis(written_ms), expires_ms: None, payload })
}
