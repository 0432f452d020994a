//! The rights, consistency and cost of each operation.
//!
//! Access control, routing, ordering and the limits on time and memory all ask here. The matches
//! are exhaustive, so a new operation does not compile until it is described.

use std::slice::from_ref;

use bytes::Bytes;

use super::command::{Condition, Expiry, KeyCommand, KeyOp};
use super::execution::element_size;
use super::index_range::IndexRange;
use super::list::ListOp;
use super::scan::SINGLE_PAGE_MAX;
use super::score::Score;
use super::sorted_set::SortedSetOp;
use crate::access::Rights;

#[derive(Debug, Clone, Copy)]
pub struct Properties<'a> {
    /// A write whose reply reveals stored data also needs the right to read.
    pub rights: Rights,
    pub effect: Effect,
    pub consistency: Consistency,
    pub cost: Cost,
    pub arguments: Arguments<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Read,
    Ttl,
    Increment,
    /// Overwrites the named members, but mostly adds new ones.
    Add,
    /// Overwrites or removes elements, in a way that can merge.
    Change,
    /// Overwrites or deletes the whole key.
    Replace,
    /// Any other write: it destroys nothing, or is conditional in any case.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consistency {
    /// Can merge with concurrent commands, as it does in a database at local levels. Elsewhere, a
    /// write that depends on the key's value is atomic all the same.
    Merging,
    /// A merge could lose or repeat the effect, so it is atomic where the bucket allows that. A
    /// read needs a majority of the owners.
    Conditional,
    /// Always takes a round of Paxos.
    Atomic,
}

/// The cost of an operation on a decoded key, beyond a lookup for each of its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cost {
    Lookup,
    /// May pass over the collection, and returns at most the elements at these ranks.
    Range(IndexRange),
    /// Does not follow from the size of the key.
    Unbounded,
}

/// The elements that an operation names, and the values that it stores.
#[derive(Debug, Clone, Copy)]
pub enum Arguments<'a> {
    Names(&'a [Bytes]),
    Values(&'a [Bytes]),
    Fields(&'a [(Bytes, Bytes)]),
    Scored(&'a [(Bytes, Score)]),
}

use Arguments::{Fields, Names, Scored, Values};
use Consistency::{Atomic, Conditional, Merging};
use Cost::{Lookup, Range, Unbounded};
use Effect::{Add, Change, Increment, Other, Read, Replace, Ttl};

const NOTHING: Arguments<'static> = Names(&[]);
const SEARCH: Cost = Range(IndexRange::first(0));

fn read(consistency: Consistency, cost: Cost, arguments: Arguments<'_>) -> Properties<'_> {
    Properties { rights: Rights::READ, effect: Read, consistency, cost, arguments }
}

fn write(
    effect: Effect,
    consistency: Consistency,
    cost: Cost,
    arguments: Arguments<'_>,
) -> Properties<'_> {
    Properties { rights: Rights::WRITE, effect, consistency, cost, arguments }
}

fn read_write(
    effect: Effect,
    consistency: Consistency,
    cost: Cost,
    arguments: Arguments<'_>,
) -> Properties<'_> {
    Properties { rights: Rights::READ | Rights::WRITE, effect, consistency, cost, arguments }
}

fn merges_if(merges: bool) -> Consistency {
    if merges { Merging } else { Conditional }
}

impl KeyCommand {
    /// Inlined, so that each caller computes only the part that it needs.
    #[inline(always)]
    pub fn properties(&self) -> Properties<'_> {
        let is_blind = self.condition == Condition::Always && !self.return_value;
        let mut properties = match &self.op {
            KeyOp::Get | KeyOp::GetTtl | KeyOp::GetSize => read(Merging, Lookup, NOTHING),
            KeyOp::GetElements(_, Some(names)) => read(Merging, Lookup, Names(names)),
            KeyOp::GetElements(_, None) => read(Merging, Range(IndexRange::ALL), NOTHING),
            KeyOp::Sample { count, .. } => read(Merging, Range(IndexRange::first(*count)), NOTHING),
            KeyOp::Scan { count, .. } => {
                read(Merging, Range(IndexRange::first(SINGLE_PAGE_MAX.max(*count))), NOTHING)
            }
            KeyOp::Set(value, expiry) => {
                let consistency = merges_if(is_blind && *expiry != Expiry::Keep);
                write(Replace, consistency, Lookup, Values(from_ref(value)))
            }
            KeyOp::Delete | KeyOp::SetExpiry(Expiry::At(0)) => {
                write(Replace, merges_if(!self.return_value), Lookup, NOTHING)
            }
            KeyOp::SetExpiry(_) => write(Ttl, merges_if(!self.return_value), Lookup, NOTHING),
            KeyOp::WriteRange(_, bytes) => {
                write(Other, Conditional, Unbounded, Values(from_ref(bytes)))
            }
            KeyOp::IncrBy(field, _) => {
                read_write(Increment, Merging, Lookup, Names(field.as_slice()))
            }
            KeyOp::IncrByFloat(..) => read_write(Other, Conditional, Lookup, NOTHING),
            KeyOp::SetFields(fields) => write(Change, Merging, Lookup, Fields(fields)),
            KeyOp::SetFieldIfAbsent(_, value) => {
                read_write(Other, Conditional, Lookup, Values(from_ref(value)))
            }
            KeyOp::AddMembers(names) => write(Other, Merging, Lookup, Names(names)),
            KeyOp::RemoveElements(_, names) => write(Change, Merging, Lookup, Names(names)),
            KeyOp::Pop(count, _) => {
                read_write(Other, Conditional, Range(IndexRange::first(*count)), NOTHING)
            }
            KeyOp::SortedSet(op) => of_sorted_set(op),
            KeyOp::List(op) => of_list(op),
            KeyOp::Script(script) if script.may_write => {
                read_write(Other, Atomic, Unbounded, NOTHING)
            }
            // These change nothing, but take the path of a write.
            KeyOp::Script(_) => Properties { effect: Other, ..read(Atomic, Unbounded, NOTHING) },
            KeyOp::Watch | KeyOp::RequireUnchanged(_) => {
                Properties { effect: Other, ..read(Atomic, Lookup, NOTHING) }
            }
        };
        if !is_blind {
            properties.rights = properties.rights | Rights::READ;
        }
        properties
    }

    pub fn is_read_only(&self) -> bool {
        self.properties().effect == Read
    }

    pub fn is_conditional(&self) -> bool {
        self.properties().consistency >= Conditional
    }

    pub fn requires_atomic(&self) -> bool {
        self.properties().consistency == Atomic
    }

    /// Whether the command stores a new value or element, which a full disk refuses.
    pub fn adds_data(&self) -> bool {
        let Properties { effect, arguments, .. } = self.properties();
        effect == Increment
            || !matches!(arguments, Names(_))
            || matches!(self.op, KeyOp::AddMembers(_))
    }

    /// Returns the most elements that the command can return from a collection of this length.
    pub fn returned_max(&self, length: usize) -> usize {
        match self.properties() {
            Properties { cost: Range(ranks), .. } => ranks.within(length).len(),
            Properties { effect: Read, arguments, .. } => arguments.count(),
            _ => 0,
        }
    }

    /// Whether the reply can hold stored strings or elements, and so be of any size.
    pub fn returns_data(&self) -> bool {
        let Properties { rights, cost, .. } = self.properties();
        self.return_value || self.returned_max(0) > 0 || (cost != Lookup && rights != Rights::WRITE)
    }
}

fn of_sorted_set(op: &SortedSetOp) -> Properties<'_> {
    match op {
        SortedSetOp::Range(selection) => read(Merging, Range(selection.ranks), NOTHING),
        SortedSetOp::Count(_) | SortedSetOp::Rank { .. } => read(Merging, SEARCH, NOTHING),
        SortedSetOp::Add { members, condition, counts_updates: false } if condition.is_none() => {
            write(Add, Merging, Lookup, Scored(members))
        }
        SortedSetOp::Add { members, condition, .. } => {
            read_write(Add, merges_if(condition.is_none()), Lookup, Scored(members))
        }
        SortedSetOp::IncrBy { member, by, condition } => {
            let consistency = merges_if(condition.is_none() && by.to_increment().is_some());
            read_write(Increment, consistency, Lookup, Names(from_ref(member)))
        }
        // Two concurrent removals by rank must not remove the same member.
        SortedSetOp::Remove(selection) => {
            read_write(Change, merges_if(selection.ranks == IndexRange::ALL), SEARCH, NOTHING)
        }
        SortedSetOp::Pop(selection) => {
            read_write(Change, Conditional, Range(selection.ranks), NOTHING)
        }
    }
}

