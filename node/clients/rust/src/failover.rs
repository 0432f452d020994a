//! Retries and failover across equivalent servers.
//!
//! A request is tried on one server after another until one returns a final response, or the
//! attempts or the deadline run out. Whether a retry is safe depends on the previous attempt:
//!
//! - If nothing was sent, or the response states that nothing was applied, the request is retried.
//! - If the outcome is unknown, the request is retried only with [`RetryPolicy::Always`].
//!
//! A server that did not respond is skipped for a moment, so that a long import does not wait for a
//! dead node on every request. The connections to a server that failed are closed, because its
//! address may be that of a load balancer, which chooses a node for each connection.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HOST, HeaderMap, RETRY_AFTER};
use hyper::{Method, Request, Response};
use serde::Deserialize;
use tokio::time::Instant;

use crate::{Connections, Dial, SendError, ServerAddress, TlsHandshakeError};

/// Marks a put as the retry of an attempt that may have been stored.
const REPEATS_HEADER: &str = "x-kvasir-repeats";
/// The number of owners that responded to a read, as in `2/3`.
pub const OWNERS_HEADER: &str = "x-kvasir-owners";
/// The number of replicas that agreed on a read, in the same form.
const REPLICAS_HEADER: &str = "x-kvasir-replicas";
/// The error code of a read that reached too few owners to tell whether a key exists.
pub const OWNERS_UNREACHABLE: &str = "owners_unreachable";
/// Enough for a key with a hundred values of the usual size, or twenty of the largest.
pub const RESPONSE_MAX_BYTES: usize = 512 << 20;
/// How long an unresponsive server is skipped while others are available.
const SERVER_COOLDOWN: Duration = Duration::from_secs(1);
/// Delay after all servers have been tried. It doubles each time, up to [`MAX_BACKOFF`].
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// A single address counts as this many servers, since it may lead to another node each time.
const BALANCED_SERVERS: usize = 3;
/// The timeout of a read's first retries at a single address, which may reach the same node again.
const QUICK_ATTEMPT: Duration = Duration::from_millis(400);
const QUICK_RETRIES: u32 = 4;
const REPORTED_ERRORS_MAX: usize = 8;

/// Whether a request may be retried after an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryPolicy {
    /// The request is idempotent.
    Always,
    /// Retry only if the request was certainly not applied.
    UnlessSent,
}

impl RetryPolicy {
    /// Returns the policy for a write to a key. The retry of a plain put replaces its first
    /// attempt. A condition would fail because of its own first attempt, and a delete could remove
    /// what others have written since: in a last-write-wins bucket, even with a causal context.
    pub fn for_write(method: &Method, is_conditional: bool) -> Self {
        if method == Method::PUT && !is_conditional { Self::Always } else { Self::UnlessSent }
    }
}

/// What to do with a read that [lacks owners](Reply::lacks_owners). Another server may reach them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnerlessReads {
    Accept,
    /// Accept it once every server has been tried.
    TryOtherServers,
    /// Accept it only when the attempts or the deadline run out.
    Retry,
}

#[derive(Debug, Clone)]
pub struct ApiRequest {
    pub method: Method,
    /// The percent-encoded path and query.
    pub target: String,
    /// Header names must be in lower case.
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
    pub retry: RetryPolicy,
}

impl ApiRequest {
    pub fn get(target: impl Into<String>) -> Self {
        let (target, headers, body) = (target.into(), Vec::new(), Bytes::new());
        Self { method: Method::GET, target, headers, body, retry: RetryPolicy::Always }
    }

    fn is_write(&self) -> bool {
        !matches!(self.method, Method::GET | Method::HEAD)
    }

    fn to_http(&self, server: &ServerAddress, is_retry: bool) -> Result<HttpRequest, SendError> {
        let mut builder = Request::builder()
            .method(self.method.clone())
            .uri(&self.target)
            .header(HOST, server.authority());
        for (name, value) in &self.headers {
            builder = builder.header(*name, value);
        }
        // Nodes reject a duplicate of this header, and the caller may have set it already.
        let is_marked = self.headers.iter().any(|(name, _)| *name == REPEATS_HEADER);
        if is_retry && !is_marked && matches!(self.method, Method::PUT | Method::POST) {
            builder = builder.header(REPEATS_HEADER, "true");
        }
        builder.body(Full::new(self.body.clone())).map_err(|e| SendError::NotSent(e.to_string()))
    }
}

/// The final response to a request. It may have an error status.
#[derive(Debug, Clone)]
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
    pub server: String,
    /// The number of earlier attempts.
    pub retries: u32,
    /// An attempt had an unknown outcome, so the write may be stored despite an error here.
    pub may_be_stored: bool,
}

