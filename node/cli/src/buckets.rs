//! `kvasir bucket`: lists buckets, shows and changes their settings, and clears them.
//!
//! Any node can return the settings, but a change must be accepted by a majority. The node
//! validates changes; these commands only send requests and print the results.

mod defaults;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use kvasir_admin_api::routes::fill;
use kvasir_admin_api::{BucketList, BucketResponse, ClearResponse};
use kvasir_core::quorum::ConsistencyLevel;
use kvasir_core::ring::{AtomicMode, BucketSettings, Durability, Mode, SettingsChange};
use kvasir_core::usage::ClusterUsage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Target;
use super::client::{ApiRequest, Client, Reply, RetryPolicy};
use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::progress::Progress;
use super::sanitize::escaped;

const TITLES: [&str; 9] =
    ["BUCKET", "R", "W", "DURABILITY", "SLOPPY", "TTL", "MODE", "ATOMIC", "SETTINGS"];

/// Settings of buckets.
#[derive(Debug, Clone, Subcommand)]
pub enum BucketCommand {
    /// List buckets with their settings, keys and size
    List(List),
    /// Show a bucket's effective settings
    Show(Show),
    /// Change a bucket's settings, declaring it if necessary
    Set(Set),
    /// Show or change the consistency levels of undeclared buckets
    Defaults(defaults::Defaults),
    /// Remove all keys of a bucket
    Clear(Clear),
}

/// Where bucket commands send their requests.
#[derive(Debug, Clone, Args)]
pub struct RequestOptions {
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
    pub options: RequestOptions,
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
    pub options: RequestOptions,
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
    pub r: Option<ConsistencyLevel>,
    /// Write consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub w: Option<ConsistencyLevel>,
    /// Durability required before a replica acknowledges: memory, periodic, group or each
    #[arg(long, value_name = "MODE", value_parser = durability)]
    pub durability: Option<Durability>,
    /// Use a sloppy quorum: count fallback replicas while owners are down
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
    /// Default TTL in whole seconds, such as 30s, 5m or 1h; `none` for no expiry
    #[arg(long, value_name = "DURATION|none", value_parser = ttl)]
    pub ttl: Option<Ttl>,
    /// Conflict resolution: siblings, lastWriteWins, or redis or serial for Redis data. Cannot be
    /// changed once the bucket is declared
    #[arg(long, value_name = "MODE", value_parser = mode)]
    pub mode: Option<Mode>,
    /// Which writes are linearizable, and so need a majority of the key's owners: off,
    /// conditional or all
    #[arg(long, value_name = "WRITES", value_parser = atomic)]
    pub atomic: Option<AtomicMode>,
    /// Set the mode even if that hides values of keys with siblings
    #[arg(long, requires = "mode")]
    pub force: bool,
    /// Connection and output options
    #[command(flatten)]
    pub options: RequestOptions,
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
    pub options: RequestOptions,
}

/// A TTL in seconds, or `None` for no expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ttl(pub Option<u64>);

fn ttl(text: &str) -> Result<Ttl, String> {
    if text == "none" {
        return Ok(Ttl(None));
    }
    let duration = super::duration(text)?;
    match duration.subsec_nanos() {
        0 => Ok(Ttl(Some(duration.as_secs()))),
        _ => Err("a bucket's TTL must be a whole number of seconds".to_owned()),
    }
}

fn parse_enum<T: DeserializeOwned>(text: &str, expected: &str) -> Result<T, String> {
    serde_json::from_value(text.into()).map_err(|_| format!("expected {expected}"))
}

fn durability(text: &str) -> Result<Durability, String> {
    parse_enum(text, "memory, periodic, group or each")
}

fn mode(text: &str) -> Result<Mode, String> {
    parse_enum(text, "siblings, lastWriteWins, redis or serial")
}

fn atomic(text: &str) -> Result<AtomicMode, String> {
    parse_enum(text, "off, conditional or all")
}

pub async fn run(command: &BucketCommand) -> Result<Exit, Failure> {
    match command {
        BucketCommand::List(arguments) => list(arguments).await,
        BucketCommand::Show(arguments) => show(arguments).await,
        BucketCommand::Set(arguments) => set(arguments).await,
        BucketCommand::Defaults(arguments) => defaults::run(arguments).await,
        BucketCommand::Clear(arguments) => clear(arguments).await,
    }
}

/// The output of `kvasir bucket list -o json`.
#[derive(Serialize)]
struct ListOutput {
    #[serde(flatten)]
    list: BucketList,
    usage: Option<ClusterUsage>,
}

