//! Groups the concurrent Redis commands of a worker's clients by key.
//!
//! The commands on one key are applied in order as one write, whichever client sent them, so a hot key costs one quorum
//! round per batch. A client submits one wave at a time (`order.rs`), and goes on as soon as its own keys are done.
//! Only a client's atomic commands stay apart, so that the plain ones of others do not need a majority with them.
//!
//! A value counts towards the memory limit for unread replies as soon as it is read. At the limit,
//! the value is dropped and its command rejected, so a batch uses no more memory than separate
//! requests.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use kvasir_core::version::{Step, Told};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::codec::Answer;
use super::command::Planned;
use super::failure::Failure;
use super::order::KeyStep;
use super::reply_limits::{CostlyReplies, has_room, is_costly};
use super::stats::{Lookups, RedisStats};
use crate::backpressure::Unread;
use crate::batcher::{self, Batcher};
use crate::coordinator::{Caller, Coordinator, Few, KeysRequest, RequestError};
use crate::edge::admission::Gate;
use crate::time_slice::pause;

/// A batch of this many keys starts without waiting for more. Larger ones share more frames, but delay their first client.
const KEYS_MAX: usize = 256;

/// Cheap replies that are built between two looks at the clock.
const REPLIES_AT_ONCE: usize = 1_024;

/// The batches of one worker that have not begun, by bucket.
pub struct Gather<C> {
    coordinator: Rc<C>,
    gate: Gate,
    stats: Arc<RedisStats>,
    batcher: Rc<Batcher>,
}

#[derive(Default)]
struct Batch {
    /// What is to be done with each key, in the order in which they came.
    keys: Vec<(Bytes, Few<Step>)>,
    /// For each key, which steps of which commands that is.
    origins: Vec<Few<Origin>>,
    /// Where a key stands in both: for all clients, or for one whose commands on it are atomic.
    places: HashMap<(Bytes, Option<usize>), usize>,
    clients: Vec<Client>,
}

/// Where a step comes from: the numbers of the client, its command, and the step in that.
#[derive(Clone, Copy)]
struct Origin {
    client: usize,
    command: usize,
    step: usize,
}

/// A client that waits for its wave.
struct Client {
    /// Keys that are not done.
    open: usize,
    /// Until they all are.
    waiting: Option<(Results, oneshot::Sender<Results>)>,
}

/// The results of commands that a client sent together. They pass from wave to wave.
pub(super) struct Results {
    commands: Vec<Command>,
    /// The memory of the values in them.
    shown: Rc<Unread>,
    /// Whether a key of the last wave ran into its deadline.
    pub timed_out: bool,
}

struct Command {
    answer: Box<dyn FnOnce(Few<Told>) -> Answer>,
    writes: bool,
    is_costly: bool,
    told: Few<Option<Told>>,
    failed: Option<Failure>,
}

impl<C: Coordinator + 'static> Gather<C> {
    /// Nothing waits yet.
    pub fn new(coordinator: Rc<C>, gate: Gate, stats: Arc<RedisStats>) -> Rc<Self> {
        Rc::new(Self { coordinator, gate, stats, batcher: Rc::default() })
    }

    /// Runs a wave, which comes with the keys on which its client is atomic. None if the task of
    /// its batch has ended early.
    pub(super) async fn run(
        self: &Rc<Self>,
        bucket: &Bytes,
        (wave, atomic): (impl ExactSizeIterator<Item = KeyStep>, &HashSet<Bytes>),
        results: Results,
        deadline: Instant,
    ) -> Option<Results> {
        let (reply, done) = oneshot::channel();
        let waiting = (Results { timed_out: false, ..results }, reply);
        self.batcher.submit(
            wave,
            |pending: &Pending<C>, _| pending.bucket == *bucket,
            || Pending {
                gather: self.clone(),
                bucket: bucket.clone(),
                deadline,
                batch: Batch::default(),
            },
            |pending, wave| pending.batch.add(wave, atomic, waiting),
        );
        done.await.ok()
    }
}

/// A batch with what it needs to run.
struct Pending<C> {
    gather: Rc<Gather<C>>,
    bucket: Bytes,
    deadline: Instant,
    batch: Batch,
}

