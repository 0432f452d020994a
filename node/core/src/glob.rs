//! Glob matching for `SCAN`, `KEYS`, `PSUBSCRIBE` and `CONFIG GET`: `*`, `?`, `[a-z]`, `[^a]`, and
//! a backslash that escapes the next byte.
//!
//! Stars divide a pattern into fixed-length segments. The first and last segments are anchored to
//! the ends of the text, and each inner one takes its leftmost match, so nothing backtracks.
//! Matching is linear, except that an inner segment with wildcards costs O(segment × text / 64).

use bytes::Bytes;

/// The work that one command may spend on matching, in steps of a few nanoseconds.
const COMMAND_STEPS: usize = 1 << 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("matching the pattern takes too long. try: a shorter pattern, or fewer wildcards")]
pub struct BudgetExceeded;

/// Matches without a work limit, so both inputs must be short. Otherwise use a [`Matcher`].
pub fn is_match(pattern: &[u8], text: &[u8]) -> bool {
    Matcher::with_steps(usize::MAX).try_match(pattern, text) == Ok(true)
}

/// Matches any number of patterns and texts within one budget.
pub struct Matcher {
    /// The remaining budget, or `None` once it is exceeded.
    steps: Option<usize>,
}

impl Default for Matcher {
    fn default() -> Self {
        Self::with_steps(COMMAND_STEPS)
    }
}

/// The part of a pattern up to the next star.
struct Segment<'a> {
    pattern: &'a [u8],
    /// The number of text bytes that the segment matches.
    length: usize,
}

impl Matcher {
    pub fn with_steps(steps: usize) -> Self {
        Self { steps: Some(steps) }
    }

    /// Like [`Self::try_match`], but the results are valid only if [`Self::finish`] succeeds.
    pub fn is_match(&mut self, pattern: &[u8], text: &[u8]) -> bool {
        self.try_match(pattern, text) == Ok(true)
    }

    /// Returns how much of the default budget is used up.
    pub fn spent(&self) -> usize {
        COMMAND_STEPS.saturating_sub(self.steps.unwrap_or(0))
    }

    /// Fails if the budget ran out before every text was compared.
    pub fn finish(self) -> Result<(), BudgetExceeded> {
        self.steps.map(drop).ok_or(BudgetExceeded)
    }

    pub fn try_match(
        &mut self,
        mut pattern: &[u8],
        mut text: &[u8],
    ) -> Result<bool, BudgetExceeded> {
        self.spend(1)?;
        while let Some((token, rest)) = next_token(pattern) {
            self.spend(token.len())?;
            match text.split_first() {
                Some((byte, after)) if accepts(token, *byte) => (pattern, text) = (rest, after),
                _ => return Ok(false),
            }
        }
        while let Some(after_star) = pattern.get(1..) {
            let Some(segment) = self.next_segment(after_star, text.len())? else {
                return Ok(false);
            };
            pattern = &after_star[segment.pattern.len()..];
            if pattern.is_empty() {
                return Ok(compare(segment.pattern, &text[text.len() - segment.length..]).is_ok());
            }
            let Some(at) = self.find(&segment, text)? else { return Ok(false) };
            text = &text[at + segment.length..];
        }
        Ok(text.is_empty())
    }

    fn spend(&mut self, steps: usize) -> Result<(), BudgetExceeded> {
        self.steps = self.steps.and_then(|left| left.checked_sub(steps));
        self.steps.map(drop).ok_or(BudgetExceeded)
    }

    /// Returns the first segment of `pattern`, or `None` if it needs over `length_max` bytes.
    fn next_segment<'a>(
        &mut self,
        pattern: &'a [u8],
        length_max: usize,
    ) -> Result<Option<Segment<'a>>, BudgetExceeded> {
        let (mut rest, mut length) = (pattern, 0);
        while length <= length_max
            && let Some((_, after)) = next_token(rest)
        {
            (rest, length) = (after, length + 1);
        }
        let pattern = &pattern[..pattern.len() - rest.len()];
        self.spend(2 + pattern.len())?;
        Ok((length <= length_max).then_some(Segment { pattern, length }))
    }

    /// Finds the first occurrence of `segment` in `text`, which must be at least as long.
    fn find(
        &mut self,
        segment: &Segment<'_>,
        text: &[u8],
    ) -> Result<Option<usize>, BudgetExceeded> {
        if memchr::memchr3(b'?', b'[', b'\\', segment.pattern).is_none() {
            let found = memchr::memmem::find(text, segment.pattern);
            self.spend(found.unwrap_or(text.len()) / 4)?;
            return Ok(found);
        }
        let mut compared = 0;
        for at in 0..=text.len() - segment.length {
            // Naive search usually fails fast at each position. If not, switch to Shift-And.
            if compared > 4 * at + 1_024 {
                return Ok(self.shift_and(segment, &text[at..])?.map(|found| at + found));
            }
            let Err(steps) = compare(segment.pattern, &text[at..]) else { return Ok(Some(at)) };
            self.spend(steps)?;
            compared += steps;
        }
        Ok(None)
    }

    /// Shift-And search: bit n of the state is set if the segment's first n + 1 tokens match the
    /// most recently read bytes.
    fn shift_and(
        &mut self,
        segment: &Segment<'_>,
        text: &[u8],
    ) -> Result<Option<usize>, BudgetExceeded> {
        let words = segment.length.div_ceil(64);
        self.spend(256 * words)?;
        let (mut by_byte, mut any) = (vec![0_u64; 256 * words], vec![0_u64; words]);
        for (index, token) in tokens(segment.pattern).enumerate() {
            let (word, bit) = (index / 64, 1 << (index % 64));
            match token {
                b"?" => any[word] |= bit,
                [b'[', ..] => {
                    self.spend(256 * token.len())?;
                    let accepted = (0..=u8::MAX).filter(|byte| accepts(token, *byte));
                    accepted.for_each(|byte| by_byte[usize::from(byte) * words + word] |= bit);
                }
                _ => by_byte[usize::from(token[token.len() - 1]) * words + word] |= bit,
            }
        }
        let (mut state, last) = (vec![0_u64; words], 1 << ((segment.length - 1) % 64));
        for (at, byte) in text.iter().enumerate() {
            self.spend(words)?;
            let (masks, mut carry) = (&by_byte[usize::from(*byte) * words..], 1);
            for ((bits, mask), any) in state.iter_mut().zip(masks).zip(&any) {
                (*bits, carry) = ((*bits << 1 | carry) & (mask | any), *bits >> 63);
            }
            if state[words - 1] & last != 0 {
                return Ok(Some(at + 1 - segment.length));
            }
        }
        Ok(None)
    }
}

