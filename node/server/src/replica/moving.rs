//! This node's side of partition moves: tracks incoming transfers, reports completed ones to the
//! node that drives the operation, and reads chunks for outgoing ones.
//!
//! A *tenure* is one node's unbroken hold of a replica slot, identified by the epoch at which it
//! began (`since`).
//!
//! A transfer is reported only once it is stored and synced. Its cursor survives a restart
//! ([`MoveTracker::encode`]). That is safe because everything before the cursor was synced in the
//! same tenure, and later writes go to both the old and the new owner. A cursor is valid for one
//! partition, tenure and source, and only while this node has lost no data in that partition.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::{Known, Subtree, TreeKey};
use kvasir_core::ring::moves::chunk;
use kvasir_core::ring::moves::{Holder, LocalReplica, ReplicaCondition, Resize, SlotStage};
use kvasir_core::ring::operation::driver::{CopiedReplica, Intake, LostReplica, MoveReport};
use kvasir_core::ring::{Document, Partition, PartitionEntry, Slot};
use kvasir_storage::{LostRange, Store, TableKey};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::error::LocalError;
use super::intake::Obstacles;
use super::local::Replica;
use super::move_stats::MoveStats;
use super::transfer::convert_stored;
pub use super::usage::key_range;
use super::view::{ClusterView, SharedView};
use crate::peer::frame::BODY_MAX_BYTES;
use crate::planted::{Bug, is_planted};

const CHUNK_ENTRIES: usize = 256;
/// The most entries that one request of a replace compares.
const COMPARED_ENTRIES: usize = 1_024;
/// Approximate minimum and maximum size of a chunk.
const CHUNK_BYTES: (u64, u64) = (16 * 1024, 256 * 1024);
/// Chunks are sized so that the rate limit allows at least this many per second.
const CHUNKS_PER_S: u64 = 4;

/// Identifies an incoming transfer: the partition, the receiver's tenure or the epoch in which a
/// resize began, and the source.
pub type TransferId = (Partition, u64, Holder<NodeId>);

