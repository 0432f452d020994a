//! Cleanup after moves: frees the disk space of replicas that now belong to other nodes.
//!
//! Each outgoing replica is noted in a small durable file before the cluster document that moves it
//! is applied. A loop finds the noted replicas whose move is complete
//! ([`kvasir_core::ring::handover`]), drops each with one commit log record, which also updates the
//! Merkle tree, and removes the note. A crash leaves the note, and the drop is idempotent. Fallback
//! replicas are in another store and are not affected.
//!
//! The control thread checks the current document and applies the drop without yielding. Data
//! acquired under a later document is stored only after that document is applied.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::ring::{Document, Handovers};
use kvasir_storage::Durability;

use super::control::Control;
use super::fitness::unfit;
use super::identity::HANDOVERS_FILE;
use super::unfit::Unfit;
use crate::replica::moving;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(500);

/// Notes what a document that is to be put in force gives away. False: the node must stop.
pub(super) async fn note(control: &Control, document: &Document) -> bool {
    let before = control.handovers.borrow().clone();
    let noted = before.under(document, control.identity.node);
    control.moving.tally.keep_count(&noted);
    if noted == before {
        return true;
    }
    let stored = store(control, &noted).await;
    if stored {
        control.handovers.replace(noted);
    }
    stored
}

async fn store(control: &Control, noted: &Handovers) -> bool {
    let content = postcard::to_allocvec(noted).expect("maps of numbers always encode");
    control.replace(HANDOVERS_FILE, content).await
}

/// Runs until the node stops.
pub(super) async fn run(control: Rc<Control>) {
    loop {
        tokio::time::sleep(LOOK).await;
        // What is wrong with this volume may be wrong with its notes. One that left gave everything away.
        let sound = matches!(unfit(&control), None | Some(Unfit::NotMember { .. }));
        if sound && !remove(&control).await {
            return;
        }
    }
}

/// Drops what is handed over. False: the node must stop.
async fn remove(control: &Control) -> bool {
    let Some(document) = control.newest() else { return true };
    let over = control.handovers.borrow().over(&document, control.identity.node);
    // Nobody may still be at work who entered when this node was named.
    if over.is_empty() || control.views.fenced() < document.epoch {
        return true;
    }
    let replica = control.replica.store();
    let drops = over.iter().map(|(partition, _)| {
        let (first, end) = moving::keys(*partition);
        replica.drop_range(&first, end.as_ref(), Durability::Group)
    });
    let drops: Vec<_> = drops.collect();
    let mut removed = Vec::new();
    for (copy, drop) in over.into_iter().zip(drops) {
        match drop.await {
            Ok(()) => removed.push(copy),
            // The note stays, and the drop is made again.
            Err(error) => {
                tracing::warn!(%error, partition = %copy.0, "cannot remove a moved replica yet")
            }
        }
    }
    if removed.is_empty() {
        return true;
    }
    // Documents come into force under this lock, and note what they give away.
    let _lock = control.acceptor.lock().await;
    let mut noted = control.handovers.borrow().clone();
    removed.iter().for_each(|(partition, handover)| noted.removed(*partition, *handover));
    let stored = store(control, &noted).await;
    if stored {
        let count = removed.len() as u64;
        tracing::info!(copies = count, "removed replicas that moved to other nodes");
        control.moving.tally.removed.fetch_add(count, Relaxed);
        control.moving.tally.keep_count(&noted);
        control.handovers.replace(noted);
    }
    stored
}
