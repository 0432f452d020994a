//! One pooled connection, shared by all calls to one node. It is dialed on demand and redialed with
//! exponential backoff.
//!
//! While calls are pending, a task connects, exchanges hellos, then reads and writes until the
//! connection ends. The task exits between connections, and the next call restarts it.
//!
//! Invariant: a pending call gets exactly one result (a batch gets one per part), and that result
//! is "not sent" only if its frame never left the queue.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvasir_core::id::{ClusterId, NodeId};
use tokio::io::{AsyncWriteExt, split};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::frame::{Class, Frame, FrameKind};
use super::handshake::{CloseReason, HELLO_MAX_BYTES, Hello, LocalHello};
use super::message::Reply;
use super::outbox::{FrameWriter, Outbox};
use super::reader::{FrameReader, ReadEnd};
use super::shared::{CallError, PoolContext};
use super::stats::{PeerStats, add};
use crate::world::BoxedStream;

/// A connection that ended sooner than this counts as a failure to connect.
const SHORT_LIVED: Duration = Duration::from_secs(1);

/// The idle timeout of a connection whose TLS settings are outdated.
const OUTDATED_IDLE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkKey {
    /// The expected peer. `None` accepts any node.
    pub node: Option<NodeId>,
    pub address: String,
    pub class: Class,
    /// The version of the connection's TLS settings; see [`crate::world::Net::generation`].
    pub generation: u64,
}

#[derive(Debug)]
pub struct PeerReply {
    pub reply: Reply,
    /// The sender's reclaim generation from before it read the data in the reply.
    pub generation: u64,
}

/// The link's side of a pending call.
struct Waiter {
    sent: bool,
    bytes: usize,
    reply_tx: mpsc::UnboundedSender<Result<PeerReply, CallError>>,
}

/// A period after a failure during which calls fail immediately.
struct Backoff {
    until: Instant,
    error: CallError,
    /// How often the peer had connected to this node when dialing failed. A further connection
    /// shows that the peer is back, and ends the backoff. `None` if the dial succeeded but the
    /// connection ended: two nodes whose connections all break at once would otherwise keep ending
    /// each other's backoff.
    hello_count: Option<u64>,
}

#[derive(Default)]
struct State {
    running: bool,
    /// Whether the handshake has completed.
    open: bool,
    failures: u32,
    backoff: Option<Backoff>,
    waiters: BTreeMap<u64, Waiter>,
    /// Total size of the waiters' requests, sent or not.
    waiting_bytes: usize,
    last_received: Option<Instant>,
    last_used: Option<Instant>,
    /// When a dial last found nobody listening.
    last_refused: Option<Instant>,
    /// Set if the last node reached at this address belongs to another cluster.
    other_cluster: Option<ClusterId>,
    /// When a dial last reached a node that is too old for the cluster's feature level.
    too_old_at: Option<Instant>,
}

impl State {
    fn insert(&mut self, id: u64, waiter: Waiter, stats: &PeerStats) {
        self.waiting_bytes += waiter.bytes;
        add(&stats.calls_open, 1);
        add(&stats.calls_open_bytes, waiter.bytes);
        self.waiters.insert(id, waiter);
    }

    fn remove(&mut self, id: u64, stats: &PeerStats) -> Option<Waiter> {
        let waiter = self.waiters.remove(&id)?;
        self.waiting_bytes -= waiter.bytes;
        stats.calls_open.fetch_sub(1, Relaxed);
        stats.calls_open_bytes.fetch_sub(waiter.bytes as u64, Relaxed);
        Some(waiter)
    }
}

pub(super) struct Link {
    key: LinkKey,
    stats: Arc<PeerStats>,
    next_id: Cell<u64>,
    state: RefCell<State>,
    pub outbox: Rc<Outbox>,
    ended: tokio::sync::Notify,
    closed: Cell<bool>,
    retired: Cell<bool>,
}

/// The reason a connection ended, from which pending calls get their errors.
enum ConnectionEnd {
    /// Dialing or the handshake failed.
    NotOpened(CallError),
    /// An open connection was lost.
    Lost(String),
    /// The connection ended with an explicit close reason.
    Closed(CloseReason),
}

