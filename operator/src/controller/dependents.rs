//! Controllers of the resources that refer to a cluster: backups, schedules, users and buckets.

use std::collections::HashMap;
use std::fmt::Debug;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::api::{Api, PartialObjectMeta};
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tracing::Instrument;

use super::{CONCURRENCY, DEBOUNCE, api};
use crate::crd::{KVBackup, KVBackupSchedule, KVBucket, KVCluster, KVUser, condition};
use crate::plan::bucket::older_duplicate;
use crate::reconcile::{Operator, ReconcileError};
use crate::render::names;

const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The error of each resource's last failed write, by namespace and name.
type WriteErrors = Mutex<HashMap<(String, String), String>>;

fn key<K: ResourceExt>(object: &K) -> (String, String) {
    (object.namespace().unwrap_or_default(), object.name_any())
}

pub async fn backups(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = operator.apply_context.client.clone();
    let jobs: Api<PartialObjectMeta<Job>> = api(&client, namespace);
    let controller =
        Controller::new(api::<KVBackup>(&client, namespace), watcher::Config::default())
            .owns(jobs, watcher::Config::default().labels(names::CLUSTER));
    run(controller, stop, |backup, last_error| {
        let (operator, (namespace, name)) = (operator.clone(), key(backup));
        async move { operator.reconcile_backup(&namespace, &name, last_error).await }
    })
    .await;
}

pub async fn schedules(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = operator.apply_context.client.clone();
    let (jobs, crons): (Api<PartialObjectMeta<Job>>, Api<PartialObjectMeta<CronJob>>) =
        (api(&client, namespace), api(&client, namespace));
    let labelled = watcher::Config::default().labels(names::SCHEDULE);
    let controller =
        Controller::new(api::<KVBackupSchedule>(&client, namespace), watcher::Config::default())
            .owns(crons, labelled.clone())
            .watches(jobs, labelled, |job| {
                let schedule = job.labels().get(names::SCHEDULE)?.clone();
                Some(ObjectRef::new(&schedule).within(&job.namespace()?))
            });
    let controller =
        follow_cluster(controller, &client, namespace, |schedule| &schedule.spec.cluster);
    run(controller, stop, |schedule, last_error| {
        let (operator, (namespace, name)) = (operator.clone(), key(schedule));
        async move { operator.reconcile_schedule(&namespace, &name, last_error).await }
    })
    .await;
}

pub async fn users(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = &operator.apply_context.client;
    let controller = Controller::new(api::<KVUser>(client, namespace), watcher::Config::default());
    let controller = follow_cluster(controller, client, namespace, |user| &user.spec.cluster);
    run(controller, stop, |user, last_error| {
        let (operator, (namespace, name)) = (operator.clone(), key(user));
        async move { operator.reconcile_user(&namespace, &name, last_error).await }
    })
    .await;
}

pub async fn buckets(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = &operator.apply_context.client;
    let controller =
        Controller::new(api::<KVBucket>(client, namespace), watcher::Config::default());
    let controller = follow_cluster(controller, client, namespace, |bucket| &bucket.spec.cluster);
    let store = controller.store();
    run(controller, stop, |bucket, _| {
        let (operator, (namespace, name)) = (operator.clone(), key(bucket));
        // The watch cache suffices to find an older KVBucket for the same bucket, since that
        // was cached first. If it comes from another cluster, the next poll finds it.
        let duplicate = older_duplicate(bucket, store.state().iter().map(Arc::as_ref));
        async move { operator.reconcile_bucket(&namespace, &name, duplicate.as_deref()).await }
    })
    .await;
}

/// Also reconciles a resource when its cluster is deleted, or changes its spec, identity, operator
/// or availability. Other status changes are too frequent to reconcile hundreds of users each time.
fn follow_cluster<K>(
    controller: Controller<K>,
    client: &Client,
    namespace: Option<&str>,
    cluster_of: fn(&K) -> &str,
) -> Controller<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    let store = controller.store();
    // `watches` cannot distinguish a deletion from a status change.
    let events =
        watcher(api::<PartialObjectMeta<KVCluster>>(client, namespace), watcher::Config::default());
    let deletions = events.default_backoff().filter_map(|event| {
        std::future::ready(matches!(event, Ok(watcher::Event::Delete(_))).then_some(()))
    });
    let (clusters, last_seen) = (api::<KVCluster>(client, namespace), Mutex::new(HashMap::new()));
    let controller = controller.reconcile_all_on(deletions);
    controller.watches(clusters, watcher::Config::default(), move |cluster| {
        let status = cluster.status.clone().unwrap_or_default();
        let available =
            status.conditions.into_iter().find(|entry| entry.type_ == condition::AVAILABLE);
        let state =
            (status.cluster_id, status.operator_namespace, available.map(|entry| entry.status));
        let current = (cluster.uid(), cluster.metadata.generation, state);
        let previous =
            last_seen.lock().ok().and_then(|mut all| all.insert(key(&cluster), current.clone()));
        if previous == Some(current) {
            return Vec::new();
        }
        let refers = |resource: &Arc<K>| {
            resource.namespace() == cluster.namespace()
                && cluster_of(resource) == cluster.name_any()
        };
        store
            .state()
            .into_iter()
            .filter(refers)
            .map(|resource| ObjectRef::from_obj(&*resource))
            .collect::<Vec<_>>()
    })
}

/// Runs a controller. `pass` receives the resource and the error of its last write, if that failed.
async fn run<K, F>(
    controller: Controller<K>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
    pass: impl Fn(&K, Option<String>) -> F,
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    F: Future<Output = Result<Option<Duration>, ReconcileError>> + Send + 'static,
{
    let reconcile = move |object: Arc<K>, write_errors: Arc<WriteErrors>| {
        let key = key(&*object);
        let span =
            tracing::info_span!("pass", kind = %K::kind(&()), namespace = key.0, name = key.1);
        let last_error = write_errors.lock().ok().and_then(|mut all| all.remove(&key));
        let result = pass(&object, last_error).instrument(span);
        async move {
            let result = result.await;
            if let (Err(ReconcileError::Write(error)), Ok(mut all)) = (&result, write_errors.lock())
            {
                all.insert(key, error.to_string());
            }
            result.map(|requeue_after| {
                requeue_after.map_or_else(Action::await_change, Action::requeue)
            })
        }
    };
    let retry = |object: Arc<K>, error: &ReconcileError, _| {
        tracing::warn!(%error, object = object.name_any(), "reconciliation did not complete");
        Action::requeue(RETRY_DELAY)
    };
    let controller =
        controller.with_config(Config::default().debounce(DEBOUNCE).concurrency(CONCURRENCY));
    let passes = controller.graceful_shutdown_on(stop).run(reconcile, retry, Arc::default());
    passes
        .for_each(|result| async move {
            if let Err(error @ kube::runtime::controller::Error::QueueError(_)) = result {
                tracing::warn!(%error, "a watch was interrupted");
            }
        })
        .await;
}
