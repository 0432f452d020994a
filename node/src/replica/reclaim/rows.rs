//! An owner's part in pruning causal contexts (`kvasir_core::version::prune`).
//!
//! It confirms that rows are spent, not that the record is unchanged. That stays true while clients
//! write, so the contexts of busy keys stay short too. A late replica may bring rows back, and they
//! are pruned again. No row of the current boot goes.

use futures_util::stream::{self, StreamExt};
use kvasir_core::reclaim::SpentRows;
use kvasir_core::ring::Partition;
use kvasir_core::version::Record;
use kvasir_core::version::prune::rows_in;
use kvasir_storage::{Change, Durability, TableKey};

use super::Holder;
use crate::replica::local::put;
use crate::replica::view::Formed;

/// Keys that wait for the log at once.
const AT_ONCE: usize = 32;

impl Holder {
    /// For each key, whether exactly these rows are spent in its durable record.
    pub(super) async fn confirm_rows(
        &self,
        formed: &Formed,
        partition: Partition,
        keys: Vec<SpentRows>,
    ) -> Vec<bool> {
        let confirm = |rows| self.if_spent((formed, partition), rows, |_| Change::Keep);
        stream::iter(keys).map(confirm).buffered(AT_ONCE).collect().await
    }

    /// Drops the rows that are still spent, and returns how many.
    pub(super) async fn prune_rows(
        &self,
        formed: &Formed,
        partition: Partition,
        keys: Vec<SpentRows>,
    ) -> u64 {
        let prune = async |spent: SpentRows| {
            let rows = rows_in(&spent.rows).count() as u64;
            if self.if_spent((formed, partition), spent, put).await { rows } else { 0 }
        };
        let pruned: Vec<u64> = stream::iter(keys).map(prune).buffered(AT_ONCE).collect().await;
        pruned.iter().sum()
    }

    /// If the rows are spent, applies what `change` makes of the record without them, and waits
    /// until the result is durable. What cannot be read is not spent.
    async fn if_spent(
        &self,
        (formed, partition): (&Formed, Partition),
        SpentRows { bucket, key, rows }: SpentRows,
        change: fn(&Record) -> Change,
    ) -> bool {
        let (hash, of) = formed.ring.locate(&bucket, &key);
        if of != partition {
            return false;
        }
        let (key, minter) = (TableKey::new(hash, &bucket, &key), self.replica.minter().clone());
        let update = self.replica.store().update(&key, Durability::Group, move |old| {
            let pruned = old.and_then(|old| minter.fold(Record::decode(old).ok()?, &rows));
            (pruned.as_ref().map_or(Change::Keep, change), pruned.is_some())
        });
        match update.await {
            Ok(applied) => applied.out && applied.durable.await.is_ok(),
            Err(_) => false,
        }
    }
}
