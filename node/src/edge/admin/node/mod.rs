//! The admin API's backend: reads the control thread's state and commits changes by consensus.

pub mod inspect;
mod modes;
mod repairs;
pub mod report;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_core::admin_api::probes::{
    CHECK_LOOPS, CHECK_NOT_DRAINING, CHECK_RECOVERY, CHECK_RING, CHECK_STORAGE,
};
use kvasir_core::admin_api::problem::code;
use kvasir_core::admin_api::{
    Activity, Answered, Check, DocumentAnswer, DocumentPut, InitRequest, KeyOwners, OperationPlan,
    OperationRequest, OperationStatus, Probe, Problem, RepairRequest, RepairStatus, ReplicaRead,
    Status,
};
use kvasir_core::usage::Selection;
use tokio::time::Instant;

use super::backend::{AdminBackend, Metrics};
use crate::cluster::{Changes, Control, changes};
use crate::config::TlsLevel;
use crate::coordinator::survey;
use crate::edge::http::gateway::Gateway;
use crate::shared::Shared;
use crate::tls::Port;

/// For how long a status waits for the counts of other members.
const USAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// The admin side of one node; lives on the control thread.
pub struct Backend {
    /// What all threads share.
    pub shared: Arc<Shared>,
    /// The control thread's own.
    pub control: Rc<Control>,
    /// What changes the cluster.
    pub changes: Changes,
}

impl Backend {
    /// The admin side of a node.
    pub fn new(shared: Arc<Shared>, control: Rc<Control>) -> Self {
        Self { shared, changes: Changes(control.clone()), control }
    }
}

fn problem<T>(code: &str, detail: impl Into<String>) -> Answered<T> {
    Err(Box::new(Problem::new(code, detail)))
}

impl AdminBackend for Backend {
    fn livez(&self) -> Probe {
        // Answering at all is the check: this runs on the loop that it judges.
        Probe::of(vec![Check::new(CHECK_LOOPS, true)])
    }

    fn readyz(&self) -> Probe {
        let failed = self.shared.disk_failed().or_else(|| self.control.failed.borrow().clone());
        let failed = failed.or_else(|| {
            let seconds = self.shared.disk_silent()?.as_secs();
            Some(format!(
                "a disk write has been pending for {seconds} s. try: check the node's volume"
            ))
        });
        let storage = Check::new(CHECK_STORAGE, failed.is_none());
        let storage = match failed {
            Some(reason) => storage.detail(reason),
            // Whatever is asked of this node is still done: others store what it has no room for.
            None if self.shared.replica.is_full() => {
                storage.detail("the disk is full: new values are stored by other nodes")
            }
            None => storage,
        };
        let view = self.shared.views.load();
        let ring = match (&view.formed, &view.retired) {
            (None, _) => Check::new(CHECK_RING, false).detail(self.outside()),
            (Some(_), Some(reason)) => Check::new(CHECK_RING, false).detail(reason.clone()),
            (Some(_), None) => Check::new(CHECK_RING, true),
        };
        let stops = self.shared.leaving.load(Relaxed) || *self.shared.drain.borrow();
        Probe::of(vec![storage, ring, Check::new(CHECK_NOT_DRAINING, !stops)])
    }

    fn startupz(&self) -> Probe {
        // The port opens when the store has been recovered.
        Probe::of(vec![Check::new(CHECK_RECOVERY, true)])
    }

    fn figures(&self) -> Metrics {
        report::figures(&self.shared, &self.control)
    }

