//! A pop from a list or a sorted set, and how it is undone.

use super::command::KeyOp;
use super::index_range::IndexRange;
use super::list::{ListEnd, ListOp};
use super::resolve::RedisType;
use super::result::Output;
use super::sorted_set::{AddCondition, Selection, SortedSetOp};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pop {
    /// A list or a sorted set.
    pub kind: RedisType,
    /// The head of a sorted set has the lowest score.
    pub end: ListEnd,
    /// From 1 to `i64::MAX`.
    pub count: u64,
}

impl Pop {
    pub fn op(self) -> KeyOp {
        if self.kind == RedisType::List {
            return KeyOp::List(ListOp::Pop(self.end, self.count).into());
        }
        let ranks = IndexRange { start: 0, stop: self.count as i64 - 1 };
        KeyOp::SortedSet(
            SortedSetOp::Pop(Selection::ranked(ranks, self.end == ListEnd::Tail)).into(),
        )
    }

    /// Returns the operation that reinserts what was popped. A member that has been added again
    /// keeps its new score.
    pub fn undo(self, popped: Output) -> Option<KeyOp> {
        match popped {
            Output::Items(mut items) => {
                items.reverse();
                Some(KeyOp::List(ListOp::Push(self.end, items).into()))
            }
            Output::Scored(members) => {
                let condition = AddCondition { only_new: true, ..AddCondition::default() };
                Some(KeyOp::SortedSet(
                    SortedSetOp::Add { members, condition, counts_updates: false }.into(),
                ))
            }
            _ => None,
        }
    }
}
