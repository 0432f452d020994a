//! A file import: reads records, tracks their acknowledgements and saves the position.
//!
//! The file has already been validated, so a failure here comes from the cluster.

use std::path::PathBuf;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;

use super::Import;
use super::acks::AcksFile;
use super::check::CheckedInput;
use super::driver::{ImportJob, drive};
use super::duplicates::DuplicateKeys;
use super::layout::InputFormat;
use super::prefix::{AckedPrefix, FilePosition};
use super::report::ImportReport;
use super::send::{Sender, StoredPair, WINDOW_BYTES};
use super::source::{RecordReader, memory_size};
use super::start::{ImportStart, cluster_state};
use super::state::ImportState;
use super::text::SourceError;
use crate::failure::{Exit, Failure};
use crate::output;

/// The most lines that may be acknowledged after the first unacknowledged one.
const WINDOW_LINES: usize = 8 * 1024;

pub struct SendResult {
    number: u64,
    line: u64,
    end: u64,
    memory_bytes: usize,
    value_bytes: usize,
    outcome: Result<StoredPair, Failure>,
}

pub struct ImportRun<'a> {
    arguments: &'a Import,
    source: RecordReader,
    format: InputFormat,
    duplicates: DuplicateKeys,
    state_path: Option<PathBuf>,
    acks: Option<AcksFile>,
    sender: Rc<Sender>,
    prefix: AckedPrefix,
    start: ImportStart,
    saved: FilePosition,
    bytes_in_flight: usize,
    reading: bool,
    failure: Option<(u64, Failure)>,
    report: ImportReport,
    file_bytes: u64,
}

impl<'a> ImportRun<'a> {
    pub async fn new(
        arguments: &'a Import,
        CheckedInput { source, format, duplicates, bytes }: CheckedInput,
        state_path: Option<PathBuf>,
        earlier: Option<ImportState>,
    ) -> Result<Self, Failure> {
        let sender = Sender::new(arguments, arguments.bucket())?;
        let acks = arguments.acks.as_deref().map(AcksFile::open).transpose()?;
        let cluster = cluster_state(&sender.client).await?;
        let (position, start) = match earlier.filter(|state| state.start.may_resume(&cluster)) {
            Some(state) => (state.place, state.start),
            None => (FilePosition::default(), ImportStart::at(&cluster)),
        };
        if position.lines > 0 {
            let lines = output::grouped(position.lines);
            eprintln!("resuming the previous import after line {lines}");
        }
        Ok(Self {
            arguments,
            source,
            format,
            duplicates,
            state_path,
            acks,
            sender: Rc::new(sender),
            prefix: AckedPrefix::starting_at(position),
            start,
            saved: position,
            bytes_in_flight: 0,
            reading: true,
            failure: None,
            report: ImportReport { resumed: position.pairs, ..ImportReport::default() },
            file_bytes: bytes,
        })
    }

    /// Runs until every line is acknowledged, a line fails permanently, or the user interrupts.
    pub async fn finish(mut self) -> (ImportReport, Option<Failure>) {
        let concurrency = self.arguments.concurrency as usize;
        let elapsed = drive(&mut self, concurrency).await;
        self.save();
        let failure = match self.failure.take() {
            Some((_, failure)) => Some(failure),
            None => self.start.confirm(&self.sender.client).await.err(),
        };
        self.report.complete = failure.is_none();
        if let (None, Some(path)) = (&failure, &self.state_path) {
            std::fs::remove_file(path).ok();
        }
        (self.report.with_elapsed(elapsed), failure)
    }

    /// Handles a read error. The file passed validation, so it must have changed since.
    fn stop_reading(&mut self, error: &SourceError) {
        let message = format!("{} has changed: {error}", self.arguments.file.display());
        let hint = "run the import again with --restart, and do not modify the file while it runs";
        self.report.failed += 1;
        self.stop(Failure::error(message, hint));
    }

