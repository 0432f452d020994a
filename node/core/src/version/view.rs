//! The client's view of a sibling set.
//!
//! Tombstones and expired siblings are hidden. Live siblings with equal value and content type form
//! one group, so a blind retry of a write causes no visible conflict. All their dots stay in the
//! token, so the next write supersedes them all. They may expire at different times, because a TTL
//! counts from the timestamp and each attempt of a write gets a new one. The view reports the
//! latest expiry, since the value exists until then.
//!
//! Each group has a short id, its [`Vtag`], by which a client selects one sibling of several, and
//! the whole view has an [`Etag`] for conditional requests. Both are derived from dots, which
//! identify writes permanently, so a group has the same id on every replica.
//!
//! Siblings store an absolute expiry time. Replicas therefore agree on their contents and digests
//! regardless of clock skew, and differ only in when they treat a value as expired.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::dot::Dot;
use super::hybrid_clock::Timestamp;
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};

/// Short id of one visible sibling: 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vtag(u64);

/// The id of a whole view: 16 hexadecimal digits, without the quotes that HTTP adds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Etag(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected 16 lower-case hexadecimal digits")]
pub struct InvalidTag;

/// One visible value: all live siblings with equal value and content type.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group<'a> {
    /// The dots of the group's siblings, starting with the dot of [`Self::sibling`]. Never empty.
    pub dots: Vec<Dot>,
    /// The newest timestamp among the group's siblings.
    pub timestamp: Timestamp,
    /// The sibling that expires last; the others differ from it only in timestamp and expiry. For a
    /// key with increments, fields or members, this is all of them combined into one.
    pub sibling: Cow<'a, Sibling>,
    /// When the value expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View<'a> {
    /// The visible values, newest first. Empty if the key is absent; more than one is a conflict.
    pub groups: Vec<Group<'a>>,
}

impl SiblingSet {
    /// Returns the view for a read at `now_ms` (Unix milliseconds).
    pub fn view(&self, now_ms: u64) -> View<'_> {
        let mut groups: BTreeMap<&Payload, Group<'_>> = BTreeMap::new();
        for (dot, sibling) in self.live(now_ms) {
            let group = groups.entry(&sibling.payload);
            let group = group.or_insert(Group {
                dots: vec![],
                timestamp: sibling.timestamp,
                sibling: Cow::Borrowed(sibling),
                expires_ms: None,
            });
            group.dots.push(dot);
            group.timestamp = group.timestamp.max(sibling.timestamp);
            if sibling.outlives(&group.sibling) {
                group.sibling = Cow::Borrowed(sibling);
                group.dots.rotate_right(1);
            }
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.iter_mut().for_each(|group| group.expires_ms = group.sibling.expires_ms);
        groups.sort_by(|a, b| b.timestamp.cmp(&a.timestamp).then_with(|| a.dots.cmp(&b.dots)));
        View { groups }
    }
}

impl View<'_> {
    pub fn etag(&self) -> Option<Etag> {
        let mut dots: SmallVec<Dot, 2> =
            self.groups.iter().flat_map(|g| g.dots.iter().copied()).collect();
        dots.sort_unstable();
        (!dots.is_empty()).then(|| Etag::from_dots(&dots))
    }

    /// Returns the group that `vtag` identifies. A vtag stays valid while the sibling that it was
    /// derived from is live, even if other siblings have joined the group since.
    pub fn find(&self, vtag: Vtag) -> Option<&Group<'_>> {
        self.groups.iter().find(|group| group.dots.iter().any(|dot| Vtag::from_dot(dot) == vtag))
    }
}

impl Group<'_> {
    /// Derives the id from the sibling that expires last, so it is valid while the value exists.
    pub fn vtag(&self) -> Vtag {
        Vtag::from_dot(&self.dots[0])
    }
}

impl Vtag {
    fn from_dot(dot: &Dot) -> Self {
        Self(xxh3_64(&dot_bytes(dot)))
    }
}

impl Etag {
    /// Returns the id of a view of exactly the siblings with these dots, which must be sorted.
    pub fn from_dots(dots: &[Dot]) -> Self {
        if let [dot] = dots {
            return Self(xxh3_64(&dot_bytes(dot)));
        }
        let mut hash = Xxh3::new();
        for dot in dots {
            hash.update(&dot_bytes(dot));
        }
        Self(hash.digest())
    }
}

fn dot_bytes(dot: &Dot) -> [u8; 24] {
    let mut bytes = [0; 24];
    bytes[..8].copy_from_slice(&dot.actor.tag.to_be_bytes());
    bytes[8..16].copy_from_slice(&dot.actor.serial.to_be_bytes());
    bytes[16..].copy_from_slice(&dot.count.to_be_bytes());
    bytes
}

macro_rules! sixteen_hex_digits {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }

        impl FromStr for $name {
            type Err = InvalidTag;

            fn from_str(text: &str) -> Result<Self, InvalidTag> {
                let digit = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
                if text.len() != 16 || !text.bytes().all(digit) {
                    return Err(InvalidTag);
                }
                u64::from_str_radix(text, 16).map(Self).map_err(|_| InvalidTag)
            }
        }
    };
}

sixteen_hex_digits!(Vtag);
sixteen_hex_digits!(Etag);