/// The fields of an error response that clients act on.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Problem {
    pub code: String,
    #[serde(default)]
    pub detail: String,
    pub hint: Option<String>,
    pub may_be_stored: Option<bool>,
}

/// Returns whether another attempt may succeed after an error with this status.
pub(crate) fn is_transient(status: u16) -> bool {
    matches!(status, 429 | 500 | 502 | 503 | 504)
}

/// Returns whether more replicas agreed on a read than owners took part. Both are as in `2/3`.
pub(crate) fn counted_fallbacks(agreed: Option<&str>, owners: Option<&str>) -> bool {
    let count = |text: Option<&str>| text?.split_once('/')?.0.parse::<u32>().ok();
    count(agreed).zip(count(owners)).is_some_and(|(agreed, owners)| agreed > owners)
}

impl Reply {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns whether this is a Kvasir error response with the given code.
    pub fn is_problem(&self, code: &str) -> bool {
        self.problem().is_some_and(|problem| problem.code == code)
    }

    /// Returns whether this is a read to which only fallback replicas responded, or one that the
    /// node refused because too few owners did.
    pub fn lacks_owners(&self) -> bool {
        self.header(OWNERS_HEADER).is_some_and(|count| count.starts_with("0/"))
            || (self.status == 503 && self.is_problem(OWNERS_UNREACHABLE))
    }

    /// Returns whether this read's headers show that a fallback replica was counted.
    pub fn counted_fallbacks(&self) -> bool {
        counted_fallbacks(self.header(REPLICAS_HEADER), self.header(OWNERS_HEADER))
    }

    /// Returns whether this is a 404 that does not show that the key is missing. Nodes send one if
    /// the request was `sloppy`, and before 0.10 in any case.
    pub fn is_unconfirmed_absence(&self, is_sloppy: bool) -> bool {
        self.status == 404 && (self.lacks_owners() || (!is_sloppy && self.counted_fallbacks()))
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        serde_json::from_slice(&self.body).ok()
    }

    /// Whether the node only asks for a pause. New connections would add to its load.
    fn is_busy(&self) -> bool {
        self.status == 429 || self.is_problem("overloaded") || self.is_problem("restoring")
    }

    /// Returns whether a write with this transient error may take effect. A proxy cannot know.
    fn has_unknown_outcome(&self) -> bool {
        match self.problem() {
            Some(problem) => problem.may_be_stored.unwrap_or(!matches!(self.status, 429 | 503)),
            None => self.status != 429,
        }
    }
}

/// No server responded to a request.
#[derive(Debug, Clone, Default)]
pub struct NoResponse {
    /// The first few distinct errors, each with its server.
    pub errors: Vec<String>,
    /// Whether a server may have received the request.
    pub was_sent: bool,
    /// The server and cause, if the last attempt failed in the TLS handshake.
    pub tls_error: Option<(String, TlsHandshakeError)>,
}

impl fmt::Display for NoResponse {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "no server responded: {}", self.errors.join("; "))
    }
}

impl std::error::Error for NoResponse {}

#[derive(Debug, Clone)]
pub struct RequestLimits {
    /// Timeout across all attempts.
    pub total: Duration,
    /// Timeout of one attempt, including connecting.
    pub attempt: Duration,
    /// Maximum number of attempts. 0 retries until `total` has passed.
    pub tries: u32,
}

pub type HttpRequest = Request<Full<Bytes>>;

/// The connections to one server.
pub trait Transport {
    /// Sends one request and reads the whole response before `deadline`.
    fn send(
        &self,
        request: HttpRequest,
        deadline: Instant,
    ) -> impl Future<Output = Result<Response<Bytes>, SendError>>;

    /// Makes later requests use new connections.
    fn reset_connections(&self) {}
}

impl<D: Dial> Transport for Connections<D> {
    async fn send(&self, request: HttpRequest, end: Instant) -> Result<Response<Bytes>, SendError> {
        self.exchange(request, end).await
    }

    fn reset_connections(&self) {
        self.clear();
    }
}

/// Sends requests to several equivalent servers.
pub struct Failover<T> {
    servers: Vec<Server<T>>,
    /// The server to try first. It changes only when that server fails.
    preferred: AtomicUsize,
    pub ownerless_reads: OwnerlessReads,
}

struct Server<T> {
    address: ServerAddress,
    transport: T,
    cooldown_until: Mutex<Option<Instant>>,
    resets: AtomicUsize,
}

