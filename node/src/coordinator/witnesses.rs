//! Whose answers a blind last-write-wins write needs while a replica is rebuilt or replaced.
//!
//! Such a write is also a read: replicas answer with what outranks it. The new replica counts towards W, but is empty and
//! reports nothing. So the write also waits for a read quorum, or it could be acknowledged below an earlier value.

use kvasir_core::id::NodeId;
use kvasir_core::quorum::{Level, Progress, Tally};

use super::error::{RequestError, reached};
use super::plan::Plan;
use crate::replica::View;

/// The read quorum of a write. The default needs nobody.
#[derive(Default)]
pub(super) struct Witnesses {
    readers: Option<Tally>,
    sloppy: bool,
}

impl Witnesses {
    /// Needs nobody where every quorum that stores the write includes a replica of each earlier one anyway.
    pub fn new(plan: &Plan, level: Level, sloppy: bool) -> Self {
        let rebuilds = plan.owners().iter().any(|owner| plan.is_rebuilding(owner.node));
        let needed = rebuilds && plan.tally(level).is_ok_and(|tally| tally.is_quorum());
        let readers = needed.then(|| plan.read_tally(level.quorum()).ok()).flatten();
        // Of two replicas there is no read quorum now, and a write quorum is both.
        Self { readers: readers.filter(|tally| tally.progress() != Progress::Failed), sloppy }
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
        let silent = self.readers.as_ref().filter(|_| self.sloppy).map(Tally::outstanding);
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

    /// The count that a write which ran out of time was waiting for.
    pub fn awaited<'a>(&'a self, stored: &'a Tally) -> &'a Tally {
        self.readers.as_ref().filter(|_| stored.progress() == Progress::Done).unwrap_or(stored)
    }
}
