//! Accepts peer connections, dispatches their requests to the handler, and sends the replies.
//!
//! These resources are bounded:
//! - Connections.
//! - Requests in flight, per connection and, by kind, per worker ([`crate::backpressure`]). An
//!   excess request is refused as overloaded, and an excess notice (one-way message) is dropped.
//! - Bytes of replies that a peer has not read. Beyond the limit the listener stops reading from
//!   that peer, and replaces all but short replies with refusals.
//! - The time until the first complete frame, within a frame, and between frames.
//!
//! A request whose deadline has already passed is not started. A handler runs until its request's
//! deadline, even if the connection is gone.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvasir_core::id::NodeId;
use tokio::io::{AsyncWriteExt, WriteHalf, split};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::batch::BATCH_BYTES;
use super::dedup::DedupWindow;
use super::frame::{BODY_MAX_BYTES, Class, Frame, FrameKind, Header};
use super::handler::{PeerHandler, RequestHead};
use super::handshake::{CloseReason, HELLO_MAX_BYTES, Hello, LocalHello};
use super::message::{Refusal, Reply, Request};
use super::outbox::{FrameWriter, Outbox, OutgoingFrame};
use super::parts;
use super::reader::{FrameReader, ReadEnd};
use super::stats::{PeerStats, add};
use crate::backpressure::{Permit, Pressure, Quota};
use crate::remote::RemoteClient;
use crate::suspension::InputAge;
use crate::world::{BoxedStream, Listener, Net};

/// Pause after a failed accept, so that a process without file descriptors does not spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// The retry delay that an overloaded node returns.
const OVERLOAD_PAUSE_MS: u64 = 50;
/// A reply this short is queued even if the outbox is full, since a refusal would save little.
const SHORT_REPLY_BYTES: usize = 1024;
/// Time allowed for writing queued frames when a connection ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a drained node keeps refusing requests before it closes connections. A request in
/// transit then fails as "not applied", whereas closing would leave its outcome unknown.
const LINGER: Duration = Duration::from_millis(200);
/// Upper bound on the deadline in a frame header.
const DEADLINE_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Clone)]
pub struct ListenerLimits {
    /// Concurrent connections per worker.
    pub connections: usize,
    /// Requests and notices in flight per connection.
    pub requests: usize,
    pub request_bytes: usize,
    /// Limit on the reply bytes queued for one connection. Reading pauses at half of it.
    pub reply_bytes: usize,
    /// Limit on the reply bytes queued for all of the worker's connections.
    pub all_reply_bytes: usize,
    /// Time allowed between accepting a connection and receiving a complete hello.
    pub hello: Duration,
    /// A connection without any frame for this long is closed.
    pub idle: Duration,
    /// A write, or a frame that began to arrive, must make progress within this time.
    pub stall: Duration,
}

impl Default for ListenerLimits {
    fn default() -> Self {
        Self {
            connections: 4096,
            requests: 1024,
            request_bytes: 64 * 1024 * 1024,
            reply_bytes: 32 * 1024 * 1024,
            all_reply_bytes: 128 * 1024 * 1024,
            hello: Duration::from_secs(5),
            idle: Duration::from_secs(300),
            stall: Duration::from_secs(10),
        }
    }
}

struct ListenerState {
    net: Rc<dyn Net>,
    me: LocalHello,
    handler: Rc<dyn PeerHandler>,
    limits: ListenerLimits,
    stats: Arc<PeerStats>,
    pressure: Rc<Pressure>,
    draining: Cell<bool>,
    drain: Notify,
    in_flight: Cell<usize>,
    /// Notified whenever a request or a connection ends.
    ended: Notify,
    /// Outboxes of the open connections, for sending close frames.
    open: RefCell<BTreeMap<u64, (Class, Rc<Outbox>)>>,
    next_connection: Cell<u64>,
}

/// The peer listener of one worker thread. Cheap to clone.
#[derive(Clone)]
pub struct PeerListener(Rc<ListenerState>);