impl Link {
    pub fn new(key: LinkKey, stats: Arc<PeerStats>) -> Self {
        Self {
            key,
            stats,
            next_id: Cell::new(1),
            state: RefCell::default(),
            outbox: Rc::default(),
            ended: tokio::sync::Notify::new(),
            closed: Cell::new(false),
            retired: Cell::new(false),
        }
    }

    pub fn next_id(&self) -> u64 {
        let id = self.next_id.get();
        self.next_id.set(id + 1);
        id
    }

    /// Fails during a backoff, which ends early if the peer has since connected to this node.
    pub fn admit(&self, me: &LocalHello) -> Result<(), CallError> {
        let mut state = self.state.borrow_mut();
        let Some(backoff) = &state.backoff else { return Ok(()) };
        let has_returned = backoff.hello_count.is_some_and(|before| before != self.hello_count(me));
        if !has_returned && backoff.until > Instant::now() {
            return Err(backoff.error.clone());
        }
        if has_returned {
            state.failures = 0;
        }
        state.backoff = None;
        Ok(())
    }

    fn hello_count(&self, me: &LocalHello) -> u64 {
        self.key.node.map_or(0, |node| me.hello_count(node))
    }

    /// Whether another call may be pending, sent or not. Bounds the memory held for a slow peer.
    pub fn has_capacity(&self, bytes: usize, count_max: usize, bytes_max: usize) -> bool {
        let state = self.state.borrow();
        let full = state.waiters.len() >= count_max || state.waiting_bytes + bytes > bytes_max;
        state.waiters.is_empty() || !full
    }

    /// Whether the link is running or backing off, and so must stay in the pool.
    pub fn in_use(&self) -> bool {
        let state = self.state.borrow();
        state.running
            || state.backoff.as_ref().is_some_and(|backoff| backoff.until > Instant::now())
    }

    pub fn is_open(&self) -> bool {
        self.state.borrow().open
    }

    /// Returns the peer's cluster if it last refused this node for belonging to another one.
    pub fn other_cluster(&self) -> Option<ClusterId> {
        self.state.borrow().other_cluster
    }

    pub fn too_old_at(&self) -> Option<Instant> {
        self.state.borrow().too_old_at
    }

    pub fn last_refused(&self) -> Option<Instant> {
        self.state.borrow().last_refused
    }

    pub fn address(&self) -> &str {
        &self.key.address
    }

    /// Closes the link permanently.
    pub fn close(&self) {
        self.closed.set(true);
        self.ended.notify_waiters();
    }

    /// Closes the link once its pending calls finish. New calls use another link.
    pub fn retire(self: &Rc<Self>) {
        if self.retired.replace(true) {
            return;
        }
        let link = self.clone();
        tokio::task::spawn_local(async move {
            while !link.is_idle(OUTDATED_IDLE) {
                sleep(OUTDATED_IDLE).await;
            }
            link.close();
        });
    }

    pub fn has_received_since(&self, time: Instant) -> bool {
        self.state.borrow().last_received.is_some_and(|received| received > time)
    }

    /// Ends the connection if nothing was received for `silence`. Called after a call times out.
    pub fn disconnect_if_silent(&self, silence: Duration) {
        let state = self.state.borrow();
        if state.open && state.last_received.is_none_or(|received| received.elapsed() >= silence) {
            self.ended.notify_waiters();
        }
    }

    /// Removes the waiter of an abandoned call, and its request if that is still queued.
    pub fn cancel(&self, request_id: u64) {
        let waiter = self.state.borrow_mut().remove(request_id, &self.stats);
        if waiter.is_some_and(|waiter| !waiter.sent) {
            self.outbox.cancel(request_id);
        }
    }

    /// Spawns the link's task unless it is already running.
    pub fn start(self: &Rc<Self>, shared: &Rc<PoolContext>) {
        if std::mem::replace(&mut self.state.borrow_mut().running, true) {
            return;
        }
        tokio::task::spawn_local(self.clone().run(shared.clone()));
    }

