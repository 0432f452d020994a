//! The command line's client: the failover of `kvasir-client`, with the CLI's way to send tokens
//! and its error messages.

mod long_attempts;

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use hyper::header::{AUTHORIZATION, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Method, Response, StatusCode};
pub use kvasir_client::failover::{ApiRequest, Reply, RequestLimits, RetryPolicy};
use kvasir_client::failover::{
    Failover, HttpRequest, NoResponse, OwnerlessReads, RESPONSE_MAX_BYTES, Transport,
};
use kvasir_client::{Connections, Dial, SendError, Tls, TlsHandshakeError, Wire};
use kvasir_core::access::token::TOKEN_PREFIX;
use kvasir_core::date::parse_http_date;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::failure::{Exit, Failure};
use crate::sanitize;
use crate::servers::ServerAddress;

impl From<&Reply> for Failure {
    fn from(reply: &Reply) -> Self {
        let mut failure = Self::from_response(&reply.server, reply.status, &reply.body);
        if reply.may_be_stored && !failure.message.contains("may be stored") {
            failure.message += "; an attempt had an unknown outcome, so the write may be stored";
        }
        failure
    }
}

/// The connections to one server, as an object that simulations can replace.
pub trait Exchange {
    /// Sends one request and reads the whole response before `deadline`.
    fn exchange(
        &self,
        request: HttpRequest,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Result<Response<Bytes>, SendError>>;

    /// Makes later requests use new connections.
    fn clear(&self) {}
}

impl<D: Dial> Exchange for Connections<D> {
    fn exchange(
        &self,
        request: HttpRequest,
        deadline: Instant,
    ) -> LocalBoxFuture<'_, Result<Response<Bytes>, SendError>> {
        Box::pin(self.exchange(request, deadline))
    }

    fn clear(&self) {
        Self::clear(self);
    }
}

/// A client for several equivalent servers. Its futures must be polled on one thread.
pub struct Client {
    failover: Failover<Server>,
    limits: RequestLimits,
    /// The ID of the restore lock to send with each request.
    restore: Cell<Option<u64>>,
    /// The `Date` of the last successful response in Unix milliseconds, and when it arrived.
    date: Cell<Option<(u64, Instant)>>,
    /// Whether output is for programs, so that text in responses is not sanitized.
    raw_output: bool,
    /// The option that names the servers, for error messages.
    option_name: &'static str,
}

struct Server {
    connections: Box<dyn Exchange>,
    bearer: Option<String>,
    /// Whether the server has asked for the token. It is withheld until then, so that it does not
    /// leak to a guessed or reassigned address.
    wants_token: Cell<bool>,
}

impl Transport for Server {
    async fn send(
        &self,
        mut request: HttpRequest,
        deadline: Instant,
    ) -> Result<Response<Bytes>, SendError> {
        let Some(bearer) = &self.bearer else {
            return self.connections.exchange(request, deadline).await;
        };
        if !self.wants_token.get() {
            let response = self.connections.exchange(request.clone(), deadline).await?;
            // A GET can also challenge with a 200, if it hides entries from anonymous callers.
            let is_challenged = response.status() == StatusCode::UNAUTHORIZED
                || request.method() == Method::GET
                    && response.headers().contains_key(WWW_AUTHENTICATE);
            if !is_challenged {
                return Ok(response);
            }
            self.wants_token.set(true);
        }
        let header = HeaderValue::try_from(format!("Bearer {bearer}"));
        let header = header.map_err(|error| SendError::NotSent(error.to_string()))?;
        request.headers_mut().insert(AUTHORIZATION, header);
        self.connections.exchange(request, deadline).await
    }

    fn reset_connections(&self) {
        self.connections.clear();
    }
}

fn connections(server: &ServerAddress, tls: Option<Tls>) -> Box<dyn Exchange> {
    Box::new(Connections::new(Wire(tls), server.authority(), RESPONSE_MAX_BYTES))
}

impl Client {
    pub fn new(option: &'static str, servers: Vec<ServerAddress>, limits: RequestLimits) -> Self {
        Self::with_transport(option, servers, limits, |server| connections(server, None))
    }

    /// Like [`Self::new`], but opens connections with `connect`.
    pub fn with_transport(
        option_name: &'static str,
        servers: Vec<ServerAddress>,
        limits: RequestLimits,
        connect: impl Fn(&ServerAddress) -> Box<dyn Exchange>,
    ) -> Self {
        let failover = Failover::new(servers.into_iter().map(|address| {
            let connections = connect(&address);
            (address, Server { connections, bearer: None, wants_token: Cell::new(false) })
        }));
        let (restore, date) = (Cell::new(None), Cell::new(None));
        Self { failover, limits, restore, date, raw_output: false, option_name }
    }

    /// Sets the trusted CAs and client certificate. Fails if a server uses TLS but `tls` is `None`.
    pub fn with_tls(mut self, tls: Option<Tls>) -> Result<Self, Failure> {
        for (address, server) in self.failover.transports_mut().filter(|(address, _)| address.tls) {
            let Some(tls) = &tls else {
                return Err(Failure::usage(
                    format!("no CA is configured to verify {address}"),
                    "specify the cluster's ca.crt with --ca FILE or KVASIR_CA",
                ));
            };
            server.connections = connections(address, Some(tls.clone()));
        }
        Ok(self)
    }

    /// Returns whether the server that responded last uses TLS.
    pub fn uses_tls(&self) -> bool {
        self.failover.preferred().tls
    }

