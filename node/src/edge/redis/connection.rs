//! One connection: reads commands, has its session answer them, and writes the replies.
//!
//! Many clients write a whole pipeline before they read. So a connection goes on while its replies wait: first it runs further
//! commands, then it only buffers them. Beyond that bound it drops them and answers each with an error, because a client that
//! is blocked in a write would never see one otherwise.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::codec::{Answer, Fault, READ_BYTES, Reader};
use super::reply_buffer::Out;
use super::run::Port;
use super::session::Session;
use super::stats::PipelineStats;
use crate::coordinator::Coordinator;
use crate::edge::http::body::Taken;
use crate::edge::stats::Operation;
use crate::time_slice::{pause, timed};

/// Commands of a pipeline that are run together, before their replies are sent.
const TOGETHER: usize = 64;
/// No further command joins them once they have so many words.
const TOGETHER_WORDS: usize = 16_384;
/// Bytes that are written before the connection lets other tasks run.
const SEND_BYTES: usize = 1 << 20;
/// Unsent replies up to which further commands are run.
const AHEAD_BYTES: usize = 8 << 20;
/// The same for the messages of a subscriber.
const PUSH_BYTES: usize = 64 << 10;
/// How soon a subscriber looks again whether the worker has memory for its messages.
const MEMORY_PAUSE: Duration = Duration::from_millis(20);
/// A client whose pipeline is at its bound, and that reads nothing for this long, is taken to be blocked in a write.
const BLOCKED: Duration = Duration::from_secs(2);
/// How long input is discarded at the end. Closing with unread input would reset the connection under its last reply.
const LINGER: Duration = Duration::from_secs(1);
const DISCONNECTED: &str = "the client disconnected";

/// What a connection may take.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Connections of the worker.
    pub connections_max: u64,
    /// Bytes of commands that wait while their client does not read.
    pub pipeline_max_bytes: usize,
    /// How long a client may leave a reply unread, beside one second for each 64 KiB.
    pub write_timeout: Duration,
    /// How long the rest of a command may take to come.
    pub rest_timeout: Duration,
}

/// What becomes of input.
enum Mode {
    Serving,
    /// Each further command is answered with this error. So many are not answered yet.
    Refusing(String, usize),
    /// It is discarded until the last reply is sent.
    Closing,
}

/// The time during which replies have been waiting for the client.
struct Backlog {
    since: Instant,
    /// When bytes last moved, in either direction, and how many in all.
    moved: (Instant, usize),
}

pub(super) struct Connection<'a, C, S> {
    port: &'a Port<C>,
    limits: Limits,
    stream: &'a mut S,
    session: Session,
    mode: Mode,
    reader: Reader,
    input: BytesMut,
    /// The client has closed its side.
    input_ended: bool,
    /// The memory of the input, if that is more than usual.
    held: Option<Taken>,
    /// Since when a command has been incomplete.
    begun: Option<Instant>,
    out: Out,
    /// Whether the stream has passed on all replies. An encrypted one keeps back what its socket has no room for.
    flushed: bool,
    backlog: Option<Backlog>,
}

impl<'a, C: Coordinator + 'static, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, C, S> {
    pub fn new(port: &'a Port<C>, limits: Limits, stream: &'a mut S, session: Session) -> Self {
        Self {
            port,
            limits,
            stream,
            session,
            mode: Mode::Serving,
            reader: Reader::new(port.command_max_bytes()),
            input: BytesMut::with_capacity(READ_BYTES),
            input_ended: false,
            held: None,
            begun: None,
            out: Out::new(port.gate.pressure().answers()),
            flushed: true,
            backlog: None,
        }
    }

