//! One round of a partition. All owners scan it page by page: they erase the batch of the previous
//! round, and the leader compares what has died since, which becomes the next batch.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join, join_all};
use futures_util::{StreamExt, stream};
use kvasir_core::id::NodeId;
use kvasir_core::reclaim::{
    Batch, Page, ReclaimRequest, ReclaimResponse, SpentRows, SweepRequest, Watermark,
};
use kvasir_storage::TableKey;
use tokio::time::{Instant, sleep};

use super::metrics::ReclaimMetrics;
use super::owners::{LedPartition, Owners};
use super::pace::Pace;
use crate::replica::reclaim::Findings;
use crate::replica::{SWEEP_RETRY, Views};

/// Bytes of spent rows in a batch, which travel in one message.
const ROWS_MAX_BYTES: usize = 256 << 10;
/// Rounds of Paxos that run at once.
const PROPOSALS_AT_ONCE: usize = 32;
/// A round ends if an owner's store has had no room for its erasures for so long.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Runs a round of Paxos without commands, which decides an open proposal.
pub type EmptyRound = Box<dyn Fn(TableKey) -> LocalBoxFuture<'static, ()>>;

/// Leads rounds.
pub(super) struct Rounds<'a> {
    pub owners: &'a Owners,
    pub views: &'a Views,
    pub metrics: &'a ReclaimMetrics,
    pub pace: &'a Pace,
    pub empty_round: EmptyRound,
    pub min_age: Duration,
}

/// A batch that may be erased, by owners that have reached a generation.
pub(super) type DueBatch<'a> = (&'a Batch, u64);

