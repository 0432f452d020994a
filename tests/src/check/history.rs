//! The history format: each client request, its response and its times.
//!
//! A history has one JSON object per line, so that it can be written during the run and read by
//! other tools.

use std::io::{self, BufRead, Write};
use std::ops::Range;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OpKind {
    Put,
    Get,
    Delete,
    /// Set a short TTL on the key, whatever its value. From then on the key may be gone.
    Expire,
}

/// The effect of an operation, as far as the client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Acknowledged.
    Ok,
    /// Rejected, with the guarantee that nothing was applied.
    Fail,
    /// Unknown, because of a timeout, a lost connection or a missed quorum.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Operation {
    /// Unique in the history. For a put, it is also the ID of the value.
    pub id: u64,
    /// The client session that sent the request.
    pub client: u32,
    pub op: OpKind,
    pub key: String,
    /// The causal context token of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_sent: Option<String>,
    /// The causal context token of the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_returned: Option<String>,
    /// Value ids that a `get` returned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<u64>,
    /// Returned bodies that match no value of this history.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign: Vec<String>,
    /// IDs of the nodes that acknowledged a write, both owners and fallback replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acks: Vec<String>,
    /// Whether the response shows that only owners acknowledged the write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_owners: bool,
    /// The requested consistency level, such as `quorum`.
    pub consistency: String,
    /// The node that received the request.
    pub server: String,
    /// Start in milliseconds of the run's clock.
    pub start_ms: u64,
    /// End in milliseconds of the run's clock.
    pub end_ms: u64,
    pub outcome: Outcome,
    /// The status, code and message of an error response, such as `503 quorum_not_reached: 1 of 2
    /// required replicas answered`, or the reason why no response came. `None` on success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether this read came after faults were healed and repairs finished, so it shows the final
    /// state.
    #[serde(default)]
    pub settled: bool,
}

impl Operation {
    pub fn describe_failure(&self) -> String {
        let Self { id, op, key, server, outcome, start_ms, .. } = self;
        let (took, token) = (self.end_ms.saturating_sub(*start_ms), self.token_sent.is_some());
        let with = if token { "with" } else { "without" };
        let problem = self.problem.as_deref().unwrap_or("it is not known why");
        format!(
            "{op:?} {id} of {key} {with} a token at {server}, at {start_ms} ms, {outcome:?} after {took} ms: {problem}"
        )
    }
}

#[derive(Clone, Debug, Default)]
pub struct History {
    /// In the order in which the operations ended.
    pub operations: Vec<Operation>,
}

impl Operation {
    /// Whether the operation was in flight during any of these periods.
    pub fn overlaps(&self, periods: &[std::ops::Range<u64>]) -> bool {
        periods.iter().any(|period| self.start_ms < period.end && period.start <= self.end_ms)
    }
}

impl History {
    /// Returns the number of operations that began in `span`, and their 99th percentile latency in
    /// milliseconds.
    pub fn p99_ms(&self, span: Range<u64>) -> (usize, u64) {
        let within = self.operations.iter().filter(|operation| span.contains(&operation.start_ms));
        let mut took: Vec<u64> =
            within.map(|operation| operation.end_ms - operation.start_ms).collect();
        took.sort_unstable();
        (took.len(), took.get(took.len() * 99 / 100).copied().unwrap_or(0))
    }

    /// Writes one line per operation.
    pub fn write(&self, to: &mut impl Write) -> io::Result<()> {
        for operation in &self.operations {
            serde_json::to_writer(&mut *to, operation)?;
            to.write_all(b"\n")?;
        }
        Ok(())
    }

    /// Reads the output of [`History::write`]. An invalid line gives an `InvalidData` error with
    /// its line number.
    pub fn read(from: impl BufRead) -> io::Result<Self> {
        let mut operations = Vec::new();
        for (number, line) in from.lines().enumerate() {
            let line = line?;
            let operation = serde_json::from_str(&line).map_err(|e| {
                io::Error::new(io::ErrorKind::InvalidData, format!("line {}: {e}", number + 1))
            })?;
            operations.push(operation);
        }
        Ok(Self { operations })
    }
}

/// Returns the body for value `id` under `key`. It is self-describing, so that a corrupt or
/// misplaced value is detected.
pub fn body(id: u64, key: &str, padding: usize) -> String {
    let sum = checksum(id, key);
    let mut text = format!("{id}:{key}:{sum:016x}:");
    text.extend(std::iter::repeat_n('.', padding));
    text
}

/// Returns the value ID in a body read under `key`, or `None` if that body was never written there.
pub fn value_id(key: &str, body: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(body).ok()?;
    let (id, rest) = text.split_once(':')?;
    let id: u64 = id.parse().ok()?;
    let rest = rest.strip_prefix(key)?.strip_prefix(':')?;
    let (sum, padding) = rest.split_once(':')?;
    let is_intact =
        sum == format!("{:016x}", checksum(id, key)) && padding.bytes().all(|b| b == b'.');
    is_intact.then_some(id)
}

/// FNV-1a over the ID and the key, which is enough to detect a corrupt body.
fn checksum(id: u64, key: &str) -> u64 {
    id.to_le_bytes().iter().chain(key.as_bytes()).fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_id_accepts_only_intact_bodies() {
        let text = body(7, "a:b", 3);
        assert_eq!(value_id("a:b", text.as_bytes()), Some(7));
        assert_eq!(value_id("a", text.as_bytes()), None);
        assert_eq!(value_id("a:b", &text.as_bytes()[1..]), None);
        assert_eq!(value_id("a:b", format!("{text}x").as_bytes()), None);
        assert_eq!(value_id("a:b", b"\xff"), None);
    }

    #[test]
    fn history_round_trips_through_a_file() {
        let operation = Operation {
            id: 1,
            client: 2,
            op: OpKind::Get,
            key: "k".into(),
            token_sent: None,
            token_returned: Some("t".into()),
            values: vec![3],
            foreign: vec![],
            acks: vec![],
            by_owners: false,
            consistency: "quorum".into(),
            server: "n0".into(),
            start_ms: 4,
            end_ms: 5,
            outcome: Outcome::Ok,
            problem: None,
            settled: true,
        };
        let history = History { operations: vec![operation] };
        let mut file = Vec::new();
        history.write(&mut file).unwrap();
        assert_eq!(History::read(file.as_slice()).unwrap().operations, history.operations);
        let broken = History::read(&b"{}\n"[..]).unwrap_err();
        assert!(broken.to_string().contains("line 1"));
    }
}
