//! Resolves a record of a `redis` bucket to its type (string, hash or set), value and TTL at a
//! given time.
//!
//! 1. **TTL** (`life` in identifiers). The latest setting by (timestamp, dot) wins. On expiry the
//!    key's contents are gone, except for fields and members written later.
//! 2. **Type.** The latest entry decides: a text, a field or a member. Without entries, increments
//!    of the key make a string and increments of fields a hash.
//! 3. **Value.** A string or field is its latest text plus its increments. Increments of a
//!    non-numeric text are ignored.
//!
//! A key thus has one type, the same on every node. Entries of another type are hidden until the
//! next write removes them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::counter::Counter;
use super::dot::Dot;
use super::hybrid_clock::Stamp;
use super::number::{Fraction, integer};
use super::set::SiblingSet;
use super::sibling::{Payload, Sibling};

/// What a key is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// A string, or a number.
    Text,
    Hash,
    Set,
}

impl Payload {
    /// The type that it belongs to, if it makes a key one.
    fn kind(&self) -> Option<Kind> {
        match self {
            Self::Value { .. } | Self::Kept(_) => Some(Kind::Text),
            Self::Field { .. } => Some(Kind::Hash),
            Self::Member(_) => Some(Kind::Set),
            Self::Tombstone | Self::Void | Self::Life => None,
        }
    }
}

/// How the entries of a set are to be read at a time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sight<'a> {
    /// What the key is; none: it is not there.
    pub kind: Option<Kind>,
    /// The newest text, where the key is a string and has one.
    pub text: Option<(Dot, &'a Sibling)>,
    /// When the key ends.
    pub ends_ms: Option<u64>,
    /// When it ended. What was written since is there.
    pub over_ms: Option<u64>,
}

type Entry<'a> = (Stamp, Dot, &'a Sibling);

fn raise<'a>(newest: &mut Option<Entry<'a>>, entry: Entry<'a>) {
    if newest.is_none_or(|(stamp, dot, _)| (stamp, dot) < (entry.0, entry.1)) {
        *newest = Some(entry);
    }
}

impl SiblingSet {
    /// What the key is at `now_ms` (Unix milliseconds).
    pub(super) fn sight(&self, now_ms: u64) -> Sight<'_> {
        let (mut text, mut life, mut part) = (None, None, None);
        for (&dot, sibling) in self.siblings() {
            let entry = (sibling.stamp, dot, sibling);
            if sibling.payload.tells_life() {
                raise(&mut life, entry);
            }
            if sibling.payload.is_text() {
                raise(&mut text, entry);
            }
        }
        let ends_ms = life.and_then(|(.., sibling)| sibling.expires_ms);
        let over_ms = ends_ms.filter(|at| *at <= now_ms);
        let mut sight = Sight { kind: None, text: None, ends_ms: None, over_ms };
        for (&dot, sibling) in self.siblings() {
            if sibling.payload.part().is_some() && !sight.is_over(sibling) {
                raise(&mut part, (sibling.stamp, dot, sibling));
            }
        }
        let text =
            text.filter(|(.., sibling)| over_ms.is_none() && sibling.payload.value().is_some());
        let newest = text.into_iter().chain(part).max_by_key(|(stamp, dot, _)| (*stamp, *dot));
        sight.kind = match newest {
            Some((.., sibling)) => sibling.payload.kind(),
            None if over_ms.is_some() => None,
            None => self.counts().runs().map(|run| run.of.kind()).min(),
        };
        sight.text =
            text.filter(|_| sight.kind == Some(Kind::Text)).map(|(_, dot, one)| (dot, one));
        sight.ends_ms = ends_ms.filter(|_| over_ms.is_none() && sight.kind.is_some());
        sight
    }
}

impl Counter {
    /// The type of a key that has nothing but such increments.
    fn kind(&self) -> Kind {
        if self.field.is_some() { Kind::Hash } else { Kind::Text }
    }
}

impl Sight<'_> {
    /// Whether it went with the life of the key.
    fn is_over(&self, sibling: &Sibling) -> bool {
        let late = |at| sibling.payload.part().is_some() && sibling.stamp.millis() >= at;
        self.over_ms.is_some_and(|at| !late(at))
    }

    /// Whether nothing of an entry is shown, since the key is over or of another type.
    pub fn is_gone(&self, sibling: &Sibling) -> bool {
        self.is_over(sibling) || sibling.payload.kind().is_some_and(|kind| self.kind != Some(kind))
    }

    /// The same for increments.
    pub fn counts_nothing(&self, of: &Counter) -> bool {
        self.over_ms.is_some() || self.kind != Some(of.kind())
    }
}

/// A text with the increments beside it, if there are any.
pub(super) fn joined(text: Option<&Bytes>, sum: Option<i128>) -> Option<Bytes> {
    let (text, sum) = match (text, sum) {
        (text, None) => return text.cloned(),
        (None, Some(sum)) => return Some(sum.to_string().into()),
        (Some(text), Some(sum)) => (text, sum),
    };
    if let Some(number) = integer(text) {
        return Some((i128::from(number) + sum).to_string().into());
    }
    let number = Fraction::read(text).and_then(|number| number.plus(Fraction::whole(sum)));
    Some(number.map_or_else(|| text.clone(), Fraction::text))
}
