//! Keeps the counts of all partitions complete, and drops their expired bins.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::replica::{Replica, Views};

/// Between two rounds, unless the cluster document changes, which may split the partitions.
const ROUND: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub async fn run(replica: Arc<Replica>, views: Arc<Views>) {
    let mut epoch = 0;
    loop {
        views.reach(epoch + 1, Instant::now() + ROUND).await;
        epoch = views.load().epoch();
        for partition in replica.usage().partitions() {
            if let Err(error) =
                replica.usage().refresh(replica.store(), partition, replica.now_ms()).await
            {
                tracing::debug!(%error, "cannot count the keys of a partition");
            }
        }
    }
}
