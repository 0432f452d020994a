//! An owner's side of pruning causal contexts (`kvasir_core::version::prune`). A *row* is one
//! actor's dots in a context, and is *spent* once that actor has no sibling or increment left.
//!
//! An owner confirms only that rows are spent, not that the record is unchanged. Rows stay spent
//! while clients write, so busy keys are pruned too. Data that arrives late may bring rows back,
//! and they are then pruned again. Rows of this node's current boot are never pruned.

use futures_util::stream::{self, StreamExt};
use kvasir_core::reclaim::SpentRows;
use kvasir_core::ring::Partition;
use kvasir_core::version::prune::split_rows;
use kvasir_storage::{Durability, TableKey};

use super::ReclaimOwner;
use crate::replica::cached::OldRecord;
use crate::replica::local::into_edit;
use crate::replica::view::FormedCluster;

/// Number of keys that wait for the commit log concurrently.
const CONCURRENCY: usize = 32;

impl ReclaimOwner {
    /// Returns, for each key, whether exactly these rows are spent in its durable record.
    pub(super) async fn confirm_rows(
        &self,
        formed: &FormedCluster,
        partition: Partition,
        keys: Vec<SpentRows>,
    ) -> Vec<bool> {
        let confirm = |rows| self.update_if_spent((formed, partition), rows, false);
        stream::iter(keys).map(confirm).buffered(CONCURRENCY).collect().await
    }

    /// Drops the rows that are still spent, and returns how many.
    pub(super) async fn prune_rows(
        &self,
        formed: &FormedCluster,
        partition: Partition,
        keys: Vec<SpentRows>,
    ) -> u64 {
        let prune = async |spent: SpentRows| {
            let rows = split_rows(&spent.rows).count() as u64;
            if self.update_if_spent((formed, partition), spent, true).await { rows } else { 0 }
        };
        let pruned: Vec<u64> = stream::iter(keys).map(prune).buffered(CONCURRENCY).collect().await;
        pruned.iter().sum()
    }

    /// Returns whether the rows are spent, and if it `prunes`, drops them. Waits until the record is
    /// durable. An unreadable record counts as not spent.
    async fn update_if_spent(
        &self,
        (formed, partition): (&FormedCluster, Partition),
        SpentRows { bucket, key, rows }: SpentRows,
        prunes: bool,
    ) -> bool {
        let (hash, key_partition) = formed.ring.locate(&bucket, &key);
        if key_partition != partition {
            return false;
        }
        let (key, dots) =
            (TableKey::new(hash, &bucket, &key), self.replica.dot_allocator().clone());
        let (recent, name, now_ms) =
            (self.replica.pruned_rows.clone(), key.clone(), self.replica.now_ms());
        let update =
            self.replica.store().edit(&key, Durability::Group, true, move |bytes, cached| {
                let old = OldRecord { bytes, cached: cached.as_deref() };
                let pruned = old.decode(0).ok().and_then(|record| dots.prune_rows(record, &rows));
                let store = |record| {
                    recent.add(name, &rows, now_ms);
                    old.replace_with(&record)
                };
                into_edit(pruned.map(|record| (prunes.then(|| store(record)), ())).ok_or(()))
            });
        match update.await {
            Ok(applied) => applied.out.is_ok() && applied.durable.await.is_ok(),
            Err(_) => false,
        }
    }
}
