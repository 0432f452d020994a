//! Whether a part of the ring has changed: a text out of the sums of the Merkle trees there.
//!
//! In each partition a majority of the owners must have the same sum. A write that a majority acknowledged is then in it,
//! since one of them has it and the others hold the same.

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kvasir_core::merkle::{self, Node};
use kvasir_core::ring::Partition;
use tokio::time::Instant;

use super::request::PartState;
use super::worker::Worker;
use crate::peer::{Reply, Request};

/// Partitions of which one part may consist: a larger one is read as quickly as it is asked for.
const PARTITIONS_MAX: u32 = 256;
/// Partitions that are asked for at once.
const AT_ONCE: usize = 16;

/// The state of a part; none where it is not to be had by the deadline.
pub async fn state(worker: &Worker, part: Node, deadline: Instant) -> Option<PartState> {
    let view = worker.views.load();

    let document = view.formed.as_ref()?.ring.document();
    let k = document.partition_bits;
    let (first, last) = part.range();
    let [first, last] = [first, last].map(|hash| Partition::of(hash, k).index);
    if last - first >= PARTITIONS_MAX {
        return None;
    }
    let sums = (first..=last).map(|index| sum(worker, part, Partition { k, index }, deadline));
    let sums =
        stream::iter(sums.map(|sum| async { sum.await.ok_or(()) })).buffer_unordered(AT_ONCE);
    let replicas: u32 = document.replication.values().sum();
    let all = sums.try_fold((0, replicas), |(all, fewest), (sum, owners)| async move {
        Ok((all ^ sum, fewest.min(owners)))
    });
    let (sum, owners) = all.await.ok()?;
    let key = &view.formed.as_ref()?.token_key;
    // A clear changes what is read long before it changes the trees.
    let cleared = worker.views.load().formed.as_ref()?.ring.document().clears.latest();
    let etag = merkle::state(key, document.cluster_id, part, sum ^ cleared);
    Some(PartState { etag, owners, replicas })
}

/// What most owners of a partition say of the part of it that is asked for, and how many responded.
async fn sum(
    worker: &Worker,
    part: Node,
    partition: Partition,
    deadline: Instant,
) -> Option<(u64, u32)> {
    let plan = worker.plan_partition(worker.views.load(), b"", partition).ok()?;
    let node = if part.depth > partition.k { part } else { Node::of(partition) };
    let asked = plan.readers().map(|owner| async {
        if owner.node == plan.view.me {
            let sum = worker.replica.trees().sum(node)?;
            return worker.check(&plan).ok().map(|()| sum);
        }
        match worker.call(&plan, owner.node, Request::Sum(node), deadline).await {
            Ok(Reply::Sum(sum)) => sum,
            _ => None,
        }
    });
    let said: Vec<u64> = join_all(asked).await.into_iter().flatten().collect();
    let same = |sum: &&u64| said.iter().filter(|other| *other == *sum).count();
    let sum = said.iter().find(|sum| 2 * same(sum) > plan.replicas() as usize)?;
    Some((*sum, said.len() as u32))
}
