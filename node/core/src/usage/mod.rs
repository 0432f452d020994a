//! Keys and bytes per bucket, without a scan: each replica keeps [`Counters`] for each partition, and [`combine`] makes the
//! cluster's from what the nodes report.

mod counters;
mod report;

pub use counters::{BUCKETS_MAX, Counters};
pub use report::{
    BucketUsage, ClusterUsage, NodeUsage, PartitionUsage, Report, Selection, combine,
};
