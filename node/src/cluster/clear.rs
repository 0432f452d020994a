//! The two ballots that clear a bucket ([`kvasir_core::ring::clear`]).

use std::rc::Rc;
use std::time::Duration;

use kvasir_core::ring::{BucketName, Sealed};
use rand::Rng;

use super::ballots;
use super::control::Control;
use super::errors::{ChangeError, ProposeError};
use crate::planted::Bug;

/// Ballots of one request, including those that other changes win.
const BALLOTS_MAX: u32 = 16;
/// An announcement is ended after one to two times this.
const ANNOUNCED: Duration = Duration::from_secs(3);

/// Returns a document with a clear of the bucket that was chosen after this call began.
pub(super) async fn carry_out(
    control: &Rc<Control>,
    bucket: &BucketName,
    is_awaited: impl Fn() -> bool,
) -> Result<Sealed, ChangeError> {
    // This node may be behind, so only what follows its own announcement is known to be new.
    let mut announced = None;
    for _ in 0..BALLOTS_MAX {
        let newest = control.newest().ok_or(ProposeError::NoCluster)?;
        if announced.is_some_and(|epoch| newest.clears.incarnation(bucket.as_bytes()) > epoch) {
            return Ok(newest);
        }
        // A client that has given up may be writing again.
        if !is_awaited() {
            return Err(ChangeError::Busy);
        }
        newest.restores.admit(newest.epoch, bucket.as_bytes(), None)?;
        let child = announced.and_then(|_| newest.clearing(bucket));
        let child =
            child.unwrap_or_else(|| newest.announcing_clear(control.rng.borrow_mut().next_u32()));
        match ballots::propose(control, Sealed::new(child)).await {
            Ok(chosen) if chosen.announces_clear() => announced = announced.or(Some(chosen.epoch)),
            Ok(chosen) => return Ok(chosen),
            Err(ProposeError::Stale(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ChangeError::Races(BALLOTS_MAX))
}

/// Settles a clear whose proposer has failed: the ballot either completes it or rules it out.
pub(super) async fn end_announcements(control: Rc<Control>) {
    while !control.replica.planted().is(Bug::LeaveAnnounced) {
        let before = control.newest();
        tokio::time::sleep(ANNOUNCED).await;
        if let Some(open) = before
            .filter(|before| before.announces_clear() && control.newest().as_ref() == Some(before))
            && open.members.contains_key(&control.identity.node)
            && let Err(error) = ballots::propose(&control, Sealed::new(open.child())).await
        {
            tracing::debug!(%error, "cannot end the announcement of a clear");
        }
    }
}
