//! `XINFO`, which describes a stream, its groups or their consumers.

use bytes::Bytes;
use kvasir_core::redis::stream::StreamId;
use kvasir_pages::Direction::Forward;

use super::consumers::{Group, Pending, no_group};
use super::entries::BLOCK_ENTRIES;
use super::{CONSUMERS, GROUPS, Stream};
use crate::call::{Call, integer};
use crate::collection::take;
use crate::error::{CommandError, CommandResult};
use crate::reply::ReplyWriter;
use crate::subcommands::{self, Subcommand, misuse};

const HELP: &[&str] = &[
    "XINFO <subcommand> [<arg> ...]. Subcommands are:",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Describe a stream. FULL adds its groups, and <count> entries of each list (0 for all).",
    "GROUPS <key>",
    "    List the groups of a stream.",
    "CONSUMERS <key> <group>",
    "    List the consumers of a group.",
    "HELP",
    "    Print this help.",
];

pub(crate) const SUBCOMMANDS: &[Subcommand] = &[
    ("stream", -3, describe_stream),
    ("groups", 3, list_groups),
    ("consumers", 4, list_consumers),
];
const FULL_COUNT: usize = 10;

pub(crate) fn xinfo(call: &mut Call, args: &[Bytes]) -> CommandResult {
    subcommands::run(call, args, SUBCOMMANDS, HELP)
}

impl ReplyWriter {
    /// Writes the name of a field. Its value must follow.
    fn field(&mut self, name: &str) -> CommandResult<&mut Self> {
        self.bulk(name.as_bytes()).map(|()| self)
    }

    fn unsigned_or_minus_one(&mut self, number: Option<u64>) -> CommandResult {
        match number {
            Some(number) => self.unsigned(number),
            None => self.integer(-1),
        }
    }

    /// Writes a pending entry with its idle time or its delivery time.
    pub(super) fn pending(&mut self, one: &Pending, ms: u64, with_consumer: bool) -> CommandResult {
        self.array(3 + usize::from(with_consumer))?;
        self.id(one.delivery.id)?;
        if with_consumer {
            self.bulk(&one.consumer)?;
        }
        self.unsigned(ms)?;
        self.unsigned(one.delivery.deliveries)
    }
}

fn view(call: &mut Call, key: &Bytes) -> CommandResult<Stream> {
    Some(Stream::view(call, key)?).filter(Stream::exists).ok_or(CommandError::NO_SUCH_KEY)
}

fn describe_stream(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut stream = view(call, &args[2])?;
    let is = |at: usize, word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
    let full_count = match args.len() {
        3 => None,
        4 if is(3, "full") => Some(FULL_COUNT),
        6 if is(3, "full") && is(4, "count") => Some(match integer(&args[5])? {
            0 => usize::MAX,
            count => usize::try_from(count).unwrap_or(FULL_COUNT),
        }),
        _ => return Err(misuse(call, &args[1])),
    };
    let (first, reply) = (stream.first_entry(&mut call.data)?, &mut call.reply);
    let blocks = stream.len().div_ceil(BLOCK_ENTRIES);
    reply.map(if full_count.is_some() { 9 } else { 10 })?;
    reply.field("length")?.count(stream.len())?;
    reply.field("radix-tree-keys")?.count(blocks)?;
    reply.field("radix-tree-nodes")?.count(blocks + 1)?;
    reply.field("last-generated-id")?.id(stream.state.last_id)?;
    reply.field("max-deleted-entry-id")?.id(stream.state.max_deleted_id)?;
    reply.field("entries-added")?.unsigned(stream.state.entries_added)?;
    let first_id = first.as_ref().map_or(StreamId::ZERO, |(id, _)| *id);
    reply.field("recorded-first-entry-id")?.id(first_id)?;
    let Some(count) = full_count else {
        reply.field("groups")?.count(stream.tree.index_len(GROUPS))?;
        let ends = [("first-entry", first), ("last-entry", stream.last_entry(&mut call.data)?)];
        return ends.iter().try_for_each(|(name, entry)| match entry {
            Some((id, fields)) => reply.field(name)?.entry(*id, fields),
            None => reply.field(name)?.null(),
        });
    };
    reply
        .field("entries")?
        .entries(&stream.entries(&mut call.data, 0..stream.len().min(count))?)?;
    let groups = stream.groups(&mut call.data)?;
    reply.field("groups")?.array(groups.len())?;
    groups.iter().try_for_each(|group| describe_group(call, (&mut stream, group), count))
}

