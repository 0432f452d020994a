//! The `struct` library of Redis, which converts between Lua values and C structures.
//!
//! Luau's `string.pack` cannot replace it: `s` and `c0` mean something else there, and an integer
//! that does not fit is an error instead of being truncated. Sizes and the default byte order are
//! those of x86-64 on every node, so that a result does not depend on the coordinator.

use mlua::{Lua, Table, Value};

use crate::meter::{Failure, Meter};
use crate::number;

const INTEGER_MAX_BYTES: usize = 32;
/// The alignment that `!` selects without a number.
const NATIVE_ALIGNMENT: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldKind {
    Signed,
    Unsigned,
    Float,
    Double,
    Padding,
    /// A string of a fixed size. With size 0, the whole argument is packed, and unpacking takes the
    /// size from the previous field.
    Chars,
    ZeroTerminated,
}

struct Field {
    kind: FieldKind,
    offset: usize,
    size: usize,
}

/// A cursor over a format string.
struct FormatReader<'a> {
    meter: &'a Meter,
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'a> FormatReader<'a> {
    fn new(meter: &'a Meter, format: &'a [u8]) -> Self {
        Self { meter, rest: format, big_endian: false, alignment: 1 }
    }

    /// Returns the next field, given that the previous one ended at `end`.
    fn next_field(&mut self, end: usize) -> Result<Option<Field>, Failure> {
        while let Some(&option) = self.rest.split_off_first() {
            self.meter.charge_value(0)?;
            let integer =
                if option.is_ascii_lowercase() { FieldKind::Signed } else { FieldKind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'i' | b'I' => (integer, self.number_or(4)?),
                b'l' | b'L' | b'T' => (integer, 8),
                b'f' => (FieldKind::Float, 4),
                b'd' => (FieldKind::Double, 8),
                b'x' => (FieldKind::Padding, 1),
                b'c' => (FieldKind::Chars, self.number_or(1)?),
                b's' => (FieldKind::ZeroTerminated, 0),
                _ => {
                    self.apply_setting(option)?;
                    continue;
                }
            };
            if kind == integer && size > INTEGER_MAX_BYTES {
                let limit = INTEGER_MAX_BYTES;
                return Err(format!("integral size {size} is larger than limit of {limit}").into());
            }
            let unit = if kind == FieldKind::Chars { 1 } else { size.clamp(1, self.alignment) };
            // Redis masks even if the unit is no power of two, as with `i3`.
            let padding = (unit - (end & (unit - 1))) & (unit - 1);
            return Ok(Some(Field { kind, offset: end + padding, size }));
        }
        Ok(None)
    }

    fn apply_setting(&mut self, option: u8) -> Result<(), Failure> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.big_endian = option == b'>',
            b'!' => match self.number_or(NATIVE_ALIGNMENT)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => return Err(format!("alignment {other} is not a power of 2").into()),
            },
            _ => return Err(format!("invalid format option '{}'", option.escape_ascii()).into()),
        }
        Ok(())
    }

    fn number_or(&mut self, default: usize) -> Result<usize, Failure> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.meter.charge(length as u64)?;
        let Some(digits @ [_, ..]) = self.rest.split_off(..length) else { return Ok(default) };
        let number = String::from_utf8_lossy(digits).parse::<i32>();
        Ok(number.map_err(|_| "integral size overflow")? as usize)
    }

    /// Converts a number's bytes between little-endian and the selected order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.big_endian {
            bytes.reverse();
        }
    }
}

