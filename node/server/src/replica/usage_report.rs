//! This node's usage reports.

use kvasir_core::ring::{Document, Partition};
use kvasir_core::usage::{NodeUsage, PartitionUsage, UsageQuery, UsageReport};

use super::hint_store::HintStore;
use super::local::Replica;
use super::moving::is_intact;
use super::view::ClusterView;

impl Replica {
    /// Builds this node's response to a peer that is summing up the cluster's usage.
    pub fn usage_report(
        &self,
        view: &ClusterView,
        hints: &HintStore,
        selection: &UsageQuery,
    ) -> UsageReport {
        if *selection == UsageQuery::Node {
            let stores = [self.store().stats(), hints.store().stats()];
            let disk_bytes = stores.iter().map(|store| store.table_bytes + store.log_bytes).sum();
            let keys = self.total_usage(view).map(|total| total.keys());
            return UsageReport {
                node: Some(NodeUsage { keys, disk_bytes }),
                partitions: Vec::new(),
            };
        }
        let Some(ring) = view.formed.as_ref().map(|formed| &formed.ring) else {
            return UsageReport::default();
        };
        let serves = |partition: &Partition| {
            ring.is_reader(*partition, view.me)
                && view.unusable_reason(*partition).is_none()
                && !view.closed.contains(partition)
        };
        let served = Partition::all(ring.document().partition_bits).filter(serves);
        let counted = |partition| {
            Some((partition, self.partition_usage(ring.document(), partition, selection)?))
        };
        UsageReport { node: None, partitions: served.filter_map(counted).collect() }
    }

    /// Returns the usage of all local replicas, or `None` while some are uncounted.
    pub fn total_usage(&self, view: &ClusterView) -> Option<PartitionUsage> {
        let mut total = PartitionUsage::default();
        for partition in self.usage().partitions() {
            total.add(self.partition_usage(
                view.formed.as_ref()?.ring.document(),
                partition,
                &UsageQuery::AllBuckets,
            )?);
        }
        Some(total)
    }

    /// Returns the number of records in cleared buckets that have yet to be erased.
    pub fn cleared_records(&self) -> u64 {
        let (usage, clears) = (self.usage(), self.clears());
        let cleared_in = |partition| {
            usage.with_counters(partition, |counters| {
                counters.cleared(&clears).map(|(_, records)| records).sum::<u64>()
            })
        };
        usage.partitions().into_iter().filter_map(cleared_in).sum()
    }

    /// Whether the bucket was cleared and has had no write in this partition since, so that a scan
    /// would read only garbage.
    pub fn is_empty_since_clear(&self, bucket: &[u8], partition: Partition) -> bool {
        let incarnation = self.incarnation(bucket);
        incarnation > 0
            && self
                .usage()
                .with_counters(partition, |counters| counters.may_hold(bucket, incarnation))
                == Some(false)
            && is_intact(self.store(), partition)
    }

    fn partition_usage(
        &self,
        document: &Document,
        partition: Partition,
        selection: &UsageQuery,
    ) -> Option<PartitionUsage> {
        let now_ms = self.now_ms();
        self.usage()
            .with_counters(partition, |counters| counters.usage(document, selection, now_ms))?
            .filter(|_| is_intact(self.store(), partition))
    }
}
