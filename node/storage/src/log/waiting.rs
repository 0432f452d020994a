//! Tracks the tasks and threads that wait for log records to be written or synced.
//!
//! A log ticket is just a position and a goal, such as "record 7, synced". Polling it or waiting on
//! it drives the log. A task registers its waker and queues a job on the sync lane. A thread that
//! may block writes and syncs the entire buffer itself, unless another thread is already writing. A
//! record with no waiter is written when the buffer is large enough or on a tick, and synced by the
//! periodic sync.

use super::{Log, LogBuffer, LogResult};
use crate::error::{IoFailure, WriteError};
use crate::locks::lock;
use crate::ticket::Source;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::task::Waker;

/// A group commit stops waiting after this many consecutive yields without a new record.
const MAX_IDLE_YIELDS: u32 = 16;
/// A group commit stops waiting after this many yields in total.
const MAX_GROUP_YIELDS: u32 = 64;
/// Smaller groups of tasks are not worth waiting for.
const MIN_GROUP_TASKS: usize = 4;

/// The state that a waiter needs its record to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DurabilityGoal {
    Written,
    Synced,
    /// Synced, without waiting for others to join the group.
    SyncedAtOnce,
}

impl DurabilityGoal {
    /// Packs the goal and the sequence number into one integer.
    pub(super) fn pack(self, sequence: u64) -> u64 {
        sequence << 2 | self as u64
    }

    fn unpack(point: u64) -> (Self, u64) {
        let goal = match point & 3 {
            0 => DurabilityGoal::Written,
            1 => DurabilityGoal::Synced,
            _ => DurabilityGoal::SyncedAtOnce,
        };
        (goal, point >> 2)
    }
}

#[derive(Default)]
pub(super) struct Waiters {
    sync_requested: u64,
    /// The last record that requested an immediate sync, or 0 once it is synced.
    immediate_sync: u64,
    for_written: BTreeMap<u64, Vec<Waker>>,
    for_synced: BTreeMap<u64, Vec<Waker>>,
    /// Threads waiting for a sync now, and at the end of the previous sync.
    threads: usize,
    last_threads: usize,
    /// Tasks waiting for a sync now, and woken by the previous sync.
    tasks: usize,
    last_tasks: usize,
    /// Records up to this sequence number cannot be written because the disk is full.
    refused: Option<(u64, IoFailure)>,
    ended: Option<WriteError>,
}

/// Wakers to call after releasing the lock.
#[must_use]
pub(super) struct WakeList(Vec<Waker>);

impl WakeList {
    pub(super) fn wake(self) {
        self.0.into_iter().for_each(Waker::wake);
    }
}

impl Waiters {
    fn request(&mut self, goal: DurabilityGoal, sequence: u64) {
        if goal == DurabilityGoal::SyncedAtOnce {
            self.immediate_sync = self.immediate_sync.max(sequence);
        }
        if goal != DurabilityGoal::Written {
            self.sync_requested = self.sync_requested.max(sequence);
        }
    }

    fn register_waker(&mut self, goal: DurabilityGoal, sequence: u64, waker: &Waker) {
        let waiting = match goal {
            DurabilityGoal::Written => &mut self.for_written,
            _ => &mut self.for_synced,
        };
        let wakers = waiting.entry(sequence).or_default();
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
            self.tasks += usize::from(goal != DurabilityGoal::Written);
        }
    }

    /// Ends a group commit at `synced`. The threads waiting now are expected in the next group.
    pub(super) fn end_group(&mut self, synced: u64) {
        self.last_threads = self.threads;
        if self.immediate_sync <= synced {
            self.immediate_sync = 0;
        }
    }

    pub(super) fn wants_sync(&self, synced: u64) -> bool {
        self.sync_requested > synced
    }

    /// Whether any task is waiting. Threads need no job because they write the log themselves.
    pub(super) fn needs_job(&self) -> bool {
        !self.for_written.is_empty() || !self.for_synced.is_empty()
    }

    /// Whether more of the tasks woken by the previous sync are likely to join the next one soon.
    fn expects_tasks(&self) -> bool {
        let group =
            self.last_tasks >= MIN_GROUP_TASKS && (1..self.last_tasks).contains(&self.tasks);
        group && self.immediate_sync == 0
    }

    /// Removes and returns the wakers whose goal has been reached.
    pub(super) fn take_due(&mut self, written: u64, synced: u64) -> WakeList {
        let mut due = Vec::new();
        take_up_to(&mut self.for_synced, synced, &mut due);
        if !due.is_empty() {
            (self.last_tasks, self.tasks) = (due.len(), self.tasks - due.len());
        }
        take_up_to(&mut self.for_written, written, &mut due);
        WakeList(due)
    }

    /// Fails the records up to `last`, which could not be written. Returns all wakers.
    pub(super) fn refuse(&mut self, last: u64, failure: IoFailure) -> WakeList {
        self.refused = Some((last, failure));
        self.take_due(u64::MAX - 1, u64::MAX - 1)
    }

    pub(super) fn clear_refusal(&mut self) {
        self.refused = None;
    }

    /// Fails the log permanently, keeping the first reason. Returns all wakers.
    pub(super) fn end(&mut self, reason: WriteError) -> WakeList {
        self.ended.get_or_insert(reason);
        self.take_due(u64::MAX - 1, u64::MAX - 1)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_some()
    }

    fn failure_for(&self, sequence: u64) -> Option<LogResult> {
        if let Some(reason) = &self.ended {
            return Some(Err(reason.clone()));
        }
        match &self.refused {
            Some((last, failure)) if sequence <= *last => {
                Some(Err(WriteError::Full(failure.clone())))
            }
            _ => None,
        }
    }
}

