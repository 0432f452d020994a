//! The basic rules that every history must satisfy.
//!
//! A *settled* read is one made after faults were healed and repairs finished, so it shows the
//! key's final state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::bounds::ResourceSample;
use super::causality::Causality;
use super::history::{History, OpKind, Operation, Outcome};
use super::{replicas, superseded};

/// The number of failed operations that a report lists.
const MAX_FAILED_LISTED: usize = 20;

/// The activity below which a test run proves nothing, and so fails.
#[derive(Clone, Copy, Debug)]
pub struct MinimumActivity {
    pub operations: usize,
    /// The minimum share of acknowledged operations, in percent.
    pub ok_percent: usize,
    /// The minimum number of keys with a settled read.
    pub settled_keys: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// An acknowledged write that is neither present nor superseded.
    Lost { key: String, id: u64 },
    /// A value that was never written to this key, or whose write was rejected.
    Phantom {
        key: String,
        /// The read that saw it.
        read: u64,
        /// The value id or the foreign body.
        value: String,
    },
    /// A key with an acknowledged write but no settled read, so the run proves nothing about it.
    Unread { key: String },
    /// The run did too little.
    Vacuous(String),
    /// Two operations with one id: the history itself is broken.
    Duplicate(u64),
    /// A quorum read missed a value that was acknowledged or read before it began.
    Stale {
        key: String,
        read: u64,
        /// The value that it should have accounted for.
        id: u64,
    },
    /// A read returned a value that an acknowledged write or delete had already superseded.
    Returned {
        key: String,
        read: u64,
        /// The superseded value.
        id: u64,
        /// The operation that superseded it.
        by: u64,
    },
    /// A read returned two values, one of which superseded the other.
    FalseConflict {
        key: String,
        read: u64,
        /// The older value and the newer one.
        pair: (u64, u64),
    },
    /// A read returned several values from a last-write-wins bucket.
    MultipleValues { key: String, read: u64 },
    /// Replicas of a key differ after everything was repaired.
    Diverged {
        key: String,
        /// Each node and the digest of its replica.
        digests: Vec<(String, String)>,
    },
    /// One dot names two writes.
    DuplicateDot { key: String, dot: String },
    /// One write is stored under several dots, so it was executed twice.
    DuplicatedWrite { key: String, dots: Vec<String> },
    /// A counter or Redis set differs from the acknowledged updates.
    Miscounted {
        /// Describes the request and its key.
        key: String,
        found: String,
        expected: String,
    },
    /// A write was acknowledged by fewer replicas than required, or one was counted twice.
    Acks {
        id: u64,
        /// The nodes that the response listed.
        named: Vec<String>,
    },
    /// An operation failed long after all faults were healed.
    Refused {
        id: u64,
        /// The node that received the request.
        server: String,
    },
    /// An operation that should have been unaffected failed when another node was killed.
    AffectedByKill {
        id: u64,
        /// The node that received the request.
        server: String,
        /// The error that the client got.
        problem: Option<String>,
    },
    /// A node serves no data long after all faults were healed.
    NotServing {
        host: usize,
        /// Why its last start failed, if it did.
        reason: Option<String>,
    },
    /// A node serves data though its volume was lost.
    ServesLostVolume { host: usize },
    /// A resource exceeded its cap.
    Exceeded(ResourceSample),
    /// A requested task was still unfinished long after all faults were healed.
    Unfinished(String),
    /// A node, or the run itself, panicked.
    Panicked {
        /// The node, or `usize::MAX` for the run itself.
        host: usize,
        description: String,
    },
}

