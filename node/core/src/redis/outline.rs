//! The *outline* of a large collection: a shape with one stub in place of one for each element.
//!
//! At any time, it reads like the collection's own shape: it exists as long, and has the same type
//! and size. Its dots are made up, so outlines cannot be merged ([`crate::list::row`]).

use bytes::Bytes;

use super::resolve::RedisType;
use crate::version::shape::{length, length_and_hash, original_bytes, stub};
use crate::version::{Actor, ListItems, Payload, Shape, Sibling, SiblingSet, Siblings, Timestamp};

impl SiblingSet {
    /// Returns `None` unless this is a large collection whose elements all expire together, or never.
    pub fn outline(&self) -> Option<Shape> {
        // Only the newest deadline depends on the time, so 0 stands for all times before it.
        let resolved = self.is_large().then(|| self.resolve(0))?;
        let expires_ms = resolved.expires_ms;
        if expires_ms.is_some_and(|at_ms| self.kind(at_ms).is_some()) {
            return None;
        }
        let visible = self.siblings().iter().filter(|(dot, one)| !resolved.is_hidden(**dot, one));
        let bytes = visible.map(|(_, one)| original_bytes(&stub(one).payload) as usize).sum();
        let payload = match resolved.kind? {
            RedisType::String => return None,
            RedisType::Hash => Payload::Field { name: Bytes::new(), value: length(bytes) },
            RedisType::Set => Payload::Member(length(bytes)),
            RedisType::SortedSet => Payload::Scored { name: Bytes::new(), score: length(bytes) },
            RedisType::List => Payload::List {
                items: ListItems::Packed(length_and_hash(bytes, 0)),
                keeps_ttl: true,
            },
        };
        let (actor, timestamp) = (Actor { tag: 0, serial: 0 }, Timestamp::default());
        let siblings = Siblings::from(vec![
            (actor.dot(1), Sibling { timestamp, expires_ms: None, payload }),
            (actor.dot(2), Sibling { timestamp, expires_ms, payload: Payload::Ttl }),
        ]);
        Self::from_parts(siblings.keys().copied().collect(), siblings).map(Shape)
    }
}
