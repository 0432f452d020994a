//! Whose answers a blind last-write-wins write needs while a replica is rebuilt or replaced.
//!
//! Such a write is also a read: replicas answer with what outranks it. The new replica counts towards W, but is empty and
//! reports nothing. So the write also waits for a read quorum, or it could be acknowledged below an earlier value.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Progress, Tally};

use super::error::{RequestError, reached};
use super::plan::{Options, Plan};
use super::quorum::Stop;
use crate::replica::View;

/// The read quorum of a write. The default needs nobody.
#[derive(Default)]
pub(super) struct Witnesses {
    readers: Option<Box<Tally>>,
    sloppy: bool,
}

impl Witnesses {
    /// Needs nobody where every quorum that stores the write includes a replica of each earlier one anyway.
    pub fn new(plan: &Plan, options: &Options, stored: &Tally) -> Self {
        if !(stored.is_quorum() && plan.owners.iter().any(|owner| owner.rebuilding)) {
            return Self::default();
        }
        // Of two replicas there is no read quorum now, and a write quorum is both.
        let readers = plan
            .read_tally(options.level.quorum())
            .ok()
            .filter(|tally| tally.progress() != Progress::Failed);
        let mut witnesses = Self { readers: readers.map(Box::new), sloppy: options.sloppy };
        for reader in plan.readers().filter(|reader| stored.has_acked(reader.node)) {
            witnesses.answered(reader.node, true);
        }
        witnesses
    }

    /// A node stored the write, or will not.
    pub fn answered(&mut self, node: NodeId, stored: bool) {
        if let Some(readers) = &mut self.readers {
            // An error says that it is no reader.
            let _ = if stored { readers.ack(node) } else { readers.fail(node) };
        }
    }

    /// A sloppy write does not wait for readers that are suspected.
    pub fn give_up_suspects(&mut self, view: &View) {
        let silent = self.readers.as_deref().filter(|_| self.sloppy).map(Tally::outstanding);
        for node in silent.into_iter().flatten().filter(|node| view.rank(*node) > 0) {
            self.answered(node, false);
        }
    }

    /// Whether the write may be acknowledged. A sloppy one stays available without the quorum.
    ///
    /// # Errors
    /// A strict write cannot reach it.
    pub fn suffice(&self) -> Result<bool, RequestError> {
        let outcome = self.readers.as_ref().map_or(Ok(true), |readers| reached(readers, true));
        outcome.or_else(|error| if self.sloppy { Ok(true) } else { Err(error) })
    }

    /// A write that has its acknowledgements and runs out of time reports the count that it was waiting for.
    pub fn explain(&self, stop: Stop, stored: &Tally) -> Stop {
        match (stop, &self.readers) {
            (Stop::Failed(_), Some(readers)) if stored.progress() == Progress::Done => {
                Stop::Failed(RequestError::late(readers, true))
            }
            (stop, _) => stop,
        }
    }
}
