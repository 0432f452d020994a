//! Saves a round trip on a quiet key: the request for its lease carries the batch's first read.
//!
//! A batch must read a majority of owners after the previous holder has released the lease. The
//! grantor is an owner, and reads right after it grants. The coordinator is an owner too, and reads
//! when the grant arrives. Of three owners, they are a majority.
//!
//! The read is valid only for requests that were queued before it was sent. A later request could
//! miss a plain write, which takes no lease.

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use tokio::time::Instant;

use super::lease::{Acquired, LeaseMessage, LeaseRequester, grantors};
use super::vote::EarlyPrepare;
use crate::coordinator::read::quorum_read::KnownDigest;
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::worker::queue::BatchKind;
use crate::peer::{Refusal, Reply};

/// The part of a batch's read that came with its lease. Each kind of batch has one of the two.
#[derive(Default)]
pub(crate) struct EarlyRead {
    pub digest: Option<KnownDigest>,
    pub prepare: Option<EarlyPrepare>,
}

/// Like [`super::lease::acquire`], and reads as well if the key is quiet.
pub(crate) async fn acquire(
    worker: &Worker,
    plan: &Rc<Plan>,
    kind: BatchKind,
    (ticket, deadline): (u64, Instant),
) -> (Acquired, EarlyRead) {
    let requester = LeaseRequester::new(worker, plan, kind, (ticket, deadline));
    let grantor = grantors(plan, kind).first().copied();
    let Some(grantor) = grantor.filter(|grantor| applies(worker, plan, kind, *grantor)) else {
        return (requester.acquire(false).await, EarlyRead::default());
    };
    let prepare =
        (kind == BatchKind::Atomic).then(|| EarlyPrepare::start(worker, plan, grantor, deadline));
    let ballot = prepare.as_ref().map(|prepare| prepare.ballot);
    let known = ballot.and_then(|_| worker.known_versions(plan));
    let message = LeaseMessage::AcquireAndRead { requester: requester.me, ballot, known };
    let read = match (requester.exchange(grantor, message, Duration::ZERO).await, prepare) {
        (Some(Ok(Reply::Digest(digest))), None) => {
            EarlyRead { digest: Some(KnownDigest { node: grantor, digest }), prepare: None }
        }
        (Some(reply @ (Ok(Reply::Set(_)) | Err(Refusal::UnknownBase { .. }))), Some(prepare)) => {
            EarlyRead { digest: None, prepare: Some(prepare.with_promise(reply)) }
        }
        // Only a prepare is preempted, so the lease was granted.
        (Some(Err(Refusal::Preempted { round })), _) => {
            worker.serial.acceptor.observe(round);
            EarlyRead::default()
        }
        // After another refusal the lease may be granted or not. Asking again is harmless.
        (reply, _) => {
            let is_taken = matches!(reply, Some(Ok(Reply::Lease(_))));
            return (requester.acquire(is_taken).await, EarlyRead::default());
        }
    };
    (Ok(Some(requester.granted_by(grantor))), read)
}

fn applies(worker: &Worker, plan: &Plan, kind: BatchKind, grantor: NodeId) -> bool {
    grantor != plan.view.me
        && plan.owns()
        && !plan.owners.iter().any(|owner| owner.moving || owner.rebuilding)
        && plan.resize().is_none()
        && (kind == BatchKind::Merging || plan.owners.len() <= 3)
        && !worker.serial.contended.contains(plan.key.hash())
}
