//! Changes of bucket settings and restore locks on the control thread: planned on the newest document, brought in by
//! ballot, planned again when another change was faster.
//!
//! Workers hand them over through [`super::ControlHandle`]. A change runs in a task of its own: a client
//! that goes away must not stop a round half-way. Those that wait are bounded by the queue, and one runs
//! at a time, since they would only outbid each other.
//!
//! A bucket's settings change like the rest of the document: `edge/http/buckets.rs` reads the request, this
//! plans the child on the newest document (`core/src/ring/buckets.rs`) and proposes it, up to five times when others
//! are faster. A change names what it changes and leaves the rest, so two people do not undo each other's. The
//! client port asks for the admin token there, since an entry concerns every client and is never removed.

use std::rc::Rc;

use kvasir_core::ring::buckets::{Declared, declare};
use kvasir_core::ring::{BucketName, Document, Mode, RestoreLock, Sealed, SettingsChange, restore};
use tokio::sync::mpsc;

use super::control::Control;
use super::errors::{ChangeError, ProposeError};
use super::handle::{Asked, BucketChange};
use super::{ballots, clear};

/// How often a change is planned anew after another one was faster.
const RACES_MAX: u32 = 5;

/// Carries out changes, one after the other, until nobody can ask any more.
pub(super) async fn run(control: Rc<Control>, mut queue: mpsc::Receiver<Asked>) {
    while let Some(Asked { change, reply }) = queue.recv().await {
        let outcome = match &change {
            BucketChange::Settings(bucket, change) => {
                carry_out(&control, |newest| plan_settings(&control, newest, bucket, change)).await
            }
            BucketChange::Restore(id, lock) => {
                carry_out(&control, |newest| plan_restore(&control, newest, *id, lock.as_ref()))
                    .await
            }
            BucketChange::Clear(bucket) => {
                clear::carry_out(&control, bucket, || !reply.is_closed()).await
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
        // Whoever asked may have gone.
        let _ = reply.send(outcome);
    }
}

async fn carry_out(
    control: &Rc<Control>,
    plan: impl Fn(&Document) -> Result<Declared, ChangeError>,
) -> Result<Sealed, ChangeError> {
    for _ in 0..RACES_MAX {
        let newest = control.newest().ok_or(ProposeError::NoCluster)?;
        let Declared::Child(child) = plan(&newest)? else { return Ok(newest) };
        match ballots::propose(control, Sealed::new(*child)).await {
            Ok(chosen) => return Ok(chosen),
            Err(ProposeError::Stale(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(ChangeError::Races(RACES_MAX))
}

fn plan_settings(
    control: &Control,
    newest: &Document,
    bucket: &BucketName,
    change: &SettingsChange,
) -> Result<Declared, ChangeError> {
    if change.atomic.is_some_and(|atomic| !atomic.is_off())
        && newest.settings(bucket.as_bytes()).atomic.is_off()
    {
        all_upgraded(control, newest, "the setting `atomic`")?;
    }
    let mode = change.mode.or(first_mode(newest, bucket));
    Ok(declare(newest, bucket, &SettingsChange { mode, ..change.clone() })?)
}

fn plan_restore(
    control: &Control,
    newest: &Document,
    id: u64,
    lock: Option<&RestoreLock>,
) -> Result<Declared, ChangeError> {
    let restores = newest.restores.with(newest.epoch, id, lock)?;
    if restores == newest.restores {
        return Ok(Declared::InForce);
    }
    if newest.restores.is_empty() {
        all_upgraded(control, newest, "a restore")?;
    }
    Ok(Declared::Child(Box::new(Document { restores, ..newest.child() })))
}

/// Refuses a feature whose documents a member could not read. One that nobody has heard of is down, and prevents nothing.
fn all_upgraded(
    control: &Control,
    newest: &Document,
    feature: &'static str,
) -> Result<(), ChangeError> {
    let mut heard = control.gossip.borrow().members(control.now_ms()).into_iter();
    let old = heard.find(|member| {
        newest.members.contains_key(&member.id) && !restore::is_supported_by(&member.version)
    });
    old.map_or(Ok(()), |member| Err(ChangeError::OldMember(member.id, member.version, feature)))
}

/// The mode of a bucket that is a Redis database and has no entry yet: whoever gives it other settings before its first
/// command would else make it one that the Redis port refuses for ever.
pub fn first_mode(document: &Document, bucket: &BucketName) -> Option<Mode> {
    let is_new = !document.buckets.contains_key(bucket);
    (is_new && bucket.is_database()).then_some(Mode::Redis)
}
