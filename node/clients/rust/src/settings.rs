//! The bucket settings on which the safety of updates and locks depends.

use crate::failover::{ApiRequest, Reply};
use crate::options::escape;
use crate::{Client, Error, Result};

pub(crate) struct Settings {
    /// Whether concurrent writes are all kept. Otherwise the last one wins.
    pub keeps_siblings: bool,
    /// Whether a conditional write is a compare-and-set.
    pub is_atomic: bool,
}

impl Settings {
    fn new(mode: &str, atomic: &str) -> Self {
        Self { keeps_siblings: mode == "siblings", is_atomic: atomic != "off" }
    }
}

impl Client {
    pub(crate) async fn bucket_settings(&self, bucket: &str) -> Result<Settings> {
        let request = ApiRequest::get(format!("/v1/buckets/{}", escape(bucket.as_bytes())));
        let reply = self.send(request).await?;
        let bucket: serde_json::Value = serde_json::from_slice(&reply.body).unwrap_or_default();
        let settings = bucket.get("settings").ok_or_else(|| Error::from_reply(&reply))?;
        let field = |name: &str| settings[name].as_str();
        Ok(Settings::new(field("mode").unwrap_or("siblings"), field("atomic").unwrap_or("off")))
    }

    /// Takes the settings from the response to a read. Asks for them if that is an error, or from a
    /// node before 0.10.
    pub(crate) async fn settings_from(&self, read: &Reply, bucket: &str) -> Result<Settings> {
        match read.header("x-kvasir-mode").zip(read.header("x-kvasir-atomic")) {
            Some((mode, atomic)) => Ok(Settings::new(mode, atomic)),
            None => self.bucket_settings(bucket).await,
        }
    }
}
