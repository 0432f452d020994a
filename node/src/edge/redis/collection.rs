//! What hash and set commands share: reading entries, random picks and scans.

use std::cell::Cell;

use bytes::Bytes;
use kvasir_core::version::{Kind, Only, Told, What};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::codec::Answer;
use super::command::{Understood, error, integer, number, one, refused, syntax};
use crate::glob::Matcher;

/// Most names in an answer in which they may come several times.
const PICKED_MAX: u64 = 100_000;

/// A command on one key, answered unless the key does not allow it.
pub(super) fn on(
    key: &Bytes,
    (what, shows): (What, bool),
    answer: impl FnOnce(Told) -> Answer + 'static,
) -> Understood {
    one(key, (what, Only::Always, shows), |told| match told.wrong {
        Some(wrong) => refused(wrong),
        None => answer(told),
    })
}

pub(super) fn all(
    key: &Bytes,
    kind: Kind,
    answer: impl FnOnce(Told) -> Answer + 'static,
) -> Understood {
    on(key, (What::Parts(kind, None), true), answer)
}

pub(super) fn named(
    key: &Bytes,
    kind: Kind,
    names: &[Bytes],
    answer: impl FnOnce(Vec<Option<Bytes>>) -> Answer + 'static,
) -> Understood {
    on(key, (What::Parts(kind, Some(names.to_vec())), true), |told| {
        answer(told.parts.into_iter().map(|(_, value)| value).collect())
    })
}

pub(super) fn changed(told: Told) -> Answer {
    number(told.changed as i64)
}

pub(super) fn names(told: Told) -> Vec<Answer> {
    told.parts.into_iter().map(|(name, _)| Answer::Bytes(name)).collect()
}

/// HEXISTS and SISMEMBER.
pub(super) fn has(args: &[Bytes], kind: Kind) -> Understood {
    named(&args[1], kind, &args[2..], |values| number(matches!(values[..], [Some(_)])))
}

/// How many parts there are: no name is looked for.
pub(super) fn count(args: &[Bytes], kind: Kind) -> Understood {
    on(&args[1], (What::Parts(kind, Some(Vec::new())), false), |told| number(told.length as i64))
}

/// A number by which a choice is made: another one each time.
pub(super) fn seed(now_ms: u64) -> u64 {
    thread_local!(static DRAWN: Cell<u64> = const { Cell::new(0) });
    let drawn = DRAWN.replace(DRAWN.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    drawn ^ now_ms.rotate_left(32)
}

/// Parts chosen by chance: one, so many different ones, or, of a number below 0, so many of which some may be the same.
pub(super) fn picked(mut told: Told, count: i64, seed: u64) -> Vec<(Bytes, Option<Bytes>)> {
    let (mut dice, wanted) = (SmallRng::seed_from_u64(seed), count.unsigned_abs() as usize);
    if told.parts.is_empty() {
        return Vec::new();
    }
    if count < 0 {
        let pick = |_| told.parts[dice.random_range(0..told.parts.len())].clone();
        return (0..wanted).map(pick).collect();
    }
    let wanted = wanted.min(told.parts.len());
    for place in 0..wanted {
        let other = dice.random_range(place..told.parts.len());
        told.parts.swap(place, other);
    }
    told.parts.truncate(wanted);
    told.parts
}

pub(super) fn pick_count(text: &Bytes) -> Result<i64, Answer> {
    let count = integer(text)?;
    match count < 0 && count.unsigned_abs() > PICKED_MAX {
        true => error("ERR value is out of range"),
        false => Ok(count),
    }
}

/// The pattern among the options of a scan.
fn pattern(options: &[Bytes]) -> Result<Bytes, Answer> {
    let mut pattern = Bytes::from_static(b"*");
    for option in options.chunks(2) {
        let [word, value] = option else { return syntax() };
        match &word.to_ascii_uppercase()[..] {
            b"MATCH" => pattern = value.clone(),
            b"COUNT" if integer(value)? > 0 => {}
            _ => return syntax(),
        }
    }
    Ok(pattern)
}

/// HSCAN and SSCAN. A hash or a set is small enough for one answer, so every cursor but the first is at the end.
pub(super) fn scan(args: &[Bytes], kind: Kind) -> Understood {
    let cursor = std::str::from_utf8(&args[2]).ok().and_then(|text| text.parse::<u64>().ok());
    let Some(cursor) = cursor else { return error("ERR invalid cursor") };
    // As in Redis, a key that is not there comes before options that cannot be.
    let pattern = pattern(&args[3..]);
    all(&args[1], kind, move |told| {
        let pattern = match pattern {
            Ok(pattern) => pattern,
            Err(wrong) if told.present => return wrong,
            Err(_) => Bytes::new(),
        };
        let (mut matcher, parts) = (Matcher::default(), told.parts.into_iter());
        let parts = parts.filter(|(name, _)| cursor == 0 && matcher.fits(&pattern, name));
        let shown = parts.flat_map(|(name, value)| {
            [Some(name), value.filter(|_| kind == Kind::Hash)].into_iter().flatten()
        });
        let shown = Answer::List(shown.map(Answer::Bytes).collect());
        matcher
            .finish()
            .map_or_else(Answer::from, |()| Answer::List(vec![Answer::text("0"), shown]))
    })
}