impl PeerListener {
    /// Creates a listener, which accepts nothing until [`PeerListener::run`].
    pub fn new(
        net: Rc<dyn Net>,
        me: LocalHello,
        handler: Rc<dyn PeerHandler>,
        limits: ListenerLimits,
        stats: Arc<PeerStats>,
        pressure: Rc<Pressure>,
    ) -> Self {
        Self(Rc::new(ListenerState {
            net,
            me,
            handler,
            limits,
            stats,
            pressure,
            draining: Cell::new(false),
            drain: Notify::new(),
            in_flight: Cell::new(0),
            ended: Notify::new(),
            open: RefCell::default(),
            next_connection: Cell::new(0),
        }))
    }

    /// Serves connections until [`PeerListener::drain`]. Must run inside a `LocalSet`.
    pub async fn run(&self, mut listener: Box<dyn Listener>) {
        let shared = &self.0;
        while !shared.draining.get() {
            let accepted = tokio::select! {
                biased;
                () = shared.drain.notified() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, remote)) => {
                    tokio::task::spawn_local(shared.clone().run_connection(stream, remote));
                }
                Err(error) => {
                    tracing::debug!("accepting a peer connection failed: {error}");
                    sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }

    /// Shuts down gracefully, and returns the number of requests left unfinished.
    ///
    /// Stops accepting and refuses new requests with [`Refusal::NotServing`]. Waits, at most until
    /// `deadline`, for requests in flight to finish and for those in transit to be refused. Then
    /// sends a close frame on every connection and waits for those frames to be written.
    pub async fn drain(&self, deadline: Instant) -> usize {
        let shared = &self.0;
        shared.draining.set(true);
        shared.drain.notify_waiters();
        let finished = shared.wait_until(deadline, || shared.in_flight.get() == 0);
        finished.await;
        tokio::time::sleep_until(deadline.min(Instant::now() + LINGER)).await;
        let unfinished = shared.in_flight.get();
        for (class, outbox) in shared.open.borrow().values() {
            outbox.push_encoded(CloseReason::Draining.frame(*class));
            outbox.close();
        }
        shared.wait_until(deadline, || shared.open.borrow().is_empty()).await;
        unfinished
    }

    pub fn in_flight(&self) -> usize {
        self.0.in_flight.get()
    }

    pub fn open_connections(&self) -> usize {
        self.0.open.borrow().len()
    }
}

type Writer = WriteHalf<BoxedStream>;

impl ListenerState {
    async fn wait_until(&self, deadline: Instant, done: impl Fn() -> bool) {
        while !done() {
            if timeout_at(deadline, self.ended.notified()).await.is_err() {
                return;
            }
        }
    }

    async fn run_connection(self: Rc<Self>, stream: BoxedStream, remote: Rc<RemoteClient>) {
        let (reader, mut writer) = split(stream);
        let mut reader = FrameReader::new(reader);
        reader.age = Some(InputAge::new(self.pressure.suspensions.clone()));
        let deadline = Instant::now() + self.limits.hello;
        // Register before the handshake, so that connections which never send a hello also count.
        let connection_id = self.next_connection.get();
        self.next_connection.set(connection_id + 1);
        let outbox = Rc::new(Outbox::for_replies(self.pressure.replies()));
        let full = self.open.borrow().len() >= self.limits.connections;
        if full {
            self.refuse(&mut writer, &remote.address, CloseReason::Busy, Class::Control, deadline)
                .await;
            return;
        }
        self.open.borrow_mut().insert(connection_id, (Class::Control, outbox.clone()));
        if let Some(hello) =
            self.handshake(&mut reader, &mut writer, &remote.address, deadline).await
        {
            self.open.borrow_mut().insert(connection_id, (hello.class, outbox.clone()));
            add(&self.stats.accepted, 1);
            add(&self.stats.open, 1);
            self.serve(&mut reader, &mut writer, &remote.address, &hello, &outbox).await;
            self.stats.open.fetch_sub(1, Ordering::Relaxed);
        }
        outbox.close();
        // Free the queued replies now, because running handlers may keep the outbox alive.
        outbox.drain();
        let _ = timeout(Duration::from_millis(100), writer.shutdown()).await;
        self.open.borrow_mut().remove(&connection_id);
        self.ended.notify_waiters();
    }

