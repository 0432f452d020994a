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
use crate::plan::bucket::rival;
use crate::reconcile::{Operator, PassError};
use crate::render::names;

/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(10);

/// Why the last write for a resource failed, by its namespace and name.
type Refusals = Mutex<HashMap<(String, String), String>>;

fn key<K: ResourceExt>(object: &K) -> (String, String) {
    (object.namespace().unwrap_or_default(), object.name_any())
}

/// Looks after every `KVBackup` until `stop`.
pub async fn backups(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = operator.hands.client.clone();
    let jobs: Api<PartialObjectMeta<Job>> = api(&client, namespace);
    let controller =
        Controller::new(api::<KVBackup>(&client, namespace), watcher::Config::default())
            .owns(jobs, watcher::Config::default().labels(names::CLUSTER));
    run(controller, stop, |backup, refused| {
        let (operator, (namespace, name)) = (operator.clone(), key(backup));
        async move { operator.back_up(&namespace, &name, refused).await }
    })
    .await;
}

/// Looks after every `KVBackupSchedule` until `stop`.
pub async fn schedules(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = operator.hands.client.clone();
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
    run(controller, stop, |schedule, refused| {
        let (operator, (namespace, name)) = (operator.clone(), key(schedule));
        async move { operator.keep_schedule(&namespace, &name, refused).await }
    })
    .await;
}

/// Looks after every `KVUser` until `stop`.
pub async fn users(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = &operator.hands.client;
    let controller = Controller::new(api::<KVUser>(client, namespace), watcher::Config::default());
    let controller = follow_cluster(controller, client, namespace, |user| &user.spec.cluster);
    run(controller, stop, |user, refused| {
        let (operator, (namespace, name)) = (operator.clone(), key(user));
        async move { operator.keep_user(&namespace, &name, refused).await }
    })
    .await;
}

/// Looks after every `KVBucket` until `stop`.
pub async fn buckets(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = &operator.hands.client;
    let controller =
        Controller::new(api::<KVBucket>(client, namespace), watcher::Config::default());
    let controller = follow_cluster(controller, client, namespace, |bucket| &bucket.spec.cluster);
    let store = controller.store();
    run(controller, stop, |bucket, _| {
        let (operator, (namespace, name)) = (operator.clone(), key(bucket));
        // The cache suffices: what is compared is immutable, and the older resource arrived first.
        let rival = rival(bucket, store.state().iter().map(Arc::as_ref));
        async move { operator.keep_bucket(&namespace, &name, rival.as_deref()).await }
    })
    .await;
}

/// Reconciles a resource also when its cluster is deleted, or changes in a way that matters to it. The rest of the
/// status changes too often to wake hundreds of users.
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
    // `watches` cannot tell a deletion from a change of the status.
    let events =
        watcher(api::<PartialObjectMeta<KVCluster>>(client, namespace), watcher::Config::default());
    let deletions = events.default_backoff().filter_map(|event| {
        std::future::ready(matches!(event, Ok(watcher::Event::Delete(_))).then_some(()))
    });
    let (clusters, generations) = (api::<KVCluster>(client, namespace), Mutex::new(HashMap::new()));
    let controller = controller.reconcile_all_on(deletions);
    controller.watches(clusters, watcher::Config::default(), move |cluster| {
        let status = cluster.status.clone().unwrap_or_default();
        let available =
            status.conditions.into_iter().find(|held| held.type_ == condition::AVAILABLE);
        let state =
            (status.cluster_id, status.operator_namespace, available.map(|held| held.status));
        let now = (cluster.uid(), cluster.metadata.generation, state);
        let before =
            generations.lock().ok().and_then(|mut all| all.insert(key(&cluster), now.clone()));
        if before == Some(now) {
            return Vec::new();
        }
        let refers = |it: &Arc<K>| {
            it.namespace() == cluster.namespace() && cluster_of(it) == cluster.name_any()
        };
        store
            .state()
            .into_iter()
            .filter(refers)
            .map(|it| ObjectRef::from_obj(&*it))
            .collect::<Vec<_>>()
    })
}

/// `pass` also gets the reason why its last write failed.
async fn run<K, F>(
    controller: Controller<K>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
    pass: impl Fn(&K, Option<String>) -> F,
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    F: Future<Output = Result<Option<Duration>, PassError>> + Send + 'static,
{
    let reconcile = move |object: Arc<K>, refusals: Arc<Refusals>| {
        let key = key(&*object);
        let span =
            tracing::info_span!("pass", kind = %K::kind(&()), namespace = key.0, name = key.1);
        let refused = refusals.lock().ok().and_then(|mut all| all.remove(&key));
        let passed = pass(&object, refused).instrument(span);
        async move {
            let passed = passed.await;
            if let (Err(PassError::Write(error)), Ok(mut all)) = (&passed, refusals.lock()) {
                all.insert(key, error.to_string());
            }
            passed.map(|again| again.map_or_else(Action::await_change, Action::requeue))
        }
    };
    let retry = |object: Arc<K>, error: &PassError, _| {
        tracing::warn!(%error, object = object.name_any(), "reconciliation did not complete");
        Action::requeue(PAUSE)
    };
    let controller =
        controller.with_config(Config::default().debounce(DEBOUNCE).concurrency(CONCURRENCY));
    let passes = controller.graceful_shutdown_on(stop).run(reconcile, retry, Arc::default());
    passes
        .for_each(|passed| async move {
            if let Err(error @ kube::runtime::controller::Error::QueueError(_)) = passed {
                tracing::warn!(%error, "a watch was interrupted");
            }
        })
        .await;
}
