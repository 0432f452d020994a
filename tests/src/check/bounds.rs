//! Bounds: a node's resource usage and the size of its responses always stay within their caps.
//!
//! The harness samples the nodes during the run. This module only checks the samples.

use std::collections::BTreeMap;

use super::history::{History, OpKind};
use super::rules::Violation;

/// The longest causal context token that a header may carry.
const TOKEN_MAX_BYTES: usize = 64 << 10;
/// Clients cannot add a sibling to a key that has this many.
const SIBLINGS_MAX: usize = 100;

/// One node's usage of one resource at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceSample {
    pub host: usize,
    pub resource: &'static str,
    pub used: u64,
    pub cap: u64,
}

/// Returns the worst sample above its cap for each node and resource.
pub fn exceeded(samples: &[ResourceSample]) -> Vec<Violation> {
    let mut worst: BTreeMap<(usize, &str), ResourceSample> = BTreeMap::new();
    for sample in samples.iter().filter(|sample| sample.used > sample.cap) {
        let known = worst.entry((sample.host, sample.resource)).or_insert(*sample);
        if sample.used > known.used {
            *known = *sample;
        }
    }
    worst.into_values().map(Violation::Exceeded).collect()
}

/// Reports responses with an oversized token or too many siblings. A key has at most 100 siblings,
/// plus those whose writes were in flight when it reached that limit.
pub fn oversized(history: &History) -> Vec<Violation> {
    let mut writers: BTreeMap<&str, std::collections::BTreeSet<u32>> = BTreeMap::new();
    for write in history.operations.iter().filter(|o| o.op != OpKind::Get) {
        writers.entry(&write.key).or_default().insert(write.client);
    }
    let sibling_cap =
        |key: &str| SIBLINGS_MAX + writers.get(key).map_or(0, |clients| clients.len());
    let over = |resource, used: usize, cap: usize| {
        let (host, used, cap) = (usize::MAX, used as u64, cap as u64);
        (used > cap).then_some(ResourceSample { host, resource, used, cap })
    };
    let found: Vec<ResourceSample> = history
        .operations
        .iter()
        .flat_map(|o| {
            let token = o.token_returned.as_ref().map_or(0, String::len);
            let siblings = over("siblings of an answer", o.values.len(), sibling_cap(&o.key));
            [over("bytes of a token", token, TOKEN_MAX_BYTES), siblings].into_iter().flatten()
        })
        .collect();
    exceeded(&found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history::{Operation, Outcome};

    fn used(host: usize, used: u64) -> ResourceSample {
        ResourceSample { host, resource: "bytes of hints", used, cap: 10 }
    }

    #[test]
    fn exceeded_reports_worst_sample_per_node_once() {
        assert_eq!(exceeded(&[used(0, 10), used(1, 3)]), vec![]);
        let found = exceeded(&[used(0, 11), used(0, 15), used(0, 12), used(1, 11)]);
        assert_eq!(found, vec![Violation::Exceeded(used(0, 15)), Violation::Exceeded(used(1, 11))]);
    }

    #[test]
    fn oversized_responses_are_reported() {
        let read = |values: u64, token: usize| Operation {
            id: values,
            client: 0,
            op: OpKind::Get,
            key: "k".into(),
            token_sent: None,
            token_returned: Some("t".repeat(token)),
            values: (0..values).collect(),
            foreign: vec![],
            acks: vec![],
            by_owners: false,
            consistency: "quorum".into(),
            server: "n".into(),
            start_ms: 0,
            end_ms: 1,
            outcome: Outcome::Ok,
            problem: None,
            settled: false,
        };
        let history = |operations| History { operations };
        assert_eq!(oversized(&history(vec![read(100, 65_536)])), vec![]);
        assert_eq!(oversized(&history(vec![read(101, 65_537)])).len(), 2);
    }
}
