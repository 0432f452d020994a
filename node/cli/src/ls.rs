//! `kvasir ls`: lists the keys of a bucket, one per line, in hash order.

use std::io::Write;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use serde::Serialize;

use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::pages::{ListQuery, ListedKey, page};
use super::{Target, duration, owners};

const PAGE_KEYS: u64 = 1_000;
/// Widest key that the table shows, in characters.
const KEY_WIDTH: usize = 200;

/// Arguments of `kvasir ls`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir ls default
  kvasir ls default --prefix cart/ --limit 20
  kvasir ls default --conflicts
  kvasir ls default -o json | jq -r .key

Keys are listed in hash order. A key that exists throughout appears once; a key written or
deleted during the listing may or may not appear. -o json prints one object per line, with
key_b64 for binary keys.

If too few owners of some partition respond, it stops there and exits with 4; `--sloppy true` goes
on. A listing reads the whole bucket, whatever the prefix.")]
pub struct Ls {
    /// Name of the bucket, 1 to 255 bytes
    pub bucket: String,
    /// Include only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
    /// Include only keys with several concurrent values (siblings)
    #[arg(long)]
    pub conflicts: bool,
    /// Maximum number of keys [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Read consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub r: Option<String>,
    /// Count fallback replicas while owners are down, although keys may then be missing
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
    /// Timeout per 1,000 keys, across all servers tried
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub timeout: Duration,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
}

#[derive(Serialize)]
struct Row<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    siblings: u64,
    bytes: u64,
}

pub async fn ls(arguments: &Ls) -> Result<Exit, Failure> {
    let client = arguments.target.client(arguments.timeout, false)?;
    let query = ListQuery {
        bucket: Some(arguments.bucket.clone()),
        part: None,
        prefix: arguments.prefix.clone(),
        r: arguments.r.clone(),
        sloppy: arguments.sloppy,
        values: false,
    };
    let (mut remaining, mut cursor) = (arguments.limit.unwrap_or(u64::MAX), None);
    let (mut has_header, mut has_warned, mut has_gaps) = (false, false, false);
    loop {
        let limit = if arguments.conflicts { PAGE_KEYS } else { remaining.min(PAGE_KEYS) };
        let mut page = page(&client, &query, cursor.as_deref(), limit).await?;
        page.keys.retain(|key| !arguments.conflicts || key.siblings > 1);
        page.keys.truncate(remaining.min(PAGE_KEYS) as usize);
        page.warn_of_fallbacks(&mut has_warned);
        has_gaps |= page.lacks_owners();
        remaining = remaining.saturating_sub(page.keys.len() as u64);
        let mut text = String::new();
        if arguments.target.output == Format::Table && !page.keys.is_empty() && !has_header {
            has_header = true;
            text += &format!("{:>8}  {:>14}  KEY\n", "SIBLINGS", "BYTES");
        }
        for key in &page.keys {
            text += &format_line(key, arguments.target.output)?;
        }
        if !write_stdout(&text)? {
            return Ok(Exit::Ok);
        }
        cursor = page.next;
        if cursor.is_none() || remaining == 0 {
            break;
        }
    }
    match has_gaps {
        true => Err(owners::unreachable("some partitions", "the listing is incomplete")),
        false => Ok(Exit::Ok),
    }
}

fn format_line(listed: &ListedKey, format: Format) -> Result<String, Failure> {
    let (key, siblings, bytes) = (listed.key()?, listed.siblings, listed.bytes);
    if format == Format::Table {
        let shown = output::preview(&key, KEY_WIDTH);
        return Ok(format!("{siblings:>8}  {:>14}  {shown}\n", output::grouped(bytes)));
    }
    let text = std::str::from_utf8(&key).ok();
    let key_b64 = text.is_none().then(|| BASE64_STANDARD.encode(&key));
    let row = serde_json::to_string(&Row { key: text, key_b64, siblings, bytes });
    let row = row.map_err(|e| {
        Failure::error(format!("a key cannot be encoded as JSON: {e}"), "use `-o table`")
    })?;
    Ok(row + "\n")
}

/// Writes to standard output. Returns false if the reader has closed the pipe.
fn write_stdout(text: &str) -> Result<bool, Failure> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::error(
            format!("standard output cannot be written: {error}"),
            "check what the output is redirected to, and whether its disk is full",
        )),
    }
}
