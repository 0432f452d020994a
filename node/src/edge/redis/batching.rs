//! Groups the concurrent Redis commands of a worker's clients by key.
//!
//! The commands on one key are applied in order as one write, whichever client sent them, so a hot key costs one quorum
//! round per batch. Each client gets its replies as soon as its own keys are done. Only a client's
//! atomic commands stay apart, so that the plain ones of others do not need a majority with them.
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
use super::stats::{Lookups, RedisStats};
use crate::backpressure::{Permit, Unread};
use crate::batcher::{self, Batcher};
use crate::coordinator::{Caller, Coordinator, Few, KeysRequest, RequestError};
use crate::edge::admission::Gate;

/// A batch of this many keys starts without waiting for more. Larger ones share more frames, but delay their first client.
const KEYS_MAX: usize = 256;
/// The timeout applies to so many keys at a time, so that a long transaction can finish.
const SLICE_KEYS: usize = 1_024;

const TOO_LARGE: &str =
    "ERR the replies exceed the memory limit (http.answers_max_bytes). try: fewer keys at a time";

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

/// One that waits for its answers.
struct Client {
    commands: Vec<Command>,
    /// Keys that are not done.
    open: usize,
    /// What its answers show.
    shown: Rc<Unread>,
    reply: Option<Reply>,
}

type Reply = (oneshot::Sender<Vec<Answer>>, Permit);

struct Command {
    answer: Box<dyn FnOnce(Few<Told>) -> Answer>,
    writes: bool,
    told: Few<Option<Told>>,
    failed: Option<Answer>,
}

impl<C: Coordinator + 'static> Gather<C> {
    /// Nothing waits yet.
    pub fn new(coordinator: Rc<C>, gate: Gate, stats: Arc<RedisStats>) -> Rc<Self> {
        Rc::new(Self { coordinator, gate, stats, batcher: Rc::default() })
    }

    /// Runs commands that a client sent together; one answer for each. What they show is counted in `shown`. What was begun
    /// goes on when nobody waits any more. The commands come with the keys on which they are atomic.
    pub async fn run(
        self: &Rc<Self>,
        bucket: &Bytes,
        commands: (Vec<Planned>, HashSet<Bytes>),
        permit: Permit,
        (deadline, shown): (Instant, &Rc<Unread>),
    ) -> Vec<Answer> {
        let (reply, answers) = oneshot::channel();
        let client = Client::new(shown.clone(), (reply, permit));
        self.batcher.submit(
            commands,
            |pending: &Pending<C>, _| pending.bucket == *bucket,
            || Pending {
                gather: self.clone(),
                bucket: bucket.clone(),
                deadline,
                batch: Batch::default(),
            },
            |pending, commands| pending.batch.add(commands, client),
        );
        answers.await.unwrap_or_default()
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
            let timeout = deadline.saturating_duration_since(Instant::now());
            let (mut keys, mut deadline) = (keys.into_iter(), deadline);
            for origins in origins.chunks(SLICE_KEYS) {
                let (bucket, keys) = (bucket.clone(), keys.by_ref().take(SLICE_KEYS).collect());
                let request = KeysRequest { caller: Caller::Nobody, bucket, keys, deadline };
                let tell = |at: usize, outcome| {
                    let (clients, lookups) = (&mut clients.borrow_mut(), &mut lookups.borrow_mut());
                    told(clients, &origins[at], outcome, &gather.gate, lookups)
                };
                gather.coordinator.keys(request, &tell).await;
                lookups.take().publish(&gather.stats);
                // After a timeout the rest fails at once.
                let now = Instant::now();
                deadline = if now < deadline { now + timeout } else { deadline };
            }
        })
    }
}

impl Batch {
    fn add(&mut self, (commands, atomic): (Vec<Planned>, HashSet<Bytes>), mut sender: Client) {
        let client = self.clients.len();
        sender.commands.reserve_exact(commands.len());
        if client == 1 {
            // Where a second client comes in one turn, many do.
            let more = KEYS_MAX.min(32 * commands.len());
            self.keys.reserve(more);
            self.origins.reserve(more);
            self.places.reserve(more);
        }
        for (command, Planned { steps, answer }) in commands.into_iter().enumerate() {
            let writes = steps.iter().any(|(_, step)| !step.what.looks());
            let told = steps.iter().map(|_| None).collect();
            sender.commands.push(Command { answer, writes, told, failed: None });
            for (number, (key, step)) in steps.into_iter().enumerate() {
                let apart = atomic.contains(&key).then_some(client);
                let at = *self.places.entry((key, apart)).or_insert_with_key(|(key, _)| {
                    self.keys.push((key.clone(), Few::new()));
                    self.origins.push(Few::new());
                    self.keys.len() - 1
                });
                let (steps, origins) = (&mut self.keys[at].1, &mut self.origins[at]);
                sender.open += usize::from(origins.last().is_none_or(|last| last.client != client));
                steps.push(step);
                origins.push(Origin { client, command, step: number });
            }
        }
        sender.answer_if_done();
        self.clients.push(sender);
    }
}

