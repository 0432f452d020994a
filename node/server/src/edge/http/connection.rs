//! Wraps a connection's byte stream with framing validation and timeouts before hyper parses it.
//!
//! Reads pass through [`FramingValidator`]. If a request head is invalid, hyper receives a
//! synthetic request instead. The service responds to it with the error, after the responses to
//! earlier requests, and the connection closes. If a body is invalid, hyper sees the end of the
//! stream and the body reader reports the error.
//!
//! The timers here cover the cases that hyper does not: a connection that never sends a byte, a
//! slowly sent head, idleness between requests, and a client that reads its response too slowly.
//! After a grace period the client must read at a minimum rate. If the memory for unread responses
//! is full, it must finish within the grace period. While a request is being read or handled, the
//! limits of [`super::body`] and the request deadline apply instead.
//!
//! A connection that is waiting for a request can be evicted to make room for another. If it never
//! sent a request, it gets an error response. An idle keep-alive connection simply closes.
//!
//! Hyper does not read while a request is being handled, so it would miss the disconnect of a
//! client that waits for a key to change (a watch). The stream reads ahead to detect it.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::framing::{FramingError, FramingValidator};
use super::limits::HttpLimits;
use super::problem::Code;
use crate::backpressure::UnreadBytes;
use crate::remote::{DisconnectWatch, RemoteClient};
use crate::suspension::{InputAge, Suspensions};

/// Path of the synthetic request that carries a framing error. A client that requests this path
/// itself gets a 404.
pub const FAULT_TARGET: &str = "/.fault";
const FAULT_REQUEST: &[u8] = b"GET /.fault HTTP/1.1\r\nConnection: close\r\n\r\n";
/// A request is light if it and its response total at most this many bytes.
const LIGHT_REQUEST_MAX_BYTES: usize = 16 << 10;
/// Limit on the pipelined bytes that are read ahead during a watch.
const READ_AHEAD_MAX_BYTES: usize = 16 << 10;

/// State shared between the stream and the service of one connection.
#[derive(Debug, Default)]
pub struct ConnectionState {
    pub in_flight: Cell<u32>,
    pub requests_started: Cell<u64>,
    /// Requests passed to hyper completely, including their bodies.
    pub requests_received: Cell<u64>,
    /// The error that closes the connection, if any.
    pub fault: Cell<Option<FramingError>>,
    /// Set if the connection closed without a response.
    pub silent_close: Cell<Option<SilentClose>>,
    /// Whether the next response is the last and announces the close.
    pub close_after_response: Cell<bool>,
    /// Response bytes that the client has not read yet.
    pub unread: UnreadBytes,
    pub remote: Rc<RemoteClient>,
    suspensions: Rc<Suspensions>,
    /// Number of consecutive light requests so far; see `LIGHT_REQUEST_MAX_BYTES`.
    pub light_streak: Cell<u32>,
    /// Responses written completely to the stream.
    responses_flushed: Cell<u64>,
    /// Whether the connection is between requests and no byte of the next has arrived.
    keep_alive_idle: Cell<bool>,
    /// When the connection started waiting for a complete request head, if it is waiting.
    waiting_since: Cell<Option<Instant>>,
    evicted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

/// Why a connection closed between requests without a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SilentClose {
    Idle,
    /// Closed to make room for another connection.
    Evicted,
}

impl ConnectionState {
    /// `unread` is the worker's total of unread response bytes.
    pub fn new(
        unread: Arc<AtomicU64>,
        suspensions: Rc<Suspensions>,
        remote: Rc<RemoteClient>,
    ) -> Self {
        Self { unread: UnreadBytes::new(unread), remote, suspensions, ..Self::default() }
    }

    /// Returns when the connection started waiting for a request, unless it was evicted.
    pub fn waiting_since(&self) -> Option<Instant> {
        self.waiting_since.get().filter(|_| !self.evicted.get())
    }

    /// Returns when the connection went idle. An idle connection has no buffered data, so its
    /// stream can be handed to another worker.
    pub fn idle_since(&self) -> Option<Instant> {
        let started = self.requests_started.get();
        let all_flushed =
            self.responses_flushed.get() == started && self.requests_received.get() == started;
        self.waiting_since().filter(|_| {
            all_flushed && self.keep_alive_idle.get() && !self.close_after_response.get()
        })
    }

    /// Closes the connection, unless a request arrives first.
    pub fn evict(&self) {
        self.evicted.set(true);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    pub fn is_evicted(&self) -> bool {
        self.evicted.get()
    }

    fn mark_waiting(&self, since: Option<Instant>, cx: &Context<'_>) {
        self.waiting_since.set(since);
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
    }
}

#[derive(Default)]
struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    /// Ready once `at` has passed; otherwise schedules a wakeup for then.
    fn poll(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(at)));
        if sleep.deadline() != at {
            sleep.as_mut().reset(at);
        }
        sleep.as_mut().poll(cx)
    }
}

