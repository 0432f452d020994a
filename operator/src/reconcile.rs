//! One reconciliation pass over a cluster: read, observe, plan, write the status, apply the steps, publish events.
//! Safety depends on this order: the journal in the status is written first, conditional on the version that was
//! read, so only one of two concurrent operators proceeds. Only the access file comes before all of that.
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

use crate::access::AccessSeen;
use crate::apply::{ApplyError, Hands};
use crate::crd::KVCluster;
use crate::events;
use crate::metrics::Metrics;
use crate::observe::{Eyes, answered, observe, operators};
use crate::plan::{Plan, Step, access, plan};
use crate::snapshot::{Failure, Surroundings};

/// How old a look at the cluster may be for another step to be taken on it.
const FRESH: Duration = Duration::from_secs(60);
/// How soon a cluster is checked again while another operator manages it.
const STANDBY: Duration = Duration::from_secs(30);
/// Longest that an event may take: what it says stands in a condition too.
const TOLD: Duration = Duration::from_secs(5);

/// Why a pass ended early. The next one begins anew.
#[derive(Debug, thiserror::Error)]
pub enum PassError {
    /// The API server did not answer a read. Nothing was done.
    #[error("cannot read from the API server: {0}")]
    Read(#[from] kube::Error),
    /// The status could not be written, so nothing was done.
    #[error("no changes were made: {0}")]
    Status(ApplyError),
    /// The one thing that a backup or a user needs could not be written.
    #[error(transparent)]
    Write(ApplyError),
    /// Steps failed: all others are done, but for those after one that something waits for.
    #[error("{}", messages(.0))]
    Steps(Vec<Failure>),
    /// This process may not write any more: another one holds the lease.
    #[error("lost the lease: another operator takes over")]
    LeaseLost,
}

impl PassError {
    /// Label of the metric.
    pub fn reason(&self) -> &str {
        match self {
            Self::Read(_) => "ReadFailed",
            Self::Status(error) | Self::Write(error) => error.reason(),
            Self::Steps(failures) => failures.last().map_or("", |failure| &failure.reason),
            Self::LeaseLost => "LeaseLost",
        }
    }
}

fn messages(failures: &[Failure]) -> String {
    let messages: Vec<&str> = failures.iter().map(|failure| failure.message.as_str()).collect();
    messages.join("; ")
}

/// Everything a pass works with.
pub struct Operator {
    /// What it writes with; it reads with the same client.
    pub hands: Hands,
    /// Where it runs.
    pub surroundings: Surroundings,
    /// The time of day.
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    /// Whether this process may write now: asked before every write.
    pub may_write: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Where events go; without it there are none.
    pub recorder: Option<Recorder>,
    /// What is counted.
    pub metrics: Arc<Metrics>,
}

impl Operator {
    /// One pass. `failures` are those of the last pass over this cluster. The answer is when to look
    /// again; none when the cluster is gone.
    pub async fn pass(
        &self,
        namespace: &str,
        name: &str,
        failures: Vec<Failure>,
    ) -> Result<Option<Duration>, PassError> {
        let Some(mut cluster) = self.read::<KVCluster>(namespace, name).await? else {
            self.metrics.set_access(namespace, name, false, None);
            return Ok(None);
        };
        let own = &self.surroundings.operator_namespace;
        if let Some(other) = operators::preferred(&self.hands.client, &cluster, own).await? {
            tracing::info!(other, "the operator in another namespace manages this cluster");
            self.metrics.set_access(namespace, name, false, None);
            return Ok(Some(STANDBY));
        }
        cluster.metadata.managed_fields = None;
        let before: Vec<String> = failures.iter().map(|failure| failure.reason.clone()).collect();
        let eyes = Eyes {
            client: &self.hands.client,
            nodes: &self.hands.nodes,
            surroundings: &self.surroundings,
        };
        let (users, unwritten) = self.update_access(&cluster).await?;
        let seen = observe(eyes, cluster, users, (self.clock)(), failures).await?;
        let looked = Instant::now();
        let planned = plan(&seen);
        let pending = access::pending_revocation(&seen);
        let pending = pending.map(|pending| seen.now.duration_since(pending.since).as_secs());
        self.metrics.set_access(namespace, name, access::refusal(&seen).is_some(), pending);
        let cluster = self.record(seen.cluster, &planned).await?;
        let done = self.take_all(&cluster, &planned.steps, looked, unwritten).await;
        if let Err(PassError::Steps(failures)) = &done {
            let news = failures.iter().filter(|failure| !before.contains(&failure.reason));
            let notes = news.map(|it| events::Note::failed(&it.reason, &it.message));
            self.say(&cluster, &notes.collect::<Vec<_>>()).await;
        }
        done.map(|()| Some(planned.requeue))
    }