/// Compares `segment` with the start of `text`. An `Err` holds the pattern bytes examined.
fn compare(segment: &[u8], text: &[u8]) -> Result<(), usize> {
    let mut read = 0;
    for (token, byte) in tokens(segment).zip(text) {
        read += token.len();
        if !accepts(token, *byte) {
            return Err(read);
        }
    }
    Ok(())
}

fn tokens(mut pattern: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (token, rest) = next_token(pattern)?;
        pattern = rest;
        Some(token)
    })
}

/// Splits off a token that matches one byte. Returns `None` at a star and at the end.
fn next_token(pattern: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = match pattern {
        [] | [b'*', ..] => return None,
        [b'\\', _, ..] => 2,
        [b'[', ..] => memchr::memchr(b']', pattern).map_or(pattern.len(), |end| end + 1),
        _ => 1,
    };
    Some(pattern.split_at(length))
}

fn accepts(token: &[u8], byte: u8) -> bool {
    let set = match token {
        b"?" => return true,
        [b'[', set @ ..] => set.strip_suffix(b"]").unwrap_or(set),
        _ => return token.last() == Some(&byte),
    };
    let negated = set.first() == Some(&b'^');
    let mut rest = &set[usize::from(negated)..];
    loop {
        let (first, last, after) = match rest {
            [] => return negated,
            [first, b'-', last, after @ ..] => (*first, *last, after),
            [only, after @ ..] => (*only, *only, after),
        };
        if (first.min(last)..=first.max(last)).contains(&byte) {
            return !negated;
        }
        rest = after;
    }
}

/// Returns a prefix that all matching texts share.
pub fn literal_prefix(pattern: &[u8]) -> Bytes {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
    Bytes::copy_from_slice(&pattern[..end.min(crate::limits::KEY_MAX_BYTES)])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Tries every length for every star.
    fn match_by_backtracking(pattern: &[u8], text: &[u8]) -> bool {
        match (next_token(pattern), text.split_first()) {
            (Some((token, rest)), Some((byte, after))) => {
                accepts(token, *byte) && match_by_backtracking(rest, after)
            }
            (Some(_), None) => false,
            (None, _) if pattern.is_empty() => text.is_empty(),
            (None, _) => {
                (0..=text.len()).any(|at| match_by_backtracking(&pattern[1..], &text[at..]))
            }
        }
    }

    proptest! {
        #[test]
        fn glob_agrees_with_backtracking(pattern in r"[ab*?\[\]^\\-]{0,8}", text in r"[ab\]*]{0,6}") {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(is_match(pattern, text), match_by_backtracking(pattern, text));
        }

        #[test]
        fn glob_finds_long_segments_with_wildcards(
            pattern in r"\*(a|\?|\[ab\]|\[\^c\]|\\a){60,140}b\*c?",
            text in "a{50,300}[bc]a{0,150}[bc]{0,2}",
        ) {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(is_match(pattern, text), match_by_backtracking(pattern, text));
        }
    }

    #[test]
    fn glob_work_is_linear_or_ends_at_the_budget() {
        let (text, long) = ("a".repeat(450_000), "a".repeat(200_000));
        for (pattern, outcome) in [
            (format!("*{long}b"), Ok(false)),
            (format!("*{long}b*"), Ok(false)),
            (format!("*{long}*?{long}"), Ok(true)),
            (format!("*?{long}b*"), Err(BudgetExceeded)),
        ] {
            let mut matcher = Matcher::default();
            assert_eq!(matcher.try_match(pattern.as_bytes(), text.as_bytes()), outcome);
            assert_eq!(matcher.finish(), outcome.map(drop));
        }
    }

    #[test]
    fn glob_follows_redis_pattern_syntax() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("a*c", "abbc", true),
            ("a*c", "abbd", false),
            ("*a*a*", "xaya", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[a-e]llo", "hello", true),
            ("h[^e]llo", "hello", false),
            ("h[^e]llo", "hallo", true),
            ("a\\*", "a*", true),
            ("a\\*", "ab", false),
            ("a**", "a", true),
            ("foo*", "foo:1", true),
        ] {
            assert_eq!(is_match(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
        assert_eq!(literal_prefix(b"user:*:a"), "user:");
    }
}
