//! Key and byte counts per bucket, without a scan. Each replica keeps [`Counters`] for its
//! partition, and [`combine`] computes the cluster's totals from the nodes' reports.

mod counters;
mod report;
mod summary;

pub use counters::{BUCKETS_MAX, Counters};
pub use report::{
    BucketUsage, ClusterUsage, NodeUsage, PartitionUsage, UsageQuery, UsageReport, combine,
};
pub use summary::{RecordSummary, Visibility};
