//! `kvasir watch`: prints a key's state, and again whenever it changes.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use hyper::header::{CONTENT_TYPE, ETAG};
use serde_json::json;
use tokio::time::Instant;

use crate::client::{ApiRequest, Client, Reply, RequestLimits};
use crate::failure::{Exit, Failure};
use crate::output::{self, Format};
use crate::values::{CONTEXT_HEADER, KeyArgs, TTL_HEADER};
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
finish, and warns while too few owners of the key respond.")]
pub struct Watch {
    /// Bucket and key
    #[command(flatten)]
    pub key: KeyArgs,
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

/// The minimum interval between requests after a 304.
const PAUSE: Duration = Duration::from_millis(100);
/// The minimum interval between requests while the key cannot be read.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

pub async fn watch(arguments: &Watch) -> Result<Exit, Failure> {
    let Watch { key, r, count, wait } = arguments;
    // Do not keep retrying the first read, so that a wrong address fails as fast as with `get`.
    let initial_client = key.target.client(key.timeout, false)?;
    let target = |wait: Option<&Duration>| {
        let mut query = key.query(initial_client.server_timeout());
        query.add("r", r.clone());
        query.add("wait", wait.map(|wait| format!("{}ms", wait.as_millis())));
        query.target(key)
    };
    let first = initial_client.send(&ApiRequest::get(target(None))).await?;
    key.check_owners(&first)?;
    let mut last = expect_key_state(first)?;
    print(key, &last)?;
    let attempt = *wait + initial_client.server_timeout();
    let limits = RequestLimits { total: attempt + key.timeout, attempt, tries: 0 };
    let client = Client::new("--server", key.target.servers()?, limits).accept_fallback_reads();
    let client = key.target.configure_client(client)?;
    let (mut printed, mut has_context, mut last_warning) = (1, true, None);
    while count.is_none_or(|count| printed < count) {
        let request = match has_context {
            true => ApiRequest {
                headers: conditional_headers(&last),
                ..ApiRequest::get(target(Some(wait)))
            },
            false => ApiRequest::get(target(None)),
        };
        let started = Instant::now();
        let reply = client.send(&request).await?;
        let warning = warning(&reply);
        if let Some(warning) = warning.filter(|_| last_warning != warning) {
            eprintln!("warning: {warning}");
        }
        last_warning = warning;
        if reply.lacks_owners() {
            client.prefer_next();
        }
        if key.is_unknown(&reply) || is_restoring(&reply) {
            tokio::time::sleep_until(started + UNREADABLE_PAUSE).await;
        } else if reply.status == 304 {
            tokio::time::sleep_until(started + PAUSE).await;
        } else if has_context && reply.status == 400 && reply.is_problem("bad_context") {
            // A cluster restored from a backup rejects old contexts, so read without one.
            has_context = false;
        } else {
            let before = std::mem::replace(&mut last, expect_key_state(reply)?);
            has_context = true;
            // Erasing a deleted key's tombstone counts as a change, but must not print again.
            if (before.status, last.status) != (404, 404) {
                print(key, &last)?;
                printed += 1;
            }
        }
    }
    Ok(Exit::Ok)
}

/// Returns the headers that identify the last printed state.
fn conditional_headers(last: &Reply) -> Vec<(&'static str, String)> {
    let headers = [
        (CONTEXT_HEADER, last.header(CONTEXT_HEADER)),
        ("if-none-match", last.header(ETAG.as_str())),
    ];
    headers.into_iter().filter_map(|(name, value)| Some((name, value?.to_owned()))).collect()
}

/// Whether the cluster is being restored, or is about to be formed for a restore. The status is
/// checked too, because a stored value may look like an error body.
fn is_restoring(reply: &Reply) -> bool {
    reply.status == 503 && (reply.is_problem("restoring") || reply.is_problem("not_formed"))
}

/// Returns a warning if changes to the key may be missed.
fn warning(reply: &Reply) -> Option<&'static str> {
    if is_restoring(reply) {
        Some(
            "the cluster is being formed or a backup is being restored; waiting until that has finished",
        )
    } else if reply.lacks_owners() {
        Some("too few owners of the key respond; changes may be missed until they are back")
    } else {
        None
    }
}

/// Accepts a reply with a value, siblings or `not_found`, and turns any other into an error.
fn expect_key_state(reply: Reply) -> Result<Reply, Failure> {
    match matches!(reply.status, 200 | 300) || reply.is_problem("not_found") {
        true => Ok(reply),
        false => Err(Failure::from(&reply)),
    }
}

fn print(key: &KeyArgs, reply: &Reply) -> Result<(), Failure> {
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
            "ttl": reply.header(TTL_HEADER),
            "context": reply.header(CONTEXT_HEADER),
            "owners": reply.header(owners::HEADER),
            "server": reply.server,
        });
        return output::print_line(&line.to_string());
    }
    output::print_line(&match (siblings, std::str::from_utf8(&reply.body)) {
        (Some(siblings), _) => format!("({} siblings: see `kvasir get`)", siblings.len()),
        _ if reply.status == 404 => "(not found)".to_owned(),
        (_, Ok(text)) => sanitize::escaped(text).into_owned(),
        (_, Err(_)) => format!("({} of binary data)", output::bytes(reply.body.len() as u64)),
    })
}
