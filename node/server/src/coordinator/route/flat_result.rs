//! The wire format of a command's result. It has the same fields for all operations, so reading it
//! takes the command.

use bytes::Bytes;
use kvasir_core::redis::list::ListOp;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::redis::sorted_set::SortedSetOp;
use kvasir_core::redis::{CommandError, KeyOp, OpResult, Output, RedisType, Score};
use serde::{Deserialize, Serialize};

/// The length of a withheld result, which also has a size error.
const WITHHELD: u64 = u64::MAX;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlatResult {
    present: bool,
    value: Option<Bytes>,
    expires_ms: Option<u64>,
    applied: bool,
    length: u64,
    kind: Option<RedisType>,
    /// Names and values. A name that the command gave may be left empty.
    elements: Vec<(Bytes, Option<Bytes>)>,
    count: u64,
    error: Option<CommandError>,
}

impl From<OpResult> for FlatResult {
    fn from(result: OpResult) -> Self {
        let (present, applied) = (result.was_present(), result.is_applied());
        let OpResult { kind, previous: value, expires_ms, length, output, scanned: _ } = result;
        let flat = Self { present, value, expires_ms, applied, length, kind, ..Self::default() };
        let (empty, encode) = (Bytes::new, Score::encode);
        match output {
            Output::Skipped | Output::Done | Output::Rank(None) => flat,
            Output::Failed(error) => Self { error: Some(error), ..flat },
            Output::Withheld => {
                Self { error: Some(CommandError::CollectionTooLarge), length: WITHHELD, ..flat }
            }
            Output::Count(count) | Output::SizeBytes(count) | Output::TtlMs(count) => {
                Self { count, ..flat }
            }
            Output::Found(found) => Self { count: found.into(), ..flat },
            Output::Integer(number) => Self { value: Some(number.to_string().into()), ..flat },
            Output::Decimal(text) | Output::Fingerprint(text) | Output::ScriptReply(text) => {
                Self { value: Some(text), ..flat }
            }
            Output::Item(value) => Self { value, ..flat },
            Output::Score(score) => Self { value: score.map(encode), ..flat },
            Output::Rank(Some((count, score))) => {
                Self { count, value: Some(encode(score)), ..flat }
            }
            Output::Values(all) => flat.with(all, |value| (empty(), value)),
            Output::Fields(all) => flat.with(all, |(name, value)| (name, Some(value))),
            Output::Membership(all) => flat.with(all, |is_member| (empty(), is_member.then(empty))),
            Output::Members(all) => flat.with(all, |name| (name, Some(empty()))),
            Output::Scores(all) => flat.with(all, |score| (empty(), score.map(encode))),
            Output::Scored(all) => flat.with(all, |(name, score)| (name, Some(encode(score)))),
            Output::Items(all) => flat.with(all, |item| (item, None)),
            Output::Page(count, page) => {
                Self { count, elements: Self::from(OpResult::from(*page)).elements, ..flat }
            }
            Output::Positions(all) => flat.with(all, |index| (index.to_string().into(), None)),
        }
    }
}

fn score(encoded: Option<Bytes>) -> Option<Score> {
    Score::decode(&encoded?)
}

impl FlatResult {
    fn with<T>(self, all: Vec<T>, flatten: impl Fn(T) -> (Bytes, Option<Bytes>)) -> Self {
        Self { elements: all.into_iter().map(flatten).collect(), ..self }
    }

    /// Returns `None` if this cannot be a result of `op`.
    pub fn into_result(mut self, op: &KeyOp) -> Option<OpResult> {
        let output = match self.error {
            _ if self.length == WITHHELD => return Some(Output::Withheld.into()),
            Some(error) => Output::Failed(error),
            // An aborted script has a reply too.
            None if self.applied || matches!(op, KeyOp::Script(_)) => self.take_output(op)?,
            None => Output::Skipped,
        };
        let Self { kind, value: previous, expires_ms, length, .. } = self;
        Some(OpResult { kind, previous, expires_ms, length, scanned: false, output })
    }

    fn take_all<T>(&mut self, read: impl Fn(Bytes, Option<Bytes>) -> Option<T>) -> Option<Vec<T>> {
        self.elements.drain(..).map(|(name, value)| read(name, value)).collect()
    }

