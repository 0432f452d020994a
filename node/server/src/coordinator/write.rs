//! The write operation: assigns a dot locally, sends the change to all other owners, and finishes
//! at W acknowledgements.
//!
//! Under last-write-wins a write supersedes everything in the local record. Another replica may
//! hold more. It then reports the siblings that outrank the write, and the write is repeated in
//! another *round* with a higher timestamp (`core/src/version/lww.rs`). Previously acknowledged
//! writes are on a quorum, so the second round covers them all. Any write that outranks a later
//! round was concurrent, and may win.

pub(super) mod commands;
pub(super) mod delete;
pub(super) mod overwrite;
pub(super) mod put;
pub(super) mod token;
pub(super) mod update;

use std::cell::LazyCell;
use std::rc::Rc;

use kvasir_core::quorum::{LevelError, QuorumTally};
use kvasir_core::version::Outranked;
use kvasir_storage::Applied;
use tokio::time::{Instant, timeout_at};

use super::messages::catch_up::Outgoing;
use super::messages::inbox::Inbox;
use super::messages::replicate::{StoreAck, SyncTicket, WritePurpose};
use super::quorum::witnesses::Witnesses;
use super::quorum::{Event, Quorum, Stop};
use super::request::error::{RequestError, check_quorum};
use super::request::{Acks, Durability};
use super::worker::Worker;
use super::worker::metrics::Metrics;
use super::worker::placement::Owner;
use super::worker::plan::{Plan, QuorumOptions};
use crate::diagnosis::waits::{self, Cause};
use crate::planted::{Bug, is_planted};
use crate::replica::local::flatten_update;
use crate::replica::{LocalWrite, WriteIntent};

/// Two rounds cover all acknowledged writes. More are for replicas that missed those two rounds.
const ROUNDS_MAX: u32 = 4;

/// A write that reached its consistency level.
pub(super) struct CompletedWrite {
    pub local_write: LocalWrite,
    tally: QuorumTally,
    outranked: StoreAck,
}

impl CompletedWrite {
    pub fn acks(&self, durability: Durability) -> Acks {
        acks(&self.tally, durability)
    }
}

pub(super) fn acks(tally: &QuorumTally, durability: Durability) -> Acks {
    Acks {
        owners: tally.owner_acks().collect(),
        fallbacks: tally.fallback_acks().collect(),
        durability,
    }
}

/// Writes one key, with this node as an owner or a fallback node.
pub(super) async fn write(
    worker: &Worker,
    plan: &Rc<Plan>,
    intent: &mut WriteIntent,
    options: &QuorumOptions,
) -> Result<CompletedWrite, RequestError> {
    let (mut rounds, mut stored) = (1, None);
    loop {
        let written = round(worker, plan.clone(), intent, options).await;
        let mut written = written.map_err(|error| match stored {
            Some(acks)
                if worker.replica.incarnation(plan.key.bucket()) <= intent.incarnation
                    || !matches!(error, RequestError::Moved { .. }) =>
            {
                error.after_stored_round(acks)
            }
            // Nothing was stored, or a clear has removed it.
            _ => error,
        })?;
        let may_repeat =
            intent.overwrite_above.is_some() && rounds < ROUNDS_MAX && !is_planted(Bug::OneRound);
        let Some(Outranked { dots, timestamp }) = written.outranked.take_if(|_| may_repeat) else {
            return Ok(written);
        };
        Metrics::increment(&worker.metrics.covering_rounds);
        worker.replica.observe_timestamp(timestamp);
        intent.overwrite_above = intent.overwrite_above.max(Some(timestamp));
        if dots.is_empty() {
            return Err(RequestError::HoldsElements { may_be_stored: true });
        }
        dots.into_iter().for_each(|dot| intent.context.insert(dot));
        (rounds, stored) = (rounds + 1, Some(written.tally.counted()));
    }
}

async fn round(
    worker: &Worker,
    mut plan: Rc<Plan>,
    intent: &WriteIntent,
    options: &QuorumOptions,
) -> Result<CompletedWrite, RequestError> {
    let now = Instant::now();
    let mut replication = Replication {
        worker,
        options,
        blind: intent.overwrite_above.is_some(),
        durable: None,
        outranked: None,
    };
    let mut local_write = {
        let applied = write_locally(worker, &mut plan, intent, options, now).await?;
        replication.durable = Some(applied.durable);
        applied.out
    };
    let whole = local_write.base.take().map(|base| (base, Rc::new(local_write.delta.clone())));
    let delta = || match &whole {
        Some((base, record)) => Outgoing::from_base(base, record, options.durability),
        None => Outgoing::new(&local_write.delta, options.durability),
    };
    let tally = replication.finish(plan, &delta, now).await?;
    Ok(CompletedWrite { local_write, tally, outranked: replication.outranked })
}

