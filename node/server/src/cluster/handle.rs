//! Bounded queues from the workers to the control thread. They carry control requests from peers,
//! bucket changes, and notices of newer cluster documents.

use kvasir_core::id::NodeId;
use kvasir_core::ring::{BucketName, RestoreLock, SealedDocument, SettingsChange};
use tokio::sync::{mpsc, oneshot};

use super::errors::{ChangeError, ProposeError};
use crate::peer::{Refusal, Reply, Request};

const MAX_QUEUED_REQUESTS: usize = 1_024;
const MAX_QUEUED_CHANGES: usize = 16;
/// Further notices of newer documents are dropped, since gossip also announces them.
const MAX_QUEUED_PULLS: usize = 64;

pub struct ControlRequest {
    pub(super) from: NodeId,
    pub(super) request: Request,
    pub(super) reply: oneshot::Sender<Reply>,
}

/// The workers' end of the queues to the control thread.
#[derive(Clone)]
pub struct ControlHandle {
    requests: mpsc::Sender<ControlRequest>,
    changes: mpsc::Sender<ChangeRequest>,
    pull: mpsc::Sender<(NodeId, u64)>,
}

/// The receiving end of a [`ControlHandle`].
pub struct ControlInbox {
    pub(super) requests: mpsc::Receiver<ControlRequest>,
    pub(super) changes: mpsc::Receiver<ChangeRequest>,
    pub(super) pull: mpsc::Receiver<(NodeId, u64)>,
}

impl ControlHandle {
    pub fn new() -> (Self, ControlInbox) {
        let (requests, inbox) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (changes, change_receiver) = mpsc::channel(MAX_QUEUED_CHANGES);
        let (pull, pull_receiver) = mpsc::channel(MAX_QUEUED_PULLS);
        let inbox = ControlInbox { requests: inbox, changes: change_receiver, pull: pull_receiver };
        (Self { requests, changes, pull }, inbox)
    }

    /// Passes a peer's request to the control thread and waits for the reply.
    pub async fn call(&self, from: NodeId, request: Request) -> Reply {
        let (reply, response) = oneshot::channel();
        match self.requests.try_send(ControlRequest { from, request, reply }) {
            Ok(()) => response.await.unwrap_or_else(|_| stopping_reply()),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Reply::Refused(Refusal::Overloaded { retry_after_ms: 100 })
            }
            Err(mpsc::error::TrySendError::Closed(_)) => stopping_reply(),
        }
    }

    /// Submits a change to the control thread, and returns a document in which it has taken effect.
    pub async fn change(&self, change: BucketChange) -> Result<SealedDocument, ChangeError> {
        let (reply, response) = oneshot::channel();
        match self.changes.try_send(ChangeRequest { change, reply }) {
            Ok(()) => response
                .await
                .unwrap_or(Err(ProposeError::NoMajority { may_be_chosen: true }.into())),
            Err(mpsc::error::TrySendError::Full(_)) => Err(ChangeError::Busy),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(ChangeError::Stopping),
        }
    }

    /// Asks the control thread to fetch the document of `epoch` from `holder`, unless it has it.
    pub fn pull(&self, holder: NodeId, epoch: u64) {
        // If the queue is full, gossip will announce the document anyway.
        let _ = self.pull.try_send((holder, epoch));
    }
}

fn stopping_reply() -> Reply {
    Reply::Refused(Refusal::NotServing("the node is stopping".to_string()))
}

pub struct ChangeRequest {
    pub(super) change: BucketChange,
    pub(super) reply: oneshot::Sender<Result<SealedDocument, ChangeError>>,
}

/// A change to the cluster document that clients can request.
#[derive(Debug)]
pub enum BucketChange {
    Settings(BucketName, SettingsChange),
    /// Takes or advances the restore lock of this id; `None` releases it.
    Restore(u64, Option<RestoreLock>),
    Clear(BucketName),
}
