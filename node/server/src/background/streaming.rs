//! Partition streaming: pulls the replicas that move to this node in chunks, and merges them. A
//! stream is reported to the move driver as complete only after the store is flushed.
//!
//! One worker runs it. Each chunk is synced before the stream's cursor advances, so a stream can
//! resume when its source fails, and after a restart. The cursors are saved at most every half
//! second while chunks arrive, and again after streams complete. The report does not wait for that
//! save, since a lost cursor only causes duplicate chunks, which are harmless.
//!
//! A move that can be reverted stops before the disk is full, since clients' writes depend on it.
//!
//! `moves.rate` limits bytes per second. The rate is reduced while clients of either node are
//! waiting (`kvasir_core::hinted_handoff::AdaptiveThrottle`).

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use kvasir_core::ring::{Document, Durability, OperationRecord, Partition};
use kvasir_storage::TableKey;
use tokio::time::Instant;

use crate::peer::{Peers, Reply, Request};
use crate::planted::{Bug, is_planted};
use crate::replica::moving::{self, TransferId};
use crate::replica::{ClusterView, MoveTracker, Replica, SharedView};
use crate::small_files::{SmallFileError, SmallFiles};

/// The name of the file that stores the progress of each stream.
pub const FILE: &str = "copies";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause that a source can request.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a source in this data center may take to be fenced, before a remote one sends the bulk.
const NEAR_SOURCE_WAIT: Duration = Duration::from_secs(1);
/// Long enough for the free space to be measured again.
const REMEASURE_WAIT: Duration = Duration::from_millis(1_200);
const CONCURRENT_PARTITIONS: usize = 4;
/// Progress is reported after this many partitions, since a recovery begins with all at once.
const PARTITIONS_PER_FLUSH: usize = 16;
const CONCURRENT_MERGES: usize = 32;

pub struct PartitionStreamer {
    pub replica: Arc<Replica>,
    pub views: Arc<SharedView>,
    pub peers: Rc<Peers>,
    /// The progress of the incoming streams.
    pub tracker: Arc<MoveTracker>,
    pub files: SmallFiles,
    /// When the last save began.
    pub last_save: Cell<Option<Instant>>,
    /// Returns the number of client requests served so far, and their total wait in microseconds.
    pub client_load: Rc<dyn Fn() -> (u64, u64)>,
}

/// A stream that reached its end, and the size of its last chunk.
struct CompletedStream {
    task: TransferId,
    bytes: u64,
}

/// Why a stream was interrupted. The data received so far is kept, and the stream resumes later.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error("the source is down")]
    Down,
    #[error("no chunk received: {0}")]
    NoChunk(String),
    #[error("chunk checksum mismatch")]
    Checksum,
    #[error("invalid chunk: {0}")]
    InvalidChunk(String),
    #[error("this node lost data of the partition")]
    DataLost,
    #[error("the move has ended")]
    Obsolete,
    #[error("the volume has no room")]
    NoRoom,
    #[error("local replica: {0}")]
    Local(String),
}

