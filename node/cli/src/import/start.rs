//! Where in a cluster's history an import began, to notice that its keys may have been lost.
//!
//! An import counts acknowledged writes, but a recovery or an accepted loss can discard those. So
//! an import fails if one happened while it ran, and starts over instead of resuming after one.

use kvasir_admin_api::BucketList;
use serde::{Deserialize, Serialize};

use crate::client::{ApiRequest, Client};
use crate::failure::{Exit, Failure};

/// The default stands for an unknown start, from a state file of a version before 0.10.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStart {
    pub cluster: Option<String>,
    /// The epoch of the cluster document before the first write.
    pub epoch: u64,
}

impl ImportStart {
    pub fn at(now: &BucketList) -> Self {
        Self { cluster: Some(now.cluster.id.to_string()), epoch: now.epoch }
    }

    /// Returns why keys that were stored since this start may be missing now.
    fn loss(&self, now: &BucketList) -> Option<&'static str> {
        if self.cluster.is_some() && self.cluster != Self::at(now).cluster {
            return Some("the servers belong to another cluster than when the import began");
        }
        (now.loss_epoch > Some(self.epoch))
            .then_some("replicas were given up since the import began")
    }

    /// Returns whether the progress of an earlier run still counts, and tells the user if not.
    pub fn may_resume(&self, now: &BucketList) -> bool {
        self.loss(now).inspect(|reason| eprintln!("starting over, because {reason}")).is_none()
    }

    /// Fails unless the cluster still has every write that it acknowledged since this start.
    pub async fn confirm(&self, client: &Client) -> Result<(), Failure> {
        let Some(reason) = self.loss(&cluster_state(client).await?) else { return Ok(()) };
        let hint = "run the same import command again: it starts over";
        Err(Failure::error(format!("keys may be missing, because {reason}"), hint))
    }
}

pub async fn cluster_state(client: &Client) -> Result<BucketList, Failure> {
    let fetch = async {
        let reply = client.send(&ApiRequest::get("/v1/buckets")).await?;
        let found = (reply.status == 200).then(|| client.parse_json(&reply).ok());
        found.flatten().ok_or_else(|| Failure::from(&reply))
    };
    fetch.await.map_err(|mut failure: Failure| {
        if failure.exit == Exit::Unavailable {
            failure.then_try("run the same import command to resume");
        }
        failure
    })
}
