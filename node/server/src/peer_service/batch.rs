//! Serves the operations of a batch on the local replica, checking each one's route separately.
//!
//! All writes are applied before any is awaited, so they share one sync. Operations that need the
//! disk or other nodes run concurrently with the rest.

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
use kvasir_core::version::{Ballot, Digest, Outranked, SiblingSet};
use kvasir_storage::{Applied, TableKey, WriteError};
use tokio::time::Instant;

use super::forwarded::Forwarded;
use super::{DOCUMENT_WAIT, PeerService, not_formed};
use crate::batcher::run_now;
use crate::peer::{
    BatchItem, Delta, LeaseHolder, Operation, Refusal, Replies, Reply, RequestHead, Route,
};
use crate::replica::local::flatten_update;
use crate::replica::{
    ClusterView, EntryGuard, FormedCluster, LocalError, LocalRecord, ReplicaRole, transfer,
};

type Write = Applied<Option<Outranked>>;
/// The outcome of a write, or else the rest of it if it has to wait.
type StartedWrite<'a> = Result<Result<Write, Refusal>, LocalBoxFuture<'a, Result<Write, Refusal>>>;

/// How far an operation got without waiting.
enum OperationState<'a> {
    Done(Reply),
    /// The write is in the commit log, but may not be synced yet.
    Logged(Write),
    Running(LocalBoxFuture<'a, Result<Reply, Refusal>>),
}

/// The context in which a batch's operations start. While it exists, a newer cluster document
/// cannot take effect on this node.
struct BatchScope<'a> {
    handler: &'a PeerService,
    from: NodeId,
    head: RequestHead,
    view: Arc<ClusterView>,
    formed: Arc<FormedCluster>,
    /// Whether the sender may store data here.
    membership: Result<(), Refusal>,
    _guard: EntryGuard,
}

/// A stream of a batch's replies, which starts operations as it is polled.
struct BatchStream<'a> {
    unstarted: Option<(Rc<BatchScope<'a>>, Enumerate<std::vec::IntoIter<BatchItem>>)>,
    logged: VecDeque<(usize, Write)>,
    running: FuturesUnordered<RunningOperation<'a>>,
}

struct RunningOperation<'a>(usize, LocalBoxFuture<'a, Result<Reply, Refusal>>);

impl Future for RunningOperation<'_> {
    type Output = (usize, Reply);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.1.poll_unpin(cx).map(|reply| (self.0, reply.unwrap_or_else(Reply::Refused)))
    }
}

impl Stream for BatchStream<'_> {
    type Item = (usize, Reply);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { unstarted, logged, running } = self.get_mut();
        if let Some((scope, items)) = unstarted {
            for (index, item) in items {
                match scope
                    .start(item)
                    .unwrap_or_else(|refusal| OperationState::Done(Reply::Refused(refusal)))
                {
                    OperationState::Done(reply) => return Poll::Ready(Some((index, reply))),
                    OperationState::Logged(write) => logged.push_back((index, write)),
                    OperationState::Running(work) => running.push(RunningOperation(index, work)),
                }
            }
            // Release the scope before the writes are synced. They are already visible, so any
            // partition transfer under a newer cluster document includes them.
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

impl PeerService {
    pub(super) async fn serve(
        &self,
        from: NodeId,
        items: Vec<BatchItem>,
        head: RequestHead,
    ) -> Replies<'_> {
        let views = &self.worker.views;
        let newest = items.iter().map(|item| item.route.version).max().unwrap_or(0);
        if views.peek(|view| view.formed.is_some() && newest > view.epoch()) {
            self.control.pull(from, newest);
            Box::pin(
                views.wait_for_epoch(newest, head.deadline.min(Instant::now() + DOCUMENT_WAIT)),
            )
            .await;
        }
        let entered =
            views.enter_all().and_then(|(view, guard)| Some((view.formed.clone()?, view, guard)));
        let Some((formed, view, _guard)) = entered else {
            return stream::repeat(Reply::Refused(not_formed()))
                .take(items.len())
                .enumerate()
                .boxed_local();
        };
        let for_clients =
            items.iter().filter(|item| !matches!(item.operation, Operation::Handoff(_)));
        self.served.fetch_add(for_clients.count() as u64, Relaxed);
        let replica = &self.worker.replica;
        let keys = |skip: fn(&Operation) -> bool| {
            items.iter().filter(move |item| !skip(&item.operation)).map(|item| &item.key)
        };
        keys(|operation| {
            matches!(
                operation,
                Operation::Read
                    | Operation::ReadUpTo { .. }
                    | Operation::ReadDigest(None)
                    | Operation::ReadChanges(_)
            )
        })
        .for_each(|key| replica.merkle().tree().prefetch(key.hash()));
        replica.store().prefetch(keys(|operation| {
            matches!(
                operation,
                Operation::ReadDigest(Some(_)) | Operation::Lease(_) | Operation::Watch { .. }
            )
        }));
        let scope = Rc::new(BatchScope {
            handler: self,
            from,
            head,
            view,
            formed,
            membership: self.check_member(from),
            _guard,
        });
        let unstarted = Some((scope, items.into_iter().enumerate()));
        BatchStream { unstarted, logged: VecDeque::new(), running: FuturesUnordered::new() }
            .boxed_local()
    }

    /// Counts a write that hinted handoff delivered, and returns how long its sender should pause.
    fn pace_handoff(&self, bytes: usize) -> u64 {
        self.worker.hint_store.usage().handoffs_received.fetch_add(1, Relaxed);
        let now_ms = self.started.elapsed().as_millis() as u64;
        self.rate_limiter
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .consume(now_ms, bytes as u64)
    }
}

