//! `kvasir bucket`: lists buckets, shows and changes their settings, and clears them.
//!
//! Settings are read from any node; a change is accepted by a majority of them. The node judges what can
//! be changed; these commands ask and draw.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use kvasir_core::admin_api::routes::fill;
use kvasir_core::admin_api::{BucketAnswer, BucketList, Cleared};
use kvasir_core::quorum::Level;
use kvasir_core::ring::{Atomic, BucketSettings, Durability, Mode, SettingsChange};
use kvasir_core::usage::ClusterUsage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Target;
use super::client::{Ask, Client, Repeat, Reply};
use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::progress::Progress;
use super::sanitize::escaped;

const TITLES: [&str; 9] =
    ["BUCKET", "R", "W", "DURABILITY", "SLOPPY", "TTL", "MODE", "ATOMIC", "SETTINGS"];

/// Settings of buckets.
#[derive(Debug, Clone, Subcommand)]
pub enum BucketWord {
    /// List buckets with their settings, keys and size
    List(List),
    /// Show a bucket's effective settings
    Show(Show),
    /// Change a bucket's settings, declaring it if necessary
    Set(Set),
    /// Remove all keys of a bucket
    Clear(Clear),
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

Buckets do not need to be declared. An unlisted bucket is empty and uses the defaults in the first
row. SIZE is that of one replica before compression, with deleted keys that are not yet reclaimed.")]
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
  kvasir bucket set sessions --mode lastWriteWins --ttl 30m --durability periodic
  kvasir bucket set accounts -w all --sloppy false
  kvasir bucket set sessions --ttl none
  kvasir bucket set redis-0 --atomic conditional

Omitted settings are unchanged. The first change declares the bucket, starting from the cluster
defaults. A declaration cannot be removed, and its mode cannot be changed, so pass --mode with the
first change. Servers on non-loopback addresses require a token (--token-file): the admin token,
or that of a user with the admin permission on the bucket.")]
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
    /// Which writes are linearizable, and so need a majority of the key's owners: off,
    /// conditional or all
    #[arg(long, value_name = "WRITES", value_parser = atomic)]
    pub atomic: Option<Atomic>,
    /// Set the mode even if that hides values of keys with siblings
    #[arg(long, requires = "mode")]
    pub force: bool,
    /// Connection and output options
    #[command(flatten)]
    pub asked: Asked,
}

/// Arguments of `kvasir bucket clear`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir bucket clear sessions
  kvasir bucket clear sessions --yes
