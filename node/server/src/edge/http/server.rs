//! Accepts, serves and drains the connections of one listener.
//!
//! Each connection is a task on the worker that accepted it, which may migrate it to another
//! ([`crate::edge::connection_migration`]). Draining stops accepting, lets requests in flight
//! finish, and closes whatever remains after a grace period. Idle connections are closed at once,
//! except recently used ones: their client may be sending a request right now and would never learn
//! its outcome. Such a request is still served, with `Connection: close`.
//!
//! Only HTTP/1.1 is supported, to keep the surface for flooding attacks small.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Request;
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, DATE, HeaderValue, TRANSFER_ENCODING};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::{ConnectionState, FAULT_TARGET, SilentClose, ValidatedStream};
use super::content::HttpResponse;
use super::framing::FramingError;
use super::limits::HttpLimits;
use super::open_connections::{MIN_IDLE_TIME, OpenConnections, TrackedConnection};
use super::problem::{Code, Problem};
use super::stats::HttpStats;
use crate::edge::accept::Accept;
use crate::edge::connection_migration::{
    ConnectionMigration, IdleConnection, LIGHT_STREAK_MIN, MigratedConnection, Migrator,
    next_migrated,
};
use crate::edge::drain::Drain;
use crate::edge::stats::{GaugeGuard, Operation};
use crate::remote::RemoteClient;
use crate::suspension::Suspensions;
use kvasir_core::date::http_date;

/// Limits for discarding an unread request body after the response. Many clients write the whole
/// body before they read, and closing earlier would reset the connection and lose the response.
const DISCARD_MAX_BYTES: usize = 64 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes discarded from a connection that is rejected at the connection limit.
const LINGER_BYTES: usize = 64 * 1024;
/// Timeout for each read while discarding input.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit on rejected connections that are still closing. Beyond it, the oldest is dropped.
pub const REJECTIONS_MAX: usize = 256;
/// How long a stopping server keeps accepting from the kernel's backlog, and how long an accept may
/// block before the backlog counts as empty.
const BACKLOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const BACKLOG_ACCEPT_TIMEOUT: Duration = Duration::from_millis(10);

pub trait Handler: 'static {
    /// Handles one request on the thread that serves the connection.
    fn handle(
        self: Rc<Self>,
        request: Request<Incoming>,
        remote: Rc<RemoteClient>,
    ) -> impl Future<Output = HttpResponse>;

    /// Returns the counter for response bytes that clients have not read yet.
    fn unread_bytes(&self) -> Arc<AtomicU64> {
        Arc::default()
    }

    fn suspensions(&self) -> Rc<Suspensions> {
        Rc::default()
    }

    /// Returns how many connections watch keys. These do not count towards the connection limit.
    fn watchers(&self) -> usize {
        0
    }
}

pub struct Server<H> {
    handler: Rc<H>,
    limits: HttpLimits,
    stats: Arc<HttpStats>,
    dates: Rc<DateCache>,
    unread_bytes: Arc<AtomicU64>,
}

impl<H: Handler> Server<H> {
    /// `wall_ms` is the cluster time in Unix milliseconds, for `Date`, if the node knows it.
    pub fn new(
        handler: Rc<H>,
        limits: HttpLimits,
        stats: Arc<HttpStats>,
        wall_ms: Rc<dyn Fn() -> Option<u64>>,
    ) -> Self {
        let unread_bytes = handler.unread_bytes();
        let dates = Rc::new(DateCache { wall_ms, last: RefCell::default() });
        Self { handler, limits, stats, dates, unread_bytes }
    }

    /// Serves until `drain` turns true (or its sender is gone), then waits up to `grace` for the
    /// requests in flight. Must run inside a `LocalSet`.
    pub async fn run<A: Accept>(
        self: Rc<Self>,
        listener: A,
        drain: watch::Receiver<bool>,
        grace: Duration,
    ) {
        self.run_with_migration(listener, None, drain, grace).await;
    }

