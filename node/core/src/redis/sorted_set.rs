//! Scores, ranges and operations of Redis sorted sets. Members are ordered by score, then by name.

use std::cmp::Ordering;
use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A double that is neither NaN nor -0, so that scores are totally ordered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct Score(f64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a score must not be NaN")]
pub struct NotANumber;

impl Score {
    pub const BYTES: usize = 8;

    /// Parses a decimal number or an infinity. As in Redis, a number that is too large or too small
    /// for a double is invalid.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
        let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
        let is_out_of_range = (number.is_infinite() || number == 0.0)
            && mantissa.any(|byte| matches!(byte, b'1'..=b'9'));
        Self::try_from(number).ok().filter(|_| !is_out_of_range)
    }

    /// Returns the form in records and results: IEEE 754, big-endian.
    pub fn encode(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    /// Accepts only an output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let number = f64::from_be_bytes(bytes.try_into().ok()?);
        Self::try_from(number).ok().filter(|score| score.0.to_bits() == number.to_bits())
    }

    /// Returns the sum, or `None` for opposite infinities.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        Self::try_from(self.0 + other.0).ok()
    }

    #[must_use]
    pub(super) fn with_increments(self, sum: Option<i128>) -> Self {
        sum.map_or(self, |sum| Self(self.0 + sum as f64))
    }

    /// Returns this amount as a [counter](crate::version::counter) increment, if it can be one. With 32
    /// bits, the increments of a whole batch still fit in one run of dots.
    pub(super) fn to_increment(self) -> Option<i32> {
        Some(self.0 as i32).filter(|whole| f64::from(*whole) == self.0)
    }
}

impl TryFrom<f64> for Score {
    type Error = NotANumber;

    fn try_from(number: f64) -> Result<Self, NotANumber> {
        // Adding 0 turns -0 into 0.
        if number.is_nan() { Err(NotANumber) } else { Ok(Self(number + 0.0)) }
    }
}

impl From<Score> for f64 {
    fn from(score: Score) -> Self {
        score.0
    }
}

impl Eq for Score {}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Inclusive positions, as in `LRANGE` and `ZRANGE`. Negative ones count from the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexRange {
    pub start: i64,
    pub stop: i64,
}

impl IndexRange {
    pub const ALL: Self = Self { start: 0, stop: -1 };

    /// Returns the positions that exist in a sequence of this length.
    pub fn within(self, length: usize) -> Range<usize> {
        let length = length as i64;
        let absolute = |index: i64| if index < 0 { index + length } else { index };
        let start = absolute(self.start).clamp(0, length);
        start as usize..absolute(self.stop).saturating_add(1).clamp(start, length) as usize
    }
}

/// A condition that each member meets or fails by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberFilter {
    All,
    Scores(Bound<Score>, Bound<Score>),
    Names(Bound<Bytes>, Bound<Bytes>),
}

impl MemberFilter {
    pub fn matches(&self, score: Score, name: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Scores(min, max) => (*min, *max).contains(&score),
            Self::Names(min, max) => {
                let [min, max] = [min, max].map(|bound| bound.as_ref().map(|name| &name[..]));
                RangeBounds::<[u8]>::contains(&(min, max), name)
            }
        }
    }
}

/// The members that match `filter`, in order, and of those the ones at `ranks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub filter: MemberFilter,
    pub descending: bool,
    pub ranks: IndexRange,
}

impl Selection {
    pub fn matching(filter: MemberFilter) -> Self {
        Self { filter, descending: false, ranks: IndexRange::ALL }
    }

    pub fn ranked(ranks: IndexRange, descending: bool) -> Self {
        Self { filter: MemberFilter::All, descending, ranks }
    }
}

/// The options of `ZADD` that make the write of a member depend on its current score.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddCondition {
    pub only_new: bool,
    pub only_existing: bool,
    pub only_greater: bool,
    pub only_less: bool,
}

impl AddCondition {
    pub fn is_none(self) -> bool {
        self == Self::default()
    }

    pub(super) fn allows(self, old: Option<Score>, new: Score) -> bool {
        old.map_or(!self.only_existing, |old| {
            !self.only_new && (!self.only_greater || new > old) && (!self.only_less || new < old)
        })
    }
}

/// An operation on a sorted set. The order of the variants is the wire format. Members are read and
/// removed by name with the operations that hashes and sets use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortedSetOp {
    /// Counts the new members, and with `counts_updates` also those whose score changed.
    Add {
        members: Vec<(Bytes, Score)>,
        condition: AddCondition,
        counts_updates: bool,
    },
    /// Returns the new score as the value, unless the condition failed.
    IncrBy {
        member: Bytes,
        by: Score,
        condition: AddCondition,
    },
    Range(Selection),
    Count(MemberFilter),
    /// Counts the members that precede this one, and returns its score as the value.
    Rank {
        member: Bytes,
        descending: bool,
    },
    /// Removes and counts members.
    Remove(Selection),
    /// Removes and returns members.
    Pop(Selection),
}

impl SortedSetOp {
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Range(_) | Self::Count(_) | Self::Rank { .. })
    }

    /// Whether a merge with a concurrent command could lose this one's effect, or repeat it.
    pub fn is_conditional(&self) -> bool {
        match self {
            Self::Range(_) | Self::Count(_) | Self::Rank { .. } => false,
            Self::Add { condition, .. } => !condition.is_none(),
            Self::IncrBy { by, condition, .. } => {
                !condition.is_none() || by.to_increment().is_none()
            }
            // Two concurrent removals by rank must not remove the same member.
            Self::Remove(selection) => selection.ranks != IndexRange::ALL,
            Self::Pop(_) => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_parse_as_in_redis() {
        for (text, number) in [("1", 1.0), ("+.5", 0.5), ("-1e3", -1e3), ("0e999", 0.0)] {
            assert_eq!(Score::parse(text.as_bytes()), Some(Score(number)), "{text}");
        }
        assert_eq!(Score::parse(b"-INF"), Some(Score(f64::NEG_INFINITY)));
        assert_eq!(Score::parse(b"-0").map(Score::encode), Some(Score::default().encode()));
        for text in ["", " 1", "1 ", "nan", "1e400", "1e-400", "(1", "x"] {
            assert_eq!(Score::parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn scores_have_one_encoding() {
        assert_eq!(Score::decode(&Score(-1.5).encode()), Some(Score(-1.5)));
        for invalid in [&f64::NAN.to_be_bytes()[..], &(-0.0_f64).to_be_bytes(), b"short"] {
            assert_eq!(Score::decode(invalid), None);
        }
    }

    #[test]
    fn index_ranges_are_clipped() {
        let within = |start, stop| IndexRange { start, stop }.within(5);
        assert_eq!([within(0, -1), within(-2, 9), within(i64::MIN, i64::MAX)], [0..5, 3..5, 0..5]);
        assert!([within(3, 1), within(5, 9), within(-9, -6)].iter().all(Range::is_empty));
    }
}