fn of_list(op: &ListOp) -> Properties<'_> {
    let first = |count| Range(IndexRange::first(count));
    match op {
        ListOp::Length => read(Conditional, Lookup, NOTHING),
        ListOp::Range(ranks) => read(Conditional, Range(*ranks), NOTHING),
        ListOp::Find { limit, .. } => read(Conditional, first(*limit), NOTHING),
        ListOp::Push(_, items) => write(Other, Atomic, Lookup, Values(items)),
        ListOp::Set(_, item) => write(Other, Atomic, Lookup, Values(from_ref(item))),
        ListOp::Trim(_) => write(Other, Atomic, SEARCH, NOTHING),
        ListOp::Pop(_, count) => read_write(Other, Atomic, first(*count), NOTHING),
        ListOp::Rotate { .. } => read_write(Other, Atomic, first(1), NOTHING),
        ListOp::Insert { item, .. } => read_write(Other, Atomic, SEARCH, Values(from_ref(item))),
        ListOp::Remove { .. } => read_write(Other, Atomic, SEARCH, NOTHING),
    }
}

impl<'a> Arguments<'a> {
    pub fn count(self) -> usize {
        match self {
            Names(all) | Values(all) => all.len(),
            Fields(all) => all.len(),
            Scored(all) => all.len(),
        }
    }

    /// Returns the size of a collection of these elements, as its limit counts it.
    pub fn collection_bytes(self) -> usize {
        match self {
            Names(all) | Values(all) => all.iter().map(|one| element_size(one, 0)).sum(),
            Fields(all) => all.iter().map(|(name, value)| element_size(name, value.len())).sum(),
            Scored(all) => all.iter().map(|(name, _)| element_size(name, Score::BYTES)).sum(),
        }
    }

    pub fn names(self) -> impl Iterator<Item = &'a Bytes> {
        (0..self.count()).map_while(move |at| match self {
            Names(all) => Some(&all[at]),
            Fields(all) => Some(&all[at].0),
            Scored(all) => Some(&all[at].0),
            Values(_) => None,
        })
    }

    /// Returns the values to which the limit on a value's size applies.
    pub fn values(self) -> impl Iterator<Item = &'a Bytes> {
        (0..self.count()).map_while(move |at| match self {
            Values(all) => Some(&all[at]),
            Fields(all) => Some(&all[at].1),
            Names(_) | Scored(_) => None,
        })
    }
}