impl PartitionStreamer {
    pub async fn run(self) {
        // The last cluster document that had no transfers for this node, to avoid rescanning it.
        let mut idle_for = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let view = self.views.load();
            let (Some(formed), Some(usable_after_epoch)) =
                (view.formed.clone(), view.usable_after_epoch)
            else {
                continue;
            };
            let document = formed.ring.document();
            let current = Some((formed.ring.hash(), usable_after_epoch));
            if idle_for == current {
                continue;
            }
            let tasks = moving::incoming_transfers(document, view.me, usable_after_epoch);
            idle_for = current.filter(|_| tasks.is_empty());
            let wanted = BTreeSet::from_iter(&tasks);
            self.tracker.retain(|done| wanted.contains(done));
            if tasks.is_empty() {
                self.tracker.obstacles().record_progress();
            }
            if !document.operations.values().any(OperationRecord::is_running) {
                self.tracker.obstacles().end_pause();
            }
            let partitions = Vec::from_iter(tasks.chunk_by(|a, b| a.0 == b.0));
            for batch in partitions.chunks(PARTITIONS_PER_FLUSH) {
                let pulls = stream::iter(batch)
                    .map(|sources| self.pull_partition(&view, document, sources));
                self.report(pulls.buffer_unordered(CONCURRENT_PARTITIONS).concat().await).await;
            }
        }
    }

    async fn report(&self, completed: Vec<CompletedStream>) {
        let Some(CompletedStream { task: (partition, ..), .. }) = completed.first() else { return };
        // Clients may have written at weaker durabilities meanwhile. Sync those writes too,
        // since the old owner may drop its replica once the stream is reported.
        if let Err(error) = self.replica.store().flush().await {
            let failure = format!("sync them to disk: {error}");
            self.tracker.obstacles().record_failure(Instant::now(), *partition, failure);
            return tracing::warn!(%error, "cannot sync streamed partitions to disk");
        }
        for CompletedStream { task, bytes } in completed {
            self.tracker.finish(task, bytes);
        }
        self.save_progress().await;
    }

    /// Pulls the bulk of a partition from one source, and then the differences from all others.
    async fn pull_partition(
        &self,
        view: &ClusterView,
        document: &Document,
        sources: &[TransferId],
    ) -> Vec<CompletedStream> {
        let unfinished = sources.iter().filter(|task| !self.tracker.cursor(task).complete);
        let (mut rest, mut completed) = (Vec::from_iter(unfinished.copied()), Vec::new());
        if rest.len() > 1 && rest.len() == sources.len() {
            // Spread the load over the sources.
            rest.rotate_left(sources[0].0.index as usize % sources.len());
            let is_near = |(partition, _, source): &TransferId| {
                let member = document.members.get(&source.node);
                member.is_some_and(|member| member.datacenter == view.datacenter)
                    && view.reachable(source.node).is_some()
                    && !document.abandoned_in(*partition).contains(source)
            };
            let (near, far): (Vec<_>, Vec<_>) = rest.iter().copied().partition(is_near);
            let Some(bulk) = self.pull_bulk(&near, &far).await else { return completed };
            rest.retain(|task| *task != bulk.task);
            completed.push(bulk);
        }
        let differences = join_all(rest.into_iter().map(|task| self.run_stream(task))).await;
        completed.extend(differences.into_iter().flatten());
        completed
    }

    async fn pull_bulk(&self, near: &[TransferId], far: &[TransferId]) -> Option<CompletedStream> {
        let deadline = Instant::now() + NEAR_SOURCE_WAIT;
        loop {
            let is_last_try = near.is_empty() || far.is_empty() || Instant::now() >= deadline;
            for task in near.iter().chain(far.iter().filter(|_| is_last_try)) {
                if let Some(completed) = self.run_stream(*task).await {
                    return Some(completed);
                }
            }
            if is_last_try {
                return None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn next_request(
        &self,
        view: &ClusterView,
        task: TransferId,
    ) -> Result<Request, StreamError> {
        let ((partition, since, _), from) = (task, self.tracker.cursor(&task).next);
        let may_have_some = |document: &Document| {
            let moving = document.entry(partition).and_then(|entry| entry.moving());
            moving.is_none_or(|(_, slot)| slot.reader().is_none())
        };
        let Some(formed) =
            view.formed.as_ref().filter(|formed| may_have_some(formed.ring.document()))
        else {
            return Ok(Request::CopyRange { partition, since, from });
        };
        let rate = self.tracker.stats.incoming.rate();
        let known =
            self.replica.known_chunk(&formed.tree_key, (partition, from.clone()), rate).await;
        let known = known.map_err(|error| StreamError::Local(error.to_string()))?;
        Ok(Request::CopyMissing { partition, since, from, known })
    }

    /// Runs one stream from its cursor to its end. Returns `None` if it is interrupted.
    async fn run_stream(&self, task: TransferId) -> Option<CompletedStream> {
        let started = Instant::now();
        let outcome = self.pull(task).await;
        self.tracker.stats.copying_ms.fetch_add(started.elapsed().as_millis() as u64, Relaxed);
        match outcome {
            Ok(bytes) => Some(CompletedStream { task, bytes }),
            Err(error) => {
                let (partition, _, source) = task;
                self.tracker.stats.interrupted.fetch_add(1, Relaxed);
                self.tracker
                    .stats
                    .bad_chunks
                    .fetch_add(u64::from(matches!(error, StreamError::Checksum)), Relaxed);
                tracing::debug!(%partition, from = %source.node, %error, "partition streaming interrupted");
                // The status of the operation names the other causes itself.
                if !matches!(
                    error,
                    StreamError::Down | StreamError::DataLost | StreamError::Obsolete
                ) {
                    let failure =
                        format!("copy partition {partition} from node {}: {error}", source.node);
                    self.tracker.obstacles().record_failure(Instant::now(), partition, failure);
                }
                None
            }
        }
    }

    /// Pulls all chunks. Returns the size of the last one, which the cursor does not count yet.
    async fn pull(&self, task: TransferId) -> Result<u64, StreamError> {
        let (partition, _, source) = task;
        loop {
            if !moving::is_intact(self.replica.store(), partition) {
                return Err(StreamError::DataLost);
            }
            let view = self.views.load();
            self.check_room(partition, 0).await?;
            let address = view.reachable(source.node).ok_or(StreamError::Down)?.to_string();
            let request = self.next_request(&view, task).await?;
            let deadline = Instant::now() + CHUNK_TIMEOUT;
            let reply = self.peers.call(source.node, &address, None, request, deadline).await;
            let (entries, next, checksum, source_pause_ms) = match reply {
                Ok(Reply::Chunk { entries, next, checksum, pause_ms }) => {
                    (entries, next, checksum, pause_ms)
                }
                Ok(Reply::Refused(refusal)) => {
                    return Err(StreamError::NoChunk(refusal.to_string()));
                }
                Ok(other) => return Err(StreamError::NoChunk(other.name().to_string())),
                Err(error) => return Err(StreamError::NoChunk(error.to_string())),
            };
            let (chunk_bytes, chunk) = (moving::chunk_bytes(&entries), (entries, next));
            if moving::checksum(&chunk) != checksum {
                return Err(StreamError::Checksum);
            }
            let (entries, next) = chunk;
            self.check_room(partition, chunk_bytes).await?;
            // A move may finish without this stream, and reclaim then resumes.
            if !moving::is_incoming(&self.views.load(), task) {
                return Err(StreamError::Obsolete);
            }
            self.merge(partition, entries).await?;
            self.tracker.stats.incoming.traffic.record_chunk(chunk_bytes);
            let Some(next) = next else { return Ok(chunk_bytes) };
            self.tracker.advance(task, next, chunk_bytes);
            self.save_progress_if_due().await;
            tokio::time::sleep(Duration::from_millis(source_pause_ms).min(PAUSE_MAX)).await;
            self.throttle(chunk_bytes).await;
        }
    }

    /// Fails if a move that can be reverted has no room for this many more bytes.
    async fn check_room(&self, partition: Partition, bytes: u64) -> Result<(), StreamError> {
        if !moving::is_revertible(&self.views.load(), partition) || is_planted(Bug::FillTarget) {
            return Ok(());
        }
        let disk = self.replica.disk_reserve();
        if self.tracker.obstacles().is_out_of_room(Instant::now(), disk.total()) {
            return Err(StreamError::NoRoom);
        }
        let fits = || 2 * bytes <= disk.room_for_replicas();
        // What was received last is counted twice, until it has left the commit log.
        if !fits() && self.replica.store().flush().await.is_ok() {
            tokio::time::sleep(REMEASURE_WAIT).await;
        }
        if fits() {
            return Ok(());
        }
        self.tracker.obstacles().run_out_of_room(Instant::now(), disk.total());
        Err(StreamError::NoRoom)
    }

    /// Waits until the rate limit covers a received chunk.
    async fn throttle(&self, bytes: u64) {
        let (stats, mut bytes) = (&self.tracker.stats, bytes);
        loop {
            match stats.pause(&stats.incoming, bytes, (self.client_load)()) {
                0 => return,
                ms => tokio::time::sleep(Duration::from_millis(ms)).await,
            }
            bytes = 0;
        }
    }

    /// Durably merges the entries of a chunk.
    async fn merge(
        &self,
        partition: Partition,
        entries: Vec<(Bytes, Bytes)>,
    ) -> Result<(), StreamError> {
        let merge_entry = |(key, set): (Bytes, Bytes)| async move {
            let key = TableKey::from_encoded(key)
                .map_err(|e| StreamError::InvalidChunk(e.to_string()))?;
            if !partition.contains(key.hash()) {
                return Err(StreamError::InvalidChunk(
                    "a key is outside the partition".to_string(),
                ));
            }
            let set = self.replica.receive(&key, set).await;
            let set = set.map_err(|e| StreamError::InvalidChunk(e.to_string()))?;
            // Pass the current generation, which is never rejected as too old. That is safe because
            // reclaim erases nothing in a moving partition.
            let generation = self.views.load().generation;
            let merged = self.replica.merge(&key, set, generation, Durability::Group).await;
            let applied = merged.map_err(|e| StreamError::Local(e.to_string()))?;
            applied.durable.await.map_err(|e| StreamError::Local(e.to_string()))
        };
        let mut merged = stream::iter(entries).map(merge_entry).buffer_unordered(CONCURRENT_MERGES);
        while let Some(result) = merged.next().await {
            result?;
        }
        Ok(())
    }

    async fn save_progress_if_due(&self) {
        let due = self.last_save.get().is_none_or(|last| last.elapsed() >= SAVE_INTERVAL);
        if due {
            self.save_progress().await;
        }
    }

    /// Saves the cursors. A failure only means that more data is streamed again after a restart.
    async fn save_progress(&self) {
        self.last_save.set(Some(Instant::now()));
        match self.files.replace(FILE, self.tracker.encode()).await {
            Ok(()) | Err(SmallFileError::Stopping) => {}
            Err(error) => tracing::warn!(%error, "cannot save streaming progress"),
        }
    }
}
