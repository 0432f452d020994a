//! Resolves a record of a `redis` bucket to its type (string, hash or set), value and TTL at a
//! given time.
//!
//! 1. **TTL** (`life` in identifiers). The latest setting by (timestamp, dot) is in force. Entries
//!    that an expiry has removed do not count (`super::expiry`).
//! 2. **Type.** The latest entry decides: a text, a field or a member. Without entries, increments
//!    of the key make a string and increments of fields a hash.
//! 3. **Value.** A string or field is its latest text plus its increments. Increments of a
//!    non-numeric text are ignored.
//!
//! A key thus has one type, the same on every node. Entries of another type are hidden until the
//! next write removes them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::counter::{Counter, Run};
use super::dot::Dot;
use super::expiry::{Expiries, TtlSetting, TtlSettings};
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
#[derive(Debug, Clone)]
pub(super) struct Sight<'a> {
    /// What the key is; none: it is not there.
    pub kind: Option<Kind>,
    /// The newest text, where the key is a string and has one.
    pub text: Option<(Dot, &'a Sibling)>,
    /// When the key ends.
    pub ends_ms: Option<u64>,
    pub expiries: Expiries<'a>,
}

type Entry<'a> = (Stamp, Dot, &'a Sibling);

fn raise<'a>(newest: &mut Option<Entry<'a>>, entry: Entry<'a>) {
    if newest.is_none_or(|(stamp, dot, _)| (stamp, dot) < (entry.0, entry.1)) {
        *newest = Some(entry);
    }
}

impl SiblingSet {
    /// The expiries up to `now_ms` (Unix milliseconds).
    pub(super) fn expiries(&self, now_ms: u64) -> Expiries<'_> {
        let mut settings = TtlSettings::new();
        self.siblings().iter().filter_map(TtlSetting::of).for_each(|one| settings.push(one));
        Expiries::new(settings, self.timeline(), now_ms)
    }

    /// What the key is at `now_ms` (Unix milliseconds).
    pub(super) fn sight(&self, now_ms: u64) -> Sight<'_> {
        let (expiries, mut text, mut part) = (self.expiries(now_ms), None, None);
        for (&dot, sibling) in self.siblings() {
            let entry = (sibling.stamp, dot, sibling);
            if sibling.payload.is_text() {
                raise(&mut text, entry);
            } else if sibling.payload.part().is_some() && !expiries.removes(dot, sibling) {
                raise(&mut part, entry);
            }
        }
        let text = text.filter(|(_, dot, text)| text.has_value() && !expiries.removes(*dot, text));
        let newest = text.into_iter().chain(part).max_by_key(|(stamp, dot, _)| (*stamp, *dot));
        let kind = match newest {
            Some((.., sibling)) => sibling.payload.kind(),
            None => {
                let is_left = |run: &Run<'_>| run.last > expiries.removed_count(run.first.actor);
                self.counts().runs().filter(is_left).map(|run| run.of.kind()).min()
            }
        };
        Sight {
            kind,
            text: text.filter(|_| kind == Some(Kind::Text)).map(|(_, dot, one)| (dot, one)),
            ends_ms: kind.and(expiries.current()).and_then(|ttl| ttl.deadline_ms),
            expiries,
        }
    }
}

impl Counter {
    /// The type of a key that has nothing but such increments.
    fn kind(&self) -> Kind {
        if self.field.is_some() { Kind::Hash } else { Kind::Text }
    }
}

impl Sight<'_> {
    /// Whether nothing of an entry is shown, since it has expired or is of another type.
    pub fn is_gone(&self, dot: Dot, sibling: &Sibling) -> bool {
        sibling.payload.kind().is_some_and(|kind| self.kind != Some(kind))
            || self.expiries.removes(dot, sibling)
    }

    /// The end of a run of increments that counts.
    pub fn counted<'r>(&self, run: Run<'r>) -> Option<Run<'r>> {
        let removed = self.expiries.removed_count(run.first.actor);
        let first = run.first.max(run.first.actor.dot(removed.checked_add(1)?));
        (self.kind == Some(run.of.kind()) && first.count <= run.last)
            .then_some(Run { first, ..run })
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
