//! Derives which values a causal context token covers, as far as clients can observe.
//!
//! A put supersedes the values that its token covers. The token that a put returns covers the token
//! it sent, plus its own value. The token that a get returns covers each returned value and
//! everything that those values superseded. Nothing else is ever covered, so a value that vanishes
//! without being covered was lost.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, OpKind, Operation};

/// Value ids under one key.
pub type Values = BTreeSet<u64>;

/// The black-box causal graph of a history.
#[derive(Debug, Default)]
pub struct Causality {
    /// Maps (key, token) to the values that the token covers.
    tokens: BTreeMap<(String, String), Values>,
    /// Maps the ID of a put or delete to the values that it superseded if it was applied.
    superseded: BTreeMap<u64, Values>,
}

/// Adds values, and returns whether any was new.
fn insert_all(known: &mut Values, more: &Values) -> bool {
    let before = known.len();
    match before {
        0 => known.clone_from(more),
        _ => known.extend(more),
    }
    known.len() > before
}

impl Causality {
    /// Follows the tokens of each key in time order, since a token is returned before it is sent.
    pub fn from_history(history: &History) -> Self {
        let mut graph = Self::default();
        let mut events: Vec<(u64, bool, &Operation)> = Vec::new();
        for operation in &history.operations {
            events.push((operation.start_ms, false, operation));
            events.push((operation.end_ms, true, operation));
        }
        events.sort_by_key(|(at, ends, operation)| (*at, &operation.key, operation.id, *ends));
        for simultaneous in events.chunk_by(|a, b| a.0 == b.0 && a.2.key == b.2.key) {
            // Events within one millisecond have no known order: a token may be returned, a put
            // sent with it, and that put seen by a read that began earlier. So iterate over them to
            // a fixed point.
            while graph.process_events(simultaneous) && simultaneous.len() > 1 {}
        }
        graph
    }

    /// Processes these start and end events. Returns whether the graph grew.
    fn process_events(&mut self, events: &[(u64, bool, &Operation)]) -> bool {
        let mut grew = false;
        for (_, ends, operation) in events {
            grew |= if *ends { self.end(operation) } else { self.start(operation) };
        }
        grew
    }

    fn start(&mut self, operation: &Operation) -> bool {
        let sent = operation.token_sent.as_ref().filter(|_| operation.op != OpKind::Get);
        let covered = sent.and_then(|t| self.tokens.get(&(operation.key.clone(), t.clone())));
        covered.is_some_and(|all| insert_all(self.superseded.entry(operation.id).or_default(), all))
    }

    fn end(&mut self, operation: &Operation) -> bool {
        let Some(token) = &operation.token_returned else { return false };
        let known = self.tokens.entry((operation.key.clone(), token.clone())).or_default();
        let writes = match operation.op {
            OpKind::Get => &operation.values[..],
            OpKind::Put | OpKind::Delete | OpKind::Expire => &[operation.id],
        };
        let mut grew = false;
        for write in writes {
            grew |= self.superseded.get(write).is_some_and(|older| insert_all(known, older));
            grew |= matches!(operation.op, OpKind::Get | OpKind::Put) && known.insert(*write);
        }
        grew
    }

    /// Returns the values that a put or delete superseded, if it was applied.
    pub fn superseded(&self, id: u64) -> impl Iterator<Item = u64> + '_ {
        self.superseded.get(&id).into_iter().flatten().copied()
    }

    /// Whether the put or delete `id` superseded this value, if it was applied.
    pub fn supersedes(&self, id: u64, value: u64) -> bool {
        self.superseded.get(&id).is_some_and(|values| values.contains(&value))
    }
}