    /// Sets the bearer token, which is sent to each server that requests one.
    pub fn with_bearer(mut self, bearer: Option<String>) -> Self {
        // A user token is valid on every port, so send it over TLS without awaiting a challenge.
        let is_user_token = bearer.as_ref().is_some_and(|token| token.starts_with(TOKEN_PREFIX));
        for (address, server) in self.failover.transports_mut() {
            server.wants_token.set(is_user_token && address.tls);
            server.bearer.clone_from(&bearer);
        }
        self
    }

    /// Sets the restore lock ID that later requests carry.
    pub fn hold_restore(&self, id: Option<u64>) {
        self.restore.set(id);
    }

    pub fn raw_output(mut self, enabled: bool) -> Self {
        self.raw_output = enabled;
        self
    }

    /// Makes the client return a read that reached no owner instead of retrying it.
    pub fn accept_fallback_reads(mut self) -> Self {
        self.failover.ownerless_reads = OwnerlessReads::Accept;
        self
    }

    /// Makes the next request start with the next server.
    pub fn prefer_next(&self) {
        self.failover.prefer_next();
    }

    /// Parses a JSON response. Unless output is raw, escapes terminal control sequences.
    pub fn parse_json<T: DeserializeOwned>(&self, reply: &Reply) -> serde_json::Result<T> {
        match self.raw_output {
            true => serde_json::from_slice(&reply.body),
            false => sanitize::parse_escaped(&reply.body),
        }
    }

    pub fn server_count(&self) -> usize {
        self.failover.server_count()
    }

    /// Returns the cluster time in Unix milliseconds, or `None` until a response has told it. It
    /// may be a second behind, because `Date` has whole seconds, but it is never ahead.
    pub fn cluster_time_ms(&self) -> Option<u64> {
        self.date.get().map(|(ms, arrived)| ms + arrived.elapsed().as_millis() as u64)
    }

    /// Returns whether an expiry time has certainly passed. If in doubt, the node decides.
    pub fn has_expired(&self, expires_ms: Option<u64>) -> bool {
        expires_ms.zip(self.cluster_time_ms()).is_some_and(|(at_ms, now_ms)| at_ms <= now_ms)
    }

    /// Returns the timeout to pass to a server: 90% of one attempt. The rest leaves time to connect
    /// and to receive the server's timeout error, which is more informative than a local one.
    pub fn server_timeout(&self) -> Duration {
        self.limits.attempt.min(self.limits.total) * 9 / 10
    }

    /// Sends a request, starting with the server that responded last. Returns an error response as
    /// `Ok`, and fails only if no server responded.
    pub async fn send(&self, request: &ApiRequest) -> Result<Reply, Failure> {
        self.send_with_failover(request, None).await
    }

    /// Like [`Self::send`], but starts with the server at index `first` (modulo their number).
    pub async fn send_from(&self, first: usize, request: &ApiRequest) -> Result<Reply, Failure> {
        self.send_with_failover(request, Some(first)).await
    }

    async fn send_with_failover(
        &self,
        request: &ApiRequest,
        first: Option<usize>,
    ) -> Result<Reply, Failure> {
        let mut request = request.clone();
        request.headers.extend(self.restore.get().map(|id| ("x-kvasir-restore", id.to_string())));
        let reply = long_attempts::send(&request, &self.limits, async |request, limits| {
            self.failover.send(request, limits, first).await
        })
        .await;
        let reply = reply.map_err(|failure| self.explain(&request, &failure))?;
        // An error may come from a node that is starting and does not know the cluster time yet.
        if let Some(ms) =
            reply.header("date").filter(|_| reply.status < 400).and_then(parse_http_date)
        {
            self.date.set(Some((ms, Instant::now())));
        }
        Ok(reply)
    }

    fn explain(&self, request: &ApiRequest, failure: &NoResponse) -> Failure {
        let mut message = failure.to_string();
        if request.method != Method::GET {
            message += match failure.was_sent {
                true => "; the request was sent, so the change may be stored",
                false => "; nothing was sent, so nothing was changed",
            };
        }
        let hint = match &failure.tls_error {
            Some((server, error)) => tls_advice(server, error),
            None if failure.was_sent => {
                "a server is running but did not respond in time; see `kvasir status`".to_owned()
            }
            None => format!(
                "start a cluster with `kvasir dev`, or specify running servers with {} HOST:PORT",
                self.option_name
            ),
        };
        Failure::new(Exit::Unavailable, message, hint)
    }
}

fn tls_advice(server: &str, error: &TlsHandshakeError) -> String {
    match error {
        TlsHandshakeError::UnknownCa => {
            format!("pass the cluster's CA to --ca; `kvasir cert show {server}` shows the issuer")
        }
        TlsHandshakeError::Expired => {
            "issue a new certificate with `kvasir cert node`; the node reloads it automatically"
                .to_owned()
        }
        TlsHandshakeError::NotYetValid => "check the clocks of both machines".to_owned(),
        TlsHandshakeError::WrongName { .. } => {
            "connect using a name in the certificate, or set the expected name with --server-name"
                .to_owned()
        }
        TlsHandshakeError::PlainOnly => format!(
            "use http://{server} on a trusted network, or enable TLS on the node (`tls.dir`)"
        ),
        TlsHandshakeError::TlsOnly => {
            format!("use https://{server} and pass the cluster's CA with --ca FILE")
        }
        TlsHandshakeError::CertificateWanted | TlsHandshakeError::CertificateRefused(_) => {
            "present a certificate from the cluster's CA with --cert FILE --key FILE; `kvasir \
             cert client` issues one"
                .to_owned()
        }
        TlsHandshakeError::Other(_) => {
            format!("inspect the certificate: `kvasir cert show {server}`")
        }
    }
}

#[cfg(test)]
mod tests;
