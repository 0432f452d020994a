//! `kvasir bucket`: the settings of buckets, listed, shown and changed.
//!
//! Settings are read from any node; a change is accepted by a majority of them. The node judges what can
//! be changed; these commands ask and draw.

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use kvasir_core::admin_api::routes::fill;
use kvasir_core::admin_api::{BucketAnswer, BucketList};
use kvasir_core::quorum::Level;
use kvasir_core::ring::{BucketSettings, Durability, Mode, SettingsChange};
use serde::de::DeserializeOwned;

use super::Target;
use super::client::{Ask, Client, Repeat, Reply};
use super::failure::{Exit, Failure};
use super::output::{self, Format};

/// Settings of buckets.
#[derive(Debug, Clone, Subcommand)]
pub enum BucketWord {
    /// List declared buckets and the default settings
    List(List),
    /// Show a bucket's effective settings
    Show(Show),
    /// Change a bucket's settings, declaring it if necessary
    Set(Set),
}

/// Where bucket commands send their requests.
#[derive(Debug, Clone, Args)]
pub struct Asked {
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
    /// Request timeout across all servers tried, such as 500ms, 5s or 1m
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = super::duration)]
    pub timeout: Duration,
}

/// Arguments of `kvasir bucket list`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir bucket list
  kvasir bucket list -o json

Buckets do not need to be declared. An unlisted bucket uses the defaults in the first row.")]
pub struct List {
    /// Connection and output options
    #[command(flatten)]
    pub asked: Asked,
}

/// Arguments of `kvasir bucket show`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir bucket show sessions
  kvasir bucket show sessions -o json")]
pub struct Show {
    /// Name of the bucket, 1 to 255 bytes
    pub bucket: String,
    /// Connection and output options
    #[command(flatten)]
    pub asked: Asked,
}

/// Arguments of `kvasir bucket set`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir bucket set sessions --ttl 30m --durability periodic
  kvasir bucket set accounts -w all --sloppy false
  kvasir bucket set sessions --ttl none

Omitted settings are unchanged. The first change declares the bucket, starting from the cluster
defaults. A declaration cannot be removed, and its mode cannot be changed. Servers on
non-loopback addresses require a token (--token-file): the admin token, or that of a user with
the admin permission on the bucket.")]
pub struct Set {
    /// Name of the bucket, 1 to 255 bytes
    pub bucket: String,
    /// Read consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub r: Option<Level>,
    /// Write consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub w: Option<Level>,
    /// Durability required before a replica acknowledges: memory, periodic, group or each
    #[arg(long, value_name = "MODE", value_parser = durability)]
    pub durability: Option<Durability>,
    /// Use a sloppy quorum: count fallback replicas while owners are down
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
    /// Default TTL in whole seconds, such as 30s, 5m or 1h; `none` for no expiry
    #[arg(long, value_name = "DURATION|none", value_parser = ttl)]
    pub ttl: Option<Ttl>,
    /// Conflict resolution: siblings, lastWriteWins, or redis for Redis data. Cannot be changed
    /// once the bucket is declared
    #[arg(long, value_name = "MODE", value_parser = mode)]
    pub mode: Option<Mode>,
    /// Connection and output options
    #[command(flatten)]
    pub asked: Asked,
}

/// A life in seconds, or none for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ttl(pub Option<u64>);

fn ttl(text: &str) -> Result<Ttl, String> {
    if text == "none" {
        return Ok(Ttl(None));
    }
    let life = super::duration(text)?;
    match life.subsec_nanos() {
        0 => Ok(Ttl(Some(life.as_secs()))),
        _ => Err("a bucket's TTL must be a whole number of seconds".to_owned()),
    }
}

/// A word of the settings, as their JSON spells it.
fn word<T: DeserializeOwned>(text: &str, all: &str) -> Result<T, String> {
    serde_json::from_value(text.into()).map_err(|_| format!("expected {all}"))
}

fn durability(text: &str) -> Result<Durability, String> {
    word(text, "memory, periodic, group or each")
}

fn mode(text: &str) -> Result<Mode, String> {
    word(text, "siblings, lastWriteWins or redis")
}

/// Runs one of the bucket commands.
pub async fn run(word: &BucketWord) -> Result<Exit, Failure> {
    match word {
        BucketWord::List(arguments) => list(arguments).await,
        BucketWord::Show(arguments) => show(arguments).await,
        BucketWord::Set(arguments) => set(arguments).await,
    }
}

async fn list(arguments: &List) -> Result<Exit, Failure> {
    let client = arguments.asked.client()?;
    let list: BucketList = read(&client.ask(&Ask::get("/v1/buckets")).await?)?;
    if arguments.asked.target.output == Format::Json {
        output::say_json(&list)?;
        return Ok(Exit::Ok);
    }
    let mut rows = vec![row("(all others)".to_owned(), &list.defaults, "defaults")];
    rows.extend(list.buckets.iter().map(|(name, own)| row(name.to_string(), own, "declared")));
    draw(rows)
}

async fn show(arguments: &Show) -> Result<Exit, Failure> {
    let client = arguments.asked.client()?;
    shown(&arguments.asked, &client.ask(&Ask::get(path(arguments.bucket.as_bytes()))).await?)
}

