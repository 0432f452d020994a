//! `kvasir import redis://HOST/DB`: copies the strings, hashes and sets of a running Redis or Valkey.
//!
//! The source is scanned and only read (`scan.rs`). Keys are written as those of a file are, and the saved position is a
//! `SCAN` cursor (`copy.rs`). A key that Kvasir cannot hold as it is, is skipped whole and named (`skipped.rs`).

mod address;
mod connection;
mod copy;
mod destination;
mod resp;
mod scan;
mod skipped;
mod state;
mod summary;

use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use clap::Args;
use kvasir_client::{Tls, Unusable, Wire};

use super::Import;
use super::send::Sender;
use crate::credentials::pem;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::state_file;
use address::{Address, PASSWORD};
use connection::Connection;
use copy::Copier;
use destination::Expected;
use scan::Scanner;
use skipped::SkippedFile;
use state::State;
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
    /// Above all, `--dry-run` must not be ignored.
    pub(super) fn refuse_for_file(&self) -> Result<(), Failure> {
        let given = [
            ("--dry-run", self.dry_run),
            ("--skipped", self.skipped.is_some()),
            ("--shard", self.shard),
            ("--source-ca", self.source_ca.is_some()),
        ];
        refuse(&given, "a redis:// or rediss:// URL")
    }

    fn wire(&self, address: &Address) -> Result<Wire, Failure> {
        if !address.tls {
            refuse(&[("--source-ca", self.source_ca.is_some())], "a rediss:// URL")?;
            return Ok(Wire(None));
        }
        let tls = match (&self.source_ca, &self.source_cert) {
            (None, _) => Tls::of_the_web(),
            (Some(ca), None) => Tls::new(&pem("--source-ca", ca)?, None),
            (Some(ca), Some(cert)) => {
                let chain = pem("--source-cert", cert)?;
                let key = pem("--source-key", self.source_key.as_ref().unwrap_or(cert))?;
                Tls::new(&pem("--source-ca", ca)?, Some((&chain, &key)))
            }
        };
        tls.map(|tls| Wire(Some(tls))).map_err(|why| {
            let option = match why {
                Unusable::Authorities => "--source-ca",
                Unusable::Key | Unusable::Mismatch => "--source-key",
                _ => "--source-cert",
            };
            let next = format!("specify a PEM file: {option} FILE");
            Failure::usage(format!("{option} cannot be used: {why}"), next)
        })
    }
}

fn refuse(options: &[(&str, bool)], needed: &str) -> Result<(), Failure> {
    let Some((option, _)) = options.iter().find(|(_, is_given)| *is_given) else { return Ok(()) };
    let message = format!("{option} requires {needed} as the source; nothing was imported");
    Err(Failure::usage(message, format!("omit {option}")))
}

/// Whether the source is meant as a URL. A mistyped one counts, since the error about a missing file would show its password.
pub fn is_url(source: &Path) -> bool {
    let text = source.to_string_lossy().to_ascii_lowercase();
    let has_scheme =
        text.contains("://") || text.starts_with("redis:") || text.starts_with("rediss:");
    (has_scheme || text.contains(':') && text.contains('@')) && !source.exists()
}

pub async fn import(arguments: &Import) -> Result<Exit, Failure> {
    let Import { redis: options, format, separator, columns, encoding, acks, .. } = arguments;
    let of_files = [
        ("--format", format.is_some()),
        ("--separator", separator.is_some()),
        ("--columns", columns.is_some()),
        ("--encoding", encoding.is_some()),
        ("--acks", acks.is_some()),
    ];
    refuse(&of_files, "a file")?;
    let password = std::env::var_os(PASSWORD).filter(|text| !text.is_empty());
    let address =
        Address::parse(&arguments.file.to_string_lossy(), password.map(OsStringExt::into_vec))?;
    let bucket = match &arguments.bucket {
        Some(bucket) => bucket,
        None => destination::default_bucket(address.database)?,
    };
    let sender = (!options.dry_run).then(|| Sender::new(arguments, bucket)).transpose()?;
    let wire = options.wire(&address)?;
    let source = Connection::open(address, wire, arguments.timeout).await?;
    let total = introduce(&source, options.shard)?;
    let state = State::at_start(&source, bucket);
    let mut copier = match &sender {
        Some(sender) => prepare(arguments, sender, state, &source.address.file_stem()).await?,
        None => {
            let list = options.skipped.clone().map(|path| SkippedFile::open(path, 0));
            Copier::new(state, None, list.transpose()?)
        }
    };
    let scanner = Scanner::new(source, copier.state.cursor.clone(), options.dry_run);
    let ended = copier.run(scanner, total, (sender.as_ref(), arguments.concurrency as usize)).await;
    let list = copier.list.as_ref().filter(|list| list.length > 0);
    let summary = Summary {
        source: &copier.state.source,
        bucket,
        dry_run: options.dry_run,
        report: &copier.report,
        skipped: copier.state.totals.skipped(),
        totals: &copier.state.totals,
        skipped_file: list.map(|list| list.path.display().to_string()),
    };
    match arguments.target.output {
        Format::Table => output::say(&summary.text())?,
        Format::Json => output::say_json(&summary)?,
    }
    ended.and_then(|()| summary.exit())
}

/// Refuses a source that holds only a part of the data, and says what it is. Returns its number of keys.
fn introduce(source: &Connection, shard: bool) -> Result<u64, Failure> {
    let Connection { address, info, .. } = source;
    if info.is("sentinel") {
        let next = "import from the server that `SENTINEL GET-MASTER-ADDR-BY-NAME` returns";
        return Err(source.failure("is a Sentinel, which holds no data", next));
    }
    if info.is("cluster") && !shard {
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

/// Finds where to begin, and checks the bucket and the files before anything is stored.
async fn prepare(
    arguments: &Import,
    sender: &Sender,
    mut start: State,
    stem: &str,
) -> Result<Copier, Failure> {
    let path = arguments.state.clone().unwrap_or_else(|| format!("{stem}.kvasir-import").into());
    start.cluster = destination::cluster_id(&sender.client).await?;
    let earlier = match arguments.restart {
        true => state_file::check_discardable::<State>(&path).map(|()| None)?,
        false => start.earlier(&path)?,
    };
    let expected = match &earlier {
        None if !arguments.overwrite => Expected::Empty,
        Some(state) if state.totals.copied() > 0 => Expected::Keys,
        _ => Expected::Anything,
    };
    destination::prepare(&sender.client, &start.bucket, expected).await?;
    if let Some(State { totals, .. }) = &earlier {
        let keys = output::grouped(totals.copied() + totals.skipped());
        eprintln!("resuming the previous import after {keys} keys");
    }
    let state = earlier.unwrap_or(start);
    let list = arguments.redis.skipped.clone();
    let list = list.unwrap_or_else(|| format!("{stem}.skipped.ndjson").into());
    let list = SkippedFile::open(list, state.skipped_file_bytes)?;
    // From here on the bucket may have keys of this import, which must not keep it from resuming.
    state_file::save(&path, &state)?;
    Ok(Copier::new(state, Some(path), Some(list)))
}

#[cfg(test)]
mod tests;
