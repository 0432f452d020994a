//! Refreshes the usage counters of all partitions: completes their key counts, and drops the counts
//! of keys whose expiry time has passed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::replica::{Replica, SharedView};

/// A refresh also follows each new cluster document, which may split the partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(replica: Arc<Replica>, views: Arc<SharedView>) {
    let mut epoch = 0;
    loop {
        views.wait_for_epoch(epoch + 1, Instant::now() + REFRESH_INTERVAL).await;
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
