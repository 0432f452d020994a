//! Scans one partition for a list, on as many of its owners as the consistency level needs.
//!
//! A scan works like a read, with pages instead of records. If values are requested, one replica
//! sends them and the others send *shapes* (records without values).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::id::NodeId;
use kvasir_core::list::{ListPosition, ListRow, ListingPage, MergedKey, SentRecord, merge};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::Partition;
use kvasir_core::version::CodecError;
use tokio::time::Instant;

use super::memory::PageMemory;
use crate::coordinator::request::error::RequestError;

use crate::coordinator::messages::inbox::Inbox;
use crate::coordinator::quorum::{Event, Quorum, Stop};
use crate::coordinator::request::{ListRequest, Responders};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::peer::{Refusal, Reply, Request, Scan, ScanPage};
use crate::replica::{LocalError, scan};

/// Bytes of rows that one replica sends at once.
pub(super) const CHUNK_BYTES: u32 = 256 << 10;
/// How long to wait for the queried owners before querying all others too.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// A partition is retried because its owners may just have changed.
const MAX_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub(crate) struct Scanner<'a> {
    pub worker: &'a Worker,
    pub request: &'a ListRequest,
    pub level: ConsistencyLevel,
    pub sloppy: bool,
    /// At most [`CHUNK_BYTES`].
    pub chunk_bytes: u32,
    pub memory: &'a PageMemory<'a>,
}

/// The merged pages of one partition's replicas.
pub(crate) struct ScanChunk {
    /// In ascending order.
    pub keys: Vec<MergedKey>,
    /// Where to continue. `None` at the end of the partition.
    pub next: Option<ListPosition>,
    /// The full sibling sets that replicas sent, if values were requested.
    pub sets: BTreeMap<ListPosition, Vec<SentRecord>>,
    /// How many replicas were counted.
    pub responded: u32,
    pub responders: Responders,
}

/// One replica's page, with the full sibling sets if they were requested.
pub(super) struct ReplicaPage {
    pub page: ListingPage,
    sets: Vec<(ListPosition, SentRecord)>,
    /// The size of the records that exceed a chunk.
    large_bytes: usize,
}

impl Scanner<'_> {
    /// Scans a partition starting at `from`. Also returns the plan that was used, which is newer
    /// than `plan` if the owners changed meanwhile.
    pub async fn scan_chunk(
        self,
        plan: Plan,
        from: &ListPosition,
        rows: usize,
    ) -> Result<(Rc<Plan>, ScanChunk), RequestError> {
        let (mut plan, mut attempts) = (Rc::new(plan), 1);
        loop {
            let error = match self.scan_quorum(&plan, from, rows).await {
                Err(Stop::Failed(error @ RequestError::QuorumNotReached { .. })) => error,
                Err(Stop::Replan(epoch)) => RequestError::Moved { epoch },
                Err(Stop::Failed(error)) => return Err(error),
                Ok(chunk) => return Ok((plan, chunk)),
            };
            let retry_at = Instant::now() + RETRY_DELAY;
            if attempts >= MAX_ATTEMPTS || retry_at >= self.request.deadline {
                return Err(error);
            }
            attempts += 1;
            tokio::time::sleep_until(retry_at).await;
            let view = self.worker.views.load();
            let formed = view.formed.as_ref().ok_or(RequestError::NotFormed)?;
            let partition = formed.ring.document().partition_of(from.hash);
            plan = Rc::new(self.worker.plan_partition(
                view.clone(),
                &self.request.bucket,
                partition,
            )?);
        }
    }

    async fn scan_quorum(
        self,
        plan: &Rc<Plan>,
        from: &ListPosition,
        rows: usize,
    ) -> Result<ScanChunk, Stop> {
        let (worker, now) = (self.worker, Instant::now());
        let options =
            &plan.read_options(Some(self.level), Some(self.sloppy), self.request.deadline);
        let candidates = (worker.latencies.readers(plan, now), now + HEDGE_DELAY);
        let mut quorum =
            Quorum::select(&worker.views, plan, plan.read_tally(self.level)?, options, candidates);
        let inbox = Inbox::new(options.deadline);
        // `source` is the replica from which values were requested.
        let (mut source, mut pages) = (None, Vec::new());
        while !quorum.is_reached() {
            match quorum.next(&inbox).await? {
                Event::Request(node) | Event::RequestFallback(node) => {
                    let scan = Scan {
                        bucket: self.request.bucket.clone(),
                        prefix: self.request.prefix.clone(),
                        from: from.clone(),
                        values: self.request.values && *source.get_or_insert(node) == node,
                        fallback: plan.owner(node).is_none(),
                        rows: rows as u32,
                        bytes: self.chunk_bytes,
                    };
                    let (worker, plan, deadline) = (worker.clone(), plan.clone(), options.deadline);
                    inbox.responder().spawn(node, async move {
                        worker.scan_replica(&plan, node, scan, deadline).await
                    });
                }
                Event::Response(node, page) => {
                    self.memory.add(page.large_bytes).map_err(Stop::Failed)?;
                    quorum.tally.ack(node)?;
                    pages.push(page);
                }
                Event::Failed { node, .. } => source = source.filter(|source| *source != node),
                Event::Waiting => source = None,
            }
        }
        Ok(merge_pages(pages, Responders::from_tally(&quorum.tally)))
    }
}

