//! A *shape* is a sibling set without the bytes of its values, for callers that only need to know
//! which keys exist.
//!
//! Each value is replaced by a stub: its length and hash. A shape keeps everything that determines
//! whether a key exists and how many values it has: dots, timestamps, expiries, tombstones, content
//! types, and which values are equal. Shapes are therefore merged and viewed like sibling sets.
//! Fields and members, of which there may be thousands, keep only their length, and increments lose
//! their field names.
//!
//! A shape is encoded as a sibling set whose values have `STUB_BYTES` bytes, or 8 for fields and
//! members. It is a separate type so that it can never be stored or returned as real data.

use std::fmt;
use std::sync::LazyLock;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::counter::{Counter, IncrementRun, Increments};
use super::dot::Dot;
use super::entries::hash_sum;
use super::list_items::ListItems;
use super::reader::CodecError;

use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};
use super::view::{Group, View};

/// The size of a value's stub: its length (8) and hash (16), big-endian.
const STUB_BYTES: usize = 24;
/// The size of the stub for a field with its value, or for a member.
const LENGTH_BYTES: usize = 8;

#[derive(Clone, PartialEq, Eq, Default)]
pub struct Shape(pub(crate) SiblingSet);

impl fmt::Debug for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Shape({:?})", self.0)
    }
}

impl SiblingSet {
    pub fn shape(&self) -> Shape {
        let stubs = self.siblings().iter().map(|(dot, sibling)| (*dot, stub(sibling))).collect();
        let set = Self::from_parts(self.context().clone(), stubs);
        let mut increments = Increments::new();
        for run in self.increments().runs() {
            let field = run.counter.field.as_ref().map(|_| Bytes::new());
            increments
                .add(IncrementRun { counter: &Counter { field, ..run.counter.clone() }, ..run });
        }
        let set = set.and_then(|set| set.with_increments(increments));
        let set = set.expect("the dots are those of a set").with_timeline(self.timeline().clone());
        Shape(set.in_incarnation(self.incarnation()).in_form(self.form()))
    }
}

/// The stubs of short elements, so that the shape of a collection needs no allocation for each.
static SHORT_LENGTHS: LazyLock<[[u8; LENGTH_BYTES]; 256]> =
    LazyLock::new(|| std::array::from_fn(|bytes| (bytes as u64).to_be_bytes()));

pub(crate) fn length(bytes: usize) -> Bytes {
    match SHORT_LENGTHS.get(bytes) {
        Some(stub) => Bytes::from_static(stub),
        None => Bytes::copy_from_slice(&(bytes as u64).to_be_bytes()),
    }
}

pub(crate) fn length_and_hash(bytes: usize, hash: u128) -> Bytes {
    Bytes::from([&(bytes as u64).to_be_bytes()[..], &hash.to_be_bytes()].concat())
}

pub(crate) fn stub(sibling: &Sibling) -> Sibling {
    let stub = |bytes: &Bytes| length_and_hash(bytes.len(), xxh3_128(bytes));
    let payload = match &sibling.payload {
        Payload::Value { bytes, content_type } => {
            Payload::Value { bytes: stub(bytes), content_type: content_type.clone() }
        }
        Payload::KeepTtl(bytes) => Payload::KeepTtl(stub(bytes)),
        Payload::Field { name, value } => {
            Payload::Field { name: Bytes::new(), value: length(name.len() + value.len()) }
        }
        Payload::Member(name) => Payload::Member(length(name.len())),
        Payload::Scored { name, score } => {
            Payload::Scored { name: Bytes::new(), score: length(name.len() + score.len()) }
        }
        Payload::List { items, keeps_ttl } => {
            let stub = match items {
                ListItems::Packed(packed) => stub(packed),
                ListItems::Positioned(tree) => length_and_hash(items.bytes(), hash_sum(tree)),
            };
            Payload::List { items: ListItems::Packed(stub), keeps_ttl: *keeps_ttl }
        }
        other => other.clone(),
    };
    Sibling { payload, ..*sibling }
}

impl Shape {
    /// Merges another replica's shape. The result equals the shape of the merged sibling sets.
    pub fn merge_in(&mut self, other: &Self) {
        self.0.merge_in(&other.0);
    }

    /// Returns the underlying sibling set, whose values are stubs.
    pub fn as_set(&self) -> &SiblingSet {
        &self.0
    }

