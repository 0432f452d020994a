//! One client: which database and version of the protocol it chose, its open transaction and the key that it watches.

mod pubsub;
mod setup;
mod transaction;

use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::ring::DATABASES;
use smallvec::SmallVec;

use super::auth::{Caller, rights};
use super::codec::Answer;
use super::command::{Planned, database, value_too_long};
use super::order::Sent;
use super::rename::Transfer;
use super::reply_buffer::Out;
use super::run::Port;
use super::script::QueuedScripts;
use super::stats::{PipelineStats, key_operation, session_operation};
use super::table::{Command, Run, find};
use super::watch::{FailedWatches, Watch};
use super::{info, reply_limits, unsupported};
use crate::coordinator::Coordinator;
use crate::edge::http::body::Taken;
use crate::edge::stats::Operation;
use crate::pubsub::{Receipt, Subscriber};
use crate::remote::Remote;
use crate::time_slice::pause;

/// A command that waits for EXEC.
enum Queued {
    Keys(&'static str, Planned),
    Session(Vec<Bytes>),
    /// Its arguments cannot be: the others of the transaction run.
    Wrong(&'static str, Answer),
}

/// A script may have to be fetched first.
enum Understood {
    Ready(Queued),
    Script(&'static str),
    /// A `PUBLISH` outside a transaction.
    Publish,
}

impl Queued {
    fn operation(&self) -> Operation {
        match self {
            Self::Keys(_, planned) => key_operation(planned),
            Self::Session(args) => session_operation(&args[0]),
            Self::Wrong(..) => Operation::Other,
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let steps = if let Self::Keys(_, planned) = self { &planned.steps[..] } else { &[] };
        steps.iter().map(|(key, _)| key)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Keys(name, _) | Self::Wrong(name, _) => name,
            Self::Session(args) => find(&args[0]).map_or("", |command| command.name),
        }
    }
}

/// The state of one connection.
pub struct Session {
    id: u64,
    caller: Caller,
    resp3: bool,
    database: u8,
    name: Bytes,
    /// Commands of the open transaction, with the memory that they take.
    queue: Option<Vec<(Queued, Taken)>>,
    queued_bytes: usize,
    /// A command of the transaction was refused.
    void: bool,
    queued_scripts: QueuedScripts,
    watch: Option<Watch>,
    failed_watches: FailedWatches,
    /// While it has subscriptions.
    pub subscriber: Option<Subscriber>,
    /// The connection is to be closed.
    pub ends: bool,
}

fn error(text: impl Into<String>) -> Answer {
    Answer::Error(text.into())
}

impl Session {
    /// A client that has said nothing yet.
    pub fn new(id: u64, remote: Rc<Remote>) -> Self {
        Self::of(id, Caller::new(remote))
    }

    fn of(id: u64, caller: Caller) -> Self {
        let (name, queue) = (Bytes::new(), None);
        Self {
            id,
            caller,
            resp3: false,
            database: 0,
            name,
            queue,
            queued_bytes: 0,
            void: false,
            queued_scripts: QueuedScripts::default(),
            watch: None,
            failed_watches: FailedWatches::default(),
            subscriber: None,
            ends: false,
        }
    }

    /// Answers commands that came together, in their order.
    pub async fn answer<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        commands: Vec<Vec<Bytes>>,
        out: &mut Out,
    ) {
        let stats = &mut PipelineStats::start(&port.stats, commands.len());
        let mut together = (SmallVec::new(), Vec::with_capacity(commands.len()));
        let mut published = Vec::new();
        for args in commands {
            let understood = match self.understand(port, &args) {
                Ok(Understood::Publish) => {
                    stats.received(Operation::Other, &args);
                    self.run(port, &mut together, out, stats).await;
                    published.push(self.publish(port, &args).await);
                    continue;
                }
                Ok(Understood::Script(command)) => Box::pin(self.eval(port, command, &args)).await,
                Ok(Understood::Ready(queued)) => Ok(queued),
                Err(answer) => Err(answer),
            };
            self.confirm(&mut published, out, stats).await;
            let operation = understood.as_ref().map_or(Operation::Other, Queued::operation);
            stats.received(operation, &args);
            match understood {
                Ok(Queued::Keys(name, planned)) if self.queue.is_none() => {
                    together.0.push(name);
                    together.1.push(match &self.watch {
                        Some(watch) => watch.follow(self.database, planned),
                        None => planned,
                    });
                    continue;
                }
                Ok(_) | Err(_) => self.run(port, &mut together, out, stats).await,
            }
            let answer = match (understood, &mut self.queue) {
                (Err(answer), queue) => {
                    self.void |= queue.is_some();
                    answer
                }
                (Ok(Queued::Wrong(_, answer)), None) => answer,
                (Ok(Queued::Session(args)), None) => {
                    reply_limits::admit(self.session(port, &args, stats).await, None, &port.gate)
                }
                (Ok(Queued::Session(args)), Some(_)) if ends_a_transaction(&args[0]) => {
                    self.session(port, &args, stats).await
                }
                (Ok(queued), Some(_)) => match self.enqueue(port, queued, &args) {
                    Ok(()) => {
                        self.say(operation, &Answer::Word("QUEUED"), out, stats);
                        continue;
                    }
                    Err(answer) => answer,
                },
                (Ok(Queued::Keys(..)), None) => unreachable!("taken along above"),
            };
            stats.completed_as(args.first().map_or(b"", |name| name), operation, &answer);
            self.say(operation, &answer, out, stats);
            if self.ends {
                return;
            }
        }
        self.confirm(&mut published, out, stats).await;
        self.run(port, &mut together, out, stats).await;
    }

    /// Answers a run of `PUBLISH` commands.
    async fn confirm(
        &self,
        published: &mut Vec<Result<Receipt, Answer>>,
        out: &mut Out,
        stats: &mut PipelineStats<'_>,
    ) {
        for published in published.drain(..) {
            let answer = Box::pin(pubsub::receivers(published)).await;
            stats.completed_as(b"publish", Operation::Other, &answer);
            self.say(Operation::Other, &answer, out, stats);
        }
    }

    fn say(
        &self,
        operation: Operation,
        answer: &Answer,
        out: &mut Out,
        stats: &mut PipelineStats<'_>,
    ) {
        let before = out.unsent();
        out.add(answer, self.resp3);
        stats.replied(operation, answer, out.unsent() - before);
    }

    async fn run<C: Coordinator + 'static>(
        &self,
        port: &Port<C>,
        (names, together): &mut (SmallVec<[&'static str; 64]>, Vec<Planned>),
        out: &mut Out,
        stats: &mut PipelineStats<'_>,
    ) {
        if !together.is_empty() {
            let operations: SmallVec<[_; 64]> = together.iter().map(key_operation).collect();
            let shown = port.shown();
            let answers =
                port.run(self.database, (std::mem::take(together), Sent::Pipeline), &shown).await;
            for ((name, operation), answer) in names.drain(..).zip(operations).zip(&answers) {
                stats.completed_as(name.as_bytes(), operation, answer);
                self.say(operation, answer, out, stats);
            }
        }
    }

    fn understand<C: Coordinator + 'static>(
        &self,
        port: &Port<C>,
        args: &[Bytes],
    ) -> Result<Understood, Answer> {
        let Some(name) = args.first() else {
            return Err(value_too_long(port.value_max_bytes));
        };
        let command: &Command = find(name).ok_or_else(|| error(unsupported::why(&args[0])))?;
        if !command.takes(args.len()) {
            let name = command.name;
            return Err(error(format!("ERR wrong number of arguments for '{name}' command")));
        }
        self.check_context(command.name)?;
        Ok(Understood::Ready(match command.run {
            Run::Keys(plan) => match plan(args, (port.wall_ms)()) {
                Ok(planned) => {
                    self.may(port, command.name, &planned)?;
                    Queued::Keys(command.name, planned)
                }
                Err(answer) => Queued::Wrong(command.name, answer),
            },
            Run::Script => return Ok(Understood::Script(command.name)),
            Run::Publish if self.queue.is_none() => return Ok(Understood::Publish),
            Run::Session | Run::Publish => Queued::Session(args.to_vec()),
        }))
    }

    /// A script needs the right to read, and writes only if its user may.
    async fn eval<C: Coordinator + 'static>(
        &self,
        port: &Port<C>,
        command: &'static str,
        args: &[Bytes],
    ) -> Result<Queued, Answer> {
        pause().await;
        let is_open = port.access.is_open();
        if !is_open {
            self.caller.may(&port.access, command, (self.database, Rights::READ))?;
        }
        let may_write = is_open || self.caller.may_write(&port.access, self.database);
        Ok(match port.eval((command, args), may_write, &self.queued_scripts).await {
            Ok(planned) => Queued::Keys(command, planned),
            Err(answer) => Queued::Wrong(command, answer),
        })
    }

    fn may<C: Coordinator + 'static>(
        &self,
        port: &Port<C>,
        command: &'static str,
        planned: &Planned,
    ) -> Result<(), Answer> {
        if port.access.is_open() {
            return Ok(());
        }
        self.caller.may(&port.access, command, (self.database, rights(planned)))
    }

