//! The clients of a node that wait in a blocking pop: whose turn it is, and when a wait may end.
//! It does no I/O. Each key's dispatcher (`coordinator/blocking.rs`) takes its steps from here.
//!
//! Events are ordered by a counter. A waiter's ID is the *tick* of its arrival, and a read or pop has
//! the tick of its start. So one read shows all earlier waiters that their key was empty, and:
//!
//! - a waiter times out only once each of its keys was empty after its arrival;
//! - it gets an item only once its preceding keys were empty after both it and the item were here.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use kvasir_core::redis::pop::Pop;
use kvasir_core::redis::{OpResult, RedisType};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::error::RequestError;
use super::transfer::KeyName;
use crate::peer::PopReport;

const WAITERS_PER_KEY_MAX: usize = 16_384;
const KEYS_MAX: usize = 16_384;
/// A waiter has one entry per key.
const ENTRIES_MAX: usize = 1 << 20;
/// The most waiters that one round of Paxos serves.
const BATCH_MAX: usize = 128;

pub(crate) type Tick = u64;

/// Items that have left their key, and must reach a client or go back.
#[derive(Debug, Clone, PartialEq)]
pub struct Popped {
    pub key: KeyName,
    pub pop: Pop,
    pub result: OpResult,
    /// That of the bucket, since items from before a flush must not go back.
    pub(crate) incarnation: u64,
}

#[derive(Debug, PartialEq)]
pub enum PopOutcome {
    Items(Popped),
    TimedOut,
    /// The wait was cancelled, and nothing was popped.
    Cancelled,
    WrongType,
    Failed(RequestError),
}

/// Why a wait should end. Neither abandons a pop that is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitEnd {
    Timeout,
    Cancel,
}

/// What a key's dispatcher does next.
#[derive(Debug, PartialEq)]
pub(crate) enum DispatchStep {
    /// Return the items of these waiters, who have left.
    Undo(Vec<(Tick, Popped)>),
    Pop(Vec<(Tick, Pop)>),
    /// Register with the owners, and then read the key's length.
    Read,
    Sleep,
    /// Nobody waits.
    Idle {
        has_items: bool,
    },
}

struct BlockedClient {
    keys: Arc<[KeyName]>,
    pop: Pop,
    /// How many of the leading keys have been empty since its arrival.
    checked: usize,
    is_popping: bool,
    end: Option<WaitEnd>,
    waker: Option<Waker>,
}

#[derive(Default)]
struct KeyQueue {
    /// With the position of this key among each waiter's keys.
    waiters: BTreeMap<Tick, usize>,
    /// The waiters whose popped items are neither delivered nor back, with the ticks of their pops.
    undelivered: BTreeMap<Tick, Tick>,
    abandoned: BTreeMap<Tick, Popped>,
    /// The key's type and length when it was last seen, unless it was empty.
    content: Option<(RedisType, u64)>,
    /// The last read or pop that began, that succeeded, and that left the key empty.
    began: Tick,
    seen: Tick,
    empty: Tick,
    /// When the key was found to have become non-empty.
    filled: Tick,
    is_due: bool,
    /// The keys whose items wait for the next read of this one.
    followers: BTreeSet<KeyName>,
    wake: Arc<Notify>,
}

impl KeyQueue {
    /// Makes sure that a read or pop begins after `tick`.
    fn refresh(&mut self, tick: Tick) {
        if self.began < tick {
            self.is_due = true;
            self.wake.notify_one();
        }
    }

    fn had_other_type(&self, kind: RedisType, since: Tick) -> bool {
        self.seen > since && self.content.is_some_and(|(found, _)| found != kind)
    }

    fn is_idle(&self) -> bool {
        self.waiters.is_empty() && self.undelivered.is_empty()
    }
}

