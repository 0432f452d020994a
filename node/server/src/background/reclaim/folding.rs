//! The leader's part in folding increments (`kvasir_core::reclaim::fold`). The other owners see
//! only reads and repairs. Keys are taken one at a time, since each is held in full for every
//! owner.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::reclaim::{PendingFold, ReclaimBatch};
use kvasir_core::ring::Partition;
use kvasir_storage::TableKey;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::metrics::ReclaimMetrics;
use super::owners::{LedPartition, Owners};
use crate::replica::SharedView;

/// Keeps slow links from delaying the erasures of later rounds. Further keys wait for the next.
const PREPARE_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) struct Folder<'a> {
    pub owners: &'a Owners,
    pub views: &'a SharedView,
    pub partition: Partition,
}

impl Folder<'_> {
    /// Gives all owners the same increments of these keys. A key for which that fails is left out.
    pub async fn prepare(&self, batch: &ReclaimBatch, keys: Vec<TableKey>) -> Vec<PendingFold> {
        let (ended, mut folds) = (batch.ended_boots(), Vec::new());
        let started = Instant::now();
        for key in keys.into_iter().take_while(|_| started.elapsed() < PREPARE_TIME_MAX) {
            let Some(led) = self.next_view(batch).await else { break };
            let [bucket, key] = [key.bucket(), key.key()].map(Bytes::copy_from_slice);
            if let Some(records) = self.owners.read_all(&led, bucket.clone(), key.clone()).await
                && self.owners.store_all(&led, &records, &records.merged).await
            {
                folds.push(PendingFold {
                    bucket,
                    key,
                    fingerprint: ended.fingerprint(&records.merged),
                });
            }
        }
        folds
    }

    /// Folds the keys of a batch that is due. An owner that misses a fold is repaired when the
    /// round confirms the rows that the fold has spent.
    pub async fn fold(&self, due: &ReclaimBatch, metrics: &ReclaimMetrics) {
        let (owners, ended) = (self.owners, due.ended_boots());
        for PendingFold { bucket, key, fingerprint } in due.folds() {
            let led = self.next_view(due).await.filter(|led| due.may_fold(&led.reports()));
            let Some(led) = led else { break };
            if let Some(records) = owners.read_all(&led, bucket.clone(), key.clone()).await
                && ended.fingerprint(&records.merged) == *fingerprint
            {
                yield_now().await;
                let folded = ended.fold(&records.merged, owners.replica.key_now_ms());
                yield_now().await;
                owners.store_all(&led, &records, &folded).await;
                let [before, after] =
                    [&records.merged, &folded].map(|set| set.increments().runs().len());
                metrics.folded_increments.fetch_add((before - after) as u64, Relaxed);
            }
        }
    }

    /// Lets clients run, and returns a view with the current generation if the round can go on.
    async fn next_view(&self, batch: &ReclaimBatch) -> Option<LedPartition> {
        yield_now().await;
        let led = LedPartition::new(self.views.load(), self.partition)?;
        (led.epoch() == batch.document() && led.can_reclaim()).then_some(led)
    }
}
