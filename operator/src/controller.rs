//! Triggers reconciliation: watches, retries with backoff, and shutdown.
//!
//! A *pass* is one reconciliation of one resource. It reads the live state, not the watch cache. A
//! cluster gets a pass when it or an object with its label changes, when its plan requests a
//! requeue, and with exponential backoff after a failure. Passes of one cluster never overlap.

mod dependents;

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::{FutureExt, StreamExt};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{Api, ListParams, PartialObjectMeta};
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher;
use kube::{Client, Resource, ResourceExt};
use tracing::Instrument;

use crate::crd::{KVCluster, KVUser};
use crate::observe::with_timeout;
use crate::reconcile::{Operator, ReconcileError};
use crate::render::names;
use crate::snapshot::StepFailure;

const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// Retry delay after a pass in which only non-blocking steps failed.
const NON_BLOCKING_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Changes within this interval trigger a single pass.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// Maximum number of concurrent passes per controller.
const CONCURRENCY: u16 = 8;

/// A cluster's recent failures, kept between passes. Losing them on a restart is harmless.
#[derive(Default)]
struct RetryState {
    failures: u32,
    last_failures: Vec<StepFailure>,
}

struct ControllerContext {
    operator: Arc<Operator>,
    retry_states: Mutex<HashMap<(String, String), RetryState>>,
    store: Store<KVCluster>,
}

