//! The state of one Redis client: its database, protocol version, transaction and watched key.
//!
//! A *session command* is any command that is not planned as operations on keys, such as `SELECT`,
//! `SCAN` or `RENAME`.

mod blocking;
mod client;
mod commands;
mod exec;
mod leader_wait;
mod loading;
mod pubsub;
mod retries;
mod serial;
mod serial_call;
mod settings;
mod setup;
mod slow_log;
mod transaction;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::access::Rights;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::auth::{ClientAuth, required_rights};
use super::clients::Registration;
use super::codec::{FREE_ARGUMENTS, RedisReply};
use super::command::{CommandPlan, command_too_long};
use super::pop::MultiPop;
use super::reply_buffer::ReplyBuffer;
use super::run::RedisPort;
use super::script::QueuedScripts;
use super::stats::{PipelineStats, key_operation, session_operation};
use super::table::{Command, Run, find};
use super::watch::{FailedWatches, Watch};
use super::{reply_limits, unsupported};
use crate::edge::budget::BudgetReservation;
use crate::edge::stats::Operation;
use crate::planted::{Bug, is_planted};
use crate::pubsub::{PublishReceipt, Subscriber};
use crate::remote::RemoteClient;
use crate::time_slice::pause;
use blocking::Blocked;
use retries::Retries;
use serial_call::SerialCall;

pub use settings::Settings;
use slow_log::Company;

