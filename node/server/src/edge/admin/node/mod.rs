//! The admin API's backend: reads the control thread's state and commits changes by consensus.

pub mod inspect;
mod metrics;
mod modes;
mod repairs;
pub mod report;
pub mod top;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, OptionFuture, join};
use kvasir_admin_api::probes::{
    CHECK_LOOPS, CHECK_NOT_DRAINING, CHECK_PEERS, CHECK_RECOVERY, CHECK_RING, CHECK_STORAGE,
};
use kvasir_admin_api::problem::code;
use kvasir_admin_api::top::MemberReport;
use kvasir_admin_api::{
    Activity, ApiResult, DocumentPut, DocumentResponse, InitRequest, KeyOwners, OperationPlan,
    OperationRequest, OperationStatus, Probe, ProbeCheck, Problem, RecoverRequest, RecoveryPlan,
    RepairRequest, RepairStatus, ReplicaRead, Status,
};
use kvasir_core::ring::operation::reports::nodes_to_poll;
use kvasir_core::usage::UsageQuery;
use tokio::time::Instant;

use super::backend::AdminBackend;
use super::metrics::MetricsPage;
use crate::cluster::{Changes, Control, changes, fetch_reports, stay_ready};
use crate::config::TlsLevel;
use crate::coordinator::survey;
use crate::edge::http::gateway::Gateway;
use crate::shared::NodeContext;
use crate::tls::Port;

/// How long a status request waits for the reports of other members.
const USAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// Implements the admin API for one node. Lives on the control thread.
pub struct NodeBackend {
    pub shared: Arc<NodeContext>,
    pub control: Rc<Control>,
    pub changes: Changes,
}

impl NodeBackend {
    pub fn new(shared: Arc<NodeContext>, control: Rc<Control>) -> Self {
        Self { shared, changes: Changes(control.clone()), control }
    }
}

fn problem<T>(code: &str, detail: impl Into<String>) -> ApiResult<T> {
    Err(Box::new(Problem::new(code, detail)))
}

impl AdminBackend for NodeBackend {
    fn livez(&self) -> Probe {
        // A response proves that the control thread's event loop is running.
        Probe::from_checks(vec![ProbeCheck::new(CHECK_LOOPS, true)])
    }

    fn readyz(&self) -> Probe {
        let failed = self.shared.disk_failed().or_else(|| self.control.failed.borrow().clone());
        let failed = failed.or_else(|| {
            let seconds = self.shared.disk_stall()?.as_secs();
            Some(format!(
                "a disk write has been pending for {seconds} s. try: check the node's volume"
            ))
        });
        let storage = ProbeCheck::new(CHECK_STORAGE, failed.is_none());
        let storage = match failed {
            Some(reason) => storage.detail(reason),
            // The node stays ready, because other nodes store the values for which it has no space.
            None if self.shared.replica.is_full() => {
                storage.detail("the disk is full: new values are stored by other nodes")
            }
            None => storage,
        };
        let view = self.shared.views.load();
        let ring = match (&view.formed, &view.not_serving_reason) {
            (None, _) => ProbeCheck::new(CHECK_RING, false).detail(self.not_in_cluster_detail()),
            (Some(_), Some(reason)) => ProbeCheck::new(CHECK_RING, false).detail(reason.clone()),
            (Some(_), None) => ProbeCheck::new(CHECK_RING, true),
        };
        let is_stopping = self.shared.leaving.load(Relaxed) || *self.shared.drain.borrow();
        let not_draining = ProbeCheck::new(CHECK_NOT_DRAINING, !is_stopping);
        let peers = match view.is_cut_off {
            true => ProbeCheck::new(CHECK_PEERS, false).detail(
                "this node is cut off from the other members. try: check its network; if they are \
                 down, POST /v1/stay-ready",
            ),
            false => ProbeCheck::new(CHECK_PEERS, true),
        };
        Probe::from_checks(vec![storage, ring, not_draining, peers])
    }

    fn stay_ready(&self) {
        stay_ready(&self.control);
    }

    fn startupz(&self) -> Probe {
        // The admin port opens only after recovery, so a request implies that it has finished.
        Probe::from_checks(vec![ProbeCheck::new(CHECK_RECOVERY, true)])
    }

    fn metrics(&self, can_read: &dyn Fn(&[u8]) -> bool) -> MetricsPage {
        metrics::collect(&self.shared, &self.control, can_read)
    }

