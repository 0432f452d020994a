//! The requests that wait for an element, in the order of their arrival.
//!
//! Directly after a request has changed a key, its waiters run again, until one finds nothing: those
//! behind it with a like interest would find nothing either. One that first needs a load or room is
//! *awake* meanwhile, and those behind it wait for its end.
//!
//! None of this is in the journal. The leader may forget any waiter, since its sender's next report
//! shows that. So it forgets one whose sender may be dead, instead of giving it an element.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_commands::{Awaited, Interest};
use kvasir_core::id::NodeId;
use kvasir_core::ring::DATABASES;
use kvasir_core::version::{RedisType, Versioned};

use super::Leader;
use super::waiting::{Job, RequestId, WAITER_BYTES};
use crate::host::{Change, Host, Key};
use crate::message::{REPORT_MS, Refusal, Report, Verdict};

/// Further requests are refused while the blocked ones take this much.
const BLOCKED_MAX_BYTES: usize = 128 << 20;
/// A sender that has been silent for this long gets no element.
const SILENT_MS: u64 = 3 * REPORT_MS;
/// After this long, its waiters are forgotten.
const ABSENT_MS: u64 = 5_000;
/// The reply that goes with a younger receipt may still be on its way.
const FRESH_RECEIPT_MS: u64 = 2 * REPORT_MS;
/// The pause between two passes over all queues for expired keys.
const EXPIRY_PAUSE_MS: u64 = 1_000;

struct Waiter {
    job: Job,
    keys: Vec<(Key, Interest)>,
    /// Its reply for a timeout, and the last batch that this has seen.
    timeout: (Bytes, u64),
    is_awake: bool,
    /// The last change that it has looked at.
    checked: u64,
}

/// Those that wait for one key.
#[derive(Default)]
struct Queue {
    turns: BTreeSet<(Interest, u64)>,
    /// The key's type after its last change.
    kind: Option<RedisType>,
    /// The number of that change.
    changed: u64,
    /// When the key expires, if that may end a wait.
    deadline_ms: Option<u64>,
    /// Whether it has a signal that has not begun.
    is_signalled: bool,
}

/// A pass over the queue of a key that has changed.
struct Signal {
    key: Key,
    /// How far it has come.
    after: Option<(Interest, u64)>,
}

#[derive(Default)]
pub(super) struct Blocked {
    /// By their turns, which are in the order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    turns: BTreeMap<RequestId, u64>,
    queues: HashMap<Key, Queue>,
    signals: VecDeque<Signal>,
    /// Those of the databases, when they were last checked for a flush.
    incarnations: [u64; DATABASES.len()],
    next_expiry_ms: Option<u64>,
    last_turn: u64,
    /// Numbers the changes, so that a waiter runs once for a request that changes many of its keys.
    last_change: u64,
    bytes: usize,
}

fn kind_of(record: &Bytes) -> Option<RedisType> {
    Versioned::decode_record(record).ok().filter(|one| one.value.is_some()).map(|one| one.kind)
}

/// Returns the place in a queue after all who would find nothing if one with this interest does.
fn end_of_line(interest: Interest) -> (Interest, u64) {
    (interest.last_alike(), u64::MAX)
}

impl Waiter {
    fn bytes(&self) -> usize {
        self.job.bytes + WAITER_BYTES * (1 + self.keys.len())
    }
}

impl Queue {
    fn signal(&mut self, key: &Key, signals: &mut VecDeque<Signal>) {
        if !std::mem::replace(&mut self.is_signalled, true) {
            signals.push_back(Signal { key: key.clone(), after: None });
        }
    }
}

impl Blocked {
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    pub fn note(&mut self, Change { key, record }: &Change) {
        if let Some(queue) = self.queues.get_mut(key) {
            self.last_change += 1;
            (queue.kind, queue.changed) = (kind_of(record), self.last_change);
            queue.signal(key, &mut self.signals);
        }
    }

    /// Notes a change that wakes nobody now. It may have moved the key's deadline.
    pub fn note_quietly(&mut self, Change { key, record }: &Change) {
        if self.queues.contains_key(key) {
            let record = Versioned::decode_record(record).expect("the leader has encoded it");
            self.set_deadline(key, record.deadline_ms);
        }
    }

