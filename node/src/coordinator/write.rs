//! The write operation: assign a dot here, send the change to all other owners, finish at W.
//!
//! Under last-write-wins a write supersedes all that this node holds. A replica may hold more: it reports what outranks the
//! write, which is then repeated above that (`core/version/lww.rs`). Writes acknowledged earlier are known to a quorum, so the
//! second round covers them all. Whatever outranks a later round was concurrent, and may win.

use std::cell::LazyCell;
use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::quorum::{LevelError, Tally};
use kvasir_core::version::{Outranked, SiblingSet};
use kvasir_storage::Applied;
use tokio::time::{Instant, timeout_at};

use super::error::RequestError;
use super::inbox::Inbox;
use super::metrics::Metrics;
use super::placement::Owner;
use super::plan::{Options, Plan};
use super::quorum::{Event, Quorum, Stop};
use super::replicate::{Durable, Purpose, Stored};
use super::request::{Acks, Durability};
use super::witnesses::Witnesses;
use super::worker::Worker;
use crate::peer::Delta;
use crate::planted::Bug;
use crate::replica::local::applied;
use crate::replica::{Minted, Order};

/// Two rounds cover all earlier writes. The others are for replicas that took no part in those.
const ROUNDS_MAX: u32 = 4;

/// A write that reached its consistency level.
pub(super) struct Written {
    /// Its record is empty without [`Options::keeps_record`].
    pub minted: Minted,
    tally: Tally,
    outranked: Stored,
}

impl Written {
    pub fn acks(&self, durability: Durability) -> Acks {
        acks(&self.tally, durability)
    }
}

/// Who was counted.
pub(super) fn acks(tally: &Tally, durability: Durability) -> Acks {
    Acks {
        owners: tally.owner_acks().collect(),
        standins: tally.stand_in_acks().collect(),
        durability,
    }
}

/// Writes one key, with this node as an owner or a fallback node.
pub(super) async fn write(
    worker: &Worker,
    plan: &Rc<Plan>,
    order: &mut Order,
    options: &Options,
) -> Result<Written, RequestError> {
    let (mut rounds, mut stored) = (1, None);
    loop {
        let written = round(worker, plan.clone(), order, options).await;
        let mut written = written.map_err(|error| match stored {
            Some(acks)
                if worker.replica.incarnation(plan.key.bucket()) <= order.incarnation
                    || !matches!(error, RequestError::Moved { .. }) =>
            {
                error.after(acks)
            }
            // Nothing was stored, or a clear has removed it.
            _ => error,
        })?;
        let repeats =
            order.over.is_some() && rounds < ROUNDS_MAX && !worker.planted.is(Bug::OneRound);
        let Some(Outranked { dots, stamp }) = written.outranked.take_if(|_| repeats) else {
            return Ok(written);
        };
        Metrics::count(&worker.metrics.covering_rounds);
        worker.replica.hear(stamp);
        order.over = order.over.max(Some(stamp));
        if dots.is_empty() {
            return Err(RequestError::HoldsParts { may_be_stored: true });
        }
        dots.into_iter().for_each(|dot| order.context.insert(dot));
        (rounds, stored) = (rounds + 1, Some(written.tally.counted()));
    }
}

async fn round(
    worker: &Worker,
    mut plan: Rc<Plan>,
    order: &Order,
    options: &Options,
) -> Result<Written, RequestError> {
    let now = Instant::now();
    let mut replication = Replication {
        worker,
        options,
        blind: order.over.is_some(),
        durable: None,
        outranked: None,
    };
    let mut minted = {
        let applied = mint(worker, &mut plan, order, options, now).await?;
        replication.durable = Some(applied.durable);
        applied.out
    };
    if !options.keeps_record {
        minted.record = Bytes::new();
    }
    let tally = replication.finish(plan, &minted.delta, now).await?;
    Ok(Written { minted, tally, outranked: replication.outranked })
}

/// Has the owners merge a set whose writes have their dots already.
pub(super) async fn merge(
    worker: &Worker,
    plan: Rc<Plan>,
    set: &SiblingSet,
    options: &Options,
) -> Result<Tally, RequestError> {
    let mut replication =
        Replication { worker, options, blind: false, durable: None, outranked: None };
    replication.finish(plan, set, Instant::now()).await
}

/// Assigns the dot and stores the write locally. Until then a stale plan can simply be replaced.
async fn mint(
    worker: &Worker,
    plan: &mut Rc<Plan>,
    order: &Order,
    options: &Options,
    now: Instant,
) -> Result<Applied<Minted>, RequestError> {
    let Options { level, durability, deadline, .. } = *options;
    loop {
        let tally = plan.write_tally(level)?;
        if deadline <= now {
            return Err(RequestError::late(&tally, false));
        }
        // The old record is still being read, so the write may yet be stored.
        let late = |_| RequestError::late(&tally, true);
        if plan.as_fallback {
            let minting = Box::pin(timeout_at(
                deadline,
                worker.standins.mint(&plan.key, order.clone(), durability),
            ));
            return Ok(minting.await.map_err(late)??);
        }
        if !plan.owns() {
            return Err(RequestError::Moved { epoch: plan.view.epoch() });
        }
        match worker.enter(plan) {
            Ok(_pass) => {
                let minting = match worker
                    .replica
                    .begin_mint(&plan.key, order.clone(), durability)?
                    .try_take()
                {
                    Ok(updated) => return Ok(applied(updated)?),
                    Err(ticket) => Box::pin(timeout_at(deadline, ticket)),
                };
                return Ok(applied(minting.await.map_err(late)?)?);
            }
            Err(newer) => *plan = worker.replan(plan, newer.epoch, deadline).await?,
        }
    }
}

