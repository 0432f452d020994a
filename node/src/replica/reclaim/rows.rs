//! An owner's side of pruning causal contexts (`kvasir_core::version::prune`). A *row* is one
//! actor's dots in a context, and is *spent* once that actor has no sibling or increment left.
//!
//! An owner confirms only that rows are spent, not that the record is unchanged. Rows stay spent
//! while clients write, so busy keys are pruned too. Data that arrives late may bring rows back,
//! and they are then pruned again. Rows of this node's current boot are never pruned.

use futures_util::stream::{self, StreamExt};
use kvasir_core::reclaim::SpentRows;
use kvasir_core::ring::Partition;
use kvasir_core::version::Record;
use kvasir_core::version::prune::split_rows;
use kvasir_storage::{Change, Durability, TableKey};

use super::ReclaimOwner;
use crate::replica::local::put;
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
        let confirm = |rows| self.update_if_spent((formed, partition), rows, |_| Change::Keep);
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
            if self.update_if_spent((formed, partition), spent, put).await { rows } else { 0 }
        };
        let pruned: Vec<u64> = stream::iter(keys).map(prune).buffered(CONCURRENCY).collect().await;
        pruned.iter().sum()
    }

    /// If the rows are spent, passes the record without them to `change`, applies the result, and
    /// waits until it is durable. An unreadable record counts as not spent.
    async fn update_if_spent(
        &self,
        (formed, partition): (&FormedCluster, Partition),
        SpentRows { bucket, key, rows }: SpentRows,
        change: fn(&Record) -> Change,
    ) -> bool {
        let (hash, key_partition) = formed.ring.locate(&bucket, &key);
        if key_partition != partition {
            return false;
        }
        let (key, dots) =
            (TableKey::new(hash, &bucket, &key), self.replica.dot_allocator().clone());
        let (recent, name, now_ms) =
            (self.replica.pruned_rows.clone(), key.clone(), self.replica.now_ms());
        let update = self.replica.store().update(&key, Durability::Group, move |old| {
            let pruned = old.and_then(|old| dots.prune_rows(Record::decode(old).ok()?, &rows));
            let change = pruned.as_ref().map_or(Change::Keep, change);
            if change != Change::Keep {
                recent.add(name, &rows, now_ms);
            }
            (change, pruned.is_some())
        });
        match update.await {
            Ok(applied) => applied.out && applied.durable.await.is_ok(),
            Err(_) => false,
        }
    }
}
