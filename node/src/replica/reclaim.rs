//! An owner's part in a round of reclaim (`docs/internals/expiry.md`).
//!
//! It keeps no state between requests: the leader holds the batch. Invariants: what it confirms is
//! durable, and it acts on a confirmation only in the term in which it gave it.

mod page;
mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use kvasir_core::reclaim::{
    Margins, OwnerState, ReclaimRequest, ReclaimResponse, RejectReason, SweepRequest, Term,
};
use kvasir_core::ring::Partition;
use kvasir_storage::{TableKey, WriteError};

use super::local::Replica;
use super::sweep::PIECE;
use super::view::{Formed, View};
use crate::planted::Bug;
pub use page::{Findings, PageScan};

/// One owner's side of reclaim. One per process.
pub struct Holder {
    replica: Arc<Replica>,
    boot: u64,
    /// Records erased since the start.
    pub erased: AtomicU64,
    /// Rows dropped from contexts since the start.
    pub folded: AtomicU64,
}

impl Holder {
    /// `boot` is this start of the node.
    pub fn new(replica: Arc<Replica>, boot: u64) -> Self {
        Self { replica, boot, erased: AtomicU64::new(0), folded: AtomicU64::new(0) }
    }

    fn term(&self) -> Term {
        let lost = self.replica.store().stats().quarantined_tables;
        Term { boot: self.boot, lost }
    }

    /// Responds to the leader of a partition, which may be this node.
    pub async fn respond(
        &self,
        view: &View,
        partition: Partition,
        request: ReclaimRequest,
    ) -> ReclaimResponse {
        self.try_respond(view, partition, request).await.unwrap_or_else(ReclaimResponse::Rejected)
    }

    async fn try_respond(
        &self,
        view: &View,
        partition: Partition,
        request: ReclaimRequest,
    ) -> Result<ReclaimResponse, RejectReason> {
        let formed = view.formed.as_ref().ok_or(RejectReason::OtherDocument)?;
        Ok(match request {
            ReclaimRequest::Begin { document } => {
                let term = self.term();
                let begin = self.begin(view, formed, partition, term);
                ReclaimResponse::Began(self.within(formed, (document, term), begin).await?)
            }
            ReclaimRequest::Sweep { document, term, page } => {
                let scan = self.sweep(formed, partition, page);
                ReclaimResponse::Page(self.within(formed, (document, term), scan).await?.page)
            }
            ReclaimRequest::Keys { hashes } => ReclaimResponse::Keys(self.keys(&hashes).await),
            ReclaimRequest::ConfirmRows { document, term, keys } => {
                let confirm = async { Ok(self.confirm_rows(formed, partition, keys).await) };
                let spent = self.within(formed, (document, term), confirm).await?;
                ReclaimResponse::RowsConfirmed {
                    generation: self.replica.generation().now(),
                    spent,
                }
            }
            ReclaimRequest::PruneRows { document, term, keys } => {
                let prune = async { Ok(self.prune_rows(formed, partition, keys).await) };
                let folded = self.within(formed, (document, term), prune).await?;
                self.folded.fetch_add(folded, Relaxed);
                ReclaimResponse::RowsPruned
            }
        })
    }

    /// Takes a step of a round that began under this document and term.
    ///
    /// # Errors
    /// Either has changed. An SSTable that was lost during the step may have held what it read.
    pub async fn within<T>(
        &self,
        formed: &Formed,
        (document, term): (u64, Term),
        step: impl Future<Output = Result<T, RejectReason>>,
    ) -> Result<T, RejectReason> {
        if document != formed.ring.document().base_epoch() {
            return Err(RejectReason::OtherDocument);
        }
        let check_term = || (term == self.term()).then_some(()).ok_or(RejectReason::OtherTerm);
        check_term()?;
        let done = step.await?;
        check_term().map(|()| done)
    }

    async fn begin(
        &self,
        view: &View,
        formed: &Formed,
        partition: Partition,
        term: Term,
    ) -> Result<OwnerState, RejectReason> {
        let replica = &self.replica;
        let (sequence, synced) = replica.store().sync();
        synced.await.map_err(store_failed)?;
        let (generation, began) = (replica.generation().now(), replica.generation().began());
        let highest = view.members.values().map(|m| m.report.generation).max().unwrap_or(0);
        if !Margins::RULE.confirms(generation, began, highest)
            && !replica.planted().is(Bug::EraseEarly)
        {
            return Err(RejectReason::JustStarted);
        }
        let (now_ms, tag, document) =
            (replica.now_ms(), replica.minter().tag(), formed.ring.document());
        let dead = replica.usage().of(partition, |counts| counts.dead_records(document, now_ms));
        Ok(OwnerState { sequence, generation, term, now_ms, tag, has_dead: dead != Some(Some(0)) })
    }

    /// Scans one page of the partition, and erases what the request permits.
    ///
    /// # Errors
    /// [`RejectReason::StoreFailed`].
    pub async fn sweep(
        &self,
        formed: &Arc<Formed>,
        partition: Partition,
        request: SweepRequest,
    ) -> Result<PageScan, RejectReason> {
        let (store, (first, last)) = (self.replica.store(), partition.range());
        let (from, last) = (request.range.0.max(first), request.range.1.min(last));
        let range = (TableKey::first_of(from), last.checked_add(1).map(TableKey::first_of));
        let scan = PageScan::new(formed.clone(), request, &self.replica);
        // A snapshot for the whole partition would keep compacted SSTables on disk for minutes.
        let swept =
            store.sweep(store.snapshot(), range, PIECE, scan).await.map_err(store_failed)?;
        let mut scan = swept.sweeper;
        self.erased.fetch_add(scan.findings.erased, Relaxed);
        scan.page.dead.sort_unstable();
        scan.page.next = swept.next.as_ref().map(TableKey::hash);
        Ok(scan)
    }

    /// The stored keys with these ring hashes, each with its bucket.
    async fn keys(&self, hashes: &[u64]) -> Vec<(Bytes, Bytes)> {
        let (store, mut keys) = (self.replica.store(), Vec::new());
        let snapshot = store.snapshot();
        for hash in hashes {
            let (from, to) =
                (TableKey::first_of(*hash), hash.checked_add(1).map(TableKey::first_of));
            // What cannot be read is repaired by the rebuild that follows.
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
