//! Reads and writes a key of a database in mode `serial`, as requests to its shard's leader.
//!
//! A key's version takes the place of its dot, so it decides the ETag and the token. A condition is
//! evaluated here after a read, and the write requires that the key has not changed since.

use bytes::Bytes;
use kvasir_commands::{Outcome, Reply, RequestBuilder, WholeKey, find};
use kvasir_core::redis::json::{self, Decoded};
use kvasir_core::redis::stream::WholeStream;
use kvasir_core::redis::{ELEMENT_OVERHEAD_BYTES, PendingEntry, Score};
use kvasir_core::ring::DATABASES;
use kvasir_core::version::{Context, Payload, RedisType, Sibling, SiblingSet, Ttl, Versioned};
use kvasir_shard::{Failure, Refusal};
use tokio::time::{Instant, timeout_at};

use crate::coordinator::request::conditions::Conditions;
use crate::coordinator::request::error::RequestError;
use crate::coordinator::request::{
    Acks, DeleteOutcome, GetOutcome, KeyOutcome, KeyRequest, PutOutcome, PutRequest, Responders,
};
use crate::coordinator::worker::Worker;
use crate::coordinator::worker::plan::Plan;
use crate::coordinator::write::put;
use crate::replica::HeldMemory;
use crate::replica::transfer::run_pass;

/// A request must fit a frame between nodes.
const REQUEST_MAX_BYTES: usize = 48 << 20;
/// Redis commands refuse later deadlines.
const TTL_MAX_MS: u64 = i64::MAX as u64 / 2;

/// One request for a key.
struct Call<'a> {
    worker: &'a Worker,
    plan: &'a Plan,
    database: u8,
    key: Bytes,
    deadline: Instant,
}

fn bad_value(reason: impl ToString) -> RequestError {
    RequestError::BadValue { reason: reason.to_string() }
}

/// Returns a record with its value, where that of a collection is JSON.
fn render(record: Versioned, elements: Vec<Bytes>, stream: Option<WholeStream>) -> SiblingSet {
    let pairs = || elements.as_chunks().0.iter();
    let value = match record.kind {
        RedisType::String => elements.first().cloned().unwrap_or_default(),
        RedisType::Hash => json::encode_hash(&Vec::from_iter(pairs().cloned().map(Into::into))),
        RedisType::Set => {
            let mut members = Vec::from_iter(&elements);
            members.sort_unstable();
            json::encode_set(members.into_iter())
        }
        RedisType::SortedSet => json::encode_sorted_set(
            pairs().filter_map(|[name, score]| Some((Score::decode(score)?, name))),
        ),
        RedisType::List => json::encode_list(elements.iter()),
        RedisType::Stream => json::encode_stream(stream.unwrap_or_default()),
    };
    with_value(record, value)
}

fn with_value(record: Versioned, value: Bytes) -> SiblingSet {
    if record.kind == RedisType::String {
        return Versioned { value: record.value.and(Some(value)), ..record }.into();
    }
    let set = SiblingSet::from(record);
    let (dot, sibling) = set.siblings().iter().next().expect("a record is one sibling");
    let payload = Payload::Value { bytes: value, content_type: Some(json::MEDIA_TYPE.to_owned()) };
    SiblingSet::delta(Context::new(), *dot, Sibling { payload, ..sibling.clone() })
        .in_incarnation(set.incarnation())
}

/// Returns the command that adds a collection's elements to an absent key, and its arguments.
fn adding_command(entries: Vec<PendingEntry>) -> (&'static str, Vec<Bytes>) {
    let (mut command, mut args) = ("", Vec::new());
    for entry in entries {
        let (adds, words) = match entry.payload {
            Payload::Field { name, value } => ("hset", vec![name, value]),
            Payload::Member(name) => ("sadd", vec![name]),
            Payload::Scored { name, score } => {
                let score = Score::decode(&score).map_or(f64::NAN, f64::from);
                ("zadd", vec![format!("{score:e}").into(), name])
            }
            Payload::List { items, .. } => ("rpush", items.to_tree().values().cloned().collect()),
            _ => continue,
        };
        command = adds;
        args.extend(words);
    }
    (command, args)
}

impl<'a> Call<'a> {
    fn new(worker: &'a Worker, plan: &'a Plan, deadline: Instant) -> Self {
        let database = DATABASES.iter().position(|name| name.as_bytes() == plan.key.bucket());
        let database = database.expect("only a database has this mode") as u8;
        Self { worker, plan, database, key: Bytes::copy_from_slice(plan.key.key()), deadline }
    }

    fn add(&self, request: &mut RequestBuilder, name: &'static str, args: Vec<Bytes>) {
        let args = Vec::from_iter([name.into(), self.key.clone()].into_iter().chain(args));
        request.command(self.database, find(name.as_bytes()).expect("a command"), &args);
    }

