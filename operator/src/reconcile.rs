//! Reconciles a cluster. One *pass* observes, plans, writes the status and then applies the steps.
//!
//! Safety depends on this order. The status records the current operation and is written
//! conditional on the version that was read, so only one of two concurrent operators proceeds. Two
//! things come earlier: the access file, so that nothing delays a revocation, and retaining
//! volumes, so that a cluster can be deleted as soon as its status has caught up with its spec.
//!
//! A pass is stateless. The next one picks up unfinished work.

mod backups;
mod buckets;
mod users;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::api::Api;
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::access::ObservedAccess;
use crate::apply::{ApplyContext, ApplyError};
use crate::crd::KVCluster;
use crate::events;
use crate::metrics::Metrics;
use crate::observe::{ObserveContext, observe, operators, protection, with_timeout};
use crate::plan::{Plan, Step, access, hibernate, plan};
use crate::snapshot::{OperatorEnv, Snapshot, StepFailure};

/// A pass runs no further steps once its snapshot is this old.
const MAX_SNAPSHOT_AGE: Duration = Duration::from_secs(60);
/// Requeue interval while another operator manages the cluster.
const STANDBY_REQUEUE: Duration = Duration::from_secs(30);
const EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a pass ended early. The next pass starts from scratch.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// A read from the API server failed, so nothing was done.
    #[error("cannot read from the API server: {0}")]
    Read(#[from] kube::Error),
    /// The status could not be written, so nothing was done.
    #[error("no changes were made: {0}")]
    Status(ApplyError),
    /// The one write that a pass over a backup, schedule or user makes has failed.
    #[error(transparent)]
    Write(ApplyError),
    /// Steps failed. All other steps ran, except those after a blocking failure.
    #[error("{}", messages(.0))]
    Steps(Vec<StepFailure>),
    /// Another process holds the lease, so this one must stop writing.
    #[error("lost the lease: another operator takes over")]
    LeaseLost,
}

impl ReconcileError {
    pub fn reason(&self) -> &str {
        match self {
            Self::Read(_) => "ReadFailed",
            Self::Status(error) | Self::Write(error) => error.reason(),
            Self::Steps(failures) => failures.last().map_or("", |failure| &failure.reason),
            Self::LeaseLost => "LeaseLost",
        }
    }
}

fn messages(failures: &[StepFailure]) -> String {
    let messages: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
    messages.join("; ")
}

pub struct Operator {
    /// Executes writes. Reads use the same clients.
    pub apply_context: ApplyContext,
    pub env: OperatorEnv,
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    /// Whether this process may write. Checked before every write.
    pub may_write: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Publishes events, if set.
    pub recorder: Option<Recorder>,
    pub metrics: Arc<Metrics>,
}

impl Operator {
    /// Runs one pass over a cluster, given the previous pass's `failures`. Returns the requeue
    /// delay, or `None` if the cluster is gone.
    pub async fn reconcile_cluster(
        &self,
        namespace: &str,
        name: &str,
        failures: Vec<StepFailure>,
    ) -> Result<Option<Duration>, ReconcileError> {
        let Some(mut cluster) = self.read::<KVCluster>(namespace, name).await? else {
            self.metrics.forget_cluster(namespace, name);
            return Ok(None);
        };
        let own = &self.env.operator_namespace;
        if let Some(other) =
            operators::find_preferred(&self.apply_context.client, &cluster, own).await?
        {
            tracing::info!(other, "the operator in another namespace manages this cluster");
            self.metrics.forget_cluster(namespace, name);
            return Ok(Some(STANDBY_REQUEUE));
        }
        cluster.metadata.managed_fields = None;
        let previous_reasons: Vec<String> =
            failures.iter().map(|failure| failure.reason.clone()).collect();
        let context = ObserveContext {
            client: &self.apply_context.client,
            nodes: &self.apply_context.nodes,
            env: &self.env,
        };
        let cluster = protection::complete(context.client, cluster).await?;
        let (observed_access, access_failure) = self.update_access(&cluster.cluster).await?;
        let snapshot = observe(context, cluster, observed_access, (self.clock)(), failures).await?;
        let observed_at = Instant::now();
        let planned = plan(&snapshot);
        let pending = access::pending_revocation(&snapshot);
        let pending = pending.map(|pending| snapshot.now.duration_since(pending.since).as_secs());
        self.metrics.set_access(namespace, name, access::blocker(&snapshot).is_some(), pending);
        self.metrics.set_hibernated(namespace, name, hibernate::should_hibernate(&snapshot));
        let mut failures = Vec::from_iter(access_failure);
        failures.extend(self.retain(&snapshot, &planned).await?);
        let cluster = self.update_status(snapshot.cluster, &planned).await?;
        let result = self.run_steps(&cluster, &planned.steps, observed_at, failures).await;
        if let Err(ReconcileError::Steps(failures)) = &result {
            let new_failures =
                failures.iter().filter(|failure| !previous_reasons.contains(&failure.reason));
            let status_events = new_failures
                .map(|failure| events::StatusEvent::failed(&failure.reason, &failure.message));
            self.publish_events(&cluster, &status_events.collect::<Vec<_>>()).await;
        }
        result.map(|()| Some(planned.requeue))
    }