    /// A flush or an expiry changes no record, but it ends the groups of a stream.
    pub fn note_ended_keys(&mut self, host: &impl Host) {
        if self.queues.is_empty() {
            return;
        }
        let (new, time_ms) = (std::array::from_fn(|at| host.incarnation(at as u8)), host.time_ms());
        let old = std::mem::replace(&mut self.incarnations, new);
        if old == new && self.next_expiry_ms.is_none_or(|ms| ms >= time_ms) {
            return;
        }
        let mut ended = Vec::from_iter(self.queues.iter_mut().filter_map(|(key, queue)| {
            let has_expired = queue.deadline_ms.take_if(|ms| *ms < time_ms).is_some();
            let at = usize::from(key.database);
            (has_expired || old[at] != new[at]).then_some((key, queue))
        }));
        // The order of a hash table would make simulations unrepeatable.
        ended.sort_unstable_by_key(|(key, _)| (key.database, &key.name));
        self.last_change += 1;
        for (key, queue) in ended {
            queue.changed = self.last_change;
            queue.signal(key, &mut self.signals);
        }
        let first_ms = self.queues.values().filter_map(|queue| queue.deadline_ms).min();
        self.next_expiry_ms = first_ms.map(|ms| ms.max(time_ms + EXPIRY_PAUSE_MS));
    }

    fn note_deadlines(&mut self, keys: &[Awaited]) {
        for one in keys.iter().filter(|one| one.deadline_ms.is_some()) {
            self.set_deadline(
                &Key { database: one.database, name: one.key.clone() },
                one.deadline_ms,
            );
        }
    }

    fn set_deadline(&mut self, key: &Key, deadline_ms: Option<u64>) {
        if let Some(queue) = self.queues.get_mut(key) {
            queue.deadline_ms = deadline_ms;
            self.next_expiry_ms = self.next_expiry_ms.into_iter().chain(deadline_ms).min();
        }
    }

    /// Returns the requests of a sender below this number.
    pub fn below(&self, (node, floor): RequestId) -> Vec<RequestId> {
        self.turns.range((node, 0)..(node, floor)).map(|(id, _)| *id).collect()
    }

    fn add(&mut self, waiter: Waiter) {
        self.last_turn += 1;
        self.bytes += waiter.bytes();
        for (key, interest) in &waiter.keys {
            // A copy keeps no request in memory.
            let key = Key { database: key.database, name: Bytes::copy_from_slice(&key.name) };
            self.queues.entry(key).or_default().turns.insert((interest.clone(), self.last_turn));
        }
        self.turns.insert(waiter.job.id, self.last_turn);
        self.waiters.insert(self.last_turn, waiter);
    }

    pub fn remove(&mut self, id: RequestId) {
        let Some(turn) = self.turns.remove(&id) else { return };
        let waiter = self.waiters.remove(&turn).expect("the turn is taken");
        self.bytes -= waiter.bytes();
        for (key, interest) in waiter.keys {
            let Some(queue) = self.queues.get_mut(&key) else { continue };
            queue.turns.remove(&(interest, turn));
            if queue.turns.is_empty() {
                self.queues.remove(&key);
            } else if waiter.is_awake {
                queue.signal(&key, &mut self.signals);
            }
        }
    }

    /// Returns the next waiter that a signal has to run.
    fn next(&mut self, Signal { key, after }: &Signal) -> Option<(Interest, u64)> {
        let (queue, mut after) = (self.queues.get_mut(key)?, after.clone());
        queue.is_signalled &= after.is_some();
        loop {
            let start = after.as_ref().map_or(Unbounded, Excluded);
            let (interest, turn) = queue.turns.range((start, Unbounded)).next()?.clone();
            let waiter = &self.waiters[&turn];
            if interest.may_be_met_by(queue.kind)
                && !waiter.is_awake
                && waiter.checked < queue.changed
            {
                return Some((interest, turn));
            }
            after = Some(end_of_line(interest));
        }
    }
}

