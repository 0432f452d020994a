//! Start of a tenure: drops leftover data of a partition before applying the cluster document that
//! assigns it to this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::ring::{Document, Partition};
use kvasir_storage::Durability;

use super::control::Control;
use super::discard::set_aside;
use super::publish::publish;
use super::tenures::{FILE, Tenures, is_lost};
use crate::replica::{Formed, moving};

/// Why a node that forgot a tenure serves nothing.
const FORGOTTEN: &str = "the cluster document assigns this node a partition that it has no record of: the volume was \
     rolled back to an older state. Its replicas must be rebuilt from other nodes: see `kvasir \
     status`";
/// Between two looks at whether everybody left, or at a disk that takes nothing.
const AGAIN: Duration = Duration::from_millis(5);
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// Makes the local data ready for a document that is to be put in force. False: the node must stop.
pub(super) async fn prepare(control: &Control, document: &Document) -> bool {
    let me = control.identity.node;
    let floor = control.set_aside.floor().unwrap_or(u64::MAX);
    let next = Tenures::of(document, me, floor);
    let noted = control.tenures.borrow().clone();
    if next == noted {
        return true;
    }
    let begun = noted.begun_in(&next);
    // A tenure that began before and of which nothing was noted: the volume is of an older state.
    if begun.iter().any(|partition| is_lost(document, me, *partition, floor)) {
        let none = Tenures::default();
        return set_aside(control, FORGOTTEN).await && note(control, none).await;
    }
    if !begun.is_empty() {
        close(control, &begun).await;
    }
    for partition in begun {
        let (first, end) = moving::keys(partition);
        let store = control.replica.store();
        while let Err(error) = store.drop_range(&first, end.as_ref(), Durability::Group).await {
            if store.failed().is_some() {
                return false;
            }
            tracing::warn!(%error, %partition, "cannot drop stale data yet");
            tokio::time::sleep(FULL_PAUSE).await;
        }
    }
    note(control, next).await
}

/// Lets nobody in where this node holds a copy that it is about to begin anew, and waits for those who are
/// inside, there or under older documents.
async fn close(control: &Control, begun: &[Partition]) {
    let (me, present) = (control.identity.node, control.newest());
    let holds = |partition: &&Partition| {
        let entry = present.as_ref().and_then(|document| document.entry(**partition));
        entry.is_some_and(|entry| entry.tenure(me).is_some())
    };
    let held: BTreeSet<Partition> = begun.iter().filter(holds).copied().collect();
    if let Some(present) = present.clone().filter(|_| !held.is_empty()) {
        control.closed.replace(Arc::new(held));
        // Made ready once more, so that whoever entered before is told apart.
        *control.formed.borrow_mut() = Some(Arc::new(Formed::new(present)));
        publish(control);
    }
    while !control.views.quiet() {
        tokio::time::sleep(AGAIN).await;
    }
}

/// Notes which tenures the local data is of. False: the node must stop.
async fn note(control: &Control, next: Tenures) -> bool {
    let stored = control.replace(FILE, next.encode()).await;
    if stored {
        control.tenures.replace(next);
    }
    stored
}
