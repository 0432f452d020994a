//! Commands on hashes and sets.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use kvasir_core::version::{Kind, Only, Step, Told, What};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::codec::Answer;
use super::glob::fits;
use super::keys::{Planned, error, integer, number, one, planned, refused, syntax};

type Understood = Result<Planned, Answer>;

/// Most names in an answer in which they may come several times.
const PICKED_MAX: u64 = 100_000;

/// A command on one key, answered unless the key does not allow it.
fn on(
    key: &Bytes,
    (what, shows): (What, bool),
    answer: impl FnOnce(Told) -> Answer + 'static,
) -> Understood {
    one(key, (what, Only::Always, shows), |told| match told.wrong {
        Some(wrong) => refused(wrong),
        None => answer(told),
    })
}

fn all(key: &Bytes, kind: Kind, answer: impl FnOnce(Told) -> Answer + 'static) -> Understood {
    on(key, (What::Parts(kind, None), true), answer)
}

fn named(
    key: &Bytes,
    kind: Kind,
    names: &[Bytes],
    answer: impl FnOnce(Vec<Option<Bytes>>) -> Answer + 'static,
) -> Understood {
    on(key, (What::Parts(kind, Some(names.to_vec())), true), |told| {
        answer(told.parts.into_iter().map(|(_, value)| value).collect())
    })
}

fn changed(told: Told) -> Answer {
    number(told.changed as i64)
}

fn names(told: Told) -> Vec<Answer> {
    told.parts.into_iter().map(|(name, _)| Answer::Bytes(name)).collect()
}

/// HSET, and HMSET, which does not say how many fields are new.
pub fn hset(args: &[Bytes], _: u64) -> Understood {
    let is_old = args[0].eq_ignore_ascii_case(b"hmset");
    if !args.len().is_multiple_of(2) {
        let name = if is_old { "hmset" } else { "hset" };
        return error(&format!("ERR wrong number of arguments for '{name}' command"));
    }
    let fields = args[2..].chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone()));
    on(&args[1], (What::Fields(fields.collect()), false), move |told| {
        if is_old { Answer::OK } else { changed(told) }
    })
}

/// HSETNX.
pub fn hsetnx(args: &[Bytes], _: u64) -> Understood {
    on(&args[1], (What::NewField(args[2].clone(), args[3].clone()), true), changed)
}

/// HGET.
pub fn hget(args: &[Bytes], _: u64) -> Understood {
    named(&args[1], Kind::Hash, &args[2..], |values| {
        Answer::maybe(values.into_iter().next().flatten())
    })
}

/// HMGET.
pub fn hmget(args: &[Bytes], _: u64) -> Understood {
    named(&args[1], Kind::Hash, &args[2..], |values| {
        Answer::List(values.into_iter().map(Answer::maybe).collect())
    })
}

/// HEXISTS and SISMEMBER.
fn has(args: &[Bytes], kind: Kind) -> Understood {
    named(&args[1], kind, &args[2..], |values| number(matches!(values[..], [Some(_)])))
}

/// HEXISTS.
pub fn hexists(args: &[Bytes], _: u64) -> Understood {
    has(args, Kind::Hash)
}

/// HSTRLEN.
pub fn hstrlen(args: &[Bytes], _: u64) -> Understood {
    named(&args[1], Kind::Hash, &args[2..], |values| {
        number(values.into_iter().flatten().map(|value| value.len() as i64).sum::<i64>())
    })
}

/// HGETALL.
pub fn hgetall(args: &[Bytes], _: u64) -> Understood {
    all(&args[1], Kind::Hash, |told| {
        let pair = |(name, value)| (Answer::Bytes(name), Answer::maybe(value));
        Answer::Map(told.parts.into_iter().map(pair).collect())
    })
}

/// HKEYS.
pub fn hkeys(args: &[Bytes], _: u64) -> Understood {
    all(&args[1], Kind::Hash, |told| Answer::List(names(told)))
}

/// HVALS.
pub fn hvals(args: &[Bytes], _: u64) -> Understood {
    all(&args[1], Kind::Hash, |told| {
        Answer::List(told.parts.into_iter().map(|(_, value)| Answer::maybe(value)).collect())
    })
}

