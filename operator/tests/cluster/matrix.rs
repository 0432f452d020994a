//! Crash tests. For every write of a change, the operator crashes just before and just after the
//! write, and a new operator starts. The cluster must reach the same final state as without the
//! crash, and no step may happen out of order.
//!
//! To save time, each change runs to completion only once. Each crash starts from a checkpoint of
//! the reconcile pass that sends the write. The new operator stops at any state that the complete
//! run went through, because the rest would be identical.
//!
//! Changes run in two modes. Normally, the simulated Kubernetes and nodes finish all their work
//! between passes. In a *slow* world they take only one step, so the new operator sees half-done
//! work. Deletion causes no writes, so it is tested by deleting the cluster at every write of its
//! creation.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::api::process::{CrashPoint, CrashTiming};
use crate::operator::{NAME, OperatorRun, RunOutcome, TestBench};

/// An initial state of the cluster, and a user action that changes it.
pub struct Change {
    pub name: &'static str,
    /// Spec edits, applied in order before the change. If empty, the cluster does not exist yet.
    setup: &'static [fn(&mut Value)],
    trigger: fn(&TestBench),
}

pub const CHANGES: &[Change] = &[
    Change { name: "create", setup: &[], trigger: |bench| bench.create(|_| {}) },
    Change {
        name: "scale up",
        setup: &[|_| {}],
        trigger: |bench| bench.edit(|spec| spec["nodes"] = json!(4)),
    },
    Change {
        name: "scale up by two",
        setup: &[|_| {}],
        trigger: |bench| bench.edit(|spec| spec["nodes"] = json!(5)),
    },
    Change {
        name: "replace",
        setup: &[|_| {}],
        trigger: |bench| bench.lose_volume("demo-default-1"),
    },
    Change {
        name: "scale down",
        setup: &[|_| {}, |spec| spec["nodes"] = json!(4)],
        trigger: |bench| bench.edit(|spec| spec["nodes"] = json!(3)),
    },
    Change {
        name: "scale down by two",
        setup: &[|spec| spec["nodes"] = json!(5)],
        trigger: |bench| bench.edit(|spec| spec["nodes"] = json!(3)),
    },
    Change {
        name: "scale down, volumes deleted",
        setup: &[
            |spec| spec["storage"]["retention"] = json!({"whenScaled": "Delete"}),
            |spec| spec["nodes"] = json!(4),
        ],
        trigger: |bench| bench.edit(|spec| spec["nodes"] = json!(3)),
    },
    Change {
        name: "a rack gives way to another",
        setup: &[|spec| {
            spec["topology"] = json!({"racks": [{"name": "r1"}, {"name": "r2"}]});
            spec["storage"]["retention"] = json!({"whenScaled": "Delete"});
        }],
        trigger: |bench| {
            bench.edit(|spec| spec["topology"]["racks"] = json!([{"name": "r1"}, {"name": "r3"}]));
        },
    },
    Change {
        name: "encrypted connections",
        setup: &[|_| {}],
        trigger: |bench| bench.edit(|spec| spec["tls"] = json!({})),
    },
    Change {
        name: "rolling update",
        setup: &[|_| {}],
        trigger: |bench| bench.edit(|spec| spec["image"] = json!("kvasir:2.0.0")),
    },
];

impl Change {
    /// Whether this change is another one performed twice.
    fn is_repetition(&self) -> bool {
        self.name.ends_with("by two")
    }

    /// Whether the late-write test may scale up after this change. It may not if the change creates
    /// a StatefulSet, because a delayed create is a known gap (see `docs/internals/operator.md`).
    fn allows_later_scale_up(&self) -> bool {
        !self.setup.is_empty() && !self.name.starts_with("a rack")
    }
}

/// Builds the world as it is before the change.
pub async fn base(change: &Change) -> TestBench {
    let Some((first, more)) = change.setup.split_first() else { return TestBench::new() };
    let bench = TestBench::formed(first).await;
    for edit in more {
        bench.edit(edit);
        bench.converge(&mut bench.new_run(None)).await;
    }
    bench
}

/// Triggers the change in a fork of `base`.
pub fn start(base: &TestBench, change: &Change, slow: bool) -> TestBench {
    let mut bench = base.fork();
    bench.slow = slow;
    (change.trigger)(&bench);
    bench
}

