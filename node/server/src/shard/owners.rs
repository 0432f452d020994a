//! Stores the leader's records at a majority of their owners.
//!
//! A store goes to each owner in a few large frames. It is valid under one cluster document, so an
//! owner with another refuses it, and the leader sends it again. Fallback replicas are not used.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvasir_core::id::NodeId;
use kvasir_core::ring::{JOURNAL_KEY, Partition, Ring};
use kvasir_journal::Acceptors;
use kvasir_shard::{Change, Key, Store};
use kvasir_storage::{Durability, TableKey};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::handle::{Input, ShardHandle};
use super::host::{bucket, owners, route};
use crate::coordinator::Worker;
use crate::peer::{Refusal, Reply, Request, StoreFrame};
use crate::replica::{ClusterView, FormedCluster, Replica, ReplicaRole, SharedView};

const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// A frame takes no further record once it has this size.
const FRAME_BYTES: usize = 256 << 10;
/// Writes to a partition are refused once its stores have failed for this long, since they would
/// fill the journal and stop every key.
const FAILING_MAX: Duration = Duration::from_secs(1);
/// With this much room, a disk limits no request.
const AMPLE_ROOM_BYTES: u64 = 320 << 20;

/// What the last stores have shown about the owners.
#[derive(Default)]
pub(super) struct OwnerHealth {
    /// Since when the stores to each partition have failed.
    pub failing: BTreeMap<Partition, Instant>,
    /// The room on each disk that has little, which is 0 on a full one.
    room: BTreeMap<NodeId, u64>,
    /// The owners of the partitions that were needed under the document of this epoch.
    owners: (u64, BTreeMap<Partition, Rc<Acceptors>>),
}

impl OwnerHealth {
    pub fn check(
        &self,
        ring: &Ring,
        key: &Key,
        room_bytes: u64,
    ) -> Result<(), kvasir_shard::Refusal> {
        if self.failing.is_empty() && self.room.is_empty() {
            return Ok(());
        }
        let partition = ring.locate(bucket(key), &key.name).1;
        if self.failing.get(&partition).is_some_and(|since| since.elapsed() >= FAILING_MAX) {
            return Err(kvasir_shard::Refusal::Unwritable);
        }
        // Stores may use a full disk's reserve, which is needed for getting out.
        let has_room = |node| self.room.get(&node).is_none_or(|room| *room >= room_bytes);
        let fits = |partition| {
            ring.owners(partition).iter().all(|one| has_room(one.node))
                || owners(ring, partition).is_write_majority(has_room)
        };
        match fits(partition) && fits(ring.locate(b"", JOURNAL_KEY).1) {
            true => Ok(()),
            false => Err(kvasir_shard::Refusal::DiskFull),
        }
    }

    pub fn set_room(&mut self, node: NodeId, bytes: u64) {
        match bytes < AMPLE_ROOM_BYTES {
            true => self.room.insert(node, bytes),
            false => self.room.remove(&node),
        };
    }

    /// Notes the result of a key's store. A failure may be noted only if the leader goes on trying,
    /// since nothing but a later success lets clients write to the partition again.
    pub fn note_store(&mut self, ring: &Ring, key: &Key, is_stored: bool) {
        if is_stored && self.failing.is_empty() {
            return;
        }
        let partition = ring.locate(bucket(key), &key.name).1;
        match is_stored {
            true => _ = self.failing.remove(&partition),
            false => _ = self.failing.entry(partition).or_insert_with(Instant::now),
        }
    }

    pub fn owners(&mut self, ring: &Ring, partition: Partition) -> Rc<Acceptors> {
        if self.owners.0 != ring.epoch() {
            self.owners = (ring.epoch(), BTreeMap::new());
        }
        self.owners.1.entry(partition).or_insert_with(|| owners(ring, partition).into()).clone()
    }
}

/// One change of a store, on its way to its owners.
struct Placed {
    key: TableKey,
    record: Bytes,
    owners: Rc<Acceptors>,
    acks: SmallVec<NodeId, 3>,
    /// Until it is reported to the member.
    change: Option<Change>,
}

