//! The metrics of this node's usage per bucket.

use kvasir_core::usage::{BucketUsage, PartitionUsage};

use super::MetricsPage;

impl MetricsPage {
    pub fn buckets(&mut self, total: &PartitionUsage, cleared_records: u64) {
        let named = total.buckets.iter().map(|(name, usage)| (name.to_string(), *usage));
        let all = Vec::from_iter(named.chain(total.unnamed.map(|usage| (String::new(), usage))));
        let mut family = |name, help, field: fn(&BucketUsage) -> u64| {
            let rows = all.iter().map(|(bucket, usage)| (bucket.as_str(), field(usage)));
            self.gauges_by("bucket", name, help, rows);
        };
        family("bucket_keys", "Keys of which this node has a replica.", |usage| usage.keys);
        family("bucket_bytes", "Size of this node's records before compression.", |usage| {
            usage.bytes
        });
        let help = "Records of cleared buckets that this node has yet to erase.";
        self.gauge("bucket_cleared_records", help, cleared_records as f64);
    }
}
