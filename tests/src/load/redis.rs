//! Maps the steps of a load to Redis commands, and their replies to history operations.
//!
//! The plan picks the key, and whether it is read, written or deleted. The operation's number picks
//! the command, so that all commands that change a value or a TTL interleave on every key. A value
//! is a list of elements, one line per command that added to it, and is identified by its last
//! element.
//!
//! Even-numbered keys are never deleted, and their TTLs outlast any run, so they must survive
//! whatever expiry does. Odd-numbered keys are deleted, and expire within seconds.

use std::time::Duration;

use bytes::Bytes;
use kvasir_client::SendError;
use tokio::time::sleep;

use super::http::LocalFuture;
use super::plan::{Plan, Step};
use super::resp::{RedisClient, Reply};
use super::run::{Client, LoadTarget, Recorder, StepContext};
use crate::check::history::{body, value_id};
use crate::check::{OpKind, Operation, Outcome};

/// A TTL that expires during a test, and one that does not.
const TTLS_MS: [&str; 2] = ["3000", "8640000000"];
/// The first of [`TTLS_MS`].
const SHORT_TTL: Duration = Duration::from_secs(3);
/// A gap that is long enough for the history to show two operations as sequential.
const ORDERING_GAP: Duration = Duration::from_millis(10);

/// The effect of a command on its keys.
enum Effect {
    Read,
    /// Sets each key to the value with the corresponding ID.
    Set(Vec<u64>),
    /// Returns the old value and sets the value with this ID: only if the key exists
    /// (`Some(true)`), only if it does not (`Some(false)`), or always.
    Swap(Option<bool>, u64),
    /// Appends the element with this ID.
    Append(u64),
    Delete,
    /// Sets or removes the TTL.
    SetTtl,
}

struct Command {
    args: Vec<Bytes>,
    keys: Vec<String>,
    effect: Effect,
    /// Whether the key may expire afterwards.
    may_expire: bool,
}

/// Commands that are sent together.
struct Batch {
    commands: Vec<Command>,
    /// Whether they run as a transaction, so that no other client's command comes between them.
    is_transaction: bool,
}

fn is_permanent(key: &str) -> bool {
    key.ends_with(['0', '2', '4', '6', '8'])
}

fn element(id: u64, key: &str, padding: usize) -> String {
    body(id, key, padding) + "\n"
}

/// Parses a value into the IDs of its elements.
fn elements(key: &str, value: &[u8]) -> Option<Vec<u64>> {
    let lines = value.strip_suffix(b"\n")?.split(|byte| *byte == b'\n');
    lines.map(|line| value_id(key, line)).collect()
}

fn command(args: &[&str], effect: Effect, may_expire: bool) -> Command {
    let keys = vec![args[1].to_string()];
    let args = args.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    Command { args, keys, effect, may_expire }
}

