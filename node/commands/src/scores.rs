//! The two indexes of a sorted set, and its ranges by rank, score or name.
//!
//! The index by name has the scores as its values. The keys of the other are a score and a name.
//! Scores are stored as eight bytes that sort like their numbers.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use kvasir_core::redis::{IndexRange, Score};
use kvasir_pages::Direction::{self, Forward};

use crate::collection::{Collection, Probe};
use crate::data::Data;
use crate::error::{CommandError, CommandResult};
use crate::lists::index_range;
use crate::named::Named;

pub(crate) const SCORES: usize = 1;
const SIGN: u64 = 1 << 63;

fn ordinal(score: Score) -> u64 {
    let bits = f64::from(score).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(crate) fn encode_score(score: Score) -> Bytes {
    Bytes::copy_from_slice(&ordinal(score).to_be_bytes())
}

/// Reads the score at the start of a key or value.
pub(crate) fn decode_score(bytes: &[u8]) -> Score {
    let ordinal = u64::from_be_bytes(*bytes.first_chunk().expect("an element has its score"));
    let bits = if ordinal & SIGN == 0 { !ordinal } else { ordinal ^ SIGN };
    Score::try_from(f64::from_bits(bits)).unwrap_or_default()
}

/// What the two bounds of a range are.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum RangeKind {
    Rank,
    Score,
    Name,
}

/// Each range by score or name includes its start and excludes its end.
pub(crate) enum Bounds {
    Ranks(IndexRange),
    /// The ordinals of scores.
    Scores([u64; 2]),
    /// `None` is above all names.
    Names([Option<Vec<u8>>; 2]),
}

/// Returns the first score that is above a lower bound, or that is beyond an upper one.
fn score_bound(text: &[u8], is_upper: bool) -> Option<u64> {
    let (is_excluded, text) = text.strip_prefix(b"(").map_or((false, text), |rest| (true, rest));
    // Redis is more lenient with a bound than with a score: it may be empty, or overflow.
    let text = std::str::from_utf8(text).ok()?;
    let number = if text.is_empty() { 0.0 } else { text.trim_start().parse().ok()? };
    Some(ordinal(Score::try_from(number).ok()?) + u64::from(is_excluded != is_upper))
}

/// Like [`score_bound`]. The name after another is that with a zero byte.
fn name_bound(text: &[u8], is_upper: bool) -> CommandResult<Option<Vec<u8>>> {
    match text {
        b"-" => Ok(Some(Vec::new())),
        b"+" => Ok(None),
        [mark @ (b'[' | b'('), name @ ..] => {
            Ok(Some([name, &[0][..usize::from((*mark == b'(') != is_upper)]].concat()))
        }
        _ => Err(CommandError::new("ERR min or max not valid string range item")),
    }
}

impl Bounds {
    pub fn parse(kind: RangeKind, min: &[u8], max: &[u8]) -> CommandResult<Self> {
        match kind {
            RangeKind::Rank => index_range(min, max).map(Self::Ranks),
            RangeKind::Score => match score_bound(min, false).zip(score_bound(max, true)) {
                Some(bounds) => Ok(Self::Scores(bounds.into())),
                None => Err(CommandError::new("ERR min or max is not a float")),
            },
            RangeKind::Name => Ok(Self::Names([name_bound(min, false)?, name_bound(max, true)?])),
        }
    }
}

impl Collection {
    /// Lets `change` read and replace the encoded score of each member, given its position.
    pub fn update_scores<'a>(
        &mut self,
        data: &mut Data,
        (count, member): (usize, impl Fn(usize) -> &'a Bytes),
        mut change: impl FnMut(usize, &mut Option<Bytes>),
    ) -> CommandResult {
        // An odd position adds its key, and an even one removes it.
        let mut probes = Vec::new();
        self.update_names(data, (0..count).map(&member), |at, score| {
            let old = score.clone();
            change(at, score);
            for (adds, changed) in [&old, &*score].into_iter().enumerate().filter(|_| old != *score)
            {
                probes
                    .extend(changed.as_ref().map(|one| Probe::new(2 * at + adds, one, member(at))));
            }
        })?;
        self.update(data, (SCORES, &mut probes), |at, value| {
            *value = (at % 2 == 1).then(Bytes::new)
        })
    }

