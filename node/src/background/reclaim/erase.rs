//! Erases the batches that have waited long enough. Expired keys of Redis databases only become plain tombstones, which a
//! later scan finds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{Due, Hold, Item, Parked};
use kvasir_core::ring::Partition;
use kvasir_storage::{ReadError, TableKey};

use super::backlog::{Backlog, ReclaimMetrics};
use super::owners::{Erased, Owners, Place};
use super::scan::erasing;
use crate::planted::{Bug, Planted};
use crate::replica::Views;

/// Between two checks of the batches that wait.
const ROUND: Duration = Duration::from_secs(1);
/// Records and bytes that are read at a time. Few, to skip most of what lies between scattered tombstones.
const CHUNK: (usize, usize) = (32, 64 << 10);
/// Chunks after which the worker serves clients again.
const SLICE: usize = 16;

/// See the module.
pub(super) struct Eraser<'a> {
    pub owners: &'a Owners,
    pub views: &'a Views,
    pub backlog: &'a RefCell<Backlog>,
    pub metrics: &'a ReclaimMetrics,
    pub planted: Planted,
}

/// The records of a batch, each with its ring hash.
#[derive(Default)]
struct Stored {
    to_strip: Vec<(u64, Item)>,
    to_erase: Vec<(u64, Item)>,
}

impl Eraser<'_> {
    /// Runs until the node stops.
    pub async fn run(&self) {
        loop {
            tokio::time::sleep(ROUND).await;
            let (mut held, partitions) = (BTreeMap::new(), self.backlog.borrow().partitions());
            for partition in partitions {
                loop {
                    let Some(batch) = self.backlog.borrow().batches(partition).next().cloned()
                    else {
                        break;
                    };
                    match self.try_erase(partition, &batch, &mut held).await {
                        Erased::NotYet => break,
                        ended => self.backlog.borrow_mut().pop(partition, ended == Erased::Done),
                    }
                }
            }
            self.metrics.set_held_up_by(held);
        }
    }

    /// Members that block the batch are added to `held`.
    async fn try_erase(
        &self,
        partition: Partition,
        batch: &Parked,
        held: &mut BTreeMap<NodeId, Hold>,
    ) -> Erased {
        let Some(place) = Place::of(self.views.load(), partition) else { return Erased::Void };
        let own = self.owners.replica.generation().now();
        let from = match batch.batch().due((own, place.epoch()), &place.owners, &place.reports()) {
            Due::Void => return Erased::Void,
            _ if self.planted.is(Bug::EraseEarly) => own,
            // Otherwise the records would be read each round, only for an owner to refuse.
            Due::Now(from) if place.has_reached(from) => from,
            Due::Now(_) | Due::Soon => return Erased::NotYet,
            Due::Held(nodes) => {
                held.extend(nodes);
                return Erased::NotYet;
            }
        };
        match self.stored(&place, batch).await {
            Ok(Stored { to_strip, to_erase }) => {
                match self.owners.strip(&place, batch.resume(to_strip)).await {
                    Erased::Done => self.owners.erase(&place, batch.resume(to_erase), from).await,
                    failed => failed,
                }
            }
            Err(ReadError::Overloaded) => Erased::NotYet,
            Err(error) => {
                tracing::debug!(%error, "cannot read the tombstones of a batch");
                Erased::Void
            }
        }
    }

    /// The local records under the ring hashes of a batch. Neighbors are read together, and gaps are skipped.
    async fn stored(&self, place: &Place, batch: &Parked) -> Result<Stored, ReadError> {
        let (store, hashes) = (self.owners.replica.store(), Vec::from_iter(batch.hashes()));
        let end = hashes.last().and_then(|last| last.checked_add(1)).map(TableKey::first_of);
        let (snapshot, mut stored, mut chunks) = (store.snapshot(), Stored::default(), 0_usize);
        let mut from = hashes.first().copied().map(TableKey::first_of);
        while let Some(at) = from {
            let chunk = store.scan(&snapshot, &at, end.as_ref(), CHUNK.0, CHUNK.1).await?;
            let wanted =
                chunk.entries.iter().filter(|(key, _)| hashes.binary_search(&key.hash()).is_ok());
            for (key, record) in wanted {
                let items = match place.needs_stripping(key, record) {
                    true if !self.planted.is(Bug::EraseExpired) => &mut stored.to_strip,
                    _ => &mut stored.to_erase,
                };
                items.extend(erasing(key, record).map(|item| (key.hash(), item)));
            }
            from = chunk.next.and_then(|next| {
                let hash = hashes.get(hashes.partition_point(|hash| *hash < next.hash()))?;
                Some(next.max(TableKey::first_of(*hash)))
            });
            chunks += 1;
            if chunks.is_multiple_of(SLICE) {
                tokio::task::yield_now().await;
            }
        }
        Ok(stored)
    }
}
