//! Decides whether a read contains a change that a watcher has not seen.
//!
//! A read whose context includes the client's is at least as new as the client's state. A read that
//! lacks part of the client's context is ambiguous: the key was erased or its context pruned, or
//! the replicas that responded are behind. Fallback replicas are usually empty, so they never prove
//! that data is gone.

use kvasir_core::version::{Context, SiblingSet};

use crate::coordinator::request::GetOutcome;
use crate::coordinator::request::conditions::{ConditionResult, Conditions, EntityTags};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeStatus {
    Unchanged,
    Changed,
    /// The read lacks writes that the client saw. That is a change unless other replicas hold them.
    ChangedUnlessBehind,
}

/// The version of the key that a watching client has seen.
pub(crate) struct ClientState {
    pub context: Context,
    /// False while only the ETag is known.
    has_context: bool,
    /// Checked too, since an expiry or a removed field changes the ETag but not the context.
    etags: Option<Conditions>,
}

impl ClientState {
    pub fn new(context: Option<Context>, etags: Option<EntityTags>) -> Self {
        let has_context = context.is_some() || etags.is_none();
        Self { context: context.unwrap_or_default(), has_context, etags: etags.map(if_none_match) }
    }

    pub fn evaluate(&mut self, read: &GetOutcome) -> ChangeStatus {
        let (context, etag) = (read.set.context(), read.view().etag().map(|tag| tag.to_string()));
        let has_new_writes = self.has_context && !self.context.includes(context);
        let has_all_seen = self.has_context && context.includes(&self.context);
        // After a clear, or once the tombstone is erased, no context is left.
        let is_erased = context.is_empty() && !self.context.is_empty();
        let etag_differs = self
            .etags
            .as_ref()
            .is_some_and(|etags| etags.evaluate(etag.as_deref()) == ConditionResult::Satisfied);
        if !(has_new_writes || is_erased || etag_differs) {
            self.fill_in_from(read, etag, has_all_seen);
            return ChangeStatus::Unchanged;
        }
        let has_new_value = etag.is_some() && (has_new_writes || !self.has_context);
        let changed_if =
            |holds| if holds { ChangeStatus::Changed } else { ChangeStatus::Unchanged };
        if read.responders.owners == 0 {
            changed_if(has_all_seen && has_new_writes)
        } else if has_all_seen || has_new_value {
            ChangeStatus::Changed
        } else if read.responders.fallbacks > 0 {
            ChangeStatus::Unchanged
        } else if !self.has_context {
            ChangeStatus::Changed
        } else if has_new_writes || is_erased || self.may_be_pruned_to(&read.set, read.now_ms) {
            ChangeStatus::ChangedUnlessBehind
        } else {
            ChangeStatus::Unchanged
        }
    }

    /// Fills in the context or ETag that the client did not send, from a read without a change.
    fn fill_in_from(&mut self, read: &GetOutcome, etag: Option<String>, has_all_seen: bool) {
        if !self.has_context {
            (self.context, self.has_context) = (read.set.context().clone(), true);
        } else if self.etags.is_none() && (has_all_seen || read.responders.fallbacks == 0) {
            self.etags = etag.map(|etag| if_none_match(EntityTags::Listed(vec![(etag, false)])));
        }
    }

    /// Whether `set` could be the client's version after an expiry or the removal of an element,
    /// with its causal context pruned.
    fn may_be_pruned_to(&self, set: &SiblingSet, now_ms: u64) -> bool {
        let only_live_values = !set.siblings().is_empty()
            && !set.is_redis_only()
            && set.siblings().values().all(|sibling| sibling.is_live(now_ms));
        // Pruning removes an actor from the context entirely, and never lowers its count.
        let mut rows = set.context().rows();
        !only_live_values && rows.all(|(actor, highest)| highest == self.context.highest(&actor))
    }
}

fn if_none_match(tags: EntityTags) -> Conditions {
    Conditions { if_match: None, if_none_match: Some(tags) }
}
