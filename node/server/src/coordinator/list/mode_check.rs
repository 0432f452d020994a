//! Checks whether changing a bucket's mode would change the values that its keys return.
//!
//! The mode decides how stored siblings are read, so last-write-wins would permanently hide all but
//! one of them. Keys with one value read the same in every mode.
//!
//! A partition is listed on all its owners, or else on a majority of them. Without one, every
//! reachable copy is listed, including fallback replicas. Versions that only unreachable nodes hold
//! are missed: waiting for those nodes would keep a new bucket or Redis database unusable.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use kvasir_core::id::NodeId;
use kvasir_core::list::{ListPosition, MergedKey, merge};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{BucketName, Partition};
use kvasir_core::usage::{UsageQuery, combine};
use kvasir_core::version::{Group, Shape};
use tokio::time::Instant;

use super::conflict_mode;
use super::memory::PageMemory;
use super::scan::{CHUNK_BYTES, Scanner};
use crate::coordinator::request::ListRequest;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::survey::survey;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::{Worker, serves_clients};
use crate::peer::{Refusal, Scan};

const COUNT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to list keys. With the mode change itself, this must fit a request's default timeout.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const PAGE_KEYS: usize = 1_000;
const MAX_CONCURRENT_PARTITIONS: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModeEffect {
    /// Every key would read as before.
    None,
    /// At least one key has concurrent versions, and would read differently.
    ChangesValues,
    /// The bucket has more keys than can be checked in time.
    TooManyKeys,
}

impl Worker {
    /// Compares how the keys of a bucket read as siblings and under last-write-wins. Fails if a
    /// node that seems to be up is needed, and does not list its keys.
    pub async fn mode_effect(&self, bucket: &BucketName) -> Result<ModeEffect, RequestError> {
        let view = self.views.load();
        let document = view.formed.as_ref().ok_or(RequestError::NotFormed)?.ring.document();
        serves_clients(&view)?;
        let selection = UsageQuery::Buckets(vec![bucket.clone()]);
        let replicas = *document.replica_range().start() as usize;
        let until = Instant::now() + COUNT_TIMEOUT;
        let mut reports =
            survey((&self.peers, &view), selection.clone(), replicas / 2, until).await;
        let own = self.replica.usage_report(&self.views.load(), &self.hint_store, &selection);
        reports.insert(view.me, own);
        // Not the combined count, in which stale replicas can outvote the one that has the keys.
        let mut counts = reports.values().flat_map(|report| &report.partitions);
        if counts.all(|(_, usage)| !usage.buckets.contains_key(bucket))
            && combine(document.partition_bits, reports.values()).complete
        {
            return Ok(ModeEffect::None);
        }
        let mut empty_replicas = BTreeMap::<Partition, usize>::new();
        let mut occupied = BTreeSet::new();
        for (partition, usage) in reports.values().flat_map(|report| &report.partitions) {
            if usage.unnamed.is_none() && !usage.buckets.contains_key(bucket) {
                *empty_replicas.entry(*partition).or_default() += 1;
            } else {
                occupied.insert(*partition);
            }
        }
        let name = Bytes::copy_from_slice(bucket.as_bytes());
        let check = ModeCheck {
            worker: self,
            request: ListRequest::keys(name, 0, PAGE_KEYS, Instant::now() + LIST_TIMEOUT),
            responders: reports.into_keys().collect(),
            listed_keys: Cell::new(0),
        };
        let may_have_keys = |partition: &Partition| {
            occupied.contains(partition)
                || document.reshaping().is_some()
                || empty_replicas.get(partition).is_none_or(|empty| *empty <= replicas / 2)
        };
        check.run(Partition::all(document.partition_bits).filter(may_have_keys)).await
    }
}

struct ModeCheck<'a> {
    worker: &'a Worker,
    request: ListRequest,
    /// The members that have just reported their counts, including this node.
    responders: BTreeSet<NodeId>,
    listed_keys: Cell<usize>,
}

/// Merged keys, and where to continue unless the partition has ended.
type MergedPage = (Vec<MergedKey>, Option<ListPosition>);

