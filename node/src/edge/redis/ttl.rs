//! TTL commands: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use bytes::Bytes;
use kvasir_core::version::{Only, Until, What};

use super::codec::Answer;
use super::command::{Understood, error, integer, look, number, one};

/// The remaining TTL, or without `now_ms` the expiry time, in units of `unit_ms`.
fn expiry(key: &Bytes, unit_ms: u64, now_ms: Option<u64>) -> Understood {
    one(key, look(false), move |told| match (told.present, told.ends_ms) {
        (false, _) => number(-2),
        (true, None) => number(-1),
        (true, Some(at)) => {
            let left = at.saturating_sub(now_ms.unwrap_or(0));
            let rounded = if now_ms.is_some() { left + unit_ms / 2 } else { left };
            number((rounded / unit_ms) as i64)
        }
    })
}

/// Seconds left.
pub fn ttl(args: &[Bytes], now_ms: u64) -> Understood {
    expiry(&args[1], 1_000, Some(now_ms))
}

/// Milliseconds left.
pub fn pttl(args: &[Bytes], now_ms: u64) -> Understood {
    expiry(&args[1], 1, Some(now_ms))
}

/// The expiry time in Unix seconds.
pub fn expiretime(args: &[Bytes], _: u64) -> Understood {
    expiry(&args[1], 1_000, None)
}

/// The expiry time in Unix milliseconds.
pub fn pexpiretime(args: &[Bytes], _: u64) -> Understood {
    expiry(&args[1], 1, None)
}

/// The expiry time given by `EX`, `PX`, `EXAT` or `PXAT`.
pub(super) fn moment(
    word: &[u8],
    text: &[u8],
    command: &str,
    now_ms: u64,
) -> Result<Until, Answer> {
    let given = integer(text)?;
    let invalid = || error(&format!("ERR invalid expire time in '{command}' command"));
    let (unit, from) = match word {
        b"EX" => (1_000, now_ms),
        b"PX" => (1, now_ms),
        b"EXAT" => (1_000, 0),
        _ => (1, 0),
    };
    let at = u64::try_from(given).ok().filter(|given| *given > 0);
    let at = at.and_then(|given| given.checked_mul(unit)?.checked_add(from));
    match at.filter(|at| i64::try_from(*at).is_ok()) {
        Some(at) => Ok(Until::Time(at)),
        None => invalid(),
    }
}

/// Which keys the options of EXPIRE mean.
fn only(options: &[Bytes]) -> Result<Only, Answer> {
    let mut chosen = [false; 4];
    for option in options {
        let place =
            [&b"NX"[..], b"XX", b"GT", b"LT"].iter().position(|w| option.eq_ignore_ascii_case(w));
        let Some(place) = place else {
            return error(&format!("ERR Unsupported option {}", String::from_utf8_lossy(option)));
        };
        chosen[place] = true;
    }
    Ok(match chosen {
        [true, false, false, false] => Only::Endless,
        [true, ..] => {
            return error("ERR NX and XX, GT or LT options at the same time are not compatible");
        }
        [_, _, true, true] => {
            return error("ERR GT and LT options at the same time are not compatible");
        }
        // GT implies XX: no expiry is later than none.
        [_, _, true, _] => Only::Later,
        [_, true, _, true] => Only::EndingEarlier,
        [_, _, _, true] => Only::Earlier,
        [_, true, ..] => Only::Ending,
        _ => Only::Present,
    })
}

fn expire_in(args: &[Bytes], word: &[u8], command: &str, now_ms: u64) -> Understood {
    let only = only(&args[3..])?;
    // A time in the past deletes the key, if it can be counted in milliseconds.
    let until = match integer(&args[2])? {
        given @ ..=0 if word.starts_with(b"P") || given.checked_mul(1_000).is_some() => {
            Until::Time(0)
        }
        _ => moment(word, &args[2], command, now_ms)?,
    };
    one(&args[1], (What::Live(until), only, false), |told| number(told.done))
}

/// Sets the TTL in seconds.
pub fn expire(args: &[Bytes], now_ms: u64) -> Understood {
    expire_in(args, b"EX", "expire", now_ms)
}

/// Sets the TTL in milliseconds.
pub fn pexpire(args: &[Bytes], now_ms: u64) -> Understood {
    expire_in(args, b"PX", "pexpire", now_ms)
}

/// Sets the expiry time in Unix seconds.
pub fn expireat(args: &[Bytes], now_ms: u64) -> Understood {
    expire_in(args, b"EXAT", "expireat", now_ms)
}

/// Sets the expiry time in Unix milliseconds.
pub fn pexpireat(args: &[Bytes], now_ms: u64) -> Understood {
    expire_in(args, b"PXAT", "pexpireat", now_ms)
}

/// Removes the TTL.
pub fn persist(args: &[Bytes], _: u64) -> Understood {
    one(&args[1], (What::Live(Until::Ever), Only::Ending, false), |told| number(told.done))
}
