//! `kvasir cert`: creates a private CA, and issues and inspects certificates.

mod folder;
mod show;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{Args, Subcommand};
use kvasir_certificates::{Authority, CertificateError, CertificateSubject, Cluster, DAYS};

use super::failure::{Exit, Failure};
use super::output::print_line;
use folder::{CertDir, format_day};

const CA_DAYS: u32 = 3_650;
const ISSUED_DAYS: u32 = 90;

/// Subcommands of `kvasir cert`.
#[derive(Debug, Clone, Subcommand)]
pub enum CertCommand {
    /// Create a certificate authority (CA) for a cluster
    Ca(Ca),
    /// Issue a node certificate into a directory for use as `tls.dir`
    Node(Node),
    /// Issue a client certificate that authenticates a user
    Client(User),
    /// Show a certificate's subject, issuer and validity
    Show(show::Show),
}

/// Arguments of `kvasir cert ca`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir cert ca --out ca
  kvasir cert ca --out ca --cluster shop/demo

Writes ca.crt, which is public, and ca.key, which can issue certificates for any node or user.
Do not copy ca.key to the nodes. Existing files are never overwritten.")]
pub struct Ca {
    /// Output directory for ca.crt and ca.key; created if missing
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Cluster that the CA is for, as NAME or NAMESPACE/NAME
    #[arg(long, value_name = "NAME", default_value = "kvasir", value_parser = cluster)]
    pub cluster: Cluster,
    /// Validity period in days
    #[arg(long, value_name = "DAYS", default_value_t = CA_DAYS, value_parser = days())]
    pub days: u32,
}

/// Options for issuing a certificate.
#[derive(Debug, Clone, Args)]
pub struct Issue {
    /// Directory containing the CA's ca.crt and ca.key
    #[arg(long, value_name = "DIR")]
    pub ca_dir: PathBuf,
    /// Output directory for tls.crt, tls.key and ca.crt; created if missing
    #[arg(long, value_name = "DIR")]
    pub out: PathBuf,
    /// Validity period in days
    #[arg(long, value_name = "DAYS", default_value_t = ISSUED_DAYS, value_parser = days())]
    pub days: u32,
}

/// Arguments of `kvasir cert node`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir cert node --ca-dir ca --out node1 --name node1.example.org --name 10.0.0.7

Run the same command again to renew the certificate. The node reloads it within seconds, without
a restart. The certificate always includes localhost, 127.0.0.1 and ::1.")]
pub struct Node {
    /// Issuer and output directory
    #[command(flatten)]
    pub issue: Issue,
    /// DNS names and IP addresses that clients use for the node; wildcards such as *.example.org
    /// are allowed
    #[arg(long = "name", value_name = "NAME_OR_IP", required = true, num_args = 1.., value_delimiter = ',')]
    pub names: Vec<String>,
    /// Cluster of the node, as NAME or NAMESPACE/NAME [default: the CA's cluster]
    #[arg(long, value_name = "NAME", value_parser = cluster)]
    pub cluster: Option<Cluster>,
}

/// Arguments of `kvasir cert client`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir cert client --ca-dir ca --out shop --user shop
  kvasir get default cart/42 --server https://node1.example.org:8098 \\
    --ca shop/ca.crt --cert shop/tls.crt --key shop/tls.key")]
pub struct User {
    /// Issuer and output directory
    #[command(flatten)]
    pub issue: Issue,
    /// User name, as in the access file
    #[arg(long, value_name = "NAME")]
    pub user: String,
}

fn cluster(text: &str) -> Result<Cluster, String> {
    text.parse().map_err(|error: CertificateError| error.to_string())
}

fn days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=36_500)
}

pub async fn run(command: &CertCommand) -> Result<Exit, Failure> {
    match command {
        CertCommand::Ca(arguments) => create_ca(arguments),
        CertCommand::Node(arguments) => issue_node(arguments),
        CertCommand::Client(arguments) => issue_user(arguments),
        CertCommand::Show(arguments) => show::show(arguments).await,
    }
}

fn create_ca(arguments: &Ca) -> Result<Exit, Failure> {
    let Ca { out, cluster, days } = arguments;
    let authority =
        Authority::create(cluster, SystemTime::now(), *days * DAYS).map_err(usage_error)?;
    CertDir(out).write_authority(authority.pem())?;
    print_line(&format!(
        "{0}/ca.crt and {0}/ca.key: a CA for {cluster}, valid until {1}",
        out.display(),
        format_day(authority.certificate().not_after)
    ))?;
    Ok(Exit::Ok)
}

fn issue_node(arguments: &Node) -> Result<Exit, Failure> {
    let (authority, trusted) = CertDir(&arguments.issue.ca_dir).read_authority()?;
    let cluster = arguments.cluster.clone().or_else(|| authority.certificate().cluster());
    let cluster = cluster.ok_or_else(|| {
        Failure::usage(
            "the CA certificate has no cluster name",
            "specify the node's cluster with --cluster NAME",
        )
    })?;
    let subject = CertificateSubject::node(&cluster, &arguments.names).map_err(usage_error)?;
    issue(&arguments.issue, (&authority, &trusted), &subject, &format!("a node of {cluster}"))
}

fn issue_user(arguments: &User) -> Result<Exit, Failure> {
    let (authority, trusted) = CertDir(&arguments.issue.ca_dir).read_authority()?;
    let subject = CertificateSubject::user(&arguments.user).map_err(usage_error)?;
    let description = format!("the user {}", arguments.user);
    issue(&arguments.issue, (&authority, &trusted), &subject, &description)
}

/// Issues and writes a certificate. `trusted` is the PEM bundle to write to `ca.crt`.
fn issue(
    options: &Issue,
    (authority, trusted): (&Authority, &str),
    subject: &CertificateSubject,
    description: &str,
) -> Result<Exit, Failure> {
    let issued =
        authority.issue(subject, SystemTime::now(), options.days * DAYS).map_err(usage_error)?;
    let written = CertDir(&options.out).write_issued(&issued, trusted)?;
    print_line(&format!(
        "{}: tls.crt, tls.key and ca.crt for {description}, valid until {}",
        options.out.display(),
        format_day(written.not_after)
    ))?;
    Ok(Exit::Ok)
}

/// Issues a certificate for all nodes on this machine, from a CA under `dir` that is created if
/// missing. Returns the TLS directory for the nodes.
pub fn issue_for_localhost(dir: &Path) -> Result<PathBuf, Failure> {
    let (ca, node) = (dir.join("ca"), dir.join("node"));
    let cluster: Cluster = "dev".parse().map_err(usage_error)?;
    let now = SystemTime::now();
    if !ca.join("ca.key").exists() {
        let created = Authority::create(&cluster, now, CA_DAYS * DAYS).map_err(usage_error)?;
        CertDir(&ca).write_authority(created.pem())?;
    }
    let (authority, trusted) = CertDir(&ca).read_authority()?;
    let subject = CertificateSubject::node(&cluster, ["localhost"]).map_err(usage_error)?;
    let issued = authority.issue(&subject, now, ISSUED_DAYS * DAYS).map_err(usage_error)?;
    CertDir(&node).write_issued(&issued, &trusted)?;
    Ok(node)
}

fn usage_error(error: CertificateError) -> Failure {
    Failure::usage(error.cause, error.remedy)
}

#[cfg(test)]
mod tests;
