//! Jobs are made once and never changed, since their templates cannot be; CronJobs are kept as they should be.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::api::{Api, Patch, PatchParams, PostParams, PropagationPolicy};
use serde_json::Value;

use super::{ApplyError, Hands, gone_is_fine, is_invalid, of, only};
use crate::observe::answered;
use crate::render::names;

impl Hands {
    /// Creates a Job. One of the same owner that is there already is it; any other is refused.
    ///
    /// # Errors
    /// The API server refuses it, or the name is taken.
    pub async fn create_job(&self, job: &Value, words: &str) -> Result<(), ApplyError> {
        let failed = |why: serde_json::Error| ApplyError::Api {
            step: words.to_owned(),
            why: why.to_string(),
        };
        let job: Job = serde_json::from_value(job.clone()).map_err(failed)?;
        let name = job.metadata.name.clone().unwrap_or_default();
        let jobs = self.jobs(job.metadata.namespace.as_deref().unwrap_or_default());
        let params = PostParams { field_manager: Some(names::MANAGER.to_owned()), dry_run: false };
        match jobs.create(&params, &job).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.is_already_exists() => {
                let there = jobs.get(&name).await.map_err(|error| of(error, words, &name))?;
                let same = there.metadata.owner_references == job.metadata.owner_references;
                same.then_some(()).ok_or_else(|| ApplyError::NameTaken(format!("Job {name}")))
            }
            Err(error) => Err(of(error, words, &name)),
        }
    }

    /// Applies a CronJob.
    ///
    /// # Errors
    /// The API server refuses it, as with a schedule that it cannot read.
    pub async fn apply_cron(&self, cron: &Value, words: &str) -> Result<(), ApplyError> {
        let text = |field: &str| cron["metadata"][field].as_str().unwrap_or_default();
        let (namespace, name) = (text("namespace"), text("name"));
        let crons: Api<CronJob> = Api::namespaced(self.client.clone(), namespace);
        let params = PatchParams::apply(names::MANAGER).force();
        match crons.patch(name, &params, &Patch::Apply(cron)).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if is_invalid(&status) => {
                let object = format!("CronJob {name}");
                Err(ApplyError::Invalid { object, why: status.message.clone() })
            }
            Err(error) => Err(of(error, words, name)),
        }
    }

    /// Deletes a Job with its pods.
    ///
    /// # Errors
    /// The API server refuses, or the name is another Job's by now.
    pub async fn delete_job(
        &self,
        namespace: &str,
        (name, uid): (&str, &str),
        words: &str,
    ) -> Result<(), ApplyError> {
        let mut params = only(uid);
        // Without it the pods of a Job would stay, and run on.
        params.propagation_policy = Some(PropagationPolicy::Background);
        let deleted = answered(self.jobs(namespace).delete(name, &params)).await.map(drop);
        gone_is_fine(deleted, words, name)
    }

    fn jobs(&self, namespace: &str) -> Api<Job> {
        Api::namespaced(self.client.clone(), namespace)
    }
}
