//! The loop of an import from Redis: read ahead, send, and move the saved cursor past the pages that are dealt with.
//!
//! Keys are acknowledged in any order, and count only once their page and all before it are done. A resumed import sends
//! the other pages again, which is harmless: each write replaces its whole key.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use kvasir_core::admin_api::Problem;
use kvasir_core::ring::buckets::TTL_MAX_SECONDS;
use tokio::time::{Instant, MissedTickBehavior};

use super::scan::{Chunk, Entry, Item, Kind, Scanner};
use super::skipped::{Reason, Skipped, SkippedFile};
use super::state::{START, State};
use crate::failure::{Exit, Failure};
use crate::import::line::EXPIRES_MAX_MS;
use crate::import::line::One;
use crate::import::report::Report;
use crate::import::send::{SAVE_EVERY, Sender, TICK, WINDOW_BYTES};
use crate::progress::Progress;
use crate::{now_ms, state_file};

/// Pages that may be read ahead of the first one that is not done.
const WINDOW_PAGES: usize = 16;
/// The source is read while fewer keys than this wait to be sent.
const QUEUE_KEYS: usize = 1_000;
/// Refusals that concern one key. Any other would hit the next key too, and ends the import.
const OF_ONE_KEY: [&str; 4] =
    ["value_too_large", "key_too_long", "uri_too_long", "too_many_siblings"];
/// How long a node may take to hear that the bucket was declared.
const DECLARATION: Duration = Duration::from_secs(10);

/// What became of a key.
enum Outcome {
    Copied(Kind, u64),
    Skipped(Skipped),
    Gone,
}

#[derive(Default)]
struct Page {
    /// Keys that are queued or being sent.
    pending: usize,
    copied: Vec<(Kind, u64)>,
    skipped: Vec<Skipped>,
    /// The cursor behind it, once all its keys are read.
    cursor: Option<String>,
}

pub struct Copier {
    pub state: State,
    /// None in a dry run.
    state_path: Option<PathBuf>,
    pub list: Option<SkippedFile>,
    pub report: Report,
    /// Keys dealt with, including earlier runs and pages that are not done.
    seen: u64,
    pages: VecDeque<Page>,
    /// The number of the first of `pages`.
    first_page: usize,
    queue: VecDeque<(usize, Entry)>,
    /// Of values that are queued or being sent.
    bytes: usize,
    reading: bool,
    failure: Option<Failure>,
}

impl Copier {
    pub fn new(state: State, state_path: Option<PathBuf>, list: Option<SkippedFile>) -> Self {
        Self {
            report: Report { resumed: state.totals.copied(), ..Report::default() },
            seen: state.totals.copied() + state.totals.skipped(),
            state,
            state_path,
            list,
            pages: VecDeque::new(),
            first_page: 0,
            queue: VecDeque::new(),
            bytes: 0,
            reading: true,
            failure: None,
        }
    }

