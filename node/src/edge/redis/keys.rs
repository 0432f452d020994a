//! String commands, and commands on keys of any type.

use bytes::Bytes;
use kvasir_core::version::{Kind, Only, Step, Told, Until, What, Wrong};

use super::codec::Answer;
use super::command::{Understood, error, integer, look, number, one, planned, refused, syntax};
use super::ttl::moment;
use crate::coordinator::Few;

/// The same for a command on strings.
fn text(
    key: &Bytes,
    step: (What, Only, bool),
    answer: impl FnOnce(Told) -> Answer + 'static,
) -> Understood {
    one(key, step, |told| match told.kind {
        Some(Kind::Hash | Kind::Set) => refused(Wrong::Type),
        _ => answer(told),
    })
}

/// Reads one value.
pub fn get(args: &[Bytes], _: u64) -> Understood {
    text(&args[1], look(true), |told| Answer::maybe(told.value))
}

/// Reads several.
pub fn mget(args: &[Bytes], _: u64) -> Understood {
    let (what, only, shows) = look(true);
    let step = Step { what, only, shows };
    planned(args[1..].iter().map(|key| (key.clone(), step.clone())).collect(), |told| {
        Answer::List(told.into_iter().map(|told| Answer::maybe(told.value)).collect())
    })
}

/// How long a value is.
pub fn strlen(args: &[Bytes], _: u64) -> Understood {
    text(&args[1], look(false), |told| number(told.length as i64))
}

/// A part of a value; places below 0 count from its end.
pub fn getrange(args: &[Bytes], _: u64) -> Understood {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    text(&args[1], look(true), move |told| {
        let value = told.value.unwrap_or_default();
        let length = value.len() as i64;
        let place = |at: i64| if at < 0 { (length + at).max(0) } else { at };
        let both_before = start < 0 && end < 0 && start > end;
        let (start, end) = (place(start), place(end).min(length - 1));
        let empty = both_before || start > end || length == 0;
        Answer::Bytes(if empty { Bytes::new() } else { value.slice(start as usize..=end as usize) })
    })
}

/// How many of the keys are there.
pub fn exists(args: &[Bytes], _: u64) -> Understood {
    let (what, only, shows) = look(false);
    let step = Step { what, only, shows };
    planned(args[1..].iter().map(|key| (key.clone(), step.clone())).collect(), present)
}

fn present(told: Few<Told>) -> Answer {
    Answer::Number(told.iter().filter(|told| told.present).count() as i64)
}

/// The type of a key.
pub fn kind(args: &[Bytes], _: u64) -> Understood {
    one(&args[1], look(false), |told| Answer::Word(name(told.kind)))
}

/// What Redis calls a type.
pub fn name(kind: Option<Kind>) -> &'static str {
    match kind {
        None => "none",
        Some(Kind::Text) => "string",
        Some(Kind::Hash) => "hash",
        Some(Kind::Set) => "set",
    }
}

/// Gives a key a value, with all its options.
pub fn set(args: &[Bytes], now_ms: u64) -> Understood {
    let (mut until, mut given, mut only, mut shows) = (None, None, Only::Always, false);
    let mut rest = args[3..].iter();
    while let Some(option) = rest.next() {
        let word = option.to_ascii_uppercase();
        match &word[..] {
            b"NX" if only == Only::Always => only = Only::Absent,
            b"XX" if only == Only::Always => only = Only::Present,
            b"GET" => shows = true,
            b"KEEPTTL" if until.is_none() => until = Some(Until::Kept),
            b"EX" | b"PX" | b"EXAT" | b"PXAT" if until.is_none() => {
                let Some(text) = rest.next() else { return syntax() };
                until = Some(Until::Ever);
                given = Some((word, text));
            }
            _ => return syntax(),
        }
    }
    let until = match given {
        Some((word, text)) => moment(&word, text, "set", now_ms)?,
        None => until.unwrap_or(Until::Ever),
    };
    let what = What::Set(args[2].clone(), until);
    if shows {
        return text(&args[1], (what, only, shows), |told| Answer::maybe(told.value));
    }
    one(&args[1], (what, only, shows), |told| if told.done { Answer::OK } else { Answer::Nothing })
}

/// Gives a key a value if it is not there.
pub fn setnx(args: &[Bytes], _: u64) -> Understood {
    let what = What::Set(args[2].clone(), Until::Ever);
    one(&args[1], (what, Only::Absent, false), |told| number(told.done))
}

