//! When to look at backups and their schedules: when they or their Jobs change, and after a while.

use std::collections::HashMap;
use std::fmt::Debug;
use std::future::Future;
use std::hash::Hash;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::api::{Api, PartialObjectMeta};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tracing::Instrument;

use super::api;
use crate::crd::{KVBackup, KVBackupSchedule};
use crate::reconcile::{Operator, PassError};
use crate::render::names;

/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(10);

/// Namespace and name, with what the API server last refused.
type Refusals = Mutex<HashMap<(String, String), String>>;

struct Context {
    operator: Arc<Operator>,
    refusals: Refusals,
}

fn key<K: ResourceExt>(object: &K) -> (String, String) {
    (object.namespace().unwrap_or_default(), object.name_any())
}

/// Looks after every `KVBackup` until `stop`.
pub async fn once(
    operator: Arc<Operator>,
    namespace: Option<&str>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let client = operator.hands.client.clone();
    let jobs: Api<PartialObjectMeta<Job>> = api(&client, namespace);
    let controller =
        Controller::new(api::<KVBackup>(&client, namespace), watcher::Config::default())
            .owns(jobs, watcher::Config::default().labels(names::CLUSTER));
    run(controller, operator, stop, |backup, context| async move {
        let (namespace, name) = key(&*backup);
        let span = tracing::info_span!("backup", %namespace, %name);
        context.operator.back_up(&namespace, &name).instrument(span).await
    })
    .await;
}

/// Looks after every `KVBackupSchedule` until `stop`.
pub async fn scheduled(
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
    run(controller, operator, stop, |schedule, context| async move {
        let (namespace, name) = key(&*schedule);
        let span = tracing::info_span!("schedule", %namespace, %name);
        let held = || context.refusals.lock().ok();
        let refused = held().and_then(|mut held| held.remove(&key(&*schedule)));
        let passed = context.operator.keep_schedule(&namespace, &name, refused).instrument(span);
        let passed = passed.await;
        if let (Err(PassError::Write(error)), Some(mut held)) = (&passed, held()) {
            held.insert((namespace, name), error.to_string());
        }
        passed
    })
    .await;
}

async fn run<K, F>(
    controller: Controller<K>,
    operator: Arc<Operator>,
    stop: impl Future<Output = ()> + Send + Sync + 'static,
    mut pass: impl FnMut(Arc<K>, Arc<Context>) -> F,
) where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    K::DynamicType: Eq + Hash,
    F: Future<Output = Result<Option<Duration>, PassError>> + Send + 'static,
{
    let context = Arc::new(Context { operator, refusals: Mutex::default() });
    let reconcile = move |object: Arc<K>, context: Arc<Context>| {
        let passed = pass(object, context);
        async move { passed.await.map(|again| again.map_or_else(Action::await_change, Action::requeue)) }
    };
    let retry = |object: Arc<K>, error: &PassError, _| {
        tracing::warn!(%error, object = object.name_any(), "reconciliation did not complete");
        Action::requeue(PAUSE)
    };
    let passes = controller.graceful_shutdown_on(stop).run(reconcile, retry, context);
    passes
        .for_each(|passed| async move {
            if let Err(error @ kube::runtime::controller::Error::QueueError(_)) = passed {
                tracing::warn!(%error, "a watch was interrupted");
            }
        })
        .await;
}