    /// Serves until either side ends the connection, or it is idle while the node drains.
    pub async fn run(mut self, drain: watch::Receiver<bool>) -> Result<(), &'static str> {
        let ended = timed(pin!(self.serve(drain))).await;
        self.session.end_subscriptions(self.port);
        ended
    }

    async fn serve(&mut self, mut drain: watch::Receiver<bool>) -> Result<(), &'static str> {
        let mut drained = pin!(async { drop(drain.wait_for(|draining| *draining).await) });
        loop {
            if !self.flushed || !self.input.is_empty() {
                pause().await;
            }
            if self.work().await {
                self.flushed = false;
                if let Poll::Ready(Err(_)) = poll_fn(|cx| Poll::Ready(self.poll_send(cx))).await {
                    return Err(DISCONNECTED);
                }
                tokio::task::consume_budget().await;
                continue;
            }
            let is_idle = self.flushed && self.input.is_empty() && !self.reader.is_amid();
            if is_idle {
                self.session.caught_up();
            }
            let is_over = !matches!(self.mode, Mode::Serving) && is_idle;
            if is_over || (self.flushed && (self.input_ended || matches!(self.mode, Mode::Closing)))
            {
                self.session.end_subscriptions(self.port);
                let _ = timeout(LINGER, self.close()).await;
                return Ok(());
            }
            tokio::select! {
                biased;
                waited = self.wait() => waited?,
                () = &mut drained, if is_idle => return Ok(()),
            }
        }
    }

    /// Whether more replies may be added to those that are unsent.
    fn may_reply(&self) -> bool {
        let unsent = self.out.unsent();
        unsent == 0 || (unsent < AHEAD_BYTES && self.port.gate.is_half_empty())
    }

    /// Whether a subscriber's messages may be copied from its mailbox, where all subscribers share them.
    fn may_push(&self) -> bool {
        matches!(self.mode, Mode::Serving)
            && self.may_reply()
            && self.out.unsent() < PUSH_BYTES
            // The other half is for the replies to other clients.
            && self.port.gate.is_half_empty()
    }

    /// Makes the next replies; false if there are none to make now.
    async fn work(&mut self) -> bool {
        let (before, may_reply) = (self.out.unsent(), self.may_reply());
        match &mut self.mode {
            Mode::Serving if may_reply => {
                let (commands, fault) = next(&mut self.reader, &mut self.input);
                if !commands.is_empty() {
                    self.begun = None;
                    self.session.answer(self.port, commands, &mut self.out).await;
                }
                if fault.is_none() && !self.session.ends && self.may_push() {
                    self.session.push_messages(self.port, &mut self.out, PUSH_BYTES);
                }
                match fault {
                    _ if self.session.ends => self.mode = Mode::Closing,
                    Some(fault) => self.end_with(format!("ERR {fault}")),
                    None => {}
                }
            }
            Mode::Serving => {}
            Mode::Refusing(message, unanswered) => {
                let fault = loop {
                    match self.reader.take(&mut self.input) {
                        Ok(Some(_)) => *unanswered += 1,
                        ended => break ended.err(),
                    }
                };
                let count = if may_reply { TOGETHER.min(*unanswered) } else { 0 };
                *unanswered -= count;
                (0..count).for_each(|_| reject(self.port, message.clone(), &mut self.out));
                if fault.is_some() {
                    self.mode = Mode::Closing;
                }
            }
            Mode::Closing => self.input.clear(),
        }
        self.out.unsent() > before
    }

    fn end_with(&mut self, message: String) {
        reject(self.port, message, &mut self.out);
        (self.mode, self.flushed) = (Mode::Closing, false);
    }

    /// Takes memory for the input. False if no more may be read until the client has taken replies.
    fn reserve_input(&mut self, buffers: bool) -> bool {
        let (budget, claimed) = (&self.port.budget, self.reader.claimed());
        if self.held.take().is_some() && self.input.is_empty() {
            // Frees what a large command or pipeline has left.
            self.input = BytesMut::with_capacity(READ_BYTES);
        }
        if buffers {
            let bytes = claimed + self.input.len();
            self.held = budget.take(bytes);
            // The other half is for requests that can be served.
            let fits = self.held.is_some() && budget.left() >= budget.total() / 2;
            self.input.reserve(READ_BYTES);
            return bytes < READ_BYTES || (fits && bytes < self.limits.pipeline_max_bytes);
        }
        if claimed > READ_BYTES && !matches!(self.mode, Mode::Closing) {
            self.held = budget.take(claimed);
            if self.held.is_none() {
                self.end_with(self.port.no_memory("command", claimed));
            }
        }
        // Else the end of the buffer would cut a pipeline in two.
        let _ = self.input.try_reclaim(READ_BYTES);
        true
    }

    /// Waits until bytes have moved in either direction, or a message has come.
    async fn wait(&mut self) -> Result<(), &'static str> {
        let buffers = matches!(self.mode, Mode::Serving) && !self.may_reply();
        let is_full = !self.reserve_input(buffers) && !self.input_ended;
        let is_amid = self.flushed && (!self.input.is_empty() || self.reader.is_amid());
        self.begun = is_amid.then(|| self.begun.unwrap_or_else(Instant::now));
        let deadline = match self.begun {
            Some(begun) => Some(begun + self.limits.rest_timeout + slowest(self.reader.claimed())),
            None => (!self.flushed).then(|| self.write_deadline(is_full)),
        };
        let reads = !is_full && !self.input_ended;
        let lacks_memory = self.session.subscriber.is_some() && !self.port.gate.is_half_empty();
        let mut timer = lacks_memory.then(|| Box::pin(sleep(MEMORY_PAUSE)));
        let pushes = self.may_push();
        let moved = poll_fn(|cx| {
            let message = self.session.subscriber.as_ref().map(|one| one.poll(cx, pushes));
            if message == Some(Poll::Ready(false)) {
                return Poll::Ready(Err("the subscriber fell behind (redis.subscriber_max_bytes)"));
            }
            // Before any message, since a read is what closes a connection that TLS settings no longer allow.
            let moved = self.poll_move(cx, reads).map_err(|_| DISCONNECTED)?.is_ready();
            let paused = timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
            match moved || paused || message == Some(Poll::Ready(true)) {
                true => Poll::Ready(Ok(())),
                false => Poll::Pending,
            }
        });
        let moved = match deadline {
            Some(deadline) => timeout_at(deadline, moved).await,
            None => Ok(moved.await),
        };
        match moved {
            Ok(moved) => moved,
            Err(_) if is_amid => Err("timed out reading a command"),
            Err(_) if is_full => {
                self.mode = Mode::Refusing(self.too_long(), 0);
                Ok(())
            }
            Err(_) => Err("timed out waiting for the client to read its replies"),
        }
    }

    fn write_deadline(&mut self, is_full: bool) -> Instant {
        let now = Instant::now();
        let Backlog { since, moved: (last, bytes) } =
            *self.backlog.get_or_insert(Backlog { since: now, moved: (now, 0) });
        let deadline = last.min(since + slowest(bytes)) + self.limits.write_timeout;
        if is_full { deadline.min(last + BLOCKED) } else { deadline }
    }

    fn too_long(&self) -> String {
        let limit = match self.reader.claimed() + self.input.len() < self.limits.pipeline_max_bytes
        {
            true => "half of http.bodies_max_bytes",
            false => "redis.pipeline_max_bytes",
        };
        format!("ERR not run: the pipeline exceeds {limit}. try: read replies sooner")
    }

    fn poll_move(&mut self, cx: &mut Context<'_>, reads: bool) -> Poll<io::Result<()>> {
        let unsent = self.out.unsent();
        if !self.flushed && (self.poll_send(cx)?.is_ready() || self.out.unsent() < unsent) {
            return Poll::Ready(Ok(()));
        }
        if !reads {
            return Poll::Pending;
        }
        let count = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx))?;
        self.input_ended = count == 0;
        self.note_moved(count);
        Poll::Ready(Ok(()))
    }

    /// Ready when all replies are sent.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let unsent = self.out.unsent();
        while !self.out.bytes().is_empty() {
            if unsent - self.out.unsent() >= SEND_BYTES {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let count = ready!(Pin::new(&mut *self.stream).poll_write(cx, self.out.bytes()))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(count);
            self.note_moved(count);
        }
        ready!(Pin::new(&mut *self.stream).poll_flush(cx))?;
        (self.flushed, self.backlog) = (true, None);
        Poll::Ready(Ok(()))
    }

    fn note_moved(&mut self, count: usize) {
        if let Some(Backlog { moved, .. }) = &mut self.backlog {
            *moved = (Instant::now(), moved.1 + count);
        }
    }

    async fn close(&mut self) -> io::Result<()> {
        self.stream.shutdown().await?;
        let mut waste = vec![0; READ_BYTES];
        while !self.input_ended && self.stream.read(&mut waste).await? > 0 {}
        Ok(())
    }
}

/// Replies to a command that was not read.
fn reject<C>(port: &Port<C>, message: String, out: &mut Out) {
    let answer = Answer::Error(message);
    PipelineStats::start(&port.stats, 1).completed(Operation::Other, &answer);
    out.add(&answer, false);
}

/// How long so many bytes may take at the slowest.
fn slowest(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 >> 16)
}

/// The commands that are all there, up to a bound, and what made an end of them.
fn next(reader: &mut Reader, input: &mut BytesMut) -> (Vec<Vec<Bytes>>, Option<Fault>) {
    let (mut commands, mut words) = (Vec::new(), 0);
    while commands.len() < TOGETHER && words < TOGETHER_WORDS {
        match reader.take(input) {
            Ok(Some(command)) => {
                words += command.len();
                commands.push(command);
            }
            Ok(None) => break,
            Err(fault) => return (commands, Some(fault)),
        }
    }
    (commands, None)
}