fn take_up_to(waiting: &mut BTreeMap<u64, Vec<Waker>>, reached: u64, due: &mut Vec<Waker>) {
    if waiting.first_key_value().is_some_and(|(first, _)| *first <= reached) {
        let rest = waiting.split_off(&(reached + 1));
        due.extend(std::mem::replace(waiting, rest).into_values().flatten());
    }
}

impl Log {
    /// Whether briefly delaying the sync would let it serve more tasks.
    pub(crate) fn expects_tasks(&self) -> bool {
        lock(&self.buffer).waiting.expects_tasks()
    }

    pub(super) fn has_reached(&self, sequence: u64, goal: DurabilityGoal) -> bool {
        let reached = match goal {
            DurabilityGoal::Written => &self.written,
            _ => &self.synced,
        };
        sequence <= reached.load(Ordering::Acquire)
    }

    /// Returns the size of the next group so far. The count of waiting threads would be misleading,
    /// because it includes those of the previous group until they are scheduled.
    fn unsynced_records(&self, buffer: &LogBuffer) -> usize {
        buffer.last.saturating_sub(self.synced.load(Ordering::Acquire)) as usize
    }

    /// Gives the other threads of the previous group commit a moment to join this one.
    fn wait_for_group(&self, expected: usize) {
        let (mut previous, mut idle_yields) = (1, 0);
        for _ in 0..MAX_GROUP_YIELDS {
            std::thread::yield_now();
            let buffer = lock(&self.buffer);
            let records = self.unsynced_records(&buffer);
            if records >= expected || buffer.waiting.immediate_sync > 0 {
                return;
            }
            idle_yields = if records > previous { 0 } else { idle_yields + 1 };
            if idle_yields >= MAX_IDLE_YIELDS {
                return;
            }
            previous = records;
        }
    }

    /// Blocks until the record reaches `goal`. Becomes the writer if there is none, and otherwise
    /// waits for the current one.
    fn wait_for(&self, goal: DurabilityGoal, sequence: u64) -> LogResult {
        let mut buffer = lock(&self.buffer);
        loop {
            if self.has_reached(sequence, goal) {
                return Ok(());
            }
            if let Some(result) = buffer.waiting.failure_for(sequence) {
                return result;
            }
            buffer.waiting.request(goal, sequence);
            if buffer.writing {
                buffer = self.wait_for_writer(buffer);
                continue;
            }
            buffer.writing = true;
            let expected = match goal {
                DurabilityGoal::Synced => buffer.waiting.last_threads,
                _ => 0,
            };
            drop(buffer);
            if expected > 1 {
                self.wait_for_group(expected);
            }
            self.mark_job_started();
            self.write_inline();
            buffer = lock(&self.buffer);
        }
    }
}

impl Source<LogResult> for Log {
    fn poll(&self, point: u64, waker: Option<&Waker>) -> Option<LogResult> {
        let (goal, sequence) = DurabilityGoal::unpack(point);
        if self.has_reached(sequence, goal) {
            return Some(Ok(()));
        }
        let mut buffer = lock(&self.buffer);
        if self.has_reached(sequence, goal) {
            return Some(Ok(()));
        }
        if let Some(result) = buffer.waiting.failure_for(sequence) {
            return Some(result);
        }
        buffer.waiting.request(goal, sequence);
        if let Some(waker) = waker {
            buffer.waiting.register_waker(goal, sequence, waker);
        }
        // An active writer checks for new waiters when it finishes.
        let schedule = !buffer.writing && buffer.schedule();
        drop(buffer);
        if schedule {
            self.submit();
        }
        None
    }

    fn wait(&self, point: u64) -> LogResult {
        let (goal, sequence) = DurabilityGoal::unpack(point);
        let counted = goal == DurabilityGoal::Synced;
        lock(&self.buffer).waiting.threads += usize::from(counted);
        let result = self.wait_for(goal, sequence);
        let mut buffer = lock(&self.buffer);
        buffer.waiting.threads -= usize::from(counted);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn immediate_request_during_sync_skips_group_delay() {
        let mut waiting = Waiters { last_tasks: 8, ..Waiters::default() };
        waiting.register_waker(DurabilityGoal::Synced, 1, Waker::noop());
        assert!(waiting.expects_tasks());
        waiting.request(DurabilityGoal::SyncedAtOnce, 2);
        waiting.end_group(1);
        assert!(!waiting.expects_tasks());
        waiting.end_group(2);
        assert!(waiting.expects_tasks());
    }
}
