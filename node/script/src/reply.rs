//! Converts replies and commands between Lua and RESP.

use bytes::Bytes;
use mlua::{Lua, MultiValue, Table, Value};
use serde::{Deserialize, Serialize};

use crate::builder::Builder;
use crate::meter::{Aborted, Meter};
use crate::number;

/// The nesting limit of a script's reply, since encoding or dropping a reply recurses.
const DEPTH_MAX: usize = 64;

/// A reply of a command to a script, or of a script to its client. The order of the variants is the
/// wire format between nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// No value: `false` in Lua.
    Nil,
    Integer(i64),
    Bulk(Bytes),
    /// A line such as `OK`.
    Status(String),
    /// An error line without the `-`, such as `ERR syntax error`.
    Error(String),
    Array(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    Set(Vec<Reply>),
    /// RESP3: a floating-point number, as text.
    Double(String),
}

impl Reply {
    #[must_use]
    pub fn to_resp2(&self) -> Self {
        match self {
            Self::Array(items) | Self::Set(items) => {
                Self::Array(items.iter().map(Self::to_resp2).collect())
            }
            Self::Map(pairs) => Self::Array(
                pairs
                    .iter()
                    .flat_map(|(name, value)| [name.to_resp2(), value.to_resp2()])
                    .collect(),
            ),
            Self::Double(text) => Self::Bulk(text.clone().into()),
            other => other.clone(),
        }
    }
}

pub(crate) fn to_lua(lua: &Lua, meter: &Meter, reply: Reply) -> mlua::Result<Value> {
    build(&Builder::new(lua, meter)?, reply)
}

fn build(builder: &Builder, reply: Reply) -> mlua::Result<Value> {
    builder.meter.charge_value(if let Reply::Bulk(bytes) = &reply { bytes.len() } else { 0 })?;
    let line_as = |field: &str, line: String| {
        let table = builder.table(0)?;
        table.raw_set(field, builder.string(line.as_bytes())?).map(|()| Value::Table(table))
    };
    Ok(match reply {
        Reply::Nil => Value::Boolean(false),
        Reply::Integer(number) => Value::Number(number as f64),
        Reply::Bulk(bytes) => builder.string(&bytes)?,
        Reply::Status(line) => line_as("ok", line)?,
        Reply::Error(line) => line_as("err", line)?,
        Reply::Array(items) => {
            let table = builder.table(items.len())?;
            for item in items {
                table.raw_push(build(builder, item)?)?;
            }
            Value::Table(table)
        }
        Reply::Map(_) | Reply::Set(_) | Reply::Double(_) => build(builder, reply.to_resp2())?,
    })
}

/// Converts the arguments of `redis.call` to a command, or to an error line if they are invalid.
/// Each has its own memory, since the caller may keep a short key from beside a large value.
pub(crate) fn command(
    meter: &Meter,
    arguments: MultiValue,
) -> mlua::Result<Result<Vec<Bytes>, &'static str>> {
    if arguments.is_empty() {
        return Ok(Err("ERR Please specify at least one argument for this redis lib call"));
    }
    let mut message = Message::new(meter);
    let mut command = Vec::with_capacity(arguments.len());
    for argument in arguments {
        command.push(match (&argument, number::from_value(&argument)) {
            (Value::String(text), _) => message.copy(&text.as_bytes())?,
            (_, Some(number)) => message.copy(number::exact(number).as_bytes())?,
            _ => return Ok(Err("ERR Lua redis lib command arguments must be strings or integers")),
        });
    }
    Ok(Ok(command))
}

/// Converts a script's return value to a reply. No metamethod runs.
pub(crate) fn from_lua(meter: &Meter, value: Value) -> mlua::Result<Reply> {
    Message::new(meter).reply(value, 0)
}

/// Returns `text` as a status or error line. Line breaks would end it early, so they become spaces.
pub(crate) fn line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

/// A command or reply that is being copied out of Lua. A small table can refer to one string or
/// table any number of times, so every copy is charged before it is made.
struct Message<'a> {
    meter: &'a Meter,
    bytes: usize,
}

impl<'a> Message<'a> {
    fn new(meter: &'a Meter) -> Self {
        Message { meter, bytes: 0 }
    }

    fn copy(&mut self, text: &[u8]) -> mlua::Result<Bytes> {
        self.bytes += text.len();
        self.meter.check_message_size(self.bytes)?;
        self.meter.charge_value(text.len())?;
        Ok(Bytes::copy_from_slice(text))
    }

    fn reply(&mut self, value: Value, depth: usize) -> mlua::Result<Reply> {
        self.meter.charge_value(0)?;
        Ok(match value {
            Value::Boolean(true) => Reply::Integer(1),
            Value::String(text) => Reply::Bulk(self.copy(&text.as_bytes())?),
            Value::Table(_) if depth == DEPTH_MAX => {
                return Err(self.meter.abort(Aborted::Nesting(DEPTH_MAX)));
            }
            Value::Table(table) => self.table(&table, depth + 1)?,
            other => number::from_value(&other)
                .map_or(Reply::Nil, |number| Reply::Integer(number as i64)),
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<Reply> {
        self.meter.charge(10)?;
        if let Value::String(text) = table.raw_get("err")? {
            return Ok(Reply::Error(line(&self.copy(&text.as_bytes())?)));
        }
        if let Value::String(text) = table.raw_get("ok")? {
            return Ok(Reply::Status(line(&self.copy(&text.as_bytes())?)));
        }
        if let Some(number) = number::from_value(&table.raw_get("double")?) {
            return Ok(Reply::Double(number::exact(number)));
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Reply::Bulk(self.copy(&digits.as_bytes())?));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            return Ok(Reply::Bulk(self.copy(&text.as_bytes())?));
        }
        if let Value::Table(entries) = table.raw_get("map")? {
            let mut pairs = Vec::new();
            entries.for_each(|key, value| {
                pairs.push((self.reply(key, depth)?, self.reply(value, depth)?));
                Ok(())
            })?;
            return Ok(Reply::Map(pairs));
        }
        let mut items = Vec::new();
        if let Value::Table(entries) = table.raw_get("set")? {
            entries.for_each(|key, _: Value| {
                self.reply(key, depth).map(|member| items.push(member))
            })?;
            return Ok(Reply::Set(items));
        }
        for item in table.sequence_values() {
            items.push(self.reply(item?, depth)?);
        }
        Ok(Reply::Array(items))
    }
}
