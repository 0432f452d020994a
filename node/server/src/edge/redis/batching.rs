//! Groups the concurrent Redis commands of a worker's clients by key.
//!
//! The commands on one key are applied in order as one write, whichever client sent them, so a hot
//! key costs one quorum request per batch. A client that only reads stays apart from those that
//! write, and so do conditional commands and the reads beside a write: a Paxos round is slower than
//! a read, and limits the size of its results.
//!
//! A *step* is a command's operation on one key. A *wave* is a group of one client's steps that may
//! run concurrently (`order.rs`). A client submits one wave at a time, and continues as soon as its
//! own keys are done.
//!
//! A value counts towards the memory limit for unread replies as soon as it is read. At the limit,
//! the value is dropped and its command rejected, so batching needs no extra memory.

use std::cell::RefCell;
use std::collections::HashSet;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use futures_util::future::LocalBoxFuture;
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::codec::RedisReply;
use super::command::{CommandPlan, number};
use super::failure::CommandFailure;
use super::order::KeyStep;
use super::reply_limits::{CostlyReplies, has_room, is_costly};
use super::stats::{Lookups, RedisStats};
use crate::backpressure::UnreadBytes;
use crate::batcher::{self, Batcher};
use crate::coordinator::{Coordinator, InlineVec, KeysRequest, RequestError};
use crate::diagnosis::waits::{self, Waits};
use crate::edge::admission::AdmissionGate;
use crate::time_slice::pause;

/// A batch of this many keys starts without waiting for more. Larger batches need fewer peer
/// messages, but delay their first client.
const KEYS_MAX: usize = 256;

/// Number of cheap replies to build before checking whether to yield.
const REPLIES_PER_PAUSE: usize = 1_024;

/// Collects one worker's commands into a pending batch per bucket.
pub struct CommandBatcher {
    coordinator: Rc<dyn Coordinator>,
    gate: AdmissionGate,
    stats: Arc<RedisStats>,
    batcher: Rc<Batcher>,
}

#[derive(Default)]
struct Batch {
    /// The operations on each key, in arrival order.
    keys: Vec<(Bytes, InlineVec<KeyCommand>)>,
    /// The origin of each operation, parallel to `keys`.
    origins: Vec<InlineVec<StepOrigin>>,
    /// Index into `keys` and `origins`.
    key_index: HashMap<(Bytes, Group), usize>,
    clients: Vec<WaitingClient>,
}

/// The steps on a key that form one request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Group {
    Readers,
    Writers,
    Client(usize),
}

/// Which other clients' steps those of a wave may join.
#[derive(Clone, Copy)]
pub(super) struct Sharing<'a> {
    pub writes: bool,
    /// The keys on which they join none.
    pub own_keys: &'a HashSet<Bytes>,
}

/// Identifies a step by the indices of its client, its command, and its position in that command.
#[derive(Clone, Copy)]
struct StepOrigin {
    client: usize,
    command: usize,
    step: usize,
}

/// A client waiting for its wave to finish.
struct WaitingClient {
    pending_keys: usize,
    /// Taken when the last key is done.
    waiting: Option<(PipelineResults, oneshot::Sender<FinishedWave>)>,
}

struct FinishedWave {
    results: PipelineResults,
    /// The command that finished last, and what its key waited for since the batch began.
    last: usize,
    waits: Waits,
    began: Instant,
}

/// The results of a pipeline or transaction, accumulated over its waves.
pub(super) struct PipelineResults {
    commands: Vec<CommandState>,
    /// Accounts for the memory of the values in these results.
    reply_bytes: Rc<UnreadBytes>,
    /// Whether a key of the last wave missed its deadline.
    pub timed_out: bool,
    /// The number of waves in which that happened.
    pub timeouts: usize,
    /// The command that ended the longest wave.
    slowest: (Duration, usize),
}

