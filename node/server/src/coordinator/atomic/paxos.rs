//! Runs a batch of atomic requests on one key: prepare, run, accept, commit
//! (`kvasir_core::atomic`). Retries after a preemption or a new cluster document.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::atomic::{Draft, ReceiptStatus, RoundParams};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::redis::IndexCache;
use kvasir_core::version::{Ballot, CodecError, SiblingSet};
use tokio::time::{Instant, sleep};

use super::lease::{self, Lease};
use super::vote::{self, EarlyPrepare, PhaseFailure, Votes};
use super::{AbortReason, DraftRunner};
use crate::coordinator::messages::catch_up::Outgoing;
use crate::coordinator::quorum::Stop;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{Acks, Durability, KeyOutcome};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::memory::Reservation;
use crate::coordinator::worker::metrics::Metrics;
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::coordinator::worker::queue::{BatchKind, Job, Outcome};
use crate::coordinator::write;
use crate::coordinator::write::commands::build_index;
use crate::diagnosis::waits::{self, Cause};
use crate::planted::{Bug, is_planted};
use crate::replica::{CachedKey, ReplicaSet};
use crate::time_slice::{in_turn, pause, timed};

/// On a fast network, the longest pause after a preemption doubles between these limits.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(32);
/// How long a [persistent](Job::persists) batch goes on, in rounds of this timeout and pause.
const PERSIST_MAX: Duration = Duration::from_secs(30);
const PERSIST_ROUND: Duration = Duration::from_secs(3);
const PERSIST_PAUSE: Duration = Duration::from_millis(100);
/// How long a round waits for earlier deletes to free the space that it needs.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
/// Work on a record of this size is done in time slices.
const LARGE_RECORD_BYTES: usize = 32 << 10;

/// What a round does with the key's record. Each attempt may run it again.
pub(crate) trait RoundWork {
    type Output;

    /// The number of operations, for metrics.
    fn operations(&self) -> usize;

    /// See [`Job::persists`].
    fn persists(&self) -> bool {
        false
    }

    fn draft(
        &self,
        ballot: Ballot,
        promised: &[SiblingSet],
        index: IndexCache,
        params: RoundParams,
    ) -> Draft {
        Draft::new(ballot, promised, index, params)
    }

    /// `may_be_stored` says that an earlier attempt has made a proposal.
    async fn run(
        &self,
        runner: DraftRunner<'_, '_>,
        draft: &mut Draft,
        may_be_stored: bool,
    ) -> Result<Self::Output, AbortReason>;
}

impl RoundWork for &[Job] {
    type Output = Vec<Outcome>;

    fn operations(&self) -> usize {
        self.len()
    }

    fn persists(&self) -> bool {
        self.iter().any(|job| job.persists)
    }

    /// Fails if memory is short, or if the deadlines of all jobs have passed.
    async fn run(
        &self,
        mut runner: DraftRunner<'_, '_>,
        draft: &mut Draft,
        may_be_stored: bool,
    ) -> Result<Self::Output, AbortReason> {
        let (mut outcomes, mut timed_out) = (Vec::with_capacity(self.len()), 0);
        for job in *self {
            pause().await;
            outcomes.push(match runner.run(job, draft).await {
                Ok(outcome) => Ok(outcome),
                Err(AbortReason::Failed(error)) => Err(error),
                // Once this attempt is chosen, no earlier one can be.
                Err(AbortReason::DeadlineExceeded) if job.persists && may_be_stored => {
                    Err(runner.plan.deadline_error(false))
                }
                Err(AbortReason::DeadlineExceeded) => {
                    timed_out += 1;
                    Err(runner.plan.deadline_error(may_be_stored))
                }
                Err(reason @ AbortReason::NeedsMemory(_)) => return Err(reason),
            });
        }
        if timed_out == outcomes.len() { Err(AbortReason::DeadlineExceeded) } else { Ok(outcomes) }
    }
}

/// What a batch brings from its request for the key's lease.
#[derive(Default)]
pub(crate) struct RoundStart {
    pub prepare: Option<EarlyPrepare>,
    /// The ticket with which to ask for the lease again. `None` if the caller renews it.
    pub ticket: Option<u64>,
    /// The size of the local record. It is reserved before the owners are asked for theirs.
    pub record_bytes: usize,
}

