//! Commands on the databases of mode `serial`. Those that arrive together, or form a transaction,
//! go to the shard's leader as one request.

use std::time::Duration;

use bytes::Bytes;
use kvasir_commands::{Command, Outcome, Replies, Reply, RequestBuilder, Stamp, is_valid_key};
use kvasir_core::access::Rights;
use kvasir_core::ring::DATABASES;
use kvasir_shard::{Failure, Refusal, RequestResult, await_copies};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::super::codec::RedisReply;
use super::super::command::{bad_key, database, integer};
use super::super::reply_buffer::ReplyBuffer;
use super::super::run::RedisPort;
use super::super::stats::PipelineStats;
use super::super::table::{self, Run};
use super::super::unsupported;
use super::serial_call::SerialCall;
use super::slow_log::Company;
use super::{ParsedCommand, QueuedCommand, Session, error, pubsub};
use crate::diagnosis::waits::{self, Cause};
use crate::edge::admission::weight_of_keys;

/// A pipeline's request takes no further command beyond this size.
const PIPELINE_BYTES: usize = 1 << 20;
/// A transaction must fit a frame between nodes.
const TRANSACTION_MAX_BYTES: usize = 48 << 20;
/// A read with a larger reply is refused while the response budget is used up.
const LARGE_REPLY_BYTES: usize = 128 << 10;
/// A later request would meet its deadline before the leader can answer.
const PREPARATION_MAX: Duration = Duration::from_millis(2_400);
/// `WAIT` has to end well before its request's deadline.
const WAIT_MAX: Duration = Duration::from_millis(1_800);
const WATCHED_MAX_BYTES: usize = 4 << 20;
/// The memory of a watched key, apart from its name.
const WATCH_BYTES: usize = 64;

/// The keys that a session watches, each with its database.
#[derive(Default)]
pub(super) struct Stamps {
    keys: Vec<(u8, Bytes, Stamp)>,
    bytes: usize,
}

impl Stamps {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

pub(super) fn mixed_modes() -> RedisReply {
    error("ERR not run: databases of mode serial cannot be combined with others")
}

/// `NOTRUN` means that nothing was stored. Unlike on `TRYAGAIN`, no client repeats a pipeline on it.
impl From<Failure> for RedisReply {
    fn from(failure: Failure) -> Self {
        error(match failure {
            Failure::Unknown => {
                "UNKNOWN the outcome is not known, the write may have been stored: \
                                 the leader did not answer in time. try: kvasir status"
                    .to_string()
            }
            Failure::ReplyLost => {
                "UNKNOWN the command was run, but its reply was too large to be repeated"
                    .to_string()
            }
            Failure::Refused(Refusal::DiskFull) => {
                format!("MISCONF nothing was stored: {}. try: delete keys", Refusal::DiskFull)
            }
            Failure::Refused(Refusal::TooLarge(line)) => line,
            Failure::Refused(Refusal::SlowLoads) => {
                format!("NOTRUN {}. try: again, since some are cached now", Refusal::SlowLoads)
            }
            Failure::Refused(Refusal::TooManyBlocked) => {
                format!("NOTRUN {}. try: fewer workers, or fewer keys", Refusal::TooManyBlocked)
            }
            Failure::Refused(refusal) => format!("NOTRUN {refusal}. try: kvasir status"),
        })
    }
}

/// Why a request has no replies.
pub(super) enum Failed {
    /// It was too large, so its commands may still run one by one.
    Size(RedisReply),
    /// It has to be repeated with the sources of its scripts.
    UnknownScript,
    Other(RedisReply),
}

fn not_run(cause: impl std::fmt::Display) -> RedisReply {
    error(format!("NOTRUN {cause}"))
}

impl From<RedisReply> for Failed {
    fn from(reply: RedisReply) -> Self {
        Self::Other(reply)
    }
}

impl From<Failed> for RedisReply {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::Size(reply) | Failed::Other(reply) => reply,
            Failed::UnknownScript => Failure::Refused(Refusal::UnknownScript).into(),
        }
    }
}

