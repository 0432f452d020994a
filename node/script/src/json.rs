//! `cjson.encode` and `cjson.decode`, with Redis's defaults. Strings need not be UTF-8.

use mlua::{Lua, Table, Value};

use crate::builder::Builder;
use crate::meter::{Aborted, Failure, JSON_VALUE_BYTES, Meter};
use crate::number;

/// How deep arrays and objects may nest. Both directions recurse.
const DEPTH_MAX: usize = 128;
/// The bytes charged for an escape sequence, in addition to its text.
const ESCAPE_BYTES: usize = 8;
/// The work of checking whether a key is an array index.
const SCANNED_KEY_WORK: u64 = 256;

pub(crate) fn encode(lua: &Lua, meter: &Meter, value: &Value) -> Result<Value, Failure> {
    let mut encoder = Encoder { meter, text: Vec::new() };
    encoder.value(value, 0)?;
    Ok(Value::String(lua.create_string(encoder.text)?))
}

pub(crate) fn decode(lua: &Lua, meter: &Meter, text: &[u8]) -> Result<Value, Failure> {
    meter.charge_json(text.len())?;
    let mut decoder = Decoder { builder: Builder::new(lua, meter)?, text, position: 0 };
    let value = decoder.value(0)?;
    if decoder.peek().is_some() { Err(decoder.expected("the end")) } else { Ok(value) }
}

fn cannot_serialise(kind: &str, reason: &str) -> Failure {
    Failure::Invalid(format!("Cannot serialise {kind}: {reason}"))
}

fn needs_escape(byte: u8) -> bool {
    matches!(byte, 0..32 | 127 | b'"' | b'\\' | b'/')
}

