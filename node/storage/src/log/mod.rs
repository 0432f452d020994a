//! The commit log (write-ahead log): records every change, in order, before it reaches the
//! memtable.
//!
//! [`Log::append`] encodes a record under a short lock, directly into the buffer that will be
//! written, so its segment and offset are known before it reaches the disk. One thread at a time
//! writes the buffer, syncs it if a caller is waiting for that, and completes the tickets (see
//! `writing`). Records that arrive meanwhile share the next sync, which gives group commit without
//! a timer. The writer is a thread blocked on a ticket if there is one, and otherwise a job on the
//! sync lane. An append requests a sync only when its ticket is polled or waited on (see
//! `waiting`).
//!
//! Invariants:
//!
//! - Sequence numbers are consecutive and in log order.
//! - A segment is synced before the next one is created.
//! - After a failed sync, nothing is ever acknowledged or written again.
//! - On a full disk the batch is kept, and retried after truncating the file to where it began.
//!   That ends once a flush has made its records durable in tables.

pub(crate) mod patch;
pub(crate) mod record;
pub(crate) mod replay;
mod resync;
pub(crate) mod salvage;
mod segment;
mod waiting;
mod writing;

use crate::disk::Disk;
use crate::durability::Durability;
use crate::error::{IoFailure, WriteError};
use crate::health::Health;
use crate::key::TableKey;
use crate::locks::lock;
use crate::meta;
use crate::stats::Counter;
use crate::ticket::Ticket;
use bytes::Bytes;
use record::ChangeRef;
use segment::FIRST_RECORD_OFFSET;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use waiting::{DurabilityGoal, Waiters};
use writing::{Batch, Writer};

/// Buffer size at which a write is scheduled even if no caller is waiting.
const WRITE_THRESHOLD_BYTES: usize = 256 << 10;

pub(crate) type LogResult = Result<(), WriteError>;

pub(crate) struct Log {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    health: Arc<Health>,
    owner: OnceLock<Box<dyn LogJobRunner>>,
    buffer: Mutex<LogBuffer>,
    /// Signaled when the log makes progress or the writer stops.
    progress: Condvar,
    /// Copies of the buffer's state, readable without the lock.
    buffered: AtomicUsize,
    written: AtomicU64,
    synced: AtomicU64,
    writer: Mutex<Writer>,
    closed: Mutex<Vec<ClosedSegment>>,
    /// Every record up to this sequence number is in tables.
    flushed: AtomicU64,
    now_ms: AtomicU64,
    /// When the pending or running write was requested, or `u64::MAX` if there is none.
    job_since_ms: AtomicU64,
    pub(crate) metrics: Metrics,
}

/// Runs the log's jobs. Called without holding any of the log's locks.
pub(crate) trait LogJobRunner: Send + Sync {
    /// Queues a call of [`Log::run`] on the sync lane.
    fn submit(&self);

    /// Called after a batch was written or the log failed.
    fn on_write_done(&self);
}

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) syncs: Counter,
    pub(crate) batches: Counter,
    pub(crate) bytes_written: Counter,
    pub(crate) bytes_on_disk: Counter,
}

struct LogBuffer {
    /// Unwritten batches, in order. Only the last one grows.
    batches: Vec<Batch>,
    /// The allocation of a written batch, kept for reuse.
    recycled: Vec<u8>,
    bytes: usize,
    /// The segment and offset (`end`) of the next record.
    segment: u64,
    end: u64,
    /// The synced length of that segment.
    segment_synced: u32,
    last: u64,
    waiting: Waiters,
    scheduled: bool,
    writing: bool,
    /// Number of threads waiting for the writer to finish.
    sleepers: usize,
    sync_due: bool,
    new_segment_due: bool,
}

/// A completed segment, with the sequence number of its last record.
pub(crate) struct ClosedSegment {
    pub(crate) id: u64,
    pub(crate) last: u64,
    pub(crate) bytes: u64,
}

pub(crate) struct Appended {
    pub(crate) sequence: u64,
    /// Completes when the record reaches the requested durability.
    pub(crate) durable: Ticket<LogResult>,
    /// Whether the buffer is so large that the caller must queue a call of [`Log::run`].
    pub(crate) schedule: bool,
}

pub(crate) fn segment_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.log"))
}

