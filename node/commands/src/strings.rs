//! Commands on strings: `GET`, `SET`, their variants, and ranges of bytes.

use bytes::Bytes;
use kvasir_core::version::RedisType;

use crate::access::KeyAccess;
use crate::call::{Call, check_key, integer, keyword};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Entry;
use crate::ttl::TimeFormat;

/// The options of `SET` and `GETEX`. Each may be repeated, and then its last time counts.
#[derive(Default)]
struct Options<'a> {
    /// `XX` or `NX`.
    must_exist: Option<bool>,
    returns_old: bool,
    expiry: Option<Expiry>,
    /// The argument of [`Expiry::Given`]. Its errors come after those of the syntax.
    time: &'a [u8],
}

#[derive(Clone, Copy, PartialEq)]
enum Expiry {
    Keep,
    Persist,
    Given(TimeFormat),
}

#[derive(Clone, Copy)]
enum OptionWord {
    MustExist(bool),
    Get,
    Expiry(Expiry),
}

const TIME_WORDS: &[(&str, OptionWord)] = &[
    ("ex", OptionWord::Expiry(Expiry::Given(TimeFormat::EX))),
    ("px", OptionWord::Expiry(Expiry::Given(TimeFormat::PX))),
    ("exat", OptionWord::Expiry(Expiry::Given(TimeFormat::EXAT))),
    ("pxat", OptionWord::Expiry(Expiry::Given(TimeFormat::PXAT))),
];
const SET_WORDS: &[(&str, OptionWord)] = &[
    ("nx", OptionWord::MustExist(false)),
    ("xx", OptionWord::MustExist(true)),
    ("get", OptionWord::Get),
    ("keepttl", OptionWord::Expiry(Expiry::Keep)),
];
const GETEX_WORDS: &[(&str, OptionWord)] = &[("persist", OptionWord::Expiry(Expiry::Persist))];