/// Returns the outcome of each job, or the error that failed the whole batch.
pub(crate) async fn run(
    worker: &Worker,
    plan: Rc<Plan>,
    (jobs, start): (&[Job], RoundStart),
    deadline: Instant,
) -> Result<Vec<Outcome>, RequestError> {
    let (outcomes, acks) = decide(worker, plan, (jobs, start), (jobs[0].level, deadline)).await?;
    Ok(with_acks(outcomes, &acks))
}

/// Returns the output of the attempt that was chosen.
pub(crate) async fn decide<W: RoundWork>(
    worker: &Worker,
    plan: Rc<Plan>,
    (work, RoundStart { prepare, ticket, record_bytes }): (W, RoundStart),
    (level, deadline): (Option<ConsistencyLevel>, Instant),
) -> Result<(W::Output, Acks), RequestError> {
    let options = commit_options(&plan, level, deadline)?;
    let mut batch = PaxosBatch {
        worker,
        work,
        options,
        memory: worker.serial.memory.rounds.reservation(),
        ticket,
        regained: None,
        ballots: Vec::new(),
        outcomes: Vec::new(),
        is_receipt_lost: false,
    };
    let first = async {
        if !batch.memory.try_grow(record_bytes) {
            Box::pin(batch.memory.wait_for(record_bytes, deadline)).await?;
        }
        batch.run(plan.clone(), prepare).await
    };
    let result = match first.await {
        Err(error) if batch.work.persists() && !batch.ballots.is_empty() => {
            Box::pin(batch.persist(&plan, error)).await
        }
        result => result,
    };
    batch.release_regained(&plan);
    let (metrics, may_be_stored) = (&worker.metrics, !batch.ballots.is_empty());
    let counter = match &result {
        Ok(_) => &metrics.atomic_decided,
        Err(_) if may_be_stored => &metrics.atomic_unknown,
        Err(_) => &metrics.atomic_rejected,
    };
    counter.fetch_add(batch.work.operations() as u64, Relaxed);
    result.map_err(|error| error.into_atomic_error(may_be_stored))
}

/// A commit needs a synced majority of owners, or more if the request or the bucket requires it.
fn commit_options(
    plan: &Plan,
    w: Option<ConsistencyLevel>,
    deadline: Instant,
) -> Result<QuorumOptions, RequestError> {
    let options = plan.write_options(w, Some(false), None, deadline);
    plan.check_write_level(options.level)?;
    let level = match options.level {
        ConsistencyLevel::All | ConsistencyLevel::EachQuorum => options.level,
        ConsistencyLevel::Exactly(count) if count > plan.majority() => options.level,
        _ => ConsistencyLevel::Quorum,
    };
    Ok(QuorumOptions { level, durability: options.durability.max(Durability::Group), ..options })
}

struct PaxosBatch<'a, W: RoundWork> {
    worker: &'a Worker,
    work: W,
    options: QuorumOptions,
    memory: Reservation<'a>,
    /// See [`RoundStart::ticket`].
    ticket: Option<u64>,
    /// The lease that was acquired after a preemption.
    regained: Option<Lease>,
    /// The attempts in which the requests were run and proposed. Any of them may be chosen.
    ballots: Vec<Ballot>,
    /// The outcomes of each attempt in `ballots`.
    outcomes: Vec<W::Output>,
    /// Whether no further attempt can learn the outcome of those.
    is_receipt_lost: bool,
}

/// The result of an attempt that was neither preempted nor stopped.
enum AttemptOutcome<T> {
    Done(T, Acks),
    /// The attempt proposed nothing, and must be repeated with this much memory.
    NeedsMemory(usize),
}

