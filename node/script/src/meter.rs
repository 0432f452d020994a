//! The resource limits of one *run*, a single execution of a script.
//!
//! Work is counted in steps, so a script has the same outcome on a busy machine as on an idle one.
//! A single step on a huge string can still take long, so the thread's CPU time is limited too.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A step is a call, a return, a loop iteration, an operator or a table access.
const STEPS_MAX: u64 = 250_000;
/// Bytes that cost one step when they are copied into or out of Lua.
const BYTES_PER_STEP: usize = 256;
/// The CPU time limit of a run: several times as long as [`STEPS_MAX`] ordinary steps take.
const CPU_TIME_MAX: Duration = Duration::from_millis(50);
/// The bytes of JSON that a run may decode and encode. JSON has its own budget, so that users can
/// tell from the size of a JSON value whether a script can edit it.
const JSON_BYTES: usize = 16 << 20;
/// The bytes charged for a JSON value or key, in addition to its text.
pub(crate) const JSON_VALUE_BYTES: usize = 64;
/// The extra CPU time that a run gets for using all of [`JSON_BYTES`]. An unoptimized build gets
/// more, so that tests hit the same limit as users.
const JSON_TIME: Duration = Duration::from_millis(if cfg!(unoptimized) { 3_000 } else { 30 });
/// The bytes of JSON between two clock reads. A read per value would be a fifth of the work.
const JSON_CLOCK_CHECK_BYTES: usize = 1024;
/// Reading the CPU time takes a system call, so it is only sampled, and never in a short run.
const CPU_SAMPLE_INTERVAL: Duration = Duration::from_millis(1);
/// The memory limit of a run, excluding its keys and arguments.
pub(crate) const MEMORY_BYTES: usize = 16 << 20;

/// The script was stopped, and the caller must discard its writes. Displays as a Redis error line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Aborted {
    /// The script used up its steps or its CPU time.
    #[error(
        "ERR the script exceeded its time limit and nothing was written; do less work in one script"
    )]
    Time,
    /// The script needed too much memory, or built too large a command or reply.
    #[error(
        "ERR the script exceeded its memory limit of 16 MiB and nothing was written; handle less data in one script"
    )]
    Memory,
    #[error(
        "ERR the script exceeded its JSON limit of 16 MiB, in which each value and key counts 64 bytes more, and nothing was written; keep the document in the fields of a hash"
    )]
    Json,
    /// A reply, or a JSON or MessagePack value, was nested deeper than this.
    #[error(
        "ERR the script exceeded its nesting limit of {0} levels and nothing was written; check for a table that contains itself"
    )]
    Nesting(usize),
    #[error(
        "ERR the script exceeded its pattern limit (length of the subject times length of the pattern, at most 2^25) and nothing was written; match a shorter string"
    )]
    Pattern,
    /// The caller rejected one of the script's commands with this error line.
    #[error("{0}")]
    Host(String),
}

/// The error of a library function.
pub(crate) enum Failure {
    /// An error that the script can catch.
    Invalid(String),
    /// The script is aborted.
    Stopped(mlua::Error),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        Failure::Stopped(error)
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Failure::Invalid(message)
    }
}

impl From<&str> for Failure {
    fn from(message: &str) -> Self {
        Failure::Invalid(message.to_string())
    }
}

/// The remaining budget of the current run.
#[derive(Default)]
pub(crate) struct Meter {
    steps_left: Cell<u64>,
    /// The part of [`JSON_BYTES`] used so far.
    json_bytes: Cell<usize>,
    /// The maximum size of one command, reply or JSON text.
    message_max_bytes: Cell<usize>,
    next_sample: Cell<Option<Instant>>,
    first_sample: Cell<Option<Duration>>,
    aborted: RefCell<Option<Aborted>>,
}

impl Meter {
    pub(crate) fn start(&self, input_bytes: usize) {
        self.steps_left.set(STEPS_MAX);
        self.json_bytes.set(0);
        self.message_max_bytes.set(MEMORY_BYTES + input_bytes);
        self.next_sample.set(Some(Instant::now() + CPU_SAMPLE_INTERVAL));
        self.first_sample.set(None);
        self.aborted.take();
    }

    /// Ends a run, and returns the reason if it was aborted.
    pub(crate) fn finish(&self) -> Option<Aborted> {
        self.aborted.take()
    }

    /// Stops the run. Every later step fails too, so a script gains nothing by catching the error.
    pub(crate) fn abort(&self, reason: Aborted) -> mlua::Error {
        self.steps_left.set(0);
        self.aborted.borrow_mut().get_or_insert(reason);
        mlua::Error::runtime("the script was stopped")
    }

    pub(crate) fn charge(&self, steps: u64) -> mlua::Result<()> {
        match self.steps_left.get().checked_sub(steps) {
            Some(left) if !self.is_over_cpu_time() => {
                self.steps_left.set(left);
                Ok(())
            }
            _ => Err(self.abort(Aborted::Time)),
        }
    }

    /// Charges for passing one value with `bytes` of text between Lua and Rust.
    pub(crate) fn charge_value(&self, bytes: usize) -> mlua::Result<()> {
        self.charge(2 + (bytes / BYTES_PER_STEP) as u64)
    }

    pub(crate) fn charge_json(&self, bytes: usize) -> mlua::Result<()> {
        let before = self.json_bytes.get();
        let used = before + bytes;
        if used > JSON_BYTES {
            return Err(self.abort(Aborted::Json));
        }
        self.json_bytes.set(used);
        if used / JSON_CLOCK_CHECK_BYTES == before / JSON_CLOCK_CHECK_BYTES {
            Ok(())
        } else {
            self.charge(0)
        }
    }

    /// Aborts the run if a message of `bytes` is too large. Messages are built outside Lua, so its
    /// memory limit does not cover them.
    pub(crate) fn check_message_size(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.message_max_bytes.get() { Err(self.abort(Aborted::Memory)) } else { Ok(()) }
    }

    fn is_over_cpu_time(&self) -> bool {
        let now = Instant::now();
        if self.next_sample.get().is_none_or(|next| now < next) {
            return false;
        }
        self.next_sample.set(Some(now + CPU_SAMPLE_INTERVAL));
        let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let first = self.first_sample.get().unwrap_or(used);
        self.first_sample.set(Some(first));
        let for_json = JSON_TIME.mul_f64(self.json_bytes.get() as f64 / JSON_BYTES as f64);
        used.saturating_sub(first) > CPU_TIME_MAX + for_json
    }
}