/// Writes the three fields that say how far a group has come.
fn progress(call: &mut Call, stream: &mut Stream, group: &Group) -> CommandResult {
    call.reply.field("last-delivered-id")?.id(group.last_id)?;
    match group.entries_read {
        Some(count) => call.reply.field("entries-read")?.unsigned(count)?,
        None => call.reply.field("entries-read")?.null()?,
    }
    call.reply.field("lag")?.count(stream.lag(&mut call.data, group)?)
}

/// Writes the two fields on the pending entries of a group or of one consumer.
fn first_pending(
    call: &mut Call,
    stream: &mut Stream,
    whose: (&Group, Option<&[u8]>),
    count: usize,
) -> CommandResult {
    let mut ranks = stream.pending_ranks(&mut call.data, whose)?;
    call.reply.field("pel-count")?.count(ranks.len())?;
    let all = stream.pending(&mut call.data, whose, take(&mut ranks, count, Forward))?;
    call.reply.field("pending")?.array(all.len())?;
    all.iter()
        .try_for_each(|one| call.reply.pending(one, one.delivery.delivered_ms, whose.1.is_none()))
}

fn describe_group(
    call: &mut Call,
    (stream, group): (&mut Stream, &Group),
    count: usize,
) -> CommandResult {
    call.reply.map(7)?;
    call.reply.field("name")?.bulk(&group.name)?;
    progress(call, stream, group)?;
    first_pending(call, stream, (group, None), count)?;
    let consumers = stream.consumers(&mut call.data, group)?;
    call.reply.field("consumers")?.array(consumers.len())?;
    for (name, consumer) in consumers {
        call.reply.map(5)?;
        call.reply.field("name")?.bulk(&name)?;
        call.reply.field("seen-time")?.unsigned(consumer.seen_ms)?;
        call.reply.field("active-time")?.unsigned_or_minus_one(consumer.active_ms)?;
        first_pending(call, stream, (group, Some(&name)), count)?;
    }
    Ok(())
}

fn list_groups(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut stream = view(call, &args[2])?;
    let groups = stream.groups(&mut call.data)?;
    call.reply.array(groups.len())?;
    for group in groups {
        let (data, reply) = (&mut call.data, &mut call.reply);
        reply.map(6)?;
        reply.field("name")?.bulk(&group.name)?;
        reply
            .field("consumers")?
            .count(stream.ranks_under(data, (CONSUMERS, &group.prefix))?.len())?;
        reply.field("pending")?.count(stream.pending_ranks(data, (&group, None))?.len())?;
        progress(call, &mut stream, &group)?;
    }
    Ok(())
}

fn list_consumers(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut stream = view(call, &args[2])?;
    let (data, reply) = (&mut call.data, &mut call.reply);
    let group = stream.group(data, &args[3])?.ok_or_else(|| no_group(&args[2], &args[3]))?;
    let since = |ms| call.context.now_ms.saturating_sub(ms);
    let consumers = stream.consumers(data, &group)?;
    reply.array(consumers.len())?;
    for (name, consumer) in consumers {
        reply.map(4)?;
        reply.field("name")?.bulk(&name)?;
        reply.field("pending")?.count(stream.pending_ranks(data, (&group, Some(&name)))?.len())?;
        reply.field("idle")?.unsigned(since(consumer.seen_ms))?;
        reply.field("inactive")?.unsigned_or_minus_one(consumer.active_ms.map(since))?;
    }
    Ok(())
}