    /// Exchanges hellos. Returns `None` if the handshake fails; a refused peer is sent the reason.
    async fn handshake(
        &self,
        reader: &mut FrameReader<tokio::io::ReadHalf<BoxedStream>>,
        writer: &mut Writer,
        remote: &str,
        deadline: Instant,
    ) -> Option<Hello> {
        let local_hello = self.me.hello();
        let first = tokio::select! {
            biased;
            () = self.drain.notified() => return None,
            first = reader.first(deadline, HELLO_MAX_BYTES, &self.stats) => first,
        };
        let (reason, class) = match first {
            Ok(frame) => match Hello::parse(&frame) {
                Ok(hello) => match local_hello.negotiate(&hello) {
                    Ok(_) if self.draining.get() => (CloseReason::Draining, hello.class),
                    Ok(_) if self.is_duplicate_process(&hello) => {
                        (CloseReason::DuplicateProcess, hello.class)
                    }
                    Ok(_) => {
                        let hello_frame = local_hello.frame(hello.class);
                        return match timeout_at(deadline, writer.write_all(&hello_frame)).await {
                            Ok(Ok(())) => {
                                self.me.record_hello(hello.node);
                                Some(hello)
                            }
                            _ => None,
                        };
                    }
                    Err(reason) => {
                        self.stats.record_refusal(remote, &reason);
                        send_close(writer, &self.me.refuse(&hello, reason), hello.class, deadline)
                            .await;
                        return None;
                    }
                },
                Err(reason) => (reason, frame.header.class),
            },
            Err(ReadEnd::InvalidFrame(error)) => {
                self.stats.record_bad_frame(remote, error);
                (CloseReason::InvalidHello, Class::Control)
            }
            Err(ReadEnd::Stalled) => (CloseReason::InvalidHello, Class::Control),
            // A probe that only connects and closes gets no close frame.
            Err(_) => return None,
        };
        self.refuse(writer, remote, reason, class, deadline).await;
        None
    }

    async fn refuse(
        &self,
        writer: &mut Writer,
        remote: &str,
        reason: CloseReason,
        class: Class,
        deadline: Instant,
    ) {
        self.stats.record_refusal(remote, &reason);
        send_close(writer, &reason, class, deadline).await;
    }

    async fn serve(
        self: &Rc<Self>,
        reader: &mut FrameReader<tokio::io::ReadHalf<BoxedStream>>,
        writer: &mut Writer,
        remote: &str,
        hello: &Hello,
        outbox: &Rc<Outbox>,
    ) {
        let frame_writer = FrameWriter {
            net: self.net.clone(),
            from: self.me.node(),
            to: hello.node,
            stall: self.limits.stall,
            stats: self.stats.clone(),
        };
        let mut written = pin!(frame_writer.pump(outbox, writer, &|_, _| {}));
        let ended = tokio::select! {
            biased;
            written = &mut written => {
                if let Err(error) = written {
                    tracing::debug!(node = %hello.node, "cannot write responses: {error}");
                }
                return;
            }
            ended = self.read_requests(reader, remote, hello, outbox) => ended,
        };
        if let Some(reason) = ended {
            self.stats.record_refusal(remote, &reason);
            outbox.push_encoded(reason.frame(hello.class));
        }
        // Flush the queued replies. Resume the same write future, so that no frame is truncated.
        outbox.close();
        let _ = timeout(FLUSH_TIMEOUT, written).await;
    }