    /// Writes the access file if it is out of date, and returns its state and any failure. The
    /// write is conditional on the Secret's version, so it is safe before the status is written.
    async fn update_access(
        &self,
        cluster: &KVCluster,
    ) -> Result<(Option<ObservedAccess>, Option<StepFailure>), ReconcileError> {
        let read = || crate::observe::access::observe_access(&self.apply_context.client, cluster);
        let observed = read().await?;
        let step =
            observed.as_ref().and_then(|observed| access::step(cluster, observed, (self.clock)()));
        let Some(step) = step else { return Ok((observed, None)) };
        Ok(match self.run_step(cluster, &step).await? {
            Ok(()) => (read().await?, None),
            Err(error) => (observed, Some(error.failure(&step, cluster.metadata.generation))),
        })
    }

    /// Runs the steps that retain volumes and Secrets, and returns their failures. A new failure
    /// ends the pass, because the planned status does not report it yet.
    async fn retain(
        &self,
        snapshot: &Snapshot,
        planned: &Plan,
    ) -> Result<Vec<StepFailure>, ReconcileError> {
        let (cluster, mut failures) = (&snapshot.cluster, Vec::new());
        for step in planned.steps.iter().filter(|step| step.retains()) {
            let error = self.run_step(cluster, step).await?.err();
            failures.extend(error.map(|error| error.failure(step, cluster.metadata.generation)));
        }
        let is_reported = |failure: &StepFailure| {
            snapshot.failures.iter().any(|known| known.step == failure.step)
        };
        match failures.iter().all(is_reported) {
            true => Ok(failures),
            false => Err(ReconcileError::Steps(failures)),
        }
    }

    async fn run_step(
        &self,
        cluster: &KVCluster,
        step: &Step,
    ) -> Result<Result<(), ApplyError>, ReconcileError> {
        self.check_lease()?;
        let result = self.apply_context.execute(cluster, step).await;
        self.metrics.record_step(step.name(), result.as_ref().err().map(ApplyError::reason));
        Ok(result.inspect(|()| tracing::info!(step = %step.describe(), "done")))
    }

    /// Whether another operator manages the cluster, and so all resources that refer to it.
    fn is_managed_elsewhere(&self, cluster: Option<&KVCluster>) -> bool {
        let status = cluster.and_then(|cluster| cluster.status.as_ref());
        let recorded = status.map_or("", |status| &status.operator_namespace);
        !recorded.is_empty() && recorded != self.env.operator_namespace
    }

    async fn update_status(
        &self,
        cluster: KVCluster,
        planned: &Plan,
    ) -> Result<KVCluster, ReconcileError> {
        let old = cluster.status.clone();
        if old.as_ref() == Some(&planned.status) {
            return Ok(cluster);
        }
        self.check_lease()?;
        self.metrics.record_write("status");
        let written = self.apply_context.write_status(&cluster, &planned.status).await;
        let mut written = written.map_err(ReconcileError::Status)?;
        (written.metadata.managed_fields, written.spec) = (None, cluster.spec);
        self.publish_events(&written, &events::cluster_events(old.as_ref(), &planned.status)).await;
        Ok(written)
    }