impl<'a> Options<'a> {
    /// Accepts the command's own `words`, and those that give a time.
    fn parse(mut args: &'a [Bytes], words: &[(&str, OptionWord)]) -> CommandResult<Self> {
        let mut options = Self::default();
        while let Some(arg) = args.split_off_first() {
            match keyword(arg, TIME_WORDS).or_else(|| keyword(arg, words)) {
                Some(OptionWord::MustExist(new)) if options.must_exist != Some(!new) => {
                    options.must_exist = Some(new);
                }
                Some(OptionWord::Get) => options.returns_old = true,
                Some(OptionWord::Expiry(new)) if options.expiry.is_none_or(|old| old == new) => {
                    options.expiry = Some(new);
                    if let Expiry::Given(_) = new {
                        options.time = args.split_off_first().ok_or(CommandError::SYNTAX)?;
                    }
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }

    fn reveals_old(&self) -> bool {
        self.must_exist.is_some() || self.returns_old
    }

    fn needs_old(&self) -> bool {
        self.reveals_old() || self.expiry == Some(Expiry::Keep)
    }

    fn given_deadline(&self, call: &Call) -> CommandResult<Option<u64>> {
        match self.expiry {
            Some(Expiry::Given(format)) => format.positive_deadline(call, self.time).map(Some),
            _ => Ok(None),
        }
    }
}

fn reply_value(call: &mut Call, entry: Option<&Entry>) -> CommandResult {
    call.reply.bulk_or_null(entry.map(|entry| &entry.value[..]))
}

/// An absent key counts as an empty string.
pub(crate) fn value_of(entry: Option<&Entry>) -> &[u8] {
    entry.map_or(&[], |entry| &entry.value)
}

fn without_deadline(value: &Bytes) -> Option<Entry> {
    Some(Entry::string(value.clone(), None))
}

pub(crate) fn get(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let entry = call.read_as(&args[1], RedisType::String)?;
    reply_value(call, entry.as_ref())
}

pub(crate) fn mget(call: &mut Call, args: &[Bytes]) -> CommandResult {
    call.reply.array(args.len() - 1)?;
    args[1..].iter().try_for_each(|key| {
        let entry = call.read(key).filter(|entry| entry.kind == RedisType::String);
        reply_value(call, entry.as_ref())
    })
}

pub(crate) fn set_access(args: &[Bytes], _: usize) -> KeyAccess {
    match Options::parse(&args[3..], SET_WORDS) {
        Ok(options) if options.reveals_old() => KeyAccess::READ_WRITE,
        Ok(options) if options.needs_old() => KeyAccess::WRITE,
        _ => KeyAccess::OVERWRITE,
    }
}

pub(crate) fn set(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_with(call, &args[1], &args[2], &Options::parse(&args[3..], SET_WORDS)?)
}

pub(crate) fn setex(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let expiry = Some(Expiry::Given(TimeFormat::EX));
    set_with(call, &args[1], &args[3], &Options { expiry, time: &args[2], ..Options::default() })
}

pub(crate) fn psetex(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let expiry = Some(Expiry::Given(TimeFormat::PX));
    set_with(call, &args[1], &args[3], &Options { expiry, time: &args[2], ..Options::default() })
}

pub(crate) fn getset(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_with(call, &args[1], &args[2], &Options { returns_old: true, ..Options::default() })
}

fn set_with(call: &mut Call, key: &Bytes, value: &Bytes, options: &Options) -> CommandResult {
    let deadline_ms = options.given_deadline(call)?;
    call.check_value(value)?;
    let mut new = call.entry_until(Entry::string(value.clone(), None), deadline_ms);
    if !options.needs_old() {
        call.overwrite(key, new)?;
        return call.reply.ok();
    }
    let old =
        if options.returns_old { call.read_as(key, RedisType::String)? } else { call.peek(key) };
    let applies = options.must_exist.is_none_or(|must_exist| must_exist == old.is_some());
    if applies {
        if let (Some(Expiry::Keep), Some(old), Some(new)) = (options.expiry, &old, &mut new) {
            new.deadline_ms = old.deadline_ms;
        }
        call.update(key, old.as_ref(), new)?;
    }
    match (options.returns_old, applies) {
        (true, _) => reply_value(call, old.as_ref()),
        (false, true) => call.reply.ok(),
        (false, false) => call.reply.null(),
    }
}

pub(crate) fn getdel(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let old = call.read_as(&args[1], RedisType::String)?;
    call.update(&args[1], old.as_ref(), None)?;
    reply_value(call, old.as_ref())
}

pub(crate) fn getex_access(args: &[Bytes], _: usize) -> KeyAccess {
    if args.len() == 2 { KeyAccess::READ } else { KeyAccess::READ_WRITE }
}

pub(crate) fn getex(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let options = Options::parse(&args[2..], GETEX_WORDS)?;
    // As in Redis, an absent key takes precedence over an invalid time.
    let Some(old) = call.read_as(&args[1], RedisType::String)? else { return call.reply.null() };
    if options.expiry.is_some() {
        let new = call.entry_until(old.clone(), options.given_deadline(call)?);
        call.update(&args[1], Some(&old), new)?;
    }
    call.reply.bulk(&old.value)
}

/// Returns the keys and values of `MSET`, if all of them can be stored.
fn checked_pairs<'a>(call: &Call, args: &'a [Bytes]) -> CommandResult<&'a [[Bytes; 2]]> {
    let (pairs, []) = args[1..].as_chunks() else {
        return Err(CommandError::wrong_arity(call.name));
    };
    for [key, value] in pairs {
        check_key(key)?;
        call.check_value(value)?;
    }
    Ok(pairs)
}

fn set_pairs(call: &mut Call, pairs: &[[Bytes; 2]]) -> CommandResult {
    pairs.iter().try_for_each(|[key, value]| call.overwrite(key, without_deadline(value)))
}

pub(crate) fn mset(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_pairs(call, checked_pairs(call, args)?)?;
    call.reply.ok()
}

/// Also runs `SETNX`, which is the same for one key.
pub(crate) fn msetnx(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let pairs = checked_pairs(call, args)?;
    let applies = pairs.iter().all(|[key, _]| call.peek(key).is_none());
    if applies {
        set_pairs(call, pairs)?;
    }
    call.reply.integer(applies)
}

pub(crate) fn append(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let old = call.peek_as(&args[1], RedisType::String)?;
    let end = value_of(old.as_ref()).len();
    write_range(call, &args[1], old.as_ref(), end, &args[2])
}

/// Without bytes to write, `SETRANGE` only reads the length.
pub(crate) fn setrange_access(args: &[Bytes], _: usize) -> KeyAccess {
    if args[3].is_empty() { KeyAccess::READ } else { KeyAccess::WRITE }
}

pub(crate) fn setrange(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let Ok(offset) = usize::try_from(integer(&args[2])?) else {
        return Err(CommandError::new("ERR offset is out of range"));
    };
    let old = call.peek_as(&args[1], RedisType::String)?;
    if args[3].is_empty() {
        return call.reply.count(value_of(old.as_ref()).len());
    }
    write_range(call, &args[1], old.as_ref(), offset, &args[3])
}

/// Writes `bytes` at `offset`, fills any gap with zeros, and replies with the new length.
fn write_range(
    call: &mut Call,
    key: &Bytes,
    old: Option<&Entry>,
    offset: usize,
    bytes: &[u8],
) -> CommandResult {
    check_key(key)?;
    call.check_value(bytes)?;
    let end = offset.saturating_add(bytes.len());
    if end > call.context.limits.value_max_bytes {
        let text = "ERR string exceeds maximum allowed size (redis.value_max_bytes)";
        return Err(CommandError::new(text));
    }
    let old_value = value_of(old);
    let length = old_value.len().max(end);
    let mut value = Vec::with_capacity(length);
    value.extend_from_slice(old_value);
    value.resize(length, 0);
    value[offset..end].copy_from_slice(bytes);
    call.update_value(key, old, value.into())?;
    call.reply.count(length)
}

/// Both offsets are included. Negative ones count from the end of the value.
pub(crate) fn getrange(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (first, last) = (integer(&args[2])?, integer(&args[3])?);
    let entry = call.read_as(&args[1], RedisType::String)?;
    let value = value_of(entry.as_ref());
    let length = value.len() as i64;
    let resolve = |offset: i64| if offset < 0 { (length + offset).max(0) } else { offset };
    let is_inverted = last < first && first < 0;
    let (first, last) = (resolve(first), resolve(last).min(length - 1));
    if is_inverted || first > last {
        return call.reply.bulk(b"");
    }
    call.reply.bulk(&value[first as usize..=last as usize])
}

pub(crate) fn strlen(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let entry = call.read_as(&args[1], RedisType::String)?;
    call.reply.count(value_of(entry.as_ref()).len())
}

#[cfg(test)]
mod tests {
    use crate::tests::{INVALID_KEY, MemoryKeyspace, NOT_AN_INTEGER, SYNTAX, request};