    /// Like [`Self::run`], but exchanges connections with other workers.
    pub async fn run_with_migration<A: Accept>(
        self: Rc<Self>,
        mut listener: A,
        mut migration: Option<ConnectionMigration<A::Stream>>,
        drain: impl Into<Drain>,
        grace: Duration,
    ) {
        let migrator = migration.as_ref().map(|migration| migration.migrator.clone());
        let mut tasks = JoinSet::new();
        let (open, mut rejections) = (Rc::new(OpenConnections::default()), Rejections::default());
        let Drain { listener: mut drain, connections: stop } = drain.into();
        loop {
            tokio::select! {
                biased;
                _ = drain.wait_for(|draining| *draining) => break,
                Some(ended) = tasks.join_next() => log_panic(ended),
                Some((migrated, host)) = next_migrated(&mut migration) => {
                    tasks.spawn_local(self.clone().serve_migrated(migrated, host, stop.clone()));
                }
                accepted = listener.accept() => match accepted {
                    Ok(accepted) => {
                        if let Some(refused) = self.admit(accepted, &open, &migrator, &stop, &mut tasks) {
                            rejections.add(refused, &mut tasks).await;
                        }
                    }
                    Err(error) => {
                        // Probably out of file descriptors. Pause until some are freed.
                        tracing::warn!(%error, "accepting a connection failed");
                        sleep(Duration::from_millis(50)).await;
                    }
                },
            }
        }
        migration.iter_mut().for_each(|migration| migration.incoming.close());
        while let Some((migrated, host)) = next_migrated(&mut migration).await {
            tasks.spawn_local(self.clone().serve_migrated(migrated, host, stop.clone()));
        }
        // Clients in the kernel's backlog connected before the drain began. Closing the listener
        // would reset them.
        let until = Instant::now() + BACKLOG_DRAIN_TIMEOUT;
        while Instant::now() < until
            && let Ok(Ok(accepted)) = timeout(BACKLOG_ACCEPT_TIMEOUT, listener.accept()).await
        {
            let _ = self.admit(accepted, &open, &migrator, &stop, &mut tasks);
        }
        drop(listener);
        let all = async { while tasks.join_next().await.map(log_panic).is_some() {} };
        if timeout(grace, all).await.is_err() {
            let left = open.count();
            tracing::warn!(left, "closing connections still open at the end of the grace period");
        }
    }

