//! Commands on deadlines: `EXPIRE`, `TTL`, `PERSIST` and their variants.

use bytes::Bytes;

use crate::call::{Call, integer, keyword};
use crate::error::{CommandError, CommandResult};

/// How a command states a deadline. The constants are named after the options of `SET`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct TimeFormat {
    unit_ms: u16,
    is_relative: bool,
}

impl TimeFormat {
    pub const EX: Self = Self { unit_ms: 1_000, is_relative: true };
    pub const PX: Self = Self { unit_ms: 1, is_relative: true };
    pub const EXAT: Self = Self { unit_ms: 1_000, is_relative: false };
    pub const PXAT: Self = Self { unit_ms: 1, is_relative: false };

    fn origin_ms(self, call: &Call) -> u64 {
        if self.is_relative { call.context.now_ms } else { 0 }
    }

    /// Returns the deadline in Unix milliseconds, or 0 for any time before 1970.
    fn deadline(self, call: &Call, time: i64) -> CommandResult<u64> {
        let ms = time.checked_mul(self.unit_ms.into());
        let deadline_ms = ms.and_then(|ms| ms.checked_add_unsigned(self.origin_ms(call)));
        deadline_ms.map(|ms| ms.max(0).unsigned_abs()).ok_or_else(|| invalid_time(call))
    }

    /// Parses a time as `SET` and `GETEX` do. Unlike `EXPIRE`, they take only positive numbers.
    pub fn positive_deadline(self, call: &Call, text: &[u8]) -> CommandResult<u64> {
        match integer(text)? {
            ..=0 => Err(invalid_time(call)),
            time => self.deadline(call, time),
        }
    }
}

fn invalid_time(call: &Call) -> CommandError {
    CommandError::formatted(format!("ERR invalid expire time in '{}' command", call.name))
}

/// The options of `EXPIRE`.
struct Conditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl Conditions {
    fn parse(args: &[Bytes]) -> CommandResult<Self> {
        let mut chosen = [false; 4];
        for arg in args {
            let index = keyword(arg, &[("nx", 0), ("xx", 1), ("gt", 2), ("lt", 3)]);
            let unsupported = || CommandError::quoting("ERR Unsupported option ", arg, "");
            chosen[index.ok_or_else(unsupported)?] = true;
        }
        let [nx, xx, gt, lt] = chosen;
        if nx && (xx || gt || lt) {
            let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
            return Err(CommandError::new(text));
        }
        if gt && lt {
            let text = "ERR GT and LT options at the same time are not compatible";
            return Err(CommandError::new(text));
        }
        Ok(Self { nx, xx, gt, lt })
    }

    /// A key without a deadline counts as expiring infinitely late.
    fn allow(&self, old_ms: Option<u64>, new_ms: u64) -> bool {
        match old_ms {
            None => !self.xx && !self.gt,
            Some(old_ms) => {
                !self.nx && (!self.gt || new_ms > old_ms) && (!self.lt || new_ms < old_ms)
            }
        }
    }
}

pub(crate) fn expire(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_deadline(call, args, TimeFormat::EX)
}

pub(crate) fn pexpire(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_deadline(call, args, TimeFormat::PX)
}

pub(crate) fn expireat(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_deadline(call, args, TimeFormat::EXAT)
}

pub(crate) fn pexpireat(call: &mut Call, args: &[Bytes]) -> CommandResult {
    set_deadline(call, args, TimeFormat::PXAT)
}

/// A deadline that is not in the future deletes the key.
fn set_deadline(call: &mut Call, args: &[Bytes], format: TimeFormat) -> CommandResult {
    let conditions = Conditions::parse(&args[3..])?;
    let deadline_ms = format.deadline(call, integer(&args[2])?)?;
    let old = call.peek(&args[1]).filter(|old| conditions.allow(old.deadline_ms, deadline_ms));
    if let Some(old) = &old {
        call.update(&args[1], Some(old), call.entry_until(old.clone(), Some(deadline_ms)))?;
    }
    call.reply.integer(old.is_some())
}

