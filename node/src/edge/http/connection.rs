//! The byte stream of one connection as the parser sees it: screened and timed.
//!
//! Reads go through [`Screen`]. Where it finds a fault in a head, the parser gets a request of our
//! own instead of the broken one; the service answers it with the fault, after the answers to the
//! requests before it, and the connection ends. Where a body is broken, the parser sees the stream
//! end and the reader of the body says so.
//!
//! The clocks here cover what the parser does not: a connection that never sends a byte, a head
//! that trickles in, idleness between requests, and a client that does not read its answer, or reads it in
//! drips: after a grace it must keep up a minimal rate, or have read all of it where unread answers fill the memory
//! meant for them. While a request is being answered or its body read none
//! of them runs; [`super::body`] and the request's deadline do.
//!
//! A connection that waits for a request may be told to leave, to make room for another. One on which no
//! request ever came is told why it ends, by an answer; one that is kept between requests just ends, as
//! clients expect of those.
//!
//! The parser reads nothing while a request is being answered, so it would not notice that a watcher has gone. During a
//! watch the stream therefore reads ahead by itself.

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

use super::framing::{Fault, Screen};
use super::limits::HttpLimits;
use super::problem::Code;
use crate::backpressure::Unread;
use crate::remote::{Presence, Remote};

/// Target of the request that stands for a fault. Sent by a client it is an unknown route.
pub const FAULT_TARGET: &str = "/.fault";
const FAULT_REQUEST: &[u8] = b"GET /.fault HTTP/1.1\r\nConnection: close\r\n\r\n";
/// A request is light if it has no more bytes than this, together with its answer.
const LIGHT_BYTES: usize = 16 << 10;
/// Most bytes of pipelined requests that are read ahead during a watch.
const AHEAD_BYTES: usize = 16 << 10;

/// What stream and service of one connection share.
#[derive(Debug, Default)]
pub struct Shared {
    /// Requests being answered.
    pub in_flight: Cell<u32>,
    /// Requests that were begun since it opened.
    pub begun: Cell<u64>,
    /// Requests that the parser has whole, with their bodies.
    pub whole: Cell<u64>,
    /// Why the connection ends, once it does.
    pub fault: Cell<Option<Fault>>,
    /// Why it ended without a word, if it did.
    pub quiet: Cell<Option<Quiet>>,
    /// Whether the next answer is the last one and says so.
    pub ends: Cell<bool>,
    /// Bytes of answers that the client did not read yet.
    pub unread: Unread,
    /// Who is at the other end.
    pub remote: Rc<Remote>,
    /// How many of the last requests were light, without a break.
    pub light: Cell<u32>,
    /// Requests whose answers the stream has taken whole.
    flushed: Cell<u64>,
    /// Whether it waits for a further request, of which nothing has come.
    kept: Cell<bool>,
    /// Since when it waits for the end of a head, if it does.
    waits_since: Cell<Option<Instant>>,
    leaves: Cell<bool>,
    task: RefCell<Option<Waker>>,
}

/// Why a connection ended between two requests, without a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quiet {
    /// No further request came.
    Idle,
    /// It made room for another.
    MadeRoom,
}

impl Shared {
    /// Of a connection that just opened; `unread` is the sum of its worker.
    pub fn new(unread: Arc<AtomicU64>, remote: Rc<Remote>) -> Self {
        Self { unread: Unread::of(unread), remote, ..Self::default() }
    }

    /// Since when the connection has waited for a request, unless it was told to leave.
    pub fn waits_since(&self) -> Option<Instant> {
        self.waits_since.get().filter(|_| !self.leaves.get())
    }

    /// Since when nothing of the connection is held but its stream, so that another parser could go on with it.
    pub fn rests_since(&self) -> Option<Instant> {
        let begun = self.begun.get();
        let answered = self.flushed.get() == begun && self.whole.get() == begun;
        self.waits_since().filter(|_| answered && self.kept.get() && !self.ends.get())
    }

    /// Has the connection end, unless a request comes first.
    pub fn leave(&self) {
        self.leaves.set(true);
        if let Some(task) = self.task.borrow_mut().take() {
            task.wake();
        }
    }

    /// Whether it was told to leave.
    pub fn is_leaving(&self) -> bool {
        self.leaves.get()
    }

    fn wait(&self, since: Option<Instant>, cx: &Context<'_>) {
        self.waits_since.set(since);
        let mut task = self.task.borrow_mut();
        if !task.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
            *task = Some(cx.waker().clone());
        }
    }
}