/// Chooses the commands for a step. `id` identifies the value to write and seeds the choice.
/// `second_id` is for the second value of an MSET.
fn plan_batch(step: &Step, id: u64, second_id: u64, padding: usize) -> Batch {
    let roll = id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 60;
    let (Step::Get(key) | Step::Put(key, _) | Step::Delete(key, _)) = step;
    let (key, is_permanent) = (key.as_str(), is_permanent(key));
    let ttl = TTLS_MS[usize::from(is_permanent)];
    let value = element(id, key, padding);
    let set = |options: &[&str], effect, may_expire| {
        command(&[&["SET", key, &value], options].concat(), effect, may_expire && !is_permanent)
    };
    let get = || command(&["GET", key], Effect::Read, false);
    let append = || command(&["APPEND", key, &value], Effect::Append(id), !is_permanent);
    // The second key of multi-key commands. All clients share it, and it is permanent if `key` is.
    let shared = if is_permanent { "key-0" } else { "key-1" };
    let (commands, transaction) = match (step, roll) {
        (Step::Get(_), 0..12) => (vec![get()], false),
        (Step::Get(_), _) => {
            let args = &["MGET", key, shared];
            let keys = vec![key.to_string(), shared.to_string()];
            (vec![Command { keys, ..command(args, Effect::Read, false) }], false)
        }
        (Step::Delete(..), 0..8) if !is_permanent => {
            (vec![command(&["DEL", key], Effect::Delete, false)], false)
        }
        (Step::Delete(..), 0..12) => {
            (vec![command(&["PEXPIRE", key, ttl], Effect::SetTtl, !is_permanent), get()], true)
        }
        (Step::Delete(..), _) => {
            (vec![command(&["PERSIST", key], Effect::SetTtl, false), get()], true)
        }
        (Step::Put(..), 0..5) => (vec![set(&[], Effect::Set(vec![id]), false)], false),
        (Step::Put(..), 5) => (vec![set(&["PX", ttl], Effect::Set(vec![id]), true)], false),
        (Step::Put(..), 6) => (vec![set(&["KEEPTTL"], Effect::Set(vec![id]), true)], false),
        (Step::Put(..), 7) => {
            (vec![set(&["NX", "GET"], Effect::Swap(Some(false), id), false)], false)
        }
        (Step::Put(..), 8) => {
            (vec![set(&["XX", "GET"], Effect::Swap(Some(true), id), false)], false)
        }
        (Step::Put(..), 9) => (vec![set(&["GET"], Effect::Swap(None, id), false)], false),
        (Step::Put(..), 10) if key != shared => {
            let args = &["MSET", key, &value, shared, &element(second_id, shared, padding)];
            let keys = vec![key.to_string(), shared.to_string()];
            (
                vec![Command { keys, ..command(args, Effect::Set(vec![id, second_id]), false) }],
                false,
            )
        }
        (Step::Put(..), 10 | 11) => {
            let shared = command(&["GET", shared], Effect::Read, false);
            (vec![shared, get(), set(&[], Effect::Set(vec![id]), false)], false)
        }
        (Step::Put(..), 12 | 13) => (vec![append()], false),
        (Step::Put(..), _) => (vec![get(), append(), get()], true),
    };
    Batch { commands, is_transaction: transaction }
}

impl Batch {
    fn args(&self) -> Vec<Vec<Bytes>> {
        let all = self.commands.iter().map(|command| command.args.clone());
        let word = |word: &'static str| self.is_transaction.then(|| vec![Bytes::from(word)]);
        word("MULTI").into_iter().chain(all).chain(word("EXEC")).collect()
    }

    /// Returns one reply per command. An error for the whole batch is repeated for each.
    fn replies(&self, result: Result<Vec<Reply>, SendError>) -> Vec<Result<Reply, SendError>> {
        let all = match result {
            Ok(mut replies) if self.is_transaction => match replies.pop() {
                Some(Reply::Array(replies)) => Ok(replies),
                other => Err(other.unwrap_or(Reply::Null)),
            },
            Ok(replies) => Ok(replies),
            Err(error) => return self.commands.iter().map(|_| Err(error.clone())).collect(),
        };
        match all {
            Ok(replies) => replies.into_iter().map(Ok).collect(),
            Err(reply) => self.commands.iter().map(|_| Ok(reply.clone())).collect(),
        }
    }
}

/// Classifies a reply, and returns its error message if it has one.
pub(super) fn outcome(reply: &Result<Reply, SendError>) -> (Outcome, Option<String>) {
    match reply {
        Ok(Reply::Error(error)) if error.starts_with("UNKNOWN") => {
            (Outcome::Unknown, Some(error.clone()))
        }
        Ok(Reply::Error(error)) => (Outcome::Fail, Some(error.clone())),
        Ok(_) => (Outcome::Ok, None),
        Err(SendError::Sent(error)) => (Outcome::Unknown, Some(format!("no answer: {error}"))),
        Err(error) => (Outcome::Fail, Some(format!("not sent: {error}"))),
    }
}

/// Converts replies into history operations.
struct ReplyInterpreter<'a> {
    context: StepContext<'a>,
    recorder: &'a Recorder,
    times: (u64, u64),
    /// The elements that the transaction's key must hold, once a read has returned them.
    expected: Option<Vec<u64>>,
    operations: Vec<Operation>,
}

