//! The memory for the values that the batches of a worker collect.
//!
//! They share the budget of unread responses. A batch cannot release what it has collected, so if
//! all of them waited for room, none might finish. One batch at a time therefore has a *turn*, in
//! which it may exceed the budget by its own limit, and the others wait for theirs.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, OnceCell};
use tokio::time::{Instant, sleep, timeout_at};

use crate::diagnosis::waits::{self, Cause};
use crate::edge::admission::{AdmissionGate, Rejected};

/// A batch may always collect this much.
const UNRESERVED_BYTES: usize = 256 << 10;
/// How often a batch checks whether clients have read their responses.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

pub struct BatchMemory {
    gate: AdmissionGate,
    collected: Cell<usize>,
    turn: Mutex<()>,
}

/// What one batch has collected, released on drop.
pub(super) struct Collected<'a> {
    memory: &'a BatchMemory,
    bytes: Cell<usize>,
    /// Holds `None` if the turn did not come in time.
    turn: OnceCell<Option<MutexGuard<'a, ()>>>,
}

impl BatchMemory {
    pub fn new(gate: AdmissionGate) -> Self {
        Self { gate, collected: Cell::new(0), turn: Mutex::new(()) }
    }

    pub(super) fn begin(&self) -> Collected<'_> {
        Collected { memory: self, bytes: Cell::new(0), turn: OnceCell::new() }
    }
}

impl Collected<'_> {
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn add(&self, bytes: usize) {
        self.bytes.update(|own| own + bytes);
        self.memory.collected.update(|all| all + bytes);
    }

    pub fn has_room(&self, bytes: usize) -> bool {
        let BatchMemory { gate, collected, .. } = self.memory;
        self.bytes() + bytes <= UNRESERVED_BYTES
            || self.turn.get().is_some_and(Option::is_some)
            || gate.pressure().unread_bytes() + (collected.get() + bytes) as u64
                <= gate.unread_max()
    }

    /// Waits until [`Self::has_room`] holds for any size. The caller must hold no value meanwhile.
    pub async fn wait_for_turn(&self, deadline: Instant) -> Result<(), Rejected> {
        let BatchMemory { gate, turn, .. } = self.memory;
        let wait = async {
            let turn = turn.lock().await;
            while !gate.has_response_budget() {
                sleep(RETRY_INTERVAL).await;
            }
            turn
        };
        let wait = async || waits::on(Cause::Queue, timeout_at(deadline, wait)).await.ok();
        self.turn.get_or_init(wait).await.as_ref().map(drop).ok_or_else(|| gate.lack_of_memory())
    }
}

impl Drop for Collected<'_> {
    fn drop(&mut self) {
        self.memory.collected.update(|all| all - self.bytes.get());
    }
}
