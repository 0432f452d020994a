//! `kvasir backup`: a cluster into files, and back into any other.
//!
//! What a backup promises, and how to rehearse a restore, stands in docs/operate/backup.md. How it lies in its place: `manifest.rs`.

mod begin;
mod catalog;
pub mod create;
pub mod destination;
mod lines;
mod list;
mod lock;
mod manifest;
pub mod report;
pub mod restore;
mod retention;
mod select;
mod send;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvasir_core::admin_api::BucketList;
use tokio::signal::unix::{SignalKind, signal};

use super::client::{Ask, Client};
use super::failure::{Exit, Failure};
use super::output::Format;
use super::{Target, duration, now_ms, output};
use destination::{Place, PlaceName};
use manifest::{BACKUPS, UNFINISHED};

const PLACES: &str = "A place is a folder, or s3://BUCKET/PREFIX on any storage that speaks S3. How to reach that comes from the
environment, as for other tools of it: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN or AWS_PROFILE,
AWS_REGION, AWS_ENDPOINT_URL, AWS_CA_BUNDLE, HTTPS_PROXY; and from ~/.aws/credentials and ~/.aws/config.";

/// Backups of a cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum BackupWord {
    /// Write all keys of a cluster, or of some buckets, to a place
    Create(Create),
    /// List the backups in a place
    List(List),
    /// Read every file of a backup, and say which are damaged
    Verify(Verify),
    /// Write the keys of a backup into a new cluster or an unused bucket
    Restore(Restore),
    /// Give up an unfinished restore, and open its buckets to clients as they are
    Abandon(Abandon),
    /// Remove backups and what no other one needs of them
    Delete(Delete),
}

/// Arguments of `kvasir backup create`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!("Examples:
  kvasir backup create /var/backups/kvasir
  kvasir backup create s3://backups/shop --keep 14
  kvasir backup create /var/backups/orders --bucket orders

Everything that a quorum acknowledged before the backup began is in it, unless it was replaced, deleted or over since;
what is written meanwhile may be. Unchanged files of the previous backup are checked and reused, unless --full is given. A
backup that was stopped or killed goes on where it was when the same command runs again within an hour, on any machine,
and then counts from its first beginning; --restart begins anew.

{PLACES}"))]
pub struct Create {
    /// Where to: a folder, or s3://BUCKET/PREFIX
    pub place: PlaceName,
    /// Only this bucket; may be given several times
    #[arg(long = "bucket", value_name = "NAME", value_parser = bucket)]
    pub buckets: Vec<String>,
    /// Afterwards remove all but the newest N backups of this cluster with this selection of buckets
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Read everything from the cluster, and reuse no file of an earlier backup
    #[arg(long)]
    pub full: bool,
    /// Start over instead of resuming an interrupted backup
    #[arg(long)]
    pub restart: bool,
    /// Name of this run: it goes on with what a run of the same name left, however long that takes, and with no other
    #[arg(long, value_name = "NAME")]
    pub run: Option<String>,
    /// Into how many parts the ring is cut, a power of two: each has files of its own, and is read again only if something
    /// in it has changed. Without it, by how much there is
    #[arg(long, value_name = "N", value_parser = parts)]
    pub parts: Option<u32>,
    /// Parts of the ring that are read side by side
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub parallel: u32,
    /// Also write the result to this file, as JSON, whatever becomes of it
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// How long one request is tried for before the backup gives up
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Servers and form of the result
    #[command(flatten)]
    pub target: Target,
}

/// Arguments of `kvasir backup list`.
#[derive(Debug, Clone, Args)]
#[command(after_help = PLACES)]
pub struct List {
    /// The place
    #[command(flatten)]
    pub storage: Storage,
    /// How the result is written
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// Arguments of `kvasir backup verify`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!("Exit code 0: every file is there, as it was written, and can be read to its end.\n\n{PLACES}"))]
pub struct Verify {
    /// The place
    #[command(flatten)]
    pub storage: Storage,
    /// The backup, as `kvasir backup list` names it; without it, all of them
    pub name: Option<String>,
    /// How the result is written
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// Arguments of `kvasir backup restore`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!("Examples:
  kvasir backup restore s3://backups/shop
  kvasir backup restore /var/backups/kvasir 2026-12-23T04-30-00.512Z-7f3a
  kvasir backup restore /var/backups/kvasir --bucket orders --as orders-of-yesterday

The cluster may have any number of nodes, partitions and copies. Values come back with their types and the time of their
end, concurrent ones beside each other, and buckets with their settings. All files are checked first. Where there is data
already nothing is restored, since keys that were deleted after the backup would return. A restore that was stopped or
killed resumes with the same backup when the same command runs again, on any machine. Until it has finished or is
abandoned (`kvasir backup abandon`), clients of its buckets get a retryable error and no backup of them starts.

{PLACES}"))]
pub struct Restore {
    /// The place
    pub place: PlaceName,
    /// The backup, as `kvasir backup list` names it; without it, the newest that covers all buckets, or those of --bucket
    pub name: Option<String>,
    /// Only this bucket; may be given several times
    #[arg(long = "bucket", value_name = "NAME", value_parser = bucket)]
    pub buckets: Vec<String>,
    /// Restore the one bucket under this name
    #[arg(long = "as", value_name = "NAME", requires = "buckets", value_parser = bucket)]
    pub renamed: Option<String>,
    /// Also write the result to this file, as JSON, whatever becomes of it
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// How long one request is tried for before the restore gives up
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Servers and form of the result
    #[command(flatten)]
    pub target: Target,
}

/// Arguments of `kvasir backup delete`.
#[derive(Debug, Clone, Args)]
#[command(after_help = PLACES)]
pub struct Delete {
    /// The place
    #[command(flatten)]
    pub storage: Storage,
    /// The backups, as `kvasir backup list` names them
    #[arg(required = true)]
    pub names: Vec<String>,
}

/// Arguments of `kvasir backup abandon`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "No key is deleted: what was restored so far stays. A restore command that is still running fails."
)]
pub struct Abandon {
    /// Only the restore into this bucket; without it, all unfinished restores
    #[arg(long, value_name = "NAME", value_parser = bucket)]
    pub bucket: Option<String>,
    /// How long one request is tried for
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Servers and form of the result
    #[command(flatten)]
    pub target: Target,
}

