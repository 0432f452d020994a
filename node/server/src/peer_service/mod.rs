//! Peer request handler: checks the request's route, dispatches it, and maps errors to refusals.
//!
//! A route names the *partition entry* that the sender used, which is the list of the partition's
//! owners in the cluster document. Both nodes must have the same version of that entry.

mod anti_entropy;
mod batch;
mod forwarded;

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, StreamExt};
use kvasir_core::hinted_handoff::ByteRateLimiter;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::Known;
use kvasir_core::merkle::Subtree;
use kvasir_core::reclaim::{PROTOCOL, ReclaimRequest};
use kvasir_core::ring::Partition;
use kvasir_core::usage::UsageQuery;
use kvasir_storage::TableKey;
use tokio::time::Instant;

use crate::cluster::ControlHandle;
use crate::coordinator::route::wire::ForwardedResponse;
use crate::coordinator::{Worker, WorkerState};
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;
use crate::peer::{
    BatchItem, Delta, Hello, Inspection, Operation, PeerHandler, Refusal, Replies, Reply, Request,
    RequestHead, Route, Scan, ScriptRequest,
};
use crate::planted::{Bug, is_planted};
use crate::pubsub::Hub;
use crate::replica::{ClusterView, EntryGuard, MoveTracker, ReclaimOwner, ReplicaRole, moving};
use crate::shard::signs_of_life::HOLD;
use crate::shard::{ShardHandle, loading, owners};

/// How long a request waits for this node to receive the sender's newer cluster document.
const DOCUMENT_WAIT: Duration = Duration::from_millis(500);

/// Handles [`Request::Inspect`].
pub type Inspector = Box<dyn Fn(Inspection) -> LocalBoxFuture<'static, Result<Bytes, Refusal>>>;

/// Serves peer requests on one worker.
pub struct PeerService {
    pub worker: Rc<Worker>,
    pub control: ControlHandle,
    pub reclaim_owner: Arc<ReclaimOwner>,
    pub pubsub: Arc<Hub>,
    pub shard: ShardHandle,
    pub redis: Arc<RedisStats>,
    /// This node's progress on partition moves.
    pub moving: Arc<MoveTracker>,
    /// Client latencies, which throttle partition transfers.
    pub http: Arc<HttpStats>,
    /// Rate limiter for incoming hinted handoff and repair data, shared by all workers.
    pub rate_limiter: Arc<Mutex<ByteRateLimiter>>,
    /// The origin of the rate limiter's clock.
    pub started: Instant,
    /// Number of requests that other nodes sent on behalf of their clients, across all workers.
    pub served: Arc<AtomicU64>,
    pub inspector: Inspector,
}

/// The sender of a request, and the route and generation in its frame header.
#[derive(Clone, Copy)]
struct RequestOrigin {
    from: NodeId,
    route: Option<Route>,
    generation: u64,
}

impl PeerHandler for PeerService {
    fn handle(
        &self,
        from: NodeId,
        request: Request,
        head: RequestHead,
    ) -> LocalBoxFuture<'_, Reply> {
        Box::pin(self.dispatch(from, request, head))
    }

    fn handle_batch(&self, from: NodeId, items: Vec<BatchItem>, head: RequestHead) -> Replies<'_> {
        Box::pin(self.serve(from, items, head).flatten_stream())
    }

    fn generation(&self) -> u64 {
        self.worker.replica.generation().current()
    }

    fn is_read_only_reply(&self, reply: &Reply) -> bool {
        let Reply::Coordinated(body) = reply else { return false };
        matches!(postcard::from_bytes(body), Ok(ForwardedResponse::Get(_)))
    }

    fn is_current_process(&self, hello: &Hello) -> bool {
        let view = self.worker.views.load();
        view.members
            .get(&hello.node)
            .is_none_or(|member| member.accepts_process((hello.boot, hello.boot_nonce)))
    }

    fn accepts_duplicates(&self) -> bool {
        is_planted(Bug::TakeRepeats)
    }
}