    async fn run_steps(
        &self,
        cluster: &KVCluster,
        steps: &[Step],
        observed_at: Instant,
        mut failures: Vec<StepFailure>,
    ) -> Result<(), ReconcileError> {
        // The planner only protects a paused cluster; this is a second safeguard.
        let is_allowed = |step: &&Step| !cluster.spec.paused || step.protects();
        let steps = steps.iter().filter(is_allowed).filter(|step| !step.retains());
        // Whether a step failed to create an object that pods need in order to start.
        let mut dependency_missing = false;
        for step in steps {
            if dependency_missing && step.creates_pods() {
                continue;
            }
            if observed_at.elapsed() > MAX_SNAPSHOT_AGE {
                tracing::warn!(next = %step.describe(), "the observed state is too old: reconciling again");
                break;
            }
            if let Err(error) = self.run_step(cluster, step).await? {
                let failure = error.failure(step, cluster.metadata.generation);
                let non_blocking = failure.non_blocking;
                failures.push(failure);
                // Pods would start under another's ServiceAccount, and have its permissions.
                let is_harmless = matches!(error, ApplyError::NameTaken(_)) && !step.is_account();
                dependency_missing |= step.is_pod_dependency() && !is_harmless;
                if !non_blocking {
                    break;
                }
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(ReconcileError::Steps(failures)) }
    }

    /// Reads an object. Treats one that is being deleted as absent, since its dependents go with
    /// it.
    async fn read<K>(&self, namespace: &str, name: &str) -> Result<Option<K>, ReconcileError>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + DeserializeOwned,
    {
        let api: Api<K> = Api::namespaced(self.apply_context.client.clone(), namespace);
        let read = with_timeout(api.get_opt(name)).await?;
        Ok(read.filter(|object| object.meta().deletion_timestamp.is_none()))
    }

    /// Reads the cluster of a user, bucket, backup or schedule, with the defaults of its spec.
    async fn read_cluster(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<KVCluster>, ReconcileError> {
        let Some(cluster) = self.read(namespace, name).await? else { return Ok(None) };
        Ok(Some(protection::complete(&self.apply_context.client, cluster).await?.cluster))
    }

    /// Writes an object's status, provided that the object has not changed since it was read.
    async fn write_status<K>(&self, object: &K) -> Result<(), ReconcileError>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + DeserializeOwned
            + Serialize,
    {
        self.check_lease()?;
        self.metrics.record_write("status");
        self.apply_context.replace_status(object).await.map(drop).map_err(ReconcileError::Status)
    }

    /// Runs a write for a backup, schedule or user, and records it in the metrics.
    async fn run_write(
        &self,
        name: &str,
        write: impl Future<Output = Result<(), ApplyError>>,
    ) -> Result<(), ReconcileError> {
        self.check_lease()?;
        let result = write.await;
        self.metrics.record_step(name, result.as_ref().err().map(ApplyError::reason));
        result.map_err(ReconcileError::Write)
    }

    fn check_lease(&self) -> Result<(), ReconcileError> {
        if (self.may_write)() { Ok(()) } else { Err(ReconcileError::LeaseLost) }
    }

    /// Publishes events on a best-effort basis. Conditions carry the same information.
    async fn publish_events<K>(&self, object: &K, status_events: &[events::StatusEvent])
    where
        K: Resource<DynamicType = ()>,
    {
        let Some(recorder) = &self.recorder else { return };
        let reference = object.object_ref(&());
        for status_event in status_events {
            let type_ =
                if status_event.is_warning { EventType::Warning } else { EventType::Normal };
            let event = Event {
                type_,
                reason: status_event.reason.clone(),
                note: Some(status_event.message.clone()),
                action: status_event.action.clone(),
                secondary: None,
            };
            let published =
                tokio::time::timeout(EVENT_TIMEOUT, recorder.publish(&event, &reference)).await;
            let why = match published {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the request timed out".to_owned(),
            };
            tracing::warn!(why, object = %object.name_any(), "could not publish an event");
        }
    }
}
