//! Anti-entropy: periodically compares this node's Merkle tree with those of its *neighbours*, the
//! nodes with which it shares partitions, and repairs differences on both sides by merging.
//!
//! One worker runs it. `ExchangeSchedule` picks the next peer and [`Exchange`] the next step; this
//! file does the sending, reading and merging. While clients are being served, it sleeps between
//! steps in proportion to the work done. It also honours the pause that a receiver requests.
//!
//! Nothing is compared while this node is not serving, since its data may have been rolled back.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvasir_core::hinted_handoff::ByteRateLimiter;
use kvasir_core::id::NodeId;
use kvasir_core::merkle::{
    Exchange, ExchangeJob, ExchangeLimits, ExchangeStep, KeyRecord, MergeOutcome, MerkleReply,
    MerkleRequest, RepairScope, encode_sort_key, step_pause_ms,
};
use kvasir_core::ring::document::record::OperationKind;
use kvasir_core::ring::{Durability, Partition};
use kvasir_storage::TableKey;
use tokio::time::Instant;

use super::anti_entropy_state::AntiEntropyState;
use crate::peer::{HEADER_BYTES, Peers, Refusal, Reply, Request, Route};
use crate::replica::{FormedCluster, HintStore, Replica, SharedView, compare};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of one comparison. The next comparison finds any remaining differences.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(600);
/// The longest pause that a receiver can request.
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub struct AntiEntropy {
    pub replica: Arc<Replica>,
    /// Knows which owners have missed writes without a hint.
    pub hint_store: Arc<HintStore>,
    pub views: Arc<SharedView>,
    pub peers: Rc<Peers>,
    pub repairs: Arc<AntiEntropyState>,
    /// Limits the rate at which this node merges incoming records.
    pub pace: Arc<Mutex<ByteRateLimiter>>,
    /// Returns the total number of client requests that this node has served.
    pub requests_served: Rc<dyn Fn() -> u64>,
}

/// Why a comparison ended early. Repairs made so far are kept, and the comparison is retried soon.
#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    #[error("the peer is down")]
    Down,
    #[error("no response: {0}")]
    NoReply(String),
    #[error("the peer refused: {0}")]
    Refused(Refusal),
    #[error("invalid response: {0}")]
    InvalidReply(String),
    #[error("local replica: {0}")]
    Local(String),
    #[error("the cluster document changed")]
    DocumentChanged,
    #[error("timed out")]
    TimedOut,
}

/// The bytes that a comparison has transferred, and the reclaim generations of the data in transit,
/// which let the receiver reject data that could predate an erasure. One generation per direction
/// is enough, because an exchange merges a whole reply before its next request, and sends
/// everything that it has read before it reads again.
#[derive(Debug, Default)]
struct TransferState {
    bytes: u64,
    /// The neighbour's generation from before it read the data in its last reply.
    peer_generation: u64,
    /// This node's generation from before it last read data to send.
    local_generation: u64,
}

impl AntiEntropy {
    pub async fn run(self) {
        tokio::join!(self.observe_periodically(), self.run_jobs());
    }

