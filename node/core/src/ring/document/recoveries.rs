//! The recoveries in a cluster document's history, and the members that they gave up.
//!
//! A recovery replaces the document without a majority (`crate::consensus::era`), and begins an
//! *era*. The members that it gave up may go on choosing documents among themselves. So the epoch
//! leaps, which lets everything that compares epochs or entry versions prefer the later era. If
//! both sides recover, their random IDs tell the two histories apart.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

const EPOCHS_PER_ERA: u64 = 1_000_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Recoveries {
    /// One ID for each recovery and each attempt that it superseded. The last is the current era's.
    pub ids: Vec<u32>,
    /// These nodes can never be members again.
    pub given_up: BTreeSet<NodeId>,
}

impl Recoveries {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether this history includes the era of `earlier`.
    pub fn continues(&self, earlier: &Self) -> bool {
        earlier.ids.last().is_none_or(|id| self.ids.contains(id))
    }
}

/// Returns the first epoch of the era after that of `epoch`.
pub fn next_era(epoch: u64) -> u64 {
    (epoch / EPOCHS_PER_ERA + 1) * EPOCHS_PER_ERA
}

/// Returns the epoch of the recovery that began the era of `epoch`, if there was one.
pub fn era_start(epoch: u64) -> Option<u64> {
    (epoch >= EPOCHS_PER_ERA).then(|| epoch - epoch % EPOCHS_PER_ERA)
}