impl ReplyInterpreter<'_> {
    fn add(&mut self, op: OpKind, key: &str, id: u64, reply: &Result<Reply, SendError>) {
        let (outcome, problem) = outcome(reply);
        let blank = self.context.operation(id, op, key, self.times);
        self.operations.push(Operation { outcome, problem, ..blank });
    }

    fn add_read(&mut self, key: &str, reply: &Result<Reply, SendError>) {
        self.add(OpKind::Get, key, self.recorder.allocate_id(), reply);
        let Some(read) = self.operations.last_mut().filter(|read| read.outcome == Outcome::Ok)
        else {
            return;
        };
        let elements = match reply {
            Ok(Reply::Null) => Some(Vec::new()),
            Ok(Reply::Bytes(value)) => elements(key, value),
            _ => None,
        };
        match elements {
            Some(elements)
                if self.expected.as_ref().is_none_or(|expected| *expected == elements) =>
            {
                read.values.extend(elements.last());
                self.expected = Some(elements);
            }
            _ => read.foreign.push(format!("{reply:?} where {:?} was to be", self.expected)),
        }
    }

    fn command(&mut self, command: &Command, reply: &Result<Reply, SendError>) {
        let key = &command.keys[0];
        match &command.effect {
            Effect::Read => match reply {
                Ok(Reply::Array(values)) => {
                    for (key, value) in command.keys.iter().zip(values) {
                        self.expected = None;
                        self.add_read(key, &Ok(value.clone()));
                    }
                }
                _ => command.keys.iter().for_each(|key| self.add_read(key, reply)),
            },
            Effect::Set(ids) => {
                let pairs = command.keys.iter().zip(ids);
                pairs.for_each(|(key, id)| self.add(OpKind::Put, key, *id, reply));
            }
            Effect::Swap(condition, id) => {
                let existed = matches!(reply, Ok(Reply::Bytes(_)));
                let ok = outcome(reply).0 == Outcome::Ok;
                if ok {
                    self.add_read(key, reply);
                }
                if !ok || condition.is_none_or(|condition| condition == existed) {
                    self.add(OpKind::Put, key, *id, reply);
                }
            }
            Effect::Append(id) => {
                self.add(OpKind::Put, key, *id, reply);
                self.expected.iter_mut().for_each(|expected| expected.push(*id));
            }
            Effect::Delete => self.add(OpKind::Delete, key, self.recorder.allocate_id(), reply),
            Effect::SetTtl => {}
        }
        if command.may_expire {
            self.add(OpKind::Expire, key, self.recorder.allocate_id(), reply);
        }
    }
}

impl Client for RedisClient {
    fn execute<'a>(
        &'a self,
        step: &'a Step,
        context: StepContext<'a>,
        recorder: &'a Recorder,
    ) -> LocalFuture<'a, Vec<Operation>> {
        let batch =
            plan_batch(step, recorder.allocate_id(), recorder.allocate_id(), context.padding);
        Box::pin(async move { self.execute_batch(&batch, context, recorder).await })
    }
}

impl RedisClient {
    async fn execute_batch(
        &self,
        batch: &Batch,
        context: StepContext<'_>,
        recorder: &Recorder,
    ) -> Vec<Operation> {
        let start_ms = recorder.now_ms();
        let result = self.send(context.server, &batch.args()).await;
        let times = (start_ms, recorder.now_ms());
        let mut interpreter =
            ReplyInterpreter { context, recorder, times, expected: None, operations: Vec::new() };
        for (command, reply) in batch.commands.iter().zip(batch.replies(result)) {
            if !batch.is_transaction {
                interpreter.expected = None;
            }
            interpreter.command(command, &reply);
        }
        interpreter.operations
    }

