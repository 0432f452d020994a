//! Runs sorted-set operations on a key.
//!
//! A member is stored and merged like a hash field whose value is the score, so the last write wins
//! and an add survives a concurrent remove. Increments by whole numbers are counter increments,
//! which add up. Other increments rewrite the score, and so must be atomic.

use bytes::Bytes;

use super::{RedisKey, ValueCell, element_size};
use crate::redis::sorted_set::{AddCondition, MemberFilter, Score, Selection, SortedSetOp};
use crate::redis::{CommandError, OpResult, RedisType};

impl ValueCell {
    /// Returns the score without its increments. A member that has only increments starts at 0.
    fn written_score(&self) -> Score {
        self.text.as_deref().and_then(Score::decode).unwrap_or_default()
    }

    pub(super) fn score(&self) -> Score {
        self.written_score().with_increments(self.sum)
    }
}

impl RedisKey {
    /// Executes `op`. On error, the key is unchanged.
    pub(super) fn execute_on_sorted_set(
        &mut self,
        op: &SortedSetOp,
        result: &mut OpResult,
    ) -> Result<(), CommandError> {
        self.check_type(RedisType::SortedSet)?;
        match op {
            SortedSetOp::Add { members, condition, counts_updates } => {
                let (added, updated) = self.add_scored(members, *condition)?;
                result.count = added + if *counts_updates { updated } else { 0 };
            }
            SortedSetOp::IncrBy { member, by, condition } => {
                result.value = self.add_to_score(member, *by, *condition)?.map(Score::encode);
            }
            SortedSetOp::Count(filter) => result.count = self.matching(filter).count() as u64,
            SortedSetOp::Rank { member, descending } => {
                let Some(score) = self.score(member) else { return Ok(()) };
                let precedes = |other: &(Score, &Bytes)| match descending {
                    true => *other > (score, member),
                    false => *other < (score, member),
                };
                result.count = self.scores().filter(precedes).count() as u64;
                result.value = Some(score.encode());
            }
            SortedSetOp::Range(selection) => result.elements = self.select(selection),
            SortedSetOp::Remove(selection) | SortedSetOp::Pop(selection) => {
                let selected = self.select(selection);
                let names = Vec::from_iter(selected.iter().map(|(name, _)| name.clone()));
                result.count = self.remove(&names);
                if matches!(op, SortedSetOp::Pop(_)) {
                    result.elements = selected;
                }
            }
        }
        Ok(())
    }

    /// Returns the members of a sorted set with their scores, sorted by name.
    pub fn scores(&self) -> impl Iterator<Item = (Score, &Bytes)> {
        self.elements.iter().map(|(name, cell)| (cell.score(), name))
    }

    fn score(&self, member: &Bytes) -> Option<Score> {
        self.elements.get(member).map(ValueCell::score)
    }

    fn matching(&self, filter: &MemberFilter) -> impl Iterator<Item = (Score, &Bytes)> {
        self.scores().filter(move |(score, name)| filter.matches(*score, name))
    }

    /// Returns the selected members in order. Only they are sorted; finding them takes linear time.
    fn select(&self, selection: &Selection) -> Vec<(Bytes, Option<Bytes>)> {
        let mut members = Vec::from_iter(self.matching(&selection.filter));
        let ranks = selection.ranks.within(members.len());
        let order = |a: &(Score, &Bytes), b: &(Score, &Bytes)| match selection.descending {
            true => b.cmp(a),
            false => a.cmp(b),
        };
        for (split, candidates) in [(ranks.end, members.len()), (ranks.start, ranks.end)] {
            if (1..candidates).contains(&split) {
                members[..candidates].select_nth_unstable_by(split, order);
            }
        }
        let selected = &mut members[ranks];
        selected.sort_unstable_by(order);
        selected.iter().map(|(score, name)| ((*name).clone(), Some(score.encode()))).collect()
    }

    /// Sets scores, and returns how many members were added and how many scores changed.
    fn add_scored(
        &mut self,
        members: &[(Bytes, Score)],
        condition: AddCondition,
    ) -> Result<(u64, u64), CommandError> {
        let is_added = |name: &&Bytes| !condition.only_existing && self.score(name).is_none();
        let added = members.iter().map(|(name, _)| name).filter(is_added);
        let size = |name| element_size(name, &ValueCell::default()) + Score::BYTES;
        self.check_capacity(added.map(size).sum())?;
        let (mut added, mut updated) = (0, 0);
        for (name, score) in members {
            let old = self.score(name);
            // An unchanged score is written too, so that it survives a concurrent remove.
            if condition.allows(old, *score) {
                added += u64::from(old.is_none());
                updated += u64::from(old.is_some_and(|old| old != *score));
                self.insert(RedisType::SortedSet, name, ValueCell::new(score.encode()));
            }
        }
        Ok((added, updated))
    }

    /// Returns the member's new score, or `None` if the condition does not hold.
    fn add_to_score(
        &mut self,
        member: &Bytes,
        by: Score,
        condition: AddCondition,
    ) -> Result<Option<Score>, CommandError> {
        let old = self.score(member);
        if old.is_some() && condition.only_new {
            return Ok(None);
        }
        let new = old.unwrap_or_default().checked_add(by).ok_or(CommandError::NotFinite)?;
        if !condition.allows(old, new) {
            return Ok(None);
        }
        if let Some(by) = by.to_increment().filter(|_| !self.atomic) {
            let cell = self.element_counter(RedisType::SortedSet, member)?;
            cell.add(by.into());
            return Ok(Some(cell.score()));
        }
        // Keep earlier increments apart, as `add_to_text` does, unless that rounds differently.
        let split = self.elements.get(member).filter(|_| self.atomic).and_then(|cell| {
            let written = cell.written_score().checked_add(by)?;
            (written.with_increments(cell.sum) == new).then_some((written, cell.sum))
        });
        let (written, sum) = split.unwrap_or((new, None));
        self.add_scored(&[(member.clone(), written)], AddCondition::default())?;
        self.elements.entry(member.clone()).or_default().sum = sum;
        Ok(Some(new))
    }
}
