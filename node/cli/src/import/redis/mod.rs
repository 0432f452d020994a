//! `kvasir import redis://HOST/DB`: copies the keys of a running Redis or Valkey.
//!
//! The source is scanned and never written to (`scan.rs`). Keys are sent the same way as for a
//! file, and the checkpoint is a `SCAN` cursor (`copy.rs`). A key that Kvasir cannot store
//! unchanged is skipped entirely and reported (`skipped.rs`). So is what the source uses besides
//! keys (`features.rs`).

mod address;
mod connection;
mod content;
mod copy;
mod destination;
mod features;
mod resp;
mod scan;
mod skipped;
mod state;
mod stream;
mod summary;

use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use clap::Args;
use kvasir_client::{Tls, TlsConfigError, Wire};
use kvasir_config::Size;
use kvasir_core::limits::{COLLECTION_DEFAULT_MAX_BYTES, VALUE_HARD_MAX_BYTES};
use kvasir_core::ring::Mode;

use super::Import;
use super::send::Sender;
use super::start::{ImportStart, cluster_state};
use crate::credentials::read_pem_option;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::state_file;
use address::{PASSWORD_ENV, RedisAddress};
use connection::Connection;
use copy::Copier;
use destination::ExpectedContents;
use features::SourceFeatures;
use scan::Scanner;
use skipped::SkippedFile;
use state::RedisImportState;
use summary::Summary;

/// Options for a Redis source.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Options for a Redis source")]
pub struct RedisOptions {
    /// Report what can be imported and what cannot, without contacting Kvasir
    #[arg(long)]
    pub dry_run: bool,
    /// List all skipped keys in this file, as NDJSON [default: redis-HOST-PORT-DB.skipped.ndjson;
    /// none in a dry run]
    #[arg(long, value_name = "FILE")]
    pub skipped: Option<PathBuf>,
    /// Skip hashes, sets, sorted sets, lists and streams above this size; give the cluster's
    /// redis.collection_max_bytes [default: 16MiB]
    #[arg(long, value_name = "SIZE", value_parser = collection_limit)]
    pub collection_max_bytes: Option<usize>,
    /// Import only the keys of this node of a Redis Cluster
    #[arg(long)]
    pub shard: bool,
    /// CA certificates to verify a rediss:// source [default: the CAs that browsers trust]
    #[arg(long, value_name = "FILE")]
    pub source_ca: Option<PathBuf>,
    /// Client certificate for a rediss:// source
    #[arg(long, value_name = "FILE", requires = "source_ca")]
    pub source_cert: Option<PathBuf>,
    /// Private key for --source-cert [default: read from the --source-cert file]
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    pub source_key: Option<PathBuf>,
}

impl RedisOptions {
    /// Rejects these options for a file source. Silently ignoring `--dry-run` would be dangerous.
    pub(super) fn reject_for_file(&self) -> Result<(), Failure> {
        let given = [
            ("--dry-run", self.dry_run),
            ("--skipped", self.skipped.is_some()),
            ("--collection-max-bytes", self.collection_max_bytes.is_some()),
            ("--shard", self.shard),
            ("--source-ca", self.source_ca.is_some()),
        ];
        reject_options(&given, "a redis:// or rediss:// URL")
    }

    fn wire(&self, address: &RedisAddress) -> Result<Wire, Failure> {
        if !address.tls {
            reject_options(&[("--source-ca", self.source_ca.is_some())], "a rediss:// URL")?;
            return Ok(Wire(None));
        }
        let tls = match (&self.source_ca, &self.source_cert) {
            (None, _) => Tls::of_the_web(),
            (Some(ca), None) => Tls::new(&read_pem_option("--source-ca", ca)?, None),
            (Some(ca), Some(cert)) => {
                let chain = read_pem_option("--source-cert", cert)?;
                let key =
                    read_pem_option("--source-key", self.source_key.as_ref().unwrap_or(cert))?;
                Tls::new(&read_pem_option("--source-ca", ca)?, Some((&chain, &key)))
            }
        };
        tls.map(|tls| Wire(Some(tls))).map_err(|reason| {
            let option = match reason {
                TlsConfigError::Authorities => "--source-ca",
                TlsConfigError::Key | TlsConfigError::Mismatch => "--source-key",
                _ => "--source-cert",
            };
            let hint = format!("specify a PEM file: {option} FILE");
            Failure::usage(format!("{option} cannot be used: {reason}"), hint)
        })
    }
}

fn collection_limit(text: &str) -> Result<usize, String> {
    let bytes = text.parse::<Size>().map_err(|error| error.to_string())?.bytes();
    let is_valid = (1..=VALUE_HARD_MAX_BYTES).contains(&bytes);
    is_valid.then_some(bytes).ok_or_else(|| "must be between 1B and 16MiB".to_owned())
}

fn reject_options(options: &[(&str, bool)], needed: &str) -> Result<(), Failure> {
    let Some((option, _)) = options.iter().find(|(_, is_given)| *is_given) else { return Ok(()) };
    let message = format!("{option} requires {needed} as the source; nothing was imported");
    Err(Failure::usage(message, format!("omit {option}")))
}

/// Returns whether the source is meant as a URL. A mistyped URL counts too, because treating it as
/// a missing file would print its password in the error.
pub fn is_url(source: &Path) -> bool {
    let text = source.to_string_lossy().to_ascii_lowercase();
    let has_scheme =
        text.contains("://") || text.starts_with("redis:") || text.starts_with("rediss:");
    (has_scheme || text.contains(':') && text.contains('@')) && !source.exists()
}

