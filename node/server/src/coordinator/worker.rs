//! The state that the requests of one worker thread share, and the functions that plan them.

pub(super) mod latency;
pub(super) mod lease_table;
pub(super) mod memory;
pub(super) mod metrics;
pub(super) mod peer_clocks;
pub(super) mod placement;
pub(super) mod plan;
pub(super) mod queue;
pub(super) mod recent_keys;
pub(super) mod script_cache;
pub(super) mod shared_reads;
pub(super) mod silence;

use std::cell::RefCell;
use std::ops::Deref;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::atomic::WINDOW_MAX_MS;
use kvasir_core::id::NodeId;
use kvasir_core::redis::KeyLimits;
use kvasir_core::ring::Partition;
use kvasir_storage::TableKey;
use tokio::time::{Instant, timeout_at};

use super::request::error::RequestError;
use super::request::pop::SharedWaiters;
use super::request::{Interpreter, Leader};
use crate::batcher::Batcher;
use crate::diagnosis::hot_keys::KeySampler;
use crate::peer::{PeerReply, Peers, Refusal, Reply, Request};
use crate::planted::{Bug, is_planted};
use crate::replica::view::EntryMismatch;
use crate::replica::{Acceptor, ClusterView, EntryGuard, HintStore, Replica, SharedView, Watches};
use crate::suspension::Suspensions;
use latency::{Latencies, SLOW};
use lease_table::LeaseTable;
use memory::MemoryPools;
use metrics::Metrics;
use peer_clocks::{PeerClocks, SteadyClock};
use placement::{Placement, PlacementCache};
use plan::Plan;
use queue::Queues;
use recent_keys::RecentKeys;
use script_cache::ScriptCache;
use shared_reads::SharedReads;
use silence::SilentPeers;

/// The delay before retrying a node that has an outdated cluster document.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The coordinator of one worker thread. Every frame and queue holds a clone.
#[derive(Clone)]
pub struct Worker(Rc<WorkerState>);

impl From<WorkerState> for Worker {
    fn from(state: WorkerState) -> Self {
        Self(Rc::new(state))
    }
}

impl Deref for Worker {
    type Target = WorkerState;

    fn deref(&self) -> &WorkerState {
        &self.0
    }
}

pub struct WorkerState {
    pub replica: Arc<Replica>,
    /// Cluster document and member list.
    pub views: Arc<SharedView>,
    pub hint_store: Arc<HintStore>,
    pub peers: Rc<Peers>,
    /// Starts fetching the document of an epoch from a node that has it.
    pub fetch_document: Rc<dyn Fn(NodeId, u64)>,
    /// Shared by all workers.
    pub metrics: Arc<Metrics>,
    pub latencies: Rc<Latencies>,
    pub suspensions: Rc<Suspensions>,
    pub peer_clocks: Rc<PeerClocks>,
    pub batcher: Rc<Batcher>,
    pub placements: Rc<RefCell<PlacementCache>>,
    pub shared_reads: Rc<SharedReads>,
    /// The keys of other owners that were found to be large collections.
    pub large_keys: Rc<RecentKeys>,
    pub sampler: Rc<KeySampler>,
    /// Shared by all workers.
    pub serial: Arc<SerialState>,
    /// Shared by all workers.
    pub watches: Arc<Watches>,
    pub interpreter: Rc<dyn Interpreter>,
    pub leader: Rc<dyn Leader>,
    /// `redis.value_max_bytes`, which also limits what APPEND and SETRANGE produce.
    pub value_max_bytes: usize,
    /// `redis.collection_max_bytes`.
    pub collection_max_bytes: usize,
}

/// The state that a node's workers share to serialize the requests of each key.
pub struct SerialState {
    pub acceptor: Acceptor,
    pub scripts: Arc<ScriptCache>,
    pub silent_peers: Arc<SilentPeers>,
    pub steady_clock: SteadyClock,
    pub(super) queues: Queues,
    pub(super) waiters: SharedWaiters,
    pub(super) leases: LeaseTable,
    /// The keys whose lease this node had to wait for.
    pub(super) contended: RecentKeys,
    pub memory: MemoryPools,
    /// See [`kvasir_core::atomic::RoundParams::window_ms`].
    pub(super) window_ms: u64,
}

impl SerialState {
    /// `random` is drawn at each boot. `min_age` is the age below which no tombstone is erased.
    pub fn new(acceptor: Acceptor, random: u64, min_age: Duration, memory: MemoryPools) -> Self {
        let window_ms = WINDOW_MAX_MS.min(min_age.as_millis() as u64 / 2);
        Self {
            acceptor,
            scripts: Arc::default(),
            silent_peers: Arc::default(),
            steady_clock: SteadyClock::start(),
            queues: Queues::new(random),
            waiters: SharedWaiters::default(),
            leases: LeaseTable::default(),
            contended: RecentKeys::default(),
            memory,
            window_ms,
        }
    }
}

/// Fails if this node is not serving, unless it has left the cluster and still forwards requests.
pub(super) fn serves_clients(view: &ClusterView) -> Result<(), RequestError> {
    match &view.not_serving_reason {
        Some(reason) if view.formed.is_some() && !view.left => {
            Err(RequestError::NotServing { reason: reason.clone() })
        }
        _ => Ok(()),
    }
}

impl Worker {
    /// Returns what Redis commands may write.
    pub(crate) fn key_limits(&self) -> KeyLimits {
        KeyLimits {
            value_max_bytes: self.value_max_bytes,
            collection_max_bytes: self.collection_max_bytes,
        }
    }