    /// Starts serving a connection, or returns its stream if the connection limit is reached.
    fn admit<S>(
        self: &Rc<Self>,
        (stream, remote): (S, Rc<RemoteClient>),
        open: &Rc<OpenConnections>,
        migrator: &Option<Migrator<S>>,
        drain: &watch::Receiver<bool>,
        tasks: &mut JoinSet<()>,
    ) -> Option<S>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        self.stats.accepted.fetch_add(1, Relaxed);
        if open.try_make_room(self.limits.connections_max + self.handler.watchers()) {
            let state = self.new_state(remote);
            let (server, open, drain) =
                (self.clone(), TrackedConnection::new(open, state), drain.clone());
            let migrator = migrator.clone();
            tasks.spawn_local(async move {
                server.serve_own(stream, migrator, drain, &open.state).await;
                drop(open);
            });
            return None;
        }
        self.stats.refused_connections.fetch_add(1, Relaxed);
        self.stats.record_problem(Code::TooManyConnections);
        Some(stream)
    }

    fn new_state(&self, remote: Rc<RemoteClient>) -> Rc<ConnectionState> {
        Rc::new(ConnectionState::new(self.unread_bytes.clone(), self.handler.suspensions(), remote))
    }

    /// Serves one connection from an unspecified peer until either side closes it.
    pub async fn serve<S>(&self, stream: S, drain: watch::Receiver<bool>)
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let state = self.new_state(Rc::default());
        self.serve_own(stream, None, drain, &state).await;
    }

    /// Serves a connection that this worker accepted, migrating it when worthwhile.
    async fn serve_own<S>(
        &self,
        stream: S,
        migrator: Option<Migrator<S>>,
        mut drain: watch::Receiver<bool>,
        state: &Rc<ConnectionState>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let _open = GaugeGuard::by_one(&self.stats.connections);
        let mut validated = ValidatedStream::new(stream, &self.limits, state.clone());
        let is_busy = || state.light_streak.get() >= LIGHT_STREAK_MIN;
        let slot = |_: &mut Context<'_>, _| migrator.as_ref().filter(|_| is_busy())?.reserve_slot();
        while let Some((idle, slot)) =
            self.drive_connection(validated, &mut drain, state, slot).await
            && let Some(migrator) = &migrator
            && let Some(IdleConnection { stream, since, session: () }) =
                migrator.migrate(idle, &state.remote, slot).await
        {
            state.light_streak.set(0);
            validated = ValidatedStream::resume(stream, since, &self.limits, state.clone());
        }
    }

    /// Serves a connection migrated from another worker, and sends it back once it goes idle, makes
    /// a large request, or should be served elsewhere.
    async fn serve_migrated<S>(
        self: Rc<Self>,
        migrated: MigratedConnection<S>,
        host: Migrator<S>,
        mut drain: watch::Receiver<bool>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let _migrated = GaugeGuard::by_one(&self.stats.migrated);
        let (IdleConnection { stream, since, session: () }, remote, return_handle) =
            migrated.attach();
        let state = self.new_state(remote);
        state.light_streak.set(LIGHT_STREAK_MIN);
        let validated = ValidatedStream::resume(stream, since, &self.limits, state.clone());
        let mut idle_timer = pin!(sleep_until(since + MIN_IDLE_TIME));
        let should_return = |cx: &mut Context<'_>, since: Instant| {
            // Reset the timer only when it fires, not on every request.
            while idle_timer.as_mut().poll(cx).is_ready() {
                if idle_timer.deadline() >= since + MIN_IDLE_TIME {
                    return Some(());
                }
                idle_timer.as_mut().reset(since + MIN_IDLE_TIME);
            }
            (state.light_streak.get() < LIGHT_STREAK_MIN || !host.is_host_of(&return_handle))
                .then_some(())
        };
        if let Some((idle, ())) =
            self.drive_connection(validated, &mut drain, &state, should_return).await
        {
            host.send_back(idle, return_handle);
        }
    }

    /// Serves requests until the connection closes (`None`) or should migrate. `should_migrate` is
    /// called between requests, with the time at which the connection went idle.
    async fn drive_connection<S, T>(
        &self,
        validated: ValidatedStream<S>,
        drain: &mut watch::Receiver<bool>,
        state: &Rc<ConnectionState>,
        mut should_migrate: impl FnMut(&mut Context<'_>, Instant) -> Option<T>,
    ) -> Option<(IdleConnection<S>, T)>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let service = service_fn(|request| self.respond(request, state.clone()));
        let mut connection = http1::Builder::new()
            .half_close(true)
            .auto_date_header(false)
            .serve_connection(TokioIo::new(validated), service);
        // A client accepted during the drain is probably about to send its first request.
        let accepted_at = drain.borrow().then(Instant::now);
        let mut drain_started = pin!(async {
            let _ = drain.wait_for(|draining| *draining).await;
            state.close_after_response.set(true);
            if let Some(since) = state.waiting_since().or(accepted_at) {
                sleep_until(since + MIN_IDLE_TIME).await;
            }
        });
        let mut closing = false;
        let migrating = loop {
            let served = poll_fn(|cx| match connection.poll_without_shutdown(cx) {
                Poll::Ready(ended) => Poll::Ready(ended.map(|()| None)),
                Poll::Pending => {
                    let idle_since = state.idle_since();
                    let migrating =
                        idle_since.and_then(|since| Some((since, should_migrate(cx, since)?)));
                    migrating.map_or(Poll::Pending, |migrating| Poll::Ready(Ok(Some(migrating))))
                }
            });
            tokio::select! {
                biased;
                () = &mut drain_started, if !closing => {
                    closing = true;
                    Pin::new(&mut connection).graceful_shutdown();
                }
                ended = served => {
                    break ended.inspect_err(|error| self.record_close_error(error)).unwrap_or_default();
                }
            }
        };
        let (stream, may_be_sending) = connection.into_parts().io.into_inner().into_inner();
        if let Some((since, migration)) = migrating {
            return Some((IdleConnection { stream, since, session: () }, migration));
        }
        match state.silent_close.get() {
            Some(SilentClose::Idle) => self.stats.idle.fetch_add(1, Relaxed),
            Some(SilentClose::Evicted) => self.stats.evicted.fetch_add(1, Relaxed),
            None => 0,
        };
        let _ = timeout(
            DISCARD_TIMEOUT,
            lingering_close(stream, if may_be_sending { DISCARD_MAX_BYTES } else { 0 }),
        )
        .await;
        None
    }

    fn respond(
        &self,
        request: Request<Incoming>,
        state: Rc<ConnectionState>,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, Infallible>>>> {
        let handler = self.handler.clone();
        let dates = self.dates.clone();
        let fault = state.fault.get().filter(|_| request.uri().path() == FAULT_TARGET);
        if let Some(fault) = fault {
            self.record_framing_error(fault);
        }
        let remote = state.remote.clone();
        let in_flight = InFlight::new(state);
        let request_number = in_flight.0.requests_started.get();
        let has_body = !request.body().is_end_stream();
        let chunked = request.headers().contains_key(TRANSFER_ENCODING);
        let stats = self.stats.clone();
        Box::pin(async move {
            let mut response = match fault {
                Some(fault) => {
                    let status = fault.code.status().as_u16();
                    stats.record_response(Operation::Other, status, Duration::ZERO, 0);
                    // The malformed request may have been a write, so include `may_be_stored`.
                    let problem = Problem::new(fault.code, fault.detail).for_write().close();
                    match fault.code {
                        Code::TooManyConnections => problem.retry_after_ms(1_000).to_response(),
                        _ => problem.to_response(),
                    }
                }
                None => handler.handle(request, remote).await,
            };
            if let Some(code) = response.extensions_mut().remove::<Code>() {
                stats.record_problem(code);
            }
            if let Some(date) = dates.now() {
                response.headers_mut().insert(DATE, date);
            }
            // Hyper closes the connection after an unread body, unless the body is fully buffered
            // and not chunked. Announce the close, or the client's next request would be lost.
            let is_error =
                response.status().is_client_error() || response.status().is_server_error();
            let body_unread = is_error
                && has_body
                && (chunked || in_flight.0.requests_received.get() < request_number);
            if in_flight.0.close_after_response.get()
                || body_unread
                || in_flight.0.remote.is_outdated()
            {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            // A streamed body counts as zero, because at most one of its chunks is buffered.
            in_flight.0.unread.add(response.body().size_hint().exact().unwrap_or(0));
            // A streamed response stays in flight until its last chunk.
            response.body_mut().hold(in_flight);
            Ok(response)
        })
    }

    fn record_framing_error(&self, fault: FramingError) {
        let counter = match fault.code {
            Code::RequestTimeout => &self.stats.timeouts,
            Code::TooManyConnections => &self.stats.evicted,
            _ => &self.stats.malformed,
        };
        counter.fetch_add(1, Relaxed);
        tracing::debug!(code = fault.code.name(), detail = fault.detail, "connection ended");
    }

    fn record_close_error(&self, error: &hyper::Error) {
        let source = std::error::Error::source(error).and_then(|e| e.downcast_ref::<io::Error>());
        if source.is_some_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            self.stats.timeouts.fetch_add(1, Relaxed);
        }
        tracing::debug!(%error, "connection ended");
    }
}

