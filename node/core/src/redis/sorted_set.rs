//! Sorted sets. Members are ordered by score, then by name.
//!
//! A member is stored and merged like a hash field whose value is the score, so the last write wins
//! and an add survives a concurrent remove. Increments by whole numbers are counter increments,
//! which add up. Other increments rewrite the score, and so must be atomic.

use std::borrow::Cow;
use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cell::{Cell, Update};
use super::elements::Elements;
use super::execution::{Execution, element_size};
use super::index_range::IndexRange;
use super::result::{CommandError, Output};
use super::score::Score;
use super::table::ScoreOrder;

/// A condition that each member meets or fails by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberFilter {
    All,
    Scores(Bound<Score>, Bound<Score>),
    Names(Bound<Bytes>, Bound<Bytes>),
}

impl MemberFilter {
    pub fn matches(&self, score: Score, name: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Scores(min, max) => (*min, *max).contains(&score),
            Self::Names(min, max) => {
                let [min, max] = [min, max].map(|bound| bound.as_ref().map(|name| &name[..]));
                RangeBounds::<[u8]>::contains(&(min, max), name)
            }
        }
    }
}

/// The members that match `filter`, in order, and of those the ones at `ranks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub filter: MemberFilter,
    pub descending: bool,
    pub ranks: IndexRange,
}

impl Selection {
    pub fn matching(filter: MemberFilter) -> Self {
        Self { filter, descending: false, ranks: IndexRange::ALL }
    }

    pub fn ranked(ranks: IndexRange, descending: bool) -> Self {
        Self { filter: MemberFilter::All, descending, ranks }
    }
}

/// The options of `ZADD` that make the write of a member depend on its current score.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddCondition {
    pub only_new: bool,
    pub only_existing: bool,
    pub only_greater: bool,
    pub only_less: bool,
}

impl AddCondition {
    pub fn is_none(self) -> bool {
        self == Self::default()
    }

    pub(super) fn allows(self, old: Option<Score>, new: Score) -> bool {
        old.map_or(!self.only_existing, |old| {
            !self.only_new && (!self.only_greater || new > old) && (!self.only_less || new < old)
        })
    }
}

/// An operation on a sorted set. The order of the variants is the wire format. Members are read and
/// removed by name with the operations that hashes and sets use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortedSetOp {
    /// Counts the new members, and with `counts_updates` also those whose score changed.
    Add {
        members: Vec<(Bytes, Score)>,
        condition: AddCondition,
        counts_updates: bool,
    },
    /// Returns the new score as the value, unless the condition failed.
    IncrBy {
        member: Bytes,
        by: Score,
        condition: AddCondition,
    },
    Range(Selection),
    Count(MemberFilter),
    /// Counts the members that precede this one, and returns its score as the value.
    Rank {
        member: Bytes,
        descending: bool,
    },
    /// Removes and counts members.
    Remove(Selection),
    /// Removes and returns members.
    Pop(Selection),
}

pub(super) fn get(set: &Elements, names: Option<&[Bytes]>) -> Output {
    match names {
        Some(names) => {
            Output::Scores(names.iter().map(|name| set.get(name).map(Cell::score)).collect())
        }
        None => {
            Output::Scored(set.iter().map(|(name, cell)| (name.clone(), cell.score())).collect())
        }
    }
}

pub(super) fn execute(
    set: &mut Elements,
    op: &SortedSetOp,
    run: &mut Execution,
) -> Result<Output, CommandError> {
    Ok(match op {
        SortedSetOp::Add { members, condition, counts_updates } => {
            let (added, updated) = add(set, members, *condition, run)?;
            Output::Count(added + if *counts_updates { updated } else { 0 })
        }
        SortedSetOp::IncrBy { member, by, condition } => {
            Output::Score(increment(set, member, *by, *condition, run)?)
        }
        SortedSetOp::Count(filter) => Output::Count(matching(set, filter, run).1.len() as u64),
        SortedSetOp::Rank { member, descending } => Output::Rank(set.get(member).map(|cell| {
            let score = cell.score();
            let rank =
                set.by_score().partition_point(|other| (other.0, &other.1) < (score, member));
            ((if *descending { set.len() - 1 - rank } else { rank }) as u64, score)
        })),
        SortedSetOp::Range(selection) => Output::Scored(select(set, selection, run)),
        SortedSetOp::Remove(selection) => {
            let selected = select(set, selection, run);
            Output::Count(set.remove(selected.iter().map(|(name, _)| name)))
        }
        SortedSetOp::Pop(selection) => {
            let selected = select(set, selection, run);
            set.remove(selected.iter().map(|(name, _)| name));
            Output::Scored(selected)
        }
    })
}

