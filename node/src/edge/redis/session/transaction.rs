//! `WATCH` and `EXEC`.

use std::rc::Rc;

use bytes::Bytes;

use super::super::codec::Answer;
use super::super::command::Planned;
use super::super::run::{Port, Sent, bucket};
use super::super::stats::PipelineStats;
use super::super::watch::{self, Watch};
use super::{Queued, Session, error};
use crate::backpressure::Unread;
use crate::coordinator::Coordinator;

/// Most commands of a transaction.
const QUEUED_MAX: usize = 1_000_000;
/// What a word takes beside its bytes, about.
const WORD_BYTES: usize = 64;

impl Session {
    /// Keeps a command for `EXEC`. A refusal voids the transaction.
    pub(super) fn enqueue<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        queued: Queued,
        args: &[Bytes],
    ) -> Result<(), Answer> {
        let bytes = args.iter().map(|word| word.len() + WORD_BYTES).sum();
        let queue = self.queue.get_or_insert_default();
        self.queued_bytes += bytes;
        let refusal = match port.budget.take(bytes) {
            _ if queue.len() >= QUEUED_MAX => {
                format!("ERR a transaction is limited to {QUEUED_MAX} commands. try: a shorter one")
            }
            Some(room) => {
                queue.push((queued, room));
                return Ok(());
            }
            None => port.no_memory("transaction", self.queued_bytes),
        };
        self.void = true;
        Err(error(refusal))
    }

    pub(super) async fn watch<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        keys: &[Bytes],
    ) -> Result<Answer, Answer> {
        if self.queue.is_some() {
            return Err(error("ERR WATCH inside MULTI is not allowed"));
        }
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

    pub(super) fn unwatch(&mut self) -> Answer {
        self.watch = None;
        Answer::OK
    }

    /// Runs a transaction: one write for each key, and nothing that holds several keys together.
    pub(super) async fn exec<C: Coordinator + 'static>(
        &mut self,
        port: &Port<C>,
        stats: &mut PipelineStats<'_>,
    ) -> Answer {
        let Some(queue) = self.queue.take() else { return error("ERR EXEC without MULTI") };
        let watch = self.watch.take();
        if self.void {
            return error("EXECABORT Transaction discarded because of previous errors.");
        }
        let (queue, _rooms): (Vec<_>, Vec<_>) = queue.into_iter().unzip();
        let stays = |watch: &Watch, queued: &Queued| match queued {
            Queued::Keys(_, planned) => watch.is_only_key_of(self.database, planned),
            Queued::Session(args) => !reaches_keys(&args[0]),
            Queued::Wrong(_) => true,
        };
        if watch.as_ref().is_some_and(|watch| !queue.iter().all(|queued| stays(watch, queued))) {
            return watch::second_key();
        }
        let operations: Vec<_> = queue.iter().map(Queued::operation).collect();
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
        for (operation, answer) in operations.into_iter().zip(&answers) {
            stats.completed(operation, answer);
        }
        Answer::List(answers)
    }

    /// Runs all commands on keys at once, then the others. Fails with the answer of `EXEC` if the watch does.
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
                    .map(Queued::Wrong),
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
                    Some(Box::pin(self.session(port, &args, stats)).await)
                }
                Some(Queued::Wrong(answer)) => Some(answer),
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
