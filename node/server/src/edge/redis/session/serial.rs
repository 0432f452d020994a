//! Commands on the databases of mode `serial`. Those that arrive together, or form a transaction,
//! go to the shard's leader as one request.

use std::time::Duration;

use bytes::Bytes;
use kvasir_commands::{Command, Outcome, Reply, RequestBuilder, Stamp, is_valid_key};
use kvasir_core::access::Rights;
use kvasir_shard::{Failure, Refusal, RequestResult};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::super::codec::RedisReply;
use super::super::command::{bad_key, database};
use super::super::reply_buffer::ReplyBuffer;
use super::super::run::RedisPort;
use super::super::stats::PipelineStats;
use super::super::table::{self, Run};
use super::slow_log::Company;
use super::{ParsedCommand, QueuedCommand, Session, error};
use crate::diagnosis::waits::{self, Cause};
use crate::edge::admission::weight_of_keys;
use crate::edge::stats::Operation;

/// A pipeline's request takes no further command beyond this size.
const PIPELINE_BYTES: usize = 1 << 20;
/// A transaction must fit a frame between nodes.
const TRANSACTION_MAX_BYTES: usize = 48 << 20;
/// A read with a larger reply is refused while the response budget is used up.
const LARGE_REPLY_BYTES: usize = 128 << 10;
const WATCHED_MAX_BYTES: usize = 4 << 20;
/// The memory of a watched key, apart from its name.
const WATCH_BYTES: usize = 64;

pub(super) type Call<'a> = (&'static Command, &'a [Bytes]);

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

pub(super) fn operation(command: &Command) -> Operation {
    match command.name {
        "del" | "unlink" | "getdel" => Operation::Delete,
        _ if command.may_write() => Operation::Put,
        _ => Operation::Get,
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
            Failure::Refused(refusal) if refusal.is_for_size() => {
                format!("ERR not run: {refusal}. try: fewer keys or commands at a time")
            }
            Failure::Refused(refusal) => format!("NOTRUN {refusal}. try: kvasir status"),
        })
    }
}

/// Why a request has no replies.
enum Failed {
    /// It was too large, so its commands may still run one by one.
    Size(RedisReply),
    Other(RedisReply),
}

impl From<Failed> for RedisReply {
    fn from(failed: Failed) -> Self {
        let (Failed::Size(reply) | Failed::Other(reply)) = failed;
        reply
    }
}

fn to_reply(reply: Option<Reply>) -> RedisReply {
    match reply {
        Some(Reply::Resp(encoded)) => match encoded.strip_prefix(b"-") {
            Some(text) => error(String::from_utf8_lossy(text.trim_ascii_end())),
            None => RedisReply::Encoded(encoded),
        },
        _ => Failure::Unknown.into(),
    }
}

impl Session {
    /// Checks a command that involves a database of mode `serial`. Returns `None` for any other.
    pub(super) fn parse_serial(
        &self,
        port: &RedisPort,
        (known, args): (&table::Command, &[Bytes]),
    ) -> Result<Option<ParsedCommand>, RedisReply> {
        let serial = port.serial_databases();
        if serial == 0 {
            return Ok(None);
        }
        let is_serial = |database: u8| serial >> database & 1 == 1;
        let is_mixed = |other: u8| is_serial(other) != is_serial(self.database);
        let selected = self.queued_database.unwrap_or(self.database);
        let Some(command) = kvasir_commands::find(&args[0]) else {
            return match known.run {
                Run::Keys(_) | Run::Pop(_) | Run::Script if is_serial(selected) => {
                    Err(error(format!(
                        "ERR '{}' is not supported in a database of mode serial, which has only strings",
                        known.name
                    )))
                }
                _ if known.name == "select" && self.queue.is_some() => {
                    database(&args[1]).is_ok_and(is_mixed).then(mixed_modes).map_or(Ok(None), Err)
                }
                _ => Ok(None),
            };
        };
        for (database, rights) in command.rights(selected, args) {
            if is_mixed(database) {
                return Err(mixed_modes());
            } else if is_serial(database) && !port.access.is_open() {
                self.client_auth.authorize(&port.access, command.name, (database, rights))?;
            }
        }
        Ok(is_serial(selected).then(|| match self.queue {
            Some(_) => ParsedCommand::Ready(QueuedCommand::Serial(command, args.to_vec())),
            None => ParsedCommand::Serial(command),
        }))
    }

