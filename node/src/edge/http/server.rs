//! Connections of one listener: accepted up to a bound, served, drained.
//!
//! A connection is one task on the worker that accepted it, which may lend it to another ([`super::connection_migration`]).
//! Draining stops accepting, lets every request in flight finish and cuts the rest off after a grace. A connection that
//! rests is closed, but not one that was used a moment ago: its client may be sending the next request just now, and
//! would never learn what became of it. So that one is answered too, with word that the connection ends.
//! HTTP/1.1 only: what is not spoken cannot be flooded.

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

use super::connection::{FAULT_TARGET, Quiet, Screened, Shared};
use super::connection_migration::{ConnectionMigration, Guest, Lender, Resting};
use super::content::Answer;
use super::framing::Fault;
use super::limits::HttpLimits;
use super::open_connections::{Counted, Open, USED_WITHIN};
use super::problem::{Code, Problem};
use super::stats::HttpStats;
use crate::edge::stats::{Operation, Raised};
use crate::remote::Remote;
use kvasir_core::date::http_date;

/// Bytes of an unwanted body that are read and dropped after the answer, and for how long: many clients write all of
/// it before they read, and closing earlier would reset the connection under the answer.
const UNWANTED_BYTES: usize = 64 << 20;
const UNWANTED: Duration = Duration::from_secs(10);
/// The same for a connection that is one too many.
const LINGER_BYTES: usize = 64 * 1024;
/// Longest wait for more of it.
const LINGER: Duration = Duration::from_secs(1);
/// Connections beyond the bound that were told so and have not gone yet. One more, and the first is cut off.
pub const REFUSALS_MAX: usize = 256;
/// How long a server that stops takes in connections that the system had accepted for it, and how soon it sees that
/// there are no more.
const QUEUED: Duration = Duration::from_secs(1);
const QUEUED_PAUSE: Duration = Duration::from_millis(10);
/// After so many light requests in a row a connection is worth lending.
pub(super) const LIGHT_RUN: u32 = 64;

/// Answers the requests of a listener.
pub trait Handler: 'static {
    /// Answers one request. Runs on the thread that accepted the connection.
    fn handle(
        self: Rc<Self>,
        request: Request<Incoming>,
        remote: Rc<Remote>,
    ) -> impl Future<Output = Answer>;

    /// The sum in which the bytes of its answers are counted until clients have read them.
    fn unread(&self) -> Arc<AtomicU64> {
        Arc::default()
    }

    /// Connections that do not count towards the bound, because they watch keys.
    fn watchers(&self) -> usize {
        0
    }
}

/// Where connections come from.
pub trait Accept {
    /// A connection's byte stream.
    type Stream: AsyncRead + AsyncWrite + Unpin + 'static;
    /// The next connection and who is at its other end. Cancelling the future loses none.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, Rc<Remote>)>>;
}

/// One listener's worth of connections.
pub struct Server<H> {
    handler: Rc<H>,
    limits: HttpLimits,
    stats: Arc<HttpStats>,
    dates: Rc<Dates>,
    unread: Arc<AtomicU64>,
}

impl<H: Handler> Server<H> {
    /// `wall_ms` is the wall clock in Unix milliseconds, for `Date`.
    pub fn new(
        handler: Rc<H>,
        limits: HttpLimits,
        stats: Arc<HttpStats>,
        wall_ms: Rc<dyn Fn() -> u64>,
    ) -> Self {
        let unread = handler.unread();
        let dates = Rc::new(Dates { wall_ms, last: RefCell::default() });
        Self { handler, limits, stats, dates, unread }
    }

    /// Serves until `drain` turns true (or its sender is gone), then waits up to `grace` for the
    /// requests in flight. Must run inside a `LocalSet`.
    pub async fn run<A: Accept>(
        self: Rc<Self>,
        listener: A,
        drain: watch::Receiver<bool>,
        grace: Duration,
    ) {
        self.run_with(listener, None, drain, grace).await;
    }

