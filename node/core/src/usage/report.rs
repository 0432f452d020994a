//! The usage reports that nodes exchange, and the cluster totals computed from them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ring::{BucketName, Partition};

/// A bucket's usage, counting one replica of each key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BucketUsage {
    /// Keys that a read finds.
    pub keys: u64,
    /// Keys that have a TTL.
    pub expiring: u64,
    /// All keys, including deleted and expired ones that have not been reclaimed.
    pub records: u64,
    /// The uncompressed size of all records, including keys and metadata.
    pub bytes: u64,
}

/// A listing decodes every element of every collection, so it is quick only up to this size.
const QUICK_LISTING_MAX_BYTES: u64 = 4 << 20;

impl BucketUsage {
    /// Whether one page of `page_keys` lists the whole bucket, and takes little time.
    pub fn is_quick_to_list(&self, page_keys: usize) -> bool {
        self.records <= page_keys as u64 && self.bytes <= QUICK_LISTING_MAX_BYTES
    }
}

impl std::ops::AddAssign for BucketUsage {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.expiring = self.expiring.saturating_add(other.expiring);
        self.records = self.records.saturating_add(other.records);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeUsage {
    /// Keys of which the node has a replica, or `None` while it is counting them.
    pub keys: Option<u64>,
    /// SSTables and commit logs.
    pub disk_bytes: u64,
}

/// The usage of one replica of a partition, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionUsage {
    pub buckets: BTreeMap<BucketName, BucketUsage>,
    /// The total of the buckets beyond the limit for counting by name. Present only if it may
    /// include a requested bucket.
    pub unnamed: Option<BucketUsage>,
}

impl PartitionUsage {
    pub fn add(&mut self, other: Self) {
        other
            .buckets
            .into_iter()
            .for_each(|(name, usage)| *self.buckets.entry(name).or_default() += usage);
        other.unnamed.into_iter().for_each(|usage| *self.unnamed.get_or_insert_default() += usage);
    }

    pub fn keys(&self) -> u64 {
        self.buckets.values().chain(&self.unnamed).map(|usage| usage.keys).sum()
    }

    /// Keeps the `limit` largest visible buckets by name, and adds the rest to `unnamed`.
    pub fn keep_largest_names(&mut self, limit: usize, is_visible: impl Fn(&[u8]) -> bool) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.buckets));
        all.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
        for (name, usage) in all {
            match self.buckets.len() < limit && is_visible(name.as_bytes()) {
                true => _ = self.buckets.insert(name, usage),
                false => *self.unnamed.get_or_insert_default() += usage,
            }
        }
    }
}

/// A request for a node's usage. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageQuery {
    Node,
    Buckets(Vec<BucketName>),
    AllBuckets,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    pub node: Option<NodeUsage>,
    /// The partitions that the node serves reads of and has finished counting.
    pub partitions: Vec<(Partition, PartitionUsage)>,
}

/// The response to `GET /v1/usage`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterUsage {
    /// The buckets that have records.
    pub buckets: BTreeMap<BucketName, BucketUsage>,
    /// If false, some partitions are missing from the counts.
    pub complete: bool,
}

/// Sums the usage of all 2^`bits` partitions. Each partition contributes the median of its
/// replicas, so a stale replica is outvoted.
pub fn combine<'a>(bits: u8, reports: impl Iterator<Item = &'a UsageReport>) -> ClusterUsage {
    let mut partitions: BTreeMap<Partition, Vec<&PartitionUsage>> = BTreeMap::new();
    for (partition, usage) in reports.flat_map(|report| &report.partitions) {
        partitions.entry(*partition).or_default().push(usage);
    }
    let mut total = ClusterUsage { complete: true, ..ClusterUsage::default() };
    for partition in Partition::all(bits) {
        let replicas = partitions.remove(&partition).unwrap_or_default();
        let fully_named = replicas.iter().filter(|replica| replica.unnamed.is_none());
        total.complete &= fully_named.clone().next().is_some();
        let mut buckets: BTreeMap<&BucketName, Vec<BucketUsage>> = BTreeMap::new();
        for (name, usage) in replicas.iter().flat_map(|replica| &replica.buckets) {
            buckets.entry(name).or_default().push(*usage);
        }
        for (name, mut counts) in buckets {
            counts.extend(
                fully_named
                    .clone()
                    .filter(|replica| !replica.buckets.contains_key(name))
                    .map(|_| BucketUsage::default()),
            );
            counts.sort_unstable();
            *total.buckets.entry(name.clone()).or_default() += counts[counts.len() / 2];
        }
    }
    total.buckets.retain(|_, usage| usage.records > 0);
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Combines (partition index, key count) reports for two partitions into (total, is complete).
    fn keys(replicas: &[(u32, u64)]) -> (u64, bool) {
        let partitions = replicas.iter().map(|&(index, keys)| {
            let usage = BucketUsage { keys, records: keys, ..BucketUsage::default() };
            let buckets =
                (keys > 0).then(|| (BucketName::new(b"b").unwrap(), usage)).into_iter().collect();
            (Partition { k: 1, index }, PartitionUsage { buckets, unnamed: None })
        });
        let total =
            combine(1, [UsageReport { node: None, partitions: partitions.collect() }].iter());
        (total.buckets.values().map(|usage| usage.keys).sum(), total.complete)
    }

    #[test]
    fn combine_outvotes_stale_replicas_and_flags_missing_partitions() {
        assert_eq!(keys(&[(0, 9), (0, 5), (0, 5), (1, 0), (1, 2), (1, 2)]), (7, true));
        assert_eq!(keys(&[(0, 9), (0, 0), (0, 0), (1, 2)]), (2, true));
        assert_eq!(keys(&[(0, 5), (0, 5)]), (5, false));
    }
}
