//! Counter commands: incrementing and decrementing a key or a hash field.

use bytes::Bytes;
use kvasir_core::version::number::Fraction;
use kvasir_core::version::{Kind, Only, Told, What, Wrong};

use super::codec::Answer;
use super::command::{Understood, error, integer, look, number, one, refused};

/// The number afterwards, as a whole number or as text.
fn sum(told: Told, in_hash: bool, whole: bool) -> Answer {
    let sum = told.value.unwrap_or_default();
    match (told.wrong, in_hash) {
        (None, _) if whole => integer(&sum).map_or_else(|error| error, number),
        (None, _) => Answer::Bytes(sum),
        (Some(Wrong::Number), true) => Answer::Error("ERR hash value is not an integer".into()),
        (Some(Wrong::Fraction), true) => Answer::Error("ERR hash value is not a float".into()),
        (Some(wrong), _) => refused(wrong),
    }
}

fn add(key: &Bytes, field: Option<&Bytes>, by: i64) -> Understood {
    let (what, in_hash) = (What::Add(field.cloned(), by), field.is_some());
    one(key, (what, Only::Always, true), move |told| sum(told, in_hash, true))
}

/// INCR.
pub fn incr(args: &[Bytes], _: u64) -> Understood {
    add(&args[1], None, 1)
}

/// DECR.
pub fn decr(args: &[Bytes], _: u64) -> Understood {
    add(&args[1], None, -1)
}

/// INCRBY.
pub fn incrby(args: &[Bytes], _: u64) -> Understood {
    add(&args[1], None, integer(&args[2])?)
}

/// DECRBY.
pub fn decrby(args: &[Bytes], _: u64) -> Understood {
    match integer(&args[2])?.checked_neg() {
        Some(by) => add(&args[1], None, by),
        None => error("ERR decrement would overflow"),
    }
}

/// HINCRBY.
pub fn hincrby(args: &[Bytes], _: u64) -> Understood {
    add(&args[1], Some(&args[2]), integer(&args[3])?)
}

/// INCRBYFLOAT.
pub fn incrbyfloat(args: &[Bytes], _: u64) -> Understood {
    if Fraction::read(&args[2]).is_none() {
        // As in Redis, a key of another type comes before an amount that is none.
        return one(&args[1], look(false), |told| match told.kind {
            Some(Kind::Hash | Kind::Set) => refused(Wrong::Type),
            _ => refused(Wrong::Fraction),
        });
    }
    let what = What::AddFraction(None, args[2].clone());
    one(&args[1], (what, Only::Always, true), |told| sum(told, false, false))
}

/// HINCRBYFLOAT.
pub fn hincrbyfloat(args: &[Bytes], _: u64) -> Understood {
    match Fraction::read(&args[3]) {
        None => return Err(refused(Wrong::Fraction)),
        Some(amount) if amount.plus(Fraction::whole(0)).is_none() => {
            return error("ERR value is NaN or Infinity");
        }
        Some(_) => {}
    }
    let what = What::AddFraction(Some(args[2].clone()), args[3].clone());
    one(&args[1], (what, Only::Always, true), |told| sum(told, true, false))
}
