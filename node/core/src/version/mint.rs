//! Making new dots, and judging contexts that claim dots of one's own.
//!
//! A dot given out twice would make a merge drop one of two writes, so the rule of who may count on
//! is strict, and it rests on nothing that a crash, a restored volume or an old client token can
//! bring back:
//! - The tag of a [`Minter`] is drawn anew at every start, and its serials rise in memory.
//! - A record names the actor of its last mint. The node goes on counting there only if that actor
//!   is of this start; otherwise a new serial is taken, for this key alone. That needs a store which never gives an
//!   older record for one that was lost: it answers an error until the range was dropped.
//!   The note is good for all lanes of the actor.
//! - A context, from a token or from another replica, is refused only if it claims what this start
//!   knows it never made: a row under its own tag with a serial that was not taken yet, or above
//!   what the record has of the very actor that it counts on. Everything else is taken, because a
//!   restart, an erased key or another node makes it possible.
//!
//! The weaker rules that come to mind (go on from any own row, lease serials on the volume, refuse
//! whatever exceeds one's own record) are refuted by the model in `tests/model_dots/`.
//!
//! Whoever calls must hold the key's lock from reading the record until the new one is logged, must
//! let the dot and the delta out only after that, and must treat a record that could not be read as
//! an error, never as absent. A mint whose record was not logged leaves no trace.

use std::sync::atomic::{AtomicU64, Ordering};

use super::counter::Counter;
use super::dot::{Actor, Dot};
use super::equal::Equals;
use super::lanes::increments;
use super::record::Record;
use super::set::SiblingSet;
use super::sibling::Sibling;
use super::sorted::SortedMap;
use super::version_vector::Context;

/// A context claims dots of this very start that it never made: it is forged or corrupt. Nothing
/// was changed; a retry with the same context fails again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ContextRefused {
    /// The row's serial was not taken yet.
    #[error("the causal context names {actor}, but only serials below {taken} were allocated")]
    SerialNotTaken {
        /// The actor in the row.
        actor: Actor,
        /// Serials of this start that were taken so far.
        taken: u64,
    },
    /// The row exceeds what was minted on the actor that the key's record counts on.
    #[error(
        "the causal context names {claimed}, but this actor's last write on this node was {minted}"
    )]
    CountNotMinted {
        /// The dot in the row.
        claimed: Dot,
        /// The highest count minted.
        minted: u64,
    },
}

/// What a mint made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Minted {
    /// The name of the new write.
    pub dot: Dot,
    /// What to store in place of the old record.
    pub record: Record,
    /// What to send to the other replicas. Its context is also the context for the writer's token:
    /// what the writer had seen, the new dot and [`Self::equals`], and nothing else.
    pub delta: SiblingSet,
    /// The siblings of the same value that it takes the place of, though the writer had not seen them.
    pub equals: Vec<Dot>,
}

/// Makes the dots of one start of a node. Shared by its threads.
#[derive(Debug)]
pub struct Minter {
    tag: u64,
    next_serial: AtomicU64,
}

impl Minter {
    /// The minter of a new start. `tag` must be 64 fresh random bits, drawn for this start alone.
    pub const fn new(tag: u64) -> Self {
        Self { tag, next_serial: AtomicU64::new(0) }
    }

    /// The tag of this start.
    pub const fn tag(&self) -> u64 {
        self.tag
    }

    /// Writes `sibling` over what the client has `seen`, and over what equals it ([`super::equal`]). `record` is
    /// what the store holds under the key (`None`: nothing).
    ///
    /// # Errors
    /// [`ContextRefused`] if `seen` claims dots that this start never made.
    pub fn mint(
        &self,
        record: Option<Record>,
        seen: &Context,
        sibling: Sibling,
    ) -> Result<Minted, ContextRefused> {
        let held = record.as_ref().map(|record| record.set.equals(&sibling, seen));
        let Equals { dots: equals, expires_ms } =
            held.unwrap_or(Equals { dots: Vec::new(), expires_ms: sibling.expires_ms });
        let sibling = Sibling { expires_ms, ..sibling };
        let mut minted = self.mint_exactly(record, (seen, &equals), [sibling], &[])?;
        minted.equals = equals;
        Ok(minted)
    }