struct Encoder<'a> {
    meter: &'a Meter,
    text: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Failure> {
        self.meter.charge_json(JSON_VALUE_BYTES)?;
        match (value, number::from_value(value)) {
            (_, Some(number)) => self.number(number)?,
            (Value::Nil | Value::LightUserData(_), _) => self.text.extend(b"null"),
            (Value::Boolean(true), _) => self.text.extend(b"true"),
            (Value::Boolean(false), _) => self.text.extend(b"false"),
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (Value::Table(table), _) => self.table(table, depth + 1)?,
            _ => return Err(cannot_serialise(value.type_name(), "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<(), Failure> {
        if !number.is_finite() {
            return Err(cannot_serialise("number", "must not be NaN or Inf"));
        }
        let digits = number::rounded(number);
        self.text.extend(digits.as_bytes());
        Ok(self.meter.charge_json(digits.len())?)
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.text.push(b'"');
        // Charge chunk by chunk, since escaping can make a string six times as long.
        for chunk in text.chunks(4096) {
            let before = self.text.len();
            let mut rest = chunk;
            while let Some(at) = rest.iter().position(|&byte| needs_escape(byte)) {
                let byte = rest[at];
                self.text.extend_from_slice(&rest[..at]);
                rest = &rest[at + 1..];
                match byte {
                    b'"' | b'\\' | b'/' => self.text.extend([b'\\', byte]),
                    8 => self.text.extend(b"\\b"),
                    b'\t' => self.text.extend(b"\\t"),
                    b'\n' => self.text.extend(b"\\n"),
                    12 => self.text.extend(b"\\f"),
                    b'\r' => self.text.extend(b"\\r"),
                    _ => {
                        let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
                        self.text.extend([
                            b'\\',
                            b'u',
                            b'0',
                            b'0',
                            digit(byte >> 4),
                            digit(byte & 15),
                        ]);
                    }
                }
            }
            self.text.extend_from_slice(rest);
            self.meter.charge_json(self.text.len() - before)?;
        }
        self.text.push(b'"');
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<(), Failure> {
        if depth > DEPTH_MAX {
            return Err(self.meter.abort(Aborted::Nesting(DEPTH_MAX)).into());
        }
        if let Some(length) = self.array_length(table)? {
            for index in 1..=length {
                self.text.push(if index == 1 { b'[' } else { b',' });
                self.value(&table.raw_get(index)?, depth)?;
            }
            self.text.push(b']');
            return Ok(());
        }
        self.text.push(b'{');
        for (index, entry) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = entry?;
            if index > 0 {
                self.text.push(b',');
            }
            self.meter.charge_json(JSON_VALUE_BYTES)?;
            match (&key, number::from_value(&key)) {
                (Value::String(key), _) => self.string(&key.as_bytes())?,
                (_, Some(key)) => self.string(number::rounded(key).as_bytes())?,
                _ => {
                    return Err(cannot_serialise(
                        key.type_name(),
                        "table key must be a number or string",
                    ));
                }
            }
            self.text.push(b':');
            self.value(&value, depth)?;
        }
        self.text.push(b'}');
        Ok(())
    }

    /// Returns the highest key if the table is not empty and all its keys are positive integers.
    fn array_length(&self, table: &Table) -> Result<Option<i64>, Failure> {
        let (mut highest, mut count) = (0, 0);
        for entry in table.pairs::<Value, Value>() {
            let (Value::Integer(index @ 1..), _) = entry? else { return Ok(None) };
            highest = highest.max(index);
            count += 1;
            // Charge for this scan too, since a sparse array fails before its values are charged.
            self.meter.charge_work(SCANNED_KEY_WORK)?;
        }
        if highest > 10 && highest > 2 * count {
            return Err(cannot_serialise("table", "excessively sparse array"));
        }
        Ok((count > 0).then_some(highest))
    }
}

struct Decoder<'a> {
    builder: Builder<'a>,
    text: &'a [u8],
    position: usize,
}

impl Decoder<'_> {
    /// Skips white space and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        while matches!(self.text.get(self.position), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.position += 1;
        }
        self.text.get(self.position).copied()
    }

    fn accept(&mut self, word: &[u8]) -> bool {
        self.peek();
        let found = self.text[self.position..].starts_with(word);
        self.position += if found { word.len() } else { 0 };
        found
    }

    fn expected(&self, token: &str) -> Failure {
        let found = match self.text.get(self.position) {
            None => "T_END",
            Some(b'}') => "T_OBJ_END",
            Some(b']') => "T_ARR_END",
            Some(b',') => "T_COMMA",
            Some(b':') => "T_COLON",
            Some(_) => "invalid token",
        };
        Failure::Invalid(format!(
            "Expected {token} but found {found} at character {}",
            self.position + 1
        ))
    }

    fn value(&mut self, depth: usize) -> Result<Value, Failure> {
        self.builder.meter.charge_json(JSON_VALUE_BYTES)?;
        match self.peek() {
            Some(b'{' | b'[') if depth == DEPTH_MAX => {
                Err(self.builder.meter.abort(Aborted::Nesting(DEPTH_MAX)).into())
            }
            Some(b'{') => self.table(b'}', depth + 1),
            Some(b'[') => self.table(b']', depth + 1),
            Some(b'"') => self.string(),
            Some(b'-' | b'0'..=b'9') => self.number(),
            _ if self.accept(b"true") => Ok(Value::Boolean(true)),
            _ if self.accept(b"false") => Ok(Value::Boolean(false)),
            _ if self.accept(b"null") => Ok(Value::NULL),
            _ => Err(self.expected("value")),
        }
    }

    fn table(&mut self, end: u8, depth: usize) -> Result<Value, Failure> {
        let table = self.builder.table(0)?;
        self.position += 1;
        let mut first = true;
        while !self.accept(&[end]) {
            if !std::mem::take(&mut first) && !self.accept(b",") {
                let token = if end == b']' { "comma or array end" } else { "comma or object end" };
                return Err(self.expected(token));
            }
            if end == b']' {
                table.raw_push(self.value(depth)?)?;
                self.builder.check_room(0)?;
                continue;
            }
            if self.peek() != Some(b'"') {
                return Err(self.expected("object key string"));
            }
            let key = self.value(depth)?;
            if !self.accept(b":") {
                return Err(self.expected("colon"));
            }
            table.raw_set(key, self.value(depth)?)?;
            self.builder.check_room(0)?;
        }
        Ok(Value::Table(table))
    }

    fn number(&mut self) -> Result<Value, Failure> {
        let rest = &self.text[self.position..];
        let is_number_byte =
            |byte: &&u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let digits = &rest[..rest.iter().take_while(is_number_byte).count()];
        let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let number = number.ok_or_else(|| self.expected("value"))?;
        self.position += digits.len();
        Ok(Value::Number(number))
    }

    fn string(&mut self) -> Result<Value, Failure> {
        let mut string = Vec::new();
        self.position += 1;
        loop {
            let rest = &self.text[self.position..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            string.extend(&rest[..plain]);
            self.position += plain;
            match rest.get(plain) {
                Some(b'"') => break,
                Some(_) => {
                    self.builder.meter.charge_json(ESCAPE_BYTES)?;
                    let escaped = self.escape().ok_or_else(|| self.expected("an escape code"))?;
                    string.extend(escaped.encode_utf8(&mut [0; 4]).as_bytes());
                }
                None => return Err(self.expected("the end of a string")),
            }
        }
        self.position += 1;
        Ok(self.builder.string(&string)?)
    }

    fn escape(&mut self) -> Option<char> {
        let escaped = match *self.text.get(self.position + 1)? {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 8,
            b't' => b'\t',
            b'n' => b'\n',
            b'f' => 12,
            b'r' => b'\r',
            _ => {
                let first = self.code_unit()?;
                let second = if first >> 10 == 0xd800 >> 10 { self.code_unit() } else { None };
                return char::decode_utf16([first].into_iter().chain(second)).next()?.ok();
            }
        };
        self.position += 2;
        Some(char::from(escaped))
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text.get(self.position..self.position + 6)?.strip_prefix(b"\\u")?;
        let unit = digits
            .iter()
            .try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))?;
        self.position += 6;
        Some(unit)
    }
}
