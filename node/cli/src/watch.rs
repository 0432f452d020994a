//! `kvasir watch`: prints a key's state, and again whenever it changes.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use hyper::header::{CONTENT_TYPE, ETAG};
use serde_json::json;
use tokio::time::Instant;

use crate::client::{Ask, Bounds, Client, Reply};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::values::{CONTEXT, Key, TTL};
use crate::{owners, sanitize, siblings};

/// Arguments of `kvasir watch`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  kvasir watch config feature-flags
  kvasir watch config feature-flags -o json     one object per line
  kvasir watch jobs 42/status --count 2         the present state and the next

Prints one line for the present state and one for each change, until it is interrupted. It always
reaches the newest state, but may skip states in between. Control characters are escaped, and
binary values are summarized; `-o json` has the exact bytes. If a server fails, the next takes
over; it gives up when none has answered for a wait plus --timeout. It waits for a restore to
finish, and warns while no owner of the key responds.")]
pub struct Watch {
    /// Bucket and key
    #[command(flatten)]
    pub key: Key,
    /// Read consistency level: one, quorum, all, local_one, local_quorum, each_quorum or a number
    #[arg(short, value_name = "LEVEL")]
    pub r: Option<String>,
    /// Exit after printing this many states
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
    /// How long each request waits; at most the node's http.timeout_max
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = crate::duration)]
    pub wait: Duration,
}

/// Between a response that showed nothing new and the next request, at least.
const PAUSE: Duration = Duration::from_millis(100);
/// The same while the key cannot be read.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// Follows a key.
pub async fn watch(arguments: &Watch) -> Result<Exit, Failure> {
    let Watch { key, r, count, wait } = arguments;
    // The first read fails as quickly as `get` does.
    let first = key.target.client(key.timeout, false)?;
    let target = |wait: Option<&Duration>| {
        let mut query = key.query(first.attempt());
        query.add("r", r.clone());
        query.add("wait", wait.map(|wait| format!("{}ms", wait.as_millis())));
        query.target(key)
    };
    let mut last = state(first.ask(&Ask::get(target(None))).await?)?;
    key.check_owners(&last)?;
    print(key, &last)?;
    let attempt = *wait + first.attempt();
    let bounds = Bounds { total: attempt + key.timeout, attempt, tries: 0 };
    let client = Client::new("--server", key.target.servers()?, bounds).accepting_fallbacks();
    let client = key.target.dress(client)?;
    let (mut printed, mut has_context, mut warned) = (1, true, None);
    while count.is_none_or(|count| printed < count) {
        let ask = match has_context {
            true => Ask { headers: seen(&last), ..Ask::get(target(Some(wait))) },
            false => Ask::get(target(None)),
        };
        let began = Instant::now();
        let reply = client.ask(&ask).await?;
        let trouble = trouble(&reply);
        if let Some(trouble) = trouble.filter(|_| warned != trouble) {
            eprintln!("warning: {trouble}");
        }
        warned = trouble;
        if reply.lacks_owners() {
            client.prefer_next();
        }
        let is_unknown = !has_context && reply.status == 404 && reply.lacks_owners();
        if is_unknown || is_restoring(&reply) {
            tokio::time::sleep_until(began + UNREADABLE_PAUSE).await;
        } else if reply.status == 304 {
            tokio::time::sleep_until(began + PAUSE).await;
        } else if has_context && reply.status == 400 && reply.is_problem("bad_context") {
            // A cluster that was restored from a backup does not know the contexts of the old one.
            has_context = false;
        } else {
            let before = std::mem::replace(&mut last, state(reply)?);
            has_context = true;
            // A deleted key changes once more, when its tombstone is erased.
            if (before.status, last.status) != (404, 404) {
                print(key, &last)?;
                printed += 1;
            }
        }
    }
    Ok(Exit::Ok)
}

/// The headers that tell a node which state was printed last.
fn seen(last: &Reply) -> Vec<(&'static str, String)> {
    let seen = [(CONTEXT, last.header(CONTEXT)), ("if-none-match", last.header(ETAG.as_str()))];
    seen.into_iter().filter_map(|(name, value)| Some((name, value?.to_owned()))).collect()
}

/// A cluster that is restored is formed first. The status matters: a stored value may look like a problem.
fn is_restoring(reply: &Reply) -> bool {
    reply.status == 503 && (reply.is_problem("restoring") || reply.is_problem("not_formed"))
}

/// Why the key may have changed unnoticed.
fn trouble(reply: &Reply) -> Option<&'static str> {
    if is_restoring(reply) {
        Some(
            "the cluster is being formed or a backup is being restored; waiting until that has finished",
        )
    } else if reply.lacks_owners() {
        Some("no owner of the key responds; changes may be missed until one is back")
    } else {
        None
    }
}

/// A reply that shows a value, siblings, or that there is none.
fn state(reply: Reply) -> Result<Reply, Failure> {
    match matches!(reply.status, 200 | 300) || reply.is_problem("not_found") {
        true => Ok(reply),
        false => Err(reply.failure()),
    }
}

fn print(key: &Key, reply: &Reply) -> Result<(), Failure> {
    let siblings = (reply.status == 300).then(|| siblings::parse(&reply.body)).transpose()?;
    if key.target.output == Format::Json {
        let value = (reply.status == 200).then(|| BASE64_STANDARD.encode(&reply.body));
        let line = json!({
            "bucket": key.bucket,
            "key": key.key,
            "found": reply.status != 404,
            "content_type": value.as_ref().and(reply.header(CONTENT_TYPE.as_str())),
            "value_b64": value,
            "siblings": siblings,
            "etag": reply.header(ETAG.as_str()),
            "ttl": reply.header(TTL),
            "context": reply.header(CONTEXT),
            "owners": reply.header(owners::HEADER),
            "server": reply.server,
        });
        return output::say(&line.to_string());
    }
    output::say(&match (siblings, std::str::from_utf8(&reply.body)) {
        (Some(siblings), _) => format!("({} siblings: see `kvasir get`)", siblings.len()),
        _ if reply.status == 404 => "(not found)".to_owned(),
        (_, Ok(text)) => sanitize::escaped(text).into_owned(),
        (_, Err(_)) => format!("({} of binary data)", output::bytes(reply.body.len() as u64)),
    })
}