/// The acknowledgements that still count under a new partition entry: those of owners whose tenure is unchanged
/// (`core/ring/moves`). For a blind write, a replica that responded before it was complete must respond again.
pub(super) fn carry_over(
    (old, acks): (&Plan, &Tally),
    new: &Plan,
    options: &Options,
    blind: bool,
) -> Result<Tally, LevelError> {
    let mut tally = new.write_tally(options.level)?;
    for &Owner { node, reads, .. } in &old.owners {
        let stays = new.owner(node).is_some() && old.tenure(node) == new.tenure(node);
        if acks.has_acked(node) && stays && (reads || !blind) {
            tally.ack(node)?;
        }
    }
    Ok(tally)
}

/// A write that has its dot, on its way to the replicas.
struct Replication<'a> {
    worker: &'a Worker,
    options: &'a Options,
    /// It relies on replicas to report what outranks it.
    blind: bool,
    /// Of the local commit log; taken under the first plan.
    durable: Option<Durable>,
    outranked: Stored,
}

impl Replication<'_> {
    /// Replicates until the consistency level is reached, under as many plans as that takes.
    async fn finish(
        &mut self,
        mut plan: Rc<Plan>,
        set: &SiblingSet,
        now: Instant,
    ) -> Result<Tally, RequestError> {
        let (worker, options) = (self.worker, self.options);
        let mut tally = plan.write_tally(options.level)?;
        loop {
            let mut quorum = Quorum::broadcast(&worker.views, &plan, tally, options, now);
            let epoch = match self.run(&plan, set, &mut quorum).await {
                Ok(()) => return Ok(quorum.tally),
                Err(Stop::Failed(error)) => return Err(error.after(1)),
                Err(Stop::Replan(epoch)) => epoch,
            };
            // The same change, with the same dot, goes to the new owners.
            let new = worker.replan(&plan, epoch, options.deadline).await;
            let new = new.map_err(|error| match error {
                RequestError::Moved { .. } => error,
                _ => RequestError::late(&quorum.tally, true),
            })?;
            let carried = carry_over((&plan, &quorum.tally), &new, options, self.blind);
            tally = carried.map_err(|error| RequestError::from(error).after(1))?;
            drop(quorum);
            plan = new;
        }
    }

    async fn run(
        &mut self,
        plan: &Rc<Plan>,
        set: &SiblingSet,
        quorum: &mut Quorum<'_>,
    ) -> Result<(), Stop> {
        let (worker, durability) = (self.worker, self.options.durability);
        let delta = LazyCell::new(|| Delta { set: set.encode().into(), durability });
        let inbox = Inbox::new(self.options.deadline);
        self.send(plan, || &*delta, quorum, &inbox)?;
        let mut witnesses = if self.blind {
            Witnesses::new(plan, self.options, &quorum.tally)
        } else {
            Witnesses::default()
        };
        let mut retries = Vec::new();
        while !(quorum.is_reached() && witnesses.suffice().map_err(|error| quorum.stop(error))?) {
            match quorum
                .next(&inbox)
                .await
                .map_err(|stop| witnesses.explain(stop, &quorum.tally))?
            {
                Event::Response(node, outranked) => {
                    if worker.planted.is(Bug::CountTwice)
                        && let Some(other) =
                            quorum.tally.outstanding().into_iter().find(|other| *other != node)
                    {
                        quorum.tally.ack(other)?;
                    }
                    self.outranked =
                        self.outranked.take().into_iter().chain(outranked).reduce(Outranked::and);
                    witnesses.answered(node, true);
                    quorum.tally.ack(node)?;
                }
                Event::Failed { node, unreachable } => {
                    witnesses.answered(node, false);
                    retries.extend(plan.owner(node).filter(|_| unreachable));
                }
                Event::Ask(node) => {
                    worker.replicate(plan, node, &delta, Purpose::Write, inbox.responder())
                }
                Event::AskFallback(node) => {
                    worker.replicate(plan, node, &delta, Purpose::Fallback, inbox.responder())
                }
                Event::Waiting => {
                    witnesses.give_up_suspects(&worker.views.load());
                    // An unreachable owner may come back before a silent one responds.
                    for owner in retries.drain(..) {
                        worker.replicate(
                            plan,
                            owner.node,
                            &delta,
                            Purpose::Write,
                            inbox.responder(),
                        );
                    }
                }
            }
        }
        Ok(())
    }

    /// Sends the write to every owner: to the healthy ones of a remote data center through a relay.
    fn send<'d>(
        &mut self,
        plan: &Rc<Plan>,
        delta: impl Fn() -> &'d Delta,
        quorum: &mut Quorum<'_>,
        inbox: &Inbox<Stored>,
    ) -> Result<(), LevelError> {
        let (worker, me, logged) = (self.worker, plan.view.me, self.durable.is_some());
        if let Some(durable) = self.durable.take() {
            if plan.as_fallback {
                quorum.count_local_fallback()?;
            }
            worker.commit(me, self.options.durability, durable, inbox.responder());
        }
        let relayed = |owner: &&Owner| owner.remote && owner.health == 0;
        for owner in
            plan.owners.iter().filter(|owner| !(relayed(owner) || (logged && owner.node == me)))
        {
            worker.replicate(plan, owner.node, delta(), Purpose::Write, inbox.responder());
        }
        let remote = &plan.owners[plan.owners.partition_point(|owner| !owner.remote)..];
        for datacenter in remote.chunk_by(|a, b| a.datacenter == b.datacenter) {
            let owners = worker.latencies.relays(datacenter.iter().filter(relayed));
            worker.cross(plan, &owners, delta(), !self.options.level.adds_up(), inbox.responder());
        }
        Ok(())
    }
}
