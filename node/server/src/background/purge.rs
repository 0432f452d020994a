//! Erases the records of cleared buckets. The usage counters show where such records remain, so a
//! restart loses no progress.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::ring::{BucketName, Clears, DATABASES, Partition, accounted_bucket};
use kvasir_core::version::Record;
use kvasir_storage::{Change, SweepEntry};

use crate::replica::{LocalError, Replica};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(replica: Arc<Replica>) {
    // The epoch of the last clear that is fully purged. If a partition's usage counters do not name
    // every bucket, it is swept for each bucket that was cleared after this epoch.
    let mut purged_epoch = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (clears, mut erased, mut failed) = (replica.clears(), 0, false);
        if clears.buckets.is_empty() {
            continue;
        }
        for partition in replica.usage().partitions() {
            match purge(&replica, partition, &clears, purged_epoch).await {
                Ok(records) => erased += records,
                Err(error) => {
                    tracing::debug!(%error, "cannot erase the records of a cleared bucket");
                    failed = true;
                }
            }
        }
        if !failed {
            purged_epoch = clears.latest();
        }
        // Compaction frees space only for flushed erasures, and even one may free a large value.
        if erased > 0 {
            tracing::info!(records = erased, "erased the records of cleared buckets");
            drop(replica.store().flush());
        }
    }
}

async fn purge(
    replica: &Replica,
    partition: Partition,
    clears: &Arc<Clears>,
    purged_epoch: u64,
) -> Result<u64, LocalError> {
    let buckets = replica.usage().with_counters(partition, |counters| {
        let possibly_present = clears
            .buckets
            .iter()
            .filter(|(_, epoch)| **epoch > purged_epoch && !counters.is_fully_named());
        let all = counters
            .cleared(clears)
            .map(|(name, _)| name)
            .chain(possibly_present.map(|(name, _)| name));
        Vec::from_iter(all.map(BucketName::as_bytes).map(Bytes::copy_from_slice))
    });
    let (mut buckets, mut erased) = (buckets.unwrap_or_default(), 0);
    // The pages of databases are in the bucket with the empty name.
    let is_database = |bucket: &Bytes| DATABASES.iter().any(|name| name == bucket);
    buckets.extend(buckets.iter().any(is_database).then(Bytes::new));
    for bucket in buckets {
        let clears = clears.clone();
        let erase = move |entry: &SweepEntry<'_>| {
            let current = clears.incarnation(accounted_bucket(entry.key.bucket(), entry.key.key()));
            match Record::incarnation(entry.value) {
                Some(incarnation) if incarnation < current => Change::Erase,
                _ => Change::Keep,
            }
        };
        erased += replica.sweep((partition, Some(bucket)), u64::MAX, erase).await?;
    }
    Ok(erased)
}
