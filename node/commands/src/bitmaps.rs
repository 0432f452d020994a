//! Commands on the bits of a string. Bit 0 is the highest of its first byte, and all beyond its end
//! are 0.

use std::ops::Range;

use bytes::Bytes;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::version::RedisType;

use crate::call::{Call, check_key, integer, keyword};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Entry;
use crate::strings::value_of;

/// As in Redis, although no value is that long.
const OFFSET_END: usize = 1 << 32;
/// Counting, searching or combining this many bytes takes a unit of work.
const BYTES_PER_WORK: usize = 128;

/// Parses the offset of a bit, which `unit` multiplies.
pub(crate) fn bit_offset(text: &[u8], unit: usize) -> CommandResult<usize> {
    let offset = parse_integer(text).and_then(|number| usize::try_from(number).ok());
    let offset = offset.and_then(|offset| offset.checked_mul(unit)).filter(|at| *at < OFFSET_END);
    offset.ok_or(CommandError::new("ERR bit offset is not an integer or out of range"))
}

pub(crate) fn bit(value: &[u8], offset: usize) -> bool {
    value.get(offset / 8).is_some_and(|byte| byte << (offset % 8) & 0x80 != 0)
}

pub(crate) fn set_bit(value: &mut [u8], offset: usize, is_set: bool) {
    let (byte, mask) = (&mut value[offset / 8], 0x80 >> (offset % 8));
    *byte = if is_set { *byte | mask } else { *byte & !mask };
}

/// Returns a copy of a key's value that has at least this many bits.
pub(crate) fn extended(call: &Call, old: Option<&Entry>, bits: usize) -> CommandResult<Vec<u8>> {
    let (old, max_bytes) = (value_of(old), call.context.limits.value_max_bytes);
    if bits.div_ceil(8) > max_bytes {
        return Err(CommandError::value_too_long(max_bytes));
    }
    let mut value = vec![0; old.len().max(bits.div_ceil(8))];
    value[..old.len()].copy_from_slice(old);
    Ok(value)
}

pub(crate) fn getbit(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let offset = bit_offset(&args[2], 1)?;
    let entry = call.read_as(&args[1], RedisType::String)?;
    call.reply.integer(bit(value_of(entry.as_ref()), offset))
}

pub(crate) fn setbit(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let offset = bit_offset(&args[2], 1)?;
    let is_set = keyword(&args[3], &[("0", false), ("1", true)]);
    let is_set = is_set.ok_or(CommandError::new("ERR bit is not an integer or out of range"))?;
    let old = call.peek_as(&args[1], RedisType::String)?;
    let mut value = extended(call, old.as_ref(), offset + 1)?;
    let was_set = bit(&value, offset);
    set_bit(&mut value, offset, is_set);
    call.update_value(&args[1], old.as_ref(), value.into())?;
    call.reply.integer(was_set)
}

/// Parses `BYTE` or `BIT` to its number of bits.
fn unit(word: Option<&Bytes>) -> CommandResult<usize> {
    word.map_or(Some(8), |word| keyword(word, &[("byte", 8), ("bit", 1)]))
        .ok_or(CommandError::SYNTAX)
}

/// Returns the bits from the first unit to the last. Negative ones count from the end.
fn bits_between(value: &[u8], (first, last): (i64, i64), unit: usize) -> Range<usize> {
    let length = (value.len() * 8 / unit) as i64;
    let resolve = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    match (resolve(first), resolve(last).min(length - 1)) {
        (first, last) if first > last => 0..0,
        (first, last) => first as usize * unit..(last as usize + 1) * unit,
    }
}

/// Splits bits into those before the whole bytes, the bytes, and those after them.
fn split(bits: Range<usize>) -> [Range<usize>; 3] {
    let start = bits.start.next_multiple_of(8).min(bits.end);
    let end = (bits.end / 8 * 8).max(start);
    [bits.start..start, start / 8..end / 8, end..bits.end]
}

pub(crate) fn bitcount(call: &mut Call, args: &[Bytes]) -> CommandResult {
    // As in Redis, an absent key takes precedence over invalid arguments.
    let Some(Entry { value, .. }) = call.read_as(&args[1], RedisType::String)? else {
        return call.reply.count(0);
    };
    let (first, last) = match &args[2..] {
        [] => (0, -1),
        [first, last] | [first, last, _] => (integer(first)?, integer(last)?),
        _ => return Err(CommandError::SYNTAX),
    };
    if last < first && first < 0 {
        return call.reply.count(0);
    }
    let [before, bytes, after] = split(bits_between(&value, (first, last), unit(args.get(4))?));
    call.data.charge(bytes.len() / BYTES_PER_WORK)?;
    let (words, rest) = value[bytes].as_chunks();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word));
    let whole: u32 =
        words.chain(rest.iter().map(|byte| u64::from(*byte))).map(u64::count_ones).sum();
    call.reply.count(whole as usize + before.chain(after).filter(|at| bit(&value, *at)).count())
}

