//! `WATCH` and `EXEC`.

use std::rc::Rc;

use bytes::Bytes;

use super::super::codec::RedisReply;
use super::super::command::CommandPlan;
use super::super::order::Submission;
use super::super::reply_limits;
use super::super::run::{RedisPort, bucket};
use super::super::script::QueuedScripts;
use super::super::stats::PipelineStats;
use super::super::watch::{self, FailedWatches, Watch};
use super::{QueuedCommand, Session, error};
use crate::backpressure::UnreadBytes;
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
        if keys.iter().any(|other| other != key)
            || self.watch.as_ref().is_some_and(|watch| !watch.is_only_key_of(database, &read))
        {
            return Err(watch::second_key_error());
        }
        if self.watch.is_none() {
            match port
                .run_transaction((database, self.arrived), vec![read], &port.new_reply_counter())
                .await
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
        let stays_on_watched_key = |watch: &Watch, queued: &QueuedCommand| match queued {
            QueuedCommand::Keys(_, planned) => watch.is_only_key_of(self.database, planned),
            QueuedCommand::Session(args) => !touches_keys(&args[0]),
            QueuedCommand::Invalid(..) => true,
        };
        if watch
            .as_ref()
            .is_some_and(|watch| !queue.iter().all(|queued| stays_on_watched_key(watch, queued)))
        {
            return watch::second_key_error();
        } else if failed_watches
            .must_discard(queue.iter().flat_map(QueuedCommand::keys), watch.is_some())
        {
            return error(WATCH_FAILED);
        }
        let labels = Vec::from_iter(queue.iter().map(|queued| (queued.name(), queued.operation())));
        let (mut replies, mut segment, reply_bytes) =
            (Vec::new(), Vec::new(), port.new_reply_counter());
        let mut queue = queue.into_iter();
        loop {
            for queued in queue.by_ref() {
                let ends_segment =
                    matches!(&queued, QueuedCommand::Session(args) if touches_keys(&args[0]));
                segment.push(queued);
                if ends_segment {
                    break;
                }
            }
            match self
                .exec_segment(
                    port,
                    (std::mem::take(&mut segment), watch.as_ref()),
                    &reply_bytes,
                    stats,
                )
                .await
            {
                Ok(more) => replies.extend(more),
                Err(aborted) => return aborted,
            }
            if queue.len() == 0 {
                break;
            }
        }
        for ((name, operation), reply) in labels.into_iter().zip(&replies) {
            stats.completed_as(name.as_bytes(), operation, reply);
        }
        RedisReply::List(replies)
    }

    /// Runs part of a transaction: first its commands on keys, then its session commands. If the
    /// watched key has changed, the `Err` is the reply to `EXEC`.
    async fn exec_segment(
        &mut self,
        port: &RedisPort,
        (segment, watch): (Vec<QueuedCommand>, Option<&Watch>),
        reply_bytes: &Rc<UnreadBytes>,
        stats: &mut PipelineStats<'_>,
    ) -> Result<Vec<RedisReply>, RedisReply> {
        let mut plans = Vec::from_iter(watch.map(Watch::guard).transpose()?);
        let non_key_commands = Vec::from_iter(segment.into_iter().map(|queued| {
            match queued {
                // The database or the access rules may have changed since queueing.
                QueuedCommand::Keys(command, planned) => self
                    .authorize(port, command, &planned)
                    .map(|()| plans.push(planned))
                    .err()
                    .map(|refusal| QueuedCommand::Invalid(command, refusal)),
                other => Some(other),
            }
        }));
        let database = watch.map_or(self.database, |watch| watch.database);
        if watch.is_some() {
            port.require_atomic(&bucket(database))?;
        }
        let mut key_replies =
            port.run_transaction((database, self.arrived), plans, reply_bytes).await.into_iter();
        if let Some(aborted) =
            watch.and_then(|_| key_replies.next()).filter(|guard| *guard != RedisReply::OK)
        {
            return Err(aborted);
        }
        let mut replies = Vec::with_capacity(non_key_commands.len());
        for other in non_key_commands {
            replies.extend(match other {
                Some(QueuedCommand::Session(args)) => {
                    let reply = Box::pin(self.run_session_command(port, &args, stats)).await;
                    Some(reply_limits::admit(reply, Some(reply_bytes), &port.gate))
                }
                Some(QueuedCommand::Invalid(_, reply)) => Some(reply),
                _ => key_replies.next(),
            });
        }
        Ok(replies)
    }
}

impl RedisPort {
    async fn run_transaction(
        &self,
        origin: (u8, tokio::time::Instant),
        plans: Vec<CommandPlan>,
        reply_bytes: &Rc<UnreadBytes>,
    ) -> Vec<RedisReply> {
        match plans.is_empty() {
            true => Vec::new(),
            false => self.run(origin, (plans, Submission::Transaction), reply_bytes).await,
        }
    }
}

/// Returns whether a session command reads or changes keys, or selects their database.
fn touches_keys(name: &[u8]) -> bool {
    let names = "select flushdb flushall scan keys dbsize info copy rename renamenx";
    names.split(' ').any(|candidate| name.eq_ignore_ascii_case(candidate.as_bytes()))
}