#[derive(Default)]
pub(crate) struct WaiterTable {
    tick: Tick,
    waiters: BTreeMap<Tick, BlockedClient>,
    /// Outcomes that their connections have yet to take.
    outcomes: BTreeMap<Tick, PopOutcome>,
    queues: BTreeMap<KeyName, KeyQueue>,
    entries: usize,
    /// When items last went back to each bucket. Only the few Redis databases have blocking pops.
    undone_at: BTreeMap<Bytes, Instant>,
}

/// What connections call.
impl WaiterTable {
    /// Adds a waiter on distinct keys. Also returns the positions of those that need a dispatcher.
    pub fn add(
        &mut self,
        keys: Arc<[KeyName]>,
        pop: Pop,
    ) -> Result<(Tick, Vec<usize>), RequestError> {
        let new =
            Vec::from_iter((0..keys.len()).filter(|at| !self.queues.contains_key(&keys[*at])));
        let mut existing = keys.iter().filter_map(|key| self.queues.get(key));
        if existing.any(|queue| queue.waiters.len() >= WAITERS_PER_KEY_MAX)
            || self.queues.len() + new.len() > KEYS_MAX
            || self.entries + keys.len() > ENTRIES_MAX
        {
            return Err(RequestError::Overloaded { retry_after_ms: 1_000 });
        }
        let id = self.advance();
        for (position, key) in keys.iter().enumerate() {
            let queue = self.queues.entry(key.clone()).or_default();
            // Behind others on an empty key, the next periodic read will do.
            if queue.waiters.is_empty() || queue.content.is_some() || queue.seen == 0 {
                queue.refresh(id);
            }
            queue.waiters.insert(id, position);
        }
        self.entries += keys.len();
        self.waiters.insert(
            id,
            BlockedClient { keys, pop, checked: 0, is_popping: false, end: None, waker: None },
        );
        Ok((id, new))
    }

    pub fn end(&mut self, id: Tick, end: WaitEnd) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        waiter.end = waiter.end.max(Some(end));
        waiter.keys.clone().iter().for_each(|key| self.queue(key).refresh(id));
        self.review(id);
    }

    /// Returns whether the wait has an outcome. Otherwise `waker` learns when it does.
    pub fn is_done(&mut self, id: Tick, waker: &Waker) -> bool {
        self.waiters.get_mut(&id).map(|waiter| waiter.waker = Some(waker.clone())).is_none()
    }

    pub fn take_outcome(&mut self, id: Tick) -> Option<PopOutcome> {
        let outcome = self.outcomes.remove(&id)?;
        if let PopOutcome::Items(popped) = &outcome {
            let queue = self.queue(&popped.key);
            queue.undelivered.remove(&id);
            queue.wake.notify_one();
        }
        Some(outcome)
    }

    /// Forgets a waiter. Items that were or are being popped for it go back.
    pub fn leave(&mut self, id: Tick) {
        self.remove(id);
        if let Some(PopOutcome::Items(popped)) = self.outcomes.remove(&id) {
            self.abandon(id, popped);
        }
    }
}

/// What dispatchers call.
impl WaiterTable {
    /// Returns the signal that a key may have a new step.
    pub fn wake_signal(&mut self, key: &KeyName) -> Arc<Notify> {
        self.queue(key).wake.clone()
    }

    /// `is_due` says that the key may have changed.
    pub fn next_step(&mut self, key: &KeyName, is_due: bool) -> DispatchStep {
        let queue = self.queue(key);
        queue.is_due |= is_due;
        // The last one popped goes back first, which restores their order.
        if !queue.abandoned.is_empty() {
            return DispatchStep::Undo(take(&mut queue.abandoned).into_iter().rev().collect());
        } else if queue.is_idle() {
            return DispatchStep::Idle { has_items: queue.content.is_some() };
        }
        let (batch, tick) = (self.choose(key), self.advance());
        let queue = self.queue(key);
        if batch.is_empty() && (!queue.is_due || queue.waiters.is_empty()) {
            return DispatchStep::Sleep;
        }
        // A pop does not register, so only a read may be followed by sleep.
        (queue.began, queue.is_due) = (tick, !batch.is_empty());
        queue.undelivered.extend(batch.iter().map(|(id, _)| (*id, tick)));
        if batch.is_empty() { DispatchStep::Read } else { DispatchStep::Pop(batch) }
    }