    /// Reads frames until the connection ends. Returns the close reason to send, if any.
    async fn read_requests(
        self: &Rc<Self>,
        reader: &mut FrameReader<tokio::io::ReadHalf<BoxedStream>>,
        remote: &str,
        hello: &Hello,
        outbox: &Rc<Outbox>,
    ) -> Option<CloseReason> {
        let load = Rc::new(ConnectionLoad::default());
        let mut dedup = DedupWindow::default();
        loop {
            // Pause at half the limit, leaving room for the replies to requests in flight. If the
            // peer never reads, the writer's stall timeout ends this wait.
            outbox.wait_below(self.limits.reply_bytes / 2).await;
            let next = reader.next(self.limits.idle, self.limits.stall, &self.stats).await;
            let frame = match next {
                Ok(frame) => frame,
                Err(ReadEnd::InvalidFrame(error)) => {
                    self.stats.record_bad_frame(remote, error);
                    return Some(CloseReason::FramingLost);
                }
                Err(ReadEnd::Idle) if load.requests.get() > 0 => continue,
                Err(_) => return None,
            };
            if let Err(reason) = self.me.check_cluster(hello) {
                return Some(reason);
            }
            if self.is_duplicate_process(hello) {
                return Some(CloseReason::DuplicateProcess);
            }
            match frame.header.kind {
                // Ignore a duplicate, since the original request gets the reply.
                FrameKind::Request
                    if !dedup.is_new(frame.header.request_id)
                        && !self.handler.accepts_duplicates() =>
                {
                    add(&self.stats.repeated, 1);
                    tracing::debug!(node = %hello.node, "duplicate request");
                }
                FrameKind::Request | FrameKind::Notice => {
                    let arrived = reader.age.as_ref().map_or_else(Instant::now, InputAge::since);
                    self.start_request((&frame, arrived), hello, outbox, &load);
                }
                FrameKind::Close => {
                    self.stats.record_close(remote, &CloseReason::parse(&frame));
                    return None;
                }
                FrameKind::Hello | FrameKind::Reply => return Some(CloseReason::FramingLost),
            }
        }
    }

    /// Whether this is a data connection from a process whose node id a newer process has taken.
    fn is_duplicate_process(&self, hello: &Hello) -> bool {
        hello.class == Class::Data && !self.handler.is_current_process(hello)
    }

    /// Spawns the handler for one request, or refuses the request immediately.
    fn start_request(
        self: &Rc<Self>,
        (frame, arrived): (&Frame, Instant),
        hello: &Hello,
        outbox: &Rc<Outbox>,
        load: &Rc<ConnectionLoad>,
    ) {
        let header = frame.header;
        let is_notice = header.kind == FrameKind::Notice;
        let left = Duration::from_millis(u64::from(header.deadline_left_ms)).min(DEADLINE_MAX);
        let head = RequestHead {
            deadline: Instant::now() + left,
            arrived,
            class: hello.class,
            route: header.route,
            generation: header.generation,
        };
        let (request, permit) = match self.admit(frame, &head, load) {
            Ok(admitted) => admitted,
            Err(_) if is_notice => return,
            Err(refusal) => {
                return self.send_reply(outbox, &header, 0, Reply::Refused(refusal), true);
            }
        };
        let generation = self.handler.generation();
        let guard = InFlightGuard::begin(self, load, frame.body.len());
        let read_only = request.is_read_only();
        let (outbox, from) = (outbox.clone(), hello.node);
        // Boxed, since spawning copies a future several times.
        tokio::task::spawn_local(Box::pin(async move {
            let respond = |reply| {
                if !is_notice {
                    guard.shared.send_reply(&outbox, &header, generation, reply, read_only);
                }
            };
            respond(guard.shared.process(from, request, head, (&outbox, respond)).await);
            drop((guard, permit));
        }));
    }

    /// Processes a request. For a batch, sends all reply parts but the last, which it returns.
    async fn process(
        &self,
        from: NodeId,
        request: Request,
        head: RequestHead,
        (outbox, respond): (&Outbox, impl Fn(Reply)),
    ) -> Reply {
        if head.deadline <= Instant::now() {
            self.pressure.count_too_late();
            return Reply::Refused(Refusal::Deadline);
        }
        let handled = async {
            let Request::Batch(items) = request else {
                return self.handler.handle(from, request, head).await;
            };
            let mut replies = self.handler.handle_batch(from, items, head);
            loop {
                match parts::next(&mut replies).await {
                    (last, true) => return last,
                    (part, false) => respond(part),
                }
                // Large values are read no faster than the peer receives them.
                outbox.wait_below(BATCH_BYTES).await;
            }
        };
        timeout_at(head.deadline, handled).await.unwrap_or_else(|_| {
            Reply::Refused(Refusal::Unknown("the deadline passed during processing".to_string()))
        })
    }

