//! What nodes tell each other of their counts, and the cluster's counts that follow from it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ring::{BucketName, Partition};

/// What a bucket holds, counting one replica of each key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BucketUsage {
    /// Keys that a read finds.
    pub keys: u64,
    /// Those of them that have a TTL.
    pub expiring: u64,
    /// Keys, with the deleted and expired ones that are not reclaimed yet.
    pub records: u64,
    /// Of all records with their keys and metadata, before compression.
    pub bytes: u64,
}

impl std::ops::AddAssign for BucketUsage {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.expiring = self.expiring.saturating_add(other.expiring);
        self.records = self.records.saturating_add(other.records);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// What one node holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeUsage {
    /// Keys of which it has a replica; none while it is counting them.
    pub keys: Option<u64>,
    /// SSTables and commit logs.
    pub disk_bytes: u64,
}

/// One replica of a partition, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionUsage {
    pub buckets: BTreeMap<BucketName, BucketUsage>,
    /// The buckets that were too many to be counted by name, if any that was asked for may be among them.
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

    /// Keeps the names of the `most` largest buckets that may be `shown`, and adds the others to the unnamed ones.
    pub fn name_only(&mut self, most: usize, shown: impl Fn(&[u8]) -> bool) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.buckets));
        all.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
        for (name, usage) in all {
            match self.buckets.len() < most && shown(name.as_bytes()) {
                true => _ = self.buckets.insert(name, usage),
                false => *self.unnamed.get_or_insert_default() += usage,
            }
        }
    }
}

/// What a node is asked for. The order of variants is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// Its [`NodeUsage`].
    Node,
    Buckets(Vec<BucketName>),
    AllBuckets,
}

/// Its response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub node: Option<NodeUsage>,
    /// The partitions that it serves reads of, and has counted.
    pub partitions: Vec<(Partition, PartitionUsage)>,
}

/// `GET /v1/usage`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterUsage {
    /// Those that have records.
    pub buckets: BTreeMap<BucketName, BucketUsage>,
    /// If false, some partitions are missing from the counts.
    pub complete: bool,
}

/// Adds up the partitions of a ring of 2^`bits`. Each counts with the median of its replicas, which outvotes a stale one.
pub fn combine<'a>(bits: u8, reports: impl Iterator<Item = &'a Report>) -> ClusterUsage {
    let mut partitions: BTreeMap<Partition, Vec<&PartitionUsage>> = BTreeMap::new();
    for (partition, usage) in reports.flat_map(|report| &report.partitions) {
        partitions.entry(*partition).or_default().push(usage);
    }
    let mut total = ClusterUsage { complete: true, ..ClusterUsage::default() };
    for partition in Partition::all(bits) {
        let replicas = partitions.remove(&partition).unwrap_or_default();
        let whole = replicas.iter().filter(|replica| replica.unnamed.is_none());
        total.complete &= whole.clone().next().is_some();
        let mut buckets: BTreeMap<&BucketName, Vec<BucketUsage>> = BTreeMap::new();
        for (name, usage) in replicas.iter().flat_map(|replica| &replica.buckets) {
            buckets.entry(name).or_default().push(*usage);
        }
        for (name, mut counts) in buckets {
            counts.extend(
                whole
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

    /// The keys of one bucket, from those of each replica in a ring of two partitions.
    fn keys(replicas: &[(u32, u64)]) -> (u64, bool) {
        let partitions = replicas.iter().map(|&(index, keys)| {
            let usage = BucketUsage { keys, records: keys, ..BucketUsage::default() };
            let buckets =
                (keys > 0).then(|| (BucketName::new(b"b").unwrap(), usage)).into_iter().collect();
            (Partition { k: 1, index }, PartitionUsage { buckets, unnamed: None })
        });
        let total = combine(1, [Report { node: None, partitions: partitions.collect() }].iter());
        (total.buckets.values().map(|usage| usage.keys).sum(), total.complete)
    }

    #[test]
    fn a_stale_replica_is_outvoted_and_a_missing_partition_is_reported() {
        assert_eq!(keys(&[(0, 9), (0, 5), (0, 5), (1, 0), (1, 2), (1, 2)]), (7, true));
        assert_eq!(keys(&[(0, 9), (0, 0), (0, 0), (1, 2)]), (2, true));
        assert_eq!(keys(&[(0, 5), (0, 5)]), (5, false));
    }
}
