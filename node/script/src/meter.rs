//! The limits of one run.
//!
//! Work is counted in steps, so a script ends the same way on a busy machine as on an idle one. A step can take long
//! if it works on a huge string, which counting cannot see; the processor time of the thread bounds that.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Steps of a run. A step is a call, a return, a turn of a loop, an operator or an access to a table.
const STEPS: u64 = 250_000;
/// Bytes that cost one step when they are copied into or out of Lua.
const BYTES_PER_STEP: usize = 256;
/// Processor time of a run: several times what [`STEPS`] ordinary steps take.
const PROCESSOR_TIME: Duration = Duration::from_millis(50);
/// Processor time takes a system call to read, so it is read at this interval, and never in a short run.
const READING_INTERVAL: Duration = Duration::from_millis(1);
/// Memory of a run, beyond its keys and arguments.
pub(crate) const MEMORY_BYTES: usize = 16 << 20;

/// The script was stopped; whoever runs it must discard what it wrote. It displays as a Redis error line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Aborted {
    /// It used up its steps or its processor time.
    #[error(
        "ERR the script exceeded its time limit and nothing was written; do less work in one script"
    )]
    Time,
    /// It needed too much memory, or built too large a command or reply.
    #[error(
        "ERR the script exceeded its memory limit of 16 MiB and nothing was written; handle less data in one script"
    )]
    Memory,
    /// The caller refused one of its commands, with this error line.
    #[error("{0}")]
    Host(String),
}

/// What the current run has left.
#[derive(Default)]
pub(crate) struct Meter {
    steps: Cell<u64>,
    /// The most that one command, reply or JSON text may hold.
    message_bytes: Cell<usize>,
    next_reading: Cell<Option<Instant>>,
    first_reading: Cell<Option<Duration>>,
    aborted: RefCell<Option<Aborted>>,
}

impl Meter {
    /// Begins a run whose keys and arguments hold `input_bytes`.
    pub(crate) fn start(&self, input_bytes: usize) {
        self.steps.set(STEPS);
        self.message_bytes.set(MEMORY_BYTES + input_bytes);
        self.next_reading.set(Some(Instant::now() + READING_INTERVAL));
        self.first_reading.set(None);
        self.aborted.take();
    }

    /// Ends a run, and tells why it was stopped if it was.
    pub(crate) fn finish(&self) -> Option<Aborted> {
        self.aborted.take()
    }

    /// Stops the run. Every later step fails too, so a script gains nothing by catching the error.
    pub(crate) fn abort(&self, why: Aborted) -> mlua::Error {
        self.steps.set(0);
        self.aborted.borrow_mut().get_or_insert(why);
        mlua::Error::runtime("the script was stopped")
    }

    pub(crate) fn charge(&self, steps: u64) -> mlua::Result<()> {
        match self.steps.get().checked_sub(steps) {
            Some(left) if !self.is_late() => {
                self.steps.set(left);
                Ok(())
            }
            _ => Err(self.abort(Aborted::Time)),
        }
    }

    /// Charges for one value that crosses between Lua and Rust with a text of `bytes`.
    pub(crate) fn charge_value(&self, bytes: usize) -> mlua::Result<()> {
        self.charge(2 + (bytes / BYTES_PER_STEP) as u64)
    }

    /// Stops the run if a message that is built outside Lua, whose limit does not see it, would hold `bytes`.
    pub(crate) fn fit(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.message_bytes.get() { Err(self.abort(Aborted::Memory)) } else { Ok(()) }
    }

    fn is_late(&self) -> bool {
        let now = Instant::now();
        if self.next_reading.get().is_none_or(|next| now < next) {
            return false;
        }
        self.next_reading.set(Some(now + READING_INTERVAL));
        let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let first = self.first_reading.get().unwrap_or(used);
        self.first_reading.set(Some(first));
        used.saturating_sub(first) > PROCESSOR_TIME
    }
}
