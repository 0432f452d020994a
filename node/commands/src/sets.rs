//! Commands on sets. Their members are names with empty values.

use bytes::Bytes;
use kvasir_core::version::RedisType::Set;

use crate::call::{Call, check_key};
use crate::collection::Collection;
use crate::data::Data;
use crate::error::{CommandError, CommandResult};
use crate::named;
use crate::pops::pop_count;

/// Returns the number of new members.
fn add(set: &mut Collection, data: &mut Data, members: &[Bytes]) -> CommandResult<usize> {
    let mut added = 0;
    set.update_names(data, members.iter(), |_, value| {
        added += usize::from(value.is_none());
        value.get_or_insert_default();
    })?;
    Ok(added)
}

pub(crate) fn sadd(call: &mut Call, args: &[Bytes]) -> CommandResult {
    call.check_values(&args[2..])?;
    let mut set = Collection::open(call, &args[1], Set)?;
    let added = add(&mut set, &mut call.data, &args[2..])?;
    set.save(call)?;
    call.reply.count(added)
}

pub(crate) fn srem(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::remove(call, args, Set)
}

pub(crate) fn scard(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::length(call, &args[1], Set)
}

pub(crate) fn sismember(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let found = Collection::view(call, &args[1], Set)?.get(&mut call.data, &args[2])?;
    call.reply.integer(found.is_some())
}

pub(crate) fn smismember(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let found = Collection::view(call, &args[1], Set)?.get_all(&mut call.data, &args[2..])?;
    call.reply.array(found.len())?;
    found.iter().try_for_each(|found| call.reply.integer(found.is_some()))
}

pub(crate) fn smembers(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut set = Collection::view(call, &args[1], Set)?;
    call.reply.set(set.len())?;
    set.for_each_named(&mut call.data, |member, _| call.reply.bulk(member))
}

pub(crate) fn srandmember(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::random(call, args, Set)
}

pub(crate) fn sscan(call: &mut Call, args: &[Bytes]) -> CommandResult {
    named::scan(call, args, Set)
}

pub(crate) fn spop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let count = pop_count(args, || CommandError::SYNTAX)?;
    let mut set = Collection::open(call, &args[1], Set)?;
    let picked = set.pick(call, count.unwrap_or(1), false)?;
    let members = Vec::from_iter(picked.into_iter().map(|(member, _)| member));
    match members.len() == set.len() {
        true => set.clear(&call.data),
        false => _ = set.remove_names(&mut call.data, &members)?,
    }
    set.save(call)?;
    if count.is_none() {
        return call.reply.bulk_or_null(members.first().map(|member| &member[..]));
    }
    call.reply.set(members.len())?;
    members.iter().try_for_each(|member| call.reply.bulk(member))
}

pub(crate) fn smove(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut from = Collection::open(call, &args[1], Set)?;
    if from.is_empty() {
        return call.reply.integer(0);
    }
    let mut to = Collection::open(call, &args[2], Set)?;
    let is_found = from.remove_names(&mut call.data, &args[3..])? > 0;
    if is_found && args[1] != args[2] {
        check_key(&args[2])?;
        add(&mut to, &mut call.data, &args[3..])?;
        to.save(call)?;
        from.save(call)?;
    }
    call.reply.integer(is_found)
}