pub struct ValidatedStream<S> {
    stream: S,
    age: InputAge,
    validator: FramingValidator,
    /// The start of an incomplete request head.
    partial_head: BytesMut,
    /// Validated bytes that did not fit into hyper's buffer.
    staged: BytesMut,
    /// Bytes read ahead and not validated yet.
    read_ahead_buf: BytesMut,
    /// Whether hyper sees the end of the stream after `staged`.
    eof: bool,
    /// Whether hyper has received at least one request head.
    has_request: bool,
    /// When the connection went idle, or when the current head started to arrive.
    waiting_since: Option<Instant>,
    read_timer: Timer,
    /// When writes stopped making progress.
    stalled_since: Option<Instant>,
    /// When the client fell behind in reading a response. `written` counts that response's bytes.
    behind_since: Option<Instant>,
    written: u64,
    /// Bytes sent and received since the last time that all responses were flushed.
    transferred: usize,
    write_timer: Timer,
    head_timeout: Duration,
    idle_timeout: Duration,
    write_timeout: Duration,
    bytes_per_second: u64,
    responses_max_bytes: u64,
    state: Rc<ConnectionState>,
}

impl<S> ValidatedStream<S> {
    pub fn new(stream: S, limits: &HttpLimits, state: Rc<ConnectionState>) -> Self {
        Self {
            stream,
            age: InputAge::new(state.suspensions.clone()),
            validator: FramingValidator::new(),
            partial_head: BytesMut::new(),
            staged: BytesMut::new(),
            read_ahead_buf: BytesMut::new(),
            eof: false,
            has_request: false,
            waiting_since: None,
            read_timer: Timer::default(),
            stalled_since: None,
            behind_since: None,
            written: 0,
            transferred: 0,
            write_timer: Timer::default(),
            head_timeout: limits.head_timeout,
            idle_timeout: limits.idle_timeout,
            write_timeout: limits.write_timeout,
            bytes_per_second: limits.body_bytes_per_second.max(1) as u64,
            responses_max_bytes: limits.answers_max_bytes,
            state,
        }
    }

    /// Takes over a connection that has been idle since `since`.
    pub fn resume(
        stream: S,
        since: Instant,
        limits: &HttpLimits,
        state: Rc<ConnectionState>,
    ) -> Self {
        [&state.requests_started, &state.requests_received, &state.responses_flushed]
            .iter()
            .for_each(|count| count.set(0));
        Self { has_request: true, waiting_since: Some(since), ..Self::new(stream, limits, state) }
    }

    /// Returns the stream, and whether the client may still be sending data that will not be read.
    pub fn into_inner(self) -> (S, bool) {
        self.state.unread.clear();
        self.state.waiting_since.set(None);
        let may_be_sending = self.state.fault.get().is_some() || !self.validator.in_head();
        (self.stream, may_be_sending)
    }

    /// Validates the bytes in `buf` after offset `before`, and keeps only those hyper may see.
    fn validate(&mut self, buf: &mut ReadBuf<'_>, before: usize) {
        let fresh = &buf.filled()[before..];
        self.transferred = self.transferred.saturating_add(fresh.len());
        let (passed, fault) = if self.partial_head.is_empty() {
            let (passed, fault) = self.validator.validate(fresh);
            self.partial_head.extend_from_slice(&fresh[passed..]);
            buf.set_filled(before + passed);
            (passed, fault)
        } else {
            self.partial_head.extend_from_slice(fresh);
            buf.set_filled(before);
            let (passed, fault) = self.validator.validate(&self.partial_head);
            self.staged = self.partial_head.split_to(passed);
            (passed, fault)
        };
        if passed > 0 {
            // Any partial head that remains started with this read.
            self.has_request = true;
            self.waiting_since = None;
        }
        if !self.partial_head.is_empty() {
            self.waiting_since.get_or_insert_with(Instant::now);
        }
        if let Some(fault) = fault {
            self.fail(fault);
        }
    }

    fn fail(&mut self, fault: FramingError) {
        self.state.fault.set(Some(fault));
        self.partial_head.clear();
        self.eof = true;
        if self.validator.in_head() {
            self.staged.extend_from_slice(FAULT_REQUEST);
        }
    }

