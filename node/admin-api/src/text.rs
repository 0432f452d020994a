//! Wording that the node's responses and the command line share.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use kvasir_core::id::NodeId;
use kvasir_core::ring::operation::loss::Loss;
use unit_prefix::NumberPrefix;

/// Returns a name as text if it is UTF-8, and as base64 otherwise.
pub fn text_or_base64(name: &[u8]) -> (Option<&str>, Option<String>) {
    let text = std::str::from_utf8(name).ok();
    (text, text.is_none().then(|| BASE64_STANDARD.encode(name)))
}

const LISTED_MAX: usize = 8;

/// Formats a duration in the largest unit that fits.
pub fn age(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{} ms", duration.as_millis()),
        1..60 => format!("{seconds} s"),
        60..3600 => format!("{} m", seconds / 60),
        3600..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Formats `12345` as `12,345`.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a size with a binary unit and one decimal.
pub fn bytes(count: u64) -> String {
    match NumberPrefix::binary(count as f64) {
        NumberPrefix::Standalone(_) => format!("{count} B"),
        NumberPrefix::Prefixed(prefix, value) => format!("{value:.1} {prefix}B"),
    }
}

pub fn short_id(id: NodeId) -> String {
    format!("{:.8}", id.to_string())
}

/// Names things, as in `bucket a` or `buckets a, b`. A long list is cut short.
pub fn named(noun: &str, items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = items.into_iter();
    let first = Vec::from_iter(items.by_ref().take(LISTED_MAX).map(|item| item.to_string()));
    let (plural, first) = (if first.len() == 1 { "" } else { "s" }, first.join(", "));
    match items.count() {
        0 => format!("{noun}{plural} {first}"),
        more => format!("{noun}s {first} and {more} more"),
    }
}

pub fn nodes<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> String {
    named("node", ids.into_iter().copied().map(short_id))
}

/// Says which writes accepting the loss gives up.
pub fn lost_writes(loss: &Loss) -> String {
    let holders = nodes(&loss.nodes);
    match loss.quorum_writes.is_empty() {
        true => {
            format!("writes below `quorum`, such as `local_quorum`, that reached only {holders}")
        }
        false => format!("any write that reached only {holders}, including locks and counters"),
    }
}

/// Formats replication factors as on the command line: `dc1=3,dc2=3`.
pub fn factors(replication: &BTreeMap<String, u32>) -> String {
    Vec::from_iter(replication.iter().map(|(name, factor)| format!("{name}={factor}"))).join(",")
}
