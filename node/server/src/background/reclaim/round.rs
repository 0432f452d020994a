//! One reclaim *round*: a page-by-page scan of a partition on all its owners.
//!
//! The owners erase the *batch* of dead records that the previous round confirmed. The leader (this
//! node) compares the records that have died since, which become the next batch. Records on which
//! the owners differ are the batch's *exceptions*. A batch also lists *spent rows*: causal context
//! entries whose writes were all superseded, and which can be pruned.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join, join_all};
use futures_util::{StreamExt, stream};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{
    PendingFold, ReclaimBatch, ReclaimRequest, ReclaimResponse, SpentRows, SweepPage, SweepRequest,
    Watermark,
};
use kvasir_storage::TableKey;
use tokio::time::{Instant, sleep};

use super::folding::Folder;
use super::metrics::ReclaimMetrics;
use super::owners::{LedPartition, Owners};
use super::pace::ScanPacer;
use crate::replica::reclaim::PageFindings;
use crate::replica::{SWEEP_RETRY, SharedView};

const CONCURRENT_PROPOSALS: usize = 32;
/// A round is abandoned if an owner's store has had no capacity for its erasures for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a round of Paxos without commands, which decides a key's uncommitted proposal.
pub type EmptyPaxosRound = Box<dyn Fn(TableKey) -> LocalBoxFuture<'static, ()>>;

pub(super) struct RoundRunner<'a> {
    pub owners: &'a Owners,
    pub views: &'a SharedView,
    pub metrics: &'a ReclaimMetrics,
    pub pace: &'a ScanPacer,
    pub empty_round: EmptyPaxosRound,
    pub min_age: Duration,
}

/// The bytes that a batch may take.
#[derive(Clone, Copy)]
pub(super) struct BatchMemory {
    /// For its exceptions, and again for its keys to fold.
    pub keys: usize,
    pub rows: usize,
}

/// A batch that is due, and the generation that the owners must have reached to erase it.
pub(super) type DueBatch<'a> = (&'a ReclaimBatch, u64);

