//! The globals of a script: `library.lua`, and the Rust functions that it builds on.

use std::rc::Rc;

use mlua::chunk::Compiler;
use mlua::{Function, Lua, LuaString, Table, Value, Vector};

use crate::digest::sha1_hex;
use crate::meter::{Aborted, Failure, Meter};
use crate::{json, msgpack, structs};

/// The Redis version reported to scripts and clients.
pub const REDIS_VERSION: &str = "7.2.4";
/// The work of comparing this many bytes is one unit.
const COMPARED_BYTES_PER_UNIT: usize = 4;
/// The precision with which the common prefix of two strings is measured.
const COMPARED_CHUNK_BYTES: usize = 1024;

/// Returns the read-only globals of every script, and the function that runs a script with them.
pub(crate) fn load(lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<(Table, Function)> {
    // No script can reach the original globals, so Luau may cache the library's lookups of them.
    lua.globals().set_safeenv(true);
    let (globals, runner, probes) = lua
        .load(include_str!("library.lua"))
        .set_name("=library")
        .set_compiler(Compiler::new().set_optimization_level(1).set_debug_level(1))
        .call(native(lua, meter)?)?;
    lua.set_type_metatable::<Vector>(Some(probes));
    Ok((globals, runner))
}

/// Builds the table of native functions. An error that they raise aborts the script. An error that
/// a script may catch is returned as a second result instead.
fn native(lua: &Lua, meter: &Rc<Meter>) -> mlua::Result<Table> {
    let native = lua.create_table()?;
    native.set("null", Value::NULL)?;
    native.set("redis_version", REDIS_VERSION)?;

    let captured = meter.clone();
    let charge = move |_: &Lua, steps: f64| captured.charge(steps as u64);
    native.set("charge", lua.create_function(charge)?)?;

    let captured = meter.clone();
    let out_of_memory = move |_: &Lua, ()| Err::<(), _>(captured.abort(Aborted::Memory));
    native.set("out_of_memory", lua.create_function(out_of_memory)?)?;

    let captured = meter.clone();
    let pattern_too_long = move |_: &Lua, ()| Err::<(), _>(captured.abort(Aborted::Pattern));
    native.set("pattern_too_long", lua.create_function(pattern_too_long)?)?;

    let captured = meter.clone();
    let sha1hex = move |_: &Lua, text: LuaString| {
        let text = text.as_bytes();
        captured.charge(8 + text.len() as u64 / 32)?;
        Ok(sha1_hex(&text))
    };
    native.set("sha1hex", lua.create_function(sha1hex)?)?;

    let captured = meter.clone();
    let search = move |_: &Lua, (text, needle, skip): (LuaString, LuaString, usize)| {
        let text = text.as_bytes();
        let rest = text.get(skip..).unwrap_or_default();
        let found = memchr::memmem::find(rest, &needle.as_bytes());
        captured.charge_value(found.unwrap_or(rest.len()))?;
        Ok(found.map(|at| skip + at + 1))
    };
    native.set("search", lua.create_function(search)?)?;
    add_work_counters(lua, meter, &native)?;
    add_codecs(lua, meter, &native)?;
    Ok(native)
}

/// Adds the functions that charge work. Each gives back the step of its own call.
fn add_work_counters(lua: &Lua, meter: &Rc<Meter>, native: &Table) -> mlua::Result<()> {
    let captured = meter.clone();
    let work = move |_: &Lua, (units, extra_steps): (f64, f64)| {
        captured.refund(1 + extra_steps as u64);
        captured.charge_work(units as u64)
    };
    native.set("work", lua.create_function(work)?)?;

    let captured = meter.clone();
    let compared = move |_: &Lua, (left, right): (LuaString, LuaString)| {
        let (left, right) = (left.as_bytes(), right.as_bytes());
        let chunks = left.chunks(COMPARED_CHUNK_BYTES).zip(right.chunks(COMPARED_CHUNK_BYTES));
        let common =
            chunks.take_while(|(left, right)| left == right).count() * COMPARED_CHUNK_BYTES;
        captured.refund(1);
        captured.charge_work((common / COMPARED_BYTES_PER_UNIT) as u64)
    };
    native.set("compared", lua.create_function(compared)?)
}

/// Adds the functions behind `cjson`, `cmsgpack` and `struct`.
fn add_codecs(lua: &Lua, meter: &Rc<Meter>, native: &Table) -> mlua::Result<()> {
    let captured = meter.clone();
    let encode = move |lua: &Lua, value: Value| catchable(json::encode(lua, &captured, &value));
    native.set("encode", lua.create_function(encode)?)?;

    let captured = meter.clone();
    let decode =
        move |lua: &Lua, text: LuaString| catchable(json::decode(lua, &captured, &text.as_bytes()));
    native.set("decode", lua.create_function(decode)?)?;

    let captured = meter.clone();
    let pack = move |lua: &Lua, (values, count)| msgpack::pack(lua, &captured, &values, count);
    native.set("msgpack_pack", lua.create_function(pack)?)?;

    let captured = meter.clone();
    let unpack = move |lua: &Lua, (data, offset, limit): (LuaString, usize, f64)| {
        let data = data.as_bytes();
        catchable(msgpack::unpack(lua, &captured, data.get(offset..).unwrap_or_default(), limit))
    };
    native.set("msgpack_unpack", lua.create_function(unpack)?)?;

    let captured = meter.clone();
    let pack = move |lua: &Lua, (format, values): (LuaString, Table)| {
        catchable(structs::pack(lua, &captured, &format.as_bytes(), &values))
    };
    native.set("struct_pack", lua.create_function(pack)?)?;

    let captured = meter.clone();
    let unpack = move |lua: &Lua, (format, data, offset): (LuaString, LuaString, usize)| {
        catchable(structs::unpack(lua, &captured, &format.as_bytes(), &data.as_bytes(), offset))
    };
    native.set("struct_unpack", lua.create_function(unpack)?)?;

    let captured = meter.clone();
    let size =
        move |_: &Lua, format: LuaString| catchable(structs::size(&captured, &format.as_bytes()));
    native.set("struct_size", lua.create_function(size)?)
}

fn catchable(result: Result<Value, Failure>) -> mlua::Result<(Value, Option<String>)> {
    match result {
        Ok(value) => Ok((value, None)),
        Err(Failure::Invalid(message)) => Ok((Value::Nil, Some(message))),
        Err(Failure::Stopped(error)) => Err(error),
    }
}
