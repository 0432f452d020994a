//! The commands that read a key of any type, and those that write it under another name.

use bytes::Bytes;
use kvasir_core::redis::list::{ListEnd, ListOp};
use kvasir_core::redis::sorted_set::{AddCondition, SortedSetOp};
use kvasir_core::redis::{
    CommandError, Expiry, IndexRange, KeyCommand, KeyLimits, KeyOp, OpResult, Output, RedisType,
};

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

impl Snapshot {
    /// Unless `with_values` is set, these read only whether the key exists, and its TTL.
    pub fn commands(with_values: bool) -> InlineVec<KeyCommand> {
        let lookup = KeyCommand { return_value: with_values, ..KeyOp::Get.into() };
        let kinds = [RedisType::Hash, RedisType::Set, RedisType::SortedSet];
        let elements = kinds.map(|kind| KeyOp::GetElements(kind, None)).into_iter();
        let collections = elements.chain([KeyOp::List(ListOp::Range(IndexRange::ALL).into())]);
        let collections = collections.filter(|_| with_values).map(KeyCommand::from);
        let watch = KeyCommand::from(KeyOp::Watch).returning_value();
        [watch, lookup].into_iter().chain(collections).collect()
    }

    pub fn from_results(results: InlineVec<OpResult>) -> Self {
        let mut results = results.into_iter();
        let [watch, lookup] = std::array::from_fn(|_| results.next().unwrap_or_default());
        let collection = results.find_map(|result| match result.output {
            Output::Fields(fields) => Some(KeyOp::SetFields(fields)),
            Output::Members(members) => Some(KeyOp::AddMembers(members)),
            Output::Scored(members) => {
                let condition = AddCondition::default();
                let add = SortedSetOp::Add { members, condition, counts_updates: false };
                Some(KeyOp::SortedSet(add.into()))
            }
            Output::Items(items) => Some(KeyOp::List(ListOp::Push(ListEnd::Tail, items).into())),
            _ => None,
        });
        let string = || KeyOp::Set(lookup.previous.unwrap_or_default(), Expiry::Never);
        let write = lookup.kind.map(|_| collection.unwrap_or_else(string));
        let content = write.map(|write| KeyContent { write, expires_ms: lookup.expires_ms });
        let fingerprint =
            if let Output::Fingerprint(bytes) = watch.output { bytes } else { Bytes::new() };
        Self { content, fingerprint }
    }
}

impl KeyContent {
    /// Returns the commands that replace any key with this content.
    pub fn commands(&self) -> [KeyCommand; 3] {
        // A persistent key must not get the default TTL of the bucket.
        let ttl = KeyOp::SetExpiry(self.expires_ms.map_or(Expiry::Never, Expiry::At));
        [KeyOp::Delete, self.write.clone(), ttl].map(KeyCommand::from)
    }

    /// Returns about how much memory the content takes.
    pub fn bytes(&self) -> usize {
        match &self.write {
            KeyOp::Set(value, _) => value.len(),
            write => KeyCommand::from(write.clone()).properties().arguments.collection_bytes(),
        }
    }

    /// Rejects content above the write limits, which merges or earlier, higher limits can produce.
    pub fn check_limits(&self, limits: KeyLimits) -> Result<(), TransferError> {
        let (max_bytes, error) = match &self.write {
            KeyOp::Set(..) => (limits.value_max_bytes, CommandError::ValueTooLarge),
            _ => (limits.collection_max_bytes, CommandError::CollectionTooLarge),
        };
        (self.bytes() <= max_bytes).then_some(()).ok_or(TransferError::TooLarge(error))
    }
}
