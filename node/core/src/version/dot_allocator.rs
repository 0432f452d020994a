//! Assigns dots to new writes, and validates causal contexts that claim this node's dots.
//!
//! Assigning a dot twice would make a merge drop one of the two writes. The rules therefore rely on
//! nothing that a crash, a restored volume or an old client token can bring back:
//! - A [`DotAllocator`] draws a new tag at every boot, and its serials increase in memory.
//! - A record stores the actor of its last local write. The node reuses that actor, on all lanes,
//!   only if it belongs to this boot; otherwise it takes a new serial for this key alone. So the
//!   store must never return an older record in place of a lost one, and instead fails reads until
//!   the damaged key range has been dropped.
//! - A context from a token or another replica is rejected only if it claims a dot that this boot
//!   provably never assigned: one with this boot's tag and an unallocated serial, or a count above
//!   the record's for its current actor. Anything else is accepted, because a restart, an erased
//!   key or another node could explain it.
//!
//! The model `model_dots` refutes the simpler alternatives: reusing any of the node's actors in the
//! context, leasing serials on the volume, and rejecting anything beyond the local record.
//!
//! The caller must hold the key's lock from reading the record until the new one is logged, and may
//! send out the dot and the delta only after that. It must treat an unreadable record as an error,
//! never as absent. A write whose record was not logged leaves no trace.

use std::sync::atomic::{AtomicU64, Ordering};

use super::counter::Counter;
use super::dot::{Actor, Dot};
use super::equal::EqualSiblings;
use super::lanes::allocate_increments;
use super::record::Record;
use super::set::SiblingSet;
use super::sibling::Sibling;
use super::siblings::Siblings;
use super::version_vector::Context;

/// A context claims dots that this boot never assigned, so it is forged or corrupt. Nothing has
/// changed, and a retry with the same context fails again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ContextRefused {
    #[error("the causal context names {actor}, but only serials below {taken} were allocated")]
    SerialNotTaken {
        actor: Actor,
        /// The number of serials that this boot has allocated.
        taken: u64,
    },
    /// The context names a count beyond the last write of the record's current actor.
    #[error(
        "the causal context names {claimed}, but this actor's last write on this node was {assigned}"
    )]
    CountNotAssigned { claimed: Dot, assigned: u64 },
}

/// A write to which this node has assigned a dot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalWrite {
    pub dot: Dot,
    pub record: Record,
    /// The delta for the other replicas. Its context, which also becomes the writer's token, is
    /// exactly the writer's context, the new dot and [`Self::duplicates`].
    pub delta: SiblingSet,
    /// The siblings that the writer had not seen, but supersedes because they have the same value.
    pub duplicates: Vec<Dot>,
}

/// Assigns the dots of one boot of a node. Shared by all its threads.
#[derive(Debug)]
pub struct DotAllocator {
    tag: u64,
    next_serial: AtomicU64,
}

impl DotAllocator {
    /// Creates the allocator for a new boot. `tag` must be 64 fresh random bits.
    pub const fn new(tag: u64) -> Self {
        Self { tag, next_serial: AtomicU64::new(0) }
    }

    pub const fn tag(&self) -> u64 {
        self.tag
    }

    /// Writes `sibling`, superseding the siblings that the client has `seen` and those with an
    /// equal value ([`super::equal`]). `record` is the key's stored record, if any. Fails if `seen`
    /// claims dots that this boot never assigned.
    pub fn write(
        &self,
        record: Option<Record>,
        seen: &Context,
        sibling: Sibling,
    ) -> Result<LocalWrite, ContextRefused> {
        let equal = record.as_ref().map(|record| record.set.equal_siblings(&sibling, seen));
        let EqualSiblings { dots: duplicates, expires_ms } =
            equal.unwrap_or(EqualSiblings { dots: Vec::new(), expires_ms: sibling.expires_ms });
        let sibling = Sibling { expires_ms, ..sibling };
        let mut write = self.write_exact(record, (seen, &duplicates), [sibling], &[])?;
        write.duplicates = duplicates;
        Ok(write)
    }

