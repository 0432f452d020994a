//! Limits what clients may notice when one node's process is killed while every key keeps a quorum
//! of owners.
//!
//! At live nodes, only writes that were forwarded to the killed node and not yet answered may fail,
//! and they must be reported as unknown. Each client of the killed node loses its one in-flight
//! operation and continues at another node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::history::{History, OpKind, Operation, Outcome};
use super::rules::Violation;

#[derive(Clone, Debug)]
pub struct NodeKill {
    /// When the kill was issued. Operations that started earlier may be affected.
    pub at_ms: u64,
    /// When the process was gone and its connections were closed.
    pub gone_ms: u64,
    /// The killed node's client address.
    pub server: String,
    /// The client addresses of each key's owners.
    pub owners: BTreeMap<String, BTreeSet<String>>,
}

/// Counts of the operations and clients that a kill affected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KillImpact {
    /// Operations at live nodes.
    pub at_live_nodes: usize,
    /// Operations at live nodes that began after the killed node was gone.
    pub after_kill: usize,
    /// Writes in flight at live nodes that may have been forwarded to the killed node.
    pub in_flight: usize,
    /// Those of the `in_flight` writes whose outcome is unknown.
    pub unknown: usize,
    /// Clients of the killed node, which had to move to another node.
    pub moved_clients: usize,
    /// The longest that a moved client waited for its next success.
    pub slowest_ms: u64,
}

impl fmt::Display for KillImpact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} operations at living nodes, {} begun after the death; {} writes may have been forwarded to \
             the dead node, of which {} are unknown and none failed otherwise; its {} clients went on \
             elsewhere, the slowest after {} ms",
            self.at_live_nodes,
            self.after_kill,
            self.in_flight,
            self.unknown,
            self.moved_clients,
            self.slowest_ms
        )
    }
}

/// Returns the impact of the kill on clients, and any violations. The sessions must come from
/// [`crate::load::drive_sticky`].
pub fn check_impact(history: &History, kill: &NodeKill) -> (KillImpact, Vec<Violation>) {
    let may_be_forwarded = |o: &Operation| {
        let owners = kill.owners.get(&o.key);
        let owns = |server: &String| owners.is_some_and(|owners| owners.contains(server));
        let was_in_flight = o.start_ms <= kill.at_ms && o.end_ms >= kill.gone_ms;
        o.op != OpKind::Get && was_in_flight && owns(&kill.server) && !owns(&o.server)
    };
    let (mut impact, mut found) = (KillImpact::default(), Vec::new());
    for operation in history.operations.iter().filter(|o| o.server != kill.server) {
        impact.at_live_nodes += 1;
        impact.after_kill += usize::from(operation.start_ms > kill.gone_ms);
        impact.in_flight += usize::from(may_be_forwarded(operation));
        if operation.outcome == Outcome::Ok {
            continue;
        }
        let is_quorum_error = |problem: &String| problem.starts_with("503 quorum_not_reached");
        let has_quorum_error = operation.problem.as_ref().is_some_and(is_quorum_error);
        if may_be_forwarded(operation) && operation.outcome == Outcome::Unknown && has_quorum_error
        {
            impact.unknown += 1;
        } else {
            let (id, server) = (operation.id, operation.server.clone());
            found.push(Violation::AffectedByKill {
                id,
                server,
                problem: operation.problem.clone(),
            });
        }
    }
    for operations in moved(history, kill).values() {
        impact.moved_clients += 1;
        let lost = operations.iter().filter(|o| o.outcome != Outcome::Ok);
        found.extend(lost.skip(1).map(|o| Violation::AffectedByKill {
            id: o.id,
            server: o.server.clone(),
            problem: o.problem.clone(),
        }));
        let first = operations.iter().find(|o| o.outcome == Outcome::Ok);
        let waited = first.map_or(u64::MAX, |o| o.end_ms.saturating_sub(kill.gone_ms));
        impact.slowest_ms = impact.slowest_ms.max(waited);
    }
    (impact, found)
}