pub async fn import(arguments: &Import) -> Result<Exit, Failure> {
    let Import { redis: options, format, separator, columns, encoding, acks, .. } = arguments;
    let file_options = [
        ("--format", format.is_some()),
        ("--separator", separator.is_some()),
        ("--columns", columns.is_some()),
        ("--encoding", encoding.is_some()),
        ("--acks", acks.is_some()),
    ];
    reject_options(&file_options, "a file")?;
    let password = std::env::var_os(PASSWORD_ENV).filter(|text| !text.is_empty());
    let address = RedisAddress::parse(
        &arguments.file.to_string_lossy(),
        password.map(OsStringExt::into_vec),
    )?;
    let bucket = match &arguments.bucket {
        Some(bucket) => bucket,
        None => destination::default_bucket(address.database)?,
    };
    let sender = (!options.dry_run).then(|| Sender::new(arguments, bucket)).transpose()?;
    let wire = options.wire(&address)?;
    let mut source = Connection::open(address, wire, arguments.timeout).await?;
    let total = inspect_source(&source, options.shard)?;
    let features = SourceFeatures::read(&mut source).await?;
    let state = RedisImportState::at_start(&source, bucket);
    let (mut copier, mode) = match &sender {
        Some(sender) => prepare(arguments, sender, state, &source.address.file_stem()).await?,
        None => {
            let skipped_file = options.skipped.clone().map(|path| SkippedFile::open(path, 0));
            (Copier::new(state, None, skipped_file.transpose()?), Mode::Serial)
        }
    };
    let max_bytes = options.collection_max_bytes.unwrap_or(COLLECTION_DEFAULT_MAX_BYTES);
    let how = (options.dry_run, mode == Mode::Serial);
    let scanner = Scanner::new(source, copier.state.cursor.clone(), how, max_bytes);
    let outcome =
        copier.run(scanner, total, (sender.as_ref(), arguments.concurrency as usize)).await;
    let skipped_file = copier.skipped_file.as_ref().filter(|skipped_file| skipped_file.length > 0);
    let summary = Summary {
        source: &copier.state.source,
        bucket,
        dry_run: options.dry_run,
        report: &copier.report,
        skipped: copier.state.totals.skipped(),
        totals: &copier.state.totals,
        unsupported: features.findings(&copier.state.totals.geohashes),
        skipped_file: skipped_file.map(|skipped_file| skipped_file.path.display().to_string()),
    };
    match arguments.target.output {
        Format::Table => output::print_line(&summary.text())?,
        Format::Json => output::print_json(&summary)?,
    }
    outcome.and_then(|()| summary.exit())
}

/// Rejects a Sentinel, or a cluster node without `--shard`. Prints a summary of the source and
/// returns its number of keys.
fn inspect_source(source: &Connection, shard: bool) -> Result<u64, Failure> {
    let Connection { address, info, .. } = source;
    if info.has_mode("sentinel") {
        let hint = "import from the server that `SENTINEL GET-MASTER-ADDR-BY-NAME` returns";
        return Err(source.failure("is a Sentinel, which holds no data", hint));
    }
    if info.has_mode("cluster") && !shard {
        return Err(source.failure(
            "is a node of a Redis Cluster and holds only its own shard; nothing was imported",
            "import each primary in turn with --shard, from the second on with --overwrite",
        ));
    }
    let mut databases = info.databases();
    let total = databases.remove(&address.database).unwrap_or(0);
    eprintln!("{address}: {} keys", output::grouped(total));
    if !databases.is_empty() {
        let others: Vec<String> = databases.keys().map(u32::to_string).collect();
        eprintln!(
            "other databases with keys, each to be imported separately: {}",
            others.join(", ")
        );
    }
    if info.get("master_link_status") == Some("down") {
        eprintln!("warning: it is a replica without a link to its primary, and may lack keys");
    }
    Ok(total)
}

/// Determines where to start, and checks the bucket and the files before anything is stored. Also
/// returns the bucket's mode.
async fn prepare(
    arguments: &Import,
    sender: &Sender,
    mut start: RedisImportState,
    stem: &str,
) -> Result<(Copier, Mode), Failure> {
    let path = arguments.state.clone().unwrap_or_else(|| format!("{stem}.kvasir-import").into());
    let cluster = cluster_state(&sender.client).await?;
    ImportStart { cluster: start.cluster, epoch: start.epoch } = ImportStart::at(&cluster);
    let earlier = match arguments.restart {
        true => state_file::check_discardable::<RedisImportState>(&path).map(|()| None)?,
        false => start.load_previous(&path)?,
    };
    let may_have_keys = arguments.overwrite || earlier.is_some();
    let earlier = earlier.filter(|state| state.start().may_resume(&cluster));
    let expected = match &earlier {
        None if !may_have_keys => ExpectedContents::Empty,
        Some(state) if state.totals.copied() > 0 => ExpectedContents::Keys,
        _ => ExpectedContents::Anything,
    };
    let mode = destination::prepare(&sender.client, &start.bucket, expected).await?;
    if let Some(RedisImportState { totals, .. }) = &earlier {
        let keys = output::grouped(totals.copied() + totals.skipped());
        eprintln!("resuming the previous import after {keys} keys");
    }
    let state = earlier.unwrap_or(start);
    let list = arguments.redis.skipped.clone();
    let list = list.unwrap_or_else(|| format!("{stem}.skipped.ndjson").into());
    let list = SkippedFile::open(list, state.skipped_file_bytes)?;
    // Save the state before the first write. Otherwise a rerun would start afresh, and reject the
    // bucket for holding this import's own keys.
    state_file::save(&path, &state)?;
    Ok((Copier::new(state, Some(path), Some(list)), mode))
}

#[cfg(test)]
mod tests;