    /// An outage can begin and end within one comparison.
    async fn observe_periodically(&self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.repairs.observe(&self.views, self.hint_store.unhinted());
        }
    }

    async fn run_jobs(&self) {
        // The IDs of the cluster document's repair operations that this node has started or skipped.
        let mut started_repairs = None;
        loop {
            let view = self.views.load();
            self.repairs.observe(&self.views, self.hint_store.unhinted());
            match view.formed.as_ref().filter(|_| view.not_serving_reason.is_none()) {
                Some(formed) => self.start_recorded_repairs(&mut started_repairs, formed, view.me),
                None => started_repairs = None,
            }
            drop(view);
            let job = self.repairs.schedule().next(self.repairs.now_ms());
            match job {
                Some(job) => self.run_job(&job).await,
                None => {
                    let _ = tokio::time::timeout(POLL_INTERVAL, self.repairs.requested.notified())
                        .await;
                }
            }
        }
    }

    /// Starts the repair operations in the cluster document. Skips those from before this boot,
    /// because every boot compares everything anyway.
    fn start_recorded_repairs(
        &self,
        started: &mut Option<BTreeSet<String>>,
        formed: &FormedCluster,
        me: NodeId,
    ) {
        let operations = &formed.ring.document().operations;
        let repairs = operations.iter().filter(|(_, record)| {
            let operation = &record.operation;
            operation.kind == OperationKind::Repair && operation.node.is_none_or(|node| node == me)
        });
        let started = started.get_or_insert_with(|| {
            let before =
                repairs.clone().filter(|(_, record)| record.finished < formed.ring.epoch());
            before.map(|(id, _)| id.clone()).collect()
        });
        for (id, _) in repairs {
            let scope = RepairScope { operation: Some(id.clone()), ..RepairScope::default() };
            if !started.contains(id) && self.repairs.schedule().request(scope) {
                started.insert(id.clone());
            }
        }
        started.retain(|id| operations.contains_key(id));
    }

    async fn run_job(&self, job: &ExchangeJob) {
        let limits = ExchangeLimits { bucket: job.bucket.clone(), ..ExchangeLimits::default() };
        let tree = self.replica.merkle().tree();
        let mut exchange = Exchange::new(tree, job.k, job.partitions.iter().copied(), limits);
        let mut transfer = TransferState::default();
        let result = self.compare(job, &mut exchange, &mut transfer).await;
        let bytes = transfer.bytes;
        let (completed, stats) = (result.is_ok(), exchange.stats());
        match result {
            Err(error) => {
                self.repairs.failed.fetch_add(1, Relaxed);
                tracing::debug!(peer = %job.peer, %error, "anti-entropy exchange aborted");
            }
            Ok(()) => {
                self.repairs.completed.fetch_add(1, Relaxed);
            }
        }
        if stats.repaired > 0 {
            tracing::info!(peer = %job.peer, keys = stats.repaired, bytes, "anti-entropy repaired replicas");
        }
        self.repairs.repaired.fetch_add(stats.repaired, Relaxed);
        let compared: Vec<_> = exchange.compared().collect();
        let now_ms = self.repairs.now_ms();
        self.repairs.schedule().record_result(now_ms, job, (&compared, completed), (stats, bytes));
    }

    async fn compare(
        &self,
        job: &ExchangeJob,
        exchange: &mut Exchange,
        transfer: &mut TransferState,
    ) -> Result<(), ExchangeError> {
        let deadline = Instant::now() + COMPARISON_TIMEOUT;
        let formed = self.views.load().formed.clone().ok_or(ExchangeError::DocumentChanged)?;
        loop {
            let (started, served) = (Instant::now(), (self.requests_served)());
            if !self.step(job, &formed, exchange, transfer).await? {
                return Ok(());
            }
            if started >= deadline {
                return Err(ExchangeError::TimedOut);
            }
            let view = self.views.load();
            let epoch = view.formed.as_ref().map(|formed| formed.ring.epoch());
            if epoch != Some(formed.ring.epoch()) || view.not_serving_reason.is_some() {
                return Err(ExchangeError::DocumentChanged);
            }
            let took_ms = started.elapsed().as_millis() as u64;
            let pause_ms = step_pause_ms(took_ms, (self.requests_served)().wrapping_sub(served));
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Runs one step. Returns false if there was none left.
    async fn step(
        &self,
        job: &ExchangeJob,
        formed: &FormedCluster,
        exchange: &mut Exchange,
        transfer: &mut TransferState,
    ) -> Result<bool, ExchangeError> {
        let local_error =
            |error: crate::replica::LocalError| ExchangeError::Local(error.to_string());
        match exchange.next(self.replica.merkle().tree()) {
            ExchangeStep::Done => return Ok(false),
            ExchangeStep::Request { partition, request } => {
                self.send_request(job, formed, exchange, (partition, request), transfer).await?;
            }
            ExchangeStep::List { spans, .. } => {
                let listed = self.replica.list(&spans, exchange.bucket(), exchange.digests()).await;
                if let ExchangeStep::Request { partition, request } =
                    exchange.on_listed(listed.map_err(local_error)?)
                {
                    self.send_request(job, formed, exchange, (partition, request), transfer)
                        .await?;
                }
            }
            ExchangeStep::Merge { partition, sets } => {
                let merged =
                    self.merge(formed, Partition { k: job.k, index: partition }, sets, transfer);
                exchange.on_merged(merged.await?);
            }
            ExchangeStep::Read { sort_keys, .. } => {
                transfer.local_generation = self.replica.generation().current();
                let (records, unread) =
                    self.replica.records_at(&sort_keys).await.map_err(local_error)?;
                exchange.defer_reads(unread);
                exchange.on_read(records);
            }
        }
        Ok(true)
    }

    async fn send_request(
        &self,
        job: &ExchangeJob,
        formed: &FormedCluster,
        exchange: &mut Exchange,
        (partition, query): (Option<u32>, MerkleRequest),
        transfer: &mut TransferState,
    ) -> Result<(), ExchangeError> {
        // Each form of a message is dropped early, since one record can take tens of MiB.
        let body = compare::encode(&query);
        drop(query);
        let route = match partition {
            None => None,
            Some(index) => {
                let partition = Partition { k: job.k, index };
                let entry = formed.ring.version(partition).ok_or(ExchangeError::DocumentChanged)?;
                Some(Route { partition, version: entry.0, entry_hash: entry.1 })
            }
        };
        let view = self.views.load();
        let address = view.reachable(job.peer).ok_or(ExchangeError::Down)?;
        let deadline = Instant::now() + REPLY_TIMEOUT;
        let sent = (body.len() + HEADER_BYTES) as u64;
        let (head, request) = ((route, transfer.local_generation), Request::Repair(body));
        let reply =
            self.peers.call_with_generation(job.peer, address, head, &request, deadline).await;
        drop(request);
        let reply = reply.map(|response| {
            transfer.peer_generation = response.generation;
            response.reply
        });
        let response = match reply {
            Ok(Reply::Repair(response)) => response,
            Ok(Reply::Refused(refusal)) => return Err(ExchangeError::Refused(refusal)),
            Ok(other) => {
                return Err(ExchangeError::InvalidReply(format!(
                    "unexpected response {}",
                    other.name()
                )));
            }
            Err(error) => return Err(ExchangeError::NoReply(error.to_string())),
        };
        let received = (response.len() + HEADER_BYTES) as u64;
        self.repairs.sent_bytes.fetch_add(sent, Relaxed);
        self.repairs.received_bytes.fetch_add(received, Relaxed);
        transfer.bytes += sent + received;
        let decoded = compare::decode::<MerkleReply>(&response);
        drop(response);
        let response = decoded.map_err(ExchangeError::InvalidReply)?;
        let pause_ms = match &response {
            MerkleReply::Stored { pause_ms, .. } => *pause_ms,
            _ => 0,
        };
        exchange.on_reply(response).map_err(|e| ExchangeError::InvalidReply(e.to_string()))?;
        tokio::time::sleep(Duration::from_millis(pause_ms).min(PAUSE_MAX)).await;
        Ok(())
    }

    /// Durably merges the neighbour's records.
    async fn merge(
        &self,
        formed: &FormedCluster,
        partition: Partition,
        sets: Vec<KeyRecord>,
        transfer: &TransferState,
    ) -> Result<Vec<MergeOutcome>, ExchangeError> {
        let local_error = |error: String| ExchangeError::Local(error);
        // The guard delays a partition move's fence until the merged data is visible.
        let (version, hash) =
            formed.ring.version(partition).ok_or(ExchangeError::DocumentChanged)?;
        let guard = self
            .views
            .enter(partition, version, hash)
            .map_err(|_| ExchangeError::DocumentChanged)?;
        let (mut waiting, mut bytes) = (Vec::new(), 0);
        for record in sets {
            bytes += record.bytes() as u64;
            let (hash, key_partition) = formed.ring.locate(&record.bucket, &record.key);
            if key_partition != partition || record.key.is_empty() {
                return Err(ExchangeError::InvalidReply(
                    "a key is outside the partition".to_string(),
                ));
            }
            let key = TableKey::new(hash, &record.bucket, &record.key);
            let set = self.replica.receive(&key, record.set.clone()).await;
            let set = set.map_err(|e| ExchangeError::InvalidReply(e.to_string()))?;
            let digest = set.digest();
            let merged =
                self.replica.merge(&key, set, transfer.peer_generation, Durability::Group).await;
            waiting.push((key, record, digest, merged.map_err(|e| local_error(e.to_string()))?));
        }
        drop(guard);
        let mut merged = Vec::with_capacity(waiting.len());
        for (key, record, digest, applied) in waiting {
            applied.durable.await.map_err(|e| local_error(e.to_string()))?;
            let local_set =
                self.replica.read(&key).await.map_err(|e| local_error(e.to_string()))?;
            let sort_key = encode_sort_key(key.hash(), &record.bucket, &record.key);
            merged.push(MergeOutcome {
                sort_key,
                changed: applied.out,
                matches_peer: local_set.digest() == digest,
            });
        }
        let now_ms = self.repairs.now_ms();
        let pause = self.pace.lock().unwrap_or_else(PoisonError::into_inner).consume(now_ms, bytes);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        Ok(merged)
    }
}