struct CommandState {
    into_reply: Box<dyn FnOnce(InlineVec<OpResult>) -> RedisReply>,
    writes: bool,
    /// Whether it has run in one step with a write, after which its result cannot be read again.
    is_kept: bool,
    is_costly: bool,
    results: InlineVec<Option<OpResult>>,
    failure: Option<CommandFailure>,
}

impl CommandBatcher {
    pub fn new(
        coordinator: Rc<dyn Coordinator>,
        gate: AdmissionGate,
        stats: Arc<RedisStats>,
    ) -> Rc<Self> {
        Rc::new(Self { coordinator, gate, stats, batcher: Rc::default() })
    }

    /// Runs a wave. Returns `None` if the batch's task ended early.
    pub(super) async fn run(
        self: &Rc<Self>,
        bucket: &Bytes,
        (wave, sharing): (impl ExactSizeIterator<Item = KeyStep>, Sharing<'_>),
        results: PipelineResults,
        since: Instant,
        timeout: Duration,
    ) -> Option<PipelineResults> {
        let (reply, done) = oneshot::channel();
        let waiting = (PipelineResults { timed_out: false, ..results }, reply);
        self.batcher.submit(
            wave,
            |pending: &PendingBatch, _| pending.bucket == *bucket,
            || PendingBatch {
                owner: self.clone(),
                bucket: bucket.clone(),
                deadline: since + timeout,
                batch: Batch::default(),
            },
            |pending, wave| pending.batch.add(wave, sharing, waiting),
        );
        let FinishedWave { mut results, last, waits, began } = done.await.ok()?;
        waits::inherit(&waits, began, since);
        if results.commands.len() > 1 {
            results.slowest = results.slowest.max((since.elapsed(), last));
        }
        Some(results)
    }
}

struct PendingBatch {
    owner: Rc<CommandBatcher>,
    bucket: Bytes,
    deadline: Instant,
    batch: Batch,
}

impl batcher::Batch for PendingBatch {
    fn is_full(&self) -> bool {
        self.batch.keys.len() >= KEYS_MAX
    }

    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        let Self { owner, bucket, deadline, batch: Batch { keys, origins, clients, .. } } = *self;
        Box::pin(async move {
            let (clients, lookups) = (RefCell::new(clients), RefCell::default());
            let (request, began) = (KeysRequest { bucket, keys, deadline }, Instant::now());
            let on_key_done = |index: usize, outcome| {
                let (clients, lookups) = (&mut clients.borrow_mut(), &mut lookups.borrow_mut());
                complete_key(clients, &origins[index], outcome, &owner.gate, lookups, began)
            };
            waits::tracked(pin!(owner.coordinator.keys(request, &on_key_done))).await;
            lookups.take().publish(&owner.stats);
        })
    }
}

impl Batch {
    /// Adds a client's wave, which must not be empty.
    fn add(
        &mut self,
        wave: impl ExactSizeIterator<Item = KeyStep>,
        Sharing { writes, own_keys }: Sharing<'_>,
        waiting: (PipelineResults, oneshot::Sender<FinishedWave>),
    ) {
        let (client, mut pending_keys) = (self.clients.len(), 0);
        if client == 1 {
            // If a second client joins the batch, many more are likely.
            let more = KEYS_MAX.min(32 * wave.len());
            self.keys.reserve(more);
            self.origins.reserve(more);
            self.key_index.reserve(more);
        }
        for KeyStep { key, step, origin: (command, step_index), .. } in wave {
            let group = match writes {
                _ if own_keys.contains(&key) => Group::Client(client),
                true => Group::Writers,
                false => Group::Readers,
            };
            let index = *self.key_index.entry((key, group)).or_insert_with_key(|(key, _)| {
                self.keys.push((key.clone(), InlineVec::new()));
                self.origins.push(InlineVec::new());
                self.keys.len() - 1
            });
            let (steps, origins) = (&mut self.keys[index].1, &mut self.origins[index]);
            pending_keys += usize::from(origins.last().is_none_or(|last| last.client != client));
            steps.push(step);
            origins.push(StepOrigin { client, command, step: step_index });
        }
        self.clients.push(WaitingClient { pending_keys, waiting: Some(waiting) });
    }
}

