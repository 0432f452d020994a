//! Forwards data requests from the admin port to a worker. The admin port runs on the control
//! thread, which sends the heartbeats and therefore must not coordinate reads or writes.
//!
//! The worker handles them like requests on the client port: it authenticates the caller again, and
//! applies the same permissions, limits and admission control.

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::api::Api;
use crate::remote::{PeerIdentity, RemoteClient};

/// Limit on concurrent requests, each counted from before its body is read until its response ends.
pub const IN_FLIGHT_MAX: usize = 8;
/// Large enough for a batch response, which stops growing at 32 MiB.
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

/// A permit for one of the [`IN_FLIGHT_MAX`] requests.
pub struct GatewaySlot {
    _permit: OwnedSemaphorePermit,
}

/// A request on its way to the worker.
pub struct GatewayJob {
    pub request: Request<Bytes>,
    address: String,
    /// The identity from the caller's TLS handshake, if any.
    identity: Option<PeerIdentity>,
    slot: GatewaySlot,
    reply: oneshot::Sender<Result<Response<Bytes>, GatewayError>>,
}

impl GatewayJob {
    /// Returns the peer of the admin connection, with only its address and TLS identity.
    pub fn caller(&self) -> Rc<RemoteClient> {
        let remote = RemoteClient::new(self.address.clone());
        self.identity.iter().for_each(|identity| remote.set_identity(identity.clone()));
        remote
    }

    pub fn finish(self, response: Result<Response<Bytes>, GatewayError>) {
        let Self { slot, reply, .. } = self;
        let attach_slot = |body| Bytes::from_owner(UnsentBody { body, _slot: slot });
        // The caller may have disconnected.
        let _ = reply.send(response.map(|response| response.map(attach_slot)));
    }
}

/// A response body that holds its request's permit for as long as the body stays in memory.
struct UnsentBody {
    body: Bytes,
    _slot: GatewaySlot,
}

impl AsRef<[u8]> for UnsentBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// The queue between the admin port and one worker.
pub struct Gateway {
    slots: Arc<Semaphore>,
    jobs: mpsc::Sender<GatewayJob>,
    inbox: Mutex<Option<mpsc::Receiver<GatewayJob>>>,
}

impl Default for Gateway {
    fn default() -> Self {
        let (jobs, inbox) = mpsc::channel(IN_FLIGHT_MAX);
        Self { slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)), jobs, inbox: Some(inbox).into() }
    }
}

impl Gateway {
    pub fn try_reserve(&self) -> Result<GatewaySlot, GatewayError> {
        let permit = self.slots.clone().try_acquire_owned();
        permit.map(|permit| GatewaySlot { _permit: permit }).map_err(|_| GatewayError::Busy)
    }

    /// Forwards a request to the worker and awaits the response, without a timeout.
    pub async fn send(
        &self,
        slot: GatewaySlot,
        request: Request<Bytes>,
        remote: &RemoteClient,
    ) -> Result<Response<Bytes>, GatewayError> {
        let (reply, response) = oneshot::channel();
        let identity =
            remote.is_encrypted().then(|| PeerIdentity { names: remote.names().to_vec() });
        let job = GatewayJob { request, address: remote.address.clone(), identity, slot, reply };
        // The queue has room for every permit, so this fails only if the worker has stopped.
        self.jobs.try_send(job).map_err(|_| GatewayError::Stopping)?;
        response.await.unwrap_or(Err(GatewayError::Stopping))
    }

    /// Returns the receiving end of the queue to the first worker that calls this.
    pub fn take_inbox(&self) -> Option<mpsc::Receiver<GatewayJob>> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Handles the requests of the admin port. Must run inside a `LocalSet`.
pub async fn serve(mut inbox: mpsc::Receiver<GatewayJob>, api: Rc<Api>) {
    while let Some(mut job) = inbox.recv().await {
        let api = api.clone();
        tokio::task::spawn_local(async move {
            let remote = job.caller();
            let request = std::mem::take(&mut job.request).map(Full::new);
            let (head, body) = api.respond(request, &remote).await.into_parts();
            let body = Limited::new(body, RESPONSE_MAX_BYTES).collect().await;
            let response = body.map(|body| Response::from_parts(head, body.to_bytes()));
            job.finish(response.map_err(|_| GatewayError::TooLarge));
        });
    }
}
