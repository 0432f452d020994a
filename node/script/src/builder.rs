//! Builds many Lua values from Rust within the memory limit of a run.
//!
//! Under a limit, mlua makes a protected call for each allocation, which costs more than the value.
//! So a builder lifts the limit, and checks it itself for each value.

use mlua::{Lua, Table, Value};

use crate::meter::{Aborted, Meter};

/// The memory of an item in a table.
const ITEM_BYTES: usize = 16;

/// No script may run while it exists.
pub(crate) struct Builder<'a> {
    lua: &'a Lua,
    pub meter: &'a Meter,
    limit_bytes: usize,
}

impl<'a> Builder<'a> {
    pub fn new(lua: &'a Lua, meter: &'a Meter) -> mlua::Result<Self> {
        Ok(Self { lua, meter, limit_bytes: lua.set_memory_limit(0)? })
    }

    /// Aborts the run unless `bytes` more fit. A growing table needs this after each item.
    pub fn check_room(&self, bytes: usize) -> mlua::Result<()> {
        match self.lua.used_memory() + bytes > self.limit_bytes {
            true => Err(self.meter.abort(Aborted::Memory)),
            false => Ok(()),
        }
    }

    pub fn string(&self, text: &[u8]) -> mlua::Result<Value> {
        self.check_room(text.len())?;
        self.lua.create_string(text).map(Value::String)
    }

    /// Returns a table with room for this many items in a row.
    pub fn table(&self, items: usize) -> mlua::Result<Table> {
        self.check_room(items * ITEM_BYTES)?;
        self.lua.create_table_with_capacity(items, 0)
    }
}

impl Drop for Builder<'_> {
    fn drop(&mut self) {
        self.lua.set_memory_limit(self.limit_bytes).expect("the limit was lifted the same way");
    }
}