/// Returns the clients whose last request before the kill went to the killed node, each with its
/// later operations in order of end time.
fn moved<'a>(history: &'a History, kill: &NodeKill) -> BTreeMap<u32, Vec<&'a Operation>> {
    let mut last: BTreeMap<u32, &Operation> = BTreeMap::new();
    for operation in history.operations.iter().filter(|o| o.start_ms <= kill.at_ms) {
        let known = last.entry(operation.client).or_insert(operation);
        if operation.start_ms >= known.start_ms {
            *known = operation;
        }
    }
    last.retain(|_, operation| operation.server == kill.server);
    let mut moved: BTreeMap<u32, Vec<&Operation>> =
        last.keys().map(|client| (*client, Vec::new())).collect();
    for operation in history.operations.iter().filter(|o| o.end_ms >= kill.gone_ms) {
        if let Some(operations) = moved.get_mut(&operation.client) {
            operations.push(operation);
        }
    }
    moved.values_mut().for_each(|operations| operations.sort_by_key(|o| o.end_ms));
    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Client, kind, server, from, to, outcome.
    type Row = (u32, OpKind, &'static str, u64, u64, Outcome);

    fn history(rows: &[Row]) -> History {
        let operation = |(number, row): (usize, &Row)| Operation {
            id: number as u64 + 1,
            client: row.0,
            op: row.1,
            key: "k".into(),
            token_sent: None,
            token_returned: None,
            values: vec![],
            foreign: vec![],
            acks: vec![],
            by_owners: false,
            consistency: "quorum".into(),
            server: row.2.into(),
            start_ms: row.3,
            end_ms: row.4,
            outcome: row.5,
            problem: (row.5 == Outcome::Unknown).then(|| "503 quorum_not_reached".into()),
            settled: false,
        };
        History { operations: rows.iter().enumerate().map(operation).collect() }
    }

    fn kill() -> NodeKill {
        let owners = ["dead", "owner"].map(str::to_string).into_iter().collect();
        NodeKill {
            at_ms: 100,
            gone_ms: 110,
            server: "dead".into(),
            owners: BTreeMap::from([("k".into(), owners)]),
        }
    }

    use OpKind::{Get, Put};
    use Outcome::{Fail, Ok, Unknown};

    #[test]
    fn write_forwarded_to_killed_node_may_be_unknown() {
        let rows = [(1, Put, "other", 90, 120, Unknown), (1, Put, "other", 130, 140, Ok)];
        let (counts, found) = check_impact(&history(&rows), &kill());
        assert_eq!(found, vec![]);
        assert_eq!(
            (counts.at_live_nodes, counts.after_kill, counts.in_flight, counts.unknown),
            (2, 1, 1, 1)
        );
    }

    #[test]
    fn other_failures_at_live_nodes_are_violations() {
        for row in [
            (1, Put, "other", 111, 120, Unknown),
            (1, Put, "owner", 90, 120, Unknown),
            (1, Get, "other", 90, 120, Unknown),
            (1, Put, "other", 90, 120, Fail),
        ] {
            assert_eq!(check_impact(&history(&[row]), &kill()).1.len(), 1, "{row:?}");
        }
    }

    #[test]
    fn client_of_killed_node_loses_only_one_operation() {
        let rows = [
            (1, Put, "dead", 90, 115, Unknown),
            (1, Put, "other", 116, 150, Ok),
            (2, Put, "other", 50, 60, Ok),
        ];
        let (counts, found) = check_impact(&history(&rows), &kill());
        assert_eq!((found, counts.moved_clients, counts.slowest_ms), (vec![], 1, 40));
        let twice = [rows[0], (1, Put, "dead", 116, 117, Fail), (1, Put, "other", 118, 150, Ok)];
        assert_eq!(check_impact(&history(&twice), &kill()).1.len(), 1);
        assert_eq!(
            check_impact(&history(&rows[..1]), &kill()).0.slowest_ms,
            u64::MAX,
            "never again"
        );
    }
}
