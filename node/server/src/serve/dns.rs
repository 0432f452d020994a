//! A DNS cache for peer addresses, so that slow or failed lookups do not cut a node off from peers
//! that it has reached before. For example, when a name server's machine loses power, half of all
//! lookups can take seconds for about a minute.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// If a lookup takes longer, the cached addresses are tried.
const SLOW_LOOKUP: Duration = Duration::from_millis(200);
/// Timeout for connecting to a cached address, which may be stale.
const CACHED_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of cached names. Beyond it, the cache is cleared.
const NAMES_MAX: usize = 10_000;

type Addresses = Vec<SocketAddr>;
type Lookup = dyn Fn(String) -> BoxFuture<'static, io::Result<Addresses>> + Send + Sync;

/// A caching resolver. Clones share the cache.
#[derive(Clone)]
pub struct DnsCache {
    lookup: Arc<Lookup>,
    cache: Arc<Mutex<HashMap<String, Addresses>>>,
}

impl Default for DnsCache {
    fn default() -> Self {
        Self::with_resolver(|name| Box::pin(async move { Ok(lookup_host(name).await?.collect()) }))
    }
}

impl DnsCache {
    fn with_resolver(
        lookup: impl Fn(String) -> BoxFuture<'static, io::Result<Addresses>> + Send + Sync + 'static,
    ) -> Self {
        Self { lookup: Arc::new(lookup), cache: Arc::default() }
    }

    pub async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        if let Ok(address) = address.parse::<SocketAddr>() {
            return TcpStream::connect(address).await;
        }
        let mut lookup = tokio::spawn(self.clone().look_up(address.to_owned()));
        let cached = self.lock().get(address).cloned();
        let Some(cached) = cached else {
            return TcpStream::connect(&lookup.await??[..]).await;
        };
        let response = timeout(SLOW_LOOKUP, &mut lookup).await;
        if let Ok(Ok(Ok(addresses))) = &response {
            return TcpStream::connect(&addresses[..]).await;
        }
        if let Ok(Ok(stream)) =
            timeout(CACHED_CONNECT_TIMEOUT, TcpStream::connect(&cached[..])).await
        {
            return Ok(stream);
        }
        let addresses = match response {
            Ok(failed) => failed??,
            Err(_) => lookup.await??,
        };
        TcpStream::connect(&addresses[..]).await
    }

    /// Resolves a name and caches the result, even if the caller has stopped waiting.
    async fn look_up(self, name: String) -> io::Result<Addresses> {
        let addresses = (self.lookup)(name.clone()).await?;
        let mut cache = self.lock();
        if cache.len() >= NAMES_MAX && !cache.contains_key(&name) {
            cache.clear();
        }
        cache.insert(name, addresses.clone());
        Ok(addresses)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<String, Addresses>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::net::TcpListener;
    use tokio::time::{Instant, sleep};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// A resolver that returns these responses in order, each after its delay.
    fn scripted_resolver(responses: Vec<(Duration, Option<SocketAddr>)>) -> DnsCache {
        let responses = Mutex::new(VecDeque::from(responses));
        DnsCache::with_resolver(move |_| {
            let (delay, response) = responses.lock().unwrap().pop_front().expect("another lookup");
            Box::pin(async move {
                sleep(delay).await;
                response.map(|address| vec![address]).ok_or(io::ErrorKind::HostUnreachable.into())
            })
        })
    }

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn dns_cache_covers_slow_and_failed_lookups() {
        let (_listener, address) = listener().await;
        let no_delay = Duration::ZERO;
        let dns =
            scripted_resolver(vec![(no_delay, Some(address)), (HOUR, None), (no_delay, None)]);
        for _ in 0..3 {
            let started = Instant::now();
            assert_eq!(dns.connect("node-1:8099").await.unwrap().peer_addr().unwrap(), address);
            assert!(started.elapsed() < Duration::from_secs(60));
        }
    }

    #[tokio::test]
    async fn dns_late_response_finds_a_moved_node() {
        let (old_listener, old_address) = listener().await;
        let (_listener, address) = listener().await;
        let no_delay = Duration::ZERO;
        let delay = SLOW_LOOKUP + Duration::from_millis(100);
        let dns = scripted_resolver(vec![
            (no_delay, Some(old_address)),
            (delay, Some(address)),
            (HOUR, None),
        ]);
        dns.connect("node-1:8099").await.unwrap();
        drop(old_listener);
        for _ in 0..2 {
            assert_eq!(dns.connect("node-1:8099").await.unwrap().peer_addr().unwrap(), address);
        }
    }

    #[tokio::test]
    async fn dns_failure_without_cached_address_is_an_error() {
        let dns = scripted_resolver(vec![(Duration::ZERO, None)]);
        let failed = dns.connect("node-1:8099").await.unwrap_err();
        assert_eq!(failed.kind(), io::ErrorKind::HostUnreachable);
    }
}
