//! The responding side of anti-entropy: returns Merkle tree hashes and keys that the peer lacks,
//! and merges its records.

use std::sync::PoisonError;

use bytes::Bytes;
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use kvasir_core::merkle::{Answer, Ask, Held, Node, Piece, respond};
use kvasir_core::ring::{Durability, Partition, Ring};
use kvasir_storage::TableKey;

use super::{Handler, Sent, not_formed, set_of};
use crate::peer::{Refusal, Reply};
use crate::replica::{Duty, Pass, compare};

fn malformed(what: impl ToString) -> Refusal {
    Refusal::Malformed(what.to_string())
}

impl Handler {
    /// Answers one question of anti-entropy. Keys and sets only where both mean the same entry of the
    /// partition; sums, which carry no data, need no such fence.
    pub(super) async fn repair(&self, sent: Sent, body: &Bytes) -> Result<Reply, Refusal> {
        let ask: Ask = compare::decode(body).map_err(malformed)?;
        ask.check().map_err(malformed)?;
        let replica = &self.worker.replica;
        let answer = match ask {
            Ask::Sums { .. } => self.sums(&ask)?,
            Ask::Keys { bucket, pieces } => {
                let partition = self.judged(sent, Duty::Store).await?.1.partition;
                let inside = |piece: &Piece| {
                    piece.node.depth >= partition.k
                        && piece.node.above(partition.k) == Node::of(partition)
                };
                if !pieces.iter().all(inside) {
                    return Err(malformed("a key range is outside the partition"));
                }
                replica.compare(&pieces, bucket.as_ref()).await?
            }
            Ask::Store { sets } => {
                self.listed(sent.from)?;
                let (_, route) = self.judged(sent, Duty::Store).await?;
                self.store((route.partition, self.enter(route)?), sets, sent.stamp).await?
            }
        };
        Ok(Reply::Repair(compare::encode(&answer)))
    }

    fn sums(&self, ask: &Ask) -> Result<Answer, Refusal> {
        let view = self.worker.views.load();
        if let Some(reason) = &view.retired {
            return Err(Refusal::NotServing(reason.clone()));
        }
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        let k = ring.document().partition_bits;
        let serves = |node: Node| {
            let index = node.above(k).index;
            node.depth >= k && ring.is_owner(Partition { k, index }, view.me)
        };
        respond::sums(self.worker.replica.trees().tree(), ask, serves).map_err(malformed)
    }

    /// Merges what another replica holds; the answer goes out when all of it is synced.
    async fn store(
        &self,
        (partition, pass): (Partition, Pass),
        sets: Vec<Held>,
        stamp: u64,
    ) -> Result<Answer, Refusal> {
        let mut all = Vec::with_capacity(sets.len());
        let view = self.worker.views.load();
        let ring = &view.formed.as_ref().ok_or_else(not_formed)?.ring;
        let mut bytes = 0;
        // Everything is checked before anything is merged.
        for held in &sets {
            bytes += held.bytes() as u64;
            all.push((key_in(ring, partition, held)?, set_of(&held.set)?));
        }
        let (mut waiting, mut changed) = (Vec::with_capacity(all.len()), Vec::new());
        for (at, (key, set)) in (0..).zip(all) {
            let merged = self.worker.replica.merge(&key, set, stamp, Durability::Group).await;
            let applied = merged?;
            if applied.out {
                changed.push(at);
            }
            waiting.push(applied.durable);
        }
        drop(pass);
        for durable in waiting {
            durable.await.map_err(|e| Refusal::Unknown(e.to_string()))?;
        }
        let now_ms = self.started.elapsed().as_millis() as u64;
        let mut pace = self.pace.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Answer::Stored { changed, pause_ms: pace.take(now_ms, bytes) })
    }
}

fn key_in(ring: &Ring, partition: Partition, held: &Held) -> Result<TableKey, Refusal> {
    let bounded = |bytes: &Bytes, most| (1..=most).contains(&bytes.len());
    if !bounded(&held.bucket, BUCKET_MAX_BYTES) || !bounded(&held.key, KEY_MAX_BYTES) {
        return Err(malformed("a bucket or key is empty or too long"));
    }
    let (hash, at) = ring.locate(&held.bucket, &held.key);
    match at == partition {
        true => Ok(TableKey::new(hash, &held.bucket, &held.key)),
        false => Err(malformed("a key is outside the partition")),
    }
}
