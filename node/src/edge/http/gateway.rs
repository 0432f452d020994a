//! Carries client requests from the admin port to a worker, so that the control thread, which
//! sends the heartbeats, coordinates no reads or writes.
//!
//! The worker handles them like requests on the client port: it authenticates the caller again,
//! and applies the same permissions, limits and admission control.

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::api::Api;
use crate::coordinator::Coordinator;
use crate::remote::{Remote, Shown};

/// Requests at once, each from before its body is read until its response is sent.
pub const IN_FLIGHT_MAX: usize = 8;
/// Largest response: that of a batch stops growing at 32 MiB.
const RESPONSE_MAX_BYTES: usize = 48 << 20;

/// Why a request got no response from a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GatewayError {
    #[error("{IN_FLIGHT_MAX} data requests are already in flight on the admin port")]
    Busy,
    #[error("the node is stopping; a write may have been stored")]
    Stopping,
    #[error("the response exceeds {} MiB", RESPONSE_MAX_BYTES >> 20)]
    TooLarge,
}

/// One of the [`IN_FLIGHT_MAX`] requests.
pub struct Slot {
    _permit: OwnedSemaphorePermit,
}

/// A request on its way to the worker.
pub struct Job {
    pub request: Request<Bytes>,
    address: String,
    /// What the caller's TLS handshake proved, if there was one.
    shown: Option<Shown>,
    slot: Slot,
    reply: oneshot::Sender<Result<Response<Bytes>, GatewayError>>,
}

impl Job {
    /// The other end of the admin connection, with what its handshake proved and nothing else.
    pub fn caller(&self) -> Rc<Remote> {
        let remote = Remote::at(self.address.clone());
        self.shown.iter().for_each(|shown| remote.show(shown.clone()));
        remote
    }

    /// Ends the request with this response.
    pub fn finish(self, response: Result<Response<Bytes>, GatewayError>) {
        let Self { slot, reply, .. } = self;
        let hold = |body| Bytes::from_owner(Unsent { body, _slot: slot });
        // The caller may have disconnected.
        let _ = reply.send(response.map(|response| response.map(hold)));
    }
}

/// Keeps the slot taken while a slow reader keeps the body in memory.
struct Unsent {
    body: Bytes,
    _slot: Slot,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// The queue between the admin port and one worker.
pub struct Gateway {
    slots: Arc<Semaphore>,
    jobs: mpsc::Sender<Job>,
    inbox: Mutex<Option<mpsc::Receiver<Job>>>,
}

impl Default for Gateway {
    fn default() -> Self {
        let (jobs, inbox) = mpsc::channel(IN_FLIGHT_MAX);
        Self { slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)), jobs, inbox: Some(inbox).into() }
    }
}

impl Gateway {
    /// Makes room for a request.
    ///
    /// # Errors
    /// [`GatewayError::Busy`].
    pub fn enter(&self) -> Result<Slot, GatewayError> {
        let permit = self.slots.clone().try_acquire_owned();
        permit.map(|permit| Slot { _permit: permit }).map_err(|_| GatewayError::Busy)
    }

    /// Has the worker handle a request of this caller. The caller sets the deadline.
    ///
    /// # Errors
    /// See [`GatewayError`].
    pub async fn send(
        &self,
        slot: Slot,
        request: Request<Bytes>,
        remote: &Remote,
    ) -> Result<Response<Bytes>, GatewayError> {
        let (reply, response) = oneshot::channel();
        let shown = remote.is_encrypted().then(|| Shown { names: remote.names().to_vec() });
        let job = Job { request, address: remote.address.clone(), shown, slot, reply };
        // The queue has room for every slot.
        self.jobs.try_send(job).map_err(|_| GatewayError::Stopping)?;
        response.await.unwrap_or(Err(GatewayError::Stopping))
    }

    /// The other end of the queue, for the first worker that asks.
    pub fn take_inbox(&self) -> Option<mpsc::Receiver<Job>> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Handles the requests of the admin port. Must run inside a `LocalSet`.
pub async fn serve<C: Coordinator + 'static>(mut inbox: mpsc::Receiver<Job>, api: Rc<Api<C>>) {
    while let Some(mut job) = inbox.recv().await {
        let api = api.clone();
        tokio::task::spawn_local(async move {
            let remote = job.caller();
            let request = std::mem::take(&mut job.request).map(Full::new);
            let (head, body) = api.answer(request, &remote).await.into_parts();
            let body = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
            let response = body.map(|body| Response::from_parts(head, body.to_bytes()));
            job.finish(response.map_err(|_| GatewayError::TooLarge));
        });
    }
}