/// A chunk of a replica: entries in key order, and the start of the next chunk.
pub type MoveChunk = (Vec<(Bytes, Bytes)>, Option<Bytes>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferCursor {
    /// The start of the next chunk; `None` before the first.
    pub next: Option<Bytes>,
    /// Whether all data was received and synced.
    #[serde(rename = "whole")]
    pub complete: bool,
    /// Bytes of keys and sibling sets received.
    pub bytes: u64,
}

/// The incoming transfers and move statistics of a node, shared by all its threads.
#[derive(Debug)]
pub struct MoveTracker {
    transfers: Mutex<BTreeMap<TransferId, TransferCursor>>,
    obstacles: Mutex<Obstacles>,
    pub stats: MoveStats,
}

impl MoveTracker {
    /// Restores the cursors that an earlier boot stored ([`Self::encode`]). If they do not decode,
    /// the transfers start over. Each direction is limited to `bytes_per_s`.
    pub fn new(bytes_per_s: u64, stored: Option<&[u8]>) -> Self {
        let transfers =
            stored.and_then(|bytes| postcard::from_bytes(bytes).ok()).unwrap_or_default();
        Self {
            transfers: Mutex::new(transfers),
            obstacles: Mutex::default(),
            stats: MoveStats::new(bytes_per_s),
        }
    }

    pub fn obstacles(&self) -> MutexGuard<'_, Obstacles> {
        self.obstacles.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn transfers(&self) -> MutexGuard<'_, BTreeMap<TransferId, TransferCursor>> {
        self.transfers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&*self.transfers()).expect("maps of bytes and numbers always encode")
    }

    pub fn cursor(&self, transfer: &TransferId) -> TransferCursor {
        self.transfers().get(transfer).cloned().unwrap_or_default()
    }

    /// Records that a chunk is stored and synced, and that the next one starts at `next`.
    pub fn advance(&self, transfer: TransferId, next: Bytes, bytes: u64) {
        let mut transfers = self.transfers();
        let cursor = transfers.entry(transfer).or_default();
        (cursor.next, cursor.bytes) = (Some(next), cursor.bytes + bytes);
        self.obstacles().record_progress();
    }

    /// Records that the last chunk, of `bytes` bytes, is stored and synced. The source sent the
    /// data only after it was fenced in this tenure.
    pub fn finish(&self, transfer: TransferId, bytes: u64) {
        let mut transfers = self.transfers();
        let cursor = transfers.entry(transfer).or_default();
        (cursor.next, cursor.bytes, cursor.complete) = (None, cursor.bytes + bytes, true);
        self.stats.copied.fetch_add(1, Relaxed);
        self.obstacles().record_progress();
    }

    /// Keeps only the `wanted` transfers. Returns whether any was removed.
    pub fn retain(&self, wanted: impl Fn(&TransferId) -> bool) -> bool {
        let mut transfers = self.transfers();
        let before = transfers.len();
        transfers.retain(|transfer, _| wanted(transfer));
        transfers.len() != before
    }

    /// Builds the report for the operation's driver. It lists only complete, intact transfers.
    pub fn report(&self, views: &SharedView, replica: &Replica) -> MoveReport {
        let view = views.load();
        let lost = lost_replicas(&view, replica.store());
        let sums = merging_sums(&view, replica, &lost);
        let intake = self.intake(&view, replica, lost.is_empty());
        let is_intact = |transfer: &CopiedReplica| {
            view.usable_after_epoch.is_some_and(|usable_after| transfer.since > usable_after)
                && lost.iter().all(|replica| replica.partition != transfer.partition)
        };
        let transfers = self.transfers();
        let completed = transfers.iter().filter(|(_, cursor)| cursor.complete);
        let copied = completed.map(|(&(partition, since, source), cursor)| {
            let bytes = cursor.bytes;
            CopiedReplica { partition, since, source, fenced: since, bytes }
        });
        let owns_data =
            || view.formed.iter().any(|formed| formed.ring.document().owns_anything(view.me));
        let fenced =
            if view.usable_after_epoch.is_some() || owns_data() { views.fenced() } else { 0 };
        MoveReport { fenced, copied: copied.filter(is_intact).collect(), lost, intake, sums }
    }

    fn intake(&self, view: &ClusterView, replica: &Replica, is_whole: bool) -> Intake {
        if is_planted(Bug::FillTarget) {
            return Intake::default();
        }
        let table = view.formed.iter().flat_map(|formed| &formed.ring.document().table);
        let held = table.filter(|entry| entry.contains_node(view.me)).count() as u64;
        let (stats, disk) = (replica.store().stats(), replica.disk_reserve());
        let (obstacles, now) = (self.obstacles(), Instant::now());
        let is_full = replica.is_full() || obstacles.is_out_of_room(now, disk.total());
        Intake {
            room: disk.total().map(|_| if is_full { 0 } else { disk.room_for_replicas() }),
            replica_bytes: (stats.table_bytes + stats.memtable_bytes)
                .checked_div(held)
                .filter(|_| is_whole),
            failure: obstacles.failure(now),
        }
    }
}

/// Returns the Merkle sums of this node's replicas that a recovery is merging.
fn merging_sums(
    view: &ClusterView,
    replica: &Replica,
    lost: &[LostReplica],
) -> BTreeMap<Partition, u64> {
    let Some(formed) = &view.formed else { return BTreeMap::new() };
    let (document, merkle) = (formed.ring.document(), replica.merkle());
    let sum = |partition: Partition| {
        let subtree = Subtree { depth: partition.k, index: partition.index };
        match lost.iter().any(|replica| replica.partition == partition) {
            // Lost ranges cannot be verified. A wrong sum matches no other, unless it is empty.
            true => Some(merkle.tree().sum(subtree)).filter(|sum| *sum != 0),
            false => merkle.sum(subtree),
        }
    };
    let entries = Partition::all(document.partition_bits).zip(&document.table);
    let merging = entries.filter(|(_, entry)| {
        entry.resize == Some(Resize::Recovering) && entry.contains_node(view.me)
    });
    merging.filter_map(|(partition, _)| Some((partition, sum(partition)?))).collect()
}

pub fn encode_report(report: &MoveReport) -> Vec<u8> {
    postcard::to_vec(&(report, &report.intake, &report.sums))
        .expect("numbers and text always encode")
}

pub fn decode_report(bytes: &[u8]) -> Option<MoveReport> {
    let (report, rest) = postcard::take_from_bytes(bytes).ok()?;
    let (intake, sums) = postcard::from_bytes(rest).unwrap_or_default();
    Some(MoveReport { intake, sums, ..report })
}