/// A timer that is set again and again.
#[derive(Default)]
struct Alarm(Option<Pin<Box<Sleep>>>);

impl Alarm {
    /// Ready once `at` has passed; otherwise wakes the task then.
    fn poll(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(at)));
        if sleep.deadline() != at {
            sleep.as_mut().reset(at);
        }
        sleep.as_mut().poll(cx)
    }
}

/// A screened, timed stream.
pub struct Screened<S> {
    stream: S,
    screen: Screen,
    /// The beginning of a head that is not whole yet.
    held: BytesMut,
    /// Judged bytes that did not fit into the parser's buffer.
    staged: BytesMut,
    /// Bytes that were read ahead, and are not judged yet.
    ahead: BytesMut,
    /// No more bytes will be passed after `staged`.
    over: bool,
    /// Whether a head was passed before.
    used: bool,
    /// Since when the connection rests, or since when its head comes in.
    since: Option<Instant>,
    alarm: Alarm,
    /// Since when no byte of an answer could be written.
    stuck_since: Option<Instant>,
    /// Since when the client has been behind with an answer, and what was written of it.
    behind_since: Option<Instant>,
    written: u64,
    /// Bytes in both directions since all requests were answered last.
    carried: usize,
    write_alarm: Alarm,
    head_timeout: Duration,
    idle_timeout: Duration,
    write_timeout: Duration,
    bytes_per_second: u64,
    answers_max_bytes: u64,
    shared: Rc<Shared>,
}

impl<S> Screened<S> {
    /// Screens `stream`.
    pub fn new(stream: S, limits: &HttpLimits, shared: Rc<Shared>) -> Self {
        Self {
            stream,
            screen: Screen::new(),
            held: BytesMut::new(),
            staged: BytesMut::new(),
            ahead: BytesMut::new(),
            over: false,
            used: false,
            since: None,
            alarm: Alarm::default(),
            stuck_since: None,
            behind_since: None,
            written: 0,
            carried: 0,
            write_alarm: Alarm::default(),
            head_timeout: limits.head_timeout,
            idle_timeout: limits.idle_timeout,
            write_timeout: limits.write_timeout,
            bytes_per_second: limits.body_bytes_per_second.max(1) as u64,
            answers_max_bytes: limits.answers_max_bytes,
            shared,
        }
    }

    /// Goes on with a connection that has rested since then.
    pub fn resume(stream: S, since: Instant, limits: &HttpLimits, shared: Rc<Shared>) -> Self {
        [&shared.begun, &shared.whole, &shared.flushed].iter().for_each(|count| count.set(0));
        Self { used: true, since: Some(since), ..Self::new(stream, limits, shared) }
    }

    /// The stream itself, and whether the client may still be sending what nobody will read.
    pub fn into_inner(self) -> (S, bool) {
        self.shared.unread.clear();
        self.shared.waits_since.set(None);
        let unread = self.shared.fault.get().is_some() || !self.screen.in_head();
        (self.stream, unread)
    }

    /// Judges what was read into `buf` after `before` and leaves there what may pass.
    fn admit(&mut self, buf: &mut ReadBuf<'_>, before: usize) {
        let fresh = &buf.filled()[before..];
        self.carried = self.carried.saturating_add(fresh.len());
        let (passed, fault) = if self.held.is_empty() {
            let (passed, fault) = self.screen.judge(fresh);
            self.held.extend_from_slice(&fresh[passed..]);
            buf.set_filled(before + passed);
            (passed, fault)
        } else {
            self.held.extend_from_slice(fresh);
            buf.set_filled(before);
            let (passed, fault) = self.screen.judge(&self.held);
            self.staged = self.held.split_to(passed);
            (passed, fault)
        };
        if passed > 0 {
            // Whatever is held now began just now.
            self.used = true;
            self.since = None;
        }
        if !self.held.is_empty() {
            self.since.get_or_insert_with(Instant::now);
        }
        if let Some(fault) = fault {
            self.end(fault);
        }
    }

    fn end(&mut self, fault: Fault) {
        self.shared.fault.set(Some(fault));
        self.held.clear();
        self.over = true;
        if self.screen.in_head() {
            self.staged.extend_from_slice(FAULT_REQUEST);
        }
    }

