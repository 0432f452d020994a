//! Serves the operations of a batch on the local replica, each under its own partition entry.
//!
//! All writes are applied before the first is waited for, so they share one sync. An operation that needs the disk or other
//! nodes runs beside the rest.

use std::collections::VecDeque;
use std::iter::Enumerate;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, FuturesUnordered, Stream, StreamExt};
use kvasir_core::id::NodeId;
use kvasir_core::ring::Durability;
use kvasir_core::version::{Ballot, Outranked};
use kvasir_storage::{Applied, ReadError, TableKey, Ticket, WriteError};
use tokio::time::Instant;

use super::{Handler, ON_ITS_WAY, not_formed, set_of};
use crate::batcher::run_now;
use crate::coordinator::wire::{Answer, Order};
use crate::coordinator::{KeyOutcome, exceed_a_frame};
use crate::peer::{Delta, Incoming, Item, Operation, Refusal, Replies, Reply, Route, Told, encode};
use crate::replica::local::{Updated, applied};
use crate::replica::{Duty, Formed, Pass, View};

type Write = Applied<Option<Outranked>>;

/// How far an operation got without waiting.
enum Started<'a> {
    Done(Reply),
    /// It is in the commit log.
    Logged(Write),
    Running(LocalBoxFuture<'a, Result<Reply, Refusal>>),
}

/// What the operations of a batch start under. While it exists, no newer cluster document is fenced.
struct Scope<'a> {
    handler: &'a Handler,
    from: NodeId,
    head: Incoming,
    view: Arc<View>,
    formed: Arc<Formed>,
    /// Whether the sender may store data here.
    listed: Result<(), Refusal>,
    _pass: Pass,
}

/// Starts operations as their replies are asked for.
struct Serving<'a> {
    unstarted: Option<(Rc<Scope<'a>>, Enumerate<std::vec::IntoIter<Item>>)>,
    logged: VecDeque<(usize, Write)>,
    running: FuturesUnordered<Running<'a>>,
}

struct Running<'a>(usize, LocalBoxFuture<'a, Result<Reply, Refusal>>);

impl Future for Running<'_> {
    type Output = (usize, Reply);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.1.poll_unpin(cx).map(|reply| (self.0, reply.unwrap_or_else(Reply::Refused)))
    }
}

impl Stream for Serving<'_> {
    type Item = (usize, Reply);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { unstarted, logged, running } = self.get_mut();
        if let Some((scope, items)) = unstarted {
            for (index, item) in items {
                match scope.start(item).unwrap_or_else(|why| Started::Done(Reply::Refused(why))) {
                    Started::Done(reply) => return Poll::Ready(Some((index, reply))),
                    Started::Logged(write) => logged.push_back((index, write)),
                    Started::Running(work) => running.push(Running(index, work)),
                }
            }
            // What is visible is included in any later stream, so the fence need not wait for the sync.
            *unstarted = None;
        }
        if let Some(Poll::Ready(synced)) =
            logged.front_mut().map(|(_, write)| write.durable.poll_unpin(cx))
        {
            return Poll::Ready(
                logged.pop_front().map(|(index, write)| (index, acknowledge(write.out, synced))),
            );
        }
        match running.poll_next_unpin(cx) {
            Poll::Ready(None) if !logged.is_empty() => Poll::Pending,
            polled => polled,
        }
    }
}

impl Handler {
    pub(super) async fn serve(
        &self,
        from: NodeId,
        items: Vec<Item>,
        head: Incoming,
    ) -> Replies<'_> {
        let views = &self.worker.views;
        let newest = items.iter().map(|item| item.route.version).max().unwrap_or(0);
        if views.peek(|view| view.formed.is_some() && newest > view.epoch()) {
            self.control.pull(from, newest);
            Box::pin(views.reach(newest, head.deadline.min(Instant::now() + ON_ITS_WAY))).await;
        }
        let entered =
            views.enter_all().and_then(|(view, pass)| Some((view.formed.clone()?, view, pass)));
        let Some((formed, view, _pass)) = entered else {
            return stream::repeat(Reply::Refused(not_formed()))
                .take(items.len())
                .enumerate()
                .boxed_local();
        };
        let for_clients =
            items.iter().filter(|item| !matches!(item.operation, Operation::Handoff(_)));
        self.served.fetch_add(for_clients.count() as u64, Relaxed);
        let replica = &self.worker.replica;
        let keys = |but: fn(&Operation) -> bool| {
            items.iter().filter(move |item| !but(&item.operation)).map(|item| &item.key)
        };
        keys(|operation| matches!(operation, Operation::Read | Operation::ReadDigest(None)))
            .for_each(|key| replica.trees().tree().prepare(key.hash()));
        replica.store().prefetch(keys(|operation| {
            matches!(
                operation,
                Operation::ReadDigest(Some(_)) | Operation::Lease(_) | Operation::Watch { .. }
            )
        }));
        let scope = Rc::new(Scope {
            handler: self,
            from,
            head,
            view,
            formed,
            listed: self.listed(from),
            _pass,
        });
        let unstarted = Some((scope, items.into_iter().enumerate()));
        Serving { unstarted, logged: VecDeque::new(), running: FuturesUnordered::new() }
            .boxed_local()
    }

    /// Counts a write that hinted handoff delivered, and returns how long its sender should pause.
    fn pace_handoff(&self, bytes: usize) -> u64 {
        self.worker.standins.shelves().taken_back.fetch_add(1, Relaxed);
        let now_ms = self.started.elapsed().as_millis() as u64;
        self.pace.lock().unwrap_or_else(PoisonError::into_inner).take(now_ms, bytes as u64)
    }
}