fn api<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>,
{
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

/// Runs all controllers, in one namespace or in all, until `stop` completes.
pub async fn run(
    operator: Operator,
    namespace: Option<String>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let (operator, stop) = (Arc::new(operator), stop.shared());
    let namespace = namespace.as_deref();
    tokio::join!(
        clusters(operator.clone(), namespace, stop.clone()),
        dependents::users(operator.clone(), namespace, stop.clone()),
        dependents::buckets(operator.clone(), namespace, stop.clone()),
        dependents::backups(operator.clone(), namespace, stop.clone()),
        dependents::schedules(operator, namespace, stop),
    );
}

async fn clusters(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = operator.apply_context.client.clone();
    let mut controller =
        Controller::new(api::<KVCluster>(&client, namespace), watcher::Config::default())
            .with_config(Config::default().debounce(DEBOUNCE).concurrency(CONCURRENCY));
    controller = watch::<Pod>(controller, &client, namespace);
    controller = watch::<PersistentVolumeClaim>(controller, &client, namespace);
    controller = watch::<StatefulSet>(controller, &client, namespace);
    controller = watch::<Service>(controller, &client, namespace);
    controller = watch::<ConfigMap>(controller, &client, namespace);
    controller = watch::<ServiceAccount>(controller, &client, namespace);
    controller = watch::<NetworkPolicy>(controller, &client, namespace);
    controller = watch::<PodDisruptionBudget>(controller, &client, namespace);
    controller = watch::<Job>(controller, &client, namespace);
    // Watch KVUsers only if they can be listed, because a failing watch delays all others. Listing
    // fails if the CRDs or the Role are managed separately and predate KVUser.
    let users = api::<KVUser>(&client, namespace);
    match with_timeout(users.list_metadata(&ListParams::default().limit(1))).await {
        Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => {
            tracing::warn!(
                why = status.message,
                "cannot watch KVUsers: upgrade the CRDs and the operator's Role"
            );
        }
        _ => {
            // A cluster that a user has left must revoke its tokens, so it gets a pass too.
            let last_seen = Mutex::new(HashMap::new());
            controller = controller.watches(users, watcher::Config::default(), move |user| {
                let namespace = user.namespace().unwrap_or_default();
                let (key, current) = ((namespace.clone(), user.name_any()), user.spec.cluster);
                let previous =
                    last_seen.lock().ok().and_then(|mut all| all.insert(key, current.clone()));
                let clusters =
                    previous.filter(|name| *name != current).into_iter().chain([current]);
                clusters.map(move |name| ObjectRef::new(&name).within(&namespace))
            });
        }
    }
    let store = controller.store();
    let context = ControllerContext { operator, retry_states: Mutex::default(), store };
    let passes = controller.graceful_shutdown_on(stop).run(reconcile, retry, Arc::new(context));
    passes
        .for_each(|result| async move {
            // Failed passes log their own errors, so only watch errors are logged here.
            if let Err(error @ kube::runtime::controller::Error::QueueError(_)) = result {
                tracing::warn!(%error, "a watch was interrupted");
            }
        })
        .await;
}

/// Reconciles a cluster whenever an object of kind `K` with its label changes.
fn watch<K>(
    controller: Controller<KVCluster>,
    client: &Client,
    namespace: Option<&str>,
) -> Controller<KVCluster>
where
    K: Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>
        + Clone
        + std::fmt::Debug
        + Send
        + Sync
        + 'static,
{
    let objects: Api<PartialObjectMeta<K>> = api(client, namespace);
    let labelled = watcher::Config::default().labels(names::CLUSTER);
    controller.watches(objects, labelled, |object| {
        let cluster = object.labels().get(names::CLUSTER)?.clone();
        Some(ObjectRef::new(&cluster).within(&object.namespace()?))
    })
}

async fn reconcile(
    cluster: Arc<KVCluster>,
    context: Arc<ControllerContext>,
) -> Result<Action, ReconcileError> {
    let name = cluster.name_any();
    let namespace = cluster.namespace().unwrap_or_default();
    let key = (namespace.clone(), name.clone());
    let journal = cluster.status.as_ref().and_then(|status| status.operation.as_ref());
    let span = tracing::info_span!(
        "pass", %namespace, cluster = %name,
        generation = cluster.metadata.generation.unwrap_or(0),
        operation = journal.map_or("", |operation| &operation.id),
    );
    let last_failures =
        context.retry_states.lock().ok().and_then(|all| Some(all.get(&key)?.last_failures.clone()));
    let operator = &context.operator;
    operator.metrics.set_clusters(context.store.len());
    let started = Instant::now();
    let result = operator
        .reconcile_cluster(&namespace, &name, last_failures.unwrap_or_default())
        .instrument(span.clone())
        .await;
    let reason = result.as_ref().err().map(|error| error.reason().to_owned());
    operator.metrics.record_pass(started.elapsed(), reason.as_deref());
    match result {
        Ok(requeue_after) => {
            if let Ok(mut retry_states) = context.retry_states.lock() {
                retry_states.remove(&key);
            }
            Ok(requeue_after.map_or_else(Action::await_change, Action::requeue))
        }
        Err(error) => {
            span.in_scope(|| tracing::warn!(%error, reason, "reconciliation did not complete"));
            Err(error)
        }
    }
}

fn retry(
    cluster: Arc<KVCluster>,
    error: &ReconcileError,
    context: Arc<ControllerContext>,
) -> Action {
    let key = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let Ok(mut retry_states) = context.retry_states.lock() else {
        return Action::requeue(MAX_BACKOFF);
    };
    let state = retry_states.entry(key).or_default();
    state.failures = state.failures.saturating_add(1);
    if let ReconcileError::Steps(failures) = error {
        state.last_failures.clone_from(failures);
        if failures.iter().all(|failure| failure.non_blocking) {
            state.failures = 0;
            return Action::requeue(NON_BLOCKING_RETRY_DELAY);
        }
    }
    Action::requeue(backoff(state.failures))
}

fn backoff(failures: u32) -> Duration {
    let doubled = INITIAL_BACKOFF.saturating_mul(1 << failures.saturating_sub(1).min(10));
    doubled.min(MAX_BACKOFF)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_maximum() {
        let seconds: Vec<u64> = (1..=8).map(|failures| backoff(failures).as_secs()).collect();
        assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(backoff(u32::MAX), MAX_BACKOFF);
    }
}
