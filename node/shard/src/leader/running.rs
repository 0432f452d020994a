//! Runs a request, and replies. A run counts only if it has met nothing unloaded.
//!
//! A write is answered when its batch is committed. A request that changes nothing waits for the
//! commit of all that it saw, and for a majority to confirm the ballot after it has run.

use bytes::Bytes;
use kvasir_commands::{Context, Keyspace, Limits, RunReport, Stopped};
use kvasir_core::version::Version;
use kvasir_journal::effects::Effect;
use kvasir_journal::planted::{Bug, is_planted};

use super::Leader;
use super::draft::{Draft, Needs, Recorded, packed};
use super::senders::{HeldReply, Receipt};
use super::waiting::{Job, RequestId};
use crate::host::Host;
use crate::message::{LARGE_REPLY_BYTES, Refusal, Reply, Verdict};

/// The limit on one reply. Requests wait while the unsent ones exceed half of it.
pub(super) const REPLY_MAX_BYTES: usize = 64 << 20;
/// A receipt does not keep a larger reply.
const RECEIPT_MAX_BYTES: usize = 1 << 20;
/// These bound the time for which one request occupies the leader, to about half a second.
const WORK_MAX: usize = 5_000_000;
const COPIED_MAX_BYTES: usize = 256 << 20;
/// Leaves are read ahead up to this size on each side, if all are as large as the largest so far.
const READ_AHEAD_BYTES: usize = 2 << 20;

/// Why a run has not counted.
pub(super) enum Obstacle {
    /// It has lacked records. With it comes the time that its scripts were told.
    Unloaded(Needs, u64),
    /// It would change a key that another request holds.
    HeldKey,
    /// Too many large replies are on their way.
    LargeReply,
}

pub(super) fn too_large(job: &Job, reason: &str) -> Refusal {
    let remedy = job.request.remedy();
    Refusal::TooLarge(format!("ERR the request was not run: {reason}. try: {remedy}"))
}

fn refusal_of(job: &Job, stopped: Stopped) -> Refusal {
    match stopped {
        Stopped::Reply => {
            too_large(job, &format!("its reply would exceed {REPLY_MAX_BYTES} bytes"))
        }
        Stopped::Copying => {
            too_large(job, &format!("the values that it copies exceed {COPIED_MAX_BYTES} bytes"))
        }
        Stopped::Work => too_large(job, "it takes too long, while all others wait"),
        Stopped::Script(line) => Refusal::TooLarge(line),
        Stopped::UnknownScript => Refusal::UnknownScript,
    }
}

/// Runs a request on a draft.
pub(super) fn run_on<H: Host>(draft: &mut Draft<'_, H>, job: &Job, context: Context) -> RunReport {
    (draft.needs, draft.found) = (Needs::new(job.stalls > 0), job.found.clone());
    draft.read_ahead = job.read_ahead.min(READ_AHEAD_BYTES / job.largest_bytes.max(1));
    job.request.run(draft, Context { seed: job.seed, ..context })
}