#[derive(Clone)]
pub(super) struct Owners {
    pub worker: Worker,
    pub handle: ShardHandle,
    pub health: Rc<RefCell<OwnerHealth>>,
}

impl Owners {
    pub async fn store(self, store: Store, view: Arc<ClusterView>, formed: Arc<FormedCluster>) {
        let (Store { changes, generation, ticket }, ring) = (store, &formed.ring);
        let place = |change: Change| {
            let (hash, partition) = ring.locate(bucket(&change.key), &change.key.name);
            let key = TableKey::new(hash, bucket(&change.key), &change.key.name);
            let (record, owners) =
                (change.record.clone(), self.health.borrow_mut().owners(ring, partition));
            Placed { key, record, owners, acks: SmallVec::new(), change: Some(change) }
        };
        let mut placed = Vec::from_iter(changes.into_iter().map(place));
        let send = |(node, indexes): (NodeId, Vec<usize>)| {
            let pair = |at: &usize| (placed[*at].key.encoded().clone(), placed[*at].record.clone());
            let frame = frame(ring, generation, indexes.iter().map(pair).collect());
            let (owners, view) = (&self, &view);
            async move { (node, indexes, owners.send(view, node, frame).await) }
        };
        let mut calls = FuturesUnordered::from_iter(frames(&placed, view.me).into_iter().map(send));
        while let Some((node, indexes, refused)) = calls.next().await {
            let mut stored = Vec::new();
            for (position, at) in indexes.into_iter().enumerate() {
                let one = &mut placed[at];
                if refused.as_ref().is_ok_and(|refused| refused.binary_search(&position).is_err()) {
                    one.acks.push(node);
                    let is_stored = |_: &mut Change| {
                        one.owners.is_write_majority(|node| one.acks.contains(&node))
                    };
                    stored.extend(one.change.take_if(is_stored));
                }
            }
            if !stored.is_empty() {
                self.handle.send(Input::Stored { ticket, changes: stored, is_stored: true });
            }
        }
        let changes =
            Vec::from_iter(placed.into_iter().filter_map(|one| self.finish(one, view.me)));
        if !changes.is_empty() {
            self.handle.send(Input::Stored { ticket, changes, is_stored: false });
        }
    }

    /// Returns the change if it has no majority. Otherwise notes the owners that have missed it.
    fn finish(&self, placed: Placed, me: NodeId) -> Option<Change> {
        let Placed { key, owners, acks, change, .. } = placed;
        if change.is_some() {
            return change;
        }
        for node in owners.writers().iter().filter(|node| !acks.contains(node)) {
            // A hint is delivered from this node's own record.
            match acks.contains(&me) {
                true => self.worker.hint_store.add_hint(*node, &key),
                false => self.worker.hint_store.unhinted().record_missed(*node),
            }
        }
        None
    }

    /// Asks these nodes for their room, and those that had little.
    pub async fn probe(self, mut nodes: Vec<NodeId>, view: Arc<ClusterView>) {
        let Some(formed) = &view.formed else { return };
        let members = &formed.ring.document().members;
        self.health.borrow_mut().room.retain(|node, _| members.contains_key(node));
        nodes.extend(self.health.borrow().room.keys());
        let probe = |node| self.send(&view, node, frame(&formed.ring, 0, Vec::new()));
        futures_util::future::join_all(nodes.into_iter().map(probe)).await;
    }

    pub fn has_little_room(&self) -> bool {
        !self.health.borrow().room.is_empty()
    }