    /// As [`Self::run`], as one of several workers that lend each other connections.
    pub async fn run_with<A: Accept>(
        self: Rc<Self>,
        mut listener: A,
        mut lending: Option<ConnectionMigration<A::Stream>>,
        mut drain: watch::Receiver<bool>,
        grace: Duration,
    ) {
        let lender = lending.as_ref().map(|lending| lending.lender.clone());
        let mut tasks = JoinSet::new();
        let (open, mut refusals) = (Rc::new(Open::default()), Refusals::default());
        let stop = drain.clone();
        loop {
            tokio::select! {
                biased;
                _ = drain.wait_for(|draining| *draining) => break,
                Some(ended) = tasks.join_next() => log_panic(ended),
                Some((guest, host)) = next_guest(&mut lending) => {
                    tasks.spawn_local(self.clone().host(guest, host, stop.clone()));
                }
                accepted = listener.accept() => match accepted {
                    Ok(accepted) => {
                        if let Some(refused) = self.admit(accepted, &open, &lender, &stop, &mut tasks) {
                            refusals.add(refused, &mut tasks).await;
                        }
                    }
                    Err(error) => {
                        // Out of descriptors, most likely: a pause lets others finish.
                        tracing::warn!(%error, "accepting a connection failed");
                        sleep(Duration::from_millis(50)).await;
                    }
                },
            }
        }
        lending.iter_mut().for_each(|lending| lending.guests.close());
        while let Some((guest, host)) = next_guest(&mut lending).await {
            tasks.spawn_local(self.clone().host(guest, host, stop.clone()));
        }
        // Who waits in the queue of the system connected before anybody could know: closing it would reset them.
        let until = Instant::now() + QUEUED;
        while Instant::now() < until
            && let Ok(Ok(accepted)) = timeout(QUEUED_PAUSE, listener.accept()).await
        {
            let _ = self.admit(accepted, &open, &lender, &stop, &mut tasks);
        }
        drop(listener);
        let all = async { while tasks.join_next().await.map(log_panic).is_some() {} };
        if timeout(grace, all).await.is_err() {
            let left = open.count();
            tracing::warn!(left, "closing connections still open at the end of the grace period");
        }
    }

