//! Commands on keys of any type: deleting, testing, renaming, copying and moving.

use bytes::Bytes;
use kvasir_core::ring::DATABASES;
use kvasir_core::version::RedisType;

use crate::access::KeyAccess;
use crate::call::{Call, check_key, integer, is_valid_key};
use crate::collection::Collection;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Entry;

pub(crate) fn del(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let mut deleted = 0;
    for key in &args[1..] {
        if call.peek(key).is_some() {
            call.overwrite(key, None)?;
            deleted += 1;
        }
    }
    call.reply.count(deleted)
}

/// Also runs `TOUCH`, since access times are not kept. A repeated key counts again.
pub(crate) fn exists(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let present = args[1..].iter().filter(|key| call.read(key).is_some()).count();
    call.reply.count(present)
}

pub(crate) fn type_of(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let name = call.read(&args[1]).map_or("none", |entry| entry.kind.name());
    call.reply.simple(name)
}

pub(crate) fn rename(call: &mut Call, args: &[Bytes]) -> CommandResult {
    rename_key(call, &args[1], &args[2], true)?;
    call.reply.ok()
}

pub(crate) fn renamenx(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let is_moved = rename_key(call, &args[1], &args[2], false)?;
    call.reply.integer(is_moved)
}

/// Returns whether the key was moved.
fn rename_key(call: &mut Call, from: &Bytes, to: &Bytes, replaces: bool) -> CommandResult<bool> {
    check_destination(from, to)?;
    let entry = call.peek(from).ok_or(CommandError::NO_SUCH_KEY)?;
    let old = call.peek(to);
    if from == to || (old.is_some() && !replaces) {
        return Ok(false);
    }
    match entry.tree() {
        Some(_) => Collection::of(call, from, entry)?.rename(call, to)?,
        None => store(call, to, old, entry)?,
    }
    call.overwrite(from, None).map(|()| true)
}

/// An invalid destination fails even if the source is absent, unless that is invalid too.
fn check_destination(from: &[u8], to: &[u8]) -> CommandResult {
    if is_valid_key(from) { check_key(to) } else { Ok(()) }
}

/// Stores a string or an inline collection under another key, which holds `old`.
fn store(call: &mut Call, key: &Bytes, old: Option<Entry>, entry: Entry) -> CommandResult {
    if entry.kind == RedisType::String {
        call.check_value(&entry.value)?;
    }
    call.update(key, old.as_ref(), Some(entry))
}

#[derive(Default)]
struct CopyOptions {
    replaces: bool,
    database: Option<u8>,
}

