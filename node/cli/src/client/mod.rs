//! An HTTP client with retries and failover across equivalent servers.
//!
//! One request is tried on one server after another until one answers for good, the tries or the
//! deadline are used up. What may be tried again follows from what is known of the try before:
//!
//! - nothing was sent, or the answer says that nothing was applied: always;
//! - something was sent and no answer came, or the answer says that the write may be stored: only
//!   where the request says [`Repeat::Always`]. Reads may, and so may a put: it stores the same
//!   value under the same context again, and says so by a header, by which the second one takes
//!   the place of the first. A delete without
//!   token may not, since it would remove what others wrote in between.
//!
//! A read that reached no owner is tried again like one that failed: another server may reach one.
//!
//! Connections are kept and reused. A server that did not answer rests for a moment, so that a
//! long import does not wait for a dead node again and again.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http_body_util::Full;
use hyper::header::{HOST, HeaderMap, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Method, Request, Response, StatusCode};
use kvasir_client::{Broken, Connections, Dial, Distrust, Tls, Wire};
use kvasir_core::access::token::BEGINNING;
use kvasir_core::admin_api::Problem;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::failure::{Exit, Failure, may_be_stored};
use crate::servers::Server;
use crate::{owners, sanitize};

/// Says that a put was sent before and may be stored.
const REPEATS: &str = "x-kvasir-repeats";
/// The longest answer that is read. A key with a hundred values of the usual size, or twenty of the largest, fits.
const ANSWER_MAX_BYTES: usize = 512 << 20;
/// How long a server that did not answer is left alone while others can be asked.
const REST: Duration = Duration::from_secs(1);
/// First pause after every server was tried once; doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two rounds.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Whether a request may be sent again after bytes of it were sent and no answer came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// Doing it twice is the same as doing it once.
    Always,
    /// Only as long as it certainly was not applied.
    UnlessSent,
}

/// One request.
#[derive(Debug, Clone)]
pub struct Ask {
    /// HTTP method.
    pub method: Method,
    /// Path and query, encoded.
    pub target: String,
    /// Header names in lower case, with values.
    pub headers: Vec<(&'static str, String)>,
    /// The body; empty for none.
    pub body: Bytes,
    /// What may happen after bytes were sent.
    pub repeat: Repeat,
}

impl Ask {
    /// A read of this target.
    pub fn get(target: impl Into<String>) -> Self {
        let (headers, body) = (Vec::new(), Bytes::new());
        Self { method: Method::GET, target: target.into(), headers, body, repeat: Repeat::Always }
    }
}

/// The answer that the caller has to deal with; may be an error answer.
#[derive(Debug, Clone)]
pub struct Reply {
    /// HTTP status.
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// Who answered.
    pub server: String,
    /// Tries before this one.
    pub retries: u32,
    /// An earlier try was sent and not answered: a write may be stored even if this answer says
    /// that it is not.
    pub unknown: bool,
}

impl Reply {
    /// A header as text, if it is there and is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Whether it is an error of Kvasir with this code.
    pub fn is_problem(&self, code: &str) -> bool {
        serde_json::from_slice::<Problem>(&self.body).is_ok_and(|problem| problem.code == code)
    }

    /// Whether it is a read to which only fallback replicas responded.
    pub fn lacks_owners(&self) -> bool {
        self.header(owners::HEADER).is_some_and(|count| count.starts_with("0/"))
    }

    /// The failure that an error answer stands for.
    pub fn failure(&self) -> Failure {
        let mut failure = Failure::answered(&self.server, self.status, &self.body);
        if self.unknown {
            failure.message += "; an earlier attempt got no response, so the write may be stored";
        }
        failure
    }
}

/// Bounds of a client.
#[derive(Debug, Clone)]
pub struct Bounds {
    /// From the first try to the last answer.
    pub total: Duration,
    /// One try, connecting included.
    pub attempt: Duration,
    /// Most tries of one request; 0 for as many as fit into `total`.
    pub tries: u32,
}

/// The connections to one server.
pub trait Exchange {
    /// Sends one request and reads the whole answer, until this moment.
    fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        until: Instant,
    ) -> LocalBoxFuture<'_, Result<Response<Bytes>, Broken>>;
}

impl<D: Dial> Exchange for Connections<D> {
    fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        until: Instant,
    ) -> LocalBoxFuture<'_, Result<Response<Bytes>, Broken>> {
        Box::pin(self.exchange(request, until))
    }
}

