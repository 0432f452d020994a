//! The resource limits of one *run*, a single execution of a script.
//!
//! Limits are counted, so a script has the same outcome on every machine. *Steps* count operations,
//! and *work* counts the data that they process. CPU time is only a last guard, against the few
//! costs that cannot be seen from outside Luau, such as `next` skipping the empty slots of a table.

use std::cell::{Cell, RefCell};
use std::time::Duration;

/// A step is a call, a return, a loop iteration, an operator or a table access.
const STEPS_MAX: u64 = 250_000;
/// Bytes that cost one step when they are copied into or out of Lua.
const BYTES_PER_STEP: usize = 256;
/// A unit of work takes as long as one byte of a new string, an eighth of a nanosecond on a fast
/// machine. Costs derive from operands and results, not from allocations, which depend on the
/// garbage of earlier runs.
const WORK_MAX: u64 = 400_000_000;
/// The work that takes as long as a step.
const WORK_PER_STEP: u64 = 800;
/// Forty times as long as [`WORK_MAX`] takes on a fast machine.
const CPU_TIME_MAX: Duration = Duration::from_secs(2);
/// The bytes of JSON that a run may decode and encode. JSON has its own budget, so that users can
/// tell from the size of a JSON value whether a script can edit it.
const JSON_BYTES: usize = 16 << 20;
/// The bytes charged for a JSON value or key, in addition to its text.
pub(crate) const JSON_VALUE_BYTES: usize = 64;
/// Reading the CPU time takes a system call, so only one in this many charges does it.
const CHARGES_PER_CLOCK_READ: u32 = 64;
/// The memory limit of a run, excluding its keys and arguments.
pub(crate) const MEMORY_BYTES: usize = 16 << 20;

/// The script was stopped, and the caller must discard its writes. Displays as a Redis error line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Aborted {
    /// The script used up its steps or its work.
    #[error(
        "ERR the script exceeded its time limit and nothing was written; do less work in one script"
    )]
    Time,
    /// The script stayed within the counted limits, but took too long.
    #[error(
        "ERR the script exceeded its time limit and nothing was written; it took over two seconds of CPU time, so do less work in one script"
    )]
    CpuTime,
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
    /// Replaces [`STEPS_MAX`].
    steps_max: Cell<Option<u64>>,
    steps_left: Cell<u64>,
    work_left: Cell<u64>,
    /// The part of [`JSON_BYTES`] used so far.
    json_bytes: Cell<usize>,
    /// The maximum size of one command, reply or JSON text.
    message_max_bytes: Cell<usize>,
    cpu_clock: Option<Box<dyn Fn() -> Duration>>,
    charges: Cell<u32>,
    first_sample: Cell<Option<Duration>>,
    aborted: RefCell<Option<Aborted>>,
}

impl Meter {
    pub(crate) fn with_cpu_clock(clock: impl Fn() -> Duration + 'static) -> Self {
        Self { cpu_clock: Some(Box::new(clock)), ..Self::default() }
    }

    pub(crate) fn limit_steps(&self, steps: u64) {
        self.steps_max.set(Some(steps));
        self.start(0);
    }

    fn steps_max(&self) -> u64 {
        self.steps_max.get().unwrap_or(STEPS_MAX)
    }

    pub(crate) fn spent(&self) -> u64 {
        let work = WORK_MAX - self.work_left.get();
        self.steps_max().saturating_sub(self.steps_left.get()) + work / WORK_PER_STEP
    }

    pub(crate) fn start(&self, input_bytes: usize) {
        self.steps_left.set(self.steps_max());
        self.work_left.set(WORK_MAX);
        self.json_bytes.set(0);
        self.message_max_bytes.set(MEMORY_BYTES + input_bytes);
        self.charges.set(0);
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
        self.spend(&self.steps_left, steps)
    }

    pub(crate) fn charge_work(&self, units: u64) -> mlua::Result<()> {
        self.spend(&self.work_left, units)
    }

    /// Gives back steps that only served to count work.
    pub(crate) fn refund(&self, steps: u64) {
        if self.aborted.borrow().is_none() {
            self.steps_left.update(|left| left + steps);
        }
    }

    fn spend(&self, budget: &Cell<u64>, amount: u64) -> mlua::Result<()> {
        budget.set(budget.get().checked_sub(amount).ok_or_else(|| self.abort(Aborted::Time))?);
        if self.is_over_cpu_time() { Err(self.abort(Aborted::CpuTime)) } else { Ok(()) }
    }

    /// Charges for passing one value with `bytes` of text between Lua and Rust.
    pub(crate) fn charge_value(&self, bytes: usize) -> mlua::Result<()> {
        self.charge(2 + (bytes / BYTES_PER_STEP) as u64)
    }

    pub(crate) fn charge_json(&self, bytes: usize) -> mlua::Result<()> {
        let used = self.json_bytes.get() + bytes;
        if used > JSON_BYTES {
            return Err(self.abort(Aborted::Json));
        }
        self.json_bytes.set(used);
        self.charge(0)
    }

    /// Aborts the run if a message of `bytes` is too large. Messages are built outside Lua, so its
    /// memory limit does not cover them.
    pub(crate) fn check_message_size(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.message_max_bytes.get() { Err(self.abort(Aborted::Memory)) } else { Ok(()) }
    }

    fn is_over_cpu_time(&self) -> bool {
        self.charges.update(|charges| charges.wrapping_add(1));
        let is_due = self.charges.get().is_multiple_of(CHARGES_PER_CLOCK_READ);
        let Some(clock) = self.cpu_clock.as_ref().filter(|_| is_due) else { return false };
        let now = clock();
        let first = self.first_sample.get().unwrap_or(now);
        self.first_sample.set(Some(first));
        now.saturating_sub(first) > CPU_TIME_MAX
    }
}
