//! A Redis import: reads ahead, sends keys, and moves the saved cursor past completed pages.
//!
//! Keys are acknowledged in any order, and count only once their page and all earlier pages are
//! complete. A resumed import sends the other pages again, which is harmless because each write
//! replaces its whole key.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{self, LocalBoxStream, StreamExt};
use kvasir_admin_api::Problem;
use kvasir_core::ring::document::buckets::TTL_MAX_SECONDS;
use kvasir_core::version::RedisType;
use tokio::time::Instant;

use super::scan::{Chunk, Entry, ScanItem, Scanner};
use super::skipped::{SkipReason, SkippedFile, SkippedKey};
use super::state::{RedisImportState, START};
use crate::failure::{Exit, Failure};
use crate::import::driver::{ImportJob, drive};
use crate::import::line::EXPIRES_MAX_MS;
use crate::import::line::ImportValue;
use crate::import::report::ImportReport;
use crate::import::send::{Sender, TICK, WINDOW_BYTES};
use crate::{now_ms, state_file};

/// Pages that may be read ahead of the first one that is not done.
const WINDOW_PAGES: usize = 16;
/// The source is read while fewer keys than this wait to be sent.
const QUEUE_KEYS: usize = 1_000;
/// Error codes that concern only one key, which is then skipped. Other errors end the import.
const PER_KEY_ERRORS: [&str; 4] =
    ["value_too_large", "key_too_long", "uri_too_long", "too_many_siblings"];
/// How long to retry `bad_value`, which a node returns until it learns of the bucket's mode.
const DECLARATION_TIMEOUT: Duration = Duration::from_secs(10);

enum KeyOutcome {
    Copied(RedisType, u64),
    Skipped(SkippedKey),
    Gone,
}

#[derive(Default)]
struct Page {
    /// Keys that are queued or being sent.
    pending: usize,
    copied: Vec<(RedisType, u64)>,
    skipped: Vec<SkippedKey>,
    /// The sorted sets whose scores look like geohashes.
    geohashes: Vec<Bytes>,
    /// The cursor after this page. Set once all its keys are read.
    cursor: Option<String>,
}

pub struct Copier {
    pub state: RedisImportState,
    /// None in a dry run.
    state_path: Option<PathBuf>,
    pub skipped_file: Option<SkippedFile>,
    pub report: ImportReport,
    /// Keys processed, including those of earlier runs and of incomplete pages.
    seen: u64,
    pages: VecDeque<Page>,
    /// The page number of `pages[0]`.
    first_page: usize,
    queue: VecDeque<(usize, Entry)>,
    /// Size of the values that are queued or being sent.
    pending_bytes: usize,
    reading: bool,
    failure: Option<Failure>,
}

impl Copier {
    pub fn new(
        state: RedisImportState,
        state_path: Option<PathBuf>,
        skipped_file: Option<SkippedFile>,
    ) -> Self {
        Self {
            report: ImportReport { resumed: state.totals.copied(), ..ImportReport::default() },
            seen: state.totals.copied() + state.totals.skipped(),
            state,
            state_path,
            skipped_file,
            pages: VecDeque::new(),
            first_page: 0,
            queue: VecDeque::new(),
            pending_bytes: 0,
            reading: true,
            failure: None,
        }
    }

