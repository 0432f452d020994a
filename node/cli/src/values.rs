//! `kvasir put`, `get` and `del`: commands for a single key.
//!
//! `put` and `del` print the causal context of the new version, so that a shell can chain writes.
//! `get` prints the raw value, without adding a newline.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use hyper::Method;
use hyper::header::{CONTENT_TYPE, ETAG, LAST_MODIFIED};
use serde_json::json;

use kvasir_core::limits::VALUE_HARD_MAX_BYTES;
use kvasir_core::version::Token;

use super::client::{ApiRequest, Reply, RetryPolicy};
use super::failure::{Exit, Failure};
use super::output::{self, Format};
use super::{Target, owners, siblings};

pub(crate) const CONTEXT_HEADER: &str = "x-kvasir-context";
const ACKS_HEADER: &str = "x-kvasir-acks";
const REPLICAS_HEADER: &str = "x-kvasir-replicas";
pub(crate) const TTL_HEADER: &str = "x-kvasir-ttl";

/// Options of all single-key commands.
#[derive(Debug, Clone, Args)]
pub struct KeyArgs {
    /// Name of the bucket, 1 to 255 bytes; needs no declaration
    pub bucket: String,
    /// The key, 1 to 4096 bytes; may contain slashes
    pub key: String,
    /// Connection and output options
    #[command(flatten)]
    pub target: Target,
    /// Request timeout across all servers tried, such as 500ms, 5s or 1m
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = super::duration)]
    pub timeout: Duration,
    /// Use a sloppy quorum: count fallback replicas while owners are down [default: the bucket's
    /// setting, but not to report a key as missing]
    #[arg(long, value_name = "true|false")]
    pub sloppy: Option<bool>,
}

/// Options of writes.
#[derive(Debug, Clone, Args)]
pub struct WriteArgs {
    /// Causal context from an earlier read or write, or @FILE to read it from a file
    #[arg(long, value_name = "CONTEXT|@FILE")]
    pub context: Option<String>,
    /// Write consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub w: Option<String>,
    /// Durability required before a replica acknowledges
    #[arg(long, value_name = "MODE", value_parser = ["memory", "periodic", "group", "each"])]
    pub durability: Option<String>,
}

/// Conditions of writes.
#[derive(Debug, Clone, Default, Args)]
pub struct Conditions {
    /// Write only if the key has this ETag, as `get -o json` shows it; `*`: if it exists
    #[arg(long, value_name = "ETAG|*", value_parser = parse_etag)]
    pub if_match: Option<String>,
    /// Write only if the key does not have this ETag; `*`: if it does not exist
    #[arg(long, value_name = "ETAG|*", value_parser = parse_etag)]
    pub if_none_match: Option<String>,
}

/// Converts an ETag to its header form, restoring quotes that a shell may have removed.
fn parse_etag(text: &str) -> Result<String, String> {
    match text.trim().trim_matches('"') {
        "*" => Ok("*".to_owned()),
        tag if !tag.is_empty()
            && tag.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') =>
        {
            Ok(format!("\"{tag}\""))
        }
        _ => Err("expected `*`, or the etag of `kvasir get -o json`".to_owned()),
    }
}

impl Conditions {
    fn headers(&self) -> Vec<(&'static str, String)> {
        let both = [("if-match", &self.if_match), ("if-none-match", &self.if_none_match)];
        both.into_iter().filter_map(|(name, tag)| Some((name, tag.clone()?))).collect()
    }

    fn retry_policy(&self, method: &Method) -> RetryPolicy {
        RetryPolicy::for_write(method, !self.headers().is_empty())
    }
}

/// Arguments of `kvasir put`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir put default cart/42 milk
  kvasir put default photo - --content-type image/png < photo.png
  CONTEXT=$(kvasir put default cart/42 milk)
  kvasir put default cart/42 milk,eggs --context \"$CONTEXT\"
  kvasir put default leader node-7 --if-none-match '*' --ttl 30s

Prints the causal context of the write. Without --context the write is blind: existing values
remain as siblings, and the next get returns all of them. A put may be sent twice if a server
does not respond; equal values are returned as one.

With a condition the write is a compare-and-set. It is never sent twice, and exits with 6 if the
condition does not hold. `-o json` shows the new ETag.")]
pub struct Put {
    /// Bucket and key
    #[command(flatten)]
    pub key: KeyArgs,
    /// The value; read from standard input if `-` or omitted
    #[arg(value_name = "VALUE|-", allow_hyphen_values = true)]
    pub value: Option<String>,
    /// Causal context, consistency level and durability
    #[command(flatten)]
    pub write: WriteArgs,
    /// Compare-and-set
    #[command(flatten)]
    pub conditions: Conditions,
    /// Time to live, such as 30s, 5m or 1h [default: the bucket's setting]
    #[arg(long, value_name = "DURATION", value_parser = super::duration)]
    pub ttl: Option<Duration>,
    /// Media type to store with the value
    #[arg(long, value_name = "TYPE", value_parser = super::media_type)]
    pub content_type: Option<String>,
}