    /// Lets every key of the plan expire, and records them as deleted. No other load may be
    /// running.
    pub async fn expire_all(&self, plan: &Plan, target: &LoadTarget, recorder: &Recorder) {
        let context = |number: u32| StepContext {
            client: u32::MAX,
            server: &target.servers[number as usize % target.servers.len()],
            target,
            padding: plan.padding,
            retry_of: None,
        };
        let mut expiring = Vec::new();
        for number in 0..plan.keys {
            let (key, started_ms) = (format!("key-{number}"), recorder.now_ms());
            let (first, second) = two_values(
                number,
                &key,
                [recorder.allocate_id(), recorder.allocate_id()],
                plan.padding,
            );
            recorder.add(self.execute_batch(&first, context(number), recorder).await);
            recorder.add(self.execute_batch(&second, context(number + 1), recorder).await);
            // Skip a key whose TTL may have expired before the second write, which would then have
            // created it without a TTL.
            if recorder.now_ms() < started_ms + SHORT_TTL.as_millis() as u64 {
                expiring.push((number, key));
            }
        }
        sleep(ORDERING_GAP).await;
        let start_ms = recorder.now_ms();
        sleep(SHORT_TTL).await;
        let deletes = expiring.iter().map(|(number, key)| {
            let times = (start_ms, recorder.now_ms());
            let blank =
                context(*number).operation(recorder.allocate_id(), OpKind::Delete, key, times);
            Operation { outcome: Outcome::Ok, ..blank }
        });
        recorder.add(deletes.collect());
        sleep(ORDERING_GAP).await;
    }
}

/// Returns two batches. The first sets a value and a short TTL, in one or two commands. The second
/// writes a value and keeps the TTL.
fn two_values(number: u32, key: &str, ids: [u64; 2], padding: usize) -> (Batch, Batch) {
    let [first, second] = ids.map(|id| element(id, key, padding));
    let (set_effect, append_effect) = (Effect::Set(vec![ids[0]]), Effect::Append(ids[1]));
    let first_commands = match number % 2 {
        0 => vec![command(&["SET", key, &first, "PX", TTLS_MS[0]], set_effect, false)],
        _ => vec![
            command(&["SET", key, &first], set_effect, false),
            command(&["PEXPIRE", key, TTLS_MS[0]], Effect::SetTtl, false),
        ],
    };
    let second_command = match number % 4 {
        0 | 1 => command(&["APPEND", key, &second], append_effect, false),
        _ => command(&["SET", key, &second, "KEEPTTL"], Effect::Set(vec![ids[1]]), false),
    };
    let batch = |commands| Batch { commands, is_transaction: false };
    (batch(first_commands), batch(vec![second_command]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Clock;

    /// Returns the operations recorded for a transaction that appends element 2 between two reads
    /// with these results.
    async fn recorded(reads: [&[u64]; 2]) -> Vec<(OpKind, Vec<u64>, usize)> {
        let value = |ids: &[u64]| match ids {
            [] => Reply::Null,
            ids => {
                Reply::Bytes(ids.iter().map(|id| element(*id, "k", 0)).collect::<String>().into())
            }
        };
        let target =
            LoadTarget { servers: vec![], level: String::new(), query: String::new(), think_ms: 0 };
        let (context, recorder) = (
            StepContext { client: 0, server: "n", target: &target, padding: 0, retry_of: None },
            Recorder::new(Clock::start()),
        );
        let get = || command(&["GET", "k"], Effect::Read, false);
        let add = command(&["APPEND", "k", &element(2, "k", 0)], Effect::Append(2), false);
        let mut interpreter = ReplyInterpreter {
            context,
            recorder: &recorder,
            times: (1, 2),
            expected: None,
            operations: Vec::new(),
        };
        let replies = [value(reads[0]), Reply::Number(1), value(reads[1])];
        for (command, reply) in [get(), add, get()].iter().zip(replies) {
            interpreter.command(command, &Ok(reply));
        }
        interpreter
            .operations
            .into_iter()
            .map(|operation| (operation.op, operation.values, operation.foreign.len()))
            .collect()
    }

    #[tokio::test]
    async fn transaction_reads_must_match_its_own_writes() {
        let put = (OpKind::Put, vec![], 0);
        for before in [&[][..], &[1], &[5, 1]] {
            let first = (OpKind::Get, before.last().copied().into_iter().collect(), 0);
            let appended = [before, &[2]].concat();
            let good = [first.clone(), put.clone(), (OpKind::Get, vec![2], 0)];
            assert_eq!(recorded([before, &appended]).await, good);
            let between = [first, put.clone(), (OpKind::Get, vec![], 1)];
            assert_eq!(recorded([before, &[7, 2]]).await, between, "another client interleaved");
        }
    }
}
