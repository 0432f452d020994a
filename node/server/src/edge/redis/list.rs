//! List commands.

use bytes::Bytes;
use kvasir_core::redis::list::{ListEnd, ListOp};
use kvasir_core::redis::{Condition, IndexRange, KeyCommand, KeyOp, OpResult, Output};

use super::codec::RedisReply;
use super::collection::parse_pop_count;
use super::command::{Parsed, error, integer, non_negative, number, plan_one, syntax_error};
use super::output::{self, error_reply};
use super::unsupported;

const ENDS: [ListEnd; 2] = [ListEnd::Head, ListEnd::Tail];

fn plan(
    key: &Bytes,
    op: ListOp,
    build_reply: impl FnOnce(OpResult) -> RedisReply + 'static,
) -> Parsed {
    plan_one(key, KeyOp::List(op.into()), |result| {
        result.error().map_or_else(|| build_reply(result), error_reply)
    })
}

fn usual_reply(result: OpResult) -> RedisReply {
    result.output.into()
}

fn first_item(result: OpResult) -> RedisReply {
    output::single(result.output)
}

/// Returns the end that `text` names, given the words for the head and the tail.
fn parse_end(text: &[u8], words: [&str; 2]) -> Result<ListEnd, RedisReply> {
    let index = words.iter().position(|word| text.eq_ignore_ascii_case(word.as_bytes()));
    index.map_or_else(syntax_error, |index| Ok(ENDS[index]))
}

fn push(args: &[Bytes], end: ListEnd, condition: Condition) -> Parsed {
    let op = KeyOp::List(ListOp::Push(end, args[2..].to_vec()).into());
    plan_one(&args[1], KeyCommand::from(op).only_if(condition), output::length)
}

pub fn lpush(args: &[Bytes], _: u64) -> Parsed {
    push(args, ListEnd::Head, Condition::Always)
}

pub fn rpush(args: &[Bytes], _: u64) -> Parsed {
    push(args, ListEnd::Tail, Condition::Always)
}

pub fn lpushx(args: &[Bytes], _: u64) -> Parsed {
    push(args, ListEnd::Head, Condition::Present)
}

pub fn rpushx(args: &[Bytes], _: u64) -> Parsed {
    push(args, ListEnd::Tail, Condition::Present)
}

fn pop(args: &[Bytes], end: ListEnd, name: &str) -> Parsed {
    match args {
        [_, key] => plan(key, ListOp::Pop(end, 1), first_item),
        [_, key, count] => plan(key, ListOp::Pop(end, parse_pop_count(count)?), |result| {
            if result.was_present() { usual_reply(result) } else { RedisReply::NullArray }
        }),
        _ => error(&format!("ERR wrong number of arguments for '{name}' command")),
    }
}

pub fn lpop(args: &[Bytes], _: u64) -> Parsed {
    pop(args, ListEnd::Head, "lpop")
}

pub fn rpop(args: &[Bytes], _: u64) -> Parsed {
    pop(args, ListEnd::Tail, "rpop")
}

fn rotate(args: &[Bytes], from: ListEnd, to: ListEnd) -> Parsed {
    if args[1] != args[2] {
        return error(&unsupported::several_keys(&args[0]));
    }
    plan(&args[1], ListOp::Rotate { from, to }, usual_reply)
}

pub fn lmove(args: &[Bytes], _: u64) -> Parsed {
    let words = ["left", "right"];
    rotate(args, parse_end(&args[3], words)?, parse_end(&args[4], words)?)
}

pub fn rpoplpush(args: &[Bytes], _: u64) -> Parsed {
    rotate(args, ListEnd::Tail, ListEnd::Head)
}

pub fn llen(args: &[Bytes], _: u64) -> Parsed {
    plan(&args[1], ListOp::Length, output::length)
}

pub fn lrange(args: &[Bytes], _: u64) -> Parsed {
    let range = IndexRange { start: integer(&args[2])?, stop: integer(&args[3])? };
    plan(&args[1], ListOp::Range(range), usual_reply)
}

/// Plans the `invalid` reply to an index. As in Redis, a missing key or wrong type takes precedence.
fn plan_invalid_index(key: &Bytes, invalid: RedisReply, missing: RedisReply) -> Parsed {
    plan(key, ListOp::Length, |result| if result.was_present() { invalid } else { missing })
}

pub fn lindex(args: &[Bytes], _: u64) -> Parsed {
    match integer(&args[2]) {
        Ok(index) => {
            plan(&args[1], ListOp::Range(IndexRange { start: index, stop: index }), first_item)
        }
        Err(invalid) => plan_invalid_index(&args[1], invalid, RedisReply::Null),
    }
}

pub fn lset(args: &[Bytes], _: u64) -> Parsed {
    let missing = RedisReply::Error("ERR no such key".to_owned());
    match integer(&args[2]) {
        Ok(index) => plan(&args[1], ListOp::Set(index, args[3].clone()), |result| match result {
            OpResult { kind: None, .. } => missing,
            OpResult { output: Output::Found(false), .. } => {
                RedisReply::Error("ERR index out of range".to_owned())
            }
            _ => RedisReply::OK,
        }),
        Err(invalid) => plan_invalid_index(&args[1], invalid, missing),
    }
}

pub fn linsert(args: &[Bytes], _: u64) -> Parsed {
    let side = parse_end(&args[2], ["before", "after"])?;
    let op = ListOp::Insert { item: args[4].clone(), pivot: args[3].clone(), side };
    plan(&args[1], op, |result| {
        if result.was_present() && result.output == Output::Found(false) {
            number(-1)
        } else {
            output::length(result)
        }
    })
}

/// Returns the limit for a count in which 0 means all.
fn limit(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

pub fn lrem(args: &[Bytes], _: u64) -> Parsed {
    let count = integer(&args[2])?;
    let (from, limit) = (ENDS[usize::from(count < 0)], limit(count.unsigned_abs()));
    plan(&args[1], ListOp::Remove { item: args[3].clone(), from, limit }, usual_reply)
}

pub fn ltrim(args: &[Bytes], _: u64) -> Parsed {
    let range = IndexRange { start: integer(&args[2])?, stop: integer(&args[3])? };
    plan(&args[1], ListOp::Trim(range), |_| RedisReply::OK)
}

pub fn lpos(args: &[Bytes], _: u64) -> Parsed {
    let (mut rank, mut count, mut depth) = (1, None, 0);
    for option in args[3..].chunks(2) {
        let [word, value] = option else { return syntax_error() };
        match &word.to_ascii_uppercase()[..] {
            b"RANK" => rank = parse_rank(value)?,
            b"COUNT" => count = Some(non_negative(value, "ERR COUNT can't be negative")?),
            b"MAXLEN" => depth = non_negative(value, "ERR MAXLEN can't be negative")?,
            _ => return syntax_error(),
        }
    }
    let op = ListOp::Find {
        item: args[2].clone(),
        from: ENDS[usize::from(rank < 0)],
        depth: limit(depth),
        skip: rank.unsigned_abs() - 1,
        limit: count.map_or(1, limit),
    };
    plan(&args[1], op, if count.is_some() { usual_reply } else { first_item })
}

fn parse_rank(text: &[u8]) -> Result<i64, RedisReply> {
    match integer(text)? {
        0 => error(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or \
             use negative to start from the end of the list",
        ),
        rank => Ok(rank),
    }
}