impl Leader {
    /// Lets a request wait, or go on waiting, after a run that has found nothing.
    pub(super) fn block(&mut self, job: &Job, awaited: Vec<Awaited>, timeout: (Bytes, u64)) {
        let (checked, Blocked { turns, waiters, .. }) =
            (self.blocked.last_change, &mut self.blocked);
        if let Some(waiter) = turns.get(&job.id).and_then(|turn| waiters.get_mut(turn)) {
            (waiter.is_awake, waiter.checked) = (false, checked);
            return self.blocked.note_deadlines(&awaited);
        } else if self.blocked.bytes > BLOCKED_MAX_BYTES {
            return self.refuse(job.id, job.copy, Refusal::TooManyBlocked);
        }
        let keys = awaited
            .iter()
            .cloned()
            .map(|one| (Key { database: one.database, name: one.key }, one.interest));
        let job = Job { stalls: 0, failure: None, ..job.clone() };
        let (id, copy) = (job.id, job.copy);
        self.blocked.add(Waiter { job, keys: keys.collect(), timeout, is_awake: false, checked });
        self.blocked.note_deadlines(&awaited);
        self.confirm_blocked(id, copy);
    }

    /// Answers a copy of a blocked request. Returns false if the request is not blocked.
    pub(super) fn confirm_blocked(&mut self, id: RequestId, copy: u64) -> bool {
        let Blocked { turns, waiters, .. } = &mut self.blocked;
        let Some(waiter) = turns.get(&id).and_then(|turn| waiters.get_mut(turn)) else {
            return false;
        };
        waiter.job.copy = copy;
        let (reply, seen) = waiter.timeout.clone();
        let reply = waiter.job.reply(Verdict::Read { reply, needs_vote: false, blocks: true });
        self.reply_without_effect(id, reply, seen);
        true
    }

    /// Runs the waiters of the keys that have changed, until the turn is used up.
    pub(super) fn serve_blocked(&mut self, host: &impl Host) {
        while !self.is_busy()
            && let Some(signal) = self.blocked.signals.pop_front()
        {
            let Some((interest, turn)) = self.blocked.next(&signal) else { continue };
            self.wake(turn, host);
            let after = match self.blocked.waiters.contains_key(&turn) {
                true => end_of_line(interest),
                false => (interest, turn),
            };
            self.blocked.signals.push_front(Signal { after: Some(after), ..signal });
        }
    }

    /// Runs a waiter again, or queues it for that.
    fn wake(&mut self, turn: u64, host: &impl Host) {
        let now_ms = host.now_ms();
        let job = Job {
            arrived_ms: now_ms,
            loaded_ms: now_ms,
            ..self.blocked.waiters[&turn].job.clone()
        };
        let sender = self.senders.get_mut(job.id.0);
        let is_present = now_ms < sender.heard_ms + SILENT_MS && host.is_connected(sender.via);
        if job.id.0 != self.me && !is_present {
            return self.blocked.remove(job.id);
        }
        let obstacle = match self.has_room(&job, host).then(|| self.run(&job, None, host)) {
            Some(Ok(())) => return,
            other => other.and_then(Result::err),
        };
        self.blocked.waiters.entry(turn).and_modify(|waiter| waiter.is_awake = true);
        self.queue(job, obstacle, host);
    }

    pub(super) fn take_report(&mut self, node: NodeId, report: &Report, now_ms: u64) {
        let below = self.blocked.below((node, report.floor));
        for id in below.into_iter().filter(|id| report.has_ended(id.1)) {
            self.blocked.remove(id);
            self.waiting.drop_one(id);
        }
        let sender = self.senders.get_mut(node);
        sender.forget_ended(report, &mut self.pins);
        let is_known = |number: &u64| {
            self.blocked.turns.contains_key(&(node, *number))
                || sender
                    .receipts
                    .get(number)
                    .is_some_and(|one| now_ms < one.since_ms + FRESH_RECEIPT_MS)
        };
        sender.unknown = Some(report.parked.iter().copied().filter(|one| !is_known(one)).collect());
    }

    pub(super) fn forget_absent_senders(&mut self, now_ms: u64) {
        for node in self.senders.silent_since(now_ms.saturating_sub(ABSENT_MS)) {
            for id in self.blocked.below((node, u64::MAX)) {
                self.blocked.remove(id);
                self.waiting.drop_one(id);
            }
        }
    }
}