/// Returns this node's replicas that must be rebuilt: those whose tenure began no later than
/// `usable_after_epoch`, and those in which the engine lost data. Empty while the node serves no
/// data at all, because the affected replicas are then unknown.
pub fn lost_replicas(view: &ClusterView, store: &Store) -> Vec<LostReplica> {
    let (Some(formed), Some(usable_after)) = (&view.formed, view.usable_after_epoch) else {
        return Vec::new();
    };
    let damaged = store.lost_ranges();
    if usable_after == 0 && damaged.is_empty() {
        return Vec::new();
    }
    let document = formed.ring.document();
    let mut lost = Vec::new();
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        let Some(since) =
            entry.slots.values().flatten().find_map(|slot| slot_tenure(slot, view.me))
        else {
            continue;
        };
        if since <= usable_after || damaged.iter().any(|range| overlaps(range, partition)) {
            lost.push(LostReplica { partition, since });
        }
    }
    lost
}

/// Returns the tenure in which `me` holds or is acquiring a replica slot. `None` if another node is
/// about to replace this node's replica, whose condition then does not matter.
fn slot_tenure(slot: &Slot, me: NodeId) -> Option<u64> {
    match slot.stage() {
        SlotStage::Fencing { to, .. } if to.node != me => None,
        _ => slot.tenure(me),
    }
}

pub fn overlaps(range: &LostRange, partition: Partition) -> bool {
    let (first, end) = key_range(partition);
    let ends_before = range.to.as_ref().is_some_and(|to| *to <= first);
    let begins_after = end.is_some_and(|end| range.from >= end);
    !ends_before && !begins_after
}

/// Returns the parts of the `lost` ranges that lie in the partition.
pub fn lost_parts(lost: &[LostRange], partition: Partition) -> Vec<(TableKey, Option<TableKey>)> {
    let (first, end) = key_range(partition);
    let part = |range: &LostRange| {
        let to = [&end, &range.to].into_iter().flatten().min().cloned();
        (first.clone().max(range.from.clone()), to)
    };
    lost.iter().filter(|range| overlaps(range, partition)).map(part).collect()
}

/// Returns the transfers that `me` must receive for tenures that began after epoch `usable_after`.
pub fn incoming_transfers(document: &Document, me: NodeId, usable_after: u64) -> Vec<TransferId> {
    let entries = Partition::all(document.partition_bits).zip(&document.table);
    let usable = entries.filter(|(_, entry)| entry.tenure(me) > Some(usable_after));
    usable.flat_map(|(partition, entry)| transfers_into(partition, entry, me)).collect()
}

fn transfers_into(partition: Partition, entry: &PartitionEntry, me: NodeId) -> Vec<TransferId> {
    let readers = entry.slots.values().flatten().filter_map(|slot| slot.stage().reader());
    match (entry.resize, entry.moving().map(|(_, slot)| slot.stage())) {
        (Some(resize), _) if entry.contains_node(me) => {
            let sources = readers.filter(|source| resize.merges(me, source.node));
            sources.map(|source| (partition, entry.version, source)).collect()
        }
        (_, Some(SlotStage::Copying { from, to })) if to.node == me => {
            vec![(partition, to.since, from)]
        }
        (_, Some(SlotStage::Fencing { to, .. } | SlotStage::Merging { to })) if to.node == me => {
            readers.map(|source| (partition, to.since, source)).collect()
        }
        _ => Vec::new(),
    }
}

/// Whether the view's document calls for this transfer.
pub fn is_incoming(view: &ClusterView, transfer: TransferId) -> bool {
    let entry = view.formed.as_ref().and_then(|formed| formed.ring.document().entry(transfer.0));
    entry.is_some_and(|entry| transfers_into(transfer.0, entry, view.me).contains(&transfer))
}

/// Whether writes to the partition count only if this node stores them, although it is not yet needed
/// as a holder. The driver then reverts the move if the node has no room.
pub fn is_revertible(view: &ClusterView, partition: Partition) -> bool {
    let entry = view.formed.as_ref().and_then(|formed| formed.ring.document().entry(partition));
    entry.is_some_and(|entry| {
        entry.resize == Some(Resize::Adding(view.me))
            || entry
                .moving()
                .is_some_and(|(_, slot)| matches!(slot.stage(), SlotStage::Copying { .. }))
    })
}

