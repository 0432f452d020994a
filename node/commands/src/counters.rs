//! Commands on strings that hold numbers: `INCR` and its variants.

use core::fmt::NumBuffer;

use bytes::Bytes;
use kvasir_core::redis::number::RedisFloat;
use kvasir_core::version::RedisType;

use crate::call::{Call, integer};
use crate::error::{CommandError, CommandResult};

/// Redis takes no longer text for a float.
const FLOAT_MAX_BYTES: usize = 5 * 1024 - 1;

pub(crate) fn incr(call: &mut Call, args: &[Bytes]) -> CommandResult {
    add(call, &args[1], 1)
}

pub(crate) fn decr(call: &mut Call, args: &[Bytes]) -> CommandResult {
    add(call, &args[1], -1)
}

pub(crate) fn incrby(call: &mut Call, args: &[Bytes]) -> CommandResult {
    add(call, &args[1], integer(&args[2])?)
}

pub(crate) fn decrby(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let amount = integer(&args[2])?.checked_neg();
    add(call, &args[1], amount.ok_or(CommandError::new("ERR decrement would overflow"))?)
}

fn add(call: &mut Call, key: &Bytes, amount: i64) -> CommandResult {
    let old = call.peek_as(key, RedisType::String)?;
    let sum = add_integers(old.as_ref().map_or(Ok(0), |old| integer(&old.value))?, amount)?;
    call.update_value(key, old.as_ref(), integer_text(sum))?;
    call.reply.integer(sum)
}

pub(crate) fn add_integers(number: i64, amount: i64) -> CommandResult<i64> {
    number.checked_add(amount).ok_or(CommandError::new("ERR increment or decrement would overflow"))
}

pub(crate) fn integer_text(number: i64) -> Bytes {
    Bytes::copy_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes())
}

pub(crate) fn float(text: &[u8]) -> CommandResult<RedisFloat> {
    let number = if text.len() <= FLOAT_MAX_BYTES { RedisFloat::parse(text) } else { None };
    number.ok_or(CommandError::NOT_A_FLOAT)
}

/// Returns the sum as text.
pub(crate) fn add_floats(number: RedisFloat, amount: RedisFloat) -> CommandResult<Bytes> {
    let sum = number.checked_add(amount).map(RedisFloat::to_bytes);
    sum.ok_or(CommandError::new("ERR increment would produce NaN or Infinity"))
}

/// The reply is a bulk string in RESP3 too.
pub(crate) fn incrbyfloat(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let old = call.peek_as(&args[1], RedisType::String)?;
    let number = old.as_ref().map_or(Ok(RedisFloat::from_integer(0)), |old| float(&old.value))?;
    let value = add_floats(number, float(&args[2])?)?;
    call.update_value(&args[1], old.as_ref(), value.clone())?;
    call.reply.bulk(&value)
}

#[cfg(test)]
mod tests {
    use crate::tests::{INVALID_KEY, MemoryKeyspace, NOT_AN_INTEGER};

    #[test]
    fn integers_are_added_within_64_bits() {
        MemoryKeyspace::new()
            .expect(&[
                ("incr n; incrby n 10; decr n; decrby n 15; get n", ":1 :11 :10 :-5 $2 -5"),
                ("expire n 5; incr n; ttl n; incrby zero 0; get zero", ":1 :-4 :5 :0 $1 0"),
                ("mset max 9223372036854775807 padded 01", "+OK"),
            ])
            .expect_unchanged(&[
                ("incr max", "-ERR increment or decrement would overflow"),
                ("decrby n -9223372036854775808", "-ERR decrement would overflow"),
                ("incr padded", NOT_AN_INTEGER),
                ("incrby n 1.0", NOT_AN_INTEGER),
                ("incr ''", INVALID_KEY),
                ("incrby n 0", ":-4"),
            ]);
    }

    #[test]
    fn floats_are_added_as_decimals() {
        MemoryKeyspace::new()
            .expect(&[
                ("incrbyfloat f 0.1; expire f 5; incrbyfloat f 2e-1; ttl f", "$3 0.1 :1 $3 0.3 :5"),
                ("incrbyfloat f 0.7; incr f; set text x", "$1 1 :2 +OK"),
            ])
            .expect_unchanged(&[
                ("incrbyfloat f inf", "-ERR increment would produce NaN or Infinity"),
                ("incrbyfloat f nan", "-ERR value is not a valid float"),
                ("incrbyfloat f 0*5120", "-ERR value is not a valid float"),
                ("incrbyfloat text 1", "-ERR value is not a valid float"),
            ]);
    }
}
