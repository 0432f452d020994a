//! Pops from several keys outside a transaction. While a session is blocked, its connection keeps
//! reading, to notice if the client leaves, but runs no further command.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::access::Rights;
use kvasir_core::redis::CommandError;
use tokio::time::{Instant, Sleep, sleep};

use super::super::clients::{Client, Unblock};
use super::super::codec::RedisReply;
use super::super::failure::CommandFailure;
use super::super::output::error_reply;
use super::super::pop::{self, MultiPop};
use super::super::reply_buffer::ReplyBuffer;
use super::super::run::RedisPort;
use super::super::stats::{PipelineStats, RedisStats};
use super::leader_wait::LeaderWait;
use super::{Session, error};
use crate::coordinator::{PendingPop, PopOutcome, PopRequest, RequestError, WaitEnd};
use crate::edge::budget::BudgetReservation;
use crate::edge::stats::Operation;

const TOO_MANY_WAITERS: &str = "TRYAGAIN nothing was stored: this node has reached its limit of \
     blocked clients or keys. try: spread the clients over more nodes";

pub(super) enum Wait {
    Owners { pending: PendingPop, is_nested: bool },
    Leader(LeaderWait),
}

/// Why a wait is being ended.
#[derive(Clone, Copy, PartialEq)]
enum Ending {
    Asked(Unblock),
    /// The connection closes, unless there is an item or an error. Clients do not expect a null before
    /// their timeout, but they do reconnect.
    Closing,
}

/// A blocking pop in progress.
pub struct Blocked {
    name: &'static str,
    wait: Wait,
    started: Instant,
    timer: Option<Pin<Box<Sleep>>>,
    ending: Option<Ending>,
    is_done: bool,
    _keys: BudgetReservation,
    _counted: BlockedGauge,
}

pub(super) struct BlockedGauge(Arc<RedisStats>);

impl BlockedGauge {
    pub fn new(stats: Arc<RedisStats>) -> Self {
        stats.blocked.fetch_add(1, Relaxed);
        Self(stats)
    }
}

impl Drop for BlockedGauge {
    fn drop(&mut self) {
        self.0.blocked.fetch_sub(1, Relaxed);
    }
}

impl Blocked {
    fn may_write(&self) -> bool {
        !matches!(&self.wait, Wait::Leader(wait) if !wait.may_write())
    }

    /// Returns whether [`Session::unblock`] is due.
    pub fn poll(&mut self, client: &Client, cx: &mut Context<'_>) -> bool {
        let is_over = self.timer.take_if(|timer| timer.as_mut().poll(cx).is_ready()).is_some();
        let asked = client.details().unblock.take();
        if let Some(how) = asked.or(is_over.then_some(Unblock::Timeout)) {
            self.end(Ending::Asked(how));
        }
        self.is_done = match &mut self.wait {
            Wait::Owners { pending, .. } => pending.is_done(cx.waker()),
            Wait::Leader(wait) => wait.is_done(cx),
        };
        self.is_done
    }

    fn end(&mut self, ending: Ending) {
        self.ending.get_or_insert(ending);
        match &mut self.wait {
            Wait::Owners { pending, .. } if ending == Ending::Closing => {
                pending.end(WaitEnd::Cancel)
            }
            Wait::Owners { pending, .. } => pending.end(WaitEnd::Timeout),
            Wait::Leader(wait) => wait.withdraw(),
        }
    }
}

