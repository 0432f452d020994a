//! Writes the log buffer to segments, in order and on one thread at a time.

use super::segment::Segment;
use super::waiting::WakeList;
use super::{ClosedSegment, Log, LogBuffer, WRITE_THRESHOLD_BYTES, sync_failure};
use crate::error::IoFailure;
use crate::locks::lock;
use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};

/// Encoded records that are contiguous in one segment.
pub(super) struct Batch {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) bytes: Vec<u8>,
}

pub(super) struct Writer {
    segment: Option<Segment>,
    /// The last record written to a file, and the last one synced.
    written: u64,
    synced: u64,
    /// The store is closed, and another store may own the directory.
    finished: bool,
}

impl Writer {
    pub(super) fn starting_at(last: u64) -> Self {
        Self { segment: None, written: last, synced: last, finished: false }
    }

    /// Stops all further writes, and returns the active segment.
    pub(super) fn finish(&mut self) -> Option<ClosedSegment> {
        self.finished = true;
        self.segment.take().map(|segment| segment.closed())
    }
}

impl Log {
    /// The sync lane's job. Returns `true` if more work is pending and the job must be resubmitted.
    pub(crate) fn run(&self) -> bool {
        {
            let mut buffer = lock(&self.buffer);
            buffer.scheduled = false;
            if buffer.writing {
                // The active writer checks for new work when it finishes.
                return false;
            }
            buffer.writing = true;
        }
        self.write_batches()
    }

    /// Writes and syncs everything appended so far, on this thread.
    pub(crate) fn write_out(&self) {
        let mut buffer = lock(&self.buffer);
        while buffer.writing && !buffer.waiting.has_ended() {
            buffer = self.wait_for_writer(buffer);
        }
        (buffer.writing, buffer.sync_due) = (true, true);
        drop(buffer);
        self.write_batches();
    }