/// Runs a change with a crash before and after each write. Returns the number of writes.
async fn run_with_crashes(change: &Change, slow: bool) -> usize {
    let base = base(change).await;
    let bench = start(&base, change, slow);
    let mut run = bench.new_run(None).with_checkpoints();
    assert_eq!(bench.converge(&mut run).await, RunOutcome::Converged);
    let (expected, writes) = (bench.normalized_state(), run.process.writes());
    assert_eq!(bench.violations(), Vec::<String>::new(), "{}", change.name);
    assert!(writes > 3, "{}: only {writes} writes", change.name);
    for write in 1..=writes {
        // Skip redundant cases. Normally, a crash before a write equals one after the previous
        // write of the same pass. In a slow world both timings leave similar half-done work, so
        // alternate between them.
        let both = [CrashTiming::Before, CrashTiming::After];
        let sides = match (slow, write % 2) {
            (false, _) if run.checkpoint_before(write).writes == write - 1 => &both[..],
            (false, _) => &both[1..],
            (true, 0) => &both[..1],
            (true, _) => &both[1..],
        };
        for side in sides.iter().copied() {
            let label = format!("{}, {side:?} write {write} of {writes}", change.name);
            let (bench, mut crashing) =
                run.checkpoint_before(write).resume(Some(CrashPoint { write, timing: side }));
            assert_eq!(bench.converge(&mut crashing).await, RunOutcome::Died, "{label}");
            let mut next = bench.new_run(None);
            let ended =
                bench.converge_or_until(&mut next, |next| run.has_visited(&bench, next)).await;
            assert_eq!(bench.violations(), Vec::<String>::new(), "{label}");
            if ended == RunOutcome::Converged {
                assert_eq!(bench.condition("Ready").0, "True", "{label}");
                assert_eq!(bench.normalized_state(), expected, "{label}");
            }
        }
    }
    writes
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn crash_at_any_write_converges_to_same_state() {
    for change in CHANGES {
        let writes = run_with_crashes(change, false).await;
        println!("{}: {writes} writes", change.name);
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn crash_at_any_write_converges_in_slow_world() {
    for change in CHANGES.iter().filter(|change| !change.is_repetition()) {
        run_with_crashes(change, true).await;
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn deletion_during_creation_leaves_only_retained_objects() {
    let baseline = TestBench::new();
    baseline.create(|_| {});
    let mut run = baseline.new_run(None).with_checkpoints();
    baseline.converge(&mut run).await;
    for write in 1..=run.process.writes() {
        let crash_point = CrashPoint { write, timing: CrashTiming::After };
        let (bench, mut crashing) = run.checkpoint_before(write).resume(Some(crash_point));
        assert_eq!(bench.converge(&mut crashing).await, RunOutcome::Died);
        bench.delete("kvclusters", NAME);
        bench.converge(&mut bench.new_run(None)).await;
        let (mut left, secrets) = (bench.kinds(), bench.names("secrets"));
        // The admin token is retained with the volumes.
        assert!(secrets.iter().all(|name| name == "demo-admin"), "write {write}: {secrets:?}");
        left.retain(|kind| *kind != "Secret");
        assert!(left.is_empty() || left == ["PersistentVolumeClaim"], "write {write}: {left:?}");
        bench.create(|_| {});
        bench.converge(&mut bench.new_run(None)).await;
        assert_eq!(bench.condition("Ready").0, "True", "write {write}");
        assert_eq!(bench.world.nodes().formed, 1, "write {write}");
        assert_eq!(bench.violations(), Vec::<String>::new(), "write {write}");
    }
}

/// Delays one write of a former leader until its successor has finished. The successor also scales
/// the cluster up, so that the delayed write is out of date.
async fn run_with_late_write(change: &Change, write: usize, run: &OperatorRun) -> TestBench {
    let label = format!("{}, late write {write}", change.name);
    let (bench, mut stale) = run
        .checkpoint_before(write)
        .resume(Some(CrashPoint { write, timing: CrashTiming::InFlight }));
    let process = Arc::clone(&stale.process);
    let mut old = Box::pin(bench.converge(&mut stale));
    tokio::select! {
        biased;
        ended = &mut old => panic!("{label}: {ended:?}"),
        () = process.wait_in_flight() => {}
    }
    let mut next = bench.new_run(None);
    assert_eq!(bench.converge(&mut next).await, RunOutcome::Converged, "{label}");
    if change.allows_later_scale_up() {
        bench.edit(|spec| spec["nodes"] = json!(5));
        assert_eq!(bench.converge(&mut next).await, RunOutcome::Converged, "{label}");
    }
    process.deliver();
    assert_eq!(old.as_mut().await, RunOutcome::Died, "{label}");
    drop(old);
    assert_eq!(bench.unrejected_violations(), Vec::<String>::new(), "{label}");
    bench.world.settle();
    let members = bench.world.nodes().document().map_or(0, |document| document.members.len());
    assert_eq!(bench.world.ready_pods("default").len(), members, "{label}: a member lost its pod");
    assert_eq!(bench.converge(&mut next).await, RunOutcome::Converged, "{label}");
    bench
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn late_write_from_former_leader_is_harmless() {
    for change in CHANGES.iter().filter(|change| !change.is_repetition()) {
        let base = base(change).await;
        let bench = start(&base, change, false);
        let mut run = bench.new_run(None).with_checkpoints();
        assert_eq!(bench.converge(&mut run).await, RunOutcome::Converged);
        let writes = run.process.writes();
        if change.allows_later_scale_up() {
            bench.edit(|spec| spec["nodes"] = json!(5));
            assert_eq!(bench.converge(&mut run).await, RunOutcome::Converged);
        }
        let expected = bench.normalized_state();
        for write in 1..=writes {
            let bench = run_with_late_write(change, write, &run).await;
            let label = format!("{}, late write {write}", change.name);
            assert_eq!(bench.unrejected_violations(), Vec::<String>::new(), "{label}");
            assert_eq!(bench.condition("Ready").0, "True", "{label}");
            assert_eq!(bench.normalized_state(), expected, "{label}");
        }
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn lease_loss_stops_leader_before_next_write() {
    for change in CHANGES.iter().filter(|change| !change.is_repetition()) {
        let base = base(change).await;
        let bench = start(&base, change, false);
        let mut run = bench.new_run(None).with_checkpoints();
        bench.converge(&mut run).await;
        let (expected, writes) = (bench.normalized_state(), run.process.writes());
        for allowed in 0..writes {
            let (bench, mut stale) = run.checkpoint_before(allowed + 1).resume(None);
            let process = Arc::clone(&stale.process);
            stale.operator.may_write = Arc::new(move || process.writes() < allowed);
            // Keep reconciling after the lease is lost, to check that nothing more is written.
            let refused =
                |run: &OperatorRun| run.failures.iter().any(|failure| failure.contains("lease"));
            let (mut passes, mut more) = (0, 4);
            while passes < writes + 4 && more > 0 {
                bench.pass(&mut stale).await;
                bench.world.settle();
                passes += 1;
                more -= usize::from(refused(&stale));
            }
            assert_eq!(stale.process.writes(), allowed, "{}", change.name);
            assert!(refused(&stale), "{}", change.name);
            let mut next = bench.new_run(None);
            let ended =
                bench.converge_or_until(&mut next, |next| run.has_visited(&bench, next)).await;
            assert_eq!(bench.violations(), Vec::<String>::new(), "{}", change.name);
            assert!(
                ended == RunOutcome::KnownState || bench.normalized_state() == expected,
                "{}",
                change.name
            );
        }
    }
}

#[tokio::test]
#[ignore = "long simulation: tests/run slow"]
async fn concurrent_operators_converge_to_same_state() {
    for change in CHANGES {
        let base = base(change).await;
        let bench = start(&base, change, false);
        bench.converge(&mut bench.new_run(None)).await;
        let expected = bench.normalized_state();
        let bench = start(&base, change, true);
        let (mut one, mut other) = (bench.new_run(None), bench.new_run(None));
        for _ in 0..60 {
            let before =
                (bench.current_state(), one.last_failures.clone(), other.last_failures.clone());
            // Both read, then both write. The resource version lets only one write through.
            tokio::join!(bench.pass(&mut one), bench.pass(&mut other));
            bench.world.turn();
            if before
                == (bench.current_state(), one.last_failures.clone(), other.last_failures.clone())
            {
                break;
            }
        }
        assert_eq!(bench.converge(&mut one).await, RunOutcome::Converged, "{}", change.name);
        assert_eq!(bench.violations(), Vec::<String>::new(), "{}", change.name);
        assert_eq!(bench.normalized_state(), expected, "{}", change.name);
    }
}