/// A client over several equal servers. Futures of it must be driven on one thread.
pub struct Client {
    slots: Vec<Slot>,
    preferred: Cell<usize>,
    bounds: Bounds,
    bearer: Option<String>,
    /// The restore lock that its requests hold.
    restore: Cell<Option<u64>>,
    /// Whether answers go to programs, which get every text as it came.
    for_programs: bool,
    /// Whether a read that reached no owner is tried again.
    seeks_owners: bool,
    /// The option that names the servers, for error messages.
    option: &'static str,
}

struct Slot {
    server: Server,
    connections: Box<dyn Exchange>,
    rests_until: Cell<Option<Instant>>,
    /// Whether it asked for the token. Until then it sees none: whoever listens at an address that was guessed, or
    /// that is not what it was, learns nothing.
    wants_token: Cell<bool>,
}

/// What is known of a request while it is tried.
#[derive(Default)]
struct Scenario {
    retries: u32,
    unknown: bool,
    last: Option<Reply>,
    troubles: Vec<String>,
    /// How many tries in a row ended without a connection that both sides take for safe, and why the last one did.
    distrust: (usize, Option<(String, Distrust)>),
}

fn connections(server: &Server, tls: Option<Tls>) -> Box<dyn Exchange> {
    Box::new(Connections::new(Wire(tls), server.authority(), ANSWER_MAX_BYTES))
}

impl Client {
    /// A client of these servers, asked in this order.
    pub fn new(option: &'static str, servers: Vec<Server>, bounds: Bounds) -> Self {
        Self::over(option, servers, bounds, |server| connections(server, None))
    }

    /// The same over connections of another kind.
    pub fn over(
        option: &'static str,
        servers: Vec<Server>,
        bounds: Bounds,
        connect: impl Fn(&Server) -> Box<dyn Exchange>,
    ) -> Self {
        let slot = |server: Server| Slot {
            connections: connect(&server),
            server,
            rests_until: Cell::new(None),
            wants_token: Cell::new(false),
        };
        let slots = servers.into_iter().map(slot).collect();
        Self {
            slots,
            preferred: Cell::new(0),
            bounds,
            bearer: None,
            restore: Cell::new(None),
            for_programs: false,
            seeks_owners: true,
            option,
        }
    }

    /// The same, with whom to trust and what to show to servers that are asked over TLS.
    ///
    /// # Errors
    /// There are such servers, and nothing says whom to trust.
    pub fn with_tls(mut self, tls: Option<Tls>) -> Result<Self, Failure> {
        for slot in self.slots.iter_mut().filter(|slot| slot.server.tls) {
            let Some(tls) = &tls else {
                return Err(Failure::usage(
                    format!("no CA is configured to verify {}", slot.server),
                    "specify the cluster's ca.crt with --ca FILE or KVASIR_CA",
                ));
            };
            slot.connections = connections(&slot.server, Some(tls.clone()));
        }
        Ok(self)
    }

    /// Whether the server that answered last was asked over TLS.
    pub fn speaks_tls(&self) -> bool {
        self.slots.get(self.preferred.get()).is_some_and(|slot| slot.server.tls)
    }

    /// The same, with a bearer token for each server that asks for one.
    pub fn with_bearer(mut self, bearer: Option<String>) -> Self {
        // One of a user is meant for every port: over TLS it need not be asked for.
        if bearer.as_ref().is_some_and(|token| token.starts_with(BEGINNING)) {
            self.slots.iter().for_each(|slot| slot.wants_token.set(slot.server.tls));
        }
        self.bearer = bearer;
        self
    }

    /// Has all later requests claim this restore lock.
    pub fn hold_restore(&self, id: Option<u64>) {
        self.restore.set(id);
    }

    /// The same, with answers for programs or for people.
    pub fn for_programs(mut self, yes: bool) -> Self {
        self.for_programs = yes;
        self
    }

    /// The same, but it returns a read that reached no owner at once.
    pub fn accepting_fallbacks(self) -> Self {
        Self { seeks_owners: false, ..self }
    }

    /// Has the next request begin with another server.
    pub fn prefer_next(&self) {
        self.preferred.set((self.preferred.get() + 1) % self.slots.len().max(1));
    }

    /// Reads the JSON of an answer. People see no text of it that their terminal would take for an order.
    ///
    /// # Errors
    /// It is no JSON, or not of this form.
    pub fn read<T: DeserializeOwned>(&self, reply: &Reply) -> serde_json::Result<T> {
        match self.for_programs {
            true => serde_json::from_slice(&reply.body),
            false => sanitize::read(&reply.body),
        }
    }