impl<'a> BatchScope<'a> {
    fn start(
        self: &Rc<Self>,
        BatchItem { key, route, operation }: BatchItem,
    ) -> Result<OperationState<'a>, Refusal> {
        self.admit(&key, route, &operation)?;
        let (handler, RequestHead { deadline, generation, .. }) = (self.handler, self.head);
        let worker = &*handler.worker;
        let forwarded = |request, as_fallback, early_ms| Forwarded {
            request,
            as_fallback,
            early_ms,
            head: self.head,
        };
        Ok(match operation {
            Operation::ReadDigest(Some(offer))
                if worker.replica.tree_leaf(&key) == Some(offer.leaf) =>
            {
                worker.replica.merkle().lookups_avoided.fetch_add(1, Relaxed);
                OperationState::Done(Reply::Digest(Some(offer.digest)))
            }
            Operation::ReadDigest(_) => self.read_digest(key)?,
            Operation::Read => self.read(key, None)?,
            Operation::ReadChanges(known) => self.read(key, Some(known))?,
            Operation::Query(commands) => run(worker.serve_query(key, commands, deadline)),
            Operation::ReadUpTo { max_bytes, skips_large } => {
                self.read_up_to(key, max_bytes as usize, skips_large)?
            }
            Operation::Describe(request) => run(worker.serve_describe(request, deadline)),
            Operation::ReadFallback => {
                run(
                    async move { Ok(Reply::Set(worker.hint_store.read(&key).await?.encode().into())) },
                )
            }
            Operation::Write(delta) => logged(self.apply(&key, &delta))?,
            Operation::WriteFallback(Delta { set, durability }) => run(async move {
                let merged =
                    worker.hint_store.merge(&key, decode_set(&set)?, generation, durability);
                Ok(synced(merged.await?).await)
            }),
            Operation::Relay { delta, others, ack_at_majority } => {
                let plan = worker.plan_relay(&key, route, generation, &others)?;
                let write = self.apply(&key, &delta);
                run(async move {
                    let (write, to) = (finish(write).await?, (&others[..], ack_at_majority));
                    Ok(Reply::Relayed(worker.relay(&plan, &delta, write, to, deadline).await))
                })
            }
            Operation::Handoff(set) => self.store_handoff(&key, set)?,
            Operation::Coordinate { request, as_fallback, early_ms } => {
                run(forwarded(request, as_fallback, early_ms).serve(worker))
            }
            Operation::CoordinateBy { request, as_fallback, early_ms, deadline_ms } => {
                run(forwarded(request, as_fallback, early_ms).serve_by(worker, deadline_ms))
            }
            Operation::Prepare(ballot) => start(self.clone().prepare(key, ballot, None))?,
            Operation::PrepareChanges { ballot, known, requester } => {
                self.acquire_and_read(key, requester, (Some(ballot), Some(known)))?
            }
            Operation::Accept(proposal) => {
                logged(run_now(self.clone().accept(key, proposal)).map_err(|rest| rest as _))?
            }
            Operation::Watch { for_ms } => self.watch(&key, for_ms)?,
            Operation::Lease(lease) => {
                start(async move { Ok(Reply::Lease(worker.serve_lease(&key, lease).await)) })?
            }
            Operation::AcquireAndRead { requester, ballot } => {
                self.acquire_and_read(key, Some(requester), (ballot, None))?
            }
        })
    }

    fn watch(&self, key: &TableKey, for_ms: u32) -> Result<OperationState<'a>, Refusal> {
        let duration = Duration::from_millis(for_ms.into());
        self.handler.worker.serve_watch(key.hash(), self.from, duration)?;
        Ok(OperationState::Done(Reply::Applied))
    }

    fn store_handoff(
        self: &Rc<Self>,
        key: &TableKey,
        set: Bytes,
    ) -> Result<OperationState<'a>, Refusal> {
        let (handler, bytes) = (self.handler, key.bucket().len() + key.key().len() + set.len());
        let write = self.apply(key, &Delta { set, durability: Durability::Group });
        Ok(run(async move {
            synced(finish(write).await?).await.into_write_result()?;
            Ok(Reply::HandoffStored { pause_ms: handler.pace_handoff(bytes) })
        }))
    }

    fn acquire_and_read(
        self: &Rc<Self>,
        key: TableKey,
        requester: Option<LeaseHolder>,
        (ballot, known): (Option<Ballot>, Option<Vec<Digest>>),
    ) -> Result<OperationState<'a>, Refusal> {
        let holder = requester.map(|one| self.handler.worker.try_grant_lease(&key, one, None));
        match ballot {
            _ if holder != requester => Ok(OperationState::Done(Reply::Lease(holder))),
            Some(ballot) => start(self.clone().prepare(key, ballot, known)),
            None => self.read_digest(key),
        }
    }

    async fn prepare(
        self: Rc<Self>,
        key: TableKey,
        ballot: Ballot,
        known: Option<Vec<Digest>>,
    ) -> Result<Reply, Refusal> {
        self.view.check_can_vote()?;
        let worker = &self.handler.worker;
        let record = worker.serial.acceptor.prepare(&key, ballot).await?;
        worker.replica.encode_reply(record, known.as_deref()).await.map(Reply::Set)
    }

    async fn accept(self: Rc<Self>, key: TableKey, proposal: Bytes) -> Result<Write, Refusal> {
        self.view.check_can_vote()?;
        let worker = &self.handler.worker;
        let proposal = worker.replica.receive(&key, proposal).await?;
        let accepted = worker.serial.acceptor.accept(&key, proposal, self.head.generation).await?;
        Ok(Applied { out: None, durable: accepted.durable })
    }

    /// Checks that this node has the role for the key (owner or fallback) that the operation needs.
    fn admit(&self, key: &TableKey, route: Route, operation: &Operation) -> Result<(), Refusal> {
        let ring = &self.formed.ring;
        let (hash, partition) = ring.locate(key.bucket(), key.key());
        let role = match operation {
            Operation::Read
            | Operation::ReadDigest(_)
            | Operation::ReadChanges(_)
            | Operation::Query(_)
            | Operation::ReadUpTo { .. }
            | Operation::Describe(_)
            | Operation::Prepare(_)
            | Operation::PrepareChanges { .. }
            | Operation::AcquireAndRead { .. } => ReplicaRole::Read,
            Operation::Write(_)
            | Operation::Relay { .. }
            | Operation::Handoff(_)
            | Operation::Accept(_) => ReplicaRole::Store,
            // Safety does not depend on which node grants a lease.
            Operation::Lease(_) => return self.membership.clone(),
            // A watch also applies to a replica that has yet to move here.
            Operation::Watch { .. } => return Ok(()),
            Operation::ReadFallback | Operation::WriteFallback(_) => ReplicaRole::Fallback,
            // The coordinator routes by its own cluster document.
            Operation::Coordinate { as_fallback, .. }
            | Operation::CoordinateBy { as_fallback, .. }
                if *as_fallback || ring.is_reader(partition, self.view.me) =>
            {
                return Ok(());
            }
            Operation::Coordinate { .. } | Operation::CoordinateBy { .. } => {
                return Err(Refusal::NotOwner { epoch: ring.epoch() });
            }
        };
        self.view.check_role(route, role)?;
        if (hash, partition) != (key.hash(), route.partition) {
            return Err(Refusal::stale(ring.epoch()));
        }
        self.view.check_open(route)?;
        if operation.is_read_only() { Ok(()) } else { self.membership.clone() }
    }

    fn read_digest(self: &Rc<Self>, key: TableKey) -> Result<OperationState<'a>, Refusal> {
        let (scope, replica) = (self.clone(), &self.handler.worker.replica);
        let ticket = replica.store().peek(&key);
        let reply = move |found| {
            let record = replica.local_record(&key, found)?;
            Ok(Reply::Digest(
                scope.formed.digest(record.compared_bytes().map_err(LocalError::from)?),
            ))
        };
        match ticket.try_take() {
            Ok(found) => reply(found).map(OperationState::Done),
            Err(ticket) => Ok(run(ticket.map(reply))),
        }
    }

    fn read(
        self: &Rc<Self>,
        key: TableKey,
        known: Option<Vec<Digest>>,
    ) -> Result<OperationState<'a>, Refusal> {
        let (scope, replica) = (self.clone(), &self.handler.worker.replica);
        match replica.lookup_cached(&key).transpose()? {
            Some(record) if record.cached().is_none() => Ok(OperationState::Done(Reply::Set(
                record.into_encoded().map_err(LocalError::from)?,
            ))),
            _ => start(async move {
                let record = replica.load(&key).await?;
                drop(scope);
                replica.encode_reply(record, known.as_deref()).await.map(Reply::Set)
            }),
        }
    }

    fn read_up_to(
        self: &Rc<Self>,
        key: TableKey,
        max_bytes: usize,
        skips_large: bool,
    ) -> Result<OperationState<'a>, Refusal> {
        let (scope, replica) = (self.clone(), &self.handler.worker.replica);
        let check = move |record: &LocalRecord| {
            let whole = record.cached().filter(|_| !skips_large);
            match whole.map_or(record.uncached_bytes(), |cached| cached.set().stored_bytes()) {
                bytes if bytes > max_bytes => Err(Refusal::TooLarge { bytes: bytes as u64 }),
                _ => Ok(record.cached().is_none()),
            }
        };
        match replica.lookup_cached(&key).transpose()? {
            Some(record) if check(&record)? => Ok(OperationState::Done(Reply::Set(
                record.into_encoded().map_err(LocalError::from)?,
            ))),
            _ => start(async move {
                let record = replica.load_up_to(&key, max_bytes).await?;
                drop(scope);
                check(&record)?;
                replica.encode_reply(record, skips_large.then_some(&[])).await.map(Reply::Set)
            }),
        }
    }

    /// Starts a write. The scope stays alive until the write is visible.
    fn apply(self: &Rc<Self>, key: &TableKey, delta: &Delta) -> StartedWrite<'a> {
        let (scope, replica, durability) =
            (self.clone(), &self.handler.worker.replica, delta.durability);
        let generation = self.head.generation;
        if transfer::is_large(&delta.set) {
            let (key, message) = (key.clone(), delta.set.clone());
            let write = run_now(async move {
                let (_scope, set) = (scope, replica.receive(&key, message).await?);
                Ok(replica.apply(&key, set, generation, durability).await?)
            });
            return write.map_err(|rest| rest as _);
        }
        let set = match decode_set(&delta.set) {
            Ok(set) => set,
            Err(refusal) => return Ok(Err(refusal)),
        };
        match replica.begin_apply(key, set, generation, durability).try_take() {
            Ok(updated) => Ok(flatten_update(updated).map_err(Refusal::from)),
            Err(ticket) => Err(Box::pin(async move {
                let _scope = scope;
                Ok(flatten_update(ticket.await)?)
            })),
        }
    }
}