/// Arguments of `kvasir get`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir get default cart/42
  kvasir get default cart/42 -r all -o json     includes the remaining TTL
  kvasir get default cart/42 --context-to context && kvasir put default cart/42 tea --context @context

Exits with 3 if the key is not found, and with 4 if too few owners responded to know that.
Exits with 5 if the key has siblings; they are listed, with the command that resolves them.")]
pub struct Get {
    /// Bucket and key
    #[command(flatten)]
    pub key: KeyArgs,
    /// Read consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub r: Option<String>,
    /// Read only the sibling with this vtag
    #[arg(long, value_name = "VTAG")]
    pub vtag: Option<String>,
    /// Save the causal context to this file, for `--context @FILE`
    #[arg(long, value_name = "FILE")]
    pub context_to: Option<std::path::PathBuf>,
}

/// Arguments of `kvasir del`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir del default cart/42
  kvasir del default cart/42 --context @context
  kvasir del default leader --if-match 5b1f0c9a7e3d2841

With --context, only the values that the causal context covers are deleted; concurrent writes
survive. Without it, the node first reads at quorum and deletes what it finds. Deleting a
missing key succeeds. Exits with 6 if a condition does not hold.")]
pub struct Del {
    /// Bucket and key
    #[command(flatten)]
    pub key: KeyArgs,
    /// Causal context, consistency level and durability
    #[command(flatten)]
    pub write: WriteArgs,
    /// Compare-and-set
    #[command(flatten)]
    pub conditions: Conditions,
}

pub async fn put(arguments: &Put) -> Result<Exit, Failure> {
    let value = read_value(arguments.value.as_deref())?;
    let client = arguments.key.target.client(arguments.key.timeout, false)?;
    let mut query = arguments.key.query(client.server_timeout());
    query.add_write(&arguments.write);
    query.add("ttl", arguments.ttl.map(|ttl| format!("{}ms", ttl.as_millis())));
    let mut headers = arguments.write.headers()?;
    headers.extend(arguments.content_type.clone().map(|kind| ("content-type", kind)));
    headers.extend(arguments.conditions.headers());
    let (target, retry) =
        (query.target(&arguments.key), arguments.conditions.retry_policy(&Method::PUT));
    let request = ApiRequest { method: Method::PUT, target, headers, body: value, retry };
    print_write_result(&arguments.key, client.send(&request).await?)
}

pub async fn del(arguments: &Del) -> Result<Exit, Failure> {
    let client = arguments.key.target.client(arguments.key.timeout, false)?;
    let mut query = arguments.key.query(client.server_timeout());
    query.add_write(&arguments.write);
    let mut headers = arguments.write.headers()?;
    headers.extend(arguments.conditions.headers());
    let (target, retry) =
        (query.target(&arguments.key), arguments.conditions.retry_policy(&Method::DELETE));
    let request = ApiRequest { method: Method::DELETE, target, headers, body: Bytes::new(), retry };
    let reply = client.send(&request).await?;
    // Without a context, a delete removes only what it finds.
    let acks = reply.header(ACKS_HEADER).filter(|_| arguments.write.context.is_none());
    if acks.is_some_and(|acks| acks.starts_with("owners=;")) {
        return Err(Failure::new(
            Exit::Unavailable,
            "no owner of the key responded, so its values may survive the delete",
            "delete it again when they are back",
        ));
    }
    if acks.is_some_and(|acks| !acks.contains("standins=;")) {
        eprintln!(
            "warning: too few owners of the key responded, so the values that the others hold may survive; delete it again when they are back"
        );
    }
    print_write_result(&arguments.key, reply)
}

pub async fn get(arguments: &Get) -> Result<Exit, Failure> {
    let client = arguments.key.target.client(arguments.key.timeout, false)?;
    let mut query = arguments.key.query(client.server_timeout());
    query.add("r", arguments.r.clone());
    query.add("vtag", arguments.vtag.clone());
    let reply = client.send(&ApiRequest::get(query.target(&arguments.key))).await?;
    arguments.key.check_owners(&reply)?;
    if let (Some(path), Some(token)) = (&arguments.context_to, reply.header(CONTEXT_HEADER)) {
        save_context(path, token)?;
    }
    match reply.status {
        200 => print_value(arguments, &reply),
        300 => print_siblings(arguments, &reply),
        404 if reply.is_problem("not_found") => {
            let KeyArgs { bucket, key, .. } = &arguments.key;
            Err(Failure::new(
                Exit::NotFound,
                format!("nothing is stored under {bucket}/{key}"),
                format!(
                    "check the name, or inspect the replicas: {}",
                    siblings::suggest("where", &[bucket, key], &[], &arguments.key.target.server)
                ),
            ))
        }
        _ => Err(Failure::from(&reply)),
    }
}

