//! Renames and copies a key of a Redis database.
//!
//! The two keys have different owners, so no single round of Paxos covers both. A transfer is a
//! sequence of atomic operations instead:
//!
//! 1. Take the destination's fingerprint.
//! 2. Read the source, with its fingerprint.
//! 3. Write the destination, if it is unchanged since step 1.
//! 4. For a rename, delete the source, if it is unchanged since step 2.
//!
//! If a condition fails, the sequence starts over. The conditions alone keep writes safe. The one
//! in step 3 keeps an old copy from replacing a newer one that another rename has put there. The
//! one in step 4 keeps a write from being deleted before it was copied. A failure may leave both
//! keys, but never neither.
//!
//! The transfer also locks both keys ([`Exclusive`]), so that only a plain `SET` can interfere. A
//! `SET` does not depend on the key's previous value, so it can be ordered after the transfer. A
//! retry therefore skips step 3 or 4 if a `SET` has overwritten that key, and a key that is set
//! continuously cannot starve the transfer.

mod content;
pub(super) mod exclusive;
mod held;
pub(super) mod linked;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::redis::{KeyCommand, KeyOp};
use kvasir_core::version::{Dot, Payload, SiblingSet};
use tokio::time::Instant;

use super::request::error::RequestError;
use super::request::transfer::{TransferError, TransferOutcome, TransferRequest};
use super::worker::Worker;
use super::worker::memory::Reservation;
use super::worker::plan::Plan;
use content::{KeyContent, Snapshot};
use exclusive::Exclusive;

const ATTEMPTS_MAX: usize = 16;

struct Transfer<'a> {
    worker: &'a Worker,
    request: &'a TransferRequest,
    source: &'a Exclusive<'a>,
    destination: &'a Exclusive<'a>,
    /// The content that has been written to the destination.
    copied: Option<KeyContent>,
    /// For the source's content.
    memory: Reservation<'a>,
}

pub(super) async fn transfer(
    worker: &Worker,
    request: TransferRequest,
) -> Result<TransferOutcome, TransferError> {
    let TransferRequest { source, destination, timeout, .. } = &request;
    let first = Exclusive::acquire(worker, source.min(destination), *timeout).await?;
    if source == destination {
        let exists = snapshot(&first, false).await?.content.is_some();
        return Ok(if exists { TransferOutcome::Exists } else { TransferOutcome::NoSource });
    }
    let second = Exclusive::acquire(worker, source.max(destination), *timeout).await?;
    let (source, destination) =
        if source < destination { (&first, &second) } else { (&second, &first) };
    let mut memory = worker.serial.memory.transfers.reservation();
    memory.wait_for(source.local_bytes().await, source.next_deadline()?).await?;
    let transfer =
        Transfer { worker, request: &request, source, destination, copied: None, memory };
    Box::pin(transfer.run(*timeout)).await
}

