//! DNS cache for peer addresses: slow or failed lookups do not cut a node off from peers that it
//! has reached before. When a name server's machine loses power, half of all lookups can take
//! seconds for about a minute.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// A lookup that takes longer is late: the addresses that were found before are tried.
const LATE: Duration = Duration::from_millis(200);
/// Longest wait for who may not be at an earlier address any more.
const REMEMBERED_MAX: Duration = Duration::from_millis(500);
/// Names whose addresses are remembered; beyond it all are forgotten.
const NAMES_MAX: usize = 10_000;

type Addresses = Vec<SocketAddr>;
type Lookup = dyn Fn(String) -> BoxFuture<'static, io::Result<Addresses>> + Send + Sync;

/// See the module. Clones share what was found.
#[derive(Clone)]
pub struct Names {
    lookup: Arc<Lookup>,
    found: Arc<Mutex<HashMap<String, Addresses>>>,
}

impl Default for Names {
    fn default() -> Self {
        Self::asking(|name| Box::pin(async move { Ok(lookup_host(name).await?.collect()) }))
    }
}

impl Names {
    fn asking(
        lookup: impl Fn(String) -> BoxFuture<'static, io::Result<Addresses>> + Send + Sync + 'static,
    ) -> Self {
        Self { lookup: Arc::new(lookup), found: Arc::default() }
    }

    /// Connects to a host and port.
    pub async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        if let Ok(address) = address.parse::<SocketAddr>() {
            return TcpStream::connect(address).await;
        }
        let mut lookup = tokio::spawn(self.clone().look_up(address.to_owned()));
        let before = self.lock().get(address).cloned();
        let Some(before) = before else {
            return TcpStream::connect(&lookup.await??[..]).await;
        };
        let answer = timeout(LATE, &mut lookup).await;
        if let Ok(Ok(Ok(addresses))) = &answer {
            return TcpStream::connect(&addresses[..]).await;
        }
        if let Ok(Ok(stream)) = timeout(REMEMBERED_MAX, TcpStream::connect(&before[..])).await {
            return Ok(stream);
        }
        let addresses = match answer {
            Ok(failed) => failed??,
            Err(_) => lookup.await??,
        };
        TcpStream::connect(&addresses[..]).await
    }

    /// Looks a name up and remembers what was found, whether or not anybody still waits for it.
    async fn look_up(self, name: String) -> io::Result<Addresses> {
        let addresses = (self.lookup)(name.clone()).await?;
        let mut found = self.lock();
        if found.len() >= NAMES_MAX && !found.contains_key(&name) {
            found.clear();
        }
        found.insert(name, addresses.clone());
        Ok(addresses)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<String, Addresses>> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::net::TcpListener;
    use tokio::time::{Instant, sleep};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// A name service that gives these answers in turn, each after its time.
    fn service(answers: Vec<(Duration, Option<SocketAddr>)>) -> Names {
        let answers = Mutex::new(VecDeque::from(answers));
        Names::asking(move |_| {
            let (late, answer) = answers.lock().unwrap().pop_front().expect("another lookup");
            Box::pin(async move {
                sleep(late).await;
                answer.map(|address| vec![address]).ok_or(io::ErrorKind::HostUnreachable.into())
            })
        })
    }

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn a_name_service_that_is_silent_or_fails_ends_nothing_that_worked() {
        let (_listener, here) = listener().await;
        let now = Duration::ZERO;
        let names = service(vec![(now, Some(here)), (HOUR, None), (now, None)]);
        for _ in 0..3 {
            let began = Instant::now();
            assert_eq!(names.connect("node-1:8099").await.unwrap().peer_addr().unwrap(), here);
            assert!(began.elapsed() < Duration::from_secs(60));
        }
    }

    #[tokio::test]
    async fn a_node_that_moved_is_found_by_the_late_answer() {
        let (gone, before) = listener().await;
        let (_listener, here) = listener().await;
        let now = Duration::ZERO;
        let late = LATE + Duration::from_millis(100);
        let names = service(vec![(now, Some(before)), (late, Some(here)), (HOUR, None)]);
        names.connect("node-1:8099").await.unwrap();
        drop(gone);
        for _ in 0..2 {
            assert_eq!(names.connect("node-1:8099").await.unwrap().peer_addr().unwrap(), here);
        }
    }

    #[tokio::test]
    async fn a_name_that_was_never_found_is_an_error() {
        let names = service(vec![(Duration::ZERO, None)]);
        let failed = names.connect("node-1:8099").await.unwrap_err();
        assert_eq!(failed.kind(), io::ErrorKind::HostUnreachable);
    }
}