This cannot be undone. The bucket keeps its settings, and its disk space returns in the
background. Servers on non-loopback addresses require a token (--token-file): the admin token,
or that of a user with the admin and write permissions on the bucket.")]
pub struct Clear {
    /// Name of the bucket, 1 to 255 bytes
    pub bucket: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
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

fn atomic(text: &str) -> Result<Atomic, String> {
    word(text, "off, conditional or all")
}

/// Runs one of the bucket commands.
pub async fn run(word: &BucketWord) -> Result<Exit, Failure> {
    match word {
        BucketWord::List(arguments) => list(arguments).await,
        BucketWord::Show(arguments) => show(arguments).await,
        BucketWord::Set(arguments) => set(arguments).await,
        BucketWord::Clear(arguments) => clear(arguments).await,
    }
}

/// The output of `kvasir bucket list -o json`.
#[derive(Serialize)]
struct Listed {
    #[serde(flatten)]
    list: BucketList,
    usage: Option<ClusterUsage>,
}

/// None if the node cannot count, as one of 0.6.
async fn usage(client: &Client) -> Option<ClusterUsage> {
    let target =
        format!("/v1/usage?timeout={}ms", client.attempt().as_millis().clamp(2, 4_000) / 2);
    read(&client.ask(&Ask::get(target)).await.ok()?).ok()
}

async fn list(arguments: &List) -> Result<Exit, Failure> {
    let client = arguments.asked.client()?;
    let list: BucketList = read(&client.ask(&Ask::get("/v1/buckets")).await?)?;
    let usage = usage(&client).await;
    if arguments.asked.target.output == Format::Json {
        output::say_json(&Listed { list, usage })?;
        return Ok(Exit::Ok);
    }
    let mut rows = vec![row("(all others)".to_owned(), &list.defaults, "defaults")];
    for name in BTreeSet::from_iter(
        list.buckets.keys().chain(usage.iter().flat_map(|usage| usage.buckets.keys())),
    ) {
        let (settings, from) =
            list.buckets.get(name).map_or((&list.defaults, "defaults"), |own| (own, "declared"));
        let counts =
            usage.as_ref().map(|usage| usage.buckets.get(name).copied().unwrap_or_default());
        let counts = counts.map_or(vec!["-".to_owned(); 2], |counts| {
            vec![output::grouped(counts.keys), output::bytes(counts.bytes)]
        });
        rows.push([row(name.to_string(), settings, from), counts].concat());
    }
    output::say(&output::table(&[&TITLES[..], &["KEYS", "SIZE"]].concat(), &[9, 10], rows))?;
    if !usage.is_some_and(|usage| usage.complete) {
        eprintln!(
            "warning: counts are incomplete: nodes are down, still counting or older than 0.7, or there are thousands of buckets"
        );
    }
    Ok(Exit::Ok)
}

async fn clear(Clear { bucket, yes, asked }: &Clear) -> Result<Exit, Failure> {
    let (client, name) = (asked.client()?, bucket.escape_debug());
    if !yes {
        let list: BucketList = read(&client.ask(&Ask::get("/v1/buckets")).await?)?;
        let keys = usage(&client)
            .await
            .filter(|usage| usage.complete)
            .and_then(|mut usage| usage.buckets.remove(bucket.as_bytes()));
        let keys = keys.map_or(String::new(), |usage| format!(" {}", output::grouped(usage.keys)));
        let cluster =
            list.cluster.map_or(String::new(), |cluster| format!(" in cluster {cluster}"));
        if !output::confirm(&format!(
            "remove all{keys} keys of bucket `{name}`{cluster}? This cannot be undone."
        ))? {
            eprintln!("nothing was changed");
            return Ok(Exit::Error);
        }
    }
    let (mut total, mut progress, started) = (Cleared::default(), Progress::new(), Instant::now());
    loop {
        let cursor = total.next.map_or(String::new(), |next| format!("&cursor={next}"));
        let target = format!(
            "{}/clear?timeout={}ms{cursor}",
            path(bucket.as_bytes()),
            client.attempt().as_millis().max(1)
        );
        let step: Cleared =
            read(&client.ask(&Ask { method: Method::POST, ..Ask::get(target) }).await?)?;
        total = Cleared { keys: total.keys + step.keys, ..step };
        let Some(next) = &total.next else { break };
        let share = u64::from_str_radix(next, 16).unwrap_or(0) as f64 / u64::MAX as f64;
        progress.show(share, started.elapsed(), || {
            format!("{} keys deleted one by one", output::grouped(total.keys))
        });
    }
    progress.end();
    for node in &total.unconfirmed {
        eprintln!(
            "warning: node {:.8} is unreachable; until it is back, writes that it acknowledges below the bucket's write level are cleared too",
            node.to_string()
        );
    }
    match asked.target.output {
        Format::Json => output::say_json(&total)?,
        Format::Table => output::say(&format!(
            "bucket `{name}` is cleared; keys removed: {}",
            output::grouped(total.keys)
        ))?,
    }
    Ok(Exit::Ok)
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
        "{}?timeout={}ms{}",
        path(arguments.bucket.as_bytes()),
        client.attempt().as_millis().max(1),
        if arguments.force { "&force=true" } else { "" }
    );
    // The same change again is the same change.
    let ask = Ask {
        method: Method::PUT,
        target,
        headers: vec![("content-type", "application/json".to_owned())],
        body: Bytes::from(body),
        repeat: Repeat::Always,
    };
    let reply = client.ask(&ask).await?;
    if let Some(warning) = read::<Changed>(&reply)?.warning {
        eprintln!("warning: {}", escaped(&warning));
    }
    shown(&arguments.asked, &reply)
}

/// What the response to a change has besides the settings.
#[derive(Deserialize)]
struct Changed {
    warning: Option<String>,
}

impl Asked {
    fn client(&self) -> Result<Client, Failure> {
        self.target.client(self.timeout, false)
    }
}

impl Set {
    fn change(&self) -> SettingsChange {
        let Self { r, w, durability, sloppy, ttl, mode, atomic, .. } = *self;
        SettingsChange { r, w, durability, sloppy, ttl: ttl.map(|ttl| ttl.0), mode, atomic }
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
    output::say(&output::table(
        &TITLES,
        &[],
        vec![row(answer.bucket.to_string(), &answer.settings, from)],
    ))?;
    Ok(Exit::Ok)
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
    let BucketSettings { r, w, durability, sloppy, ttl, mode, atomic } = settings;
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
    let atomic = spelt(serde_json::to_value(atomic).unwrap_or_default());
    let (r, w, sloppy) = (r.to_string(), w.to_string(), sloppy.to_string());
    vec![name, r, w, durability, sloppy, ttl, mode, atomic, from.to_owned()]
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
        assert_eq!(
            row,
            ["b", "quorum", "quorum", "group", "true", "none", "siblings", "off", "defaults"]
        );
    }
}
