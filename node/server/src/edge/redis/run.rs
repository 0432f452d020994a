//! One worker's Redis port: admits commands, creates their database on first use, and runs them
//! through [`super::batching`].

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult};
use kvasir_core::ring::{BucketError, BucketName, DATABASES, Mode, SettingsChange};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

use super::batching::{CommandBatcher, PipelineResults, Sharing};
use super::codec::RedisReply;
use super::command::CommandPlan;
use super::failure::CommandFailure;
use super::info::ServerInfo;
use super::lua::LuaEngine;
use super::order::{self, KeyStep, Submission};
use super::reply_limits::{CostlyReplies, is_costly};
use super::stats::{Lookups, RedisStats};
use crate::backpressure::{Permit, UnreadBytes};
use crate::coordinator::{Coordinator, RequestError, ScriptCache};
use crate::diagnosis::waits::{self, Cause};
use crate::edge::access::Access;
use crate::edge::admission::{AdmissionGate, weight_of_keys};
use crate::edge::buckets::{Buckets, SettingsError};
use crate::edge::budget::Budget;
use crate::pubsub::Broker;
use crate::shard::ShardHandle;
use crate::suspension::Overdue;

pub struct RedisPort {
    pub coordinator: Rc<dyn Coordinator>,
    pub batcher: Rc<CommandBatcher>,
    pub gate: AdmissionGate,
    pub access: Access,
    pub buckets: Rc<dyn Buckets>,
    /// A bit for each database whose bucket is known to exist.
    pub created_databases: std::cell::Cell<u16>,
    /// Held while creating a database's bucket.
    pub create_lock: Mutex<()>,
    /// Held while listing many partitions at once. Several such lists would overload the peers.
    pub sparse_list_lock: Mutex<()>,
    /// Limits the long pages of keys that are collected at once.
    pub long_pages: LongPages,
    pub pubsub: Broker,
    pub shard: ShardHandle,
    pub new_databases_are_serial: bool,
    pub lua: Rc<LuaEngine>,
    pub scripts: Arc<ScriptCache>,
    /// Timeout per command.
    pub timeout: Duration,
    pub value_max_bytes: usize,
    /// Memory budget for client input.
    pub budget: Budget,
    /// The clock by which keys expire, in Unix microseconds.
    pub now_us: Rc<dyn Fn() -> u64>,
    pub stats: Arc<RedisStats>,
    pub server_info: ServerInfo,
}

/// A page of keys can take 8 MiB, so only a few clients of a worker collect a long one at a time.
pub struct LongPages(pub(super) Semaphore);

impl LongPages {
    const MAX: usize = 8;

    pub(super) fn in_use(&self) -> usize {
        Self::MAX - self.0.available_permits()
    }
}

impl Default for LongPages {
    fn default() -> Self {
        Self(Semaphore::new(Self::MAX))
    }
}

const CREATE_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum keys for [`RedisPort::read_from_cache`]. Fewer are served faster in a shared batch.
const FAST_PATH_KEYS_MIN: usize = 8;
/// Maximum keys for [`RedisPort::read_from_cache`], which blocks all other clients.
const FAST_PATH_KEYS_MAX: usize = 128;
/// After this many of a pipeline's waves have timed out, the rest fail at once. A single timeout
/// thus fails only its own keys, but an outage does not cost one timeout per command.
pub(super) const TIMEOUTS_MAX: usize = 2;
/// Bytes allowed in a command beyond the largest value.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 20;

pub fn bucket(database: u8) -> Bytes {
    Bytes::from_static(DATABASES[usize::from(database)].as_bytes())
}

pub(super) fn bucket_name(database: u8) -> BucketName {
    BucketName::new(&bucket(database)).expect("the names of databases are valid")
}

fn mode_changed() -> RedisReply {
    RedisReply::Error("NOTRUN the database has just been created in another mode".to_string())
}

impl RedisPort {
    pub fn now_ms(&self) -> u64 {
        (self.now_us)() / 1_000
    }

    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Refuses a write that may have waited past its timeout.
    pub(super) fn check_timely(&self, arrived: Instant) -> Result<(), Overdue> {
        self.gate.pressure().suspensions.check(arrived, self.timeout)
    }

