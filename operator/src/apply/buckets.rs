//! Changes the settings of a bucket.

use kvasir_admin_api::BucketResponse;
use kvasir_core::ring::SettingsChange;

use super::{ApplyContext, ApplyError};
use crate::observe::nodes::ObservedBucket;

impl ApplyContext {
    /// Submits the change to the node that reported the current settings.
    pub async fn set_bucket(
        &self,
        observed: &ObservedBucket,
        name: &str,
        change: &SettingsChange,
    ) -> Result<BucketResponse, ApplyError> {
        Ok(observed.nodes.bucket(&observed.ip, name, Some(change)).await?)
    }
}
