//! `XREAD` and `XREADGROUP`. Like the [pops](crate::pops), they only note what they would wait for.
//!
//! A request that waits runs again, also under later leaders. Its `$` would then mean a later entry,
//! so the sender first [pins](RequestBuilder::pin_ids) it to an ID.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::redis::stream::{Delivery, StreamId};
use kvasir_pages::Direction::Forward;

use super::arguments::{amount, check_name, id};
use super::consumers::{Group, Pending, no_key_or_group};
use super::{ENTRIES, Stream, StreamEntry, id_of};
use crate::call::Call;
use crate::collection::take;
use crate::error::{CommandError, CommandResult};
use crate::interest::Interest;
use crate::request::RequestBuilder;
use crate::scripts::{flatten, read_reply};
use crate::table::{Command, PIN_IDS};

pub(crate) struct Read<'a> {
    /// The most entries of each stream.
    count: usize,
    pub timeout: Option<Duration>,
    /// The names of the group and the consumer.
    reader: Option<(&'a Bytes, &'a Bytes)>,
    needs_acknowledgement: bool,
    keys: &'a [Bytes],
    /// One for each key. They end the command.
    ids: &'a [Bytes],
}

fn timeout(text: &[u8]) -> CommandResult<Duration> {
    match parse_integer(text).map(u64::try_from) {
        None => Err(CommandError::new("ERR timeout is not an integer or out of range")),
        Some(Err(_)) => Err(CommandError::new("ERR timeout is negative")),
        Some(Ok(ms)) => Ok(Duration::from_millis(ms)),
    }
}

impl<'a> Read<'a> {
    /// `args` begin with the name.
    pub fn parse(args: &'a [Bytes]) -> CommandResult<Self> {
        let (name, mut args) = args.split_first().ok_or(CommandError::SYNTAX)?;
        let has_group = name.eq_ignore_ascii_case(b"xreadgroup");
        let (timeout_given, reader, keys, ids) = Default::default();
        let mut read = Self {
            count: usize::MAX,
            timeout: timeout_given,
            reader,
            needs_acknowledgement: true,
            keys,
            ids,
        };
        while read.keys.is_empty() {
            let word = args.split_off_first().ok_or(CommandError::SYNTAX)?.to_ascii_uppercase();
            let taken = match (&word[..], args) {
                (b"BLOCK", [ms, ..]) => timeout(ms).map(|ms| read.timeout = Some(ms)).and(Ok(1))?,
                (b"COUNT", [count, ..]) => {
                    read.count = Some(amount(count)?).filter(|one| *one > 0).unwrap_or(usize::MAX);
                    1
                }
                (b"GROUP", [_, _, ..]) | (b"NOACK", _) if !has_group => {
                    let end = " option is only supported by XREADGROUP. You called XREAD instead.";
                    return Err(CommandError::quoting("ERR The ", &word, end));
                }
                (b"GROUP", [group, consumer, ..]) => {
                    read.reader = Some((group, consumer));
                    2
                }
                (b"NOACK", _) => {
                    read.needs_acknowledgement = false;
                    0
                }
                (b"STREAMS", [_, ..]) if !args.len().is_multiple_of(2) => {
                    return Err(CommandError::new(
                        "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' \
                         must be specified.",
                    ));
                }
                (b"STREAMS", [_, ..]) => {
                    (read.keys, read.ids) = args.split_at(args.len() / 2);
                    0
                }
                _ => return Err(CommandError::SYNTAX),
            };
            args = &args[taken..];
        }
        match read.reader {
            None if has_group => Err(CommandError::new("ERR Missing GROUP option for XREADGROUP")),
            _ => Ok(read),
        }
    }
}

/// Returns where the keys of `XREAD` or `XREADGROUP` are. `args` begin with the name.
pub fn stream_key_positions(args: &[Bytes]) -> Range<usize> {
    let count = Read::parse(args).map_or(0, |read| read.keys.len());
    args.len() - 2 * count..args.len() - count
}

