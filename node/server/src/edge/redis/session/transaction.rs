//! The queue of a transaction, and `WATCH`.

use bytes::Bytes;

use super::super::codec::RedisReply;
use super::super::run::RedisPort;
use super::super::script::QueuedScripts;
use super::super::stats::PipelineStats;
use super::super::watch::{self, FailedWatches, Watch};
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
        self.queued_scripts = QueuedScripts::default();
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
        let watched = self.start_watch(port, keys).await;
        match watched {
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
    }

    pub(super) fn unwatch(&mut self) -> RedisReply {
        (self.watch, self.failed_watches) = (None, FailedWatches::default());
        RedisReply::OK
    }

    /// Runs a transaction: one write for each key, in order, but not atomically across keys.
    pub(super) async fn exec(
        &mut self,
        port: &RedisPort,
        stats: &mut PipelineStats<'_>,
    ) -> RedisReply {
        let Some(queue) = self.take_queue() else { return error("ERR EXEC without MULTI") };
        let (watch, failed_watches) = (self.watch.take(), std::mem::take(&mut self.failed_watches));
        if self.transaction_aborted {
            return error("EXECABORT Transaction discarded because of previous errors.");
        }
        let (queue, _reservations): (Vec<_>, Vec<_>) = queue.into_iter().unzip();
        if watch.as_ref().is_some_and(|watch| !stays_on_watched_key(watch, self.database, &queue)) {
            return watch::second_key_error();
        } else if failed_watches
            .must_discard(queue.iter().flat_map(QueuedCommand::keys), watch.is_some())
        {
            return error(WATCH_FAILED);
        }
        let labels = Vec::from_iter(queue.iter().map(|queued| (queued.name(), queued.operation())));
        let replies = match self.run_queue(port, queue, watch, stats).await {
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