    /// The same for a command that is not made of steps on keys.
    fn may_ask<C: Coordinator + 'static>(&self, port: &Port<C>, name: &[u8]) -> Result<(), Answer> {
        let may = |command, wanted| self.caller.may(&port.access, command, wanted);
        match name {
            _ if port.access.is_open() => Ok(()),
            b"AUTH" | b"HELLO" | b"QUIT" | b"RESET" | b"DISCARD" => Ok(()),
            b"SCAN" => may("scan", (self.database, Rights::READ)),
            b"KEYS" => may("keys", (self.database, Rights::READ)),
            b"DBSIZE" => may("dbsize", (self.database, Rights::READ)),
            b"FLUSHDB" => may("flushdb", (self.database, Rights::WRITE)),
            b"FLUSHALL" => (0..DATABASES.len() as u8)
                .filter(|database| port.is_made(*database))
                .try_for_each(|database| may("flushall", (database, Rights::WRITE))),
            _ => self.caller.is_known(&port.access),
        }
    }

    /// A command that is not made of steps on keys.
    async fn session<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        args: &[Bytes],
        stats: &mut PipelineStats<'_>,
    ) -> Answer {
        pause().await;
        let name = args[0].to_ascii_uppercase();
        if let Err(refused) = self.may_ask(port, &name) {
            return refused;
        }
        match &name[..] {
            b"MULTI" if self.queue.is_some() => error("ERR MULTI calls can not be nested"),
            b"MULTI" => {
                (self.queue, self.queued_bytes, self.void) = (Some(Vec::new()), 0, false);
                Answer::OK
            }
            b"DISCARD" => match self.take_queue() {
                Some(_) => self.unwatch(),
                None => error("ERR DISCARD without MULTI"),
            },
            b"EXEC" => return self.exec(port, stats).await,
            b"WATCH" => return self.watch(port, &args[1..]).await.unwrap_or_else(|error| error),
            b"UNWATCH" => self.unwatch(),
            b"SCRIPT" => return port.script(args).await.unwrap_or_else(|error| error),
            b"COPY" | b"RENAME" | b"RENAMENX" => {
                return Box::pin(self.transfer(port, args)).await.unwrap_or_else(|error| error);
            }
            b"PUBLISH" => Box::pin(pubsub::receivers(self.publish(port, args).await)).await,
            b"SUBSCRIBE" | b"PSUBSCRIBE" | b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" | b"PUBSUB" => {
                Box::pin(self.pubsub(port, &name, args)).await.unwrap_or_else(|error| error)
            }
            b"SCAN" => return port.scan(self.database, args).await.unwrap_or_else(|error| error),
            b"KEYS" => {
                return port.keys(self.database, &args[1]).await.unwrap_or_else(|error| error);
            }
            b"DBSIZE" => return port.size(self.database).await.unwrap_or_else(|error| error),
            b"FLUSHDB" => {
                port.flush(&[self.database], &args[1..]).await.unwrap_or_else(|error| error)
            }
            b"FLUSHALL" => {
                let all = 0..DATABASES.len() as u8;
                // A database that is being restored may not be declared yet.
                if let Err(error) = all.clone().try_for_each(|database| port.unlocked(database)) {
                    return error;
                }
                let made = Vec::from_iter(all.filter(|database| port.is_made(*database)));
                port.flush(&made, &args[1..]).await.unwrap_or_else(|error| error)
            }
            b"INFO" => {
                let (stats, wanted) = (&port.stats, info::is_wanted("keyspace", &args[1..]));
                let shown = |database: &u8| {
                    wanted
                        && port.is_made(*database)
                        && self.caller.may_read(&port.access, *database)
                };
                let keyspace =
                    port.keyspace((0..DATABASES.len() as u8).filter(shown).collect()).await;
                info::info(&port.about, stats, keyspace, &args[1..])
            }
            _ => self.simple(port, args),
        }
    }

    async fn transfer<C: Coordinator + 'static>(
        &self,
        port: &Port<C>,
        args: &[Bytes],
    ) -> Result<Answer, Answer> {
        let transfer = Transfer::parse(self.database, args)?;
        let both = Rights::READ | Rights::WRITE;
        let (command, on_source) =
            if transfer.deletes_source { ("rename", both) } else { ("copy", Rights::READ) };
        if !port.access.is_open() {
            self.caller.may(&port.access, command, (transfer.from.0, on_source))?;
            self.caller.may(&port.access, command, (transfer.to.0, both))?;
        }
        port.transfer(&transfer).await
    }

    /// One that needs nobody else.
    fn simple<C: Coordinator + 'static>(&mut self, port: &Port<C>, args: &[Bytes]) -> Answer {
        match (&args[0].to_ascii_uppercase()[..], args.len()) {
            (b"PING", 1 | 2) if self.is_only_subscriber() => {
                let text = args.get(1).cloned().unwrap_or_default();
                Answer::List(vec![Answer::text("pong"), Answer::Bytes(text)])
            }
            (b"PING", 1) => Answer::Word("PONG"),
            (b"PING", 2) | (b"ECHO", _) => Answer::Bytes(args[1].clone()),
            (b"PING", _) => error("ERR wrong number of arguments for 'ping' command"),
            (b"QUIT", _) => {
                self.ends = true;
                Answer::OK
            }
            (b"RESET", _) => {
                self.end_subscriptions(port);
                *self = Self::of(self.id, self.caller.anew());
                Answer::Word("RESET")
            }
            (b"SELECT", _) => match database(&args[1]) {
                Ok(database) => {
                    self.database = database;
                    Answer::OK
                }
                Err(error) => error,
            },
            (b"HELLO", _) => self.hello(&port.access, args),
            (b"AUTH", _) => self.auth(&port.access, &args[1..]),
            (b"ACL", 2) if args[1].eq_ignore_ascii_case(b"whoami") => {
                self.caller.name(&port.access)
            }
            (b"ACL", _) => error(unsupported::why(&args[0])),
            (b"CLIENT", _) => self.client(args),
            (b"COMMAND", _) => info::command(args),
            (b"CONFIG", _) => info::config(args, port.value_max_bytes),
            (b"TIME", _) => info::time((port.wall_ms)()),
            (b"CLUSTER", _) => error("ERR This instance has cluster support disabled"),
            (b"MODULE" | b"SLOWLOG" | b"LATENCY", _) => match &args[1].to_ascii_uppercase()[..] {
                b"LIST" | b"GET" | b"LATEST" => Answer::List(Vec::new()),
                b"LEN" => Answer::Number(0),
                _ => error("ERR unknown subcommand"),
            },
            // There is none to forget.
            (b"FUNCTION", _) => match &args[1].to_ascii_uppercase()[..] {
                b"FLUSH" => Answer::OK,
                b"LIST" => Answer::List(Vec::new()),
                _ => error(unsupported::why(&args[0])),
            },
            // Every node takes reads and writes.
            _ => Answer::OK,
        }
    }
}

/// Whether a command is not kept for EXEC.
fn ends_a_transaction(name: &[u8]) -> bool {
    let names: [&[u8]; 6] = [b"watch", b"exec", b"discard", b"multi", b"reset", b"quit"];
    names.iter().any(|one| name.eq_ignore_ascii_case(one))
}