pub fn is_intact(store: &Store, partition: Partition) -> bool {
    !store.lost_ranges().iter().any(|range| overlaps(range, partition))
}

impl Replica {
    /// Reads a chunk of the local replica, starting at `from`, for the node that takes the
    /// partition over. `rate` is in bytes per second. Returns `None` if the move is in the wrong
    /// stage, requests routed by an older version of the partition's entry are not fenced yet, or
    /// the replica is incomplete. What the receiver has, according to `known`, is left out.
    ///
    /// No snapshot is kept between chunks. Nothing in a moving partition is erased, so every later
    /// read includes the data that existed at the fence.
    pub async fn read_chunk(
        &self,
        (views, me): (&SharedView, NodeId),
        (partition, since, to): (Partition, u64, NodeId),
        (from, known): (Option<Bytes>, Option<Known>),
        rate: u64,
    ) -> Result<Option<MoveChunk>, LocalError> {
        if !self.may_send(views, me, partition, Holder { node: to, since }) {
            return Ok(None);
        }
        let (Some(known), Some(formed)) = (known, views.load().formed.clone()) else {
            let limits = (CHUNK_ENTRIES, chunk_limit(rate));
            return self.scan_chunk(partition, (from, None), limits).await.map(Some);
        };
        // The sums match only if this chunk covers the receiver's, even with some more entries.
        let bytes = (chunk_limit(rate) + known.bytes as usize).min(CHUNK_BYTES.1 as usize * 4);
        let limits = (COMPARED_ENTRIES * 2, bytes);
        let (mut entries, next) =
            self.scan_chunk(partition, (from, known.until.clone()), limits).await?;
        known.retain_missing(&formed.tree_key, &mut entries);
        Ok(Some((entries, next.or(known.until))))
    }

    /// Summarizes the next chunk of the local replica, for a source to leave it out.
    pub async fn known_chunk(
        &self,
        key: &TreeKey,
        (partition, from): (Partition, Option<Bytes>),
        rate: u64,
    ) -> Result<Known, LocalError> {
        let limits = (COMPARED_ENTRIES, chunk_limit(rate));
        let (entries, until) = self.scan_chunk(partition, (from, None), limits).await?;
        if !entries.is_empty() {
            // The cursor will pass these entries, so a crash must not take them away.
            self.store().sync().1.await?;
        }
        Ok(Known::new(key, &entries, until))
    }

    async fn scan_chunk(
        &self,
        partition: Partition,
        (from, until): (Option<Bytes>, Option<Bytes>),
        (max_entries, max_bytes): (usize, usize),
    ) -> Result<MoveChunk, LocalError> {
        let decode = |key: Option<Bytes>| TableKey::from_encoded(key?).ok();
        let (first, end) = key_range(partition);
        let (from, end) = (decode(from).unwrap_or(first), decode(until).or(end));
        let snapshot = self.store().snapshot();
        let scan = self.store().scan(&snapshot, &from, end.as_ref(), max_entries, max_bytes);
        let chunk = scan.await?;
        let mut entries = Vec::with_capacity(chunk.entries.len());
        for (key, value) in chunk.entries {
            if partition.contains(key.hash()) && !self.is_cleared(&key, &value) {
                let set =
                    convert_stored(self.store(), (&key, value), |set| Bytes::from(set.encode()));
                let set = set.await?;
                if set.len() > BODY_MAX_BYTES {
                    let [bucket, key] = [key.bucket(), key.key()].map(<[u8]>::escape_ascii);
                    tracing::warn!(%bucket, %key, bytes = set.len(), "merges have made a key too large to be streamed; remove elements from it, or delete it");
                }
                entries.push((key.encoded().clone(), set));
            }
        }
        Ok((entries, chunk.next.map(|next| next.encoded().clone())))
    }

