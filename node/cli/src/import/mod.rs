//! `kvasir import`: resumable bulk loading that tolerates node failures.
//!
//! The whole file is validated before anything is stored. Lines are then sent concurrently, each
//! with failover until a server acknowledges it or it times out. A state file next to the input
//! records how many lines from the start are acknowledged, so that a killed import resumes there.
//! To bound memory, only a limited number of lines and bytes are sent ahead of the first
//! unacknowledged line.
//!
//! For imports from a running Redis, see `redis/`.

mod acks;
mod check;
mod csv;
mod detect;
mod driver;
mod duplicates;
mod elements;
mod first_record;
mod input;
mod layout;
pub(crate) mod line;
mod prefix;
mod redis;
mod report;
mod run;
pub(crate) mod send;
mod source;
mod start;
mod state;
mod table;
mod text;
mod tsv;
mod unsupported;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, ValueEnum};

use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::{Target, duration};
use input::TextEncoding;
use layout::InputFormat;
pub use redis::RedisOptions;
use state::ImportState;

/// Arguments of `kvasir import`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir import words.tsv
  kvasir import orders.ndjson --bucket orders -w all --concurrency 64
  gunzip -c orders.gz | kvasir import - --bucket orders
  awk '{print $0 \"\\t\" NR}' /usr/share/dict/words > words.tsv && kvasir import words.tsv
  kvasir import redis://cache.internal:6379/0 --dry-run
  KVASIR_SOURCE_PASSWORD=... kvasir import rediss://reader@cache.internal/0 --source-ca ca.crt

The format is detected and reported on standard error:
  - key<TAB>value lines;
  - CSV separated by commas, semicolons, | or tabs;
  - JSON: one object per line, an array of objects, or one object of keys and values.

Objects use the fields that `kvasir export` writes: \"key\" and \"value\" (\"key_b64\" and \"value_b64\"
for binary data), and optionally \"content_type\" and \"expires_ms\" (Unix milliseconds). A \"bucket\"
field overrides --bucket. Expired values are skipped. A value that is not a string is stored as
JSON text with the type application/json. Keys with siblings require --siblings keep.

A header with the columns key and value is recognized; use --columns to select others. CSV without
a header needs --columns 1,2. Blank lines are skipped. Input is UTF-8, or UTF-16 with a byte order
mark, unless --encoding is given, and may be compressed with gzip. The whole file is validated
before anything is stored. For duplicate keys the later line wins.

An interrupted import resumes when run again. Progress is saved in FILE.kvasir-import, which is
removed on completion. Some lines may be sent twice; this leaves no siblings, because equal
values are returned as one. If replicas are given up meanwhile (`kvasir ring recover`,
--accept-loss), the import fails, and starts over when run again.

Writes are blind: an existing, different value remains as a sibling. --overwrite reads each key
first and replaces its values.