    /// Runs until all of about `total` keys are dealt with, something fails, or the user interrupts. Without a sender,
    /// keys are only counted.
    pub async fn run(
        &mut self,
        scanner: Scanner,
        total: u64,
        (sender, concurrency): (Option<&Sender>, usize),
    ) -> Result<(), Failure> {
        let chunks =
            stream::unfold(scanner, |mut scanner| async { Some((scanner.next().await, scanner)) });
        let interrupts =
            stream::unfold((), |()| async { Some((tokio::signal::ctrl_c().await.ok()?, ())) });
        let (mut chunks, mut interrupts) = (Box::pin(chunks), Box::pin(interrupts.fuse()));
        let (started, mut progress) = (Instant::now(), Progress::new());
        let (mut ticks, mut tick) = (tokio::time::interval(TICK), 0);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut sending, mut number) = (FuturesUnordered::new(), 0);
        loop {
            while sending.len() < concurrency
                && let Some((page, entry)) = self.queue.pop_front()
            {
                number += 1;
                sending.push(async move {
                    (page, entry.value.bytes.len(), store(sender, number, entry, started).await)
                });
            }
            if sending.is_empty() && !self.reading {
                break;
            }
            tokio::select! {
                biased;
                Some(()) = interrupts.next() => {
                    if self.failure.is_some() {
                        break;
                    }
                    let next = if sender.is_some() { "run the same command again to resume" } else { "run it again" };
                    self.stop(Failure::error("the import was interrupted", next));
                }
                _ = ticks.tick() => {
                    tick += 1;
                    let share = (self.seen as f64 / total.max(1) as f64).min(0.99);
                    let elapsed = started.elapsed();
                    progress.show(share, elapsed, || self.report.at(elapsed).so_far("keys"));
                    if tick % SAVE_EVERY == 0 {
                        self.save();
                    }
                }
                Some(chunk) = chunks.next(), if self.has_room() => match chunk {
                    Ok(chunk) => self.take(chunk),
                    Err(failure) => self.stop(failure),
                },
                Some((page, bytes, outcome)) = sending.next() => self.finish(page, bytes, outcome),
            }
        }
        progress.end();
        self.report.complete = self.failure.is_none();
        self.report = self.report.at(started.elapsed());
        match &self.state_path {
            Some(path) if self.report.complete => drop(std::fs::remove_file(path)),
            _ => self.save(),
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    fn has_room(&self) -> bool {
        self.reading
            && self.queue.len() < QUEUE_KEYS
            && self.bytes < WINDOW_BYTES
            && self.pages.len() <= WINDOW_PAGES
    }

    /// Reads and sends no more. The first failure is the one that is told.
    fn stop(&mut self, failure: Failure) {
        self.reading = false;
        self.queue.clear();
        self.failure.get_or_insert(failure);
    }

    fn take(&mut self, Chunk { items, cursor }: Chunk) {
        if self.pages.back().is_none_or(|page| page.cursor.is_some()) {
            self.pages.push_back(Page::default());
        }
        let at = self.pages.len() - 1;
        for item in items {
            match item {
                Item::Copy(entry) => {
                    self.pages[at].pending += 1;
                    self.bytes += entry.value.bytes.len();
                    self.queue.push_back((self.first_page + at, entry));
                }
                Item::Skip(skipped) => self.note(at, Outcome::Skipped(skipped)),
                Item::Gone => self.note(at, Outcome::Gone),
            }
        }
        self.reading = cursor.as_deref() != Some(START);
        self.pages[at].cursor = cursor;
        self.advance();
    }

    fn finish(&mut self, page: usize, bytes: usize, outcome: Result<(Outcome, u32), Failure>) {
        self.bytes -= bytes;
        match outcome {
            Ok((outcome, retries)) => {
                self.report.retries += u64::from(retries);
                self.pages[page - self.first_page].pending -= 1;
                self.note(page - self.first_page, outcome);
                self.advance();
            }
            Err(mut failure) => {
                self.report.failed += 1;
                if failure.exit == Exit::Unavailable {
                    failure.next += "; run the same import command to resume";
                }
                self.stop(failure);
            }
        }
    }

    fn note(&mut self, at: usize, outcome: Outcome) {
        self.seen += 1;
        match outcome {
            Outcome::Copied(kind, bytes) => {
                self.report.stored += 1;
                self.report.value_bytes += bytes;
                self.pages[at].copied.push((kind, bytes));
            }
            Outcome::Skipped(skipped) => self.pages[at].skipped.push(skipped),
            Outcome::Gone => self.report.expired += 1,
        }
    }

    /// Moves the state past the pages that are done.
    fn advance(&mut self) {
        while let Some(Page { pending: 0, cursor: Some(cursor), copied, skipped }) =
            self.pages.front()
        {
            // The last page has the cursor of the first: saved, it would count every key twice.
            if *cursor == START && self.failure.is_some() {
                return;
            }
            if let Some(list) = &mut self.list {
                if let Err(failure) = list.add(skipped) {
                    return self.stop(failure);
                }
                self.state.skipped_file_bytes = list.length;
            }
            let totals = &mut self.state.totals;
            copied.iter().for_each(|(kind, bytes)| totals.count(kind.name(), None, *bytes));
            skipped.iter().for_each(|key| totals.skip(key));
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

/// Writes one key; says how often it was tried again.
async fn store(
    sender: Option<&Sender>,
    number: u64,
    Entry { key, kind, bytes, value, ttl }: Entry,
    started: Instant,
) -> Result<(Outcome, u32), Failure> {
    let Some(sender) = sender else { return Ok((Outcome::Copied(kind, bytes), 0)) };
    loop {
        let left = ttl.map(|(ms, at)| ms.saturating_sub(at.elapsed().as_millis() as u64));
        let (ttl_ms, expires_ms) = match left {
            Some(ms) if ms > TTL_MAX_SECONDS * 1_000 => {
                (None, Some(now_ms().saturating_add(ms).min(EXPIRES_MAX_MS)))
            }
            left => (left, None),
        };
        let value = One { expires_ms, ..value.clone() };
        let Some(reply) = sender.replace(number, &key, value, ttl_ms).await? else {
            return Ok((Outcome::Gone, 0));
        };
        if matches!(reply.status, 200 | 204) {
            return Ok((Outcome::Copied(kind, bytes), reply.retries));
        }
        match serde_json::from_slice::<Problem>(&reply.body) {
            Ok(Problem { code, detail, hint, .. }) if OF_ONE_KEY.contains(&code.as_str()) => {
                let detail = format!("{detail} ({code}). {}", hint.unwrap_or_default());
                let skipped =
                    Skipped::new(&key, kind.name(), Some(bytes), Reason::Refused, detail.trim());
                return Ok((Outcome::Skipped(skipped), reply.retries));
            }
            Ok(problem) if problem.code == "bad_value" && started.elapsed() < DECLARATION => {
                tokio::time::sleep(TICK).await;
            }
            _ => return Err(reply.failure()),
        }
    }
}
