//! What clients send and are told, and how the real functions run it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvasir_core::atomic::Draft;
use kvasir_core::version::{
    Context, Digest, Etag, Key, Kind, Leaf, Only, Payload, SiblingSet, Step, Until, What,
};

/// The field that increments share where every other write has a name of its own.
pub const SUM: Bytes = Bytes::from_static(b"sum");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// GET, HGETALL or SMEMBERS.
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
    /// A script that sets the key if it is as the client last saw it.
    CompareAndSet,
    /// A script that deletes it on the same condition.
    Release,
    /// A script that reads a field, deletes it, and writes its value under a new name.
    RenameField,
    /// DEL, SADD and EXPIRE in one transaction.
    Recreate,
    Watch,
    /// A SET in a transaction, after the last WATCH that was answered.
    Exec,
    /// HTTP, with the context that the client last saw.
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
}

/// A key as a client sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Shown {
    pub content: Content,
    pub ends_ms: Option<u64>,
}

/// Each command reports the whole key before and after it, as a script could. That leaves few orders to explain a history.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub found: Shown,
    pub left: Shown,
    pub etag: Option<Etag>,
    pub context: Context,
    /// Of a WATCH.
    pub digest: Option<Digest>,
}

#[derive(Clone, Debug)]
pub struct Command {
    /// Its index in the history.
    pub id: usize,
    pub verb: Verb,
    pub atomic: bool,
    /// Of a field or member.
    pub name: Bytes,
    pub ends_ms: Option<u64>,
    /// The last answer that any client got.
    pub seen: Answer,
    /// The last WATCH that was answered, with its digest.
    pub watch: Option<(usize, Digest)>,
}

impl Shown {
    pub fn of_key(key: &Key) -> Self {
        let parts = || key.parts().map(|(name, value)| (name.clone(), value));
        let content = match key.kind() {
            None => Content::Absent,
            Some(Kind::Text) => Content::Text(key.value().expect("a string has a value")),
            Some(Kind::Hash) => Content::Hash(parts().collect()),
            Some(Kind::Set) => Content::Set(parts().map(|(name, _)| name).collect()),
        };
        Self { content, ends_ms: key.ends_ms() }
    }

    fn of_siblings(set: &SiblingSet, now_ms: u64) -> Self {
        let groups = set.view(now_ms).groups;
        let Some(first) = groups.first() else { return Self::default() };
        let values = groups.iter().filter_map(|group| group.sibling.payload.value().cloned());
        Self { content: Content::Set(values.collect()), ends_ms: first.expires_ms }
    }
}

impl Answer {
    /// To an HTTP read in a bucket with siblings.
    pub fn of_siblings(set: &SiblingSet, now_ms: u64) -> Self {
        let (found, etag) = (Shown::of_siblings(set, now_ms), set.view(now_ms).etag());
        Self { left: found.clone(), found, etag, context: set.context().clone(), digest: None }
    }
}

impl Command {
    /// What it writes or adds: a bit of its own, so that a sum tells which commands it includes.
    pub fn number(&self) -> i64 {
        1 << self.id
    }

    pub fn value(&self) -> Bytes {
        self.number().to_string().into()
    }

    pub fn payload(&self) -> Payload {
        Payload::Value { bytes: self.value(), content_type: None }
    }

    pub fn run_atomically(&self, draft: &mut Draft) -> Answer {
        if draft.terms().keeps_siblings {
            return self.run_on_siblings(draft);
        }
        let digest = matches!(self.verb, Verb::Watch | Verb::Exec).then(|| draft.set().digest());
        let answer = draft.update(|key| self.run(key, digest));
        Answer { digest: digest.filter(|_| self.verb == Verb::Watch), ..answer }
    }

    pub fn run(&self, key: &mut Key, digest: Option<Digest>) -> Answer {
        let found = Shown::of_key(key);
        for (what, only) in self.steps(&found, digest) {
            key.take(&Step { what, only, shows: self.verb == Verb::GetDel });
        }
        Answer { found, left: Shown::of_key(key), ..Answer::default() }
    }

    fn run_on_siblings(&self, draft: &mut Draft) -> Answer {
        let now_ms = draft.terms().now_ms;
        let before = Answer::of_siblings(draft.set(), now_ms);
        let matches = before.etag.is_some() && before.etag == self.seen.etag;
        let (payload, ends_ms) = match self.verb {
            Verb::PutIfNoneMatch if before.etag.is_none() => (self.payload(), self.ends_ms),
            Verb::PutIfMatch if matches => (self.payload(), self.ends_ms),
            Verb::DeleteIfMatch if matches => (Payload::Tombstone, None),
            _ => return before,
        };
        draft.write(before.context, vec![Leaf { payload, ends_ms, stamp: None }]);
        Answer { found: before.found, ..Answer::of_siblings(draft.set(), now_ms) }
    }

    fn steps(&self, found: &Shown, digest: Option<Digest>) -> Vec<(What, Only)> {
        let (name, until) = (self.name.clone(), self.ends_ms.map_or(Until::Ever, Until::Time));
        let is_as_seen = found.content == self.seen.left.content;
        let is_watched = self.watch.is_some_and(|(_, watched)| Some(watched) == digest);
        let always =
            |steps: Vec<What>| steps.into_iter().map(|what| (what, Only::Always)).collect();
        let what = match self.verb {
            Verb::SetNx => return vec![(What::Set(self.value(), until), Only::Absent)],
            Verb::GetDel => return vec![(What::Delete, Only::Present)],
            Verb::Expire => return vec![(What::Live(until), Only::Present)],
            Verb::Persist => return vec![(What::Live(Until::Ever), Only::Ending)],
            Verb::Recreate => {
                return always(vec![What::Delete, What::Members(vec![name]), What::Live(until)]);
            }
            Verb::RenameField => {
                let Content::Hash(fields) = &found.content else { return Vec::new() };
                let Some(value) = fields.get(&name) else { return Vec::new() };
                let write = What::Fields(vec![(self.value(), value.clone())]);
                return always(vec![What::Remove(Kind::Hash, vec![name]), write]);
            }
            Verb::Set => What::Set(self.value(), until),
            Verb::CompareAndSet if is_as_seen => What::Set(self.value(), until),
            Verb::Exec if is_watched => What::Set(self.value(), until),
            Verb::SetKeepTtl => What::Set(self.value(), Until::Kept),
            Verb::Append => What::Write(None, format!("+{}", self.id).into()),
            Verb::IncrBy => What::Add(None, self.number()),
            Verb::Del => What::Delete,
            Verb::Release if is_as_seen => What::Delete,
            Verb::HSet => What::Fields(vec![(name, self.value())]),
            Verb::HSetNx => What::NewField(name, self.value()),
            Verb::HIncrBy => What::Add(Some(name), self.number()),
            Verb::HDel => What::Remove(Kind::Hash, vec![name]),
            Verb::SAdd => What::Members(vec![name]),
            Verb::SRem => What::Remove(Kind::Set, vec![name]),
            Verb::SPop => What::Pop(1, self.id as u64),
            _ => What::Look,
        };
        always(vec![what])
    }
}