pub(crate) fn persist(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let old = call.peek(&args[1]).filter(|old| old.deadline_ms.is_some());
    if let Some(old) = &old {
        call.update(&args[1], Some(old), call.entry_until(old.clone(), None))?;
    }
    call.reply.integer(old.is_some())
}

pub(crate) fn ttl(call: &mut Call, args: &[Bytes]) -> CommandResult {
    reply_deadline(call, &args[1], TimeFormat::EX)
}

pub(crate) fn pttl(call: &mut Call, args: &[Bytes]) -> CommandResult {
    reply_deadline(call, &args[1], TimeFormat::PX)
}

pub(crate) fn expiretime(call: &mut Call, args: &[Bytes]) -> CommandResult {
    reply_deadline(call, &args[1], TimeFormat::EXAT)
}

pub(crate) fn pexpiretime(call: &mut Call, args: &[Bytes]) -> CommandResult {
    reply_deadline(call, &args[1], TimeFormat::PXAT)
}

/// Rounds to the nearest unit.
fn reply_deadline(call: &mut Call, key: &Bytes, format: TimeFormat) -> CommandResult {
    let Some(entry) = call.read(key) else { return call.reply.integer(-2) };
    let Some(deadline_ms) = entry.deadline_ms else { return call.reply.integer(-1) };
    let ms = deadline_ms.saturating_sub(format.origin_ms(call));
    let unit_ms = u64::from(format.unit_ms);
    let time = ms.saturating_add(unit_ms / 2) / unit_ms;
    call.reply.integer(i64::try_from(time).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use crate::tests::{MemoryKeyspace, NOT_AN_INTEGER};

    #[test]
    fn deadlines_are_set_and_read_in_every_format() {
        MemoryKeyspace::new().expect(&[
            ("ttl k; expire k 1; persist k; set k v; pexpiretime k", ":-2 :0 :0 +OK :-1"),
            ("expire k 2; pttl k; expireat k 1003; pexpiretime k", ":1 :2000 :1 :1003000"),
            ("pexpire k 1499; ttl k; expiretime k", ":1 :1 :1001"),
            ("pexpireat k 1001500; ttl k; expiretime k", ":1 :2 :1002"),
            ("persist k; persist k; ttl k", ":1 :0 :-1"),
            ("expire k 0; exists k; set k v; pexpireat k -5; exists k", ":1 :0 +OK :1 :0"),
        ]);
    }

    #[test]
    fn conditions_take_no_deadline_for_the_latest() {
        MemoryKeyspace::new().expect(&[
            ("set k v; expire k 5 xx; expire k 5 gt; expire k 5 xx lt", "+OK :0 :0 :0"),
            ("expire k 5 LT; expire k 9 nx; expire k 5 gt; expire k 5 lt", ":1 :0 :0 :0"),
            ("expire k 6 gt; expire k 4 lt xx; expire k -1 gt; ttl k", ":1 :1 :0 :4"),
            ("persist k; expire k 5 nx", ":1 :1"),
        ]);
    }

    #[test]
    fn errors_and_equal_deadlines_change_nothing() {
        MemoryKeyspace::new().expect(&[("setex k 5 v", "+OK")]).expect_unchanged(&[
            ("expire k 5; expire '' 5", ":1 :0"),
            ("expire k x", NOT_AN_INTEGER),
            ("expire k x a\r\nb\n", "-ERR Unsupported option a  b"),
            ("expire k 1 gt lt", "-ERR GT and LT options at the same time are not compatible"),
            (
                "expire k 1 nx gt",
                "-ERR NX and XX, GT or LT options at the same time are not compatible",
            ),
            ("expire k -9223372036854776", "-ERR invalid expire time in 'expire' command"),
            ("pexpire k 9223372036854775807", "-ERR invalid expire time in 'pexpire' command"),
        ]);
    }

    #[test]
    fn key_in_its_last_millisecond_is_kept_by_writes() {
        let mut keyspace = MemoryKeyspace::new();
        keyspace.expect(&[("psetex k 1 1", "+OK")]).now_ms += 1;
        keyspace.expect(&[("incr k; set k 5 keepttl; rename k l; pttl l", ":2 +OK +OK :0")]);
    }
}
