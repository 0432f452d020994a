//! An owner's side of a reclaim round, in which a partition's leader compares the owners' dead
//! records and has them erased (`docs/internals/expiry.md`).
//!
//! An owner keeps no state between requests; the leader keeps the list of records. An owner
//! confirms only durable data, and acts on a confirmation only in the same *term*, which ends when
//! the node restarts or loses an SSTable.

mod page;
mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use kvasir_core::reclaim::{
    EndedBoots, GenerationMargins, OwnerState, OwnerTerm, ReclaimRequest, ReclaimResponse,
    RejectReason, SweepRequest,
};
use kvasir_core::ring::Partition;
use kvasir_storage::{TableKey, WriteError};

use super::local::Replica;
use super::sweep::SWEEP_STEP;
use super::view::{ClusterView, FormedCluster};
use crate::planted::{Bug, is_planted};
pub use page::{PageFindings, PageScan};

/// Responds to reclaim requests. One per process.
pub struct ReclaimOwner {
    replica: Arc<Replica>,
    boot: u64,
    /// Records erased since startup.
    pub erased: AtomicU64,
    /// Rows (one actor's dots) dropped from causal contexts since startup.
    pub rows_pruned: AtomicU64,
}

impl ReclaimOwner {
    pub fn new(replica: Arc<Replica>, boot: u64) -> Self {
        Self { replica, boot, erased: AtomicU64::new(0), rows_pruned: AtomicU64::new(0) }
    }

    fn term(&self) -> OwnerTerm {
        let lost_tables = self.replica.store().stats().quarantined_tables;
        OwnerTerm { boot: self.boot, lost_tables }
    }

    /// Responds to the leader of a partition, which may be this node.
    pub async fn respond(
        &self,
        view: &ClusterView,
        partition: Partition,
        request: ReclaimRequest,
    ) -> ReclaimResponse {
        self.try_respond(view, partition, request).await.unwrap_or_else(ReclaimResponse::Rejected)
    }

    async fn try_respond(
        &self,
        view: &ClusterView,
        partition: Partition,
        request: ReclaimRequest,
    ) -> Result<ReclaimResponse, RejectReason> {
        let formed = view.formed.as_ref().ok_or(RejectReason::OtherDocument)?;
        Ok(match request {
            ReclaimRequest::Begin { document } => {
                let term = self.term();
                let begin = self.begin(view, formed, partition, term);
                ReclaimResponse::Began(self.run_step(formed, (document, term), begin).await?)
            }
            ReclaimRequest::Sweep { document, term, page } => {
                let scan = self.sweep(formed, partition, page, None);
                ReclaimResponse::SweepPage(
                    self.run_step(formed, (document, term), scan).await?.page,
                )
            }
            ReclaimRequest::Keys { hashes } => ReclaimResponse::Keys(self.keys(&hashes).await),
            ReclaimRequest::ConfirmRows { document, term, keys } => {
                let confirm = async { Ok(self.confirm_rows(formed, partition, keys).await) };
                let spent = self.run_step(formed, (document, term), confirm).await?;
                ReclaimResponse::RowsConfirmed {
                    generation: self.replica.generation().current(),
                    spent,
                }
            }
            ReclaimRequest::PruneRows { document, term, keys } => {
                let prune = async { Ok(self.prune_rows(formed, partition, keys).await) };
                let rows_pruned = self.run_step(formed, (document, term), prune).await?;
                self.rows_pruned.fetch_add(rows_pruned, Relaxed);
                ReclaimResponse::RowsPruned
            }
        })
    }

    /// Runs one step of a round. Fails unless the cluster document and the term are still the ones
    /// in which the round began. The term is checked again afterwards, because an SSTable lost
    /// during the step may have held the data that was read.
    pub async fn run_step<T>(
        &self,
        formed: &FormedCluster,
        (document, term): (u64, OwnerTerm),
        step: impl Future<Output = Result<T, RejectReason>>,
    ) -> Result<T, RejectReason> {
        if document != formed.ring.document().base_epoch() {
            return Err(RejectReason::OtherDocument);
        }
        let check_term = || (term == self.term()).then_some(()).ok_or(RejectReason::OtherTerm);
        check_term()?;
        let result = step.await?;
        check_term().map(|()| result)
    }

    async fn begin(
        &self,
        view: &ClusterView,
        formed: &FormedCluster,
        partition: Partition,
        term: OwnerTerm,
    ) -> Result<OwnerState, RejectReason> {
        let replica = &self.replica;
        let (sequence, synced) = replica.store().sync();
        synced.await.map_err(store_failed)?;
        let (generation, initial) =
            (replica.generation().current(), replica.generation().initial());
        let highest = view.members.values().map(|m| m.report.generation).max().unwrap_or(0);
        if !GenerationMargins::RULE.may_confirm(generation, initial, highest)
            && !is_planted(Bug::EraseEarly)
        {
            return Err(RejectReason::JustStarted);
        }
        let (now_ms, tag, document) =
            (replica.now_ms(), replica.dot_allocator().tag(), formed.ring.document());
        let dead = replica
            .usage()
            .with_counters(partition, |counts| counts.dead_records(document, now_ms));
        Ok(OwnerState { sequence, generation, term, now_ms, tag, has_dead: dead != Some(Some(0)) })
    }

    /// Scans one page of the partition, and erases the records that the request permits. Given the
    /// `ended` boots, it also finds the keys in which they have left something to fold or prune.
    pub async fn sweep(
        &self,
        formed: &Arc<FormedCluster>,
        partition: Partition,
        request: SweepRequest,
        ended: Option<EndedBoots>,
    ) -> Result<PageScan, RejectReason> {
        let (store, (first, last)) = (self.replica.store(), partition.range());
        let (from, last) = (request.range.0.max(first), request.range.1.min(last));
        let range = (TableKey::first_of(from), last.checked_add(1).map(TableKey::first_of));
        let scan = PageScan::new(formed.clone(), request, ended, &self.replica);
        // Take a snapshot per page, because one kept for the whole partition would pin compacted
        // SSTables on disk for minutes.
        let swept =
            store.sweep(store.snapshot(), range, SWEEP_STEP, scan).await.map_err(store_failed)?;
        let mut scan = swept.sweeper;
        self.erased.fetch_add(scan.findings.erased, Relaxed);
        scan.page.dead.sort_unstable();
        scan.page.next = swept.next.as_ref().map(TableKey::hash);
        Ok(scan)
    }

    /// Returns the bucket and name of the stored keys with these ring hashes.
    async fn keys(&self, hashes: &[u64]) -> Vec<(Bytes, Bytes)> {
        let (store, mut keys) = (self.replica.store(), Vec::new());
        let snapshot = store.snapshot();
        for hash in hashes {
            let (from, to) =
                (TableKey::first_of(*hash), hash.checked_add(1).map(TableKey::first_of));
            // Skip unreadable data, which the subsequent rebuild repairs.
            let Ok(chunk) = store.scan(&snapshot, &from, to.as_ref(), 8, usize::MAX).await else {
                continue;
            };
            keys.extend(chunk.entries.iter().map(|(key, _)| {
                (Bytes::copy_from_slice(key.bucket()), Bytes::copy_from_slice(key.key()))
            }));
        }
        keys
    }
}

fn store_failed(error: WriteError) -> RejectReason {
    tracing::debug!(%error, "the store cannot take part in a round of reclaim");
    RejectReason::StoreFailed
}

#[cfg(test)]
mod tests;
