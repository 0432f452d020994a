//! `kvasir export`: resumable export of a bucket as NDJSON for `kvasir import`.
//!
//! Pages are fetched in order and written as they arrive. With `--out`, the output is synced
//! periodically and a checkpoint is saved in a state file next to it. An interrupted export
//! truncates the output to the checkpoint and resumes there.

pub(crate) mod line;
mod report;
mod state;

use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use super::client::Client;
use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::pages::{ListQuery, Page, page};
use super::progress::Progress;
use super::state_file::PRIVATE_MODE;
use super::{Target, duration, owners};
use report::Report;
use state::State;

/// How often the output is synced and a checkpoint saved.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a page may take before the export says what it is waiting for.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

/// Arguments of `kvasir export`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir export orders --out orders.ndjson
  kvasir import orders.ndjson --bucket orders-again
  kvasir export orders --prefix 2026/ | gzip > orders-2026.gz

Each key is one line, {\"key\":\"k\",\"value\":\"v\"}, with content_type and expires_ms if set. Binary
data uses key_b64 and value_b64. A key with siblings is written as
{\"key\":\"k\",\"siblings\":[{\"value\":\"a\"},{\"value\":\"b\"}]}; importing it requires --siblings keep.

An export is not a snapshot. A key that exists throughout appears once; a key updated during the
export has its old or new value. An interrupted export with --out resumes when run again.
Progress is saved in FILE.kvasir-export, which is removed on completion.

If too few owners of some partition respond within --timeout, the export stops there and exits
with 4.")]
pub struct Export {
    /// Name of the bucket, 1 to 255 bytes
    pub bucket: String,
    /// Include only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
    /// Output file [default: standard output]
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Read consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub r: Option<String>,
    /// Count fallback replicas while owners are down, although keys may then be missing
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
    /// Maximum keys per request; a page is also limited to 4 MiB of values
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub page: u64,
    /// State file for resuming [default: FILE.kvasir-export]
    #[arg(long, value_name = "FILE", requires = "out")]
    pub state: Option<PathBuf>,
    /// Start over and overwrite the output file
    #[arg(long)]
    pub restart: bool,
    /// Where too few owners respond, export what can be found, with a warning, instead of failing
    #[arg(long)]
    pub partial: bool,
    /// How long to retry each request
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
}

pub async fn export(arguments: &Export) -> Result<Exit, Failure> {
    let client = arguments.target.client(arguments.timeout, true)?;
    let client = if arguments.partial { client.accept_fallback_reads() } else { client };
    let (mut out, checkpoint) = ExportOutput::open(arguments)?;
    if checkpoint.keys > 0 {
        let keys = output::grouped(checkpoint.keys);
        eprintln!("resuming the previous export after {keys} keys");
    }
    let mut report = Report {
        resumed: checkpoint.keys,
        skipped_partitions: checkpoint.has_gaps,
        ..Report::default()
    };
    let started = Instant::now();
    let outcome = run(arguments, &client, &mut out, (checkpoint, &mut report), started).await;
    let outcome = outcome.and_then(|()| out.finish());
    report.complete = outcome.is_ok() && !report.skipped_partitions;
    if report.skipped_partitions {
        eprintln!("warning: the export is incomplete: too few owners of some partitions responded");
    }
    let report = report.with_elapsed(started.elapsed());
    match (arguments.target.output, &arguments.out) {
        // Print the summary to standard error, because standard output has the exported lines.
        (_, None) => eprintln!("{}", report.summary()),
        (Format::Table, Some(_)) => output::print_line(&report.summary())?,
        (Format::Json, Some(_)) => output::print_json(&report)?,
    }
    outcome.map(|()| Exit::Ok)
}

async fn run(
    arguments: &Export,
    client: &Client,
    out: &mut ExportOutput,
    (mut state, report): (State, &mut Report),
    started: Instant,
) -> Result<(), Failure> {
    let query = ListQuery {
        bucket: Some(arguments.bucket.clone()),
        part: None,
        prefix: arguments.prefix.clone(),
        r: arguments.r.clone(),
        sloppy: arguments.sloppy.or(arguments.partial.then_some(true)),
        values: true,
    };
    let (mut progress, mut has_warned) = (Progress::new(), false);
    let mut has_explained = false;
    let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
    loop {
        let fetch = page(client, &query, state.cursor.as_deref(), arguments.page);
        let page = tokio::select! {
            biased;
            _ = &mut interrupt => Err(Failure::error(
                "the export was interrupted",
                "run the same command again to resume",
            )),
            page = fetch => page,
            never = explain_wait(arguments.timeout, &mut has_explained) => match never {},
        };
        let page = match page.and_then(|page| check_page(page, arguments)) {
            Ok(page) => page,
            Err(mut failure) => {
                out.save(&state)?;
                if failure.exit == Exit::Unavailable {
                    advise(&mut failure, arguments);
                }
                return Err(failure);
            }
        };
        page.warn_of_fallbacks(&mut has_warned);
        state.has_gaps |= page.may_lack_keys();
        report.skipped_partitions = state.has_gaps;
        for listed in &page.keys {
            let line = line::encode(listed)?;
            report.record(listed, line.len());
            if !out.write(&line)? {
                return Ok(());
            }
        }
        state.keys += page.keys.len() as u64;
        let elapsed = started.elapsed();
        progress.show(page.progress, elapsed, || report.with_elapsed(elapsed).progress_text());
        let Some(next) = page.next else {
            progress.end();
            return Ok(());
        };
        state.cursor = Some(next);
        out.save_if_due(&state)?;
    }
}

/// Says, once per export, why a page is late. Never completes, so that the request goes on.
async fn explain_wait(timeout: Duration, has_explained: &mut bool) -> Infallible {
    tokio::time::sleep(NOTICE_DELAY).await;
    if !std::mem::replace(has_explained, true) {
        eprintln!(
            "waiting up to {timeout:?} for enough owners of the next keys to respond; `kvasir \
             status` shows which nodes are down"
        );
    }
    std::future::pending().await
}

fn advise(failure: &mut Failure, arguments: &Export) {
    if arguments.out.is_some() {
        failure.then_try("run the same export command to resume");
    }
    if !arguments.partial {
        failure.then_try("--partial accepts an export that lacks keys");
    }
}

/// Rejects a sloppy page that lacks a partition's keys because none of its owners responded. A
/// resumed export then fetches that page again.
fn check_page(page: Page, arguments: &Export) -> Result<Page, Failure> {
    if arguments.partial || !page.lacks_owners() {
        return Ok(page);
    }
    Err(owners::unreachable("some partitions", "the export is incomplete"))
}

enum ExportOutput {
    Stdout(std::io::Stdout),
    File { file: BufWriter<File>, path: PathBuf, state: PathBuf, saved: Instant },
}

impl ExportOutput {
    /// Opens the output, positioned at the checkpoint of an interrupted export if there is one.
    fn open(arguments: &Export) -> Result<(Self, State), Failure> {
        let fresh = State::new(&arguments.bucket, arguments.prefix.as_deref());
        let Some(path) = &arguments.out else {
            return Ok((Self::Stdout(std::io::stdout()), fresh));
        };
        let state_path = arguments.state.clone().unwrap_or_else(|| state::default_path(path));
        if let Some(path) = arguments.state.as_ref().filter(|_| arguments.restart) {
            crate::state_file::check_discardable::<State>(path)?;
        }
        let checkpoint = if arguments.restart { None } else { State::load(&state_path)? };
        let has_data = std::fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > 0);
        if checkpoint.is_none() && has_data && !arguments.restart {
            return Err(Failure::usage(
                format!(
                    "{} is not empty, and there is no interrupted export to resume",
                    path.display()
                ),
                "choose another file, or overwrite this one with --restart",
            ));
        }
        if let Some(checkpoint) = &checkpoint {
            checkpoint.check(&state_path, &arguments.bucket, arguments.prefix.as_deref(), path)?;
        }
        let state = checkpoint.unwrap_or(fresh);
        let failed = |error: std::io::Error| unwritable(path, &error);
        let mut options = OpenOptions::new();
        let file = options.create(true).truncate(false).write(true).mode(PRIVATE_MODE).open(path);
        let mut file = file.map_err(failed)?;
        if file.metadata().map_err(failed)?.is_file() {
            // Save a checkpoint first, so that even an export killed right away can resume.
            state.save(&state_path)?;
            file.set_len(state.bytes).map_err(failed)?;
            file.seek(SeekFrom::Start(state.bytes)).map_err(failed)?;
        }
        let file = BufWriter::with_capacity(256 * 1024, file);
        let (path, saved) = (path.clone(), Instant::now());
        Ok((Self::File { file, path, state: state_path, saved }, state))
    }

    /// Writes a line. Returns false if the reader has closed standard output.
    fn write(&mut self, line: &[u8]) -> Result<bool, Failure> {
        match self {
            Self::Stdout(out) => match out.lock().write_all(line) {
                Ok(()) => Ok(true),
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
                Err(error) => Err(unwritable(Path::new("standard output"), &error)),
            },
            Self::File { file, path, .. } => {
                file.write_all(line).map_err(|error| unwritable(path, &error))?;
                Ok(true)
            }
        }
    }

    fn save_if_due(&mut self, state: &State) -> Result<(), Failure> {
        match self {
            Self::File { saved, .. } if saved.elapsed() >= CHECKPOINT_INTERVAL => self.save(state),
            _ => Ok(()),
        }
    }

    /// Syncs the output, then saves the checkpoint, which thus is never ahead of the file.
    fn save(&mut self, progress: &State) -> Result<(), Failure> {
        let Self::File { file, path, state, saved } = self else { return Ok(()) };
        let bytes = sync(file).map_err(|error| unwritable(path, &error))?;
        State { bytes, tail: state::tail(path, bytes), ..progress.clone() }.save(state)?;
        *saved = Instant::now();
        Ok(())
    }

    /// Flushes the output and removes the state file.
    fn finish(self) -> Result<(), Failure> {
        match self {
            Self::Stdout(out) => match out.lock().flush() {
                Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                    Err(unwritable(Path::new("standard output"), &error))
                }
                _ => Ok(()),
            },
            Self::File { mut file, path, state, .. } => {
                sync(&mut file).map_err(|error| unwritable(&path, &error))?;
                std::fs::remove_file(state).ok();
                Ok(())
            }
        }
    }
}

/// Syncs a file and returns its length. A pipe is only flushed, and counts as length 0.
fn sync(file: &mut BufWriter<File>) -> std::io::Result<u64> {
    file.flush()?;
    let file = file.get_mut();
    if !file.metadata()?.is_file() {
        return Ok(0);
    }
    file.sync_data()?;
    file.stream_position()
}

fn unwritable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(
        format!("{} cannot be written: {error}", path.display()),
        "check the directory and its free disk space, then run the same command again",
    )
}

#[cfg(test)]
mod tests;
