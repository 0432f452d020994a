//! Hash commands.

use bytes::Bytes;
use kvasir_core::version::{Kind, What};

use super::codec::Answer;
use super::collection::{
    all, changed, count, has, named, names, on, pick_count, picked, scan, seed,
};
use super::command::{Understood, error, number, syntax};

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

/// HLEN.
pub fn hlen(args: &[Bytes], _: u64) -> Understood {
    count(args, Kind::Hash)
}

/// HDEL.
pub fn hdel(args: &[Bytes], _: u64) -> Understood {
    on(&args[1], (What::Remove(Kind::Hash, args[2..].to_vec()), false), changed)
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

/// HSCAN.
pub fn hscan(args: &[Bytes], _: u64) -> Understood {
    scan(args, Kind::Hash)
}