/// Returns an order in which the matching members are consecutive, and their ranks in it.
fn matching<'a>(
    set: &'a Elements,
    filter: &MemberFilter,
    run: &mut Execution,
) -> (Cow<'a, ScoreOrder>, Range<usize>) {
    let order = set.by_score();
    let scores = || order.keys().map(|(score, _)| score);
    let ranks = match filter {
        MemberFilter::All => 0..order.len(),
        MemberFilter::Scores(min, max) => order.ranks_by((*min, *max), |(score, _)| score),
        MemberFilter::Names(min, max) if scores().next() == scores().next_back() => {
            order.ranks_by::<Bytes>((min.as_ref(), max.as_ref()), |(_, name)| name)
        }
        // With differing scores, a range of names is scattered.
        MemberFilter::Names(..) => {
            run.scanned = true;
            let found = order.keys().filter(|(score, name)| filter.matches(*score, name));
            let found: ScoreOrder = found.map(|member| (member.clone(), ())).collect();
            let all = 0..found.len();
            return (Cow::Owned(found), all);
        }
    };
    (Cow::Borrowed(order), ranks)
}

fn select(set: &Elements, selection: &Selection, run: &mut Execution) -> Vec<(Bytes, Score)> {
    let (order, found) = matching(set, &selection.filter, run);
    let Range { start, end } = selection.ranks.within(found.len());
    let members = |ranks| order.slice(ranks).map(|((score, name), ())| (name.clone(), *score));
    match selection.descending {
        true => members(found.end - end..found.end - start).rev().collect(),
        false => members(found.start + start..found.start + end).collect(),
    }
}

/// Sets scores, and returns how many members were added and how many scores changed.
fn add(
    set: &mut Elements,
    members: &[(Bytes, Score)],
    condition: AddCondition,
    run: &Execution,
) -> Result<(u64, u64), CommandError> {
    let new =
        members.iter().filter(|(name, _)| !condition.only_existing && set.get(name).is_none());
    run.check_growth(set.bytes(), new.map(|(name, _)| element_size(name, Score::BYTES)).sum())?;
    let (mut added, mut updated) = (0, 0);
    for (name, score) in members {
        let old = set.get(name).map(Cell::score);
        // An unchanged score is written too, so that it survives a concurrent remove.
        if condition.allows(old, *score) {
            added += u64::from(old.is_none());
            updated += u64::from(old.is_some_and(|old| old != *score));
            set.rewrite(name, Cell::new(score.encode()));
        }
    }
    Ok((added, updated))
}

/// Returns the member's new score, or `None` if the condition does not hold.
fn increment(
    set: &mut Elements,
    member: &Bytes,
    by: Score,
    condition: AddCondition,
    run: &Execution,
) -> Result<Option<Score>, CommandError> {
    let cell = set.get(member);
    let old = cell.map(Cell::score);
    if old.is_some() && condition.only_new {
        return Ok(None);
    }
    let new = old.unwrap_or_default().checked_add(by).ok_or(CommandError::NotFinite)?;
    if !condition.allows(old, new) {
        return Ok(None);
    }
    let update = match by.to_increment().filter(|_| !run.is_atomic) {
        Some(by) => Update::Increment(by.into()),
        None => {
            // Keep earlier increments apart, as `add_integer` does, unless that rounds differently.
            let split = cell.filter(|_| run.is_atomic).and_then(|cell| {
                Some(cell.with_text(cell.written_score().checked_add(by)?.encode()))
            });
            let split = split.filter(|cell| cell.score() == new);
            Update::Rewrite(split.unwrap_or_else(|| Cell::new(new.encode())))
        }
    };
    set.update(member, update, run)?;
    Ok(set.get(member).map(Cell::score))
}
