//! The pops from the first of several lists or sorted sets, and the moves that may wait.
//!
//! Nothing waits here. A command that finds nothing replies as for a timeout, and notes what it has
//! looked for. The leader runs a [blocking](RequestBuilder::blocking) request again once that is there.

use std::time::Duration;

use bytes::Bytes;
use kvasir_core::version::RedisType::{self, List, SortedSet};
use kvasir_pages::Direction::{self, Backward, Forward};

use crate::call::{Call, at_least, keyword};
use crate::collection::{Collection, take};
use crate::error::{CommandError, CommandResult};
use crate::interest::Interest;
use crate::keyspace::Stamp;
use crate::lists::{self, ENDS};
use crate::request::RequestBuilder;
use crate::scripts::{flatten, read_reply};
use crate::sorted_sets::reply_popped;
use crate::streams::reads::Read;
use crate::table::{self, Command};

/// Parses the optional count after a pop's key.
pub(crate) fn pop_count(
    args: &[Bytes],
    too_many: impl FnOnce() -> CommandError,
) -> CommandResult<Option<usize>> {
    match args {
        [_, _] => Ok(None),
        [_, _, count] => {
            at_least(0, count, "ERR value is out of range, must be positive").map(Some)
        }
        _ => Err(too_many()),
    }
}

struct Pop<'a> {
    keys: &'a [Bytes],
    kind: RedisType,
    end: Direction,
    /// Present if the reply has an array of items, as that of `LMPOP` does.
    count: Option<usize>,
}

impl<'a> Pop<'a> {
    /// Parses `numkeys key... end [COUNT count]`.
    fn parse(args: &'a [Bytes], kind: RedisType) -> CommandResult<Self> {
        let key_count = at_least(1, &args[0], "ERR numkeys should be greater than 0")?;
        let Some((keys, [end, options @ ..])) = args[1..].split_at_checked(key_count) else {
            return Err(CommandError::SYNTAX);
        };
        let ends = if kind == List { ENDS } else { &[("min", Forward), ("max", Backward)] };
        let end = keyword(end, ends).ok_or(CommandError::SYNTAX)?;
        let count = match options {
            [] => Some(1),
            [word, count, rest @ ..] if word.eq_ignore_ascii_case(b"count") => {
                let count = at_least(1, count, "ERR count should be greater than 0")?;
                rest.is_empty().then_some(count)
            }
            _ => None,
        };
        Ok(Self { keys, kind, end, count: Some(count.ok_or(CommandError::SYNTAX)?) })
    }

    fn run(&self, call: &mut Call) -> CommandResult {
        for key in self.keys {
            let collection = Collection::open(call, key, self.kind)?;
            if !collection.is_empty() {
                if call.may_block {
                    call.popped_deadline_ms = call.peek(key).and_then(|entry| entry.deadline_ms);
                }
                return self.pop(call, key, collection);
            }
        }
        call.wait_for(self.keys.iter().map(|key| (key, Interest::Element(self.kind))));
        call.reply.null_array()
    }

    fn pop(&self, call: &mut Call, key: &Bytes, mut from: Collection) -> CommandResult {
        let (count, is_nested) = (self.count.unwrap_or(1), self.count.is_some());
        let ranks = take(&mut (0..from.len()), count, self.end);
        call.reply.array(if is_nested || self.kind == List { 2 } else { 3 })?;
        call.reply.bulk(key)?;
        if is_nested {
            call.reply.array(ranks.len())?;
        }
        if self.kind == List {
            let values = from.pop(&mut call.data, self.end, count)?;
            values.iter().try_for_each(|value| call.reply.bulk(value))?;
        } else {
            let members = from.take_members(&mut call.data, (ranks, self.end))?;
            members.iter().try_for_each(|member| reply_popped(call, member, is_nested))?;
        }
        from.save(call)
    }
}

fn check_timeout(text: &[u8]) -> CommandResult<Duration> {
    let seconds = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    Err(CommandError::new(match seconds.map_or(f64::NAN, |seconds| (seconds * 1_000.0).ceil()) {
        ms if ms.is_nan() => "ERR timeout is not a float or out of range",
        ms if ms < 0.0 => "ERR timeout is negative",
        ms if ms >= i64::MAX as f64 => "ERR timeout is out of range",
        ms => return Ok(Duration::from_millis(ms as u64)),
    }))
}

/// Runs `NAME key... timeout`.
fn pop_one(call: &mut Call, args: &[Bytes], kind: RedisType, end: Direction) -> CommandResult {
    check_timeout(&args[args.len() - 1])?;
    Pop { keys: &args[1..args.len() - 1], kind, end, count: None }.run(call)
}