impl RoundRunner<'_> {
    /// Runs one round and returns the next batch, or `None` if an owner failed or is not ready.
    /// `due` may then be partly erased, and can be retried.
    pub async fn run(
        &self,
        led: &LedPartition,
        due: Option<DueBatch<'_>>,
        memory: BatchMemory,
    ) -> Option<ReclaimBatch> {
        let mut batch = self.begin(led).await?;
        let is_early =
            |min_generation| batch.owners().values().any(|owner| owner.generation < min_generation);
        let due = match due {
            Some((due, _)) if !due.is_valid_in(&batch) => {
                self.metrics.aborted.fetch_add(1, Relaxed);
                None
            }
            Some((_, min_generation)) if is_early(min_generation) => return None,
            due => due.map(|(due, _)| due),
        };
        let folder = Folder { owners: self.owners, views: self.views, partition: led.partition() };
        // Fold first, since pruning changes the fingerprints.
        if let Some(due) = due {
            folder.fold(due, self.metrics).await;
        }
        if let Some(rows) = due.map(ReclaimBatch::rows).filter(|rows| !rows.is_empty()) {
            let (document, keys) = (batch.document(), || rows.to_vec());
            let prune = |term| ReclaimRequest::PruneRows { document, term, keys: keys() };
            self.owners.request_all(led, &batch, prune).await?;
        }
        let (rows, foldable) = self.scan(led, &mut batch, due, memory).await?;
        let folds = folder.prepare(&batch, foldable).await;
        if !rows.is_empty() || !folds.is_empty() {
            batch.add_folds(folds);
            self.confirm_rows(led, &mut batch, rows).await?;
        }
        Some(batch)
    }

    /// Measures the dead records of a partition in which none can be erased now.
    pub async fn measure(&self, led: &LedPartition) {
        let (first, last) = led.partition().range();
        let (mut next, mut dead, mut bytes) = (Some(first), 0, 0);
        while let Some(from) = next {
            let request =
                SweepRequest { range: (from, last), erase: None, list: Watermark::default() };
            let scan = self.owners.local_owner.sweep(&led.formed, led.partition(), request, None);
            let Ok(scan) = scan.await else { return };
            (dead, bytes) = (dead + scan.findings.dead, bytes + scan.findings.dead_bytes);
            next = scan.page.next;
            let live_bytes = scan.findings.live_bytes + scan.findings.dead_bytes;
            self.pace.sleep_after(&PageFindings { live_bytes, ..PageFindings::default() }).await;
        }
        self.metrics.set_scanned(led.partition(), dead, bytes);
    }

    async fn begin(&self, led: &LedPartition) -> Option<ReclaimBatch> {
        let document = led.epoch();
        let begin = async |owner: &NodeId| match self
            .owners
            .request(led, *owner, ReclaimRequest::Begin { document })
            .await?
        {
            ReclaimResponse::Began(state) => Some((*owner, state)),
            _ => None,
        };
        // Query the local owner first, so that a leader that is not ready contacts no others.
        let own = begin(&led.view.me).await?;
        let others = led.owners.iter().filter(|owner| **owner != led.view.me);
        let others = join_all(others.map(begin)).await;
        let states: Option<BTreeMap<_, _>> = others.into_iter().chain([Some(own)]).collect();
        Some(ReclaimBatch::new(document, states?, self.min_age.as_millis() as u64))
    }

    /// Fills `batch`, erases `due`, and returns the spent rows and foldable keys of the leader.
    async fn scan(
        &self,
        led: &LedPartition,
        batch: &mut ReclaimBatch,
        due: Option<&ReclaimBatch>,
        memory: BatchMemory,
    ) -> Option<(Vec<SpentRows>, Vec<TableKey>)> {
        // Without dead records, only the leader scans, for uncommitted proposals and spent rows.
        let has_dead = batch.owners().values().any(|owner| owner.has_dead);
        let (mut rows, mut foldable, mut left) = (Vec::new(), Vec::new(), memory);
        let ((mut from, last), mut last_progress) = (led.partition().range(), Instant::now());
        let (mut dead, mut dead_bytes, due) = (0, 0, due.filter(|_| has_dead));
        loop {
            // Reload the view, because requests need the current generation, which may advance.
            let led = LedPartition::new(self.views.load(), led.partition())?;
            let (pages, mut findings) = self.read_pages(&led, (batch, due), from, has_dead).await?;
            let next = pages.iter().filter_map(|page| page.next).min();
            if next == Some(from) {
                (last_progress.elapsed() < STALL_TIMEOUT).then_some(())?;
                sleep(SWEEP_RETRY).await;
                continue;
            }
            if has_dead {
                let compared = next.map_or(last, |next| next - 1);
                let differing = batch.compare(&pages, compared, memory.keys / size_of::<u64>());
                self.owners.repair(&led, batch, &differing).await;
            }
            // Pages overlap if another owner's has ended earlier.
            for found in std::mem::take(&mut findings.spent_rows) {
                let is_new = rows.last().is_none_or(|last| led.hash(last) < led.hash(&found));
                if let Some(found) = found.truncated(left.rows).filter(|_| is_new) {
                    left.rows -= found.bytes();
                    rows.push(found);
                }
            }
            for key in std::mem::take(&mut findings.foldable) {
                let bytes = size_of::<PendingFold>() + key.as_bytes().len();
                if foldable.last() < Some(&key) && left.keys > 0 {
                    left.keys = left.keys.saturating_sub(bytes);
                    foldable.push(key);
                }
            }
            let proposals = stream::iter(std::mem::take(&mut findings.open_proposals));
            proposals.for_each_concurrent(CONCURRENT_PROPOSALS, &self.empty_round).await;
            (dead, dead_bytes) = (dead + findings.dead, dead_bytes + findings.dead_bytes);
            self.pace.sleep_after(&findings).await;
            let Some(next) = next else { break };
            (from, last_progress) = (next, Instant::now());
        }
        self.metrics.set_scanned(led.partition(), dead, dead_bytes);
        Some((rows, foldable))
    }

    /// Reads the page that begins at `from` on the leader and, if `all_owners` is set, on the other
    /// owners. Returns the pages in the order of the owners' IDs.
    async fn read_pages(
        &self,
        led: &LedPartition,
        (batch, due): (&ReclaimBatch, Option<&ReclaimBatch>),
        from: u64,
        all_owners: bool,
    ) -> Option<(Vec<SweepPage>, PageFindings)> {
        let (me, document, (_, last)) = (led.view.me, batch.document(), led.partition().range());
        let end = due.and_then(|due| due.erasure(me, from)).map_or(last, |(_, end)| end.min(last));
        let request = |owner| SweepRequest {
            range: (from, end),
            erase: due.and_then(|due| due.erasure(owner, from)).map(|(erasure, _)| erasure),
            list: batch.watermark(owner),
        };
        let others = batch.owners().iter().filter(|(owner, _)| all_owners && **owner != me);
        let others = join_all(others.map(async |(owner, state)| {
            let sweep = ReclaimRequest::Sweep { document, term: state.term, page: request(*owner) };
            match self.owners.request(led, *owner, sweep).await? {
                ReclaimResponse::SweepPage(page) => Some(page),
                _ => None,
            }
        }));
        let (local_owner, term) = (&self.owners.local_owner, batch.owners().get(&me)?.term);
        let own =
            local_owner.sweep(&led.formed, led.partition(), request(me), Some(batch.ended_boots()));
        let (others, own) =
            join(others, local_owner.run_step(&led.formed, (document, term), own)).await;
        let (mut pages, own) = (others.into_iter().collect::<Option<Vec<SweepPage>>>()?, own.ok()?);
        pages.insert(batch.owners().range(..me).count().min(pages.len()), own.page);
        for page in &mut pages {
            page.next = page.next.or((end < last).then(|| end + 1));
        }
        Some((pages, own.findings))
    }

    async fn confirm_rows(
        &self,
        led: &LedPartition,
        batch: &mut ReclaimBatch,
        rows: Vec<SpentRows>,
    ) -> Option<()> {
        let led = LedPartition::new(self.views.load(), led.partition())?;
        let document = batch.document();
        let confirm = |term| ReclaimRequest::ConfirmRows { document, term, keys: rows.clone() };
        let (mut highest, mut obsolete_on_all) = (0, vec![true; rows.len()]);
        for response in self.owners.request_all(&led, batch, confirm).await? {
            let ReclaimResponse::RowsConfirmed { generation, spent } = response else {
                return None;
            };
            (spent.len() == rows.len()).then_some(())?;
            obsolete_on_all
                .iter_mut()
                .zip(spent)
                .for_each(|(all, is_spent_here)| *all &= is_spent_here);
            highest = highest.max(generation);
        }
        let (mut confirmed, mut differing) = (Vec::new(), Vec::new());
        for (found, is_spent) in rows.into_iter().zip(obsolete_on_all) {
            match is_spent {
                true => confirmed.push(found),
                false => differing.push((found.bucket, found.key)),
            }
        }
        self.owners.repair_keys(&led, differing).await;
        batch.add_rows(confirmed, highest);
        Some(())
    }
}
