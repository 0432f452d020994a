//! `EVAL` and its variants. A script's calls run like other commands, on any keys, and
//! each is checked against the rights that its request carries.
//!
//! The sender has checked that the script exists. `EVALSHA` carries only its name, and stops the
//! request if this node lacks the source. The sender then repeats that as `EVAL`.

use std::cell::RefCell;

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_core::access::Rights;
use kvasir_core::limits::KEY_MAX_BYTES;
use kvasir_core::redis::number::parse_integer;
use kvasir_script::{Aborted, Engine, Reply, sha1_hex};

use crate::call::{Call, integer};
use crate::data::BYTES_PER_WORK;
use crate::error::{CommandError, CommandResult, Stopped};
use crate::keys::database;
use crate::outcome::Published;
use crate::reply::ReplyWriter;
use crate::table::find;

/// The sources are forgotten beyond this size. Only generated scripts reach it.
const SOURCES_MAX_BYTES: usize = 4 << 20;
/// The memory of a source, apart from its text.
const SOURCE_BYTES: usize = 128;
/// The work of starting a script.
const SCRIPT_WORK: usize = 50;
/// The work of compiling a byte.
const COMPILE_WORK: usize = 2;
/// A run that does not count may take this much more work to find what it needs, or as much again as
/// it has taken. It could otherwise loop on a key that seems absent.
const GUESSING_WORK: usize = 200_000;
/// The work of a message, which the sender has to deliver.
const PUBLISH_WORK: usize = 50;
const PUBLISHED_BYTES_PER_WORK: usize = 8;
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";

/// Returns the error for a command that scripts cannot call, given its name.
type Refuse = dyn Fn(&[u8]) -> String;

/// The script engine of one thread, and the sources that it has seen.
pub struct Scripts {
    engine: Engine,
    refuse: Box<Refuse>,
    sources: RefCell<Sources>,
}

#[derive(Default)]
struct Sources {
    by_sha1: HashMap<Box<[u8]>, Bytes>,
    bytes: usize,
}

impl Default for Scripts {
    fn default() -> Self {
        Self::new(Engine::default(), |_| NOT_ALLOWED.to_string())
    }
}

impl Scripts {
    /// `refuse` returns the error for a command that is not in the table, given its name.
    pub fn new(engine: Engine, refuse: impl Fn(&[u8]) -> String + 'static) -> Self {
        Self { engine, refuse: Box::new(refuse), sources: RefCell::default() }
    }

    /// Returns whether the source is new.
    fn remember(&self, source: &[u8]) -> bool {
        let (name, mut sources) = (sha1_hex(source), self.sources.borrow_mut());
        if sources.by_sha1.contains_key(name.as_bytes()) {
            return false;
        } else if sources.bytes > SOURCES_MAX_BYTES {
            *sources = Sources::default();
        }
        sources.bytes += SOURCE_BYTES + source.len();
        sources.by_sha1.insert(name.as_bytes().into(), Bytes::copy_from_slice(source));
        true
    }
}

pub(crate) fn eval(call: &mut Call, args: &[Bytes]) -> CommandResult {
    if call.context.scripts.remember(&args[1]) {
        call.data.charge(COMPILE_WORK * args[1].len())?;
    }
    run(call, &args[1], &args[2..])
}

pub(crate) fn evalsha(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let source = call
        .context
        .scripts
        .sources
        .borrow()
        .by_sha1
        .get(&args[1].to_ascii_lowercase()[..])
        .cloned();
    run(call, &source.ok_or(CommandError::Stopped(Stopped::UnknownScript))?, &args[2..])
}

