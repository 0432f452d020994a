//! The client for applications: its options, and how it sends requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use hyper::Method;
use hyper::header::HeaderValue;

use crate::failover::{
    ApiRequest, Failover, OwnerlessReads, RESPONSE_MAX_BYTES, Reply, RequestLimits,
};
use crate::options::{Target, WriteOptions, format_duration};
use crate::{Config, Connections, Durability, Entry, Error, Level, Result, Tls, Token, Wire};

/// Longer timeouts are cut to this, so that adding them to the clock cannot overflow.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The longest `timeout` that nodes accept by default.
const NODE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// More than any valid key needs when escaped, and less than a URI can hold.
const TARGET_MAX_BYTES: usize = 60_000;
const IDLE_CONNECTIONS_MAX: usize = 64;
/// Lets a load balancer spread the clients again after nodes were added or restarted.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

/// A client for a cluster. Clones are cheap and share their connections, which run on the Tokio
/// runtime that opened them. So use a client on one runtime only.
///
/// The `with_` methods return such a clone with one option changed, for one request or for many.
/// Consistency options that are not set come from the bucket.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    r: Option<Level>,
    w: Option<Level>,
    sloppy: Option<bool>,
    durability: Option<Durability>,
    pub(crate) timeout: Duration,
    pub(crate) attempt_timeout: Duration,
}

struct Shared {
    failover: Failover<Connections<Wire>>,
    token: Option<Token>,
    tls: Option<Tls>,
    /// The version of `tls` with which the pooled connections were opened.
    tls_version: AtomicU64,
}

impl Client {
    /// Creates a client. It connects at its first request.
    pub fn new(config: Config) -> Result<Self> {
        let mut servers = config.servers()?;
        // Clients start at different nodes, which spreads their load.
        let first = u64::from_le_bytes(random_bytes()?) % servers.len() as u64;
        servers.rotate_left(first as usize);
        let tls = match config.tls {
            None if servers.iter().any(|server| server.tls) => {
                Some(Tls::of_the_web().map_err(|error| Error::other(error.to_string()))?)
            }
            tls => tls,
        };
        let mut failover = Failover::new(servers.into_iter().map(|server| {
            let wire = Wire(tls.clone().filter(|_| server.tls));
            let connections = Connections::new(wire, server.authority(), RESPONSE_MAX_BYTES);
            (server, connections.with_limits(IDLE_CONNECTIONS_MAX, CONNECTION_AGE_MAX))
        }));
        failover.ownerless_reads = OwnerlessReads::TryOtherServers;
        Ok(Self {
            shared: Arc::new(Shared { failover, token: config.token, tls, tls_version: 0.into() }),
            r: None,
            w: None,
            sloppy: None,
            durability: None,
            timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(3),
        })
    }

    /// Creates a client from [`Config::from_env`].
    pub fn from_env() -> Result<Self> {
        Self::new(Config::from_env()?)
    }

    /// Sets the consistency level of reads.
    #[must_use]
    pub fn with_r(&self, level: Level) -> Self {
        Self { r: Some(level), ..self.clone() }
    }

    /// Sets the consistency level of writes.
    #[must_use]
    pub fn with_w(&self, level: Level) -> Self {
        Self { w: Some(level), ..self.clone() }
    }

    /// Sets whether fallback replicas count while owners are down. With `true`, a key may be
    /// reported as missing, or left out of a listing, on the word of a single owner.
    #[must_use]
    pub fn with_sloppy(&self, sloppy: bool) -> Self {
        Self { sloppy: Some(sloppy), ..self.clone() }
    }

    #[must_use]
    pub fn with_durability(&self, durability: Durability) -> Self {
        Self { durability: Some(durability), ..self.clone() }
    }