    /// Ready when the client took too long; what follows from it is done then.
    fn poll_patience(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let resting = self.held.is_empty();
        if resting && (!self.screen.in_head() || self.shared.in_flight.get() > 0) {
            self.since = None;
            self.shared.waits_since.set(None);
            return Poll::Pending;
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        self.shared.wait(Some(since), cx);
        let kept = resting && self.used;
        self.shared.kept.set(kept);
        let leaves = self.shared.leaves.get();
        if !leaves {
            let patience = if kept { self.idle_timeout } else { self.head_timeout };
            std::task::ready!(self.alarm.poll(since + patience, cx));
        }
        let detail = match (leaves, resting) {
            _ if kept => {
                self.shared.quiet.set(Some(if leaves { Quiet::MadeRoom } else { Quiet::Idle }));
                self.over = true;
                return Poll::Ready(());
            }
            (true, _) => "closing an idle connection to admit a new one",
            (false, true) => "timed out waiting for a request",
            (false, false) => "timed out reading the request headers",
        };
        let code = if leaves { Code::TooManyConnections } else { Code::RequestTimeout };
        self.end(Fault { code, detail });
        Poll::Ready(())
    }

    /// Turns a write that waits too long for the client into an error.
    fn timed<T>(&mut self, poll: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.stuck_since = None;
            return poll;
        }
        let now = Instant::now();
        let stuck = *self.stuck_since.get_or_insert(now);
        let full = self.shared.unread.bytes().1 >= self.answers_max_bytes;
        let paced = if full { 0 } else { self.written * 1_000 / self.bytes_per_second };
        let behind = *self.behind_since.get_or_insert(now) + Duration::from_millis(paced);
        let since = stuck.min(behind);
        std::task::ready!(self.write_alarm.poll(since + self.write_timeout, cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    /// The stream has taken all that was written.
    fn note_flushed(&mut self) {
        let shared = &self.shared;
        let begun = shared.begun.get();
        if shared.in_flight.get() == 0 && shared.flushed.replace(begun) < begun {
            let is_light = std::mem::take(&mut self.carried) <= LIGHT_BYTES;
            shared.light.set(if is_light { shared.light.get().saturating_add(1) } else { 0 });
        }
    }

    /// [`Self::timed`], and counts what the client took.
    fn counted(
        &mut self,
        poll: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(count)) = &poll {
            self.written += *count as u64;
            self.carried = self.carried.saturating_add(*count);
        }
        self.timed(poll, cx)
    }
}

impl<S: AsyncRead + Unpin> Screened<S> {
    /// Reads what was read ahead, and then the stream.
    fn poll_source(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        buf.put_slice(&self.ahead.split_to(self.ahead.len().min(buf.remaining())));
        Poll::Ready(Ok(()))
    }

    /// Looks for the end of the stream while a request waits for it, and has the task woken when more arrives.
    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        let presence = &self.shared.remote.presence;
        while presence.get() == Presence::Watched && self.ahead.len() < AHEAD_BYTES {
            let mut bytes = [0; 512];
            let mut buf = ReadBuf::new(&mut bytes);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) if !buf.filled().is_empty() => {
                    self.ahead.extend_from_slice(buf.filled());
                }
                // TLS reports a close without close_notify as an error.
                Poll::Ready(_) => {
                    presence.set(Presence::Gone);
                    cx.waker().wake_by_ref();
                }
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Screened<S> {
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
                    this.shared.whole.set(this.screen.whole());
                }
                return Poll::Ready(Ok(()));
            }
            if this.over || buf.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }
            let before = buf.filled().len();
            match this.poll_source(cx, buf) {
                Poll::Ready(Ok(())) if buf.filled().len() == before => this.over = true,
                Poll::Ready(Ok(())) => {
                    if this.held.is_empty() {
                        this.since = None;
                        this.shared.waits_since.set(None);
                    }
                    this.admit(buf, before);
                    if buf.filled().len() > before {
                        this.shared.whole.set(this.screen.whole());
                        return Poll::Ready(Ok(()));
                    }
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => std::task::ready!(this.poll_patience(cx)),
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Screened<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.counted(poll, cx)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.stream).poll_write_vectored(cx, parts);
        this.counted(poll, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// The parser flushes once it has written all that it holds, so whoever was answered has the answer then. It also
    /// does so after each poll of a request, which is the only call that the stream gets during a watch.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.read_ahead(cx);
        let poll = Pin::new(&mut this.stream).poll_flush(cx);
        if poll.is_ready() {
            this.shared.unread.clear();
            (this.behind_since, this.written) = (None, 0);
            this.note_flushed();
        }
        this.timed(poll, cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
