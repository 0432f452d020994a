//! A set without the bytes of its values, for whoever only asks which keys there are.
//!
//! Each value is replaced by its length and its hash. What decides whether a key is there, and how many
//! values it shows, is kept: dots, stamps, expiries, tombstones, content types, and which values are
//! equal. So shapes are merged and viewed by the rules of the sets that they are of. Of fields and members, of which there
//! may be thousands, only the length stays; increments lose the names of their fields.
//!
//! A shape is laid out as a set whose values have `MARK_BYTES` bytes, or 8 where they are parts. It is a type of its own, so that
//! none is ever stored or shown as the value.

use std::fmt;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::codec::CodecError;
use super::counter::{Counter, Counts, Run};
use super::redis_value::Kind;
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::view::{Group, View};

/// What stands for a value: its length (8) and its hash (16), big-endian.
const MARK_BYTES: usize = 24;
/// What stands for a field with its value, or for a member.
const LENGTH_BYTES: usize = 8;

#[derive(Clone, PartialEq, Eq, Default)]
pub struct Shape(SiblingSet);

impl fmt::Debug for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shape({:?})", self.0)
    }
}

impl SiblingSet {
    /// This set without the bytes of its values.
    pub fn shape(&self) -> Shape {
        let marked = self.siblings().iter().map(|(dot, sibling)| (*dot, mark(sibling))).collect();
        let set = Self::from_parts(self.context().clone(), marked);
        let mut counts = Counts::new();
        for run in self.counts().runs() {
            let field = run.of.field.as_ref().map(|_| Bytes::new());
            counts.add(Run { of: &Counter { field, down: run.of.down }, ..run });
        }
        let set = set.and_then(|set| set.with_counts(counts));
        let set = set.expect("the dots are those of a set").with_timeline(self.timeline().clone());
        Shape(set.in_incarnation(self.incarnation()))
    }
}

fn length(bytes: usize) -> Bytes {
    Bytes::copy_from_slice(&(bytes as u64).to_be_bytes())
}

fn mark(sibling: &Sibling) -> Sibling {
    let mark = |bytes: &Bytes| {
        let mut mark = Vec::with_capacity(MARK_BYTES);
        mark.extend_from_slice(&(bytes.len() as u64).to_be_bytes());
        mark.extend_from_slice(&xxh3_128(bytes).to_be_bytes());
        Bytes::from(mark)
    };
    let payload = match &sibling.payload {
        Payload::Value { bytes, content_type } => {
            Payload::Value { bytes: mark(bytes), content_type: content_type.clone() }
        }
        Payload::Kept(bytes) => Payload::Kept(mark(bytes)),
        Payload::Field { name, value } => {
            Payload::Field { name: Bytes::new(), value: length(name.len() + value.len()) }
        }
        Payload::Member(name) => Payload::Member(length(name.len())),
        other => other.clone(),
    };
    Sibling { payload, ..sibling.clone() }
}

impl Shape {
    /// Merges the shape of another replica's set: the shape of the merge of both sets.
    pub fn merge_in(&mut self, other: &Self) {
        self.0.merge_in(&other.0);
    }

    /// Which dots it holds, as a set whose values are marks.
    pub fn marks(&self) -> &SiblingSet {
        &self.0
    }