/// Caches the `Date` header, formatting it once per second.
struct DateCache {
    wall_ms: Rc<dyn Fn() -> Option<u64>>,
    last: RefCell<Option<(u64, HeaderValue)>>,
}

impl DateCache {
    fn now(&self) -> Option<HeaderValue> {
        let (second, mut last) = ((self.wall_ms)()? / 1_000, self.last.borrow_mut());
        if last.as_ref().is_none_or(|(cached_second, _)| *cached_second != second) {
            *last = Some((second, http_date(second * 1_000).try_into().ok()?));
        }
        last.as_ref().map(|(_, date)| date.clone())
    }
}

struct InFlight(Rc<ConnectionState>);

impl InFlight {
    fn new(state: Rc<ConnectionState>) -> Self {
        state.in_flight.set(state.in_flight.get() + 1);
        state.requests_started.set(state.requests_started.get() + 1);
        Self(state)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.set(self.0.in_flight.get() - 1);
    }
}

fn log_panic(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a connection's task panicked");
    }
}

/// Shuts down the sending side, then reads and discards up to `left` bytes from the client.
async fn lingering_close<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, mut left: usize) {
    if !matches!(timeout(LINGER_TIMEOUT, stream.shutdown()).await, Ok(Ok(()))) || left == 0 {
        return;
    }
    let mut discard = vec![0; 16 * 1024];
    while left > 0 {
        match timeout(LINGER_TIMEOUT, stream.read(&mut discard)).await {
            Ok(Ok(count)) if count > 0 => left = left.saturating_sub(count),
            _ => return,
        }
    }
}

/// Connections over the limit that are receiving their 503 or lingering after it.
#[derive(Default)]
struct Rejections(VecDeque<(Rc<Cell<bool>>, AbortHandle)>);

impl Rejections {
    /// Rejects a connection. At [`REJECTIONS_MAX`], first drops the oldest rejected connection once
    /// its response is written. Accepting pauses meanwhile, so every client gets a response.
    async fn add<S>(&mut self, stream: S, tasks: &mut JoinSet<()>)
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        self.0.retain(|(_, task)| !task.is_finished());
        while self.0.len() >= REJECTIONS_MAX
            && let Some((responded, task)) = self.0.front()
        {
            if responded.get() || task.is_finished() {
                task.abort();
                self.0.pop_front();
            } else {
                tokio::task::yield_now().await;
            }
        }
        let responded = Rc::new(Cell::new(false));
        let task_responded = responded.clone();
        let task = tasks.spawn_local(async move {
            let _ = timeout(LINGER_TIMEOUT, reject(stream, &task_responded)).await;
        });
        self.0.push_back((responded, task));
    }
}

/// Sends the `too_many_connections` response and closes the connection.
async fn reject<S>(mut stream: S, responded: &Cell<bool>) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let detail = "the connection limit is reached";
    let problem = Problem::new(Code::TooManyConnections, detail).for_write();
    let response = problem.retry_after_ms(1_000).to_response();
    let body = http_body_util::BodyExt::collect(response.into_body()).await;
    let body = body.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    let head = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/problem+json\r\n\
         Content-Length: {}\r\nRetry-After: 1\r\nConnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), &body].concat()).await?;
    stream.flush().await?;
    responded.set(true);
    lingering_close(stream, LINGER_BYTES).await;
    Ok(())
}
