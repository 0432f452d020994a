//! A small durable file that records the *tenure* to which each partition's local data belongs. A
//! tenure is one period in which this node owns the partition, named by its first epoch.
//!
//! Data from an earlier tenure is never served, merged or streamed. Before a cluster document that
//! begins a new tenure takes effect, the node drops the partition's data and records the tenure. If
//! the node already owned the partition (a rebuild), requests are blocked in between, because a
//! read would treat the dropped keys as absent. The one exception is a corrupted replica, which
//! takes its readable data into its rebuild.
//!
//! Tenures of epoch 1 need no record, since every founding member starts with them.

use std::collections::BTreeMap;

use kvasir_core::id::NodeId;
use kvasir_core::ring::document::recoveries::era_start;
use kvasir_core::ring::moves::{self, ReplicaAction, Resize};
use kvasir_core::ring::{Document, Partition, Slot};

pub const FILE: &str = "tenures";
/// The first epoch of the recorded tenure, per partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tenures(BTreeMap<Partition, u64>);

impl Tenures {
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        postcard::from_bytes(bytes).map(Self).map_err(|error| error.to_string())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&self.0).expect("a map of numbers always encodes")
    }

    /// Returns the recorded tenure of `partition`, or of the partition that it was split from.
    fn recorded(&self, partition: Partition) -> Option<u64> {
        let mut ancestor = partition;
        loop {
            if let Some(since) = self.0.get(&ancestor) {
                return Some(*since);
            }
            ancestor = Partition { k: ancestor.k.checked_sub(1)?, index: ancestor.index >> 1 };
        }
    }

    /// Returns the tenures of `me` that must be recorded. Excludes the initial ones, and those up
    /// to the epoch `floor`, whose data is stale and never used.
    pub(super) fn from_document(document: &Document, me: NodeId, floor: u64) -> Self {
        let entries = Partition::all(document.partition_bits).zip(&document.table);
        let recorded = |since: &u64| *since > floor.max(1);
        let recorded = entries
            .filter_map(|(partition, entry)| Some((partition, entry.tenure(me).filter(recorded)?)));
        Self(recorded.collect())
    }

    /// Whether `me` is rebuilding a replica that it has held without a gap or a rollback. Its data
    /// then includes nothing that the other owners have erased.
    pub(super) fn continues(
        &self,
        document: &Document,
        me: NodeId,
        partition: Partition,
        floor: u64,
    ) -> bool {
        let Some(entry) = document.entry(partition) else { return false };
        // In the merge of a recovery, only a corrupted holder gets a tenure after the first epoch.
        if entry.resize == Some(Resize::Recovering) {
            let recovered = era_start(document.epoch);
            return Some(floor) < recovered && entry.tenure(me) > recovered;
        }
        entry.moving().is_some_and(|(_, slot)| {
            slot.named_nodes().all(|node| node == me)
                && slot.since > floor
                && slot.since <= self.recorded(partition).unwrap_or(1)
        })
    }

    /// Returns the partitions in which `next` begins a tenure, and whose data must be dropped.
    pub(super) fn begun_in(&self, next: &Self) -> Vec<Partition> {
        let begins = |(partition, since): (&Partition, &u64)| {
            (self.recorded(*partition) != Some(*since)).then_some(*partition)
        };
        next.0.iter().filter_map(begins).collect()
    }
}

/// Whether the document shows that this node's unrecorded tenure may have begun earlier.
pub(super) fn is_lost(document: &Document, me: NodeId, partition: Partition, floor: u64) -> bool {
    let Some(entry) = document.entry(partition) else { return false };
    // A recovery keeps the new holder of a move, which may never have heard of that move.
    if entry.resize == Some(Resize::Recovering) {
        return false;
    }
    let action = |slot: &Slot| moves::replica_action(None, me, &slot.stage(), entry.version, floor);
    entry.slots.values().flatten().any(|slot| matches!(action(slot), ReplicaAction::Lost(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::view::tests::{first, me};

    fn partition(k: u8, index: u32) -> Partition {
        Partition { k, index }
    }

    #[test]
    fn tenures_up_to_the_floor_are_not_resumed() {
        let mut document = first();
        document.epoch = 5;
        let entry = &mut document.table[0];
        entry.version = 5;
        let slots = entry.slots.get_mut("dc1").expect("a data center");
        slots[0] = slots[0].with_stage(slots[0].stage().replace(me(), 5));
        let (first, with_floor) =
            (partition(1, 0), |floor| Tenures::from_document(&document, me(), floor));
        let begins = Tenures(BTreeMap::from([(first, 5)]));
        assert_eq!([with_floor(0), with_floor(4)], [begins.clone(), begins]);
        assert_eq!([with_floor(5), with_floor(u64::MAX)], [Tenures::default(), Tenures::default()]);
        assert!(!is_lost(&document, me(), first, 4), "step 1 of a rebuild begins it");
        assert!(is_lost(&document, me(), first, 5), "the node may have begun the tenure earlier");
        let slots = document.table[0].slots.get_mut("dc1").expect("a data center");
        slots[0] = Slot::stable(me(), 4);
        assert!(is_lost(&document, me(), first, 0), "a stable slot implies that the tenure began");
    }

    #[test]
    fn new_tenure_drops_data_but_doubling_does_not() {
        let recorded = Tenures(BTreeMap::from([(partition(3, 2), 7), (partition(3, 5), 4)]));
        assert_eq!(Tenures::decode(&recorded.encode()).unwrap(), recorded);
        let same = Tenures(BTreeMap::from([(partition(3, 2), 7)]));
        assert!(recorded.begun_in(&same).is_empty(), "an ended tenure is ignored");
        let again = Tenures(BTreeMap::from([(partition(3, 2), 9), (partition(3, 6), 9)]));
        assert_eq!(recorded.begun_in(&again), [partition(3, 2), partition(3, 6)]);
        let halves = Tenures(BTreeMap::from([(partition(4, 4), 7), (partition(4, 5), 7)]));
        assert!(recorded.begun_in(&halves).is_empty());
        let gained = Tenures(BTreeMap::from([(partition(4, 4), 8)]));
        assert_eq!(recorded.begun_in(&gained), [partition(4, 4)]);
    }
}