impl PeerService {
    async fn dispatch(&self, from: NodeId, request: Request, head: RequestHead) -> Reply {
        let RequestHead { route, deadline, generation, .. } = head;
        let origin = RequestOrigin { from, route, generation };
        let for_clients = matches!(request, Request::Scan(_) | Request::Sum(_));
        self.served.fetch_add(u64::from(for_clients), Ordering::Relaxed);
        let result = match request {
            Request::Gossip(_)
            | Request::Ballot(_)
            | Request::FetchDocument { .. }
            | Request::Recover(_)
            | Request::TooOld(_)
            | Request::FeatureLevel => Ok(self.control.call(from, request).await),
            Request::Scan(scan) => self.scan(origin, scan, deadline).await,
            Request::Sum(subtree) => self.sum(origin, subtree).await,
            Request::Repair(body) => self.repair(origin, body).await,
            Request::Reclaim(body) => self.reclaim(origin, &body).await,
            Request::CopyRange { partition, since, from: resume_at } => {
                self.send_chunk((partition, since, from), (resume_at, None)).await
            }
            Request::CopyMissing { partition, since, from: resume_at, known } => {
                self.send_chunk((partition, since, from), (resume_at, Some(known))).await
            }
            Request::Time => Ok(Reply::Time(self.worker.replica.clock().reading())),
            Request::MoveReport => Ok(self.report_moves()),
            Request::Usage { epoch, selection } => self.usage(from, epoch, &selection).await,
            Request::PopReport { bucket } => Ok(Reply::PopReport(self.worker.pop_report(&bucket))),
            Request::Script(request) => self.script(from, request),
            Request::Clients(order) => self.order_clients(from, &order),
            Request::PubSub(request) => Ok(Reply::PubSub(self.pubsub.serve(from, request).await)),
            Request::Shard { epoch, messages } => {
                self.fetch_document(from, epoch);
                self.shard.deliver(from, messages);
                Ok(Reply::Applied)
            }
            Request::Heartbeat(message) => {
                self.shard.deliver(from, vec![message]);
                Ok(Reply::Applied)
            }
            Request::Hold => {
                tokio::time::sleep(HOLD).map(|()| Ok(Reply::Backlog(self.shard.backlog()))).await
            }
            Request::Store(frame) => {
                let (replica, views) = (&self.worker.replica, &self.worker.views);
                self.serve_leader(from, frame.epoch, owners::serve(replica, views, frame)).await
            }
            Request::Load(frame) => {
                let (replica, views) = (&self.worker.replica, &self.worker.views);
                self.serve_leader(from, frame.epoch, loading::serve(replica, views, frame)).await
            }
            Request::Changed(keys) => {
                self.worker.watches.wake(&keys);
                Ok(Reply::Applied)
            }
            Request::Inspect(inspection) => match self.check_member(from) {
                Ok(()) => (self.inspector)(inspection).await.map(Reply::Message),
                Err(reason) => Err(reason),
            },
            Request::Read { bucket, key } => {
                self.serve_one(from, (&bucket, &key), Operation::Read, head).await
            }
            Request::Apply { bucket, key, delta: set, durability } => {
                let write = Operation::Write(Delta { set, durability });
                self.serve_one(from, (&bucket, &key), write, head).await
            }
            other => Err(Refusal::Malformed(format!("{} is not a single request", other.name()))),
        };
        result.unwrap_or_else(Reply::Refused)
    }

    fn order_clients(&self, from: NodeId, order: &[u8]) -> Result<Reply, Refusal> {
        self.check_member(from)?;
        let malformed = || Refusal::Malformed("an order for Redis clients".to_string());
        self.redis.clients.serve(order).map(Reply::Message).ok_or_else(malformed)
    }

    /// Fetches the document of `epoch` from a peer, unless this node has it.
    fn fetch_document(&self, from: NodeId, epoch: u64) {
        if self.worker.views.peek(|view| view.epoch()) < epoch {
            self.control.pull(from, epoch);
        }
    }