/// Runs `NAME timeout numkeys key... end [COUNT count]`.
fn pop_many(call: &mut Call, args: &[Bytes], kind: RedisType) -> CommandResult {
    let pop = Pop::parse(&args[2..], kind)?;
    check_timeout(&args[1])?;
    pop.run(call)
}

pub(crate) fn lmpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    Pop::parse(&args[1..], List)?.run(call)
}

pub(crate) fn zmpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    Pop::parse(&args[1..], SortedSet)?.run(call)
}

pub(crate) fn blmpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop_many(call, args, List)
}

pub(crate) fn bzmpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop_many(call, args, SortedSet)
}

pub(crate) fn blpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop_one(call, args, List, Forward)
}

pub(crate) fn brpop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop_one(call, args, List, Backward)
}

pub(crate) fn bzpopmin(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop_one(call, args, SortedSet, Forward)
}

pub(crate) fn bzpopmax(call: &mut Call, args: &[Bytes]) -> CommandResult {
    pop_one(call, args, SortedSet, Backward)
}

pub(crate) fn blmove(call: &mut Call, args: &[Bytes]) -> CommandResult {
    lists::ends(args)?;
    check_timeout(&args[5])?;
    move_or_wait(call, args, lists::lmove)
}

pub(crate) fn brpoplpush(call: &mut Call, args: &[Bytes]) -> CommandResult {
    check_timeout(&args[3])?;
    move_or_wait(call, args, lists::rpoplpush)
}

fn move_or_wait(
    call: &mut Call,
    args: &[Bytes],
    move_element: fn(&mut Call, &[Bytes]) -> CommandResult,
) -> CommandResult {
    if call.may_block && call.peek_as(&args[1], List)?.is_none() {
        call.wait_for([(&args[1], Interest::Element(List))]);
        return call.reply.null_array();
    }
    move_element(call, args)
}

impl Command {
    /// Returns how long a call may wait, where zero means for ever. Returns `None` for a command that
    /// never waits, and for an invalid timeout.
    pub fn timeout(&self, args: &[Bytes]) -> Option<Duration> {
        let text = match self.name {
            "blmpop" | "bzmpop" => args.get(1),
            "blpop" | "brpop" | "bzpopmin" | "bzpopmax" | "blmove" | "brpoplpush" => args.last(),
            "xread" | "xreadgroup" => return Read::parse(args).ok()?.timeout,
            _ => None,
        };
        check_timeout(text?).ok()
    }

    /// Whether it removes what it returns, which is then lost unless a client gets it.
    pub fn is_pop(&self) -> bool {
        self.name.contains("pop") && !self.name.contains("push")
    }
}

impl RequestBuilder {
    /// Undoes a [blocking](Self::blocking) command that had these replies, unless a flush has come in
    /// between. Adds nothing if it has taken nothing away, as after a timeout or a move.
    pub fn give_back(
        &mut self,
        database: u8,
        (command, args): (&Command, &[Bytes]),
        (mut reply, [incarnation, deadline_ms, _]): (Bytes, Stamp),
    ) {
        let mut words = Vec::new();
        read_reply(&mut reply).into_iter().for_each(|reply| flatten(reply, &mut words));
        let [key, taken @ ..] = &words[..] else { return };
        let is_left = || Pop::parse(&args[2..], List).is_ok_and(|pop| pop.end == Forward);
        let (name, option) = match command.name {
            "blpop" => ("lpush", None),
            "brpop" => ("rpush", None),
            "blmpop" => (if is_left() { "lpush" } else { "rpush" }, None),
            "bzpopmin" | "bzpopmax" | "bzmpop" => ("zadd", Some("nx".into())),
            _ => return,
        };
        let [incarnation, deadline] = [incarnation, deadline_ms].map(|one| one.to_string().into());
        let start = [Bytes::new(), incarnation, deadline, name.into(), key.clone()];
        // Backwards, a member also follows its score.
        let all = start.into_iter().chain(option).chain(taken.iter().rev().cloned());
        self.command(database, &table::UNLESS_FLUSHED, &Vec::from_iter(all));
    }
}

/// Takes an incarnation, a deadline or zero, and a command, which it runs if its key's database still
/// has that incarnation. If that creates the key, it gets the deadline.
pub(crate) fn unless_flushed(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let command = table::find(&args[3]).ok_or(CommandError::SYNTAX)?;
    let (deadline, key) = (&args[2], &args[4]);
    if call.stamp(key)[0].to_string().as_bytes() != args[1] {
        return call.reply.null();
    } else if deadline == "0" || call.peek(key).is_some() {
        return command.run(call, &args[3..]);
    }
    call.reply.array(2)?;
    command.run(call, &args[3..])?;
    let expire = table::find(b"pexpireat").expect("a command");
    expire.run(call, &[Bytes::new(), key.clone(), deadline.clone()])
}
