//! `kvasir backup`: incremental backup of a cluster, and restore into any other.
//!
//! See docs/operate/backup.md for the guarantees and how to test a restore, and `manifest.rs` for
//! the file layout.

mod begin;
mod catalog;
pub mod create;
mod data_file;
pub mod destination;
mod file_age;
mod list;
mod lock;
mod manifest;
mod migrate;
pub mod report;
pub mod restore;
mod retention;
mod select;
mod send;
mod survivors;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use kvasir_admin_api::BucketList;
use tokio::signal::unix::{SignalKind, signal};

use super::client::{ApiRequest, Client};
use super::failure::{Exit, Failure};
use super::output::Format;
use super::{Target, duration, now_ms, output};
use destination::{Destination, DestinationSpec};
use manifest::{BACKUPS, UNFINISHED};

const DESTINATION_HELP: &str =
    "A destination is a directory, or s3://BUCKET/PREFIX on any S3-compatible storage. S3 settings
come from ~/.aws/credentials, ~/.aws/config and the standard variables: AWS_ACCESS_KEY_ID,
AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, AWS_PROFILE, AWS_REGION, AWS_ENDPOINT_URL,
AWS_CA_BUNDLE and HTTPS_PROXY.";

/// Backups of a cluster.
#[derive(Debug, Clone, Subcommand)]
pub enum BackupCommand {
    /// Back up a cluster or selected buckets
    Create(Create),
    /// List the backups at a destination
    List(List),
    /// Check every file of a backup for corruption
    Verify(Verify),
    /// Restore a backup into a new cluster or an unused bucket
    Restore(Restore),
    /// Abandon an unfinished restore and unlock its buckets
    Abandon(Abandon),
    /// Delete backups and the files that no other backup uses
    Delete(Delete),
}

/// Arguments of `kvasir backup create`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!("Examples:
  kvasir backup create /var/backups/kvasir
  kvasir backup create s3://backups/shop --keep 14
  kvasir backup create /var/backups/orders --bucket orders
  kvasir backup create /var/backups/rescue -r one

A backup contains every write that a quorum acknowledged before it began, unless the value has
since been replaced, deleted or has expired. Writes made during the backup may be included.
Unchanged files of the previous backup are verified and reused for 7 days (--max-file-age). A rule
of the storage that expires files after 30 days therefore leaves each backup whole for 23.

An interrupted backup resumes if the same command runs again within an hour, on any machine, and
keeps its original start time. Use --restart to start over.

{DESTINATION_HELP}"))]
pub struct Create {
    /// Backup destination: a directory or s3://BUCKET/PREFIX
    #[arg(value_name = "DESTINATION")]
    pub place: DestinationSpec,
    /// Include only this bucket; may be repeated
    #[arg(long = "bucket", value_name = "NAME", value_parser = bucket)]
    pub buckets: Vec<String>,
    /// Afterwards, keep only the newest N backups of this cluster and bucket selection
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Owners that must be up for each partition
    #[arg(short, value_enum, value_name = "LEVEL", default_value_t = ReadLevel::Quorum)]
    pub r: ReadLevel,
    /// Read all data instead of reusing files of earlier backups
    #[arg(long)]
    pub full: bool,
    /// Reuse no file older than this. Keep it well below the age at which the storage expires or
    /// unlocks files
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = duration)]
    pub max_file_age: Duration,
    /// Start over instead of resuming an interrupted backup
    #[arg(long)]
    pub restart: bool,
    /// Name of this run; resumes only an interrupted run of the same name, up to 12 hours after its
    /// last progress
    #[arg(long, value_name = "NAME")]
    pub run: Option<String>,
    /// Number of parts to split the ring into, a power of two. Each part has its own files and is
    /// read again only if it has changed [default: based on data size]
    #[arg(long, value_name = "N", value_parser = parts)]
    pub parts: Option<u32>,
    /// Number of parts to read in parallel
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub parallel: u32,
    /// Also write the result to this file as JSON, even on failure
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// How long to retry each request
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
}

/// The consistency level of a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReadLevel {
    /// Fail unless a majority is up
    Quorum,
    /// Save whatever is left after a loss; recent writes and whole partitions may be missing
    One,
}

