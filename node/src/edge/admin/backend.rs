//! What the admin port asks of the node: one trait of plain data.
//!
//! The port parses, checks access and writes answers; the node decides. Whatever goes wrong is a
//! [`kvasir_core::admin_api::Problem`] with a code of [`kvasir_core::admin_api::problem::code`], which also is its status.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_core::admin_api::{
    Activity, Answered, DocumentAnswer, DocumentPut, InitRequest, KeyOwners, OperationPlan,
    OperationRequest, OperationStatus, PartitionHealth, Probe, ReclaimLoad, RepairRequest,
    RepairStatus, ReplicaRead, Status,
};
use kvasir_core::id::NodeId;
use kvasir_storage::StoreStats;

use super::OperationMetrics;
use crate::background::RepairMetrics;
use crate::backpressure::PressureStats;
use crate::coordinator;
use crate::edge::access::Access;
use crate::edge::bounds::Bounds;
use crate::edge::http::gateway::Gateway;
use crate::edge::http::stats::HttpStats;
use crate::edge::redis::stats::RedisStats;
use crate::peer::PeerStats;
use crate::replica::{MoveMetrics, Shelves};
use crate::tls;

/// The node as its admin port sees it. Probes and figures answer from memory at once; nothing here
/// may wait for the disk on the calling thread.
pub trait AdminBackend {
    /// Whether the process runs its loops; never depends on peers.
    fn livez(&self) -> Probe;
    /// Whether this node should get requests.
    fn readyz(&self) -> Probe;
    /// Whether the start is over.
    fn startupz(&self) -> Probe;
    /// Everything that is counted.
    fn figures(&self) -> Metrics;
    /// The cluster as this node sees it. With `usage`, the other members are asked what they hold.
    fn status(&self, usage: bool) -> LocalBoxFuture<'_, Answered<Status>>;
    /// The newest document, its token secret included; the port takes that out where the caller
    /// may not see it.
    fn document(&self) -> Answered<DocumentAnswer>;
    /// Proposes the next document and waits until it or another one is chosen.
    fn put_document(&self, put: DocumentPut) -> LocalBoxFuture<'_, Answered<DocumentAnswer>>;
    /// Forms the cluster.
    fn init(&self, request: InitRequest) -> LocalBoxFuture<'_, Answered<DocumentAnswer>>;
    /// Posts an operation; idempotent by id.
    fn post_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, Answered<OperationStatus>>;
    /// What posting the operation would do. Nothing is changed.
    fn plan_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, Answered<OperationPlan>>;
    /// How far an operation is.
    fn operation(&self, id: &str) -> Answered<OperationStatus>;
    /// How far anti-entropy is.
    fn repair_status(&self) -> RepairStatus;
    /// Starts, pauses or resumes anti-entropy.
    fn post_repair(&self, request: RepairRequest) -> Answered<RepairStatus>;
    /// Takes an operation back: what has not reached its second step is undone.
    fn cancel_operation(&self, id: String) -> LocalBoxFuture<'_, Answered<OperationStatus>>;
    /// What this replica alone holds under a key, without asking others and without repair.
    fn replica_read(&self, bucket: Bytes, key: Bytes) -> LocalBoxFuture<'_, Answered<ReplicaRead>>;
    /// Recent requests and the state of all members that respond in time.
    fn activity(&self, step_seconds: u32) -> LocalBoxFuture<'_, Activity>;
    /// The owners of a key, which are asked for their replicas if `with_replicas`.
    fn owners(
        &self,
        bucket_and_key: (Bytes, Bytes),
        with_replicas: bool,
    ) -> LocalBoxFuture<'_, Answered<KeyOwners>>;
    /// The way to the client API.
    fn gateway(&self) -> &Gateway;
    /// Whether the client port refuses plaintext.
    fn clients_need_tls(&self) -> bool;
}

/// What the metrics page is made from.
#[derive(Debug, Clone)]
pub struct Metrics {
    pub node: NodeId,
    /// Version of the binary.
    pub version: String,
    /// Placement labels.
    pub rack: String,
    /// Placement labels.
    pub zone: String,
    /// Placement labels.
    pub datacenter: String,
    /// The client port, all workers together.
    pub http: Arc<HttpStats>,
    /// The port for Redis clients.
    pub redis: Arc<RedisStats>,
    /// Whom the ports refused.
    pub access: Access,
    /// What workers take on and refuse, all together.
    pub pressure: Arc<PressureStats>,
    /// How much that may be.
    pub bounds: Bounds,
    /// Traffic between nodes, all workers together.
    pub peers: Arc<PeerStats>,
    /// Encrypted connections, where the node has certificates.
    pub tls: Option<tls::Report>,
    /// The engine.
    pub store: StoreStats,
    /// What is kept for others.
    pub shelves: Arc<Shelves>,
    /// Anti-entropy and its tree.
    pub repair: RepairMetrics,
    /// Copies of partitions that move.
    pub moves: MoveMetrics,
    /// Operations, and this node's rebuild.
    pub operations: OperationMetrics,
    /// How far reclaim is.
    pub reclaim: ReclaimLoad,
    /// Batches of reclaim that came to nothing.
    pub reclaim_void: u64,
    /// Expired keys whose values were freed while reclaim was blocked.
    pub reclaim_freed: u64,
    /// What this node holds of each bucket; nothing while it is counting.
    pub usage: kvasir_core::usage::PartitionUsage,
    /// Records of cleared buckets that are still to be erased.
    pub cleared_records: u64,
    /// What the coordinators counted.
    pub coordination: Arc<coordinator::Metrics>,
    /// Stamps heard that were too far ahead of this node's clock to be followed.
    pub stamps_ahead: u64,
    /// By how many milliseconds the stamps that this node gives out are ahead of its clock.
    pub stamps_lead_ms: u64,
    /// Whether the engine gave up after a failed sync.
    pub store_failed: bool,
    /// Why the node serves no data, as one of [`Unfit::CODES`].
    ///
    /// [`Unfit::CODES`]: crate::cluster::Unfit::CODES
    pub unfit: Option<&'static str>,
    /// Bytes free on the volume, where known.
    pub disk_free_bytes: Option<u64>,
    /// How often the disk failed so that the node stopped, over all starts.
    pub store_failures: u64,
    /// All bytes of the volume, once known.
    pub disk_bytes: Option<u64>,
    /// This node stores no new values for want of room.
    pub disk_full: bool,
    /// Members by what gossip thinks of them, this node included.
    pub members: MemberMetrics,
    /// What gossip counted.
    pub gossip: GossipMetrics,
    /// The cluster document.
    pub ring: RingMetrics,
}

/// What gossip counted since the start.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GossipMetrics {
    /// Messages, refusals, changes, questions and alarms.
    pub counters: kvasir_core::gossip::Counters,
    /// How much the node doubts itself now.
    pub doubt: u32,
}

/// Members by liveness.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemberMetrics {
    pub alive: u64,
    /// Suspected.
    pub suspect: u64,
    pub down: u64,
}

/// The ring as this node sees it. All zero before the cluster is formed.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RingMetrics {
    /// Unfinished restores.
    pub restores: usize,
    /// Epoch of the newest document.
    pub epoch: u64,
    /// Members that it names.
    pub members: u64,
    /// Partition replicas that this node owns.
    pub owned_partitions: u64,
    /// This node's share of all partition replicas, 0 to 1.
    pub owned_ratio: f64,
    /// How the partitions are.
    pub partitions: PartitionHealth,
}