    fn status(&self, usage: bool) -> LocalBoxFuture<'_, Answered<Status>> {
        Box::pin(async move {
            let (Self { shared, control, .. }, mut status) =
                (self, report::status(&self.shared, &self.control));
            if usage {
                let (view, deadline) = (shared.views.load(), Instant::now() + USAGE_TIMEOUT);
                let mut reports =
                    survey((&control.peers, &view), Selection::Node, 0, deadline).await;
                reports.insert(
                    view.me,
                    shared.replica.usage_report(&view, &shared.standins, &Selection::Node),
                );
                for node in &mut status.nodes {
                    node.usage = reports.get(&node.id).and_then(|report| report.node);
                }
            }
            Ok(status)
        })
    }

    fn document(&self) -> Answered<DocumentAnswer> {
        Ok(DocumentAnswer::of(&self.changes.newest()?, true))
    }

    fn put_document(&self, put: DocumentPut) -> LocalBoxFuture<'_, Answered<DocumentAnswer>> {
        Box::pin(async move {
            modes::check(&self.shared, &self.control, &put).await?;
            self.changes.put(put).await
        })
    }

    fn init(&self, request: InitRequest) -> LocalBoxFuture<'_, Answered<DocumentAnswer>> {
        Box::pin(self.changes.form(request))
    }

    fn post_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, Answered<OperationStatus>> {
        Box::pin(self.changes.operate(request))
    }

    fn plan_operation(
        &self,
        request: OperationRequest,
    ) -> LocalBoxFuture<'_, Answered<OperationPlan>> {
        Box::pin(self.changes.dry_run(request))
    }

    fn operation(&self, id: &str) -> Answered<OperationStatus> {
        let newest = self.changes.newest()?;
        match newest.operations.get(id) {
            Some(record) => {
                let members = self.control.gossip.borrow().members(self.control.now_ms());
                Ok(OperationStatus::of(id, record).told(&newest, &members))
            }
            None => problem(code::UNKNOWN_OPERATION, format!("no operation has the id `{id}`")),
        }
    }

    fn repair_status(&self) -> RepairStatus {
        Backend::repair_status(self)
    }

    fn post_repair(&self, request: RepairRequest) -> Answered<RepairStatus> {
        self.repair(request)
    }

    fn cancel_operation(&self, id: String) -> LocalBoxFuture<'_, Answered<OperationStatus>> {
        Box::pin(async move { self.changes.take_back(&id).await })
    }

    fn replica_read(&self, bucket: Bytes, key: Bytes) -> LocalBoxFuture<'_, Answered<ReplicaRead>> {
        Box::pin(async move {
            let view = self.shared.views.load();
            let formed = view.formed.clone().ok_or_else(changes::not_formed)?;
            let (hash, partition) = formed.ring.locate(&bucket, &key);
            let table_key = kvasir_storage::TableKey::new(hash, &bucket, &key);
            let owner = formed.ring.is_owner(partition, view.me);
            match self.shared.replica.record(&table_key).await {
                Ok(record) => {
                    Ok(ReplicaRead::of(view.me, (hash, partition), owner, record.as_ref()))
                }
                Err(error) => problem(code::STORAGE_FAILED, error.to_string()),
            }
        })
    }

    fn activity(&self, step_seconds: u32) -> LocalBoxFuture<'_, Activity> {
        Box::pin(inspect::activity(&self.shared, &self.control, step_seconds))
    }

    fn owners(
        &self,
        bucket_and_key: (Bytes, Bytes),
        with_replicas: bool,
    ) -> LocalBoxFuture<'_, Answered<KeyOwners>> {
        Box::pin(inspect::owners((&self.shared, &self.control), bucket_and_key, with_replicas))
    }

    fn gateway(&self) -> &Gateway {
        &self.shared.gateway
    }

    fn clients_need_tls(&self) -> bool {
        self.shared.tls.as_ref().is_some_and(|tls| tls.level(Port::Http) == TlsLevel::Require)
    }
}

impl Backend {
    /// What a node that belongs to no cluster waits for.
    fn outside(&self) -> String {
        match self.shared.views.load().admission_advice() {
            None => "no cluster yet. try: kvasir init".to_string(),
            Some(advice) => format!("not a member. {advice}"),
        }
    }
}