/// Arguments of `kvasir backup list`.
#[derive(Debug, Clone, Args)]
#[command(after_help = DESTINATION_HELP)]
pub struct List {
    /// Backup destination
    #[command(flatten)]
    pub storage: Storage,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// Arguments of `kvasir backup verify`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!("Exit code 0 means that every file exists, matches its checksum and is fully readable.

{DESTINATION_HELP}"))]
pub struct Verify {
    /// Backup destination
    #[command(flatten)]
    pub storage: Storage,
    /// Backup name from `kvasir backup list` [default: all backups]
    pub name: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// Arguments of `kvasir backup restore`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!("Examples:
  kvasir backup restore s3://backups/shop
  kvasir backup restore /var/backups/kvasir 2026-12-23T04-30-00.512Z-7f3a
  kvasir backup restore /var/backups/kvasir --bucket orders --as orders-of-yesterday

The target cluster may have any number of nodes, partitions and replicas. Content types, expiry
times, siblings and bucket settings are restored. All files are verified first. The target must
be empty, because keys deleted after the backup would otherwise reappear.

An interrupted restore resumes from the same backup when the same command runs again, on any
machine. Until it finishes or is abandoned (`kvasir backup abandon`), requests to its buckets
get a retryable error and the buckets cannot be backed up. If replicas are given up meanwhile
(`kvasir ring recover`, --accept-loss), the restore starts over.

{DESTINATION_HELP}"))]
pub struct Restore {
    /// Backup destination: a directory or s3://BUCKET/PREFIX
    #[arg(value_name = "DESTINATION")]
    pub place: DestinationSpec,
    /// Backup name from `kvasir backup list` [default: the newest that covers all buckets, or those
    /// given with --bucket]
    pub name: Option<String>,
    /// Include only this bucket; may be repeated
    #[arg(long = "bucket", value_name = "NAME", value_parser = bucket)]
    pub buckets: Vec<String>,
    /// Restore the bucket under this name; requires exactly one --bucket
    #[arg(long = "as", value_name = "NAME", requires = "buckets", value_parser = bucket)]
    pub renamed: Option<String>,
    /// Also write the result to this file as JSON, even on failure
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// How long to retry each request
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
}

/// Arguments of `kvasir backup delete`.
#[derive(Debug, Clone, Args)]
#[command(after_help = DESTINATION_HELP)]
pub struct Delete {
    /// Backup destination
    #[command(flatten)]
    pub storage: Storage,
    /// Backup names from `kvasir backup list`
    #[arg(required = true)]
    pub names: Vec<String>,
}

/// Arguments of `kvasir backup abandon`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Keys restored so far are kept. A restore command that is still running fails."
)]
pub struct Abandon {
    /// Abandon only the restore into this bucket [default: all unfinished restores]
    #[arg(long, value_name = "NAME", value_parser = bucket)]
    pub bucket: Option<String>,
    /// How long to retry each request
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
}

/// Destination options of the commands that need no cluster.
#[derive(Debug, Clone, Args)]
pub struct Storage {
    /// Backup destination: a directory or s3://BUCKET/PREFIX
    #[arg(value_name = "DESTINATION")]
    pub place: DestinationSpec,
    /// How long to retry each S3 request
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
}

impl Storage {
    async fn open(&self) -> Result<Destination, Failure> {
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
        None => Err("a bucket name must be 1 to 255 bytes long".to_owned()),
    }
}

pub async fn run(command: &BackupCommand) -> Result<Exit, Failure> {
    match command {
        BackupCommand::Create(arguments) => create::create(arguments).await,
        BackupCommand::List(arguments) => list::list(arguments).await,
        BackupCommand::Verify(arguments) => verify::verify(arguments).await,
        BackupCommand::Restore(arguments)
            if arguments.renamed.is_some() && arguments.buckets.len() > 1 =>
        {
            let message = "--as requires exactly one --bucket";
            Err(Failure::usage(message, "restore one bucket at a time"))
        }
        BackupCommand::Restore(arguments) => restore::restore(arguments).await,
        BackupCommand::Abandon(arguments) => lock::abandon(arguments).await,
        BackupCommand::Delete(arguments) => delete(arguments).await,
    }
}

async fn delete(arguments: &Delete) -> Result<Exit, Failure> {
    let (destination, mut found) = (arguments.storage.open().await?, Vec::new());
    for name in &arguments.names {
        let before = found.len();
        for folder in [UNFINISHED, BACKUPS] {
            found.extend(catalog::load(&destination, folder, name).await?.map(|_| (folder, name)));
        }
        if found.len() == before {
            return Err(select::unknown_name(name));
        }
    }
    for (folder, name) in found {
        retention::remove(&destination, folder, name, None).await?;
    }
    // This command has no cluster to tell the time. With a clock that is ahead, it would take a
    // running backup for dead, so it leaves all that depends on the time to the next backup.
    retention::sweep(&destination, 0).await?;
    output::print_line(&format!("removed {}", arguments.names.join(", ")))?;
    Ok(Exit::Ok)
}

/// Completes on Ctrl-C or SIGTERM. Installs the handlers when called, not when first polled.
fn interrupted() -> impl Future<Output = ()> {
    let signals = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    async move {
        // Without handlers, a signal kills the process. That is safe, since the command can resume.
        let (Ok(mut interrupt), Ok(mut terminate)) = signals else {
            return std::future::pending().await;
        };
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// Runs `work`, but fails as interrupted if `stop` completes first.
async fn interruptible<T>(
    stop: impl Future<Output = ()>,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = stop => Err(Failure::error("the command was interrupted", "run it again to resume")),
        done = work => done,
    }
}

/// Returns the time that backups go by. This machine's clock counts only if the responses have no
/// `Date`, which a node sends once it has the cluster time.
fn cluster_time_ms(client: &Client) -> u64 {
    client.cluster_time_ms().unwrap_or_else(now_ms)
}

/// Fetches the cluster's ID, bucket settings and restore locks.
async fn fetch_cluster_state(client: &Client) -> Result<BucketList, Failure> {
    let reply = client.send(&ApiRequest::get("/v1/buckets")).await?;
    if reply.status != 200 {
        return Err(Failure::from(&reply));
    }
    serde_json::from_slice(&reply.body).map_err(|error| {
        Failure::error(
            format!("invalid response from {}: {error}", reply.server),
            "check that this is a client port and that `kvasir version` matches the nodes",
        )
    })
}

#[cfg(test)]
mod tests;