impl<C: Coordinator + 'static> batcher::Batch for Pending<C> {
    fn is_full(&self) -> bool {
        self.batch.keys.len() >= KEYS_MAX
    }

    fn run(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        let Self { gather, bucket, deadline, batch: Batch { keys, origins, clients, .. } } = *self;
        Box::pin(async move {
            let (clients, lookups) = (RefCell::new(clients), RefCell::default());
            let request = KeysRequest { caller: Caller::Nobody, bucket, keys, deadline };
            let tell = |at: usize, outcome| {
                let (clients, lookups) = (&mut clients.borrow_mut(), &mut lookups.borrow_mut());
                told(clients, &origins[at], outcome, &gather.gate, lookups)
            };
            gather.coordinator.keys(request, &tell).await;
            lookups.take().publish(&gather.stats);
        })
    }
}

impl Batch {
    /// The wave must not be empty.
    fn add(
        &mut self,
        wave: impl ExactSizeIterator<Item = KeyStep>,
        atomic: &HashSet<Bytes>,
        waiting: (Results, oneshot::Sender<Results>),
    ) {
        let (client, mut open) = (self.clients.len(), 0);
        if client == 1 {
            // Where a second client comes in one turn, many do.
            let more = KEYS_MAX.min(32 * wave.len());
            self.keys.reserve(more);
            self.origins.reserve(more);
            self.places.reserve(more);
        }
        for KeyStep { key, step, origin: (command, number), .. } in wave {
            let apart = atomic.contains(&key).then_some(client);
            let at = *self.places.entry((key, apart)).or_insert_with_key(|(key, _)| {
                self.keys.push((key.clone(), Few::new()));
                self.origins.push(Few::new());
                self.keys.len() - 1
            });
            let (steps, origins) = (&mut self.keys[at].1, &mut self.origins[at]);
            open += usize::from(origins.last().is_none_or(|last| last.client != client));
            steps.push(step);
            origins.push(Origin { client, command, step: number });
        }
        self.clients.push(Client { open, waiting: Some(waiting) });
    }
}

/// A key is done: notes what its steps told, and wakes every client that has none left.
fn told(
    clients: &mut [Client],
    origins: &[Origin],
    outcome: Result<Few<Told>, RequestError>,
    gate: &Gate,
    lookups: &mut Lookups,
) {
    let mut told = outcome.map(Few::into_iter);
    for origins in origins.chunk_by(|a, b| a.client == b.client) {
        let client = &mut clients[origins[0].client];
        let Some((results, _)) = &mut client.waiting else { continue };
        for origin in origins {
            match &mut told {
                Ok(told) => results.record(origin, told.next(), gate, lookups),
                Err(error) => {
                    results.timed_out |= matches!(error, RequestError::Deadline { .. });
                    results.fail(origin.command, Failure::Request(error.clone()));
                }
            }
        }
        client.open -= 1;
        if let Some((results, reply)) = client.waiting.take_if(|_| client.open == 0) {
            // The client may have gone.
            let _ = reply.send(results);
        }
    }
}

impl Results {
    /// No results yet for these commands, and their steps.
    pub fn expect(planned: Vec<Planned>, shown: &Rc<Unread>) -> (Self, Vec<KeyStep>) {
        let mut all = Vec::with_capacity(planned.len());
        let command = |(position, Planned { steps, answer })| {
            let writes = steps.iter().any(|(_, step)| !step.what.looks());
            let (told, is_costly) = (steps.iter().map(|_| None).collect(), is_costly(&steps));
            for (number, (key, step)) in steps.into_iter().enumerate() {
                all.push(KeyStep { key, step, origin: (position, number), position });
            }
            Command { answer, writes, is_costly, told, failed: None }
        };
        let commands = planned.into_iter().enumerate().map(command).collect();
        (Self { commands, shown: shown.clone(), timed_out: false }, all)
    }

    fn record(&mut self, origin: &Origin, told: Option<Told>, gate: &Gate, lookups: &mut Lookups) {
        let command = &mut self.commands[origin.command];
        let bytes = told.as_ref().map_or(0, Told::bytes) as u64;
        told.iter().filter(|_| !command.writes).for_each(|one| lookups.count(one));
        // What a write replaced is gone: it is told in any case.
        let room = if bytes > 0 && !command.writes { gate.may_tell() } else { Ok(()) };
        let fits = told.as_ref().is_none_or(|told| has_room((told, bytes), &self.shown, gate));
        let failure = match room {
            Ok(()) if fits => {
                self.shown.add(bytes);
                command.told[origin.step] = told;
                return;
            }
            Err(full) if fits && self.shown.bytes().0 < gate.unread_max() => {
                Failure::Refused(full.into())
            }
            _ => Failure::ReplyTooLarge { wrote: command.writes },
        };
        self.fail(origin.command, failure);
    }

