//! The per-thread Lua state, its cache of compiled scripts, and the execution of a script.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value, VmState};

use crate::compile::compile;
use crate::digest::sha1_hex;
use crate::library;
use crate::meter::{Aborted, MEMORY_BYTES, Meter};
use crate::reply::{self, Reply};

/// The maximum size of the cached scripts' sources and bytecode.
const CACHE_BYTES: usize = 2 << 20;
/// The assumed overhead of each cached script.
const CACHE_ENTRY_BYTES: usize = 1024;
/// The garbage that may be left after a script. The next script can exceed its memory limit by this
/// much, because the limit counts from the memory in use when it starts.
const GARBAGE_BYTES: usize = 1 << 20;
/// The steps charged for a command, excluding its arguments and its reply.
const COMMAND_STEPS: u64 = 40;

/// Runs one command of a script.
type Call<'a> = dyn FnMut(Vec<Bytes>) -> Result<Reply, String> + 'a;

/// Runs scripts on one thread. It starts Lua on first use, and caches compiled scripts. By default
/// it has only the counted limits.
#[derive(Default)]
pub struct Engine {
    /// Taken out while in use, so that a panic discards the VM.
    vm: Cell<Option<Box<LuaVm>>>,
    meter: Rc<Meter>,
}

impl Engine {
    /// Returns an engine that also limits CPU time. `clock` tells how much this thread has used.
    pub fn with_cpu_clock(clock: impl Fn() -> Duration + 'static) -> Self {
        Self { vm: Cell::default(), meter: Rc::new(Meter::with_cpu_clock(clock)) }
    }

    /// Charges the running script for the data that one of its commands processed. A unit takes as
    /// long as one byte of a new string. Over its limit, the script ends when the command returns.
    pub fn charge_work(&self, units: u64) {
        // The meter remembers the abort.
        let _ = self.meter.charge_work(units);
    }

    /// Sets the steps that each further run may take.
    pub fn limit_steps(&self, steps: u64) {
        self.meter.limit_steps(steps);
    }

    /// Returns the time that the current or last run has taken, as a number of steps.
    pub fn spent(&self) -> u64 {
        self.meter.spent()
    }

    /// Compiles `source` without running it. Fails with the Redis error line.
    pub fn check(&self, source: &[u8]) -> Result<(), String> {
        let mut vm = self.acquire()?;
        let checked = vm.script(source).map(drop);
        self.release(vm);
        checked
    }

    /// Runs `source` with `KEYS` and `ARGV`, and with `math.random` seeded by `seed`. A script that
    /// does not compile or that fails yields a [`Reply::Error`].
    ///
    /// `call` runs one `redis.call` or `redis.pcall`; the former raises a [`Reply::Error`], the
    /// latter returns it. It reports costly commands to [`Self::charge_work`].
    ///
    /// Fails if the script exceeds a limit or `call` returns an `Err`. No script can catch either.
    pub fn run(
        &self,
        source: &[u8],
        keys: &[Bytes],
        args: &[Bytes],
        seed: u64,
        call: &mut dyn FnMut(Vec<Bytes>) -> Result<Reply, String>,
    ) -> Result<Reply, Aborted> {
        let mut vm = self.acquire().map_err(Aborted::Host)?;
        let outcome = match vm.script(source) {
            Ok(script) => vm.run((source, &script), keys, args, seed, call),
            Err(line) => Ok(Reply::Error(line)),
        };
        // Discard a VM that ran out of memory, because it may have stopped anywhere and is large.
        if outcome != Err(Aborted::Memory) {
            self.release(vm);
        }
        outcome
    }

    fn acquire(&self) -> Result<Box<LuaVm>, String> {
        let start = || LuaVm::new(self.meter.clone()).map(Box::new).map_err(internal_error);
        self.vm.take().map_or_else(start, Ok)
    }

    fn release(&self, mut vm: Box<LuaVm>) {
        if vm.clean().is_ok() {
            self.vm.set(Some(vm));
        }
    }
}

fn internal_error(error: mlua::Error) -> String {
    format!("ERR the script engine failed: {}", reply::line(error.to_string().as_bytes()))
}

fn is_out_of_memory(error: &mlua::Error) -> bool {
    match error {
        mlua::Error::CallbackError { cause, .. } => is_out_of_memory(cause),
        other => matches!(other, mlua::Error::MemoryError(_) | mlua::Error::StackError),
    }
}

struct LuaVm {
    lua: Lua,
    meter: Rc<Meter>,
    globals: Table,
    runner: Function,
    /// Keyed by source. A script has no state besides its locals, so all runs share one function.
    scripts: HashMap<Box<[u8]>, Function>,
    cached_bytes: usize,
    /// The memory in use after the last full collection.
    live_bytes: usize,
}

impl LuaVm {
    fn new(meter: Rc<Meter>) -> mlua::Result<Self> {
        let lua = Lua::new();
        let (globals, runner) = library::load(&lua, &meter)?;
        let interrupt_meter = meter.clone();
        lua.set_interrupt(move |_| interrupt_meter.charge(1).map(|()| VmState::Continue));
        let live_bytes = lua.used_memory();
        let scripts = HashMap::default();
        Ok(LuaVm { lua, meter, globals, runner, scripts, cached_bytes: 0, live_bytes })
    }

