//! Client commands and their responses, executed with the production code.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvasir_core::atomic::Draft;
use kvasir_core::redis::list::{ListEnd, ListOp};
use kvasir_core::redis::sorted_set::{AddCondition, Selection, SortedSetOp};
use kvasir_core::redis::{Condition, Expiry, KeyCommand, KeyOp, PendingEntry, RedisKey, RedisType};
use kvasir_core::redis::{IndexRange, Score};
use kvasir_core::version::{Context, Digest, Etag, Payload, SiblingSet};

/// The name that HINCRBY and ZINCRBY use in histories where every other write uses a unique one.
pub const SUM: Bytes = Bytes::from_static(b"sum");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// A read of the whole key.
    Get,
    Set,
    SetNx,
    SetKeepTtl,
    Append,
    IncrBy,
    Del,
    GetDel,
    Expire,
    Persist,
    HSet,
    HSetNx,
    HIncrBy,
    HDel,
    SAdd,
    SRem,
    SPop,
    ZAdd,
    ZAddNx,
    ZIncrBy,
    ZRem,
    /// ZPOPMAX.
    ZPop,
    LPush,
    RPop,
    /// LTRIM to three items.
    LTrim,
    /// A script that sets the key if it is unchanged since the client's last response.
    CompareAndSet,
    /// A script that deletes the key if it is unchanged since the client's last response.
    Release,
    /// A script that reads a field, deletes it, and writes its value under a new name.
    RenameField,
    /// DEL, SADD and EXPIRE in one transaction.
    Recreate,
    Watch,
    /// A SET in a transaction, guarded by the last successful WATCH.
    Exec,
    /// An HTTP PUT with the causal context that the client last saw.
    Put,
    PutIfMatch,
    PutIfNoneMatch,
    DeleteIfMatch,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Content {
    #[default]
    Absent,
    Text(Bytes),
    Hash(BTreeMap<Bytes, Bytes>),
    /// The members of a set, or the values of a key with siblings.
    Set(BTreeSet<Bytes>),
    /// Scores are whole numbers, as text.
    SortedSet(BTreeMap<Bytes, Bytes>),
    List(Vec<Bytes>),
}

/// A key as a client sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyState {
    pub content: Content,
    pub expires_ms: Option<u64>,
}

/// The whole key before and after a command, as a script could report it. This much detail leaves
/// few possible linearizations of a history.
#[derive(Clone, Debug, Default)]
pub struct Response {
    pub before: KeyState,
    pub after: KeyState,
    pub etag: Option<Etag>,
    pub context: Context,
    /// Set only for WATCH.
    pub digest: Option<Digest>,
}

#[derive(Clone, Debug)]
pub struct Command {
    /// The command's index in the history.
    pub id: usize,
    pub verb: Verb,
    pub atomic: bool,
    /// The name of a field or member.
    pub name: Bytes,
    pub expires_ms: Option<u64>,
    /// The last response that any client received.
    pub last_response: Response,
    /// The id and digest of the last successful WATCH.
    pub watch: Option<(usize, Digest)>,
}

impl KeyState {
    pub fn from_key(key: &RedisKey) -> Self {
        let elements = || key.elements().map(|(name, value)| (name.clone(), value));
        let content = match key.kind() {
            None => Content::Absent,
            Some(RedisType::String) => Content::Text(key.value().expect("a string has a value")),
            Some(RedisType::Hash) => Content::Hash(elements().collect()),
            Some(RedisType::Set) => Content::Set(elements().map(|(name, _)| name).collect()),
            Some(RedisType::SortedSet) => {
                let text = |score| Bytes::from((f64::from(score) as i64).to_string());
                Content::SortedSet(
                    key.scores().map(|(score, name)| (name.clone(), text(score))).collect(),
                )
            }
            Some(RedisType::List) => Content::List(key.items().cloned().collect()),
            Some(RedisType::Stream) => unreachable!("the mode redis has no streams"),
        };
        Self { content, expires_ms: key.expires_ms() }
    }

    fn from_siblings(set: &SiblingSet, now_ms: u64) -> Self {
        let groups = set.view(now_ms).groups;
        let Some(first) = groups.first() else { return Self::default() };
        let values = groups.iter().filter_map(|group| group.sibling.payload.value().cloned());
        Self { content: Content::Set(values.collect()), expires_ms: first.expires_ms }
    }
}

impl Response {
    /// Returns the response to an HTTP read in a bucket with siblings.
    pub fn from_siblings(set: &SiblingSet, now_ms: u64) -> Self {
        let (found, etag) = (KeyState::from_siblings(set, now_ms), set.view(now_ms).etag());
        Self {
            after: found.clone(),
            before: found,
            etag,
            context: set.context().clone(),
            digest: None,
        }
    }
}

impl Command {
    /// Returns the number that the command writes or adds. Each command has its own bit, so a sum
    /// shows which commands it includes.
    pub fn number(&self) -> i64 {
        1 << self.id
    }

    pub fn value(&self) -> Bytes {
        self.number().to_string().into()
    }

    pub fn payload(&self) -> Payload {
        Payload::Value { bytes: self.value(), content_type: None }
    }

    pub fn run_atomically(&self, draft: &mut Draft) -> Response {
        if draft.params().keeps_siblings {
            return self.run_on_siblings(draft);
        }
        let digest = matches!(self.verb, Verb::Watch | Verb::Exec).then(|| draft.set().digest());
        let response = draft.update(|key| self.run(key, digest));
        Response { digest: digest.filter(|_| self.verb == Verb::Watch), ..response }
    }