fn print_value(arguments: &Get, reply: &Reply) -> Result<Exit, Failure> {
    if arguments.key.target.output == Format::Table {
        output::write_out(&reply.body)?;
        return Ok(Exit::Ok);
    }
    output::print_json(&json!({
        "bucket": arguments.key.bucket,
        "key": arguments.key.key,
        "value_b64": encode_base64(&reply.body),
        "content_type": reply.header(CONTENT_TYPE.as_str()),
        "etag": reply.header(ETAG.as_str()),
        "modified": reply.header(LAST_MODIFIED.as_str()),
        "ttl": reply.header(TTL_HEADER),
        "context": reply.header(CONTEXT_HEADER),
        "replicas": reply.header(REPLICAS_HEADER),
        "owners": reply.header(owners::HEADER),
        "server": reply.server,
    }))?;
    Ok(Exit::Ok)
}

fn print_siblings(arguments: &Get, reply: &Reply) -> Result<Exit, Failure> {
    let KeyArgs { bucket, key, target, .. } = &arguments.key;
    let siblings = siblings::parse(&reply.body)?;
    match target.output {
        Format::Table => output::print_line(&siblings::render_table(&siblings))?,
        Format::Json => output::print_json(&json!({
            "bucket": bucket,
            "key": key,
            "siblings": siblings,
            "context": reply.header(CONTEXT_HEADER),
            "replicas": reply.header(REPLICAS_HEADER),
            "owners": reply.header(owners::HEADER),
            "server": reply.server,
        }))?,
    }
    Err(siblings::conflict(
        (bucket, key),
        &target.server,
        siblings.len(),
        reply.header(CONTEXT_HEADER),
    ))
}

fn print_write_result(key: &KeyArgs, reply: Reply) -> Result<Exit, Failure> {
    if !matches!(reply.status, 200 | 204) {
        return Err(Failure::from(&reply));
    }
    let token = reply.header(CONTEXT_HEADER);
    match key.target.output {
        Format::Table => output::print_line(token.unwrap_or_default())?,
        Format::Json => output::print_json(&json!({
            "bucket": key.bucket,
            "key": key.key,
            "context": token,
            "acks": reply.header(ACKS_HEADER),
            "etag": reply.header(ETAG.as_str()),
            "server": reply.server,
            "retries": reply.retries,
        }))?,
    }
    Ok(Exit::Ok)
}

fn encode_base64(value: &[u8]) -> String {
    use base64::Engine;
    base64::prelude::BASE64_STANDARD.encode(value)
}

/// Reads the value from the argument or from standard input.
fn read_value(argument: Option<&str>) -> Result<Bytes, Failure> {
    let value = match argument {
        Some(text) if text != "-" => Bytes::copy_from_slice(text.as_bytes()),
        _ => {
            let mut value = Vec::new();
            let limit = VALUE_HARD_MAX_BYTES as u64 + 1;
            std::io::stdin().lock().take(limit).read_to_end(&mut value).map_err(|error| {
                Failure::error(
                    format!("standard input cannot be read: {error}"),
                    "give the value as an argument: kvasir put BUCKET KEY VALUE",
                )
            })?;
            Bytes::from(value)
        }
    };
    if value.len() > VALUE_HARD_MAX_BYTES {
        return Err(Failure::usage(
            format!("the value exceeds the limit of {VALUE_HARD_MAX_BYTES} bytes"),
            "store it in parts, each under its own key",
        ));
    }
    Ok(value)
}

fn save_context(path: &Path, token: &str) -> Result<(), Failure> {
    crate::overwrite::check("--context-to", path, |old| Token::is_well_formed(old.trim_ascii()))?;
    std::fs::write(path, token).map_err(|error| {
        Failure::error(
            format!("the causal context cannot be written to {}: {error}", path.display()),
            "choose a file in a writable directory",
        )
    })
}

impl KeyArgs {
    /// Fails if the reply does not show whether the key exists. Warns if it is a value for which
    /// fallback replicas were read.
    pub fn check_owners(&self, reply: &Reply) -> Result<(), Failure> {
        if self.is_unknown(reply) {
            let key = format!("{}/{}", self.bucket, self.key);
            return Err(owners::unreachable(&key, "it is unknown whether the key exists"));
        } else if reply.lacks_owners() || reply.counted_fallbacks() {
            eprintln!("{}", owners::STALE_WARNING);
        }
        Ok(())
    }