    /// Decodes a request if the limits allow it, and acquires a backpressure permit if needed.
    fn admit(
        &self,
        frame: &Frame,
        head: &RequestHead,
        load: &ConnectionLoad,
    ) -> Result<(Request, Option<Permit>), Refusal> {
        if self.draining.get() {
            return Err(Refusal::NotServing("the node is shutting down".to_string()));
        }
        if frame.header.deadline_left_ms == 0 {
            return Err(Refusal::Deadline);
        }
        let requests = load.requests.get();
        let bytes = load.bytes.get() + frame.body.len();
        let overloaded = || {
            let notice = frame.header.kind == FrameKind::Notice;
            add(if notice { &self.stats.notices_dropped } else { &self.stats.overloaded }, 1);
            Refusal::Overloaded { retry_after_ms: OVERLOAD_PAUSE_MS }
        };
        if requests >= self.limits.requests || (requests > 0 && bytes > self.limits.request_bytes) {
            return Err(overloaded());
        }
        let malformed = |message: String| {
            add(&self.stats.bad_bodies, 1);
            Refusal::Malformed(message)
        };
        let request = Request::decode(&frame.body).map_err(|error| malformed(error.to_string()))?;
        if request.class() != head.class || frame.header.class != head.class {
            return Err(malformed(format!("{} on the wrong connection", request.name())));
        }
        let weight = Quota { count: 1, bytes: frame.body.len() };
        let permit = request.work_kind().map(|work| self.pressure.enter(work, weight)).transpose();
        Ok((request, permit.map_err(|_| overloaded())?))
    }

    /// Queues a reply, or a refusal if the reply is too large for a frame or for the outbox.
    fn send_reply(
        &self,
        outbox: &Outbox,
        request: &Header,
        generation: u64,
        reply: Reply,
        read_only: bool,
    ) {
        let mut body = reply.encode();
        let (connection_max, worker_max) = match request.class {
            // Control replies must not be refused because other peers leave data replies unread.
            Class::Control => (self.limits.reply_bytes, usize::MAX),
            _ => (self.limits.reply_bytes, self.limits.all_reply_bytes),
        };
        let too_long = body.len() > BODY_MAX_BYTES;
        let is_full = || {
            body.len() > SHORT_REPLY_BYTES && outbox.is_full(body.len(), connection_max, worker_max)
        };
        if too_long || is_full() {
            add(&self.stats.replies_refused, usize::from(!too_long));
            let refusal = match (read_only || self.handler.is_read_only_reply(&reply), too_long) {
                (true, true) => Refusal::TooLarge { bytes: body.len() as u64 },
                (true, false) => Refusal::Overloaded { retry_after_ms: OVERLOAD_PAUSE_MS },
                (false, true) => Refusal::Unknown("the response is too large".to_string()),
                (false, false) => Refusal::Unknown("the response queue is full".to_string()),
            };
            body = Reply::Refused(refusal).encode();
        }
        let header = Header {
            request_id: request.request_id,
            route: request.route,
            generation,
            ..Header::plain(FrameKind::Reply, request.class)
        };
        outbox.push_reply(OutgoingFrame { header, body: body.into(), deadline: None });
    }
}

/// The requests in flight on one connection.
#[derive(Debug, Default)]
struct ConnectionLoad {
    requests: Cell<usize>,
    bytes: Cell<usize>,
}

/// Counts one request as in flight until dropped.
struct InFlightGuard {
    shared: Rc<ListenerState>,
    load: Rc<ConnectionLoad>,
    bytes: usize,
}

impl InFlightGuard {
    fn begin(shared: &Rc<ListenerState>, load: &Rc<ConnectionLoad>, bytes: usize) -> Self {
        shared.in_flight.set(shared.in_flight.get() + 1);
        load.requests.set(load.requests.get() + 1);
        load.bytes.set(load.bytes.get() + bytes);
        Self { shared: shared.clone(), load: load.clone(), bytes }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.shared.in_flight.set(self.shared.in_flight.get() - 1);
        self.load.requests.set(self.load.requests.get() - 1);
        self.load.bytes.set(self.load.bytes.get() - self.bytes);
        self.shared.ended.notify_waiters();
    }
}

async fn send_close(writer: &mut Writer, reason: &CloseReason, class: Class, deadline: Instant) {
    let write_deadline = deadline.max(Instant::now() + Duration::from_millis(100));
    let write = async {
        writer.write_all(&reason.frame(class)).await?;
        writer.shutdown().await
    };
    let _ = timeout_at(write_deadline, write).await;
}