/// A key is done: notes what its steps told, and answers every client that has none left.
fn told(
    clients: &mut [Client],
    origins: &[Origin],
    outcome: Result<Few<Told>, RequestError>,
    gate: &Gate,
    lookups: &mut Lookups,
) {
    let mut told = outcome.map(Few::into_iter).map_err(Answer::from);
    for (number, origin) in origins.iter().enumerate() {
        let client = &mut clients[origin.client];
        let command = &mut client.commands[origin.command];
        match &mut told {
            Ok(told) => {
                let one = told.next();
                let bytes = one.as_ref().map_or(0, Told::bytes) as u64;
                one.iter().filter(|_| !command.writes).for_each(|one| lookups.count(one));
                // What a write replaced is gone: it is told in any case.
                let room = if bytes > 0 && !command.writes { gate.may_tell() } else { Ok(()) };
                match room {
                    Ok(()) => {
                        client.shown.add(bytes);
                        command.told[origin.step] = one;
                    }
                    Err(_) if client.shown.bytes().0 >= gate.unread_max() => {
                        command.failed = Some(Answer::Error(TOO_LARGE.to_string()));
                    }
                    Err(full) => command.failed = Some(full.into()),
                }
            }
            Err(answer) => {
                let known = command.failed.take().filter(is_unknown);
                command.failed = known.or_else(|| Some(answer.clone()));
            }
        }
        if origins.get(number + 1).is_none_or(|next| next.client != origin.client) {
            client.open -= 1;
            client.answer_if_done();
        }
    }
}

impl Client {
    fn new(shown: Rc<Unread>, reply: Reply) -> Self {
        Self { commands: Vec::new(), open: 0, shown, reply: Some(reply) }
    }

    fn answer_if_done(&mut self) {
        let Some((reply, _permit)) = self.reply.take_if(|_| self.open == 0) else { return };
        let answers = std::mem::take(&mut self.commands).into_iter().map(Command::answer).collect();
        // Who sent them may have gone.
        let _ = reply.send(answers);
    }
}

impl Command {
    fn answer(self) -> Answer {
        let told: Few<Told> = self.told.into_iter().flatten().collect();
        match self.failed {
            Some(failed) => partly(failed, self.writes && !told.is_empty()),
            None => (self.answer)(told),
        }
    }
}

fn is_unknown(answer: &Answer) -> bool {
    matches!(answer, Answer::Error(why) if why.starts_with("UNKNOWN"))
}

/// What a command is told that failed at one of its keys, and may have written others: then nothing says that it can be
/// sent again.
fn partly(failed: Answer, wrote: bool) -> Answer {
    match failed {
        Answer::Error(why) if wrote && !why.starts_with("UNKNOWN") => {
            Answer::Error(format!("UNKNOWN some keys were written, but at least one failed: {why}"))
        }
        failed => failed,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::backpressure::{Pressure, Share, Shares};
    use crate::edge::admission::several;
    use crate::edge::redis::table::{Run, find};

    fn planned(words: &str) -> Planned {
        let args: Vec<Bytes> =
            words.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        match find(&args[0]).expect("a command").run {
            Run::Keys(plan) => plan(&args, 0).unwrap_or_else(|why| panic!("{words}: {why:?}")),
            _ => panic!("{words} has no keys"),
        }
    }

    #[test]
    fn one_batch_shows_no_more_than_there_is_room_for() {
        let share = Share { count: 64, bytes: 0 };
        let (shares, stats) = (Shares::new(share, share), Arc::default());
        let pressure = Pressure::new(shares, Duration::from_secs(1), stats);
        let gate = Gate::new(pressure.clone(), 1_000);
        let unread = || pressure.answers().load(std::sync::atomic::Ordering::Relaxed);
        let (reply, mut answers) = oneshot::channel();
        let shown = Rc::new(Unread::of(pressure.answers()));
        let permit = gate.enter(several(4)).expect("nothing is in work");
        let mut batch = Batch::default();
        let commands = ["GET a", "GET b", "GETDEL c", "EXISTS d"].map(planned).into();
        batch.add((commands, HashSet::new()), Client::new(shown.clone(), (reply, permit)));
        for ((_, steps), origins) in batch.keys.iter().zip(&batch.origins) {
            let value = steps[0].shows.then(|| Bytes::from(vec![b'v'; 1_000]));
            let told = Told { present: true, value, done: true, length: 1_000, ..Told::default() };
            super::told(
                &mut batch.clients,
                origins,
                Ok([told].into()),
                &gate,
                &mut Lookups::default(),
            );
        }
        let answers = answers.try_recv().expect("all keys are done");
        let refused = |answer: &Answer| *answer == Answer::Error(TOO_LARGE.to_string());
        let refused: Vec<bool> = answers.iter().map(refused).collect();
        assert_eq!(refused, [false, true, false, false], "{answers:?}");
        assert_eq!(unread(), 2_000);
        drop(shown);
        assert_eq!(unread(), 2_000, "the batch has it");
        drop(batch);
        assert_eq!(unread(), 0);
    }

    #[test]
    fn only_what_stored_nothing_may_be_sent_again() {
        let told = |answer| match answer {
            Answer::Error(why) => why,
            other => panic!("{other:?}"),
        };
        let again = || Answer::from(RequestError::NotFormed);
        assert!(told(partly(again(), false)).starts_with("TRYAGAIN nothing was stored"));
        assert!(told(partly(again(), true)).starts_with("UNKNOWN some keys were written"));
        let unknown = Answer::from(RequestError::mismatch(true));
        assert!(
            is_unknown(&unknown) && told(partly(unknown, true)).starts_with("UNKNOWN the outcome")
        );
    }
}
