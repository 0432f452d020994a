//! The sending side of one connection: a bounded queue and the writer that empties it.
//!
//! The writer sends all queued frames in one write, up to a limit, so a burst of small requests
//! costs one system call. A frame is encoded, and its deadline converted to remaining time, only
//! when it is written; an expired frame is dropped. No byte of a frame is sent before it is
//! dequeued, so a request that is still queued can safely be reported as "not sent".

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kvasir_core::id::NodeId;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::frame::{self, HEADER_BYTES, Header};
use super::stats::{PeerStats, add};
use crate::backpressure::UnreadBytes;
use crate::world::{FrameAction, Net};

/// A write takes no more frames once it has this many bytes.
const WRITE_BYTES: usize = 256 * 1024;

#[derive(Debug)]
pub(super) struct OutgoingFrame {
    /// Its `deadline_left_ms` is filled in when the frame is written.
    pub header: Header,
    pub body: Bytes,
    /// The frame is dropped if it is still queued at this time.
    pub deadline: Option<Instant>,
}

impl OutgoingFrame {
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }
}

#[derive(Debug)]
enum QueuedFrame {
    Pending(OutgoingFrame),
    /// A frame that skips fault injection: a close frame, or one already delayed.
    Encoded(Bytes),
    /// An injected duplicate, and the number of the connection that carried its original. No other
    /// connection sends it, since no network could, and duplicates are detected per connection.
    Duplicate(Bytes, u64),
}

/// A queue between many senders and one writer, all on the same thread.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: RefCell<VecDeque<QueuedFrame>>,
    bytes: UnreadBytes,
    closing: Cell<bool>,
    /// The number of the current connection. A link keeps its outbox when it reconnects.
    connection: Cell<u64>,
    writer: RefCell<Option<Waker>>,
    dequeued: tokio::sync::Notify,
}

impl Outbox {
    /// Creates an outbox for replies, whose bytes also count towards `worker_total`.
    pub fn for_replies(worker_total: Arc<AtomicU64>) -> Self {
        Self { bytes: UnreadBytes::new(worker_total), ..Self::default() }
    }

    /// Returns the number of queued frames and their total size.
    pub fn queued(&self) -> (usize, usize) {
        (self.queue.borrow().len(), self.bytes.bytes().0 as usize)
    }

    /// Whether `more` bytes would exceed this queue's or the worker's limit. False if it is empty.
    pub fn is_full(&self, more: usize, bytes_max: usize, worker_max: usize) -> bool {
        let (bytes, worker_bytes) = self.bytes.bytes();
        let more = more as u64;
        !self.queue.borrow().is_empty()
            && (bytes + more > bytes_max as u64 || worker_bytes + more > worker_max as u64)
    }

    /// Queues a frame, or returns `false` at a limit. An empty queue accepts any frame.
    pub fn push(&self, outgoing: OutgoingFrame, count_max: usize, bytes_max: usize) -> bool {
        let (count, bytes) = self.queued();
        let full = count >= count_max || bytes.saturating_add(outgoing.bytes()) > bytes_max;
        if count > 0 && full {
            return false;
        }
        self.enqueue(QueuedFrame::Pending(outgoing));
        true
    }

    /// Queues a reply regardless of the limits. The queue stays bounded because requests in flight
    /// are limited, the caller checks [`Outbox::is_full`] for long replies, and the connection's
    /// reader pauses in [`Outbox::wait_below`].
    pub fn push_reply(&self, outgoing: OutgoingFrame) {
        self.enqueue(QueuedFrame::Pending(outgoing));
    }

    pub fn push_encoded(&self, frame: Bytes) {
        self.enqueue(QueuedFrame::Encoded(frame));
    }

    fn enqueue(&self, item: QueuedFrame) {
        if self.closing.get() {
            return;
        }
        self.bytes.add(item_bytes(&item));
        self.queue.borrow_mut().push_back(item);
        self.wake();
    }

    /// Makes the writer exit once the queue is empty. Frames pushed later are dropped.
    pub fn close(&self) {
        self.closing.set(true);
        self.wake();
    }

    fn wake(&self) {
        if let Some(writer) = self.writer.borrow_mut().take() {
            writer.wake();
        }
    }

    /// Waits until fewer than `bytes` bytes are queued. A connection's reader waits here, which
    /// stops reading from a peer that does not read its replies.
    pub async fn wait_below(&self, bytes: usize) {
        while self.queued().1 >= bytes {
            self.dequeued.notified().await;
        }
    }

    /// Removes a queued request. Returns `false` if it was already written, at least in part.
    pub fn cancel(&self, request_id: u64) -> bool {
        let mut queue = self.queue.borrow_mut();
        let index = queue.iter().position(
            |i| matches!(i, QueuedFrame::Pending(p) if p.header.request_id == request_id),
        );
        let item = index.and_then(|index| queue.remove(index));
        if let Some(item) = &item {
            self.bytes.subtract(item_bytes(item));
        }
        item.is_some()
    }

    /// Empties the queue and returns the ids of the dropped requests.
    pub fn drain(&self) -> Vec<u64> {
        self.bytes.clear();
        let queue = std::mem::take(&mut *self.queue.borrow_mut());
        self.dequeued.notify_waiters();
        queue
            .into_iter()
            .filter_map(|item| match item {
                QueuedFrame::Pending(outgoing) => Some(outgoing.header.request_id),
                QueuedFrame::Encoded(_) | QueuedFrame::Duplicate(..) => None,
            })
            .collect()
    }

