//! Writes Jobs and CronJobs. Jobs are created once, because their templates are immutable; CronJobs
//! are kept up to date.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::api::{Api, Patch, PatchParams, PostParams, PropagationPolicy};
use serde_json::Value;

use super::{
    ApplyContext, ApplyError, from_kube_error, ignore_not_found, is_invalid, uid_precondition,
};
use crate::observe::with_timeout;
use crate::render::names;

impl ApplyContext {
    /// Creates a Job. If one with this name exists, succeeds only if it has the same owner.
    pub async fn create_job(&self, job: &Value, action: &str) -> Result<(), ApplyError> {
        let failed = |error: serde_json::Error| ApplyError::Api {
            step: action.to_owned(),
            message: error.to_string(),
        };
        let job: Job = serde_json::from_value(job.clone()).map_err(failed)?;
        let name = job.metadata.name.clone().unwrap_or_default();
        let jobs = self.jobs(job.metadata.namespace.as_deref().unwrap_or_default());
        let params = PostParams { field_manager: Some(names::MANAGER.to_owned()), dry_run: false };
        match jobs.create(&params, &job).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.is_already_exists() => {
                let existing =
                    jobs.get(&name).await.map_err(|error| from_kube_error(error, action, &name))?;
                let has_same_owner =
                    existing.metadata.owner_references == job.metadata.owner_references;
                has_same_owner
                    .then_some(())
                    .ok_or_else(|| ApplyError::NameTaken(format!("Job {name}")))
            }
            Err(error) => Err(from_kube_error(error, action, &name)),
        }
    }

    /// Applies a CronJob. Fails if the API server rejects it, for example for an invalid schedule.
    pub async fn apply_cron_job(&self, cron: &Value, action: &str) -> Result<(), ApplyError> {
        let text = |field: &str| cron["metadata"][field].as_str().unwrap_or_default();
        let (namespace, name) = (text("namespace"), text("name"));
        let crons: Api<CronJob> = Api::namespaced(self.client.clone(), namespace);
        let params = PatchParams::apply(names::MANAGER).force();
        match crons.patch(name, &params, &Patch::Apply(cron)).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if is_invalid(&status) => {
                let object = format!("CronJob {name}");
                Err(ApplyError::Invalid { object, message: status.message.clone() })
            }
            Err(error) => Err(from_kube_error(error, action, name)),
        }
    }

    /// Deletes a Job and its pods. Fails if the name now belongs to a Job with another UID.
    pub async fn delete_job(
        &self,
        namespace: &str,
        (name, uid): (&str, &str),
        action: &str,
    ) -> Result<(), ApplyError> {
        let mut params = uid_precondition(uid);
        // Otherwise the Job's pods would be orphaned and keep running.
        params.propagation_policy = Some(PropagationPolicy::Background);
        let deleted = with_timeout(self.jobs(namespace).delete(name, &params)).await.map(drop);
        ignore_not_found(deleted, action, name)
    }

    fn jobs(&self, namespace: &str) -> Api<Job> {
        Api::namespaced(self.client.clone(), namespace)
    }
}