/// How many parts there are: no name is looked for.
fn count(args: &[Bytes], kind: Kind) -> Understood {
    on(&args[1], (What::Parts(kind, Some(Vec::new())), false), |told| number(told.length as i64))
}

/// HLEN.
pub fn hlen(args: &[Bytes], _: u64) -> Understood {
    count(args, Kind::Hash)
}

/// SCARD.
pub fn scard(args: &[Bytes], _: u64) -> Understood {
    count(args, Kind::Set)
}

/// HDEL.
pub fn hdel(args: &[Bytes], _: u64) -> Understood {
    on(&args[1], (What::Remove(Kind::Hash, args[2..].to_vec()), false), changed)
}

/// SREM.
pub fn srem(args: &[Bytes], _: u64) -> Understood {
    on(&args[1], (What::Remove(Kind::Set, args[2..].to_vec()), false), changed)
}

/// SADD.
pub fn sadd(args: &[Bytes], _: u64) -> Understood {
    on(&args[1], (What::Members(args[2..].to_vec()), false), changed)
}

/// SMEMBERS.
pub fn smembers(args: &[Bytes], _: u64) -> Understood {
    all(&args[1], Kind::Set, |told| Answer::Set(names(told)))
}

/// SISMEMBER.
pub fn sismember(args: &[Bytes], _: u64) -> Understood {
    has(args, Kind::Set)
}

/// SMISMEMBER.
pub fn smismember(args: &[Bytes], _: u64) -> Understood {
    named(&args[1], Kind::Set, &args[2..], |values| {
        Answer::List(values.into_iter().map(|value| number(value.is_some())).collect())
    })
}