    /// Connects and serves calls until none is queued.
    async fn run(self: Rc<Self>, shared: Rc<PoolContext>) {
        loop {
            let (started, hello_count) = (Instant::now(), self.hello_count(&shared.me));
            let end = self.run_connection(&shared).await;
            let now = Instant::now();
            let mut state = self.state.borrow_mut();
            state.open = false;
            let opened = !matches!(end, ConnectionEnd::NotOpened(_));
            if opened && now - started >= SHORT_LIVED {
                state.failures = 0;
            } else {
                state.failures += 1;
            }
            // If the peer connected to this node during the failed dial, it is back: redial now.
            let has_returned = !opened && hello_count != self.hello_count(&shared.me);
            if has_returned {
                state.failures = 0;
            }
            // A single lost connection causes no backoff. It is reopened if calls are queued.
            let backs_off = state.failures > u32::from(opened);
            let reason = end.error_for_unsent();
            if backs_off {
                let until = now + shared.backoff(state.failures);
                let hello_count = (!opened).then_some(hello_count);
                state.backoff = Some(Backoff { until, error: reason.clone(), hello_count });
            }
            let unsent =
                if backs_off || self.closed.get() { self.outbox.drain() } else { Vec::new() };
            let mut failed: Vec<(Waiter, CallError)> = Vec::new();
            let sent_ids: Vec<u64> =
                state.waiters.iter().filter(|(_, w)| w.sent).map(|(id, _)| *id).collect();
            for (ids, error) in [(sent_ids, end.error_for_sent()), (unsent, reason)] {
                failed.extend(
                    ids.iter()
                        .filter_map(|id| Some((state.remove(*id, &self.stats)?, error.clone()))),
                );
            }
            let done = self.outbox.queued().0 == 0;
            state.running = !done;
            drop(state);
            for (waiter, error) in failed {
                let _ = waiter.reply_tx.send(Err(error));
            }
            if done {
                return;
            }
        }
    }

    async fn run_connection(&self, shared: &Rc<PoolContext>) -> ConnectionEnd {
        let dialed = self.dial(shared).await;
        if matches!(dialed, Err(CallError::Refused(CloseReason::TooOld { .. }))) {
            self.state.borrow_mut().too_old_at = Some(Instant::now());
        }
        let (mut reader, mut writer, hello) = match dialed {
            Ok(dialed) => dialed,
            Err(error) => {
                add(&shared.stats.dial_failed, 1);
                tracing::debug!(address = %self.key.address, "no connection: {error}");
                return ConnectionEnd::NotOpened(error);
            }
        };
        if self.closed.get() {
            return ConnectionEnd::NotOpened(CallError::NotSent(
                "the connection was closed locally".to_string(),
            ));
        }
        add(&shared.stats.dialed, 1);
        add(&shared.stats.open, 1);
        {
            let mut state = self.state.borrow_mut();
            (state.open, state.last_received) = (true, Some(Instant::now()));
            state.other_cluster = None;
        }
        let frame_writer = FrameWriter {
            net: shared.net.clone(),
            from: shared.me.node(),
            to: hello.node,
            stall: shared.limits.stall,
            stats: shared.stats.clone(),
        };
        let on_dequeued = |id: u64, sent: bool| self.on_dequeued(id, sent);
        let end = tokio::select! {
            biased;
            () = self.ended.notified() => ConnectionEnd::Lost("the connection was closed locally".to_string()),
            end = self.read_replies(shared, &mut reader, &hello) => end,
            written = frame_writer.pump(&self.outbox, &mut writer, &on_dequeued) => match written {
                Ok(()) => ConnectionEnd::Lost("the connection was closed locally".to_string()),
                Err(error) => ConnectionEnd::Lost(format!("writing failed: {error}")),
            },
        };
        shared.stats.open.fetch_sub(1, std::sync::atomic::Ordering::Relaxed);
        let _ = timeout(Duration::from_millis(100), writer.shutdown()).await;
        end
    }