    /// Stops reading, and keeps the failure of the earliest line. `u64::MAX` stands for no line.
    fn stop_at(&mut self, number: u64, failure: Failure) {
        self.reading = false;
        if self.failure.as_ref().is_none_or(|(earlier, _)| number < *earlier) {
            self.failure = Some((number, failure));
        }
    }
}

impl ImportJob<'static> for ImportRun<'_> {
    const UNIT: &'static str = "pairs";
    type WriteResult = SendResult;

    fn next_write(&mut self) -> Option<LocalBoxFuture<'static, SendResult>> {
        while self.reading
            && self.prefix.after_gap() < WINDOW_LINES
            && self.bytes_in_flight < WINDOW_BYTES
        {
            let record = self.source.next().inspect_err(|error| self.stop_reading(error));
            let Ok(Some(record)) = record else {
                self.reading = false;
                break;
            };
            let (number, line, end) = (record.number, record.line, record.end);
            let bucket = self.arguments.bucket();
            let has_duplicate = |pair| self.duplicates.has_later_duplicate(pair, bucket);
            let is_superseded = record.pair.as_ref().is_some_and(has_duplicate);
            if number < self.prefix.position().lines {
                continue;
            }
            let Some(pair) = record.pair.filter(|_| !is_superseded) else {
                self.report.repeated += u64::from(is_superseded);
                self.prefix.mark_done(number, end, false);
                continue;
            };
            let (memory_bytes, value_bytes) = (memory_size(&pair), pair.value_bytes());
            self.bytes_in_flight += memory_bytes;
            let sender = self.sender.clone();
            return Some(Box::pin(async move {
                let outcome = sender.store(number, pair).await;
                SendResult { number, line, end, memory_bytes, value_bytes, outcome }
            }));
        }
        None
    }

    fn record(&mut self, done: SendResult) {
        self.bytes_in_flight -= done.memory_bytes;
        match done.outcome {
            Ok(StoredPair { retries, expired, ack }) => {
                self.report.expired += expired;
                self.report.stored += 1;
                self.report.retries += u64::from(retries);
                let recorded = self.acks.as_mut().map(|file| file.record(done.line, &ack));
                if let Some(Err(failure)) = recorded {
                    self.stop(failure);
                }
                self.report.value_bytes += done.value_bytes as u64;
                self.prefix.mark_done(done.number, done.end, true);
            }
            Err(mut failure) => {
                self.report.failed += 1;
                let line = done.line;
                let file = self.arguments.file.display();
                failure.message = format!("{file}, line {line}: {}", failure.message);
                if failure.exit == Exit::Unavailable {
                    failure.then_try("run the same import command to resume");
                }
                self.stop_at(line, failure);
            }
        }
    }

    fn is_reading(&self) -> bool {
        self.reading
    }

    fn stop(&mut self, failure: Failure) {
        self.stop_at(u64::MAX, failure);
    }

    fn progress(&self) -> (f64, &ImportReport) {
        (self.prefix.position().bytes as f64 / self.file_bytes.max(1) as f64, &self.report)
    }

    /// Saves the position if it has advanced. A failure to write the state file ends the import.
    fn save(&mut self) {
        let position = self.prefix.position();
        if let Some(Err(failure)) = self.acks.as_mut().map(AcksFile::flush) {
            return self.stop(failure);
        }
        let Some(path) = &self.state_path else { return };
        if position == self.saved {
            return;
        }
        let (file, bucket) = (&self.arguments.file, self.arguments.bucket());
        let saved = ImportState::new(file, bucket, self.format.name(), position)
            .map_err(|error| {
                Failure::error(
                    format!("{} can no longer be read: {error}", file.display()),
                    "restore the file and run the same command again",
                )
            })
            .and_then(|state| {
                state.of_run(&self.start, Some(self.arguments.read_options())).save(path)
            });
        match saved {
            Ok(()) => self.saved = position,
            Err(failure) => self.stop(failure),
        }
    }
}