/// Records the results of a finished key, and wakes each client that has no keys left.
fn complete_key(
    clients: &mut [WaitingClient],
    origins: &[StepOrigin],
    outcome: Result<InlineVec<OpResult>, RequestError>,
    gate: &AdmissionGate,
    lookups: &mut Lookups,
    began: Instant,
) {
    let mut key_results = outcome.map(InlineVec::into_iter);
    for origins in origins.chunk_by(|a, b| a.client == b.client) {
        let client = &mut clients[origins[0].client];
        let Some((results, _)) = &mut client.waiting else { continue };
        if origins.len() > 1 && origins.iter().any(|one| results.commands[one.command].writes) {
            origins.iter().for_each(|origin| results.keep(origin.command));
        }
        for origin in origins {
            match &mut key_results {
                Ok(key_results) => {
                    results.record((origin.command, origin.step), key_results.next(), gate, lookups)
                }
                Err(error) => {
                    results.timed_out |= matches!(error, RequestError::Deadline { .. });
                    results.fail(origin.command, CommandFailure::Request(error.clone()));
                }
            }
        }
        client.pending_keys -= 1;
        if let Some((results, reply)) = client.waiting.take_if(|_| client.pending_keys == 0) {
            // The commands on a key end together, so blame the one that has the most to do.
            let effort = |index: &usize| {
                (results.commands[*index].is_costly, results.commands[*index].writes)
            };
            let last =
                origins.iter().rev().map(|origin| origin.command).max_by_key(effort).unwrap_or(0);
            let waits = waits::current();
            let _ = reply.send(FinishedWave { results, last, waits, began });
        }
    }
}

impl PipelineResults {
    /// Returns empty results for these commands, along with their steps.
    pub fn from_plans(
        planned: Vec<CommandPlan>,
        reply_bytes: &Rc<UnreadBytes>,
    ) -> (Self, Vec<KeyStep>) {
        let mut key_steps = Vec::with_capacity(planned.len());
        let command = |(position, CommandPlan { steps, build_reply: into_reply })| {
            let writes = steps.iter().any(|(_, step)| !step.is_read_only());
            let (results, is_costly) = (steps.iter().map(|_| None).collect(), is_costly(&steps));
            for (step_index, (key, step)) in steps.into_iter().enumerate() {
                key_steps.push(KeyStep { key, step, origin: (position, step_index), position });
            }
            CommandState { into_reply, writes, is_kept: writes, is_costly, results, failure: None }
        };
        let commands = planned.into_iter().enumerate().map(command).collect();
        (
            Self {
                commands,
                reply_bytes: reply_bytes.clone(),
                timed_out: false,
                timeouts: 0,
                slowest: Default::default(),
            },
            key_steps,
        )
    }

    /// Appends a command that replies whether a key exists, and returns its step.
    pub fn add_probe(&mut self, key: &Bytes) -> KeyStep {
        let position = self.commands.len();
        self.commands.push(CommandState {
            into_reply: Box::new(|results| {
                number(results.iter().any(|result| result.was_present()))
            }),
            writes: false,
            is_kept: false,
            is_costly: false,
            results: [None].into(),
            failure: None,
        });
        let step = KeyCommand::from(KeyOp::Get);
        KeyStep { key: key.clone(), step, origin: (position, 0), position }
    }

    /// Sets the reply of a command that has no steps.
    pub fn set_reply(&mut self, command: usize, reply: RedisReply) {
        let command = &mut self.commands[command];
        (command.into_reply, command.is_costly) = (Box::new(|_| reply), false);
    }

    /// Exempts a read from the limits on replies, because a write in its step may remove the value.
    pub fn keep(&mut self, command: usize) {
        self.commands[command].is_kept = true;
    }