    /// What a read at `now_ms` (Unix milliseconds) would show; the values in it are marks.
    pub fn view(&self, now_ms: u64) -> View<'_> {
        self.0.view(now_ms)
    }

    /// As [`Self::view`], for a last-write-wins bucket.
    pub fn latest_view(&self, now_ms: u64) -> View<'_> {
        if !self.0.has_parts() {
            return self.0.latest_view(now_ms);
        }
        let sight = self.0.sight(now_ms);
        let shown = self.0.siblings().iter().filter(|(dot, one)| !sight.is_gone(**dot, one));
        let bytes: u64 = shown.map(|(_, sibling)| marked_bytes(&sibling.payload)).sum();
        // A number that has no text has at least a digit.
        let bytes = Bytes::copy_from_slice(&bytes.max(1).to_be_bytes());
        let value = |_: &SiblingSet| Payload::Value { bytes, content_type: None };
        View { groups: self.0.whole(now_ms, value).into_iter().collect() }
    }

    /// What the key is, in a bucket of the `redis` mode.
    pub fn kind(&self, now_ms: u64) -> Option<Kind> {
        self.0.sight(now_ms).kind
    }

    /// The set of this shape, with the values that `sets` hold under its dots. `None` where one is missing.
    pub fn filled(&self, sets: &[SiblingSet]) -> Option<SiblingSet> {
        let found = self.0.siblings().iter().map(|(dot, mark)| {
            let mut held = sets.iter().filter_map(|set| set.siblings().get(dot));
            let sibling = held.find(|sibling| sibling.has_value() == mark.has_value())?;
            Some((*dot, sibling.clone()))
        });
        let mut counts = Counts::new();
        for run in self.0.counts().runs() {
            let mut next = run.first.count;
            while next <= run.last {
                let (first, last) = (run.first.actor.dot(next), run.last);
                let piece = sets.iter().find_map(|set| {
                    set.counts().within(first, last).next().filter(|piece| piece.first == first)
                })?;
                counts.add(piece);
                next = piece.last.checked_add(1)?;
            }
        }
        SiblingSet::from_parts(self.0.context().clone(), found.collect::<Option<_>>()?)?
            .in_incarnation(self.0.incarnation())
            .with_timeline(self.0.timeline().clone())
            .with_counts(counts)
    }

    /// The canonical bytes.
    pub fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    /// Reads canonical bytes.
    ///
    /// # Errors
    /// [`CodecError`] if the bytes are not exactly what [`Self::encode`] writes for some shape.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let set = SiblingSet::decode(bytes)?;
        let is_mark = |sibling: &Sibling| match &sibling.payload {
            Payload::Field { name, value } => name.is_empty() && value.len() == LENGTH_BYTES,
            Payload::Member(name) => name.len() == LENGTH_BYTES,
            payload => payload.value().is_none_or(|bytes| bytes.len() == MARK_BYTES),
        };
        let nameless = |run: Run<'_>| run.of.field.as_ref().is_none_or(Bytes::is_empty);
        match set.siblings().values().all(is_mark) && set.counts().runs().all(nameless) {
            true => Ok(Self(set)),
            false => {
                Err(CodecError::NotCanonical("a record summary contains values instead of markers"))
            }
        }
    }
}

/// Bytes of the value that a group of a shape's view stands for.
pub fn value_bytes(group: &Group<'_>) -> u64 {
    marked_bytes(&group.sibling.payload)
}

fn marked_bytes(payload: &Payload) -> u64 {
    let length = |mark: &Bytes| mark.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    payload.value().map_or(0, length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Actor, Context, Stamp};
    use proptest::prelude::*;

    fn set() -> impl Strategy<Value = SiblingSet> {
        let write = (0u64..4, 1u64..4);
        prop::collection::vec(write, 0..6).prop_map(|writes| {
            let mut set = SiblingSet::new();
            for (tag, count) in writes {
                let dot = Actor { tag, serial: 0 }.dot(count);
                let stamp = Stamp::from_millis(tag * 7 + count);
                // One dot names one write: what it wrote follows from it alone. Some values are equal.
                let mut sibling = match tag {
                    0 => Sibling::tombstone(stamp),
                    _ => Sibling::value(stamp, vec![count as u8; count as usize]),
                };
                sibling.expires_ms = (tag == 1).then_some(9 + count);
                set.merge_in(&SiblingSet::delta(Context::new(), dot, sibling));
            }
            set
        })
    }

    fn shown(view: &View<'_>, bytes: impl Fn(&Group<'_>) -> u64) -> Vec<(String, u64)> {
        view.groups.iter().map(|group| (group.vtag().to_string(), bytes(group))).collect()
    }

    fn real(group: &Group<'_>) -> u64 {
        group.sibling.payload.value().map_or(0, |bytes| bytes.len() as u64)
    }

    proptest! {
        #[test]
        fn a_shape_shows_what_its_set_shows_and_merges_as_it_does(a in set(), b in set(), now in 0u64..20) {
            prop_assert_eq!(shown(&a.shape().view(now), value_bytes), shown(&a.view(now), real));
            let latest = a.shape();
            prop_assert_eq!(
                shown(&latest.latest_view(now), value_bytes),
                shown(&a.latest_view(now), real)
            );
            let mut merged = a.shape();
            merged.merge_in(&b.shape());
            let both = a.merge(&b);
            prop_assert_eq!(merged.marks().context(), both.context());
            prop_assert_eq!(&merged, &both.shape());
            prop_assert_eq!(merged.filled(&[a.clone(), b.clone()]).map(|set| set.shape()), Some(merged.clone()));
            prop_assert_eq!(Shape::decode(&merged.encode()), Ok(merged));
        }
    }

    #[test]
    fn a_set_is_no_shape_and_a_missing_value_is_not_made_up() {
        let dot = Actor { tag: 1, serial: 1 }.dot(1);
        let value = Sibling::value(Stamp::from_millis(1), "milk");
        let set = SiblingSet::delta(Context::new(), dot, value);
        assert!(Shape::decode(&set.encode()).is_err());
        assert_eq!(set.shape().filled(&[SiblingSet::new()]), None);
        assert_eq!(set.shape().filled(std::slice::from_ref(&set)), Some(set));
    }
}
