//! Set commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvasir_core::version::{Kind, Only, Step, What};

use super::codec::Answer;
use super::collection::{
    all, changed, count, has, named, names, on, pick_count, picked, scan, seed,
};
use super::command::{Understood, error, integer, number, planned, refused, syntax};

/// SCARD.
pub fn scard(args: &[Bytes], _: u64) -> Understood {
    count(args, Kind::Set)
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

/// SSCAN.
pub fn sscan(args: &[Bytes], _: u64) -> Understood {
    scan(args, Kind::Set)
}

/// Members in ascending order, as steps return them.
type Members = Vec<Bytes>;

/// Reads several sets, each for itself, and makes one of the first and the others. A key that
/// repeats among the others is read once.
fn together(
    keys: &[Bytes],
    join: fn(Members, Vec<Members>) -> Members,
    answer: impl FnOnce(Members) -> Answer + 'static,
) -> Understood {
    let step = Step { what: What::Parts(Kind::Set, None), only: Only::Always, shows: true };
    let keys = keys.iter().take(1).chain(BTreeSet::from_iter(keys.iter().skip(1)));
    planned(keys.map(|key| (key.clone(), step.clone())).collect(), move |told| {
        if let Some(wrong) = told.iter().find_map(|told| told.wrong) {
            return refused(wrong);
        }
        let sets = told.into_iter();
        let mut sets = sets.map(|told| told.parts.into_iter().map(|(name, _)| name).collect());
        answer(join(sets.next().unwrap_or_default(), sets.collect()))
    })
}

fn members(set: Members) -> Answer {
    Answer::Set(set.into_iter().map(Answer::Bytes).collect())
}

fn union(mut first: Members, others: Vec<Members>) -> Members {
    first.extend(others.into_iter().flatten());
    // The stable sort merges the sorted runs.
    first.sort();
    first.dedup();
    first
}

fn common(mut first: Members, others: Vec<Members>) -> Members {
    for other in others {
        first.retain(|name| other.binary_search(name).is_ok());
    }
    first
}

fn difference(first: Members, others: Vec<Members>) -> Members {
    // Goes through the others, since the first may be large and they may be many.
    let mut kept = vec![true; first.len()];
    for at in others.iter().flatten().filter_map(|name| first.binary_search(name).ok()) {
        kept[at] = false;
    }
    first.into_iter().zip(kept).filter_map(|(name, kept)| kept.then_some(name)).collect()
}

/// SINTER.
pub fn sinter(args: &[Bytes], _: u64) -> Understood {
    together(&args[1..], common, members)
}

/// SUNION.
pub fn sunion(args: &[Bytes], _: u64) -> Understood {
    together(&args[1..], union, members)
}

/// SDIFF.
pub fn sdiff(args: &[Bytes], _: u64) -> Understood {
    together(&args[1..], difference, members)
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
