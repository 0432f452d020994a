//! What this node holds of each bucket.

use kvasir_core::usage::BucketUsage;

use super::Page;
use crate::edge::admin::Metrics;

impl Page {
    pub(super) fn buckets(&mut self, metrics: &Metrics) {
        let named = metrics.usage.buckets.iter().map(|(name, usage)| (name.to_string(), *usage));
        let all =
            Vec::from_iter(named.chain(metrics.usage.unnamed.map(|usage| (String::new(), usage))));
        let labels = Vec::from_iter(all.iter().map(|(name, _)| [("bucket", name.as_str())]));
        let mut family = |name, help, of: fn(&BucketUsage) -> u64| {
            let values =
                labels.iter().zip(&all).map(|(labels, (_, usage))| (&labels[..], of(usage) as f64));
            self.gauges(name, help, &Vec::from_iter(values));
        };
        family("bucket_keys", "Keys of which this node has a replica.", |usage| usage.keys);
        family("bucket_bytes", "Size of this node's records before compression.", |usage| {
            usage.bytes
        });
        let help = "Records of cleared buckets that this node has yet to erase.";
        self.gauge("bucket_cleared_records", help, metrics.cleared_records as f64);
    }
}
