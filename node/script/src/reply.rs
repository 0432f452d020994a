//! Replies and commands, and how they cross between Lua and RESP2.

use bytes::Bytes;
use mlua::{Lua, MultiValue, Table, Value};
use serde::{Deserialize, Serialize};

use crate::meter::Meter;
use crate::number;

/// How deep the arrays of a script's reply may nest. Whoever encodes or drops a reply recurses as deep.
const DEPTH_MAX: usize = 64;

/// A reply in RESP2, of a command to a script or of a script to its client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// No value: `false` in Lua.
    Nil,
    /// A number.
    Integer(i64),
    /// A string.
    Bulk(Bytes),
    /// A line such as `OK`.
    Status(String),
    /// An error line without the `-`, such as `ERR syntax error`.
    Error(String),
    /// A list of replies.
    Array(Vec<Reply>),
}

/// What a script sees of the reply to a command.
pub(crate) fn to_lua(lua: &Lua, meter: &Meter, reply: Reply) -> mlua::Result<Value> {
    meter.charge_value(if let Reply::Bulk(bytes) = &reply { bytes.len() } else { 0 })?;
    Ok(match reply {
        Reply::Nil => Value::Boolean(false),
        Reply::Integer(number) => Value::Number(number as f64),
        Reply::Bulk(bytes) => Value::String(lua.create_string(bytes)?),
        Reply::Status(line) => Value::Table(lua.create_table_from([("ok", line)])?),
        Reply::Error(line) => Value::Table(lua.create_table_from([("err", line)])?),
        Reply::Array(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for item in items {
                table.raw_push(to_lua(lua, meter, item)?)?;
            }
            Value::Table(table)
        }
    })
}

/// The command in the arguments of `redis.call`, or the error line for arguments that are none.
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
        command.push(match (&argument, number::of(&argument)) {
            (Value::String(text), _) => message.copy(&text.as_bytes())?,
            (_, Some(number)) => message.copy(number::exact(number).as_bytes())?,
            _ => return Ok(Err("ERR Lua redis lib command arguments must be strings or integers")),
        });
    }
    Ok(Ok(command))
}

/// The reply for what a script returned. No metamethod runs.
pub(crate) fn from_lua(meter: &Meter, value: Value) -> mlua::Result<Reply> {
    let mut message = Message::new(meter);
    let reply = message.reply(value, 0)?;
    Ok(if message.too_deep { Reply::Error("ERR reached lua stack limit".into()) } else { reply })
}

/// `text` as a status or error line, which a line break would end early.
pub(crate) fn line(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(['\r', '\n'], " ")
}

/// A command or reply on its way out of Lua. A small table can name one string or table any number of times, so every
/// copy is paid for before it is made.
struct Message<'a> {
    meter: &'a Meter,
    bytes: usize,
    too_deep: bool,
}

impl<'a> Message<'a> {
    fn new(meter: &'a Meter) -> Self {
        Message { meter, bytes: 0, too_deep: false }
    }

    fn copy(&mut self, text: &[u8]) -> mlua::Result<Bytes> {
        self.bytes += text.len();
        self.meter.fit(self.bytes)?;
        self.meter.charge_value(text.len())?;
        Ok(Bytes::copy_from_slice(text))
    }

    fn reply(&mut self, value: Value, depth: usize) -> mlua::Result<Reply> {
        self.meter.charge_value(0)?;
        Ok(match value {
            Value::Boolean(true) => Reply::Integer(1),
            Value::String(text) => Reply::Bulk(self.copy(&text.as_bytes())?),
            Value::Table(_) if self.too_deep || depth == DEPTH_MAX => {
                self.too_deep = true;
                Reply::Nil
            }
            Value::Table(table) => self.table(&table, depth + 1)?,
            other => number::of(&other).map_or(Reply::Nil, |number| Reply::Integer(number as i64)),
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
        // The types of RESP3, as Redis gives them to a client of RESP2.
        if let Some(number) = number::of(&table.raw_get("double")?) {
            return Ok(Reply::Bulk(number::exact(number).into()));
        }
        let mut items = Vec::new();
        for (field, with_values) in [("map", true), ("set", false)] {
            let Value::Table(entries) = table.raw_get(field)? else { continue };
            entries.for_each(|key, value| {
                items.push(self.reply(key, depth)?);
                if with_values {
                    items.push(self.reply(value, depth)?);
                }
                Ok(())
            })?;
            return Ok(Reply::Array(items));
        }
        for item in table.sequence_values() {
            items.push(self.reply(item?, depth)?);
        }
        Ok(Reply::Array(items))
    }
}