    /// Whether a read found no value, but reached too few owners to call the key missing.
    pub fn is_unknown(&self, reply: &Reply) -> bool {
        (reply.status == 503 && reply.lacks_owners())
            || reply.is_unconfirmed_absence(self.sloppy == Some(true))
    }

    /// Returns the query parameters common to all requests for a key.
    pub fn query(&self, attempt: Duration) -> QueryString {
        let mut query = QueryString::default();
        query.add("timeout", Some(format!("{}ms", attempt.as_millis().clamp(1, 30_000))));
        query.add("sloppy", self.sloppy.map(|sloppy| sloppy.to_string()));
        query
    }
}

impl WriteArgs {
    /// Returns the causal context header, if a context was given.
    pub fn headers(&self) -> Result<Vec<(&'static str, String)>, Failure> {
        let Some(context) = &self.context else { return Ok(Vec::new()) };
        let token = match context.strip_prefix('@') {
            None => context.clone(),
            Some(path) => std::fs::read_to_string(path).map_err(|error| {
                Failure::usage(
                    format!("the causal context cannot be read from {path}: {error}"),
                    "write it with `kvasir get BUCKET KEY --context-to FILE`",
                )
            })?,
        };
        let token = token.trim().to_owned();
        if token.is_empty() {
            return Err(Failure::usage(
                "the causal context is empty",
                "omit --context for a blind write, or use the context returned by a get or put",
            ));
        }
        Ok(vec![(CONTEXT_HEADER, token)])
    }
}

#[derive(Debug, Default)]
pub struct QueryString {
    text: String,
}

impl QueryString {
    /// Adds a parameter if it has a value.
    pub fn add(&mut self, name: &str, value: Option<String>) {
        let Some(value) = value else { return };
        self.text.push(if self.text.is_empty() { '?' } else { '&' });
        self.text.push_str(name);
        self.text.push('=');
        self.text.extend(percent_encoding::utf8_percent_encode(
            &value,
            percent_encoding::NON_ALPHANUMERIC,
        ));
    }

    pub fn add_write(&mut self, write: &WriteArgs) {
        self.add("w", write.w.clone());
        self.add("durability", write.durability.clone());
    }

    /// Returns the path and query for a key.
    pub fn target(&self, key: &KeyArgs) -> String {
        path(key.bucket.as_bytes(), key.key.as_bytes()) + &self.text
    }

    /// Returns the query with its leading `?`, or an empty string if it has no parameters.
    pub fn text(&self) -> &str {
        &self.text
    }
}

/// The path of a key in the client API.
pub fn path(bucket: &[u8], key: &[u8]) -> String {
    kvasir_admin_api::routes::fill("/v1/kv/{bucket}/{key}", &[bucket, key])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::Credentials;

    fn key() -> KeyArgs {
        let target = Target {
            server: "http://a:1".into(),
            output: Format::Table,
            credentials: Credentials::default(),
        };
        let (bucket, key) = ("b u".into(), "cart/4 2".into());
        KeyArgs { bucket, key, target, timeout: Duration::from_secs(1), sloppy: Some(false) }
    }

    #[test]
    fn request_target_is_percent_encoded_once() {
        let mut query = key().query(Duration::from_millis(500));
        let w = Some("each_quorum".to_owned());
        query.add_write(&WriteArgs { context: None, w, durability: None });
        assert_eq!(
            query.target(&key()),
            "/v1/kv/b%20u/cart/4%202?timeout=500ms&sloppy=false&w=each%5Fquorum"
        );
    }

    #[test]
    fn context_is_read_from_argument_or_file() {
        let write = |context: &str| WriteArgs {
            context: Some(context.to_owned()),
            w: None,
            durability: None,
        };
        assert_eq!(write("abc").headers().unwrap(), [(CONTEXT_HEADER, "abc".to_owned())]);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "from-file\n").unwrap();
        let context = format!("@{}", file.path().display());
        assert_eq!(write(&context).headers().unwrap(), [(CONTEXT_HEADER, "from-file".to_owned())]);
        assert_eq!(write("@/does/not/exist").headers().unwrap_err().exit, Exit::Usage);
        assert_eq!(write(" ").headers().unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn etag_is_accepted_with_or_without_quotes() {
        assert_eq!(
            ["5b", "\"5b\"", "*"].map(|text| parse_etag(text).unwrap()),
            ["\"5b\"", "\"5b\"", "*"]
        );
        assert!(["", "a b", "a\",\"b"].into_iter().all(|text| parse_etag(text).is_err()));
    }

    #[test]
    fn value_is_taken_from_the_argument() {
        assert_eq!(read_value(Some("-5")).unwrap(), "-5");
        assert_eq!(read_value(Some("")).unwrap(), "");
    }
}