impl<'a> Scope<'a> {
    fn start(
        self: &Rc<Self>,
        Item { key, route, operation }: Item,
    ) -> Result<Started<'a>, Refusal> {
        self.admit(&key, route, &operation)?;
        let (handler, Incoming { deadline, generation, .. }) = (self.handler, self.head);
        let worker = &*handler.worker;
        Ok(match operation {
            Operation::ReadDigest(Some(offer))
                if worker.replica.tree_leaf(&key) == Some(offer.leaf) =>
            {
                worker.replica.trees().spared.fetch_add(1, Relaxed);
                Started::Done(Reply::Digest(Some(offer.digest)))
            }
            Operation::ReadDigest(_) => self.read(key, false)?,
            Operation::Read => self.read(key, true)?,
            Operation::ReadFallback => {
                run(
                    async move { Ok(Reply::Set(worker.standins.read(&key).await?.encode().into())) },
                )
            }
            Operation::Write(delta) => match self.apply(&key, &delta)?.try_take() {
                Ok(updated) => Started::Logged(applied(updated)?),
                Err(ticket) => {
                    let write = self.clone().applied(ticket);
                    run(async move { Ok(synced(write.await?).await) })
                }
            },
            Operation::WriteFallback(Delta { set, durability }) => run(async move {
                Ok(synced(
                    worker.standins.merge(&key, set_of(&set)?, generation, durability).await?,
                )
                .await)
            }),
            Operation::Relay { delta, others, soon } => {
                let plan = worker.plan_relay(&key, route, generation, &others)?;
                let write = self.clone().applied(self.apply(&key, &delta)?);
                run(async move {
                    Ok(Reply::Relayed(
                        worker.relay(&plan, &delta, write.await?, (&others, soon), deadline).await,
                    ))
                })
            }
            Operation::Handoff(set) => {
                let bytes = key.bucket().len() + key.key().len() + set.len();
                let write = self
                    .clone()
                    .applied(self.apply(&key, &Delta { set, durability: Durability::Group })?);
                run(async move {
                    synced(write.await?).await.stored()?;
                    Ok(Reply::HandedBack { pause_ms: handler.pace_handoff(bytes) })
                })
            }
            Operation::Coordinate { request, as_fallback, early_ms } => {
                self.coordinate(&request, as_fallback, early_ms)?
            }
            Operation::Prepare(ballot) => start(self.clone().prepare(key, ballot))?,
            Operation::Accept(proposal) => match run_now(self.clone().accept(key, proposal)) {
                Ok(write) => Started::Logged(write?),
                Err(write) => run(async move { Ok(synced(write.await?).await) }),
            },
            Operation::Watch { for_ms } => {
                worker.serve_watch(key.hash(), self.from, Duration::from_millis(for_ms.into()))?;
                Started::Done(Reply::Applied)
            }
            Operation::Lease(lease) => {
                start(async move { Ok(Reply::Lease(worker.serve_lease(&key, lease).await)) })?
            }
        })
    }

    fn coordinate(
        &self,
        request: &[u8],
        as_fallback: bool,
        early_ms: u32,
    ) -> Result<Started<'a>, Refusal> {
        let deadline = self
            .head
            .deadline
            .checked_sub(Duration::from_millis(early_ms.into()))
            .ok_or(Refusal::Deadline)?;
        let request = order_of(request)?
            .request(deadline)
            .map_err(|error| Refusal::Malformed(error.to_string()))?;
        let worker = &*self.handler.worker;
        Ok(run(async move {
            let outcome = worker.coordinate_forwarded(&request, as_fallback).await;
            // Results share the stored value, but their encoding would copy it for each.
            if let Ok(KeyOutcome::Update(told)) = &outcome
                && exceed_a_frame(told)
            {
                return Err(Refusal::Unknown("the results do not fit a frame".to_string()));
            }
            Ok(Reply::Coordinated(encode(&Answer::from(outcome)).into()))
        }))
    }

    async fn prepare(self: Rc<Self>, key: TableKey, ballot: Ballot) -> Result<Reply, Refusal> {
        self.view.may_vote()?;
        Ok(Reply::Set(self.handler.worker.serial.acceptor.prepare(&key, ballot).await?))
    }

    async fn accept(self: Rc<Self>, key: TableKey, proposal: Bytes) -> Result<Write, Refusal> {
        self.view.may_vote()?;
        let accepted = self
            .handler
            .worker
            .serial
            .acceptor
            .accept(&key, &proposal, self.head.generation)
            .await?;
        Ok(Applied { out: None, durable: accepted.durable })
    }

    /// Whether this node has the role for the key that the sender assumes.
    fn admit(&self, key: &TableKey, route: Route, operation: &Operation) -> Result<(), Refusal> {
        let ring = &self.formed.ring;
        let (hash, partition) = ring.locate(key.bucket(), key.key());
        let duty = match operation {
            Operation::Read | Operation::ReadDigest(_) | Operation::Prepare(_) => Duty::Answer,
            Operation::Write(_)
            | Operation::Relay { .. }
            | Operation::Handoff(_)
            | Operation::Accept(_) => Duty::Store,
            // Nothing rests on who grants it.
            Operation::Lease(_) => return self.listed.clone(),
            // It also holds for a replica that is still to come here.
            Operation::Watch { .. } => return Ok(()),
            Operation::ReadFallback | Operation::WriteFallback(_) => Duty::StandIn,
            // A coordinator plans by its own document.
            Operation::Coordinate { as_fallback, .. }
                if *as_fallback || ring.is_reader(partition, self.view.me) =>
            {
                return Ok(());
            }
            Operation::Coordinate { .. } => return Err(Refusal::NotOwner { epoch: ring.epoch() }),
        };
        self.view.judge(route, duty)?;
        if (hash, partition) != (key.hash(), route.partition) {
            return Err(Refusal::stale(ring.epoch()));
        }
        self.view.is_open(route)?;
        if operation.only_reads() { Ok(()) } else { self.listed.clone() }
    }

    fn read(self: &Rc<Self>, key: TableKey, whole: bool) -> Result<Started<'a>, Refusal> {
        let (scope, replica) = (self.clone(), &self.handler.worker.replica);
        let ticket = replica.store().get(&key);
        let reply = move |found: Result<Option<Bytes>, ReadError>| {
            let set = replica.encoded_set(&key, found)?;
            Ok(if whole { Reply::Set(set) } else { Reply::Digest(scope.formed.digest(&set)) })
        };
        match ticket.try_take() {
            Ok(found) => reply(found).map(Started::Done),
            Err(ticket) => Ok(run(ticket.map(reply))),
        }
    }

    fn apply(
        &self,
        key: &TableKey,
        delta: &Delta,
    ) -> Result<Ticket<Updated<Option<Outranked>>>, Refusal> {
        Ok(self.handler.worker.replica.begin_apply(
            key,
            set_of(&delta.set)?,
            self.head.generation,
            delta.durability,
        ))
    }

    /// Keeps the scope until a write is visible.
    async fn applied(
        self: Rc<Self>,
        ticket: Ticket<Updated<Option<Outranked>>>,
    ) -> Result<Write, Refusal> {
        Ok(applied(ticket.await)?)
    }
}

fn run<'a>(work: impl Future<Output = Result<Reply, Refusal>> + 'a) -> Started<'a> {
    Started::Running(Box::pin(work))
}

/// For work that seldom waits.
fn start<'a>(
    work: impl Future<Output = Result<Reply, Refusal>> + 'a,
) -> Result<Started<'a>, Refusal> {
    run_now(work).map_or_else(|rest| Ok(Started::Running(rest)), |reply| reply.map(Started::Done))
}

async fn synced(write: Write) -> Reply {
    acknowledge(write.out, write.durable.await)
}

fn acknowledge(outranked: Option<Outranked>, synced: Result<(), WriteError>) -> Reply {
    Told::from(synced.map(|()| outranked).map_err(|error| Refusal::Unknown(error.to_string())))
        .into()
}

pub(super) fn order_of(request: &[u8]) -> Result<Order, Refusal> {
    postcard::from_bytes(request)
        .map_err(|error| Refusal::Malformed(format!("forwarded request: {error}")))
}