/// `args` begin with the number of keys.
fn run(call: &mut Call, source: &[u8], args: &[Bytes]) -> CommandResult {
    let count = usize::try_from(integer(&args[0])?);
    let count = count.or(Err(CommandError::new("ERR Number of keys can't be negative")))?;
    let too_few = CommandError::new("ERR Number of keys can't be greater than number of args");
    let (keys, values) = args[1..].split_at_checked(count).ok_or(too_few)?;
    let bytes: usize = args.iter().map(Bytes::len).sum();
    call.data.charge(SCRIPT_WORK + args.len() + (source.len() + bytes) / BYTES_PER_WORK)?;
    let (engine, seed, may_write) =
        (&call.context.scripts.engine, call.next_seed(), !call.name.ends_with("_ro"));
    engine.limit_steps((call.data.work_max - call.data.work) as u64);
    let (mut stopped, mut work_max, mut spent) = (None, call.data.work_max, 0);
    let selected = call.database;
    let mut charge_steps = |call: &mut Call| {
        let before = std::mem::replace(&mut spent, engine.spent());
        call.data.charge((spent - before) as usize)
    };
    let result = engine.run(source, keys, values, seed, &mut |args| {
        if !call.data.keyspace.is_complete() {
            work_max = work_max.min(call.data.work + call.data.work.max(GUESSING_WORK));
        }
        let reply = charge_steps(call).and_then(|()| match call.data.work > work_max {
            true => Err(CommandError::Stopped(Stopped::Work)),
            false => call_command(call, &args, may_write),
        });
        reply.or_else(|error| match error {
            CommandError::Reply(text) => Ok(Reply::Error(String::from_utf8_lossy(&text).into())),
            CommandError::Stopped(reason) => {
                stopped = Some(reason);
                Err(Aborted::Time.to_string())
            }
        })
    });
    (call.database, call.context.clock_us) = (selected, call.context.clock_us + 1);
    let charged = charge_steps(call);
    let stop = |aborted: Aborted| match stopped {
        None | Some(Stopped::Work) => Stopped::Script(aborted.to_string()),
        Some(other) => other,
    };
    let reply = result.map_err(stop).map_err(CommandError::Stopped)?;
    charged.and_then(|()| write_reply(&mut call.reply, &reply))
}

