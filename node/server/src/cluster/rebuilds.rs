//! Submits a rebuild of this node's lost replicas, as `POST /v1/operations` would. The node does
//! this itself because only it knows which replicas are lost, and when it has recovered its
//! consensus votes, which must come first.
//!
//! # How a replica is rebuilt
//!
//! A rebuild is a replace (`docs/internals/moves.md`) whose old and new holder are the same node in
//! two *tenures* (periods of ownership). The data is streamed from the other owners as in any move
//! (`background/streaming.rs`), and anti-entropy skips the partition meanwhile.
//!
//! - **Extent of the loss**: a replica is `Incomplete` if the storage engine lost a key range in
//!   it. It is `RolledBack` if its tenure began at or before the volume's *floor* epoch
//!   (`cluster/stale_data.rs`), and then accepts no writes, serves no reads, streams no data and
//!   confirms nothing. Rebuilt partitions thus become usable one by one. A volume whose store was
//!   removed and a member that is two generations behind also get a floor, although their votes are
//!   intact. This is stricter than the model requires.
//! - **Trigger**: the node itself, unless `repair.rebuild` is off, or a client's `POST
//!   /v1/operations`, for which the node is asked for its lost partitions. A node has one rebuild
//!   at a time, and submits at most one per [`SUBMIT_INTERVAL`].
//! - **Timing**: only once enough other owners report intact replicas, or their loss is accepted.
//! - **Start**: a rolled-back replica is dropped before the new tenure begins. An incomplete one
//!   drops only its lost ranges, since it may hold the last copy of other writes. The node first
//!   closes the partition to requests, or a read in between would treat the dropped keys as absent.
//! - **Restart**: a replica that is lost again during its rebuild (`MoveReport::lost`) starts over
//!   in a newer tenure. A move or replace to such a node starts over only in step 1. From step 2
//!   on, the slot belongs to the node and needs a rebuild.
//! - **Fallback replicas** are dropped too if the whole volume was rolled back. Otherwise data that
//!   was delivered long ago would be delivered again as new.
//! - **Driver**: the live, *serving* member with the lowest id, so that the operation does not wait
//!   for the node being rebuilt.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::consensus::Readiness;
use kvasir_core::ring::operation::{OperationRefused, PlannedOperation, plan_rebuild};
use kvasir_core::ring::{Partition, SealedDocument};
use kvasir_storage::Durability;
use tokio::time::Instant;

use super::ballots;
use super::control::Control;
use crate::replica::moving::{lost_parts, lost_replicas};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SUBMIT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(control: Rc<Control>) {
    let mut last_submitted: Option<Instant> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        drop_unowned_lost_ranges(&control);
        if !control.auto_rebuild || last_submitted.is_some_and(|at| at.elapsed() < SUBMIT_INTERVAL)
        {
            continue;
        }
        let view = control.views.load();
        let lost = lost_replicas(&view, control.replica.store());
        let lost: BTreeSet<Partition> = lost.into_iter().map(|lost| lost.partition).collect();
        let Some(document) = control.newest().filter(|_| !lost.is_empty()) else { continue };
        let ready = control.acceptor.lock().await.readiness() == Readiness::Ready;
        if ready && submit(&control, &document, &lost).await {
            last_submitted = Some(Instant::now());
        }
    }
}

/// Proposes a rebuild of the `lost` partitions. Returns whether it made an attempt.
async fn submit(
    control: &Rc<Control>,
    document: &SealedDocument,
    lost: &BTreeSet<Partition>,
) -> bool {
    let node = control.identity.node;
    let name = node.to_string();
    let id = format!("rebuild-{}-{}", name.get(..8).unwrap_or(&name), document.epoch + 1);
    let child = match plan_rebuild(document, &id, node, lost) {
        Ok(PlannedOperation::Child(child)) => *child,
        // A rebuild of this node or too many operations are running, or the driver handles the lost
        // replicas as part of a move.
        Ok(PlannedOperation::AlreadyRecorded(_))
        | Err(OperationRefused::Busy(_) | OperationRefused::NothingToRebuild(_)) => return false,
        Err(refused) => {
            tracing::error!(%refused, "cannot rebuild this node's lost replicas");
            return true;
        }
    };
    tracing::warn!(id, partitions = lost.len(), "rebuilding lost replicas");
    if let Err(error) = ballots::propose(control, SealedDocument::new(child)).await {
        tracing::debug!(%error, "cannot submit the rebuild; will retry");
    }
    true
}

/// Drops the lost ranges of partitions that this node does not own, so that they stop counting as
/// damage. They receive no requests, and a new tenure starts empty anyway.
fn drop_unowned_lost_ranges(control: &Control) {
    let (store, formed) = (control.replica.store(), control.formed.borrow().clone());
    let damaged = store.lost_ranges();
    let Some(formed) = formed.filter(|_| !damaged.is_empty()) else { return };
    let (document, me) = (formed.ring.document(), control.identity.node);
    if !document.members.contains_key(&me) {
        return;
    }
    for (partition, entry) in Partition::all(document.partition_bits).zip(&document.table) {
        if entry.tenure(me).is_some() {
            continue;
        }
        for (from, to) in lost_parts(&damaged, partition) {
            // The drop applies without an await, so no newer document can invalidate the check.
            drop(store.drop_range(&from, to.as_ref(), Durability::Group));
        }
    }
}