impl<T: Transport> Server<T> {
    /// Resets the connections, unless that has happened since `resets` was read: the newer ones may
    /// lead to a node that works.
    fn reset_after(&self, resets: usize) {
        if self.resets.compare_exchange(resets, resets + 1, Relaxed, Relaxed).is_ok() {
            self.transport.reset_connections();
        }
    }

    fn cooldown_until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.cooldown_until.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the attempts of one request have found so far.
#[derive(Default)]
struct Attempts {
    count: u32,
    may_be_stored: bool,
    /// The response to return if no later attempt does better.
    reply: Option<Reply>,
    failures: NoResponse,
    consecutive_tls_errors: usize,
}

impl<T: Transport> Failover<T> {
    /// # Panics
    /// If there are no servers.
    pub fn new(servers: impl IntoIterator<Item = (ServerAddress, T)>) -> Self {
        let server = |(address, transport)| Server {
            address,
            transport,
            cooldown_until: Mutex::default(),
            resets: AtomicUsize::new(0),
        };
        let servers = Vec::from_iter(servers.into_iter().map(server));
        assert!(!servers.is_empty(), "failover needs a server");
        Self { servers, preferred: AtomicUsize::new(0), ownerless_reads: OwnerlessReads::Retry }
    }

    pub fn server_count(&self) -> usize {
        self.servers.len()
    }

    pub fn transports_mut(&mut self) -> impl Iterator<Item = (&ServerAddress, &mut T)> {
        self.servers.iter_mut().map(|server| (&server.address, &mut server.transport))
    }

    /// Returns the server with which the next request starts.
    pub fn preferred(&self) -> &ServerAddress {
        &self.servers[self.preferred.load(Relaxed) % self.servers.len()].address
    }

    /// Makes the next request start with the next server, and leaves this one's connections.
    pub fn prefer_next(&self) {
        let index = self.preferred.fetch_add(1, Relaxed) % self.servers.len();
        self.servers[index].transport.reset_connections();
    }

    pub(crate) fn reset_connections(&self) {
        self.servers.iter().for_each(|server| server.transport.reset_connections());
    }

    /// Sends a request, starting with the server at index `first` (modulo their number), or else
    /// with the preferred one. Returns an error response as `Ok`.
    pub async fn send(
        &self,
        request: &ApiRequest,
        limits: &RequestLimits,
        first: Option<usize>,
    ) -> Result<Reply, NoResponse> {
        self.send_paced(request, limits, first, false).await
    }