/// Runs one `redis.call`.
fn call_command(call: &mut Call, args: &[Bytes], may_write: bool) -> CommandResult<Reply> {
    let Some(command) = find(&args[0]) else { return call_without_keys(call, args) };
    let fits_subcommand = command.fits_subcommand(args);
    if !command.accepts_arg_count(args.len()) || fits_subcommand == Some(false) {
        return Err(CommandError::new(
            "ERR Wrong number of args calling Redis command from script",
        ));
    } else if fits_subcommand.is_none() {
        return Err(CommandError::new("ERR Unknown Redis command called from script"));
    } else if command.is_script() {
        return Err(CommandError::new(NOT_ALLOWED));
    }
    for (database, rights) in command.rights(call.database, args) {
        if !may_write && rights.without(Rights::WRITE) != rights {
            return Err(CommandError::new(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        match rights.without(granted(call, database)?) {
            Rights::NONE => {}
            Rights::WRITE => {
                return Err(CommandError::new(
                    "NOPERM this script may not write: the user lacks the permission",
                ));
            }
            _ => {
                return Err(CommandError::formatted(format!(
                    "NOPERM this script may not run '{}': the user may not read database {database}",
                    command.name
                )));
            }
        }
    }
    let inner = ReplyWriter::new(Vec::new(), call.context.limits.reply_max_bytes, false);
    let outer = std::mem::replace(&mut call.reply, inner);
    let result = command.run(call, args);
    let mut encoded = Bytes::from(std::mem::replace(&mut call.reply, outer).buffer);
    result.map(|()| read_reply(&mut encoded).unwrap_or(Reply::Nil))
}

fn granted(call: &Call, database: u8) -> CommandResult<Rights> {
    call.grants[usize::from(database)].ok_or_else(|| {
        CommandError::formatted(format!(
            "ERR database {database} is not allowed from script: it is new, has another mode, or is \
             being restored. try: kvasir bucket set redis-{database} --mode serial"
        ))
    })
}

/// The message goes out once the request has ended.
pub(crate) fn publish(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (channel, payload) = (args[1].clone(), args[2].clone());
    if channel.len() > KEY_MAX_BYTES {
        let text = format!("ERR a channel or pattern is limited to {KEY_MAX_BYTES} bytes");
        return Err(CommandError::formatted(text));
    }
    call.check_value(&payload)?;
    // The messages are kept until the reply is complete.
    call.data.charge(PUBLISH_WORK + (channel.len() + payload.len()) / PUBLISHED_BYTES_PER_WORK)?;
    let receivers = call.data.keyspace.receivers(&channel);
    call.published.push(Published { database: call.database, channel, payload });
    call.reply.count(receivers as usize)
}

fn call_without_keys(call: &mut Call, args: &[Bytes]) -> CommandResult<Reply> {
    let text = |number: u64| Reply::Bulk(number.to_string().into());
    let clock_us = call.context.clock_us;
    match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
        (b"time", []) => {
            Ok(Reply::Array(vec![text(clock_us / 1_000_000), text(clock_us % 1_000_000)]))
        }
        (b"ping", []) => Ok(Reply::Status("PONG".to_string())),
        (b"ping" | b"echo", [text]) => Ok(Reply::Bulk(text.clone())),
        (b"select", [number]) => {
            let database = database(number)?;
            granted(call, database)?;
            call.database = database;
            Ok(Reply::Status("OK".to_string()))
        }
        _ => Err(CommandError::formatted((call.context.scripts.refuse)(&args[0]))),
    }
}

/// Splits off a reply in RESP2, or a score in RESP3. An array ends early if its command has met an
/// unloaded page.
pub(crate) fn read_reply(encoded: &mut Bytes) -> Option<Reply> {
    let end = encoded.iter().position(|byte| *byte == b'\r')?;
    let line = encoded.split_to(end + 2);
    let (mark, text) = (line[0], &line[1..end]);
    if mark == b'+' {
        return Some(Reply::Status(String::from_utf8_lossy(text).into()));
    } else if mark == b',' {
        return Some(Reply::Bulk(line.slice_ref(text)));
    }
    let number = parse_integer(text)?;
    Some(match (mark, usize::try_from(number)) {
        (b':', _) => Reply::Integer(number),
        (_, Err(_)) => Reply::Nil,
        (b'$', Ok(length)) => Reply::Bulk(encoded.split_to(length + 2).split_to(length)),
        (_, Ok(length)) => Reply::Array((0..length).map_while(|_| read_reply(encoded)).collect()),
    })
}

/// Collects the strings and scores of a reply.
pub(crate) fn flatten(reply: Reply, words: &mut Vec<Bytes>) {
    match reply {
        Reply::Bulk(word) => words.push(word),
        Reply::Array(items) => items.into_iter().for_each(|item| flatten(item, words)),
        _ => {}
    }
}

fn write_reply(writer: &mut ReplyWriter, reply: &Reply) -> CommandResult {
    match reply {
        Reply::Nil => writer.null(),
        Reply::Integer(number) => writer.integer(*number),
        Reply::Bulk(bytes) => writer.bulk(bytes),
        Reply::Status(text) => writer.simple(text),
        Reply::Error(text) => writer.error(text.as_bytes()),
        Reply::Double(text) => writer.double(text),
        Reply::Array(items) => {
            writer.array(items.len())?;
            items.iter().try_for_each(|item| write_reply(writer, item))
        }
        Reply::Set(items) => {
            writer.set(items.len())?;
            items.iter().try_for_each(|item| write_reply(writer, item))
        }
        Reply::Map(pairs) => {
            writer.map(pairs.len())?;
            pairs
                .iter()
                .flat_map(|(name, value)| [name, value])
                .try_for_each(|item| write_reply(writer, item))
        }
    }
}