impl<W: RoundWork> PaxosBatch<'_, W> {
    async fn run(
        &mut self,
        mut plan: Rc<Plan>,
        mut early: Option<EarlyPrepare>,
    ) -> Result<(W::Output, Acks), RequestError> {
        let (worker, deadline, mut backoff) = (self.worker, self.options.deadline, Duration::ZERO);
        loop {
            let next_ballot = || worker.serial.acceptor.next_ballot(plan.route.version);
            let ballot = early.as_ref().map_or_else(next_ballot, |early| early.ballot);
            Metrics::increment(&worker.metrics.atomic_rounds);
            match self.attempt(&plan, ballot, early.take()).await {
                Ok(AttemptOutcome::Done(output, acks)) => return Ok((output, acks)),
                Ok(AttemptOutcome::NeedsMemory(bytes)) | Err(PhaseFailure::NeedsMemory(bytes)) => {
                    self.memory.wait_to_repeat(bytes, deadline).await?;
                }
                Err(PhaseFailure::Stopped(Stop::Failed(error))) => return Err(error),
                Err(PhaseFailure::Stopped(Stop::Replan(epoch))) => {
                    let new = worker.replan(&plan, epoch, deadline).await?;
                    plan = in_generation_of(&plan, &new);
                }
                Err(PhaseFailure::Preempted) => {
                    Metrics::increment(&worker.metrics.atomic_preempted);
                    let delay = backoff.mul_f64(jitter(ballot));
                    if Instant::now() + delay >= deadline {
                        return Err(RequestError::deadline_exceeded(
                            &plan.write_tally(ConsistencyLevel::Quorum)?,
                            false,
                        ));
                    }
                    // Retry at once the first time. After an owner's restart, the round number is
                    // merely too low and there is no competitor.
                    if !backoff.is_zero() {
                        Box::pin(self.wait_for_turn(&plan, delay)).await?;
                    }
                    backoff = next_backoff(worker, &plan, backoff);
                }
            }
        }
    }

    /// Pauses, and then asks for the lease. A node that has just become slow may have been given no
    /// lease, or lost it as unresponsive, and would lose every round to the faster holders.
    async fn wait_for_turn(
        &mut self,
        plan: &Rc<Plan>,
        delay: Duration,
    ) -> Result<(), RequestError> {
        self.release_regained(plan);
        waits::on(Cause::Lease, sleep(delay)).await;
        if let Some(ticket) = self.ticket.filter(|_| !is_planted(Bug::RetryWithoutLease)) {
            let (kind, batch) = ((BatchKind::Atomic, true), (ticket, self.options.deadline));
            self.regained = lease::acquire(self.worker, plan, kind, batch).await?;
        }
        Ok(())
    }

    fn release_regained(&mut self, plan: &Rc<Plan>) {
        if let Some(lease) = self.regained.take() {
            lease.release(self.worker, plan);
        }
    }

    /// Repeats a round that failed after its proposal, until the receipt shows its outcome.
    async fn persist(
        &mut self,
        first: &Plan,
        mut error: RequestError,
    ) -> Result<(W::Output, Acks), RequestError> {
        let mut spent = Duration::ZERO;
        while spent < PERSIST_MAX
            && !matches!(error, RequestError::Moved { .. })
            && !self.is_receipt_lost
        {
            let began = Instant::now();
            self.options.deadline = began + PERSIST_ROUND;
            sleep(PERSIST_PAUSE).await;
            let round = async {
                let new =
                    self.worker.replan(first, first.view.epoch(), self.options.deadline).await?;
                self.run(in_generation_of(first, &new), None).await
            };
            match round.await {
                Err(next) => error = next,
                done => return done,
            }
            // The time for which this node was suspended does not count.
            spent += began.elapsed().min(PERSIST_ROUND);
        }
        Err(error)
    }

    async fn attempt(
        &mut self,
        plan: &Rc<Plan>,
        ballot: Ballot,
        early: Option<EarlyPrepare>,
    ) -> Result<AttemptOutcome<W::Output>, PhaseFailure> {
        let (worker, deadline) = (self.worker, self.options.deadline);
        let now_us =
            early.as_ref().map_or_else(|| plan.now_us(&worker.replica), |early| early.now_us);
        let params = round_params(worker, plan, now_us);
        let mut promised = match early {
            Some(early) => early.finish(worker, plan, &mut self.memory, deadline).await?,
            None => vote::prepare(worker, plan, (ballot, &mut self.memory), deadline).await?,
        };
        let cached = cached_version(worker, plan, &promised).await;
        build_index(worker, cached.as_ref(), &[]).await;
        let base = cached.as_deref().map(CachedKey::set).filter(|set| set.is_large());
        let bytes = promised.sets.iter().map(ReplicaSet::bytes).max().unwrap_or(0);
        let bytes = bytes.saturating_sub(base.map_or(0, SiblingSet::stored_bytes));
        if !self.memory.try_grow(bytes) {
            return Ok(AttemptOutcome::NeedsMemory(bytes));
        }
        let is_large = bytes >= LARGE_RECORD_BYTES;
        let index = cached.as_ref().map(|cached| cached.index(params.now_ms)).unwrap_or_default();
        let decode =
            || distinct(&promised.sets).map(|sets| self.work.draft(ballot, &sets, index, params));
        let draft = if is_large { in_turn(deadline, decode).await } else { decode() };
        let mut draft = draft.map_err(|error| Stop::Failed(error.into()))?;
        if draft.set().incarnation() > params.incarnation {
            return Err(Stop::Replan(draft.set().incarnation()).into());
        }
        let attempt = match draft.receipt(&self.ballots) {
            ReceiptStatus::Included(attempt) if !is_planted(Bug::IgnoreReceipts) => Ok(attempt),
            ReceiptStatus::Forgotten => {
                self.is_receipt_lost = true;
                return Err(Stop::Failed(RequestError::unexpected_reply(true)).into());
            }
            _ => match timed(pin!(self.run_work(
                plan,
                &mut draft,
                (is_large, base.is_some(), now_us)
            )))
            .await
            {
                Ok(outcomes) => Err(outcomes),
                Err(AbortReason::NeedsMemory(bytes)) => {
                    return Ok(AttemptOutcome::NeedsMemory(bytes));
                }
                Err(_) => return Err(Stop::Failed(plan.deadline_error(false)).into()),
            },
        };
        if is_final_without_proposal(worker, plan, &draft, &mut promised).await {
            Metrics::increment(&worker.metrics.atomic_shortcuts);
            let owners = plan.owners.iter().map(|owner| owner.node).collect();
            let outcomes =
                attempt.map_or_else(|new| new, |attempt| self.outcomes.swap_remove(attempt));
            let acks = Acks { owners, fallbacks: Vec::new(), durability: self.options.durability };
            return Ok(AttemptOutcome::Done(outcomes, acks));
        }
        let is_fragment = worker.replica.votes_in_fragment(draft.set());
        if is_fragment || base.is_none() {
            // The vote and the commit hold the new state, and a whole vote also holds the old one.
            let old_bytes = if is_fragment { 0 } else { bytes };
            self.check_disk(plan, old_bytes + 2 * draft.set().stored_bytes()).await?;
        }
        let attempt = attempt.unwrap_or_else(|outcomes| self.record_attempt(ballot, outcomes));
        let acks = self.propose(plan, (draft, base), &promised).await?;
        Ok(AttemptOutcome::Done(self.outcomes.swap_remove(attempt), acks))
    }

    /// Returns the number of the attempt that is about to be proposed.
    fn record_attempt(&mut self, ballot: Ballot, outcomes: W::Output) -> usize {
        self.ballots.push(ballot);
        self.outcomes.push(outcomes);
        self.outcomes.len() - 1
    }

    /// Fails if this owner has no room for a round that writes `bytes`. Refused before its first
    /// proposal, a request can go to another owner, or fail with a known outcome.
    async fn check_disk(&self, plan: &Plan, bytes: usize) -> Result<(), Stop> {
        let (reserve, now) = (self.worker.replica.disk_reserve(), Instant::now());
        let has_room = || reserve.can_rewrite(bytes);
        if has_room() || !plan.owns() || !self.ballots.is_empty() || self.work.persists() {
            return Ok(());
        }
        let wait = ROOM_WAIT_MAX.min(self.options.deadline.saturating_duration_since(now) / 4);
        match Box::pin(waits::on(Cause::Disk, reserve.wait_until(has_room, now + wait))).await {
            true => Ok(()),
            false => Err(Stop::Failed(RequestError::DiskFull { may_be_stored: false })),
        }
    }

    async fn run_work(
        &mut self,
        plan: &Plan,
        draft: &mut Draft,
        (is_large, is_cached, now_us): (bool, bool, u64),
    ) -> Result<W::Output, AbortReason> {
        let (worker, memory, clock) = (self.worker, &mut self.memory, draft.script_clock(now_us));
        let cached_bytes = if is_cached { draft.key().bytes() } else { 0 };
        let runner =
            DraftRunner { worker, plan, memory, is_large, cached_bytes, clock, result_bytes: 0 };
        draft.record_receipt();
        self.work.run(runner, draft, !self.ballots.is_empty()).await
    }

    /// Runs the accept and the commit. `base` is this node's version of a large collection.
    async fn propose(
        &self,
        plan: &Rc<Plan>,
        (draft, base): (Draft, Option<&SiblingSet>),
        promised: &Votes,
    ) -> Result<Acks, PhaseFailure> {
        let QuorumOptions { durability, deadline, .. } = self.options;
        let set = Rc::new(draft.propose().committed());
        let commit = Outgoing::from_base(base.unwrap_or(&SiblingSet::new()), &set, durability);
        let accept = match set.is_large() {
            true => commit.clone(),
            false => Outgoing::new(&SiblingSet::clone(&set).into_open(), durability),
        };
        vote::accept(self.worker, plan, (accept, promised), deadline).await?;
        let tally = write::merge(self.worker, plan.clone(), &commit, &self.options).await;
        update_mirror(self.worker, plan, &set).await;
        Ok(write::acks(&tally.map_err(Stop::Failed)?, durability))
    }
}