/// A number by which a choice is made: another one each time.
fn seed(now_ms: u64) -> u64 {
    thread_local!(static DRAWN: Cell<u64> = const { Cell::new(0) });
    let drawn = DRAWN.replace(DRAWN.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    drawn ^ now_ms.rotate_left(32)
}

/// SPOP.
pub fn spop(args: &[Bytes], now_ms: u64) -> Understood {
    let Some(count) = args.get(2) else {
        return on(&args[1], (What::Pop(1, seed(now_ms)), true), |told| {
            names(told).pop().unwrap_or(Answer::Nothing)
        });
    };
    if args.len() > 3 {
        return syntax();
    }
    let Some(count) = integer(count).ok().and_then(|count| u64::try_from(count).ok()) else {
        return error("ERR value is out of range, must be positive");
    };
    on(&args[1], (What::Pop(count, seed(now_ms)), true), |told| Answer::Set(names(told)))
}

/// Parts chosen by chance: one, so many different ones, or, of a number below 0, so many of which some may be the same.
fn picked(mut told: Told, count: i64, seed: u64) -> Vec<(Bytes, Option<Bytes>)> {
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

fn pick_count(text: &Bytes) -> Result<i64, Answer> {
    let count = integer(text)?;
    match count < 0 && count.unsigned_abs() > PICKED_MAX {
        true => error("ERR value is out of range"),
        false => Ok(count),
    }
}

/// SRANDMEMBER.
pub fn srandmember(args: &[Bytes], now_ms: u64) -> Understood {
    let seed = seed(now_ms);
    match args {
        [_, key] => all(key, Kind::Set, move |told| {
            let one = picked(told, 1, seed).pop();
            Answer::maybe(one.map(|(name, _)| name))
        }),
        [_, key, count] => {
            let count = pick_count(count)?;
            all(key, Kind::Set, move |told| {
                let names = picked(told, count, seed).into_iter().map(|(name, _)| name);
                Answer::List(names.map(Answer::Bytes).collect())
            })
        }
        _ => syntax(),
    }
}

/// HRANDFIELD.
pub fn hrandfield(args: &[Bytes], now_ms: u64) -> Understood {
    let seed = seed(now_ms);
    let (count, values) = match args {
        [_, key] => {
            return all(key, Kind::Hash, move |told| {
                let one = picked(told, 1, seed).pop();
                Answer::maybe(one.map(|(name, _)| name))
            });
        }
        [_, _, count] => (pick_count(count)?, false),
        [_, _, count, word] if word.eq_ignore_ascii_case(b"withvalues") => {
            (pick_count(count)?, true)
        }
        _ => return syntax(),
    };
    all(&args[1], Kind::Hash, move |told| {
        let parts = picked(told, count, seed).into_iter();
        match values {
            true => {
                let pair = |(name, value)| (Answer::Bytes(name), Answer::maybe(value));
                Answer::Pairs(parts.map(pair).collect())
            }
            false => Answer::List(parts.map(|(name, _)| Answer::Bytes(name)).collect()),
        }
    })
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
fn scan(args: &[Bytes], kind: Kind) -> Understood {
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
        let parts = told.parts.into_iter().filter(|(name, _)| cursor == 0 && fits(&pattern, name));
        let shown = parts.flat_map(|(name, value)| {
            [Some(name), value.filter(|_| kind == Kind::Hash)].into_iter().flatten()
        });
        Answer::List(vec![Answer::text("0"), Answer::List(shown.map(Answer::Bytes).collect())])
    })
}

/// HSCAN.
pub fn hscan(args: &[Bytes], _: u64) -> Understood {
    scan(args, Kind::Hash)
}

/// SSCAN.
pub fn sscan(args: &[Bytes], _: u64) -> Understood {
    scan(args, Kind::Set)
}

/// Reads several sets, each for itself, and makes one of them.
fn together(
    keys: &[Bytes],
    join: fn(BTreeSet<Bytes>, &BTreeSet<Bytes>) -> BTreeSet<Bytes>,
    answer: impl FnOnce(BTreeSet<Bytes>) -> Answer + 'static,
) -> Understood {
    let step = Step { what: What::Parts(Kind::Set, None), only: Only::Always, shows: true };
    planned(keys.iter().map(|key| (key.clone(), step.clone())).collect(), move |told| {
        if let Some(wrong) = told.iter().find_map(|told| told.wrong) {
            return refused(wrong);
        }
        let sets = told.into_iter();
        let sets = sets.map(|told| told.parts.into_iter().map(|(name, _)| name).collect());
        answer(sets.reduce(|one, other| join(one, &other)).unwrap_or_default())
    })
}

fn members(set: BTreeSet<Bytes>) -> Answer {
    Answer::Set(set.into_iter().map(Answer::Bytes).collect())
}

fn common(mut one: BTreeSet<Bytes>, other: &BTreeSet<Bytes>) -> BTreeSet<Bytes> {
    one.retain(|name| other.contains(name));
    one
}

/// SINTER.
pub fn sinter(args: &[Bytes], _: u64) -> Understood {
    together(&args[1..], common, members)
}

/// SUNION.
pub fn sunion(args: &[Bytes], _: u64) -> Understood {
    let join = |mut one: BTreeSet<Bytes>, other: &BTreeSet<Bytes>| {
        one.extend(other.iter().cloned());
        one
    };
    together(&args[1..], join, members)
}

/// SDIFF.
pub fn sdiff(args: &[Bytes], _: u64) -> Understood {
    let join = |mut one: BTreeSet<Bytes>, other: &BTreeSet<Bytes>| {
        one.retain(|name| !other.contains(name));
        one
    };
    together(&args[1..], join, members)
}

/// SINTERCARD.
pub fn sintercard(args: &[Bytes], _: u64) -> Understood {
    let count = integer(&args[1]).ok().and_then(|count| usize::try_from(count).ok());
    let Some(count) = count.filter(|count| *count > 0) else {
        return error("ERR numkeys should be greater than 0");
    };
    let Some((keys, options)) = args[2..].split_at_checked(count) else {
        return error("ERR Number of keys can't be greater than number of args");
    };
    let limit = match options {
        [] => 0,
        [word, limit] if word.eq_ignore_ascii_case(b"limit") => {
            match integer(limit).ok().and_then(|limit| usize::try_from(limit).ok()) {
                Some(limit) => limit,
                None => return error("ERR LIMIT can't be negative"),
            }
        }
        _ => return syntax(),
    };
    let limit = if limit == 0 { usize::MAX } else { limit };
    together(keys, common, move |set| number(set.len().min(limit) as i64))
}