impl Leader {
    /// Advances the time, and returns the version and the context of the next run.
    pub(super) fn next_run<'a>(&mut self, host: &'a impl Host) -> (Version, Context<'a>) {
        self.time_ms = self.time_ms.max(host.time_ms());
        self.clock_us = self.clock_us.max(self.time_ms * 1_000);
        // HTTP clients get the counter as a fencing number, which is at least the time.
        let least = if is_planted(Bug::LowVersions) { 0 } else { self.time_ms * 1_000 };
        let version = Version { counter: least.max(self.version.counter + 1), ..self.version };
        let context = Context {
            now_ms: self.time_ms,
            clock_us: self.clock_us,
            version: packed(version),
            seed: 0,
            name_seed: host.name_seed(),
            limits: Limits {
                value_max_bytes: self.limits.value_max_bytes,
                reply_max_bytes: REPLY_MAX_BYTES,
                copied_max_bytes: COPIED_MAX_BYTES,
                work_max: WORK_MAX,
                page_bytes: self.limits.page_bytes,
            },
            scripts: host.scripts(),
        };
        (version, context)
    }

    /// Runs the requests that are ready, until the turn is used up.
    pub(super) fn run_ready(&mut self, host: &impl Host) {
        let mut from = 0;
        self.serve_blocked(host);
        while !self.is_busy()
            && let Some(place) = self.waiting.next_ready(from, |job| self.has_room(job, host))
        {
            let job = self.waiting.job_mut(place).clone();
            match self.run(&job, Some(place), host) {
                Ok(()) => drop(self.waiting.remove(place)),
                Err(obstacle) => self.wait_for(place, obstacle, host),
            }
            self.serve_blocked(host);
            from = place + 1;
        }
    }

    /// Answers or refuses a request, unless it has to wait. It has a place if it has waited before.
    pub(super) fn run(
        &mut self,
        job: &Job,
        place: Option<u64>,
        host: &impl Host,
    ) -> Result<(), Obstacle> {
        let (version, mut context) = self.next_run(host);
        context.clock_us = self.rehearsals.clock_of(place).unwrap_or(context.clock_us);
        self.clock_us += job.request.scripts() as u64;
        let (backlog_bytes, max_bytes) = (self.backlog_bytes(), self.pages_max_bytes());
        let mut draft =
            Draft::new((&mut self.cache, &self.lookups), host, (version, self.time_ms), max_bytes);
        let RunReport { outcome, work, has_added, awaited } = run_on(&mut draft, job, context);
        self.turn_work += work;
        let is_complete = draft.is_complete() || is_planted(Bug::CountIncomplete);
        if !is_complete && outcome != Err(Stopped::UnknownScript) {
            return Err(Obstacle::Unloaded(draft.needs, context.clock_us));
        }
        let reply = match draft.exceeded_bytes() {
            Some(limit) => Err(too_large(job, &format!("what it writes exceeds {limit} bytes"))),
            None => outcome.map_err(|stopped| refusal_of(job, stopped)),
        };
        if let Ok(reply) = &reply {
            if draft
                .changed_keys()
                .any(|key| self.rehearsals.holds_against(place, key, &self.waiting))
            {
                return Err(Obstacle::HeldKey);
            } else if reply.len() >= LARGE_REPLY_BYTES && self.large_replies.is_full() {
                return Err(Obstacle::LargeReply);
            }
        }
        let seen = if is_planted(Bug::DirtyRead) { 0 } else { draft.seen };
        let mut dead_roots = std::mem::take(&mut draft.dead_roots);
        match reply.and_then(|reply| Ok((reply, draft.finish(backlog_bytes, has_added)?))) {
            Ok((reply, changes)) => {
                self.dead_roots.append(&mut dead_roots);
                self.version = if changes.is_empty() { self.version } else { version };
                let has_changes = !changes.is_empty();
                changes.into_iter().for_each(|change| self.apply(change, host));
                match awaited {
                    // It can only have deleted expired keys or noted a consumer, which may be repeated.
                    Some(keys) if has_changes => self.block(job, keys, (reply, self.pins.open())),
                    Some(keys) => self.block(job, keys, (reply, seen)),
                    None => self.conclude(job, (reply, seen), has_changes, host),
                }
            }
            Err(refusal) => self.conclude_without_effect(job, Verdict::Refused(refusal), 0),
        }
        Ok(())
    }

    fn apply(&mut self, Recorded { change, splice, is_quiet }: Recorded, host: &impl Host) {
        match is_quiet {
            true => self.blocked.note_quietly(&change),
            false => self.blocked.note(&change),
        }
        if !change.key.is_page() {
            self.lookups.note(&change, self.pins.open(), host);
        }
        self.record(change, splice.as_deref());
    }

    fn conclude(&mut self, job: &Job, (reply, seen): (Bytes, u64), wrote: bool, host: &impl Host) {
        if reply.len() >= LARGE_REPLY_BYTES {
            self.large_replies.add(job.id, reply.len(), host.now_ms());
        }
        if !wrote {
            return self.conclude_without_effect(job, Verdict::read(reply), seen);
        }
        let kept = if reply.len() <= RECEIPT_MAX_BYTES { reply.clone() } else { Bytes::new() };
        let batch = self.pins.open();
        self.add_receipt(job.id, Receipt { reply: kept, batch, since_ms: host.now_ms() });
        let batch = if is_planted(Bug::ReplyEarly) { 0 } else { batch };
        self.reply(job.id, job.reply(Verdict::Wrote(reply)), batch, 0);
    }

    /// A slow request is often repeated while it runs, and only the reply to its latest copy counts.
    /// So that copy gets the same verdict, or it would be overtaken again.
    fn conclude_without_effect(&mut self, job: &Job, verdict: Verdict, seen: u64) {
        let reply = job.reply(verdict);
        if (self.is_busy() || self.is_behind) && reply.bytes() < LARGE_REPLY_BYTES {
            self.senders
                .get_mut(job.id.0)
                .slow_verdicts
                .insert(job.id.1, (reply.verdict.clone(), seen));
        }
        self.reply_without_effect(job.id, reply, seen);
    }

    /// `seen` is the last batch with a change that the request has seen.
    pub(super) fn reply_without_effect(&mut self, id: RequestId, mut reply: Reply, seen: u64) {
        let mut round = 0;
        if let Verdict::Read { needs_vote, .. } = &mut reply.verdict {
            *needs_vote = self.senders.get_mut(id.0).votes;
            round = self.replication.confirm(*needs_vote);
        }
        self.reply(id, reply, seen, if is_planted(Bug::NoConfirmation) { 0 } else { round });
    }

    /// Adds a receipt to the open batch.
    pub(super) fn add_receipt(&mut self, (node, number): RequestId, receipt: Receipt) {
        let state = self.senders.get_mut(node);
        if !is_planted(Bug::NoReceipts) {
            self.open.push_for(state.id, &Effect::Receipt { number, reply: &receipt.reply });
        }
        state.add_receipt(number, receipt, &mut self.pins);
    }

    pub(super) fn refuse_waiting(&mut self, place: u64, refusal: Refusal) {
        let job = self.waiting.remove(place);
        self.refuse(job.id, job.copy, refusal);
    }

    /// The request has no receipt here, so no earlier leader has run it either.
    pub(super) fn refuse(&mut self, id: RequestId, copy: u64, refusal: Refusal) {
        let verdict = Verdict::Refused(refusal);
        self.reply(id, Reply { number: id.1, copy, verdict, load_ms: 0 }, 0, 0);
    }

    pub(super) fn reply(&mut self, id: RequestId, reply: Reply, batch: u64, round: u64) {
        if !matches!(reply.verdict, Verdict::Read { blocks: true, .. }) {
            self.blocked.remove(id);
        }
        self.senders.hold(id.0, HeldReply { reply, batch: batch.max(self.first_batch), round });
    }
}