pub(crate) fn bitpos(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let wanted = match integer(&args[2])? {
        number @ (0 | 1) => number == 1,
        _ => return Err(CommandError::new("ERR The bit argument must be 1 or 0.")),
    };
    let Some(Entry { value, .. }) = call.read_as(&args[1], RedisType::String)? else {
        return call.reply.integer(if wanted { -1 } else { 0 });
    };
    if args.len() > 6 {
        return Err(CommandError::SYNTAX);
    }
    let number = |at: usize| args.get(at).map(|text| integer(text)).transpose();
    let (first, unit, last) = (number(3)?, unit(args.get(5))?, number(4)?);
    let bits = bits_between(&value, (first.unwrap_or(0), last.unwrap_or(-1)), unit);
    let ([before, bytes, after], other) = (split(bits.clone()), if wanted { 0 } else { u8::MAX });
    let skipped = value[bytes.clone()].iter().take_while(|byte| **byte == other).count();
    call.data.charge(4 * skipped / BYTES_PER_WORK)?;
    let mut candidates = before.chain((bytes.start + skipped) * 8..bytes.end * 8).chain(after);
    match candidates.find(|at| bit(&value, *at) == wanted) {
        Some(at) => call.reply.count(at),
        None if !wanted && last.is_none() && !bits.is_empty() => call.reply.count(bits.end),
        None => call.reply.integer(-1),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
}

fn combine(result: &mut [u8], other: &[u8], operator: impl Fn(u8, u8) -> u8) {
    let (common, rest) = result.split_at_mut(other.len());
    common.iter_mut().zip(other).for_each(|(byte, other)| *byte = operator(*byte, *other));
    rest.iter_mut().for_each(|byte| *byte = operator(*byte, 0));
}

pub(crate) fn bitop(call: &mut Call, args: &[Bytes]) -> CommandResult {
    use Operator::{And, Not, Or, Xor};
    let operator = keyword(&args[1], &[("and", And), ("or", Or), ("xor", Xor), ("not", Not)]);
    let operator = operator.ok_or(CommandError::SYNTAX)?;
    if operator == Not && args.len() != 4 {
        return Err(CommandError::new("ERR BITOP NOT must be called with a single source key."));
    }
    let sources = args[3..].iter().map(|key| call.read_as(key, RedisType::String));
    let sources = sources.collect::<CommandResult<Vec<_>>>()?;
    let values = || sources.iter().map(|source| value_of(source.as_ref()));
    let length = values().map(<[u8]>::len).max().unwrap_or(0);
    check_key(&args[2])?;
    call.data.copy(length)?;
    call.data.charge(length / BYTES_PER_WORK * sources.len())?;
    let mut result = vec![if matches!(operator, And | Not) { u8::MAX } else { 0 }; length];
    values().for_each(|value| match operator {
        And => combine(&mut result, value, |byte, other| byte & other),
        Or => combine(&mut result, value, |byte, other| byte | other),
        Xor | Not => combine(&mut result, value, |byte, other| byte ^ other),
    });
    if length > 0 || call.peek(&args[2]).is_some() {
        call.overwrite(&args[2], (length > 0).then(|| Entry::string(result.into(), None)))?;
    }
    call.reply.count(length)
}

#[cfg(test)]
mod tests {
    use crate::tests::{MemoryKeyspace, SYNTAX, WRONG_TYPE};

    #[test]
    fn bits_are_set_counted_found_and_combined() {
        MemoryKeyspace::new()
            .expect(&[
                ("setex k 5 @; setbit k 7 1; setbit k 7 1; get k; ttl k", "+OK :0 :1 $1 A :5"),
                (
                    "setbit k 29 1; strlen k; setbit zero 9 0; strlen zero; sadd s m",
                    ":0 :4 :0 :2 :1",
                ),
                ("set a c; set b ab; bitop and d a b; get d", "+OK +OK :2 $2 a\0"),
                ("bitop xor d a b a; get d; bitop not d zero; bitcount d", ":2 $2 ab :2 :16"),
                ("bitpos d 0; bitpos d 0 0 -1; bitop or d none; exists d", ":16 :-1 :0 :0"),
            ])
            .expect_unchanged(&[
                ("getbit k 1; getbit k 4294967295; bitcount k; bitcount k 1 -1", ":1 :0 :3 :1"),
                ("bitcount k 2 28 bit; bitcount k 1 1 bit; bitcount k -1 -2", ":1 :1 :0"),
                ("bitpos k 1 1; bitpos k 1 2 6 bit; bitpos k 0 1 9 bit", ":29 :-1 :2"),
                ("bitcount k 0", SYNTAX),
                ("bitop or d a s", WRONG_TYPE),
                ("getbit k 4294967296", "-ERR bit offset is not an integer or out of range"),
                (
                    "setbit k 512 1",
                    "-ERR value exceeds the limit of 64 bytes (redis.value_max_bytes, at most 16 \
                     MiB). try: split it across several keys",
                ),
            ]);
    }
}
