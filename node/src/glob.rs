//! Glob matching for `SCAN`, `KEYS`, `PSUBSCRIBE` and `CONFIG GET`.

use bytes::Bytes;

/// Whether a text fits a pattern: `*`, `?`, `[a-z]`, `[^a]`, and a backslash before what stands for itself.
pub fn fits(pattern: &[u8], text: &[u8]) -> bool {
    let (mut at, mut place, mut star) = (0, 0, None);
    while place < text.len() {
        match one(&pattern[at..], text[place]) {
            Some(taken) if pattern[at] != b'*' => (at, place) = (at + taken, place + 1),
            Some(_) => {
                star = Some((at, place));
                at += 1;
            }
            None => match star {
                Some((after, from)) => {
                    (at, place) = (after + 1, from + 1);
                    star = Some((after, from + 1));
                }
                None => return false,
            },
        }
    }
    pattern[at..].iter().all(|byte| *byte == b'*')
}

/// How many bytes of the pattern stand for this byte; none if they do not.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'*' | b'?', ..] => Some(1),
        [b'\\', next, ..] => (*next == byte).then_some(2),
        [b'[', set @ ..] => {
            let not = set.first() == Some(&b'^');
            let set = &set[usize::from(not)..];
            let end = set.iter().position(|byte| *byte == b']').unwrap_or(set.len());
            let (mut rest, mut found) = (&set[..end], false);
            while let Some((&first, after)) = rest.split_first() {
                rest = after;
                match after {
                    [b'-', last, after @ ..] => {
                        found |= (first.min(*last)..=first.max(*last)).contains(&byte);
                        rest = after;
                    }
                    _ => found |= first == byte,
                }
            }
            (found != not).then_some((1 + usize::from(not) + end + 1).min(pattern.len()))
        }
        [other, ..] => (*other == byte).then_some(1),
    }
}

/// What every fitting text begins with.
pub fn beginning(pattern: &[u8]) -> Bytes {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
    Bytes::copy_from_slice(&pattern[..end.min(kvasir_core::limits::KEY_MAX_BYTES)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_those_of_redis() {
        for (pattern, text, fitting) in [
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
            assert_eq!(fits(pattern.as_bytes(), text.as_bytes()), fitting, "{pattern} {text}");
        }
        assert_eq!(beginning(b"user:*:a"), "user:");
    }
}