    /// Like [`Self::send`]. `is_quick` says that a healthy node responds at once.
    pub(crate) async fn send_paced(
        &self,
        request: &ApiRequest,
        limits: &RequestLimits,
        first: Option<usize>,
        is_quick: bool,
    ) -> Result<Reply, NoResponse> {
        let deadline = Instant::now() + limits.total;
        let mut attempts = Attempts::default();
        let mut next = first.unwrap_or_else(|| self.preferred.load(Relaxed));
        loop {
            let index = self.pick(next);
            let is_probe =
                |count| is_quick && self.servers.len() == 1 && (1..=QUICK_RETRIES).contains(&count);
            let cap = if is_probe(attempts.count) { QUICK_ATTEMPT } else { Duration::MAX };
            let attempt_deadline = deadline.min(Instant::now() + limits.attempt.min(cap));
            let is_final =
                self.attempt(&self.servers[index], request, attempt_deadline, &mut attempts).await;
            next = if is_final { index } else { index + 1 };
            if first.is_none() {
                self.preferred.store(next, Relaxed);
            }
            if is_final || !self.may_retry(request, limits, &attempts) {
                break;
            }
            let is_busy = attempts.reply.as_ref().is_some_and(Reply::is_busy);
            let hurries = !is_busy && (is_probe(attempts.count - 1) || is_probe(attempts.count));
            let delay = if hurries { INITIAL_BACKOFF } else { self.backoff(&attempts) };
            if Instant::now() + delay >= deadline {
                break;
            }
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
        let Attempts { count, may_be_stored, reply, failures, .. } = attempts;
        reply.map(|reply| Reply { retries: count - 1, may_be_stored, ..reply }).ok_or(failures)
    }

    /// Returns the number of attempts after which every server counts as tried.
    fn choices(&self) -> usize {
        if self.servers.len() == 1 { BALANCED_SERVERS } else { self.servers.len() }
    }

    /// Returns the first server from `start` on that is not cooling down, or `start` if all are.
    fn pick(&self, start: usize) -> usize {
        let (now, count) = (Instant::now(), self.servers.len());
        let is_available =
            |index: &usize| self.servers[*index].cooldown_until().is_none_or(|until| until <= now);
        (start..start + count)
            .map(|index| index % count)
            .find(is_available)
            .unwrap_or(start % count)
    }

    /// Records one attempt in `attempts`. Returns whether it got a final response.
    async fn attempt(
        &self,
        server: &Server<T>,
        request: &ApiRequest,
        deadline: Instant,
        attempts: &mut Attempts,
    ) -> bool {
        attempts.count += 1;
        let resets = server.resets.load(Relaxed);
        let result = match request.to_http(&server.address, attempts.may_be_stored) {
            Ok(request) => server.transport.send(request, deadline).await,
            Err(error) => Err(error),
        };
        *server.cooldown_until() = result.is_err().then(|| Instant::now() + SERVER_COOLDOWN);
        let (head, body) = match result {
            Ok(response) => response.into_parts(),
            Err(error) => {
                server.reset_after(resets);
                attempts.record_error(&server.address, error, request.is_write());
                return false;
            }
        };
        let (status, name) = (head.status.as_u16(), server.address.to_string());
        let reply = Reply {
            status,
            headers: head.headers,
            body,
            server: name,
            retries: 0,
            may_be_stored: false,
        };
        // A list may name one port with both schemes, since its TLS level can change.
        if status == 400 && reply.is_problem("tls_required") {
            attempts.consecutive_tls_errors += 1;
            attempts.reply.get_or_insert(reply);
            return false;
        }
        attempts.consecutive_tls_errors = 0;
        attempts.may_be_stored |=
            is_transient(status) && request.is_write() && reply.has_unknown_outcome();
        let is_final = match reply.lacks_owners() {
            true => self.ownerless_reads == OwnerlessReads::Accept,
            false => !is_transient(status),
        };
        if !is_final && !reply.is_busy() {
            server.reset_after(resets);
        }
        // A value from fallback replicas says more than their lack of one, that more than another
        // error, and a member's error more than that of a node outside the cluster.
        let rank = |reply: &Reply| {
            let is_of_member = !reply.is_problem("not_formed");
            (reply.lacks_owners(), reply.status < 400, is_transient(reply.status), is_of_member)
        };
        if is_final || attempts.reply.as_ref().is_none_or(|earlier| rank(&reply) >= rank(earlier)) {
            attempts.reply = Some(reply);
        }
        is_final
    }

    fn may_retry(&self, request: &ApiRequest, limits: &RequestLimits, attempts: &Attempts) -> bool {
        let is_unsafe = attempts.may_be_stored && request.retry == RetryPolicy::UnlessSent;
        let is_exhausted = limits.tries > 0 && attempts.count >= limits.tries;
        // Retrying does not fix a TLS handshake that failed on every server.
        let is_untrusted = attempts.consecutive_tls_errors >= self.choices();
        let has_no_owner = self.ownerless_reads == OwnerlessReads::TryOtherServers
            && attempts.has_ownerless_reply()
            && attempts.count as usize >= self.choices();
        !(is_unsafe || is_exhausted || is_untrusted || has_no_owner)
    }

    /// Returns the pause before the next attempt. There is one each time all servers were tried.
    fn backoff(&self, attempts: &Attempts) -> Duration {
        let servers = self.servers.len() as u32;
        if !attempts.count.is_multiple_of(servers) {
            return Duration::ZERO;
        }
        let reply = attempts.reply.as_ref();
        let retry_after = reply.and_then(|reply| reply.header(RETRY_AFTER.as_str())?.parse().ok());
        let exponential = INITIAL_BACKOFF * (1 << (attempts.count / servers - 1).min(5));
        exponential.max(Duration::from_secs(retry_after.unwrap_or(0))).min(MAX_BACKOFF)
    }
}

impl Attempts {
    fn has_ownerless_reply(&self) -> bool {
        self.reply.as_ref().is_some_and(Reply::lacks_owners)
    }

    fn record_error(&mut self, server: &ServerAddress, error: SendError, is_write: bool) {
        let (failures, line) = (&mut self.failures, format!("{server}: {error}"));
        failures.was_sent |= matches!(error, SendError::Sent(_));
        self.may_be_stored |= is_write && failures.was_sent;
        (self.consecutive_tls_errors, failures.tls_error) = match error {
            SendError::Untrusted(error) => {
                (self.consecutive_tls_errors + 1, Some((server.authority(), error)))
            }
            _ => (0, None),
        };
        if !failures.errors.contains(&line) && failures.errors.len() < REPORTED_ERRORS_MAX {
            failures.errors.push(line);
        }
    }
}
