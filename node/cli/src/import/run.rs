//! The loop of an import: read, send, note what was acknowledged, save the place.
//!
//! The file was checked before, so that what fails here is refused by the cluster, not by its form. The first
//! record that fails for good ends the reading; what is under way is waited for and the
//! place is saved, so that nothing acknowledged is lost and the import can go on after the cause is
//! gone. An interrupt ends it in the same way.

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, MissedTickBehavior};

use super::Import;
use super::acks::AcksFile;
use super::check::Checked;
use super::duplicates::Repeats;
use super::layout::Form;
use super::line::Pair;
use super::prefix::{Place, Prefix};
use super::report::Report;
use super::send::{SAVE_EVERY, Sender, Stored, TICK, WINDOW_BYTES};
use super::source::{Source, SourceError, weight};
use super::state::State;
use crate::failure::{Exit, Failure};
use crate::progress::Progress;

/// Lines that may be read ahead of the first one that is not acknowledged.
const WINDOW_LINES: usize = 8 * 1024;

/// A line that is done with, one way or the other.
struct Done {
    number: u64,
    line: u64,
    end: u64,
    weight: usize,
    value_bytes: usize,
    outcome: Result<Stored, Failure>,
}

type Sending = Pin<Box<dyn Future<Output = Done>>>;

/// An import under way.
pub struct Run<'a> {
    arguments: &'a Import,
    source: Source,
    form: Form,
    repeats: Repeats,
    state_path: Option<PathBuf>,
    acks: Option<AcksFile>,
    sender: Rc<Sender>,
    prefix: Prefix,
    saved: Place,
    under_way: FuturesUnordered<Sending>,
    bytes_under_way: usize,
    reading: bool,
    failure: Option<(u64, Failure)>,
    report: Report,
    /// Length of the file.
    bytes: u64,
    progress: Progress,
    started: Instant,
}

impl<'a> Run<'a> {
    /// An import of what was checked, from this place on.
    pub fn new(
        arguments: &'a Import,
        Checked { source, form, repeats, bytes }: Checked,
        state_path: Option<PathBuf>,
        place: Place,
    ) -> Result<Self, Failure> {
        let sender = Sender::new(arguments, arguments.bucket())?;
        let acks = arguments.acks.as_deref().map(AcksFile::open).transpose()?;
        Ok(Self {
            arguments,
            source,
            form,
            repeats,
            state_path,
            acks,
            sender: Rc::new(sender),
            prefix: Prefix::at(place),
            saved: place,
            under_way: FuturesUnordered::new(),
            bytes_under_way: 0,
            reading: true,
            failure: None,
            report: Report { resumed: place.pairs, ..Report::default() },
            bytes,
            progress: Progress::new(),
            started: Instant::now(),
        })
    }

    /// Runs until every line is acknowledged, one failed for good, or the user interrupts.
    pub async fn finish(mut self) -> (Report, Option<Failure>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut interrupts = 0;
        let mut tick = 0;
        loop {
            self.read_ahead();
            if self.under_way.is_empty() {
                break;
            }
            tokio::select! {
                biased;
                _ = tokio::signal::ctrl_c() => {
                    interrupts += 1;
                    self.stop(u64::MAX, Failure::error(
                        "the import was interrupted",
                        "run the same command again to resume",
                    ));
                    if interrupts > 1 {
                        break;
                    }
                }
                _ = ticks.tick() => {
                    tick += 1;
                    self.show();
                    if tick % SAVE_EVERY == 0 {
                        self.save();
                    }
                }
                Some(done) = self.under_way.next() => self.note(done),
            }
        }
        self.progress.end();
        self.save();
        let failure = self.failure.take().map(|(_, failure)| failure);
        self.report.complete = failure.is_none();
        if let (None, Some(path)) = (&failure, &self.state_path) {
            // All is stored; a place to go on from has no meaning any more.
            std::fs::remove_file(path).ok();
        }
        (self.report.at(self.started.elapsed()), failure)
    }

