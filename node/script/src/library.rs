//! The globals of a script: `library.lua`, and the functions in Rust that it builds on.

use std::rc::Rc;

use mlua::chunk::Compiler;
use mlua::{Function, Lua, LuaString, Table, Value};

use crate::digest::sha1_hex;
use crate::json::{self, Failure};
use crate::meter::{Aborted, Meter};

/// The version of Redis that scripts and clients are told.
pub const REDIS_VERSION: &str = "7.2.4";

/// The read-only globals of every script, and the function that runs a script in them.
pub(crate) fn load(lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<(Table, Function)> {
    // No script can reach the original globals, so Luau may resolve what the library uses of them once.
    lua.globals().set_safeenv(true);
    lua.load(include_str!("library.lua"))
        .set_name("=library")
        .set_compiler(Compiler::new().set_optimization_level(1).set_debug_level(1))
        .call(native(lua, meter)?)
}

/// An error of these functions ends the run. One that a script may catch is returned, as a second result.
fn native(lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("null", Value::NULL)?;
    native.set("redis_version", REDIS_VERSION)?;

    let own = meter.clone();
    let charge = move |_: &Lua, steps: f64| own.charge(steps as u64);
    native.set("charge", lua.create_function(charge)?)?;

    let own = meter.clone();
    let out_of_memory = move |_: &Lua, ()| Err::<(), _>(own.abort(Aborted::Memory));
    native.set("out_of_memory", lua.create_function(out_of_memory)?)?;

    let own = meter.clone();
    let pattern_too_long = move |_: &Lua, ()| Err::<(), _>(own.abort(Aborted::Pattern));
    native.set("pattern_too_long", lua.create_function(pattern_too_long)?)?;

    let own = meter.clone();
    let sha1hex = move |_: &Lua, text: LuaString| {
        let text = text.as_bytes();
        own.charge(8 + text.len() as u64 / 32)?;
        Ok(sha1_hex(&text))
    };
    native.set("sha1hex", lua.create_function(sha1hex)?)?;

    let own = meter.clone();
    let search = move |_: &Lua, (text, part, skip): (LuaString, LuaString, usize)| {
        let text = text.as_bytes();
        let rest = text.get(skip..).unwrap_or_default();
        let found = memchr::memmem::find(rest, &part.as_bytes());
        own.charge_value(found.unwrap_or(rest.len()))?;
        Ok(found.map(|at| skip + at + 1))
    };
    native.set("search", lua.create_function(search)?)?;

    let own = meter.clone();
    let encode = move |lua: &Lua, value: Value| catchable(json::encode(lua, &own, &value));
    native.set("encode", lua.create_function(encode)?)?;

    let own = meter.clone();
    let decode =
        move |lua: &Lua, text: LuaString| catchable(json::decode(lua, &own, &text.as_bytes()));
    native.set("decode", lua.create_function(decode)?)?;
    Ok(native)
}

fn catchable(result: Result<Value, Failure>) -> mlua::Result<(Value, Option<String>)> {
    match result {
        Ok(value) => Ok((value, None)),
        Err(Failure::Invalid(why)) => Ok((Value::Nil, Some(why))),
        Err(Failure::Stopped(error)) => Err(error),
    }
}