    fn status(&self, usage: bool) -> LocalBoxFuture<'_, ApiResult<Status>> {
        Box::pin(async move {
            let Self { shared, control, .. } = self;
            let (view, deadline) = (shared.views.load(), Instant::now() + USAGE_TIMEOUT);
            let lost = fetch_reports(control, report::members_to_ask(&view, usage), USAGE_TIMEOUT);
            let counts =
                usage.then(|| survey((&control.peers, &view), UsageQuery::Node, 0, deadline));
            let (lost, counts) = join(lost, OptionFuture::from(counts)).await;
            let mut status = report::status(shared, control, &lost);
            if let Some(mut reports) = counts {
                reports.insert(
                    view.me,
                    shared.replica.usage_report(&view, &shared.hint_store, &UsageQuery::Node),
                );
                for node in &mut status.nodes {
                    node.usage = reports.get(&node.id).and_then(|report| report.node);
                }
            }
            Ok(status)
        })
    }

    fn document(&self) -> ApiResult<DocumentResponse> {
        Ok(DocumentResponse::new(&self.changes.newest()?, true))
    }

    fn put_document(&self, put: DocumentPut) -> LocalBoxFuture<'_, ApiResult<DocumentResponse>> {
        Box::pin(async move {
            modes::check(&self.shared, &self.control, &put).await?;
            self.changes.put(put).await
        })
    }

    fn init(&self, request: InitRequest) -> LocalBoxFuture<'_, ApiResult<DocumentResponse>> {
        Box::pin(self.changes.form(request))
    }

    fn recover(
        &self,
        request: RecoverRequest,
        dry_run: bool,
    ) -> LocalBoxFuture<'_, ApiResult<RecoveryPlan>> {
        Box::pin(self.changes.recover(request, dry_run))
    }

    fn post_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, ApiResult<OperationStatus>> {
        Box::pin(self.changes.submit_operation(request))
    }

    fn plan_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, ApiResult<OperationPlan>> {
        Box::pin(self.changes.dry_run(request))
    }

    fn operation(&self, id: String) -> LocalBoxFuture<'_, ApiResult<OperationStatus>> {
        Box::pin(async move {
            let involved = nodes_to_poll(&*self.changes.newest()?);
            let reports = fetch_reports(&self.control, involved, USAGE_TIMEOUT).await;
            let newest = self.changes.newest()?;
            let Some(record) = newest.operations.get(&id) else {
                return problem(code::UNKNOWN_OPERATION, format!("no operation has the id `{id}`"));
            };
            let members = self.control.gossip.borrow().members(self.control.now_ms());
            Ok(OperationStatus::from_record(&id, record)
                .with_wait_reason(&newest, &members, &reports))
        })
    }

    fn repair_status(&self) -> RepairStatus {
        NodeBackend::repair_status(self)
    }

    fn post_repair(&self, request: RepairRequest) -> ApiResult<RepairStatus> {
        self.repair(request)
    }

    fn cancel_operation(&self, id: String) -> LocalBoxFuture<'_, ApiResult<OperationStatus>> {
        Box::pin(async move { self.changes.cancel_operation(&id).await })
    }

    fn replica_read(
        &self,
        bucket: Bytes,
        key: Bytes,
    ) -> LocalBoxFuture<'_, ApiResult<ReplicaRead>> {
        Box::pin(async move {
            let view = self.shared.views.load();
            let formed = view.formed.clone().ok_or_else(changes::not_formed)?;
            let (hash, partition) = formed.ring.locate(&bucket, &key);
            let table_key = kvasir_storage::TableKey::new(hash, &bucket, &key);
            let owner = formed.ring.is_owner(partition, view.me);
            match self.shared.replica.record(&table_key).await {
                Ok(record) => {
                    Ok(ReplicaRead::new(view.me, (hash, partition), owner, record.as_ref()))
                }
                Err(error) => problem(code::STORAGE_FAILED, error.to_string()),
            }
        })
    }

    fn activity(&self, step_seconds: u32) -> LocalBoxFuture<'_, Activity> {
        Box::pin(inspect::activity(&self.shared, &self.control, step_seconds))
    }

    fn top(&self) -> LocalBoxFuture<'_, ApiResult<Vec<MemberReport>>> {
        Box::pin(inspect::top(&self.shared, &self.control))
    }

    fn owners(
        &self,
        bucket_and_key: (Bytes, Bytes),
        with_replicas: bool,
    ) -> LocalBoxFuture<'_, ApiResult<KeyOwners>> {
        Box::pin(inspect::owners((&self.shared, &self.control), bucket_and_key, with_replicas))
    }

    fn gateway(&self) -> &Gateway {
        &self.shared.gateway
    }

    fn clients_need_tls(&self) -> bool {
        self.shared.tls.as_ref().is_some_and(|tls| tls.level(Port::Http) == TlsLevel::Require)
    }
}

impl NodeBackend {
    fn not_in_cluster_detail(&self) -> String {
        match self.shared.views.load().admission_advice() {
            None => "no cluster yet. try: kvasir init".to_string(),
            Some(advice) => format!("not a member. {advice}"),
        }
    }
}
