//! `XGROUP`, which creates and removes groups and consumers.

use bytes::Bytes;
use kvasir_core::redis::stream::StreamId;

use super::arguments::{check_name, id, id_or_end};
use super::consumers::{Consumer, Group, no_group};
use super::{OWNED, Stream, id_of};
use crate::call::{Call, integer};
use crate::data::Data;
use crate::error::{CommandError, CommandResult};
use crate::subcommands::{self, Subcommand, misuse};

const HELP: &[&str] = &[
    "XGROUP <subcommand> [<arg> ...]. Subcommands are:",
    "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    "    Add a group that delivers the entries after <id>. MKSTREAM creates an absent stream.",
    "SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
    "    Let a group go on after <id>.",
    "DESTROY <key> <group>",
    "    Delete a group with its consumers and pending entries.",
    "CREATECONSUMER <key> <group> <consumer>",
    "    Add a consumer to a group.",
    "DELCONSUMER <key> <group> <consumer>",
    "    Delete a consumer, and return how many pending entries went with it.",
    "HELP",
    "    Print this help.",
];

pub(crate) const SUBCOMMANDS: &[Subcommand] = &[
    ("create", -5, create),
    ("setid", -5, set_id),
    ("destroy", 4, destroy),
    ("createconsumer", 5, create_consumer),
    ("delconsumer", 5, delete_consumer),
];

const NO_KEY: CommandError = CommandError::new(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

pub(crate) fn xgroup(call: &mut Call, args: &[Bytes]) -> CommandResult {
    subcommands::run(call, args, SUBCOMMANDS, HELP)
}

/// Parses the options after the ID. Returns whether `MKSTREAM` is among them, and the entries read.
fn options(call: &Call, args: &[Bytes], creates: bool) -> CommandResult<(bool, Option<u64>)> {
    let (mut rest, mut makes_stream, mut entries_read) = (&args[5..], false, None);
    while let Some(word) = rest.split_off_first() {
        if creates && word.eq_ignore_ascii_case(b"mkstream") {
            makes_stream = true;
        } else if word.eq_ignore_ascii_case(b"entriesread")
            && let Some(count) = rest.split_off_first()
        {
            entries_read = match integer(count)? {
                ..-1 => {
                    return Err(CommandError::new(
                        "ERR value for ENTRIESREAD must be positive or -1",
                    ));
                }
                count => u64::try_from(count).ok(),
            };
        } else {
            return Err(misuse(call, &args[1]));
        }
    }
    Ok((makes_stream, entries_read))
}

/// Opens the stream, which must exist, and the group if that does.
fn open(call: &mut Call, args: &[Bytes]) -> CommandResult<(Stream, Option<Group>)> {
    let mut stream = Some(Stream::open(call, &args[2])?).filter(Stream::exists).ok_or(NO_KEY)?;
    stream.group(&mut call.data, &args[3]).map(|group| (stream, group))
}

fn open_group(call: &mut Call, args: &[Bytes]) -> CommandResult<(Stream, Group)> {
    let (stream, group) = open(call, args)?;
    Ok((stream, group.ok_or_else(|| no_group(&args[2], &args[3]))?))
}

fn create(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (makes_stream, entries_read) = options(call, args, true)?;
    check_name(&args[3])?;
    let mut stream = Stream::open(call, &args[2])?;
    if !stream.exists() && !makes_stream {
        return Err(NO_KEY);
    }
    let last_id = if args[4] == "$" { stream.state.last_id } else { id(&args[4])? };
    if stream.group(&mut call.data, &args[3])?.is_some() {
        return Err(CommandError::new("BUSYGROUP Consumer Group name already exists"));
    }
    stream.put_group(&mut call.data, &Group::new(args[3].clone(), (last_id, entries_read)))?;
    call.data.has_added = true;
    stream.save_quietly(call)?;
    call.reply.ok()
}

fn set_id(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (_, entries_read) = options(call, args, false)?;
    let (mut stream, group) = open_group(call, args)?;
    let last_id = if args[4] == "$" { stream.state.last_id } else { id_or_end(&args[4], 0)? };
    stream.put_group(&mut call.data, &Group { last_id, entries_read, ..group })?;
    stream.save(call)?;
    call.reply.ok()
}

fn destroy(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut stream, Some(group)) = open(call, args)? else { return call.reply.count(0) };
    stream.remove_group(&mut call.data, &group)?;
    stream.save(call)?;
    call.reply.count(1)
}

fn create_consumer(call: &mut Call, args: &[Bytes]) -> CommandResult {
    check_name(&args[4])?;
    let (mut stream, group) = open_group(call, args)?;
    let is_new = stream.consumer(&mut call.data, (&group, &args[4]))?.is_none();
    if is_new {
        let consumer = Consumer { seen_ms: call.context.now_ms, active_ms: None };
        stream.put_consumer(&mut call.data, (&group, &args[4]), Some(consumer))?;
        call.data.has_added = true;
        stream.save_quietly(call)?;
    }
    call.reply.integer(is_new)
}

impl Stream {
    /// Returns the IDs that were pending for it.
    fn remove_consumer(
        &mut self,
        data: &mut Data,
        (group, name): (&Group, &[u8]),
    ) -> CommandResult<Vec<StreamId>> {
        let ranks = self.pending_ranks(data, (group, Some(name)))?;
        let ids = self.collect(data, (OWNED, ranks), id_of)?;
        self.update_pending(data, (group, &ids), |_, pending| *pending = None)?;
        self.put_consumer(data, (group, name), None).map(|()| ids)
    }
}

fn delete_consumer(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut stream, group) = open_group(call, args)?;
    let ids = stream.remove_consumer(&mut call.data, (&group, &args[4]))?;
    stream.save_quietly(call)?;
    call.reply.count(ids.len())
}
