//! One Redis connection: reads commands, runs them through its session, and writes the replies.
//!
//! Many clients write a whole pipeline before they read, so the connection must keep reading while
//! replies are unsent. As the backlog grows, it first runs further commands, then only buffers
//! them. Beyond the buffer limit it discards each command and replies with an error. If it stopped
//! reading instead, the client would block in its write and never see that error.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep, timeout, timeout_at};

use super::codec::{CommandReader, READ_BYTES, RedisReply};
use super::migration::{Activity, CommandGroup, IDLE_MAX, ParkedSession};
use super::reply_buffer::ReplyBuffer;
use super::run::RedisPort;
use super::session::Session;
use super::stats::PipelineStats;
use super::table::may_block;
use crate::diagnosis::waits;
use crate::edge::budget::BudgetReservation;
use crate::edge::connection_migration::IdleConnection;
use crate::edge::drain::Drain;
use crate::edge::stats::Operation;
use crate::remote::RemoteClient;
use crate::suspension::{AgedReader, InputAge};
use crate::time_slice::{pause, timed};

/// Maximum pipelined commands that run as a group before their replies are sent.
const GROUP_COMMANDS_MAX: usize = 64;
/// A group takes no further command once it has this many arguments.
const GROUP_ARGS_MAX: usize = 16_384;
/// Bytes written before the connection yields to other tasks.
const SEND_BYTES: usize = 1 << 20;
/// Further commands run only while fewer reply bytes than this are unsent.
const UNSENT_REPLIES_MAX_BYTES: usize = 8 << 20;
/// Subscription messages are queued only while fewer bytes than this are unsent.
const UNSENT_PUSH_MAX_BYTES: usize = 64 << 10;
/// How often a subscriber rechecks whether the worker has memory for its messages.
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How often the rights of a blocked client are checked.
const RIGHTS_INTERVAL: Duration = Duration::from_secs(2);
/// A client with a full pipeline buffer that reads nothing for this long is presumed blocked.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(2);
/// How long input is discarded on close. Closing with unread input would reset the connection and
/// lose the last reply.
const LINGER: Duration = Duration::from_secs(1);
/// How long a node that is cut off keeps a new connection, so that its client learns the cause.
const CUT_OFF_LIFETIME: Duration = Duration::from_secs(1);
const DISCONNECTED: &str = "the client disconnected";

#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Maximum connections per worker.
    pub connections_max: u64,
    /// Maximum bytes of commands buffered while the client is not reading.
    pub pipeline_max_bytes: usize,
    /// How long a client may leave a reply unread, plus one second per 64 KiB.
    pub write_timeout: Duration,
    /// How long the rest of a partially received command may take to arrive.
    pub command_read_timeout: Duration,
}

enum InputMode {
    Serving,
    /// Each further command gets this error. The number counts the errors still to be sent.
    Rejecting(String, usize),
    /// Input is discarded until the last reply is sent.
    Closing,
}

/// A period during which replies are waiting for the client.
struct Backlog {
    since: Instant,
    /// Time of the last I/O progress in either direction, and the total bytes transferred.
    progress: (Instant, usize),
}

