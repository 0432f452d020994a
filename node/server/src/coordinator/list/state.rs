//! Computes an ETag for a hash range from its Merkle tree sums, so that clients can detect changes.
//!
//! In each partition a majority of the owners must have the same sum. That sum includes every write
//! that a majority acknowledged, since one of these owners has the write and the others hold the
//! same data.

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kvasir_core::merkle::{self, Subtree};
use kvasir_core::ring::Partition;
use tokio::time::Instant;

use crate::coordinator::request::SubtreeState;
use crate::coordinator::worker::Worker;
use crate::peer::{Reply, Request};

/// The most partitions that a range may span. For a larger range, reading the data is as quick as
/// querying its state.
const PARTITIONS_MAX: u32 = 256;
const MAX_CONCURRENT_PARTITIONS: usize = 16;

/// Returns the state of a hash range, or `None` if it cannot be determined by the deadline.
pub async fn subtree_state(
    worker: &Worker,
    subtree: Subtree,
    deadline: Instant,
) -> Option<SubtreeState> {
    let view = worker.views.load();

    let document = view.formed.as_ref()?.ring.document();
    let k = document.partition_bits;
    let (first, last) = subtree.range();
    let [first, last] = [first, last].map(|hash| Partition::from_hash(hash, k).index);
    if last - first >= PARTITIONS_MAX {
        return None;
    }
    let sums = (first..=last).map(|index| sum(worker, subtree, Partition { k, index }, deadline));
    let sums = stream::iter(sums.map(|sum| async { sum.await.ok_or(()) }))
        .buffer_unordered(MAX_CONCURRENT_PARTITIONS);
    let replicas = *document.replica_range().start();
    let total = sums.try_fold((0, replicas), |(total, fewest), (sum, owners)| async move {
        Ok((total ^ sum, fewest.min(owners)))
    });
    let (sum, owners) = total.await.ok()?;
    let key = &view.formed.as_ref()?.token_key;
    // Mix in the last bucket clear, which affects reads long before it changes the trees.
    let cleared = worker.views.load().formed.as_ref()?.ring.document().clears.latest();
    let etag = merkle::range_state(key, document.cluster_id, subtree, sum ^ cleared);
    Some(SubtreeState { etag, owners, replicas })
}

/// Returns the sum on which a majority of a partition's owners agree for its share of the range,
/// and how many owners responded.
async fn sum(
    worker: &Worker,
    subtree: Subtree,
    partition: Partition,
    deadline: Instant,
) -> Option<(u64, u32)> {
    let plan = worker.plan_partition(worker.views.load(), b"", partition).ok()?;
    if plan.resize().is_some() {
        return None;
    }
    let tree_node =
        if subtree.depth > partition.k { subtree } else { Subtree::from_partition(partition) };
    let requests = plan.readers().map(|owner| async {
        if owner.node == plan.view.me {
            let sum = worker.replica.merkle().sum(tree_node)?;
            return worker.check_entry(&plan).ok().map(|()| sum);
        }
        match worker.call(&plan, owner.node, Request::Sum(tree_node), deadline).await {
            Ok(Reply::Sum(sum)) => sum,
            _ => None,
        }
    });
    let sums: Vec<u64> = join_all(requests).await.into_iter().flatten().collect();
    let votes = |sum: &&u64| sums.iter().filter(|other| *other == *sum).count();
    let sum = sums.iter().find(|sum| 2 * votes(sum) > plan.replicas() as usize)?;
    Some((*sum, sums.len() as u32))
}
