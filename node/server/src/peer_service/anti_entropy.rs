//! The responding side of anti-entropy: returns Merkle tree hashes and keys that the peer lacks,
//! and merges its records.

use std::sync::PoisonError;

use bytes::Bytes;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::merkle::{KeyRecord, MerkleReply, MerkleRequest, RangeDigests, Subtree, respond};
use kvasir_core::ring::{Durability, Partition, Ring};
use kvasir_storage::TableKey;

use super::{PeerService, RequestOrigin, not_formed};
use crate::peer::{Refusal, Reply};
use crate::replica::{EntryGuard, ReplicaRole, compare};

fn malformed(error: impl ToString) -> Refusal {
    Refusal::Malformed(error.to_string())
}

impl PeerService {
    /// Handles one anti-entropy request. Keys and records are exchanged only if both nodes agree on
    /// the partition's owners. Merkle hashes carry no data, so they need no such check.
    pub(super) async fn repair(
        &self,
        origin: RequestOrigin,
        body: Bytes,
    ) -> Result<Reply, Refusal> {
        let request: MerkleRequest = compare::decode(&body).map_err(malformed)?;
        // Its records were copied, and one can take tens of MiB.
        drop(body);
        request.check().map_err(malformed)?;
        let replica = &self.worker.replica;
        let response = match request {
            MerkleRequest::Sums { .. } => self.merkle_sums(&request)?,
            MerkleRequest::Keys { bucket, ranges } => {
                let partition = self.check_route(origin, ReplicaRole::Store).await?.1.partition;
                let inside = |range: &RangeDigests| {
                    range.node.depth >= partition.k
                        && range.node.ancestor(partition.k) == Subtree::from_partition(partition)
                };
                if !ranges.iter().all(inside) {
                    return Err(malformed("a key range is outside the partition"));
                }
                replica.compare(&ranges, bucket.as_ref()).await?
            }
            MerkleRequest::Store { sets } => {
                self.check_member(origin.from)?;
                let (_, route) = self.check_route(origin, ReplicaRole::Store).await?;
                self.merge_records((route.partition, self.enter(route)?), sets, origin.generation)
                    .await?
            }
        };
        Ok(Reply::Repair(compare::encode(&response)))
    }

    fn merkle_sums(&self, request: &MerkleRequest) -> Result<MerkleReply, Refusal> {
        let view = self.worker.views.load();
        if let Some(reason) = &view.not_serving_reason {
            return Err(Refusal::NotServing(reason.clone()));
        }
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        let k = ring.document().partition_bits;
        let serves = |node: Subtree| {
            let index = node.ancestor(k).index;
            node.depth >= k && ring.is_owner(Partition { k, index }, view.me)
        };
        respond::sums(self.worker.replica.merkle().tree(), request, serves).map_err(malformed)
    }

    /// Merges another replica's records, and returns once all of them are synced.
    async fn merge_records(
        &self,
        (partition, guard): (Partition, EntryGuard),
        sets: Vec<KeyRecord>,
        generation: u64,
    ) -> Result<MerkleReply, Refusal> {
        let mut decoded = Vec::with_capacity(sets.len());
        let view = self.worker.views.load();
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        let mut bytes = 0;
        // Everything is checked before anything is merged.
        for record in &sets {
            bytes += record.bytes() as u64;
            let key = checked_key(ring, partition, record)?;
            let set = self.worker.replica.receive(&key, record.set.clone()).await?;
            decoded.push((key, set));
        }
        let (mut syncs, mut changed) = (Vec::with_capacity(decoded.len()), Vec::new());
        for (index, (key, set)) in (0..).zip(decoded) {
            let merged = self.worker.replica.merge(&key, set, generation, Durability::Group).await;
            let applied = merged?;
            if applied.out {
                changed.push(index);
            }
            syncs.push(applied.durable);
        }
        drop(guard);
        for durable in syncs {
            durable.await.map_err(|e| Refusal::Unknown(e.to_string()))?;
        }
        let now_ms = self.started.elapsed().as_millis() as u64;
        let mut rate_limiter = self.rate_limiter.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(MerkleReply::Stored { changed, pause_ms: rate_limiter.consume(now_ms, bytes) })
    }
}

fn checked_key(ring: &Ring, partition: Partition, record: &KeyRecord) -> Result<TableKey, Refusal> {
    // Journals are in the bucket with the empty name.
    if record.bucket.len() > BUCKET_MAX_BYTES || !(1..=KEY_MAX_BYTES).contains(&record.key.len()) {
        return Err(malformed("a key is empty, or a bucket or key is too long"));
    }
    let (hash, actual) = ring.locate(&record.bucket, &record.key);
    match actual == partition {
        true => Ok(TableKey::new(hash, &record.bucket, &record.key)),
        false => Err(malformed("a key is outside the partition")),
    }
}