fn setex_in(args: &[Bytes], word: &[u8], command: &str, now_ms: u64) -> Understood {
    let until = moment(word, &args[2], command, now_ms)?;
    one(&args[1], (What::Set(args[3].clone(), until), Only::Always, false), |_| Answer::OK)
}

/// Gives a key a value for some seconds.
pub fn setex(args: &[Bytes], now_ms: u64) -> Understood {
    setex_in(args, b"EX", "setex", now_ms)
}

/// Gives a key a value for some milliseconds.
pub fn psetex(args: &[Bytes], now_ms: u64) -> Understood {
    setex_in(args, b"PX", "psetex", now_ms)
}

/// Gives a key a value and shows the one before.
pub fn getset(args: &[Bytes], _: u64) -> Understood {
    let what = What::Set(args[2].clone(), Until::Ever);
    text(&args[1], (what, Only::Always, true), |told| Answer::maybe(told.value))
}

/// Shows a value and deletes it.
pub fn getdel(args: &[Bytes], _: u64) -> Understood {
    text(&args[1], (What::Delete, Only::Present, true), |told| Answer::maybe(told.value))
}

/// Shows a value and says how long it is to live.
pub fn getex(args: &[Bytes], now_ms: u64) -> Understood {
    let word = args.get(2).map(|word| word.to_ascii_uppercase());
    let step = match (word.as_deref(), args.len()) {
        (None, _) => look(true),
        (Some(b"PERSIST"), 3) => (What::Live(Until::Ever), Only::Ending, true),
        (Some(word @ (b"EX" | b"PX" | b"EXAT" | b"PXAT")), 4) => {
            match moment(word, &args[3], "getex", now_ms) {
                Ok(until) => (What::Live(until), Only::Present, true),
                // As in Redis, a key that is not there comes before a time that cannot be.
                Err(wrong) => {
                    let answer = |told: Told| if told.present { wrong } else { Answer::Nothing };
                    return text(&args[1], look(false), answer);
                }
            }
        }
        _ => return syntax(),
    };
    text(&args[1], step, |told| Answer::maybe(told.value))
}

/// Gives several keys their values.
pub fn mset(args: &[Bytes], _: u64) -> Understood {
    if args.len().is_multiple_of(2) {
        return error("ERR wrong number of arguments for 'mset' command");
    }
    let pairs = args[1..].chunks_exact(2);
    let step = |value: &Bytes| Step {
        what: What::Set(value.clone(), Until::Ever),
        only: Only::Always,
        shows: false,
    };
    planned(pairs.map(|pair| (pair[0].clone(), step(&pair[1]))).collect(), |_| Answer::OK)
}

/// `MSETNX`, if it names only one key.
pub fn msetnx(args: &[Bytes], _: u64) -> Understood {
    if args.len().is_multiple_of(2) {
        return error("ERR wrong number of arguments for 'msetnx' command");
    }
    if args[1..].iter().step_by(2).any(|key| *key != args[1]) {
        return error(
            "ERR MSETNX is not supported for several keys: Kvasir has no atomic multi-key operations. \
             try: SET NX for each key, or one hash",
        );
    }
    let what = What::Set(args[args.len() - 1].clone(), Until::Ever);
    one(&args[1], (what, Only::Absent, false), |told| number(told.done))
}

fn length(told: &Told) -> Answer {
    match told.done {
        true => number(told.length as i64),
        false => refused(Wrong::Length),
    }
}

/// Adds to the end of a value.
pub fn append(args: &[Bytes], _: u64) -> Understood {
    let what = What::Write(None, args[2].clone());
    text(&args[1], (what, Only::Always, false), |told| length(&told))
}

/// Writes over a part of a value.
pub fn setrange(args: &[Bytes], _: u64) -> Understood {
    let Ok(place) = u64::try_from(integer(&args[2])?) else {
        return error("ERR offset is out of range");
    };
    let step = match args[3].is_empty() {
        true => look(false),
        false => (What::Write(Some(place), args[3].clone()), Only::Always, false),
    };
    text(&args[1], step, |told| length(&told))
}

/// Deletes keys.
pub fn del(args: &[Bytes], _: u64) -> Understood {
    let step = Step { what: What::Delete, only: Only::Always, shows: false };
    planned(args[1..].iter().map(|key| (key.clone(), step.clone())).collect(), present)
}
