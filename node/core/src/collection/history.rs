//! The recent versions of a large collection on one replica, by digest.
//!
//! Only the newest is kept as a record. Each older one is a patch from its successor, which takes a
//! hundredth of the memory of a copy-on-write clone.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::version::{Digest, SiblingSet};

const STEPS_MAX: usize = 1_024;
/// Of the older versions, an offer names one in this many.
const OFFER_SPACING: usize = 8;

/// Returns the limit on a history's memory. A peer that lags further gets the whole record, which
/// is then at most eight times what it has missed.
pub(super) fn max_bytes(set: &SiblingSet) -> usize {
    (set.stored_bytes() / 8).max(8 << 10)
}

pub(super) struct History {
    newest: (Digest, SiblingSet),
    /// Newest first.
    steps: VecDeque<HistoryStep>,
    bytes: usize,
}

struct HistoryStep {
    digest: Digest,
    /// From the next newer version that is this replica's own.
    patch: Bytes,
    /// False for a record that a peer sent. Replicas that take writes in different orders may never
    /// be equal, so these are the versions that they have in common.
    is_own: bool,
}

impl History {
    pub fn new(digest: Digest, set: SiblingSet) -> Self {
        Self { newest: (digest, set), steps: VecDeque::new(), bytes: 0 }
    }

    pub fn advance(&mut self, digest: Digest, set: SiblingSet) {
        let (digest, older) = std::mem::replace(&mut self.newest, (digest, set));
        if !self.push(digest, &older, true) {
            (self.steps, self.bytes) = (VecDeque::new(), 0);
        }
    }

    pub fn add_peer_version(&mut self, digest: Digest, set: &SiblingSet) {
        if digest != self.newest.0 && self.steps.iter().all(|step| step.digest != digest) {
            self.push(digest, set, false);
        }
    }

    /// Returns false if the version differs too much to be kept.
    fn push(&mut self, digest: Digest, set: &SiblingSet, is_own: bool) -> bool {
        let max_bytes = max_bytes(&self.newest.1);
        let Some(patch) = self.newest.1.patch_to(set, max_bytes) else { return false };
        self.bytes += patch.len() + size_of::<HistoryStep>();
        self.steps.push_front(HistoryStep {
            digest,
            patch: Bytes::copy_from_slice(&patch),
            is_own,
        });
        while (self.bytes > max_bytes || self.steps.len() > STEPS_MAX)
            && let Some(oldest) = self.steps.pop_back()
        {
            self.bytes -= oldest.patch.len() + size_of::<HistoryStep>();
        }
        true
    }

    /// Returns the newest version, and the patches from it to the first of `wanted` that is known.
    pub fn path_to(&self, wanted: &[Digest]) -> Option<(SiblingSet, Vec<Bytes>)> {
        let path = |digest: &Digest| {
            if *digest == self.newest.0 {
                return Some(Vec::new());
            }
            let at = self.steps.iter().position(|step| step.digest == *digest)?;
            let steps = self.steps.range(..at).filter(|step| step.is_own).chain([&self.steps[at]]);
            Some(steps.map(|step| step.patch.clone()).collect())
        };
        wanted.iter().find_map(path).map(|patches| (self.newest.1.clone(), patches))
    }

    /// Returns up to `count` versions that a peer is likely to know too, newest first.
    pub fn offer(&self, count: usize) -> Vec<Digest> {
        let is_offered =
            |age, step: &HistoryStep| age < count / 2 || age % OFFER_SPACING == 0 || !step.is_own;
        let older = self.steps.iter().enumerate().filter(|(age, step)| is_offered(*age, step));
        std::iter::once(self.newest.0)
            .chain(older.map(|(_, step)| step.digest))
            .take(count)
            .collect()
    }
}
