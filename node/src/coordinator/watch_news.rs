//! Decides whether a read holds something that a watcher has not seen.
//!
//! A read whose context includes the client's is at least as new as what the client has seen. One that lacks part of it is
//! ambiguous: the key was erased or its context pruned, or the replicas that responded are behind. Fallback replicas are
//! usually empty, so they never prove that something is gone.

use kvasir_core::version::{Context, SiblingSet};

use super::conditions::{Conditions, Tags, Verdict};
use super::request::GetOutcome;

/// What a read means for a watcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum News {
    Nothing,
    Certain,
    /// It lacks writes that the client has seen. That is a change, unless other replicas still hold them.
    UnlessBehind,
}

/// What a client has seen.
pub(super) struct Seen {
    pub context: Context,
    /// False while only the ETag is known.
    has_context: bool,
    /// An expiry, or the removal of a field, changes the ETag but not the context.
    etags: Option<Conditions>,
}

impl Seen {
    pub fn new(context: Option<Context>, etags: Option<Tags>) -> Self {
        let has_context = context.is_some() || etags.is_none();
        Self { context: context.unwrap_or_default(), has_context, etags: etags.map(unless) }
    }

    pub fn judge(&mut self, read: &GetOutcome) -> News {
        let (context, etag) = (read.set.context(), read.view().etag().map(|tag| tag.to_string()));
        let has_new_writes = self.has_context && !self.context.includes(context);
        let has_all_seen = self.has_context && context.includes(&self.context);
        // After a clear, or once the tombstone is erased, no context is left.
        let is_erased = context.is_empty() && !self.context.is_empty();
        let is_shown_otherwise =
            self.etags.as_ref().is_some_and(|etags| etags.judge(etag.as_deref()) == Verdict::Hold);
        if !(has_new_writes || is_erased || is_shown_otherwise) {
            self.complete(read, etag, has_all_seen);
            return News::Nothing;
        }
        let has_new_value = etag.is_some() && (has_new_writes || !self.has_context);
        let certain_if = |holds| if holds { News::Certain } else { News::Nothing };
        if read.responders.owners == 0 {
            certain_if(has_all_seen && has_new_writes)
        } else if has_all_seen || has_new_value {
            News::Certain
        } else if read.responders.fallbacks > 0 {
            News::Nothing
        } else if !self.has_context {
            News::Certain
        } else if has_new_writes || is_erased || self.may_be_pruned_to(&read.set, read.now_ms) {
            News::UnlessBehind
        } else {
            News::Nothing
        }
    }

    /// Takes the context or the ETag that the client did not send from a read that showed no change.
    fn complete(&mut self, read: &GetOutcome, etag: Option<String>, has_all_seen: bool) {
        if !self.has_context {
            (self.context, self.has_context) = (read.set.context().clone(), true);
        } else if self.etags.is_none() && (has_all_seen || read.responders.fallbacks == 0) {
            self.etags = etag.map(|etag| unless(Tags::Listed(vec![(etag, false)])));
        }
    }

    /// Whether pruning, with an expiry or the removal of a part, can have turned what the client saw into this set.
    fn may_be_pruned_to(&self, set: &SiblingSet, now_ms: u64) -> bool {
        let only_live_values = !set.siblings().is_empty()
            && !set.is_typed()
            && set.siblings().values().all(|sibling| sibling.is_live(now_ms));
        // Pruning removes whole rows and shortens none.
        let mut rows = set.context().rows();
        !only_live_values && rows.all(|(actor, highest)| highest == self.context.highest(&actor))
    }
}

fn unless(tags: Tags) -> Conditions {
    Conditions { if_match: None, if_none_match: Some(tags) }
}
