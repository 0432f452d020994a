//! Clears a bucket with two changes of the cluster document
//! ([`kvasir_core::ring::document::clear`]).
//!
//! Paxos can complete a failed proposal much later, when a clear would erase newer writes. So a
//! clear must directly follow an *announcement*, and an unused announcement is soon replaced.

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::ring::{BucketName, SealedDocument};
use rand::Rng;

use super::ballots;
use super::control::Control;
use super::errors::{ChangeError, ProposeError};
use crate::planted::{Bug, is_planted};

/// The maximum number of ballots per request, including those lost to other changes.
const BALLOTS_MAX: u32 = 16;
/// An unused announcement is replaced after one to two times this duration.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a document with a clear of the bucket that was chosen after this call began.
pub(super) async fn clear_bucket(
    control: &Rc<Control>,
    bucket: &BucketName,
    is_awaited: impl Fn() -> bool,
) -> Result<SealedDocument, ChangeError> {
    // This node may be behind, so only a clear after its own announcement is known to be new.
    let mut announced = None;
    for _ in 0..BALLOTS_MAX {
        let newest = control.newest().ok_or(ProposeError::NoCluster)?;
        if announced.is_some_and(|epoch| newest.clears.incarnation(bucket.as_bytes()) > epoch) {
            return Ok(newest);
        }
        // Do not clear for a client that has given up, because it may already be writing again.
        if !is_awaited() {
            return Err(ChangeError::Busy);
        }
        newest.restores.admit(newest.epoch, bucket.as_bytes(), None)?;
        let child = announced.and_then(|_| newest.with_bucket_cleared(bucket));
        let child = child
            .map(|child| child.with_fence_floor(control.replica.clock().fence_floor_us()))
            .unwrap_or_else(|| newest.with_clear_announced(control.rng.borrow_mut().next_u32()));
        match ballots::propose(control, SealedDocument::new(child)).await {
            Ok(chosen) if chosen.announces_clear() => announced = announced.or(Some(chosen.epoch)),
            Ok(chosen) => return Ok(chosen),
            Err(ProposeError::Stale(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ChangeError::Races(BALLOTS_MAX))
}

/// Ends announcements whose proposer has failed. Proposing an empty change either completes the
/// pending clear or rules it out.
pub(super) async fn end_announcements(control: Rc<Control>) {
    while !is_planted(Bug::LeaveAnnounced) {
        let before = control.newest();
        tokio::time::sleep(ANNOUNCEMENT_TIMEOUT).await;
        if let Some(announcement) = before
            .filter(|before| before.announces_clear() && control.newest().as_ref() == Some(before))
            && announcement.members.contains_key(&control.identity.node)
            && let Err(error) =
                ballots::propose(&control, SealedDocument::new(announcement.child())).await
        {
            tracing::debug!(%error, "cannot end the announcement of a clear");
        }
    }
}
