//! The client side of the command line: everything that talks to a running cluster.
//!
//! A command builds its requests from the arguments, sends them through [`client::Client`], writes
//! the result to standard output and everything else to standard error. It decides nothing about
//! data: what is read, counted or merged is decided by the nodes.

pub mod backup;
pub mod buckets;
pub mod cert;
pub mod client;
pub mod cluster;
pub mod configuration;
pub mod credentials;
pub mod dev;
pub mod export;
pub mod failure;
pub mod import;
pub mod ls;
pub mod output;
mod overwrite;
mod owners;
pub mod pages;
pub mod plugin;
mod progress;
pub mod recover;
pub mod repair;
mod sanitize;
pub mod servers;
pub mod siblings;
pub mod simulate;
mod state_file;
pub mod token;
pub mod values;
pub mod watch;

use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};

use client::{Bounds, Client};
use credentials::Credentials;
use failure::{Exit, Failure};
use output::Format;
use servers::Server;

/// HTTP port of `kvasir serve`, for server URLs that name none.
const HTTP_PORT: u16 = 8098;
/// Admin port of `kvasir serve`, for admin URLs that name none.
const ADMIN_PORT: u16 = 9098;

/// Commands that talk to a cluster.
#[derive(Debug, Subcommand)]
pub enum Word {
    /// Form a cluster from nodes that have just been started
    Init(cluster::init::Init),
    /// Store a value under a key
    Put(values::Put),
    /// Read the value of a key
    Get(values::Get),
    /// Delete a key
    Del(values::Del),
    /// Print the value of a key whenever it changes
    Watch(watch::Watch),
    /// List the keys of a bucket
    Ls(ls::Ls),
    /// Import keys from a CSV, TSV or JSON file, or from a running Redis
    Import(import::Import),
    /// Export a bucket as NDJSON
    Export(export::Export),
    /// Create, restore and manage backups
    #[command(subcommand)]
    Backup(Box<backup::BackupWord>),
    /// Show data safety, nodes and running operations
    Status(cluster::StatusArguments),
    /// Show partition ownership, or change cluster membership
    Ring(Box<cluster::RingArguments>),
    /// Show a key's owners and the contents of each replica
    Where(cluster::WhereArguments),
    /// List, configure or clear buckets
    #[command(subcommand)]
    Bucket(buckets::BucketWord),
    /// Run and monitor anti-entropy repair
    #[command(subcommand)]
    Repair(repair::RepairWord),
    /// Create a CA, and issue or inspect TLS certificates
    #[command(subcommand)]
    Cert(cert::CertWord),
    /// Generate access tokens
    #[command(subcommand)]
    Token(token::TokenWord),
}

/// Where client commands send their requests.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// Servers to try in order, as HOST:PORT; use https://HOST:PORT or --ca for TLS
    #[arg(long, env = "KVASIR_URL", value_name = "URL[,URL]", default_value = servers::DEFAULT_SERVERS)]
    pub server: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// Authentication and TLS options
    #[command(flatten)]
    pub credentials: Credentials,
}

/// Where cluster commands send their requests.
#[derive(Debug, Clone, Args)]
pub struct AdminTarget {
    /// Admin servers to try in order [default: each --server host at port 9098; for loopback hosts
    /// also its port + 200, as in `kvasir dev`]
    #[arg(long, env = "KVASIR_ADMIN_URL", value_name = "URL[,URL]")]
    pub admin: Option<String>,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
    /// Request timeout across all servers tried, such as 500ms, 5s or 1m
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    pub timeout: Duration,
}

impl Target {
    /// A client whose requests may take `total` and that asks each server once, or as often as
    /// time allows where `persistent`.
    pub fn client(&self, total: Duration, persistent: bool) -> Result<Client, Failure> {
        let servers = self.servers()?;
        let bounds = bounds(total, servers.len(), persistent);
        self.dress(Client::new("--server", servers, bounds))
    }