impl Violation {
    /// Returns the rule's name, for comparing two runs.
    pub fn rule(&self) -> &'static str {
        match self {
            Self::Lost { .. } => "lost",
            Self::Phantom { .. } => "phantom",
            Self::Unread { .. } => "unread",
            Self::Vacuous(_) => "vacuous",
            Self::Duplicate(_) => "broken history",
            Self::Stale { .. } => "stale",
            Self::Returned { .. } => "returned",
            Self::FalseConflict { .. } => "false conflict",
            Self::MultipleValues { .. } => "several",
            Self::Diverged { .. } => "diverged",
            Self::DuplicateDot { .. } => "dot twice",
            Self::DuplicatedWrite { .. } => "doubled",
            Self::Miscounted { .. } => "miscounted",
            Self::Acks { .. } => "acks",
            Self::Refused { .. } => "refused",
            Self::AffectedByKill { .. } => "noticed",
            Self::NotServing { .. } => "not serving",
            Self::ServesLostVolume { .. } => "serves lost",
            Self::Exceeded(_) => "exceeded",
            Self::Unfinished(_) => "unfinished",
            Self::Panicked { .. } => "panicked",
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { key, id } => write!(f, "lost: acknowledged put {id} of key {key} is gone"),
            Self::Phantom { key, read, value } => write!(
                f,
                "phantom: read {read} of key {key} returned {value}, which was not written there"
            ),
            Self::Unread { key } => {
                write!(f, "unread: key {key} has acknowledged writes and no settled read")
            }
            Self::Vacuous(reason) => write!(f, "vacuous: {reason}"),
            Self::Unfinished(description) => write!(f, "unfinished: {description}"),
            Self::Duplicate(id) => write!(f, "broken history: operation id {id} twice"),
            Self::Stale { key, read, id } => {
                write!(f, "stale: read {read} of key {key} does not account for value {id}")
            }
            Self::Returned { key, read, id, by } => write!(
                f,
                "returned: read {read} of key {key} shows value {id}, which {by} superseded"
            ),
            Self::FalseConflict { key, read, pair: (old, new) } => write!(
                f,
                "false conflict: read {read} of key {key} shows {old} beside {new}, which superseded it"
            ),
            Self::MultipleValues { key, read } => {
                write!(f, "several: read {read} of key {key} shows more than the last write")
            }
            Self::Diverged { key, digests } => {
                write!(f, "diverged: replicas of key {key} hold {digests:?}")
            }
            Self::DuplicateDot { key, dot } => {
                write!(f, "dot twice: {dot} of key {key} names two writes")
            }
            Self::DuplicatedWrite { key, dots } => {
                write!(f, "doubled: one write of key {key} is stored as {}", dots.join(" and "))
            }
            Self::Miscounted { key, found, expected } => {
                write!(f, "miscounted: {key} is {found}, and should be {expected}")
            }
            Self::Acks { id, named } => {
                write!(f, "acks: write {id} was acknowledged by {named:?} only")
            }
            Self::Refused { id, server } => write!(
                f,
                "refused: operation {id} at {server} did not succeed in the fault-free period"
            ),
            Self::AffectedByKill { id, server, problem } => {
                write!(f, "noticed: operation {id} at {server} did not succeed: {problem:?}")
            }
            Self::NotServing { host, reason } => write!(
                f,
                "not serving: host {host} in the fault-free period; its last start: {reason:?}"
            ),
            Self::ServesLostVolume { host } => {
                write!(f, "serves lost: host {host} serves data though its volume was lost")
            }
            Self::Exceeded(ResourceSample { host, resource, used, cap }) => {
                let holder = (*host != usize::MAX).then(|| format!("host {host} held "));
                let holder = holder.unwrap_or_default();
                write!(f, "exceeded: {holder}{used} {resource}, where at most {cap} may be")
            }
            Self::Panicked { host, description } => {
                write!(f, "panicked: host {host}: {description}")
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    pub violations: Vec<Violation>,
    /// Operations by outcome: ok, fail, unknown.
    pub outcomes: [usize; 3],
    /// Reads that returned more than one value.
    pub conflicts: usize,
    /// The last failed operations, one line each.
    pub failed: Vec<String>,
    /// For the first missing or resurrected value, the operations on its key from its put on.
    pub trail: Vec<String>,
}

impl Report {
    pub fn assert_no_violations(&self) {
        let listed: Vec<String> =
            self.violations.iter().take(10).map(ToString::to_string).collect();
        assert!(
            self.violations.is_empty(),
            "{} violations, outcomes ok/fail/unknown {:?}:\n  {}\nnot ok:\n  {}\n{}",
            self.violations.len(),
            self.outcomes,
            listed.join("\n  "),
            self.failed.join("\n  "),
            self.trail.join("\n")
        );
    }
}

pub fn check(history: &History, min_activity: MinimumActivity) -> Report {
    let mut report = Report::default();
    let mut ids = BTreeSet::new();
    for operation in &history.operations {
        report.outcomes[operation.outcome as usize] += 1;
        report.conflicts += usize::from(operation.values.len() > 1);
        if !ids.insert(operation.id) {
            report.violations.push(Violation::Duplicate(operation.id));
        }
    }
    let failed = history.operations.iter().filter(|operation| operation.outcome != Outcome::Ok);
    report.failed = failed.rev().take(MAX_FAILED_LISTED).map(Operation::describe_failure).collect();
    report.failed.reverse();
    vacuous(history, min_activity, &mut report);
    phantoms(history, &mut report);
    lost(history, &mut report);
    report.violations.extend(superseded::settled(history));
    report.violations.extend(replicas::false_conflicts(history));
    report.violations.extend(replicas::insufficient_acks(history, 0));
    report
}

fn vacuous(history: &History, min_activity: MinimumActivity, report: &mut Report) {
    let all = history.operations.len();
    let ok = report.outcomes[Outcome::Ok as usize];
    let keys: BTreeSet<&str> =
        history.operations.iter().filter(|o| settled(o)).map(|o| o.key.as_str()).collect();
    if all < min_activity.operations {
        let reason = format!("{all} operations, {} demanded", min_activity.operations);
        report.violations.push(Violation::Vacuous(reason));
    }
    if ok * 100 < all * min_activity.ok_percent {
        let reason = format!("{ok} of {all} ok, {} % demanded", min_activity.ok_percent);
        report.violations.push(Violation::Vacuous(reason));
    }
    if keys.len() < min_activity.settled_keys {
        let reason = format!(
            "{} keys read after settling, {} demanded",
            keys.len(),
            min_activity.settled_keys
        );
        report.violations.push(Violation::Vacuous(reason));
    }
}

fn settled(operation: &Operation) -> bool {
    operation.settled && operation.op == OpKind::Get && operation.outcome == Outcome::Ok
}

fn phantoms(history: &History, report: &mut Report) {
    let written: BTreeMap<u64, &Operation> = history
        .operations
        .iter()
        .filter(|o| o.op == OpKind::Put && o.outcome != Outcome::Fail)
        .map(|o| (o.id, o))
        .collect();
    for read in history.operations.iter().filter(|o| o.op == OpKind::Get) {
        let unwritten = read.values.iter().filter(|v| {
            written.get(v).is_none_or(|w| w.key != read.key || w.start_ms > read.end_ms)
        });
        for value in unwritten.map(ToString::to_string).chain(read.foreign.iter().cloned()) {
            let (key, read) = (read.key.clone(), read.id);
            report.violations.push(Violation::Phantom { key, read, value });
        }
    }
}

/// The writes and final reads of one key.
#[derive(Default)]
struct KeyHistory<'a> {
    puts: Vec<&'a Operation>,
    deletes: Vec<&'a Operation>,
    /// The values of each settled read. Each read must account for every acknowledged write.
    final_reads: Vec<BTreeSet<u64>>,
}

fn lost(history: &History, report: &mut Report) {
    let causality = Causality::from_history(history);
    let mut keys: BTreeMap<&str, KeyHistory<'_>> = BTreeMap::new();
    for operation in &history.operations {
        let key = keys.entry(&operation.key).or_default();
        match operation.op {
            OpKind::Get if settled(operation) => {
                key.final_reads.push(operation.values.iter().copied().collect());
            }
            OpKind::Put if operation.outcome != Outcome::Fail => key.puts.push(operation),
            OpKind::Delete if operation.outcome != Outcome::Fail => key.deletes.push(operation),
            OpKind::Get | OpKind::Put | OpKind::Delete | OpKind::Expire => {}
        }
    }
    for (name, key) in keys {
        let acknowledged: Vec<&&Operation> =
            key.puts.iter().filter(|p| p.outcome == Outcome::Ok).collect();
        if key.final_reads.is_empty() && !acknowledged.is_empty() {
            report.violations.push(Violation::Unread { key: name.to_string() });
        }
        for put in acknowledged {
            let accounted = |values: &BTreeSet<u64>| {
                values.contains(&put.id) || values.iter().any(|v| causality.supersedes(*v, put.id))
            };
            let deleted = || key.deletes.iter().any(|d| may_have_deleted(&causality, d, put));
            if !key.final_reads.iter().all(accounted) && !deleted() {
                report.violations.push(Violation::Lost { key: name.to_string(), id: put.id });
            }
        }
    }
}

/// Whether `delete` may have removed `put`. A delete with a causal context token covers the token's
/// values. One without a token reads at quorum, so it may cover any put that began before it ended.
/// If its outcome is unknown, a stalled node may have executed it at any later time.
pub(super) fn may_have_deleted(causality: &Causality, delete: &Operation, put: &Operation) -> bool {
    match delete.token_sent {
        Some(_) => causality.supersedes(delete.id, put.id),
        None => delete.outcome == Outcome::Unknown || put.start_ms <= delete.end_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN_ACTIVITY: MinimumActivity =
        MinimumActivity { operations: 1, ok_percent: 50, settled_keys: 1 };

    struct Scenario(History);

    impl Scenario {
        fn push(
            &mut self,
            op: OpKind,
            sent: Option<&str>,
            returned: Option<&str>,
            outcome: Outcome,
        ) -> u64 {
            let id = self.0.operations.len() as u64 + 1;
            self.0.operations.push(Operation {
                id,
                client: 0,
                op,
                key: "k".into(),
                token_sent: sent.map(Into::into),
                token_returned: returned.map(Into::into),
                values: vec![],
                foreign: vec![],
                acks: vec![],
                by_owners: false,
                consistency: "quorum".into(),
                server: "n".into(),
                start_ms: id * 10,
                end_ms: id * 10 + 5,
                outcome,
                problem: None,
                settled: false,
            });
            id
        }

        fn put(&mut self, sent: Option<&str>, returned: &str, outcome: Outcome) -> u64 {
            self.push(OpKind::Put, sent, Some(returned), outcome)
        }

        fn read(&mut self, values: &[u64], returned: &str, settled: bool) {
            self.push(OpKind::Get, None, Some(returned), Outcome::Ok);
            let read = self.0.operations.last_mut().expect("just pushed");
            read.values = values.to_vec();
            read.settled = settled;
        }

        fn violations(&self) -> Vec<Violation> {
            check(&self.0, MIN_ACTIVITY).violations
        }
    }

    fn empty_scenario() -> Scenario {
        Scenario(History::default())
    }

    #[test]
    fn missing_acknowledged_write_is_lost() {
        let mut s = empty_scenario();
        let a = s.put(None, "t1", Outcome::Ok);
        s.read(&[a], "t2", true);
        assert_eq!(s.violations(), vec![]);
        let mut s = empty_scenario();
        let a = s.put(None, "t1", Outcome::Ok);
        s.read(&[], "t2", true);
        assert_eq!(s.violations(), vec![Violation::Lost { key: "k".into(), id: a }]);
    }

    #[test]
    fn blind_write_supersedes_nothing() {
        let mut s = empty_scenario();
        let a = s.put(None, "t1", Outcome::Ok);
        let b = s.put(None, "t2", Outcome::Ok);
        s.read(&[b], "t3", true);
        assert_eq!(s.violations(), vec![Violation::Lost { key: "k".into(), id: a }]);
    }

    #[test]
    fn token_supersedes_values_transitively() {
        let mut s = empty_scenario();
        let a = s.put(None, "t1", Outcome::Ok);
        s.read(&[a], "t2", false);
        let b = s.put(Some("t2"), "t3", Outcome::Ok);
        let c = s.put(Some("t3"), "t4", Outcome::Ok);
        s.read(&[c], "t5", true);
        assert_eq!(s.violations(), vec![]);
        assert!(a < b);
    }

    #[test]
    fn operations_of_no_duration_keep_their_order() {
        let mut s = empty_scenario();
        s.put(None, "t1", Outcome::Ok);
        let b = s.put(Some("t1"), "t2", Outcome::Ok);
        let c = s.put(Some("t2"), "t3", Outcome::Ok);
        s.read(&[c], "t4", true);
        for operation in &mut s.0.operations {
            (operation.start_ms, operation.end_ms) = (10, 10);
        }
        assert_eq!(s.violations(), vec![], "{b}");
    }

    #[test]
    fn write_token_does_not_cover_unseen_values() {
        let mut s = empty_scenario();
        s.put(None, "t1", Outcome::Ok);
        let other = s.put(None, "t2", Outcome::Ok);
        let chained = s.put(Some("t1"), "t3", Outcome::Ok);
        s.read(&[chained], "t4", true);
        assert_eq!(s.violations(), vec![Violation::Lost { key: "k".into(), id: other }]);
    }

    #[test]
    fn unknown_write_explains_loss_only_if_visible() {
        let mut s = empty_scenario();
        let a = s.put(None, "t1", Outcome::Ok);
        s.put(Some("t1"), "t2", Outcome::Unknown);
        s.read(&[], "t3", true);
        assert_eq!(s.violations(), vec![Violation::Lost { key: "k".into(), id: a }]);
        let mut s = empty_scenario();
        s.put(None, "t1", Outcome::Ok);
        let b = s.put(Some("t1"), "t2", Outcome::Unknown);
        s.read(&[b], "t3", true);
        assert_eq!(s.violations(), vec![]);
    }

    #[test]
    fn settled_reads_are_checked_individually() {
        let mut s = empty_scenario();
        let a = s.put(None, "t1", Outcome::Ok);
        let b = s.put(Some("t1"), "t2", Outcome::Unknown);
        s.read(&[a], "t3", true);
        s.read(&[b], "t4", true);
        assert_eq!(s.violations(), vec![]);
        s.read(&[], "t5", true);
        assert_eq!(s.violations(), vec![Violation::Lost { key: "k".into(), id: a }]);
    }

    #[test]
    fn refused_and_foreign_values_are_phantoms() {
        let mut s = empty_scenario();
        let a = s.put(None, "t1", Outcome::Fail);
        s.put(None, "t1", Outcome::Ok);
        s.read(&[a, 2], "t2", true);
        s.0.operations.last_mut().unwrap().foreign.push("junk".into());
        let kinds = s.violations();
        assert_eq!(kinds.len(), 2, "{kinds:?}");
        assert!(kinds.iter().all(|v| matches!(v, Violation::Phantom { .. })));
    }

    #[test]
    fn delete_explains_only_values_it_covered() {
        let mut s = empty_scenario();
        s.put(None, "t1", Outcome::Ok);
        s.push(OpKind::Delete, Some("t1"), None, Outcome::Ok);
        s.read(&[], "t3", true);
        assert_eq!(s.violations(), vec![]);
        let late = s.put(None, "t4", Outcome::Ok);
        s.read(&[], "t5", true);
        assert_eq!(s.violations(), vec![Violation::Lost { key: "k".into(), id: late }]);
    }

    #[test]
    fn unknown_delete_may_apply_late() {
        for (outcome, lost) in [(Outcome::Unknown, 0), (Outcome::Ok, 1)] {
            let mut s = empty_scenario();
            s.push(OpKind::Delete, None, None, outcome);
            s.put(None, "t1", Outcome::Ok);
            s.read(&[], "t2", true);
            assert_eq!(s.violations().len(), lost);
        }
    }

    #[test]
    fn empty_or_unread_run_is_rejected() {
        let s = empty_scenario();
        assert!(s.violations().iter().all(|v| matches!(v, Violation::Vacuous(_))));
        assert_eq!(s.violations().len(), 2);
        let mut s = empty_scenario();
        s.put(None, "t1", Outcome::Ok);
        assert!(s.violations().contains(&Violation::Unread { key: "k".into() }));
    }
}
