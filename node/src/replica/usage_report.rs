//! What this node reports of its counts.

use kvasir_core::ring::{Document, Partition};
use kvasir_core::usage::{NodeUsage, PartitionUsage, Report, Selection};

use super::hint_store::StandIns;
use super::local::Replica;
use super::moving::is_whole;
use super::view::View;

impl Replica {
    /// The response to a node that adds up the cluster's counts.
    pub fn usage_report(&self, view: &View, hints: &StandIns, selection: &Selection) -> Report {
        if *selection == Selection::Node {
            let stores = [self.store().stats(), hints.store().stats()];
            let disk_bytes = stores.iter().map(|store| store.table_bytes + store.log_bytes).sum();
            let keys = self.total_usage(view).map(|total| total.keys());
            return Report { node: Some(NodeUsage { keys, disk_bytes }), partitions: Vec::new() };
        }
        let Some(ring) = view.formed.as_ref().map(|formed| &formed.ring) else {
            return Report::default();
        };
        let serves = |partition: &Partition| {
            ring.is_reader(*partition, view.me)
                && view.unused(*partition).is_none()
                && !view.closed.contains(partition)
        };
        let served = Partition::all(ring.document().partition_bits).filter(serves);
        let counted =
            |partition| Some((partition, self.usage_of(ring.document(), partition, selection)?));
        Report { node: None, partitions: served.filter_map(counted).collect() }
    }

    /// Of all replicas on this node; none while some are uncounted.
    pub fn total_usage(&self, view: &View) -> Option<PartitionUsage> {
        let mut total = PartitionUsage::default();
        for partition in self.usage().partitions() {
            total.add(self.usage_of(
                view.formed.as_ref()?.ring.document(),
                partition,
                &Selection::AllBuckets,
            )?);
        }
        Some(total)
    }

    /// Records of cleared buckets that are still to be erased.
    pub fn cleared_records(&self) -> u64 {
        let (usage, clears) = (self.usage(), self.clears());
        let of = |partition| {
            usage.of(partition, |counters| {
                counters.cleared(&clears).map(|(_, records)| records).sum::<u64>()
            })
        };
        usage.partitions().into_iter().filter_map(of).sum()
    }

    /// Whether the bucket was cleared and has had no write in this partition since, so that a scan would read only garbage.
    pub fn is_emptied(&self, bucket: &[u8], partition: Partition) -> bool {
        let incarnation = self.incarnation(bucket);
        incarnation > 0
            && self.usage().of(partition, |counters| counters.may_hold(bucket, incarnation))
                == Some(false)
            && is_whole(self.store(), partition)
    }

    fn usage_of(
        &self,
        document: &Document,
        partition: Partition,
        selection: &Selection,
    ) -> Option<PartitionUsage> {
        let now_ms = self.now_ms();
        self.usage()
            .of(partition, |counters| counters.usage(document, selection, now_ms))?
            .filter(|_| is_whole(self.store(), partition))
    }
}