/// Replicates a sibling set whose writes already have their dots.
pub(super) async fn merge(
    worker: &Worker,
    plan: Rc<Plan>,
    set: &Outgoing,
    options: &QuorumOptions,
) -> Result<QuorumTally, RequestError> {
    let mut replication =
        Replication { worker, options, blind: false, durable: None, outranked: None };
    replication.finish(plan, &|| set.clone(), Instant::now()).await
}

/// Assigns the dot and stores the write locally. Until then a stale plan can simply be replaced.
async fn write_locally(
    worker: &Worker,
    plan: &mut Rc<Plan>,
    intent: &WriteIntent,
    options: &QuorumOptions,
    now: Instant,
) -> Result<Applied<LocalWrite>, RequestError> {
    let QuorumOptions { level, durability, deadline, .. } = *options;
    loop {
        let tally = plan.write_tally(level)?;
        if deadline <= now {
            return Err(RequestError::deadline_exceeded(&tally, false));
        }
        // A timeout does not cancel the queued local write, so it may yet be stored.
        let timed_out = |_| RequestError::deadline_exceeded(&tally, true);
        if plan.as_fallback {
            let pending = Box::pin(timeout_at(
                deadline,
                worker.hint_store.write_local(&plan.key, intent.clone(), durability),
            ));
            return Ok(pending.await.map_err(timed_out)??);
        }
        if !plan.owns() {
            return Err(RequestError::Moved { epoch: plan.view.epoch() });
        }
        if plan.settings.is_exact() && !options.sloppy {
            check_owners_up(plan, &tally)?;
        }
        match worker.enter_partition(plan) {
            Ok(_guard) => {
                let pending = match worker
                    .replica
                    .begin_write_local(&plan.key, intent.clone(), durability)?
                    .try_take()
                {
                    Ok(updated) => return Ok(flatten_update(updated)?),
                    Err(ticket) => Box::pin(waits::on(Cause::Disk, timeout_at(deadline, ticket))),
                };
                return Ok(flatten_update(pending.await.map_err(timed_out)?)?);
            }
            Err(newer) => *plan = worker.replan(plan, newer.epoch, deadline).await?,
        }
    }
}

/// Refuses a write whose level the owners that are up cannot reach. Stored here, it would fail all
/// the same, and could replace a newer value once the others are back.
fn check_owners_up(plan: &Plan, tally: &QuorumTally) -> Result<(), RequestError> {
    if plan.owners.iter().all(|owner| owner.health == 0) {
        return Ok(());
    }
    let is_down = |node| node != plan.view.me && plan.view.reachable(node).is_none();
    let mut tally = tally.clone();
    for owner in plan.owners.iter().filter(|owner| is_down(owner.node)) {
        tally.fail(owner.node)?;
    }
    check_quorum(&tally, false).map(drop).map_err(|error| plan.explain(error, is_down))
}

/// Returns a tally for the `new` plan with the acknowledgements that still count: those of owners
/// that have held their replica without interruption. For a blind write, a replica that was still
/// being filled must respond again, since it could not report outranking siblings.
pub(super) fn carry_over(
    (old, acks): (&Plan, &QuorumTally),
    new: &Plan,
    options: &QuorumOptions,
    blind: bool,
) -> Result<QuorumTally, LevelError> {
    let mut tally = new.write_tally(options.level)?;
    // A resize may have filled any of them since.
    let is_resized = old.resize().is_some() || old.replicas() != new.replicas();
    for &Owner { node, reads, .. } in &old.owners {
        let stays = new.owner(node).is_some() && old.tenure(node) == new.tenure(node);
        if acks.has_acked(node) && stays && ((reads && !is_resized) || !blind) {
            tally.ack(node)?;
        }
    }
    Ok(tally)
}

struct Replication<'a> {
    worker: &'a Worker,
    options: &'a QuorumOptions,
    /// Whether the write relies on replicas to report the siblings that outrank it.
    blind: bool,
    /// The local write's sync. Taken under the first plan, so later plans write locally again.
    durable: Option<SyncTicket>,
    outranked: StoreAck,
}