    /// Connects and exchanges hellos.
    async fn dial(&self, shared: &PoolContext) -> Result<Opened, CallError> {
        let not_sent = |cause: &str| CallError::NotSent(format!("{}: {cause}", self.key.address));
        let dialed = timeout(shared.limits.connect, shared.net.dial(&self.key.address)).await;
        if matches!(&dialed, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused) {
            self.state.borrow_mut().last_refused = Some(Instant::now());
        }
        let stream = dialed
            .map_err(|_| not_sent("the connection attempt timed out"))?
            .map_err(|error| not_sent(&error.to_string()))?;
        let deadline = Instant::now() + shared.limits.connect;
        let local_hello = shared.me.hello();
        let (reader, mut writer) = split(stream);
        let mut reader = FrameReader::new(reader);
        let hello = async {
            writer.write_all(&local_hello.frame(self.key.class)).await?;
            writer.flush().await?;
            reader.first(deadline, HELLO_MAX_BYTES, &shared.stats).await
        };
        let frame: Result<Frame, ReadEnd> = timeout_at(deadline, hello)
            .await
            .map_err(|_| not_sent("the peer accepted the connection but sent no handshake"))?;
        let frame = match frame {
            Ok(frame) => frame,
            Err(ReadEnd::InvalidFrame(error)) => {
                shared.stats.record_bad_frame(&self.key.address, error);
                return Err(not_sent("the peer is not a Kvasir node"));
            }
            Err(end) => return Err(not_sent(&end.to_string())),
        };
        let response = Hello::parse(&frame).map_err(|reason| reason.in_response_to(&local_hello));
        let negotiated = response.map_err(HandshakeRefusal::Remote).and_then(|hello| {
            local_hello.negotiate(&hello).map_err(HandshakeRefusal::Local)?;
            match self.key.node {
                Some(expected) if expected != hello.node => {
                    Err(HandshakeRefusal::Local(CloseReason::OtherNode))
                }
                _ => Ok(hello),
            }
        });
        match negotiated {
            Ok(hello) => Ok((reader, writer, hello)),
            Err(refusal) => {
                if let HandshakeRefusal::Remote(CloseReason::OtherCluster { cluster }) = &refusal {
                    self.state.borrow_mut().other_cluster = Some(*cluster);
                }
                if let HandshakeRefusal::Local(reason) = &refusal {
                    let frame = reason.frame(self.key.class);
                    let _ = timeout_at(deadline, writer.write_all(&frame)).await;
                }
                let (HandshakeRefusal::Local(reason) | HandshakeRefusal::Remote(reason)) = refusal;
                shared.stats.record_close(&self.key.address, &reason);
                Err(CallError::Refused(reason))
            }
        }
    }

    /// Delivers replies to pending calls until the connection ends.
    async fn read_replies(
        &self,
        shared: &PoolContext,
        reader: &mut Reader,
        hello: &Hello,
    ) -> ConnectionEnd {
        let limits = &shared.limits;
        loop {
            let frame = match reader.next(limits.idle, limits.stall, &shared.stats).await {
                Ok(frame) => frame,
                Err(ReadEnd::InvalidFrame(error)) => {
                    shared.stats.record_bad_frame(&self.key.address, error);
                    return ConnectionEnd::Lost(error.to_string());
                }
                Err(ReadEnd::Idle) if !self.is_idle(limits.idle) => continue,
                Err(end) => return ConnectionEnd::Lost(end.to_string()),
            };
            self.state.borrow_mut().last_received = Some(Instant::now());
            if let Err(reason) = shared.me.check_cluster(hello) {
                shared.stats.record_close(&self.key.address, &reason);
                return ConnectionEnd::Closed(reason);
            }
            match frame.header.kind {
                FrameKind::Reply => self.deliver_reply(shared, &frame),
                FrameKind::Close => {
                    let reason = CloseReason::parse(&frame);
                    shared.stats.record_close(&self.key.address, &reason);
                    return ConnectionEnd::Closed(reason);
                }
                FrameKind::Hello | FrameKind::Request | FrameKind::Notice => {
                    return ConnectionEnd::Lost(
                        "the peer sent a frame that only the connecting side may send".to_string(),
                    );
                }
            }
        }
    }