    /// Serves a connection, or gives it back if there is no room for it.
    fn admit<S>(
        self: &Rc<Self>,
        (stream, remote): (S, Rc<Remote>),
        open: &Rc<Open>,
        lender: &Option<Lender<S>>,
        drain: &watch::Receiver<bool>,
        tasks: &mut JoinSet<()>,
    ) -> Option<S>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        self.stats.accepted.fetch_add(1, Relaxed);
        if open.has_room(self.limits.connections_max + self.handler.watchers()) {
            let shared = Rc::new(Shared::new(self.unread.clone(), remote));
            let (server, open, drain) = (self.clone(), Counted::new(open, shared), drain.clone());
            let lender = lender.clone();
            tasks.spawn_local(async move {
                server.serve_own(stream, lender, drain, &open.shared).await;
                drop(open);
            });
            return None;
        }
        self.stats.refused_connections.fetch_add(1, Relaxed);
        self.stats.problem(Code::TooManyConnections);
        Some(stream)
    }

    /// Serves one connection of nobody in particular until either side ends it.
    pub async fn serve<S>(&self, stream: S, drain: watch::Receiver<bool>)
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let shared = Rc::new(Shared::new(self.unread.clone(), Rc::default()));
        self.serve_own(stream, None, drain, &shared).await;
    }

    /// Serves a connection that this worker accepted, or has it served.
    async fn serve_own<S>(
        &self,
        stream: S,
        lender: Option<Lender<S>>,
        mut drain: watch::Receiver<bool>,
        shared: &Rc<Shared>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let _open = Raised::by_one(&self.stats.connections);
        let mut screened = Screened::new(stream, &self.limits, shared.clone());
        let is_busy = || shared.light.get() >= LIGHT_RUN;
        let seat = |_: &mut Context<'_>, _| lender.as_ref().filter(|_| is_busy())?.seat();
        while let Some((resting, seat)) = self.converse(screened, &mut drain, shared, seat).await
            && let Some(lender) = &lender
            && let Some(Resting { stream, since }) =
                lender.lend(resting, &shared.remote, seat).await
        {
            shared.light.set(0);
            screened = Screened::resume(stream, since, &self.limits, shared.clone());
        }
    }

    /// Serves the connection of another worker for as long as it is busy with light requests and this one is its host.
    async fn host<S>(
        self: Rc<Self>,
        guest: Guest<S>,
        host: Lender<S>,
        mut drain: watch::Receiver<bool>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let _guest = Raised::by_one(&self.stats.guests);
        let (Resting { stream, since }, remote, way_back) = guest.arrive();
        let shared = Rc::new(Shared::new(self.unread.clone(), remote));
        shared.light.set(LIGHT_RUN);
        let screened = Screened::resume(stream, since, &self.limits, shared.clone());
        let mut unused = pin!(sleep_until(since + USED_WITHIN));
        let goes = |cx: &mut Context<'_>, since: Instant| {
            // Set anew when it rings, not by each request.
            while unused.as_mut().poll(cx).is_ready() {
                if unused.deadline() >= since + USED_WITHIN {
                    return Some(());
                }
                unused.as_mut().reset(since + USED_WITHIN);
            }
            (shared.light.get() < LIGHT_RUN || !host.hosts(&way_back)).then_some(())
        };
        if let Some((resting, ())) = self.converse(screened, &mut drain, &shared, goes).await {
            host.give_back(resting, way_back);
        }
    }

    /// Answers requests until the connection ends (`None`) or is to move. `moves` is asked between two requests,
    /// with the time since which it rests.
    async fn converse<S, T>(
        &self,
        screened: Screened<S>,
        drain: &mut watch::Receiver<bool>,
        shared: &Rc<Shared>,
        mut moves: impl FnMut(&mut Context<'_>, Instant) -> Option<T>,
    ) -> Option<(Resting<S>, T)>
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let service = service_fn(|request| self.respond(request, shared.clone()));
        let mut connection = http1::Builder::new()
            .half_close(true)
            .auto_date_header(false)
            .serve_connection(TokioIo::new(screened), service);
        // Who came while the server was stopping already has its first request on the way.
        let came = drain.borrow().then(Instant::now);
        let mut last_call = pin!(async {
            let _ = drain.wait_for(|draining| *draining).await;
            shared.ends.set(true);
            if let Some(since) = shared.waits_since().or(came) {
                sleep_until(since + USED_WITHIN).await;
            }
        });
        let mut closing = false;
        let moving = loop {
            let spoken = poll_fn(|cx| match connection.poll_without_shutdown(cx) {
                Poll::Ready(ended) => Poll::Ready(ended.map(|()| None)),
                Poll::Pending => {
                    let rests = shared.rests_since();
                    let moving = rests.and_then(|since| Some((since, moves(cx, since)?)));
                    moving.map_or(Poll::Pending, |moving| Poll::Ready(Ok(Some(moving))))
                }
            });
            tokio::select! {
                biased;
                () = &mut last_call, if !closing => {
                    closing = true;
                    Pin::new(&mut connection).graceful_shutdown();
                }
                ended = spoken => {
                    break ended.inspect_err(|error| self.note_end(error)).unwrap_or_default();
                }
            }
        };
        let (stream, unread) = connection.into_parts().io.into_inner().into_inner();
        if let Some((since, to)) = moving {
            return Some((Resting { stream, since }, to));
        }
        match shared.quiet.get() {
            Some(Quiet::Idle) => self.stats.idle.fetch_add(1, Relaxed),
            Some(Quiet::MadeRoom) => self.stats.made_room.fetch_add(1, Relaxed),
            None => 0,
        };
        let _ = timeout(UNWANTED, finish(stream, if unread { UNWANTED_BYTES } else { 0 })).await;
        None
    }

    fn respond(
        &self,
        request: Request<Incoming>,
        shared: Rc<Shared>,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, Infallible>>>> {
        let handler = self.handler.clone();
        let dates = self.dates.clone();
        let fault = shared.fault.get().filter(|_| request.uri().path() == FAULT_TARGET);
        if let Some(fault) = fault {
            self.note_fault(fault);
        }
        let remote = shared.remote.clone();
        let counted = InFlight::new(shared);
        let number = counted.0.begun.get();
        let has_body = !request.body().is_end_stream();
        let chunked = request.headers().contains_key(TRANSFER_ENCODING);
        let stats = self.stats.clone();
        Box::pin(async move {
            let mut answer = match fault {
                Some(fault) => {
                    let status = fault.code.status().as_u16();
                    stats.answered(Operation::Other, status, Duration::ZERO, 0);
                    // It may have been a write: of what was broken nobody knows.
                    let problem = Problem::new(fault.code, fault.detail).of_write().close();
                    match fault.code {
                        Code::TooManyConnections => problem.retry_after_ms(1_000).answer(),
                        _ => problem.answer(),
                    }
                }
                None => handler.handle(request, remote).await,
            };
            if let Some(code) = answer.extensions_mut().remove::<Code>() {
                stats.problem(code);
            }
            if let Some(date) = dates.now() {
                answer.headers_mut().insert(DATE, date);
            }
            // What nobody read of a body, the parser skips where it has it already and in one piece; else it ends
            // the connection. Not told so, a client would send its next request in vain.
            let refused = answer.status().is_client_error() || answer.status().is_server_error();
            let unread = refused && has_body && (chunked || counted.0.whole.get() < number);
            if counted.0.ends.get() || unread || counted.0.remote.is_outdated() {
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            // One in pieces is made while it is read: at most one piece waits.
            counted.0.unread.add(answer.body().size_hint().exact().unwrap_or(0));
            // A body in pieces is not answered before its end.
            answer.body_mut().hold(counted);
            Ok(answer)
        })
    }

    fn note_fault(&self, fault: Fault) {
        let counter = match fault.code {
            Code::RequestTimeout => &self.stats.timeouts,
            Code::TooManyConnections => &self.stats.made_room,
            _ => &self.stats.malformed,
        };
        counter.fetch_add(1, Relaxed);
        tracing::debug!(code = fault.code.name(), detail = fault.detail, "connection ended");
    }

    fn note_end(&self, error: &hyper::Error) {
        let source = std::error::Error::source(error).and_then(|e| e.downcast_ref::<io::Error>());
        if source.is_some_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            self.stats.timeouts.fetch_add(1, Relaxed);
        }
        tracing::debug!(%error, "connection ended");
    }
}

