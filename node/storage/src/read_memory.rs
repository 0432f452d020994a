//! The memory of large reads: a budget, and the reads that wait for it.
//!
//! Nothing blocks here. A read that does not fit is set aside, and started by whoever frees memory.

use crate::locks::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// A read that needs more than this runs alone.
pub(crate) const READ_MEMORY_BYTES: usize = 16 << 20;

type StartRead = Box<dyn FnOnce(ReadPermit) + Send>;

/// The budget of one store.
#[derive(Default)]
pub(crate) struct ReadMemory(Mutex<State>);

#[derive(Default)]
struct State {
    used: usize,
    waiting: VecDeque<(usize, StartRead)>,
    /// Set while a thread starts waiting reads. One that ends at once then does not recurse.
    is_starting: bool,
}

/// Reserved memory, released on drop.
pub(crate) struct ReadPermit {
    memory: Arc<ReadMemory>,
    bytes: usize,
}

impl ReadMemory {
    /// Returns the reserved bytes, and the number of reads that wait.
    pub fn usage(&self) -> (usize, usize) {
        let state = lock(&self.0);
        (state.used, state.waiting.len())
    }

    /// Reserves `bytes` if they are free and no other read waits.
    pub fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<ReadPermit> {
        let (mut state, bytes) = (lock(&self.0), bytes.min(READ_MEMORY_BYTES));
        (state.waiting.is_empty() && state.used + bytes <= READ_MEMORY_BYTES).then(|| {
            state.used += bytes;
            ReadPermit { memory: self.clone(), bytes }
        })
    }

    /// Calls `start` once `bytes` are reserved: after the reads that wait, unless it `goes_first`.
    pub fn reserve_then(
        self: &Arc<Self>,
        (bytes, goes_first): (usize, bool),
        start: impl FnOnce(ReadPermit) + Send + 'static,
    ) {
        let mut state = lock(&self.0);
        let place = if goes_first { 0 } else { state.waiting.len() };
        state.waiting.insert(place, (bytes.min(READ_MEMORY_BYTES), Box::new(start)));
        drop(state);
        self.release(0);
    }

    fn release(self: &Arc<Self>, bytes: usize) {
        let mut state = lock(&self.0);
        state.used -= bytes;
        if std::mem::replace(&mut state.is_starting, true) {
            return;
        }
        loop {
            let free = READ_MEMORY_BYTES - state.used;
            let Some((bytes, start)) = state.waiting.pop_front_if(|(bytes, _)| *bytes <= free)
            else {
                state.is_starting = false;
                return;
            };
            state.used += bytes;
            drop(state);
            start(ReadPermit { memory: self.clone(), bytes });
            state = lock(&self.0);
        }
    }
}

impl ReadPermit {
    /// Whether no other large read can run beside this one.
    pub fn is_exclusive(&self) -> bool {
        self.bytes == READ_MEMORY_BYTES
    }
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        self.memory.release(self.bytes);
    }
}