    /// How many servers there are.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// The same answer as `len() == 0`.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// What a server is asked to stay within: nine tenths of the time of one try. The rest is for connecting
    /// and for its answer, which says more than that none came.
    pub fn attempt(&self) -> Duration {
        self.bounds.attempt.min(self.bounds.total) * 9 / 10
    }

    /// Sends a request, beginning with the server that answered last.
    pub async fn ask(&self, ask: &Ask) -> Result<Reply, Failure> {
        let reply = self.ask_from(self.preferred.get(), ask).await?;
        if let Some(at) = self.slots.iter().position(|s| s.server.to_string() == reply.server) {
            self.preferred.set(at);
        }
        Ok(reply)
    }

    /// Sends a request, beginning with the `first`-th server (modulo their number).
    ///
    /// The answer may be an error answer; it is a `Failure` only when no server answered.
    pub async fn ask_from(&self, first: usize, ask: &Ask) -> Result<Reply, Failure> {
        let deadline = Instant::now() + self.bounds.total;
        let mut story = Scenario::default();
        let mut at = first;
        for number in 0.. {
            let slot = self.pick(&mut at);
            match self.attempt_once(slot, ask, story.unknown, deadline).await {
                Ok(mut reply) => {
                    slot.rests_until.set(None);
                    reply.retries = story.retries;
                    reply.unknown = story.unknown;
                    let again = self.may_go_on(&reply, ask, &mut story);
                    if !again {
                        return Ok(reply);
                    }
                    // What fallback replicas hold is worth more than another server's error.
                    if reply.lacks_owners() || !story.last.as_ref().is_some_and(Reply::lacks_owners)
                    {
                        story.last = Some(reply);
                    }
                }
                Err(broken) => {
                    slot.rests_until.set(Some(Instant::now() + REST));
                    let sent = matches!(broken, Broken::Sent(_));
                    story.trouble(&slot.server, broken);
                    story.unknown |= sent;
                    // Who does not trust us now will not do so in a second.
                    let nobody_trusts = story.distrust.0 >= self.slots.len();
                    if nobody_trusts || sent && ask.repeat == Repeat::UnlessSent {
                        break;
                    }
                }
            }
            let used_up = self.bounds.tries > 0 && number + 1 >= self.bounds.tries;
            if used_up || !self.pause(number, deadline, story.last.as_ref()).await {
                break;
            }
            story.retries += 1;
        }
        self.give_up(ask, story)
    }

    /// The next server in turn that does not rest; where all rest, the next in turn.
    fn pick(&self, at: &mut usize) -> &Slot {
        let now = Instant::now();
        let count = self.slots.len();
        let awake = |slot: &Slot| slot.rests_until.get().is_none_or(|until| until <= now);
        let step = (0..count).find(|step| awake(&self.slots[(*at + step) % count])).unwrap_or(0);
        let chosen = (*at + step) % count;
        *at = chosen + 1;
        &self.slots[chosen]
    }

    /// Whether an answer asks for another try elsewhere.
    fn may_go_on(&self, reply: &Reply, ask: &Ask, story: &mut Scenario) -> bool {
        if !matches!(reply.status, 429 | 500 | 503 | 504) {
            return self.seeks_owners && reply.lacks_owners();
        }
        let problem = serde_json::from_slice::<Problem>(&reply.body).ok();
        let changes = ask.method != Method::GET && ask.method != Method::HEAD;
        let stored = changes
            && match problem.as_ref().and_then(may_be_stored) {
                Some(stored) => stored,
                None => !matches!(reply.status, 429 | 503),
            };
        story.unknown |= stored;
        !stored || ask.repeat == Repeat::Always
    }

