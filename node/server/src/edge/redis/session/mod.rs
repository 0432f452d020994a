//! The state of one Redis client: its database, protocol version, transaction and watched key.
//!
//! A *session command* is any command that is not planned as operations on keys, such as `SELECT`,
//! `SCAN` or `RENAME`.

mod blocking;
mod exec;
mod loading;
mod pubsub;
mod serial;
mod serial_call;
mod settings;
mod setup;
mod slow_log;
mod transaction;

use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::ring::DATABASES;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::auth::{ClientAuth, required_rights};
use super::codec::{FREE_ARGUMENTS, RedisReply};
use super::command::{CommandPlan, command_too_long, database};
use super::pop::MultiPop;
use super::rename::Transfer;
use super::reply_buffer::ReplyBuffer;
use super::run::RedisPort;
use super::script::QueuedScripts;
use super::stats::{PipelineStats, key_operation, session_operation};
use super::table::{Command, Run, find};
use super::watch::{FailedWatches, Watch};
use super::{info, reply_limits, unsupported};
use crate::edge::budget::BudgetReservation;
use crate::edge::stats::Operation;
use crate::planted::{Bug, is_planted};
use crate::pubsub::{PublishReceipt, Subscriber};
use crate::remote::RemoteClient;
use crate::time_slice::pause;
use blocking::Blocked;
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
    id: u64,
    client_auth: ClientAuth,
    resp3: bool,
    database: u8,
    name: Bytes,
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
    /// Set from a request that the leader left unanswered until the client has all its replies.
    has_failed: bool,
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
    pub fn new(id: u64, remote: Rc<RemoteClient>) -> Self {
        Self::with_auth(id, ClientAuth::new(remote))
    }

    fn with_auth(id: u64, client_auth: ClientAuth) -> Self {
        let (name, queue) = (Bytes::new(), None);
        Self {
            id,
            client_auth,
            resp3: false,
            database: 0,
            name,
            queue,
            queued_bytes: 0,
            transaction_aborted: false,
            queued_scripts: QueuedScripts::default(),
            queued_database: None,
            watch: None,
            stamps: serial::Stamps::default(),
            has_failed: false,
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
        let (mut pending, mut published) = ((SmallVec::new(), Vec::new()), Vec::new());
        let mut calls = SmallVec::new();
        for args in &commands {
            let parsed = match self.parse(port, args) {
                Ok(ParsedCommand::Script(name)) => Box::pin(self.eval(port, name, args)).await,
                parsed => parsed,
            };
            if !calls.is_empty() && !matches!(parsed, Ok(ParsedCommand::Serial(_))) {
                self.run_serial(port, &mut calls, out, stats).await;
            }
            let parsed = match parsed {
                Ok(ParsedCommand::Serial(call)) => {
                    self.flush_published(port, &mut published, out, stats).await;
                    self.run_pending(port, &mut pending, out, stats).await;
                    stats.received(call.operation(), args);
                    calls.push(call);
                    continue;
                }
                Ok(ParsedCommand::Publish) => {
                    stats.received(Operation::Other, args);
                    self.run_pending(port, &mut pending, out, stats).await;
                    published.push(self.publish(port, args).await);
                    continue;
                }
                Ok(ParsedCommand::Pop(name, pop)) => {
                    self.flush_published(port, &mut published, out, stats).await;
                    self.run_pending(port, &mut pending, out, stats).await;
                    Box::pin(self.pop(port, (name, args, &pop), out, stats)).await;
                    self.log_if_slow(port, args, Company::default(), stats);
                    continue;
                }
                Ok(ParsedCommand::Script(_)) => unreachable!("it has its source"),
                Ok(ParsedCommand::Ready(queued)) => Ok(queued),
                Err(reply) => Err(reply),
            };
            self.flush_published(port, &mut published, out, stats).await;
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
        stats.completed_as(args.first().map_or(b"", |name| name), operation, &reply);
        self.write_reply(operation, &reply, out, stats);
        self.log_if_slow(port, args, transaction, stats);
    }

    /// Awaits the pending `PUBLISH` commands and writes their replies.
    async fn flush_published(
        &self,
        port: &RedisPort,
        published: &mut Vec<Result<PublishReceipt, RedisReply>>,
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        for published in published.drain(..) {
            let reply = Box::pin(pubsub::publish_reply(published)).await;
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

    /// Plans a script. It needs the read right, and may write only with the write right.
    async fn eval<'a>(
        &self,
        port: &RedisPort,
        command: &'static str,
        args: &'a [Bytes],
    ) -> Result<ParsedCommand<'a>, RedisReply> {
        pause().await;
        let (is_open, is_serial) = (port.access.is_open(), self.selects_serial(port));
        let database = self.queued_database.filter(|_| is_serial).unwrap_or(self.database);
        if !is_open {
            self.client_auth.authorize(&port.access, command, (database, Rights::READ))?;
        }
        let has_right = is_open || self.client_auth.may_write(&port.access, database);
        let planned = match port.source_of((command, args), &self.queued_scripts).await {
            Ok((source, may_write)) if is_serial => {
                return Ok(self.parsed_serial(SerialCall::script(
                    args,
                    source,
                    may_write && has_right,
                )));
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

    fn authorize_session_command(&self, port: &RedisPort, name: &[u8]) -> Result<(), RedisReply> {
        let authorize = |command, access| self.client_auth.authorize(&port.access, command, access);
        match name {
            _ if port.access.is_open() => Ok(()),
            b"AUTH" | b"HELLO" | b"QUIT" | b"RESET" | b"DISCARD" => Ok(()),
            b"SCAN" => authorize("scan", (self.database, Rights::READ)),
            b"KEYS" => authorize("keys", (self.database, Rights::READ)),
            b"DBSIZE" => authorize("dbsize", (self.database, Rights::READ)),
            b"FLUSHDB" => authorize("flushdb", (self.database, Rights::WRITE)),
            b"FLUSHALL" => (0..DATABASES.len() as u8)
                .filter(|database| port.is_created(*database))
                .try_for_each(|database| authorize("flushall", (database, Rights::WRITE))),
            _ => self.client_auth.check_authenticated(&port.access),
        }
    }

    async fn run_session_command(
        &mut self,
        port: &RedisPort,
        args: &[Bytes],
        stats: &mut PipelineStats<'_>,
    ) -> RedisReply {
        pause().await;
        let name = args[0].to_ascii_uppercase();
        if let Err(denial) = self.authorize_session_command(port, &name) {
            return denial;
        }
        match &name[..] {
            b"MULTI" if self.queue.is_some() => error("ERR MULTI calls can not be nested"),
            b"MULTI" => {
                (self.queue, self.queued_bytes, self.transaction_aborted) =
                    (Some(Vec::new()), 0, false);
                RedisReply::OK
            }
            b"DISCARD" => match self.take_queue() {
                Some(_) => self.unwatch(),
                None => error("ERR DISCARD without MULTI"),
            },
            b"EXEC" => return Box::pin(self.exec(port, stats)).await,
            b"WATCH" => return self.watch(port, &args[1..]).await.unwrap_or_else(|error| error),
            b"UNWATCH" => self.unwatch(),
            b"SCRIPT" => return port.script(args).await.unwrap_or_else(|error| error),
            b"COPY" | b"RENAME" | b"RENAMENX" => {
                return Box::pin(self.transfer(port, args)).await.unwrap_or_else(|error| error);
            }
            b"PUBLISH" => Box::pin(pubsub::publish_reply(self.publish(port, args).await)).await,
            b"SUBSCRIBE" | b"PSUBSCRIBE" | b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" | b"PUBSUB" => {
                Box::pin(self.pubsub(port, &name, args)).await.unwrap_or_else(|error| error)
            }
            b"SCAN" => return port.scan(self.database, args).await.unwrap_or_else(|error| error),
            b"KEYS" => {
                return port.keys(self.database, &args[1]).await.unwrap_or_else(|error| error);
            }
            b"DBSIZE" => return port.size(self.database).await.unwrap_or_else(|error| error),
            b"FLUSHDB" => port
                .flush(&[self.database], &args[1..], self.arrived)
                .await
                .unwrap_or_else(|error| error),
            b"FLUSHALL" => {
                let all = 0..DATABASES.len() as u8;
                // Check all databases, since one that is being restored may not be declared yet.
                if let Err(error) =
                    all.clone().try_for_each(|database| port.check_unlocked(database))
                {
                    return error;
                }
                let created = Vec::from_iter(all.filter(|database| port.is_created(*database)));
                port.flush(&created, &args[1..], self.arrived).await.unwrap_or_else(|error| error)
            }
            b"INFO" => {
                let is_loading = port.pubsub.check_serving().is_err();
                let is_visible = |database: &u8| {
                    port.is_created(*database) && self.client_auth.may_read(&port.access, *database)
                };
                let databases = (0..DATABASES.len() as u8).filter(is_visible);
                let keyspace = match !is_loading && info::is_requested("keyspace", &args[1..]) {
                    true => {
                        port.keyspace(databases.collect(), info::names_keyspace(&args[1..])).await
                    }
                    false => None,
                };
                info::info(&port.server_info, &port.stats, keyspace, is_loading, &args[1..])
            }
            _ => self.run_local_command(port, args),
        }
    }

    async fn transfer(&self, port: &RedisPort, args: &[Bytes]) -> Result<RedisReply, RedisReply> {
        port.transfer(&self.parse_transfer(port, args)?, self.arrived).await
    }

    fn parse_transfer(&self, port: &RedisPort, args: &[Bytes]) -> Result<Transfer, RedisReply> {
        let transfer = Transfer::parse(self.database, args)?;
        let read_write = Rights::READ | Rights::WRITE;
        let (command, source_rights) =
            if transfer.deletes_source { ("rename", read_write) } else { ("copy", Rights::READ) };
        if !port.access.is_open() {
            self.client_auth.authorize(&port.access, command, (transfer.from.0, source_rights))?;
            self.client_auth.authorize(&port.access, command, (transfer.to.0, read_write))?;
        }
        Ok(transfer)
    }

    /// Runs a command that needs no I/O.
    fn run_local_command(&mut self, port: &RedisPort, args: &[Bytes]) -> RedisReply {
        match (&args[0].to_ascii_uppercase()[..], args.len()) {
            (b"PING", 1 | 2) if self.is_subscriber_only() => {
                let text = args.get(1).cloned().unwrap_or_default();
                RedisReply::List(vec![RedisReply::text("pong"), RedisReply::Bytes(text)])
            }
            (b"PING", 1) => RedisReply::Simple("PONG"),
            (b"PING", 2) | (b"ECHO", _) => RedisReply::Bytes(args[1].clone()),
            (b"PING", _) => error("ERR wrong number of arguments for 'ping' command"),
            (b"QUIT", _) => {
                self.should_close = true;
                RedisReply::OK
            }
            (b"RESET", _) => {
                self.end_subscriptions(port);
                let fresh = Self::with_auth(self.id, self.client_auth.logged_out());
                *self = Self { arrived: self.arrived, ..fresh };
                RedisReply::Simple("RESET")
            }
            (b"SELECT", _) => match database(&args[1]) {
                Ok(database) => {
                    self.database = database;
                    RedisReply::OK
                }
                Err(error) => error,
            },
            (b"HELLO", _) => self.hello(&port.access, args),
            (b"AUTH", _) => self.auth(&port.access, &args[1..]),
            (b"ACL", 2) if args[1].eq_ignore_ascii_case(b"whoami") => {
                self.client_auth.whoami(&port.access)
            }
            (b"ACL", _) => error(unsupported::error_message(&args[0])),
            (b"CLIENT", _) => self.client(args),
            (b"COMMAND", _) => info::command(args),
            (b"CONFIG", _) => {
                info::config(args, port.value_max_bytes, &port.stats.requests.slow_log.config)
            }
            (b"TIME", _) => info::time((port.now_us)()),
            (b"CLUSTER", _) => error("ERR This instance has cluster support disabled"),
            (b"SLOWLOG", _) => self.slow_log(port, args).unwrap_or_else(|error| error),
            (b"MODULE" | b"LATENCY", _) => match &args[1].to_ascii_uppercase()[..] {
                b"LIST" | b"GET" | b"LATEST" => RedisReply::List(Vec::new()),
                b"LEN" => RedisReply::Number(0),
                _ => error("ERR unknown subcommand"),
            },
            // No functions exist, so `FLUSH` and `LIST` are trivial.
            (b"FUNCTION", _) => match &args[1].to_ascii_uppercase()[..] {
                b"FLUSH" => RedisReply::OK,
                b"LIST" => RedisReply::List(Vec::new()),
                _ => error(unsupported::error_message(&args[0])),
            },
            // `READONLY` and `READWRITE`: every node serves both reads and writes.
            _ => RedisReply::OK,
        }
    }
}

/// Returns whether a command runs immediately inside `MULTI` instead of being queued.
fn bypasses_queue(name: &[u8]) -> bool {
    let names: [&[u8]; 6] = [b"watch", b"exec", b"discard", b"multi", b"reset", b"quit"];
    names.iter().any(|candidate| name.eq_ignore_ascii_case(candidate))
}
