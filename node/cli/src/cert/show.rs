//! `kvasir cert show`: prints the certificates of a file, directory or server.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use kvasir_certificates::{Certificate, DAYS, format_rfc3339};
use kvasir_client::shown_certificates;
use serde::Serialize;
use tokio::time::Instant;

use super::usage_error;
use crate::credentials::read_pem;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::sanitize::escaped;
use crate::servers;

/// The HTTP port, used if the server address has none.
const DEFAULT_PORT: u16 = 8098;

/// Arguments of `kvasir cert show`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir cert show node1
  kvasir cert show ca/ca.crt -o json
  kvasir cert show node1.example.org:8098

For a server, only the certificate is fetched; no request is sent. Exits with 1 if a certificate
is not currently valid or does not match the key stored next to it.")]
pub struct Show {
    /// A PEM file, a directory containing ca.crt or tls.crt, or a server address
    #[arg(value_name = "FILE|DIR|HOST:PORT")]
    pub what: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// Connection timeout, such as 500ms, 5s or 1m
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = crate::duration)]
    pub timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    /// The file or the server.
    source: String,
    subject: String,
    issuer: String,
    names: Vec<String>,
    uris: Vec<String>,
    is_ca: bool,
    not_before: String,
    not_after: String,
    /// Whole days until expiry; negative once expired.
    days_left: i64,
    valid: bool,
    /// Whether the key stored next to the certificate matches it. `None` if there is no key.
    key_matches: Option<bool>,
}

pub async fn show(arguments: &Show) -> Result<Exit, Failure> {
    let (path, now) = (Path::new(&arguments.what), SystemTime::now());
    let rows = if path.is_dir() {
        rows_from_dir(path, now)?
    } else if path.exists() {
        rows_from_file(path, now)?
    } else {
        rows_from_server(arguments, now).await?
    };
    match arguments.output {
        Format::Json => output::print_json(&rows)?,
        Format::Table => {
            output::print_line(&rows.iter().map(render_row).collect::<Vec<_>>().join("\n\n"))?
        }
    }
    let is_ok = |row: &Row| row.valid && row.key_matches != Some(false);
    Ok(if rows.iter().all(is_ok) { Exit::Ok } else { Exit::Error })
}

fn rows_from_dir(folder: &Path, now: SystemTime) -> Result<Vec<Row>, Failure> {
    let files = ["tls.crt", "ca.crt"].map(|name| folder.join(name));
    let mut rows = Vec::new();
    for file in files.iter().filter(|file| file.exists()) {
        rows.extend(rows_from_file(file, now)?);
    }
    if rows.is_empty() {
        return Err(Failure::new(
            Exit::NotFound,
            format!("{} contains neither tls.crt nor ca.crt", folder.display()),
            "specify the certificate file",
        ));
    }
    Ok(rows)
}

fn rows_from_file(file: &Path, now: SystemTime) -> Result<Vec<Row>, Failure> {
    let unreadable = |file: &Path, error: std::io::Error| {
        Failure::error(
            format!("{} cannot be read: {error}", file.display()),
            "check the path and its permissions",
        )
    };
    let text = read_pem(file).map_err(|error| unreadable(file, error))?;
    let add_path = |mut failure: Failure| {
        failure.message = format!("{}: {}", file.display(), failure.message);
        failure
    };
    let all = Certificate::all_from_pem(&text).map_err(usage_error).map_err(add_path)?;
    let key_file = file.with_extension("key");
    let key = match read_pem(&key_file) {
        Ok(key) if key_file != file => Some(key),
        // The certificate and key may share one file.
        _ if text.contains("PRIVATE KEY-----") => Some(text.clone()),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(unreadable(&key_file, error));
        }
        _ => None,
    };
    let mut rows: Vec<Row> = Vec::new();
    for certificate in &all {
        let matches = key.as_ref().map(|key| certificate.matches_key(key)).transpose();
        let matches = matches.map_err(usage_error).map_err(add_path)?;
        rows.push(Row {
            key_matches: matches,
            ..row(file.display().to_string(), certificate, now)
        });
    }
    // In a chain or CA bundle the key matches only one certificate, so do not flag the others.
    if rows.iter().any(|row| row.key_matches == Some(true)) {
        for row in rows.iter_mut().filter(|row| row.key_matches == Some(false)) {
            row.key_matches = None;
        }
    }
    Ok(rows)
}

async fn rows_from_server(arguments: &Show, now: SystemTime) -> Result<Vec<Row>, Failure> {
    let address = &arguments.what;
    let not_an_address = || {
        let message = format!("`{address}` is not a file, directory or server address");
        Failure::usage(message, "kvasir cert show tls.crt, or kvasir cert show HOST:PORT")
    };
    if !address.contains(':') || PathBuf::from(address).is_absolute() {
        return Err(not_an_address());
    }
    let server = servers::parse("server", address, DEFAULT_PORT)
        .map_err(|_| not_an_address())?
        .swap_remove(0);
    let presented =
        shown_certificates(&server.authority(), Instant::now() + arguments.timeout).await;
    let presented = presented.map_err(|error| {
        Failure::new(
            Exit::Unavailable,
            format!("{} presented no certificate: {error}", server.authority()),
            "check host and port, and whether the node has `tls.dir` set",
        )
    })?;
    let to_row = |der: &Vec<u8>| {
        Ok(row(server.authority(), &Certificate::from_der(der).map_err(usage_error)?, now))
    };
    presented.iter().map(to_row).collect()
}

fn row(source: String, certificate: &Certificate, now: SystemTime) -> Row {
    let day = DAYS.as_secs() as i64;
    let left = match certificate.not_after.duration_since(now) {
        Ok(left) => left.as_secs() as i64 / day,
        Err(overdue) => -1 - overdue.duration().as_secs() as i64 / day,
    };
    Row {
        source,
        subject: certificate.subject.clone(),
        issuer: certificate.issuer.clone(),
        names: certificate.names.clone(),
        uris: certificate.uris.clone(),
        is_ca: certificate.is_ca,
        not_before: format_rfc3339(certificate.not_before),
        not_after: format_rfc3339(certificate.not_after),
        days_left: left,
        valid: (certificate.not_before..=certificate.not_after).contains(&now),
        key_matches: None,
    }
}

fn render_row(row: &Row) -> String {
    let join_names =
        |names: &[String]| if names.is_empty() { "-".to_owned() } else { names.join(", ") };
    let until = match row.days_left {
        ..0 => format!("EXPIRED since {}", &row.not_after[..10]),
        left if row.valid => format!("until {}, {left} days left", &row.not_after[..10]),
        _ => format!("NOT YET VALID: starts {}", row.not_before),
    };
    let key = match row.key_matches {
        Some(true) => "matches the certificate",
        Some(false) => "DOES NOT MATCH the certificate",
        None => "not found",
    };
    let ca_note = if row.is_ca { " (a CA)" } else { "" };
    let lines = [
        format!("{}{ca_note}", row.source),
        format!("  subject    {}", row.subject),
        format!("  names      {}", join_names(&row.names)),
        format!("  URIs       {}", join_names(&row.uris)),
        format!("  issuer     {}", row.issuer),
        format!("  valid      {until}"),
        format!("  key        {key}"),
    ];
    lines.iter().map(|line| escaped(line)).collect::<Vec<_>>().join("\n")
}
