//! A key that a transaction has locked, and works on in memory.

use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::atomic::{Draft, Fork, RoundParams};
use kvasir_core::redis::{IndexCache, KeyCommand, OpResult};
use kvasir_core::version::{Ballot, SiblingSet};

use super::exclusive::Exclusive;
use crate::coordinator::atomic::paxos::RoundWork;
use crate::coordinator::atomic::{AbortReason, DraftRunner};
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::transfer::TransferError;
use crate::coordinator::request::{InlineVec, KeyOutcome, KeyRequest, UpdateRequest};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::queue::Job;

pub(super) struct HeldKey<'a> {
    lock: &'a Exclusive<'a>,
    /// All rounds use this plan, for its reclaim generation and bucket incarnation.
    plan: Rc<Plan>,
    now_us: u64,
    fork: Fork,
}

enum Round<'a> {
    Fork { now_ms: u64 },
    Join(&'a Fork),
}

impl RoundWork for Round<'_> {
    /// The fork to go on with, or `None` if another atomic write has overtaken it.
    type Output = Option<Fork>;

    fn operations(&self) -> usize {
        1
    }

    fn draft(
        &self,
        ballot: Ballot,
        promised: &[SiblingSet],
        index: IndexCache,
        params: RoundParams,
    ) -> Draft {
        match *self {
            Self::Fork { now_ms } => {
                Draft::new(ballot, promised, index, RoundParams { now_ms, ..params })
            }
            Self::Join(_) => Draft::without_expiry(ballot, promised, index, params),
        }
    }

    async fn run(
        &self,
        _: DraftRunner<'_, '_>,
        draft: &mut Draft,
        _: bool,
    ) -> Result<Self::Output, AbortReason> {
        Ok(match self {
            Self::Fork { .. } => Some(draft.fork()),
            Self::Join(fork) => draft.join(fork).then(|| fork.draft.fork()),
        })
    }
}

impl<'a> HeldKey<'a> {
    /// Reads the key. Its time then stands still at `now_us`.
    pub async fn read(lock: &'a Exclusive<'a>, now_us: u64) -> Result<Self, TransferError> {
        let plan = lock.plan()?;
        let fork = lock.decide(plan.clone(), Round::Fork { now_ms: now_us / 1_000 }).await;
        let fork = fork.map_err(RequestError::into_atomic_read_error)?;
        Ok(Self { lock, plan, now_us, fork: fork.ok_or(TransferError::Contended)? })
    }

    pub fn is_changed(&self) -> bool {
        self.fork.draft.is_changed()
    }

    pub fn bytes(&self) -> usize {
        self.fork.draft.set().size_estimate()
    }

    /// Runs commands in memory.
    pub async fn run(
        &mut self,
        worker: &Worker,
        commands: InlineVec<KeyCommand>,
    ) -> Result<InlineVec<OpResult>, RequestError> {
        let (plan, draft, deadline) =
            (&*self.plan, &mut self.fork.draft, self.lock.next_deadline()?);
        let [bucket, key] = [plan.key.bucket(), plan.key.key()].map(Bytes::copy_from_slice);
        let (job, _) =
            Job::new(KeyRequest::Update(UpdateRequest::new(bucket, key, commands, deadline)));
        let memory = &mut worker.serial.memory.rounds.reservation();
        loop {
            let clock = draft.script_clock(self.now_us);
            let mut runner = DraftRunner {
                worker,
                plan,
                memory,
                is_large: true,
                cached_bytes: 0,
                clock,
                result_bytes: 0,
            };
            match runner.run(&job, draft).await {
                Ok(KeyOutcome::Update(results)) => return Ok(results),
                Ok(_) => return Err(RequestError::unexpected_reply(false)),
                Err(AbortReason::Failed(error)) => return Err(error),
                Err(AbortReason::NeedsMemory(bytes)) => {
                    memory.wait_to_repeat(bytes, deadline).await?
                }
                Err(_) => return Err(plan.deadline_error(false)),
            }
        }
    }

    /// Stores the changes so far, and returns whether there were any.
    pub async fn store(&mut self) -> Result<bool, TransferError> {
        if !self.is_changed() {
            return Ok(false);
        }
        let joined = self.lock.decide(self.plan.clone(), Round::Join(&self.fork)).await?;
        self.fork = joined.ok_or(TransferError::Contended)?;
        self.lock.leave_hints();
        Ok(true)
    }
}
