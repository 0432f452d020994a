//! Runs a batch of atomic requests on one key: prepare, run, accept, commit (`kvasir_core::atomic`), and again after a rival
//! or a new cluster document.

use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::atomic::{Draft, Receipt, Terms};
use kvasir_core::quorum::Level;
use kvasir_core::version::{Ballot, SiblingSet};
use tokio::time::{Instant, sleep};

use super::atomic::{Halt, Runner};
use super::error::RequestError;
use super::memory::Reservation;
use super::metrics::Metrics;
use super::plan::{Options, Plan};
use super::queue::{Job, Outcome};
use super::quorum::Stop;
use super::request::{Acks, Durability, KeyOutcome};
use super::steps::give_up_at;
use super::vote::{self, Lost};
use super::worker::Worker;
use super::write;
use crate::planted::Bug;
use crate::time_slice::{in_turn, pause, timed};

/// The pause after a preemption doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_millis(32);
/// Work on a record of this size is done in time slices.
const LARGE_RECORD_BYTES: usize = 32 << 10;

/// The outcome of each job, or why the batch failed.
pub(super) async fn run(
    worker: &Worker,
    plan: Rc<Plan>,
    jobs: &[Job],
    deadline: Instant,
) -> Result<Vec<Outcome>, RequestError> {
    let options = commit_options(&plan, jobs[0].request.level(), deadline)?;
    let memory = worker.serial.round_memory.reservation();
    let (ballots, outcomes) = (Vec::new(), Vec::new());
    let mut batch = Batch { worker, jobs, options, memory, ballots, outcomes };
    let result = batch.run(plan).await;
    let (metrics, may_be_stored) = (&worker.metrics, !batch.ballots.is_empty());
    let counter = match &result {
        Ok(_) => &metrics.atomic_answered,
        Err(_) if may_be_stored => &metrics.atomic_unknown,
        Err(_) => &metrics.atomic_refused,
    };
    counter.fetch_add(jobs.len() as u64, Relaxed);
    result.map_err(|error| error.of_atomic(may_be_stored))
}

/// A commit needs a synced majority of owners, or more if the request or the bucket asks for more.
fn commit_options(
    plan: &Plan,
    w: Option<Level>,
    deadline: Instant,
) -> Result<Options, RequestError> {
    let options = plan.write_options(w, Some(false), None, deadline);
    plan.write_tally(options.level)?;
    let level = match options.level {
        Level::All | Level::EachQuorum => options.level,
        Level::Exactly(count) if count > plan.replicas() / 2 => options.level,
        _ => Level::Quorum,
    };
    Ok(Options { level, durability: options.durability.max(Durability::Group), ..options })
}

struct Batch<'a> {
    worker: &'a Worker,
    jobs: &'a [Job],
    options: Options,
    memory: Reservation<'a>,
    /// The attempts in which the requests were run and proposed. Any of them may be chosen.
    ballots: Vec<Ballot>,
    /// Of each of those attempts.
    outcomes: Vec<Vec<Outcome>>,
}

/// How an attempt ended, unless it was lost.
enum Attempt {
    Done(Vec<Outcome>),
    /// It proposed nothing, and has to be repeated with this much memory.
    NeedsMemory(usize),
}