    /// Returns the view at `now_ms` (Unix milliseconds), with stubs as values.
    pub fn view(&self, now_ms: u64) -> View<'_> {
        self.0.view(now_ms)
    }

    /// Rebuilds the sibling set with the values from `sets`. Returns `None` if one is missing.
    pub fn with_values(&self, sets: &[SiblingSet]) -> Option<SiblingSet> {
        let found = self.0.siblings().iter().map(|(dot, stub)| {
            let mut candidates = sets.iter().filter_map(|set| set.siblings().get(dot));
            let sibling = candidates.find(|sibling| sibling.has_value() == stub.has_value())?;
            Some((*dot, sibling.clone()))
        });
        let entry = |(dot, sibling): (&Dot, &Sibling)| (*dot, sibling.has_value());
        let is_complete = |set: &&SiblingSet| {
            set.siblings().iter().map(entry).eq(self.0.siblings().iter().map(entry))
        };
        let siblings = match sets.iter().find(is_complete) {
            Some(set) => set.siblings().clone(),
            None => found.collect::<Option<_>>()?,
        };
        let mut increments = Increments::new();
        for run in self.0.increments().runs() {
            let mut next = run.first.count;
            while next <= run.last {
                let (first, last) = (run.first.actor.dot(next), run.last);
                let segment = sets.iter().find_map(|set| {
                    set.increments()
                        .within(first, last)
                        .next()
                        .filter(|segment| segment.first == first)
                        .filter(|segment| segment.counter.folded == run.counter.folded)
                })?;
                increments.add(segment);
                next = segment.last.checked_add(1)?;
            }
        }
        SiblingSet::from_parts(self.0.context().clone(), siblings)?
            .in_incarnation(self.0.incarnation())
            .in_form(self.0.form())
            .with_timeline(self.0.timeline().clone())
            .with_increments(increments)
    }

    pub fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    /// Fails unless the bytes are exactly an output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let set = SiblingSet::decode_shared(&Bytes::copy_from_slice(bytes))?;
        let is_stub = |sibling: &Sibling| match &sibling.payload {
            Payload::Field { name, value } | Payload::Scored { name, score: value } => {
                name.is_empty() && value.len() == LENGTH_BYTES
            }
            Payload::Member(name) => name.len() == LENGTH_BYTES,
            payload => !payload.has_value() || payload.value().map(Bytes::len) == Some(STUB_BYTES),
        };
        let nameless =
            |run: IncrementRun<'_>| run.counter.field.as_ref().is_none_or(Bytes::is_empty);
        match set.siblings().values().all(is_stub) && set.increments().runs().all(nameless) {
            true => Ok(Self(set)),
            false => {
                Err(CodecError::NotCanonical("a record summary contains values instead of markers"))
            }
        }
    }
}

/// Returns the size of the real value whose stub is in `group`.
pub fn value_bytes(group: &Group<'_>) -> u64 {
    original_bytes(&group.sibling.payload)
}

pub(crate) fn original_bytes(payload: &Payload) -> u64 {
    let length = |stub: &Bytes| stub.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    payload.value().map_or(0, length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Actor, Context, Timestamp};
    use proptest::prelude::*;

    fn set() -> impl Strategy<Value = SiblingSet> {
        let write = (0u64..4, 1u64..4);
        prop::collection::vec(write, 0..6).prop_map(|writes| {
            let mut set = SiblingSet::new();
            for (tag, count) in writes {
                let dot = Actor { tag, serial: 0 }.dot(count);
                let timestamp = Timestamp::from_millis(tag * 7 + count);
                // A dot identifies one write, so derive the sibling from the dot alone. Some values
                // are equal.
                let mut sibling = match tag {
                    0 => Sibling::tombstone(timestamp),
                    _ => Sibling::value(timestamp, vec![count as u8; count as usize]),
                };
                sibling.expires_ms = (tag == 1).then_some(9 + count);
                set.merge_in(&SiblingSet::delta(Context::new(), dot, sibling));
            }
            set
        })
    }

    fn summarize(view: &View<'_>, bytes: impl Fn(&Group<'_>) -> u64) -> Vec<(String, u64)> {
        view.groups.iter().map(|group| (group.vtag().to_string(), bytes(group))).collect()
    }

    fn actual_bytes(group: &Group<'_>) -> u64 {
        group.sibling.payload.value().map_or(0, |bytes| bytes.len() as u64)
    }

    proptest! {
        #[test]
        fn shape_views_and_merges_like_its_set(a in set(), b in set(), now in 0u64..20) {
            prop_assert_eq!(summarize(&a.shape().view(now), value_bytes), summarize(&a.view(now), actual_bytes));
            let latest = a.shape();
            prop_assert_eq!(
                summarize(&latest.latest_view(now), value_bytes),
                summarize(&a.latest_view(now), actual_bytes)
            );
            let mut merged = a.shape();
            merged.merge_in(&b.shape());
            let both = a.merge(&b);
            prop_assert_eq!(merged.as_set().context(), both.context());
            prop_assert_eq!(&merged, &both.shape());
            prop_assert_eq!(merged.with_values(&[a.clone(), b.clone()]).map(|set| set.shape()), Some(merged.clone()));
            prop_assert_eq!(Shape::decode(&merged.encode()), Ok(merged));
        }
    }

    #[test]
    fn shape_rejects_real_values_and_needs_all_to_refill() {
        let dot = Actor { tag: 1, serial: 1 }.dot(1);
        let value = Sibling::value(Timestamp::from_millis(1), "milk");
        let set = SiblingSet::delta(Context::new(), dot, value);
        assert!(Shape::decode(&set.encode()).is_err());
        assert_eq!(set.shape().with_values(&[SiblingSet::new()]), None);
        assert_eq!(set.shape().with_values(std::slice::from_ref(&set)), Some(set));
    }
}