    fn error(&self, failure: Failure, may_write: bool) -> RequestError {
        let interrupted = |reason: String, may_be_stored| RequestError::Interrupted {
            required: self.plan.majority(),
            reason,
            may_be_stored,
        };
        match failure {
            Failure::Unknown | Failure::ReplyLost => {
                interrupted("the journal's leader did not answer in time".to_string(), may_write)
            }
            Failure::Refused(Refusal::DiskFull) => RequestError::DiskFull { may_be_stored: false },
            Failure::Refused(Refusal::Overloaded | Refusal::SlowLoads) => {
                RequestError::Overloaded { retry_after_ms: 100 }
            }
            Failure::Refused(Refusal::TooLarge(line)) => self.key_error(line.as_bytes()),
            Failure::Refused(refusal) => interrupted(refusal.to_string(), false),
        }
    }

    /// Takes an error line of Redis.
    fn key_error(&self, line: &[u8]) -> RequestError {
        let line = String::from_utf8_lossy(line);
        let cause = line.split_once(' ').map_or(&*line, |(_code, cause)| cause).trim_end();
        let (key, bucket) = (self.key.escape_ascii(), DATABASES[usize::from(self.database)]);
        bad_value(format!("the key '{key}' of {bucket}: {cause}"))
    }

    /// Runs a request and then reads the key. Returns `None` if a required stamp has changed.
    async fn send(
        &self,
        mut request: RequestBuilder,
        with_value: bool,
    ) -> Result<Option<WholeKey>, RequestError> {
        request.read_key(self.database, &self.key, with_value);
        let may_write = request.may_write();
        if Instant::now() >= self.deadline {
            return Err(self.plan.deadline_error(false));
        }
        let outcome =
            timeout_at(self.deadline, self.worker.leader.run(request.finish(), may_write));
        let outcome = outcome.await.map_err(|_| self.plan.deadline_error(may_write))?;
        let last = match Outcome::decode(outcome.map_err(|failure| self.error(failure, may_write))?)
        {
            Ok(Outcome::Aborted) => return Ok(None),
            Ok(Outcome::Replies(replies)) => replies.last(),
            Err(_) => None,
        };
        let Some(Reply::Resp(reply)) = last else {
            return Err(RequestError::unexpected_reply(may_write));
        };
        let (store, bytes) = (self.worker.replica.store(), reply.len());
        let decoded = run_pass(store, bytes, move || WholeKey::decode(&reply).ok_or(reply)).await?;
        decoded.map(Some).map_err(|line| self.key_error(&line))
    }

    async fn read(&self, with_value: bool) -> Result<WholeKey, RequestError> {
        let found = self.send(RequestBuilder::new(false), with_value).await?;
        found.ok_or_else(|| RequestError::unexpected_reply(false))
    }

    fn outcome(&self, set: SiblingSet, memory: HeldMemory) -> GetOutcome {
        // The leader has decided that the key is live.
        let expires_ms = set.siblings().values().find_map(|sibling| sibling.expires_ms);
        let now_ms = self.plan.now_ms(&self.worker.replica);
        GetOutcome {
            token: self.plan.read_token(&set),
            set,
            conflict_mode: self.plan.conflict_mode(),
            agreed: self.plan.majority(),
            responders: Responders { owners: self.plan.majority(), fallbacks: 0 },
            replicas: self.plan.replicas(),
            now_ms: expires_ms.map_or(now_ms, |ms| now_ms.min(ms.saturating_sub(1))),
            memory,
        }
    }

    /// Returns a key's token and ETag.
    fn describe(&self, found: &WholeKey) -> (Option<String>, Option<String>) {
        let set = found.record.clone().map(SiblingSet::from).unwrap_or_default();
        let outcome = self.outcome(set, HeldMemory::default());
        let etag = outcome.view().etag().map(|etag| etag.to_string());
        (outcome.token, etag)
    }

    /// Fails for a collection above `max_bytes`.
    async fn rendered(
        &self,
        found: WholeKey,
        max_bytes: usize,
    ) -> Result<GetOutcome, RequestError> {
        let (WholeKey { record, elements, stream, .. }, mut memory) =
            (found, HeldMemory::default());
        let Some(record) = record else { return Ok(self.outcome(SiblingSet::new(), memory)) };
        let is_paired = matches!(record.kind, RedisType::Hash | RedisType::SortedSet);
        let overhead = ELEMENT_OVERHEAD_BYTES * (elements.len() >> usize::from(is_paired));
        let bytes = overhead
            + elements.iter().map(Bytes::len).sum::<usize>()
            + stream.as_ref().map_or(0, WholeStream::counted_bytes);
        if record.kind != RedisType::String && bytes > max_bytes {
            let line = format!(
                "ERR it exceeds {max_bytes} bytes (redis.collection_max_bytes), so only the Redis \
                 port can read it. A backup can name the other buckets with --bucket"
            );
            return Err(self.key_error(line.as_bytes()));
        }
        self.worker.serial.memory.reads.wait_for(&mut memory, bytes, self.deadline).await?;
        let set =
            run_pass(self.worker.replica.store(), bytes, move || render(record, elements, stream));
        Ok(self.outcome(set.await?, memory))
    }