    pub(super) fn plan(&self, bucket: &[u8], key: &[u8]) -> Result<Plan, RequestError> {
        self.views.peek(|view| {
            let ring = &view.formed.as_ref().ok_or(RequestError::NotFormed)?.ring;
            let (hash, partition) = ring.locate(bucket, key);
            Ok(Plan::new(self.placement(view, partition)?, TableKey::new(hash, bucket, key)))
        })
    }

    /// Plans a request for a whole partition. The plan's key is empty.
    pub(super) fn plan_partition(
        &self,
        view: Arc<ClusterView>,
        bucket: &[u8],
        partition: Partition,
    ) -> Result<Plan, RequestError> {
        Ok(Plan::new(
            self.placement(&view, partition)?,
            TableKey::new(partition.range().0, bucket, b""),
        ))
    }

    fn placement(
        &self,
        view: &Arc<ClusterView>,
        partition: Partition,
    ) -> Result<Rc<Placement>, RequestError> {
        serves_clients(view)?;
        let mut placements = self.placements.borrow_mut();
        if placements.update(view)
            && let Some(formed) = &view.formed
        {
            let members = formed.ring.document().members.keys().copied().collect();
            self.latencies.retain(&members);
            self.peer_clocks.retain(&members);
        }
        placements.get(view, partition)
    }

    /// Returns a new plan under which a running operation can continue. Fails after a bucket clear,
    /// because the data that the operation has read or written is gone, so it must start over.
    pub(super) async fn replan(
        &self,
        plan: &Plan,
        epoch: u64,
        deadline: Instant,
    ) -> Result<Rc<Plan>, RequestError> {
        let new = self.plan_again(plan, epoch, deadline).await?;
        match new.incarnation() == plan.incarnation() || is_planted(Bug::OutliveClear) {
            true => Ok(new),
            false => Err(RequestError::Moved { epoch: new.view.epoch() }),
        }
    }

    /// Plans the same key again, once the document of `epoch` has arrived.
    pub(super) async fn plan_again(
        &self,
        plan: &Plan,
        epoch: u64,
        deadline: Instant,
    ) -> Result<Rc<Plan>, RequestError> {
        // Boxed, because an inline future would enlarge every caller's for this rare wait.
        if !Box::pin(self.views.wait_for_epoch(epoch, deadline)).await {
            let reason = "a newer cluster document did not arrive in time".to_string();
            return Err(RequestError::NotServing { reason });
        }
        let new = self.plan(plan.key.bucket(), plan.key.key())?;
        let as_fallback = plan.as_fallback && new.owner(new.view.me).is_none() && !new.view.left;
        Ok(Rc::new(Plan { as_fallback, ..new }))
    }

    /// Returns a guard for changing the local replica, if the plan's view of its owners is current.
    pub(super) fn enter_partition(&self, plan: &Plan) -> Result<EntryGuard, EntryMismatch> {
        self.views.enter(plan.route.partition, plan.route.version, plan.route.entry_hash)
    }

    /// Checks that the partition's ownership has not changed since the plan was made. A local read
    /// is valid only if this holds afterwards.
    pub(super) fn check_entry(&self, plan: &Plan) -> Result<(), EntryMismatch> {
        self.views.peek(|view| view.check_open(plan.route))
    }

    /// Sends a request about a whole partition. Requests about keys go through the outbox.
    pub(super) async fn call(
        &self,
        plan: &Plan,
        node: NodeId,
        request: Request,
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let address = plan.view.reachable(node).ok_or_else(node_down)?;
        loop {
            let head = (Some(plan.route), plan.generation);
            let mut call =
                pin!(self.peers.call_with_generation(node, address, head, &request, deadline));
            let sent = Instant::now();
            let response = match timeout_at(sent + SLOW, &mut call).await {
                Ok(response) => response?,
                Err(_) => {
                    self.on_late_response(node, address, sent);
                    call.await?
                }
            };
            if !should_retry(plan, &response.reply, deadline) {
                return self.receive(node, response);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Turns a rejection, or data from too old a generation, into an error. Fetches any newer
    /// document that the peer refers to.
    pub(super) fn receive(&self, node: NodeId, response: PeerReply) -> Result<Reply, Refusal> {
        let generation = self.replica.generation();
        match response.reply {
            Reply::Refused(why) => {
                tracing::debug!(%node, %why, "refused");
                if let Refusal::StaleEntry { epoch, .. } | Refusal::NotOwner { epoch } = why
                    && epoch > self.views.load().epoch()
                {
                    (self.fetch_document)(node, epoch);
                }
                Err(why)
            }
            Reply::Set(_) | Reply::Digest(_)
                if !generation.accepts(response.generation) && !is_planted(Bug::TakeLate) =>
            {
                Err(Refusal::OldGeneration { generation: generation.current() })
            }
            reply => Ok(reply),
        }
    }
}

pub(super) fn node_down() -> Refusal {
    Refusal::NotServing("the node is down".to_string())
}

/// Whether to retry a node that lacks the plan's cluster document. That node has applied nothing,
/// and a moving partition may be unable to reach a quorum without it.
pub(super) fn should_retry(plan: &Plan, reply: &Reply, deadline: Instant) -> bool {
    let behind = match reply {
        Reply::Refused(Refusal::BehindSender { .. }) => true,
        Reply::Refused(Refusal::StaleEntry { epoch, .. }) => *epoch < plan.view.epoch(),
        _ => false,
    };
    behind && Instant::now() + RETRY_PAUSE < deadline
}