impl CopyOptions {
    fn parse(mut args: &[Bytes]) -> CommandResult<Self> {
        let mut options = Self::default();
        while let Some(arg) = args.split_off_first() {
            if arg.eq_ignore_ascii_case(b"replace") {
                options.replaces = true;
            } else if arg.eq_ignore_ascii_case(b"db")
                && let Some(number) = args.split_off_first()
            {
                options.database = Some(database(number)?);
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(options)
    }
}

pub(crate) fn database(text: &[u8]) -> CommandResult<u8> {
    let Ok(number) = i32::try_from(integer(text)?) else {
        // The missing word is Redis's.
        let text = "ERR value is out of range, value must between -2147483648 and 2147483647";
        return Err(CommandError::new(text));
    };
    let number = u8::try_from(number).ok().filter(|number| usize::from(*number) < DATABASES.len());
    number.ok_or(CommandError::new("ERR DB index is out of range"))
}

pub(crate) fn copy_access(args: &[Bytes], position: usize) -> KeyAccess {
    let mut access = KeyAccess::READ;
    if let (2, Ok(options)) = (position, CopyOptions::parse(&args[3..])) {
        access = KeyAccess::READ_WRITE;
        access.database = options.database;
    }
    access
}

pub(crate) fn copy(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let is_copied = copy_key(call, &args[1], &args[2], CopyOptions::parse(&args[3..])?)?;
    call.reply.integer(is_copied)
}

/// Returns whether the key was copied.
fn copy_key(
    call: &mut Call,
    from: &Bytes,
    to: &Bytes,
    options: CopyOptions,
) -> CommandResult<bool> {
    let (from_database, to_database) = (call.database, options.database.unwrap_or(call.database));
    if to_database == from_database && from == to {
        return Err(CommandError::new("ERR source and destination objects are the same"));
    }
    check_destination(from, to)?;
    let Some(entry) = call.read(from) else { return Ok(false) };
    call.database = to_database;
    let old = call.peek(to);
    let is_copied = old.is_none() || options.replaces;
    if is_copied && entry.tree().is_some() {
        Collection::of(call, from, entry)?.copy(call, to)?;
    } else if is_copied {
        store(call, to, old, entry)?;
    }
    call.database = from_database;
    Ok(is_copied)
}

/// The second argument of `MOVE` stands for its key in that database.
pub(crate) fn move_access(args: &[Bytes], position: usize) -> KeyAccess {
    let mut access = KeyAccess::READ_WRITE;
    access.position = Some(1);
    access.database = database(&args[2]).ok().filter(|_| position == 2);
    access
}

/// The names of pages contain their database, so a large collection is copied.
pub(crate) fn move_key(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let options = CopyOptions { replaces: false, database: Some(database(&args[2])?) };
    let is_moved = copy_key(call, &args[1], &args[1], options)?;
    if is_moved {
        call.overwrite(&args[1], None)?;
    }
    call.reply.integer(is_moved)
}

#[cfg(test)]
mod tests {
    use crate::tests::{INVALID_KEY, MemoryKeyspace, NOT_AN_INTEGER, SYNTAX};

    #[test]
    fn present_keys_are_counted() {
        MemoryKeyspace::new()
            .expect(&[
                ("mset a 1 b 2; exists a a c; touch a b; type a", "+OK :2 :2 +string"),
                ("del a a c; unlink a b; type a", ":1 :1 +none"),
            ])
            .expect_unchanged(&[("del a ''; exists ''", ":0 :0")]);
    }

    #[test]
    fn rename_moves_value_and_deadline() {
        MemoryKeyspace::new()
            .expect(&[
                ("setex a 5 v; set b w; rename a b; mget a b; ttl b", "+OK +OK +OK *2 $-1 $1 v :5"),
                ("renamenx b c; exists b; set d w", ":1 :0 +OK"),
            ])
            .expect_unchanged(&[
                ("rename c c; renamenx c c; renamenx c d", "+OK :0 :0"),
                ("rename a a", "-ERR no such key"),
                ("renamenx '' ''", "-ERR no such key"),
                ("rename c ''", INVALID_KEY),
            ]);
    }

    #[test]
    fn copy_reaches_other_databases() {
        let mut keyspace = MemoryKeyspace::new();
        keyspace
            .expect(&[
                ("setex a 5 v; copy a b; ttl b; set c w", "+OK :1 :5 +OK"),
                ("copy c b REPLACE; ttl b; copy a a db 3 db 15; get c", ":1 :-1 :1 $1 w"),
            ])
            .expect_unchanged(&[
                ("copy a b; copy none b replace; copy a a db 15", ":0 :0 :0"),
                ("copy a a db 0", "-ERR source and destination objects are the same"),
                ("copy a b db 16", "-ERR DB index is out of range"),
                (
                    "copy a b db 2147483648",
                    "-ERR value is out of range, value must between -2147483648 and 2147483647",
                ),
                ("copy a b db x", NOT_AN_INTEGER),
                ("copy a b db", SYNTAX),
                ("copy a ''", INVALID_KEY),
            ]);
        assert_eq!(keyspace.entries[&(15, "a".into())], keyspace.entries[&(0, "a".into())]);
    }
}