    /// Writes siblings over exactly what is `seen` and named, each under a dot of its own, and so many increments of
    /// each counter. [`Minted::dot`] is that of the first sibling; it has count 0 where there is none.
    ///
    /// # Errors
    /// As [`Self::mint`].
    pub fn mint_exactly(
        &self,
        record: Option<Record>,
        (seen, named): (&Context, &[Dot]),
        siblings: impl IntoIterator<Item = Sibling>,
        counts: &[(Counter, u64)],
    ) -> Result<Minted, ContextRefused> {
        self.judge(record.as_ref(), seen)?;
        let noted = record.as_ref().and_then(|record| record.counting);
        let counting = record.as_ref().and_then(|record| self.counting(record));
        let mut set = record.map(|record| record.set).unwrap_or_default();
        let mut covered = seen.clone();
        named.iter().for_each(|dot| covered.insert(*dot));
        let mut siblings = siblings.into_iter().peekable();
        if siblings.peek().is_none() && counts.is_empty() {
            let delta = SiblingSet::from_parts(covered, SortedMap::new()).expect("nothing is held");
            let delta = delta.in_incarnation(set.incarnation());
            set.merge_in(&delta);
            let dot = Actor { tag: self.tag, serial: 0 }.dot(0);
            let record = Record { set, counting: noted };
            return Ok(Minted { dot, record, delta, equals: Vec::new() });
        }
        // A serial taken here is above every serial in `seen`: those were taken before the check.
        let actor = counting.unwrap_or_else(|| self.take_serial());
        let dot = actor.dot(set.context().highest(&actor) + 1);
        let siblings: SortedMap<Dot, Sibling> =
            (dot.count..).map(|count| actor.dot(count)).zip(siblings).collect();
        let dot = if siblings.is_empty() { actor.dot(0) } else { dot };
        let counts = increments(&set, actor, &covered, counts);
        siblings.keys().for_each(|dot| covered.insert(*dot));
        counts.runs().for_each(|run| covered.insert_run(run.first, run.last));
        let delta =
            SiblingSet::from_parts(covered, siblings).and_then(|set| set.with_counts(counts));
        let delta = delta.expect("every dot was inserted").in_incarnation(set.incarnation());
        set.merge_in(&delta);
        Ok(Minted { dot, record: Record { set, counting: Some(actor) }, delta, equals: Vec::new() })
    }

    /// Merges what came from elsewhere (a delta, a repair, a handoff, a stream) into `record` and
    /// says whether that changed it. What the record counts on stays as it was.
    ///
    /// # Errors
    /// [`ContextRefused`] if the incoming context claims dots that this start never made.
    pub fn accept(
        &self,
        record: Option<Record>,
        incoming: &SiblingSet,
    ) -> Result<(Record, bool), ContextRefused> {
        // Its actor goes with a record that is replaced, or counts would be used again.
        let record = record.filter(|record| record.set.incarnation() >= incoming.incarnation());
        self.judge(record.as_ref(), incoming.context())?;
        let mut record = record.unwrap_or_default();
        let changed = record.set.merge_in(incoming);
        Ok((record, changed))
    }

    /// The actor that this start may go on counting on under the key.
    fn counting(&self, record: &Record) -> Option<Actor> {
        record.counting.filter(|actor| actor.tag == self.tag)
    }

    /// Refuses what this start knows it never made.
    fn judge(&self, record: Option<&Record>, context: &Context) -> Result<(), ContextRefused> {
        let taken = self.next_serial.load(Ordering::SeqCst);
        let counting =
            record.and_then(|record| Some((self.counting(record)?, record.set.context())));
        for (actor, count) in context.rows_of_tag(self.tag) {
            if actor.base().serial >= taken {
                return Err(ContextRefused::SerialNotTaken { actor, taken });
            }
            let own = counting.filter(|(own, _)| actor.base() == *own);
            if let Some(minted) = own.map(|(_, context)| context.highest(&actor))
                && count > minted
            {
                return Err(ContextRefused::CountNotMinted { claimed: actor.dot(count), minted });
            }
        }
        Ok(())
    }

    fn take_serial(&self) -> Actor {
        Actor { tag: self.tag, serial: self.next_serial.fetch_add(1, Ordering::SeqCst) }
    }
}