    const TOO_LONG: &str = "-ERR value exceeds the limit of 64 bytes (redis.value_max_bytes, at \
                            most 16 MiB). try: split it across several keys";
    const GROWS_TOO_LONG: &str = "-ERR string exceeds maximum allowed size (redis.value_max_bytes)";

    #[test]
    fn set_follows_its_options() {
        MemoryKeyspace::new()
            .expect(&[
                ("set k 1 xx; get k", "$-1 $-1"),
                ("set k 1 NX nx; set k 2 nx; set k 2 nx get", "+OK $-1 $1 1"),
                ("set k 2 xx get ex 9 Ex 5; pttl k", "$1 1 :5000"),
                ("set k 3 keepttl; pttl k; set k 4; pttl k", "+OK :5000 +OK :-1"),
                ("set k 5 exat 1001; pttl k; set k 5 pxat 1000001; pttl k", "+OK :1000 +OK :1"),
                ("set k 6 exat 1000 get; exists k", "$1 5 :0"),
                ("setex k 2 v; pttl k; psetex k 2 w; pttl k", "+OK :2000 +OK :2"),
                ("getset k x; pttl k; setnx k y; setnx other y", "$1 w :-1 :0 :1"),
            ])
            .expect_unchanged(&[
                ("set k v nx xx", SYNTAX),
                ("set k v ex", SYNTAX),
                ("set k v ex 1 px 1", SYNTAX),
                ("set k v ex x keepttl", SYNTAX),
                ("set k v persist", SYNTAX),
                ("set k v get ex x", NOT_AN_INTEGER),
                ("set k v px 9223372036854775807", "-ERR invalid expire time in 'set' command"),
                ("setex k 0 v", "-ERR invalid expire time in 'setex' command"),
                ("set k v*65", TOO_LONG),
                ("set absent v nx exat 1", "+OK"),
                ("getset k x", "$1 x"),
            ]);
    }