/// The place of a command that needs no cluster.
#[derive(Debug, Clone, Args)]
pub struct Storage {
    /// A folder, or s3://BUCKET/PREFIX
    pub place: PlaceName,
    /// How long one request to S3 is tried for
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
}

impl Storage {
    async fn open(&self) -> Result<Place, Failure> {
        self.place.open(false, self.timeout).await
    }
}

fn parts(number: &str) -> Result<u32, String> {
    match number.parse::<u32>() {
        Ok(parts) if parts.is_power_of_two() && parts <= begin::PARTS_MAX => Ok(parts),
        _ => Err(format!("it must be a power of two up to {}", begin::PARTS_MAX)),
    }
}

fn bucket(name: &str) -> Result<String, String> {
    match kvasir_core::ring::BucketName::new(name.as_bytes()) {
        Some(_) => Ok(name.to_owned()),
        None => Err("a bucket has a name of 1 to 255 bytes".to_owned()),
    }
}

/// Runs one of the backup commands.
pub async fn run(word: &BackupWord) -> Result<Exit, Failure> {
    match word {
        BackupWord::Create(arguments) => create::create(arguments).await,
        BackupWord::List(arguments) => list::list(arguments).await,
        BackupWord::Verify(arguments) => verify::verify(arguments).await,
        BackupWord::Restore(arguments)
            if arguments.renamed.is_some() && arguments.buckets.len() > 1 =>
        {
            let message = "--as names one bucket, and --bucket several";
            Err(Failure::usage(message, "restore them one after the other"))
        }
        BackupWord::Restore(arguments) => restore::restore(arguments).await,
        BackupWord::Abandon(arguments) => lock::abandon(arguments).await,
        BackupWord::Delete(arguments) => delete(arguments).await,
    }
}

async fn delete(arguments: &Delete) -> Result<Exit, Failure> {
    let (place, mut found) = (arguments.storage.open().await?, Vec::new());
    for name in &arguments.names {
        let before = found.len();
        for folder in [UNFINISHED, BACKUPS] {
            found.extend(catalog::load(&place, folder, name).await?.map(|_| (folder, name)));
        }
        if found.len() == before {
            return Err(select::unknown_name(name));
        }
    }
    for (folder, name) in found {
        retention::remove(&place, folder, name, None).await?;
    }
    retention::sweep(&place, now_ms()).await?;
    output::say(&format!("removed {}", arguments.names.join(", ")))?;
    Ok(Exit::Ok)
}

/// Ends at Ctrl-C or SIGTERM. Both are caught from the call on.
fn interrupted() -> impl Future<Output = ()> {
    let signals = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    async move {
        // Without handlers the signals end the process, which is safe too.
        let (Ok(mut interrupt), Ok(mut terminate)) = signals else {
            return std::future::pending().await;
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// Does the work, unless `stop` ends first.
async fn unless<T>(
    stop: impl Future<Output = ()>,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = stop => Err(Failure::error("the command was interrupted", "run it again to resume")),
        done = work => done,
    }
}

/// The identity of the cluster, its bucket settings and its restore locks.
async fn cluster_state(client: &Client) -> Result<BucketList, Failure> {
    let reply = client.ask(&Ask::get("/v1/buckets")).await?;
    if reply.status != 200 {
        return Err(reply.failure());
    }
    serde_json::from_slice(&reply.body).map_err(|error| {
        Failure::error(
            format!("the answer of {} cannot be read: {error}", reply.server),
            "check that it is a client port, and that `kvasir version` fits the nodes",
        )
    })
}

#[cfg(test)]
mod tests;
