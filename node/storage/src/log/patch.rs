//! A large value as its difference from the version before, so that a small change takes little of the log.
//!
//! Layout (little endian): `base sequence u64 | length u32`, then steps of `literal length u32 | literal | offset u32 |
//! length u32`, which append the literal and then that part of the base.

use memchr::memmem;

/// Smaller values are logged whole: a sync writes a page anyway.
pub(crate) const VALUE_MIN_BYTES: usize = 4 << 10;
/// Equal bytes by which the two versions are aligned again after a difference.
const ANCHOR_BYTES: usize = 16;
/// How far ahead in the base an anchor is searched, and how often without success. These bound the cost of unrelated values.
const SEARCH_BYTES: usize = 16 << 10;
const MISSES_MAX: u32 = 64;

/// None unless it takes at most a quarter of the new value. Finds insertions, removals and replacements, but no moves.
pub(crate) fn between((sequence, base): (u64, &[u8]), new: &[u8]) -> Option<Vec<u8>> {
    let mut patch = [&sequence.to_le_bytes()[..], &(new.len() as u32).to_le_bytes()].concat();
    let (mut rest, mut offset, mut misses) = (new, 0, 0);
    while !rest.is_empty() {
        let (ahead, mut literal) = (&base[offset..base.len().min(offset + SEARCH_BYTES)], 0);
        offset += loop {
            if patch.len() + literal > new.len() / 4 || misses > MISSES_MAX {
                return None;
            }
            let Some(anchor) = rest.get(literal..literal + ANCHOR_BYTES) else {
                literal = rest.len();
                break 0;
            };
            match memmem::find(ahead, anchor) {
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

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    const BLOCK: usize = 128;
    let blocks = one.chunks_exact(BLOCK).zip(other.chunks_exact(BLOCK));
    let whole = BLOCK * blocks.take_while(|(one, other)| one == other).count();
    whole + one[whole..].iter().zip(&other[whole..]).take_while(|(one, other)| one == other).count()
}

fn number(rest: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize)
}

/// The length of the value that a patch makes.
pub(crate) fn value_bytes(patch: &[u8]) -> Option<usize> {
    number(&mut patch.get(8..)?)
}

/// None if the patch is malformed, or of another version.
pub(crate) fn apply((sequence, base): (u64, &[u8]), patch: &[u8]) -> Option<Vec<u8>> {
    let mut rest = patch.strip_prefix(&sequence.to_le_bytes())?;
    let length = number(&mut rest).filter(|length| *length <= base.len() + patch.len())?;
    let mut value = Vec::with_capacity(length);
    while !rest.is_empty() && value.len() <= length {
        let literal = number(&mut rest)?;
        value.extend_from_slice(rest.split_off(..literal)?);
        value.extend_from_slice(base.get(number(&mut rest)?..)?.get(..number(&mut rest)?)?);
    }
    (value.len() == length).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_patch_makes_the_new_value(
            base in vec(any::<u8>(), 8_000),
            edits in vec((0..8_000usize, 0..200usize, vec(any::<u8>(), 0..60)), 0..8),
            // The smaller, the more the bytes repeat.
            mask in prop::sample::select(vec![0xff_u8, 1, 0]),
        ) {
            let base = Vec::from_iter(base.into_iter().map(|byte| byte & mask));
            let mut new = base.clone();
            for (at, removed, added) in edits {
                new.splice(at.min(new.len())..(at + removed).min(new.len()), added);
            }
            let patch = between((7, &base), &new);
            prop_assert!(patch.is_some() || mask != 0xff);
            if let Some(patch) = patch {
                prop_assert_eq!(value_bytes(&patch), Some(new.len()));
                prop_assert_eq!(apply((7, &base), &patch), Some(new));
                prop_assert_eq!(apply((6, &base), &patch), None);
                prop_assert!((0..patch.len()).step_by(7).all(|end| apply((7, &base), &patch[..end]).is_none()));
            }
            prop_assert_eq!(between((7, &base), &[9; 8_000]), None);
        }
    }
}