    fn pop(&self) -> Option<QueuedFrame> {
        let item = self.queue.borrow_mut().pop_front()?;
        self.bytes.subtract(item_bytes(&item));
        self.dequeued.notify_waiters();
        Some(item)
    }

    /// Waits until something is queued (`true`) or the queue was closed and is empty (`false`).
    async fn ready(&self) -> bool {
        poll_fn(|cx| {
            if !self.queue.borrow().is_empty() {
                return Poll::Ready(true);
            }
            if self.closing.get() {
                return Poll::Ready(false);
            }
            *self.writer.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

fn item_bytes(item: &QueuedFrame) -> u64 {
    let bytes = match item {
        QueuedFrame::Pending(outgoing) => outgoing.bytes(),
        QueuedFrame::Encoded(frame) | QueuedFrame::Duplicate(frame, _) => frame.len(),
    };
    bytes as u64
}

/// Writes the frames of one connection, applying fault injection and updating statistics.
pub(super) struct FrameWriter {
    /// Decides whether each frame is delivered, dropped, delayed or duplicated.
    pub net: Rc<dyn Net>,
    pub from: NodeId,
    pub to: NodeId,
    /// A write that makes no progress for this long ends the connection.
    pub stall: Duration,
    pub stats: std::sync::Arc<PeerStats>,
}

impl FrameWriter {
    /// Writes queued frames until the queue is closed, or fails if the stream breaks or stalls.
    /// Calls `on_dequeued(request_id, sent)` for each frame; `sent` is false if the frame expired
    /// first. After a failure, it is unknown which dequeued frames arrived.
    pub async fn pump<W: AsyncWrite + Unpin>(
        &self,
        outbox: &Rc<Outbox>,
        writer: &mut W,
        on_dequeued: &dyn Fn(u64, bool),
    ) -> io::Result<()> {
        outbox.connection.set(outbox.connection.get() + 1);
        let mut buffer = BytesMut::new();
        while outbox.ready().await {
            let mut frames = 0;
            while buffer.len() < WRITE_BYTES {
                let Some(item) = outbox.pop() else { break };
                frames += usize::from(self.encode_into(outbox, item, &mut buffer, on_dequeued));
            }
            if buffer.is_empty() {
                continue;
            }
            add(&self.stats.writes, 1);
            add(&self.stats.frames_out, frames);
            add(&self.stats.bytes_out, buffer.len());
            self.write(writer, &buffer).await?;
            buffer.clear();
            if buffer.capacity() > 4 * WRITE_BYTES {
                buffer = BytesMut::new();
            }
        }
        let _ = timeout(self.stall, writer.shutdown()).await;
        Ok(())
    }

    /// Appends one frame to `buffer`. Returns `false` if it expired, or was dropped or delayed.
    fn encode_into(
        &self,
        outbox: &Rc<Outbox>,
        item: QueuedFrame,
        buffer: &mut BytesMut,
        on_dequeued: &dyn Fn(u64, bool),
    ) -> bool {
        let mut outgoing = match item {
            QueuedFrame::Pending(outgoing) => outgoing,
            QueuedFrame::Duplicate(_, of) if of != outbox.connection.get() => return false,
            QueuedFrame::Encoded(frame) | QueuedFrame::Duplicate(frame, _) => {
                buffer.extend_from_slice(&frame);
                return true;
            }
        };
        let now = Instant::now();
        let expired = outgoing.deadline.is_some_and(|deadline| deadline <= now);
        on_dequeued(outgoing.header.request_id, !expired);
        if expired {
            return false;
        }
        if let Some(deadline) = outgoing.deadline {
            // Round up, so that an unexpired request is never sent with 0 ms left.
            let left = (deadline - now).as_micros().div_ceil(1000);
            outgoing.header.deadline_left_ms = u32::try_from(left).unwrap_or(u32::MAX);
        }
        match self.net.frame_action(self.from, self.to, outgoing.bytes()) {
            FrameAction::Deliver => return frame::append(&outgoing.header, &outgoing.body, buffer),
            FrameAction::Drop => {}
            FrameAction::Delay(delay) => send_later(outbox, &outgoing, delay, QueuedFrame::Encoded),
            FrameAction::Duplicate(delay) => {
                let of = outbox.connection.get();
                send_later(outbox, &outgoing, delay, |frame| QueuedFrame::Duplicate(frame, of));
                return frame::append(&outgoing.header, &outgoing.body, buffer);
            }
        }
        false
    }

    /// Writes all of `bytes`. Each write must make progress within the stall timeout.
    pub async fn write<W: AsyncWrite + Unpin>(
        &self,
        writer: &mut W,
        mut bytes: &[u8],
    ) -> io::Result<()> {
        while !bytes.is_empty() {
            match timeout(self.stall, writer.write(bytes)).await {
                Ok(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(Ok(count)) => bytes = &bytes[count..],
                Ok(Err(error)) => return Err(error),
                Err(_) => return Err(io::ErrorKind::TimedOut.into()),
            }
        }
        timeout(self.stall, writer.flush()).await.map_err(|_| io::ErrorKind::TimedOut)?
    }
}

fn send_later(
    outbox: &Rc<Outbox>,
    outgoing: &OutgoingFrame,
    delay: Duration,
    queued_as: impl FnOnce(Bytes) -> QueuedFrame,
) {
    let Some(frame) = frame::encode(&outgoing.header, &outgoing.body) else { return };
    let (outbox, item) = (Rc::downgrade(outbox), queued_as(frame));
    tokio::task::spawn_local(async move {
        sleep(delay).await;
        if let Some(outbox) = outbox.upgrade() {
            outbox.enqueue(item);
        }
    });
}
