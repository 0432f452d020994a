//! Key introspection: `OBJECT` and `MEMORY`.

use bytes::Bytes;
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult, Output, RedisType};

use super::codec::RedisReply;
use super::command::{Parsed, error, integer, number, plan_one, plan_steps};

/// Estimated overhead per key, beyond its name and its record.
const KEY_OVERHEAD_BYTES: usize = 64;

/// Reads a key of any type, but of a sorted set or list only the length and size.
fn read_any_type(
    key: &Bytes,
    build_reply: impl FnOnce(OpResult) -> RedisReply + 'static,
) -> Parsed {
    let read_elements = |kind| KeyOp::GetElements(kind, None);
    let steps = [KeyOp::Get, read_elements(RedisType::Hash), read_elements(RedisType::Set)];
    let steps = steps.map(|op| (key.clone(), KeyCommand::from(op).returning_value()));
    plan_steps(steps.into_iter().collect(), |results| {
        let stored = results.into_iter().rfind(OpResult::is_applied);
        stored.filter(OpResult::was_present).map_or(RedisReply::Null, build_reply)
    })
}

pub fn object(args: &[Bytes], _: u64) -> Parsed {
    match (&args[1].to_ascii_uppercase()[..], args.get(2)) {
        (b"ENCODING", Some(key)) => {
            read_any_type(key, |result| RedisReply::text(encoding(&result)))
        }
        (b"REFCOUNT", Some(key)) => plan_one(key, KeyOp::Get, |result| {
            if result.was_present() { number(1) } else { RedisReply::Null }
        }),
        (b"FREQ" | b"IDLETIME", Some(_)) => {
            error("ERR key access time and frequency are not tracked")
        }
        _ => error("ERR unknown subcommand. Try OBJECT ENCODING key"),
    }
}

/// Returns the encoding that Redis would use for this value.
fn encoding(result: &OpResult) -> &'static str {
    let short = |bytes: &Bytes| bytes.len() <= 64;
    match &result.output {
        Output::Members(all) if all.len() <= 512 && all.iter().all(|one| integer(one).is_ok()) => {
            return "intset";
        }
        Output::Members(all) if all.len() <= 128 && all.iter().all(short) => return "listpack",
        Output::Fields(all)
            if all.len() <= 512 && all.iter().all(|(name, one)| short(name) && short(one)) =>
        {
            return "listpack";
        }
        _ => {}
    }
    match result.kind {
        Some(RedisType::Set | RedisType::Hash) => "hashtable",
        Some(RedisType::SortedSet) if result.length <= 128 => "listpack",
        Some(RedisType::SortedSet) => "skiplist",
        Some(RedisType::List) => "quicklist",
        _ => match result.previous.as_deref().unwrap_or_default() {
            value if integer(value).is_ok() => "int",
            value if value.len() <= 44 => "embstr",
            _ => "raw",
        },
    }
}

/// `MEMORY USAGE`: estimates the size of a key on each replica.
pub fn memory(args: &[Bytes], _: u64) -> Parsed {
    match (&args[1].to_ascii_uppercase()[..], args.get(2)) {
        (b"USAGE", Some(key)) => {
            let key_bytes = key.len() + KEY_OVERHEAD_BYTES;
            plan_one(key, KeyOp::GetSize, move |result| match result.output {
                _ if !result.was_present() => RedisReply::Null,
                Output::SizeBytes(bytes) => number(key_bytes as i64 + bytes as i64),
                other => other.into(),
            })
        }
        _ => error("ERR unknown subcommand. Try MEMORY USAGE key"),
    }
}