/// Fetches key counts and sizes. Returns `None` on any error.
async fn usage(client: &Client) -> Option<ClusterUsage> {
    let target =
        format!("/v1/usage?timeout={}ms", client.server_timeout().as_millis().clamp(2, 4_000) / 2);
    parse_reply(&client.send(&ApiRequest::get(target)).await.ok()?).ok()
}

async fn list(arguments: &List) -> Result<Exit, Failure> {
    let client = arguments.options.client()?;
    let list: BucketList = parse_reply(&client.send(&ApiRequest::get("/v1/buckets")).await?)?;
    let usage = usage(&client).await;
    if arguments.options.target.output == Format::Json {
        output::print_json(&ListOutput { list, usage })?;
        return Ok(Exit::Ok);
    }
    let mut rows = vec![row("(all others)".to_owned(), &list.defaults, "defaults")];
    for name in BTreeSet::from_iter(
        list.buckets.keys().chain(usage.iter().flat_map(|usage| usage.buckets.keys())),
    ) {
        let (settings, source) = list
            .buckets
            .get(name)
            .map_or((&list.defaults, "defaults"), |declared| (declared, "declared"));
        let counts =
            usage.as_ref().map(|usage| usage.buckets.get(name).copied().unwrap_or_default());
        let counts = counts.map_or(vec!["-".to_owned(); 2], |counts| {
            vec![output::grouped(counts.keys), output::bytes(counts.bytes)]
        });
        rows.push([row(name.to_string(), settings, source), counts].concat());
    }
    output::print_line(&output::table(&[&TITLES[..], &["KEYS", "SIZE"]].concat(), &[9, 10], rows))?;
    if !usage.is_some_and(|usage| usage.complete) {
        eprintln!(
            "warning: counts are incomplete: nodes are down or still counting, or there are thousands of buckets"
        );
    }
    Ok(Exit::Ok)
}