    pub fn command_max_bytes(&self) -> usize {
        self.value_max_bytes + COMMAND_OVERHEAD_BYTES
    }

    /// Returns the error for a command or transaction of `bytes` that exceeds the memory budget.
    pub(super) fn no_memory(&self, subject: &str, bytes: usize) -> String {
        match self.budget.total() {
            total if bytes > total => format!(
                "ERR the {subject} exceeds the memory limit of {total} bytes (http.bodies_max_bytes). try: a shorter one"
            ),
            _ => {
                "TRYAGAIN nothing was stored: the memory limit for requests is reached".to_string()
            }
        }
    }

    /// Returns a counter for the memory of results that are not yet in the reply buffer.
    pub(super) fn new_reply_counter(&self) -> Rc<UnreadBytes> {
        Rc::new(UnreadBytes::new(self.gate.pressure().responses()))
    }

    /// Returns whether the database's bucket is declared in a mode that this port serves.
    pub fn is_created(&self, database: u8) -> bool {
        let settings = BucketName::new(&bucket(database)).map(|name| self.buckets.settings(name));
        let is_served = |mode| matches!(mode, Mode::Redis | Mode::Serial);
        matches!(settings, Some(Ok(found)) if found.declared && is_served(found.settings.mode))
    }

    /// Returns a bit for each database that has the mode `serial`, or will get it on first use.
    pub(super) fn serial_databases(&self) -> u16 {
        let (declared, serial) = self.buckets.databases();
        if self.new_databases_are_serial { serial | !declared } else { serial }
    }

    /// Like [`Self::prepare`] for a set of databases, which must have the mode `serial`.
    pub(super) async fn prepare_serial(&self, databases: u16) -> Result<(), RedisReply> {
        for database in (0..DATABASES.len() as u8).filter(|database| databases >> database & 1 == 1)
        {
            self.prepare(database).await?;
        }
        match self.buckets.databases().1 & databases == databases {
            true => Ok(()),
            false => Err(mode_changed()),
        }
    }

    /// Like [`Self::prepare`], and then waits until the database's owners have all earlier writes.
    pub(super) async fn prepare_listing(&self, database: u8) -> Result<Bytes, RedisReply> {
        let bucket = self.prepare(database).await?;
        if self.buckets.databases().1 >> database & 1 == 1 {
            self.shard.settle().await?;
        }
        Ok(bucket)
    }

    /// Fails with `LOADING` during a restore. Redis sends that error at startup, so clients retry.
    pub fn check_unlocked(&self, database: u8) -> Result<(), RedisReply> {
        Ok(self.buckets.check_restore_locks(&bucket(database), None)?)
    }

    /// Returns the database's bucket, creating it if necessary. Fails if the bucket is being
    /// restored, cannot be created, or was declared with another mode.
    pub async fn prepare(&self, database: u8) -> Result<Bytes, RedisReply> {
        let name = bucket(database);
        self.check_unlocked(database)?;
        if self.created_databases.get() >> database & 1 == 1 {
            return Ok(name);
        }
        let bucket = bucket_name(database);
        let deadline = self.deadline();
        // The first client creates the bucket; the others then find it.
        let lock = timeout_at(deadline, self.create_lock.lock());
        let _guard = Box::pin(waits::on(Cause::Queue, lock)).await;
        while self.created_databases.get() >> database & 1 == 0 && !self.is_created(database) {
            let mode = if self.new_databases_are_serial { Mode::Serial } else { Mode::Redis };
            let change = SettingsChange { mode: Some(mode), ..SettingsChange::default() };
            match self.buckets.change(bucket.clone(), change).await {
                Ok(_) => break,
                Err(SettingsError::Busy | SettingsError::Races(_)) if Instant::now() < deadline => {
                    sleep(CREATE_RETRY_INTERVAL).await;
                }
                // Another node has created it, and its document is about to arrive.
                Err(SettingsError::Refused(BucketError::ModeFixed {
                    mode: Mode::Redis | Mode::Serial,
                    ..
                })) => match Instant::now() < deadline {
                    true => sleep(CREATE_RETRY_INTERVAL).await,
                    false => return Err(mode_changed()),
                },
                Err(error) => return Err(error.into()),
            }
        }
        self.created_databases.set(self.created_databases.get() | 1 << database);
        Ok(name)
    }