fn merge_pages(replica_pages: Vec<ReplicaPage>, responders: Responders) -> ScanChunk {
    let responded = replica_pages.len() as u32;
    let (mut pages, mut sets) = (Vec::new(), BTreeMap::<ListPosition, Vec<SentRecord>>::new());
    for replica_page in replica_pages {
        pages.push(replica_page.page);
        replica_page
            .sets
            .into_iter()
            .for_each(|(position, set)| sets.entry(position).or_default().push(set));
    }
    let (keys, next) = merge(pages);
    ScanChunk { keys, next, sets, responded, responders }
}

impl Worker {
    /// Fetches and validates one replica's page. An invalid page counts as the replica's failure.
    pub(super) async fn scan_replica(
        &self,
        plan: &Plan,
        node: NodeId,
        scan: Scan,
        deadline: Instant,
    ) -> Result<ReplicaPage, Refusal> {
        let failed = |reason: String| Refusal::ReadFailed(reason);
        let (from, values, partition) = (scan.from.clone(), scan.values, plan.route.partition);
        let scanned = if node == plan.view.me {
            let scanned = self.scan_local(scan, partition, deadline).await;
            // A partition move does not wait for scans, so the page is valid only if the
            // partition's ownership has not changed meanwhile.
            self.check_entry(plan)?;
            scanned.map_err(|e| failed(e.to_string()))?
        } else {
            match self.call(plan, node, Request::Scan(scan), deadline).await? {
                Reply::Scanned(scanned) => scanned,
                other => return Err(failed(format!("unexpected response {}", other.name()))),
            }
        };
        let ScanPage { rows, next } = scanned;
        let locate = |(key, record): (Bytes, Bytes)| {
            Some((ListPosition { hash: plan.resolve_list_name(&key)?.2, key }, record))
        };
        let sizes = rows.iter().map(|(_, record)| record.len());
        let large_bytes = sizes.filter(|bytes| *bytes > CHUNK_BYTES as usize).sum();
        let rows = Option::from_iter(rows.into_iter().map(locate));
        let rows = rows.ok_or_else(|| failed("the page has an invalid key".to_string()))?;
        let decode = move || decode_page(rows, next, values, large_bytes);
        let replica_page = match large_bytes > 0 {
            true => self
                .replica
                .store()
                .compute_on(large_bytes, decode)
                .await
                .map_err(LocalError::from)?,
            false => decode(),
        };
        let replica_page =
            replica_page.map_err(|e| failed(format!("cannot decode the page: {e}")))?;
        let end = ListPosition::after_hash(partition.range().1);
        replica_page
            .page
            .check(&from, end.as_ref())
            .map_err(|e| failed(format!("invalid page: {e}")))?;
        Ok(replica_page)
    }

    /// Scans a partition in the main store or the hint store, for at most half the remaining time.
    pub async fn scan_local(
        &self,
        request: Scan,
        partition: Partition,
        deadline: Instant,
    ) -> Result<ScanPage, LocalError> {
        if !request.fallback && self.replica.is_empty_since_clear(&request.bucket, partition) {
            return Ok(ScanPage { rows: Vec::new(), next: None });
        }
        let range = scan::ScanRange {
            bucket: request.bucket,
            prefix: request.prefix,
            from: request.from,
            end: partition.range().1.checked_add(1),
            rows: request.rows as usize,
            bytes: request.bytes as usize,
            clears: self.replica.clears(),
        };
        let store = match request.fallback {
            true => self.hint_store.store(),
            false => self.replica.store(),
        };
        let now = Instant::now();
        let until = now + deadline.saturating_duration_since(now) / 2;
        let with_values = request.values;
        let chunk = scan::scan_page(store, &range, until, move |set| {
            let row = Bytes::from(ListRow::encode(&set, with_values));
            // An outline is short, but making it takes time, and the coordinator may read its key.
            let size = row.len().max(if set.is_large() { set.stored_bytes() } else { 0 });
            (row, size)
        });
        let chunk = chunk.await?;
        let rows = chunk.rows.into_iter().map(|(position, bytes)| (position.key, bytes)).collect();
        Ok(ScanPage { rows, next: chunk.next })
    }
}

fn decode_page(
    records: Vec<(ListPosition, Bytes)>,
    next: Option<ListPosition>,
    values: bool,
    large_bytes: usize,
) -> Result<ReplicaPage, CodecError> {
    let (mut rows, mut sets) = (Vec::with_capacity(records.len()), Vec::new());
    for (position, bytes) in records {
        let (row, record) = ListRow::decode(position, &bytes, values)?;
        sets.extend(record.map(|record| (row.position.clone(), record)));
        rows.push(row);
    }
    Ok(ReplicaPage { page: ListingPage { rows, next }, sets, large_bytes })
}