    /// Runs commands once the conditions hold, and returns the key as they have left it.
    async fn write(
        &self,
        commands: RequestBuilder,
        (token, conditions): (Option<&str>, &Conditions),
    ) -> Result<WholeKey, RequestError> {
        self.plan.context(token)?;
        loop {
            let mut request = commands.clone();
            if !conditions.is_empty() {
                let before = self.read(false).await?;
                let (token, etag) = self.describe(&before);
                if let Some(reason) = conditions.failure(etag.as_deref()) {
                    let reason = reason.to_string();
                    return Err(RequestError::ConditionFailed { reason, token, etag });
                }
                request.require(self.database, &self.key, before.stamp);
            }
            if let Some(after) = self.send(request, false).await? {
                return Ok(after);
            }
        }
    }

    fn acks(&self) -> Acks {
        Acks { owners: self.worker.leader.node().into_iter().collect(), ..Acks::NONE }
    }

    fn token(&self, token: Option<String>) -> String {
        token.unwrap_or_else(|| self.plan.token(&Context::new(), []))
    }

    /// Returns the commands that replace the key. None of them can fail by itself.
    fn replacement(&self, put: &PutRequest) -> Result<RequestBuilder, RequestError> {
        let is_collection = put.content_type.as_deref() == Some(json::MEDIA_TYPE);
        let decoded = is_collection.then(|| json::decode(&put.value, None));
        let ((name, args), stream) = match decoded.transpose().map_err(bad_value)? {
            Some(Decoded::Elements(entries)) => (adding_command(entries), None),
            Some(Decoded::Stream(stream)) => (Default::default(), Some(stream)),
            None => (("set", vec![put.value.clone()]), None),
        };
        let (max_bytes, mut request) = (self.worker.value_max_bytes, RequestBuilder::new(false));
        let is_too_long = |word: &Bytes| word.len() > max_bytes;
        if args.iter().chain(stream.iter().flat_map(WholeStream::words)).any(is_too_long) {
            return Err(bad_value(format!(
                "a value exceeds {max_bytes} bytes (redis.value_max_bytes)"
            )));
        } else if let Some(stream) = &stream {
            request.put_stream(self.database, &self.key, stream);
        } else if name != "set" {
            self.add(&mut request, "del", Vec::new());
        }
        if !args.is_empty() {
            self.add(&mut request, name, args);
        }
        let time = |ms: u64| vec![ms.min(TTL_MAX_MS).to_string().into()];
        match put::ttl(self.plan, put) {
            Some(Ttl::Relative(ms)) => self.add(&mut request, "pexpire", time(ms)),
            Some(Ttl::Absolute(ms)) => self.add(&mut request, "pexpireat", time(ms)),
            None => {}
        }
        match request.size_bytes() > REQUEST_MAX_BYTES {
            true => Err(bad_value(format!("the collection exceeds {REQUEST_MAX_BYTES} bytes"))),
            false => Ok(request),
        }
    }

    async fn put(&self, put: &PutRequest) -> Result<PutOutcome, RequestError> {
        let after =
            self.write(self.replacement(put)?, (put.token.as_deref(), &put.conditions)).await?;
        let (token, etag) = self.describe(&after);
        let fence = after.record.as_ref().map(|record| record.version.counter);
        let returned = after.record.filter(|record| put.return_set && record.value.is_some());
        let returned = returned.map(|record| {
            let set = with_value(record, put.value.clone());
            Box::new(self.outcome(set, HeldMemory::default()))
        });
        Ok(PutOutcome { token: self.token(token), acks: self.acks(), returned, etag, fence })
    }
}

/// Reads a key, and fails for a collection above `max_bytes`.
pub(crate) async fn get(
    worker: &Worker,
    plan: &Plan,
    deadline: Instant,
    max_bytes: usize,
) -> Result<GetOutcome, RequestError> {
    let call = Call::new(worker, plan, deadline);
    call.rendered(call.read(true).await?, max_bytes).await
}

pub(super) async fn run(
    worker: &Worker,
    plan: &Plan,
    request: &KeyRequest,
) -> Result<KeyOutcome, RequestError> {
    let call = Call::new(worker, plan, request.deadline());
    match request {
        KeyRequest::Get(_) => {
            get(worker, plan, call.deadline, usize::MAX).await.map(KeyOutcome::Get)
        }
        KeyRequest::Put(put) => call.put(put).await.map(KeyOutcome::Put),
        KeyRequest::Delete(delete) => {
            let mut commands = RequestBuilder::new(false);
            call.add(&mut commands, "del", Vec::new());
            let after = call.write(commands, (delete.token.as_deref(), &delete.conditions)).await?;
            let token = call.token(call.describe(&after).0);
            Ok(KeyOutcome::Delete(DeleteOutcome { token, acks: call.acks() }))
        }
        KeyRequest::Update(_) => {
            Err(bad_value("the database has just been created in another mode"))
        }
    }
}