    /// Runs a pipeline. The replies' memory is counted in `reply_bytes`. Also returns the index of the
    /// command that took longest.
    pub async fn run(
        &self,
        (database, arrived): (u8, Instant),
        mut commands: Vec<CommandPlan>,
        reply_bytes: &Rc<UnreadBytes>,
    ) -> (Vec<RedisReply>, usize) {
        let prepared = self.prepare(database).await.and_then(|bucket| {
            (self.buckets.databases().1 >> database & 1 == 0)
                .then_some(bucket)
                .ok_or_else(mode_changed)
        });
        let (bucket, _permit) =
            match prepared.and_then(|bucket| Ok((bucket, self.admit(&commands)?))) {
                Ok(admitted) => admitted,
                Err(reply) => return (vec![reply; commands.len()], 0),
            };
        let (count, mut refused, mut index) = (commands.len(), Vec::new(), 0);
        commands.retain_mut(|command| {
            command.resolve_invalid_keys();
            let error = self.validation_error(&bucket, command).map(|error| (index, error));
            let is_valid = error.is_none();
            refused.extend(error);
            index += 1;
            is_valid
        });
        let mut costly = CostlyReplies::new(reply_bytes, &self.gate, self.timeout);
        let (completed, op_results) = self.read_from_cache(&bucket, &commands, reply_bytes);
        let (mut replies, mut op_results) =
            (Vec::with_capacity(commands.len()), op_results.into_iter());
        let mut slowest = (Duration::ZERO, 0);
        for CommandPlan { steps, build_reply: reply } in commands.drain(..completed) {
            let op_results = op_results.by_ref().take(steps.len()).collect();
            replies.push(match is_costly(&steps) {
                true => {
                    let began = Instant::now();
                    let reply = costly.build(reply, op_results, false).await;
                    slowest = slowest.max((began.elapsed(), replies.len()));
                    reply
                }
                false => reply(op_results),
            });
        }

        if !commands.is_empty() {
            let (results, steps) = PipelineResults::from_plans(commands, reply_bytes);
            let results =
                self.run_waves((database, arrived), (steps, Submission::Pipeline), results).await;
            if let Some(results) = results {
                slowest = slowest.max(results.reply(&mut replies, &mut costly).await);
            }
        }
        // Replies are missing if the batch's task ended early. Their outcome is unknown.
        replies.resize_with(count - refused.len(), || RequestError::unexpected_reply(true).into());
        let mut slowest = slowest.1;
        for (index, error) in refused {
            slowest += usize::from((index..replies.len()).contains(&slowest));
            replies.insert(index, error);
        }
        (replies, slowest)
    }

    /// Runs steps in waves (see [`order`]). Returns `None` if their results were lost.
    pub(super) async fn run_waves(
        &self,
        (database, arrived): (u8, Instant),
        (mut steps, submission): (Vec<KeyStep>, Submission),
        mut results: PipelineResults,
    ) -> Option<PipelineResults> {
        let bucket = &bucket(database);
        let (own_keys, waves) =
            (self.own_keys(bucket, &steps), order::waves(&mut steps, submission));
        let mut steps = steps.into_iter();
        for (wave_index, length) in waves.into_iter().enumerate() {
            let may_continue = match results.timeouts {
                TIMEOUTS_MAX.. => Err(CommandFailure::NotRun),
                // A restore may have begun meanwhile.
                _ if wave_index > 0 || submission == Submission::Transaction => {
                    self.check_unlocked(database).map_err(CommandFailure::Rejected)
                }
                _ => Ok(()),
            };
            if let Err(refusal) = may_continue {
                steps.for_each(|key_step| results.fail(key_step.origin.0, refusal.clone()));
                break;
            }
            let writes = steps.as_slice()[..length].iter().any(|step| !step.step.is_read_only());
            let (wave, now) = (steps.by_ref().take(length), Instant::now());
            if writes && let Err(overdue) = self.check_timely(arrived) {
                wave.for_each(|step| {
                    results.fail(step.origin.0, CommandFailure::Rejected(overdue.into()))
                });
                continue;
            }
            let sharing = Sharing { writes, own_keys: &own_keys };
            results = self.batcher.run(bucket, (wave, sharing), results, now, self.timeout).await?;
            results.timeouts += usize::from(results.timed_out);
        }
        Some(results)
    }