    /// Runs until all keys are processed, an error occurs, or the user interrupts. `total` is an
    /// estimate of the key count. Without a sender (in a dry run), keys are only counted.
    pub async fn run(
        &mut self,
        scanner: Scanner,
        total: u64,
        (sender, concurrency): (Option<&Sender>, usize),
    ) -> Result<(), Failure> {
        let chunks =
            stream::unfold(scanner, |mut scanner| async { Some((scanner.next().await, scanner)) });
        let (chunks, started) = (chunks.boxed_local(), Instant::now());
        let mut job = RedisJob { copier: self, chunks, sender, total, sent: 0, started };
        let elapsed = drive(&mut job, concurrency).await;
        if self.failure.is_some() {
            self.save();
        } else if let Some(sender) = sender {
            // If this fails, the last saved state stays, because the final cursor must not be saved.
            self.failure = self.state.start().confirm(&sender.client).await.err();
        }
        self.report.complete = self.failure.is_none();
        self.report = self.report.with_elapsed(elapsed);
        if let Some(path) = self.state_path.as_ref().filter(|_| self.report.complete) {
            std::fs::remove_file(path).ok();
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    fn has_capacity(&self) -> bool {
        self.reading
            && self.queue.len() < QUEUE_KEYS
            && self.pending_bytes < WINDOW_BYTES
            && self.pages.len() <= WINDOW_PAGES
    }

    /// Stops reading and sending. Only the first failure is reported.
    fn stop(&mut self, failure: Failure) {
        self.reading = false;
        self.queue.clear();
        self.failure.get_or_insert(failure);
    }

    fn enqueue(&mut self, Chunk { items, cursor }: Chunk) {
        if self.pages.back().is_none_or(|page| page.cursor.is_some()) {
            self.pages.push_back(Page::default());
        }
        let page_index = self.pages.len() - 1;
        for item in items {
            match item {
                ScanItem::Copy(entry) => {
                    let page = &mut self.pages[page_index];
                    page.pending += 1;
                    page.geohashes.extend(entry.has_geohashes.then(|| entry.key.clone()));
                    self.pending_bytes += entry.value.bytes.len();
                    self.queue.push_back((self.first_page + page_index, entry));
                }
                ScanItem::Skip(skipped) => {
                    self.record_outcome(page_index, KeyOutcome::Skipped(skipped))
                }
                ScanItem::Gone => self.record_outcome(page_index, KeyOutcome::Gone),
            }
        }
        self.reading = cursor.as_deref() != Some(START);
        self.pages[page_index].cursor = cursor;
        self.advance();
    }

    fn record_outcome(&mut self, page_index: usize, outcome: KeyOutcome) {
        self.seen += 1;
        match outcome {
            KeyOutcome::Copied(kind, bytes) => {
                self.report.stored += 1;
                self.report.value_bytes += bytes;
                self.pages[page_index].copied.push((kind, bytes));
            }
            KeyOutcome::Skipped(skipped) => self.pages[page_index].skipped.push(skipped),
            KeyOutcome::Gone => self.report.expired += 1,
        }
    }

    /// Moves the state past the pages that are done.
    fn advance(&mut self) {
        while let Some(Page { pending: 0, cursor: Some(cursor), copied, skipped, geohashes }) =
            self.pages.front()
        {
            // After a failure, do not save the final cursor. It equals the initial one, so a
            // resumed import would start over and count every key twice.
            if *cursor == START && self.failure.is_some() {
                return;
            }
            if let Some(skipped_file) = &mut self.skipped_file {
                if let Err(failure) = skipped_file.add(skipped) {
                    return self.stop(failure);
                }
                self.state.skipped_file_bytes = skipped_file.length;
            }
            let totals = &mut self.state.totals;
            copied.iter().for_each(|(kind, bytes)| totals.count(kind.name(), None, *bytes));
            skipped.iter().for_each(|key| totals.skip(key));
            geohashes.iter().for_each(|key| totals.geohashes.add(key));
            self.state.cursor.clone_from(cursor);
            self.pages.pop_front();
            self.first_page += 1;
        }
    }

    fn save(&mut self) {
        let saved = self.state_path.as_ref().map(|path| state_file::save(path, &self.state));
        if let Some(Err(failure)) = saved {
            self.stop(failure);
        }
    }
}

/// A [`Copier`] with its source and destination.
struct RedisJob<'a, 'c> {
    copier: &'c mut Copier,
    chunks: LocalBoxStream<'static, Result<Chunk, Failure>>,
    sender: Option<&'a Sender>,
    total: u64,
    sent: u64,
    started: Instant,
}

impl<'a> ImportJob<'a> for RedisJob<'a, '_> {
    const UNIT: &'static str = "keys";
    /// The key's page, the size of its value, and the result of [`store`].
    type WriteResult = (usize, usize, Result<(KeyOutcome, u32), Failure>);

    fn next_write(&mut self) -> Option<LocalBoxFuture<'a, Self::WriteResult>> {
        let (page, entry) = self.copier.queue.pop_front()?;
        self.sent += 1;
        let bytes = entry.value.bytes.len();
        let write = store(self.sender, self.sent, entry, self.started);
        Some(Box::pin(async move { (page, bytes, write.await) }))
    }

    fn record(&mut self, (page, bytes, outcome): Self::WriteResult) {
        let copier = &mut *self.copier;
        copier.pending_bytes -= bytes;
        match outcome {
            Ok((outcome, retries)) => {
                copier.report.retries += u64::from(retries);
                copier.pages[page - copier.first_page].pending -= 1;
                copier.record_outcome(page - copier.first_page, outcome);
                copier.advance();
            }
            Err(mut failure) => {
                copier.report.failed += 1;
                if failure.exit == Exit::Unavailable {
                    failure.then_try("run the same import command to resume");
                }
                copier.stop(failure);
            }
        }
    }

    async fn receive(&mut self) {
        if !self.copier.has_capacity() {
            return std::future::pending().await;
        }
        match self.chunks.next().await.expect("the stream of chunks is endless") {
            Ok(chunk) => self.copier.enqueue(chunk),
            Err(failure) => self.copier.stop(failure),
        }
    }

    fn is_reading(&self) -> bool {
        self.copier.reading
    }

    fn stop(&mut self, mut failure: Failure) {
        if self.sender.is_none() {
            failure.hint = "run it again".to_owned();
        }
        self.copier.stop(failure);
    }

    fn progress(&self) -> (f64, &ImportReport) {
        ((self.copier.seen as f64 / self.total.max(1) as f64).min(0.99), &self.copier.report)
    }

    fn save(&mut self) {
        self.copier.save();
    }
}

/// Writes one key. Also returns the number of retries.
async fn store(
    sender: Option<&Sender>,
    number: u64,
    Entry { key, kind, bytes, value, ttl, .. }: Entry,
    started: Instant,
) -> Result<(KeyOutcome, u32), Failure> {
    let Some(sender) = sender else { return Ok((KeyOutcome::Copied(kind, bytes), 0)) };
    loop {
        let remaining_ms =
            ttl.map(|(ms, read_at)| ms.saturating_sub(read_at.elapsed().as_millis() as u64));
        let (ttl_ms, expires_ms) = match remaining_ms {
            Some(ms) if ms > TTL_MAX_SECONDS * 1_000 => {
                let now_ms = sender.client.cluster_time_ms().unwrap_or_else(now_ms);
                (None, Some(now_ms.saturating_add(ms).min(EXPIRES_MAX_MS)))
            }
            remaining_ms => (remaining_ms, None),
        };
        let value = ImportValue { expires_ms, ..value.clone() };
        let Some(reply) = sender.replace(number, &key, value, ttl_ms).await? else {
            return Ok((KeyOutcome::Gone, 0));
        };
        if matches!(reply.status, 200 | 204) {
            return Ok((KeyOutcome::Copied(kind, bytes), reply.retries));
        }
        match serde_json::from_slice::<Problem>(&reply.body) {
            Ok(Problem { code, detail, hint, .. }) if PER_KEY_ERRORS.contains(&code.as_str()) => {
                let detail = format!("{detail} ({code}). {}", hint.unwrap_or_default());
                let skipped = SkippedKey::new(
                    &key,
                    kind.name(),
                    Some(bytes),
                    SkipReason::Refused,
                    detail.trim(),
                );
                return Ok((KeyOutcome::Skipped(skipped), reply.retries));
            }
            Ok(problem)
                if problem.code == "bad_value" && started.elapsed() < DECLARATION_TIMEOUT =>
            {
                tokio::time::sleep(TICK).await;
            }
            _ => return Err(Failure::from(&reply)),
        }
    }
}