impl ModeCheck<'_> {
    async fn run(
        &self,
        partitions: impl Iterator<Item = Partition>,
    ) -> Result<ModeEffect, RequestError> {
        let checks = partitions.map(|partition| self.check_partition(partition));
        let mut effects = stream::iter(checks).buffer_unordered(MAX_CONCURRENT_PARTITIONS);
        while let Some(effect) = effects.next().await {
            match effect {
                Ok(ModeEffect::None) => {}
                // With few keys, a silent node used up the time, and a retry can succeed.
                Err(_) if self.is_overdue() && self.listed_keys.get() >= PAGE_KEYS => {
                    return Ok(ModeEffect::TooManyKeys);
                }
                effect => return effect,
            }
        }
        Ok(ModeEffect::None)
    }

    fn is_overdue(&self) -> bool {
        Instant::now() >= self.request.deadline
    }

    async fn check_partition(&self, partition: Partition) -> Result<ModeEffect, RequestError> {
        let (worker, bucket) = (self.worker, &self.request.bucket);
        let mut position = Some(ListPosition::at_hash(partition.range().0));
        while let Some(from) = position.filter(|position| partition.contains(position.hash)) {
            // Planned for each page, because the partition may move or split meanwhile.
            let view = worker.views.load();
            let document = view.formed.as_ref().ok_or(RequestError::NotFormed)?.ring.document();
            let plan =
                worker.plan_partition(view.clone(), bucket, document.partition_of(from.hash))?;
            if self.is_overdue() {
                return Err(plan.deadline_error(false));
            }
            let (scanned, (keys, next)) = self.scan(plan, &from).await?;
            let (mode, now_ms) = (conflict_mode(document, bucket), worker.replica.now_ms());
            let exists = |key: &&MergedKey| !mode.view(&key.shape, now_ms).groups.is_empty();
            if keys.iter().filter(exists).any(|key| depends_on_mode(&key.shape, now_ms)) {
                return Ok(ModeEffect::ChangesValues);
            }
            self.listed_keys.update(|count| count + keys.len());
            position = next.or_else(|| ListPosition::after_hash(scanned.range().1));
            // Yield explicitly, because a page that is served from local memory never does.
            tokio::task::yield_now().await;
        }
        Ok(ModeEffect::None)
    }

    /// Returns a page, and the partition that it belongs to.
    async fn scan(
        &self,
        plan: Plan,
        from: &ListPosition,
    ) -> Result<(Partition, MergedPage), RequestError> {
        let owners = plan.readers().filter(|owner| self.is_serving(&plan, owner.node)).count();
        if owners < plan.majority() as usize {
            return Ok((plan.route.partition, self.scan_reachable(&plan, from).await?));
        }
        let (worker, request) = (self.worker, &self.request);
        // Owners that have just returned can be a majority, and still lack the sloppy writes.
        let has_all = owners == plan.owners.len();
        let level = if has_all { ConsistencyLevel::All } else { ConsistencyLevel::Quorum };
        let memory = &PageMemory::new(&worker.serial.memory.pages);
        let scanner =
            Scanner { worker, request, level, sloppy: false, chunk_bytes: CHUNK_BYTES, memory };
        let (plan, chunk) = scanner.scan_chunk(plan, from, PAGE_KEYS).await?;
        Ok((plan.route.partition, (chunk.keys, chunk.next)))
    }

    /// Whether a member has just responded, and serves data.
    fn is_serving(&self, plan: &Plan, node: NodeId) -> bool {
        node == plan.view.me || (self.responders.contains(&node) && plan.view.rank(node) < 2)
    }

    /// Merges the pages of all members that are up. A sloppy quorum is not enough, since earlier
    /// writes may have chosen other fallback nodes than it would.
    async fn scan_reachable(
        &self,
        plan: &Plan,
        from: &ListPosition,
    ) -> Result<MergedPage, RequestError> {
        let members = plan.formed.ring.document().members.keys().copied();
        // A member that gossip considers alive may only have been too slow to report.
        let nodes = members
            .filter(|&node| self.is_serving(plan, node) || plan.view.rank(node) == 0)
            .filter(|&node| plan.owner(node).is_none_or(|owner| owner.reads));
        let scans = nodes.map(|node| async move {
            let scan = Scan {
                bucket: self.request.bucket.clone(),
                prefix: Bytes::new(),
                from: from.clone(),
                values: false,
                fallback: plan.owner(node).is_none(),
                rows: PAGE_KEYS as u32,
                bytes: CHUNK_BYTES,
            };
            (node, self.worker.scan_replica(plan, node, scan, self.request.deadline).await)
        });
        let (mut pages, mut failed) = (Vec::new(), 0);
        for (node, scanned) in join_all(scans).await {
            match scanned {
                Ok(scanned) => pages.push(scanned.page),
                // It has stopped, and gossip has not noticed yet.
                Err(Refusal::NotServing(_)) if !self.responders.contains(&node) => {}
                Err(_) => failed += 1,
            }
        }
        if failed > 0 {
            let acks = pages.len() as u32;
            return Err(RequestError::QuorumNotReached {
                acks,
                required: acks + failed,
                shortages: Vec::new(),
                unreachable: Vec::new(),
                may_be_stored: false,
            });
        }
        Ok(merge(pages))
    }
}

fn depends_on_mode(shape: &Shape, now_ms: u64) -> bool {
    let visible = |group: Group<'_>| (group.sibling.payload.clone(), group.expires_ms);
    let siblings = shape.view(now_ms).groups.into_iter().map(visible);
    !siblings.eq(shape.latest_view(now_ms).groups.into_iter().map(visible))
}
