//! Which values a token covers, as far as clients can know.
//!
//! A put supersedes what its token covers. The token a put returns covers what it sent plus its own value;
//! the token a get returns covers each value that came with it and whatever those had superseded. Nothing
//! else is ever covered: a value that vanishes without being in such a set was lost.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, Kind, Operation};

/// Value ids under one key.
pub type Values = BTreeSet<u64>;

/// The black-box causal graph of a history.
#[derive(Debug, Default)]
pub struct Causality {
    /// (key, token) to what it covers.
    tokens: BTreeMap<(String, String), Values>,
    /// Put or delete, by operation id, to what it superseded if it was applied.
    superseded: BTreeMap<u64, Values>,
}

/// Adds values; says whether any was new.
fn grows(known: &mut Values, more: &Values) -> bool {
    let before = known.len();
    match before {
        0 => known.clone_from(more),
        _ => known.extend(more),
    }
    known.len() > before
}

impl Causality {
    /// Follows the tokens of each key in the order of time: a token is returned before it is sent.
    pub fn of(history: &History) -> Self {
        let mut graph = Self::default();
        let mut events: Vec<(u64, bool, &Operation)> = Vec::new();
        for operation in &history.operations {
            events.push((operation.start_ms, false, operation));
            events.push((operation.end_ms, true, operation));
        }
        events.sort_by_key(|(at, ends, operation)| (*at, &operation.key, operation.id, *ends));
        for moment in events.chunk_by(|a, b| a.0 == b.0 && a.2.key == b.2.key) {
            // The clock does not tell their order: within one millisecond a token may be returned, a put sent with it, and
            // that put shown by a read that began earlier. So they are followed until nothing more comes of them.
            while graph.follow(moment) && moment.len() > 1 {}
        }
        graph
    }

    /// Whether anything new was learned from these starts and ends.
    fn follow(&mut self, events: &[(u64, bool, &Operation)]) -> bool {
        let mut learned = false;
        for (_, ends, operation) in events {
            learned |= if *ends { self.end(operation) } else { self.start(operation) };
        }
        learned
    }

    fn start(&mut self, operation: &Operation) -> bool {
        let sent = operation.token_sent.as_ref().filter(|_| operation.op != Kind::Get);
        let covered = sent.and_then(|t| self.tokens.get(&(operation.key.clone(), t.clone())));
        covered.is_some_and(|all| grows(self.superseded.entry(operation.id).or_default(), all))
    }

    fn end(&mut self, operation: &Operation) -> bool {
        let Some(token) = &operation.token_returned else { return false };
        let known = self.tokens.entry((operation.key.clone(), token.clone())).or_default();
        let writes = match operation.op {
            Kind::Get => &operation.values[..],
            Kind::Put | Kind::Delete | Kind::Expire => &[operation.id],
        };
        let mut learned = false;
        for write in writes {
            learned |= self.superseded.get(write).is_some_and(|older| grows(known, older));
            learned |= matches!(operation.op, Kind::Get | Kind::Put) && known.insert(*write);
        }
        learned
    }

    /// What a put or delete superseded, if it was applied.
    pub fn superseded(&self, id: u64) -> impl Iterator<Item = u64> + '_ {
        self.superseded.get(&id).into_iter().flatten().copied()
    }

    /// Did a put or delete supersede this value, if it was applied? Asked of each write for each read.
    pub fn supersedes(&self, id: u64, value: u64) -> bool {
        self.superseded.get(&id).is_some_and(|values| values.contains(&value))
    }
}
