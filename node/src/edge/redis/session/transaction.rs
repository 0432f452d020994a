//! `WATCH` and `EXEC`.

use std::rc::Rc;

use bytes::Bytes;

use super::super::codec::Answer;
use super::super::command::Planned;
use super::super::order::Sent;
use super::super::reply_limits;
use super::super::run::{Port, bucket};
use super::super::script::QueuedScripts;
use super::super::stats::PipelineStats;
use super::super::watch::{self, FailedWatches, Watch};
use super::{Queued, Session, error};
use crate::backpressure::Unread;
use crate::coordinator::Coordinator;
use crate::edge::http::body::Taken;

/// Most commands of a transaction.
const QUEUED_MAX: usize = 1_000_000;
/// What a word takes beside its bytes, about.
const WORD_BYTES: usize = 64;
const WATCH_FAILED: &str = "EXECABORT Transaction discarded because its WATCH failed; nothing was \
     written. try: WATCH again";
/// What each further key of a command takes while it runs, about.
const KEY_BYTES: usize = 384;

impl Session {
    /// Keeps a command for `EXEC`. A refusal voids the transaction.
    pub(super) fn enqueue<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        queued: Queued,
        args: &[Bytes],
    ) -> Result<(), Answer> {
        let mut bytes = args.iter().map(|word| word.len() + WORD_BYTES).sum();
        if let Queued::Keys(_, planned) = &queued {
            bytes += planned.steps.len().saturating_sub(1) * KEY_BYTES;
        }
        let queue = self.queue.get_or_insert_default();
        self.queued_bytes += bytes;
        let refusal = match port.budget.take(bytes) {
            _ if queue.len() >= QUEUED_MAX => {
                format!("ERR a transaction is limited to {QUEUED_MAX} commands. try: a shorter one")
            }
            Some(room) => {
                queue.push((queued, room));
                self.queued_scripts.note(args);
                return Ok(());
            }
            None => port.no_memory("transaction", self.queued_bytes),
        };
        self.void = true;
        Err(error(refusal))
    }

    /// Closes the open transaction, and returns its commands.
    pub(super) fn take_queue(&mut self) -> Option<Vec<(Queued, Taken)>> {
        self.queued_scripts = QueuedScripts::default();
        self.queue.take()
    }

    pub(super) async fn watch<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        keys: &[Bytes],
    ) -> Result<Answer, Answer> {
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

    async fn start_watch<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        keys: &[Bytes],
    ) -> Result<Answer, Answer> {
        let (database, key, read) = (self.database, &keys[0], watch::read(&keys[0])?);
        self.may(port, "watch", &read)?;
        if keys.iter().any(|other| other != key)
            || self.watch.as_ref().is_some_and(|watch| !watch.is_only_key_of(database, &read))
        {
            return Err(watch::second_key());
        }
        if self.watch.is_none() {
            match port.run_all(database, vec![read], &port.shown()).await.pop() {
                Some(Answer::Bytes(fingerprint)) => {
                    self.watch =
                        Some(Watch { database, key: Bytes::copy_from_slice(key), fingerprint });
                }
                failed => return Err(failed.unwrap_or(Answer::Nothing)),
            }
        }
        Ok(Answer::OK)
    }

    /// Notes that all commands that have arrived are answered.
    pub fn caught_up(&mut self) {
        self.failed_watches.is_recent &= self.queue.is_some();
    }

    pub(super) fn unwatch(&mut self) -> Answer {
        (self.watch, self.failed_watches) = (None, FailedWatches::default());
        Answer::OK
    }

    /// Runs a transaction: one write for each key, in order, but not atomically across keys.
    pub(super) async fn exec<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        stats: &mut PipelineStats<'_>,
    ) -> Answer {
        let Some(queue) = self.take_queue() else { return error("ERR EXEC without MULTI") };
        let (watch, failed_watches) = (self.watch.take(), std::mem::take(&mut self.failed_watches));
        if self.void {
            return error("EXECABORT Transaction discarded because of previous errors.");
        }
        let (queue, _rooms): (Vec<_>, Vec<_>) = queue.into_iter().unzip();
        let stays = |watch: &Watch, queued: &Queued| match queued {
            Queued::Keys(_, planned) => watch.is_only_key_of(self.database, planned),
            Queued::Session(args) => !reaches_keys(&args[0]),
            Queued::Wrong(..) => true,
        };
        if watch.as_ref().is_some_and(|watch| !queue.iter().all(|queued| stays(watch, queued))) {
            return watch::second_key();
        } else if failed_watches.discard(queue.iter().flat_map(Queued::keys), watch.is_some()) {
            return error(WATCH_FAILED);
        }
        let labels = Vec::from_iter(queue.iter().map(|one| (one.name(), one.operation())));
        let (mut answers, mut part, shown) = (Vec::new(), Vec::new(), port.shown());
        let mut queue = queue.into_iter();
        loop {
            for queued in queue.by_ref() {
                let ends = matches!(&queued, Queued::Session(args) if reaches_keys(&args[0]));
                part.push(queued);
                if ends {
                    break;
                }
            }
            match self
                .exec_part(port, (std::mem::take(&mut part), watch.as_ref()), &shown, stats)
                .await
            {
                Ok(more) => answers.extend(more),
                Err(aborted) => return aborted,
            }
            if queue.len() == 0 {
                break;
            }
        }
        for ((name, operation), answer) in labels.into_iter().zip(&answers) {
            stats.completed_as(name.as_bytes(), operation, answer);
        }
        Answer::List(answers)
    }

    /// Runs the commands on keys, then the others. Fails with the answer of `EXEC` if the watch does.
    async fn exec_part<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        (part, watch): (Vec<Queued>, Option<&Watch>),
        shown: &Rc<Unread>,
        stats: &mut PipelineStats<'_>,
    ) -> Result<Vec<Answer>, Answer> {
        let mut together = Vec::from_iter(watch.map(Watch::guard).transpose()?);
        let others = Vec::from_iter(part.into_iter().map(|queued| {
            match queued {
                // The transaction may have changed its database, or the rules may have changed since.
                Queued::Keys(command, planned) => self
                    .may(port, command, &planned)
                    .map(|()| together.push(planned))
                    .err()
                    .map(|refusal| Queued::Wrong(command, refusal)),
                other => Some(other),
            }
        }));
        let database = watch.map_or(self.database, |watch| watch.database);
        if watch.is_some() {
            port.needs_atomic(&bucket(database))?;
        }
        let mut ran = port.run_all(database, together, shown).await.into_iter();
        if let Some(aborted) = watch.and_then(|_| ran.next()).filter(|guard| *guard != Answer::OK) {
            return Err(aborted);
        }
        let mut answers = Vec::with_capacity(others.len());
        for other in others {
            answers.extend(match other {
                Some(Queued::Session(args)) => {
                    let answer = Box::pin(self.session(port, &args, stats)).await;
                    Some(reply_limits::admit(answer, Some(shown), &port.gate))
                }
                Some(Queued::Wrong(_, answer)) => Some(answer),
                _ => ran.next(),
            });
        }
        Ok(answers)
    }
}

impl<C: Coordinator + 'static> Port<C> {
    async fn run_all(
        &self,
        database: u8,
        together: Vec<Planned>,
        shown: &Rc<Unread>,
    ) -> Vec<Answer> {
        match together.is_empty() {
            true => Vec::new(),
            false => self.run(database, (together, Sent::Transaction), shown).await,
        }
    }
}

/// Whether a command that is not made of steps reads or changes keys, or chooses their database.
fn reaches_keys(name: &[u8]) -> bool {
    let names = "select flushdb flushall scan keys dbsize info copy rename renamenx";
    names.split(' ').any(|one| name.eq_ignore_ascii_case(one.as_bytes()))
}