    fn may_send(
        &self,
        views: &SharedView,
        me: NodeId,
        partition: Partition,
        to: Holder<NodeId>,
    ) -> bool {
        let view = views.load();
        let (Some(formed), Some(usable_after)) = (&view.formed, view.usable_after_epoch) else {
            return false;
        };
        let Some(entry) = formed.ring.document().entry(partition) else { return false };

        let Some(since) = entry.tenure(me) else { return false };
        let damaged = self.store().lost_ranges();
        let condition = match () {
            () if since <= usable_after || view.closed.contains(&partition) => {
                ReplicaCondition::RolledBack
            }
            () if damaged.iter().any(|range| overlaps(range, partition)) => {
                ReplicaCondition::Incomplete
            }
            () => ReplicaCondition::Intact,
        };
        let replica = LocalReplica { holder: Holder { node: me, since }, condition };
        let allowed = match entry.moving().map(|(_, slot)| slot.stage()) {
            Some(stage) => {
                replica.may_be_streamed(&stage, entry.version)
                    || replica.may_be_merged(&stage, entry.version)
            }
            None => condition == ReplicaCondition::Intact,
        };
        let transfer = (partition, to.since, replica.holder);
        allowed
            && transfers_into(partition, entry, to.node).contains(&transfer)
            && views.fenced() >= entry.version
    }
}

fn chunk_limit(rate: u64) -> usize {
    (rate / CHUNKS_PER_S).clamp(CHUNK_BYTES.0, CHUNK_BYTES.1) as usize
}

pub fn chunk_bytes(entries: &[(Bytes, Bytes)]) -> u64 {
    entries.iter().map(|(key, set)| (key.len() + set.len()) as u64).sum()
}

pub fn checksum((entries, next): &MoveChunk) -> u64 {
    chunk::checksum(entries.iter().map(|(key, set)| (&key[..], &set[..])), next.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transfer(since: u64) -> TransferId {
        let source = Holder { node: NodeId::from_bytes([3; 16]), since: 1 };
        (Partition { k: 4, index: 9 }, since, source)
    }

    #[test]
    fn transfer_cursor_survives_restart() {
        let moving = MoveTracker::new(1 << 20, None);
        moving.advance(transfer(7), Bytes::from_static(b"k"), 10);
        moving.advance(transfer(7), Bytes::from_static(b"m"), 5);
        moving.finish(transfer(8), 3);
        let restored = MoveTracker::new(1 << 20, Some(&moving.encode()));
        let partial =
            TransferCursor { next: Some(Bytes::from_static(b"m")), complete: false, bytes: 15 };
        assert_eq!(restored.cursor(&transfer(7)), partial);
        assert!(restored.cursor(&transfer(8)).complete);
        assert_eq!(
            restored.cursor(&transfer(9)),
            TransferCursor::default(),
            "another tenure starts from scratch"
        );
        assert!(restored.retain(|kept| *kept != transfer(7)) && !restored.retain(|_| true));
        assert_eq!(restored.cursor(&transfer(7)), TransferCursor::default());
        let broken = MoveTracker::new(1 << 20, Some(b"\xff\xff\xff"));
        assert_eq!(broken.cursor(&transfer(8)), TransferCursor::default(), "it is copied again");
    }

    #[test]
    fn report_is_understood_with_and_without_its_intake() {
        let intake = Intake { room: Some(7), replica_bytes: Some(3), failure: None };
        let report = MoveReport { fenced: 9, intake, ..MoveReport::default() };
        assert!(encode_report(&report).starts_with(&[9, 0, 0]));
        assert_eq!(decode_report(&encode_report(&report)), Some(report.clone()));
        let older = MoveReport { intake: Intake::default(), ..report };
        assert_eq!(decode_report(&[9, 0, 0]), Some(older));
    }

    #[test]
    fn lost_range_overlaps_only_partitions_it_touches() {
        let at = |index| Partition { k: 3, index };
        let first = |index| key_range(at(index)).0;
        let range = |from, to| LostRange { from, to, up_to: 1 };
        let hit = |range: &LostRange| {
            (0..8).filter(|index| overlaps(range, at(*index))).collect::<Vec<u32>>()
        };
        assert_eq!(hit(&range(first(2), Some(first(4)))), [2, 3], "the end is exclusive");
        let inside = TableKey::new(at(4).range().0, b"b", b"k");
        assert_eq!(hit(&range(first(2), Some(inside))), [2, 3, 4]);
        assert_eq!(hit(&range(first(6), None)), [6, 7]);
        assert_eq!(key_range(at(7)).1, None);
    }
}
