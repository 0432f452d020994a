//! The `cmsgpack` library of Redis. As there, strings need not be UTF-8, and the binary and
//! extension types are not supported.

use mlua::{Lua, Table, Value};
use rmp::{Marker, decode, encode};

use crate::builder::Builder;
use crate::meter::{Aborted, Failure, Meter};
use crate::number;

/// Redis packs a table at this depth as nil, which also ends a cycle.
const PACK_DEPTH_MAX: usize = 16;
/// Bounds the recursion of the decoder.
const UNPACK_DEPTH_MAX: usize = 128;

/// Concatenates the encodings of the first `count` items of `values`.
pub(crate) fn pack(lua: &Lua, meter: &Meter, values: &Table, count: u32) -> mlua::Result<Value> {
    let mut encoder = Encoder { meter, out: Vec::new() };
    encoder.items(values, count, 0)?;
    Ok(Value::String(lua.create_string(encoder.out)?))
}

/// Decodes up to `limit` values into a list, whose field `n` is their number and whose field `rest`
/// is the number of unread bytes.
pub(crate) fn unpack(lua: &Lua, meter: &Meter, data: &[u8], limit: f64) -> Result<Value, Failure> {
    let mut decoder = Decoder { builder: Builder::new(lua, meter)?, rest: data };
    let (values, mut count) = (decoder.builder.table(0)?, 0);
    while !decoder.rest.is_empty() && f64::from(count) < limit {
        count += 1;
        values.raw_set(count, decoder.value(0)?)?;
        decoder.builder.check_room(0)?;
    }
    values.raw_set("n", count)?;
    values.raw_set("rest", decoder.rest.len())?;
    Ok(Value::Table(values))
}

struct Encoder<'a> {
    meter: &'a Meter,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        let before = self.out.len();
        match (value, number::from_value(value)) {
            (_, Some(number)) => self.number(number).map_err(mlua::Error::runtime)?,
            (Value::Boolean(flag), _) => encode::write_bool(&mut self.out, *flag)?,
            (Value::String(text), _) => {
                let text = text.as_bytes();
                self.meter.check_message_size(before + text.len())?;
                encode::write_str_len(&mut self.out, text.len() as u32)
                    .map_err(mlua::Error::runtime)?;
                self.out.extend_from_slice(&text);
            }
            (Value::Table(table), _) if depth < PACK_DEPTH_MAX => return self.table(table, depth),
            _ => encode::write_nil(&mut self.out)?,
        }
        self.meter.charge_value(self.out.len() - before)
    }

    /// Writes the shortest form that is exact.
    fn number(&mut self, number: f64) -> Result<(), encode::ValueWriteError> {
        if number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number) {
            encode::write_sint(&mut self.out, number as i64).map(drop)
        } else if f64::from(number as f32) == number {
            encode::write_f32(&mut self.out, number as f32)
        } else {
            encode::write_f64(&mut self.out, number)
        }
    }

    /// Writes an array if the keys are 1 to n, and otherwise a map.
    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.meter.charge_value(0)?;
        let (mut count, mut highest) = (0, 0);
        for entry in table.pairs::<Value, Value>() {
            self.meter.charge(1)?;
            let index = entry?.0.as_integer().filter(|index| *index > 0);
            (count, highest) = (count + 1, highest.max(index.unwrap_or(i64::MAX)));
        }
        if highest == i64::from(count) {
            encode::write_array_len(&mut self.out, count).map_err(mlua::Error::runtime)?;
            return self.items(table, count, depth + 1);
        }
        encode::write_map_len(&mut self.out, count).map_err(mlua::Error::runtime)?;
        for entry in table.pairs::<Value, Value>() {
            let (key, value) = entry?;
            self.value(&key, depth + 1)?;
            self.value(&value, depth + 1)?;
        }
        Ok(())
    }

    fn items(&mut self, list: &Table, count: u32, depth: usize) -> mlua::Result<()> {
        (1..=count).try_for_each(|index| self.value(&list.raw_get(index)?, depth))
    }
}

struct Decoder<'a> {
    builder: Builder<'a>,
    rest: &'a [u8],
}

impl Decoder<'_> {
    fn value(&mut self, depth: usize) -> Result<Value, Failure> {
        use Marker::*;
        if depth > UNPACK_DEPTH_MAX {
            return Err(self.builder.meter.abort(Aborted::Nesting(UNPACK_DEPTH_MAX)).into());
        }
        self.builder.meter.charge_value(0)?;
        let rest = &mut self.rest;
        Ok(match Marker::from_u8(*complete(rest.first())?) {
            Null => complete(decode::read_nil(rest).ok()).map(|()| Value::Nil)?,
            True | False => Value::Boolean(complete(decode::read_bool(rest).ok())?),
            FixPos(_) | FixNeg(_) | U8 | U16 | U32 | U64 | I8 | I16 | I32 | I64 => {
                Value::Number(complete(decode::read_int(rest).ok())?)
            }
            F32 => Value::Number(complete(decode::read_f32(rest).ok())?.into()),
            F64 => Value::Number(complete(decode::read_f64(rest).ok())?),
            FixStr(_) | Str8 | Str16 | Str32 => {
                let length = complete(decode::read_str_len(rest).ok())? as usize;
                let text = complete(rest.split_off(..length))?;
                self.builder.meter.charge_value(length)?;
                self.builder.string(text)?
            }
            FixArray(_) | Array16 | Array32 => {
                let table = self.builder.table(0)?;
                for index in 1..=complete(decode::read_array_len(rest).ok())? {
                    table.raw_set(index, self.value(depth + 1)?)?;
                    self.builder.check_room(0)?;
                }
                Value::Table(table)
            }
            FixMap(_) | Map16 | Map32 => {
                let table = self.builder.table(0)?;
                for _ in 0..complete(decode::read_map_len(rest).ok())? {
                    let (key, value) = (self.value(depth + 1)?, self.value(depth + 1)?);
                    if key.is_nil() || key.as_number().is_some_and(f64::is_nan) {
                        return Err("table index is nil or NaN".into());
                    }
                    table.raw_set(key, value)?;
                    self.builder.check_room(0)?;
                }
                Value::Table(table)
            }
            _ => return Err("Bad data format in input.".into()),
        })
    }
}

/// Once the marker is known, a read can only fail at the end of the input.
fn complete<T>(read: Option<T>) -> Result<T, Failure> {
    read.ok_or_else(|| "Missing bytes in input.".into())
}