    /// Serves the leading reads from the cache, as far as possible without waiting. Returns the
    /// number of completed commands and the results of their steps.
    fn read_from_cache(
        &self,
        bucket: &Bytes,
        commands: &[CommandPlan],
        reply_bytes: &Rc<UnreadBytes>,
    ) -> (usize, Vec<OpResult>) {
        let mut keys = 0;
        let reads = commands.iter().take_while(|command| {
            keys += command.steps.len();
            keys <= FAST_PATH_KEYS_MAX && command.steps.iter().all(|(_, step)| step.is_read_only())
        });
        let reads = &commands[..reads.count()];
        if reads.iter().map(|command| command.steps.len()).sum::<usize>() < FAST_PATH_KEYS_MIN {
            return (0, Vec::new());
        }
        let (mut steps, mut op_results) =
            (reads.iter().flat_map(|command| &command.steps), Vec::new());
        self.coordinator.read_cached(bucket, &mut steps, &mut |result| {
            // If the budget is exhausted, leave the read to the batcher, which rejects it.
            let fits = result.bytes() == 0 || self.gate.has_response_budget();
            if fits {
                reply_bytes.add(result.bytes() as u64);
                op_results.reserve(reads.len().saturating_sub(op_results.len()));
                op_results.push(result);
            }
            fits
        });
        let mut left = op_results.len();
        let completed = reads.iter().map_while(|command| {
            left = left.checked_sub(command.steps.len())?;
            Some(())
        });
        let (completed, mut lookups) = (completed.count(), Lookups::default());
        op_results[..op_results.len() - left]
            .iter()
            .for_each(|op_results| lookups.count(op_results));
        lookups.publish(&self.stats);
        (completed, op_results)
    }

    /// Returns the keys on which these commands share no request with those of other clients.
    fn own_keys(&self, bucket: &[u8], steps: &[KeyStep]) -> HashSet<Bytes> {
        let is_plain = |step: &KeyCommand| step.is_read_only() || matches!(step.op, KeyOp::Set(..));
        let modifies = !steps.iter().all(|step| is_plain(&step.step));
        let is_own = |step: &KeyCommand| step.is_conditional() || (modifies && step.returns_data());
        let mut keys =
            steps.iter().filter(|step| is_own(&step.step)).map(|step| step.key.clone()).peekable();
        match keys.peek().is_some() && !self.buckets.atomic(bucket).is_off() {
            true => keys.collect(),
            false => HashSet::new(),
        }
    }

    pub(super) fn admit(&self, commands: &[CommandPlan]) -> Result<Permit, RedisReply> {
        let steps = || commands.iter().flat_map(|command| &command.steps);
        if steps().any(|(_, step)| step.returns_data()) {
            self.gate.check_response_budget()?;
        }
        Ok(self.gate.enter(weight_of_keys(steps().count()))?)
    }

    pub(super) fn validation_error(
        &self,
        bucket: &[u8],
        command: &CommandPlan,
    ) -> Option<RedisReply> {
        command
            .steps
            .iter()
            .any(|(_, step)| step.requires_atomic())
            .then(|| self.require_atomic(bucket).err())
            .flatten()
            .or_else(|| command.size_error(self.value_max_bytes))
    }

    pub fn require_atomic(&self, bucket: &[u8]) -> Result<(), RedisReply> {
        if !self.buckets.atomic(bucket).is_off() {
            return Ok(());
        }
        let bucket = String::from_utf8_lossy(bucket);
        Err(RedisReply::Error(format!(
            "ERR WATCH, scripts, RENAME, COPY, blocking pops and writes to lists need atomic operations, which are off in this database. try: kvasir bucket set \
             {bucket} --atomic conditional"
        )))
    }
}
