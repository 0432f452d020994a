//! Changes the settings of a bucket.

use kvasir_core::admin_api::BucketAnswer;
use kvasir_core::ring::SettingsChange;

use super::{ApplyError, Hands};
use crate::observe::nodes::BucketSeen;

impl Hands {
    /// Submits the change to the node that reported the current settings.
    ///
    /// # Errors
    /// It refuses or does not respond.
    pub async fn set_bucket(
        &self,
        seen: &BucketSeen,
        name: &str,
        change: &SettingsChange,
    ) -> Result<BucketAnswer, ApplyError> {
        Ok(seen.nodes.bucket(&seen.ip, name, Some(change)).await?)
    }
}