/// The `Date` of answers, put into words once a second.
struct Dates {
    wall_ms: Rc<dyn Fn() -> u64>,
    last: RefCell<Option<(u64, HeaderValue)>>,
}

impl Dates {
    fn now(&self) -> Option<HeaderValue> {
        let (second, mut last) = ((self.wall_ms)() / 1_000, self.last.borrow_mut());
        if last.as_ref().is_none_or(|(then, _)| *then != second) {
            *last = Some((second, http_date(second * 1_000).try_into().ok()?));
        }
        last.as_ref().map(|(_, date)| date.clone())
    }
}

/// A request of a connection while it is being answered.
struct InFlight(Rc<Shared>);

impl InFlight {
    fn new(shared: Rc<Shared>) -> Self {
        shared.in_flight.set(shared.in_flight.get() + 1);
        shared.begun.set(shared.begun.get() + 1);
        Self(shared)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.set(self.0.in_flight.get() - 1);
    }
}

/// The next connection that another worker lends this one. `None`: no more will come.
async fn next_guest<S>(
    lending: &mut Option<ConnectionMigration<S>>,
) -> Option<(Guest<S>, Lender<S>)> {
    let ConnectionMigration { lender, guests } = lending.as_mut()?;
    Some((guests.recv().await?, lender.clone()))
}

fn log_panic(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a connection's task panicked");
    }
}

/// Ends the sending side, and reads up to `left` bytes more where the client may still be sending.
async fn finish<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S, mut left: usize) {
    if !matches!(timeout(LINGER, stream.shutdown()).await, Ok(Ok(()))) || left == 0 {
        return;
    }
    let mut waste = vec![0; 16 * 1024];
    while left > 0 {
        match timeout(LINGER, stream.read(&mut waste)).await {
            Ok(Ok(count)) if count > 0 => left = left.saturating_sub(count),
            _ => return,
        }
    }
}

/// Connections beyond the bound while they are told so, and for a moment after it.
#[derive(Default)]
struct Refusals(VecDeque<(Rc<Cell<bool>>, AbortHandle)>);

impl Refusals {
    /// Tells one more. At the bound whoever was told first is cut off; where it was not told yet, that is
    /// waited for, and so are those that connect next: nobody is sent away without a word.
    async fn add<S>(&mut self, stream: S, tasks: &mut JoinSet<()>)
    where
        S: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        self.0.retain(|(_, task)| !task.is_finished());
        while self.0.len() >= REFUSALS_MAX
            && let Some((told, task)) = self.0.front()
        {
            if told.get() || task.is_finished() {
                task.abort();
                self.0.pop_front();
            } else {
                tokio::task::yield_now().await;
            }
        }
        let told = Rc::new(Cell::new(false));
        let telling = told.clone();
        let task = tasks.spawn_local(async move {
            let _ = timeout(LINGER, refuse(stream, &telling)).await;
        });
        self.0.push_back((told, task));
    }
}

/// Tells a client that the node has too many connections.
async fn refuse<S>(mut stream: S, told: &Cell<bool>) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let detail = "the connection limit is reached";
    let problem = Problem::new(Code::TooManyConnections, detail).of_write();
    let answer = problem.retry_after_ms(1_000).answer();
    let body = http_body_util::BodyExt::collect(answer.into_body()).await;
    let body = body.map(http_body_util::Collected::to_bytes).unwrap_or_default();
    let head = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/problem+json\r\n\
         Content-Length: {}\r\nRetry-After: 1\r\nConnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), &body].concat()).await?;
    stream.flush().await?;
    told.set(true);
    finish(stream, LINGER_BYTES).await;
    Ok(())
}