    /// Sends a request that uses these databases, as a set of bits.
    async fn request(
        &mut self,
        port: &RedisPort,
        request: RequestBuilder,
        databases: u16,
    ) -> Result<Option<kvasir_commands::Replies>, Failed> {
        if self.has_failed {
            return Err(Failed::Other(error(
                "NOTRUN an earlier command of this pipeline has failed",
            )));
        }
        port.prepare_serial(databases).await.map_err(Failed::Other)?;
        let not_run = |cause: String| Failed::Other(error(format!("NOTRUN {cause}")));
        let may_write = request.may_write();
        match may_write {
            true => port.check_timely(self.arrived).map_err(|late| not_run(late.to_string()))?,
            false => port.gate.check_response_budget().map_err(|full| not_run(full.to_string()))?,
        }
        let entered = port.gate.enter(weight_of_keys(request.len()));
        let _permit = entered.map_err(|rejected| not_run(rejected.to_string()))?;
        let since = Instant::now();
        let RequestResult { result, waited } = port.shard.run(request.finish(), may_write).await;
        let parts = [(Cause::Leader, waited.leader_ms), (Cause::Load, waited.load_ms)];
        waits::record_parts(
            parts.map(|(cause, ms)| (cause, Duration::from_millis(ms))),
            Cause::Commit,
            since,
        );
        // Many reads can be admitted before the first large reply counts.
        if !may_write && result.as_ref().is_ok_and(|outcome| outcome.len() > LARGE_REPLY_BYTES) {
            port.gate.check_response_budget().map_err(|full| not_run(full.to_string()))?;
        }
        match result.and_then(|outcome| Outcome::decode(outcome).map_err(|_| Failure::Unknown)) {
            Ok(Outcome::Aborted) => Ok(None),
            Ok(Outcome::Replies(replies)) => {
                port.stats.count_lookups(replies.hits, replies.misses);
                Ok(Some(replies))
            }
            Err(Failure::Refused(refusal)) if refusal.is_for_size() => {
                Err(Failed::Size(Failure::Refused(refusal).into()))
            }
            Err(failure) => {
                // Later commands must not overtake one that may still run, nor each wait as long.
                self.has_failed =
                    matches!(failure, Failure::Unknown | Failure::Refused(Refusal::NoLeader));
                Err(Failed::Other(failure.into()))
            }
        }
    }

    /// Runs the commands of a pipeline, and writes their replies.
    pub(super) async fn run_serial(
        &mut self,
        port: &RedisPort,
        calls: &mut SmallVec<Call<'_>, 4>,
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        let (mut rest, mut count_max) = (&calls[..], usize::MAX);
        while !rest.is_empty() {
            let (mut request, mut databases) = (RequestBuilder::new(self.resp3), 0);
            for (command, args) in rest.iter().take(count_max) {
                if request.size_bytes() < PIPELINE_BYTES {
                    databases |= add(&mut request, self.database, (command, args));
                }
            }
            let (sent, later) = rest.split_at(request.len());
            let mut replies = match self.request(port, request, databases).await {
                Err(Failed::Size(_)) if sent.len() > 1 => {
                    count_max = 1;
                    continue;
                }
                result => result.map_err(RedisReply::from),
            };
            for (command, args) in sent {
                let reply = match &mut replies {
                    Ok(replies) => to_reply(replies.as_mut().and_then(Iterator::next)),
                    Err(failure) => failure.clone(),
                };
                stats.completed_as(&args[0], operation(command), &reply);
                self.write_reply(operation(command), &reply, out, stats);
            }
            let company = Company { others: sent.len() - 1, first_key: None };
            self.log_if_slow(port, sent[0].1, company, stats);
            rest = later;
        }
        calls.clear();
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
        queue: Vec<QueuedCommand>,
        mut stamps: Stamps,
        stats: &mut PipelineStats<'_>,
    ) -> Result<Vec<RedisReply>, RedisReply> {
        let mut replies = Vec::with_capacity(queue.len());
        let parts = queue.split_inclusive(|queued| matches!(queued.name(), "flushdb" | "flushall"));
        // An empty transaction still checks its watched keys.
        for part in parts.chain(queue.is_empty().then_some(&[][..])) {
            let (request, databases) = self.build(part, std::mem::take(&mut stamps));
            let outcome = match request.size_bytes() {
                _ if request.is_empty() => Ok(None),
                ..=TRANSACTION_MAX_BYTES => match self.request(port, request, databases).await {
                    Ok(None) => return Err(RedisReply::NullArray),
                    outcome => outcome.map_err(RedisReply::from),
                },
                _ => Err(Failure::Refused(Refusal::WritesTooMuch(TRANSACTION_MAX_BYTES)).into()),
            };
            let mut outcome = match outcome {
                Err(failure) if replies.is_empty() => return Err(failure),
                outcome => outcome,
            };
            for queued in part {
                replies.push(match (queued, &mut outcome) {
                    (_, Err(failure)) => failure.clone(),
                    (QueuedCommand::Session(args), _) => {
                        self.run_queued(port, args, &port.new_reply_counter(), stats).await
                    }
                    (_, Ok(items)) => to_reply(items.as_mut().and_then(Iterator::next)),
                });
            }
        }
        Ok(replies)
    }

    /// Returns the request for a transaction, and the databases that it uses.
    fn build(&self, queue: &[QueuedCommand], stamps: Stamps) -> (RequestBuilder, u16) {
        let (mut request, mut selected, mut databases) =
            (RequestBuilder::new(self.resp3), self.database, 0);
        for (database, key, stamp) in stamps.keys {
            request.require(database, &key, stamp);
            databases |= 1 << database;
        }
        for queued in queue {
            match queued {
                QueuedCommand::Serial(command, args) => {
                    databases |= add(&mut request, selected, (command, args))
                }
                QueuedCommand::Session(args) if queued.name() == "select" => {
                    selected = database(&args[1]).unwrap_or(selected);
                }
                _ => {}
            }
        }
        (request, databases)
    }
}

/// Adds a command to a request, and returns the databases that it uses.
fn add(request: &mut RequestBuilder, database: u8, (command, args): Call<'_>) -> u16 {
    request.command(database, command, args);
    command.rights(database, args).fold(1 << database, |all, (used, _)| all | 1 << used)
}
