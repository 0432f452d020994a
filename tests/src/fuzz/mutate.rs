//! Seeded random mutations of fuzzer inputs.

use kvasir_models::random::Rng;

use super::INPUT_MAX_BYTES;

const BOUNDARY_VALUES: [u64; 12] = [
    0,
    1,
    7,
    0x7f,
    0x80,
    0xff,
    0x7fff,
    0xffff,
    0x7fff_ffff,
    0xffff_ffff,
    0x7fff_ffff_ffff_ffff,
    u64::MAX,
];

/// Picks an input from the pool and applies up to eight mutations.
pub fn mutated(pool: &[Vec<u8>], dictionary: &[&[u8]], rng: &mut Rng) -> Vec<u8> {
    let mut input = pool[rng.below(pool.len())].clone();
    for _ in 0..=rng.below(8) {
        let other = rng.below(pool.len());
        mutate_once(&mut input, &pool[other], dictionary, rng);
        input.truncate(INPUT_MAX_BYTES);
    }
    input
}

fn mutate_once(input: &mut Vec<u8>, other: &[u8], dictionary: &[&[u8]], rng: &mut Rng) {
    let at = rng.below(input.len() + 1);
    let scale = rng.below(7);
    let length = 1 + rng.below(1 << scale);
    let end = (at + length).min(input.len());
    match rng.below(9) {
        0 if at < input.len() => input[at] ^= 1 << rng.below(8),
        1 if at < input.len() => input[at] = rng.draw() as u8,
        2 => _ = input.drain(at..end),
        3 => {
            let duplicate = input[at..end].to_vec();
            input.splice(at..at, duplicate);
        }
        4 if !other.is_empty() => {
            let from = rng.below(other.len());
            let slice = &other[from..(from + length).min(other.len())];
            input.splice(at..end, slice.iter().copied());
        }
        5 if !dictionary.is_empty() => {
            let word = dictionary[rng.below(dictionary.len())];
            let until = if rng.coin() { at } else { (at + word.len()).min(input.len()) };
            input.splice(at..until, word.iter().copied());
        }
        6 => {
            let number =
                BOUNDARY_VALUES[rng.below(BOUNDARY_VALUES.len())].wrapping_add(rng.below(3) as u64);
            let width = 1 << rng.below(4);
            let mut bytes = number.to_le_bytes()[..width].to_vec();
            if rng.coin() {
                bytes.reverse();
            }
            input.splice(at..(at + width).min(input.len()), bytes);
        }
        7 => input.truncate(at),
        _ => {
            let bytes: Vec<u8> = (0..length).map(|_| rng.draw() as u8).collect();
            input.splice(at..at, bytes);
        }
    }
}