    fn script(&mut self, source: &[u8]) -> Result<Function, String> {
        if let Some(script) = self.scripts.get(source) {
            return Ok(script.clone());
        }
        let bytecode = compile(source)?;
        let chunk = self.lua.load(&bytecode).set_name("=user_script").set_mode(ChunkMode::Binary);
        let script =
            chunk.set_environment(self.globals.clone()).into_function().map_err(internal_error)?;
        let bytes = source.len() + bytecode.len() + CACHE_ENTRY_BYTES;
        // Evict everything. Only generated scripts fill the cache, and those never run again.
        if self.cached_bytes + bytes > CACHE_BYTES {
            self.scripts.clear();
            self.cached_bytes = 0;
        }
        self.cached_bytes += bytes;
        self.scripts.insert(source.into(), script.clone());
        Ok(script)
    }

    fn run(
        &self,
        script: (&[u8], &Function),
        keys: &[Bytes],
        args: &[Bytes],
        seed: u64,
        call: &mut Call,
    ) -> Result<Reply, Aborted> {
        let result = self.prepare(keys, args).and_then(|()| self.execute(script, seed, call));
        match (self.meter.finish(), result) {
            (Some(aborted), _) => Err(aborted),
            (None, Ok(reply)) => Ok(reply),
            (None, Err(error)) if is_out_of_memory(&error) => Err(Aborted::Memory),
            (None, Err(error)) => Err(Aborted::Host(internal_error(error))),
        }
    }

    fn prepare(&self, keys: &[Bytes], args: &[Bytes]) -> mlua::Result<()> {
        let list = |items: &[Bytes]| {
            let table = self.lua.create_table_with_capacity(items.len(), 0)?;
            items.iter().try_for_each(|item| table.raw_push(self.lua.create_string(item)?))?;
            mlua::Result::Ok(Value::Table(table))
        };
        self.set_input(list(keys)?, list(args)?)?;
        self.lua.set_memory_limit(self.lua.used_memory() + MEMORY_BYTES)?;
        self.meter.start(keys.iter().chain(args).map(Bytes::len).sum());
        Ok(())
    }

    fn set_input(&self, keys: Value, args: Value) -> mlua::Result<()> {
        self.globals.set_readonly(false);
        self.globals.raw_set("KEYS", keys)?;
        self.globals.raw_set("ARGV", args)?;
        self.globals.set_readonly(true);
        Ok(())
    }

    fn execute(
        &self,
        (source, script): (&[u8], &Function),
        seed: u64,
        call: &mut Call,
    ) -> mlua::Result<Reply> {
        let meter = &*self.meter;
        let (value, failed_line): (Value, Option<i64>) = self.lua.scope(|scope| {
            let host = scope.create_function_mut(|lua, arguments: MultiValue| {
                meter.charge(COMMAND_STEPS)?;
                let reply = match reply::command(meter, arguments)? {
                    Ok(command) => {
                        call(command).map_err(|line| meter.abort(Aborted::Host(line)))?
                    }
                    Err(line) => Reply::Error(line.into()),
                };
                let failed = matches!(reply, Reply::Error(_));
                Ok((reply::to_lua(lua, meter, reply)?, failed))
            })?;
            // Luau's generator takes 32 bits.
            self.runner.call((script, host, (seed ^ seed >> 32) as i32))
        })?;
        // The script has ended, and mlua is faster without a limit.
        self.lua.set_memory_limit(0)?;
        let Some(line) = failed_line else { return reply::from_lua(meter, value) };
        let text = reply::line(&self.lua.unpack::<LuaString>(value)?.as_bytes());
        Ok(Reply::Error(format!("{text} script: {}, on @user_script:{line}.", sha1_hex(source))))
    }

    /// Releases the memory of the last script.
    fn clean(&mut self) -> mlua::Result<()> {
        self.lua.set_memory_limit(0)?;
        self.set_input(Value::Boolean(false), Value::Boolean(false))?;
        if self.lua.used_memory() > self.live_bytes + GARBAGE_BYTES {
            self.lua.gc_collect()?;
            self.live_bytes = self.lua.used_memory();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_cache_and_garbage_stay_bounded() {
        let engine = Engine::default();
        assert!(engine.vm.take().is_none(), "Lua starts on first use");
        let padding = "x".repeat(50_000);
        for index in 0..100 {
            let source = format!("return #('{index:03}{padding}'):rep(4)");
            let reply = engine.run(source.as_bytes(), &[], &[], 0, &mut |_| Ok(Reply::Nil));
            assert_eq!(reply, Ok(Reply::Integer(200_012)));
        }
        let vm = engine.vm.take().unwrap();
        assert!((1..=21).contains(&vm.scripts.len()));
        assert!(vm.lua.used_memory() < CACHE_BYTES + 2 * GARBAGE_BYTES);
    }
}
