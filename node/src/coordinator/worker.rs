//! The state that the requests of one worker thread share, and how they plan with it.

use std::cell::RefCell;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::atomic::WINDOW_MAX_MS;
use kvasir_core::id::NodeId;
use kvasir_core::ring::Partition;
use kvasir_storage::TableKey;
use tokio::time::Instant;

use super::error::RequestError;
use super::latency::Latencies;
use super::lease_table::LeaseTable;
use super::memory::Pool;
use super::metrics::Metrics;
use super::placement::{Placement, Placements};
use super::plan::Plan;
use super::queue::Queues;
use super::request::Interpreter;
use super::script_cache::ScriptCache;
use super::shared_reads::SharedReads;
use crate::batcher::Batcher;
use crate::peer::{Answer, Peers, Refusal, Reply, Request};
use crate::planted::{Bug, Planted};
use crate::replica::view::OtherVersion;
use crate::replica::{Acceptor, Pass, Replica, StandIns, View, Views, Watches};

/// Before a node with an outdated cluster document is asked again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The coordinator of one worker thread.
#[derive(Clone)]
pub struct Worker {
    /// The local replica.
    pub replica: Arc<Replica>,
    /// Cluster document and member list.
    pub views: Arc<Views>,
    /// The hint store.
    pub standins: Arc<StandIns>,
    /// This worker's connections.
    pub peers: Rc<Peers>,
    /// Starts fetching the document of an epoch from a node that has it.
    pub fetch: Rc<dyn Fn(NodeId, u64)>,
    /// Shared by all workers.
    pub metrics: Arc<Metrics>,
    pub latencies: Rc<Latencies>,
    /// Collects the messages for each peer.
    pub batcher: Rc<Batcher>,
    pub placements: Rc<RefCell<Placements>>,
    pub shared_reads: Rc<SharedReads>,
    /// Shared by all workers.
    pub serial: Arc<Serial>,
    /// Shared by all workers.
    pub watches: Arc<Watches>,
    pub interpreter: Rc<dyn Interpreter>,
    /// `redis.value_max_bytes`, which also limits what APPEND and SETRANGE produce.
    pub value_max_bytes: usize,
    /// A bug planted by a test.
    pub planted: Planted,
}

/// What the workers of a node share to run the requests of a key one after the other.
pub struct Serial {
    pub acceptor: Acceptor,
    pub scripts: Arc<ScriptCache>,
    pub(super) queues: Queues,
    pub(super) leases: LeaseTable,
    /// For the values and results of atomic rounds.
    pub(super) round_memory: Pool,
    /// For the results of other steps.
    pub(super) result_memory: Pool,
    /// See [`kvasir_core::atomic::Terms::window_ms`].
    pub(super) window_ms: u64,
}

impl Serial {
    /// `random` is drawn at each start, and `min_age` is the age below which no tombstone is erased.
    pub fn new(acceptor: Acceptor, random: u64, min_age: Duration) -> Self {
        let window_ms = WINDOW_MAX_MS.min(min_age.as_millis() as u64 / 2);
        Self {
            acceptor,
            scripts: Arc::default(),
            queues: Queues::new(random),
            leases: LeaseTable::default(),
            // A round holds about six copies of its value.
            round_memory: Pool::new(32 << 20),
            result_memory: Pool::new(64 << 20),
            window_ms,
        }
    }
}

/// A node that has left the cluster still forwards requests.
pub(super) fn serves_clients(view: &View) -> Result<(), RequestError> {
    match &view.retired {
        Some(reason) if view.formed.is_some() && !view.left => {
            Err(RequestError::NotServing { reason: reason.clone() })
        }
        _ => Ok(()),
    }
}

impl Worker {
    /// Plans a key under the current view.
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
        view: Arc<View>,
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
        view: &Arc<View>,
        partition: Partition,
    ) -> Result<Rc<Placement>, RequestError> {
        serves_clients(view)?;
        let mut placements = self.placements.borrow_mut();
        if placements.update(view)
            && let Some(formed) = &view.formed
        {
            self.latencies.retain(&formed.ring.document().members.keys().copied().collect());
        }
        placements.get(view, partition)
    }

    /// A plan under which a running operation can go on. After a clear there is none: what it has read or written is gone,
    /// so its request has to start over.
    pub(super) async fn replan(
        &self,
        plan: &Plan,
        epoch: u64,
        deadline: Instant,
    ) -> Result<Rc<Plan>, RequestError> {
        let new = self.plan_again(plan, epoch, deadline).await?;
        match new.incarnation() == plan.incarnation() || self.planted.is(Bug::OutliveClear) {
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
        // Boxed, like every rare wait: a future is as large as the largest one it may await.
        if !Box::pin(self.views.reach(epoch, deadline)).await {
            let reason = "a newer cluster document did not arrive in time".to_string();
            return Err(RequestError::NotServing { reason });
        }
        let new = self.plan(plan.key.bucket(), plan.key.key())?;
        let as_fallback = plan.as_fallback && new.owner(new.view.me).is_none() && !new.view.left;
        Ok(Rc::new(Plan { as_fallback, ..new }))
    }

    /// A pass to change the local replica under the plan's version of the partition entry.
    pub(super) fn enter(&self, plan: &Plan) -> Result<Pass, OtherVersion> {
        self.views.enter(plan.route.partition, plan.route.version, plan.route.entry_hash)
    }

    /// What was read from the local replica counts if that version is still current afterwards.
    pub(super) fn check(&self, plan: &Plan) -> Result<(), OtherVersion> {
        self.views.peek(|view| view.is_open(plan.route))
    }

    /// A request about a whole partition. Requests about keys go through the outbox.
    pub(super) async fn call(
        &self,
        plan: &Plan,
        node: NodeId,
        request: Request,
        deadline: Instant,
    ) -> Result<Reply, Refusal> {
        let address = plan.view.reachable(node).ok_or_else(down)?;
        loop {
            let head = (Some(plan.route), plan.generation);
            let answer = self.peers.call_stamped(node, address, head, &request, deadline).await?;
            if !should_retry(plan, &answer.reply, deadline) {
                return self.receive(node, answer);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Turns a refusal, or data that was read too long ago, into an error. A newer document that the peer mentions is fetched.
    pub(super) fn receive(&self, node: NodeId, answer: Answer) -> Result<Reply, Refusal> {
        let own = self.replica.generation();
        match answer.reply {
            Reply::Refused(why) => {
                tracing::debug!(%node, %why, "refused");
                if let Refusal::StaleEntry { epoch, .. } | Refusal::NotOwner { epoch } = why
                    && epoch > self.views.load().epoch()
                {
                    (self.fetch)(node, epoch);
                }
                Err(why)
            }
            Reply::Set(_) | Reply::Digest(_)
                if !own.takes(answer.generation) && !self.planted.is(Bug::TakeLate) =>
            {
                Err(Refusal::OldGeneration { generation: own.now() })
            }
            reply => Ok(reply),
        }
    }
}

pub(super) fn down() -> Refusal {
    Refusal::NotServing("the node is down".to_string())
}

/// A node that lacks the plan's document has applied nothing, and in a moving partition no other may be able to take its place.
pub(super) fn should_retry(plan: &Plan, reply: &Reply, deadline: Instant) -> bool {
    let behind = match reply {
        Reply::Refused(Refusal::BehindSender { .. }) => true,
        Reply::Refused(Refusal::StaleEntry { epoch, .. }) => *epoch < plan.view.epoch(),
        _ => false,
    };
    behind && Instant::now() + RETRY_PAUSE < deadline
}