    /// Sets the deadline of a request, across all nodes. The default is 10 seconds.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(TIMEOUT_MAX), ..self.clone() }
    }

    /// Sets how long one node may take. The default is 3 seconds.
    #[must_use]
    pub fn with_attempt_timeout(&self, timeout: Duration) -> Self {
        Self { attempt_timeout: timeout.min(TIMEOUT_MAX), ..self.clone() }
    }

    /// Reads a key. A missing key is an entry without values.
    pub async fn get(&self, bucket: &str, key: impl AsRef<[u8]>) -> Result<Entry> {
        Entry::from_reply(&self.read(bucket, key.as_ref()).await?, self.is_sloppy())
    }

    pub(crate) async fn read(&self, bucket: &str, key: &[u8]) -> Result<Reply> {
        let target = self.add_read_options(Target::key(bucket, key));
        self.send(ApiRequest::get(self.finish(target))).await
    }

    /// Whether the application itself has asked for sloppy quorums.
    pub(crate) fn is_sloppy(&self) -> bool {
        self.sloppy == Some(true)
    }

    pub(crate) fn write_options(&self) -> WriteOptions {
        WriteOptions { w: self.w, sloppy: self.sloppy, durability: self.durability }
    }

    pub(crate) fn add_read_options(&self, target: Target) -> Target {
        target.with("r", self.r)
    }

    pub(crate) fn add_write_options(&self, target: Target) -> Target {
        target.with("w", self.w).with("durability", self.durability)
    }

    /// Adds the parameters that all requests for keys have.
    pub(crate) fn finish(&self, target: Target) -> String {
        // The node gives up first, because its error says whether the write may be stored.
        let timeout = (self.attempt_timeout.min(self.timeout) * 4 / 5).min(NODE_TIMEOUT_MAX);
        target.with("sloppy", self.sloppy).with("timeout", Some(format_duration(timeout))).0
    }

    /// Returns the final response, which may have an error status.
    pub(crate) async fn send(&self, request: ApiRequest) -> Result<Reply> {
        self.send_waiting(request, Duration::ZERO).await
    }

    /// Like [`Self::send`], for a request that the node holds for up to `wait`. That is tried
    /// only once, because a retry could spend as long on a frozen node.
    pub(crate) async fn send_waiting(
        &self,
        mut request: ApiRequest,
        wait: Duration,
    ) -> Result<Reply> {
        let is_invalid = |(_, value): &&(&str, String)| HeaderValue::from_str(value).is_err();
        if let Some((name, _)) = request.headers.iter().find(is_invalid) {
            return Err(Error::other(format!(
                "the value for {name} has a control character, or is not ASCII"
            )));
        }
        if request.target.len() > TARGET_MAX_BYTES {
            return Err(Error::other("the bucket name or key is too long"));
        }
        let token = self.shared.token.as_ref().map(Token::header).transpose()?.flatten();
        request.headers.extend(token.map(|token| ("authorization", token)));
        let (total, attempt) = (self.timeout + wait, self.attempt_timeout + wait);
        let limits = RequestLimits { total, attempt, tries: u32::from(!wait.is_zero()) };
        let Shared { failover, tls, tls_version, .. } = &*self.shared;
        let version = tls.as_ref().map_or(0, Tls::version);
        if tls_version.fetch_max(version, Relaxed) < version {
            failover.reset_connections();
        }
        let reply =
            failover.send_paced(&request, &limits, None, request.method == Method::GET).await;
        reply.map_err(|failure| Error::from_no_response(&failure, request.method != Method::GET))
    }

    pub(crate) fn has_token_file(&self) -> bool {
        matches!(self.shared.token, Some(Token::File(_)))
    }

    pub(crate) fn prefer_next_node(&self) {
        self.shared.failover.prefer_next();
    }
}

pub(crate) fn random_bytes<const N: usize>() -> Result<[u8; N]> {
    #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
    let (mut bytes, provider) = ([0; N], tokio_rustls::rustls::crypto::ring::default_provider());
    let filled = provider.secure_random.fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| Error::other("the system has no source of randomness"))
}

/// Returns a random pause of up to `limit`, so that competing clients do not collide again.
pub(crate) fn jitter(limit: Duration) -> Result<Duration> {
    Ok(limit * (u32::from(random_bytes::<1>()?[0]) + 25) / 280)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    #[tokio::test]
    async fn invalid_requests_fail_before_anything_is_sent() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let client = Client::new(Config::new(listener.local_addr().unwrap().to_string())).unwrap();
        let stronger = client.with_w(Level::All).put("b", "k", "v").into();
        let expired = || client.put("b", "k", "v").ttl(Duration::ZERO);
        for (error, cause) in [
            (client.batch([stronger]).await.unwrap_err(), "other options"),
            (client.get("b", [0xff; 30_000]).await.unwrap_err(), "too long"),
            (client.put("b", "k", "v").if_match("a\nb").await.unwrap_err(), "control character"),
            (expired().await.unwrap_err(), "TTL"),
            (client.batch([expired().into()]).await.unwrap_err(), "TTL"),
            (client.update("b", "k", |_| Ok("")).ttl(Duration::ZERO).await.unwrap_err(), "TTL"),
            (client.keys("", "").try_next().await.unwrap_err(), "bucket name"),
        ] {
            assert!(
                error.kind() == ErrorKind::Other && error.to_string().contains(cause),
                "{error}"
            );
        }
        assert!(listener.accept().is_err());
    }

    #[test]
    fn invalid_urls_are_rejected_without_quoting_them() {
        for urls in ["", " , ", "ftp://node", "https://user:secret@node"] {
            let error = Client::new(Config::new(urls)).err().unwrap().to_string();
            assert!(error.starts_with("expected URLs") && !error.contains("secret"), "{error}");
        }
    }
}