pub(crate) fn pack(
    lua: &Lua,
    meter: &Meter,
    format: &[u8],
    values: &Table,
) -> Result<Value, Failure> {
    let (mut format, mut out, mut index) = (FormatReader::new(meter, format), Vec::new(), 0);
    while let Some(Field { kind, offset, size }) = format.next_field(out.len())? {
        out.resize(offset, 0);
        if kind == FieldKind::Padding {
            out.push(0);
            continue;
        }
        index += 1;
        let value: Value = values.raw_get(index)?;
        meter.charge_value(value.as_string().map_or(0, |text| text.as_bytes().len()))?;
        let bad_argument = |reason| format!("bad argument #{} to 'pack' ({reason})", index + 1);
        if matches!(kind, FieldKind::Chars | FieldKind::ZeroTerminated) {
            let text = match (number::from_value(&value), value) {
                (Some(number), _) => lua.create_string(number::rounded(number))?,
                (_, Value::String(text)) => text,
                _ => return Err(bad_argument("string expected").into()),
            };
            let text = text.as_bytes();
            let size = if size == 0 { text.len() } else { size };
            let text = text.get(..size).ok_or_else(|| bad_argument("string too short"))?;
            meter.check_message_size(offset + size)?;
            out.extend_from_slice(text);
            out.extend((kind == FieldKind::ZeroTerminated).then_some(0));
        } else {
            let number =
                lua.coerce_number(value)?.ok_or_else(|| bad_argument("number expected"))?;
            out.extend(to_bits(kind, number).to_le_bytes());
            out.resize(offset + size, 0);
            format.reorder(&mut out[offset..]);
        }
    }
    Ok(Value::String(lua.create_string(out)?))
}

/// Returns a list of the fields from offset `end` on, followed by the next position (from 1).
pub(crate) fn unpack(
    lua: &Lua,
    meter: &Meter,
    format: &[u8],
    data: &[u8],
    mut end: usize,
) -> Result<Value, Failure> {
    let (mut format, values) = (FormatReader::new(meter, format), lua.create_table()?);
    let too_short = "bad argument #2 to 'unpack' (data string too short)";
    if end > data.len() && !format.rest.is_empty() {
        return Err(too_short.into());
    }
    while let Some(Field { kind, offset, size }) = format.next_field(end)? {
        let rest = data.get(offset..).ok_or(too_short)?;
        let size = match kind {
            FieldKind::ZeroTerminated => {
                memchr::memchr(0, rest).ok_or("unfinished string in data")?
            }
            FieldKind::Chars if size == 0 => {
                let previous = lua.coerce_number(values.raw_pop()?)?;
                let previous = previous.ok_or("format 'c0' needs a previous size")?;
                usize::try_from(previous as i64).map_err(|_| too_short)?
            }
            _ => size,
        };
        let bytes = rest.get(..size).ok_or(too_short)?;
        meter.charge_value(size)?;
        end = offset + size + usize::from(kind == FieldKind::ZeroTerminated);
        match kind {
            FieldKind::Padding => {}
            FieldKind::Chars | FieldKind::ZeroTerminated => {
                values.raw_push(lua.create_string(bytes)?)?
            }
            _ => {
                let mut bytes = bytes.to_vec();
                format.reorder(&mut bytes);
                values.raw_push(from_le_bytes(kind, &bytes))?;
            }
        }
    }
    values.raw_push(end + 1)?;
    Ok(Value::Table(values))
}

pub(crate) fn size(meter: &Meter, format: &[u8]) -> Result<Value, Failure> {
    let (mut format, mut end) = (FormatReader::new(meter, format), 0);
    while let Some(Field { kind, offset, size }) = format.next_field(end)? {
        if size == 0 && matches!(kind, FieldKind::Chars | FieldKind::ZeroTerminated) {
            return Err("options 's' and 'c0' have no fixed size".into());
        }
        end = offset + size;
    }
    Ok(Value::Number(end as f64))
}

fn to_bits(kind: FieldKind, number: f64) -> u64 {
    match kind {
        FieldKind::Float => (number as f32).to_bits().into(),
        FieldKind::Double => number.to_bits(),
        _ if number < 0.0 => number as i64 as u64,
        _ => number as u64,
    }
}

/// Decodes a number. Only the lowest eight bytes count.
fn from_le_bytes(kind: FieldKind, bytes: &[u8]) -> f64 {
    let bits = bytes.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
    let unused_bits = 64 - 8 * bytes.len().clamp(1, 8);
    match kind {
        FieldKind::Float => f32::from_bits(bits as u32).into(),
        FieldKind::Double => f64::from_bits(bits),
        FieldKind::Signed => ((bits << unused_bits) as i64 >> unused_bits) as f64,
        _ => bits as f64,
    }
}