    /// Ready once the client has timed out or was evicted. The stream then ends.
    fn poll_read_timeout(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let nothing_buffered = self.partial_head.is_empty();
        if nothing_buffered && (!self.validator.in_head() || self.state.in_flight.get() > 0) {
            self.waiting_since = None;
            self.state.waiting_since.set(None);
            return Poll::Pending;
        }
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        self.state.mark_waiting(Some(since), cx);
        let keep_alive_idle = nothing_buffered && self.has_request;
        self.state.keep_alive_idle.set(keep_alive_idle);
        let evicted = self.state.evicted.get();
        if !evicted {
            let timeout = if keep_alive_idle { self.idle_timeout } else { self.head_timeout };
            std::task::ready!(self.read_timer.poll(since + timeout, cx));
        }
        let detail = match (evicted, nothing_buffered) {
            _ if keep_alive_idle => {
                self.state.silent_close.set(Some(if evicted {
                    SilentClose::Evicted
                } else {
                    SilentClose::Idle
                }));
                self.eof = true;
                return Poll::Ready(());
            }
            (true, _) => "closing an idle connection to admit a new one",
            (false, true) => "timed out waiting for a request",
            (false, false) => "timed out reading the request headers",
        };
        let code = if evicted { Code::TooManyConnections } else { Code::RequestTimeout };
        self.fail(FramingError { code, detail });
        Poll::Ready(())
    }

    /// Fails a write that has waited too long for the client.
    fn apply_write_timeout<T>(
        &mut self,
        poll: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.stalled_since = None;
            return poll;
        }
        let now = Instant::now();
        let stalled = *self.stalled_since.get_or_insert(now);
        let is_budget_full = self.state.unread.bytes().1 >= self.responses_max_bytes;
        let grace_ms =
            if is_budget_full { 0 } else { self.written * 1_000 / self.bytes_per_second };
        let behind = *self.behind_since.get_or_insert(now) + Duration::from_millis(grace_ms);
        let since = stalled.min(behind);
        std::task::ready!(self.write_timer.poll(since + self.write_timeout, cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// Marks the responses as flushed and updates `light_streak`, if no request is in flight.
    fn note_flushed(&mut self) {
        let state = &self.state;
        let started = state.requests_started.get();
        if state.in_flight.get() == 0 && state.responses_flushed.replace(started) < started {
            let is_light = std::mem::take(&mut self.transferred) <= LIGHT_REQUEST_MAX_BYTES;
            state.light_streak.set(if is_light {
                state.light_streak.get().saturating_add(1)
            } else {
                0
            });
        }
    }

    fn record_write(
        &mut self,
        poll: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(count)) = &poll {
            self.written += *count as u64;
            self.transferred = self.transferred.saturating_add(*count);
        }
        self.apply_write_timeout(poll, cx)
    }
}

impl<S: AsyncRead + Unpin> ValidatedStream<S> {
    /// Reads from the read-ahead buffer first, then from the stream.
    fn poll_source(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.read_ahead_buf.is_empty() {
            let read = self.age.poll_read(&mut self.stream, cx, buf);
            self.state.remote.arrived.set(Some(self.age.since()));
            return read;
        }
        buf.put_slice(
            &self.read_ahead_buf.split_to(self.read_ahead_buf.len().min(buf.remaining())),
        );
        Poll::Ready(Ok(()))
    }

    /// Detects a disconnect during a watch, and registers a wakeup for further input.
    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        let watch = &self.state.remote.disconnect_watch;
        while watch.get() == DisconnectWatch::Watched
            && self.read_ahead_buf.len() < READ_AHEAD_MAX_BYTES
        {
            let mut bytes = [0; 512];
            let mut buf = ReadBuf::new(&mut bytes);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) if !buf.filled().is_empty() => {
                    self.read_ahead_buf.extend_from_slice(buf.filled());
                }
                // TLS reports a close without close_notify as an error.
                Poll::Ready(_) => {
                    watch.set(DisconnectWatch::Disconnected);
                    cx.waker().wake_by_ref();
                }
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ValidatedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if !this.staged.is_empty() {
                let count = this.staged.len().min(buf.remaining());
                buf.put_slice(&this.staged[..count]);
                this.staged.advance(count);
                if this.staged.is_empty() {
                    this.state.requests_received.set(this.validator.complete_requests());
                }
                return Poll::Ready(Ok(()));
            }
            if this.eof || buf.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let before = buf.filled().len();
            match this.poll_source(cx, buf) {
                Poll::Ready(Ok(())) if buf.filled().len() == before => this.eof = true,
                Poll::Ready(Ok(())) => {
                    if this.partial_head.is_empty() {
                        this.waiting_since = None;
                        this.state.waiting_since.set(None);
                    }
                    this.validate(buf, before);
                    if buf.filled().len() > before {
                        this.state.requests_received.set(this.validator.complete_requests());
                        return Poll::Ready(Ok(()));
                    }
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => std::task::ready!(this.poll_read_timeout(cx)),
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ValidatedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.record_write(poll, cx)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_write_vectored(cx, parts);
        this.record_write(poll, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// Hyper flushes after writing all its buffered output, so a completed flush means that pending
    /// responses were sent. It also flushes after each poll of a request, which is the only call
    /// that the stream gets during a watch.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.read_ahead(cx);
        let poll = Pin::new(&mut this.stream).poll_flush(cx);
        if poll.is_ready() {
            this.state.unread.clear();
            (this.behind_since, this.written) = (None, 0);
            this.note_flushed();
        }
        this.apply_write_timeout(poll, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
