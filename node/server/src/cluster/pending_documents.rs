//! Tracks the chosen cluster documents that this node has received but not applied yet.
//!
//! Other members refuse requests that are routed by an old document, so a node that is stuck with
//! one must stop serving. A document that gossip has only announced does not count: if its only
//! holder is down, the others must go on without it.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::Instant;

use super::not_serving::NotServingReason;

/// How long a document may wait while a write to the disk keeps failing.
const FAILING_TIMEOUT: Duration = Duration::from_millis(500);
/// How long it may wait otherwise. It also waits for the requests under the previous document.
const SLOW_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct PendingDocuments {
    /// The epoch and time of arrival for each task that is applying a document.
    waiting: RefCell<Vec<(u64, Instant)>>,
    /// The error of a write that is being repeated.
    failure: RefCell<Option<String>>,
}

/// Counts a document as pending until it is dropped.
pub(super) struct Pending<'a>(&'a PendingDocuments, (u64, Instant));

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.borrow_mut();
        if let Some(at) = waiting.iter().position(|entry| *entry == self.1) {
            waiting.swap_remove(at);
        }
    }
}

impl PendingDocuments {
    pub(super) fn begin(&self, epoch: u64) -> Pending<'_> {
        let entry = (epoch, Instant::now());
        self.waiting.borrow_mut().push(entry);
        Pending(self, entry)
    }

    /// Records why a write that documents wait for is being repeated, or that it has succeeded.
    pub(super) fn set_failure(&self, failure: Option<String>) {
        self.failure.replace(failure);
    }

    /// Returns a reason not to serve if a document after the epoch `applied` has waited too long.
    pub(super) fn overdue(&self, applied: u64) -> Option<NotServingReason> {
        let (waiting, failure) = (self.waiting.borrow(), self.failure.borrow());
        let timeout = if failure.is_some() { FAILING_TIMEOUT } else { SLOW_TIMEOUT };
        let overdue = waiting.iter().filter(|(_, since)| since.elapsed() >= timeout);
        let epoch = overdue.map(|(epoch, _)| *epoch).max().filter(|epoch| *epoch > applied)?;
        let cause = failure.as_deref().unwrap_or("the disk or an earlier request does not finish");
        Some(NotServingReason::DocumentNotStored { epoch, cause: cause.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn document_is_overdue_sooner_if_a_write_fails() {
        let documents = PendingDocuments::default();
        let pending = documents.begin(5);
        tokio::time::sleep(FAILING_TIMEOUT).await;
        assert_eq!(documents.overdue(4), None);
        documents.set_failure(Some("read-only".into()));
        assert!(documents.overdue(4).unwrap().to_string().contains("read-only"));
        documents.set_failure(None);
        tokio::time::sleep(SLOW_TIMEOUT).await;
        assert!(documents.overdue(4).is_some() && documents.overdue(5).is_none());
        drop(pending);
        assert_eq!(documents.overdue(4), None);
    }
}
