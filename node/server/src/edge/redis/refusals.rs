//! Counts and logs the commands that Redis would run but Kvasir refuses.
//!
//! Some libraries swallow such an error and carry on: a rate limiter admits every request, a cache
//! serves what it should have invalidated. Only the server can tell the operator.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::{table, unsupported};

/// Minimum interval between log entries for one command and reason.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const LOGGED_CHARS_MAX: usize = 300;
/// The label for all unknown commands, which bounds the metric's cardinality.
const UNKNOWN: &str = "unknown";

/// Maps phrases in `ERR` replies to reason labels. Script replies arrive from other nodes as text,
/// so there is no type to match on.
const REASONS: &[(&str, &str)] = &[
    (" for several keys", "several_keys"),
    ("cannot be changed with CONFIG", "unsupported"),
    ("not allowed inside a transaction", "unsupported"),
    (" is not supported", "unsupported"),
    (" are not supported", "unsupported"),
    ("unknown command", "unsupported"),
    ("unknown subcommand", "unsupported"),
    ("not allowed from script", "unsupported"),
    ("need atomic operations", "unsupported"),
    (" exceed", "limit"),
    (" is limited to ", "limit"),
    ("too many keys", "limit"),
    ("a key must be", "limit"),
    (SCRIPT_TOO_LONG, "limit"),
    ("takes too long", "limit"),
];

const SCRIPT_TOO_LONG: &str = "ERR the script has ";

/// A command and a reason.
type Labels = (&'static str, &'static str);

/// A node's counts of refused commands.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<Labels, RefusalCount>>);

#[derive(Debug, Default)]
struct RefusalCount {
    total: u64,
    last_logged: Option<Instant>,
}

/// Returns a refusal's reason label. `None` for transient errors and those that Redis gives too.
fn reason(reply: &str) -> Option<&'static str> {
    match reply.split_once(' ')? {
        ("CROSSSLOT", _) => Some("several_keys"),
        ("ERR", _) => {
            REASONS.iter().find(|(phrase, _)| reply.contains(phrase)).map(|found| found.1)
        }
        _ => None,
    }
}

/// Whether a client asks this of every server as it connects, and carries on without. A standalone
/// Redis refuses `SENTINEL` and `CLIENT MAINT_NOTIFICATIONS` too.
fn is_probe(name: &[u8], reply: &str) -> bool {
    name.eq_ignore_ascii_case(b"sentinel")
        || (name.eq_ignore_ascii_case(b"client") && reply.contains("unknown subcommand"))
}

impl Refusals {
    /// Counts the error reply to a command if it is a refusal.
    pub fn record(&self, name: &[u8], reply: &str) {
        let Some(reason) = reason(reply).filter(|_| !is_probe(name, reply)) else { return };
        let known =
            table::find(name).map(|command| command.name).or_else(|| unsupported::name(name));
        let command = known.unwrap_or(UNKNOWN);
        // A script's own error, such as "rate limit exceeded", is not a refusal by Kvasir.
        let is_from_kvasir = || {
            ["nothing was written", ". try: ", SCRIPT_TOO_LONG]
                .iter()
                .any(|phrase| reply.contains(phrase))
        };
        if command.starts_with("eval") && !is_from_kvasir() {
            return;
        }
        let Some(total) = self.count((command, reason), Instant::now()) else { return };
        // The reply quotes the command name. An unknown name with an odd shape could be a password.
        let is_name = || name.iter().all(|byte| byte.is_ascii_alphabetic() || b"._".contains(byte));
        let loggable = if known.is_some() || (name.len() <= 20 && is_name()) { reply } else { "" };
        let reply: String = loggable.chars().take(LOGGED_CHARS_MAX).collect();
        tracing::warn!(
            command,
            reason,
            total,
            ?reply,
            "refused a Redis command; its client may not report this"
        );
    }

    /// Increments a count. Returns the new total if it is due to be logged.
    fn count(&self, labels: Labels, now: Instant) -> Option<u64> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(labels).or_default();
        count.total += 1;
        let is_due = count.last_logged.is_none_or(|logged| now >= logged + LOG_INTERVAL);
        is_due.then(|| {
            count.last_logged = Some(now);
            count.total
        })
    }

    /// Returns the count per command and reason. Always has an entry, so that the metric exists.
    pub fn totals(&self) -> Vec<(Labels, u64)> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.entry((UNKNOWN, "unsupported")).or_default();
        counts.iter().map(|(labels, count)| (*labels, count.total)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_handshakes_are_not_counted() {
        let refusals = Refusals::default();
        refusals.record(b"CLIENT", "ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT INFO");
        refusals.record(b"SENTINEL", "ERR unknown command 'SENTINEL'");
        refusals.record(b"CLIENT", "ERR CLIENT TRACKING is not supported");
        assert_eq!(
            refusals.totals(),
            [(("client", "unsupported"), 1), ((UNKNOWN, "unsupported"), 0)]
        );
    }

    #[test]
    fn refusals_are_logged_once_a_minute_for_each_command() {
        let (refusals, start) = (Refusals::default(), Instant::now());
        let count = |command, seconds| {
            refusals.count((command, "unsupported"), start + Duration::from_secs(seconds))
        };
        let logged = [count("zadd", 0), count("zadd", 59), count("lpush", 59), count("zadd", 60)];
        assert_eq!(logged, [Some(1), None, Some(1), Some(3)]);
    }
}