    fn take_output(&mut self, op: &KeyOp) -> Option<Output> {
        let (count, name) = (self.count, |name, _| Some(name));
        let scored = |name, encoded| Some((name, score(encoded)?));
        Some(match op {
            KeyOp::Get | KeyOp::GetSize => Output::SizeBytes(count),
            KeyOp::GetTtl => Output::TtlMs(count),
            KeyOp::Set(..) | KeyOp::Delete | KeyOp::WriteRange(..) => Output::Done,
            KeyOp::SetExpiry(_) | KeyOp::RequireUnchanged(_) => Output::Done,
            KeyOp::Watch => self.value.take().map_or(Output::Done, Output::Fingerprint),
            KeyOp::Script(_) => self.value.take().map_or(Output::Skipped, Output::ScriptReply),
            KeyOp::IncrBy(..) => Output::Integer(parse_integer(&self.value.take()?)?),
            KeyOp::IncrByFloat(..) => Output::Decimal(self.value.take()?),
            KeyOp::SetFields(_) | KeyOp::SetFieldIfAbsent(..) => Output::Count(count),
            KeyOp::AddMembers(_) | KeyOp::RemoveElements(..) => Output::Count(count),
            KeyOp::Pop(..) => Output::Members(self.take_all(name)?),
            KeyOp::Scan { kind, .. } => {
                Output::Page(count, self.take_output(&KeyOp::GetElements(*kind, None))?.into())
            }
            KeyOp::GetElements(kind, None) | KeyOp::Sample { kind, .. } => match kind {
                RedisType::Set => Output::Members(self.take_all(name)?),
                RedisType::SortedSet => Output::Scored(self.take_all(scored)?),
                _ => Output::Fields(self.take_all(|name, value| Some((name, value?)))?),
            },
            KeyOp::GetElements(kind, Some(_)) => match kind {
                RedisType::Set => Output::Membership(self.take_all(|_, one| Some(one.is_some()))?),
                RedisType::SortedSet => Output::Scores(self.take_all(|_, one| Some(score(one)))?),
                _ => Output::Values(self.take_all(|_, value| Some(value))?),
            },
            KeyOp::SortedSet(op) => match **op {
                SortedSetOp::Add { .. } | SortedSetOp::Count(_) | SortedSetOp::Remove(_) => {
                    Output::Count(count)
                }
                SortedSetOp::IncrBy { .. } => Output::Score(score(self.value.take())),
                SortedSetOp::Rank { .. } => Output::Rank(Some(count).zip(score(self.value.take()))),
                SortedSetOp::Range(_) | SortedSetOp::Pop(_) => {
                    Output::Scored(self.take_all(scored)?)
                }
            },
            KeyOp::List(op) => match **op {
                ListOp::Length | ListOp::Push(..) | ListOp::Trim(_) => Output::Done,
                ListOp::Range(_) | ListOp::Pop(..) => Output::Items(self.take_all(name)?),
                ListOp::Find { .. } => {
                    Output::Positions(self.take_all(|at, _| parse_integer(&at)?.try_into().ok())?)
                }
                ListOp::Rotate { .. } => Output::Item(self.value.take()),
                ListOp::Set(..) | ListOp::Insert { .. } => Output::Found(count > 0),
                ListOp::Remove { .. } => Output::Count(count),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use kvasir_core::redis::list::ListEnd;
    use kvasir_core::redis::sorted_set::{AddCondition, Selection};
    use kvasir_core::redis::{Condition, IndexRange, KeyCommand, RedisKey};
    use kvasir_core::version::SiblingSet;

    use super::*;

    #[test]
    fn results_survive_the_wire() {
        let (name, by, from) = (|| Bytes::from("7"), Score::parse(b"1.5").unwrap(), ListEnd::Tail);
        let condition = AddCondition::default();
        let writes = [
            KeyOp::IncrBy(None, -3),
            KeyOp::IncrByFloat(Some(name()), name()),
            KeyOp::AddMembers(vec![name()]),
            KeyOp::SortedSet(SortedSetOp::IncrBy { member: name(), by, condition }.into()),
            KeyOp::List(ListOp::Push(from, vec![name(), name()]).into()),
        ];
        let mut ops = vec![
            KeyOp::Get,
            KeyOp::GetTtl,
            KeyOp::Delete,
            KeyOp::Pop(2, 0),
            KeyOp::SortedSet(SortedSetOp::Rank { member: name(), descending: true }.into()),
            KeyOp::SortedSet(SortedSetOp::Pop(Selection::ranked(IndexRange::ALL, true)).into()),
            KeyOp::List(ListOp::Find { item: name(), from, depth: 9, skip: 0, limit: 9 }.into()),
            KeyOp::List(ListOp::Rotate { from, to: from }.into()),
            KeyOp::List(ListOp::Set(1, name()).into()),
            KeyOp::List(ListOp::Pop(from, 2).into()),
        ];
        for kind in [RedisType::Hash, RedisType::Set, RedisType::SortedSet] {
            ops.extend(
                [None, Some(vec!["x".into(), name()])].map(|of| KeyOp::GetElements(kind, of)),
            );
        }
        for first in writes.iter().chain([&KeyOp::Delete]) {
            let mut key = RedisKey::from_set(&SiblingSet::new(), 0);
            key.apply(&first.clone().into());
            for op in ops.iter().chain(&writes) {
                let return_value = matches!(op, KeyOp::Get | KeyOp::Delete);
                let command =
                    KeyCommand { op: op.clone(), condition: Condition::Present, return_value };
                let result = OpResult { scanned: false, ..key.clone().apply(&command) };
                assert_eq!(
                    FlatResult::from(result.clone()).into_result(op),
                    Some(result),
                    "{op:?}"
                );
            }
        }
        let withheld = OpResult::from(Output::Withheld);
        assert_eq!(FlatResult::from(withheld.clone()).into_result(&KeyOp::Get), Some(withheld));
    }
}
