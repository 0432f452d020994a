//! Agreement without a majority: all survivors vote for one document, which begins a new *era*
//! (`crate::ring::document::recoveries`).
//!
//! 1. The proposer collects a [`Standing`] from every survivor, and builds on the newest document
//!    that may have been chosen.
//! 2. Each survivor stores an [`EraVote`], unless its standing has changed. From then on it takes
//!    no part in the old era, and adopts none of its documents.
//! 3. Once all have voted, the document is chosen, and spreads like any other.
//!
//! A later attempt sees the votes of an earlier one and replaces them, so a survivor enters only
//! the era of its last vote. The earlier attempt's ID goes into the later one's history, which
//! therefore also fences a node that has entered the earlier era and is lost since.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::message::{EraVote, Vote};
use super::state::AcceptorState;
use crate::ring::document::recoveries::next_era;
use crate::ring::{DocumentHash, SealedDocument};

/// What a survivor knows of the cluster document.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Standing {
    pub chosen: Option<SealedDocument>,
    pub accepted: Option<Vote>,
    pub era_vote: Option<EraVote>,
}

/// Identifies a [`Standing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StandingId(Option<DocumentHash>, Option<DocumentHash>, Option<u32>);

impl Standing {
    pub fn from_state(state: &AcceptorState) -> Self {
        let AcceptorState { chosen, accepted, era_vote, .. } = state.clone();
        Self { chosen, accepted, era_vote }
    }

    pub fn id(&self) -> StandingId {
        StandingId(
            self.chosen.as_ref().map(SealedDocument::hash),
            self.accepted.as_ref().map(|vote| vote.document.hash()),
            self.era_vote.as_ref().map(|vote| vote.id),
        )
    }
}

/// Where a new era starts from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EraBase {
    pub document: SealedDocument,
    /// The era's first epoch.
    pub epoch: u64,
    /// The IDs of unfinished attempts.
    pub superseded: BTreeSet<u32>,
}

impl EraBase {
    /// Returns `None` if the survivors have no document, or have been through rival recoveries.
    pub fn new(standings: &[&Standing]) -> Option<Self> {
        let mut documents = standings.iter().filter_map(|standing| standing.chosen.as_ref());
        let newest = documents.clone().max_by_key(|document| document.epoch)?;
        if !documents.all(|other| newest.recoveries.continues(&other.recoveries)) {
            return None;
        }
        let accepted = standings.iter().filter_map(|standing| standing.accepted.as_ref());
        let next = accepted.filter(|vote| vote.document.parent_hash == Some(newest.hash()));
        // A clear that no survivor has applied was not reported as done, and must not happen now.
        let next =
            next.max_by_key(|vote| vote.term).filter(|vote| vote.document.clears == newest.clears);
        let document = next.map_or(newest, |vote| &vote.document).clone();
        let attempts = standings.iter().filter_map(|standing| standing.era_vote.as_ref());
        let epoch =
            next_era(attempts.clone().map(|vote| vote.epoch).fold(document.epoch, u64::max));
        Some(Self { document, epoch, superseded: attempts.map(|vote| vote.id).collect() })
    }
}
