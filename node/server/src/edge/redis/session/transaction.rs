//! The queue of a transaction, and `WATCH`.

use bytes::Bytes;

use super::super::codec::RedisReply;
use super::super::run::RedisPort;
use super::super::script::QueuedScripts;
use super::super::stats::PipelineStats;
use super::super::watch::{self, Watch};
use super::super::{command, unsupported};
use super::{QueuedCommand, Session, error};
use crate::edge::budget::BudgetReservation;

const QUEUED_MAX: usize = 1_000_000;
/// Approximate memory per argument, beyond its bytes.
const ARG_OVERHEAD_BYTES: usize = 64;
const WATCH_FAILED: &str = "EXECABORT Transaction discarded because its WATCH failed; nothing was \
     written. try: WATCH again";
/// Approximate memory for each additional key of a command while it runs.
const KEY_OVERHEAD_BYTES: usize = 384;

impl Session {
    /// Queues a command for `EXEC`. A failure aborts the transaction.
    pub(super) fn enqueue(
        &mut self,
        port: &RedisPort,
        queued: QueuedCommand,
        args: &[Bytes],
    ) -> Result<(), RedisReply> {
        let mut bytes = args.iter().map(|word| word.len() + ARG_OVERHEAD_BYTES).sum();
        if let QueuedCommand::Keys(_, planned) = &queued {
            bytes += planned.steps.len().saturating_sub(1) * KEY_OVERHEAD_BYTES;
        }
        let queue = self.queue.get_or_insert_default();
        self.queued_bytes += bytes;
        let refusal = match port.budget.reserve(bytes) {
            _ if queue.len() >= QUEUED_MAX => {
                format!("ERR a transaction is limited to {QUEUED_MAX} commands. try: a shorter one")
            }
            Some(reservation) => {
                if queued.name() == "select" {
                    self.queued_database =
                        command::database(&args[1]).ok().or(self.queued_database);
                }
                queue.push((queued, reservation));
                self.queued_scripts.record(args);
                return Ok(());
            }
            None => port.no_memory("transaction", self.queued_bytes),
        };
        self.transaction_aborted = true;
        Err(error(refusal))
    }

    /// Ends the transaction and returns its queued commands.
    pub(super) fn take_queue(&mut self) -> Option<Vec<(QueuedCommand, BudgetReservation)>> {
        (self.queued_scripts, self.queued_database) = (QueuedScripts::default(), None);
        self.queue.take()
    }

    pub(super) async fn watch(
        &mut self,
        port: &RedisPort,
        keys: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        if self.queue.is_some() {
            return Err(error("ERR WATCH inside MULTI is not allowed"));
        }
        let is_serial = port.serial_databases() >> self.database & 1 == 1;
        let watched = match is_serial {
            true => self.watch_serial(port, keys).await.map(|()| RedisReply::OK),
            false => self.start_watch(port, keys).await,
        };
        match watched {
            Ok(_) if is_serial => {
                keys.iter().for_each(|key| self.failed_watches.remove(self.database, key))
            }
            Ok(_) => self.failed_watches.remove(self.database, &keys[0]),
            Err(_) => self.failed_watches.add(self.database, keys),
        }
        watched
    }

    async fn start_watch(
        &mut self,
        port: &RedisPort,
        keys: &[Bytes],
    ) -> Result<RedisReply, RedisReply> {
        let (database, key, read) =
            (self.database, &keys[0], watch::plan_fingerprint_read(&keys[0])?);
        self.authorize(port, "watch", &read)?;
        port.pubsub.check_serving()?;
        if keys.iter().any(|other| other != key)
            || self.watch.as_ref().is_some_and(|watch| !watch.is_only_key_of(database, &read))
        {
            return Err(watch::second_key_error());
        }
        if self.watch.is_none() {
            match port
                .run((database, self.arrived), vec![read], &port.new_reply_counter())
                .await
                .0
                .pop()
            {
                Some(RedisReply::Bytes(fingerprint)) => {
                    self.watch =
                        Some(Watch { database, key: Bytes::copy_from_slice(key), fingerprint });
                }
                failed => return Err(failed.unwrap_or(RedisReply::Null)),
            }
        }
        Ok(RedisReply::OK)
    }

    /// Records that the client has been sent every reply. A later transaction is then no longer in
    /// the same pipeline as a failed `WATCH`.
    pub fn mark_caught_up(&mut self) {
        self.failed_watches.is_recent &= self.queue.is_some();
        self.retries.end_pipeline();
    }

    /// Whether it matters if further input was sent before the client got its last replies.
    pub fn follows_pipeline(&self) -> bool {
        self.retries.follows_pipeline()
    }

    pub(super) fn unwatch(&mut self) -> RedisReply {
        (self.watch, self.stamps, self.failed_watches) = Default::default();
        RedisReply::OK
    }

    /// Runs a transaction. Only in a database of mode `serial` is it atomic across keys.
    pub(super) async fn exec(
        &mut self,
        port: &RedisPort,
        stats: &mut PipelineStats<'_>,
    ) -> RedisReply {
        let Some(queue) = self.take_queue() else { return error("ERR EXEC without MULTI") };
        let (watch, failed_watches) = (self.watch.take(), std::mem::take(&mut self.failed_watches));
        let stamps = std::mem::take(&mut self.stamps);
        if self.transaction_aborted {
            return error("EXECABORT Transaction discarded because of previous errors.");
        }
        let (queue, _reservations): (Vec<_>, Vec<_>) = queue.into_iter().unzip();
        let is_serial = port.serial_databases() >> self.database & 1 == 1;
        let is_other = |queued: &QueuedCommand| match queued {
            QueuedCommand::Session(_) => false,
            QueuedCommand::Invalid(name, _) if name.starts_with("eval") => false,
            _ => matches!(queued, QueuedCommand::Serial(..)) != is_serial,
        };
        if queue.iter().any(is_other)
            || if is_serial { watch.is_some() } else { !stamps.is_empty() }
        {
            return super::serial::mixed_modes();
        } else if watch
            .as_ref()
            .is_some_and(|watch| !stays_on_watched_key(watch, self.database, &queue))
        {
            return watch::second_key_error();
        } else if failed_watches.must_discard(
            queue.iter().flat_map(QueuedCommand::keys),
            watch.is_some() || !stamps.is_empty(),
        ) {
            return error(WATCH_FAILED);
        }
        let labels = Vec::from_iter(queue.iter().map(|queued| (queued.name(), queued.operation())));
        let replies = match is_serial {
            true => self.exec_serial(port, queue, stamps, stats).await,
            false => self.run_queue(port, queue, watch, stats).await,
        };
        let replies = match replies {
            Ok(replies) => replies,
            Err(aborted) => return aborted,
        };
        for ((name, operation), reply) in labels.into_iter().zip(&replies) {
            stats.completed_as(name.as_bytes(), operation, reply);
        }
        RedisReply::List(replies)
    }
}

fn stays_on_watched_key(watch: &Watch, mut database: u8, queue: &[QueuedCommand]) -> bool {
    queue.iter().all(|queued| match (queued, queued.name()) {
        (QueuedCommand::Keys(_, planned), _) => watch.is_only_key_of(database, planned),
        (QueuedCommand::Invalid(_, reply), _) => !unsupported::is_for_several_keys(reply),
        (QueuedCommand::Session(args), "select") => {
            database = command::database(&args[1]).unwrap_or(database);
            true
        }
        (_, name) => !matches!(name, "flushdb" | "flushall" | "copy" | "rename" | "renamenx"),
    })
}