    /// Writes `siblings`, each with its own dot, and the given number of increments for each
    /// counter. Supersedes exactly `seen` and `also_covered`. [`LocalWrite::dot`] is the first
    /// sibling's dot, or has count 0 if there is no sibling. Fails like [`Self::write`].
    pub fn write_exact(
        &self,
        record: Option<Record>,
        (seen, also_covered): (&Context, &[Dot]),
        siblings: impl IntoIterator<Item = Sibling>,
        increments: &[(Counter, u64)],
    ) -> Result<LocalWrite, ContextRefused> {
        self.check_context(record.as_ref(), seen)?;
        let stored_actor = record.as_ref().and_then(|record| record.current_actor);
        let current = record.as_ref().and_then(|record| self.current_actor(record));
        let mut set = record.map(|record| record.set).unwrap_or_default();
        let mut covered = seen.clone();
        also_covered.iter().for_each(|dot| covered.insert(*dot));
        let mut siblings = siblings.into_iter().peekable();
        if siblings.peek().is_none() && increments.is_empty() {
            let delta =
                SiblingSet::from_parts(covered, Siblings::new()).expect("there are no siblings");
            let delta = delta.in_incarnation(set.incarnation());
            set.merge_in(&delta);
            let dot = Actor { tag: self.tag, serial: 0 }.dot(0);
            let record = Record { set, current_actor: stored_actor };
            return Ok(LocalWrite { dot, record, delta, duplicates: Vec::new() });
        }
        // A new serial exceeds all of this boot's serials in `seen`, which were checked above.
        let actor = current.unwrap_or_else(|| self.take_serial());
        let dot = actor.dot(set.context().highest(&actor) + 1);
        let siblings: Siblings =
            (dot.count..).map(|count| actor.dot(count)).zip(siblings).collect();
        let dot = if siblings.is_empty() { actor.dot(0) } else { dot };
        let increments = allocate_increments(&set, actor, &covered, increments);
        siblings.keys().for_each(|dot| covered.insert(*dot));
        increments.runs().for_each(|run| covered.insert_run(run.first, run.last));
        let delta = SiblingSet::from_parts(covered, siblings)
            .and_then(|set| set.with_increments(increments));
        let delta = delta.expect("every dot was inserted").in_incarnation(set.incarnation());
        set.merge_in(&delta);
        Ok(LocalWrite {
            dot,
            record: Record { set, current_actor: Some(actor) },
            delta,
            duplicates: Vec::new(),
        })
    }

    /// Merges a sibling set from another node (a delta, repair, handoff or stream) into `record`,
    /// and returns whether the record changed. The record keeps its current actor. Fails if the
    /// incoming context claims dots that this boot never assigned.
    pub fn accept(
        &self,
        record: Option<Record>,
        incoming: &SiblingSet,
    ) -> Result<(Record, bool), ContextRefused> {
        // Drop a record from before a bucket clear along with its actor. The merge would discard
        // the record's context, and the actor would then reuse counts.
        let record = record.filter(|record| record.set.incarnation() >= incoming.incarnation());
        self.check_context(record.as_ref(), incoming.context())?;
        let mut record = record.unwrap_or_default();
        let changed = record.set.merge_in(incoming);
        Ok((record, changed))
    }

    fn current_actor(&self, record: &Record) -> Option<Actor> {
        record.current_actor.filter(|actor| actor.tag == self.tag)
    }

    /// Rejects a context with dots that this boot provably never assigned.
    fn check_context(
        &self,
        record: Option<&Record>,
        context: &Context,
    ) -> Result<(), ContextRefused> {
        let taken = self.next_serial.load(Ordering::SeqCst);
        let current =
            record.and_then(|record| Some((self.current_actor(record)?, record.set.context())));
        let known = record.map_or(const { &Context::new() }, |record| record.set.context());
        for (Dot { actor, .. }, count) in context.ranges_beyond(known) {
            if actor.tag != self.tag {
                continue;
            }
            if actor.base().serial >= taken {
                return Err(ContextRefused::SerialNotTaken { actor, taken });
            }
            let matching = current.filter(|(matching, _)| actor.base() == *matching);
            if let Some(assigned) = matching.map(|(_, context)| context.highest(&actor))
                && count > assigned
            {
                return Err(ContextRefused::CountNotAssigned {
                    claimed: actor.dot(count),
                    assigned,
                });
            }
        }
        Ok(())
    }

    fn take_serial(&self) -> Actor {
        Actor { tag: self.tag, serial: self.next_serial.fetch_add(1, Ordering::SeqCst) }
    }
}