    /// Records the result of a read, or the last result of a pop.
    pub fn observe(&mut self, key: &KeyName, result: &OpResult) {
        let tick = self.advance();
        let queue = self.queue(key);
        let (content, last_empty) =
            (result.kind.zip(Some(result.length).filter(|length| *length > 0)), queue.empty);
        let is_same_type = content.zip(queue.content).is_some_and(|(new, old)| new.0 == old.0);
        match content {
            None => queue.empty = queue.began,
            Some(_) if !is_same_type => queue.filled = tick,
            Some(_) => {}
        }
        let informed = if is_same_type { queue.seen } else { last_empty };
        (queue.content, queue.seen) = (content, queue.began);
        // One who arrived during the read has relied on the key being empty.
        queue.is_due |= content.is_some() && queue.waiters.range(queue.began..).next().is_some();
        let affected = Vec::from_iter(queue.waiters.range(informed..).map(|(id, _)| *id));
        for follower in take(&mut queue.followers) {
            self.queues.get(&follower).inspect(|queue| queue.wake.notify_one());
        }
        affected.into_iter().for_each(|id| self.review(id));
    }

    /// Ends the pop for one waiter. Without items or an error, it keeps its place.
    pub fn settle(
        &mut self,
        key: &KeyName,
        id: Tick,
        popped: Result<Option<Popped>, RequestError>,
    ) {
        if !matches!(popped, Ok(Some(_))) {
            self.queue(key).undelivered.remove(&id);
        }
        match (self.waiters.get_mut(&id), popped) {
            (None, Ok(Some(popped))) => self.abandon(id, popped),
            (None, _) => {}
            (Some(_), Ok(Some(popped))) => self.finish(id, PopOutcome::Items(popped)),
            (Some(_), Err(error)) => self.finish(id, PopOutcome::Failed(error)),
            (Some(waiter), Ok(None)) => {
                waiter.is_popping = false;
                waiter.keys.clone().iter().for_each(|key| self.queue(key).wake.notify_one());
                self.review(id);
            }
        }
    }

    /// Queues items to be reinserted.
    pub fn abandon(&mut self, id: Tick, popped: Popped) {
        let queue = self.queue(&popped.key);
        queue.abandoned.insert(id, popped);
        queue.wake.notify_one();
    }

    /// Records that the items of these waiters are back, or lost.
    pub fn finish_undo(&mut self, key: &KeyName, all: &[(Tick, Popped)], now: Instant) {
        self.undone_at.insert(key.0.clone(), now);
        let queue = self.queue(key);
        all.iter().for_each(|(id, _)| _ = queue.undelivered.remove(id));
        queue.is_due = true;
    }

    /// Records that a step failed without effect. Of the waiters who depend on the key, that ends
    /// those whose time is up, or all if the failure `is_lasting`.
    pub fn fail(&mut self, key: &KeyName, error: &RequestError, is_lasting: bool) {
        self.queue(key).is_due = true;
        for (id, position) in self.queue(key).waiters.clone() {
            let waiter = &self.waiters[&id];
            if !waiter.is_popping
                && waiter.checked >= position
                && (is_lasting || waiter.end.is_some())
            {
                self.finish(id, PopOutcome::Failed(error.clone()));
            }
        }
    }

    /// Removes an idle queue. If that succeeds, its dispatcher must end.
    pub fn close(&mut self, key: &KeyName) -> bool {
        self.queue(key).is_idle() && self.queues.remove(key).is_some()
    }

    pub fn report(&self, bucket: &Bytes, now: Instant) -> PopReport {
        let queues = self.queues.range((bucket.clone(), Bytes::new())..);
        let queues = queues.take_while(|(key, _)| key.0 == bucket);
        PopReport {
            tick: self.tick,
            oldest: queues.flat_map(|(_, queue)| queue.undelivered.values().copied()).min(),
            undo_age: self.undone_at.get(bucket).map(|at| now.saturating_duration_since(*at)),
        }
    }

