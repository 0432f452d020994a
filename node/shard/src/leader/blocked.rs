//! The requests that wait for an element, in the order of their arrival.
//!
//! Directly after a request has changed a key, its waiters run again, until the key is gone. One that
//! first needs a load or room is *awake* meanwhile, and those behind it wait for its end.
//!
//! None of this is in the journal. The leader may forget any waiter, since its sender's next report
//! shows that. So it forgets one whose sender may be dead, instead of giving it an element.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use foldhash::HashMap;
use kvasir_commands::Awaited;
use kvasir_core::id::NodeId;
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

struct Waiter {
    job: Job,
    keys: Vec<(Key, RedisType)>,
    /// Its reply for a timeout, and the last batch that this has seen.
    timeout: (Bytes, u64),
    is_awake: bool,
}

/// A key that may now have an element for its waiters from this turn on.
#[derive(Clone)]
struct Signal {
    key: Key,
    kind: RedisType,
    from: u64,
}

#[derive(Default)]
pub(super) struct Blocked {
    /// By their turns, which are in the order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    turns: BTreeMap<RequestId, u64>,
    /// The turns of those that wait for each key, by the type that they need.
    queues: HashMap<Key, BTreeSet<(RedisType, u64)>>,
    signals: VecDeque<Signal>,
    last_turn: u64,
    bytes: usize,
}

fn kind_of(record: &Bytes) -> Option<RedisType> {
    Versioned::decode_record(record).ok().filter(|one| one.value.is_some()).map(|one| one.kind)
}

impl Waiter {
    fn bytes(&self) -> usize {
        self.job.bytes + WAITER_BYTES * (1 + self.keys.len())
    }

    /// Lets those go on that have waited for it to end.
    fn fall_asleep(&mut self, signals: &mut VecDeque<Signal>) {
        if std::mem::take(&mut self.is_awake) {
            signals.extend(self.keys.iter().cloned().map(|(key, kind)| Signal {
                key,
                kind,
                from: 0,
            }));
        }
    }
}

impl Blocked {
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    pub fn note(&mut self, Change { key, record }: &Change) {
        if self.queues.contains_key(key) {
            self.signals.extend(kind_of(record).map(|kind| Signal {
                key: key.clone(),
                kind,
                from: 0,
            }));
        }
    }

    /// Returns the requests of a sender below this number.
    pub fn below(&self, (node, floor): RequestId) -> Vec<RequestId> {
        self.turns.range((node, 0)..(node, floor)).map(|(id, _)| *id).collect()
    }

    fn add(&mut self, waiter: Waiter) {
        self.last_turn += 1;
        self.bytes += waiter.bytes();
        for (key, kind) in &waiter.keys {
            // A copy keeps no request in memory.
            let key = Key { database: key.database, name: Bytes::copy_from_slice(&key.name) };
            self.queues.entry(key).or_default().insert((*kind, self.last_turn));
        }
        self.turns.insert(waiter.job.id, self.last_turn);
        self.waiters.insert(self.last_turn, waiter);
    }

    pub fn remove(&mut self, id: RequestId) {
        let Some(turn) = self.turns.remove(&id) else { return };
        let mut waiter = self.waiters.remove(&turn).expect("the turn is taken");
        self.bytes -= waiter.bytes();
        waiter.fall_asleep(&mut self.signals);
        for (key, kind) in waiter.keys {
            let queue = self.queues.get_mut(&key);
            if queue.is_some_and(|queue| queue.remove(&(kind, turn)) && queue.is_empty()) {
                self.queues.remove(&key);
            }
        }
    }

    /// Returns the turn of a signal's next waiter, unless that is awake.
    fn next(&self, Signal { key, kind, from }: &Signal) -> Option<u64> {
        let (_, turn) = self.queues.get(key)?.range((*kind, *from)..(*kind, u64::MAX)).next()?;
        Some(*turn).filter(|turn| !self.waiters[turn].is_awake)
    }
}

impl Leader {
    /// Lets a request wait, or go on waiting, after a run that has found nothing.
    pub(super) fn block(&mut self, job: &Job, keys: Vec<Awaited>, timeout: (Bytes, u64)) {
        let Blocked { turns, waiters, signals, .. } = &mut self.blocked;
        if let Some(waiter) = turns.get(&job.id).and_then(|turn| waiters.get_mut(turn)) {
            return waiter.fall_asleep(signals);
        } else if self.blocked.bytes > BLOCKED_MAX_BYTES {
            return self.refuse(job.id, job.copy, Refusal::TooManyBlocked);
        }
        let keys =
            keys.into_iter().map(|one| (Key { database: one.database, name: one.key }, one.kind));
        let job = Job { stalls: 0, failure: None, ..job.clone() };
        let (id, copy) = (job.id, job.copy);
        self.blocked.add(Waiter { job, keys: keys.collect(), timeout, is_awake: false });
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
            let cached = self.cache.peek(&signal.key);
            let may_serve = cached.is_none_or(|one| kind_of(&one.record) == Some(signal.kind));
            if let Some(turn) = self.blocked.next(&signal).filter(|_| may_serve)
                && self.wake(turn, host)
            {
                self.blocked.signals.push_front(Signal { from: turn + 1, ..signal });
            }
        }
    }

    /// Runs a waiter again. Returns false if it has to wait for that.
    fn wake(&mut self, turn: u64, host: &impl Host) -> bool {
        let now_ms = host.now_ms();
        let job = Job {
            arrived_ms: now_ms,
            loaded_ms: now_ms,
            ..self.blocked.waiters[&turn].job.clone()
        };
        let sender = self.senders.get_mut(job.id.0);
        let is_present = now_ms < sender.heard_ms + SILENT_MS && host.is_connected(sender.via);
        if job.id.0 != self.me && !is_present {
            self.blocked.remove(job.id);
            return true;
        }
        let obstacle = match self.has_room(&job, host).then(|| self.run(&job, None, host)) {
            Some(Ok(())) => return true,
            other => other.and_then(Result::err),
        };
        self.blocked.waiters.entry(turn).and_modify(|waiter| waiter.is_awake = true);
        self.queue(job, obstacle, host);
        false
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