/// A retry checks the key's record for an earlier attempt of its batch. In a later generation,
/// reclaim could have erased that receipt.
fn in_generation_of(old: &Plan, new: &Plan) -> Rc<Plan> {
    Rc::new(Plan { generation: old.generation, ..new.clone() })
}

/// Returns this node's copy of a large collection. A mirror first follows the newest promise.
async fn cached_version(worker: &Worker, plan: &Plan, promised: &Votes) -> Option<Arc<CachedKey>> {
    let decoded = promised.sets.iter().filter_map(|set| match set {
        ReplicaSet::Decoded(state) => Some(&state.set),
        ReplicaSet::Encoded(_) => None,
    });
    let age = |set: &&SiblingSet| {
        set.register().map(|register| (register.ballot, register.open.is_none()))
    };
    if let Some(newest) = decoded.max_by_key(age)
        && let Some(mirror) = update_mirror(worker, plan, newest).await
    {
        return Some(mirror);
    }
    let cached = promised.sets.iter().find_map(ReplicaSet::cached).cloned();
    cached.or_else(|| worker.replica.store().decoded(&plan.key))
}

async fn update_mirror(worker: &Worker, plan: &Plan, set: &SiblingSet) -> Option<Arc<CachedKey>> {
    if plan.owns() {
        return None;
    }
    Box::pin(worker.replica.collections.mirrors.update(worker.replica.store(), &plan.key, set))
        .await
}