    pub fn record(
        &mut self,
        (index, step): (usize, usize),
        result: Option<OpResult>,
        gate: &AdmissionGate,
        lookups: &mut Lookups,
    ) {
        let command = &mut self.commands[index];
        let bytes = result.as_ref().map_or(0, OpResult::bytes) as u64;
        result.iter().filter(|_| !command.writes).for_each(|result| lookups.count(result));
        // A write's result bypasses the budget, because the replaced value cannot be read again.
        let budget =
            if bytes > 0 && !command.is_kept { gate.check_response_budget() } else { Ok(()) };
        let fits = result.as_ref().is_none_or(|result| {
            has_room((result, bytes), command.is_kept, &self.reply_bytes, gate)
        });
        let failure = match budget {
            Ok(()) if fits => {
                self.reply_bytes.add(bytes);
                command.results[step] = result;
                return;
            }
            Err(rejected) if fits && self.reply_bytes.bytes().0 < gate.unread_max() => {
                CommandFailure::Rejected(rejected.into())
            }
            _ => CommandFailure::ReplyTooLarge { wrote: command.writes },
        };
        self.fail(index, failure);
    }

    /// Records a command's failure. An earlier failure is kept if its write may have been stored.
    pub fn fail(&mut self, command: usize, failure: CommandFailure) {
        let failed = &mut self.commands[command].failure;
        *failed = failed.take().filter(CommandFailure::may_be_stored).or(Some(failure));
    }

    /// Returns the time of the slowest command, and the index of its reply.
    pub async fn reply(
        self,
        replies: &mut Vec<RedisReply>,
        costly: &mut CostlyReplies<'_>,
    ) -> (Duration, usize) {
        let mut slowest = (self.slowest.0, replies.len() + self.slowest.1);
        replies.reserve(self.commands.len());
        for command in self.commands {
            replies.push(if command.is_costly && command.failure.is_none() {
                let results = command.results.into_iter().flatten().collect();
                let began = Instant::now();
                let reply = costly.build(command.into_reply, results, command.is_kept).await;
                slowest = slowest.max((began.elapsed(), replies.len()));
                reply
            } else {
                command.into_reply()
            });
            if replies.len().is_multiple_of(REPLIES_PER_PAUSE) {
                pause().await;
            }
        }
        slowest
    }
}

