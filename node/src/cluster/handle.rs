//! How workers reach the control thread: frames of the control class, changes of bucket settings, and word of a newer
//! document wait in bounded queues.

use kvasir_core::id::NodeId;
use kvasir_core::ring::{BucketName, RestoreLock, Sealed, SettingsChange};
use tokio::sync::{mpsc, oneshot};

use super::errors::{ChangeError, ProposeError};
use crate::peer::{Refusal, Reply, Request};

/// Frames of the control class waiting for the control thread.
const QUEUE: usize = 1_024;
/// Changes of bucket settings waiting for the control thread.
const CHANGES: usize = 16;
/// Nodes that showed to know a newer document, waiting for the control thread. More are forgotten: gossip tells
/// of the document too.
const HOLDERS: usize = 64;

/// A question from another node, on its way to the control thread.
pub struct Question {
    pub(super) from: NodeId,
    pub(super) request: Request,
    pub(super) reply: oneshot::Sender<Reply>,
}

/// How workers reach the control thread.
#[derive(Clone)]
pub struct ControlHandle {
    questions: mpsc::Sender<Question>,
    changes: mpsc::Sender<Asked>,
    pull: mpsc::Sender<(NodeId, u64)>,
}

/// The other end of a [`ControlHandle`].
pub struct Inbox {
    pub(super) questions: mpsc::Receiver<Question>,
    pub(super) changes: mpsc::Receiver<Asked>,
    pub(super) pull: mpsc::Receiver<(NodeId, u64)>,
}

impl ControlHandle {
    pub fn new() -> (Self, Inbox) {
        let (questions, inbox) = mpsc::channel(QUEUE);
        let (changes, asked) = mpsc::channel(CHANGES);
        let (pull, pulled) = mpsc::channel(HOLDERS);
        let inbox = Inbox { questions: inbox, changes: asked, pull: pulled };
        (Self { questions, changes, pull }, inbox)
    }

    /// Has the control thread answer.
    pub async fn ask(&self, from: NodeId, request: Request) -> Reply {
        let (reply, answer) = oneshot::channel();
        match self.questions.try_send(Question { from, request, reply }) {
            Ok(()) => answer.await.unwrap_or_else(|_| stopping()),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Reply::Refused(Refusal::Overloaded { retry_after_ms: 100 })
            }
            Err(mpsc::error::TrySendError::Closed(_)) => stopping(),
        }
    }

    /// Has the control thread make a change, and returns a document in which it is in force.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub async fn change(&self, change: BucketChange) -> Result<Sealed, ChangeError> {
        let (reply, answer) = oneshot::channel();
        match self.changes.try_send(Asked { change, reply }) {
            Ok(()) => {
                answer.await.unwrap_or(Err(ProposeError::NoMajority { may_be_chosen: true }.into()))
            }
            Err(mpsc::error::TrySendError::Full(_)) => Err(ChangeError::Busy),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(ChangeError::Stopping),
        }
    }

    /// Says that a node showed to know the document of an epoch: it is fetched from there at once, unless it
    /// is known here.
    pub fn pull(&self, holder: NodeId, epoch: u64) {
        // Where too many wait, or the node stops, gossip tells of it or nobody asks any more.
        let _ = self.pull.try_send((holder, epoch));
    }
}

fn stopping() -> Reply {
    Reply::Refused(Refusal::NotServing("the node is stopping".to_string()))
}

/// A change on its way to the control thread.
pub struct Asked {
    pub(super) change: BucketChange,
    pub(super) reply: oneshot::Sender<Result<Sealed, ChangeError>>,
}

/// A change of the cluster document that clients can ask for.
#[derive(Debug)]
pub enum BucketChange {
    Settings(BucketName, SettingsChange),
    /// Takes or advances the restore lock of this id; `None` releases it.
    Restore(u64, Option<RestoreLock>),
    Clear(BucketName),
}