    pub fn undelivered(&self) -> usize {
        self.queues.values().map(|queue| queue.undelivered.len()).sum()
    }

    pub fn is_idle(&self) -> bool {
        self.queues.values().all(KeyQueue::is_idle)
    }
}

impl WaiterTable {
    fn advance(&mut self) -> Tick {
        self.tick += 1;
        self.tick
    }

    fn queue(&mut self, key: &KeyName) -> &mut KeyQueue {
        self.queues.get_mut(key).expect("only an idle queue is removed, by its dispatcher")
    }

    /// Assigns the key's items to the oldest waiters. One that is busy with another key keeps its
    /// share, so that it is not overtaken.
    fn choose(&mut self, key: &KeyName) -> Vec<(Tick, Pop)> {
        let queue = &self.queues[key];
        let Some((kind, mut left)) = queue.content else { return Vec::new() };
        let waiters =
            queue.waiters.iter().map(|(id, position)| (*id, *position, self.waiters[id].pop));
        let entitled = waiters.filter(|(.., pop)| pop.kind == kind).take_while(|(.., pop)| {
            let has_share = left > 0;
            left = left.saturating_sub(pop.count);
            has_share
        });
        let mut entitled = Vec::from_iter(entitled.take(BATCH_MAX));
        entitled.retain(|(id, position, _)| self.claim(*id, *position));
        entitled.into_iter().map(|(id, _, pop)| (id, pop)).collect()
    }

    /// Starts a pop on the waiter's key at `position`, or else the reads that must precede it.
    fn claim(&mut self, id: Tick, position: usize) -> bool {
        let Some(waiter) = self.waiters.get_mut(&id).filter(|waiter| !waiter.is_popping) else {
            return false;
        };
        let key = &waiter.keys[position];
        let (since, mut is_ready) = (id.max(self.queues[key].filled), true);
        for preceding in waiter.keys[..position].iter().rev() {
            let Some(queue) = self.queues.get_mut(preceding) else { continue };
            // As in Redis, a key that gets another type during the wait counts as empty.
            if queue.empty < since
                && !(queue.empty > id && queue.had_other_type(waiter.pop.kind, since))
            {
                queue.refresh(since);
                queue.followers.extend(take(&mut is_ready).then(|| key.clone()));
            }
        }
        waiter.is_popping = is_ready;
        is_ready
    }

    /// Ends a wait without items if that is due.
    fn review(&mut self, id: Tick) {
        let Some(waiter) = self.waiters.get_mut(&id) else { return };
        let unchecked = waiter.keys[waiter.checked..].iter();
        waiter.checked += unchecked.take_while(|key| self.queues[*key].empty > id).count();
        let outcome = match (waiter.end, waiter.keys.get(waiter.checked)) {
            _ if waiter.is_popping => return,
            (Some(WaitEnd::Cancel), _) => PopOutcome::Cancelled,
            (Some(WaitEnd::Timeout), None) => PopOutcome::TimedOut,
            (_, Some(key)) if self.queues[key].had_other_type(waiter.pop.kind, id) => {
                PopOutcome::WrongType
            }
            _ => return,
        };
        self.finish(id, outcome);
    }

    fn finish(&mut self, id: Tick, outcome: PopOutcome) {
        self.outcomes.insert(id, outcome);
        self.remove(id).into_iter().for_each(Waker::wake);
    }

    fn remove(&mut self, id: Tick) -> Option<Waker> {
        let BlockedClient { keys, waker, .. } = self.waiters.remove(&id)?;
        self.entries -= keys.len();
        for key in &*keys {
            let queue = self.queue(key);
            queue.waiters.remove(&id);
            if queue.content.is_some() || queue.is_idle() {
                queue.wake.notify_one();
            }
        }
        waker
    }
}