fn distinct(sets: &[ReplicaSet]) -> Result<Vec<SiblingSet>, CodecError> {
    let firsts = sets.iter().enumerate().filter(|(at, set)| !sets[..*at].contains(set));
    firsts.map(|(_, set)| Ok(set.decode()?.set)).collect()
}

/// Whether the round can end after its prepare phase: it changed nothing, and all owners agree.
async fn is_final_without_proposal(
    worker: &Worker,
    plan: &Plan,
    draft: &Draft,
    promised: &mut Votes,
) -> bool {
    let is_stable = plan.owners.iter().all(|owner| !owner.moving && owner.health == 0);
    if !(is_stable && draft.is_final_without_proposal(&promised.sets, promised.sets.len())) {
        return false;
    }
    promised.wait_for_all(worker).await;
    draft.is_final_without_proposal(&promised.sets, plan.replicas() as usize)
}

fn with_acks(mut outcomes: Vec<Outcome>, acks: &Acks) -> Vec<Outcome> {
    for outcome in outcomes.iter_mut().flatten() {
        match outcome {
            KeyOutcome::Put(put) => {
                put.acks.clone_from(acks);
                put.returned.iter_mut().for_each(|returned| returned.agreed = acks.count());
            }
            KeyOutcome::Delete(delete) => delete.acks.clone_from(acks),
            KeyOutcome::Get(_) | KeyOutcome::Update(_) => {}
        }
    }
    outcomes
}

/// A competitor needs two round trips to prepare and accept. With shorter pauses, proposers that
/// have no lease would preempt each other until their deadlines.
fn next_backoff(worker: &Worker, plan: &Plan, backoff: Duration) -> Duration {
    let round_trips = plan.owners.iter().map(|owner| worker.latencies.round_trip(owner.node));
    let round_trip = round_trips.max().unwrap_or_default();
    (backoff * 2).clamp(BACKOFF_MIN.max(3 * round_trip), BACKOFF_MAX.max(6 * round_trip))
}

/// Returns a value from 0 to 1 that is uncorrelated between competing proposers.
fn jitter(ballot: Ballot) -> f64 {
    let mixed = (ballot.proposer ^ ballot.round).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 56) as f64 / 256.0
}

fn round_params(worker: &Worker, plan: &Plan, now_us: u64) -> RoundParams {
    RoundParams {
        incarnation: plan.incarnation(),
        keeps_siblings: !plan.last_write_wins(),
        now_ms: now_us / 1_000,
        window_ms: worker.serial.window_ms,
        allows_timeline: plan.is_timed(),
        large_bytes: Some(worker.replica.collections.large_bytes()),
    }
}
