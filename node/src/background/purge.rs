//! Erases the records of cleared buckets. The counts say where there are any, so a restart loses no progress.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::ring::{BucketName, Clears, Partition};
use kvasir_core::version::Record;
use kvasir_storage::Change;

use crate::replica::{LocalError, Replica};

/// Between two checks.
const ROUND: Duration = Duration::from_secs(1);
/// After so many erasures the memtable is flushed, so that compaction need not wait for it.
const FLUSH_AFTER: u64 = 1_000;

/// Runs until the node stops.
pub async fn run(replica: Arc<Replica>) {
    // The epoch up to which clears were carried out where the counts cannot tell.
    let mut done = 0;
    loop {
        tokio::time::sleep(ROUND).await;
        let (clears, mut erased, mut failed) = (replica.clears(), 0, false);
        if clears.buckets.is_empty() {
            continue;
        }
        for partition in replica.usage().partitions() {
            match purge(&replica, partition, &clears, done).await {
                Ok(records) => erased += records,
                Err(error) => {
                    tracing::debug!(%error, "cannot erase the records of a cleared bucket");
                    failed = true;
                }
            }
        }
        if !failed {
            done = clears.latest();
        }
        if erased >= FLUSH_AFTER {
            tracing::info!(records = erased, "erased the records of cleared buckets");
            drop(replica.store().flush());
        }
    }
}

async fn purge(
    replica: &Replica,
    partition: Partition,
    clears: &Clears,
    done: u64,
) -> Result<u64, LocalError> {
    let buckets = replica.usage().of(partition, |counters| {
        let unknown =
            clears.buckets.iter().filter(|(_, epoch)| **epoch > done && !counters.names_all());
        let all =
            counters.cleared(clears).map(|(name, _)| name).chain(unknown.map(|(name, _)| name));
        Vec::from_iter(all.map(BucketName::as_bytes).map(Bytes::copy_from_slice))
    });
    let mut erased = 0;
    for bucket in buckets.into_iter().flatten() {
        let current = clears.incarnation(&bucket);
        let erase = move |record: &[u8]| match Record::incarnation(record) {
            Some(own) if own < current => Change::Erase,
            _ => Change::Keep,
        };
        erased += replica.sweep((partition, Some(bucket)), u64::MAX, erase).await?;
    }
    Ok(erased)
}