    /// Serves a shard's leader, once this node has its document.
    async fn serve_leader(
        &self,
        from: NodeId,
        epoch: u64,
        serve: impl Future<Output = Result<Reply, Refusal>>,
    ) -> Result<Reply, Refusal> {
        self.fetch_document(from, epoch);
        self.worker.views.wait_for_epoch(epoch, Instant::now() + DOCUMENT_WAIT).await;
        self.check_member(from)?;
        serve.await
    }

    /// Serves a request for one key as a batch of one.
    async fn serve_one(
        &self,
        from: NodeId,
        (bucket, key): (&[u8], &[u8]),
        operation: Operation,
        head: RequestHead,
    ) -> Result<Reply, Refusal> {
        let formed = self.worker.views.load().formed.clone().ok_or_else(not_formed)?;
        let key = TableKey::new(formed.ring.locate(bucket, key).0, bucket, key);
        let item = BatchItem { key, route: head.route.ok_or_else(unrouted)?, operation };
        let mut replies = self.handle_batch(from, vec![item], head);
        Ok(replies.next().await.expect("each item has a reply").1)
    }

    /// Returns a chunk of the local replica of a partition that is moving to the requester.
    async fn send_chunk(
        &self,
        to: (Partition, u64, NodeId),
        from: (Option<Bytes>, Option<Known>),
    ) -> Result<Reply, Refusal> {
        let (views, me) = (&self.worker.views, self.worker.views.load().me);
        let rate = self.moving.stats.outgoing.rate();
        let chunk = self.worker.replica.read_chunk((views, me), to, from, rate).await;
        let chunk = chunk?;
        let Some((entries, next)) = chunk else {
            let reason = "this replica cannot be streamed to the requesting node now";
            return Err(Refusal::NotServing(reason.to_string()));
        };
        let (bytes, chunk) = (moving::chunk_bytes(&entries), (entries, next));
        let (stats, checksum) = (&self.moving.stats, moving::checksum(&chunk));
        stats.outgoing.traffic.record_chunk(bytes);
        let pause_ms = stats.pause(&stats.outgoing, bytes, self.http.key_latency_totals());
        let (entries, next) = chunk;
        Ok(Reply::Chunk { entries, next, checksum, pause_ms })
    }

    /// Returns usage counts once this node has reached `epoch`. The reply thus also confirms that
    /// it refuses requests made before any bucket clear up to that epoch.
    async fn usage(
        &self,
        from: NodeId,
        epoch: u64,
        selection: &UsageQuery,
    ) -> Result<Reply, Refusal> {
        let WorkerState { views, replica, hint_store, .. } = &**self.worker;
        self.fetch_document(from, epoch);
        match views.wait_for_epoch(epoch, Instant::now() + DOCUMENT_WAIT).await {
            true => Ok(Reply::Usage(Box::new(replica.usage_report(
                &views.load(),
                hint_store,
                selection,
            )))),
            false => Err(Refusal::BehindSender { epoch: views.load().epoch() }),
        }
    }

    fn script(&self, from: NodeId, request: ScriptRequest) -> Result<Reply, Refusal> {
        self.check_member(from)?;
        let scripts = &self.worker.serial.scripts;
        Ok(Reply::Script(match request {
            ScriptRequest::Get(sha) => scripts.get(&sha),
            ScriptRequest::Flush => {
                scripts.clear();
                None
            }
        }))
    }

    fn report_moves(&self) -> Reply {
        let worker = &self.worker;
        let report = self.moving.report(&worker.views, &worker.replica);
        Reply::MoveReport(moving::encode_report(&report).into())
    }

    /// Returns a page of a partition, from owned data or from fallback replicas.
    async fn scan(
        &self,
        origin: RequestOrigin,
        scan: Scan,
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let role = if scan.fallback { ReplicaRole::Fallback } else { ReplicaRole::Read };
        let (_, route) = self.check_route(origin, role).await?;
        let scanned = self.worker.scan_local(scan, route.partition, deadline).await;
        // A scan is slow, so it holds no guard that would delay a newer partition entry. Its result
        // is valid if the entry is unchanged afterwards.
        drop(self.enter(route)?);
        Ok(Reply::Scanned(scanned?))
    }

