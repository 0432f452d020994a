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
//! If a condition fails, the sequence starts over. The conditions alone keep writes safe. That of
//! step 3 keeps an old copy from replacing a newer one that another rename has put there, and that of
//! step 4 keeps a write from being deleted before it was copied. A failure may leave both keys, but
//! never neither.
//!
//! Exactness comes from holding both keys ([`Exclusive`]), so that only a plain `SET` can interfere.
//! A `SET` does not depend on what the key held, so it is ordered after the transfer: the step that it
//! has overtaken is skipped, and a key that is set continuously cannot starve the transfer.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::version::{Dot, Key, Kind, Only, Payload, SiblingSet, Step, Until, What, Wrong};
use tokio::time::Instant;

use super::error::RequestError;
use super::exclusive::Exclusive;
use super::plan::Plan;
use super::transfer_request::{TransferError, TransferOutcome, TransferRequest};
use super::worker::Worker;

/// How often the sequence starts over because a key has changed.
const ATTEMPTS_MAX: usize = 16;

/// What a key holds.
struct Content {
    /// The step that writes it.
    write: What,
    expires_ms: Option<u64>,
}

struct Snapshot {
    /// None if the key does not exist.
    content: Option<Content>,
    fingerprint: Bytes,
}

struct Transfer<'a> {
    worker: &'a Worker,
    request: &'a TransferRequest,
    source: &'a Exclusive<'a>,
    destination: &'a Exclusive<'a>,
    /// What has been written to the destination.
    copied: Option<Content>,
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
    let with_both = async {
        let second = Exclusive::acquire(worker, source.max(destination), *timeout).await?;
        let (source, destination) =
            if source < destination { (&first, &second) } else { (&second, &first) };
        let transfer = Transfer { worker, request: &request, source, destination, copied: None };
        second.during(transfer.run(*timeout)).await
    };
    first.during(Box::pin(with_both)).await
}

