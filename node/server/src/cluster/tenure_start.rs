//! Starts a *tenure*, a period in which this node owns a partition: drops leftover data of the
//! partition before applying the cluster document that assigns it to this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvasir_core::ring::{Document, Partition};
use kvasir_storage::{Durability, TableKey};

use super::control::Control;
use super::discard::mark_stale;
use super::publish::publish;
use super::tenures::{FILE, Tenures, is_lost};
use crate::replica::{FormedCluster, moving};

const FORGOTTEN_TENURE_REASON: &str = "the cluster document assigns this node a partition that it has no record of: the volume was \
     rolled back to an older state. Its replicas must be rebuilt from other nodes: see `kvasir \
     status`";
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Prepares the local data for a document about to take effect. Returns false if the node must
/// stop.
pub(super) async fn prepare(control: &Control, document: &Document) -> bool {
    let me = control.identity.node;
    let floor = control.stale_data.floor().unwrap_or(u64::MAX);
    let next = Tenures::from_document(document, me, floor);
    let recorded = control.tenures.borrow().clone();
    if next == recorded {
        return true;
    }
    let begun = recorded.begun_in(&next);
    // A tenure that began earlier but was never recorded means that the volume was rolled back.
    if begun.iter().any(|partition| is_lost(document, me, *partition, floor)) {
        let none = Tenures::default();
        return mark_stale(control, FORGOTTEN_TENURE_REASON).await
            && record_tenures(control, none).await;
    }
    if !begun.is_empty() {
        close_and_drain(control, &begun).await;
    }
    let store = control.replica.store();
    let unusable = |partition| match recorded.continues(document, me, partition, floor) {
        true => moving::lost_parts(&store.lost_ranges(), partition),
        false => vec![moving::key_range(partition)],
    };
    drop_ranges(control, begun.into_iter().flat_map(unusable)).await
        && record_tenures(control, next).await
}

/// Durably drops key ranges. Returns false if the node must stop.
pub(super) async fn drop_ranges(
    control: &Control,
    ranges: impl Iterator<Item = (TableKey, Option<TableKey>)>,
) -> bool {
    let store = control.replica.store();
    for (first, end) in ranges {
        while let Err(error) = store.drop_range(&first, end.as_ref(), Durability::Group).await {
            if store.failed().is_some() {
                return false;
            }
            tracing::warn!(%error, "cannot drop stale data yet");
            control.pending_documents.set_failure(Some(error.to_string()));
            tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
            control.pending_documents.set_failure(None);
        }
    }
    true
}

/// Closes the partitions in `begun` that this node already owns to new requests. Then waits for the
/// requests in flight, both on those partitions and under older documents.
pub(super) async fn close_and_drain(control: &Control, begun: &[Partition]) {
    let (me, current) = (control.identity.node, control.newest());
    let is_owned = |partition: &&Partition| {
        let entry = current.as_ref().and_then(|document| document.entry(**partition));
        entry.is_some_and(|entry| entry.tenure(me).is_some())
    };
    let owned: BTreeSet<Partition> = begun.iter().filter(is_owned).copied().collect();
    if let Some(current) = current.clone().filter(|_| !owned.is_empty()) {
        Arc::make_mut(&mut control.closed.borrow_mut()).extend(owned);
        // Requests are tracked per `FormedCluster`, so a new one lets the earlier ones be drained.
        *control.formed.borrow_mut() = Some(Arc::new(FormedCluster::new(current)));
        publish(control);
    }
    while !control.views.is_drained() {
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
    }
}

/// Durably records the tenures of the local data. Returns false if the node must stop.
pub(super) async fn record_tenures(control: &Control, next: Tenures) -> bool {
    let stored = control.replace_file(FILE, next.encode()).await;
    if stored {
        control.tenures.replace(next);
    }
    stored
}
