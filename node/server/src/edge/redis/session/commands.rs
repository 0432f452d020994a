//! Runs the session commands.

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::ring::DATABASES;
use tokio::time::{Instant, timeout_at};

use super::super::codec::RedisReply;
use super::super::command::database;
use super::super::rename::Transfer;
use super::super::run::RedisPort;
use super::super::stats::PipelineStats;
use super::super::{info, unsupported};
use super::retries::too_slow;
use super::{Session, error, pubsub};
use crate::time_slice::pause;

impl Session {
    pub(super) fn authorize_session_command(
        &self,
        port: &RedisPort,
        name: &[u8],
    ) -> Result<(), RedisReply> {
        let authorize = |command, access| self.client_auth.authorize(&port.access, command, access);
        match name {
            _ if port.access.is_open() => Ok(()),
            b"AUTH" | b"HELLO" | b"QUIT" | b"RESET" | b"DISCARD" => Ok(()),
            b"SCAN" => authorize("scan", (self.database, Rights::READ)),
            b"KEYS" => authorize("keys", (self.database, Rights::READ)),
            b"DBSIZE" => authorize("dbsize", (self.database, Rights::READ)),
            b"RANDOMKEY" => authorize("randomkey", (self.database, Rights::READ)),
            b"FLUSHDB" => authorize("flushdb", (self.database, Rights::WRITE)),
            b"FLUSHALL" => (0..DATABASES.len() as u8)
                .filter(|database| port.is_created(*database))
                .try_for_each(|database| authorize("flushall", (database, Rights::WRITE))),
            _ => self.client_auth.check_authenticated(&port.access),
        }
    }

    pub(super) async fn run_session_command(
        &mut self,
        port: &RedisPort,
        args: &[Bytes],
        stats: &mut PipelineStats<'_>,
    ) -> RedisReply {
        self.try_session_command(port, args, stats).await.unwrap_or_else(|error| error)
    }

    async fn try_session_command(
        &mut self,
        port: &RedisPort,
        args: &[Bytes],
        stats: &mut PipelineStats<'_>,
    ) -> Result<RedisReply, RedisReply> {
        pause().await;
        let name = args[0].to_ascii_uppercase();
        self.authorize_session_command(port, &name)?;
        Ok(match &name[..] {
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
            b"EXEC" => Box::pin(self.exec(port, stats)).await,
            b"WATCH" => self.watch(port, &args[1..]).await?,
            b"UNWATCH" => self.unwatch(),
            b"SCRIPT" => port.script(args).await?,
            b"COPY" | b"RENAME" | b"RENAMENX" => Box::pin(self.transfer(port, args)).await?,
            b"PUBLISH" => Box::pin(pubsub::publish_reply(self.publish(port, args).await)).await,
            b"SUBSCRIBE" | b"PSUBSCRIBE" | b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" | b"PUBSUB" => {
                Box::pin(self.pubsub(port, &name, args)).await?
            }
            b"CLIENT" => Box::pin(self.client(port, args)).await?,
            b"WAIT" => Box::pin(self.wait_for_replicas(port, args)).await?,
            b"SCAN" | b"KEYS" | b"DBSIZE" | b"RANDOMKEY" => {
                Box::pin(self.list(port, &name, args)).await?
            }
            b"FLUSHDB" => {
                self.admit_own(port, true)?;
                port.flush(&[self.database], &args[1..], self.arrived).await?
            }
            b"FLUSHALL" => {
                self.admit_own(port, true)?;
                let all = 0..DATABASES.len() as u8;
                // Check all databases, since one that is being restored may not be declared yet.
                all.clone().try_for_each(|database| port.check_unlocked(database))?;
                let created = Vec::from_iter(all.filter(|database| port.is_created(*database)));
                port.flush(&created, &args[1..], self.arrived).await?
            }
            b"INFO" => self.info(port, &args[1..]).await,
            _ => self.run_local_command(port, args),
        })
    }

    /// Applies the rules on retries to a command that this node runs itself.
    pub(super) fn admit_own(
        &mut self,
        port: &RedisPort,
        may_write: bool,
    ) -> Result<(), RedisReply> {
        match self.selects_serial(port) {
            true => self.retries.admit(may_write, Instant::now()).map(drop),
            false => self.retries.check(),
        }
    }

    async fn list(
        &mut self,
        port: &RedisPort,
        name: &[u8],
        args: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        self.admit_own(port, false)?;
        let listing = async {
            match name {
                b"SCAN" => port.scan(self.database, args).await,
                b"KEYS" => port.keys(self.database, &args[1]).await,
                b"DBSIZE" => port.size(self.database).await,
                _ => port.random_key(self.database).await,
            }
        };
        match self.retries.deadline() {
            Some(deadline) => timeout_at(deadline, listing).await.map_err(|_| too_slow())?,
            None => listing.await,
        }
    }

    async fn info(&self, port: &RedisPort, sections: &[Bytes]) -> RedisReply {
        let is_loading = port.pubsub.check_serving().is_err();
        let is_visible = |database: &u8| {
            port.is_created(*database) && self.client_auth.may_read(&port.access, *database)
        };
        let databases = (0..DATABASES.len() as u8).filter(is_visible);
        let keyspace = match !is_loading && info::is_requested("keyspace", sections) {
            true => port.keyspace(databases.collect(), info::names_keyspace(sections)).await,
            false => None,
        };
        let state = info::State { keyspace, is_loading, is_serial: self.selects_serial(port) };
        info::info(&port.server_info, &port.stats, state, sections)
    }

    async fn transfer(&self, port: &RedisPort, args: &[Bytes]) -> Result<RedisReply, RedisReply> {
        port.transfer(&self.parse_transfer(port, args)?, self.arrived).await
    }

    pub(super) fn parse_transfer(
        &self,
        port: &RedisPort,
        args: &[Bytes],
    ) -> Result<Transfer, RedisReply> {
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
    pub(super) fn run_local_command(&mut self, port: &RedisPort, args: &[Bytes]) -> RedisReply {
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
                let fresh = Self::with_auth(self.client.clone(), self.client_auth.logged_out());
                *self = Self { arrived: self.arrived, retries: self.retries, ..fresh };
                self.client.details().name.clear();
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
            (b"ROLE", _) => RedisReply::List(vec![
                RedisReply::text("master"),
                RedisReply::Number(0),
                RedisReply::List(Vec::new()),
            ]),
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
