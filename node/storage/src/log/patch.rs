//! Delta encoding of a large value against its previous version, so that a small change takes
//! little log space.
//!
//! Layout (little endian): `base sequence u64 | length u32`, then steps of `literal length u32 |
//! literal | offset u32 | length u32`. Each step appends the literal and then that range of the
//! base.

use memchr::memmem;

/// Smaller values are logged in full, since a sync writes a page anyway.
pub(crate) const VALUE_MIN_BYTES: usize = 4 << 10;
/// Length of the match that realigns the two versions after a difference.
const ANCHOR_BYTES: usize = 16;
/// How far ahead in the base to search for an anchor, and how many searches may fail. These limits
/// bound the cost of diffing unrelated values.
const SEARCH_BYTES: usize = 16 << 10;
const MAX_MISSES: u32 = 64;

/// Returns a patch from `base` to `new`, or `None` if it would exceed a quarter of the size of
/// `new`. Finds insertions, removals and replacements, but not moves.
pub(crate) fn diff((sequence, base): (u64, &[u8]), new: &[u8]) -> Option<Vec<u8>> {
    let mut patch = [&sequence.to_le_bytes()[..], &(new.len() as u32).to_le_bytes()].concat();
    let (mut rest, mut offset, mut misses) = (new, 0, 0);
    while !rest.is_empty() {
        let (window, mut literal) = (&base[offset..base.len().min(offset + SEARCH_BYTES)], 0);
        offset += loop {
            if patch.len() + literal > new.len() / 4 || misses > MAX_MISSES {
                return None;
            }
            let Some(anchor) = rest.get(literal..literal + ANCHOR_BYTES) else {
                literal = rest.len();
                break 0;
            };
            match memmem::find(window, anchor) {
                Some(skipped) => break skipped,
                None => {
                    (literal, misses) = (rest.len().min(2 * literal + ANCHOR_BYTES), misses + 1)
                }
            }
        };
        let equal = common_prefix(&base[offset..], &rest[literal..]);
        patch.extend((literal as u32).to_le_bytes());
        patch.extend_from_slice(&rest[..literal]);
        patch.extend([offset as u32, equal as u32].map(u32::to_le_bytes).as_flattened());
        (rest, offset) = (&rest[literal + equal..], offset + equal);
    }
    Some(patch)
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    const BLOCK: usize = 128;
    let blocks = a.as_chunks::<BLOCK>().0.iter().zip(b.as_chunks::<BLOCK>().0);
    let matched = BLOCK * blocks.take_while(|(a, b)| a == b).count();
    matched + a[matched..].iter().zip(&b[matched..]).take_while(|(a, b)| a == b).count()
}

fn read_u32(rest: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize)
}

/// Returns the length of the value that `patch` produces.
pub(crate) fn value_bytes(patch: &[u8]) -> Option<usize> {
    read_u32(&mut patch.get(8..)?)
}

/// Applies `patch` to `base`. Returns `None` if it is malformed or is for another sequence number.
pub(crate) fn apply((sequence, base): (u64, &[u8]), patch: &[u8]) -> Option<Vec<u8>> {
    let mut rest = patch.strip_prefix(&sequence.to_le_bytes())?;
    let length = read_u32(&mut rest).filter(|length| *length <= base.len() + patch.len())?;
    let mut value = Vec::with_capacity(length);
    while !rest.is_empty() && value.len() <= length {
        let literal = read_u32(&mut rest)?;
        value.extend_from_slice(rest.split_off(..literal)?);
        value.extend_from_slice(base.get(read_u32(&mut rest)?..)?.get(..read_u32(&mut rest)?)?);
    }
    (value.len() == length).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn patch_reproduces_the_new_value(
            base in vec(any::<u8>(), 8_000),
            edits in vec((0..8_000usize, 0..200usize, vec(any::<u8>(), 0..60)), 0..8),
            // A smaller mask makes the bytes more repetitive.
            mask in prop::sample::select(vec![0xff_u8, 1, 0]),
        ) {
            let base = Vec::from_iter(base.into_iter().map(|byte| byte & mask));
            let mut new = base.clone();
            for (at, removed, added) in edits {
                new.splice(at.min(new.len())..(at + removed).min(new.len()), added);
            }
            let patch = diff((7, &base), &new);
            prop_assert!(patch.is_some() || mask != 0xff);
            if let Some(patch) = patch {
                prop_assert_eq!(value_bytes(&patch), Some(new.len()));
                prop_assert_eq!(apply((7, &base), &patch), Some(new));
                prop_assert_eq!(apply((6, &base), &patch), None);
                prop_assert!((0..patch.len()).step_by(7).all(|end| apply((7, &base), &patch[..end]).is_none()));
            }
            prop_assert_eq!(diff((7, &base), &[9; 8_000]), None);
        }
    }
}
