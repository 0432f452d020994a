//! The commands that read a key of any type, and those that write it under another name.

use bytes::Bytes;
use kvasir_core::redis::list::{ListEnd, ListOp};
use kvasir_core::redis::sorted_set::{AddCondition, IndexRange, Score, SortedSetOp};
use kvasir_core::redis::{
    CommandError, Condition, Expiry, KeyCommand, KeyLimits, KeyOp, OpResult, RedisKey, RedisType,
};
use kvasir_core::version::SiblingSet;

use crate::coordinator::request::InlineVec;
use crate::coordinator::request::transfer::TransferError;

pub(super) struct KeyContent {
    /// The operation that writes the value.
    pub write: KeyOp,
    pub expires_ms: Option<u64>,
}

pub(super) struct Snapshot {
    /// None if the key does not exist.
    pub content: Option<KeyContent>,
    pub fingerprint: Bytes,
}

pub(super) fn command(op: KeyOp, return_value: bool) -> KeyCommand {
    KeyCommand { op, condition: Condition::Always, return_value }
}

impl Snapshot {
    /// Unless `with_values` is set, these read only the type and TTL.
    pub fn commands(with_values: bool) -> InlineVec<KeyCommand> {
        let elements =
            |kind| command(KeyOp::GetElements(kind, (!with_values).then(Vec::new)), false);
        let items = if with_values { ListOp::Range(IndexRange::ALL) } else { ListOp::Length };
        let commands = [
            command(KeyOp::Watch, true),
            command(KeyOp::Get, with_values),
            elements(RedisType::Hash),
            elements(RedisType::Set),
            elements(RedisType::SortedSet),
            command(KeyOp::List(Box::new(items)), false),
        ];
        commands.into_iter().collect()
    }

    pub fn from_results(results: InlineVec<OpResult>) -> Self {
        let mut results = results.into_iter();
        let [watch, lookup, hash, set, sorted_set, list] =
            std::array::from_fn(|_| results.next().unwrap_or_default());
        let write = lookup.kind.map(|kind| match kind {
            RedisType::String => KeyOp::Set(lookup.value.unwrap_or_default(), Expiry::Never),
            RedisType::Hash => {
                let fields = hash.elements.into_iter();
                KeyOp::SetFields(
                    fields.map(|(name, value)| (name, value.unwrap_or_default())).collect(),
                )
            }
            RedisType::Set => {
                KeyOp::AddMembers(set.elements.into_iter().map(|(name, _)| name).collect())
            }
            RedisType::SortedSet => {
                let scored =
                    |(name, score): (_, Option<Bytes>)| Some((name, Score::decode(&score?)?));
                let members = sorted_set.elements.into_iter().filter_map(scored).collect();
                let condition = AddCondition::default();
                KeyOp::SortedSet(
                    SortedSetOp::Add { members, condition, counts_updates: false }.into(),
                )
            }
            RedisType::List => {
                let items = list.elements.into_iter().map(|(item, _)| item).collect();
                KeyOp::List(ListOp::Push(ListEnd::Tail, items).into())
            }
        });
        let content = write.map(|write| KeyContent { write, expires_ms: lookup.expires_ms });
        Self { content, fingerprint: watch.value.unwrap_or_default() }
    }
}

impl KeyContent {
    /// Returns the commands that replace any key with this content.
    pub fn commands(&self) -> [KeyCommand; 3] {
        // A persistent key must not get the default TTL of the bucket.
        let ttl = KeyOp::SetExpiry(self.expires_ms.map_or(Expiry::Never, Expiry::At));
        [KeyOp::Delete, self.write.clone(), ttl].map(|op| command(op, false))
    }

    /// Rejects content above the write limits, which merges or earlier, higher limits can produce.
    pub fn check_limits(&self, limits: KeyLimits) -> Result<(), TransferError> {
        let mut empty = RedisKey::from_set(&SiblingSet::new(), 0).with_limits(limits);
        let result = empty.apply(&command(self.write.clone(), false));
        match (result.error, &self.write) {
            (Some(error), _) => Err(TransferError::TooLarge(error)),
            (_, KeyOp::Set(value, _)) if value.len() > limits.value_max_bytes => {
                Err(TransferError::TooLarge(CommandError::ValueTooLarge))
            }
            _ => Ok(()),
        }
    }
}