    fn show(&mut self) {
        let (elapsed, report) = (self.started.elapsed(), &self.report);
        let share = self.prefix.place().bytes as f64 / self.bytes.max(1) as f64;
        self.progress.show(share, elapsed, || report.at(elapsed).so_far("pairs"));
    }

    /// Reads and sends records while there is room.
    fn read_ahead(&mut self) {
        while self.has_room() {
            let line = match self.source.next() {
                Ok(None) => return self.reading = false,
                Ok(Some(line)) => line,
                Err(error) => return self.stop_reading(&error),
            };
            let bucket = self.arguments.bucket();
            let again =
                line.pair.as_ref().is_some_and(|pair| self.repeats.comes_again(pair, bucket));
            if line.number < self.prefix.place().lines {
                continue;
            }
            let Some(pair) = line.pair.filter(|_| !again) else {
                self.report.repeated += u64::from(again);
                self.prefix.done(line.number, line.end, false);
                continue;
            };
            self.bytes_under_way += weight(&pair);
            let place = (line.number, line.line, line.end);
            self.under_way.push(Box::pin(send(self.sender.clone(), place, pair)));
        }
    }

    fn has_room(&self) -> bool {
        self.reading
            && self.under_way.len() < self.arguments.concurrency as usize
            && self.prefix.beyond() < WINDOW_LINES
            && self.bytes_under_way < WINDOW_BYTES
    }

    /// The file was sound when it was checked.
    fn stop_reading(&mut self, error: &SourceError) {
        let message = format!("{} has changed: {error}", self.arguments.file.display());
        let next = "run the import again with --restart, and do not modify the file while it runs";
        self.report.failed += 1;
        self.stop(u64::MAX, Failure::error(message, next));
    }

    /// Reads no further; the failure of the earliest line is the one that is told.
    fn stop(&mut self, number: u64, failure: Failure) {
        self.reading = false;
        if self.failure.as_ref().is_none_or(|(earlier, _)| number < *earlier) {
            self.failure = Some((number, failure));
        }
    }

    fn note(&mut self, done: Done) {
        self.bytes_under_way -= done.weight;
        match done.outcome {
            Ok(Stored { retries, expired, said }) => {
                self.report.expired += expired;
                self.report.stored += 1;
                self.report.retries += u64::from(retries);
                let noted = self.acks.as_mut().map(|file| file.note(done.line, &said));
                if let Some(Err(failure)) = noted {
                    self.stop(u64::MAX, failure);
                }
                self.report.value_bytes += done.value_bytes as u64;
                self.prefix.done(done.number, done.end, true);
            }
            Err(mut failure) => {
                self.report.failed += 1;
                let line = done.line;
                let file = self.arguments.file.display();
                failure.message = format!("{file}, line {line}: {}", failure.message);
                if failure.exit == Exit::Unavailable {
                    failure.next += "; run the same import command to resume";
                }
                self.stop(line, failure);
            }
        }
    }

    /// Saves the place where it moved. A state file that cannot be written ends the import.
    fn save(&mut self) {
        let place = self.prefix.place();
        if let Some(Err(failure)) = self.acks.as_mut().map(AcksFile::flush) {
            return self.stop(u64::MAX, failure);
        }
        let Some(path) = &self.state_path else { return };
        if place == self.saved {
            return;
        }
        let (file, bucket) = (&self.arguments.file, self.arguments.bucket());
        let saved = State::of(file, bucket, Some(self.form.name()), place)
            .map_err(|error| {
                Failure::error(
                    format!("{} can no longer be read: {error}", file.display()),
                    "restore the file and run the same command again",
                )
            })
            .and_then(|state| state.save(path));
        match saved {
            Ok(()) => self.saved = place,
            Err(failure) => self.stop(u64::MAX, failure),
        }
    }
}

async fn send(sender: Rc<Sender>, (number, line, end): (u64, u64, u64), pair: Pair) -> Done {
    let (weight, value_bytes) = (weight(&pair), pair.value_bytes());
    let outcome = sender.store(number, pair).await;
    Done { number, line, end, weight, value_bytes, outcome }
}
