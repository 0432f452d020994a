//! The score of a member of a sorted set.

use std::cmp::Ordering;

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

    /// Returns this amount as a [counter](crate::version::counter) increment, if it can be one.
    /// With 32 bits, the increments of a whole batch still fit in one run of dots.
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
}