    /// Returns the positions of the records that the owner has refused.
    async fn send(
        &self,
        view: &ClusterView,
        node: NodeId,
        frame: StoreFrame,
    ) -> Result<Vec<usize>, ()> {
        let (worker, deadline) = (&self.worker, Instant::now() + STORE_TIMEOUT);
        let reply = if node == view.me {
            let served = serve(&worker.replica, &worker.views, frame);
            tokio::time::timeout_at(deadline, served)
                .await
                .map_err(drop)?
                .unwrap_or_else(Reply::Refused)
        } else {
            let address = view.reachable(node).ok_or(())?;
            worker
                .peers
                .call(node, address, None, Request::Store(frame), deadline)
                .await
                .map_err(drop)?
        };
        match reply {
            Reply::Stored { refused, room_bytes } => {
                self.health.borrow_mut().set_room(node, room_bytes);
                Ok(refused)
            }
            Reply::Refused(Refusal::StaleEntry { epoch, .. }) if epoch > view.epoch() => {
                (worker.fetch_document)(node, epoch);
                Err(())
            }
            _ => Err(()),
        }
    }
}

fn frame(ring: &Ring, generation: u64, records: Vec<(Bytes, Bytes)>) -> StoreFrame {
    StoreFrame { epoch: ring.epoch(), document: ring.hash(), generation, records }
}

/// Returns the frames of each owner, as indexes of changes. Those for other nodes come first.
fn frames(placed: &[Placed], me: NodeId) -> Vec<(NodeId, Vec<usize>)> {
    let (mut open, mut frames) = (BTreeMap::<NodeId, (Vec<usize>, usize)>::new(), Vec::new());
    for (at, one) in placed.iter().enumerate() {
        for node in one.owners.writers() {
            let (indexes, bytes) = open.entry(*node).or_default();
            indexes.push(at);
            *bytes += one.key.as_bytes().len() + one.record.len();
            if *bytes >= FRAME_BYTES {
                frames.push((*node, std::mem::take(indexes)));
                *bytes = 0;
            }
        }
    }
    let rest = open.into_iter().map(|(node, (indexes, _))| (node, indexes));
    frames.extend(rest.filter(|(_, indexes)| !indexes.is_empty()));
    frames.sort_by_key(|(node, _)| *node == me);
    frames
}

/// Stores and syncs a frame's records at this owner.
pub async fn serve(
    replica: &Replica,
    views: &SharedView,
    frame: StoreFrame,
) -> Result<Reply, Refusal> {
    let (view, guard) = views.enter_all().ok_or(Refusal::BehindSender { epoch: 0 })?;
    let ring = &view.formed.as_ref().ok_or(Refusal::BehindSender { epoch: 0 })?.ring;
    if ring.hash() != frame.document {
        return Err(Refusal::stale(ring.epoch()));
    }
    let decode = |(key, record)| Some((TableKey::from_encoded(key).ok()?, record));
    let records: Option<Vec<(TableKey, Bytes)>> = frame.records.into_iter().map(decode).collect();
    let records = records.ok_or_else(|| Refusal::Malformed("a key of a store".to_string()))?;
    replica.disk_reserve().count(records.iter().map(|(_, record)| record.len()).sum());
    let mut tickets = Vec::with_capacity(records.len());
    for group in records.chunks(16) {
        replica.prefetch(group.iter().map(|(key, _)| key));
        tickets.extend(group.iter().map(|(key, record)| {
            let route = route(ring, ring.document().partition_of(key.hash()));
            view.check_open(route).ok().and(view.check_role(route, ReplicaRole::Store).ok())?;
            replica.begin_store_versioned(key, record.clone(), frame.generation, Durability::Memory)
        }));
    }
    let mut refused = Vec::new();
    for (position, ticket) in tickets.into_iter().enumerate() {
        let is_stored = match ticket {
            Some(ticket) => ticket.await.is_ok_and(|applied| applied.out),
            None => false,
        };
        refused.extend((!is_stored).then_some(position));
    }
    drop(guard);
    replica.store().sync().1.await.map_err(|error| Refusal::Unknown(error.to_string()))?;
    Ok(Reply::Stored { refused, room_bytes: room_bytes(replica) })
}

/// Returns the room on this node's disk, which is 0 only if that is full.
pub(super) fn room_bytes(replica: &Replica) -> u64 {
    if replica.is_full() { 0 } else { replica.disk_reserve().room_left().max(1) }
}
