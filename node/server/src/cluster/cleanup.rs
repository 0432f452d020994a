//! Cleanup after moves: frees the disk space of replicas that now belong to other nodes.
//!
//! Each outgoing replica is noted in a small durable file before the cluster document that moves it
//! is applied. A loop finds the noted replicas whose move is complete
//! ([`kvasir_core::ring::document::handover`]), drops each with one commit log record, which also
//! updates the Merkle tree, and removes the note. A crash leaves the note, and the drop is
//! idempotent. Fallback replicas are in another store and are not affected.
//!
//! What this node has copied for a move that is then reverted is dropped likewise. Those notes are
//! only in memory, and are taken again from the stored document after a restart.
//!
//! A drop cannot hit data that this node regains later. The control thread checks the current
//! document and applies the drop without yielding, and such data needs a later document.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::ring::{Document, Handovers, Partition};
use kvasir_storage::{Durability, Ticket, WriteError};

use super::control::Control;
use super::identity::HANDOVERS_FILE;
use super::not_serving::NotServingReason;
use super::serving_status::not_serving_reason;
use crate::replica::moving;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Durably notes the replicas that `document` moves away. Returns false if the node must stop.
pub(super) async fn record_outgoing(control: &Control, document: &Document) -> bool {
    let before = control.handovers.borrow().clone();
    let handovers = before.updated_for(document, control.identity.node);
    control.moving.stats.set_leaving(&handovers);
    if handovers == before {
        return true;
    }
    let stored = persist(control, &handovers).await;
    if stored {
        control.handovers.replace(handovers);
    }
    stored
}

async fn persist(control: &Control, handovers: &Handovers) -> bool {
    let content = postcard::to_vec(handovers).expect("maps of numbers always encode");
    control.replace_file(HANDOVERS_FILE, content).await
}

pub(super) async fn run(control: Rc<Control>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // A node that is not serving may have a stale volume, and so stale notes. One that has
        // merely left the cluster has handed everything over, and can clean up.
        let is_trusted =
            matches!(not_serving_reason(&control), None | Some(NotServingReason::NotMember { .. }));
        if !is_trusted {
            continue;
        }
        drop_reverted_copies(&control).await;
        if !drop_moved_replicas(&control).await {
            return;
        }
    }
}

async fn drop_reverted_copies(control: &Control) {
    let Some(document) = control.newest() else { return };
    let reverted = control.arrivals.borrow().reverted(&document, control.identity.node);
    if reverted.is_empty() || control.views.fenced() < document.epoch {
        return;
    }
    let drops = Vec::from_iter(reverted.iter().map(|partition| drop_replica(control, *partition)));
    for (partition, drop) in reverted.into_iter().zip(drops) {
        match drop.await {
            // With a newer document, the note may be that of another move.
            Ok(()) if control.epoch() != document.epoch => {}
            Ok(()) => control.arrivals.borrow_mut().forget(partition),
            Err(error) => tracing::warn!(%error, %partition, "cannot remove a partial replica yet"),
        }
    }
}

fn drop_replica(control: &Control, partition: Partition) -> Ticket<Result<(), WriteError>> {
    let (first, end) = moving::key_range(partition);
    control.replica.store().drop_range(&first, end.as_ref(), Durability::Group)
}

/// Drops the replicas whose move is complete. Returns false if the node must stop.
async fn drop_moved_replicas(control: &Control) -> bool {
    let Some(document) = control.newest() else { return true };
    let completed = control.handovers.borrow().completed(&document, control.identity.node);
    // Wait for the requests that were admitted while this node was still an owner.
    if completed.is_empty() || control.views.fenced() < document.epoch {
        return true;
    }
    let drops = completed.iter().map(|(partition, _)| drop_replica(control, *partition));
    let drops: Vec<_> = drops.collect();
    let mut removed = Vec::new();
    for (moved, drop) in completed.into_iter().zip(drops) {
        match drop.await {
            Ok(()) => removed.push(moved),
            // The note stays, so the drop is retried.
            Err(error) => {
                tracing::warn!(%error, partition = %moved.0, "cannot remove a moved replica yet")
            }
        }
    }
    if removed.is_empty() {
        return true;
    }
    // Exclude a concurrent update of the notes: documents are applied under this lock.
    let _lock = control.acceptor.lock().await;
    let mut handovers = control.handovers.borrow().clone();
    removed.iter().for_each(|(partition, handover)| handovers.mark_removed(*partition, *handover));
    let stored = persist(control, &handovers).await;
    if stored {
        let count = removed.len() as u64;
        tracing::info!(copies = count, "removed replicas that moved to other nodes");
        control.moving.stats.removed.fetch_add(count, Relaxed);
        control.moving.stats.set_leaving(&handovers);
        control.handovers.replace(handovers);
    }
    stored
}