impl Replication<'_> {
    /// Replicates until the consistency level is reached, under as many plans as that takes.
    async fn finish(
        &mut self,
        mut plan: Rc<Plan>,
        delta: &dyn Fn() -> Outgoing,
        now: Instant,
    ) -> Result<QuorumTally, RequestError> {
        let (worker, options) = (self.worker, self.options);
        let mut tally = plan.write_tally(options.level)?;
        loop {
            let mut quorum = Quorum::broadcast(&worker.views, &plan, tally, options, now);
            let epoch = match self.run(&plan, delta, &mut quorum).await {
                Ok(()) => return Ok(quorum.tally),
                Err(Stop::Failed(error)) => return Err(error.after_stored_round(1)),
                Err(Stop::Replan(epoch)) => epoch,
            };
            // The same change, with the same dot, goes to the new owners.
            let new = worker.replan(&plan, epoch, options.deadline).await;
            let new = new.map_err(|error| match error {
                RequestError::Moved { .. } => error,
                _ => RequestError::deadline_exceeded(&quorum.tally, true),
            })?;
            let carried = carry_over((&plan, &quorum.tally), &new, options, self.blind);
            tally = carried.map_err(|error| RequestError::from(error).after_stored_round(1))?;
            drop(quorum);
            plan = new;
        }
    }

    async fn run(
        &mut self,
        plan: &Rc<Plan>,
        delta: &dyn Fn() -> Outgoing,
        quorum: &mut Quorum<'_>,
    ) -> Result<(), Stop> {
        let (worker, delta) = (self.worker, LazyCell::new(delta));
        let inbox = Inbox::new(self.options.deadline);
        self.send(plan, || &*delta, quorum, &inbox)?;
        let mut witnesses = if self.blind {
            Witnesses::new(plan, self.options, &quorum.tally)
        } else {
            Witnesses::default()
        };
        let mut unreachable_owners = Vec::new();
        while !(quorum.is_reached()
            && witnesses.is_satisfied().map_err(|error| quorum.stop(error))?)
        {
            match quorum
                .next(&inbox)
                .await
                .map_err(|stop| witnesses.refine_error(stop, &quorum.tally))?
            {
                Event::Response(node, outranked) => {
                    if is_planted(Bug::CountTwice)
                        && let Some(other) =
                            quorum.tally.outstanding().into_iter().find(|other| *other != node)
                    {
                        quorum.tally.ack(other)?;
                    }
                    self.outranked =
                        self.outranked.take().into_iter().chain(outranked).reduce(Outranked::merge);
                    witnesses.record_response(node, true);
                    quorum.tally.ack(node)?;
                }
                Event::Failed { node, unreachable } => {
                    witnesses.record_response(node, false);
                    unreachable_owners.extend(plan.owner(node).filter(|_| unreachable));
                }
                Event::Request(node) => {
                    worker.replicate(plan, node, &delta, WritePurpose::Write, inbox.responder())
                }
                Event::RequestFallback(node) => {
                    worker.replicate(plan, node, &delta, WritePurpose::Fallback, inbox.responder())
                }
                Event::Waiting => {
                    witnesses.give_up_suspects(&worker.views.load());
                    // Retry unreachable owners, which may come back before a silent one responds.
                    for owner in unreachable_owners.drain(..) {
                        worker.replicate(
                            plan,
                            owner.node,
                            &delta,
                            WritePurpose::Write,
                            inbox.responder(),
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Sends the write to every owner, through a relay for healthy ones in a remote data center.
    fn send<'d>(
        &mut self,
        plan: &Rc<Plan>,
        delta: impl Fn() -> &'d Outgoing,
        quorum: &mut Quorum<'_>,
        inbox: &Inbox<StoreAck>,
    ) -> Result<(), LevelError> {
        let (worker, me, logged) = (self.worker, plan.view.me, self.durable.is_some());
        if let Some(durable) = self.durable.take() {
            if plan.as_fallback {
                quorum.count_local_fallback()?;
            }
            worker.ack_when_durable(me, self.options.durability, durable, inbox.responder());
        }
        let relayed = |owner: &&Owner| owner.remote && owner.health == 0;
        for owner in
            plan.owners.iter().filter(|owner| !(relayed(owner) || (logged && owner.node == me)))
        {
            worker.replicate(plan, owner.node, delta(), WritePurpose::Write, inbox.responder());
        }
        let remote = &plan.owners[plan.owners.partition_point(|owner| !owner.remote)..];
        for datacenter in remote.chunk_by(|a, b| a.datacenter == b.datacenter) {
            let owners = worker.latencies.relays(datacenter.iter().filter(relayed));
            worker.send_to_datacenter(
                plan,
                &owners,
                delta(),
                !self.options.level.counts_across_datacenters(),
                inbox.responder(),
            );
        }
        Ok(())
    }
}