    /// Waits before the next try where every server had its turn; false when time is over.
    async fn pause(&self, number: u32, deadline: Instant, last: Option<&Reply>) -> bool {
        let (tried, servers) = (number + 1, self.slots.len().max(1) as u32);
        let pause = if tried.is_multiple_of(servers) {
            let asked = last.and_then(|reply| reply.header(RETRY_AFTER.as_str())?.parse().ok());
            let own = PAUSE.saturating_mul(1 << (tried / servers - 1).min(5));
            own.max(Duration::from_secs(asked.unwrap_or(0))).min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        if Instant::now() + pause >= deadline {
            return false;
        }
        tokio::time::sleep(pause).await;
        true
    }

    fn give_up(&self, ask: &Ask, story: Scenario) -> Result<Reply, Failure> {
        if let Some(mut reply) = story.last {
            reply.retries = story.retries;
            reply.unknown = story.unknown;
            return Ok(reply);
        }
        let mut message = format!("no server responded: {}", story.troubles.join("; "));
        if ask.method != Method::GET {
            message += match story.unknown {
                true => "; the request was sent, so the change may be stored",
                false => "; nothing was sent, so nothing was changed",
            };
        }
        let next = match &story.distrust.1 {
            Some((server, distrust)) => way_out(server, distrust),
            None if story.unknown => {
                "a server is running but did not respond in time; see `kvasir status`".to_owned()
            }
            None => format!(
                "start a cluster with `kvasir dev`, or specify running servers with {} HOST:PORT",
                self.option
            ),
        };
        Err(Failure::new(Exit::Unavailable, message, next))
    }

    async fn attempt_once(
        &self,
        slot: &Slot,
        ask: &Ask,
        repeats: bool,
        deadline: Instant,
    ) -> Result<Reply, Broken> {
        let until = deadline.min(Instant::now() + self.bounds.attempt);
        let (request, shown) = (self.request(slot, ask, repeats)?, slot.wants_token.get());
        let mut answer = slot.connections.exchange(request, until).await?;
        // A list that hides something from anonymous callers asks for the token too.
        let asks = answer.status() == StatusCode::UNAUTHORIZED
            || ask.method == Method::GET && answer.headers().contains_key(WWW_AUTHENTICATE);
        if asks && !shown && self.bearer.is_some() {
            slot.wants_token.set(true);
            answer = slot.connections.exchange(self.request(slot, ask, repeats)?, until).await?;
        }
        let (head, body) = answer.into_parts();
        Ok(Reply {
            status: head.status.as_u16(),
            headers: head.headers,
            body,
            server: slot.server.to_string(),
            retries: 0,
            unknown: false,
        })
    }

    fn request(
        &self,
        slot: &Slot,
        ask: &Ask,
        repeats: bool,
    ) -> Result<Request<Full<Bytes>>, Broken> {
        let mut builder = Request::builder()
            .method(ask.method.clone())
            .uri(&ask.target)
            .header(HOST, slot.server.authority());
        for (name, value) in &ask.headers {
            builder = builder.header(*name, value);
        }
        if let Some(id) = self.restore.get() {
            builder = builder.header("x-kvasir-restore", id);
        }
        // Nodes refuse the header when it is given twice.
        let is_marked = ask.headers.iter().any(|(name, _)| *name == REPEATS);
        if repeats && !is_marked && matches!(ask.method, Method::PUT | Method::POST) {
            builder = builder.header(REPEATS, "true");
        }
        if let Some(bearer) = self.bearer.as_ref().filter(|_| slot.wants_token.get()) {
            builder = builder.header(hyper::header::AUTHORIZATION, format!("Bearer {bearer}"));
        }
        builder.body(Full::new(ask.body.clone())).map_err(|e| Broken::NotSent(e.to_string()))
    }
}

impl Scenario {
    fn trouble(&mut self, server: &Server, why: Broken) {
        let line = format!("{server}: {why}");
        self.distrust = match why {
            Broken::Untrusted(why) => (self.distrust.0 + 1, Some((server.authority(), why))),
            _ => (0, None),
        };
        if !self.troubles.contains(&line) && self.troubles.len() < 8 {
            self.troubles.push(line);
        }
    }
}

/// What to do where the two sides do not trust or understand each other.
fn way_out(server: &str, distrust: &Distrust) -> String {
    match distrust {
        Distrust::UnknownCa => {
            format!("pass the cluster's CA to --ca; `kvasir cert show {server}` shows the issuer")
        }
        Distrust::Expired => {
            "issue a new certificate with `kvasir cert node`; the node reloads it automatically"
                .to_owned()
        }
        Distrust::NotYetValid => "check the clocks of both machines".to_owned(),
        Distrust::WrongName { .. } => {
            "connect using a name in the certificate, or set the expected name with --server-name"
                .to_owned()
        }
        Distrust::PlainOnly => format!(
            "use http://{server} on a trusted network, or enable TLS on the node (`tls.dir`)"
        ),
        Distrust::TlsOnly => {
            format!("use https://{server} and pass the cluster's CA with --ca FILE")
        }
        Distrust::CertificateWanted | Distrust::CertificateRefused(_) => {
            "present a certificate from the cluster's CA with --cert FILE --key FILE; `kvasir \
             cert client` issues one"
                .to_owned()
        }
        Distrust::Other(_) => format!("inspect the certificate: `kvasir cert show {server}`"),
    }
}

#[cfg(test)]
mod tests;
