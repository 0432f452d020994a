//! `kvasir cert show`: what certificates say, in files or as a server shows them.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use kvasir_certificates::{Certificate, DAYS, date as written_date};
use kvasir_client::shown_certificates;
use serde::Serialize;
use tokio::time::Instant;

use super::refused;
use crate::credentials::read_pem;
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::sanitize::escaped;
use crate::servers;

/// Port of a server that names none: the HTTP port.
const PORT: u16 = 8098;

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

/// One certificate as programs read it.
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
    /// Whole days; negative once it is expired.
    days_left: i64,
    valid: bool,
    /// Whether the key beside it belongs to it; none where there is no key.
    key_matches: Option<bool>,
}

/// Shows certificates.
pub async fn show(arguments: &Show) -> Result<Exit, Failure> {
    let (path, now) = (Path::new(&arguments.what), SystemTime::now());
    let rows = if path.is_dir() {
        of_folder(path, now)?
    } else if path.exists() {
        of_file(path, now)?
    } else {
        of_server(arguments, now).await?
    };
    match arguments.output {
        Format::Json => output::say_json(&rows)?,
        Format::Table => output::say(&rows.iter().map(drawn).collect::<Vec<_>>().join("\n\n"))?,
    }
    let is_well = |row: &Row| row.valid && row.key_matches != Some(false);
    Ok(if rows.iter().all(is_well) { Exit::Ok } else { Exit::Error })
}

fn of_folder(folder: &Path, now: SystemTime) -> Result<Vec<Row>, Failure> {
    let files = ["tls.crt", "ca.crt"].map(|name| folder.join(name));
    let mut rows = Vec::new();
    for file in files.iter().filter(|file| file.exists()) {
        rows.extend(of_file(file, now)?);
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

fn of_file(file: &Path, now: SystemTime) -> Result<Vec<Row>, Failure> {
    let unreadable = |file: &Path, error: std::io::Error| {
        Failure::error(
            format!("{} cannot be read: {error}", file.display()),
            "check the path and its permissions",
        )
    };
    let text = read_pem(file).map_err(|error| unreadable(file, error))?;
    let of_this = |mut failure: Failure| {
        failure.message = format!("{}: {}", file.display(), failure.message);
        failure
    };
    let all = Certificate::all_from_pem(&text).map_err(refused).map_err(of_this)?;
    let key_file = file.with_extension("key");
    let key = match read_pem(&key_file) {
        Ok(key) if key_file != file => Some(key),
        // Some keep both in one file.
        _ if text.contains("PRIVATE KEY-----") => Some(text.clone()),
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(unreadable(&key_file, error));
        }
        _ => None,
    };
    let mut rows: Vec<Row> = Vec::new();
    for one in &all {
        let matches = key.as_ref().map(|key| one.matches_key(key)).transpose();
        let matches = matches.map_err(refused).map_err(of_this)?;
        rows.push(Row { key_matches: matches, ..row(file.display().to_string(), one, now) });
    }
    // Of a chain, or of several CAs in force, the key belongs to one.
    if rows.iter().any(|row| row.key_matches == Some(true)) {
        for row in rows.iter_mut().filter(|row| row.key_matches == Some(false)) {
            row.key_matches = None;
        }
    }
    Ok(rows)
}

async fn of_server(arguments: &Show, now: SystemTime) -> Result<Vec<Row>, Failure> {
    let what = &arguments.what;
    let neither = || {
        let message = format!("`{what}` is not a file, directory or server address");
        Failure::usage(message, "kvasir cert show tls.crt, or kvasir cert show HOST:PORT")
    };
    if !what.contains(':') || PathBuf::from(what).is_absolute() {
        return Err(neither());
    }
    let server = servers::parse("server", what, PORT).map_err(|_| neither())?.swap_remove(0);
    let shown = shown_certificates(&server.authority(), Instant::now() + arguments.timeout).await;
    let shown = shown.map_err(|broken| {
        Failure::new(
            Exit::Unavailable,
            format!("{} presented no certificate: {broken}", server.authority()),
            "check host and port, and whether the node has `tls.dir` set",
        )
    })?;
    let read = |der: &Vec<u8>| {
        Ok(row(server.authority(), &Certificate::from_der(der).map_err(refused)?, now))
    };
    shown.iter().map(read).collect()
}

fn row(source: String, one: &Certificate, now: SystemTime) -> Row {
    let day = DAYS.as_secs() as i64;
    let left = match one.not_after.duration_since(now) {
        Ok(left) => left.as_secs() as i64 / day,
        Err(over) => -1 - over.duration().as_secs() as i64 / day,
    };
    Row {
        source,
        subject: one.subject.clone(),
        issuer: one.issuer.clone(),
        names: one.names.clone(),
        uris: one.uris.clone(),
        is_ca: one.is_ca,
        not_before: written_date(one.not_before),
        not_after: written_date(one.not_after),
        days_left: left,
        valid: (one.not_before..=one.not_after).contains(&now),
        key_matches: None,
    }
}

fn drawn(row: &Row) -> String {
    let listed =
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
    let what = if row.is_ca { " (a CA)" } else { "" };
    let lines = [
        format!("{}{what}", row.source),
        format!("  subject    {}", row.subject),
        format!("  names      {}", listed(&row.names)),
        format!("  URIs       {}", listed(&row.uris)),
        format!("  issuer     {}", row.issuer),
        format!("  valid      {until}"),
        format!("  key        {key}"),
    ];
    lines.iter().map(|line| escaped(line)).collect::<Vec<_>>().join("\n")
}