impl Rounds<'_> {
    /// Returns the next batch, whose exceptions and rows take at most `memory` bytes each. None if an
    /// owner did not take part to the end; `due` may then be erased in part, and can be tried again.
    pub async fn run(
        &self,
        led: &LedPartition,
        due: Option<DueBatch<'_>>,
        memory: usize,
    ) -> Option<Batch> {
        let mut batch = self.begin(led).await?;
        let is_early = |from| batch.owners().values().any(|owner| owner.generation < from);
        let due = match due {
            Some((due, _)) if !due.is_valid_in(&batch) => {
                self.metrics.void.fetch_add(1, Relaxed);
                None
            }
            Some((_, from)) if is_early(from) => return None,
            due => due.map(|(due, _)| due),
        };
        if let Some(rows) = due.map(Batch::rows).filter(|rows| !rows.is_empty()) {
            let (document, keys) = (batch.document(), || rows.to_vec());
            let prune = |term| ReclaimRequest::PruneRows { document, term, keys: keys() };
            self.owners.ask_all(led, &batch, prune).await?;
        }
        let rows = self.scan(led, &mut batch, due, memory).await?;
        if !rows.is_empty() {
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
            let scan = self.owners.holder.sweep(&led.formed, led.partition(), request);
            let Ok(scan) = scan.await else { return };
            (dead, bytes) = (dead + scan.findings.dead, bytes + scan.findings.dead_bytes);
            next = scan.page.next;
            let live_bytes = scan.findings.live_bytes + scan.findings.dead_bytes;
            self.pace.rest(&Findings { live_bytes, ..Findings::default() }).await;
        }
        self.metrics.set_scanned(led.partition(), dead, bytes);
    }

    async fn begin(&self, led: &LedPartition) -> Option<Batch> {
        let document = led.epoch();
        let begin = async |owner: &NodeId| match self
            .owners
            .ask(led, *owner, ReclaimRequest::Begin { document })
            .await?
        {
            ReclaimResponse::Began(state) => Some((*owner, state)),
            _ => None,
        };
        // A leader that has just started need not ask the others.
        let own = begin(&led.view.me).await?;
        let others = led.owners.iter().filter(|owner| **owner != led.view.me);
        let others = join_all(others.map(begin)).await;
        let states: Option<BTreeMap<_, _>> = others.into_iter().chain([Some(own)]).collect();
        Some(Batch::new(document, states?, self.min_age.as_millis() as u64))
    }

    /// Fills `batch`, erases `due`, and returns the spent rows that the leader has found.
    async fn scan(
        &self,
        led: &LedPartition,
        batch: &mut Batch,
        due: Option<&Batch>,
        memory: usize,
    ) -> Option<Vec<SpentRows>> {
        // Without dead records, only the leader looks for open proposals and spent rows.
        let compares = batch.owners().values().any(|owner| owner.has_dead);
        let tags = Vec::from_iter(batch.owners().values().map(|owner| owner.tag));
        let (mut rows, mut room) = (Vec::new(), memory.min(ROWS_MAX_BYTES));
        let ((mut from, last), mut advanced) = (led.partition().range(), Instant::now());
        let (mut dead, mut dead_bytes, due) = (0, 0, due.filter(|_| compares));
        loop {
            // Requests carry the generation, which rises during a long scan.
            let led = LedPartition::of(self.views.load(), led.partition())?;
            let (pages, mut findings) = self.read_pages(&led, (batch, due), from, compares).await?;
            let next = pages.iter().filter_map(|page| page.next).min();
            if next == Some(from) {
                (advanced.elapsed() < STALL_MAX).then_some(())?;
                sleep(SWEEP_RETRY).await;
                continue;
            }
            if compares {
                let compared = next.map_or(last, |next| next - 1);
                let differing = batch.compare(&pages, compared, memory / size_of::<u64>());
                self.owners.repair(&led, batch, &differing).await;
            }
            for found in findings.take_rows(&tags) {
                let is_new = rows.last().is_none_or(|last| led.hash(last) < led.hash(&found));
                if let Some(left) = room.checked_sub(found.bytes()).filter(|_| is_new) {
                    room = left;
                    rows.push(found);
                }
            }
            let proposals = stream::iter(std::mem::take(&mut findings.open_proposals));
            proposals.for_each_concurrent(PROPOSALS_AT_ONCE, &self.empty_round).await;
            (dead, dead_bytes) = (dead + findings.dead, dead_bytes + findings.dead_bytes);
            self.pace.rest(&findings).await;
            let Some(next) = next else { break };
            (from, advanced) = (next, Instant::now());
        }
        self.metrics.set_scanned(led.partition(), dead, dead_bytes);
        Some(rows)
    }

    /// The page of each owner that begins at `from`, in the order of their IDs; only the leader's
    /// unless they are compared.
    async fn read_pages(
        &self,
        led: &LedPartition,
        (batch, due): (&Batch, Option<&Batch>),
        from: u64,
        compares: bool,
    ) -> Option<(Vec<Page>, Findings)> {
        let (me, document, (_, last)) = (led.view.me, batch.document(), led.partition().range());
        let end = due.and_then(|due| due.erasure(me, from)).map_or(last, |(_, end)| end.min(last));
        let request = |owner| SweepRequest {
            range: (from, end),
            erase: due.and_then(|due| due.erasure(owner, from)).map(|(erasure, _)| erasure),
            list: batch.watermark(owner),
        };
        let others = batch.owners().iter().filter(|(owner, _)| compares && **owner != me);
        let others = join_all(others.map(async |(owner, state)| {
            let sweep = ReclaimRequest::Sweep { document, term: state.term, page: request(*owner) };
            match self.owners.ask(led, *owner, sweep).await? {
                ReclaimResponse::Page(page) => Some(page),
                _ => None,
            }
        }));
        let (holder, term) = (&self.owners.holder, batch.owners().get(&me)?.term);
        let own = holder.sweep(&led.formed, led.partition(), request(me));
        let (others, own) = join(others, holder.within(&led.formed, (document, term), own)).await;
        let (mut pages, own) = (others.into_iter().collect::<Option<Vec<Page>>>()?, own.ok()?);
        pages.insert(batch.owners().range(..me).count().min(pages.len()), own.page);
        for page in &mut pages {
            page.next = page.next.or((end < last).then(|| end + 1));
        }
        Some((pages, own.findings))
    }

    async fn confirm_rows(
        &self,
        led: &LedPartition,
        batch: &mut Batch,
        rows: Vec<SpentRows>,
    ) -> Option<()> {
        let led = LedPartition::of(self.views.load(), led.partition())?;
        let document = batch.document();
        let confirm = |term| ReclaimRequest::ConfirmRows { document, term, keys: rows.clone() };
        let (mut highest, mut everywhere) = (0, vec![true; rows.len()]);
        for response in self.owners.ask_all(&led, batch, confirm).await? {
            let ReclaimResponse::RowsConfirmed { generation, spent } = response else {
                return None;
            };
            (spent.len() == rows.len()).then_some(())?;
            everywhere.iter_mut().zip(spent).for_each(|(all, here)| *all &= here);
            highest = highest.max(generation);
        }
        let (mut confirmed, mut differing) = (Vec::new(), Vec::new());
        for (found, is_spent) in rows.into_iter().zip(everywhere) {
            match is_spent {
                true => confirmed.push(found),
                false => differing.push((found.bucket, found.key)),
            }
        }
        self.owners.equalize_all(&led, differing).await;
        batch.add_rows(confirmed, highest);
        Some(())
    }
}
