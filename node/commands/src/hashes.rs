//! Commands on hashes.

use bytes::Bytes;
use kvasir_core::redis::number::RedisFloat;
use kvasir_core::version::RedisType::Hash;

use crate::call::{Call, integer};
use crate::collection::Collection;
use crate::counters::{add_floats, add_integers, float, integer_text};
use crate::error::{CommandError, CommandResult};
use crate::named;

/// Returns the number of new fields.
fn set_fields(call: &mut Call, args: &[Bytes], replaces: bool) -> CommandResult<usize> {
    let (pairs, []) = args[2..].as_chunks() else {
        return Err(CommandError::wrong_arity(call.name));
    };
    call.check_values(&args[2..])?;
    let (mut hash, mut added) = (Collection::open(call, &args[1], Hash)?, 0);
    hash.update_names(&mut call.data, pairs.iter().map(|[field, _]| field), |at, value| {
        added += usize::from(value.is_none());
        if replaces || value.is_none() {
            *value = Some(pairs[at][1].clone());
        }
    })?;
    hash.save(call).map(|()| added)
}

pub(crate) fn hset(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let added = set_fields(call, args, true)?;
    call.reply.count(added)
}

pub(crate) fn hmset(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_fields(call, args, true)?;
    call.reply.ok()
}

pub(crate) fn hsetnx(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let added = set_fields(call, args, false)?;
    call.reply.count(added)
}

fn field(call: &mut Call, args: &[Bytes]) -> CommandResult<Option<Bytes>> {
    Collection::view(call, &args[1], Hash)?.get(&mut call.data, &args[2])
}

pub(crate) fn hget(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let value = field(call, args)?;
    call.reply.bulk_or_null(value.as_deref())
}

pub(crate) fn hexists(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let value = field(call, args)?;
    call.reply.integer(value.is_some())
}

pub(crate) fn hstrlen(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let value = field(call, args)?;
    call.reply.count(value.map_or(0, |value| value.len()))
}

pub(crate) fn hmget(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let values = Collection::view(call, &args[1], Hash)?.get_all(&mut call.data, &args[2..])?;
    call.reply.array(values.len())?;
    values.iter().try_for_each(|value| call.reply.bulk_or_null(value.as_deref()))
}

pub(crate) fn hgetall(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut hash = Collection::view(call, &args[1], Hash)?;
    call.reply.map(hash.len())?;
    hash.for_each_named(&mut call.data, |field, value| {
        call.reply.bulk(field)?;
        call.reply.bulk(value)
    })
}

pub(crate) fn hkeys(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut hash = Collection::view(call, &args[1], Hash)?;
    call.reply.array(hash.len())?;
    hash.for_each_named(&mut call.data, |field, _| call.reply.bulk(field))
}

pub(crate) fn hvals(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut hash = Collection::view(call, &args[1], Hash)?;
    call.reply.array(hash.len())?;
    hash.for_each_named(&mut call.data, |_, value| call.reply.bulk(value))
}

pub(crate) fn hlen(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::length(call, &args[1], Hash)
}

pub(crate) fn hdel(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::remove(call, args, Hash)
}

pub(crate) fn hrandfield(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::random(call, args, Hash)
}

pub(crate) fn hscan(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::scan(call, args, Hash)
}

/// Replaces a field's number, which is 0 if the field is absent. Returns the new one.
fn increment(
    call: &mut Call,
    args: &[Bytes],
    add: impl Fn(&[u8]) -> CommandResult<Bytes>,
) -> CommandResult<Bytes> {
    call.check_value(&args[2])?;
    let (mut hash, mut sum) = (Collection::open(call, &args[1], Hash)?, Ok(integer_text(0)));
    hash.update_names(&mut call.data, args[2..3].iter(), |_, value| {
        sum = add(value.as_deref().unwrap_or(b"0")).inspect(|sum| *value = Some(sum.clone()));
    })?;
    let sum = sum?;
    hash.save(call).map(|()| sum)
}

pub(crate) fn hincrby(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let amount = integer(&args[3])?;
    let sum = increment(call, args, |old| {
        let old = integer(old).or(Err(CommandError::new("ERR hash value is not an integer")))?;
        add_integers(old, amount).map(integer_text)
    })?;
    call.reply.integer(integer(&sum)?)
}

pub(crate) fn hincrbyfloat(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let amount = float(&args[3])?;
    if amount.checked_add(RedisFloat::from_integer(0)).is_none() {
        return Err(CommandError::new("ERR value is NaN or Infinity"));
    }
    let sum = increment(call, args, |old| {
        add_floats(float(old).or(Err(CommandError::new("ERR hash value is not a float")))?, amount)
    })?;
    call.reply.bulk(&sum)
}
