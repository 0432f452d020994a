//! `GET` with `wait`, which watches a key until it changes.
//!
//! A watch bypasses admission control. Instead, its connection holds a permit from its first watch
//! until it closes. Many watchers that reconnect or wake at once thus cannot lock other clients
//! out. A wait ends when the client closes the connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hyper::header::{CACHE_CONTROL, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::content::{HttpResponse, ResponseBody};
use super::headers::{CONTEXT, set_owners};
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use crate::coordinator::{Coordinator, GetRequest, RequestError, WatchOutcome, WatchRequest};
use crate::remote::{DisconnectWatch, RemoteClient};

/// Limits the watching connections of one worker.
pub(super) struct Watchers {
    permits: Arc<Semaphore>,
    total: usize,
    /// How many watching connections are exempt from the ordinary connection limit.
    reserved: usize,
}

impl Watchers {
    pub fn new(limits: &HttpLimits) -> Self {
        let total = limits.watch_connections + limits.connections_max / 2;
        Self { permits: Arc::new(Semaphore::new(total)), total, reserved: limits.watch_connections }
    }

    pub fn admit(&self, remote: &RemoteClient) -> Result<(), Problem> {
        if remote.watch_slot.get().is_none() {
            let slot = self.permits.clone().try_acquire_owned().map_err(|_| {
                let detail = "too many connections are watching keys; raise http.watch_connections or the open file limit";
                Problem::new(Code::Overloaded, detail).retry_after_ms(1_000)
            })?;
            remote.watch_slot.get_or_init(|| Arc::new(slot));
        }
        Ok(())
    }

    /// Returns how many connections are currently exempt from the ordinary connection limit.
    pub fn connections(&self) -> usize {
        self.reserved.min(self.total - self.permits.available_permits())
    }
}

/// Watches a key for as long as the client stays connected.
pub(super) async fn wait(
    coordinator: &dyn Coordinator,
    request: WatchRequest,
    remote: &RemoteClient,
) -> Result<WatchOutcome, RequestError> {
    let timeout = request.get.deadline.saturating_duration_since(Instant::now());
    remote.disconnect_watch.set(DisconnectWatch::Watched);
    // The connection wakes this task when it sets `DisconnectWatch::Disconnected`.
    let disconnected = poll_fn(|_| match remote.disconnect_watch.get() {
        DisconnectWatch::Disconnected => Poll::Ready(()),
        _ => Poll::Pending,
    });
    let outcome = tokio::select! {
        biased;
        outcome = coordinator.watch(request.clone()) => Some(outcome),
        () = disconnected => None,
    };
    remote.disconnect_watch.set(DisconnectWatch::Unwatched);
    if let Some(outcome) = outcome {
        return outcome;
    }
    // The client may have only half-closed, so respond as if the wait had expired.
    let get = GetRequest { deadline: Instant::now() + timeout, ..request.get };
    coordinator.watch(WatchRequest { get, wait: Duration::ZERO, ..request }).await
}

/// Builds a 304. It echoes the client's causal context, so that a client can always take the
/// context for its next watch from the last response.
pub(super) fn not_modified(request: &HeaderMap, owners: u32, replicas: u32) -> HttpResponse {
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response.headers_mut().extend(request.get(CONTEXT).map(|token| (CONTEXT, token.clone())));
    set_owners(response.headers_mut(), owners, replicas);
    response
}
