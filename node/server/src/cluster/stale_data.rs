//! Stale data: the state of a volume that was rolled back, lost its data or fell behind the other
//! members. Stale replicas are not served, merged, streamed or written to. They are dropped and
//! rebuilt partition by partition (`kvasir_core::ring::moves`).
//!
//! The *floor* decides which replicas are usable. It is the highest epoch, chosen or accepted, that
//! this node learned of while recovering its votes. The volume may have forgotten part of any
//! *tenure* (period of ownership) that began up to the floor, but sees every later one from its
//! start. No data is used until the floor is known, and the floor never needs to be cleared.
//!
//! A [`StaleMarker`] is stored first, so that a crash before the votes are recovered loses nothing.

use std::cell::{Cell, RefCell};

use kvasir_core::id::NodeId;
use kvasir_core::ring::{Document, Partition};
use serde::{Deserialize, Serialize};

use crate::migrate;

pub const FILE: &str = "put-back";

/// The stored record that this volume's data is stale.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct StaleMarker {
    pub reason: String,
    /// `None` until the floor is known.
    pub floor: Option<u64>,
    /// Whether the fallback replicas are stale too, and have yet to be dropped.
    #[serde(rename = "withStandins")]
    pub includes_fallbacks: bool,
    /// The replicas that the volume held when it was started. Newer documents may have moved them
    /// to volumes that were rolled back too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<Partition>,
}

impl StaleMarker {
    /// Creates a marker with an unknown floor. Fallback replicas remain valid only if nothing but
    /// the store of owned data was lost.
    pub fn new(reason: &str, includes_fallbacks: bool) -> Self {
        Self { reason: reason.to_owned(), floor: None, includes_fallbacks, held: Vec::new() }
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data always has a JSON form")
    }

    pub fn decode(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes)
            .unwrap_or_else(|_| Self::new(&migrate::stale_reason(bytes), true))
    }
}

#[derive(Debug, Default)]
pub struct StaleData {
    pub(super) marker: RefCell<Option<StaleMarker>>,
    pub(super) held_at_start: RefCell<Vec<Partition>>,
    /// Caches the last check for stale replicas, as `(epoch, floor, result)`.
    owns_stale_replica: Cell<Option<(u64, u64, bool)>>,
}

impl StaleData {
    pub fn new(marker: Option<StaleMarker>) -> Self {
        Self { marker: RefCell::new(marker), ..Self::default() }
    }

    pub(super) fn note_stored_document(&self, document: &Document, me: NodeId) {
        let entries = Partition::all(document.partition_bits).zip(&document.table);
        let held = entries.filter(|(_, entry)| entry.contains_node(me));
        self.held_at_start.replace(held.map(|(partition, _)| partition).collect());
    }

    /// Only tenures above this epoch are usable. 0 for an intact volume, `None` while unknown.
    pub fn floor(&self) -> Option<u64> {
        self.marker.borrow().as_ref().map_or(Some(0), |marker| marker.floor)
    }

    pub fn has_marker(&self) -> bool {
        self.marker.borrow().is_some()
    }

    /// Returns why the data is stale, as long as this node owns a replica that is not rebuilt.
    pub fn reason(&self, document: Option<&Document>, me: NodeId) -> Option<String> {
        let marker = self.marker.borrow();
        let marker = marker.as_ref()?;
        let is_stale = match (marker.floor, document) {
            (Some(floor), Some(document)) => self.owns_stale_replica(document, me, floor),
            _ => true,
        };
        is_stale.then(|| marker.reason.clone())
    }

    /// Cached, because the partition table is long and this runs for every gossip message.
    fn owns_stale_replica(&self, document: &Document, me: NodeId, floor: u64) -> bool {
        let cached = self
            .owns_stale_replica
            .get()
            .filter(|cached| (cached.0, cached.1) == (document.epoch, floor));
        cached.map_or_else(
            || {
                let is_old = |since: u64| since <= floor;
                let is_stale =
                    document.table.iter().any(|entry| entry.tenure(me).is_some_and(is_old));
                self.owns_stale_replica.set(Some((document.epoch, floor, is_stale)));
                is_stale
            },
            |cached| cached.2,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::view::tests::{first, me};
    use kvasir_core::ring::Slot;

    #[test]
    fn marker_decodes_current_and_legacy_formats() {
        let finding = StaleMarker { floor: Some(7), ..StaleMarker::new("put back", false) };
        assert_eq!(StaleMarker::decode(&finding.encode()), finding);
        assert_eq!(StaleMarker::decode(b"put back"), StaleMarker::new("put back", true));
    }

    #[test]
    fn staleness_ends_when_the_last_replica_is_rebuilt() {
        let mut document = first();
        let with_floor =
            |floor| StaleData::new(Some(StaleMarker { floor, ..StaleMarker::new("old", true) }));
        assert_eq!(StaleData::default().floor(), Some(0));
        assert_eq!(StaleData::default().reason(Some(&document), me()), None);
        let unknown = with_floor(None);
        assert_eq!(unknown.floor(), None);
        assert_eq!(unknown.reason(None, me()), Some("old".into()));
        assert!(unknown.reason(Some(&document), me()).is_some());
        let known = with_floor(Some(3));
        for (epoch, index) in [(5, 0), (6, 1)] {
            assert!(known.reason(Some(&document), me()).is_some(), "a replica of epoch 1 is left");
            document.epoch = epoch;
            let slots = document.table[index].slots.get_mut("dc1").expect("a data center");
            slots[0] = Slot::stable(me(), epoch);
        }
        assert_eq!(known.reason(Some(&document), me()), None);
        let stranger = NodeId::from_bytes([2; 16]);
        assert_eq!(known.reason(Some(&document), stranger), None, "the node owns no stale replica");
    }
}
