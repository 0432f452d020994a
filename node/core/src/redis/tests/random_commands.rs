//! Random commands of all types. The sequence for a seed never changes, since [`super::recorded`]
//! knows its outcome.

use std::ops::Bound;

use xxhash_rust::xxh3::xxh3_64;

use super::list::{ListEnd, ListOp};
use super::sorted_set::{AddCondition, MemberFilter, Selection, SortedSetOp};
use super::*;

pub(crate) struct CommandGenerator(pub u64);

impl CommandGenerator {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = xxh3_64(&self.0.to_le_bytes());
        self.0 % end
    }

    pub fn one_in(&mut self, chances: u64) -> bool {
        self.below(chances) == 0
    }

    fn signed(&mut self) -> i64 {
        self.below(13) as i64 - 6
    }

    fn name(&mut self) -> Bytes {
        self.below(60).to_string().into()
    }

    fn several<T>(&mut self, one: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..=self.below(12)).map(|_| one(self)).collect()
    }

    fn score(&mut self) -> Score {
        (self.signed() as f64 / 2.0).try_into().unwrap()
    }

    fn ranks(&mut self) -> IndexRange {
        if self.one_in(3) {
            IndexRange::ALL
        } else {
            IndexRange { start: self.signed(), stop: self.signed() }
        }
    }

    fn bound<T>(&mut self, value: impl Fn(&mut Self) -> T) -> Bound<T> {
        match self.below(5) {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Included(value(self)),
            _ => Bound::Excluded(value(self)),
        }
    }

    fn end(&mut self) -> ListEnd {
        if self.one_in(2) { ListEnd::Head } else { ListEnd::Tail }
    }

    fn expiry(&mut self) -> Expiry {
        [Expiry::Keep, Expiry::Never, Expiry::After(9), Expiry::After(2_000)]
            [self.below(4) as usize]
    }

    /// Returns a command that is mostly for the type with the number `usual`.
    pub fn command(&mut self, usual: u64) -> KeyCommand {
        let op = match if self.one_in(8) { self.below(10) } else { usual } {
            0 => self.on_string(),
            1 => self.on_elements(RedisType::Hash),
            2 => self.on_elements(RedisType::Set),
            3 => self.on_elements(RedisType::SortedSet),
            4 => KeyOp::List(self.on_list().into()),
            5 => KeyOp::Delete,
            6 => KeyOp::GetTtl,
            _ => {
                return KeyCommand::from(KeyOp::SetExpiry(self.expiry()))
                    .only_if(Condition::Present);
            }
        };
        KeyCommand { return_value: matches!(op, KeyOp::Set(..)) && self.one_in(2), ..op.into() }
    }

    fn on_string(&mut self) -> KeyOp {
        match self.below(6) {
            0 => KeyOp::Set(self.name(), self.expiry()),
            1 => KeyOp::WriteRange(self.one_in(2).then_some(1), self.name()),
            2 => KeyOp::IncrByFloat(None, "0.5".into()),
            _ => KeyOp::IncrBy(None, self.signed()),
        }
    }

    fn on_elements(&mut self, kind: RedisType) -> KeyOp {
        match (self.below(12), kind) {
            (0, _) => KeyOp::GetElements(kind, None),
            (1, _) => KeyOp::GetElements(kind, Some(self.several(Self::name))),
            (2, _) => KeyOp::RemoveElements(kind, self.several(Self::name)),
            (_, RedisType::Set) => KeyOp::AddMembers(self.several(Self::name)),
            (_, RedisType::SortedSet) => KeyOp::SortedSet(self.on_sorted_set().into()),
            (3, _) => KeyOp::SetFields(self.several(|random| (random.name(), random.name()))),
            (4, _) => KeyOp::SetFieldIfAbsent(self.name(), "text".into()),
            (5, _) => KeyOp::IncrByFloat(Some(self.name()), "0.5".into()),
            _ => KeyOp::IncrBy(Some(self.name()), self.signed()),
        }
    }

    fn on_sorted_set(&mut self) -> SortedSetOp {
        let [only_new, only_existing, only_greater, only_less] = [12; 4].map(|n| self.one_in(n));
        let condition = AddCondition { only_new, only_existing, only_greater, only_less };
        let filter = match self.below(3) {
            0 => MemberFilter::All,
            1 => MemberFilter::Scores(self.bound(Self::score), self.bound(Self::score)),
            _ => MemberFilter::Names(self.bound(Self::name), self.bound(Self::name)),
        };
        let (descending, counts_updates, score) = (self.one_in(2), self.one_in(2), self.score());
        let selection = Selection { filter, descending, ranks: self.ranks() };
        match self.below(16) {
            0..3 => {
                let members = self.several(|random| (random.name(), score));
                SortedSetOp::Add { members, condition, counts_updates }
            }
            3..6 => SortedSetOp::Range(selection),
            6 => SortedSetOp::Count(selection.filter),
            7 => SortedSetOp::Rank { member: self.name(), descending },
            8 => SortedSetOp::Remove(selection),
            9 => SortedSetOp::Pop(selection),
            _ => SortedSetOp::IncrBy { member: self.name(), by: score, condition },
        }
    }

    fn on_list(&mut self) -> ListOp {
        let (item, from, limit) = (self.name(), self.end(), self.below(4));
        match self.below(12) {
            0 => ListOp::Range(self.ranks()),
            1 => ListOp::Find { item, from, depth: self.below(99), skip: self.below(2), limit },
            2 => ListOp::Pop(from, limit),
            3 => ListOp::Rotate { from, to: self.end() },
            4 => ListOp::Set(self.signed(), item),
            5 | 6 => ListOp::Insert { item, pivot: self.name(), side: from },
            7 => ListOp::Remove { item, from, limit },
            8 => ListOp::Trim(self.ranks()),
            _ => ListOp::Push(from, self.several(Self::name)),
        }
    }
}