--acks FILE records each stored line with its X-Kvasir-Acks response header, as
{\"line\":1,\"bucket\":\"b\",\"key\":\"k\",\"acks\":\"owners=...\"} (\"key_b64\" for binary keys).

Exit code 0 means that every line was acknowledged. Otherwise the error names the first
unacknowledged line.

A URL, redis[s]://[USER[:PASSWORD]@]HOST[:PORT][/DB], names a running Redis or Valkey. Its strings,
hashes, sets, sorted sets, lists and streams are copied with their TTLs, and nothing is written to
it. The bucket must be empty unless --overwrite is given. Progress is saved in
redis-HOST-PORT-DB.kvasir-import. Keys that Kvasir cannot hold or use, such as HyperLogLogs, or
streams in the mode redis, are skipped and listed. The exit code is then 7, as it is for loaded
functions and geospatial indexes. To import an RDB or AOF file, load it into a Redis or Valkey first.")]
pub struct Import {
    /// The file to read, - for standard input, or a redis:// or rediss:// URL
    #[arg(value_name = "FILE|URL", value_parser = PathBufValueParser::new().map(file))]
    pub file: PathBuf,
    /// Bucket for records that do not specify one [default: default; for a URL, redis-DB]
    #[arg(long)]
    pub bucket: Option<String>,
    /// Input format [default: detected]
    #[arg(long, value_enum)]
    pub format: Option<InputFormat>,
    /// CSV separator: one character, or `tab`
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    pub separator: Option<u8>,
    /// Columns or JSON fields for the key and value: two names, or column numbers starting at 1
    #[arg(long, value_name = "KEY,VALUE", value_parser = columns)]
    pub columns: Option<[String; 2]>,
    /// Character encoding, such as windows-1252, utf-16le or shift_jis; `bytes` keeps the raw bytes
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    pub encoding: Option<TextEncoding>,
    /// Maximum number of concurrent writes
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub concurrency: u32,
    /// Write consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub w: Option<String>,
    /// Use a sloppy quorum: count fallback replicas while owners are down [default: the bucket's
    /// setting]
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
    /// Durability required before a replica acknowledges
    #[arg(long, value_name = "MODE", value_parser = ["memory", "periodic", "group", "each"])]
    pub durability: Option<String>,
    /// Read each key first and replace its existing values
    #[arg(long)]
    pub overwrite: bool,
    /// How to handle records with siblings
    #[arg(long, value_enum, default_value_t = Siblings::Refuse)]
    pub siblings: Siblings,
    /// State file for resuming [default: FILE.kvasir-import]
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Append the nodes that acknowledged each key to this file, as NDJSON
    #[arg(long, value_name = "FILE")]
    pub acks: Option<PathBuf>,
    /// Start over instead of resuming an interrupted import
    #[arg(long)]
    pub restart: bool,
    /// How long to retry each record, and to wait for a Redis source
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub timeout: Duration,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
    /// Options for a Redis source
    #[command(flatten)]
    pub redis: RedisOptions,
}

impl Import {
    /// Returns the given options that decide how a file is read.
    fn read_options(&self) -> String {
        let encoding = |encoding| match encoding {
            TextEncoding::Encoded(known) => known.name(),
            TextEncoding::Bytes => "bytes",
        };
        let separator =
            |byte| if byte == b'\t' { "tab".into() } else { format!("'{}'", char::from(byte)) };
        let quoted = |name: &String| shlex::try_quote(name).unwrap_or_default().into_owned();
        let options = [
            self.format.map(|format| format!("--format {}", format.name())),
            self.separator.map(|byte| format!("--separator {}", separator(byte))),
            self.columns
                .as_ref()
                .map(|columns| format!("--columns {}", columns.each_ref().map(quoted).join(","))),
            self.encoding.map(|given| format!("--encoding {}", encoding(given))),
        ];
        Vec::from_iter(options.into_iter().flatten()).join(" ")
    }

    /// Returns the bucket for records that specify none.
    fn bucket(&self) -> &str {
        self.bucket.as_deref().unwrap_or("default")
    }
}

/// The path that `-` stands for.
const STDIN: &str = "/dev/stdin";

fn file(path: PathBuf) -> PathBuf {
    if path.as_os_str() == "-" { STDIN.into() } else { path }
}

fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        [byte] if byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'"' => Ok(*byte),
        b"tab" | b"\\t" => Ok(b'\t'),
        _ => Err("expected `tab`, or one character other than a letter, digit or quote".into()),
    }
}

fn columns(text: &str) -> Result<[String; 2], String> {
    match text.split(',').map(str::trim).collect::<Vec<_>>()[..] {
        [key, value] if !key.is_empty() && !value.is_empty() && key != value => {
            Ok([key.into(), value.into()])
        }
        _ => Err("expected the key column and the value column, separated by a comma".into()),
    }
}

fn parse_encoding(text: &str) -> Result<TextEncoding, String> {
    if text == "bytes" {
        return Ok(TextEncoding::Bytes);
    }
    let encoding = encoding_rs::Encoding::for_label(text.as_bytes());
    encoding
        .map(TextEncoding::Encoded)
        .ok_or_else(|| "unknown encoding; examples are utf-8, utf-16le and windows-1252".into())
}

/// How to handle records with siblings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Siblings {
    /// Fail the import.
    Refuse,
    /// Store all values as siblings.
    Keep,
}

/// Imports a file, or a database of a running Redis.
pub async fn import(arguments: &Import) -> Result<Exit, Failure> {
    if redis::is_url(&arguments.file) {
        return redis::import(arguments).await;
    }
    arguments.redis.reject_for_file()?;
    let state_path =
        arguments.state.clone().unwrap_or_else(|| state::default_path(&arguments.file));
    let metadata =
        std::fs::metadata(&arguments.file).and_then(|metadata| match metadata.is_dir() {
            true => Err(std::io::Error::other("it is a directory")),
            false => Ok(metadata),
        });
    let metadata = metadata.map_err(|error| input::unreadable(&arguments.file, &error))?;
    // Only a regular file with a name can be resumed: a pipe cannot be read again.
    let is_resumable = metadata.is_file() && arguments.file.as_os_str() != STDIN;
    let state_path = is_resumable.then_some(state_path);
    if let Some(path) = arguments.state.as_ref().filter(|_| is_resumable && arguments.restart) {
        crate::state_file::check_discardable::<ImportState>(path)?;
    }
    let earlier = match &state_path {
        Some(path) if !arguments.restart => ImportState::load(path)?,
        _ => None,
    };
    if let (Some(state), Some(path)) = (&earlier, &state_path) {
        state.check(path, &arguments.file, arguments.bucket())?;
        state.check_options(path, &arguments.read_options())?;
    }
    let checked = check::check(arguments)?;
    if let (Some(state), Some(path)) = (&earlier, &state_path) {
        state.check_format(path, checked.format)?;
    }
    let run = run::ImportRun::new(arguments, checked, state_path, earlier).await?;
    let (report, failure) = run.finish().await;
    match arguments.target.output {
        Format::Table => output::print_line(&report.summary_line("pairs"))?,
        Format::Json => output::print_json(&report)?,
    }
    failure.map_or(Ok(Exit::Ok), Err)
}

#[cfg(test)]
mod tests;