async fn clear(Clear { bucket, yes, options }: &Clear) -> Result<Exit, Failure> {
    let (client, name) = (options.client()?, bucket.escape_debug());
    if !yes {
        let list: BucketList = parse_reply(&client.send(&ApiRequest::get("/v1/buckets")).await?)?;
        let keys = usage(&client)
            .await
            .filter(|usage| usage.complete)
            .and_then(|mut usage| usage.buckets.remove(bucket.as_bytes()));
        let keys = keys.map_or(String::new(), |usage| format!(" {}", output::grouped(usage.keys)));
        let cluster = format!(" in cluster {}", list.cluster);
        if !output::confirm(&format!(
            "remove all{keys} keys of bucket `{name}`{cluster}? This cannot be undone."
        ))? {
            eprintln!("nothing was changed");
            return Ok(Exit::Error);
        }
    }
    let (mut total, mut progress, started) =
        (ClearResponse::default(), Progress::new(), Instant::now());
    loop {
        let cursor = total.next.map_or(String::new(), |next| format!("&cursor={next}"));
        let target = format!(
            "{}/clear?timeout={}ms{cursor}",
            path(bucket.as_bytes()),
            client.server_timeout().as_millis().max(1)
        );
        let step: ClearResponse = parse_reply(
            &client.send(&ApiRequest { method: Method::POST, ..ApiRequest::get(target) }).await?,
        )?;
        total = ClearResponse { keys: total.keys + step.keys, ..step };
        let Some(next) = &total.next else { break };
        let fraction_done = u64::from_str_radix(next, 16).unwrap_or(0) as f64 / u64::MAX as f64;
        progress.show(fraction_done, started.elapsed(), || {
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
    match options.target.output {
        Format::Json => output::print_json(&total)?,
        Format::Table => output::print_line(&format!(
            "bucket `{name}` is cleared; keys removed: {}",
            output::grouped(total.keys)
        ))?,
    }
    Ok(Exit::Ok)
}

async fn show(arguments: &Show) -> Result<Exit, Failure> {
    let client = arguments.options.client()?;
    print_settings(
        &arguments.options,
        &client.send(&ApiRequest::get(path(arguments.bucket.as_bytes()))).await?,
    )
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
    let client = arguments.options.client()?;
    let target = format!(
        "{}?timeout={}ms{}",
        path(arguments.bucket.as_bytes()),
        client.server_timeout().as_millis().max(1),
        if arguments.force { "&force=true" } else { "" }
    );
    // A settings change is idempotent, so it is always safe to retry.
    let request = ApiRequest {
        method: Method::PUT,
        target,
        headers: vec![("content-type", "application/json".to_owned())],
        body: Bytes::from(body),
        retry: RetryPolicy::Always,
    };
    let reply = client.send(&request).await?;
    if let Some(warning) = parse_reply::<ChangeResponse>(&reply)?.warning {
        eprintln!("warning: {}", escaped(&warning));
    }
    print_settings(&arguments.options, &reply)
}

/// The part of the response to a settings change that [`BucketResponse`] omits.
#[derive(Deserialize)]
struct ChangeResponse {
    warning: Option<String>,
}

impl RequestOptions {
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

/// Returns the URL path of a bucket's settings.
pub fn path(bucket: &[u8]) -> String {
    // `fill` leaves slashes unescaped in the last parameter, so add an empty one after the bucket.
    fill("/v1/buckets/{bucket}{end}", &[bucket, b""])
}

fn print_settings(options: &RequestOptions, reply: &Reply) -> Result<Exit, Failure> {
    let response: BucketResponse = parse_reply(reply)?;
    if options.target.output == Format::Json {
        output::print_json(&response)?;
        return Ok(Exit::Ok);
    }
    let source = if response.declared { "declared" } else { "defaults" };
    output::print_line(&output::table(
        &TITLES,
        &[],
        vec![row(response.bucket.to_string(), &response.settings, source)],
    ))?;
    Ok(Exit::Ok)
}

fn parse_reply<T: DeserializeOwned>(reply: &Reply) -> Result<T, Failure> {
    if reply.status != 200 {
        return Err(Failure::from(reply));
    }
    serde_json::from_slice(&reply.body).map_err(|error| {
        Failure::error(
            format!("invalid response from {}: {error}", reply.server),
            "check that this is a client port and that `kvasir version` matches the nodes",
        )
    })
}

fn row(name: String, settings: &BucketSettings, source: &str) -> Vec<String> {
    let BucketSettings { r, w, durability, sloppy, ttl, mode, atomic } = settings;
    let ttl = ttl.map_or("none".to_owned(), |seconds| {
        let is_whole_multiple = |unit: u64| seconds >= unit && seconds.is_multiple_of(unit);
        match seconds {
            _ if is_whole_multiple(3_600) => format!("{}h", seconds / 3_600),
            _ if is_whole_multiple(60) => format!("{}m", seconds / 60),
            _ => format!("{seconds}s"),
        }
    });
    let as_string = |value: serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let durability = as_string(serde_json::to_value(durability).unwrap_or_default());
    let mode = as_string(serde_json::to_value(mode).unwrap_or_default());
    let atomic = as_string(serde_json::to_value(atomic).unwrap_or_default());
    let (r, w, sloppy) = (r.to_string(), w.to_string(), sloppy.to_string());
    vec![name, r, w, durability, sloppy, ttl, mode, atomic, source.to_owned()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_parses_whole_seconds_or_none() {
        assert_eq!(ttl("30m"), Ok(Ttl(Some(1_800))));
        assert_eq!(ttl("none"), Ok(Ttl(None)));
        assert_eq!(ttl("1d"), Ok(Ttl(Some(86_400))));
        for bad in ["500ms", "0s", "", "never"] {
            assert!(ttl(bad).is_err(), "{bad}");
        }
        assert_eq!(mode("lastWriteWins"), Ok(Mode::LastWriteWins));
        assert_eq!(durability("each"), Ok(Durability::Each));
        assert!(mode("lww").unwrap_err().contains("siblings, lastWriteWins, redis or serial"));
    }

    #[test]
    fn bucket_name_is_escaped_as_one_path_segment() {
        assert_eq!(path(b"a/b c"), "/v1/buckets/a%2Fb%20c");
        assert_eq!(path(b".."), "/v1/buckets/%2E%2E");
    }

    #[test]
    fn bucket_row_shows_every_setting() {
        let with_ttl = |ttl| BucketSettings { ttl, ..BucketSettings::default() };
        let ttl_cell = |ttl| row("b".to_owned(), &with_ttl(ttl), "declared")[5].clone();
        assert_eq!(
            [None, Some(59), Some(120), Some(7_200)].map(ttl_cell),
            ["none", "59s", "2m", "2h"]
        );
        let row = row("b".to_owned(), &with_ttl(None), "defaults");
        assert_eq!(
            row,
            ["b", "quorum", "quorum", "group", "true", "none", "siblings", "off", "defaults"]
        );
    }
}
