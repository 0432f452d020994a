//! `BITFIELD` and `BITFIELD_RO`: integers of any width, at any bit of a string.

use bytes::Bytes;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::version::RedisType;

use crate::bitmaps::{bit, bit_offset, extended, set_bit};
use crate::call::{Call, integer, keyword};
use crate::data::ELEMENT_WORK;
use crate::error::{CommandError, CommandResult};
use crate::strings::value_of;

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

const OVERFLOWS: &[(&str, Overflow)] =
    &[("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];

#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    bits: usize,
    offset: usize,
}

#[derive(Clone, Copy)]
enum Operation {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

impl Field {
    /// Parses a type such as `u8`, and an offset in bits or, after `#`, in fields.
    fn parse(kind: &[u8], offset: &[u8]) -> CommandResult<Self> {
        let (is_signed, bits) = match kind
            .split_first()
            .map(|(sign, bits)| (sign, parse_integer(bits)))
        {
            Some((b'i', Some(bits @ 1..=64))) => (true, bits as usize),
            Some((b'u', Some(bits @ 1..=63))) => (false, bits as usize),
            _ => {
                return Err(CommandError::new(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                     supported but i64 is.",
                ));
            }
        };
        let (offset, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |index| (index, bits));
        Ok(Self { is_signed, bits, offset: bit_offset(offset, unit)? })
    }

    /// Returns a number that fits, or `None` for an overflow that fails.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let (span, min) = (1 << self.bits, if self.is_signed { -1 << (self.bits - 1) } else { 0 });
        let fitted = match overflow {
            Overflow::Wrap => (number - min).rem_euclid(span) + min,
            Overflow::Saturate => number.clamp(min, min + span - 1),
            Overflow::Fail => Some(number).filter(|number| (min..min + span).contains(number))?,
        };
        fitted.try_into().ok()
    }

    fn get(self, value: &[u8]) -> i64 {
        let bits = (self.offset..self.offset + self.bits).map(|at| i128::from(bit(value, at)));
        self.fit(bits.fold(0, |all, bit| all << 1 | bit), Overflow::Wrap).unwrap_or_default()
    }

    /// Returns what it has stored.
    fn set(self, value: &mut [u8], number: i128, overflow: Overflow) -> Option<i64> {
        let number = self.fit(number, overflow)?;
        for (at, shift) in (self.offset..).zip((0..self.bits).rev()) {
            set_bit(value, at, number >> shift & 1 == 1);
        }
        Some(number)
    }

    fn apply(self, value: &mut [u8], operation: Operation) -> Option<i64> {
        let old = self.get(value);
        match operation {
            Operation::Get => Some(old),
            Operation::Set(number, overflow) => {
                // As in Redis, a negative number is too large for an unsigned field.
                let number =
                    if self.is_signed { number.into() } else { number.cast_unsigned().into() };
                self.set(value, number, overflow).map(|_| old)
            }
            Operation::Increment(amount, overflow) => {
                self.set(value, i128::from(old) + i128::from(amount), overflow)
            }
        }
    }
}

fn parse(mut args: &[Bytes]) -> CommandResult<Vec<(Field, Operation)>> {
    let (mut steps, mut overflow) = (Vec::new(), Overflow::Wrap);
    while let Some((word, rest)) = args.split_first() {
        args = match (&word.to_ascii_lowercase()[..], rest) {
            (b"overflow", [name, rest @ ..]) => {
                let invalid = CommandError::new("ERR Invalid OVERFLOW type specified");
                overflow = keyword(name, OVERFLOWS).ok_or(invalid)?;
                rest
            }
            (b"get", [kind, offset, rest @ ..]) => {
                steps.push((Field::parse(kind, offset)?, Operation::Get));
                rest
            }
            (name @ (b"set" | b"incrby"), [kind, offset, number, rest @ ..]) => {
                let operation = if name == b"set" { Operation::Set } else { Operation::Increment };
                steps.push((Field::parse(kind, offset)?, operation(integer(number)?, overflow)));
                rest
            }
            _ => return Err(CommandError::SYNTAX),
        };
    }
    Ok(steps)
}

pub(crate) fn bitfield(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let steps = parse(&args[2..])?;
    call.data.charge(ELEMENT_WORK * steps.len())?;
    let writes = steps.iter().filter(|(_, operation)| !matches!(operation, Operation::Get));
    let results: Vec<_> = match writes.map(|(field, _)| field.offset + field.bits).max() {
        None => {
            let entry = call.read_as(&args[1], RedisType::String)?;
            steps.iter().map(|(field, _)| Some(field.get(value_of(entry.as_ref())))).collect()
        }
        Some(_) if call.name == "bitfield_ro" => {
            return Err(CommandError::new("ERR BITFIELD_RO only supports the GET subcommand"));
        }
        Some(bits) => {
            let old = call.peek_as(&args[1], RedisType::String)?;
            let mut value = extended(call, old.as_ref(), bits)?;
            let results =
                steps.iter().map(|(field, step)| field.apply(&mut value, *step)).collect();
            call.update_value(&args[1], old.as_ref(), value.into())?;
            results
        }
    };
    call.reply.array(results.len())?;
    results.into_iter().try_for_each(|result| match result {
        Some(number) => call.reply.integer(number),
        None => call.reply.null(),
    })
}

#[cfg(test)]
mod tests {
    use crate::tests::{MemoryKeyspace, SYNTAX};

    #[test]
    fn fields_wrap_saturate_or_fail() {
        MemoryKeyspace::new()
            .expect(&[
                ("bitfield k set u8 #1 65 set u8 0 321 get u12 4; get k", "*3 :0 :0 :321 $2 AA"),
                ("bitfield k incrby i8 0 100 overflow sat incrby i8 0 -99", "*2 :-91 :-128"),
                ("bitfield k overflow sat set u4 0 -1 overflow fail incrby u4 0 1", "*2 :8 $-1"),
                (
                    "bitfield w set i64 3 9223372036854775807 incrby i64 3 1",
                    "*2 :0 :-9223372036854775808",
                ),
            ])
            .expect_unchanged(&[
                ("bitfield_ro k get u4 0 get i4 0 get u8 999; bitfield none", "*3 :15 :-1 :0 *0"),
                ("bitfield k set u8 0 1 get u8", SYNTAX),
                ("bitfield_ro k set u8 0 1", "-ERR BITFIELD_RO only supports the GET subcommand"),
            ]);
    }
}
