//! A blocking command in a database of mode `serial`, which waits at the leader.
//!
//! If its client has left, the request is withdrawn. What it has popped by then goes back. A
//! moved element or a stream's entry stays in the database, whoever learns of it.

use std::borrow::Cow;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kvasir_commands::{Command, Outcome, Reply, RequestBuilder, with_pinned_ids};
use kvasir_shard::{Failure, Refusal};
use tokio::time::{Instant, sleep};

use super::super::codec::RedisReply;
use super::super::reply_buffer::ReplyBuffer;
use super::super::run::RedisPort;
use super::super::stats::{PipelineStats, RedisStats};
use super::blocking::{BlockedGauge, Wait};
use super::serial::to_reply;
use super::serial_call::SerialCall;
use super::{Session, error};
use crate::edge::stats::Operation;
use crate::shard::{BlockingRequest, ShardHandle};

/// How long a refused item is offered again.
const GIVE_BACK_TIME: Duration = Duration::from_secs(30);
const GIVE_BACK_PAUSE: Duration = Duration::from_millis(200);

struct Pop {
    shard: ShardHandle,
    stats: Arc<RedisStats>,
    call: (u8, &'static Command, Vec<Bytes>),
    request: BlockingRequest,
    result: Option<Result<Bytes, Failure>>,
}

/// Holds the pop until its result is taken.
pub(super) struct LeaderWait(Option<Pop>);

impl Pop {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.result.is_none() {
            self.result = Some(std::task::ready!(self.request.poll(cx)));
        }
        Poll::Ready(())
    }

    /// Returns the request that undoes it, which may be empty. Returns `None` if that is not known.
    fn undo(&mut self) -> Option<RequestBuilder> {
        let ((database, command, args), mut request) = (&self.call, RequestBuilder::new(false));
        let outcome = match self.result.take()? {
            Err(Failure::Refused(_)) => return Some(request),
            _ if !command.is_pop() => return Some(request),
            result => Outcome::decode(result.ok()?).ok()?,
        };
        if let Outcome::Replies(mut replies) = outcome
            && let (Some(Reply::Resp(reply)), Some(Reply::Stamp(stamp))) =
                (replies.next(), replies.next())
        {
            request.give_back(*database, (command, args), (reply, stamp));
        }
        Some(request)
    }

    /// Returns whether items went back, or `None` if they may be lost.
    async fn give_back(&mut self) -> Option<bool> {
        self.request.withdraw();
        poll_fn(|cx| self.poll(cx)).await;
        let Some(request) = Some(self.undo()?).filter(|request| !request.is_empty()) else {
            return Some(false);
        };
        let (request, until) = (request.finish(), Instant::now() + GIVE_BACK_TIME);
        loop {
            match self.shard.run(request.clone(), true).await.result {
                Err(Failure::Refused(_)) if Instant::now() < until => sleep(GIVE_BACK_PAUSE).await,
                result => {
                    let Outcome::Replies(mut replies) = Outcome::decode(result.ok()?).ok()? else {
                        return None;
                    };
                    return (!matches!(to_reply(replies.next()), RedisReply::Error(_)))
                        .then_some(true);
                }
            }
        }
    }
}

impl LeaderWait {
    pub fn is_done(&mut self, cx: &mut Context<'_>) -> bool {
        self.0.as_mut().is_none_or(|pop| pop.poll(cx).is_ready())
    }

    pub fn withdraw(&mut self) {
        self.0.iter_mut().for_each(|pop| pop.request.withdraw());
    }

    pub fn may_write(&self) -> bool {
        self.0.as_ref().is_none_or(|pop| pop.call.1.may_write())
    }

    fn into_result(mut self) -> Result<Bytes, Failure> {
        self.0.take().and_then(|pop| pop.result).unwrap_or(Err(Failure::Unknown))
    }
}

impl Drop for LeaderWait {
    fn drop(&mut self) {
        let Some(mut pop) = self.0.take() else { return };
        // A node that stops waits for this.
        let counted = BlockedGauge::new(pop.stats.clone());
        pop.shard.clone().spawn(async move {
            match pop.give_back().await {
                Some(has_items) => pop.stats.pops_undone.fetch_add(has_items.into(), Relaxed),
                None => pop.stats.pops_lost.fetch_add(1, Relaxed),
            };
            drop(counted);
        });
    }
}

impl Session {
    /// Blocks the session, or replies with the reason why not.
    pub(super) async fn wait_at_leader(
        &mut self,
        port: &RedisPort,
        (call, timeout): (SerialCall<'_>, Duration),
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        stats.received(Operation::Watch, &call.args);
        if let Err(refusal) = self.begin_wait(port, &call, timeout).await {
            let reply = self.retries.make_safe(refusal);
            stats.completed_as(&call.args[0], Operation::Watch, &reply);
            self.write_reply(Operation::Watch, &reply, out, stats);
        }
    }

    /// Replaces each `$` of an `XREAD` with the stream's last ID.
    async fn pin_ids<'a>(
        &mut self,
        port: &RedisPort,
        command: &Command,
        args: &'a [Bytes],
    ) -> Result<Cow<'a, [Bytes]>, RedisReply> {
        let mut request = RequestBuilder::new(false);
        request.pin_ids(self.database, command, args);
        if request.is_empty() {
            return Ok(args.into());
        }
        let replies = Box::pin(self.request(port, request, 1 << self.database)).await?;
        match to_reply(replies.and_then(|mut replies| replies.next())) {
            RedisReply::Encoded(reply) => Ok(with_pinned_ids(args, reply).into()),
            error => Err(error),
        }
    }

    async fn begin_wait(
        &mut self,
        port: &RedisPort,
        SerialCall { command, args, .. }: &SerialCall<'_>,
        timeout: Duration,
    ) -> Result<(), RedisReply> {
        let args = &self.pin_ids(port, command, args).await?;
        let since = self.admit(port, command.may_write(), 1 << self.database).await?;
        port.gate.check_response_budget()?;
        let bytes = 2 * args.iter().map(|arg| size_of::<Bytes>() + arg.len()).sum::<usize>();
        let reserved =
            port.budget.reserve(bytes).ok_or_else(|| error(port.no_memory("command", bytes)))?;
        let mut request = RequestBuilder::new(self.resp3);
        request.blocking(self.database, command, args);
        // Copied, so that they do not keep the connection's input buffer alive.
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let pop = Pop {
            shard: port.shard.clone(),
            stats: port.stats.clone(),
            call: (self.database, command, args),
            request: port.shard.block(request.finish(), since),
            result: None,
        };
        self.block(port, (command.name, Wait::Leader(LeaderWait(Some(pop)))), timeout, reserved);
        Ok(())
    }

    /// Returns the reply to a wait that has ended, or `None` if it has found nothing.
    pub(super) fn end_wait(&mut self, port: &RedisPort, wait: LeaderWait) -> Option<RedisReply> {
        let is_pop = wait.0.as_ref().is_some_and(|pop| pop.call.1.is_pop());
        let (may_write, mut result) = (wait.may_write(), wait.into_result());
        if matches!(result, Err(Failure::Unknown | Failure::ReplyLost)) {
            port.stats.pops_lost.fetch_add(is_pop.into(), Relaxed);
            if !may_write {
                result = Err(Failure::Refused(Refusal::NoLeader));
            }
        }
        match self.decode(port, result).map(|replies| to_reply(replies?.next()).into()) {
            Ok(Some(RedisReply::Encoded(null))) if null == "*-1\r\n" || null == "_\r\n" => None,
            Ok(reply) => reply,
            Err(failed) => Some(failed.into()),
        }
    }
}