    #[test]
    fn plain_writes_read_nothing() {
        let request = request(
            "set k v; set k v ex 1; set k v px 1; set k v exat 1; set k v pxat 2000000; \
             setex k 1 v; psetex k 1 v; mset k v l w",
        );
        let mut keyspace = MemoryKeyspace::new();
        keyspace.replies(&request);
        assert!(request.keys().all(|used| used.may_write && !used.needs_load));
        assert_eq!((keyspace.reads.len(), keyspace.puts.len()), (0, 9));
    }

    #[test]
    fn getex_and_getdel_change_only_present_keys() {
        MemoryKeyspace::new()
            .expect(&[
                ("set k v; getex k ex 5; getex k; ttl k", "+OK $1 v $1 v :5"),
                ("getex k persist; ttl k; getex k pxat 1; exists k", "$1 v :-1 $1 v :0"),
                ("set k v; getdel k; set k v nx", "+OK $1 v +OK"),
            ])
            .expect_unchanged(&[
                ("getdel absent; getex absent ex x; getex k persist", "$-1 $-1 $1 v"),
                ("getex k ex 0", "-ERR invalid expire time in 'getex' command"),
                ("getex absent keepttl", SYNTAX),
                ("getex k persist ex 1", SYNTAX),
            ]);
    }

    #[test]
    fn several_keys_are_set_wholly_or_not_at_all() {
        MemoryKeyspace::new()
            .expect(&[
                ("mset a 1 b 2 a 3; mget a none b", "+OK *3 $1 3 $-1 $1 2"),
                ("msetnx c 1 d 2 c 3; mget c d", ":1 *2 $1 3 $1 2"),
            ])
            .expect_unchanged(&[
                ("msetnx e 1 a 1", ":0"),
                ("mset e 1 f", "-ERR wrong number of arguments for 'mset' command"),
                ("mset e 1 '' 2", INVALID_KEY),
                ("msetnx e 1 f v*65", TOO_LONG),
            ]);
    }

    #[test]
    fn ranges_are_written_and_read() {
        MemoryKeyspace::new()
            .expect(&[
                ("append e ''; exists e", ":0 :1"),
                ("setex k 5 ab; append k cd; setrange k 1 X; ttl k", "+OK :4 :4 :5"),
                ("setrange k 5 Y; get k; strlen k", ":6 $6 aXcd\0Y :6"),
                ("setrange full 63 x", ":64"),
            ])
            .expect_unchanged(&[
                ("getrange k 1 2; substr k -1 99; getrange k -99 -98", "$2 Xc $1 Y $1 a"),
                ("getrange k 2 1; getrange k -98 -99; getrange none 0 -1", "$0  $0  $0 "),
                ("setrange k 999 ''; setrange none 0 ''; append k ''", ":6 :0 :6"),
                ("setrange k -1 x", "-ERR offset is out of range"),
                ("setrange k 9223372036854775807 x", GROWS_TOO_LONG),
                ("append full x", GROWS_TOO_LONG),
            ]);
    }

    #[test]
    fn invalid_keys_are_absent_and_cannot_be_created() {
        MemoryKeyspace::new().expect(&[("set k*4096 v", "+OK")]).expect_unchanged(&[
            ("get ''; strlen k*4097; set '' v xx; getdel ''", "$-1 :0 $-1 $-1"),
            ("set '' v", INVALID_KEY),
            ("getset k*4097 v", INVALID_KEY),
            ("append '' v", INVALID_KEY),
        ]);
    }
}
