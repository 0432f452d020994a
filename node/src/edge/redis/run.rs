//! What the port of a worker works with: whether there is room for commands, whether their database is there, and who runs
//! them ([`super::batching`]).

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvasir_core::ring::{BucketName, DATABASES, Mode, SettingsChange};
use kvasir_core::version::Told;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::batching::{Gather, Results};
use super::codec::Answer;
use super::command::Planned;
use super::failure::Failure;
use super::info::About;
use super::lua::Lua;
use super::order::{self, Sent};
use super::reply_limits::{CostlyReplies, is_costly};
use super::stats::{Lookups, RedisStats};
use crate::backpressure::{Permit, Unread};
use crate::coordinator::{Coordinator, RequestError, ScriptCache};
use crate::edge::access::Access;
use crate::edge::admission::{Gate, several};
use crate::edge::http::body::Budget;
use crate::edge::http::buckets::{Buckets, SettingsError};
use crate::pubsub::Broker;

/// What the port of one worker works with.
pub struct Port<C> {
    /// The coordinator.
    pub coordinator: Rc<C>,
    /// Commands on keys.
    pub gather: Rc<Gather<C>>,
    /// Whether there is room for more.
    pub gate: Gate,
    /// Who may do what.
    pub access: Access,
    /// Bucket settings.
    pub buckets: Rc<dyn Buckets>,
    /// Which databases are known to be there, a bit for each.
    pub known: std::cell::Cell<u16>,
    /// Held by whoever has a database made.
    pub making: Mutex<()>,
    pub pubsub: Broker,
    pub lua: Rc<Lua>,
    pub scripts: Arc<ScriptCache>,
    /// How long a command may take.
    pub timeout: Duration,
    /// Largest value.
    pub value_max_bytes: usize,
    /// Memory for what clients send.
    pub budget: Budget,
    /// Wall clock in Unix milliseconds.
    pub wall_ms: Rc<dyn Fn() -> u64>,
    /// Counters.
    pub stats: Arc<RedisStats>,
    /// What clients are told of the server.
    pub about: About,
}

/// Before a database is asked for again.
const AGAIN: Duration = Duration::from_millis(20);
/// Fewer keys than these are answered sooner in a batch with those of other clients.
const AT_ONCE_MIN: usize = 8;
/// Keys that one client may have answered at once, while all others wait.
const AT_ONCE_MAX: usize = 128;
/// Once so many waves have timed out, the rest fail at once. One silent owner then fails only its
/// own keys, and an outage does not cost a timeout for each command.
const TIMEOUTS_MAX: usize = 2;
/// Bytes that a command may have beside its longest value.
const BESIDE_BYTES: usize = 1 << 20;

/// The bucket of a database.
pub fn bucket(database: u8) -> Bytes {
    Bytes::from_static(DATABASES[usize::from(database)].as_bytes())
}

pub(super) fn name_of(database: u8) -> BucketName {
    BucketName::new(&bucket(database)).expect("the names of databases are valid")
}

