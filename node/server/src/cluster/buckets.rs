//! Changes of bucket settings and restore locks, on the control thread. Each is planned on the
//! newest cluster document and proposed, up to five times if concurrent changes win.
//!
//! Workers submit changes through [`super::ControlHandle`]. Changes run in a separate task, so that
//! a client that disconnects cannot stop a Paxos round halfway. The queue bounds the waiting
//! changes, and only one runs at a time, since they would only preempt each other.
//!
//! A change lists only the settings that it modifies, so concurrent changes do not undo each other.
//! `edge/http/buckets.rs` parses the request and requires the admin token, since a bucket's entry
//! affects every client and is never removed.

use std::rc::Rc;

use kvasir_core::ring::document::buckets::{DeclareOutcome, declare};
use kvasir_core::ring::document::restore::{RestoreRefused, is_outdated};
use kvasir_core::ring::{BucketName, Document, Mode, RestoreLock, SealedDocument, SettingsChange};
use tokio::sync::mpsc;

use super::control::Control;
use super::errors::{ChangeError, ProposeError};
use super::handle::{BucketChange, ChangeRequest};
use super::{ballots, clear};

const CONFLICTS_MAX: u32 = 5;

pub(super) async fn run(control: Rc<Control>, mut queue: mpsc::Receiver<ChangeRequest>) {
    while let Some(ChangeRequest { change, reply }) = queue.recv().await {
        let outcome = match &change {
            BucketChange::Settings(bucket, change) => {
                plan_and_propose(&control, |newest| plan_settings(newest, bucket, change)).await
            }
            BucketChange::Restore(id, lock) => {
                plan_and_propose(&control, |newest| plan_restore(newest, *id, lock.as_ref())).await
            }
            BucketChange::Clear(bucket) => {
                clear::clear_bucket(&control, bucket, || !reply.is_closed()).await
            }
        };
        match (&change, outcome.as_ref().map(|document| document.epoch)) {
            (BucketChange::Settings(bucket, _), Ok(epoch)) => {
                tracing::info!(%bucket, epoch, "bucket settings applied")
            }
            (BucketChange::Settings(bucket, _), Err(error)) => {
                tracing::warn!(%bucket, %error, "bucket settings did not change")
            }
            (BucketChange::Clear(bucket), Ok(epoch)) => {
                tracing::info!(%bucket, epoch, "bucket cleared")
            }
            (BucketChange::Clear(bucket), Err(error)) => {
                tracing::warn!(%bucket, %error, "clearing a bucket failed")
            }
            (BucketChange::Restore(id, lock), Ok(_)) => {
                tracing::info!(id, held = lock.is_some(), "restore lock changed")
            }
            (BucketChange::Restore(id, _), Err(error)) => {
                tracing::warn!(id, %error, "restore lock did not change")
            }
        }
        // The requester may have disconnected.
        let _ = reply.send(outcome);
    }
}

async fn plan_and_propose(
    control: &Rc<Control>,
    plan: impl Fn(&Document) -> Result<DeclareOutcome, ChangeError>,
) -> Result<SealedDocument, ChangeError> {
    for _ in 0..CONFLICTS_MAX {
        let newest = control.newest().ok_or(ProposeError::NoCluster)?;
        let DeclareOutcome::Child(child) = plan(&newest)? else { return Ok(newest) };
        match ballots::propose(control, SealedDocument::new(*child)).await {
            Ok(chosen) => return Ok(chosen),
            Err(ProposeError::Stale(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ChangeError::Races(CONFLICTS_MAX))
}

fn plan_settings(
    newest: &Document,
    bucket: &BucketName,
    change: &SettingsChange,
) -> Result<DeclareOutcome, ChangeError> {
    let mode = change.mode.or(initial_mode(newest, bucket));
    Ok(declare(newest, bucket, &SettingsChange { mode, ..change.clone() })?)
}

fn plan_restore(
    newest: &Document,
    id: u64,
    lock: Option<&RestoreLock>,
) -> Result<DeclareOutcome, ChangeError> {
    let mut lock = lock.cloned();
    let floor_us = lock.as_mut().and_then(|lock| lock.fence_floor_us.take()).unwrap_or(0);
    let restores = newest.restores.with_lock(newest.epoch, id, lock.as_ref())?;
    if lock.is_some() && is_outdated(id, newest.loss_epoch()) {
        return Err(RestoreRefused::Outdated.into());
    }
    if restores == newest.restores {
        return Ok(DeclareOutcome::Unchanged);
    }
    Ok(DeclareOutcome::Child(Box::new(
        Document { restores, ..newest.child() }.with_fence_floor(floor_us),
    )))
}

/// Returns the mode for a bucket that is a Redis database and has no entry yet. Otherwise changing
/// its settings before its first command would create it in a mode that the Redis port rejects.
pub fn initial_mode(document: &Document, bucket: &BucketName) -> Option<Mode> {
    let is_new = !document.buckets.contains_key(bucket);
    (is_new && bucket.is_database()).then_some(Mode::Redis)
}