/// A command that can be queued for `EXEC`.
enum QueuedCommand {
    Keys(&'static str, CommandPlan),
    /// A command on keys in a database of mode `serial`.
    Serial(SerialCall<'static>),
    Session(Vec<Bytes>),
    /// A command with invalid arguments. The rest of the transaction still runs.
    Invalid(&'static str, RedisReply),
}

/// A parsed command. A script is planned later, because its source may have to be fetched.
enum ParsedCommand<'a> {
    Ready(QueuedCommand),
    /// Like [`QueuedCommand::Serial`], outside a transaction.
    Serial(SerialCall<'a>),
    /// Such a command that may wait, with its timeout.
    Blocking(SerialCall<'a>, Duration),
    Script(&'static str),
    /// A pop that waits or has several keys, outside a transaction.
    Pop(&'static str, MultiPop),
    /// A `PUBLISH` outside a transaction.
    Publish,
}

impl QueuedCommand {
    fn operation(&self) -> Operation {
        match self {
            Self::Keys(_, planned) => key_operation(planned),
            Self::Serial(call) => call.operation(),
            Self::Session(args) => session_operation(&args[0]),
            Self::Invalid(..) => Operation::Other,
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let steps = if let Self::Keys(_, planned) = self { &planned.steps[..] } else { &[] };
        // These are not only its keys, but the first one is.
        let args = if let Self::Serial(call) = self { &call.args[1..] } else { &[] };
        steps.iter().map(|(key, _)| key).chain(args)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Keys(name, _) | Self::Invalid(name, _) => name,
            Self::Serial(call) => call.command.name,
            Self::Session(args) => find(&args[0]).map_or("", |command| command.name),
        }
    }
}

pub struct Session {
    pub client: Arc<Registration>,
    client_auth: ClientAuth,
    resp3: bool,
    database: u8,
    /// The commands queued since `MULTI`, with their memory reservations.
    queue: Option<Vec<(QueuedCommand, BudgetReservation)>>,
    queued_bytes: usize,
    /// The database that a queued `SELECT` has named.
    queued_database: Option<u8>,
    /// Whether a command was rejected after `MULTI`, so that `EXEC` will fail.
    transaction_aborted: bool,
    queued_scripts: QueuedScripts,
    watch: Option<Watch>,
    stamps: serial::Stamps,
    failed_watches: FailedWatches,
    retries: Retries,
    /// Present while the client has subscriptions.
    pub subscriber: Option<Subscriber>,
    pub blocked: Option<Blocked>,
    pub should_close: bool,
    /// The earliest time at which the current commands can have arrived.
    pub arrived: Instant,
}

fn error(text: impl Into<String>) -> RedisReply {
    RedisReply::Error(text.into())
}

impl Session {
    pub fn new(port: &RedisPort, remote: Rc<RemoteClient>) -> Self {
        let client = port.stats.clients.register(&remote.address, &port.server_info.address);
        Self::with_auth(Arc::new(client), ClientAuth::new(remote))
    }

    fn with_auth(client: Arc<Registration>, client_auth: ClientAuth) -> Self {
        Self {
            client,
            client_auth,
            resp3: false,
            database: 0,
            queue: None,
            queued_bytes: 0,
            transaction_aborted: false,
            queued_scripts: QueuedScripts::default(),
            queued_database: None,
            watch: None,
            stamps: serial::Stamps::default(),
            retries: Retries::default(),
            failed_watches: FailedWatches::default(),
            subscriber: None,
            blocked: None,
            should_close: false,
            arrived: Instant::now(),
        }
    }

    /// Runs commands that arrived together and writes their replies in order. Only the last may
    /// be a blocking pop.
    pub async fn handle_pipeline(
        &mut self,
        port: &RedisPort,
        commands: Vec<Vec<Bytes>>,
        out: &mut ReplyBuffer,
    ) {
        let stats = &mut PipelineStats::start(&port.stats, commands.len());
        self.retries.begin_group(stats.started);
        self.run_group(port, &commands, out, stats).await;
        let last = commands.last().and_then(|args| find(args.first()?));
        self.describe(port, last.map_or("NULL", |command| command.name));
    }

    async fn run_group(
        &mut self,
        port: &RedisPort,
        commands: &[Vec<Bytes>],
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        let (mut pending, mut published) = ((SmallVec::new(), Vec::new()), Vec::new());
        let mut calls = SmallVec::new();
        for args in commands {
            let parsed = match self.parse(port, args) {
                Ok(ParsedCommand::Script(name)) => Box::pin(self.eval(port, name, args)).await,
                parsed => parsed,
            };
            if !calls.is_empty() && !matches!(parsed, Ok(ParsedCommand::Serial(_))) {
                self.run_serial(port, &mut calls, out, stats).await;
            }
            if !matches!(parsed, Ok(ParsedCommand::Publish)) {
                self.flush_published(port, &mut published, out, stats).await;
            }
            if !matches!(parsed, Ok(ParsedCommand::Ready(_)) | Err(_)) {
                self.run_pending(port, &mut pending, out, stats).await;
            }
            let parsed = match parsed {
                Ok(ParsedCommand::Serial(call)) => {
                    stats.received(call.operation(), args);
                    calls.push(call);
                    continue;
                }
                Ok(ParsedCommand::Publish) => {
                    stats.received(Operation::Other, args);
                    published.push(self.publish(port, args).await);
                    continue;
                }
                Ok(ParsedCommand::Pop(name, pop)) => {
                    Box::pin(self.pop(port, (name, args, &pop), out, stats)).await;
                    self.log_if_slow(port, args, Company::default(), stats);
                    continue;
                }
                Ok(ParsedCommand::Blocking(call, timeout)) => {
                    Box::pin(self.wait_at_leader(port, (call, timeout), out, stats)).await;
                    continue;
                }
                Ok(ParsedCommand::Script(_)) => unreachable!("it has its source"),
                Ok(ParsedCommand::Ready(queued)) => Ok(queued),
                Err(reply) => Err(reply),
            };
            let operation = parsed.as_ref().map_or(Operation::Other, QueuedCommand::operation);
            stats.received(operation, args);
            match parsed {
                Ok(QueuedCommand::Keys(_, planned)) if self.queue.is_none() => {
                    pending.1.reserve(commands.len() - pending.1.len());
                    pending.0.push(&args[..]);
                    pending.1.push(match &self.watch {
                        Some(watch) => watch.make_atomic(self.database, planned),
                        None => planned,
                    });
                    continue;
                }
                Ok(_) | Err(_) => self.run_pending(port, &mut pending, out, stats).await,
            }
            self.run_or_enqueue(port, (parsed, args, operation), out, stats).await;
            if self.should_close {
                return;
            }
        }
        self.flush_published(port, &mut published, out, stats).await;
        self.run_pending(port, &mut pending, out, stats).await;
        self.run_serial(port, &mut calls, out, stats).await;
    }

    /// Replies to a command that does not run together with its neighbours.
    async fn run_or_enqueue(
        &mut self,
        port: &RedisPort,
        (parsed, args, operation): (Result<QueuedCommand, RedisReply>, &[Bytes], Operation),
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        let transaction = self.transaction_of(args);
        let reply = match (parsed, &mut self.queue) {
            (Err(reply), queue) => {
                self.transaction_aborted |= queue.is_some();
                reply
            }
            (Ok(QueuedCommand::Invalid(_, reply)), None) => reply,
            (Ok(QueuedCommand::Session(args)), None) => {
                let reply = self.run_session_command(port, &args, stats).await;
                reply_limits::admit(reply, None, &port.gate)
            }
            (Ok(QueuedCommand::Session(args)), Some(_)) if bypasses_queue(&args[0]) => {
                self.run_session_command(port, &args, stats).await
            }
            (Ok(queued), Some(_)) => match self.enqueue(port, queued, args) {
                Ok(()) => {
                    self.write_reply(operation, &RedisReply::Simple("QUEUED"), out, stats);
                    return;
                }
                Err(reply) => reply,
            },
            (Ok(QueuedCommand::Keys(..) | QueuedCommand::Serial(..)), None) => {
                unreachable!("it is pending")
            }
        };
        let reply = self.make_safe(port, reply);
        stats.completed_as(args.first().map_or(b"", |name| name), operation, &reply);
        self.write_reply(operation, &reply, out, stats);
        self.log_if_slow(port, args, transaction, stats);
    }

    /// Awaits the pending `PUBLISH` commands and writes their replies.
    async fn flush_published(
        &mut self,
        port: &RedisPort,
        published: &mut Vec<Result<PublishReceipt, RedisReply>>,
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        for published in published.drain(..) {
            let reply = Box::pin(pubsub::publish_reply(published)).await;
            let reply = self.make_safe(port, reply);
            stats.completed_as(b"publish", Operation::Other, &reply);
            self.write_reply(Operation::Other, &reply, out, stats);
            self.log_if_slow(port, &[Bytes::from_static(b"publish")], Company::default(), stats);
        }
    }

    fn write_reply(
        &self,
        operation: Operation,
        reply: &RedisReply,
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        let before = out.unsent();
        out.add(reply, self.resp3);
        stats.replied(operation, reply, out.unsent() - before);
    }

    async fn run_pending(
        &self,
        port: &RedisPort,
        (commands, pending): &mut (SmallVec<&[Bytes], 64>, Vec<CommandPlan>),
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        if !pending.is_empty() {
            let operations: SmallVec<_, 64> = pending.iter().map(key_operation).collect();
            let reply_bytes = port.new_reply_counter();
            let (replies, slowest) = port
                .run((self.database, self.arrived), std::mem::take(pending), &reply_bytes)
                .await;
            for ((args, operation), reply) in commands.iter().zip(operations).zip(&replies) {
                stats.completed_as(&args[0], operation, reply);
                self.write_reply(operation, reply, out, stats);
            }
            let company = Company { others: commands.len() - 1, first_key: None };
            self.log_if_slow(port, commands[slowest], company, stats);
            commands.clear();
        }
    }

    fn parse<'a>(
        &self,
        port: &RedisPort,
        args: &'a [Bytes],
    ) -> Result<ParsedCommand<'a>, RedisReply> {
        let Some(name) = args.first() else {
            return Err(command_too_long(port.value_max_bytes));
        };
        let command: &Command =
            find(name).ok_or_else(|| error(unsupported::error_message(&args[0])))?;
        if !command.accepts_arg_count(args.len()) {
            let name = command.name;
            return Err(error(format!("ERR wrong number of arguments for '{name}' command")));
        }
        self.check_context(command.name)?;
        self.check_loaded(port, command)?;
        if let Some(parsed) = self.parse_serial(port, (command, args))? {
            return Ok(parsed);
        } else if args.len() > FREE_ARGUMENTS {
            return Err(error(format!(
                "ERR this command is limited to {FREE_ARGUMENTS} arguments. try: several commands"
            )));
        }
        Ok(ParsedCommand::Ready(match command.run {
            Run::Keys(plan) => match plan(args, port.now_ms()) {
                Ok(mut planned) => {
                    if is_planted(Bug::TtlFromReceipt) {
                        planned
                            .steps
                            .iter_mut()
                            .for_each(|(_, step)| step.op.fix_deadline(port.now_ms()));
                    }
                    self.authorize(port, command.name, &planned)?;
                    QueuedCommand::Keys(command.name, planned)
                }
                Err(reply) => QueuedCommand::Invalid(command.name, reply),
            },
            Run::Pop(parse) => match parse(args) {
                Ok(pop) => {
                    let planned = pop.plan();
                    self.authorize(port, command.name, &planned)?;
                    if self.queue.is_none() && (pop.timeout.is_some() || pop.keys.len() > 1) {
                        return Ok(ParsedCommand::Pop(command.name, pop));
                    }
                    QueuedCommand::Keys(command.name, planned)
                }
                Err(reply) => QueuedCommand::Invalid(command.name, reply),
            },
            Run::Script => return Ok(ParsedCommand::Script(command.name)),
            Run::Serial => return Err(error(unsupported::error_message(name))),
            Run::Publish if self.queue.is_none() => return Ok(ParsedCommand::Publish),
            Run::Session | Run::Publish => QueuedCommand::Session(args.to_vec()),
        }))
    }

    /// Plans a script. It needs the read right, and may write only with the write right. In the mode
    /// `serial` either right is enough, since the leader checks each call.
    async fn eval<'a>(
        &self,
        port: &RedisPort,
        command: &'static str,
        args: &'a [Bytes],
    ) -> Result<ParsedCommand<'a>, RedisReply> {
        pause().await;
        let (is_open, is_serial) = (port.access.is_open(), self.selects_serial(port));
        let database = self.queued_database.filter(|_| is_serial).unwrap_or(self.database);
        let has_right = is_open || self.client_auth.may_write(&port.access, database);
        if !is_open && !(is_serial && has_right) {
            self.client_auth.authorize(&port.access, command, (database, Rights::READ))?;
        }
        let planned = match port.source_of((command, args), &self.queued_scripts).await {
            Ok((source, may_write)) if is_serial => {
                return Ok(self.parsed_serial(SerialCall::script(args, source, may_write)));
            }
            Ok((source, may_write)) => port.eval(args, source, may_write && has_right),
            Err(reply) => Err(reply),
        };
        Ok(ParsedCommand::Ready(match planned {
            Ok(planned) => QueuedCommand::Keys(command, planned),
            Err(reply) => QueuedCommand::Invalid(command, reply),
        }))
    }

    fn authorize(
        &self,
        port: &RedisPort,
        command: &'static str,
        planned: &CommandPlan,
    ) -> Result<(), RedisReply> {
        if port.access.is_open() {
            return Ok(());
        }
        self.client_auth.authorize(&port.access, command, (self.database, required_rights(planned)))
    }
}

/// Returns whether a command runs immediately inside `MULTI` instead of being queued.
fn bypasses_queue(name: &[u8]) -> bool {
    let names: [&[u8]; 6] = [b"watch", b"exec", b"discard", b"multi", b"reset", b"quit"];
    names.iter().any(|candidate| name.eq_ignore_ascii_case(candidate))
}