    /// Whether no call is pending and nothing, not even a one-way message, was sent for `idle`.
    fn is_idle(&self, idle: Duration) -> bool {
        let state = self.state.borrow();
        state.waiters.is_empty() && state.last_used.is_none_or(|used| used.elapsed() >= idle)
    }

    /// Passes a reply to its pending call. Late and duplicate replies are ignored.
    fn deliver_reply(&self, shared: &PoolContext, frame: &Frame) {
        let (id, mut state) = (frame.header.request_id, self.state.borrow_mut());
        let Some(waiter) = state.waiters.get(&id) else { return };
        let generation = frame.header.generation;
        let result = Reply::decode(&frame.body).map(|reply| PeerReply { reply, generation });
        let result = result.map_err(|error| {
            add(&shared.stats.bad_bodies, 1);
            CallError::Unknown(format!("cannot decode the response: {error}"))
        });
        // The caller of a batch removes its own waiter once it has all parts.
        let is_last = !matches!(result, Ok(PeerReply { reply: Reply::Part(_), .. }));
        let _ = waiter.reply_tx.send(result);
        if is_last {
            state.remove(id, &self.stats);
        }
    }

    /// Called when the writer takes a request off the queue.
    fn on_dequeued(&self, request_id: u64, sent: bool) {
        let mut state = self.state.borrow_mut();
        state.last_used = Some(Instant::now());
        if sent && let Some(waiter) = state.waiters.get_mut(&request_id) {
            waiter.sent = true;
        }
    }
}

type Reader = FrameReader<tokio::io::ReadHalf<BoxedStream>>;
type Opened = (Reader, tokio::io::WriteHalf<BoxedStream>, Hello);

enum HandshakeRefusal {
    Local(CloseReason),
    Remote(CloseReason),
}

impl ConnectionEnd {
    fn error_for_unsent(&self) -> CallError {
        match self {
            Self::NotOpened(error) => error.clone(),
            Self::Lost(message) => CallError::NotSent(message.clone()),
            Self::Closed(reason) => CallError::Refused(reason.clone()),
        }
    }

    fn error_for_sent(&self) -> CallError {
        match self {
            Self::NotOpened(error) => CallError::Unknown(error.to_string()),
            Self::Lost(message) => CallError::Unknown(message.clone()),
            Self::Closed(reason) => CallError::Unknown(format!("the connection ended: {reason}")),
        }
    }
}

/// The caller's side of a request. Dropping it cancels the call and dequeues an unsent request.
pub(super) struct PendingCall {
    link: Rc<Link>,
    request_id: u64,
    reply_rx: Option<mpsc::UnboundedReceiver<Result<PeerReply, CallError>>>,
}

impl PendingCall {
    /// Registers a call before its request is queued. A one-way message gets no waiter.
    pub fn new(link: &Rc<Link>, request_id: u64, bytes: usize, expects_reply: bool) -> Self {
        let reply_rx = expects_reply.then(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            let waiter = Waiter { sent: false, bytes, reply_tx: sender };
            link.state.borrow_mut().insert(request_id, waiter, &link.stats);
            receiver
        });
        Self { link: link.clone(), request_id, reply_rx }
    }

    /// Waits for the reply, without a timeout.
    pub async fn outcome(&mut self) -> Result<PeerReply, CallError> {
        let task_ended = || CallError::Unknown("the connection's task ended".to_string());
        match &mut self.reply_rx {
            Some(receiver) => receiver.recv().await.unwrap_or_else(|| Err(task_ended())),
            None => Err(task_ended()),
        }
    }

    /// Whether any part of the request may have been sent.
    pub fn was_sent(&self) -> bool {
        self.link.state.borrow().waiters.get(&self.request_id).is_none_or(|waiter| waiter.sent)
    }

    pub fn link(&self) -> &Link {
        &self.link
    }

    /// Leaves the request in the queue without waiting for a reply.
    pub fn detach(mut self) {
        self.reply_rx = None;
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        if self.reply_rx.is_some() {
            self.link.cancel(self.request_id);
        }
    }
}
