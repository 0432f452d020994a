//! The client side of the command line: all commands that connect to a running cluster.
//!
//! A command builds its requests from the arguments and sends them through [`client::Client`]. It
//! writes the result to standard output and everything else to standard error. Decisions about
//! data, such as how values are read, counted or merged, are left to the nodes.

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
pub mod top;
pub mod values;
pub mod watch;

use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};

use client::{Client, RequestLimits};
use credentials::Credentials;
use failure::{Exit, Failure};
use output::Format;
use servers::ServerAddress;

/// Default port for server URLs: the HTTP port of `kvasir serve`.
const HTTP_PORT: u16 = 8098;
/// Default port for admin URLs: the admin port of `kvasir serve`.
const ADMIN_PORT: u16 = 9098;

/// Commands that talk to a cluster.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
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
    Backup(Box<backup::BackupCommand>),
    /// Show data safety, nodes and running operations
    Status(cluster::StatusArguments),
    /// Show slow nodes and requests, and the hottest and largest keys
    Top(top::TopArguments),
    /// Show partition ownership, or change cluster membership
    Ring(Box<cluster::RingArguments>),
    /// Show a key's owners and the contents of each replica
    Where(cluster::WhereArguments),
    /// List, configure or clear buckets
    #[command(subcommand)]
    Bucket(buckets::BucketCommand),
    /// Run and monitor anti-entropy repair
    #[command(subcommand)]
    Repair(repair::RepairCommand),
    /// Create a CA, and issue or inspect TLS certificates
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Generate access tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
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
    /// Returns a client with a timeout of `total` per request. It tries each server once or, with
    /// `keep_retrying`, until the timeout.
    pub fn client(&self, total: Duration, keep_retrying: bool) -> Result<Client, Failure> {
        let servers = self.servers()?;
        let limits = request_limits(total, servers.len(), keep_retrying);
        self.configure_client(Client::new("--server", servers, limits))
    }

    fn servers(&self) -> Result<Vec<ServerAddress>, Failure> {
        servers::parse_with_default_tls(
            "--server",
            &self.server,
            HTTP_PORT,
            self.credentials.ca.is_some(),
        )
    }

    fn configure_client(&self, client: Client) -> Result<Client, Failure> {
        let client = client.with_tls(self.credentials.tls()?)?;
        Ok(client.with_bearer(self.credentials.token()?).raw_output(self.output == Format::Json))
    }
}

impl AdminTarget {
    pub fn client(&self) -> Result<Client, Failure> {
        let servers = match &self.admin {
            Some(list) => {
                let tls = self.target.credentials.ca.is_some();
                servers::parse_with_default_tls("--admin", list, ADMIN_PORT, tls)?
            }
            None => servers::derive_admin(&self.target.servers()?),
        };
        let limits = request_limits(self.timeout, servers.len(), false);
        self.target.configure_client(Client::new("--admin", servers, limits))
    }

    /// Returns a client for one node's admin port, which uses TLS if `cluster_client` does.
    fn node_client(&self, address: &str, cluster_client: &Client) -> Result<Client, Failure> {
        let scheme = if cluster_client.uses_tls() { "https" } else { "http" };
        Self { admin: Some(format!("{scheme}://{address}")), ..self.clone() }.client()
    }
}

/// Splits the timeout among up to three servers, so that a hung one leaves time for the next.
fn request_limits(total: Duration, servers: usize, keep_retrying: bool) -> RequestLimits {
    let parts = servers.clamp(1, 3) as u32;
    let attempt = if keep_retrying { total.min(Duration::from_secs(5)) } else { total / parts };
    RequestLimits { total, attempt, tries: if keep_retrying { 0 } else { servers as u32 } }
}

/// Parses a duration of at least 1 ms, in the configuration's syntax.
pub fn duration(text: &str) -> Result<Duration, String> {
    match text.parse::<kvasir_config::Duration>()?.0 {
        Duration::ZERO => Err("expected a duration of at least 1ms".to_owned()),
        length => Ok(length),
    }
}

/// Checks that a content type can be sent as a header.
fn media_type(text: &str) -> Result<String, String> {
    let checked = hyper::header::HeaderValue::from_str(text).map(|_| text.to_owned());
    checked.map_err(|_| "a content type must be printable ASCII".to_owned())
}

/// Unix milliseconds by this machine's clock.
#[allow(clippy::disallowed_methods)]
fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub fn run(command: &ClientCommand) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(dispatch(command)),
        Err(error) => Err(Failure::error(
            format!("the process cannot start: {error}"),
            "check the limits on open files and threads (`ulimit -a`)",
        )),
    };
    finish(outcome)
}

/// Converts a command's outcome to an exit code, and prints any failure to standard error.
pub fn finish(outcome: Result<Exit, Failure>) -> ExitCode {
    match outcome {
        Ok(exit) => exit.into(),
        Err(failure) => {
            failure.print();
            failure.exit.into()
        }
    }
}

async fn dispatch(command: &ClientCommand) -> Result<Exit, Failure> {
    match command {
        ClientCommand::Init(arguments) => cluster::init::init(arguments).await,
        ClientCommand::Put(arguments) => values::put(arguments).await,
        ClientCommand::Get(arguments) => values::get(arguments).await,
        ClientCommand::Del(arguments) => values::del(arguments).await,
        ClientCommand::Watch(arguments) => watch::watch(arguments).await,
        ClientCommand::Ls(arguments) => ls::ls(arguments).await,
        ClientCommand::Import(arguments) => import::import(arguments).await,
        ClientCommand::Export(arguments) => export::export(arguments).await,
        ClientCommand::Backup(command) => backup::run(command).await,
        ClientCommand::Status(arguments) => cluster::status(arguments).await,
        ClientCommand::Top(arguments) => top::run(arguments).await,
        ClientCommand::Ring(arguments) => cluster::ring(arguments).await,
        ClientCommand::Where(arguments) => cluster::locate(arguments).await,
        ClientCommand::Bucket(command) => buckets::run(command).await,
        ClientCommand::Repair(command) => repair::run(command).await,
        ClientCommand::Cert(command) => cert::run(command).await,
        ClientCommand::Token(command) => token::run(command),
    }
}

#[cfg(test)]
mod tests;
