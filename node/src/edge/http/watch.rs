//! `GET` with `wait`: how many connections may watch, and the response when nothing has changed.
//!
//! A watcher takes no place among the requests in flight. Its connection takes a slot of its own from its first watch until it
//! closes, so that watchers which all reconnect or all wake at once do not lock other clients out. A wait ends when its
//! client closes the connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hyper::header::{CACHE_CONTROL, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::content::{Answer, Content};
use super::headers::{CONTEXT, put_owners};
use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use crate::coordinator::{Coordinator, GetRequest, RequestError, WatchOutcome, WatchRequest};
use crate::remote::{Presence, Remote};

/// The slots of one worker.
pub(super) struct Watchers {
    slots: Arc<Semaphore>,
    total: usize,
    /// So many do not count as ordinary connections.
    reserved: usize,
}

impl Watchers {
    pub fn new(limits: &HttpLimits) -> Self {
        let total = limits.watch_connections + limits.connections_max / 2;
        Self { slots: Arc::new(Semaphore::new(total)), total, reserved: limits.watch_connections }
    }

    pub fn admit(&self, remote: &Remote) -> Result<(), Problem> {
        if remote.watch_slot.get().is_none() {
            let slot = self.slots.clone().try_acquire_owned().map_err(|_| {
                let detail = "too many connections are watching keys; raise http.watch_connections or the open file limit";
                Problem::new(Code::Overloaded, detail).retry_after_ms(1_000)
            })?;
            remote.watch_slot.get_or_init(|| Arc::new(slot));
        }
        Ok(())
    }

    /// The reserved connections that are in use.
    pub fn connections(&self) -> usize {
        self.reserved.min(self.total - self.slots.available_permits())
    }
}

/// Watches a key while the client is there.
pub(super) async fn wait(
    coordinator: &impl Coordinator,
    request: WatchRequest,
    remote: &Remote,
) -> Result<WatchOutcome, RequestError> {
    let timeout = request.get.deadline.saturating_duration_since(Instant::now());
    remote.presence.set(Presence::Watched);
    // The connection wakes this task when it sets that.
    let gone = poll_fn(|_| match remote.presence.get() {
        Presence::Gone => Poll::Ready(()),
        _ => Poll::Pending,
    });
    let outcome = tokio::select! {
        biased;
        outcome = coordinator.watch(request.clone()) => Some(outcome),
        () = gone => None,
    };
    remote.presence.set(Presence::Unwatched);
    if let Some(outcome) = outcome {
        return outcome;
    }
    // The client may have closed only its sending side, so it gets what the end of the wait would have brought.
    let get = GetRequest { deadline: Instant::now() + timeout, ..request.get };
    coordinator.watch(WatchRequest { get, wait: Duration::ZERO, ..request }).await
}

/// Returns the client's own context, so that it can always go on with that of the last response.
pub(super) fn not_modified(request: &HeaderMap, owners: u32, replicas: u32) -> Answer {
    let mut answer = Response::new(Content::default());
    *answer.status_mut() = StatusCode::NOT_MODIFIED;
    answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    answer.headers_mut().extend(request.get(CONTEXT).map(|token| (CONTEXT, token.clone())));
    put_owners(answer.headers_mut(), owners, replicas);
    answer
}