impl Transfer<'_> {
    async fn run(mut self, timeout: Duration) -> Result<TransferOutcome, TransferError> {
        let deadline = Instant::now() + timeout;
        let mut outcome = Err(TransferError::Contended);
        for attempt in (0..ATTEMPTS_MAX).take_while(|_| Instant::now() < deadline) {
            outcome = self.attempt(attempt > 0).await;
            match outcome {
                Err(TransferError::Contended) => {}
                // The database was flushed, and with it what was read.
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
        let Snapshot { content, fingerprint } = snapshot(source, true).await?;
        let Some(content) = content else { return self.without_source() };
        match (target.content.filter(|_| !request.replaces), &self.copied) {
            (Some(_), None) => return Ok(TransferOutcome::Exists),
            (Some(found), Some(own)) if found.write != own.write => {
                return Err(TransferError::Contended);
            }
            _ => {}
        }
        content.check_size(request.value_max_bytes)?;
        // Two more reads, which a transfer of quiet keys is spared.
        let (old_source, old_destination) = match is_retry {
            true => (source.record().await.ok(), destination.record().await.ok()),
            false => (None, None),
        };
        let plan = destination.plan()?;
        if plan.incarnation() != incarnation {
            return Err(TransferError::Contended);
        }
        let is_written = write_if(destination, plan, target.fingerprint, &content.steps()).await?
            || (request.replaces && was_set_since(destination, old_destination).await?);
        if !is_written {
            return Err(TransferError::Contended);
        }
        self.copied = Some(content);
        let is_done = !request.deletes_source
            || write_if(source, source.plan()?, fingerprint, &[step(What::Delete, false)]).await?
            || was_set_since(source, old_source).await?;
        if is_done { Ok(TransferOutcome::Done) } else { Err(TransferError::Contended) }
    }

    fn without_source(&self) -> Result<TransferOutcome, TransferError> {
        match self.copied.as_ref().map(|copied| copied.expires_ms) {
            None => Ok(TransferOutcome::NoSource),
            // The copy has expired with it.
            Some(Some(at_ms)) if at_ms <= self.worker.replica.key_now_ms() => {
                Ok(TransferOutcome::Done)
            }
            Some(_) => Err(TransferError::SourceDeleted),
        }
    }
}

fn step(what: What, shows: bool) -> Step {
    Step { what, only: Only::Always, shows }
}

/// Reads a key atomically. Without `values`, the content tells only the type and the TTL.
async fn snapshot(key: &Exclusive<'_>, values: bool) -> Result<Snapshot, RequestError> {
    let parts = |kind| step(What::Parts(kind, (!values).then(Vec::new)), false);
    let steps =
        [step(What::Watch, true), step(What::Look, values), parts(Kind::Hash), parts(Kind::Set)];
    // Nothing is written, whatever becomes of the round.
    let results = key.run(key.plan()?, steps.into_iter().collect()).await;
    let mut results = results.map_err(RequestError::of_read)?.into_iter();
    let [watch, look, hash, set] = std::array::from_fn(|_| results.next().unwrap_or_default());
    let write = look.kind.map(|kind| match kind {
        Kind::Text => What::Set(look.value.unwrap_or_default(), Until::Ever),
        Kind::Hash => {
            let fields = hash.parts.into_iter();
            What::Fields(fields.map(|(name, value)| (name, value.unwrap_or_default())).collect())
        }
        Kind::Set => What::Members(set.parts.into_iter().map(|(name, _)| name).collect()),
    });
    let content = write.map(|write| Content { write, expires_ms: look.ends_ms });
    Ok(Snapshot { content, fingerprint: watch.value.unwrap_or_default() })
}

/// Runs steps as one atomic write. Returns false, with nothing written, if the key has changed.
async fn write_if(
    key: &Exclusive<'_>,
    plan: Rc<Plan>,
    fingerprint: Bytes,
    steps: &[Step],
) -> Result<bool, RequestError> {
    let guard = step(What::Unchanged(fingerprint), false);
    let results = key.run(plan, [guard].into_iter().chain(steps.iter().cloned()).collect()).await?;
    Ok(results.first().is_some_and(|guard| guard.done))
}

/// Whether a plain `SET` has replaced everything that the key held when it was `old`.
async fn was_set_since(key: &Exclusive<'_>, old: Option<SiblingSet>) -> Result<bool, RequestError> {
    let Some(old) = old else { return Ok(false) };
    Ok(plain_value(&key.record().await?).is_some_and(|dot| !old.context().covers(&dot)))
}

/// The dot of the key's string, unless an atomic operation wrote that: `APPEND` keeps the old value.
fn plain_value(record: &SiblingSet) -> Option<Dot> {
    let values = record.siblings().iter().filter(|(_, sibling)| sibling.payload.is_text());
    let (dot, newest) = values.max_by_key(|(dot, sibling)| (sibling.stamp, **dot))?;
    let is_atomic = record.register().is_some_and(|own| own.last.actor.serial == dot.actor.serial);
    (matches!(newest.payload, Payload::Value { .. }) && !is_atomic).then_some(*dot)
}

impl Content {
    /// The steps that replace whatever a key holds with this.
    fn steps(&self) -> [Step; 3] {
        // A persistent key must not get the default TTL of the bucket.
        let ttl = What::Live(self.expires_ms.map_or(Until::Ever, Until::Time));
        [What::Delete, self.write.clone(), ttl].map(|what| step(what, false))
    }

    /// Merges and earlier settings can make a key larger than a client may write it.
    fn check_size(&self, value_max_bytes: usize) -> Result<(), TransferError> {
        let result = Key::of(&SiblingSet::new(), 0).take(&step(self.write.clone(), false));
        match (result.wrong, &self.write) {
            (Some(wrong), _) => Err(TransferError::TooLarge(wrong)),
            (_, What::Set(value, _)) if value.len() > value_max_bytes => {
                Err(TransferError::TooLarge(Wrong::Length))
            }
            _ => Ok(()),
        }
    }
}