impl Transfer<'_> {
    async fn run(mut self, timeout: Duration) -> Result<TransferOutcome, TransferError> {
        let deadline = Instant::now() + timeout;
        let mut outcome = Err(TransferError::Contended);
        for attempt in (0..ATTEMPTS_MAX).take_while(|_| Instant::now() < deadline) {
            outcome = self.attempt(attempt > 0).await;
            match outcome {
                Err(TransferError::Contended) => {}
                // The database was flushed, including the data that was read, so start over.
                Err(TransferError::Request(RequestError::Moved { .. })) => {}
                _ => break,
            }
        }
        if self.copied.is_none() {
            return outcome;
        }
        self.source.leave_hints();
        self.destination.leave_hints();
        outcome.map_err(|cause| TransferError::Unfinished(Box::new(cause)))
    }

    async fn attempt(&mut self, is_retry: bool) -> Result<TransferOutcome, TransferError> {
        let Self { source, destination, request, .. } = *self;
        let incarnation = destination.plan()?.incarnation();
        let target = snapshot(destination, !request.replaces && self.copied.is_some()).await?;
        let Snapshot { content, fingerprint } = self.read_source().await?;
        let Some(content) = content else { return self.without_source() };
        match (target.content.filter(|_| !request.replaces), &self.copied) {
            (Some(_), None) => return Ok(TransferOutcome::Exists),
            (Some(found), Some(copied)) if found.write != copied.write => {
                return Err(TransferError::Contended);
            }
            _ => {}
        }
        content.check_limits(self.worker.key_limits())?;
        // Remember both records for `was_set_since`. Only a retry pays for these two reads.
        let (old_source, old_destination) = match is_retry {
            true => (source.read_record().await.ok(), destination.read_record().await.ok()),
            false => (None, None),
        };
        let plan = destination.plan()?;
        if plan.incarnation() != incarnation {
            return Err(TransferError::Contended);
        }
        let is_written = write_if(destination, plan, target.fingerprint, &content.commands())
            .await?
            || (request.replaces && was_set_since(destination, old_destination).await?);
        if !is_written {
            return Err(TransferError::Contended);
        }
        self.copied = Some(content);
        let is_done = !request.deletes_source
            || write_if(source, source.plan()?, fingerprint, &[KeyCommand::from(KeyOp::Delete)])
                .await?
            || was_set_since(source, old_source).await?;
        if is_done { Ok(TransferOutcome::Done) } else { Err(TransferError::Contended) }
    }

    /// Reads the source, and again after a wait if its content does not fit the memory that is free.
    async fn read_source(&mut self) -> Result<Snapshot, RequestError> {
        loop {
            let found = snapshot(self.source, true).await?;
            let bytes = found.content.as_ref().map_or(0, KeyContent::bytes);
            if self.memory.try_grow(bytes) {
                return Ok(found);
            }
            drop(found);
            self.memory.wait_to_repeat(bytes, self.source.next_deadline()?).await?;
        }
    }

    fn without_source(&self) -> Result<TransferOutcome, TransferError> {
        match self.copied.as_ref().map(|copied| copied.expires_ms) {
            None => Ok(TransferOutcome::NoSource),
            // The source has expired, and so has its copy.
            Some(Some(at_ms)) if at_ms <= self.worker.replica.key_now_ms() => {
                Ok(TransferOutcome::Done)
            }
            Some(_) => Err(TransferError::SourceDeleted),
        }
    }
}

/// Reads a key atomically.
async fn snapshot(key: &Exclusive<'_>, with_values: bool) -> Result<Snapshot, RequestError> {
    // These commands write nothing, so an error must not report that they may be stored.
    let results = key.run(key.plan()?, Snapshot::commands(with_values)).await;
    results.map(Snapshot::from_results).map_err(RequestError::into_atomic_read_error)
}

/// Runs the commands as one atomic write. Returns false, writing nothing, if the key has changed.
async fn write_if(
    key: &Exclusive<'_>,
    plan: Rc<Plan>,
    fingerprint: Bytes,
    commands: &[KeyCommand],
) -> Result<bool, RequestError> {
    let guard = KeyCommand::from(KeyOp::RequireUnchanged(fingerprint));
    let results =
        key.run(plan, [guard].into_iter().chain(commands.iter().cloned()).collect()).await?;
    Ok(results.first().is_some_and(|guard| guard.is_applied()))
}

/// Whether a plain `SET` has replaced everything in the earlier record `old`.
async fn was_set_since(key: &Exclusive<'_>, old: Option<SiblingSet>) -> Result<bool, RequestError> {
    let Some(old) = old else { return Ok(false) };
    Ok(plain_value(&key.read_record().await?).is_some_and(|dot| !old.context().covers(&dot)))
}

/// Returns the dot of the key's string value, unless an atomic operation wrote it. Such a write,
/// like `APPEND`, may keep the old value.
fn plain_value(record: &SiblingSet) -> Option<Dot> {
    let values = record.siblings().iter().filter(|(_, sibling)| sibling.payload.is_string_entry());
    let (dot, newest) = values.max_by_key(|(dot, sibling)| (sibling.timestamp, **dot))?;
    let is_atomic =
        record.register().is_some_and(|register| register.last.actor.serial == dot.actor.serial);
    (matches!(newest.payload, Payload::Value { .. }) && !is_atomic).then_some(*dot)
}
