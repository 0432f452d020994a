//! Reconciles a `KVBucket`. A change of settings is idempotent and needs no journal, so the status is written after it.

use std::time::Duration;

use kvasir_core::admin_api::BucketAnswer;

use super::{Operator, PassError};
use crate::apply::ApplyError;
use crate::crd::{KVBucket, KVCluster};
use crate::events;
use crate::observe::nodes;
use crate::plan::bucket::{self, NotReady};

/// How soon a bucket that is not ready is looked at again.
const BUSY: Duration = Duration::from_secs(5);
/// How soon settings that were changed by other means are reverted.
const AT_REST: Duration = Duration::from_secs(60);

impl Operator {
    /// One pass over a `KVBucket`; `rival` is an older one for the same bucket. Returns when to look again.
    ///
    /// # Errors
    /// As for a pass over a cluster.
    pub async fn keep_bucket(
        &self,
        namespace: &str,
        name: &str,
        rival: Option<&str>,
    ) -> Result<Option<Duration>, PassError> {
        let Some(resource) = self.read::<KVBucket>(namespace, name).await? else { return Ok(None) };
        let cluster = self.read::<KVCluster>(namespace, &resource.spec.cluster).await?;
        if self.is_managed_elsewhere(cluster.as_ref()) {
            return Ok(Some(AT_REST));
        }
        let (reported, outcome) = match bucket::target(&resource, cluster.as_ref(), rival) {
            Ok(cluster) => self.configure(&resource, cluster).await?,
            Err(why) => (None, Err(why)),
        };
        let is_hibernated = cluster.as_ref().is_some_and(|cluster| cluster.spec.hibernated);
        let requeue = if outcome.is_ok() || is_hibernated { AT_REST } else { BUSY };
        let status =
            bucket::status(&resource, cluster.as_ref(), reported.as_ref(), outcome, (self.clock)());
        let old = resource.status.clone().unwrap_or_default();
        if status != old {
            let notes = events::changes(&old.conditions, &status.conditions);
            let resource = KVBucket { status: Some(status), ..resource };
            self.write(&resource).await?;
            self.say(&resource, &notes).await;
        }
        Ok(Some(requeue))
    }

    /// Brings the settings in line with the spec. Returns those in effect, and why they differ.
    async fn configure(
        &self,
        resource: &KVBucket,
        cluster: &KVCluster,
    ) -> Result<(Option<BucketAnswer>, Result<(), NotReady>), PassError> {
        let name = resource.bucket_name();
        let seen = match nodes::bucket(&self.hands.client, &self.hands.nodes, cluster, name).await?
        {
            Ok(seen) => seen,
            Err(why) => {
                return Ok((
                    None,
                    Err(("WaitingForNodes", format!("cannot read the settings: {why}"))),
                ));
            }
        };
        let change = match bucket::change(resource, cluster, &seen.answer) {
            Ok(Some(change)) => change,
            outcome => return Ok((Some(seen.answer), outcome.map(drop))),
        };
        self.allowed()?;
        let changed = self.hands.set_bucket(&seen, name, &change).await;
        self.metrics.took("set_bucket", changed.as_ref().err().map(ApplyError::reason));
        Ok(match changed {
            Ok(answer) => (Some(answer), Ok(())),
            Err(error) => (Some(seen.answer), Err((error.reason(), error.to_string()))),
        })
    }
}
