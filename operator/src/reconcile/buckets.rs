//! Reconciles a `KVBucket`. Changing settings is idempotent, so the status can be written
//! afterwards.

use std::time::Duration;

use kvasir_admin_api::BucketResponse;

use super::{Operator, ReconcileError};
use crate::apply::ApplyError;
use crate::crd::{KVBucket, KVCluster};
use crate::events;
use crate::observe::nodes;
use crate::plan::bucket::{self, NotReady};

const BUSY_REQUEUE: Duration = Duration::from_secs(5);
/// A ready bucket is polled at this interval, to revert external changes to its settings.
const IDLE_REQUEUE: Duration = Duration::from_secs(60);

impl Operator {
    /// Returns the requeue delay. `duplicate` names an older KVBucket for the same bucket.
    pub async fn reconcile_bucket(
        &self,
        namespace: &str,
        name: &str,
        duplicate: Option<&str>,
    ) -> Result<Option<Duration>, ReconcileError> {
        let Some(resource) = self.read::<KVBucket>(namespace, name).await? else { return Ok(None) };
        let cluster = self.read_cluster(namespace, &resource.spec.cluster).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            return Ok(Some(IDLE_REQUEUE));
        }
        let (reported, outcome) =
            match bucket::target_cluster(&resource, cluster.as_ref(), duplicate) {
                Ok(cluster) => self.configure(&resource, cluster).await?,
                Err(reason) => (None, Err(reason)),
            };
        let is_hibernated = cluster.as_ref().is_some_and(|cluster| cluster.spec.hibernated);
        let requeue = if outcome.is_ok() || is_hibernated { IDLE_REQUEUE } else { BUSY_REQUEUE };
        let status =
            bucket::status(&resource, cluster.as_ref(), reported.as_ref(), outcome, (self.clock)());
        let old = resource.status.clone().unwrap_or_default();
        if status != old {
            let status_events = events::condition_events(&old.conditions, &status.conditions);
            let resource = KVBucket { status: Some(status), ..resource };
            self.write_status(&resource).await?;
            self.publish_events(&resource, &status_events).await;
        }
        Ok(Some(requeue))
    }

    /// Applies the spec's settings. Returns the settings in effect, and why they differ if they do.
    async fn configure(
        &self,
        resource: &KVBucket,
        cluster: &KVCluster,
    ) -> Result<(Option<BucketResponse>, Result<(), NotReady>), ReconcileError> {
        let name = resource.bucket_name();
        let observed = match nodes::read_bucket(
            &self.apply_context.client,
            &self.apply_context.nodes,
            cluster,
            name,
        )
        .await?
        {
            Ok(observed) => observed,
            Err(reason) => {
                return Ok((
                    None,
                    Err(("WaitingForNodes", format!("cannot read the settings: {reason}"))),
                ));
            }
        };
        let change = match bucket::plan_change(resource, cluster, &observed.response) {
            Ok(Some(change)) => change,
            outcome => return Ok((Some(observed.response), outcome.map(drop))),
        };
        self.check_lease()?;
        let changed = self.apply_context.set_bucket(&observed, name, &change).await;
        self.metrics.record_step("set_bucket", changed.as_ref().err().map(ApplyError::reason));
        Ok(match changed {
            Ok(response) => (Some(response), Ok(())),
            Err(error) => (Some(observed.response), Err((error.reason(), error.to_string()))),
        })
    }
}