/// Writes the entries of each stream that has any to show. Returns false if none has.
fn reply(call: &mut Call, found: &[(&Bytes, Vec<StreamEntry>)]) -> CommandResult<bool> {
    match (found.len(), call.reply.resp3) {
        (0, _) => call.reply.null_array()?,
        (count, true) => call.reply.map(count)?,
        (count, false) => call.reply.array(count)?,
    }
    for (key, entries) in found {
        if !call.reply.resp3 {
            call.reply.array(2)?;
        }
        call.reply.bulk(key)?;
        call.reply.entries(entries)?;
    }
    Ok(!found.is_empty())
}

pub(crate) fn xread(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (read, mut found, mut awaited) = (Read::parse(args)?, Vec::new(), Vec::new());
    for (key, text) in read.keys.iter().zip(read.ids) {
        let mut stream = Stream::view(call, key)?;
        let after = match &text[..] {
            b"$" => stream.state.last_id,
            b"+" => StreamId::ZERO,
            b">" => {
                return Err(CommandError::new(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            text => id(text)?,
        };
        let entries = if text == "+" {
            Vec::from_iter(stream.last_entry(&mut call.data)?)
        } else {
            let mut ranks = stream.ranks_after(&mut call.data, (ENTRIES, b""), after)?;
            stream.entries(&mut call.data, take(&mut ranks, read.count, Forward))?
        };
        found.extend((!entries.is_empty()).then_some((key, entries)));
        awaited.push((key, Interest::EntryAfter(after)));
    }
    if !reply(call, &found)? {
        call.wait_for(awaited);
    }
    Ok(())
}

impl Stream {
    /// Gives a consumer the entries that its group has not delivered yet.
    fn deliver(
        &mut self,
        call: &mut Call,
        (group, consumer): (&mut Group, &Bytes),
        read: &Read,
    ) -> CommandResult<Vec<StreamEntry>> {
        let (data, now_ms) = (&mut call.data, call.context.now_ms);
        let mut ranks = self.ranks_after(data, (ENTRIES, b""), group.last_id)?;
        let entries = self.entries(data, take(&mut ranks, read.count, Forward))?;
        let Some((last_id, _)) = entries.last() else { return Ok(entries) };
        // After a later entry was deleted, the position among all that were added is unknown.
        let position = self.state.entries_added.saturating_sub(ranks.len() as u64);
        group.entries_read = (self.state.max_deleted_id < *last_id).then_some(position);
        group.last_id = *last_id;
        self.put_group(data, group)?;
        if read.needs_acknowledgement {
            let ids = Vec::from_iter(entries.iter().map(|(id, _)| *id));
            self.update_pending(data, (group, &ids), |at, pending| {
                let delivery = Delivery { id: ids[at], delivered_ms: now_ms, deliveries: 1 };
                *pending = Some(Pending { consumer: consumer.clone(), delivery });
            })?;
        }
        Ok(entries)
    }

    /// Gives a consumer its pending entries again.
    fn deliver_again(
        &mut self,
        call: &mut Call,
        (group, consumer): (&Group, &Bytes),
        (after, count): (StreamId, usize),
    ) -> CommandResult<Vec<StreamEntry>> {
        let (data, (index, prefix)) = (&mut call.data, group.pending_place(Some(consumer)));
        let mut ranks = self.ranks_after(data, (index, &prefix), after)?;
        let ids = self.collect(data, (index, take(&mut ranks, count, Forward)), id_of)?;
        let fields = self.fields_of(data, &ids)?;
        self.update_pending(data, (group, &ids), |at, pending| {
            if let Some(Pending { delivery, .. }) =
                pending.as_mut().filter(|_| fields[at].is_some())
            {
                delivery.delivered_ms = call.context.now_ms;
                delivery.deliveries = delivery.deliveries.saturating_add(1);
            }
        })?;
        Ok(ids.into_iter().zip(fields.into_iter().map(Option::unwrap_or_default)).collect())
    }
}

/// Returns the ID after which a consumer wants its pending entries, or `None` for new ones.
fn history_start(text: &[u8]) -> CommandResult<Option<StreamId>> {
    match text {
        b">" => Ok(None),
        b"$" => Err(CommandError::new(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history \
             of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ \
             ID would just return an empty result set.",
        )),
        _ => id(text).map(Some),
    }
}

pub(crate) fn xreadgroup(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let read = Read::parse(args)?;
    let (group_name, consumer) = read.reader.ok_or(CommandError::SYNTAX)?;
    check_name(consumer)?;
    // A key may be named twice, and none is saved before all are read.
    let (mut drafts, mut places, mut found) = (Vec::new(), HashMap::default(), Vec::new());
    for (key, text) in read.keys.iter().zip(read.ids) {
        let place = *places.entry(key).or_insert(drafts.len());
        if place == drafts.len() {
            let mut stream = Stream::view(call, key)?;
            match stream.group(&mut call.data, group_name)? {
                Some(group) => drafts.push((stream, group)),
                // The run goes on, to find what the other keys need.
                None if !stream.tree.is_complete() => {
                    drafts.push((stream, Group::new(group_name.clone(), (StreamId::MAX, None))));
                }
                None => {
                    let end = " in XREADGROUP with GROUP option";
                    return Err(no_key_or_group(key, group_name, end));
                }
            }
        }
        let ((stream, group), start) = (&mut drafts[place], history_start(text)?);
        let entries = match start {
            None => stream.deliver(call, (group, consumer), &read)?,
            Some(after) => stream.deliver_again(call, (group, consumer), (after, read.count))?,
        };
        let is_active = start.is_none() && !entries.is_empty();
        stream.note_consumer(
            &mut call.data,
            (group, consumer),
            (call.context.now_ms, is_active),
        )?;
        found.extend((is_active || start.is_some()).then_some((key, entries)));
    }
    drafts.into_iter().try_for_each(|(stream, _)| stream.save_quietly(call))?;
    if !reply(call, &found)? {
        call.wait_for(read.keys.iter().map(|key| (key, Interest::Group(group_name.clone()))));
    }
    Ok(())
}

/// Takes the arguments of `XREAD`, and replies with the ID that each of its `$` stands for.
pub(crate) fn pin_ids(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let read = Read::parse(args)?;
    let pinned = read.keys.iter().zip(read.ids).filter(|(_, id)| *id == "$");
    call.reply.array(pinned.clone().count())?;
    for (key, _) in pinned {
        let stream = Stream::open(call, key)?;
        call.reply.id(stream.state.last_id)?;
    }
    Ok(())
}

impl RequestBuilder {
    /// Adds an item whose reply is for [`with_pinned_ids`], if a call is an `XREAD` with a `$`.
    pub fn pin_ids(&mut self, database: u8, command: &Command, args: &[Bytes]) {
        let has_dollar = || Read::parse(args).is_ok_and(|read| read.ids.iter().any(|id| id == "$"));
        if command.name == "xread" && has_dollar() {
            self.command(database, &PIN_IDS, args);
        }
    }
}

/// Returns the arguments of an `XREAD` with the IDs from this reply in place of its `$`.
pub fn with_pinned_ids(args: &[Bytes], mut reply: Bytes) -> Vec<Bytes> {
    let (mut args, mut pinned) = (args.to_vec(), Vec::new());
    read_reply(&mut reply).into_iter().for_each(|reply| flatten(reply, &mut pinned));
    let first_id = stream_key_positions(&args).end;
    let dollars = args[first_id..].iter_mut().filter(|id| *id == "$");
    dollars.zip(pinned).for_each(|(dollar, id)| *dollar = id);
    args
}