impl Log {
    /// Creates a log that continues after sequence number `last`, in segments numbered from
    /// `next_id`. `closed` lists the segments found during recovery, which are all durable.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        segment_bytes: u64,
        health: Arc<Health>,
        last: u64,
        next_id: u64,
        closed: Vec<ClosedSegment>,
    ) -> Arc<Self> {
        let metrics = Metrics::default();
        metrics.bytes_on_disk.add(closed.iter().map(|segment| segment.bytes).sum());
        Arc::new(Self {
            disk,
            dir,
            segment_bytes,
            health,
            owner: OnceLock::new(),
            buffer: Mutex::new(LogBuffer::starting_at(last, next_id)),
            progress: Condvar::new(),
            buffered: AtomicUsize::new(0),
            written: AtomicU64::new(last),
            synced: AtomicU64::new(last),
            writer: Mutex::new(Writer::starting_at(last)),
            closed: Mutex::new(closed),
            flushed: AtomicU64::new(0),
            now_ms: AtomicU64::new(0),
            job_since_ms: AtomicU64::new(u64::MAX),
            metrics,
        })
    }

    /// Sets the runner of the log's jobs. Only the first call has an effect.
    pub(crate) fn set_owner(&self, owner: Box<dyn LogJobRunner>) {
        let _ = self.owner.set(owner);
    }

    /// Appends a change to the buffer. The caller must hold the store's `gate` lock.
    pub(crate) fn append(
        self: &Arc<Self>,
        key: &TableKey,
        value: Option<&Bytes>,
        durability: Durability,
    ) -> Appended {
        self.append_record(key, ChangeRef::from_value(value), durability)
    }

    /// Appends a range drop. The caller must hold the store's `gate` lock exclusively.
    pub(crate) fn append_drop(
        self: &Arc<Self>,
        from: &TableKey,
        to: Option<&TableKey>,
        durability: Durability,
    ) -> Appended {
        self.append_record(from, ChangeRef::Drop(to), durability)
    }

    pub(crate) fn append_record(
        self: &Arc<Self>,
        key: &TableKey,
        change: ChangeRef<'_>,
        durability: Durability,
    ) -> Appended {
        let mut buffer = lock(&self.buffer);
        let sequence = buffer.append(key, change, self.segment_bytes);
        self.buffered.store(buffer.bytes, Ordering::Relaxed);
        let schedule = buffer.bytes >= WRITE_THRESHOLD_BYTES && buffer.schedule();
        drop(buffer);
        Appended { sequence, durable: self.ticket(sequence, durability), schedule }
    }

    /// A ticket for a record appended earlier.
    pub(crate) fn ticket(
        self: &Arc<Self>,
        sequence: u64,
        durability: Durability,
    ) -> Ticket<LogResult> {
        let goal = match durability {
            Durability::Memory => return Ticket::ready(Ok(())),
            Durability::Periodic => DurabilityGoal::Written,
            Durability::Group => DurabilityGoal::Synced,
            Durability::Each => DurabilityGoal::SyncedAtOnce,
        };
        match self.has_reached(sequence, goal) {
            true => Ticket::ready(Ok(())),
            false => Ticket::at(self.clone(), goal.pack(sequence)),
        }
    }

    pub(crate) fn last(&self) -> u64 {
        lock(&self.buffer).last
    }

    /// Bytes applied but not yet written.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered.load(Ordering::Relaxed)
    }

    /// Makes the next record start a new segment, so that a flush can delete the current one.
    pub(crate) fn request_new_segment(&self) {
        lock(&self.buffer).new_segment_due = true;
    }

    /// Requests a write, and a sync if `sync` is set. Returns whether the caller must submit a job.
    pub(crate) fn request_write(&self, sync: bool) -> bool {
        let mut buffer = lock(&self.buffer);
        let unsynced = self.synced.load(Ordering::Acquire) < buffer.last;
        if buffer.batches.is_empty() && !(sync && unsynced) {
            return false;
        }
        buffer.sync_due |= sync;
        buffer.schedule()
    }

    /// Completes the tickets up to `sequence`, because those records are durable in tables.
    pub(crate) fn mark_flushed(&self, sequence: u64) {
        self.record_progress(&mut lock(&self.buffer), sequence, sequence).wake();
    }

    /// Sets the log's clock. Called on each tick.
    pub(crate) fn set_time(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Ordering::Relaxed);
    }

    pub(crate) fn mark_job_started(&self) {
        self.job_since_ms.store(self.now_ms.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Returns how long the current write has been pending or running.
    pub(crate) fn job_ms(&self) -> u64 {
        match self.job_since_ms.load(Ordering::Relaxed) {
            u64::MAX => 0,
            since => self.now_ms.load(Ordering::Relaxed).saturating_sub(since),
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.job_since_ms.load(Ordering::Relaxed) != u64::MAX
    }

    /// Deletes the segments whose records are all at or below `floor`, up to which everything is
    /// durable in tables. A file that cannot be deleted is left for the next startup.
    pub(crate) fn release(&self, floor: u64) {
        self.release_with(floor, |path| self.disk.remove(path));
    }

    /// Like [`Log::release`], but frees each file in chunks so that log syncs do not queue behind
    /// it. For threads that can afford to wait.
    pub(crate) fn release_gradually(&self, floor: u64) {
        self.release_with(floor, |path| {
            // Rename the segment first. If a crash interrupts the freeing, recovery would treat a
            // truncated segment as corrupt, whereas it simply removes a temporary file.
            let leftover = meta::temporary_path(path);
            if self.health.failed().is_some() || self.disk.rename(path, &leftover).is_err() {
                return self.disk.remove(path);
            }
            self.disk.sync_dir(&self.dir).inspect_err(|error| {
                // Fail the store, because a later sync might succeed although a new segment's name
                // was lost.
                let failure = sync_failure(&self.dir, "sync the directory", error);
                self.health.fail(format!("the commit log failed: {failure}"));
            })?;
            self.disk.remove_gradually(&leftover)
        });
    }

    fn release_with(&self, floor: u64, remove: impl Fn(&Path) -> io::Result<()>) {
        let floor = self.flushed.fetch_max(floor, Ordering::AcqRel).max(floor);
        let released: Vec<ClosedSegment> =
            lock(&self.closed).extract_if(.., |segment| segment.last <= floor).collect();
        for segment in released {
            if remove(&segment_path(&self.dir, segment.id)).is_ok() {
                self.metrics.bytes_on_disk.sub(segment.bytes);
            }
        }
    }

    pub(crate) fn closed_segments(&self) -> Vec<(u64, u64)> {
        lock(&self.closed).iter().map(|segment| (segment.id, segment.bytes)).collect()
    }

    /// Whether a segment is complete and still needed.
    pub(crate) fn is_closed_segment(&self, id: u64) -> bool {
        lock(&self.closed).iter().any(|segment| segment.id == id)
    }

    /// Closes the log once every record up to `floor` is durable in tables. Tickets for unwritten
    /// records fail as abandoned.
    pub(crate) fn finish(&self, floor: u64) {
        if let Some(closed) = lock(&self.writer).finish() {
            lock(&self.closed).push(closed);
        }
        self.abandon(None);
        self.release(floor);
    }

    /// Fails all pending tickets, because the store failed or (`None`) was dropped.
    pub(crate) fn abandon(&self, reason: Option<String>) {
        let woken = {
            let mut buffer = lock(&self.buffer);
            buffer.scheduled = false;
            buffer.waiting.end(match reason {
                Some(reason) => WriteError::Failed(reason),
                None => WriteError::Abandoned,
            })
        };
        self.job_since_ms.store(u64::MAX, Ordering::Relaxed);
        self.progress.notify_all();
        woken.wake();
    }
}

impl LogBuffer {
    fn starting_at(last: u64, segment: u64) -> Self {
        Self {
            batches: Vec::new(),
            recycled: Vec::new(),
            bytes: 0,
            segment,
            end: FIRST_RECORD_OFFSET as u64,
            segment_synced: 0,
            last,
            waiting: Waiters::default(),
            scheduled: false,
            writing: false,
            sleepers: 0,
            sync_due: false,
            new_segment_due: false,
        }
    }

    /// Encodes a record at the end of the buffer and returns its sequence number.
    fn append(&mut self, key: &TableKey, change: ChangeRef<'_>, segment_bytes: u64) -> u64 {
        self.last += 1;
        let due = std::mem::take(&mut self.new_segment_due);
        if self.end > FIRST_RECORD_OFFSET as u64 && (due || self.end >= segment_bytes) {
            (self.segment, self.end, self.segment_synced) =
                (self.segment + 1, FIRST_RECORD_OFFSET as u64, 0);
        }
        if self.batches.last().is_none_or(|batch| batch.segment != self.segment) {
            let bytes = std::mem::take(&mut self.recycled);
            let (segment, offset, first) = (self.segment, self.end, self.last);
            self.batches.push(Batch { segment, offset, first, last: first, bytes });
        }
        let length = record::framed_bytes(key, change);
        if let Some(batch) = self.batches.last_mut() {
            let (position, synced) = ((self.segment, self.end), self.segment_synced);
            record::encode(&mut batch.bytes, (self.last, key, change), position, synced);
            batch.last = self.last;
        }
        self.end += length as u64;
        self.bytes += length;
        self.last
    }

    /// Sets `scheduled`, and returns whether it was unset.
    fn schedule(&mut self) -> bool {
        !std::mem::replace(&mut self.scheduled, true)
    }
}

/// Wraps a failed sync. It never counts as "disk full", because what was stored is unknown.
fn sync_failure(path: &Path, operation: &str, error: &io::Error) -> IoFailure {
    IoFailure { kind: io::ErrorKind::Other, ..IoFailure::new(path, operation, error) }
}

#[cfg(test)]
mod tests;