    fn servers(&self) -> Result<Vec<Server>, Failure> {
        servers::parse_as("--server", &self.server, HTTP_PORT, self.credentials.ca.is_some())
    }

    /// The client with what the caller shows, and with answers in the form in which they are written.
    fn dress(&self, client: Client) -> Result<Client, Failure> {
        let client = client.with_tls(self.credentials.tls()?)?;
        Ok(client.with_bearer(self.credentials.token()?).for_programs(self.output == Format::Json))
    }
}

impl AdminTarget {
    /// A client of the admin ports.
    pub fn client(&self) -> Result<Client, Failure> {
        let servers = match &self.admin {
            Some(list) => {
                let tls = self.target.credentials.ca.is_some();
                servers::parse_as("--admin", list, ADMIN_PORT, tls)?
            }
            None => servers::derive_admin(&self.target.servers()?),
        };
        let bounds = bounds(self.timeout, servers.len(), false);
        self.target.dress(Client::new("--admin", servers, bounds))
    }

    /// A client of one node, whose address the cluster named to `asked`. It is asked in the same way.
    fn client_of(&self, address: &str, asked: &Client) -> Result<Client, Failure> {
        let scheme = if asked.speaks_tls() { "https" } else { "http" };
        Self { admin: Some(format!("{scheme}://{address}")), ..self.clone() }.client()
    }
}

/// Splits the time of a request over the servers, at most three of them, so that one that hangs
/// leaves time for the next.
fn bounds(total: Duration, servers: usize, persistent: bool) -> Bounds {
    let parts = servers.clamp(1, 3) as u32;
    let attempt = if persistent { total.min(Duration::from_secs(5)) } else { total / parts };
    Bounds { total, attempt, tries: if persistent { 0 } else { servers as u32 } }
}

/// Reads a duration of at least a millisecond, written as everywhere else.
pub fn duration(text: &str) -> Result<Duration, String> {
    match text.parse::<kvasir_config::Duration>()?.0 {
        Duration::ZERO => Err("expected a duration of at least 1ms".to_owned()),
        length => Ok(length),
    }
}

/// Unix milliseconds by this machine's clock.
#[allow(clippy::disallowed_methods)]
fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Runs a command to its end.
pub fn run(word: &Word) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(dispatch(word)),
        Err(error) => Err(Failure::error(
            format!("the process cannot start: {error}"),
            "check the limits on open files and threads (`ulimit -a`)",
        )),
    };
    finish(outcome)
}

/// Turns the outcome of a command into the exit code, writing a failure to standard error.
pub fn finish(outcome: Result<Exit, Failure>) -> ExitCode {
    match outcome {
        Ok(exit) => exit.into(),
        Err(failure) => {
            failure.print();
            failure.exit.into()
        }
    }
}

async fn dispatch(word: &Word) -> Result<Exit, Failure> {
    match word {
        Word::Init(arguments) => cluster::init::init(arguments).await,
        Word::Put(arguments) => values::put(arguments).await,
        Word::Get(arguments) => values::get(arguments).await,
        Word::Del(arguments) => values::del(arguments).await,
        Word::Watch(arguments) => watch::watch(arguments).await,
        Word::Ls(arguments) => ls::ls(arguments).await,
        Word::Import(arguments) => import::import(arguments).await,
        Word::Export(arguments) => export::export(arguments).await,
        Word::Backup(word) => backup::run(word).await,
        Word::Status(arguments) => cluster::status(arguments).await,
        Word::Ring(arguments) => cluster::ring(arguments).await,
        Word::Where(arguments) => cluster::locate(arguments).await,
        Word::Bucket(word) => buckets::run(word).await,
        Word::Repair(word) => repair::run(word).await,
        Word::Cert(word) => cert::run(word).await,
        Word::Token(word) => token::run(word),
    }
}

#[cfg(test)]
mod tests;