impl<C: Coordinator + 'static> Port<C> {
    /// When a command that begins now must be answered.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Longest command.
    pub fn command_max_bytes(&self) -> usize {
        self.value_max_bytes + BESIDE_BYTES
    }

    /// The error for a command or a transaction of so many bytes that finds no memory.
    pub(super) fn no_memory(&self, what: &str, bytes: usize) -> String {
        match self.budget.total() {
            total if bytes > total => format!(
                "ERR the {what} exceeds the memory limit of {total} bytes (http.bodies_max_bytes). try: a shorter one"
            ),
            _ => {
                "TRYAGAIN nothing was stored: the memory limit for requests is reached".to_string()
            }
        }
    }

    /// A sum for what commands show until it is written down.
    pub(super) fn shown(&self) -> Rc<Unread> {
        Rc::new(Unread::of(self.gate.pressure().answers()))
    }

    /// Whether a database has its bucket.
    pub fn is_made(&self, database: u8) -> bool {
        let settings = BucketName::new(&bucket(database)).map(|name| self.buckets.settings(name));
        matches!(settings, Some(Ok(found)) if found.declared && found.settings.mode == Mode::Redis)
    }

    /// Refuses a database that is being restored.
    ///
    /// # Errors
    /// `LOADING`, which Redis answers while it loads its data set, and which clients retry.
    pub fn unlocked(&self, database: u8) -> Result<(), Answer> {
        Ok(self.buckets.admit(&bucket(database), None)?)
    }

    /// Has the bucket of a database made if it is not there.
    ///
    /// # Errors
    /// It is being restored, could not be made, or was declared with another mode.
    pub async fn prepare(&self, database: u8) -> Result<Bytes, Answer> {
        let name = bucket(database);
        self.unlocked(database)?;
        if self.known.get() >> database & 1 == 1 {
            return Ok(name);
        }
        let bucket = name_of(database);
        let until = self.deadline();
        // The first of many clients has it made, and the others find it.
        let _turn = timeout_at(until, self.making.lock()).await;
        while self.known.get() >> database & 1 == 0 && !self.is_made(database) {
            let change = SettingsChange { mode: Some(Mode::Redis), ..SettingsChange::default() };
            match self.buckets.change(bucket.clone(), change).await {
                Ok(_) => break,
                Err(SettingsError::Busy | SettingsError::Races(_)) if Instant::now() < until => {
                    sleep(AGAIN).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.known.set(self.known.get() | 1 << database);
        Ok(name)
    }

    /// Runs commands that were sent together; one answer for each. What they show is counted in `shown`.
    pub async fn run(
        &self,
        database: u8,
        (mut commands, sent): (Vec<Planned>, Sent),
        shown: &Rc<Unread>,
    ) -> Vec<Answer> {
        let (bucket, _permit) = match self.admit(database, &commands).await {
            Ok(admitted) => admitted,
            Err(answer) => return commands.iter().map(|_| answer.clone()).collect(),
        };
        let (count, mut refused, mut number) = (commands.len(), Vec::new(), 0);
        commands.retain_mut(|command| {
            command.settle_invalid_keys();
            let why = self.refused(&bucket, command).map(|why| (number, why));
            let is_possible = why.is_none();
            refused.extend(why);
            number += 1;
            is_possible
        });
        let mut costly = CostlyReplies::new(shown, &self.gate, self.timeout);
        let (whole, told) = match sent {
            Sent::Pipeline => self.at_once(&bucket, &commands, shown),
            Sent::Transaction => (0, Vec::new()),
        };
        let (mut answers, mut told) = (Vec::with_capacity(commands.len()), told.into_iter());
        for Planned { steps, answer } in commands.drain(..whole) {
            let told = told.by_ref().take(steps.len()).collect();
            answers.push(match is_costly(&steps) {
                true => costly.build(answer, told, false).await,
                false => answer(told),
            });
        }
        if !commands.is_empty() {
            let results = self.run_waves((database, &bucket), (commands, sent), shown).await;
            if let Some(results) = results {
                results.reply(&mut answers, &mut costly).await;
            }
        }
        // Whoever worked on them is gone: nobody knows how far it came.
        answers.resize_with(count - refused.len(), || RequestError::mismatch(true).into());
        if refused.is_empty() {
            return answers;
        }
        let (mut done, mut refused) = (answers.into_iter(), refused.into_iter().peekable());
        let answer = |at| {
            refused.next_if(|(number, _)| *number == at).map(|(_, why)| why).or_else(|| done.next())
        };
        (0..count).filter_map(answer).collect()
    }

    /// Runs commands in their order. None if their results were lost.
    async fn run_waves(
        &self,
        (database, bucket): (u8, &Bytes),
        (commands, sent): (Vec<Planned>, Sent),
        shown: &Rc<Unread>,
    ) -> Option<Results> {
        let atomic = self.atomic_keys(bucket, &commands);
        let (mut results, mut steps) = Results::expect(commands, shown);
        let (waves, mut timeouts) = (order::waves(&mut steps, sent), 0);
        let mut steps = steps.into_iter();
        for (number, length) in waves.into_iter().enumerate() {
            let may_go_on = match timeouts {
                TIMEOUTS_MAX => Err(Failure::NotRun),
                // A restore may have begun meanwhile.
                _ if number > 0 => self.unlocked(database).map_err(Failure::Refused),
                _ => Ok(()),
            };
            if let Err(refusal) = may_go_on {
                steps.for_each(|one| results.fail(one.origin.0, refusal.clone()));
                break;
            }
            let wave = (steps.by_ref().take(length), &atomic);
            results = self.gather.run(bucket, wave, results, self.deadline()).await?;
            timeouts += usize::from(results.timed_out);
        }
        Some(results)
    }

    /// Runs the reads that the commands begin with, as far as that needs no waiting. Returns how many commands that
    /// completes, and the results of their steps.
    fn at_once(
        &self,
        bucket: &Bytes,
        commands: &[Planned],
        shown: &Rc<Unread>,
    ) -> (usize, Vec<Told>) {
        let mut keys = 0;
        let reads = commands.iter().take_while(|command| {
            keys += command.steps.len();
            keys <= AT_ONCE_MAX && command.steps.iter().all(|(_, step)| step.what.looks())
        });
        let reads = &commands[..reads.count()];
        if reads.iter().map(|command| command.steps.len()).sum::<usize>() < AT_ONCE_MIN {
            return (0, Vec::new());
        }
        let (mut steps, mut told) = (reads.iter().flat_map(|command| &command.steps), Vec::new());
        self.coordinator.read_cached(bucket, &mut steps, &mut |one| {
            // A batch refuses what there is no room for.
            let fits = one.bytes() == 0 || self.gate.has_room_to_tell();
            if fits {
                shown.add(one.bytes() as u64);
                told.reserve(reads.len().saturating_sub(told.len()));
                told.push(one);
            }
            fits
        });
        let mut left = told.len();
        let whole = reads.iter().map_while(|command| {
            left = left.checked_sub(command.steps.len())?;
            Some(())
        });
        let (whole, mut lookups) = (whole.count(), Lookups::default());
        told[..told.len() - left].iter().for_each(|told| lookups.count(told));
        lookups.publish(&self.stats);
        (whole, told)
    }

    /// The keys on which these commands are atomic.
    fn atomic_keys(&self, bucket: &[u8], commands: &[Planned]) -> HashSet<Bytes> {
        let steps = commands.iter().flat_map(|command| &command.steps);
        let mut keys =
            steps.filter(|(_, step)| step.is_conditional()).map(|(key, _)| key.clone()).peekable();
        match keys.peek().is_some() && !self.buckets.atomic(bucket).is_off() {
            true => keys.collect(),
            false => HashSet::new(),
        }
    }

    /// Takes commands on, if there is room for them.
    async fn admit(&self, database: u8, commands: &[Planned]) -> Result<(Bytes, Permit), Answer> {
        let bucket = self.prepare(database).await?;
        let steps = || commands.iter().flat_map(|command| &command.steps);
        if steps().any(|(_, step)| step.shows) {
            self.gate.may_tell()?;
        }
        Ok((bucket, self.gate.enter(several(steps().count()))?))
    }

    /// Why a command cannot be, if it cannot.
    fn refused(&self, bucket: &[u8], command: &Planned) -> Option<Answer> {
        let only_atomic = command.steps.iter().any(|(_, step)| step.what.is_only_atomic());
        only_atomic
            .then(|| self.needs_atomic(bucket).err())
            .flatten()
            .or_else(|| command.exceeds(self.value_max_bytes))
    }

    /// # Errors
    /// The bucket has no atomic operations.
    pub fn needs_atomic(&self, bucket: &[u8]) -> Result<(), Answer> {
        if !self.buckets.atomic(bucket).is_off() {
            return Ok(());
        }
        let bucket = String::from_utf8_lossy(bucket);
        Err(Answer::Error(format!(
            "ERR WATCH, scripts, RENAME and COPY need atomic operations, which are off in this database. try: kvasir bucket set \
             {bucket} --atomic conditional"
        )))
    }
}
