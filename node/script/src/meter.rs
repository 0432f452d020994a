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
/// The JSON that a run may decode and encode, in bytes. It has a budget of its own, so that users
/// can tell from a document whether a script can edit it.
const JSON_BYTES: usize = 16 << 20;
/// What a JSON value or key counts besides its text.
pub(crate) const JSON_VALUE_BYTES: usize = 64;
/// The processor time that a run gains by using all of [`JSON_BYTES`]. An unoptimized build gets
/// more, so that tests meet the same limit as users.
const JSON_TIME: Duration = Duration::from_millis(if cfg!(unoptimized) { 3_000 } else { 30 });
/// The clock is read after so many bytes of JSON; reading it for each value would be a fifth of the work.
const JSON_READING_BYTES: usize = 1024;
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
    /// It decoded and encoded too much JSON.
    #[error(
        "ERR the script exceeded its JSON limit of 16 MiB, in which each value and key counts 64 bytes more, and nothing was written; keep the document in the fields of a hash"
    )]
    Json,
    /// Its reply, or JSON, was nested deeper than this.
    #[error(
        "ERR the script exceeded its nesting limit of {0} levels and nothing was written; check for a table that contains itself"
    )]
    Nesting(usize),
    /// It matched too long a pattern against too long a string.
    #[error(
        "ERR the script exceeded its pattern limit (length of the subject times length of the pattern, at most 2^25) and nothing was written; match a shorter string"
    )]
    Pattern,
    /// The caller refused one of its commands, with this error line.
    #[error("{0}")]
    Host(String),
}

/// What the current run has left.
#[derive(Default)]
pub(crate) struct Meter {
    steps: Cell<u64>,
    /// Used so far.
    json_bytes: Cell<usize>,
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
        self.json_bytes.set(0);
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

    /// Charges for `bytes` of JSON.
    pub(crate) fn charge_json(&self, bytes: usize) -> mlua::Result<()> {
        let before = self.json_bytes.get();
        let used = before + bytes;
        if used > JSON_BYTES {
            return Err(self.abort(Aborted::Json));
        }
        self.json_bytes.set(used);
        if used / JSON_READING_BYTES == before / JSON_READING_BYTES {
            Ok(())
        } else {
            self.charge(0)
        }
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
        let for_json = JSON_TIME.mul_f64(self.json_bytes.get() as f64 / JSON_BYTES as f64);
        used.saturating_sub(first) > PROCESSOR_TIME + for_json
    }
}