    /// Returns the members with these ranks, each with its encoded score.
    pub fn members(
        &mut self,
        data: &mut Data,
        part: (Range<usize>, Direction),
    ) -> CommandResult<Vec<Named>> {
        let mut members = Vec::new();
        self.read(data, SCORES, part, |element| {
            let (score, member) = element.key.split_at(Score::BYTES);
            members.push((element.share(member), element.share(score)));
            Ok(())
        })?;
        Ok(members)
    }

    /// Removes the members with these ranks, and returns them.
    pub fn take_members(
        &mut self,
        data: &mut Data,
        (ranks, direction): (Range<usize>, Direction),
    ) -> CommandResult<Vec<Named>> {
        let members = self.members(data, (ranks.clone(), direction))?;
        if ranks.len() == self.len() {
            self.clear(data);
        } else if ranks.len() == 1 {
            self.update_scores(data, (members.len(), |at| &members[at].0), |_, score| {
                *score = None
            })?;
        } else {
            self.update_names(data, members.iter().map(|(member, _)| member), |_, one| {
                *one = None
            })?;
            self.remove_range(data, SCORES, ranks)?;
        }
        Ok(members)
    }

    /// Returns the ascending ranks within the bounds. Only bounds by rank count from the start of the
    /// direction.
    pub fn ranks(
        &mut self,
        data: &mut Data,
        bounds: &Bounds,
        direction: Direction,
    ) -> CommandResult<Range<usize>> {
        let length = self.len();
        let [start, end] = match bounds {
            Bounds::Ranks(range) => match range.within(length) {
                ranks if direction == Forward => [ranks.start, ranks.end],
                ranks => [length - ranks.end, length - ranks.start],
            },
            Bounds::Scores([start, end]) => {
                [self.score_rank(data, *start)?, self.score_rank(data, *end)?]
            }
            Bounds::Names(names) => self.name_ranks(data, names)?,
        };
        Ok(start.min(end)..end)
    }

    fn score_rank(&mut self, data: &mut Data, bound: u64) -> CommandResult<usize> {
        const HIGHEST: u64 = f64::INFINITY.to_bits() | SIGN;
        const LOWEST: u64 = !HIGHEST;
        match bound {
            LOWEST => Ok(0),
            _ if bound > HIGHEST => Ok(self.len()),
            _ => self.rank(data, SCORES, &bound.to_be_bytes()),
        }
    }

    /// Names are in order only among equal scores. Otherwise the range begins with the first name
    /// that is not below its start, and ends at the next that is beyond its end, as in Redis.
    fn name_ranks(
        &mut self,
        data: &mut Data,
        bounds: &[Option<Vec<u8>>; 2],
    ) -> CommandResult<[usize; 2]> {
        let length = self.len();
        let mut ranks = [length; 2];
        let Some((_, score)) = self.members(data, (0..length.min(1), Forward))?.pop() else {
            return Ok([0; 2]);
        };
        if self.score_rank(data, ordinal(decode_score(&score)) + 1)? == length {
            for (rank, bound) in ranks.iter_mut().zip(bounds) {
                if let Some(name) = bound {
                    *rank = self.rank(data, SCORES, &[&score[..], name].concat())?;
                }
            }
            return Ok(ranks);
        }
        let mut found = 0;
        self.search(data, SCORES, (0..length, Forward), |rank, element| {
            let name = &element.key[Score::BYTES..];
            while bounds
                .get(found)
                .is_some_and(|bound| bound.as_deref().is_some_and(|one| name >= one))
            {
                (ranks[found], found) = (rank, found + 1);
            }
            if found == 2 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(ranks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_scores_sort_like_their_numbers() {
        let numbers = [f64::NEG_INFINITY, -1e300, -1.0, -5e-324, 0.0, 5e-324, 1.5, f64::INFINITY];
        let scores = numbers.map(|number| Score::try_from(number).unwrap());
        let encoded = scores.map(encode_score);
        assert!(encoded.is_sorted_by(|one, next| one < next));
        assert_eq!(encoded[6], b"\xbf\xf8\0\0\0\0\0\0"[..]);
        assert_eq!(encoded.map(|one| decode_score(&one)), scores);
    }
}
