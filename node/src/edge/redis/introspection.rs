//! Key introspection: `OBJECT` and `MEMORY`.

use bytes::Bytes;
use kvasir_core::redis::{Condition, KeyCommand, KeyOp, OpResult, RedisType};

use super::codec::RedisReply;
use super::command::{CommandPlan, error, integer, number, plan_one, plan_steps, read_op};

/// Estimated overhead per key and per element, beyond names and values.
const KEY_OVERHEAD_BYTES: usize = 64;
const ELEMENT_OVERHEAD_BYTES: usize = 16;

/// Reads a key of any type. Of a sorted set or list it reads only the length and size, which needs
/// no operation that a node of an older version would reject.
fn read_any_type(
    key: &Bytes,
    build_reply: impl FnOnce(OpResult) -> RedisReply + 'static,
) -> Result<CommandPlan, RedisReply> {
    let read_elements = |kind| KeyOp::GetElements(kind, None);
    let steps = [KeyOp::Get, read_elements(RedisType::Hash), read_elements(RedisType::Set)];
    let steps = steps.map(|op| {
        (key.clone(), KeyCommand { op, condition: Condition::Always, return_value: true })
    });
    plan_steps(steps.into_iter().collect(), |results| {
        let stored = results
            .into_iter()
            .reduce(|current, other| if other.elements.is_empty() { current } else { other });
        stored.filter(|results| results.present).map_or(RedisReply::Null, build_reply)
    })
}

pub fn object(args: &[Bytes], _: u64) -> Result<CommandPlan, RedisReply> {
    match (&args[1].to_ascii_uppercase()[..], args.get(2)) {
        (b"ENCODING", Some(key)) => {
            read_any_type(key, |result| RedisReply::text(encoding(&result)))
        }
        (b"REFCOUNT", Some(key)) => {
            plan_one(
                key,
                read_op(false),
                |result| if result.present { number(1) } else { RedisReply::Null },
            )
        }
        (b"FREQ" | b"IDLETIME", Some(_)) => {
            error("ERR key access time and frequency are not tracked")
        }
        _ => error("ERR unknown subcommand. Try OBJECT ENCODING key"),
    }
}

/// Returns the encoding that Redis would use for this value.
fn encoding(result: &OpResult) -> &'static str {
    let short = |bytes: &Bytes| bytes.len() <= 64;
    let (count, all_short) = (
        result.elements.len(),
        result.elements.iter().all(|(name, value)| short(name) && value.as_ref().is_none_or(short)),
    );
    match result.kind {
        Some(RedisType::Set)
            if count <= 512 && result.elements.iter().all(|(name, _)| integer(name).is_ok()) =>
        {
            "intset"
        }
        Some(RedisType::Set) if count <= 128 && all_short => "listpack",
        Some(RedisType::Hash) if count <= 512 && all_short => "listpack",
        Some(RedisType::Set | RedisType::Hash) => "hashtable",
        Some(RedisType::SortedSet) if result.length <= 128 => "listpack",
        Some(RedisType::SortedSet) => "skiplist",
        Some(RedisType::List) => "quicklist",
        _ => match result.value.as_deref().unwrap_or_default() {
            value if integer(value).is_ok() => "int",
            value if value.len() <= 44 => "embstr",
            _ => "raw",
        },
    }
}

/// `MEMORY USAGE`: estimates the size of a key on each replica.
pub fn memory(args: &[Bytes], _: u64) -> Result<CommandPlan, RedisReply> {
    match (&args[1].to_ascii_uppercase()[..], args.get(2)) {
        (b"USAGE", Some(key)) => {
            let key_bytes = key.len() + KEY_OVERHEAD_BYTES;
            read_any_type(key, move |result| {
                if result.kind.is_some_and(RedisType::is_ordered) {
                    return number(key_bytes as i64 + result.count as i64);
                }
                let contents =
                    result.bytes() - OpResult::ELEMENT_OVERHEAD_BYTES * result.elements.len();
                number(
                    (key_bytes + contents + ELEMENT_OVERHEAD_BYTES * result.elements.len()) as i64,
                )
            })
        }
        _ => error("ERR unknown subcommand. Try MEMORY USAGE key"),
    }
}