    /// Writes the access file if it is out of date. Returns it as it is then, and why the write failed. The write is
    /// conditional on the Secret's version, so it needs no journal.
    async fn update_access(
        &self,
        cluster: &KVCluster,
    ) -> Result<(Option<AccessSeen>, Option<Failure>), PassError> {
        let read = || crate::observe::access::seen(&self.hands.client, cluster);
        let seen = read().await?;
        let step = seen.as_ref().and_then(|seen| access::step(cluster, seen, (self.clock)()));
        let Some(step) = step else { return Ok((seen, None)) };
        Ok(match self.take(cluster, &step).await? {
            Ok(()) => (read().await?, None),
            Err(error) => (seen, Some(error.failure(&step, cluster.metadata.generation))),
        })
    }

    /// Takes and counts a step, unless the lease is lost.
    async fn take(
        &self,
        cluster: &KVCluster,
        step: &Step,
    ) -> Result<Result<(), ApplyError>, PassError> {
        self.allowed()?;
        let taken = self.hands.take(cluster, step).await;
        self.metrics.took(step.name(), taken.as_ref().err().map(ApplyError::reason));
        Ok(taken.inspect(|()| tracing::info!(step = %step.words(), "done")))
    }

    /// Whether a cluster, and so all that refers to it, is managed by another operator.
    fn is_managed_elsewhere(&self, cluster: Option<&KVCluster>) -> bool {
        let status = cluster.and_then(|cluster| cluster.status.as_ref());
        let recorded = status.map_or("", |status| &status.operator_namespace);
        !recorded.is_empty() && recorded != self.surroundings.operator_namespace
    }

    /// Writes the status if it says something new, and tells what changed.
    async fn record(&self, cluster: KVCluster, planned: &Plan) -> Result<KVCluster, PassError> {
        let old = cluster.status.clone();
        if old.as_ref() == Some(&planned.status) {
            return Ok(cluster);
        }
        self.allowed()?;
        self.metrics.wrote("status");
        let written = self.hands.write_status(&cluster, &planned.status).await;
        let mut written = written.map_err(PassError::Status)?;
        written.metadata.managed_fields = None;
        self.say(&written, &events::notes(old.as_ref(), &planned.status)).await;
        Ok(written)
    }

    async fn take_all(
        &self,
        cluster: &KVCluster,
        steps: &[Step],
        looked: Instant,
        earlier: Option<Failure>,
    ) -> Result<(), PassError> {
        // The planner plans nothing for a paused cluster; this is a second safeguard.
        let steps = steps.iter().filter(|_| !cluster.spec.paused);
        let mut failures = Vec::from_iter(earlier);
        // Whether something is missing without which no pod starts.
        let mut bare = false;
        for step in steps {
            if bare && step.makes_pods() {
                continue;
            }
            if looked.elapsed() > FRESH {
                tracing::warn!(next = %step.words(), "the observed state is too old: reconciling again");
                break;
            }
            if let Err(error) = self.take(cluster, step).await? {
                let failure = error.failure(step, cluster.metadata.generation);
                let goes_on = failure.aside;
                failures.push(failure);
                bare |= step.is_mounted() && !matches!(error, ApplyError::NameTaken(_));
                if !goes_on {
                    break;
                }
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(PassError::Steps(failures)) }
    }

    /// The object, unless it is gone or about to go: what belongs to it goes along.
    async fn read<K>(&self, namespace: &str, name: &str) -> Result<Option<K>, PassError>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + DeserializeOwned,
    {
        let api: Api<K> = Api::namespaced(self.hands.client.clone(), namespace);
        let read = answered(api.get_opt(name)).await?;
        Ok(read.filter(|object| object.meta().deletion_timestamp.is_none()))
    }

    /// Writes a status, if the object still is the one that was read.
    async fn write<K>(&self, object: &K) -> Result<(), PassError>
    where
        K: kube::Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + DeserializeOwned
            + Serialize,
    {
        self.allowed()?;
        self.metrics.wrote("status");
        self.hands.replace_status(object).await.map(drop).map_err(PassError::Status)
    }

    /// Makes and counts the write of a pass that has no steps.
    async fn perform(
        &self,
        name: &str,
        write: impl Future<Output = Result<(), ApplyError>>,
    ) -> Result<(), PassError> {
        self.allowed()?;
        let done = write.await;
        self.metrics.took(name, done.as_ref().err().map(ApplyError::reason));
        done.map_err(PassError::Write)
    }

    fn allowed(&self) -> Result<(), PassError> {
        if (self.may_write)() { Ok(()) } else { Err(PassError::LeaseLost) }
    }

    /// Publishes events. One that is lost is lost: conditions say the same.
    async fn say<K>(&self, object: &K, notes: &[events::Note])
    where
        K: Resource<DynamicType = ()>,
    {
        let Some(recorder) = &self.recorder else { return };
        let about = object.object_ref(&());
        for note in notes {
            let type_ = if note.warning { EventType::Warning } else { EventType::Normal };
            let event = Event {
                type_,
                reason: note.reason.clone(),
                note: Some(note.message.clone()),
                action: note.action.clone(),
                secondary: None,
            };
            let published = tokio::time::timeout(TOLD, recorder.publish(&event, &about)).await;
            let why = match published {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the request timed out".to_owned(),
            };
            tracing::warn!(why, object = %object.name_any(), "could not publish an event");
        }
    }
}