impl Batch<'_> {
    async fn run(&mut self, mut plan: Rc<Plan>) -> Result<Vec<Outcome>, RequestError> {
        let (worker, deadline, mut backoff) = (self.worker, self.options.deadline, Duration::ZERO);
        loop {
            let ballot = worker.serial.acceptor.next_ballot(plan.route.version);
            Metrics::count(&worker.metrics.atomic_rounds);
            match self.attempt(&plan, ballot).await {
                Ok(Attempt::Done(outcomes)) => return Ok(outcomes),
                Ok(Attempt::NeedsMemory(bytes)) => {
                    if !self.memory.wait_for(bytes, give_up_at(deadline)).await {
                        return Err(plan.expired(false));
                    }
                }
                Err(Lost::Stopped(Stop::Failed(error))) => return Err(error),
                Err(Lost::Stopped(Stop::Replan(epoch))) => {
                    let new = worker.replan(&plan, epoch, deadline).await?;
                    // In a later generation the batch's receipt could have been erased.
                    plan = Rc::new(Plan { generation: plan.generation, ..Plan::clone(&new) });
                }
                Err(Lost::Preempted) => {
                    Metrics::count(&worker.metrics.atomic_preempted);
                    if Instant::now() + backoff >= deadline {
                        return Err(RequestError::late(&plan.write_tally(Level::Quorum)?, false));
                    }
                    // The first retry is immediate: after a restart of an owner, the round is merely too low.
                    if !backoff.is_zero() {
                        Box::pin(sleep(backoff.mul_f64(jitter(ballot)))).await;
                    }
                    backoff = (backoff * 2).clamp(Duration::from_millis(2), BACKOFF_MAX);
                }
            }
        }
    }

    async fn attempt(&mut self, plan: &Rc<Plan>, ballot: Ballot) -> Result<Attempt, Lost> {
        let (worker, deadline) = (self.worker, self.options.deadline);
        let terms = Terms {
            incarnation: plan.incarnation(),
            keeps_siblings: !plan.last_write_wins(),
            now_ms: plan.now_ms(&worker.replica),
            window_ms: worker.serial.window_ms,
            timed: plan.is_timed(),
        };
        let mut promised = vote::prepare(worker, plan, ballot, deadline).await?;
        let bytes = promised.sets.iter().map(|set| set.len()).max().unwrap_or(0);
        if !self.memory.try_grow(bytes) {
            return Ok(Attempt::NeedsMemory(bytes));
        }
        let is_large = bytes >= LARGE_RECORD_BYTES;
        let decode = || Draft::new(ballot, &promised.sets, terms);
        let draft = if is_large { in_turn(deadline, decode).await } else { decode() };
        let mut draft = draft.map_err(|error| Stop::Failed(error.into()))?;
        if draft.set().incarnation() > terms.incarnation {
            return Err(Stop::Replan(draft.set().incarnation()).into());
        }
        let attempt = match draft.receipt(&self.ballots) {
            Receipt::Included(attempt) if !worker.planted.is(Bug::IgnoreReceipts) => Ok(attempt),
            Receipt::Forgotten => return Err(Stop::Failed(RequestError::mismatch(true)).into()),
            _ => match timed(pin!(self.run_requests(plan, &mut draft, is_large))).await {
                Ok(outcomes) => Err(outcomes),
                Err(Halt::NeedsMemory(bytes)) => return Ok(Attempt::NeedsMemory(bytes)),
                Err(_) => return Err(Stop::Failed(plan.expired(false)).into()),
            },
        };
        let is_stable = plan.owners.iter().all(|owner| !owner.moving && owner.health == 0);
        if is_stable && draft.is_settled(&promised.sets, promised.sets.len()) {
            promised.wait_for_all(worker).await;
            if draft.is_settled(&promised.sets, plan.replicas() as usize) {
                Metrics::count(&worker.metrics.atomic_shortcuts);
                let owners = plan.owners.iter().map(|owner| owner.node).collect();
                let outcomes =
                    attempt.map_or_else(|new| new, |attempt| self.outcomes.swap_remove(attempt));
                let durability = self.options.durability;
                let acks = Acks { owners, standins: Vec::new(), durability };
                return Ok(Attempt::Done(acknowledged(outcomes, &acks)));
            }
        }
        let attempt = attempt.unwrap_or_else(|outcomes| {
            self.ballots.push(ballot);
            self.outcomes.push(outcomes);
            self.outcomes.len() - 1
        });
        let proposal = draft.propose();
        vote::accept(worker, plan, (proposal.open().encode().into(), &promised), deadline).await?;
        let acks = self.commit(plan, &proposal.committed()).await.map_err(Stop::Failed)?;
        Ok(Attempt::Done(acknowledged(self.outcomes.swap_remove(attempt), &acks)))
    }

    /// Fails if the attempt lacks memory, or if it is late for all requests.
    async fn run_requests(
        &mut self,
        plan: &Plan,
        draft: &mut Draft,
        is_large: bool,
    ) -> Result<Vec<Outcome>, Halt> {
        let (worker, memory) = (self.worker, &mut self.memory);
        let mut runner = Runner { worker, plan, memory, is_large, result_bytes: 0 };
        let (mut outcomes, mut late) = (Vec::with_capacity(self.jobs.len()), 0);
        draft.include();
        for job in self.jobs {
            pause().await;
            outcomes.push(match runner.run(job, draft).await {
                Ok(outcome) => Ok(outcome),
                Err(Halt::Failed(error)) => Err(error),
                Err(Halt::Late) => {
                    late += 1;
                    Err(plan.expired(!self.ballots.is_empty()))
                }
                Err(halt @ Halt::NeedsMemory(_)) => return Err(halt),
            });
        }
        if late == outcomes.len() { Err(Halt::Late) } else { Ok(outcomes) }
    }

    async fn commit(&self, plan: &Rc<Plan>, set: &SiblingSet) -> Result<Acks, RequestError> {
        let tally = write::merge(self.worker, plan.clone(), set, &self.options).await?;
        Ok(write::acks(&tally, self.options.durability))
    }
}

fn acknowledged(mut outcomes: Vec<Outcome>, acks: &Acks) -> Vec<Outcome> {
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

/// From 0 to 1, and unrelated between rivals.
fn jitter(ballot: Ballot) -> f64 {
    let mixed = (ballot.proposer ^ ballot.round).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 56) as f64 / 256.0
}
