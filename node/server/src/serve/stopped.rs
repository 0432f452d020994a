//! Stands in for a node that is to stay stopped. It leaves the data directory alone and answers
//! only the probes, so that a container keeps running and `kvasir recover` can be run in it.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use kvasir_admin_api::{Probe, ProbeCheck, probes, routes};
use tokio::task::JoinSet;

use super::dns::DnsCache;
use super::net::TcpNet;
use super::node::StartError;
use crate::config::{Config, STOPPED_HOST_VARIABLE};
use crate::faults::Faults;
use crate::tls::Port;
use crate::world::Net;

const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept, which would otherwise fail again at once.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub fn is_requested(config: &Config) -> bool {
    std::env::var(STOPPED_HOST_VARIABLE).is_ok_and(|host| config.node.advertise == Some(host))
}

/// Answers probes on the admin port until `end` completes.
pub async fn serve(config: &Config, end: impl Future<Output = ()>) -> Result<(), StartError> {
    let mut end = pin!(end);
    let net = TcpNet { faults: Faults::default(), tls: None, dns: DnsCache::default() };
    let address = config.admin.listen.clone();
    let listening = net.listen(&address, Port::Admin);
    let mut listener = listening.map_err(|error| StartError::Listen { address, error })?;
    tracing::warn!("{STOPPED_HOST_VARIABLE} names this node: it stays stopped");
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = &mut end => return Ok(()),
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let Ok((stream, _)) = accepted else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                let served = http1::Builder::new()
                    .keep_alive(false)
                    .serve_connection(TokioIo::new(stream), service_fn(respond));
                connections.spawn_local(tokio::time::timeout(CONNECTION_TIMEOUT, served));
            }
        }
    }
}

async fn respond(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let is_alive = [routes::LIVEZ, routes::STARTUPZ].contains(&request.uri().path());
    let check = ProbeCheck::new(probes::CHECK_STOPPED, is_alive)
        .detail(format!("{STOPPED_HOST_VARIABLE} names this node"));
    let mut response = Response::new(Full::from(Probe::from_checks(vec![check]).plain_text()));
    if !is_alive {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(response)
}