async fn set(arguments: &Set) -> Result<Exit, Failure> {
    let change = arguments.change();
    if change == SettingsChange::default() {
        return Err(Failure::usage(
            "no setting was given",
            "pass at least one, such as `--ttl 30m`; `kvasir help bucket set` lists them",
        ));
    }
    let body = serde_json::to_vec(&change).map_err(|error| {
        Failure::error(
            format!("the request cannot be encoded as JSON: {error}"),
            "report this as a bug",
        )
    })?;
    let client = arguments.asked.client()?;
    let target = format!(
        "{}?timeout={}ms",
        path(arguments.bucket.as_bytes()),
        client.attempt().as_millis().max(1)
    );
    // The same change again is the same change.
    let ask = Ask {
        method: Method::PUT,
        target,
        headers: vec![("content-type", "application/json".to_owned())],
        body: Bytes::from(body),
        repeat: Repeat::Always,
    };
    shown(&arguments.asked, &client.ask(&ask).await?)
}

impl Asked {
    fn client(&self) -> Result<Client, Failure> {
        self.target.client(self.timeout, false)
    }
}

impl Set {
    fn change(&self) -> SettingsChange {
        let Self { r, w, durability, sloppy, ttl, mode, .. } = *self;
        SettingsChange { r, w, durability, sloppy, ttl: ttl.map(|ttl| ttl.0), mode }
    }
}

/// The path of the settings of a bucket.
pub fn path(bucket: &[u8]) -> String {
    // Slashes are kept in the last name alone, and that is an empty one here.
    fill("/v1/buckets/{bucket}{end}", &[bucket, b""])
}

fn shown(asked: &Asked, reply: &Reply) -> Result<Exit, Failure> {
    let answer: BucketAnswer = read(reply)?;
    if asked.target.output == Format::Json {
        output::say_json(&answer)?;
        return Ok(Exit::Ok);
    }
    let from = if answer.declared { "declared" } else { "defaults" };
    draw(vec![row(answer.bucket.to_string(), &answer.settings, from)])
}

fn read<T: DeserializeOwned>(reply: &Reply) -> Result<T, Failure> {
    if reply.status != 200 {
        return Err(reply.failure());
    }
    serde_json::from_slice(&reply.body).map_err(|error| {
        Failure::error(
            format!("invalid response from {}: {error}", reply.server),
            "check that this is a client port and that `kvasir version` matches the nodes",
        )
    })
}

fn row(name: String, settings: &BucketSettings, from: &str) -> Vec<String> {
    let BucketSettings { r, w, durability, sloppy, ttl, mode } = settings;
    let ttl = ttl.map_or("none".to_owned(), |seconds| {
        let whole = |unit: u64| seconds >= unit && seconds.is_multiple_of(unit);
        match seconds {
            _ if whole(3_600) => format!("{}h", seconds / 3_600),
            _ if whole(60) => format!("{}m", seconds / 60),
            _ => format!("{seconds}s"),
        }
    });
    let spelt = |value: serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let durability = spelt(serde_json::to_value(durability).unwrap_or_default());
    let mode = spelt(serde_json::to_value(mode).unwrap_or_default());
    let (r, w, sloppy) = (r.to_string(), w.to_string(), sloppy.to_string());
    vec![name, r, w, durability, sloppy, ttl, mode, from.to_owned()]
}

fn draw(rows: Vec<Vec<String>>) -> Result<Exit, Failure> {
    let titles = ["BUCKET", "R", "W", "DURABILITY", "SLOPPY", "TTL", "MODE", "SETTINGS"];
    output::say(&output::table(&titles, &[], rows))?;
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_is_whole_seconds_or_none() {
        assert_eq!(ttl("30m"), Ok(Ttl(Some(1_800))));
        assert_eq!(ttl("none"), Ok(Ttl(None)));
        assert_eq!(ttl("1d"), Ok(Ttl(Some(86_400))));
        for bad in ["500ms", "0s", "", "never"] {
            assert!(ttl(bad).is_err(), "{bad}");
        }
        assert_eq!(mode("lastWriteWins"), Ok(Mode::LastWriteWins));
        assert_eq!(durability("each"), Ok(Durability::Each));
        assert!(mode("lww").unwrap_err().contains("siblings, lastWriteWins or redis"));
    }

    #[test]
    fn a_name_stays_one_segment() {
        assert_eq!(path(b"a/b c"), "/v1/buckets/a%2Fb%20c");
        assert_eq!(path(b".."), "/v1/buckets/%2E%2E");
    }

    #[test]
    fn a_row_says_everything() {
        let life = |ttl| BucketSettings { ttl, ..BucketSettings::default() };
        let shown = |ttl| row("b".to_owned(), &life(ttl), "declared")[5].clone();
        assert_eq!(
            [None, Some(59), Some(120), Some(7_200)].map(shown),
            ["none", "59s", "2m", "2h"]
        );
        let row = row("b".to_owned(), &life(None), "defaults");
        assert_eq!(row, ["b", "quorum", "quorum", "group", "true", "none", "siblings", "defaults"]);
    }
}