    /// Releases the buffer lock until the active writer finishes.
    pub(super) fn wait_for_writer<'a>(
        &self,
        mut buffer: MutexGuard<'a, LogBuffer>,
    ) -> MutexGuard<'a, LogBuffer> {
        buffer.sleepers += 1;
        buffer = self.progress.wait(buffer).unwrap_or_else(PoisonError::into_inner);
        buffer.sleepers -= 1;
        buffer
    }

    /// Like [`Log::run`], on a thread that waits for a ticket. Remaining work goes to the sync
    /// lane.
    pub(super) fn write_inline(&self) {
        let has_more_work = self.write_batches();
        if has_more_work {
            self.submit();
        }
        if let Some(owner) = self.owner.get() {
            owner.on_write_done();
        }
    }

    pub(super) fn submit(&self) {
        self.mark_job_started();
        if let Some(owner) = self.owner.get() {
            owner.submit();
        }
    }

    /// Performs the writes and the sync requested so far, and returns whether a job must be
    /// submitted for more work. The caller must set `writing`, which this function clears.
    fn write_batches(&self) -> bool {
        let mut guard = PanicGuard { log: self, armed: true };
        let has_more_work = self.write_once();
        guard.armed = false;
        if let Some(reason) = self.health.failed() {
            self.abandon(Some(reason));
            return false;
        }
        has_more_work
    }

    fn write_once(&self) -> bool {
        let mut writer = lock(&self.writer);
        let (mut batches, sync) = {
            let mut buffer = lock(&self.buffer);
            let ended = self.health.failed().is_some() || buffer.waiting.has_ended();
            if ended || writer.finished {
                buffer.writing = false;
                drop(buffer);
                self.progress.notify_all();
                return false;
            }
            let sync = std::mem::take(&mut buffer.sync_due);
            buffer.bytes = 0;
            self.buffered.store(0, Ordering::Relaxed);
            let requested = buffer.waiting.wants_sync(self.synced.load(Ordering::Acquire));
            (std::mem::take(&mut buffer.batches), sync || requested)
        };
        let outcome = self.write(&mut writer, &mut batches, sync);
        let mut buffer = lock(&self.buffer);
        buffer.writing = false;
        let (woken, has_more_work) = match outcome {
            Ok(()) => self.complete_write(&mut buffer, &writer),
            Err(failure) if failure.is_full() => {
                (self.requeue(&mut buffer, batches, failure), false)
            }
            Err(failure) => {
                // `write_batches` sees the failure and notifies the waiters.
                self.health.fail(format!("the commit log failed: {failure}"));
                return false;
            }
        };
        let sleepers = buffer.sleepers;
        drop(buffer);
        drop(writer);
        self.job_since_ms.store(u64::MAX, Ordering::Relaxed);
        // Notifying is a system call even without waiters.
        if sleepers > 0 {
            self.progress.notify_all();
        }
        woken.wake();
        has_more_work
    }

    /// Writes the batches, removing each completed one, and syncs if `sync` is set. On error, those
    /// left in `batches` are unwritten or partly written.
    fn write(
        &self,
        writer: &mut Writer,
        batches: &mut Vec<Batch>,
        sync: bool,
    ) -> Result<(), IoFailure> {
        let mut recycled = Vec::new();
        while let Some(batch) = batches.first() {
            if let Some(old) = writer.segment.as_mut().filter(|old| old.id() != batch.segment) {
                old.close()?;
                self.metrics.syncs.add(1);
                writer.synced = writer.written;
                let closed = writer.segment.take().map(|old| old.closed());
                lock(&self.closed).extend(closed);
                // Apply the last released floor again: the segment's records may have been flushed
                // while it was still open.
                self.release(0);
            }
            if writer.segment.is_none() {
                let created = self.create_segment(batch)?;
                self.metrics.syncs.add(1);
                self.metrics.bytes_on_disk.add(created.length());
                writer.segment = Some(created);
            }
            if let Some(segment) = &mut writer.segment {
                // A batch that did not fit may never fit, and is not needed once it is in tables. A
                // flush ends where a segment does, so the rest of this segment is skipped too.
                let is_flushed = batch.last <= self.flushed.load(Ordering::Acquire);
                if !(is_flushed && segment.is_half_written()) {
                    segment.append(batch, sync)?;
                    self.metrics.batches.add(1);
                    self.metrics.bytes_written.add(batch.bytes.len() as u64);
                    self.metrics.bytes_on_disk.add(batch.bytes.len() as u64);
                }
                writer.written = batch.last;
            }
            recycled = batches.remove(0).bytes;
        }
        if let Some(segment) = writer.segment.as_mut().filter(|_| sync) {
            segment.sync()?;
            self.metrics.syncs.add(1);
            writer.synced = writer.written;
        }
        if recycled.capacity() <= 4 * WRITE_THRESHOLD_BYTES {
            recycled.clear();
            lock(&self.buffer).recycled = recycled;
        }
        Ok(())
    }

    /// Creates the segment that begins with `batch`.
    fn create_segment(&self, batch: &Batch) -> Result<Segment, IoFailure> {
        let create = || {
            Segment::create(&*self.disk, &self.dir, batch.segment, batch.first, self.segment_bytes)
        };
        match create() {
            Err(failure) if failure.kind == ErrorKind::StorageFull => {
                // The space of a segment that was just removed may be free only after this.
                let synced = self.disk.sync_dir(&self.dir);
                synced.map_err(|error| sync_failure(&self.dir, "sync the directory", &error))?;
                create()
            }
            created => created,
        }
    }

    /// Advances the written and synced positions, and returns the wakers that waited for them.
    pub(super) fn record_progress(
        &self,
        buffer: &mut LogBuffer,
        written: u64,
        synced: u64,
    ) -> WakeList {
        let written = self.written.fetch_max(written, Ordering::AcqRel).max(written);
        let synced = self.synced.fetch_max(synced, Ordering::AcqRel).max(synced);
        buffer.waiting.take_due(written, synced)
    }

    fn complete_write(&self, buffer: &mut LogBuffer, writer: &Writer) -> (WakeList, bool) {
        self.health.resume_writes();
        buffer.waiting.clear_refusal();
        if let Some(segment) = writer.segment.as_ref().filter(|s| s.id() == buffer.segment) {
            buffer.segment_synced = u32::try_from(segment.synced()).unwrap_or(u32::MAX);
        }
        if writer.synced > self.synced.load(Ordering::Acquire) {
            buffer.waiting.end_group(writer.synced);
        }
        let woken = self.record_progress(buffer, writer.written, writer.synced);
        let has_more_work =
            buffer.sync_due || buffer.waiting.needs_job() || buffer.bytes >= WRITE_THRESHOLD_BYTES;
        (woken, has_more_work && buffer.schedule())
    }

    /// Handles a full disk: puts the batches back into the buffer and fails their tickets.
    fn requeue(
        &self,
        buffer: &mut LogBuffer,
        mut batches: Vec<Batch>,
        failure: IoFailure,
    ) -> WakeList {
        // Records that arrived meanwhile follow the last batch that was taken.
        batches.append(&mut buffer.batches);
        buffer.batches = batches;
        buffer.bytes = buffer.batches.iter().map(|batch| batch.bytes.len()).sum();
        self.buffered.store(buffer.bytes, Ordering::Relaxed);
        self.health.refuse_writes(failure.clone());
        buffer.waiting.refuse(buffer.last, failure)
    }
}

/// Fails the store if a write panics, because the log's state is then unknown.
struct PanicGuard<'a> {
    log: &'a Log,
    armed: bool,
}

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if self.armed {
            let reason = "the thread that writes the commit log panicked";
            self.log.health.fail(reason.to_string());
            self.log.abandon(Some(reason.to_string()));
        }
    }
}