impl CommandState {
    fn into_reply(mut self) -> RedisReply {
        let results: InlineVec<OpResult> =
            self.results.iter_mut().filter_map(Option::take).collect();
        match self.failure {
            Some(failed) if self.writes && !results.is_empty() && !failed.may_be_stored() => {
                failed.after_partial_write("some keys were written, but at least one failed")
            }
            Some(failed) => failed.into(),
            None => (self.into_reply)(results),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvasir_core::redis::{Output, RedisType};

    use std::time::Duration;

    use super::*;
    use crate::backpressure::{Pressure, Quota, Quotas};
    use crate::edge::redis::table::{Run, find};

    fn planned(words: &str) -> CommandPlan {
        let args: Vec<Bytes> =
            words.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        match find(&args[0]).expect("a command").run {
            Run::Keys(plan) => plan(&args, 0).unwrap_or_else(|error| panic!("{words}: {error:?}")),
            _ => panic!("{words} has no keys"),
        }
    }

    fn gate() -> AdmissionGate {
        let quota = Quota { count: 64, bytes: 0 };
        let (quotas, stats) = (Quotas::new(quota, quota), Arc::default());
        AdmissionGate::new(Pressure::new(quotas, Duration::from_secs(1), stats), 1_000)
    }

    /// Runs commands as one wave, with the outcome of each step from `outcome_of`.
    fn results(
        gate: &AdmissionGate,
        commands: &[&str],
        mut outcome_of: impl FnMut(&KeyCommand) -> Result<OpResult, RequestError>,
    ) -> PipelineResults {
        let reply_bytes = Rc::new(UnreadBytes::new(gate.pressure().responses()));
        let (results, steps) = PipelineResults::from_plans(
            commands.iter().map(|c| planned(c)).collect(),
            &reply_bytes,
        );
        let ((reply, mut done), mut batch) = (oneshot::channel(), Batch::default());
        batch.add(
            steps.into_iter(),
            Sharing { writes: true, own_keys: &HashSet::new() },
            (results, reply),
        );
        for ((_, steps), origins) in batch.keys.iter().zip(&batch.origins) {
            let outcome = steps.iter().map(&mut outcome_of).collect();
            complete_key(
                &mut batch.clients,
                origins,
                outcome,
                gate,
                &mut Lookups::default(),
                Instant::now(),
            );
        }
        done.try_recv().expect("all keys are done").results
    }

    #[test]
    fn batch_respects_the_reply_memory_limit() {
        let gate = gate();
        let unread = || gate.pressure().responses().load(std::sync::atomic::Ordering::Relaxed);
        let results = results(&gate, &["GET a", "GET b", "GETDEL c", "EXISTS d"], |step| {
            let value = step.return_value.then(|| Bytes::from(vec![b'v'; 1_000]));
            Ok(OpResult {
                kind: Some(RedisType::String),
                previous: value,
                output: Output::Done,
                length: 1_000,
                ..OpResult::default()
            })
        });
        let PipelineResults { commands, reply_bytes, .. } = results;
        let refused = |command: CommandState| {
            command.into_reply() == CommandFailure::ReplyTooLarge { wrote: false }.into()
        };
        assert_eq!(Vec::from_iter(commands.into_iter().map(refused)), [false, true, false, false]);
        assert_eq!(unread(), 2_000);
        drop(reply_bytes);
        assert_eq!(unread(), 0);
    }

    #[test]
    fn read_is_kept_if_a_write_to_its_key_has_run_with_it() {
        let gate = gate();
        let (value, others) =
            (Bytes::from(vec![b'v'; 1 << 20]), UnreadBytes::new(gate.pressure().responses()));
        others.add(1 << 30);
        let results = results(&gate, &["GET a", "DEL a", "GET b"], |step| {
            let previous = step.return_value.then(|| value.clone());
            Ok(OpResult { kind: Some(RedisType::String), previous, ..OpResult::default() })
        });
        let has_value =
            |command: CommandState| command.into_reply() == RedisReply::Bytes(value.clone());
        assert_eq!(
            Vec::from_iter(results.commands.into_iter().map(has_value)),
            [true, false, false]
        );
    }

    #[test]
    fn result_of_a_write_is_kept_far_beyond_the_limits() {
        let gate = gate();
        let (value, others) =
            (Bytes::from(vec![b'v'; 16 << 20]), UnreadBytes::new(gate.pressure().responses()));
        others.add(1 << 30);
        let previous = Some(value.clone());
        let result = OpResult { kind: Some(RedisType::String), previous, ..OpResult::default() };
        let results = results(&gate, &["GETDEL a", "GETDEL b", "GETDEL c"], |_| Ok(result.clone()));
        for command in results.commands {
            assert!(command.into_reply() == RedisReply::Bytes(value.clone()));
        }
    }

    #[test]
    fn tryagain_only_if_nothing_was_stored() {
        let (refused, unknown) =
            (Err(RequestError::NotFormed), Err(RequestError::unexpected_reply(true)));
        for (outcomes, prefix) in [
            ([refused.clone(), refused.clone()], "TRYAGAIN nothing was stored"),
            ([Ok(OpResult::default()), refused.clone()], "UNKNOWN some keys were written"),
            ([unknown, refused], "UNKNOWN the outcome"),
        ] {
            let mut outcomes = outcomes.into_iter();
            let mut results = results(&gate(), &["DEL a b"], |_| outcomes.next().unwrap());
            let reply = results.commands.remove(0).into_reply();
            assert!(
                matches!(&reply, RedisReply::Error(error) if error.starts_with(prefix)),
                "{reply:?}"
            );
        }
    }
}