    pub fn run(&self, key: &mut RedisKey, digest: Option<Digest>) -> Response {
        let before = KeyState::from_key(key);
        for (op, condition) in self.steps(&before, digest) {
            key.apply(&KeyCommand { op, condition, return_value: self.verb == Verb::GetDel });
        }
        Response { before, after: KeyState::from_key(key), ..Response::default() }
    }

    fn run_on_siblings(&self, draft: &mut Draft) -> Response {
        let now_ms = draft.params().now_ms;
        let before = Response::from_siblings(draft.set(), now_ms);
        let matches = before.etag.is_some() && before.etag == self.last_response.etag;
        let (payload, expires_ms) = match self.verb {
            Verb::PutIfNoneMatch if before.etag.is_none() => (self.payload(), self.expires_ms),
            Verb::PutIfMatch if matches => (self.payload(), self.expires_ms),
            Verb::DeleteIfMatch if matches => (Payload::Tombstone, None),
            _ => return before,
        };
        draft.write(before.context, vec![PendingEntry { payload, expires_ms, timestamp: None }]);
        Response { before: before.before, ..Response::from_siblings(draft.set(), now_ms) }
    }

    fn steps(&self, before: &KeyState, digest: Option<Digest>) -> Vec<(KeyOp, Condition)> {
        let (name, expiry) = (self.name.clone(), self.expires_ms.map_or(Expiry::Never, Expiry::At));
        let is_unchanged = before.content == self.last_response.after.content;
        let is_watched = self.watch.is_some_and(|(_, watched)| Some(watched) == digest);
        let always =
            |steps: Vec<KeyOp>| steps.into_iter().map(|op| (op, Condition::Always)).collect();
        let op = match self.verb {
            Verb::SetNx => return vec![(KeyOp::Set(self.value(), expiry), Condition::Absent)],
            Verb::GetDel => return vec![(KeyOp::Delete, Condition::Present)],
            Verb::Expire => return vec![(KeyOp::SetExpiry(expiry), Condition::Present)],
            Verb::Persist => return vec![(KeyOp::SetExpiry(Expiry::Never), Condition::HasTtl)],
            Verb::Recreate => {
                return always(vec![
                    KeyOp::Delete,
                    KeyOp::AddMembers(vec![name]),
                    KeyOp::SetExpiry(expiry),
                ]);
            }
            Verb::RenameField => {
                let Content::Hash(fields) = &before.content else { return Vec::new() };
                let Some(value) = fields.get(&name) else { return Vec::new() };
                let write = KeyOp::SetFields(vec![(self.value(), value.clone())]);
                return always(vec![KeyOp::RemoveElements(RedisType::Hash, vec![name]), write]);
            }
            Verb::Set => KeyOp::Set(self.value(), expiry),
            Verb::CompareAndSet if is_unchanged => KeyOp::Set(self.value(), expiry),
            Verb::Exec if is_watched => KeyOp::Set(self.value(), expiry),
            Verb::SetKeepTtl => KeyOp::Set(self.value(), Expiry::Keep),
            Verb::Append => KeyOp::WriteRange(None, format!("+{}", self.id).into()),
            Verb::IncrBy => KeyOp::IncrBy(None, self.number()),
            Verb::Del => KeyOp::Delete,
            Verb::Release if is_unchanged => KeyOp::Delete,
            Verb::HSet => KeyOp::SetFields(vec![(name, self.value())]),
            Verb::HSetNx => KeyOp::SetFieldIfAbsent(name, self.value()),
            Verb::HIncrBy => KeyOp::IncrBy(Some(name), self.number()),
            Verb::HDel => KeyOp::RemoveElements(RedisType::Hash, vec![name]),
            Verb::SAdd => KeyOp::AddMembers(vec![name]),
            Verb::SRem => KeyOp::RemoveElements(RedisType::Set, vec![name]),
            Verb::SPop => KeyOp::Pop(1, self.id as u64),
            Verb::ZAdd | Verb::ZAddNx | Verb::ZIncrBy | Verb::ZPop => {
                KeyOp::SortedSet(self.sorted_set_op().into())
            }
            Verb::ZRem => KeyOp::RemoveElements(RedisType::SortedSet, vec![name]),
            Verb::LPush => KeyOp::List(ListOp::Push(ListEnd::Head, vec![self.value()]).into()),
            Verb::RPop => KeyOp::List(ListOp::Pop(ListEnd::Tail, 1).into()),
            Verb::LTrim => KeyOp::List(ListOp::Trim(IndexRange { start: 0, stop: 2 }).into()),
            _ => KeyOp::Get,
        };
        always(vec![op])
    }

    fn sorted_set_op(&self) -> SortedSetOp {
        let (member, score) = (self.name.clone(), Score::try_from(self.number() as f64).unwrap());
        let condition =
            AddCondition { only_new: self.verb == Verb::ZAddNx, ..AddCondition::default() };
        match self.verb {
            Verb::ZIncrBy => SortedSetOp::IncrBy { member, by: score, condition },
            Verb::ZPop => {
                SortedSetOp::Pop(Selection::ranked(IndexRange { start: 0, stop: 0 }, true))
            }
            _ => SortedSetOp::Add {
                members: vec![(member, score)],
                condition,
                counts_updates: false,
            },
        }
    }
}