fn decode_set(bytes: &Bytes) -> Result<SiblingSet, Refusal> {
    SiblingSet::decode_shared(bytes).map_err(transfer::malformed)
}

async fn finish(write: StartedWrite<'_>) -> Result<Write, Refusal> {
    match write {
        Ok(done) => done,
        Err(rest) => rest.await,
    }
}

fn logged(write: StartedWrite<'_>) -> Result<OperationState<'_>, Refusal> {
    match write {
        Ok(done) => done.map(OperationState::Logged),
        Err(rest) => Ok(run(async move { Ok(synced(rest.await?).await) })),
    }
}

fn run<'a>(work: impl Future<Output = Result<Reply, Refusal>> + 'a) -> OperationState<'a> {
    OperationState::Running(Box::pin(work))
}

/// Polls `work` once before deferring it, for operations that rarely wait.
fn start<'a>(
    work: impl Future<Output = Result<Reply, Refusal>> + 'a,
) -> Result<OperationState<'a>, Refusal> {
    run_now(work).map_or_else(
        |rest| Ok(OperationState::Running(rest)),
        |reply| reply.map(OperationState::Done),
    )
}

async fn synced(write: Write) -> Reply {
    acknowledge(write.out, write.durable.await)
}

fn acknowledge(outranked: Option<Outranked>, synced: Result<(), WriteError>) -> Reply {
    match (synced, outranked) {
        (Err(error), _) => Reply::Refused(Refusal::Unknown(error.to_string())),
        (Ok(()), Some(Outranked { dots, timestamp })) => Reply::Outranked { dots, timestamp },
        (Ok(()), None) => Reply::Applied,
    }
}