impl Session {
    /// Replies to a pop, or blocks the session.
    pub(super) async fn pop(
        &mut self,
        port: &RedisPort,
        (name, args, pop): (&'static str, &[Bytes], &MultiPop),
        out: &mut ReplyBuffer,
        stats: &mut PipelineStats<'_>,
    ) {
        let operation = pop.timeout.map_or(Operation::Put, |_| Operation::Watch);
        stats.received(operation, args);
        let reply = match pop.timeout {
            None => self.pop_first(port, pop).await,
            Some(timeout) => match self.begin_pop(port, (name, pop), timeout).await {
                Ok(()) => return,
                Err(reply) => reply,
            },
        };
        stats.completed_as(name.as_bytes(), operation, &reply);
        self.write_reply(operation, &reply, out, stats);
    }

    async fn pop_first(&self, port: &RedisPort, pop: &MultiPop) -> RedisReply {
        let (reply_bytes, deadline) = (port.new_reply_counter(), port.deadline());
        for key in &pop.keys {
            if Instant::now() >= deadline {
                return CommandFailure::NotRun.into();
            }
            let plans = vec![pop.plan_on(vec![key.clone()])];
            let reply = port.run((self.database, self.arrived), plans, &reply_bytes).await.0.pop();
            if let Some(reply) = reply.filter(|reply| *reply != RedisReply::NullArray) {
                return reply;
            }
        }
        RedisReply::NullArray
    }

    async fn begin_pop(
        &mut self,
        port: &RedisPort,
        (name, pop): (&'static str, &MultiPop),
        timeout: Duration,
    ) -> Result<(), RedisReply> {
        let bucket = port.prepare(self.database).await?;
        port.require_atomic(&bucket)?;
        pop.plan().size_error(port.value_max_bytes).map_or(Ok(()), Err)?;
        port.gate.check_response_budget()?;
        let bytes = pop.keys.iter().map(Bytes::len).sum();
        let reserved =
            port.budget.reserve(bytes).ok_or_else(|| error(port.no_memory("command", bytes)))?;
        // Copied, so that they do not keep the connection's input buffer alive.
        let keys = pop.keys.iter().map(|key| (bucket.clone(), Bytes::copy_from_slice(key)));
        let request = PopRequest { keys: keys.collect(), pop: pop.pop, timeout: port.timeout };
        let pending = match port.coordinator.blocking_pop(request) {
            Err(RequestError::Overloaded { .. }) => return Err(error(TOO_MANY_WAITERS)),
            pending => pending?,
        };
        self.block(
            port,
            (name, Wait::Owners { pending, is_nested: pop.is_nested }),
            timeout,
            reserved,
        );
        Ok(())
    }

    pub(super) fn block(
        &mut self,
        port: &RedisPort,
        (name, wait): (&'static str, Wait),
        timeout: Duration,
        reserved: BudgetReservation,
    ) {
        self.client.details().is_blocked = true;
        self.blocked = Some(Blocked {
            name,
            wait,
            started: Instant::now(),
            timer: (!timeout.is_zero()).then(|| Box::pin(sleep(timeout))),
            ending: None,
            is_done: false,
            _keys: reserved,
            _counted: BlockedGauge::new(port.stats.clone()),
        });
    }

    /// Returns the reply to a pop that has ended, or `None` if it has found nothing.
    fn end_pop(
        &self,
        port: &RedisPort,
        pending: PendingPop,
        is_nested: bool,
    ) -> Option<RedisReply> {
        Some(match pending.into_outcome() {
            PopOutcome::Items(items) => pop::reply(items.key.1, items.result.output, is_nested),
            PopOutcome::TimedOut | PopOutcome::Cancelled => return None,
            PopOutcome::WrongType => error_reply(CommandError::WrongType),
            PopOutcome::Failed(failure) => match port.check_unlocked(self.database) {
                Err(loading) if !failure.may_be_stored() => loading,
                _ => failure.into(),
            },
        })
    }

    /// Ends the wait if the node stops, or if the client has lost its rights.
    pub fn review_wait(&mut self, port: &RedisPort, is_drained: bool) {
        let (access, auth, database) = (&port.access, &self.client_auth, self.database);
        let Some(blocked) = &mut self.blocked else { return };
        let may_write = || !blocked.may_write() || auth.may_write(access, database);
        let is_allowed = access.is_open() || (auth.may_read(access, database) && may_write());
        if is_drained || !is_allowed {
            blocked.end(Ending::Closing);
        }
    }

    /// Replies to the blocking pop if it has ended.
    pub fn unblock(&mut self, port: &RedisPort, out: &mut ReplyBuffer) {
        let Some(blocked) = self.blocked.take_if(|blocked| blocked.is_done) else { return };
        let mut details = self.client.details();
        (details.is_blocked, details.unblock) = (false, None);
        drop(details);
        self.retries.allow_for(blocked.started.elapsed());
        // The client may have lost its rights while it waited. Its items then go back.
        let writing = if blocked.may_write() { Rights::WRITE } else { Rights::NONE };
        let access = (self.database, Rights::READ | writing);
        let authorized = match port.access.is_open() {
            true => Ok(()),
            false => self.client_auth.authorize(&port.access, blocked.name, access),
        };
        let found = match (authorized, blocked.wait) {
            (Err(denial), _) => Some(denial),
            (_, Wait::Owners { pending, is_nested }) => self.end_pop(port, pending, is_nested),
            (_, Wait::Leader(wait)) => self.end_wait(port, wait),
        };
        let reply = match (found, blocked.ending) {
            (Some(reply), _) => reply,
            (None, Some(Ending::Asked(Unblock::Timeout))) => RedisReply::NullArray,
            (None, Some(Ending::Asked(Unblock::Error))) => {
                error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
            }
            (None, Some(Ending::Closing) | None) => return self.should_close = true,
        };
        let stats = &mut PipelineStats::start(&port.stats, 1);
        stats.started = blocked.started;
        stats.completed_as(blocked.name.as_bytes(), Operation::Watch, &reply);
        self.write_reply(Operation::Watch, &reply, out, stats);
    }
}
