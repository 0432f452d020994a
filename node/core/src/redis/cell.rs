//! A string, a field value or an encoded score, together with its increments.

use bytes::Bytes;

use super::number::{RedisFloat, parse_integer};
use super::result::CommandError;
use super::score::Score;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cell {
    pub text: Option<Bytes>,
    /// Boxed, since most elements have no increments.
    sum: Option<Box<i128>>,
}

/// How a command changes a cell.
pub(super) enum Update {
    /// Supersedes the text that was read, and the increments unless the new cell keeps them.
    Rewrite(Cell),
    /// Adds up with concurrent increments.
    Increment(i64),
}

impl Cell {
    pub fn new(text: Bytes) -> Self {
        Self { text: Some(text), sum: None }
    }

    /// Returns a cell with another text and the same increments.
    pub fn with_text(&self, text: Bytes) -> Self {
        Self { text: Some(text), sum: self.sum.clone() }
    }

    pub fn has_increments(&self) -> bool {
        self.sum.is_some()
    }

    pub fn add(&mut self, amount: i128) {
        let sum = self.sum.get_or_insert_default();
        **sum = sum.saturating_add(amount);
    }

    /// Returns the text plus the increments. Those of a text that is no number are ignored.
    pub fn value(&self) -> Bytes {
        let (text, sum) = match (&self.text, self.sum.as_deref()) {
            (text, None) => return text.clone().unwrap_or_default(),
            (None, Some(sum)) => return sum.to_string().into(),
            (Some(text), Some(sum)) => (text, *sum),
        };
        if let Some(number) = parse_integer(text) {
            return sum.saturating_add(number.into()).to_string().into();
        }
        let number = RedisFloat::parse(text)
            .and_then(|number| number.checked_add(RedisFloat::from_integer(sum)));
        number.map_or_else(|| text.clone(), RedisFloat::to_bytes)
    }

    pub fn length(&self) -> usize {
        if self.has_increments() {
            self.value().len()
        } else {
            self.text.as_ref().map_or(0, Bytes::len)
        }
    }

    /// Returns the size that counts towards a collection's limit. Increments without a text count
    /// as the number that a copy of the key would store.
    pub fn bytes(&self) -> usize {
        self.text.as_ref().map_or(Score::BYTES, Bytes::len)
    }

    /// Returns the score without its increments. A member that has only increments starts at 0.
    pub fn written_score(&self) -> Score {
        self.text.as_deref().and_then(Score::decode).unwrap_or_default()
    }

    pub fn score(&self) -> Score {
        self.written_score().with_increments(self.sum.as_deref().copied())
    }
}

/// Adds to the integer in a cell, if there is one, and returns the sum.
///
/// An atomic increment goes into the text. Existing non-atomic increments stay separate, because in
/// the text they would be lost to a concurrent SET or DEL that preceded them, or would survive one
/// that has read them.
pub(super) fn add_integer(
    old: Option<&Cell>,
    by: i64,
    is_atomic: bool,
) -> Result<(i64, Update), CommandError> {
    let number = old.map_or(Some(0), |cell| parse_integer(&cell.value()));
    let sum =
        number.ok_or(CommandError::NotAnInteger)?.checked_add(by).ok_or(CommandError::Overflow)?;
    // Adding 0 creates no increments, so a new number needs an explicit value.
    if !is_atomic && (by != 0 || old.is_some()) {
        return Ok((sum, Update::Increment(by)));
    }
    let split = old.filter(|cell| cell.has_increments()).and_then(|cell| {
        let written = cell.text.as_deref().map_or(Some(0), parse_integer)?;
        Some(cell.with_text(written.checked_add(by)?.to_string().into()))
    });
    Ok((sum, Update::Rewrite(split.unwrap_or_else(|| Cell::new(sum.to_string().into())))))
}

/// Returns the sum of the float in a cell, if there is one, and `by`.
pub(super) fn add_float(old: Option<&Cell>, by: &[u8]) -> Result<Bytes, CommandError> {
    let parse = |text: &[u8]| RedisFloat::parse(text).ok_or(CommandError::NotAFloat);
    let number = parse(&old.map_or(Bytes::from_static(b"0"), Cell::value))?;
    Ok(number.checked_add(parse(by)?).ok_or(CommandError::NotFinite)?.to_bytes())
}