    /// Returns the hash of a Merkle subtree in a partition that this node owns.
    async fn sum(&self, origin: RequestOrigin, subtree: Subtree) -> Result<Reply, Refusal> {
        let (_, route) = self.check_route(origin, ReplicaRole::Read).await?;
        let partition = route.partition;
        if subtree.depth < partition.k
            || subtree.ancestor(partition.k) != Subtree::from_partition(partition)
        {
            return Err(Refusal::Malformed(
                "a Merkle tree hash is outside the partition".to_string(),
            ));
        }
        let sum = self.worker.replica.merkle().sum(subtree);
        drop(self.enter(route)?);
        Ok(Reply::Sum(sum))
    }

    /// Handles one message of the reclaim protocol for a partition.
    async fn reclaim(&self, origin: RequestOrigin, body: &Bytes) -> Result<Reply, Refusal> {
        let Some(body) = body.strip_prefix(&[PROTOCOL]) else {
            return Err(Refusal::Malformed("reclaim: unknown protocol".to_string()));
        };
        let request: ReclaimRequest =
            postcard::from_bytes(body).map_err(|e| Refusal::Malformed(format!("reclaim: {e}")))?;
        let (view, route) = self.check_route(origin, ReplicaRole::Store).await?;
        // Reclaim needs a fully serving node, even if this replica already serves other requests.
        if let Some(reason) = &view.not_serving_reason {
            return Err(Refusal::NotServing(reason.clone()));
        }
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        if !ring.is_owner(route.partition, origin.from) {
            return Err(Refusal::NotOwner { epoch: ring.epoch() });
        }
        let response = self.reclaim_owner.respond(&view, route.partition, request).await;
        let bytes = postcard::to_vec(&response)
            .map_err(|e| Refusal::Unknown(format!("cannot encode the response: {e}")))?;
        Ok(Reply::Message(bytes.into()))
    }

    /// Checks that the sender is a member. Only members may store data, because reclaim does not
    /// account for a removed node's data.
    fn check_member(&self, from: NodeId) -> Result<(), Refusal> {
        let view = self.worker.views.load();
        let document = view.formed.as_ref().ok_or_else(not_formed)?.ring.document();
        match document.members.contains_key(&from) {
            true => Ok(()),
            false => Err(Refusal::NotListed { epoch: document.epoch }),
        }
    }

    /// Returns a guard that keeps a newer partition entry from taking effect until it is dropped.
    fn enter(&self, route: Route) -> Result<EntryGuard, Refusal> {
        let views = &self.worker.views;
        let entered = views.enter(route.partition, route.version, route.entry_hash);
        entered.map_err(|other| Refusal::stale(other.epoch))
    }

    /// Checks the request's route and this node's role, and returns the view that was used. If the
    /// sender has a newer cluster document, fetches it and waits briefly.
    async fn check_route(
        &self,
        origin: RequestOrigin,
        role: ReplicaRole,
    ) -> Result<(Arc<ClusterView>, Route), Refusal> {
        let route = origin.route.ok_or_else(unrouted)?;
        let deadline = Instant::now() + DOCUMENT_WAIT;
        loop {
            let view = self.worker.views.load();
            match view.check_role(route, role) {
                Ok(()) => return Ok((view, route)),
                Err(Refusal::BehindSender { epoch }) => {
                    self.control.pull(origin.from, route.version);
                    if !self.worker.views.wait_for_epoch(route.version, deadline).await {
                        return Err(Refusal::BehindSender { epoch });
                    }
                }
                Err(reason) => return Err(reason),
            }
        }
    }
}

fn unrouted() -> Refusal {
    Refusal::Malformed("a data request without a route".to_string())
}

fn not_formed() -> Refusal {
    Refusal::NotServing("this node is not part of a cluster yet".to_string())
}

#[cfg(test)]
mod digests_tests;
#[cfg(test)]
mod tests;
