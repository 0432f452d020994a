//! The extra read quorum that a blind last-write-wins write needs during a rebuild or replace.
//!
//! Such a write is also a read: replicas respond with the siblings that outrank it. The new replica
//! counts towards W, but is empty and reports none. So the write also waits for a read quorum.
//! Otherwise it could be acknowledged with a lower timestamp than an earlier value.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{QuorumProgress, QuorumTally};

use super::Stop;
use crate::coordinator::request::error::{RequestError, check_quorum};
use crate::coordinator::worker::plan::{Plan, QuorumOptions};
use crate::replica::ClusterView;

/// The read quorum of a write. The default is always satisfied.
#[derive(Default)]
pub(crate) struct Witnesses {
    readers: Option<Box<QuorumTally>>,
    sloppy: bool,
}

impl Witnesses {
    /// Requires no responses unless this is a quorum write and an owner is being rebuilt.
    pub fn new(plan: &Plan, options: &QuorumOptions, stored: &QuorumTally) -> Self {
        if !(stored.is_quorum() && plan.owners.iter().any(|owner| owner.rebuilding)) {
            return Self::default();
        }
        // With two replicas, no read quorum is possible during a rebuild, but a write quorum
        // includes both.
        let readers = plan
            .read_tally(options.level.quorum())
            .ok()
            .filter(|tally| tally.progress() != QuorumProgress::Failed);
        let mut witnesses = Self { readers: readers.map(Box::new), sloppy: options.sloppy };
        for reader in plan.readers().filter(|reader| stored.has_acked(reader.node)) {
            witnesses.record_response(reader.node, true);
        }
        witnesses
    }

    /// Records that a node stored the write, or failed to.
    pub fn record_response(&mut self, node: NodeId, stored: bool) {
        if let Some(readers) = &mut self.readers {
            // An error only means that the node is not a reader.
            let _ = if stored { readers.ack(node) } else { readers.fail(node) };
        }
    }

    /// A sloppy write does not wait for readers that are suspected.
    pub fn give_up_suspects(&mut self, view: &ClusterView) {
        let silent = self.readers.as_deref().filter(|_| self.sloppy).map(QuorumTally::outstanding);
        for node in silent.into_iter().flatten().filter(|node| view.rank(*node) > 0) {
            self.record_response(node, false);
        }
    }

    /// Whether the write may be acknowledged. If the read quorum is unreachable, a strict write
    /// fails, while a sloppy one proceeds without it.
    pub fn is_satisfied(&self) -> Result<bool, RequestError> {
        let outcome = self.readers.as_ref().map_or(Ok(true), |readers| check_quorum(readers, true));
        outcome.or_else(|error| if self.sloppy { Ok(true) } else { Err(error) })
    }

    /// Reports the read quorum's counts in the error if only that quorum was missing.
    pub fn refine_error(&self, stop: Stop, stored: &QuorumTally) -> Stop {
        match (stop, &self.readers) {
            (Stop::Failed(_), Some(readers)) if stored.progress() == QuorumProgress::Done => {
                Stop::Failed(RequestError::deadline_exceeded(readers, true))
            }
            (stop, _) => stop,
        }
    }
}