pub(super) struct Connection<'a, S> {
    port: &'a RedisPort,
    limits: ConnectionLimits,
    stream: S,
    session: Session,
    mode: InputMode,
    reader: CommandReader,
    input: BytesMut,
    age: InputAge,
    /// Whether `input` may still hold complete commands.
    has_commands: bool,
    /// Whether the client has closed its side.
    input_ended: bool,
    /// The budget reserved for input beyond the usual buffer size.
    reservation: Option<BudgetReservation>,
    /// When the current incomplete command started to arrive.
    command_started: Option<Instant>,
    out: ReplyBuffer,
    /// Whether all replies have been flushed. `out` cannot show this, since TLS buffers data too.
    flushed: bool,
    backlog: Option<Backlog>,
    activity: Activity,
    /// Set at a host, which an idle connection leaves.
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// Commands that a host leaves to the worker that accepted the connection.
    deferred: Option<CommandGroup>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, S> {
    pub fn new(port: &'a RedisPort, limits: ConnectionLimits, stream: S, session: Session) -> Self {
        Self {
            port,
            limits,
            stream,
            session,
            mode: InputMode::Serving,
            reader: CommandReader::new(port.command_max_bytes()),
            input: BytesMut::with_capacity(READ_BYTES),
            age: InputAge::new(port.gate.pressure().suspensions.clone()),
            has_commands: false,
            input_ended: false,
            reservation: None,
            command_started: None,
            out: ReplyBuffer::new(port.gate.pressure().responses()),
            flushed: true,
            backlog: None,
            activity: Activity::default(),
            idle_timer: None,
            deferred: None,
        }
    }

    /// Continues a connection that another worker has [parked](Self::park).
    pub fn resume(
        port: &'a RedisPort,
        limits: ConnectionLimits,
        parked: IdleConnection<S, ParkedSession>,
        remote: Rc<RemoteClient>,
    ) -> Self {
        let IdleConnection {
            stream,
            since,
            session: ParkedSession { settings, reader, input, deferred },
        } = parked;
        let age = InputAge::resume(port.gate.pressure().suspensions.clone(), since);
        Self {
            reader,
            input,
            deferred,
            age,
            ..Self::new(port, limits, stream, Session::resume(settings, remote))
        }
    }

    #[must_use]
    pub fn at_host(self) -> Self {
        Self { activity: Activity::BUSY, idle_timer: Some(Box::pin(sleep(IDLE_MAX))), ..self }
    }

    pub fn park(self) -> IdleConnection<S, ParkedSession> {
        let Self { stream, session, reader, input, deferred, age, .. } = self;
        let session = ParkedSession { settings: session.into_settings(), reader, input, deferred };
        IdleConnection { stream, since: age.since(), session }
    }

    /// Serves until either side ends the connection, or it is idle while the node drains. Whenever it
    /// could be parked, `destination` learns whether it is busy, and can stop it with a result.
    pub async fn run<T>(
        &mut self,
        drain: Drain,
        destination: impl Fn(bool) -> Option<T>,
    ) -> Result<Option<T>, &'static str> {
        let ended = timed(pin!(waits::tracked(pin!(self.serve(drain, destination))))).await;
        self.session.end_subscriptions(self.port);
        ended
    }

    fn can_park(&self) -> bool {
        let is_waiting =
            self.flushed && (self.deferred.is_some() || !self.has_commands) && !self.input_ended;
        is_waiting && matches!(self.mode, InputMode::Serving) && self.session.can_move()
    }

    async fn serve<T>(
        &mut self,
        mut drain: Drain,
        destination: impl Fn(bool) -> Option<T>,
    ) -> Result<Option<T>, &'static str> {
        let is_draining = drain.connections.clone();
        let mut drained = pin!(async {
            if *drain.connections.borrow() {
                let stopping = drain.listener.wait_for(|stopping| *stopping);
                drop(Box::pin(timeout(CUT_OFF_LIFETIME, stopping)).await);
            }
            drop(drain.connections.wait_for(|closing| *closing).await);
        });
        let mut is_drained = false;
        loop {
            if !self.flushed || !self.input.is_empty() {
                pause().await;
            }
            if self.produce_replies().await {
                self.flushed = false;
                if let Poll::Ready(Err(_)) = poll_fn(|cx| Poll::Ready(self.poll_send(cx))).await {
                    return Err(DISCONNECTED);
                }
                tokio::task::consume_budget().await;
                continue;
            }
            if self.session.blocked.is_some() {
                self.session.review_wait(self.port, is_drained);
                let has_rights = !self.port.access.is_open();
                tokio::select! {
                    biased;
                    () = &mut drained, if !is_drained => is_drained = true,
                    waited = self.wait() => waited?,
                    () = async { Box::pin(sleep(RIGHTS_INTERVAL)).await }, if has_rights => {}
                }
                continue;
            }
            let is_idle = self.deferred.is_none()
                && self.flushed
                && self.input.is_empty()
                && !self.reader.is_mid_command();
            if is_idle {
                self.session.mark_caught_up();
            }
            if self.can_park()
                && let Some(destination) = destination(self.activity.is_busy())
                && self.age.is_fresh()
                && !*is_draining.borrow()
            {
                return Ok(Some(destination));
            } else if self.deferred.is_some() {
                continue;
            }
            let is_over = (is_drained || !matches!(self.mode, InputMode::Serving)) && is_idle;
            if is_over
                || (self.flushed && (self.input_ended || matches!(self.mode, InputMode::Closing)))
            {
                self.session.end_subscriptions(self.port);
                let _ = timeout(LINGER, self.close()).await;
                return Ok(None);
            }
            tokio::select! {
                biased;
                waited = self.wait() => waited?,
                () = &mut drained, if is_idle => return Ok(None),
            }
        }
    }

    /// Whether more replies may be added to those that are unsent.
    fn may_reply(&self) -> bool {
        let unsent = self.out.unsent();
        unsent == 0
            || (unsent < UNSENT_REPLIES_MAX_BYTES && self.port.gate.has_half_response_budget())
    }

    /// Whether pub/sub messages may be copied from the subscriber's mailbox to the reply buffer.
    /// Until then, all subscribers share one copy of a message.
    fn may_push(&self) -> bool {
        matches!(self.mode, InputMode::Serving)
            && self.may_reply()
            && self.out.unsent() < UNSENT_PUSH_MAX_BYTES
            // Pub/sub may use only half of the response budget; the rest is for replies.
            && self.port.gate.has_half_response_budget()
    }

    /// Produces the next replies. Returns false if there are none right now.
    async fn produce_replies(&mut self) -> bool {
        let (before, may_reply) = (self.out.unsent(), self.may_reply());
        match &mut self.mode {
            InputMode::Serving if self.session.blocked.is_some() => self.serve_blocked(),
            InputMode::Serving if may_reply => {
                let Some((commands, fault)) = self.next_group() else { return false };
                self.has_commands = !commands.is_empty();
                if self.has_commands {
                    self.age.stop_watching();
                    self.command_started = None;
                    self.session.handle_pipeline(self.port, commands, &mut self.out).await;
                    // What has arrived before these replies go out is part of the same pipeline.
                    if self.session.follows_pipeline() && self.input.is_empty() && !self.input_ended
                    {
                        _ = poll_fn(|cx| Poll::Ready(self.poll_read(cx))).await;
                    }
                }
                self.activity.record_bytes(self.out.unsent().max(self.reader.declared_bytes()));
                if fault.is_none() && !self.session.should_close && self.may_push() {
                    self.session.push_messages(self.port, &mut self.out, UNSENT_PUSH_MAX_BYTES);
                }
                match fault {
                    _ if self.session.should_close => {
                        (self.session.blocked, self.mode) = (None, InputMode::Closing)
                    }
                    Some(fault) => self.close_with_error(format!("ERR {fault}")),
                    None => {
                        if let Err(overdue) = self.age.check_backlog(self.port.timeout) {
                            self.reject_rest(format!("TRYAGAIN nothing was stored: {overdue}"));
                            // Buffered commands get that error without waiting for more input.
                            return true;
                        }
                    }
                }
            }
            InputMode::Serving => {}
            InputMode::Rejecting(message, unanswered) => {
                let fault = loop {
                    match self.reader.next_command(&mut self.input) {
                        Ok(Some(_)) => *unanswered += 1,
                        ended => break ended.err(),
                    }
                };
                let count = if may_reply { GROUP_COMMANDS_MAX.min(*unanswered) } else { 0 };
                *unanswered -= count;
                (0..count).for_each(|_| reject(self.port, message.clone(), &mut self.out));
                if fault.is_some() {
                    self.mode = InputMode::Closing;
                }
            }
            InputMode::Closing => self.input.clear(),
        }
        self.out.unsent() > before
    }

    /// Returns `None` if the connection should first try to leave its host.
    fn next_group(&mut self) -> Option<CommandGroup> {
        if self.deferred.is_some() {
            return self.deferred.take();
        }
        let group = next_commands(&mut self.reader, &mut self.input);
        self.activity.record_commands(&group.0);
        if self.idle_timer.is_some()
            && !self.activity.is_busy()
            && self.flushed
            && !group.0.is_empty()
        {
            self.deferred = Some(group);
            return None;
        }
        Some(group)
    }

    fn serve_blocked(&mut self) {
        if self.input_ended {
            // A client that has only closed its side cannot be told from one that has left.
            (self.session.blocked, self.session.should_close) = (None, true);
        }
        self.session.unblock(self.port, &mut self.out);
        if !self.session.should_close && self.may_push() {
            self.session.push_messages(self.port, &mut self.out, UNSENT_PUSH_MAX_BYTES);
        }
        if self.session.should_close {
            (self.session.blocked, self.mode) = (None, InputMode::Closing);
        }
    }

    /// Gives this error to all commands without a reply, including a blocked one.
    fn reject_rest(&mut self, message: String) {
        self.mode = InputMode::Rejecting(message, self.session.blocked.take().map_or(0, |_| 1));
    }

    fn close_with_error(&mut self, message: String) {
        reject(self.port, message, &mut self.out);
        (self.mode, self.flushed) = (InputMode::Closing, false);
    }

    /// Reserves memory for the input. Returns false if reading must pause until replies are read.
    fn reserve_input(&mut self, is_buffering: bool) -> bool {
        let (budget, declared) = (&self.port.budget, self.reader.declared_bytes());
        if self.reservation.take().is_some() && self.input.is_empty() {
            // Frees the buffer left by a large command or pipeline.
            self.input = BytesMut::with_capacity(READ_BYTES);
        }
        if is_buffering {
            let bytes = declared + self.input.len();
            self.reservation = budget.reserve(bytes);
            // Buffered pipelines may use only half of the budget; the rest is for active requests.
            let fits = self.reservation.is_some() && budget.remaining() >= budget.total() / 2;
            self.input.reserve(READ_BYTES);
            return bytes < READ_BYTES || (fits && bytes < self.limits.pipeline_max_bytes);
        }
        if declared > READ_BYTES && !matches!(self.mode, InputMode::Closing) {
            self.reservation = budget.reserve(declared);
            if self.reservation.is_none() {
                self.close_with_error(self.port.no_memory("command", declared));
            }
        }
        // Make room for a full read, so that a pipeline is not split across two reads.
        let _ = self.input.try_reclaim(READ_BYTES);
        true
    }

    /// Waits for I/O progress in either direction, a subscription message, or a blocking pop.
    async fn wait(&mut self) -> Result<(), &'static str> {
        let is_blocked = self.session.blocked.is_some();
        let is_buffering =
            matches!(self.mode, InputMode::Serving) && (is_blocked || !self.may_reply());
        let is_full = !self.reserve_input(is_buffering) && !self.input_ended;
        let is_mid_command =
            self.flushed && !is_blocked && (!self.input.is_empty() || self.reader.is_mid_command());
        self.command_started =
            is_mid_command.then(|| self.command_started.unwrap_or_else(Instant::now));
        let deadline = match self.command_started {
            Some(started) => Some(
                started
                    + self.limits.command_read_timeout
                    + transfer_allowance(self.reader.declared_bytes()),
            ),
            None => (!self.flushed || is_full).then(|| self.write_deadline(is_full)),
        };
        let may_read = !is_full && !self.input_ended;
        let lacks_memory =
            self.session.subscriber.is_some() && !self.port.gate.has_half_response_budget();
        let mut timer = lacks_memory.then(|| Box::pin(sleep(MEMORY_RETRY_INTERVAL)));
        let may_push = self.may_push();
        let progress = poll_fn(|cx| {
            if self.session.client.is_killed(cx.waker()) {
                return Poll::Ready(Err("CLIENT KILL has closed it"));
            }
            let message =
                self.session.subscriber.as_ref().map(|subscriber| subscriber.poll(cx, may_push));
            if message == Some(Poll::Ready(false)) {
                return Poll::Ready(Err(
                    "the subscriber missed messages, or exceeded redis.subscriber_max_bytes",
                ));
            }
            // Poll I/O even if a message is ready. A connection that the current TLS settings
            // forbid is closed only on a read.
            let progress = self.poll_io(cx, may_read).map_err(|_| DISCONNECTED)?.is_ready();
            let is_due = (!progress && self.poll_idle_timer(cx))
                || timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready());
            // Input comes first, since it may end with the client's leaving.
            let Session { blocked, client, .. } = &mut self.session;
            let is_unblocked = !progress
                && blocked.as_mut().is_some_and(|one| self.input_ended || one.poll(client, cx));
            match progress || is_unblocked || is_due || message == Some(Poll::Ready(true)) {
                true => Poll::Ready(Ok(())),
                false => Poll::Pending,
            }
        });
        let progress = match deadline {
            Some(deadline) => timeout_at(deadline, progress).await,
            None => Ok(progress.await),
        };
        match progress {
            Ok(progress) => progress,
            Err(_) if is_mid_command => Err("timed out reading a command"),
            Err(_) if is_full => {
                self.reject_rest(self.pipeline_limit_error());
                Ok(())
            }
            Err(_) => Err("timed out waiting for the client to read its replies"),
        }
    }

    fn poll_idle_timer(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(timer) = &mut self.idle_timer else { return false };
        let is_due = timer.as_mut().poll(cx).is_ready();
        if is_due {
            timer.as_mut().reset(Instant::now() + IDLE_MAX);
            self.activity.tick();
        }
        is_due
    }

    fn write_deadline(&mut self, is_full: bool) -> Instant {
        let now = Instant::now();
        let Backlog { since, progress: (last, bytes) } =
            *self.backlog.get_or_insert(Backlog { since: now, progress: (now, 0) });
        let deadline = last.min(since + transfer_allowance(bytes)) + self.limits.write_timeout;
        if is_full { deadline.min(last + BLOCKED_TIMEOUT) } else { deadline }
    }

    fn pipeline_limit_error(&self) -> String {
        let limit = match self.reader.declared_bytes() + self.input.len()
            < self.limits.pipeline_max_bytes
        {
            true => "half of http.bodies_max_bytes",
            false => "redis.pipeline_max_bytes",
        };
        format!("ERR not run: the pipeline exceeds {limit}. try: read replies sooner")
    }

    fn poll_io(&mut self, cx: &mut Context<'_>, may_read: bool) -> Poll<io::Result<()>> {
        let unsent = self.out.unsent();
        if !self.flushed && (self.poll_send(cx)?.is_ready() || self.out.unsent() < unsent) {
            return Poll::Ready(Ok(()));
        }
        if !may_read {
            self.age.stop_watching();
            return Poll::Pending;
        }
        self.poll_read(cx)
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = AgedReader(&mut self.stream, &mut self.age);
        let count = ready!(pin!(stream.read_buf(&mut self.input)).poll(cx))?;
        // Buffered commands count as old as the first of them.
        if !std::mem::replace(&mut self.has_commands, true) || self.input.len() == count {
            self.session.arrived = self.age.since();
        }
        self.input_ended = count == 0;
        self.record_progress(count);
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
            let count = ready!(Pin::new(&mut self.stream).poll_write(cx, self.out.bytes()))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(count);
            self.record_progress(count);
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        (self.flushed, self.backlog) = (true, None);
        Poll::Ready(Ok(()))
    }

    fn record_progress(&mut self, count: usize) {
        if let Some(Backlog { progress, .. }) = &mut self.backlog {
            *progress = (Instant::now(), progress.1 + count);
        }
    }

    async fn close(&mut self) -> io::Result<()> {
        self.stream.shutdown().await?;
        let mut discard = vec![0; READ_BYTES];
        while !self.input_ended && self.stream.read(&mut discard).await? > 0 {}
        Ok(())
    }
}

/// Sends an error reply for a command that is not run.
fn reject(port: &RedisPort, message: String, out: &mut ReplyBuffer) {
    let reply = RedisReply::Error(message);
    PipelineStats::start(&port.stats, 1).completed(Operation::Other, &reply);
    out.add(&reply, false);
}

/// Returns the time allowed for `bytes` at the minimum rate of 64 KiB/s.
fn transfer_allowance(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64 >> 16)
}

/// Parses one group of complete commands. Also returns the protocol error that ended it, if any.
fn next_commands(reader: &mut CommandReader, input: &mut BytesMut) -> CommandGroup {
    let (mut commands, mut args) = (Vec::new(), 0);
    while commands.len() < GROUP_COMMANDS_MAX && args < GROUP_ARGS_MAX {
        match reader.next_command(input) {
            Ok(Some(command)) => {
                args += command.len();
                let ends_group = may_block(&command);
                commands.push(command);
                if ends_group {
                    break;
                }
            }
            Ok(None) => break,
            Err(fault) => return (commands, Some(fault)),
        }
    }
    (commands, None)
}