fn is_flush(queued: &QueuedCommand) -> bool {
    matches!(queued.name(), "flushdb" | "flushall")
}

pub(super) fn to_reply(reply: Option<Reply>) -> RedisReply {
    match reply {
        Some(Reply::Resp(encoded)) => match encoded.strip_prefix(b"-") {
            Some(text) => error(String::from_utf8_lossy(text.trim_ascii_end())),
            None => RedisReply::Encoded(encoded),
        },
        _ => Failure::Unknown.into(),
    }
}

impl Session {
    /// Whether the next command is for a database of mode `serial`.
    pub(super) fn selects_serial(&self, port: &RedisPort) -> bool {
        port.serial_databases() >> self.queued_database.unwrap_or(self.database) & 1 == 1
    }

    pub(super) fn parsed_serial<'a>(&self, call: SerialCall<'a>) -> ParsedCommand<'a> {
        match self.queue {
            Some(_) => ParsedCommand::Ready(QueuedCommand::Serial(call.into_owned())),
            None => ParsedCommand::Serial(call),
        }
    }

    /// Checks a command that involves a database of mode `serial`. Returns `None` for any other.
    pub(super) fn parse_serial<'a>(
        &self,
        port: &RedisPort,
        (known, args): (&table::Command, &'a [Bytes]),
    ) -> Result<Option<ParsedCommand<'a>>, RedisReply> {
        let serial = port.serial_databases();
        if serial == 0 {
            return Ok(None);
        }
        let is_serial = |database: u8| serial >> database & 1 == 1;
        let is_mixed = |other: u8| is_serial(other) != is_serial(self.database);
        let selected = self.queued_database.unwrap_or(self.database);
        let Some(command) = kvasir_commands::find(&args[0]).filter(|one| !one.is_keyless()) else {
            let selects = known.name == "select" && self.queue.is_some();
            let is_refused = selects && database(&args[1]).is_ok_and(is_mixed);
            return if is_refused { Err(mixed_modes()) } else { Ok(None) };
        };
        if matches!(known.run, Run::Script) {
            return Ok(is_serial(selected).then_some(ParsedCommand::Script(known.name)));
        }
        if let Some(text) = command.subcommand_error(args).filter(|_| is_serial(selected)) {
            return Err(error(text));
        }
        for (database, rights) in command.rights(selected, args) {
            if is_mixed(database) {
                return Err(mixed_modes());
            } else if is_serial(database) && !port.access.is_open() {
                self.client_auth.authorize(&port.access, command.name, (database, rights))?;
            }
        }
        let call = SerialCall::new(command, args);
        Ok(is_serial(selected).then(|| match command.timeout(args) {
            Some(timeout) if self.queue.is_none() => ParsedCommand::Blocking(call, timeout),
            _ => self.parsed_serial(call),
        }))
    }

    /// Makes a refusal safe to retry, if it is for a database of mode `serial`.
    pub(super) fn make_safe(&mut self, port: &RedisPort, reply: RedisReply) -> RedisReply {
        match reply {
            RedisReply::Error(_) if self.selects_serial(port) => self.retries.make_safe(reply),
            reply => reply,
        }
    }

    /// Checks a request that uses these databases, as a set of bits. Returns the time from which its
    /// deadline counts.
    pub(super) async fn admit(
        &mut self,
        port: &RedisPort,
        may_write: bool,
        databases: u16,
    ) -> Result<Instant, RedisReply> {
        self.retries.check()?;
        let since = Instant::now();
        port.prepare_serial(databases).await.map_err(|refusal| self.retries.make_safe(refusal))?;
        match may_write {
            true => port.check_timely(self.arrived).map_err(not_run)?,
            false => port.gate.check_response_budget().map_err(not_run)?,
        }
        // Creating a database can take a while, and clients count that time too.
        self.retries.admit(may_write, since).and_then(|since| {
            match since.elapsed() < PREPARATION_MAX {
                true => Ok(since),
                false => Err(not_run("the request has waited too long. try: again")),
            }
        })
    }

    /// Tells the leader what the scripts of a request may do.
    fn grant_rights(&self, port: &RedisPort, request: &mut RequestBuilder) {
        let (serial, access, auth) = (port.buckets.databases().1, &port.access, &self.client_auth);
        let is_usable = |at: &u8| serial >> at & 1 == 1 && port.check_unlocked(*at).is_ok();
        for database in (0..DATABASES.len() as u8).filter(is_usable) {
            match access.is_open() {
                true => request.grant(database, true, true),
                false => request.grant(
                    database,
                    auth.may_read(access, database),
                    auth.may_write(access, database),
                ),
            }
        }
    }

    /// Sends a request that uses these databases, as a set of bits.
    pub(super) async fn request(
        &mut self,
        port: &RedisPort,
        mut request: RequestBuilder,
        databases: u16,
    ) -> Result<Option<Replies>, Failed> {
        let may_write = request.may_write();
        let since = self.admit(port, may_write, databases).await?;
        let _permit = port.gate.enter(weight_of_keys(request.len())).map_err(not_run)?;
        if request.has_scripts() {
            self.grant_rights(port, &mut request);
        }
        let (sent, answer) =
            (Instant::now(), port.shard.run_since(request.finish(), may_write, since));
        let RequestResult { result, waited } = answer.await;
        let parts = [(Cause::Leader, waited.leader_ms), (Cause::Load, waited.load_ms)];
        waits::record_parts(
            parts.map(|(cause, ms)| (cause, Duration::from_millis(ms))),
            Cause::Commit,
            sent,
        );
        // Many reads can be admitted before the first large reply counts.
        if !may_write && result.as_ref().is_ok_and(|outcome| outcome.len() > LARGE_REPLY_BYTES) {
            port.gate.check_response_budget().map_err(not_run)?;
        }
        let mut replies = self.decode(port, result)?;
        if let Some(replies) = replies.as_mut().filter(|replies| !replies.published.is_empty()) {
            let published = std::mem::take(&mut replies.published);
            Box::pin(pubsub::publish_committed(port, published, self.retries.deadline())).await;
        }
        Ok(replies)
    }

    /// Returns `None` if a watched key has changed.
    pub(super) fn decode(
        &mut self,
        port: &RedisPort,
        result: Result<Bytes, Failure>,
    ) -> Result<Option<Replies>, Failed> {
        match result.and_then(|outcome| Outcome::decode(outcome).map_err(|_| Failure::Unknown)) {
            Ok(Outcome::Aborted) => Ok(None),
            Ok(Outcome::Replies(replies)) => {
                port.stats.count_lookups(replies.hits, replies.misses);
                Ok(Some(replies))
            }
            Err(Failure::Refused(Refusal::TooLarge(line))) => Err(Failed::Size(error(line))),
            Err(Failure::Refused(Refusal::UnknownScript)) => Err(Failed::UnknownScript),
            Err(failure) => {
                // Later commands must not overtake one that may still run, nor each wait as long.
                if matches!(failure, Failure::Unknown | Failure::Refused(Refusal::NoLeader)) {
                    self.retries.fail();
                }
                Err(Failed::Other(failure.into()))
            }
        }
    }

    /// Runs the commands of a pipeline, and writes their replies.
    pub(super) async fn run_serial(
        &mut self,
        port: &RedisPort,
        calls: &mut SmallVec<SerialCall<'_>, 4>,
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        let (mut rest, mut count_max, mut needs_sources) = (&calls[..], usize::MAX, false);
        while !rest.is_empty() {
            let (mut request, mut databases) = (RequestBuilder::new(self.resp3), 0);
            for call in rest.iter().take(count_max) {
                if request.size_bytes() < PIPELINE_BYTES {
                    databases |= call.add_to(&mut request, self.database, needs_sources);
                }
            }
            let (sent, later) = rest.split_at(request.len());
            let mut replies = match self.request(port, request, databases).await {
                Err(Failed::Size(_)) if sent.len() > 1 => {
                    count_max = 1;
                    continue;
                }
                Err(Failed::UnknownScript) if !needs_sources => {
                    needs_sources = true;
                    continue;
                }
                result => result.map_err(RedisReply::from),
            };
            for call in sent {
                let reply = match &mut replies {
                    Ok(replies) => to_reply(replies.as_mut().and_then(Iterator::next)),
                    Err(failure) => failure.clone(),
                };
                stats.completed_as(&call.args[0], call.operation(), &reply);
                self.write_reply(call.operation(), &reply, out, stats);
            }
            let company = Company { others: sent.len() - 1, first_key: None };
            self.log_if_slow(port, &sent[0].args, company, stats);
            rest = later;
        }
        calls.clear();
    }

    /// Runs `WAIT`, which counts the journal's nodes but one as replicas.
    pub(super) async fn wait_for_replicas(
        &mut self,
        port: &RedisPort,
        args: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        if !self.selects_serial(port) {
            return Err(error(unsupported::error_message(&args[0])));
        }
        let copies = integer(&args[1])?.saturating_add(1).clamp(0, u8::MAX.into()) as u8;
        let wait_ms = match integer(&args[2]) {
            Ok(0) => u16::MAX,
            Ok(ms @ 1..) => u16::try_from(ms).unwrap_or(u16::MAX),
            Ok(_) => return Err(error("ERR timeout is negative")),
            Err(_) => return Err(error("ERR timeout is not an integer or out of range")),
        };
        let since = self.admit(port, false, 1 << self.database).await?;
        let left = WAIT_MAX.saturating_sub(since.elapsed());
        let wait_ms = wait_ms.min(left.as_millis() as u16);
        let reply =
            port.shard.run_since(await_copies(copies, wait_ms), false, since).await.result?;
        Ok(RedisReply::Number(reply.first().map_or(0, |copies| copies.saturating_sub(1).into())))
    }

    pub(super) async fn watch_serial(
        &mut self,
        port: &RedisPort,
        keys: &[Bytes],
    ) -> Result<(), RedisReply> {
        if !port.access.is_open() {
            self.client_auth.authorize(&port.access, "watch", (self.database, Rights::READ))?;
        }
        port.pubsub.check_serving()?;
        let bytes: usize = keys.iter().map(|key| WATCH_BYTES + key.len()).sum();
        if !keys.iter().all(|key| is_valid_key(key)) {
            return Err(bad_key());
        } else if self.stamps.bytes + bytes > WATCHED_MAX_BYTES {
            return Err(error(format!(
                "ERR the watched keys exceed {WATCHED_MAX_BYTES} bytes. try: UNWATCH, or fewer keys"
            )));
        }
        let mut request = RequestBuilder::new(self.resp3);
        keys.iter().for_each(|key| request.watch(self.database, key));
        let replies = self.request(port, request, 1 << self.database).await?;
        for (key, reply) in keys.iter().zip(replies.into_iter().flatten()) {
            let Reply::Stamp(stamp) = reply else { return Err(Failure::Unknown.into()) };
            self.stamps.keys.push((self.database, Bytes::copy_from_slice(key), stamp));
        }
        self.stamps.bytes += bytes;
        Ok(())
    }

    /// Runs a transaction as one request, and then its commands without keys. A flush splits it.
    /// Returns a reply for each command, or else the reply to `EXEC`.
    pub(super) async fn exec_serial(
        &mut self,
        port: &RedisPort,
        mut queue: Vec<QueuedCommand>,
        mut stamps: Stamps,
        stats: &mut PipelineStats<'_>,
    ) -> Result<Vec<RedisReply>, RedisReply> {
        let mut replies = Vec::with_capacity(queue.len());
        self.pass_to_leader(port, &mut queue);
        let parts = queue.split_inclusive(is_flush);
        // An empty transaction still checks its watched keys.
        for part in parts.chain(queue.is_empty().then_some(&[][..])) {
            let stamps = std::mem::take(&mut stamps);
            let mut outcome = self.request_queue(port, (part, &stamps), false).await;
            if matches!(outcome, Err(Failed::UnknownScript)) {
                outcome = self.request_queue(port, (part, &stamps), true).await;
            }
            let mut outcome = match outcome {
                Ok(Some(Outcome::Aborted)) => return Err(RedisReply::NullArray),
                Ok(Some(Outcome::Replies(items))) => Ok(Some(items)),
                Ok(None) => Ok(None),
                Err(failure) if replies.is_empty() => return Err(failure.into()),
                Err(failure) => Err(RedisReply::from(failure)),
            };
            for queued in part {
                replies.push(match (queued, &mut outcome) {
                    (_, Err(failure)) => failure.clone(),
                    (QueuedCommand::Session(args), _) => {
                        let reply =
                            self.run_queued(port, args, &port.new_reply_counter(), stats).await;
                        self.retries.make_safe(reply)
                    }
                    (QueuedCommand::Invalid(_, reply), _) => reply.clone(),
                    (_, Ok(items)) => to_reply(items.as_mut().and_then(Iterator::next)),
                });
            }
        }
        Ok(replies)
    }

    /// Leaves to the leader the listings that must not see a later write of their transaction, and the
    /// messages that those of a later script must not overtake.
    fn pass_to_leader(&self, port: &RedisPort, queue: &mut [QueuedCommand]) {
        let mut selected = self.database;
        for part in queue.split_mut(is_flush) {
            let [last_write, last_script] = [Command::may_write, Command::is_script].map(|test| {
                let is_one =
                    |one: &_| matches!(one, QueuedCommand::Serial(call) if test(call.command));
                part.iter().rposition(is_one).unwrap_or(0)
            });
            for (at, queued) in part.iter_mut().enumerate() {
                let QueuedCommand::Session(args) = queued else { continue };
                if args[0].eq_ignore_ascii_case(b"select") {
                    selected = database(&args[1]).unwrap_or(selected);
                }
                // Without the right, it is refused as a session command.
                let (access, auth) = (&port.access, &self.client_auth);
                let passes = |command: &&Command| match command.may_write() {
                    true => {
                        at < last_script && (access.is_open() || auth.may_write(access, selected))
                    }
                    false => {
                        at < last_write && (access.is_open() || auth.may_read(access, selected))
                    }
                };
                if let Some(command) = kvasir_commands::find(&args[0]).filter(passes) {
                    *queued = QueuedCommand::Serial(SerialCall::new(command, args).into_owned());
                }
            }
        }
    }

    /// Sends the request for a transaction. Returns `None` if that needs none.
    async fn request_queue(
        &mut self,
        port: &RedisPort,
        (queue, stamps): (&[QueuedCommand], &Stamps),
        needs_sources: bool,
    ) -> Result<Option<Outcome>, Failed> {
        let (mut request, mut selected, mut databases) =
            (RequestBuilder::new(self.resp3), self.database, 0);
        for (database, key, stamp) in &stamps.keys {
            request.require(*database, key, *stamp);
            databases |= 1 << database;
        }
        for queued in queue {
            match queued {
                QueuedCommand::Serial(call) => {
                    databases |= call.add_to(&mut request, selected, needs_sources)
                }
                QueuedCommand::Session(args) if queued.name() == "select" => {
                    selected = database(&args[1]).unwrap_or(selected);
                }
                _ => {}
            }
        }
        if request.is_empty() {
            return Ok(None);
        } else if request.size_bytes() > TRANSACTION_MAX_BYTES {
            return Err(Failed::Size(error(format!(
                "ERR the transaction exceeds {TRANSACTION_MAX_BYTES} bytes. try: a shorter one"
            ))));
        }
        let replies = self.request(port, request, databases).await?;
        Ok(Some(replies.map_or(Outcome::Aborted, Outcome::Replies)))
    }
}
