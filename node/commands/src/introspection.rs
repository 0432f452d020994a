//! Commands that describe how a key is kept: `OBJECT` and `MEMORY`.

use bytes::Bytes;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::version::RedisType;
use kvasir_pages::Direction;

use crate::call::{Call, integer, keyword};
use crate::collection::Collection;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Entry;
use crate::subcommands::{help, wrong_arity};

/// Estimated overhead per key, beyond its name and its value.
const KEY_OVERHEAD_BYTES: usize = 64;
/// Redis keeps a string of up to this length in one allocation with its header.
const EMBEDDED_MAX_BYTES: usize = 44;
/// The size of a large collection is estimated from this many elements of each index.
const SAMPLES: usize = 16;

const OBJECT_HELP: &[&str] = &[
    "OBJECT <subcommand> [<arg> ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the encoding that Redis would use for the value of <key>.",
    "REFCOUNT <key>",
    "    Return 1 if <key> exists.",
    "HELP",
    "    Print this help.",
];
const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand> [<arg> ...]. Subcommands are:",
    "USAGE <key> [SAMPLES <count>]",
    "    Return the estimated bytes of <key> and its value on each replica.",
    "HELP",
    "    Print this help.",
];

#[derive(Clone, Copy)]
enum Property {
    Encoding,
    RefCount,
    Frequency,
    IdleTime,
}

const PROPERTIES: &[(&str, Property)] = &[
    ("encoding", Property::Encoding),
    ("refcount", Property::RefCount),
    ("freq", Property::Frequency),
    ("idletime", Property::IdleTime),
];

pub(crate) fn object(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let Some(property) = keyword(&args[1], PROPERTIES) else {
        return help(call, args, OBJECT_HELP);
    };
    let [_, _, key] = args else { return Err(wrong_arity(call.name, &args[1])) };
    let Some(entry) = call.read(key) else { return call.reply.null() };
    match property {
        Property::Encoding => {
            let name = encoding(call, key, entry)?;
            call.reply.bulk(name.as_bytes())
        }
        Property::RefCount => call.reply.integer(1),
        Property::Frequency => Err(CommandError::new(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        )),
        Property::IdleTime => {
            Err(CommandError::new("ERR key access time and frequency are not tracked"))
        }
    }
}

/// Returns the encoding that Redis would use for a new key with this value. A collection with pages
/// counts as large.
fn encoding(call: &mut Call, key: &Bytes, entry: Entry) -> CommandResult<&'static str> {
    let large = match entry.kind {
        RedisType::String if entry.value.len() > EMBEDDED_MAX_BYTES => return Ok("raw"),
        RedisType::String => return Ok(parse_integer(&entry.value).map_or("embstr", |_| "int")),
        RedisType::List => return Ok("quicklist"),
        RedisType::Stream => return Ok("stream"),
        RedisType::SortedSet => "skiplist",
        RedisType::Hash | RedisType::Set => "hashtable",
    };
    if entry.tree().is_some() {
        return Ok(large);
    }
    let (kind, mut are_short, mut are_integers) = (entry.kind, true, true);
    let mut collection = Collection::of(call, key, entry)?;
    collection.for_each_named(&mut call.data, |name, value| {
        are_short &= name.len().max(value.len()) <= 64;
        are_integers &= parse_integer(name).is_some();
        Ok(())
    })?;
    Ok(match (kind, collection.len()) {
        (RedisType::Set, ..=512) if are_integers => "intset",
        (RedisType::Hash, ..=512) | (_, ..=128) if are_short => "listpack",
        _ => large,
    })
}

/// Estimates the size of a key's value and pages.
fn value_bytes(call: &mut Call, key: &Bytes, entry: Entry) -> CommandResult<usize> {
    let mut bytes = entry.value.len();
    if entry.tree().is_some() {
        let mut collection = Collection::of(call, key, entry)?;
        for index in 0..collection.indexes() {
            let (length, mut sampled) = (collection.index_len(index), 0);
            let samples = length.min(SAMPLES);
            collection.read(&mut call.data, index, (0..samples, Direction::Forward), |one| {
                sampled += 2 + one.key.len() + one.value.len();
                Ok(())
            })?;
            bytes += sampled * length / samples.max(1);
        }
    }
    Ok(bytes)
}

pub(crate) fn memory(call: &mut Call, args: &[Bytes]) -> CommandResult {
    if !args[1].eq_ignore_ascii_case(b"usage") {
        return help(call, args, MEMORY_HELP);
    }
    let [_, _, key, options @ ..] = args else { return Err(wrong_arity(call.name, &args[1])) };
    for option in options.chunks(2) {
        match option {
            [word, count] if word.eq_ignore_ascii_case(b"samples") && integer(count)? >= 0 => {}
            _ => return Err(CommandError::SYNTAX),
        }
    }
    let Some(entry) = call.peek(key) else { return call.reply.null() };
    let bytes = value_bytes(call, key, entry)?;
    call.reply.count(KEY_OVERHEAD_BYTES + key.len() + bytes)
}

#[cfg(test)]
mod tests {
    use crate::tests::{MemoryKeyspace, SYNTAX, request, text};

    #[test]
    fn object_and_memory_describe_a_key() {
        let mut keyspace = MemoryKeyspace::new();
        keyspace.expect(&[("mset n -5 short x*44 long x*45", "+OK")]).expect_unchanged(&[
            ("object encoding n; object ENCODING short", "$3 int $6 embstr"),
            ("object encoding long; object refcount n; object freq none", "$3 raw :1 $-1"),
            ("object idletime n", "-ERR key access time and frequency are not tracked"),
            ("object Encoding", "-ERR wrong number of arguments for 'object|encoding' command"),
            ("object Size n", "-ERR unknown subcommand 'Size'. Try OBJECT HELP."),
            ("memory usage n; memory usage n samples 0; memory usage none", ":67 :67 $-1"),
            ("memory usage n samples -1", SYNTAX),
            ("memory usage n samples", SYNTAX),
            ("memory help me", "-ERR wrong number of arguments for 'memory|help' command"),
        ]);
        assert!(text(keyspace.replies(&request("object help"))).starts_with("*7 +OBJECT "));
    }
}
