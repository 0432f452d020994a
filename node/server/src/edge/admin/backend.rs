//! The trait through which the admin port calls the node.
//!
//! The port parses requests, checks access and encodes responses; the node does the work. Every
//! error is a [`kvasir_admin_api::Problem`] with a code from
//! [`kvasir_admin_api::problem::code`], which also determines its HTTP status.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_admin_api::top::MemberReport;
use kvasir_admin_api::{
    Activity, ApiResult, DocumentPut, DocumentResponse, InitRequest, KeyOwners, OperationPlan,
    OperationRequest, OperationStatus, Probe, RecoverRequest, RecoveryPlan, RepairRequest,
    RepairStatus, ReplicaRead, Status,
};

use super::metrics::MetricsPage;
use crate::edge::http::gateway::Gateway;

/// The node's interface to its admin port. Probes and metrics are served immediately from memory.
/// No method may block the calling thread on the disk.
pub trait AdminBackend {
    /// Whether the process's event loops are running. Never depends on peers.
    fn livez(&self) -> Probe;
    /// Whether this node should get requests.
    fn readyz(&self) -> Probe;
    /// Makes a node that is cut off take clients again.
    fn stay_ready(&self);
    /// Whether startup has finished.
    fn startupz(&self) -> Probe;
    /// Returns the metrics, which name only the buckets that `can_read` accepts.
    fn metrics(&self, can_read: &dyn Fn(&[u8]) -> bool) -> MetricsPage;
    /// Returns this node's view of the cluster. With `usage`, also queries all members' counts.
    fn status(&self, usage: bool) -> LocalBoxFuture<'_, ApiResult<Status>>;
    /// Returns the newest cluster document with its token secret, which the port may have to
    /// remove.
    fn document(&self) -> ApiResult<DocumentResponse>;
    /// Proposes the next document and waits until it or another one is chosen.
    fn put_document(&self, put: DocumentPut) -> LocalBoxFuture<'_, ApiResult<DocumentResponse>>;
    fn init(&self, request: InitRequest) -> LocalBoxFuture<'_, ApiResult<DocumentResponse>>;
    /// Lets the survivors go on without the lost members, or only plans that.
    fn recover(
        &self,
        request: RecoverRequest,
        dry_run: bool,
    ) -> LocalBoxFuture<'_, ApiResult<RecoveryPlan>>;

    /// Submits an operation. Idempotent by ID.
    fn post_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, ApiResult<OperationStatus>>;
    /// Plans an operation without changing anything.
    fn plan_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, ApiResult<OperationPlan>>;
    fn operation(&self, id: String) -> LocalBoxFuture<'_, ApiResult<OperationStatus>>;
    /// Returns the progress of anti-entropy.
    fn repair_status(&self) -> RepairStatus;
    /// Starts, pauses or resumes anti-entropy.
    fn post_repair(&self, request: RepairRequest) -> ApiResult<RepairStatus>;
    /// Cancels an operation. Moves that have not yet switched to their new owner are undone.
    fn cancel_operation(&self, id: String) -> LocalBoxFuture<'_, ApiResult<OperationStatus>>;
    /// Reads a key from the local replica only, without repair.
    fn replica_read(&self, bucket: Bytes, key: Bytes)
    -> LocalBoxFuture<'_, ApiResult<ReplicaRead>>;
    /// Returns the recent requests and the state of all members that respond in time.
    fn activity(&self, step_seconds: u32) -> LocalBoxFuture<'_, Activity>;
    /// Asks all members for their slow requests and notable keys, of all buckets.
    fn top(&self) -> LocalBoxFuture<'_, ApiResult<Vec<MemberReport>>>;

    /// Returns the owners of a key. With `with_replicas`, also fetches each owner's record.
    fn owners(
        &self,
        bucket_and_key: (Bytes, Bytes),
        with_replicas: bool,
    ) -> LocalBoxFuture<'_, ApiResult<KeyOwners>>;
    fn gateway(&self) -> &Gateway;
    /// Whether the client port refuses plaintext.
    fn clients_need_tls(&self) -> bool;
}