    /// Notes that a key of a command has failed. A failure that may be stored is never replaced.
    pub fn fail(&mut self, command: usize, failure: Failure) {
        let failed = &mut self.commands[command].failed;
        *failed = failed.take().filter(Failure::may_be_stored).or(Some(failure));
    }

    /// Appends the reply to each command.
    pub async fn reply(self, answers: &mut Vec<Answer>, costly: &mut CostlyReplies<'_>) {
        answers.reserve(self.commands.len());
        for command in self.commands {
            answers.push(if command.is_costly && command.failed.is_none() {
                let told = command.told.into_iter().flatten().collect();
                costly.build(command.answer, told, command.writes).await
            } else {
                command.answer()
            });
            if answers.len().is_multiple_of(REPLIES_AT_ONCE) {
                pause().await;
            }
        }
    }
}

impl Command {
    fn answer(self) -> Answer {
        let told: Few<Told> = self.told.into_iter().flatten().collect();
        match self.failed {
            Some(failed) if self.writes && !told.is_empty() && !failed.may_be_stored() => {
                failed.after("some keys were written, but at least one failed")
            }
            Some(failed) => failed.into(),
            None => (self.answer)(told),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::backpressure::{Pressure, Share, Shares};
    use crate::edge::redis::table::{Run, find};

    fn planned(words: &str) -> Planned {
        let args: Vec<Bytes> =
            words.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        match find(&args[0]).expect("a command").run {
            Run::Keys(plan) => plan(&args, 0).unwrap_or_else(|why| panic!("{words}: {why:?}")),
            _ => panic!("{words} has no keys"),
        }
    }

    fn gate() -> Gate {
        let share = Share { count: 64, bytes: 0 };
        let (shares, stats) = (Shares::new(share, share), Arc::default());
        Gate::new(Pressure::new(shares, Duration::from_secs(1), stats), 1_000)
    }

    /// Runs commands as one wave, in which each key gets the outcome that `of` gives its first step.
    fn results(
        gate: &Gate,
        commands: &[&str],
        mut of: impl FnMut(&Step) -> Result<Told, RequestError>,
    ) -> Results {
        let shown = Rc::new(Unread::of(gate.pressure().answers()));
        let (results, steps) =
            Results::expect(commands.iter().map(|c| planned(c)).collect(), &shown);
        let ((reply, mut done), mut batch) = (oneshot::channel(), Batch::default());
        batch.add(steps.into_iter(), &HashSet::new(), (results, reply));
        for ((_, steps), origins) in batch.keys.iter().zip(&batch.origins) {
            let outcome = of(&steps[0]).map(|one| [one].into());
            told(&mut batch.clients, origins, outcome, gate, &mut Lookups::default());
        }
        done.try_recv().expect("all keys are done")
    }

    #[test]
    fn one_batch_shows_no_more_than_there_is_room_for() {
        let gate = gate();
        let unread = || gate.pressure().answers().load(std::sync::atomic::Ordering::Relaxed);
        let results = results(&gate, &["GET a", "GET b", "GETDEL c", "EXISTS d"], |step| {
            let value = step.shows.then(|| Bytes::from(vec![b'v'; 1_000]));
            Ok(Told { present: true, value, done: true, length: 1_000, ..Told::default() })
        });
        let Results { commands, shown, .. } = results;
        let refused =
            |command: Command| command.answer() == Failure::ReplyTooLarge { wrote: false }.into();
        assert_eq!(Vec::from_iter(commands.into_iter().map(refused)), [false, true, false, false]);
        assert_eq!(unread(), 2_000);
        drop(shown);
        assert_eq!(unread(), 0);
    }

    #[test]
    fn only_what_stored_nothing_may_be_sent_again() {
        let (refused, unknown) = (Err(RequestError::NotFormed), Err(RequestError::mismatch(true)));
        for (outcomes, beginning) in [
            ([refused.clone(), refused.clone()], "TRYAGAIN nothing was stored"),
            ([Ok(Told::default()), refused.clone()], "UNKNOWN some keys were written"),
            ([unknown, refused], "UNKNOWN the outcome"),
        ] {
            let mut outcomes = outcomes.into_iter();
            let mut results = results(&gate(), &["DEL a b"], |_| outcomes.next().unwrap());
            let reply = results.commands.remove(0).answer();
            assert!(
                matches!(&reply, Answer::Error(why) if why.starts_with(beginning)),
                "{reply:?}"
            );
        }
    }
}
